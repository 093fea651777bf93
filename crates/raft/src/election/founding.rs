//! Founding: the first start of a cluster, which requires all initial members (the *founders*).
//!
//! The *founding entry* is the first log entry, and lists the members. A log is *blank* while it is
//! empty or holds only that entry. A majority of blank logs is not enough to start a cluster. The
//! members of that majority may have lost their disks while the others still have data.
//!
//! - A member with a blank log requests votes from all founders. It knows their member numbers but
//!   not their data directory ids. A founder applies the usual term rules, and votes only if its
//!   own log is blank too.
//! - Once all founders have voted for it, the candidate replaces its log with the founding entry.
//!   This entry lists each founder with the id of the data directory that stored its vote.
//! - Once all founders have stored this entry, the leader appends the first entry of its term. From
//!   then on, a majority is enough.
//!
//! A cluster may be founded on an initial state, such as a backup. The logs then start after a
//! snapshot of that state, and the founding entry follows it. The caller must connect only founders
//! with equal initial states.
//!
//! If a founder loses its data directory before the last step, the founding starts over. See
//! *Founding and lost data directories* in `docs/internals/raft.md` for the reasons.

use core::time::Duration;

use crate::core::Core;
use crate::membership::quorum;
use crate::{Config, Event, Instant, Membership, NodeId, Raft, Source};

impl Config {
    /// Returns the time within which a member must try again to reach a peer.
    #[must_use]
    pub fn reconnect_time_max(election_timeout_min: Duration) -> Duration {
        election_timeout_min.min(Duration::from_secs(1))
    }
}

impl Raft {
    /// Reports that `peer` belongs to a founded cluster. Unless `peer` is a founder, a member with
    /// a blank log stops founding and waits for that cluster's leader.
    pub fn on_founded_peer(&mut self, peer: NodeId) {
        self.core.maybe_abort_founding(peer);
    }
}

impl Core {
    /// Returns whether the log is blank. A log is never blank if it has a committed entry, or if
    /// its cluster started without a founding entry.
    pub(crate) fn is_blank(&self) -> bool {
        self.memberships.founding_index().is_some_and(|founding| {
            self.commit_index < founding && self.log_terms.last_index() <= founding
        })
    }

    /// Returns whether this member can win an election alone, as the sole founder or the only
    /// voter.
    ///
    /// Such a member waits before it campaigns. Its disk may be empty or an old copy of a cluster
    /// that has grown since, and no other voter could refuse its election.
    pub(crate) fn is_only_voter(&self) -> bool {
        self.elects(|id| id == self.voter_id(self.id()))
    }

    /// Returns the time at which the only voter may campaign. The delay lets the members of an
    /// existing cluster reconnect first, which reveals that cluster.
    pub(crate) fn only_voter_deadline(&self) -> Instant {
        let reconnect_time = Config::reconnect_time_max(self.config.election_timeout_min);
        self.now.after(reconnect_time + reconnect_time / 4)
    }

    /// Returns the members that vote in this member's elections: the founders if the log is blank,
    /// otherwise the current membership.
    pub(crate) fn electorate(&self) -> &Membership {
        if self.is_blank() { &self.founders } else { self.membership() }
    }

    /// Returns the id under which the electorate lists a member. Founders are listed without a data
    /// directory.
    pub(crate) fn voter_id(&self, id: NodeId) -> NodeId {
        if self.is_blank() { NodeId::new(id.value()) } else { id }
    }

    /// Returns whether the members for which `has_voted` is true elect this member.
    pub(crate) fn elects(&self, has_voted: impl Fn(NodeId) -> bool) -> bool {
        if self.is_blank() {
            !self.founders.incoming.is_empty() && self.founders.members().all(has_voted)
        } else {
            quorum::agrees(self.membership(), has_voted)
        }
    }

    /// Returns the largest value that a quorum has reached. While the log is blank, the quorum is
    /// all members.
    pub(crate) fn reached<T: Ord + Copy>(&self, value: impl Fn(NodeId) -> T) -> Option<T> {
        if self.is_blank() {
            self.membership().members().map(value).min()
        } else {
            quorum::reached(self.membership(), value)
        }
    }

    /// Aborts the founding if `from`, the sender of a message, is not a founder. A sender from
    /// outside the founders proves that the cluster already exists, so this member waits for its
    /// leader.
    pub(crate) fn maybe_abort_founding(&mut self, from: NodeId) {
        if self.is_blank() && !self.founders.is_voter(self.voter_id(from)) {
            self.founders = Membership::default();
        }
    }

    /// Replaces the log by the founding entry of a cluster with these members.
    pub(crate) fn found(&mut self, members: impl Iterator<Item = NodeId>) {
        let membership = Membership::of_voters(members);
        let base = self.log_terms.base().index;
        let index = base.next();

        self.writes.stage_entries(&self.log_terms, index, Source::Membership(membership.clone()));
        self.log_terms.truncate(base);
        self.memberships.truncate(base);

        self.log_terms.append(self.term(), 1);
        self.memberships.append(index, membership);
        self.emit(Event::MembershipChanged { index });
    }
}
