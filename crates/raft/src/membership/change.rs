//! Online membership changes by joint consensus (§6, thesis 4).
//!
//! A change of voters needs two entries: the joint membership and the final one. Once the joint
//! entry is committed, the leader appends the final entry automatically. A new leader finds an
//! unfinished change in its log and completes it. A change that keeps the same voters needs only
//! one entry.
//!
//! Invariants:
//!
//! - The leader appends a membership entry only after the previous membership entry is committed.
//!   An entry of the leader's own term must be committed too.
//! - The leader's peers are the other members and recently removed members.
//! - Non-voters receive only committed entries. A non-voter therefore never blocks an election by
//!   having a longer log than every candidate.

use alloc::collections::BTreeSet;
use core::fmt;

use crate::core::Core;
use crate::membership::quorum;
use crate::replication::progress::Progress;
use crate::roles::leader::Leader;
use crate::{EntryId, Index, Instant, Membership, NodeId, Proposed};

/// The maximum number of voters. More voters need more messages, and add no useful fault tolerance.
/// The time to compute a quorum also grows with the square of their number.
pub const VOTERS_MAX: usize = 31;

/// The maximum number of voters and learners together. The leader replicates to each of them.
pub const MEMBERS_MAX: usize = 63;

/// A requested membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipChange {
    /// All voters after the change.
    pub voters: BTreeSet<NodeId>,
    /// All learners after the change.
    pub learners: BTreeSet<NodeId>,
    /// If set, the change is rejected unless [`crate::Raft::membership_index`] has this value.
    pub expected: Option<Index>,
}

impl MembershipChange {
    /// Validates the request, independently of the current membership.
    pub(crate) fn check(&self) -> Result<(), ChangeError> {
        let Self { voters, learners, expected: _ } = self;

        if voters.is_empty() {
            return Err(ChangeError::NoVoters);
        }
        if let Some(&member) = voters.intersection(learners).next() {
            return Err(ChangeError::Overlap { member });
        }

        if VOTERS_MAX < voters.len() {
            return Err(ChangeError::TooManyVoters { count: voters.len() });
        }
        let count = voters.len() + learners.len();
        if MEMBERS_MAX < count { Err(ChangeError::TooManyMembers { count }) } else { Ok(()) }
    }
}

/// The reason that a membership change was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeError {
    /// This member is not the leader.
    NotLeader {
        /// The leader of the current term, if known.
        leader: Option<NodeId>,
    },
    /// A leadership transfer is in progress.
    Transferring {
        /// The successor.
        to: NodeId,
    },
    /// The leader has not committed an entry of its term yet, so the outcome of an earlier change
    /// may be unknown.
    TermNotCommitted,
    /// An earlier change is still in progress.
    InProgress {
        /// The index of the earlier change.
        index: Index,
    },
    /// The current membership is not the expected one.
    Unexpected {
        /// The index that was expected.
        expected: Index,
        /// The index of the current membership.
        current: Index,
    },
    /// The request has no voters.
    NoVoters,
    /// The request lists a member as both voter and learner.
    Overlap {
        /// The member.
        member: NodeId,
    },
    /// More voters than [`VOTERS_MAX`].
    TooManyVoters {
        /// The requested number of voters.
        count: usize,
    },
    /// More members than [`MEMBERS_MAX`].
    TooManyMembers {
        /// The requested number of members.
        count: usize,
    },
    /// A new voter is not currently a learner.
    NotALearner {
        /// The new voter.
        member: NodeId,
    },
    /// A new voter has not caught up with the log.
    Lagging {
        /// The new voter.
        member: NodeId,
        /// The number of committed entries that it has not acknowledged.
        missing: u64,
    },
    /// A new voter has not responded within an election timeout.
    Silent {
        /// The new voter.
        member: NodeId,
    },
    /// No quorum of the new membership has responded within an election timeout. The change would
    /// block all commits.
    QuorumUnreachable,
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader: Some(leader) } => {
                write!(f, "this member is not the leader; ask member {leader}")
            }
            Self::NotLeader { leader: None } => {
                write!(f, "no leader is known; retry later or on another member")
            }
            Self::Transferring { to } => {
                write!(f, "leadership is being transferred to member {to}; retry later")
            }
            Self::TermNotCommitted => {
                write!(f, "the new leader has not committed an entry yet; retry later")
            }
            Self::InProgress { index } => write!(
                f,
                "the membership change at index {index} is still in progress; retry later"
            ),
            Self::Unexpected { expected, current } => write!(
                f,
                "the membership has changed (its index is {current}, expected {expected}); read \
                 it again and retry"
            ),
            Self::NoVoters => write!(f, "a membership needs at least one voter"),
            Self::Overlap { member } => {
                write!(f, "member {member} cannot be both a voter and a learner; list it only once")
            }
            Self::TooManyVoters { count } => write!(
                f,
                "too many voters ({count}, maximum {VOTERS_MAX}); add the others as learners"
            ),
            Self::TooManyMembers { count } => {
                write!(f, "too many members ({count}, maximum {MEMBERS_MAX})")
            }
            Self::NotALearner { member } => write!(
                f,
                "member {member} cannot vote before it has the log; add it as a learner first"
            ),
            Self::Lagging { member, missing } => write!(
                f,
                "learner {member} has not caught up (at least {missing} entries behind); retry \
                 later"
            ),
            Self::Silent { member } => write!(
                f,
                "learner {member} has not responded recently; check that it is running and \
                 connected"
            ),
            Self::QuorumUnreachable => write!(
                f,
                "too few voters of the new membership are reachable to form a quorum; start and \
                 connect them, or remove the unreachable ones"
            ),
        }
    }
}

