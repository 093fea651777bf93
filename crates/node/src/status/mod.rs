//! The status of a node: a summary that any thread can read, and a detailed view from the driver.

mod format;

use std::cmp::Reverse;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_log::{Entry, EntryKind, Log, ReadJob};
use quorate_raft::{
    ElectionTimer, Index, Instant, MemberKind, NodeId, PeerView, ReplicationState, RoleName, Status,
};
use quorate_replica::{Notice, RawStateMachine, Replica, Upgrade, Version};
use serde::Serialize;

use crate::ids::member_number;
use crate::storage::Storage;

/// A summary of a node's state. The fields may be from slightly different moments. Before the
/// driver's first round, all numbers are zero and there is no leader.
///
/// A member whose `role` is [`RoleName::Leader`] may have been deposed without knowing it. Use the
/// status for display and hints, never for safety.
///
/// # Serialization
///
/// The fields keep their names, and a later release may add others. An id is a decimal string,
/// because JavaScript rounds numbers above 2^53. Terms and indexes stay far below that.
///
/// ```json
/// {
///   "role": "follower", "term": 2, "leader": "3",
///   "commit_index": 17, "applied_index": 17, "last_term": 2, "last_index": 18,
///   "member_kind": "voter", "awaits_vote": false, "disk_full": false, "rejects_writes": false,
///   "snapshot_failed": false, "cluster_version": { "release": "0.6", "machine": 0 }
/// }
/// ```
///
/// `role` is `follower`, `pre_candidate`, `candidate` or `leader`. `member_kind` is `voter`,
/// `learner` or `non_member`. `leader` is `null` while no leader is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The role in the current term.
    #[serde(serialize_with = "format::role")]
    pub role: RoleName,
    /// The current term (§5.1), which increases with each election.
    pub term: u64,
    /// The leader of the current term, if known. It may be this member.
    #[serde(serialize_with = "format::member_id")]
    pub leader: Option<u64>,
    /// The highest index known to be committed.
    pub commit_index: u64,
    /// The highest index applied to the state machine.
    pub applied_index: u64,
    /// The term of the last log entry.
    pub last_term: u64,
    /// The index of the last log entry.
    pub last_index: u64,
    /// The kind of this member in the current membership: voter, learner or non-member.
    #[serde(serialize_with = "format::member_kind")]
    pub member_kind: MemberKind,
    /// True if this member is meant to vote, but the vote of its present data directory does not
    /// count yet. Until then, it does not help the cluster to survive a failure.
    pub awaits_vote: bool,
    /// True if the local disk is full. Proposals are then rejected, but reads are still served.
    pub disk_full: bool,
    /// True if proposals are rejected because a disk is full: the local one, the leader's, or those
    /// of a majority.
    pub rejects_writes: bool,
    /// True if the last attempt at a snapshot has failed. The log then grows until one succeeds.
    /// [`Node::snapshot_error`](crate::Node::snapshot_error) has the cause.
    pub snapshot_failed: bool,
    /// True if files that only the previous snapshot needs occupy much space. Another snapshot
    /// would free that space.
    #[doc(hidden)]
    #[serde(skip)]
    pub has_replaced_files: bool,
    /// The cluster version as of the applied index.
    #[serde(serialize_with = "format::version")]
    pub cluster_version: Version,
}

/// A term and its leader, as one member knows them at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leadership {
    /// The current term.
    pub term: u64,
    /// The leader of that term, if known.
    pub leader: Option<u64>,
    /// True if this member is that leader. It may have been deposed without knowing it.
    pub is_leader: bool,
}

impl Leadership {
    /// Returns the term, if this member is its leader.
    #[must_use]
    pub fn leader_term(self) -> Option<u64> {
        self.is_leader.then_some(self.term)
    }

    pub(crate) fn of(status: &Status) -> Self {
        Self {
            term: status.term.value(),
            leader: status.leader.map(NodeId::value),
            is_leader: status.role == RoleName::Leader,
        }
    }
}

