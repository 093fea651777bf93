//! The repair of checksums, so that a changed input reaches the code behind them.
//!
//! A checksum of zero is left unchanged, so that inputs also reach the handling of damage. The
//! offsets are those of `log-format.md`, `snapshots.md` and `values.md` in `docs/internals`. Each
//! function returns `None` if the file ends early.

use crc32c::{crc32c, crc32c_append};
use sha2::{Digest, Sha256};

/// Repairs the identity file, a segment of the log, a snapshot file or a stream of frames.
pub(crate) fn file(bytes: &mut [u8]) -> Option<()> {
    match bytes.first_chunk()? {
        b"quorid\r\n" => header(bytes.get_mut(..64)?).map(drop),
        b"quorlg\r\n" => log_segment(bytes),
        b"quorsn\r\n" => snapshot(bytes),
        [b'q', b'F', b'r', 0xc1, ..] => frames(bytes),
        _ => None,
    }
}

/// Appends the trailer of a backup to a snapshot file.
pub(crate) fn add_trailer(file: &mut Vec<u8>) {
    let snapshot_bytes = file.len() as u64;
    file.resize((file.len() + 8).next_multiple_of(512) - 8, 0);
    file.extend(snapshot_bytes.to_le_bytes());
    file.extend(Sha256::digest(&file));
}

/// Reverses [`add_trailer`].
pub(crate) fn remove_trailer(file: &mut Vec<u8>) -> Option<()> {
    let snapshot_bytes = length_at(file, file.len().checked_sub(40)?)?;
    file.truncate(snapshot_bytes);
    Some(())
}

/// Repairs a meta page of etcd's database, whose checksum is FNV-1a.
pub(crate) fn meta_page(page: &mut [u8]) -> Option<()> {
    let sum = quorate_codec::fnv1a(page.get(16..72)?.iter().copied());
    replace(page, 72, sum.to_le_bytes())
}

fn header(bytes: &mut [u8]) -> Option<u32> {
    let sum = crc32c(bytes.get(12..)?);
    replace(bytes, 8, sum.to_le_bytes()).map(|()| sum)
}

fn log_segment(bytes: &mut [u8]) -> Option<()> {
    header(bytes.get_mut(..128)?)?;
    let salt = u32::from_le_bytes(*bytes[112..].first_chunk()?);
    for offset in (128..bytes.len()).step_by(8) {
        let (record, rest) = bytes[offset..].split_at_mut_checked(64)?;
        if record.starts_with(b"qRe\xc1") {
            // A record names its own position, which changes if an earlier record is removed.
            replace(record, 16, u32::try_from(offset).ok()?.to_le_bytes())?;
            if let Some(body) = rest.get(..length_at(record, 36)?) {
                replace(record, 40, crc32c(body).to_le_bytes())?;
            }
            replace(record, 4, (crc32c(&record[8..]) ^ salt).to_le_bytes())?;
        }
    }
    Some(())
}

/// Repairs a snapshot file with one chunk, including the lengths that follow from the file's size.
fn snapshot(bytes: &mut [u8]) -> Option<()> {
    let file_bytes = bytes.len() as u64;
    let (head, rest) = bytes.split_at_mut_checked(128)?;
    let (meta, rest) = rest.split_at_mut(length_at(head, 40)?.min(rest.len()));
    replace(head, 44, crc32c(meta).to_le_bytes())?;
    let head_sum = header(head)?;
    let (chunk, footer) = rest.split_last_chunk_mut::<64>()?;
    let (chunk, body) = chunk.split_at_mut_checked(16)?;
    frames(body);
    replace(chunk, 8, u32::try_from(body.len()).ok()?.to_le_bytes())?;
    let sum = crc32c_append(crc32c_append(head_sum, &chunk[..12]), body).to_le_bytes();
    replace(chunk, 12, sum)?;
    replace(footer, 12, sum)?;
    replace(footer, 24, (body.len() as u64).to_le_bytes())?;
    replace(footer, 32, file_bytes.to_le_bytes())?;
    let sum = crc32c_append(head_sum, &footer[12..]);
    replace(footer, 8, sum.to_le_bytes())
}

/// Repairs consecutive frames, and each value file that one of them holds.
fn frames(bytes: &mut [u8]) -> Option<()> {
    let mut offset = 0;
    while offset < bytes.len() {
        let (header, rest) = bytes[offset..].split_at_mut_checked(38)?;
        let data_start = usize::from(header[21]) + length_at(header, 22)?;
        let length = data_start + length_at(header, 26)?;
        let content = rest.get_mut(..length)?;
        if content.starts_with(b"values") {
            value_file(&mut content[data_start..]);
        }

        replace(header, 4, (offset as u64).to_le_bytes())?;
        replace(header, 30, crc32c(content).to_le_bytes())?;
        replace(header, 34, crc32c(&header[..34]).to_le_bytes())?;
        offset += header.len() + length;
    }
    Some(())
}

/// Repairs the blocks of a value file, and the table that follows them.
fn value_file(bytes: &mut [u8]) -> Option<()> {
    let mut offset = 0;
    while bytes[offset..].starts_with(b"qvb1") {
        let (header, rest) = bytes[offset..].split_at_mut_checked(20)?;
        let compressed = rest.get(..length_at(header, 4)?)?;

        replace(header, 12, crc32c(compressed).to_le_bytes())?;
        let sum = crc32c_append(crc32c(&header[..16]), &(offset as u64).to_le_bytes());
        replace(header, 16, sum.to_le_bytes())?;
        offset += header.len() + compressed.len();
    }

    let (table, trailer) = bytes[offset..].split_last_chunk_mut::<16>()?;
    replace(trailer, 0, (offset as u64).to_le_bytes())?;
    replace(trailer, 8, crc32c(table).to_le_bytes())
}

fn length_at(bytes: &[u8], offset: usize) -> Option<usize> {
    u32::from_le_bytes(*bytes.get(offset..)?.first_chunk()?).try_into().ok()
}

fn replace<const N: usize>(bytes: &mut [u8], offset: usize, value: [u8; N]) -> Option<()> {
    let field = bytes.get_mut(offset..)?.first_chunk_mut()?;
    if *field != [0; N] {
        *field = value;
    }
    Some(())
}
