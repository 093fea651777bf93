//! The snapshot file format: names, header, chunks and footer (`docs/internals/snapshots.md`).
//!
//! This module does no I/O and checks only the format. The caller must check that the header names
//! the expected cluster and last entry.

use std::io;

use quorate_raft::{EntryId, Index, Term};

use crate::format::{field, put_u32, put_u64, u32_at, u64_at, wide};
use crate::snapshot::error::{SnapshotDamage, SnapshotError};

/// The current format version.
const VERSION: u32 = 1;

pub(crate) const HEADER_BYTES: usize = 128;

pub(crate) const CHUNK_HEADER_BYTES: usize = 16;

/// The payload size of a chunk. Only the last chunk may be smaller.
pub(crate) const PAYLOAD_BYTES: usize = 64 << 10;

pub(crate) const FOOTER_BYTES: usize = 64;

/// The maximum size of a snapshot's metadata.
pub const SNAPSHOT_META_BYTES_MAX: usize = 1 << 20;

/// The state of a snapshot file, as indicated by its extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NameKind {
    /// The file is complete.
    Complete,
    /// The file is being downloaded.
    Part,
    /// The file is being written locally.
    Temporary,
}

impl NameKind {
    const ALL: [Self; 3] = [Self::Complete, Self::Part, Self::Temporary];

    const fn ending(self) -> &'static str {
        match self {
            Self::Complete => ".snap",
            Self::Part => ".part",
            Self::Temporary => ".tmp",
        }
    }
}

/// The id of a snapshot, or of a delta or a value file of a checkpoint. All have one file format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileId {
    /// The last entry that the file covers.
    pub last_included: EntryId,
    /// The revision after which a delta begins, or `None` for a snapshot.
    pub after: Option<u64>,
    /// The number of a delta's chain, or 0 for a snapshot. Each chain has its own revisions.
    pub chain: u8,
    /// The last revision of a value file, or 0 for other files. Two checkpoints of one entry may
    /// divide their values into files differently. This field gives such files different names, so
    /// that neither replaces the other.
    pub through: u64,
}

impl FileId {
    /// The value of [`Self::chain`] that marks a value file.
    pub const VALUES: u8 = u8::MAX;

    /// Returns the name of the complete file.
    #[must_use]
    pub fn name(self) -> String {
        file_name(NameKind::Complete, self)
    }
}

impl From<EntryId> for FileId {
    fn from(last_included: EntryId) -> Self {
        Self { last_included, after: None, chain: 0, through: 0 }
    }
}

pub(crate) fn file_name(kind: NameKind, id: FileId) -> String {
    let index = id.last_included.index.value();
    let term = id.last_included.term.value();
    let ending = kind.ending();

    match (id.after, id.chain) {
        (None, _) => format!("snapshot-{index:016x}-{term:016x}{ending}"),
        (Some(after), 0) => format!("delta-{index:016x}-{term:016x}-{after:016x}{ending}"),
        (Some(after), FileId::VALUES) => {
            let through = id.through;
            format!("values-{index:016x}-{term:016x}-{after:016x}-{through:016x}{ending}")
        }
        (Some(after), chain) => {
            format!("delta-{index:016x}-{term:016x}-{after:016x}-{chain:016x}{ending}")
        }
    }
}

/// Parses the name of a snapshot or delta. Returns `None` for other files.
pub(crate) fn parse_name(name: &str) -> Option<(NameKind, FileId)> {
    let kind = NameKind::ALL.into_iter().find(|kind| name.ends_with(kind.ending()))?;
    let mut fields = name.strip_suffix(kind.ending())?.split('-').skip(1);
    let mut number = || u64::from_str_radix(fields.next()?, 16).ok();
    let index = number()?;
    let term = number()?;
    let after = number();
    let (chain, through) = if name.starts_with("values-") {
        (FileId::VALUES, number()?)
    } else {
        (u8::try_from(number().unwrap_or(0)).ok()?, 0)
    };

    let last_included = EntryId::new(Term::new(term), Index::new(index));
    let id = FileId { last_included, after, chain, through };
    (file_name(kind, id) == name).then_some((kind, id))
}

/// Returns a key that sorts snapshots from oldest to newest.
pub(crate) const fn sort_key(last_included: EntryId) -> (u64, u64) {
    (last_included.index.value(), last_included.term.value())
}

/// The header of a snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) cluster: u64,
    /// The last entry that the snapshot covers.
    pub(crate) last_included: EntryId,
    pub(crate) meta_bytes: u32,
    pub(crate) meta_crc: u32,
}