/// A time without a leader.
#[derive(Clone, Copy, Debug)]
struct Outage {
    /// The term of the leader whose election ended the outage.
    ended_in: u64,
    duration: Duration,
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
    last_term: AtomicU64,
    last_index: AtomicU64,
    /// The position of the member kind in [`MEMBER_KINDS`], combined with the bit [`AWAITS_VOTE`].
    /// The two values share one atomic. Otherwise a reader could see a new voter before the bit is
    /// set, and assume that its vote already counts.
    member_kind: AtomicU8,
    disk_full: AtomicBool,
    rejects_writes: AtomicBool,
    has_replaced_files: AtomicBool,
    /// True while `snapshot_error` is set, so that reading the status takes no lock.
    snapshot_failed: AtomicBool,
    snapshot_error: Mutex<Option<String>>,
    cluster_version: AtomicU64,
    upgrade: Mutex<Upgrade>,
    priorities: Mutex<Priorities>,
    /// The members whose disks are full, as far as this one knows.
    full: Mutex<Vec<NodeId>>,
    /// The initial members that must start before the cluster can be founded.
    founders_missing: Mutex<Vec<NodeId>>,
    last_outage: Mutex<Option<Outage>>,
}

/// The disk space in the cluster, as far as this member knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Space {
    /// This member's disk is full.
    pub(crate) disk_full: bool,
    /// This member rejects proposals because a disk is full.
    pub(crate) rejects_writes: bool,
    /// A further snapshot would free much space.
    pub(crate) has_replaced_files: bool,
    /// The members whose disks are full.
    pub(crate) full: Vec<NodeId>,
}

/// The leader priorities, as far as this member knows.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Priorities {
    pub(crate) priority: u32,
    pub(crate) is_used: bool,
    /// The end of the last suspension, which may be in the past.
    pub(crate) suspended_until: Option<tokio::time::Instant>,
}

/// The value of `leader` while no leader is known.
const NO_LEADER: u64 = 0;

/// The roles in the order of their declaration. The first is the initial role.
const ROLES: [RoleName; 4] =
    [RoleName::Follower, RoleName::PreCandidate, RoleName::Candidate, RoleName::Leader];

/// The member kinds in the order of their declaration.
const MEMBER_KINDS: [MemberKind; 3] =
    [MemberKind::Voter, MemberKind::Learner, MemberKind::NonMember];

/// The bit for [`NodeStatus::awaits_vote`].
const AWAITS_VOTE: u8 = 1 << 7;

impl SharedStatus {
    /// Publishes the part of the status that can change in every round.
    pub(crate) fn publish(&self, status: &Status, applied_index: u64, awaits_vote: bool) {
        let leader = status.leader.map_or(NO_LEADER, NodeId::value);
        self.role.store(status.role as u8, Ordering::Relaxed);
        self.term.store(status.term.value(), Ordering::Relaxed);
        self.leader.store(leader, Ordering::Relaxed);

        self.commit_index.store(status.commit_index.value(), Ordering::Relaxed);
        self.applied_index.store(applied_index, Ordering::Relaxed);
        self.last_term.store(status.last.term.value(), Ordering::Relaxed);
        self.last_index.store(status.last.index.value(), Ordering::Relaxed);

        let flag = if awaits_vote { AWAITS_VOTE } else { 0 };
        self.member_kind.store(status.member_kind as u8 | flag, Ordering::Relaxed);
    }

    /// Publishes the disk space, which rarely changes.
    pub(crate) fn publish_space(&self, space: &Space) {
        self.disk_full.store(space.disk_full, Ordering::Relaxed);
        self.rejects_writes.store(space.rejects_writes, Ordering::Relaxed);
        self.has_replaced_files.store(space.has_replaced_files, Ordering::Relaxed);
        self.full.lock().clone_from(&space.full);
    }

