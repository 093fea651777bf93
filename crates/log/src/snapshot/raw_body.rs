//! Reading the body of a damaged snapshot file.
//!
//! **Invariant.** Damage never moves the other bytes: each one keeps its offset in the body.

use std::io::{self, Read};

use crate::disk::DiskFile;
use crate::format::{narrow, wide};
use crate::snapshot::format::{
    CHUNK_BYTES, CHUNK_HEADER_BYTES, FOOTER_BYTES, Footer, HEADER_BYTES, Header, PAYLOAD_BYTES,
};

/// The unit in which a disk fails.
const SECTOR_BYTES: u64 = 512;

/// The size of the metadata in each delta and each value file.
const DELTA_META_BYTES: u64 = 8;

/// A file that can be read at any offset.
pub trait ReadAt {
    /// Works like [`DiskFile::read_at`].
    ///
    /// # Errors
    /// Fails if any of those bytes is unreadable.
    fn read_at_offset(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
}

impl<F: DiskFile> ReadAt for F {
    fn read_at_offset(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.read_at(buffer, offset)
    }
}

/// The body of a snapshot file whose header, chunks or footer may be damaged or cut off.
///
/// Nothing is verified, so the body needs checksums of its own. If the footer is damaged, its bytes
/// may appear at the end of the body. As a [`Read`], it returns zeros for an unreadable sector.
#[derive(Debug)]
pub struct RawBody<F> {
    file: F,
    /// The offset of the first chunk in the file.
    start: u64,
    bytes: u64,
    /// The offset in the body at which [`Read`] continues.
    position: u64,
}

impl<F: ReadAt> RawBody<F> {
    /// Locates the body in a file of `file_bytes` bytes, using the header or else the footer. If
    /// both are damaged, assumes that the metadata has the size that it has in a delta.
    pub fn new(file: F, file_bytes: u64) -> Self {
        let footer_start = file_bytes.saturating_sub(wide(FOOTER_BYTES));
        let footer = read_array(&file, footer_start).map(|bytes| Footer::unverified(&bytes));
        let footer = footer.filter(|footer| footer.file_bytes == file_bytes);
        let header = read_array(&file, 0).and_then(|bytes| Header::decode(&bytes).ok());

        let start = match header {
            Some(header) => Some(wide(HEADER_BYTES) + u64::from(header.meta_bytes)),
            None => footer.and_then(|footer| footer.body_start()),
        };
        let start = start.unwrap_or(wide(HEADER_BYTES) + DELTA_META_BYTES);

        let end = if footer.is_some() { footer_start } else { file_bytes };
        let length = end.saturating_sub(start);
        let last_payload = (length % CHUNK_BYTES).saturating_sub(wide(CHUNK_HEADER_BYTES));
        let bytes = length / CHUNK_BYTES * wide(PAYLOAD_BYTES) + last_payload;

        Self { file, start, bytes, position: 0 }
    }

    /// Returns the length of the body.
    pub const fn body_bytes(&self) -> u64 {
        self.bytes
    }

    /// Fills `buffer` with the body's bytes at `offset`.
    ///
    /// # Errors
    /// Fails if the disk fails, or if the body ends too early.
    pub fn read_body_at(&self, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        if self.bytes < offset.saturating_add(wide(buffer.len())) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        while !buffer.is_empty() {
            let (part, rest) = buffer.split_at_mut(chunk_rest(offset).min(buffer.len()));
            if self.file.read_at_offset(part, self.locate(offset))? < part.len() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }

            offset += wide(part.len());
            buffer = rest;
        }
        Ok(())
    }

    /// Repeats a failed read within one chunk, one sector at a time.
    fn read_sectors(&self, mut buffer: &mut [u8], mut offset: u64) {
        while !buffer.is_empty() {
            let sector_rest = narrow(SECTOR_BYTES - self.locate(offset) % SECTOR_BYTES);
            let (sector, rest) = buffer.split_at_mut(sector_rest.min(buffer.len()));
            if self.read_body_at(sector, offset).is_err() {
                sector.fill(0);
            }

            offset += wide(sector.len());
            buffer = rest;
        }
    }

    /// Returns the offset in the file of the body's byte at `offset`.
    const fn locate(&self, offset: u64) -> u64 {
        let headers = offset / wide(PAYLOAD_BYTES) + 1;
        self.start + offset + headers * wide(CHUNK_HEADER_BYTES)
    }
}

impl<F: ReadAt> Read for RawBody<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = buffer.len().min(chunk_rest(self.position));
        let count = narrow(wide(wanted).min(self.bytes - self.position));

        let buffer = &mut buffer[..count];
        if self.read_body_at(buffer, self.position).is_err() {
            self.read_sectors(buffer, self.position);
        }

        self.position += wide(count);
        Ok(count)
    }
}

/// Returns the number of bytes from an offset in the body to the end of its chunk.
fn chunk_rest(offset: u64) -> usize {
    PAYLOAD_BYTES - narrow(offset % wide(PAYLOAD_BYTES))
}

fn read_array<const N: usize>(file: &impl ReadAt, offset: u64) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    let count = file.read_at_offset(&mut bytes, offset).ok()?;
    (count == N).then_some(bytes)
}