impl Header {
    /// Returns the header of a file with the metadata `meta`. Fails if no reader would accept it.
    pub(crate) fn new(cluster: u64, last_included: EntryId, meta: &[u8]) -> io::Result<Self> {
        let bytes = meta.len();
        if bytes > SNAPSHOT_META_BYTES_MAX {
            let what =
                format!("the metadata has {bytes} bytes, more than {SNAPSHOT_META_BYTES_MAX}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
        }

        Ok(Self {
            cluster,
            last_included,
            meta_bytes: field(bytes),
            meta_crc: crc32c::crc32c(meta),
        })
    }

    pub(crate) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[0..8].copy_from_slice(&HEADER_MAGIC);
        put_u32(&mut bytes, 12, VERSION);
        put_u64(&mut bytes, 16, self.cluster);
        put_u64(&mut bytes, 24, self.last_included.index.value());
        put_u64(&mut bytes, 32, self.last_included.term.value());
        put_u32(&mut bytes, 40, self.meta_bytes);
        put_u32(&mut bytes, 44, self.meta_crc);

        let crc = crc32c::crc32c(&bytes[12..]);
        put_u32(&mut bytes, 8, crc);
        bytes
    }

    /// Decodes and verifies a header.
    pub(crate) fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self, HeaderError> {
        if bytes[0..8] != HEADER_MAGIC {
            return Err(HeaderError::Damaged(SnapshotDamage::Magic));
        }
        if u32_at(bytes, 8) != crc32c::crc32c(&bytes[12..]) {
            return Err(HeaderError::Damaged(SnapshotDamage::Checksum));
        }
        match u32_at(bytes, 12) {
            VERSION => {}
            version => return Err(HeaderError::Version(version)),
        }

        let last_included =
            EntryId::new(Term::new(u64_at(bytes, 32)), Index::new(u64_at(bytes, 24)));
        Ok(Self {
            cluster: u64_at(bytes, 16),
            last_included,
            meta_bytes: u32_at(bytes, 40),
            meta_crc: u32_at(bytes, 44),
        })
    }

    /// Returns the checksum of an encoded header, which seeds the chunk checksums.
    pub(crate) fn checksum_of(bytes: &[u8; HEADER_BYTES]) -> u32 {
        u32_at(bytes, 8)
    }
}

/// An error decoding a header.
pub(crate) enum HeaderError {
    Damaged(SnapshotDamage),
    /// The header is valid, but its version is not supported.
    Version(u32),
}

impl HeaderError {
    /// Returns the error for the file at `path`.
    pub(crate) fn in_file(self, path: &str) -> SnapshotError {
        match self {
            Self::Damaged(what) => SnapshotError::damaged(path, 0, what),
            Self::Version(version) => SnapshotError::Newer { file: path.to_owned(), version },
        }
    }
}

/// Fills in the header at the start of `chunk`. Returns the chunk's checksum, which seeds the
/// checksum of the next chunk.
pub(crate) fn seal_chunk(chunk: &mut [u8], number: u64, previous: u32) -> u32 {
    let payload = field(chunk.len() - CHUNK_HEADER_BYTES);
    put_u64(chunk, 0, number);
    put_u32(chunk, 8, payload);

    let crc = chunk_checksum(chunk, previous);
    put_u32(chunk, 12, crc);
    crc
}

/// Verifies the number, length and checksum of `chunk`, given the `previous` checksum. Returns the
/// chunk's checksum, which seeds the next one.
pub(crate) fn check_chunk(chunk: &[u8], number: u64, previous: u32) -> Result<u32, SnapshotDamage> {
    let crc = chunk_checksum(chunk, previous);
    let payload = wide(chunk.len() - CHUNK_HEADER_BYTES);
    if stored_checksum(chunk) != crc
        || u64_at(chunk, 0) != number
        || u64::from(u32_at(chunk, 8)) != payload
    {
        return Err(SnapshotDamage::Chunk { number });
    }

    Ok(crc)
}

/// Returns the checksum in the header of `chunk`.
pub(crate) fn stored_checksum(chunk: &[u8]) -> u32 {
    u32_at(chunk, 12)
}

fn chunk_checksum(chunk: &[u8], previous: u32) -> u32 {
    let crc = crc32c::crc32c_append(previous, &chunk[..12]);
    crc32c::crc32c_append(crc, &chunk[CHUNK_HEADER_BYTES..])
}

