//! What a node shows of itself to somebody who asks its owner: more than [`crate::NodeStatus`], and
//! all of one moment. For people and displays; nothing of it is fit to decide by.

use std::time::Duration;

use bytes::Bytes;
use quorate_log::{EntryKind, Log, RealDisk};
use quorate_raft::{FlowName, Index, Instant, NodeId, RoleName, Standing};
use quorate_replica::Replica;

use crate::machine::Machine;
use crate::transport::member_number;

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
    /// The highest index that is durable on this member.
    pub durable_index: u64,
    /// The highest index known to be committed.
    pub commit_index: u64,
    /// The highest index applied to the state machine.
    pub applied_index: u64,
    /// The last index covered by the newest snapshot, or 0 without a snapshot.
    pub snapshot_index: u64,
    /// The kind of this member in the current membership.
    pub member_kind: Standing,
    /// The election timer. `None` on a leader, on a learner, and on a new member that has not
    /// caught up.
    pub election_timer: Option<TimerDetail>,
    /// The replication progress of each peer. The list is empty unless this member is the leader.
    pub peers: Vec<PeerDetail>,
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
    pub state: FlowName,
    /// The time since the last message from the peer.
    pub silence: Duration,
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryDetail {
    /// Its index.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// True if the entry is known to be committed.
    pub is_committed: bool,
    /// The kind of the entry.
    pub kind: EntryKind,
    /// The payload. It shares memory with the log's cache, so do not keep it.
    pub body: Bytes,
}

impl NodeDetail {
    /// Captures the state at `now`, with at most `entries_max` entries.
    pub(crate) fn of<M: Machine>(
        replica: &Replica<RealDisk, M>,
        now: Instant,
        entries_max: u64,
    ) -> Self {
        let status = replica.status();
        let raft = replica.raft();
        let timer = raft.election_timer().map(|timer| TimerDetail {
            elapsed: now.since(timer.set_at),
            limit: timer.due_at.since(timer.set_at),
        });
        let peers = raft.peer_views().into_iter().map(|peer| PeerDetail {
            id: member_number(peer.id),
            match_index: peer.matched.value(),
            next_index: peer.next.value(),
            state: peer.flow,
            silence: now.since(peer.heard_at),
        });
        Self {
            role: status.role,
            term: status.term.value(),
            voted_for: status.vote.map(member_number),
            leader: status.leader.map(member_number),
            base_index: status.base.index.value(),
            last_index: status.last.index.value(),
            durable_index: status.durable.value(),
            commit_index: status.commit.value(),
            applied_index: replica.applied().index.value(),
            snapshot_index: replica.snapshot_point().index.value(),
            member_kind: status.standing,
            election_timer: timer,
            peers: peers.collect(),
            entries: last_entries(replica.log(), status.commit, entries_max),
        }
    }
}

/// Returns the last entries of the log, within [`SHOWN_BYTES_MAX`]. If the log cannot be read, the
/// result is empty; replication or apply reports the error.
fn last_entries(log: &Log<RealDisk>, commit_index: Index, entries_max: u64) -> Vec<EntryDetail> {
    let (base, end) = (log.base().index, log.last().index.next());
    let oldest = end.value().saturating_sub(entries_max).max(base.value() + 1);
    let fits = |&first: &u64| {
        let (count, bytes) = log.fit(Index::new(first), end.value() - first, u64::MAX);
        count == end.value() - first && bytes <= SHOWN_BYTES_MAX
    };
    let Some(newest) = end.value().checked_sub(1).filter(|newest| oldest <= *newest) else {
        return Vec::new();
    };
    let first = (oldest..newest).find(fits).unwrap_or(newest);
    let blocks = log.read(Index::new(first), end, u64::MAX).unwrap_or_default();
    let entries = blocks.iter().flat_map(|block| block.entries());
    let detail = |entry: quorate_log::Entry| EntryDetail {
        index: entry.id.index.value(),
        term: entry.id.term.value(),
        is_committed: entry.id.index <= commit_index,
        kind: entry.kind,
        body: entry.body,
    };
    entries.map(detail).collect()
}