    /// Publishes the outcome of a snapshot.
    pub(crate) fn on_notice(&self, notice: &Notice) {
        let error = if let Notice::NotTaken { error } = notice {
            Some(error.to_string())
        } else if matches!(notice, Notice::Taken { .. }) {
            None
        } else {
            return;
        };

        let has_failed = error.is_some();
        *self.snapshot_error.lock() = error;
        self.snapshot_failed.store(has_failed, Ordering::Release);
    }

    pub(crate) fn snapshot_error(&self) -> Option<String> {
        self.snapshot_error.lock().clone()
    }

    pub(crate) fn publish_versions(&self, cluster: Version, upgrade: Upgrade) {
        self.cluster_version.store(cluster.to_number(), Ordering::Relaxed);
        *self.upgrade.lock() = upgrade;
    }

    pub(crate) fn cluster_version(&self) -> Version {
        Version::from_number(self.cluster_version.load(Ordering::Relaxed))
    }

    pub(crate) fn upgrade(&self) -> Upgrade {
        self.upgrade.lock().clone()
    }

    pub(crate) fn publish_priorities(&self, priorities: Priorities) {
        *self.priorities.lock() = priorities;
    }

    pub(crate) fn priorities(&self) -> Priorities {
        *self.priorities.lock()
    }

    /// Returns the members whose disks are known to be full.
    pub(crate) fn full(&self) -> Vec<NodeId> {
        self.full.lock().clone()
    }

    pub(crate) fn publish_founders_missing(&self, missing: &[NodeId]) {
        *self.founders_missing.lock() = missing.to_vec();
    }

    pub(crate) fn founders_missing(&self) -> Vec<NodeId> {
        self.founders_missing.lock().clone()
    }

    pub(crate) fn publish_outage(&self, term: u64, duration: Duration) {
        *self.last_outage.lock() = Some(Outage { ended_in: term, duration });
    }

    pub(crate) fn outage_before(&self, term: u64) -> Option<Duration> {
        let last = *self.last_outage.lock();
        let outage = last.filter(|outage| outage.ended_in == term)?;
        Some(outage.duration)
    }

    /// Returns the published status. The fields may be from slightly different moments.
    pub(crate) fn read(&self) -> NodeStatus {
        let leader = self.leader.load(Ordering::Relaxed);
        let member_kind = self.member_kind.load(Ordering::Relaxed);

        NodeStatus {
            role: ROLES[usize::from(self.role.load(Ordering::Relaxed))],
            term: self.term.load(Ordering::Relaxed),
            leader: (leader != NO_LEADER).then_some(leader),
            commit_index: self.commit_index.load(Ordering::Relaxed),
            applied_index: self.applied_index.load(Ordering::Relaxed),
            last_term: self.last_term.load(Ordering::Relaxed),
            last_index: self.last_index.load(Ordering::Relaxed),
            member_kind: MEMBER_KINDS[usize::from(member_kind & !AWAITS_VOTE)],
            awaits_vote: member_kind & AWAITS_VOTE != 0,
            disk_full: self.disk_full.load(Ordering::Relaxed),
            rejects_writes: self.rejects_writes.load(Ordering::Relaxed),
            snapshot_failed: self.snapshot_failed.load(Ordering::Acquire),
            has_replaced_files: self.has_replaced_files.load(Ordering::Relaxed),
            cluster_version: self.cluster_version(),
        }
    }
}

/// The maximum number of log bytes read for display. The newest entry is included regardless of its
/// size.
const SHOWN_BYTES_MAX: u64 = 256 * 1024;

