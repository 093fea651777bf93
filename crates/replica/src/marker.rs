//! Marker files. Their existence decides how a member starts. Most explain it to operators.

use std::io;

use quorate_log::{Disk, DiskFile};

use crate::error::{Fatal, OpenError};

/// The marker file that prevents the restart of a member whose real cluster exists elsewhere.
pub const SUPERSEDED: &str = "superseded";

/// The marker file that prevents the restart of a member whose log has lost acknowledged entries.
pub(crate) const LOST_ENTRIES: &str = "lost-entries";

/// Writes the marker that prevents a restart after `fatal`, and returns the reason to stop.
pub(crate) fn prevent_restart<D: Disk>(disk: &D, name: &str, fatal: Fatal) -> Fatal {
    match write(disk, name, format!("{fatal}\n")) {
        Ok(()) => fatal,
        Err(error) => Fatal::Unmarked { cause: Box::new(fatal), error },
    }
}

/// Writes a marker durably.
pub(crate) fn write<D: Disk>(disk: &D, name: &str, content: impl AsRef<[u8]>) -> io::Result<()> {
    let file = disk.create(name)?;
    file.write_at(content.as_ref(), 0)?;
    file.sync_data()?;
    disk.sync_dir()
}

pub(crate) fn exists<D: Disk>(disk: &D, name: &str) -> Result<bool, OpenError> {
    match disk.open(name) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(failed(disk, name)(error)),
    }
}

/// Removes a marker durably, if it exists.
pub(crate) fn remove<D: Disk>(disk: &D, name: &str) -> Result<(), OpenError> {
    if exists(disk, name)? {
        disk.remove(name).and_then(|()| disk.sync_dir()).map_err(failed(disk, name))?;
    }
    Ok(())
}

/// Returns the conversion of an I/O error on the file `name`.
pub(crate) fn failed<D: Disk>(disk: &D, name: &str) -> impl FnOnce(io::Error) -> OpenError {
    let path = disk.path_of(name);
    move |error| OpenError::Mark { path, error }
}
