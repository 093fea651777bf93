//! Read-only views of a member: its status, its election timer, its votes and a leader's peers.

use alloc::vec::Vec;

use crate::replication::progress::{PeerState, Progress};
use crate::roles::Role;
use crate::{EntryId, Index, Instant, Membership, NodeId, Raft, Term};

/// A summary of a member's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The member's id.
    pub id: NodeId,
    /// Its role.
    pub role: RoleName,
    /// Its term.
    pub term: Term,
    /// Its vote in that term.
    pub voted_for: Option<NodeId>,
    /// The leader of that term, if known.
    pub leader: Option<NodeId>,
    /// The last compacted entry.
    pub base: EntryId,
    /// The last entry of its log.
    pub last: EntryId,
    /// The last index that is durable on this member.
    pub durable_index: Index,
    /// The last index known to be committed.
    pub commit_index: Index,
    /// The kind of this member in the current membership.
    pub member_kind: MemberKind,
    /// The log index of the current membership.
    pub membership: Index,
    /// True if the current membership is joint, or is not known to be committed.
    pub is_change_pending: bool,
}

/// The role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleName {
    /// Follows a leader, or waits for one.
    Follower,
    /// Requests pre-votes.
    PreCandidate,
    /// Requests votes.
    Candidate,
    /// Accepts proposals and replicates the log.
    Leader,
}

/// The relation of a node to a membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberKind {
    /// A voter, in either half of a joint membership.
    Voter,
    /// A member that receives the log but does not vote.
    Learner,
    /// A node that has not been added yet, or has been removed.
    NonMember,
}

/// The timer for the next election or pre-vote round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElectionTimer {
    /// The time at which the timer was set.
    pub set_at: Instant,
    /// The time at which the timer expires.
    pub due_at: Instant,
}

/// The votes of a candidate, or the pre-votes of a pre-candidate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tally {
    /// The voters that support the member. A candidate is among them once its own vote is durable.
    pub granted: Vec<NodeId>,
    /// The other voters, which have refused or have not replied.
    pub missing: Vec<NodeId>,
}

/// A peer, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerView {
    /// The peer's id.
    pub id: NodeId,
    /// The highest index known to be replicated and durable on the peer.
    pub match_index: Index,
    /// The index of the next entry to send.
    pub next_index: Index,
    /// The replication state.
    pub state: ReplicationState,
    /// The time of the peer's last message.
    pub heard_at: Instant,
    /// The time at which `match_index` or `state` last changed.
    pub advanced_at: Instant,
}

/// The mode in which a leader sends appends to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicationState {
    /// The leader sends one append at a time until it finds the match index.
    Probing,
    /// The leader pipelines appends.
    Replicating,
    /// The leader sends no appends, because the peer needs a snapshot first.
    Snapshot,
}

impl Raft {
    /// Returns a summary of this member's state.
    #[must_use]
    pub fn status(&self) -> Status {
        Status {
            id: self.id(),
            role: self.role(),
            term: self.term(),
            voted_for: self.core.hard_state.voted_for,
            leader: self.leader(),
            base: self.base(),
            last: self.last(),
            durable_index: self.durable_index(),
            commit_index: self.commit_index(),
            member_kind: self.member_kind(),
            membership: self.membership_index(),
            is_change_pending: self.is_change_pending(),
        }
    }

