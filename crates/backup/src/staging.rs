//! The directory in which a restore collects a member's files, from the first loaded value on.
//!
//! That is `db.part`, which is renamed once it is durable, or else the member's own directory if it
//! exists without data. The data directory itself is never renamed, so it may be a mount point, and
//! its parent may be read-only.
//!
//! `db.part` exists in both cases while the backup is loaded. If the restore is killed, or fails
//! after it has begun to write, that directory keeps the member from starting an empty cluster.
//!
//! **Invariant.** Each value file is written in its final format and directory, and is removed with
//! its last handle. A restore therefore needs no more space than a member with the same data.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::{fs, ptr};

use parking_lot::Mutex;
use quorate_log::{Disk, FileId, StagedFile, is_full, lock};
use quorate_node::internal::{Platform, Storage};
use quorate_raft::{EntryId, Index, Term};
use quorate_replica::start::{self, FirstStart};
use quorate_replica::{OpenError, ValueFile, ValueFileBody};
use quorate_store::{Spool, Store};

use crate::Scratch;
use crate::data_dir::DataDir;

/// The log position of the restored snapshot. The new cluster's log starts after it.
pub(super) const POINT: EntryId = EntryId::new(Term::new(1), Index::new(1));

/// The directory of an unfinished restore. Dropping it removes that restore's files.
#[derive(Debug)]
pub(super) struct Staging {
    spool: Arc<StagingSpool>,
    /// The lock that keeps members and other restores out while the backup is loaded.
    lock: <Storage as Disk>::Lock,
    directories: Directories,
}

impl Staging {
    /// Prepares a data directory that has no data of quorate, for a member of `cluster`.
    pub(super) fn begin(data_dir: DataDir<'_>, cluster: u64) -> io::Result<Self> {
        // The files of a restore that is still running must not be taken for leftovers.
        let earlier = data_dir.platform.open_dir(&data_dir.partial())?;
        if let Some(disk) = &earlier {
            lock(disk).map_err(io::Error::other)?;
        }

        let mut directories = Directories::of(data_dir);
        let has_written = directories.has_written.clone();
        has_written.store(earlier.is_some(), Ordering::Relaxed);
        data_dir.create()?;
        data_dir.clear_partial()?;

        // A directory without data may have other files, such as a quarantined log, so it stays.
        let existing = data_dir.open_files()?;
        directories.is_in_place = existing.is_some();
        let partial = data_dir.platform.create_dir(&data_dir.partial())?;
        let disk = existing.unwrap_or(partial);

        let lock = start::prepare_restore(&disk).map_err(into_io)?;
        let spool =
            StagingSpool { disk, cluster, count: 0.into(), has_written, bodies: Mutex::default() };
        Ok(Self { spool: Arc::new(spool), lock, directories })
    }

    /// Returns a scratch space whose value files are in this directory.
    pub(super) fn scratch(&self) -> Scratch {
        Scratch::near(&self.directories.path).with_spool(self.spool.clone())
    }

    /// Writes the large values of `store` that this directory lacks, and returns all value files.
    pub(super) fn collect(&self, store: &mut Store) -> io::Result<Vec<Arc<StagedFile<Storage>>>> {
        store.settle(&*self.spool, |file| self.spool.find(file).is_some())?;

        let find = |file| self.spool.find(&file).expect("all other files were replaced");
        Ok(store.value_files().into_iter().map(find).collect())
    }

    /// Lets `write_files` add the other files, and makes all of them the member's data.
    pub(super) fn install(
        self,
        first_start: &FirstStart,
        write_files: impl FnOnce(&Storage) -> Result<(), OpenError>,
    ) -> io::Result<()> {
        let Self { spool, lock, mut directories } = self;
        directories.has_written.store(true, Ordering::Relaxed);

        // The log locks its directory itself.
        drop(lock);
        let write = || {
            // The member's directory now has its own marker, which cannot outlive the restore.
            if directories.is_in_place {
                directories.data_dir().remove_partial()?;
            }
            write_files(&spool.disk)
        };
        start::restore(&spool.disk, first_start, write).map_err(into_io)?;

        if !directories.is_in_place {
            directories.data_dir().install()?;
        }
        directories.is_installed = true;
        Ok(())
    }
}

