//! The marker of a data directory whose log has lost acknowledged entries.
//!
//! Such a log is valid, so only the leader's heartbeats or its member list reveal the loss. The
//! member then stops, and the marker makes every later start treat the log as damaged
//! (`replace_log.rs`).
//!
//! **Invariants**
//! - The member sends nothing once it has proof, and the marker is durable before it stops.
//! - The marker's name has the id of the data directory. A quarantine changes that id, so a crash
//!   cannot leave the new log marked, or the old one unmarked.

use quorate_log::{Disk, DiskFile, Identity, identity};
use quorate_raft::{Event, Index, NodeId};

use crate::effects::Fatal;
use crate::membership::Members;
use crate::replica::Replica;
use crate::startup::marker;
use crate::state_machine::RawStateMachine;

/// An upper bound on the size of a marker, which holds the encoded members.
const MARKER_BYTES_MAX: usize = 1 << 20;

pub(crate) fn marker_name(identity: Identity) -> String {
    format!("lost-entries-{:016x}", identity.directory)
}

/// Returns the last known members if the log on `disk` is marked as having lost entries. They are
/// the peers to ask before a rejoin. The list is empty if the marker is unreadable.
#[must_use]
pub fn members_before_loss<D: Disk>(disk: &D) -> Option<Members> {
    let file = disk.open(&marker_name(identity(disk).ok()??)).ok()?;
    let mut bytes = vec![0; MARKER_BYTES_MAX];
    let count = file.read_at(&mut bytes, 0).unwrap_or(0);
    Some(Members::decode(&bytes[..count]).unwrap_or_default())
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Marks the data directory and fails if the core has proof that entries were lost.
    pub(crate) fn check_lost_entries(&self) -> Result<(), Fatal> {
        for event in &self.effects.events {
            if let Event::AcknowledgedEntryMissing { entry, is_proven: true } = event {
                return Err(self.mark_lost_entries(entry.index, self.members()));
            }
        }
        Ok(())
    }

    /// Compares the log with `current`, which a quorum of this history has confirmed as its
    /// members. `since` is the index of the applied membership when they were requested.
    ///
    /// # Errors
    /// If this member has been the only voter since then, no other voter can exist. If one does,
    /// the log is an old copy, and the data directory is marked. Without
    /// [`crate::Setup::authenticates_peers`], anyone may have sent the list, so the member is only
    /// contested at the next poll.
    pub fn check_only_voter(&mut self, since: Index, current: &Members) -> Result<(), Fatal> {
        let is_settled = since == self.raft.membership_index();
        let is_other = |id: &NodeId| *id != self.raft.id() && !self.members().removed.contains(id);
        let has_other_voter = current.membership.incoming.iter().any(is_other);
        let is_old_copy = is_settled && self.is_only_voter() && has_other_voter;
        if !is_old_copy {
            return Ok(());
        }

        if self.authenticates_peers() {
            return Err(self.mark_lost_entries(self.log.last().index.next(), current));
        }

        let statement = "the cluster has other voters, and this data directory is an old copy";
        self.contest.statement = Some(statement.to_owned());
        Ok(())
    }

    /// Returns whether this member is a quorum by itself.
    #[must_use]
    pub fn is_only_voter(&self) -> bool {
        self.members().membership.is_quorum(|id| id == self.raft.id())
    }

    fn mark_lost_entries(&self, index: Index, members: &Members) -> Fatal {
        let fatal = Fatal::EntriesLost { index };
        let name = marker_name(self.snapshots.identity);
        match marker::write(&self.snapshots.disk, &name, members.encode()) {
            Ok(()) => fatal,
            Err(error) => Fatal::Unmarked { cause: Box::new(fatal), error },
        }
    }
}