    /// Returns this member's id.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.core.id()
    }

    /// Returns the current role.
    #[must_use]
    pub const fn role(&self) -> RoleName {
        match &self.role {
            Role::Follower(_) => RoleName::Follower,
            Role::PreCandidate(_) => RoleName::PreCandidate,
            Role::Candidate(_) => RoleName::Candidate,
            Role::Leader(_) => RoleName::Leader,
        }
    }

    /// Returns the current term.
    #[must_use]
    pub const fn term(&self) -> Term {
        self.core.term()
    }

    /// Returns whether the log is blank, which means that this member knows of no founded cluster.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.core.is_blank()
    }

    /// Returns the leader of the current term, if known.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(follower) => follower.leader(),
            Role::PreCandidate(_) | Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.id()),
        }
    }

    /// Returns the leader if it is connected and was heard within an election timeout before `now`.
    /// A leader returns itself, because it steps down without a quorum.
    #[must_use]
    pub fn active_leader(&self, now: Instant) -> Option<NodeId> {
        match &self.role {
            Role::Follower(follower) => follower.active_leader(&self.core, now),
            Role::PreCandidate(_) | Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.id()),
        }
    }

    /// Returns whether this member considers itself the leader.
    #[must_use]
    pub const fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Returns the successor if a leadership transfer is in progress.
    #[must_use]
    pub fn transferring(&self) -> Option<NodeId> {
        match &self.role {
            Role::Leader(leader) => leader.transferring(),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Returns the last index known to be committed.
    #[must_use]
    pub const fn commit_index(&self) -> Index {
        self.core.commit_index
    }

    /// Returns the last index that is durable on this member.
    #[must_use]
    pub const fn durable_index(&self) -> Index {
        self.core.writes.durable_index()
    }

    /// Returns the number of messages that wait for the current term to become durable.
    #[must_use]
    pub const fn held_count(&self) -> usize {
        self.core.outbox.held.len()
    }

    /// Returns the last compacted entry, or [`EntryId::ZERO`] if the log is complete.
    #[must_use]
    pub const fn base(&self) -> EntryId {
        self.core.log_terms.base()
    }

    /// Returns the last entry of the log, durable or not.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.core.log_terms.last()
    }

    /// Returns the term of the entry at `index`, or `None` before [`Raft::base`] or after the last
    /// entry.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.core.log_terms.term_at(index)
    }

    /// Returns the first entry of each term in the log, in order. Checkers use it to compare logs.
    #[must_use]
    pub fn term_starts(&self) -> &[EntryId] {
        self.core.log_terms.starts()
    }

    /// Returns the highest index known to be replicated and durable on `peer`. Returns `None` if
    /// this member is not the leader or the peer is unknown.
    #[must_use]
    pub fn match_index(&self, peer: NodeId) -> Option<Index> {
        match &self.role {
            Role::Leader(leader) => leader.slot(peer).map(|slot| leader.peers[slot].match_index),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Returns the membership in effect.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        self.core.membership()
    }

    /// Returns the membership stored at `index`, if that is a membership entry.
    #[must_use]
    pub fn membership_at(&self, index: Index) -> Option<&Membership> {
        self.core.memberships.at(index)
    }

    /// Returns the log index of the current membership.
    #[must_use]
    pub fn membership_index(&self) -> Index {
        self.core.memberships.current_index()
    }

    /// Returns whether the current membership is joint, or is not known to be committed.
    #[must_use]
    pub fn is_change_pending(&self) -> bool {
        self.commit_index() < self.membership_index() || self.membership().is_joint()
    }

    /// Returns whether this node is a voter, a learner or a non-member in the current membership.
    #[must_use]
    pub fn member_kind(&self) -> MemberKind {
        if self.core.is_voter() {
            MemberKind::Voter
        } else if self.membership().is_member(self.id()) {
            MemberKind::Learner
        } else {
            MemberKind::NonMember
        }
    }

    /// Returns the nodes that this member sends messages to. These are the other members and, on a
    /// leader, recently removed members. A member with a blank log also returns the other founders,
    /// without data directory ids.
    pub fn peers(&self) -> impl Iterator<Item = NodeId> + '_ {
        let removed_peers = match &self.role {
            Role::Leader(leader) => Some(&leader.removed_peers),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        };
        let founders = self.is_blank().then_some(&self.core.founders);

        let all =
            self.membership().members().chain(founders.into_iter().flat_map(Membership::members));
        let others = all.filter(|id| id.value() != self.id().value());
        others.chain(
            removed_peers.into_iter().flat_map(|removed_peers| removed_peers.keys().copied()),
        )
    }

    /// Returns the election timer, or `None` for a leader or a member that cannot campaign.
    #[must_use]
    pub fn election_timer(&self) -> Option<ElectionTimer> {
        let due_at = match &self.role {
            Role::Follower(follower) => follower.election_due,
            Role::PreCandidate(pre_candidate) => pre_candidate.deadline(),
            Role::Candidate(candidate) => candidate.deadline(),
            Role::Leader(_) => return None,
        };

        let set_at = self.core.timer_set_at;
        (due_at != Instant::NEVER).then_some(ElectionTimer { set_at, due_at })
    }

    /// Returns the state of this member's election or pre-vote, or `None` in other roles.
    #[must_use]
    pub fn tally(&self) -> Option<Tally> {
        let core = &self.core;
        let electorate = core.electorate();
        let voters = electorate.incoming.union(&electorate.outgoing).copied();

        let (granted, missing) = match &self.role {
            Role::PreCandidate(pre_candidate) => voters.partition(|&voter| {
                voter == core.voter_id(core.id()) || pre_candidate.is_granted(core, voter)
            }),
            Role::Candidate(candidate) => {
                voters.partition(|voter| candidate.granted.contains_key(voter))
            }
            Role::Follower(_) | Role::Leader(_) => return None,
        };
        Some(Tally { granted, missing })
    }

    /// Returns the leader's view of its peers, ordered by id. The list is empty in other roles.
    #[must_use]
    pub fn peer_views(&self) -> Vec<PeerView> {
        match &self.role {
            Role::Leader(leader) => leader.peers.iter().map(view).collect(),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => Vec::new(),
        }
    }
}

fn view(peer: &Progress) -> PeerView {
    let state = match peer.state {
        PeerState::Probing(_) => ReplicationState::Probing,
        PeerState::Replicating(_) => ReplicationState::Replicating,
        PeerState::Snapshot { .. } => ReplicationState::Snapshot,
    };

    PeerView {
        id: peer.id,
        match_index: peer.match_index,
        next_index: peer.next_index,
        state,
        heard_at: peer.heard_at,
        advanced_at: peer.advanced_at,
    }
}
