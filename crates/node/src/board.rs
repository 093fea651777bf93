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
    pub commit: u64,
    /// The highest index applied to the state machine.
    pub applied: u64,
    /// The kind of this member in the current membership: voter, learner or non-member.
    pub standing: Standing,
    /// True if the local disk is full. Proposals are then rejected, but reads are still served.
    pub disk_full: bool,
    /// True if proposals are rejected because a disk is full: the local one, the leader's, or those
    /// of a majority.
    pub refuses_writes: bool,
}

/// The status that the driver publishes for other threads.
#[derive(Debug, Default)]
pub(crate) struct Board {
    /// The position of the role in [`ROLES`].
    role: AtomicU8,
    term: AtomicU64,
    leader: AtomicU64,
    commit: AtomicU64,
    applied: AtomicU64,
    /// The position of the member kind in [`STANDINGS`].
    standing: AtomicU8,
    disk_full: AtomicBool,
    refuses_writes: AtomicBool,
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
    pub(crate) refuses_writes: bool,
    /// The members whose disks are full.
    pub(crate) full: Vec<NodeId>,
}

/// The value of `leader` while no leader is known.
const NO_LEADER: u64 = 0;

/// The roles by their code. Code 0 is the initial role.
const ROLES: [RoleName; 4] =
    [RoleName::Follower, RoleName::PreCandidate, RoleName::Candidate, RoleName::Leader];

const fn place(role: RoleName) -> u8 {
    match role {
        RoleName::Follower => 0,
        RoleName::PreCandidate => 1,
        RoleName::Candidate => 2,
        RoleName::Leader => 3,
    }
}

/// The member kinds by their code.
const STANDINGS: [Standing; 3] = [Standing::Voter, Standing::Learner, Standing::Stranger];

const fn standing_place(standing: Standing) -> u8 {
    match standing {
        Standing::Voter => 0,
        Standing::Learner => 1,
        Standing::Stranger => 2,
    }
}

impl Board {
    pub(crate) fn show(&self, status: &Status, applied: u64) {
        self.role.store(place(status.role), Ordering::Relaxed);
        self.term.store(status.term.value(), Ordering::Relaxed);
        let leader = status.leader.map_or(NO_LEADER, NodeId::value);
        self.leader.store(leader, Ordering::Relaxed);
        self.commit.store(status.commit.value(), Ordering::Relaxed);
        self.applied.store(applied, Ordering::Relaxed);
        self.standing.store(standing_place(status.standing), Ordering::Relaxed);
    }

    /// Publishes the disk space, which rarely changes.
    pub(crate) fn show_space(&self, space: &Space) {
        self.disk_full.store(space.disk_full, Ordering::Relaxed);
        self.refuses_writes.store(space.refuses_writes, Ordering::Relaxed);
        self.full.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&space.full);
    }

    /// Returns the members whose disks are known to be full.
    pub(crate) fn full(&self) -> Vec<NodeId> {
        self.full.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn show_founders_missing(&self, missing: &[NodeId]) {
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
            commit: self.commit.load(Ordering::Relaxed),
            applied: self.applied.load(Ordering::Relaxed),
            standing: STANDINGS[usize::from(self.standing.load(Ordering::Relaxed))],
            disk_full: self.disk_full.load(Ordering::Relaxed),
            refuses_writes: self.refuses_writes.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_and_a_standing_are_shown_as_they_are() {
        for role in ROLES {
            assert_eq!(ROLES[usize::from(place(role))], role);
        }
        for standing in STANDINGS {
            assert_eq!(STANDINGS[usize::from(standing_place(standing))], standing);
        }
    }
}
