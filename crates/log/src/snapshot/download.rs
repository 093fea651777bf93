//! Downloading a snapshot from a peer. A download can resume after a restart.
//!
//! **Invariants.** All bytes up to [`SnapshotDownload::received`] were written by this process: if
//! an earlier process left bytes, this one verifies and rewrites them. A file gets its final name
//! only after it is fully verified.

use std::fmt;
use std::io;

use quorate_raft::EntryId;

use crate::disk::{Disk, DiskFile};
use crate::format::wide;
use crate::options::Identity;
use crate::snapshot::directory::remove_where;
use crate::snapshot::error::{SnapshotDamage, SnapshotError};
use crate::snapshot::format::{FileId, Layout, NameKind, file_name};
use crate::snapshot::reader::{Chunks, Head, SnapshotFile};
use crate::snapshot::writer::SYNC_BYTES;

/// A partly received snapshot. If it is dropped, the partial file remains, and
/// [`SnapshotDownload::begin`] resumes it.
pub struct SnapshotDownload<D: Disk> {
    disk: D,
    file: D::File,
    id: FileId,
    name: String,
    path: String,
    file_bytes: u64,
    received: u64,
}

/// The outcome of [`SnapshotDownload::write_at`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received {
    /// The bytes start at the expected offset and were written.
    Accepted,
    /// The bytes start before the expected offset and were ignored.
    Duplicate,
    /// The bytes start after the expected offset and were rejected.
    Gap {
        /// The expected offset.
        wanted: u64,
    },
}

/// The state in which an earlier download has left the partial file.
enum Leftover {
    /// The bytes before this offset are valid. The download overwrites the rest.
    ValidUpTo(u64),
    /// The file is unreadable or too long, or it belongs to another snapshot.
    Unusable,
}

impl Leftover {
    /// Returns the state of a file whose verification has failed at `offset`.
    const fn after_error(error: &SnapshotError, offset: u64) -> Self {
        // Start over after an I/O error. Overwriting repairs invalid or missing data, but perhaps
        // not an unreadable sector.
        if matches!(error, SnapshotError::Io { .. }) {
            Self::Unusable
        } else {
            Self::ValidUpTo(offset)
        }
    }
}

impl<D: Disk> SnapshotDownload<D> {
    /// Starts or resumes the download of a snapshot or delta, whose size is `file_bytes`.
    /// Removes other partial downloads of the same kind.
    ///
    /// Existing data is verified and kept up to the last valid chunk. It is also rewritten: after a
    /// failed sync in an earlier process, the page cache may hold data that the disk lacks.
    ///
    /// # Errors
    /// - [`SnapshotError::TooLarge`] if `file_bytes` exceeds `file_bytes_max`. No file is changed.
    /// - [`SnapshotError::Damaged`] if `file_bytes` is too small for a snapshot.
    /// - [`SnapshotError::Io`] if the disk fails or is full.
    pub fn begin(
        disk: &D,
        id: impl Into<FileId>,
        file_bytes: u64,
        file_bytes_max: u64,
    ) -> Result<Self, SnapshotError> {
        let id = id.into();
        let name = file_name(NameKind::Part, id);
        let path = disk.path_of(&name);

        // Check the size first, because it comes from a peer. An invalid request must not cause the
        // removal of other downloads below.
        if file_bytes > file_bytes_max {
            let bytes_max = file_bytes_max;
            return Err(SnapshotError::TooLarge { file: path, bytes: file_bytes, bytes_max });
        }
        if file_bytes < Layout::FILE_BYTES_MIN {
            let error = SnapshotError::damaged(&path, file_bytes, SnapshotDamage::Length);
            return Err(error.removed());
        }

        // Remove other partial downloads of the same kind, which would otherwise fill the disk. A
        // snapshot keeps its partial name while its deltas are downloaded, so a delta must not
        // remove a partial snapshot, nor the reverse.
        let is_other = |kind, other: FileId| {
            kind == NameKind::Part && other != id && other.after.is_some() == id.after.is_some()
        };
        remove_where(disk, is_other)?;

        let file = disk.create(&name).map_err(in_file(&path, 0))?;
        let disk = disk.clone();
        let mut part = Self { disk, file, id, name, path, file_bytes, received: 0 };

        match part.resume()? {
            Leftover::ValidUpTo(offset) => part.received = offset,
            Leftover::Unusable => part.recreate()?,
        }

        Ok(part)
    }

