//! Snapshot installation and log compaction (§7, thesis 5).
//!
//! The core knows only the last entry of a snapshot, never its data. If a peer needs compacted
//! entries, the leader sends it [`crate::Message::InstallSnapshot`] once per heartbeat interval. On
//! that peer, the code that drives the core fetches a snapshot from any member, persists it, and
//! calls [`Raft::install`]. The peer then replies to the leader's next `InstallSnapshot` with
//! `AppendAccepted`.
//!
//! Committed entries are never replaced, so an older snapshot has no effect. If the log contains
//! the snapshot's last entry, later entries are kept, because they may have been acknowledged.

use alloc::vec;

use crate::core::Core;
use crate::membership::MembershipHistory;
use crate::{EntryId, Event, Index, Instant, Membership, Raft};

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
    /// Installs a durable snapshot of all entries up to `last_included`. `membership` is the
    /// membership in effect at `last_included`, with its index. Unless the result is
    /// [`Installed::Nothing`], the caller must use the snapshot's state.
    ///
    /// # Panics
    /// Panics if the membership is invalid or its index is after `last_included`.
    pub fn install(
        &mut self,
        now: Instant,
        last_included: EntryId,
        membership: (Index, Membership),
    ) -> Installed {
        self.core.advance(now);
        assert!(membership.0 <= last_included.index, "a snapshot includes its membership entry");
        assert!(membership.1.is_valid(), "a snapshot's membership is valid");

        if !self.would_install(last_included) {
            return Installed::Nothing;
        }

        let core = &mut self.core;
        if core.log_terms.term_at(last_included.index) == Some(last_included.term) {
            core.commit_to(last_included.index);
            return Installed::Kept;
        }

        let last = core.log_terms.last();
        core.writes.reset(&core.log_terms, last_included);
        core.log_terms.reset(last_included);
        core.commit_index = last_included.index;

        core.emit(Event::SnapshotInstalled { last_included, last });
        core.reset_membership(membership);
        self.update_election_timer();

        Installed::Reset
    }

    /// Returns whether installing a snapshot at `last_included` would have an effect. Call this
    /// before replacing the state machine.
    #[must_use]
    pub fn would_install(&self, last_included: EntryId) -> bool {
        let core = &self.core;
        // A leader has every committed entry (§5.4), so it ignores a snapshot whose last entry is
        // not in its log.
        let may_have_it = !self.is_leader()
            || core.log_terms.term_at(last_included.index) == Some(last_included.term);

        // Install only a snapshot that extends past the commit index, and whose term is already
        // durable. Otherwise a crash could leave a log with a higher term than the hard state.
        core.commit_index < last_included.index
            && last_included.term <= core.writes.durable_term()
            && may_have_it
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
