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
//! If a founder loses its data directory before the last step, the founding starts over. See
//! *Founding and lost data directories* in `docs/raft.md` for the reasons.

use crate::core::Core;
use crate::membership::quorum;
use crate::{Event, Index, Membership, NodeId, Source};

/// The index of the founding entry.
const FOUNDING: Index = Index::new(1);

impl Core {
    /// Returns whether the log is blank. A log is never blank if it has a committed entry, or if
    /// its cluster started without a founding entry.
    pub(crate) fn is_blank(&self) -> bool {
        self.commit_index == Index::ZERO
            && self.log_terms.last_index() <= FOUNDING
            && self.memberships.is_founded_by_entry()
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

    /// Aborts the founding after a message from a member that is not a founder. Such a member
    /// proves that the cluster already exists, so this member waits for its leader.
    pub(crate) fn maybe_abort_founding(&mut self, from: NodeId) {
        if self.is_blank() && !self.founders.is_voter(self.voter_id(from)) {
            self.founders = Membership::default();
        }
    }

    /// Replaces the log by the founding entry of a cluster with these members.
    pub(crate) fn found(&mut self, members: impl Iterator<Item = NodeId>) {
        let membership = Membership::of_voters(members);
        self.writes.stage_entries(
            &self.log_terms,
            FOUNDING,
            Source::Membership(membership.clone()),
        );
        self.log_terms.truncate(Index::ZERO);
        self.memberships.truncate(Index::ZERO);
        self.log_terms.append(self.term(), 1);
        self.memberships.append(FOUNDING, membership);
        self.emit(Event::MembershipChanged { index: FOUNDING });
    }
}
