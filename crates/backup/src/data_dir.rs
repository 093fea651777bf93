//! The layout of a member's data directory, which follows etcd's.
//!
//! All of a member's data is in the *directory* `member/snap/db`, where etcd has a *file*.
//! - Scripts find `member`, `member/snap` and `member/wal`. If they move or delete `member`, they
//!   move or delete all data, as with etcd.
//! - etcd cannot open the directory as its database, so it stops before it writes anything.
//! - The path holds the data of only one of the two programs, so neither starts from stale data.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_archive::is_archive_name;
use quorate_log::{Disk, is_log_file};
use quorate_node::internal::{Platform, Storage};
use quorate_replica::marker::RESTORED;

use crate::error::{BackupError, Problem};

/// The name of the member's files in [`SNAP`].
const FILES: &str = "db";

/// The name under which a restore writes its files.
const PARTIAL: &str = "db.part";

/// The name of a restore that is complete and durable, but not yet installed.
const COMPLETE: &str = "db.new";

/// The name under which etcd's database is kept after a restore has replaced it.
const ORIGINAL: &str = "db.etcd";

/// The directory of etcd's snapshots.
pub(crate) const SNAP: &str = "member/snap";

/// The default directory of etcd's log.
pub const WAL: &str = "member/wal";

/// Returns the directory with the member's log and checkpoints. Before an import, the same path is
/// etcd's database.
#[must_use]
pub fn files(data_dir: &Path) -> PathBuf {
    data_dir.join(SNAP).join(FILES)
}

/// Returns the directory with a member's files, if `path` is a data directory, or a copy of its
/// `member` or its `member/snap/db`. Scripts for etcd make such copies as a backup.
#[must_use]
pub fn find_files(path: &Path) -> Option<PathBuf> {
    let inner = [files(path), path.join("snap").join(FILES)].into_iter().find(|path| path.is_dir());
    inner.or_else(|| has_entry(path, is_log_file).then(|| path.to_owned()))
}

/// Returns whether `path` has a member's files, and is not also the target of a continuous backup.
pub(crate) fn is_member_directory(path: &Path) -> bool {
    find_files(path).is_some() && !has_entry(path, is_archive_name)
}

/// Fails if a path that should name a backup has a member's files instead.
///
/// # Errors
/// The error names the command that reads those files.
pub fn reject_member_directory(path: &Path) -> Result<(), BackupError> {
    if is_member_directory(path) {
        return Err(BackupError::new(path, Problem::MemberDirectory(path.to_owned())));
    }
    Ok(())
}

/// Returns whether a directory can be listed, and has a name that `matches`.
fn has_entry(directory: &Path, matches: fn(&str) -> bool) -> bool {
    let Ok(entries) = fs::read_dir(directory) else { return false };
    entries.flatten().any(|entry| entry.file_name().to_str().is_some_and(matches))
}

/// Returns whether a member would start empty, without its own data or data to import.
#[must_use]
pub fn is_empty(data_dir: &Path) -> bool {
    let files = files(data_dir);

    match files.metadata() {
        Ok(metadata) => metadata.is_dir() && quorate_node::internal::start::is_empty(&files),
        // A complete restore is data too, because the start installs it.
        Err(error) => {
            error.kind() == io::ErrorKind::NotFound && !files.with_file_name(COMPLETE).exists()
        }
    }
}

/// Returns whether a member has run on the data. That is false directly after a restore, and for
/// etcd's data.
#[must_use]
pub fn has_served(data_dir: &Path) -> bool {
    let files = files(data_dir);
    files.is_dir() && !is_empty(data_dir) && !files.join(RESTORED).exists()
}

/// Returns the files of etcd's log in their order. A missing directory has none.
///
/// # Errors
/// Fails if the directory is unreadable.
pub fn wal_files(wal_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(wal_dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };

    let mut paths = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "wal") {
            paths.push(path);
        }
    }

    paths.sort();
    Ok(paths)
}

/// The files that show that an empty directory should have data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remains {
    /// The directory of a restore that has not finished.
    Restore(PathBuf),
    /// A file of etcd that cannot be imported by itself.
    Etcd(PathBuf),
}

/// A data directory, which need not exist.
#[derive(Clone, Copy, Debug)]
pub struct DataDir<'a> {
    /// The file system.
    pub platform: &'a Platform,
    /// The value of `--data-dir`.
    pub path: &'a Path,
}