impl core::error::Error for ChangeError {}

/// The maximum number of committed entries that a learner may lack when it is promoted. A learner
/// within this limit catches up quickly enough not to delay commits.
const CATCH_UP_MAX: u64 = 4096;

/// A removed member that still receives entries, so that it learns of its removal.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct RemovedPeer {
    /// The entry that removed it.
    index: Index,
    /// The time at which replication to the peer stops, or `NEVER` until the removal is committed.
    until: Instant,
}

impl Leader {
    /// Validates a change and appends its first entry.
    pub(crate) fn change_membership(
        &mut self,
        core: &mut Core,
        target: &MembershipChange,
    ) -> Result<Proposed, ChangeError> {
        let next = self.check_change(core, target)?;
        Ok(Proposed { first: self.append_membership(core, next) })
    }

    /// Validates a change and returns its first membership.
    pub(crate) fn check_change(
        &self,
        core: &Core,
        target: &MembershipChange,
    ) -> Result<Membership, ChangeError> {
        target.check()?;
        self.check_may_start(core, target)?;

        let next = core.membership().begin_change(&target.voters, &target.learners);
        self.check_new_voters(core, &next)?;
        Ok(next)
    }

    /// Checks that the leader may start a change now.
    fn check_may_start(&self, core: &Core, target: &MembershipChange) -> Result<(), ChangeError> {
        if let Some(to) = self.transferring() {
            return Err(ChangeError::Transferring { to });
        }
        if self.is_removed(core) {
            return Err(ChangeError::NotLeader { leader: None });
        }

        // Reject the change until an entry of this term is committed. Before that, another member's
        // log may hold an earlier change that could still be committed. The quorums of the two
        // changes might not overlap.
        if core.commit_index < self.term_start {
            return Err(ChangeError::TermNotCommitted);
        }

        let current = core.memberships.current_index();
        if core.commit_index < current || core.membership().is_joint() {
            return Err(ChangeError::InProgress { index: current });
        }

        match target.expected {
            Some(expected) if expected != current => {
                Err(ChangeError::Unexpected { expected, current })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that the new voters have caught up and that a quorum of `next` is reachable.
    fn check_new_voters(&self, core: &Core, next: &Membership) -> Result<(), ChangeError> {
        let now = core.membership();
        for &member in next.incoming.difference(&now.incoming) {
            if !now.learners.contains(&member) {
                return Err(ChangeError::NotALearner { member });
            }

            let peer = self.slot(member).map(|slot| &self.peers[slot]);
            let peer = peer.expect("every other member is a peer");
            if !is_active(core, peer) {
                return Err(ChangeError::Silent { member });
            }

            // Reject a learner that lags. It must have acknowledged both an entry of this term and
            // the current membership entry, and may lack at most `CATCH_UP_MAX` committed entries.
            let least = self.term_start.max(core.memberships.current_index());
            let missing = core.commit_index.since(peer.match_index);
            if peer.match_index < least || CATCH_UP_MAX < missing {
                return Err(ChangeError::Lagging { member, missing });
            }
        }

        let is_reached = quorum::agrees(next, |id| match self.slot(id) {
            Some(slot) => is_active(core, &self.peers[slot]),
            None => id == core.id(),
        });
        if is_reached { Ok(()) } else { Err(ChangeError::QuorumUnreachable) }
    }

    /// Appends a membership, which is in effect immediately.
    fn append_membership(&mut self, core: &mut Core, membership: Membership) -> EntryId {
        let entry = core.append_membership(membership);
        self.add_peers(core, entry.index);
        self.mark_removed_peers(core, entry.index);

        // Check the pending entries and reads again. The new membership may have a smaller quorum,
        // which they have already reached.
        self.maybe_commit(core);
        self.maybe_finish_round(core);
        self.maybe_begin_round(core);

        entry
    }

    /// Starts tracking the members that the entry at `index` added, and sends each a heartbeat.
    fn add_peers(&mut self, core: &mut Core, index: Index) {
        let others = core.membership().members().filter(|&id| id != core.id());
        let new: BTreeSet<NodeId> = others.filter(|&id| self.slot(id).is_none()).collect();
        for &id in &new {
            self.peers.push(Progress::new(id, index.previous(), core.now));
        }
        self.peers.sort_unstable_by_key(|peer| peer.id);

        for slot in 0..self.peers.len() {
            if new.contains(&self.peers[slot].id) {
                self.send_heartbeat(core, slot);
            }
        }

        self.removed_peers.retain(|&id, _| !core.membership().is_member(id));
    }

    /// Marks the peers that the entry at `index` removed. They remain peers until they learn of
    /// their removal.
    fn mark_removed_peers(&mut self, core: &Core, index: Index) {
        for peer in &self.peers {
            if !core.membership().is_member(peer.id) {
                let removed = RemovedPeer { index, until: Instant::NEVER };
                self.removed_peers.entry(peer.id).or_insert(removed);
            }
        }
    }

    /// Drops the removed peers that have learned of their removal or have timed out.
    pub(crate) fn drop_removed_peers(&mut self, core: &Core) {
        if self.removed_peers.is_empty() {
            return;
        }

        let peers = &mut self.peers;
        let timeout = core.config.election_timeout_min;
        self.removed_peers.retain(|&id, removed| {
            if removed.index <= core.commit_index && removed.until == Instant::NEVER {
                removed.until = core.now.after(timeout);
            }

            let slot = peers.iter().position(|peer| peer.id == id);
            let slot = slot.expect("a removed peer is still tracked");
            let knows = removed.index <= peers[slot].sent_commit.min(peers[slot].match_index);
            let stays = !knows && core.now < removed.until;

            if !stays {
                peers.remove(slot);
            }
            stays
        });
    }

    /// Returns the last index that may be sent to a peer: the end of the log for a voter, and the
    /// commit index for a non-voter.
    ///
    /// A candidate with an older membership may still need the non-voter's vote. If the non-voter
    /// had uncommitted entries, it could refuse that vote because of its longer log. The non-voter
    /// cannot campaign either, so no leader would be elected.
    pub(crate) fn last_for(&self, core: &Core, id: NodeId) -> Index {
        if core.membership().is_voter(id) { core.log_terms.last_index() } else { core.commit_index }
    }

    /// Continues a change once the current membership is committed. After a joint membership, the
    /// leader appends the final one. After the final one, a leader that is no longer a voter starts
    /// to step down.
    pub(crate) fn maybe_end_change(&mut self, core: &mut Core) {
        let index = core.memberships.current_index();

        // Continue only if both the membership and an entry of this term are committed (§5.4.2).
        // Both checks are needed, because an earlier leader may have committed the membership.
        let is_committed = self.term_start <= core.commit_index && index <= core.commit_index;
        if !is_committed || self.transfer.is_some() {
            return;
        }

        if core.membership().is_joint() {
            let next = core.membership().end_change();
            self.append_membership(core, next);
        } else if self.is_removed(core) {
            self.step_down_after_removal(core);
        }
    }

    /// Returns whether a committed membership has removed this leader from the voters.
    pub(crate) fn is_removed(&self, core: &Core) -> bool {
        !core.is_voter() && core.memberships.current_index() <= core.commit_index
    }

    /// Sends the commit index to the peers and transfers leadership to the most up-to-date voter.
    /// Without a successor, the leader steps down at its next timeout.
    fn step_down_after_removal(&mut self, core: &mut Core) {
        for slot in 0..self.peers.len() {
            let peer = &self.peers[slot];
            if peer.sent_commit < core.commit_index.min(peer.match_index) {
                self.send_heartbeat(core, slot);
            }
        }

        match self.begin_transfer(core, None) {
            Ok(_) | Err(_) => {}
        }
    }

    /// Returns the next deadline for stepping down or for dropping a removed peer.
    pub(crate) fn change_deadline(&self, core: &Core) -> Instant {
        if self.is_removed(core) && self.transfer.is_none() {
            return core.now;
        }

        let removed_peers = self.removed_peers.values().map(|removed| removed.until);
        removed_peers.fold(Instant::NEVER, Instant::min)
    }
}

/// Returns whether a peer acknowledged an entry in this term and was active within an election
/// timeout. `heard_at` is not enough, because a new leader initializes it to the current time.
fn is_active(core: &Core, peer: &Progress) -> bool {
    Index::ZERO < peer.match_index
        && core.now.since(peer.heard_at) < core.config.election_timeout_min
}
