//! The small files in which a member remembers a fact for its next start.
//! `docs/internals/start.md` lists them.

use std::io;

use quorate_log::{Disk, DiskFile};

use crate::error::{Fatal, OpenError};

/// The cluster has continued without this data, for example because it is an old copy. The file
/// has the reason. Only `--force-new-cluster` starts such a directory.
///
/// The marker applies to the whole directory, and not only to the log, because the checkpoints may
/// hold writes that the cluster never had.
pub const SUPERSEDED: &str = "superseded";

/// The member's state differed from that of a majority. Without the marker, a supervisor would
/// restart the member, which would then serve the wrong state until the next check.
pub(crate) const DIVERGED: &str = "diverged";

/// The name to which an operator renames [`DIVERGED`] after finding the state correct. The member
/// then ignores the checks that are in its log at the start, which would stop it again.
pub(crate) const DIVERGED_CLEARED: &str = "diverged-cleared";

/// `--force-new-cluster` was applied, and the member has not started without it since.
pub(crate) const FORCED: &str = "forced";

/// The only other voter belongs to another cluster, so a forced member must not force again.
pub const LEFT_BEHIND: &str = "left-behind";

/// The id of the forced cluster. See `recovery/fork.rs`.
pub(crate) const FORK: &str = "fork";

/// The cluster has removed the member.
pub const REMOVED: &str = "removed";

/// The member was restored from a backup, and has not caught up yet. The file holds the settings of
/// that restore.
pub const RESTORED: &str = "restored";

/// A restore has not finished, so the other files are incomplete and must not be used.
pub(crate) const RESTORING: &str = "restoring";

/// A deletion has not finished, so the other files are incomplete and must not be used.
pub(crate) const DISCARDING: &str = "discarding";

/// The markers that describe a log, and must not outlive it.
pub(crate) const OF_LOG: [&str; 8] =
    [SUPERSEDED, DIVERGED, DIVERGED_CLEARED, FORCED, FORK, LEFT_BEHIND, REMOVED, RESTORED];

/// The most bytes that are read from a marker.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// Writes the marker that prevents a restart after `fatal`, and returns the reason to stop.
pub(crate) fn prevent_restart<D: Disk>(disk: &D, name: &str, fatal: Fatal) -> Fatal {
    match write(disk, name, format!("{fatal}\n")) {
        Ok(()) => fatal,
        Err(error) => Fatal::Unmarked { cause: Box::new(fatal), error },
    }
}

/// Writes a marker durably.
pub fn write<D: Disk>(disk: &D, name: &str, content: impl AsRef<[u8]>) -> io::Result<()> {
    let file = disk.create(name)?;
    file.write_at(content.as_ref(), 0)?;
    file.sync_data()?;
    disk.sync_dir()
}

/// Replaces a marker durably. After a crash, it has either its old content or the new one.
pub(crate) fn replace<D: Disk>(disk: &D, name: &str, content: &[u8]) -> Result<(), OpenError> {
    // Remove the temporary file of an interrupted attempt. A write does not truncate, so the end of
    // a longer old content would remain.
    let new = format!("{name}.new");
    remove(disk, &new)?;

    write(disk, &new, content).map_err(failed(disk, &new))?;
    disk.rename(&new, name).and_then(|()| disk.sync_dir()).map_err(failed(disk, name))
}

/// Returns the text of a marker, if it exists.
pub fn read<D: Disk>(disk: &D, name: &str) -> io::Result<Option<String>> {
    let file = match disk.open(name) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };

    let mut bytes = vec![0; TEXT_BYTES_MAX];
    let length = file.read_at(&mut bytes, 0)?;
    Ok(Some(String::from_utf8_lossy(&bytes[..length]).into_owned()))
}

pub(crate) fn exists<D: Disk>(disk: &D, name: &str) -> Result<bool, OpenError> {
    match disk.open(name) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(failed(disk, name)(error)),
    }
}

/// Removes a marker durably, if it exists.
pub fn remove<D: Disk>(disk: &D, name: &str) -> Result<(), OpenError> {
    if exists(disk, name)? {
        disk.remove(name).and_then(|()| disk.sync_dir()).map_err(failed(disk, name))?;
    }
    Ok(())
}

/// Returns the conversion of an I/O error on the file `name`.
pub fn failed<D: Disk>(disk: &D, name: &str) -> impl FnOnce(io::Error) -> OpenError {
    let path = disk.path_of(name);
    move |error| OpenError::Mark { path, error }
}
