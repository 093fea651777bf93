//! Writing a snapshot file.
//!
//! **Invariants.** The file keeps a temporary name until it is fully durable. A file with a final
//! name is therefore complete after any crash.

use std::fmt;
use std::io::{self, Write};

use crate::disk::{Disk, DiskFile};
use crate::format::wide;
use crate::options::Identity;
use crate::snapshot::directory::remove_where;
use crate::snapshot::error::SnapshotError;
use crate::snapshot::format::{
    CHUNK_HEADER_BYTES, FOOTER_BYTES, FileId, Footer, Header, Layout, NameKind, PAYLOAD_BYTES,
    file_name, seal_chunk,
};
use crate::snapshot::reader::SnapshotFile;

/// The number of bytes between syncs of the snapshot file. A sync of the log may have to wait for
/// all unsynced snapshot data. Frequent syncs keep that delay short for clients.
pub(crate) const SYNC_BYTES: u64 = 1024 * 1024;

/// The number of bytes between the syncs of a writer that [hurries](SnapshotWriter::hurry).
const HURRIED_SYNC_BYTES: u64 = 16 * SYNC_BYTES;

/// A writer for a snapshot file. Write the body through [`Write`], then call
/// [`SnapshotWriter::finish`]. Dropping the writer discards the snapshot.
///
/// A failed write may be retried, for example after freeing disk space. A failed sync is fatal,
/// because durability is unknown even if a later sync succeeds.
pub struct SnapshotWriter<D: Disk> {
    disk: D,
    file: D::File,
    id: FileId,
    name: String,
    path: String,
    header_crc: u32,
    meta_bytes: u32,
    /// The current chunk: space for its header, followed by the buffered payload.
    chunk: Vec<u8>,
    /// The number of chunks written.
    chunks: u64,
    /// The checksum of the last chunk written, or initially of the header.
    crc: u32,
    /// The number of bytes written.
    end: u64,
    /// The number of durable bytes.
    synced: u64,
    has_failed_sync: bool,
    is_hurried: bool,
    /// True once the file has its final name.
    is_renamed: bool,
}

impl<D: Disk> SnapshotWriter<D> {
    /// Starts a snapshot or a delta of a checkpoint. `meta` is opaque metadata of at
    /// most [`crate::SNAPSHOT_META_BYTES_MAX`] bytes.
    ///
    /// No other writer may be active for the same `id`.
    ///
    /// # Errors
    /// If the disk fails or is full; [`io::ErrorKind::InvalidInput`] if `meta` is too long.
    pub fn create(
        disk: &D,
        identity: Identity,
        id: impl Into<FileId>,
        meta: &[u8],
    ) -> io::Result<Self> {
        let id = id.into();
        let header = Header::new(identity.cluster, id.last_included, meta)?;
        let bytes = header.encode();
        let header_crc = Header::checksum_of(&bytes);

        // Remove the temporary file of an earlier attempt. Creating a file never truncates it, so a
        // longer leftover would extend past the footer.
        remove_where(disk, |kind, other| kind == NameKind::Temporary && other == id)?;
        let name = file_name(NameKind::Temporary, id);
        let path = disk.path_of(&name);
        let file = disk.create(&name).map_err(|error| SnapshotError::io(&path, 0, error))?;

        let mut writer = Self {
            disk: disk.clone(),
            file,
            id,
            name,
            path,
            header_crc,
            meta_bytes: header.meta_bytes,
            chunk: vec![0; CHUNK_HEADER_BYTES],
            chunks: 0,
            crc: header_crc,
            end: 0,
            synced: 0,
            has_failed_sync: false,
            is_hurried: false,
            is_renamed: false,
        };

        // If this write fails, dropping the writer removes the file.
        writer.put(&[&bytes[..], meta].concat())?;
        Ok(writer)
    }

    /// Syncs less often, for a file that the next snapshot will soon replace. On a busy disk, each
    /// sync waits for the log's writes. The file does not stay in the page cache.
    pub const fn hurry(&mut self) {
        self.is_hurried = true;
    }

