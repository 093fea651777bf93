//! The mark of a member whose state differs from the others': a file in its directory. With it, a
//! member does not start again.
//!
//! Without it a supervisor would start the member at once, perhaps from a snapshot of the wrong
//! state, and it would serve that until the next comparison.
//!
//! An operator who has compared the states may find that this one is right, for instance if the
//! mark is on a majority of the members. Then the operator renames the file (docs/operations.md).
//! The log still holds the answers that condemned the state, so with the new name the member does
//! not judge by answers to questions that were in its log when it started.
//!
//! **Invariant.** Whether the file is there is all that counts; its text is for people.

use std::io;

use quorate_log::{Disk, DiskFile};

use crate::effects::OpenError;

/// The marker file that prevents a diverged member from starting. Its text is only for operators.
///
/// Without the marker, a supervisor would restart the member, possibly from a snapshot of the wrong
/// state. The member would then serve that state until the next check.
const MARKER: &str = "diverged";

/// The name to which an operator renames the marker after finding the state correct
/// (docs/operations.md).
///
/// The log still contains the reports that stopped the member. With this file present, the member
/// does not enforce checks that were in its log at startup.
const MARKER_CLEARED: &str = "diverged-cleared";

/// Writes the marker durably.
pub(crate) fn write_marker<D: Disk>(disk: &D, text: &str) -> io::Result<()> {
    let file = disk.create(MARKER)?;
    file.write_at(text.as_bytes(), 0)?;
    file.sync_data()?;
    disk.sync_dir()
}

/// Fails if the marker exists. Otherwise returns whether an operator has cleared a marker.
pub(crate) fn check_marker<D: Disk>(disk: &D) -> Result<bool, OpenError> {
    if exists(disk, MARKER)? {
        return Err(OpenError::Diverged { path: disk.path_of(MARKER) });
    }
    exists(disk, MARKER_CLEARED)
}

fn exists<D: Disk>(disk: &D, name: &str) -> Result<bool, OpenError> {
    match disk.open(name) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(OpenError::Mark { path: disk.path_of(name), error }),
    }
}
