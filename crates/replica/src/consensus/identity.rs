//! Keeps the log within its history, and stops a member whose log is superseded or an old copy.
//!
//! **Invariants**, beside those of `history.rs`
//! - A member sends nothing once it has proof of lost entries, and marks its directory first.
//! - Without peer authentication, an only voter that a caller contradicts stops, but does not mark
//!   its directory.

use std::num::NonZeroU64;
use std::time::Duration;

use quorate_log::Disk;
use quorate_raft::{Event, Index, Instant, NodeId};

use crate::consensus::Consensus;
use crate::context::Outbox;
use crate::error::Fatal;
use crate::history::HistoryId;
use crate::marker::{self, LEFT_BEHIND, SUPERSEDED};
use crate::membership::Members;
use crate::notice::Notice;
use crate::retry::Retry;

/// The number of election timeouts between two notices about other histories.
const NOTICE_TIMEOUTS: u32 = 10;

/// The facts about this member's history and its callers that are not part of the membership.
#[derive(Debug)]
pub(crate) struct HistoryState {
    /// The history id of the latest forced new cluster. The memberships from before it lack this
    /// id.
    fork: Option<NonZeroU64>,
    /// The history id of the first leader that this member followed while it was empty.
    followed: Option<NonZeroU64>,
    /// The last peer that had data, and its history.
    witness: Option<(NodeId, HistoryId)>,
    /// The URLs of a member of etcd that has called with this cluster's id.
    etcd_peer: Option<String>,
    /// Whether the marker [`LEFT_BEHIND`] exists, once this run has written or removed it.
    is_left_behind: Option<bool>,
    notice: Retry,
}

impl HistoryState {
    pub(crate) fn new(fork: Option<u64>, timeout: Duration) -> Self {
        let fork = fork.and_then(NonZeroU64::new);
        let notice = Retry::new(timeout * NOTICE_TIMEOUTS);
        Self { fork, followed: None, witness: None, etcd_peer: None, is_left_behind: None, notice }
    }
}

impl<D: Disk> Consensus<D> {
    /// Returns the history of this member's data directory.
    pub(crate) fn history(&self) -> HistoryId {
        let members = self.members();
        match self.history.fork.or(members.history).or(self.history.followed) {
            Some(id) if !self.raft.is_blank() => HistoryId::Founded(id),
            expected => HistoryId::Blank { expected, backup: members.backup },
        }
    }

    /// Handles a call from `peer`, and returns whether the two may exchange messages.
    pub(crate) fn contacted(
        &mut self,
        now: Instant,
        peer: NodeId,
        history: HistoryId,
        outbox: &mut Outbox,
    ) -> bool {
        let own_history = self.history();
        let conflict = own_history.conflict(history);
        let is_founded = matches!(history, HistoryId::Founded(_));
        if !is_founded && !history.is_restored() {
            return conflict.is_none();
        }

        // The peer has data. Remember the peer, so that this member does not run a second history
        // of the same cluster.
        self.history.witness = Some((peer, history));

        // The cluster already exists, so this member must not found it again.
        let shares_history = is_founded && conflict.is_none();
        if own_history == HistoryId::EMPTY || shares_history {
            self.raft.on_founded_peer(peer);
        }

        let Some(conflict) = conflict else { return true };
        if self.history.notice.is_due(now) {
            self.history.notice.start(now);
            outbox.notify(Notice::OtherHistory { peer, conflict });
        }
        false
    }

    /// Handles a call from `peer`, an etcd member that has this cluster's id and the given `urls`.
    pub(crate) fn contacted_by_etcd(&mut self, peer: NodeId, urls: String) {
        // Ignore a member that etcd removed before the import. It may never have learned of its
        // removal, so its call does not prove that the etcd cluster still runs.
        if !self.members().removed.contains(&peer) {
            self.history.etcd_peer = Some(urls);
        }
    }

    /// Stores whether `peer` belongs to another cluster, if it is the only other voter of a member
    /// that still has `--force-new-cluster`. The next start may find that voter silent, and would
    /// otherwise force a second cluster beside the one that has continued.
    pub(crate) fn record_cluster_of(&mut self, peer: NodeId, is_other_cluster: bool) {
        if !self.setup.has_force_flag || self.history.is_left_behind == Some(is_other_cluster) {
            return;
        }
        let other_voter = self.members().other_voter(self.raft.id());
        if other_voter.is_none_or(|voter| voter.value() != peer.value()) {
            return;
        }

        let disk = &self.setup.disk;
        let is_stored = if is_other_cluster {
            marker::write(disk, LEFT_BEHIND, "").is_ok()
        } else {
            marker::remove(disk, LEFT_BEHIND).is_ok()
        };

        // After a failure, the next rejection or connection tries again.
        self.history.is_left_behind = is_stored.then_some(is_other_cluster);
    }