impl DataDir<'_> {
    /// Returns whether etcd's database is at the path of the member's files.
    #[must_use]
    pub fn has_etcd_database(self) -> bool {
        let opened = self.platform.open_dir(&files(self.path));
        opened.is_err_and(|error| error.kind() == io::ErrorKind::NotADirectory)
    }

    /// Opens the directory of the member's files, if it exists.
    pub fn open_files(self) -> io::Result<Option<Storage>> {
        if self.has_etcd_database() { Ok(None) } else { self.platform.open_dir(&files(self.path)) }
    }

    /// Looks for the remains of other data, here and in etcd's `wal_dir`.
    pub fn remains(self, wal_dir: &Path) -> io::Result<Option<Remains>> {
        if self.has(PARTIAL)? {
            return Ok(Some(Remains::Restore(self.partial())));
        }
        if self.has(ORIGINAL)? {
            return Ok(Some(Remains::Etcd(self.original())));
        }
        Ok(wal_files(wal_dir).unwrap_or_default().pop().map(Remains::Etcd))
    }

    /// Durably creates the missing directories around the member's files.
    pub fn create(self) -> io::Result<()> {
        for directory in self.directories() {
            self.platform.create_dir(&directory)?;
        }
        Ok(())
    }

    /// Finishes the installation of a restore, if a crash has interrupted it.
    pub fn resume(self) -> io::Result<()> {
        if self.has(COMPLETE)? && !self.has(FILES)? {
            self.rename(COMPLETE, FILES)?;
        }
        Ok(())
    }

    /// Returns the directories that [`Self::create`] creates, with parents first.
    pub(crate) fn directories(self) -> [PathBuf; 4] {
        [self.path.to_owned(), self.path.join("member"), self.path.join(SNAP), self.path.join(WAL)]
    }

    /// Returns the path at which etcd's database is kept.
    pub(crate) fn original(self) -> PathBuf {
        self.path.join(SNAP).join(ORIGINAL)
    }

    /// Returns the directory that [`Self::install`] installs.
    pub(crate) fn partial(self) -> PathBuf {
        self.path.join(SNAP).join(PARTIAL)
    }

    /// Removes the files of a restore that has failed. Until etcd's database is renamed, etcd may
    /// write to it, so even a complete restore is obsolete.
    pub fn discard_restore(self) -> io::Result<()> {
        if self.has(PARTIAL)? {
            self.platform.remove_dir(&self.partial())?;
        }

        // The removal is not atomic, so it must not happen under the name of a complete restore.
        if self.has(COMPLETE)? && self.has(FILES)? {
            self.rename(COMPLETE, PARTIAL)?;
            self.platform.remove_dir(&self.partial())?;
        }

        Ok(())
    }

    /// Works like [`Self::discard_restore`], but keeps [`Self::partial`] as an empty directory. A
    /// full volume might not allow its creation again.
    pub(crate) fn clear_partial(self) -> io::Result<()> {
        let Some(partial) = self.platform.open_dir(&self.partial())? else {
            return self.discard_restore();
        };

        for name in partial.list()? {
            partial.remove(&name)?;
        }
        Ok(())
    }

    /// Durably removes [`Self::partial`], if it exists.
    pub(crate) fn remove_partial(self) -> io::Result<()> {
        if !self.has(PARTIAL)? {
            return Ok(());
        }

        self.platform.remove_dir(&self.partial())?;
        self.platform.create_dir(&self.path.join(SNAP))?.sync_dir()
    }

    /// Makes the durable files in [`Self::partial`] the member's data, and keeps etcd's database.
    /// After a crash, either the old data is unchanged, or [`Self::resume`] finishes the work.
    pub(crate) fn install(self) -> io::Result<()> {
        self.rename(PARTIAL, COMPLETE)?;
        if self.has_etcd_database() {
            self.rename(FILES, ORIGINAL)?;
        }
        self.rename(COMPLETE, FILES)
    }

    fn has(self, name: &str) -> io::Result<bool> {
        let Some(snap) = self.platform.open_dir(&self.path.join(SNAP))? else { return Ok(false) };
        Ok(snap.list()?.iter().any(|entry| entry == name))
    }

    fn rename(self, from: &str, to: &str) -> io::Result<()> {
        let snap = self.platform.create_dir(&self.path.join(SNAP))?;
        snap.rename(from, to)?;
        snap.sync_dir()
    }
}
