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
use quorate_raft::{Event, Index, NodeId};

use crate::effects::{Fatal, OpenError};
use crate::marker;
use crate::membership::Members;
use crate::replica::Replica;
use crate::startup::force_new_cluster;
use crate::state_machine::RawStateMachine;

/// The name of the marker file.
pub(super) const NAME: &str = "lost-entries";

/// Fails if the directory is marked, unless this start forces a new cluster.
pub(super) fn check_marker<D: Disk>(disk: &D, has_force_flag: bool) -> Result<(), OpenError> {
    if !marker::exists(disk, NAME)? {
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
    Err(OpenError::EntriesLost { path: disk.path_of(NAME) })
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Fails if the core has proof that entries were lost.
    pub(crate) fn check_lost_entries(&self) -> Result<(), Fatal> {
        for event in &self.effects.events {
            if let Event::AcknowledgedEntryMissing { entry, is_proven: true } = event {
                return Err(self.on_lost_entries(entry.index));
            }
        }
        Ok(())
    }

    /// Compares the log with `current`, which a quorum of this history has confirmed as its
    /// members. `since` is the index of the applied membership when they were requested.
    ///
    /// # Errors
    /// If this member has been the only voter since then, no other voter can exist. If one does,
    /// the log is an old copy, and the member must stop.
    pub fn check_only_voter(&self, since: Index, current: &Members) -> Result<(), Fatal> {
        let is_settled = since == self.raft.membership_index();
        let is_other = |id: &NodeId| *id != self.raft.id() && !self.members().removed.contains(id);
        let has_other_voter = current.membership.incoming.iter().any(is_other);
        let is_old_copy = is_settled && self.is_only_voter() && has_other_voter;
        if is_old_copy {
            return Err(self.on_lost_entries(self.log.last().index.next()));
        }
        Ok(())
    }

    /// Returns whether this member is a quorum by itself.
    #[must_use]
    pub fn is_only_voter(&self) -> bool {
        self.members().membership.is_quorum(|id| id == self.raft.id())
    }

    /// Records the loss of the entry at `index` if it is proven, and returns the reason to stop.
    fn on_lost_entries(&self, index: Index) -> Fatal {
        // Anyone may have forged the report, and no other voter could refill an empty directory.
        if self.is_only_voter() && !self.authenticates_peers {
            let statement = "the cluster has other voters, and this data directory is an old copy";
            return Fatal::Contradicted { statement: statement.to_owned() };
        }

        let fatal = Fatal::EntriesLost { index };
        match marker::write(&self.snapshots.disk, NAME, format!("{fatal}\n")) {
            Ok(()) => fatal,
            Err(error) => Fatal::Unmarked { cause: Box::new(fatal), error },
        }
    }
}