    /// Syncs the snapshot and renames it to its final name. Replaces any snapshot that ends at the
    /// same entry.
    ///
    /// # Errors
    /// If the disk fails or is full. The snapshot is then discarded, unless only the final
    /// directory sync failed. Other snapshots are not affected.
    pub fn finish(self) -> io::Result<SnapshotFile<D>> {
        self.finish_compressed(0)
    }

    /// Works like [`Self::finish`], and records the size of the body before its compression.
    ///
    /// # Errors
    /// Fails like [`Self::finish`].
    pub fn finish_compressed(mut self, plain_bytes: u64) -> io::Result<SnapshotFile<D>> {
        if self.chunk.len() > CHUNK_HEADER_BYTES {
            self.write_chunk()?;
        }
        self.write_footer(plain_bytes)?;
        self.sync()?;

        // Reopen the file by its temporary name, which verifies its header and footer. If the
        // caller wrongly started a second writer for the same id, the name may now refer to that
        // writer's incomplete file, which must not receive the final name.
        let written = SnapshotFile::open_any(&self.disk, &self.name)?;

        let name = file_name(NameKind::Complete, self.id);
        let path = self.disk.path_of(&name);
        let renamed = self.disk.rename(&self.name, &name);
        renamed.map_err(|error| SnapshotError::io(&path, 0, error))?;
        self.is_renamed = true;

        self.disk.sync_dir().map_err(|error| SnapshotError::io(&path, 0, error))?;
        Ok(written.renamed(&self.disk, name))
    }

    fn write_chunk(&mut self) -> io::Result<()> {
        let crc = seal_chunk(&mut self.chunk, self.chunks, self.crc);
        let chunk = std::mem::take(&mut self.chunk);
        let result = self.put(&chunk);
        self.chunk = chunk;
        result?;

        self.chunk.truncate(CHUNK_HEADER_BYTES);
        self.chunks += 1;
        self.crc = crc;

        let sync_bytes = if self.is_hurried { HURRIED_SYNC_BYTES } else { SYNC_BYTES };
        if sync_bytes <= self.end - self.synced {
            self.sync()?;
        }
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let synced = self.file.sync_data();
        self.has_failed_sync = synced.is_err();
        synced.map_err(|error| SnapshotError::io(&self.path, 0, error))?;

        if self.is_hurried {
            self.file.evict(self.synced..self.end);
        }
        self.synced = self.end;
        Ok(())
    }

    fn write_footer(&mut self, plain_bytes: u64) -> io::Result<()> {
        let file_bytes = self.end + wide(FOOTER_BYTES);
        let layout = Layout::of(self.meta_bytes, file_bytes).expect("the written file is valid");
        assert_eq!(layout.chunks, self.chunks, "every chunk but the last is full");

        let footer = Footer {
            last_crc: self.crc,
            chunks: self.chunks,
            body_bytes: layout.body_bytes(),
            file_bytes,
            plain_bytes,
        };
        self.put(&footer.encode(self.header_crc))
    }

    /// Appends `bytes`. After an error, a retry overwrites any partial write.
    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.has_failed_sync {
            let error = io::Error::other("an earlier sync failed; write a new checkpoint");
            return Err(SnapshotError::io(&self.path, self.end, error).into());
        }

        let written = self.file.write_at(bytes, self.end);
        written.map_err(|error| SnapshotError::io(&self.path, self.end, error))?;
        self.end += wide(bytes.len());
        Ok(())
    }
}

impl<D: Disk> Write for SnapshotWriter<D> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.is_empty() {
            return Ok(0);
        }

        let full = CHUNK_HEADER_BYTES + PAYLOAD_BYTES;
        if self.chunk.len() == full {
            self.write_chunk()?;
        }

        let count = bytes.len().min(full - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    /// Does nothing: a chunk is written when it is full, and [`SnapshotWriter::finish`] writes the
    /// last one.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<D: Disk> Drop for SnapshotWriter<D> {
    fn drop(&mut self) {
        if !self.is_renamed {
            // Remove the unfinished file to free its space. If the removal fails, `sweep_snapshots`
            // removes the file later.
            drop(self.disk.remove(&self.name));
        }
    }
}

impl<D: Disk> fmt::Debug for SnapshotWriter<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotWriter")
            .field("path", &self.path)
            .field("chunks", &self.chunks)
            .finish_non_exhaustive()
    }
}
