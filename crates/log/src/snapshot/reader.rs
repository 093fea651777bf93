//! Reading snapshot files.
//!
//! **Invariants.** An open file has a valid header, metadata, footer and length. A reader returns
//! no byte of the body before its chunk's checksum is verified. The checksums are chained, so each
//! one also verifies the order of the chunks.

use std::fmt;
use std::io::{self, Read};
use std::sync::Arc;

use quorate_raft::EntryId;

use crate::disk::{Disk, DiskFile};
use crate::format::{narrow, wide};
use crate::options::Identity;
use crate::snapshot::error::{SnapshotDamage, SnapshotError};
use crate::snapshot::format::{
    CHUNK_HEADER_BYTES, FOOTER_BYTES, FileId, Footer, HEADER_BYTES, Header, Layout, NameKind,
    PAYLOAD_BYTES, SNAPSHOT_META_BYTES_MAX, check_chunk, file_name, parse_name, stored_checksum,
};

/// A complete snapshot. It stays readable after its file is removed from the directory.
pub struct SnapshotFile<D: Disk> {
    file: Arc<D::File>,
    name: String,
    path: String,
    head: Head,
    layout: Layout,
    footer: Footer,
}

impl<D: Disk> SnapshotFile<D> {
    /// Opens a complete snapshot by the name that [`crate::snapshots`] returns. Verifies the
    /// header, metadata and footer. Chunks are verified as they are read.
    ///
    /// # Errors
    /// If the file is missing, damaged, from another cluster or from a later version, or if its
    /// name does not match its header.
    pub fn open(disk: &D, identity: Identity, name: &str) -> Result<Self, SnapshotError> {
        let Some((NameKind::Complete, FileId { last_included, .. })) = parse_name(name) else {
            let error = io::Error::new(io::ErrorKind::InvalidInput, "not the name of a snapshot");
            return Err(SnapshotError::io(&disk.path_of(name), 0, error));
        };

        let found = Self::open_any(disk, name)?;
        found.check_header(identity, last_included)?;
        Ok(found)
    }

    /// Opens a complete file by its id.
    ///
    /// # Errors
    /// Fails like [`Self::open`].
    pub fn open_id(disk: &D, identity: Identity, id: FileId) -> Result<Self, SnapshotError> {
        Self::open(disk, identity, &file_name(NameKind::Complete, id))
    }

    /// Opens a file without checking its name, its cluster id or the entry at which it ends.
    pub(crate) fn open_any(disk: &D, name: &str) -> Result<Self, SnapshotError> {
        let path = disk.path_of(name);
        let file = disk.open(name).map_err(|error| SnapshotError::io(&path, 0, error))?;

        let head = Head::read(&file, &path)?;
        let length = file.length().map_err(|error| SnapshotError::io(&path, 0, error))?;
        let layout = head.layout(&path, length)?;
        let footer = head.footer(&file, &path, &layout)?;

        Ok(Self { file: Arc::new(file), name: name.to_owned(), path, head, layout, footer })
    }

    pub(crate) fn check_header(
        &self,
        identity: Identity,
        expected: EntryId,
    ) -> Result<(), SnapshotError> {
        let file = self.path.clone();
        let cluster = self.head.header.cluster;
        let last_included = self.head.header.last_included;

        if cluster != identity.cluster {
            let expected = identity.cluster;
            return Err(SnapshotError::Foreign { file, found: cluster, expected });
        }
        if last_included != expected {
            return Err(SnapshotError::Mismatch { file, found: last_included, expected });
        }
        Ok(())
    }

    /// Updates the name and path after a rename.
    pub(crate) fn renamed(self, disk: &D, name: String) -> Self {
        Self { path: disk.path_of(&name), name, ..self }
    }

    /// Returns the id of the cluster that has written the snapshot.
    pub(crate) const fn cluster(&self) -> u64 {
        self.head.header.cluster
    }

    /// Returns the last entry that the snapshot covers.
    #[must_use]
    pub const fn last_included(&self) -> EntryId {
        self.head.header.last_included
    }

