//! Reading a snapshot from a byte stream, such as a backup.
//!
//! **Invariants.** As with [`SnapshotFile`](crate::SnapshotFile), no byte of the body is returned
//! before its chunk's checksum is verified. The whole body is verified once the reader reaches the
//! end. Bytes that follow the snapshot in the stream are never consumed.

use std::io::{self, Read};

use quorate_raft::EntryId;

use crate::format::{narrow, wide};
use crate::snapshot::error::{SnapshotDamage, SnapshotError};
use crate::snapshot::format::{
    CHUNK_HEADER_BYTES, FOOTER_BYTES, Footer, HEADER_BYTES, Header, Layout,
    SNAPSHOT_META_BYTES_MAX, check_chunk,
};

/// A streaming snapshot decoder. Read the body through [`Read`]. Damage is reported as
/// [`io::ErrorKind::InvalidData`], wrapping a [`SnapshotError`].
#[derive(Debug)]
pub struct SnapshotSource<R> {
    from: R,
    /// The name of the source, for use in messages.
    path: String,
    header: Header,
    header_crc: u32,
    meta: Vec<u8>,
    layout: Layout,
    /// The number of verified chunks.
    verified: u64,
    /// The checksum of the last verified chunk, or initially of the header.
    crc: u32,
    /// The last verified chunk, including its header.
    chunk: Vec<u8>,
    /// The read offset in `chunk`.
    at: usize,
    /// True once the footer is verified.
    is_ended: bool,
}

impl<R: Read> SnapshotSource<R> {
    /// Reads the header and metadata of a snapshot of size `file_bytes`. Error messages name the
    /// stream as `path`.
    ///
    /// # Errors
    /// If reading fails, or if the header or metadata is damaged, from a later version, or
    /// inconsistent with `file_bytes`.
    pub fn open(mut from: R, path: &str, file_bytes: u64) -> Result<Self, SnapshotError> {
        let mut bytes = [0; HEADER_BYTES];
        fill(&mut from, path, 0, &mut bytes)?;
        let header = Header::decode(&bytes).map_err(|error| error.in_file(path))?;

        // Limit the size of the metadata. A forged header could otherwise cause an allocation of 4
        // GiB.
        let start = wide(HEADER_BYTES);
        let damaged = || SnapshotError::damaged(path, start, SnapshotDamage::Meta);
        if u64::from(header.meta_bytes) > wide(SNAPSHOT_META_BYTES_MAX) {
            return Err(damaged());
        }

        // Derive the layout from the file's size. A stream cannot seek to its footer to learn where
        // the chunks end.
        let Some(layout) = Layout::of(header.meta_bytes, file_bytes) else {
            return Err(SnapshotError::damaged(path, file_bytes, SnapshotDamage::Length));
        };

        let mut meta = vec![0; narrow(u64::from(header.meta_bytes))];
        fill(&mut from, path, start, &mut meta)?;
        if crc32c::crc32c(&meta) != header.meta_crc {
            return Err(damaged());
        }

        let header_crc = Header::checksum_of(&bytes);
        Ok(Self {
            from,
            path: path.to_owned(),
            header,
            header_crc,
            meta,
            layout,
            verified: 0,
            crc: header_crc,
            chunk: Vec::new(),
            at: 0,
            is_ended: false,
        })
    }

    /// Returns the cluster id.
    #[must_use]
    pub const fn cluster(&self) -> u64 {
        self.header.cluster
    }

    /// Returns the last entry that the snapshot covers.
    #[must_use]
    pub const fn last_included(&self) -> EntryId {
        self.header.last_included
    }

    /// Returns the metadata.
    #[must_use]
    pub fn meta(&self) -> &[u8] {
        &self.meta
    }

    /// Returns the underlying reader. If the whole body was read, it is positioned after the
    /// footer.
    #[must_use]
    pub fn into_inner(self) -> R {
        self.from
    }

    /// Advances to the next chunk. After the last one, verifies the footer and returns false.
    fn advance(&mut self) -> Result<bool, SnapshotError> {
        // Move the buffer out, so that an error cannot expose unverified bytes.
        let mut chunk = std::mem::take(&mut self.chunk);
        self.at = CHUNK_HEADER_BYTES;

        if self.is_ended {
            return Ok(false);
        }
        if self.verified == self.layout.chunks {
            self.check_footer()?;
            self.is_ended = true;
            return Ok(false);
        }

        let (start, length) = self.layout.chunk(self.verified);
        chunk.resize(narrow(length), 0);
        fill(&mut self.from, &self.path, start, &mut chunk)?;
        self.crc = check_chunk(&chunk, self.verified, self.crc)
            .map_err(|what| SnapshotError::damaged(&self.path, start, what))?;

        self.verified += 1;
        self.chunk = chunk;
        Ok(true)
    }

    fn check_footer(&mut self) -> Result<(), SnapshotError> {
        let mut bytes = [0; FOOTER_BYTES];
        let start = self.layout.footer_start;
        fill(&mut self.from, &self.path, start, &mut bytes)?;
        let footer = Footer::decode(&bytes, self.header_crc);
        let footer = footer.map_err(|what| SnapshotError::damaged(&self.path, start, what))?;

        if !self.layout.agrees(&footer) {
            return Err(SnapshotError::damaged(&self.path, start, SnapshotDamage::Length));
        }
        if footer.last_crc != self.crc {
            return Err(SnapshotError::damaged(&self.path, start, SnapshotDamage::Footer));
        }
        Ok(())
    }
}

impl<R: Read> Read for SnapshotSource<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() || (self.at >= self.chunk.len() && !self.advance()?) {
            return Ok(0);
        }

        let payload = &self.chunk[self.at..];
        let count = payload.len().min(buffer.len());
        buffer[..count].copy_from_slice(&payload[..count]);
        self.at += count;
        Ok(count)
    }
}

/// Fills the buffer from the stream. `offset` is the current position, for use in errors.
fn fill(
    from: &mut impl Read,
    path: &str,
    offset: u64,
    buffer: &mut [u8],
) -> Result<(), SnapshotError> {
    let mut filled = 0;
    while filled < buffer.len() {
        let at = offset + wide(filled);
        match from.read(&mut buffer[filled..]) {
            Ok(0) => return Err(SnapshotError::damaged(path, at, SnapshotDamage::Truncated)),
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(SnapshotError::io(path, at, error)),
        }
    }

    Ok(())
}