/// The guard that removes the files of a failed restore.
#[derive(Debug)]
struct Directories {
    platform: Platform,
    path: PathBuf,
    /// The directories that were missing before the restore, with parents last.
    created: Vec<PathBuf>,
    /// True if the restore writes into the member's existing directory.
    is_in_place: bool,
    /// True if this restore, or an unfinished earlier one, has begun to write.
    has_written: Arc<AtomicBool>,
    is_installed: bool,
}

impl Directories {
    fn of(data_dir: DataDir<'_>) -> Self {
        let parents = data_dir.path.ancestors().skip(1).map(Path::to_owned);
        let all = data_dir.directories().into_iter().rev().chain(parents);

        Self {
            platform: data_dir.platform.clone(),
            path: data_dir.path.to_owned(),
            created: all.filter(|path| !path.exists()).collect(),
            is_in_place: false,
            has_written: Arc::default(),
            is_installed: false,
        }
    }

    fn data_dir(&self) -> DataDir<'_> {
        DataDir { platform: &self.platform, path: &self.path }
    }
}

impl Drop for Directories {
    fn drop(&mut self) {
        if self.is_installed {
            return;
        }

        // The directory prevents an empty cluster. If this fails, the next attempt repeats it.
        if self.has_written.load(Ordering::Relaxed) {
            self.data_dir().clear_partial().ok();
            return;
        }

        // A mistyped command leaves no trace.
        self.data_dir().discard_restore().ok();
        for directory in &self.created {
            fs::remove_dir(directory).ok();
        }
    }
}

/// A spool whose files can become those of the member's first checkpoint.
#[derive(Debug)]
struct StagingSpool {
    disk: Storage,
    cluster: u64,
    /// The number of files that were begun.
    count: AtomicU64,
    /// The flag of [`Directories`], which the first file sets.
    has_written: Arc<AtomicBool>,
    bodies: Mutex<Vec<Weak<StagedBody>>>,
}

impl StagingSpool {
    /// Returns the file behind a handle, if this spool has written it for exactly that range.
    fn find(&self, handle: &ValueFile) -> Option<Arc<StagedFile<Storage>>> {
        let is_same =
            |own: &&Weak<StagedBody>| ptr::addr_eq(own.as_ptr(), Arc::as_ptr(&handle.body));
        let body = self.bodies.lock().iter().find(is_same)?.upgrade()?;
        (body.file.id() == file_id(handle.after, handle.through)).then(|| body.file.clone())
    }

    /// Adds the remedy to the error of a full volume.
    fn explain(&self, error: io::Error) -> io::Error {
        if !is_full(&error) {
            return error;
        }

        let directory = self.disk.path_of("");
        let text = format!("{directory} has no space for the values; use a larger volume");
        io::Error::new(error.kind(), text)
    }
}

impl Spool for StagingSpool {
    fn copy(&self, after: u64, through: u64, body: &mut dyn Read) -> io::Result<ValueFile> {
        self.has_written.store(true, Ordering::Relaxed);
        let number = self.count.fetch_add(1, Ordering::Relaxed);
        let id = file_id(after, through);
        let file = StagedFile::write(&self.disk, self.cluster, id, number, body)
            .map_err(|error| self.explain(error))?;
        let body = Arc::new(StagedBody { file: Arc::new(file), is_damaged: false.into() });

        let mut bodies = self.bodies.lock();
        bodies.retain(|known| 0 < known.strong_count());
        bodies.push(Arc::downgrade(&body));
        Ok(ValueFile { after, through, body })
    }
}

const fn file_id(after: u64, through: u64) -> FileId {
    FileId { last_included: POINT, after: Some(after), chain: FileId::VALUES, through }
}

#[derive(Debug)]
struct StagedBody {
    file: Arc<StagedFile<Storage>>,
    is_damaged: AtomicBool,
}

impl ValueFileBody for StagedBody {
    fn bytes(&self) -> u64 {
        self.file.content().body_bytes()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        Ok(self.file.content().read_body_at(buffer, offset)?)
    }

    fn mark_damaged(&self, _cause: &str) {
        self.is_damaged.store(true, Ordering::Relaxed);
    }

    fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests;

/// Keeps the kind of the error, by which the caller recognizes a full disk.
fn into_io(error: OpenError) -> io::Error {
    if let OpenError::Snapshots(cause)
    | OpenError::Mark { error: cause, .. }
    | OpenError::Log(quorate_log::OpenError::Full { error: cause, .. }) = error
    {
        return cause;
    }
    io::Error::other(error)
}