    /// Returns the replica's metadata.
    #[must_use]
    pub fn meta(&self) -> &[u8] {
        &self.head.meta
    }

    /// Returns the length of the body.
    #[must_use]
    pub const fn body_bytes(&self) -> u64 {
        self.layout.body_bytes()
    }

    /// Returns the length of a compressed body before its compression, or else 0.
    #[must_use]
    pub const fn plain_bytes(&self) -> u64 {
        self.footer.plain_bytes
    }

    /// Returns the length of the file.
    #[must_use]
    pub const fn file_bytes(&self) -> u64 {
        self.footer.file_bytes
    }

    /// Returns the file name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns a reader for the body. The whole body is verified once the reader reaches the end.
    /// Damage is reported as [`io::ErrorKind::InvalidData`], wrapping a [`SnapshotError`].
    #[must_use]
    pub fn reader(&self) -> SnapshotReader<D> {
        let chunks = Chunks::new(&self.path, self.layout, self.head.crc);
        SnapshotReader { file: Arc::clone(&self.file), footer: self.footer, chunks, at: 0 }
    }

    /// Fills `buffer` with the body's bytes at `offset`, without verifying them. Use it to read
    /// less than a whole chunk from a body that has checksums of its own.
    ///
    /// # Errors
    /// If the disk fails, or if the body or the file ends too early.
    pub fn read_body_at(&self, buffer: &mut [u8], offset: u64) -> Result<(), SnapshotError> {
        if !self.body_has(buffer, offset) {
            let end = self.layout.footer_start;
            return Err(SnapshotError::damaged(&self.path, end, SnapshotDamage::Truncated));
        }

        for (part, file_offset) in self.split_at_chunks(buffer, offset) {
            read_all(&*self.file, &self.path, part, file_offset)?;
        }
        Ok(())
    }

    /// Works like [`Self::read_body_at`], but never blocks. Returns false if the read would have to
    /// wait or fails, as [`DiskFile::try_read_at`] does.
    pub fn try_read_body_at(&self, buffer: &mut [u8], offset: u64) -> bool {
        if !self.body_has(buffer, offset) {
            return false;
        }

        let mut parts = self.split_at_chunks(buffer, offset);
        parts.all(|(part, file_offset)| self.file.try_read_at(part, file_offset))
    }

    /// Returns whether the body has enough bytes at `offset` to fill `buffer`.
    fn body_has(&self, buffer: &[u8], offset: u64) -> bool {
        offset.saturating_add(wide(buffer.len())) <= self.body_bytes()
    }

    /// Splits a buffer for the body's bytes at `offset` into one part per chunk, because chunk
    /// headers interrupt the body. Returns each part with its offset in the file.
    fn split_at_chunks<'b>(
        &self,
        mut buffer: &'b mut [u8],
        mut offset: u64,
    ) -> impl Iterator<Item = (&'b mut [u8], u64)> {
        std::iter::from_fn(move || {
            if buffer.is_empty() {
                return None;
            }

            let chunk_rest = PAYLOAD_BYTES - narrow(offset % wide(PAYLOAD_BYTES));
            let part = buffer.split_off_mut(..chunk_rest.min(buffer.len()))?;
            let file_offset = self.layout.locate(offset);
            offset += wide(part.len());
            Some((part, file_offset))
        })
    }

    /// Reads and verifies the whole body.
    ///
    /// # Errors
    /// If a chunk is unreadable or damaged.
    pub fn verify(&self) -> Result<(), SnapshotError> {
        let mut reader = self.reader();
        while reader.advance()? {}
        Ok(())
    }

    /// Verifies the header, the chunks and the footer that begin within the `bytes` bytes at
    /// `offset`. Consecutive calls thus verify the whole file, and each piece only once.
    ///
    /// # Errors
    /// If one of these pieces is unreadable or damaged.
    pub fn verify_part(&self, offset: u64, bytes: u64) -> Result<(), SnapshotError> {
        let file = &*self.file;
        let path = &self.path;
        let part = offset..offset.saturating_add(bytes);

        if part.contains(&0) && Head::read(file, path)?.crc != self.head.crc {
            return Err(SnapshotError::damaged(path, 0, SnapshotDamage::Checksum));
        }

        let mut chunks = Chunks::new(path, self.layout, self.head.crc);
        chunks.skip_to(file, offset)?;
        while chunks.next_start() < part.end && chunks.advance(file)? {}

        if part.contains(&self.layout.footer_start) {
            chunks.check_end(&self.head.footer(file, path, &self.layout)?)?;
        }
        Ok(())
    }

    /// Reads raw bytes for transfer to a peer, which must verify them. Returns the number of bytes
    /// read. Reads are short only at the end of the file.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn read_raw(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, SnapshotError> {
        let left = self.file_bytes().saturating_sub(offset);
        let wanted = narrow(left.min(wide(buffer.len())));
        if wanted == 0 {
            return Ok(0);
        }

        let read = self.file.read_at(&mut buffer[..wanted], offset);
        read.map_err(|error| SnapshotError::io(&self.path, offset, error))
    }
}