/// A detailed and consistent view of a node. Use it for display, never for safety.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeDetail {
    /// The role in the current term.
    pub role: RoleName,
    /// The current term (§5.1).
    pub term: u64,
    /// The candidate that this member voted for in the current term.
    pub voted_for: Option<NodeId>,
    /// The leader of the current term, if known.
    pub leader: Option<NodeId>,
    /// The index just before the first log entry. A snapshot covers the entries up to it.
    pub base_index: u64,
    /// The index of the last log entry.
    pub last_index: u64,
    /// The term of the last log entry.
    pub last_term: u64,
    /// The highest index that is durable on this member.
    pub durable_index: u64,
    /// The highest index known to be committed.
    pub commit_index: u64,
    /// The highest index applied to the state machine.
    pub applied_index: u64,
    /// The last index covered by the newest snapshot, or 0 without a snapshot.
    pub snapshot_index: u64,
    /// The kind of this member in the current membership.
    pub member_kind: MemberKind,
    /// The election timer. `None` on a leader, on a learner, and on a new member that has not
    /// caught up.
    pub election_timer: Option<TimerDetail>,
    /// The replication progress of each peer. The list is empty unless this member is the leader.
    pub peers: Vec<PeerDetail>,
    /// The peers that last connected with a data directory that a newer one has replaced.
    pub replaced_peers: Vec<NodeId>,
    /// True if the cluster has known this member with another data directory.
    pub has_other_directory: bool,
    /// The last entries of the log, oldest first.
    pub entries: Vec<EntryDetail>,
}

/// The state of a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimerDetail {
    /// The time since the timer was set.
    pub elapsed: Duration,
    /// The total duration of the timer.
    pub limit: Duration,
}

impl TimerDetail {
    fn of(timer: &ElectionTimer, now: Instant) -> Self {
        Self { elapsed: now.since(timer.set_at), limit: timer.due_at.since(timer.set_at) }
    }
}

/// A peer, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerDetail {
    /// The member id.
    pub id: NodeId,
    /// The highest index known to be durable on the peer.
    pub match_index: u64,
    /// The index of the next entry to send.
    pub next_index: u64,
    /// The replication state.
    pub state: ReplicationState,
    /// The time since the last message from the peer.
    pub silence: Duration,
}

impl PeerDetail {
    fn of(peer: &PeerView, now: Instant) -> Self {
        Self {
            id: member_number(peer.id),
            match_index: peer.match_index.value(),
            next_index: peer.next_index.value(),
            state: peer.state,
            silence: now.since(peer.heard_at),
        }
    }
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryDetail {
    /// The index of the entry.
    pub index: u64,
    /// The term of the entry.
    pub term: u64,
    /// True if the entry is known to be committed.
    pub is_committed: bool,
    /// The kind of the entry.
    pub kind: EntryKind,
    /// The payload. It shares memory with the log's cache, so do not keep it.
    pub body: Bytes,
}

impl EntryDetail {
    fn of(entry: Entry, commit_index: u64) -> Self {
        let index = entry.id.index.value();
        Self {
            index,
            term: entry.id.term.value(),
            is_committed: index <= commit_index,
            kind: entry.kind,
            body: entry.body,
        }
    }
}

/// A [`NodeDetail`] whose entries are not read yet, because the driver must not block on the disk.
pub(crate) struct PendingDetail {
    detail: NodeDetail,
    /// The read of the entries, or `None` if there are none to show.
    read: Option<ReadJob<Storage>>,
}

impl PendingDetail {
    /// Captures the state at `now`, and prepares the read of at most `entries_max` entries.
    pub(crate) fn capture<M: RawStateMachine>(
        replica: &Replica<Storage, M>,
        now: Instant,
        entries_max: u64,
    ) -> Self {
        let status = replica.status();
        let raft = replica.raft();
        let peers = current_peers(raft.peer_views());

        let detail = NodeDetail {
            role: status.role,
            term: status.term.value(),
            voted_for: status.voted_for.map(member_number),
            leader: status.leader.map(member_number),
            base_index: status.base.index.value(),
            last_index: status.last.index.value(),
            last_term: status.last.term.value(),
            durable_index: status.durable_index.value(),
            commit_index: status.commit_index.value(),
            applied_index: replica.applied().index.value(),
            snapshot_index: replica.last_included().index.value(),
            member_kind: status.member_kind,
            election_timer: raft.election_timer().map(|timer| TimerDetail::of(&timer, now)),
            peers: peers.iter().map(|peer| PeerDetail::of(peer, now)).collect(),
            replaced_peers: replica.replaced_peers(),
            has_other_directory: replica.has_other_directory(),
            entries: Vec::new(),
        };

        Self { detail, read: last_entries(replica.log(), entries_max) }
    }

