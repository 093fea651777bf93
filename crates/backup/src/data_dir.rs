//! The layout of a member's data directory, which follows etcd's.
//!
//! All of a member's data is in the *directory* `member/snap/db`, where etcd has a *file*.
//! - Scripts find `member`, `member/snap` and `member/wal`. If they move or delete `member`, they
//!   move or delete all data, as with etcd.
//! - etcd cannot open the directory as its database, so it stops before it writes anything.
//! - The path holds the data of only one of the two programs, so neither starts from stale data.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use quorate_log::RealDisk;

/// The name under which a restore writes its files.
pub const PARTIAL: &str = "member/snap/db.part";

/// The name of a restore that is complete and durable, but not yet installed.
const COMPLETE: &str = "member/snap/db.new";

/// The name under which etcd's database is kept after a restore has replaced it.
pub const ORIGINAL: &str = "member/snap/db.etcd";

/// The directory of etcd's snapshots.
pub(crate) const SNAP: &str = "member/snap";

/// The default directory of etcd's log.
pub const WAL: &str = "member/wal";

/// Returns the directory with the member's log and checkpoints. Before an import, the same path is
/// etcd's database.
#[must_use]
pub fn files(data_dir: &Path) -> PathBuf {
    data_dir.join("member/snap/db")
}

/// Returns whether a member would start empty, without its own data or data to import.
#[must_use]
pub fn is_vacant(data_dir: &Path) -> bool {
    let files = files(data_dir);

    match files.metadata() {
        Ok(metadata) => metadata.is_dir() && quorate_node::is_vacant(&files),
        // A complete restore is data too, because the start installs it.
        Err(error) => error.kind() == io::ErrorKind::NotFound && !data_dir.join(COMPLETE).exists(),
    }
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

/// Returns the directories that [`create`] creates, with parents first.
pub(crate) fn directories(data_dir: &Path) -> [PathBuf; 4] {
    [data_dir.to_owned(), data_dir.join("member"), data_dir.join(SNAP), data_dir.join(WAL)]
}

/// Durably creates the missing directories.
pub fn create(data_dir: &Path) -> io::Result<()> {
    fs::create_dir_all(data_dir.parent().unwrap_or(Path::new("")))?;

    for directory in directories(data_dir) {
        RealDisk::at(directory)?;
    }
    Ok(())
}

/// Finishes the installation of a restore, if a crash has interrupted it.
pub fn resume(data_dir: &Path) -> io::Result<()> {
    let complete = data_dir.join(COMPLETE);
    let files = files(data_dir);

    if complete.try_exists()? && !files.try_exists()? {
        rename(&complete, &files)?;
    }
    Ok(())
}

/// Removes the files of a restore that has failed. Until etcd's database is renamed, etcd may
/// write to it, so even a complete restore is obsolete.
pub(crate) fn discard_restore(data_dir: &Path) -> io::Result<()> {
    let partial = data_dir.join(PARTIAL);
    let complete = data_dir.join(COMPLETE);

    if partial.try_exists()? {
        fs::remove_dir_all(&partial)?;
    }

    // The removal is not atomic, so it must not happen under the name of a complete restore.
    if complete.try_exists()? && files(data_dir).try_exists()? {
        rename(&complete, &partial)?;
        fs::remove_dir_all(&partial)?;
    }

    Ok(())
}

/// Makes the files in [`PARTIAL`] the member's data, and keeps etcd's database as [`ORIGINAL`].
/// After a crash, either the old data is unchanged, or [`resume`] finishes the work.
pub(crate) fn install(data_dir: &Path) -> io::Result<()> {
    let partial = data_dir.join(PARTIAL);
    let complete = data_dir.join(COMPLETE);
    let files = files(data_dir);

    // The new name marks the restore as complete, so its files must be durable first.
    File::open(&partial)?.sync_all()?;
    rename(&partial, &complete)?;

    // A file under this path is etcd's database.
    if files.is_file() {
        rename(&files, &data_dir.join(ORIGINAL))?;
    }

    rename(&complete, &files)
}

/// Durably renames an entry within its directory.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    File::open(to.parent().unwrap_or(Path::new(".")))?.sync_all()
}