impl<D: Disk> fmt::Debug for SnapshotFile<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotFile")
            .field("path", &self.path)
            .field("header", &self.head.header)
            .field("footer", &self.footer)
            .finish_non_exhaustive()
    }
}

/// A verifying reader for the body of a [`SnapshotFile`].
#[derive(Debug)]
pub struct SnapshotReader<D: Disk> {
    file: Arc<D::File>,
    footer: Footer,
    chunks: Chunks,
    /// The read offset in the current chunk, including its header.
    at: usize,
}

impl<D: Disk> SnapshotReader<D> {
    /// Advances to the next chunk. After the last one, verifies the footer and returns false.
    fn advance(&mut self) -> Result<bool, SnapshotError> {
        self.at = CHUNK_HEADER_BYTES;
        if self.chunks.advance(&*self.file)? {
            return Ok(true);
        }

        self.chunks.check_end(&self.footer)?;
        Ok(false)
    }
}

impl<D: Disk> Read for SnapshotReader<D> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() || (self.at >= self.chunks.chunk().len() && !self.advance()?) {
            return Ok(0);
        }

        let payload = &self.chunks.chunk()[self.at..];
        let count = payload.len().min(buffer.len());
        buffer[..count].copy_from_slice(&payload[..count]);
        self.at += count;
        Ok(count)
    }
}

/// The verified header and metadata of a file.
#[derive(Debug)]
pub(crate) struct Head {
    pub(crate) header: Header,
    /// The header checksum, which seeds the checksum of the first chunk.
    pub(crate) crc: u32,
    meta: Vec<u8>,
    bytes: [u8; HEADER_BYTES],
}

impl Head {
    pub(crate) fn read<F: DiskFile>(file: &F, path: &str) -> Result<Self, SnapshotError> {
        let mut bytes = [0; HEADER_BYTES];
        read_all(file, path, &mut bytes, 0)?;
        let header = Header::decode(&bytes).map_err(|error| error.in_file(path))?;

        // Limit the size of the metadata. A forged header could otherwise cause an allocation of 4
        // GiB.
        let start = wide(HEADER_BYTES);
        if u64::from(header.meta_bytes) > wide(SNAPSHOT_META_BYTES_MAX) {
            return Err(SnapshotError::damaged(path, start, SnapshotDamage::Meta));
        }
        let mut meta = vec![0; narrow(u64::from(header.meta_bytes))];
        read_all(file, path, &mut meta, start)?;
        if crc32c::crc32c(&meta) != header.meta_crc {
            return Err(SnapshotError::damaged(path, start, SnapshotDamage::Meta));
        }

        Ok(Self { header, crc: Header::checksum_of(&bytes), meta, bytes })
    }

    /// Returns the layout of a file of size `file_bytes`.
    pub(crate) fn layout(&self, path: &str, file_bytes: u64) -> Result<Layout, SnapshotError> {
        let layout = Layout::of(self.header.meta_bytes, file_bytes);
        layout.ok_or_else(|| SnapshotError::damaged(path, file_bytes, SnapshotDamage::Length))
    }