/// The footer of a snapshot file. A file without one is not complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Footer {
    /// The checksum of the last chunk, or of the header if the body is empty.
    pub(crate) last_crc: u32,
    pub(crate) chunks: u64,
    /// The total payload size.
    pub(crate) body_bytes: u64,
    /// The file size, including this footer.
    pub(crate) file_bytes: u64,
    /// The size of the body before it was compressed, or 0.
    pub(crate) plain_bytes: u64,
}

impl Footer {
    /// Encodes the footer, seeding its checksum with `header_crc`.
    pub(crate) fn encode(&self, header_crc: u32) -> [u8; FOOTER_BYTES] {
        let mut bytes = [0; FOOTER_BYTES];
        bytes[0..8].copy_from_slice(&FOOTER_MAGIC);
        put_u32(&mut bytes, 12, self.last_crc);
        put_u64(&mut bytes, 16, self.chunks);
        put_u64(&mut bytes, 24, self.body_bytes);
        put_u64(&mut bytes, 32, self.file_bytes);
        put_u64(&mut bytes, 40, self.plain_bytes);

        let crc = crc32c::crc32c_append(header_crc, &bytes[12..]);
        put_u32(&mut bytes, 8, crc);
        bytes
    }

    /// Decodes a footer, and checks that it belongs to the header with checksum `header_crc`.
    pub(crate) fn decode(
        bytes: &[u8; FOOTER_BYTES],
        header_crc: u32,
    ) -> Result<Self, SnapshotDamage> {
        if bytes[0..8] != FOOTER_MAGIC
            || u32_at(bytes, 8) != crc32c::crc32c_append(header_crc, &bytes[12..])
        {
            return Err(SnapshotDamage::Footer);
        }

        Ok(Self::unverified(bytes))
    }

    /// Decodes a footer without verifying it. Verification needs the header's checksum, which is
    /// unknown if the header is damaged.
    pub(crate) fn unverified(bytes: &[u8; FOOTER_BYTES]) -> Self {
        Self {
            last_crc: u32_at(bytes, 12),
            chunks: u64_at(bytes, 16),
            body_bytes: u64_at(bytes, 24),
            file_bytes: u64_at(bytes, 32),
            plain_bytes: u64_at(bytes, 40),
        }
    }

    /// Returns the offset of the first chunk, unless the fields contradict each other.
    pub(crate) fn body_start(&self) -> Option<u64> {
        let footer_start = self.file_bytes.checked_sub(wide(FOOTER_BYTES))?;
        let header_bytes = self.chunks.checked_mul(wide(CHUNK_HEADER_BYTES))?;
        footer_start.checked_sub(header_bytes)?.checked_sub(self.body_bytes)
    }
}

/// The layout of a file, which follows from the sizes of the file and of its metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    /// The offset of the first chunk.
    pub(crate) body_start: u64,
    /// The offset of the footer.
    pub(crate) footer_start: u64,
    pub(crate) chunks: u64,
}

impl Layout {
    /// The length of the shortest file.
    pub(crate) const FILE_BYTES_MIN: u64 = wide(HEADER_BYTES + FOOTER_BYTES);

    /// Returns the layout for the given sizes, or `None` if no valid file has them.
    pub(crate) fn of(meta_bytes: u32, file_bytes: u64) -> Option<Self> {
        let body_start = wide(HEADER_BYTES) + u64::from(meta_bytes);
        let footer_start = file_bytes.checked_sub(wide(FOOTER_BYTES))?;
        let length = footer_start.checked_sub(body_start)?;
        let chunks = length.div_ceil(CHUNK_BYTES);
        let layout = Self { body_start, footer_start, chunks };

        // Reject a length that leaves no payload for the last chunk. No writer produces such a
        // chunk.
        let is_whole = chunks == 0 || layout.chunk(chunks - 1).1 > wide(CHUNK_HEADER_BYTES);
        is_whole.then_some(layout)
    }

    /// Returns the offset and length of a chunk, including its header.
    pub(crate) fn chunk(&self, number: u64) -> (u64, u64) {
        let start = self.body_start + number * CHUNK_BYTES;
        (start, CHUNK_BYTES.min(self.footer_start - start))
    }

    /// Returns the number of chunks that begin before `offset`.
    pub(crate) fn chunks_before(&self, offset: u64) -> u64 {
        offset.saturating_sub(self.body_start).div_ceil(CHUNK_BYTES).min(self.chunks)
    }

