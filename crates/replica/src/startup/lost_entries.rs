//! The marker of a data directory whose log has lost acknowledged entries.
//!
//! Such a log is valid, so only the leader's heartbeats or its member list reveal the loss. The
//! member then stops, and the operator must give it an empty directory. Replacing only the log
//! would be unsafe: a copy that has served alone has checkpoints and value files of other writes.
//! A copy may also be a clone, which must not replace the real member.
//!
//! **Invariants**
//! - The member sends nothing once it has proof, and the marker is durable before it stops.
//! - A marked directory keeps its data, and starts only to force a new cluster.
//! - Without peer authentication, no caller marks the directory of an only voter. It just stops.

use quorate_log::Disk;

use crate::error::OpenError;
use crate::marker::{self, LOST_ENTRIES};
use crate::startup::force_new_cluster;

/// Fails if the directory is marked, unless this start forces a new cluster.
pub(super) fn check_marker<D: Disk>(disk: &D, has_force_flag: bool) -> Result<(), OpenError> {
    if !marker::exists(disk, LOST_ENTRIES)? {
        return Ok(());
    }

    // A flag that is left from an earlier recovery forces nothing, so the copy would vote again.
    if has_force_flag && !marker::exists(disk, force_new_cluster::NAME)? {
        return Ok(());
    }

    // Without this step of a normal start, the flag could never take effect again.
    if !has_force_flag {
        marker::remove(disk, force_new_cluster::NAME)?;
    }
    Err(OpenError::EntriesLost { path: disk.path_of(LOST_ENTRIES) })
}
