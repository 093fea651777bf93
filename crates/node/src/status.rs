//! The status of a node: a summary that any thread can read, and a detailed view from the driver.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use quorate_raft::{NodeId, RoleName, Standing, Status};

/// A summary of a node's state. The fields may be from slightly different moments. Before the
/// driver's first round, all numbers are zero and there is no leader.
///
/// A member whose `role` is [`RoleName::Leader`] may have been deposed without knowing it. Use the
/// status for display and hints, never for safety.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// The role in the current term.
    pub role: RoleName,
    /// The current term (§5.1), which increases with each election.
    pub term: u64,
    /// The leader of the current term, if known. It may be this member.
    pub leader: Option<NodeId>,
    /// The highest index known to be committed.
    pub commit_index: u64,
    /// The highest index applied to the state machine.
    pub applied_index: u64,
    /// The kind of this member in the current membership: voter, learner or non-member.
    pub member_kind: Standing,
    /// True if the local disk is full. Proposals are then rejected, but reads are still served.
    pub disk_full: bool,
    /// True if proposals are rejected because a disk is full: the local one, the leader's, or those
    /// of a majority.
    pub rejects_writes: bool,
}

/// The status that the driver publishes for other threads.
#[derive(Debug, Default)]
pub(crate) struct SharedStatus {
    /// The position of the role in [`ROLES`].
    role: AtomicU8,
    term: AtomicU64,
    leader: AtomicU64,
    commit_index: AtomicU64,
    applied_index: AtomicU64,
    /// The position of the member kind in [`MEMBER_KINDS`].
    member_kind: AtomicU8,
    disk_full: AtomicBool,
    rejects_writes: AtomicBool,
    /// The members whose disks are full, as far as this one knows.
    full: Mutex<Vec<NodeId>>,
    /// The initial members that must start before the cluster can be founded.
    founders_missing: Mutex<Vec<NodeId>>,
}

/// The disk space in the cluster, as far as this member knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Space {
    /// This member's disk is full.
    pub(crate) disk_full: bool,
    /// This member rejects proposals because a disk is full.
    pub(crate) rejects_writes: bool,
    /// The members whose disks are full.
    pub(crate) full: Vec<NodeId>,
}

/// The value of `leader` while no leader is known.
const NO_LEADER: u64 = 0;

/// The roles by their code. Code 0 is the initial role.
const ROLES: [RoleName; 4] =
    [RoleName::Follower, RoleName::PreCandidate, RoleName::Candidate, RoleName::Leader];

const fn role_code(role: RoleName) -> u8 {
    match role {
        RoleName::Follower => 0,
        RoleName::PreCandidate => 1,
        RoleName::Candidate => 2,
        RoleName::Leader => 3,
    }
}

/// The member kinds by their code.
const MEMBER_KINDS: [Standing; 3] = [Standing::Voter, Standing::Learner, Standing::Stranger];

const fn kind_code(member_kind: Standing) -> u8 {
    match member_kind {
        Standing::Voter => 0,
        Standing::Learner => 1,
        Standing::Stranger => 2,
    }
}

impl SharedStatus {
    pub(crate) fn publish(&self, status: &Status, applied_index: u64) {
        self.role.store(role_code(status.role), Ordering::Relaxed);
        self.term.store(status.term.value(), Ordering::Relaxed);
        let leader = status.leader.map_or(NO_LEADER, NodeId::value);
        self.leader.store(leader, Ordering::Relaxed);
        self.commit_index.store(status.commit.value(), Ordering::Relaxed);
        self.applied_index.store(applied_index, Ordering::Relaxed);
        self.member_kind.store(kind_code(status.standing), Ordering::Relaxed);
    }

    /// Publishes the disk space, which rarely changes.
    pub(crate) fn publish_space(&self, space: &Space) {
        self.disk_full.store(space.disk_full, Ordering::Relaxed);
        self.rejects_writes.store(space.rejects_writes, Ordering::Relaxed);
        self.full.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&space.full);
    }

    /// Returns the members whose disks are known to be full.
    pub(crate) fn full(&self) -> Vec<NodeId> {
        self.full.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn publish_founders_missing(&self, missing: &[NodeId]) {
        let mut shown = self.founders_missing.lock().unwrap_or_else(PoisonError::into_inner);
        *shown = missing.to_vec();
    }

    pub(crate) fn founders_missing(&self) -> Vec<NodeId> {
        self.founders_missing.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the published status. The fields may be from slightly different moments.
    pub(crate) fn read(&self) -> NodeStatus {
        let leader = self.leader.load(Ordering::Relaxed);
        NodeStatus {
            role: ROLES[usize::from(self.role.load(Ordering::Relaxed))],
            term: self.term.load(Ordering::Relaxed),
            leader: (leader != NO_LEADER).then(|| NodeId::new(leader)),
            commit_index: self.commit_index.load(Ordering::Relaxed),
            applied_index: self.applied_index.load(Ordering::Relaxed),
            member_kind: MEMBER_KINDS[usize::from(self.member_kind.load(Ordering::Relaxed))],
            disk_full: self.disk_full.load(Ordering::Relaxed),
            rejects_writes: self.rejects_writes.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_and_kind_codes_round_trip() {
        for role in ROLES {
            assert_eq!(ROLES[usize::from(role_code(role))], role);
        }
        for member_kind in MEMBER_KINDS {
            assert_eq!(MEMBER_KINDS[usize::from(kind_code(member_kind))], member_kind);
        }
    }
}