    pub(crate) fn footer<F: DiskFile>(
        &self,
        file: &F,
        path: &str,
        layout: &Layout,
    ) -> Result<Footer, SnapshotError> {
        let mut bytes = [0; FOOTER_BYTES];
        read_all(file, path, &mut bytes, layout.footer_start)?;

        let footer = Footer::decode(&bytes, self.crc)
            .and_then(|footer| layout.agrees(&footer).then_some(footer).ok_or(LENGTH_MISMATCH));
        footer.map_err(|what| SnapshotError::damaged(path, layout.footer_start, what))
    }

    /// Returns the header and metadata as they are stored.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        [&self.bytes[..], &self.meta].concat()
    }
}

/// The damage reported if a valid footer does not match the file length.
const LENGTH_MISMATCH: SnapshotDamage = SnapshotDamage::Length;

/// A cursor that reads and verifies the chunks of a file in order.
#[derive(Debug)]
pub(crate) struct Chunks {
    path: String,
    layout: Layout,
    /// The number of verified chunks.
    verified: u64,
    /// The checksum of the last verified chunk.
    crc: u32,
    /// The last verified chunk, including its header.
    chunk: Vec<u8>,
}

impl Chunks {
    pub(crate) fn new(path: &str, layout: Layout, crc: u32) -> Self {
        Self { path: path.to_owned(), layout, verified: 0, crc, chunk: Vec::new() }
    }

    /// Advances to the next chunk. Returns false after the last one.
    pub(crate) fn advance(&mut self, file: &impl DiskFile) -> Result<bool, SnapshotError> {
        // Move the buffer out, so that an error cannot expose unverified bytes.
        let mut chunk = std::mem::take(&mut self.chunk);
        if self.verified == self.layout.chunks {
            return Ok(false);
        }

        let (start, length) = self.layout.chunk(self.verified);
        chunk.resize(narrow(length), 0);
        read_all(file, &self.path, &mut chunk, start)?;
        self.crc = check_chunk(&chunk, self.verified, self.crc)
            .map_err(|what| SnapshotError::damaged(&self.path, start, what))?;

        self.verified += 1;
        self.chunk = chunk;
        Ok(true)
    }

    /// Skips the chunks that begin before `offset`, without verifying them.
    fn skip_to(&mut self, file: &impl DiskFile, offset: u64) -> Result<(), SnapshotError> {
        self.verified = self.layout.chunks_before(offset);
        if let Some(previous) = self.verified.checked_sub(1) {
            let mut header = [0; CHUNK_HEADER_BYTES];
            read_all(file, &self.path, &mut header, self.layout.chunk(previous).0)?;
            self.crc = stored_checksum(&header);
        }
        Ok(())
    }

    /// Returns the current chunk with its header. It is empty at the start and after an error.
    pub(crate) fn chunk(&self) -> &[u8] {
        &self.chunk
    }

    /// Returns the offset of the next chunk, or of the footer after the last chunk.
    pub(crate) fn next_start(&self) -> u64 {
        if self.verified == self.layout.chunks {
            return self.layout.footer_start;
        }
        self.layout.chunk(self.verified).0
    }

    /// Checks that the footer matches the chunks that were read.
    pub(crate) fn check_end(&self, footer: &Footer) -> Result<(), SnapshotError> {
        if footer.last_crc == self.crc {
            return Ok(());
        }

        let start = self.layout.footer_start;
        Err(SnapshotError::damaged(&self.path, start, SnapshotDamage::Footer))
    }
}

/// Fills the buffer.
fn read_all<F: DiskFile>(
    file: &F,
    path: &str,
    buffer: &mut [u8],
    offset: u64,
) -> Result<(), SnapshotError> {
    let read = file.read_at(buffer, offset);
    let read = read.map_err(|error| SnapshotError::io(path, offset, error))?;

    if read < buffer.len() {
        let end = offset + wide(read);
        return Err(SnapshotError::damaged(path, end, SnapshotDamage::Truncated));
    }
    Ok(())
}
