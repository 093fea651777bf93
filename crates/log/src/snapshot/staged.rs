//! Value files that a restore writes before the log of their directory exists.
//!
//! **Invariant.** Until its installation, such a file has a name that no log uses. It therefore
//! never makes an empty directory look as if it held data.

use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::disk::{Disk, DiskFile};
use crate::format::wide;
use crate::snapshot::format::FileId;
use crate::snapshot::reader::SnapshotFile;
use crate::snapshot::sink::SnapshotSink;

/// A complete value file with a temporary name. Dropping it removes the file, unless it was
/// installed. After a crash, [`crate::sweep_snapshots`] does that.
#[derive(Debug)]
pub struct StagedFile<D: Disk> {
    id: FileId,
    content: SnapshotFile<D>,
    temporary: Temporary<D>,
}

impl<D: Disk> StagedFile<D> {
    /// Copies `body` into a new file. No other staged file of the directory may have this `number`.
    ///
    /// # Errors
    /// Fails if the disk fails or is full. An error of `body` is returned unchanged.
    pub fn write(
        disk: &D,
        cluster: u64,
        id: FileId,
        number: u64,
        body: &mut dyn Read,
    ) -> io::Result<Self> {
        let name = format!("staged-{number:016x}.tmp");
        let file = disk.create(&name).map_err(unwritable(disk, &name))?;
        let temporary = Temporary {
            disk: disk.clone(),
            name,
            file,
            end: 0,
            is_renamed: AtomicBool::new(false),
        };

        let meta = id.through.to_le_bytes();
        let mut sink = SnapshotSink::create(temporary, cluster, id.last_included, &meta)?;
        io::copy(body, &mut sink)?;
        let (temporary, _) = sink.finish()?;

        let content = SnapshotFile::open_any(disk, &temporary.name)?;
        Ok(Self { id, content, temporary })
    }

    /// Returns the id that determines the final name.
    pub const fn id(&self) -> FileId {
        self.id
    }

    /// Returns the open file.
    pub const fn content(&self) -> &SnapshotFile<D> {
        &self.content
    }

    /// Syncs the file, and gives it its final name. The caller must sync the directory.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub fn install(&self) -> io::Result<()> {
        let Temporary { disk, name, file, is_renamed, .. } = &self.temporary;
        file.sync_data()?;
        disk.rename(name, &self.id.name())?;
        is_renamed.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Returns whether a name is that of a [`StagedFile`].
pub(crate) fn is_staged(name: &str) -> bool {
    let digits = name.strip_prefix("staged-").and_then(|rest| rest.strip_suffix(".tmp"));
    digits.is_some_and(|digits| u64::from_str_radix(digits, 16).is_ok())
}

/// A file that is removed unless it is renamed.
#[derive(Debug)]
struct Temporary<D: Disk> {
    disk: D,
    name: String,
    /// The handle that has written the file. The sync must use it, because a handle that is opened
    /// later might not report a failed writeback.
    file: D::File,
    end: u64,
    is_renamed: AtomicBool,
}

impl<D: Disk> Write for Temporary<D> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(bytes, self.end).map_err(unwritable(&self.disk, &self.name))?;
        self.end += wide(bytes.len());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<D: Disk> Drop for Temporary<D> {
    fn drop(&mut self) {
        if !*self.is_renamed.get_mut() {
            // Remove the file, and ignore an error. `sweep_snapshots` removes any file that
            // remains.
            drop(self.disk.remove(&self.name));
        }
    }
}

/// Returns a function that adds the file's path to a write error. Without the path, the error would
/// look like a failure to read the body.
fn unwritable<D: Disk>(disk: &D, name: &str) -> impl FnOnce(io::Error) -> io::Error {
    move |error| {
        let path = disk.path_of(name);
        io::Error::new(error.kind(), format!("{path} cannot be written: {error}"))
    }
}