    /// Returns the number of bytes received.
    #[must_use]
    pub const fn received(&self) -> u64 {
        self.received
    }

    /// Returns the size of the complete file.
    #[must_use]
    pub const fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// Returns the last entry that the snapshot is expected to cover.
    #[must_use]
    pub const fn last_included(&self) -> EntryId {
        self.id.last_included
    }

    /// Returns the id of the file.
    #[must_use]
    pub const fn id(&self) -> FileId {
        self.id
    }

    /// Returns true if all bytes have been received. Call [`SnapshotDownload::finish`] next.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.received == self.file_bytes
    }

    /// Writes `bytes` if `offset` is the next expected offset.
    ///
    /// # Errors
    /// [`SnapshotError::TooLarge`] if the bytes extend past the announced size.
    /// [`SnapshotError::Io`] if the disk fails or is full; resume at [`Self::received`].
    pub fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<Received, SnapshotError> {
        if offset > self.received {
            return Ok(Received::Gap { wanted: self.received });
        }
        if offset < self.received {
            return Ok(Received::Duplicate);
        }

        let end = offset.saturating_add(wide(bytes.len()));
        if end > self.file_bytes {
            let file = self.path.clone();
            let bytes_max = self.file_bytes;
            return Err(SnapshotError::TooLarge { file, bytes: end, bytes_max });
        }

        self.file.write_at(bytes, offset).map_err(in_file(&self.path, offset))?;
        if offset / SYNC_BYTES < end / SYNC_BYTES {
            // Reset the progress before the sync. If the sync fails, no byte is known to be on the
            // disk, and the download must start over.
            self.received = 0;
            self.file.sync_data().map_err(in_file(&self.path, offset))?;
        }

        self.received = end;
        Ok(Received::Accepted)
    }

    /// Verifies the whole file, syncs it and renames it to its final name. Replaces any snapshot
    /// that ends at the same entry.
    ///
    /// # Errors
    /// If the file is incomplete or damaged, if its cluster, version or entry is wrong, or if the
    /// disk fails. The partial file is then removed, so the download starts over. If only the final
    /// directory sync fails, the file keeps its final name, but a crash may undo the rename.
    pub fn finish(self, identity: Identity) -> Result<SnapshotFile<D>, SnapshotError> {
        let name = file_name(NameKind::Complete, self.id);
        let path = self.disk.path_of(&name);
        let checked = self.check(identity).and_then(|checked| {
            // Sync and rename the verified file. If the sync fails, the content on disk is unknown,
            // so the error path below removes the file as if it were damaged.
            self.file.sync_data().map_err(in_file(&self.path, 0))?;
            self.disk.rename(&self.name, &name).map_err(in_file(&path, 0))?;
            Ok(checked)
        });

        match checked {
            Ok(checked) => {
                self.disk.sync_dir().map_err(in_file(&path, 0))?;
                Ok(checked.renamed(&self.disk, name))
            }
            Err(error) => Err(self.reject(error)),
        }
    }

    /// Removes the partial file because of `error`, and returns the error.
    #[must_use]
    pub fn reject(self, error: SnapshotError) -> SnapshotError {
        // Ignore a failed removal. The next `begin` verifies the file before it uses any of it.
        if self.discard().is_ok() { error.removed() } else { error }
    }

    /// Aborts the download and removes the partial file.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn discard(self) -> Result<(), SnapshotError> {
        self.disk.remove(&self.name).map_err(in_file(&self.path, 0))
    }

    /// Verifies the whole file and opens it, without making it durable or renaming it.
    ///
    /// # Errors
    /// Fails like [`Self::finish`], but keeps the partial file.
    pub fn check(&self, identity: Identity) -> Result<SnapshotFile<D>, SnapshotError> {
        let file = self.open(identity)?;
        file.verify()?;
        Ok(file)
    }

    /// Works like [`Self::check`], but does not verify the body.
    ///
    /// # Errors
    /// If the file is incomplete or foreign, or if its header or footer is damaged.
    pub fn open(&self, identity: Identity) -> Result<SnapshotFile<D>, SnapshotError> {
        if !self.is_complete() {
            let what = SnapshotDamage::Truncated;
            return Err(SnapshotError::damaged(&self.path, self.received, what));
        }

        let file = SnapshotFile::open_any(&self.disk, &self.name)?;
        file.check_header(identity, self.id.last_included)?;
        Ok(file)
    }

    /// Finds and rewrites the valid prefix of the file.
    fn resume(&self) -> Result<Leftover, SnapshotError> {
        // Discard a file that is too long. Files are never truncated, so the surplus bytes would
        // remain after the footer.
        let length = self.file.length().map_err(in_file(&self.path, 0))?;
        if length > self.file_bytes {
            return Ok(Leftover::Unusable);
        }

        let head = match Head::read(&self.file, &self.path) {
            Ok(head) => head,
            Err(error) => return Ok(Leftover::after_error(&error, 0)),
        };

        // Discard the file now if its header belongs to another snapshot. Otherwise the mismatch
        // would be noticed only after the whole download.
        if head.header.last_included != self.id.last_included {
            return Ok(Leftover::Unusable);
        }
        let Ok(layout) = head.layout(&self.path, self.file_bytes) else {
            return Ok(Leftover::Unusable);
        };

        self.rewrite(&head.to_bytes(), 0)?;
        self.resume_body(&head, layout)
    }

    /// Verifies and rewrites the chunks and the footer, up to the first invalid one.
    fn resume_body(&self, head: &Head, layout: Layout) -> Result<Leftover, SnapshotError> {
        let mut chunks = Chunks::new(&self.path, layout, head.crc);
        loop {
            let start = chunks.next_start();
            match chunks.advance(&self.file) {
                Ok(true) => self.rewrite(chunks.chunk(), start)?,
                Ok(false) => break,
                Err(error) => return Ok(Leftover::after_error(&error, start)),
            }
        }

        let footer = match head.footer(&self.file, &self.path, &layout) {
            Ok(footer) => footer,
            Err(error) => return Ok(Leftover::after_error(&error, layout.footer_start)),
        };
        if let Err(error) = chunks.check_end(&footer) {
            return Ok(Leftover::after_error(&error, layout.footer_start));
        }

        self.rewrite(&footer.encode(head.crc), layout.footer_start)?;
        Ok(Leftover::ValidUpTo(self.file_bytes))
    }

    /// Writes verified bytes again. If an earlier sync has failed, they may exist only in the page
    /// cache, and the next sync would skip them.
    fn rewrite(&self, bytes: &[u8], offset: u64) -> Result<(), SnapshotError> {
        self.file.write_at(bytes, offset).map_err(in_file(&self.path, offset))
    }

    /// Replaces the partial file with an empty one.
    fn recreate(&mut self) -> Result<(), SnapshotError> {
        self.disk.remove(&self.name).map_err(in_file(&self.path, 0))?;
        self.file = self.disk.create(&self.name).map_err(in_file(&self.path, 0))?;
        Ok(())
    }
}

impl<D: Disk> fmt::Debug for SnapshotDownload<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotDownload")
            .field("path", &self.path)
            .field("file_bytes", &self.file_bytes)
            .field("received", &self.received)
            .finish_non_exhaustive()
    }
}

fn in_file(path: &str, offset: u64) -> impl FnOnce(io::Error) -> SnapshotError + '_ {
    move |error| SnapshotError::io(path, offset, error)
}
