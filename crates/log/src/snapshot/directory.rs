//! Listing and pruning the snapshots in a data directory.

use std::io;

use quorate_raft::EntryId;

use crate::disk::Disk;
use crate::options::Identity;
use crate::snapshot::error::SnapshotError;
use crate::snapshot::format::{FileId, NameKind, parse_name, sort_key};
use crate::snapshot::reader::SnapshotFile;
use crate::snapshot::staged::is_staged;

/// A snapshot in a directory.
#[derive(Debug)]
pub struct FoundSnapshot<D: Disk> {
    /// The file name.
    pub name: String,
    /// The last entry that the snapshot covers, according to the file name.
    pub last_included: EntryId,
    /// The open file, or the reason why it is unusable. Unusable files are not removed.
    pub file: Result<SnapshotFile<D>, SnapshotError>,
}

/// Opens all complete snapshots with [`SnapshotFile::open`] and returns them, newest first. Every
/// listed file is durable.
///
/// # Errors
/// If the directory cannot be read or synced. Errors of individual files are returned in
/// [`FoundSnapshot::file`].
pub fn snapshots<D: Disk>(disk: &D, identity: Identity) -> io::Result<Vec<FoundSnapshot<D>>> {
    let mut names = names(disk)?;
    names.retain(|(id, kind, _)| *kind == NameKind::Complete && id.after.is_none());
    if names.is_empty() {
        return Ok(Vec::new());
    }

    // Sync the directory, so that each listed file is durable. The process that renamed a file may
    // have exited before its own sync.
    disk.sync_dir().map_err(|error| in_directory(disk, error))?;

    let found = |(FileId { last_included, .. }, _, name): (FileId, NameKind, String)| {
        let file = SnapshotFile::open(disk, identity, &name);
        FoundSnapshot { name, last_included, file }
    };
    Ok(names.into_iter().rev().map(found).collect())
}

/// Removes all snapshots older than `keep`, oldest first. Also removes the unfinished writes and
/// downloads of snapshots at or before `keep`. A writer or download that still uses such a file
/// fails when it finishes.
///
/// # Errors
/// If the disk fails; some files may already be removed. If snapshots exist but all are older than
/// `keep`, removes nothing and returns [`io::ErrorKind::NotFound`].
pub fn prune<D: Disk>(disk: &D, keep: EntryId) -> io::Result<()> {
    let mut names = names(disk)?;
    names.retain(|(id, kind, _)| *kind == NameKind::Complete && id.after.is_none());
    if names.last().is_some_and(|(newest, ..)| sort_key(newest.last_included) < sort_key(keep)) {
        let directory = disk.path_of("");
        let what = format!(
            "{directory} has no checkpoint at or after entry {keep}, so the older ones are kept"
        );
        return Err(io::Error::new(io::ErrorKind::NotFound, what));
    }

    remove_where(disk, |kind, FileId { last_included, after, .. }| match kind {
        NameKind::Complete => after.is_none() && sort_key(last_included) < sort_key(keep),
        NameKind::Part | NameKind::Temporary => sort_key(last_included) <= sort_key(keep),
    })?;
    Ok(())
}

/// Returns the ids of all complete deltas, oldest first.
///
/// # Errors
/// If the directory cannot be read.
pub fn deltas<D: Disk>(disk: &D) -> Result<Vec<FileId>, SnapshotError> {
    let complete = names(disk)?.into_iter().filter(|(_, kind, _)| *kind == NameKind::Complete);
    Ok(complete.map(|(id, ..)| id).filter(|id| id.after.is_some()).collect())
}

/// Removes the complete deltas for which `is_unneeded` returns true.
///
/// # Errors
/// If the disk fails; some files may already be removed.
pub fn prune_deltas<D: Disk>(disk: &D, is_unneeded: impl Fn(FileId) -> bool) -> io::Result<()> {
    let is_delta = |kind, id: FileId| kind == NameKind::Complete && id.after.is_some();
    Ok(remove_where(disk, |kind, id| is_delta(kind, id) && is_unneeded(id))?)
}

/// Removes the temporary files of snapshot writes that a crash interrupted. Call it at startup,
/// while no snapshot is being written. Partial downloads are kept so that they can resume.
///
/// # Errors
/// If the disk fails.
pub fn sweep_snapshots<D: Disk>(disk: &D) -> io::Result<()> {
    for name in disk.list()?.iter().filter(|name| is_staged(name)) {
        disk.remove(name)?;
    }
    Ok(remove_where(disk, |kind, _| kind == NameKind::Temporary)?)
}

/// Returns the last entry that a partly downloaded snapshot will cover, if such a download exists.
/// [`SnapshotDownload::begin`](crate::SnapshotDownload::begin) resumes the download.
///
/// # Errors
/// If the directory cannot be read.
pub fn partial_snapshot<D: Disk>(disk: &D) -> io::Result<Option<EntryId>> {
    let names = names(disk)?;
    let newest =
        names.into_iter().rfind(|(id, kind, _)| *kind == NameKind::Part && id.after.is_none());
    Ok(newest.map(|(id, ..)| id.last_included))
}

/// Removes the snapshot files for which `is_unneeded` returns true, oldest first.
pub(crate) fn remove_where<D: Disk>(
    disk: &D,
    is_unneeded: impl Fn(NameKind, FileId) -> bool,
) -> Result<(), SnapshotError> {
    let mut names = names(disk)?;
    names.retain(|(id, kind, _)| is_unneeded(*kind, *id));

    for (_, _, name) in &names {
        match disk.remove(name) {
            Ok(()) => {}
            // Ignore a missing file. Another thread may have renamed or removed it since the
            // listing.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(SnapshotError::io(&disk.path_of(name), 0, error)),
        }
    }

    if names.is_empty() {
        return Ok(());
    }
    disk.sync_dir().map_err(|error| in_directory(disk, error))
}

/// Returns all snapshot files, oldest first.
fn names<D: Disk>(disk: &D) -> Result<Vec<(FileId, NameKind, String)>, SnapshotError> {
    let names = disk.list().map_err(|error| in_directory(disk, error))?;
    let parse = |name: String| parse_name(&name).map(|(kind, id)| (id, kind, name));
    let mut names: Vec<_> = names.into_iter().filter_map(parse).collect();
    names.sort_by_key(|(id, kind, _)| (sort_key(id.last_included), id.chain, id.after, *kind));
    Ok(names)
}

fn in_directory<D: Disk>(disk: &D, error: io::Error) -> SnapshotError {
    SnapshotError::io(&disk.path_of(""), 0, error)
}