    /// Binds an empty member to the history of its first leader, before that leader sends any data.
    pub(crate) fn maybe_follow_history(
        &mut self,
        from: NodeId,
        history: HistoryId,
        outbox: &mut Outbox,
    ) {
        if let HistoryId::Founded(id) = history
            && self.raft.leader() == Some(from)
            && self.history() == HistoryId::EMPTY
        {
            self.history.followed = Some(id);
            outbox.notify(Notice::Rejoining { history });
        }
    }

    /// Fails if this member founded a cluster alone, although its cluster exists elsewhere.
    pub(crate) fn check_superseded(&mut self) -> Result<(), Fatal> {
        // Keep the recorded callers while the log is blank. They are checked once a
        // cluster is founded, because only then can they contradict it.
        if self.raft.is_blank() {
            return Ok(());
        }

        let own = self.history();
        let witness = self.history.witness.take().filter(|(_, theirs)| own != *theirs);
        let etcd_peer = self.history.etcd_peer.take();
        let rival = match (witness, etcd_peer) {
            (Some((peer, theirs)), _) => Rival::Member { peer, theirs },
            (None, Some(urls)) => Rival::Etcd { urls },
            (None, None) => return Ok(()),
        };

        // Only a member that founded its cluster alone stops. Any other member either shares its
        // history with peers, or was meant to replace the old history.
        if !self.members().is_only_founder(self.raft.id()) {
            return Ok(());
        }

        // Without peer authentication, stop without writing a marker. Anyone may have made this
        // call, and could otherwise prevent all later starts.
        if !self.setup.authenticates_peers {
            return Err(Fatal::Contradicted { statement: rival.statement() });
        }

        let fatal = match rival {
            Rival::Member { peer, theirs } => Fatal::Superseded { own, peer, theirs },
            Rival::Etcd { urls } => Fatal::SupersededByEtcd { urls },
        };
        Err(marker::prevent_restart(&self.setup.disk, SUPERSEDED, fatal))
    }

    /// Fails if the core has proof that entries were lost.
    pub(crate) fn check_lost_entries(&self, events: &[Event]) -> Result<(), Fatal> {
        for event in events {
            if let Event::AcknowledgedEntryMissing { entry, is_proven: true } = event {
                return Err(self.on_lost_entries(entry.index));
            }
        }
        Ok(())
    }

    /// Fails if the log is an old copy: it has listed this member as the only voter from the index
    /// `since` onwards, but the cluster's `current` members include other voters.
    pub(crate) fn check_only_voter(&self, since: Index, current: &Members) -> Result<(), Fatal> {
        let is_membership_unchanged = since == self.raft.membership_index();
        let is_other_voter =
            |id: &NodeId| *id != self.raft.id() && !self.members().removed.contains(id);
        let has_other_voter = current.membership.incoming.iter().any(is_other_voter);
        let is_old_copy = is_membership_unchanged && self.is_only_voter() && has_other_voter;
        if is_old_copy {
            return Err(self.on_lost_entries(self.log.last().index.next()));
        }
        Ok(())
    }

    /// Returns whether this member is a quorum by itself.
    pub(crate) fn is_only_voter(&self) -> bool {
        self.members().membership.is_quorum(|id| id == self.raft.id())
    }

    /// Returns the reason to stop after the entry at `index` was lost. Also marks the directory to
    /// prevent a restart, unless the evidence may be forged.
    fn on_lost_entries(&self, index: Index) -> Fatal {
        // An only voter without peer authentication stops without a marker. Anyone may have forged
        // the report, and a marked directory would be a total loss, because no other voter has the
        // data.
        if self.is_only_voter() && !self.setup.authenticates_peers {
            let statement = "the cluster has other voters, and this data directory is an old copy";
            return Fatal::Contradicted { statement: statement.to_owned() };
        }

        marker::prevent_restart(&self.setup.disk, SUPERSEDED, Fatal::EntriesLost { index })
    }
}

/// A caller that belongs to the same cluster as a member that has founded it alone, but has other
/// data.
enum Rival {
    Member { peer: NodeId, theirs: HistoryId },
    Etcd { urls: String },
}

impl Rival {
    /// Returns the caller's statement, for [`Fatal::Contradicted`].
    fn statement(&self) -> String {
        match self {
            Self::Member { peer, theirs } => {
                format!("member {} has {theirs} of the same cluster", peer.label())
            }
            Self::Etcd { urls } => {
                format!("the etcd member at {urls:?} still runs a cluster with the same id")
            }
        }
    }
}