    /// Returns the offset in the file of the body's byte at `offset`.
    pub(crate) const fn locate(&self, offset: u64) -> u64 {
        let headers = offset / wide(PAYLOAD_BYTES) + 1;
        self.body_start + offset + headers * wide(CHUNK_HEADER_BYTES)
    }

    /// Returns the total payload size.
    pub(crate) const fn body_bytes(&self) -> u64 {
        self.footer_start - self.body_start - self.chunks * wide(CHUNK_HEADER_BYTES)
    }

    /// Returns true if the footer matches this layout.
    pub(crate) const fn agrees(&self, footer: &Footer) -> bool {
        footer.chunks == self.chunks
            && footer.body_bytes == self.body_bytes()
            && footer.file_bytes == self.footer_start + wide(FOOTER_BYTES)
    }
}

/// The length of a full chunk with its header.
pub(crate) const CHUNK_BYTES: u64 = wide(CHUNK_HEADER_BYTES + PAYLOAD_BYTES);

const HEADER_MAGIC: [u8; 8] = *b"quorsn\r\n";
const FOOTER_MAGIC: [u8; 8] = *b"quorse\r\n";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_round_trip() {
        let last_included = EntryId::new(Term::new(0xa7), Index::new(u64::MAX));
        let delta = |chain| FileId { last_included, after: Some(7), chain, through: 0 };

        for kind in NameKind::ALL {
            for id in [last_included.into(), delta(0), delta(1), delta(u8::MAX)] {
                assert_eq!(parse_name(&file_name(kind, id)), Some((kind, id)));
            }
        }
    }

    #[test]
    fn only_names_in_the_exact_format_are_parsed() {
        let name = "snapshot-0000000000000010-0000000000000002.snap";
        let last_included = EntryId::new(Term::new(2), Index::new(16));
        assert_eq!(parse_name(name), Some((NameKind::Complete, last_included.into())));

        for other in [
            "snapshot-10-2.snap",
            "snapshot-0000000000000010-0000000000000002",
            "snapshot-0000000000000010-0000000000000002.snap.old",
            "snapshot-000000000000001A-0000000000000002.snap",
            "snapshot-+000000000000010-0000000000000002.snap",
            "delta-0000000000000010-0000000000000002-0000000000000007-0000000000000000.snap",
            "delta-0000000000000010-0000000000000002-0000000000000007-0000000000000100.snap",
            "log-0000000000000001.seg",
            ".snap",
            "",
        ] {
            assert_eq!(parse_name(other), None, "{other}");
        }
    }

    #[test]
    fn a_valid_length_determines_the_layout() {
        // Each case has the length of all chunks with their headers, and the number of chunks.
        let smallest = CHUNK_HEADER + 1;
        let cases = [
            (0, 0),
            (smallest, 1),
            (CHUNK_BYTES, 1),
            (CHUNK_BYTES + smallest, 2),
            (2 * CHUNK_BYTES, 2),
        ];

        for (length, chunks) in cases {
            let layout = layout_with_chunk_bytes(length).expect("the length is valid");

            assert_eq!(layout.chunks, chunks);
            assert_eq!(layout.body_bytes(), length - CHUNK_HEADER * chunks);
        }
    }

    #[test]
    fn a_length_that_leaves_the_last_chunk_without_payload_has_no_layout() {
        for length in [1, CHUNK_HEADER, CHUNK_BYTES + 1, CHUNK_BYTES + CHUNK_HEADER] {
            assert_eq!(layout_with_chunk_bytes(length), None, "{length}");
        }
    }

    #[test]
    fn a_file_that_is_too_short_for_its_metadata_and_footer_has_no_layout() {
        assert_eq!(Layout::of(0, Layout::FILE_BYTES_MIN - 1), None);
        assert_eq!(Layout::of(u32::MAX, 1 << 20), None);
    }

    #[test]
    fn the_largest_length_does_not_overflow() {
        let layout = Layout::of(0, u64::MAX).unwrap();

        assert!(layout.body_bytes() > 1 << 63);
    }

    const CHUNK_HEADER: u64 = wide(CHUNK_HEADER_BYTES);

    /// Returns the layout of a file whose chunks have `length` bytes, including their headers.
    fn layout_with_chunk_bytes(length: u64) -> Option<Layout> {
        const META_BYTES: u32 = 5;
        Layout::of(META_BYTES, Layout::FILE_BYTES_MIN + u64::from(META_BYTES) + length)
    }
}
