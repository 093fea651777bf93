//! Read-only views of a member: its status, its election timer and a leader's peers.

use alloc::vec::Vec;

use crate::progress::{PeerState, Progress};
use crate::raft::{Raft, Role};
use crate::types::{Index, Instant, NodeId};

/// The timer for the next election or pre-vote round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElectionTimer {
    /// The time at which the timer was set.
    pub set_at: Instant,
    /// The time at which the timer expires.
    pub due_at: Instant,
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