    /// Returns the view with its entries, blocking on the disk. If the log cannot be read, the view
    /// has no entries. The replica reports that error when it reads these entries itself.
    pub(crate) fn read_entries(self) -> NodeDetail {
        let Self { mut detail, read } = self;
        let Some(read) = read else { return detail };
        let Ok(blocks) = read.run() else { return detail };

        for entry in blocks.iter().flat_map(|block| block.entries()) {
            detail.entries.push(EntryDetail::of(entry, detail.commit_index));
        }
        detail
    }
}

/// Returns the read of the last entries of the log, within [`SHOWN_BYTES_MAX`].
fn last_entries(log: &Log<Storage>, entries_max: u64) -> Option<ReadJob<Storage>> {
    let newest = log.last().index.value();
    let end = newest + 1;
    let first_in_log = log.base().index.value() + 1;
    let oldest = end.saturating_sub(entries_max).max(first_in_log);
    if newest < oldest {
        return None;
    }

    // Start at the oldest entry from which the rest of the log fits into the limit. The newest
    // entry is shown even if it exceeds the limit by itself.
    let first = (oldest..newest).find(|first| can_show(log, *first, end)).unwrap_or(newest);
    log.begin_read(Index::new(first), Index::new(end), u64::MAX).ok()
}

/// Returns whether the log has the entries `first..end`, and they fit into [`SHOWN_BYTES_MAX`].
fn can_show(log: &Log<Storage>, first: u64, end: u64) -> bool {
    let wanted = end - first;
    let (count, bytes) = log.fit(Index::new(first), wanted, u64::MAX);
    count == wanted && bytes <= SHOWN_BYTES_MAX
}

/// Returns one peer for each member. While a data directory is replaced, its member has several
/// ids. The function keeps the id that responded last.
fn current_peers(mut peers: Vec<PeerView>) -> Vec<PeerView> {
    peers.sort_by_key(|peer| (peer.id.value(), Reverse(peer.heard_at)));
    peers.dedup_by_key(|peer| peer.id.value());
    peers
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a leader's view of the peer `id`, which it last heard from at the given second.
    fn peer(id: NodeId, heard_at_secs: u64) -> PeerView {
        PeerView {
            id,
            match_index: Default::default(),
            next_index: Default::default(),
            state: ReplicationState::Probing,
            heard_at: Instant::new(Duration::from_secs(heard_at_secs)),
            advanced_at: Instant::default(),
        }
    }

    #[test]
    fn a_member_is_listed_once_while_its_data_directory_is_replaced() {
        let replaced = NodeId::new(2);
        let heard_first = peer(replaced.in_directory(1), 5);
        let heard_last = peer(replaced.in_directory(2), 9);
        let heard_between = peer(replaced.in_directory(3), 7);
        let other_member = peer(NodeId::new(3).in_directory(1), 8);

        let listed = current_peers(vec![heard_first, heard_last, heard_between, other_member]);

        assert_eq!(listed, [heard_last, other_member]);
    }

    /// The shared status stores a role as its discriminant, and reads it back from the table.
    #[test]
    fn each_role_is_at_the_position_of_its_discriminant() {
        for role in ROLES {
            assert_eq!(ROLES[role as usize], role);
        }
    }

    #[test]
    fn each_member_kind_is_at_the_position_of_its_discriminant() {
        for member_kind in MEMBER_KINDS {
            assert_eq!(MEMBER_KINDS[member_kind as usize], member_kind);
        }
    }
}
