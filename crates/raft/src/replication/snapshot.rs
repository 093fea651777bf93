//! Snapshot installation and log compaction (§7, thesis 5).
//!
//! The core knows only the last entry of a snapshot, never its data. If a peer needs compacted
//! entries, the leader sends it [`crate::Message::InstallSnapshot`] once per heartbeat interval.
//! The peer's caller fetches a snapshot from any member, persists it, and calls [`Raft::install`].
//! The peer then acknowledges the leader's next `InstallSnapshot` like an empty append.
//!
//! Committed entries are never replaced, so an older snapshot has no effect. If the log contains
//! the snapshot's last entry, later entries are kept, because they may have been acknowledged.

use alloc::vec;

use crate::common::Core;
use crate::event::Event;
use crate::follower::Follower;
use crate::leader::Leader;
use crate::membership::{Membership, MembershipHistory};
use crate::message::{Envelope, Message};
use crate::progress::PeerState;
use crate::raft::{Raft, Role};
use crate::ready::WantedSnapshot;
use crate::types::{EntryId, Index, Instant};

/// The result of [`Raft::install`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Installed {
    /// The snapshot was ignored, for example because its entries are already committed or its term
    /// is not durable yet. The leader repeats its message if a snapshot is still needed.
    Nothing,
    /// The log contains the snapshot's last entry. It was kept and committed up to that entry.
    Kept,
    /// The log was discarded and restarts after the snapshot. [`Raft::ready`] returns a write with
    /// the reset.
    Reset,
}

impl Raft {
    /// Installs a durable snapshot of all entries up to `point`. `membership` is the membership in
    /// effect at `point`, with its index. Unless the result is [`Installed::Nothing`], the caller
    /// must use the snapshot's state.
    ///
    /// # Panics
    /// Panics if the membership is invalid or its index is after `point`.
    pub fn install(
        &mut self,
        now: Instant,
        point: EntryId,
        membership: (Index, Membership),
    ) -> Installed {
        self.advance(now);
        assert!(membership.0 <= point.index, "a snapshot includes its membership entry");
        assert!(membership.1.is_valid(), "a snapshot's membership is valid");
        if !self.would_install(point) {
            return Installed::Nothing;
        }
        let core = &mut self.core;
        if core.log_terms.term_at(point.index) == Some(point.term) {
            core.commit_to(point.index);
            return Installed::Kept;
        }
        let last = core.log_terms.last();
        core.writes.reset(&core.log_terms, point);
        core.log_terms.reset(point);
        core.commit_index = point.index;
        core.emit(Event::SnapshotInstalled { point, last });
        core.reset_membership(membership);
        self.update_election_timer();
        Installed::Reset
    }

    /// Starts or stops a follower's election timer, depending on whether it may campaign.
    pub(crate) fn update_election_timer(&mut self) {
        let core = &mut self.core;
        let Role::Follower(follower) = &mut self.role else { return };
        if !core.can_campaign() {
            follower.election_due = Instant::NEVER;
        } else if follower.election_due == Instant::NEVER {
            follower.election_due = core.random_election_deadline();
        }
    }

    /// Returns whether installing a snapshot at `point` would have an effect. Call this before
    /// replacing the state machine.
    #[must_use]
    pub fn would_install(&self, point: EntryId) -> bool {
        let core = &self.core;
        // A leader has every committed entry (§5.4), so a snapshot of other entries is invalid.
        let may_have_it = !self.is_leader() || core.log_terms.term_at(point.index) == Some(point.term);
        // An entry must not become durable before its term does.
        core.commit_index < point.index && point.term <= core.writes.durable_term() && may_have_it
    }

    /// Discards the entries up to `base`. They must be applied and included in a durable snapshot.
    ///
    /// # Panics
    /// Panics if `base` is not committed or is not an entry of the log.
    pub fn compact(&mut self, base: EntryId) {
        let core = &mut self.core;
        if base.index <= core.log_terms.base().index {
            return;
        }
        assert!(base.index <= core.commit_index, "only committed entries are compacted");
        core.log_terms.compact(base);
        core.memberships.compact(base.index);
        self.update_election_timer();
    }
}

impl Core {
    /// Replaces the membership history with the membership of a snapshot.
    fn reset_membership(&mut self, (index, membership): (Index, Membership)) {
        let was_member = self.membership().is_member(self.id());
        let is_other = self.memberships.current_index() != index;
        self.memberships = MembershipHistory::new(vec![(index, membership)]);
        if is_other {
            self.emit(Event::MembershipChanged { index });
            self.emit(Event::MembershipCommitted { index });
        }
        if was_member && !self.membership().is_member(self.id()) {
            self.emit(Event::Removed { index });
        }
    }
}

impl Leader {
    /// Returns an `InstallSnapshot` message for a peer, at most once per heartbeat interval.
    pub(crate) fn offer_snapshot(&mut self, core: &Core, slot: usize) -> Option<Envelope> {
        let peer = &mut self.peers[slot];
        if let PeerState::Snapshot { sent_at } = peer.state
            && core.now.since(sent_at) < core.config.heartbeat_interval
        {
            return None;
        }
        let last = core.log_terms.base();
        peer.on_offered(last.index, core.now);
        assert!(core.is_term_durable(), "a leader's term is durable");
        Some(core.envelope(peer.id, Message::InstallSnapshot { last }))
    }
}

impl Follower {
    /// Returns the index to acknowledge if this member already has `last`, the base of the leader's
    /// log. Otherwise requests a snapshot from the caller.
    pub(crate) fn on_install_snapshot(&self, core: &mut Core, last: EntryId) -> Option<Index> {
        let own = core.log_terms.term_at(last.index);
        if last.index <= core.commit_index || own == Some(last.term) {
            core.commit_to(last.index);
            return Some(last.index);
        }
        // The snapshot may end in the leader's term, which must be durable before installation.
        if core.is_term_durable() {
            let from = self.leader().expect("a snapshot offer comes from the current leader");
            core.emit(Event::SnapshotWanted { from, last });
            core.outbox.wanted = Some(WantedSnapshot { from, last });
        }
        None
    }
}
