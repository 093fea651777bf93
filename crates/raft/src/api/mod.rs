//! The public types. This file defines the inputs and outputs of the core.

pub(crate) mod config;
pub(crate) mod event;
pub(crate) mod message;
pub(crate) mod status;
pub(crate) mod types;

use alloc::vec::Vec;
use core::fmt;

use crate::{EntryId, Envelope, Event, Index, Membership, NodeId, ReadTicket, Run, Term};

/// The persistent state of Figure 2, except for the log. It is written atomically as one record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HardState {
    /// The latest term seen (currentTerm).
    pub term: Term,
    /// The candidate that received this member's vote in that term (votedFor).
    pub voted_for: Option<NodeId>,
}

/// An input to [`crate::Raft::step`].
#[derive(Clone, Debug)]
pub enum Input {
    /// [`crate::Raft::deadline`] has passed. An early timeout is harmless.
    Timeout,
    /// A message arrived.
    Receive(Envelope),
    /// The write with this receipt, and every write before it, is durable.
    Persisted(Receipt),
    /// The connection to a peer broke, so the peer may have crashed. A follower of that peer starts
    /// a pre-vote early, and a leader probes the peer again.
    Disconnected(NodeId),
    /// A connection to a peer was established. A leader sends a heartbeat immediately, and a member
    /// without a leader may retry its pre-vote.
    Connected(NodeId),
}

/// Work for the caller. `messages` may be sent without waiting for `write`. Messages that depend on
/// the write appear in a later `Ready`, after [`Input::Persisted`].
#[derive(Clone, Debug, Default)]
pub struct Ready {
    /// The next write to persist. Writes must be persisted in order. If more writes are waiting,
    /// [`crate::Raft::has_ready`] stays true.
    pub write: Option<Write>,
    /// Messages to send. The network may lose, duplicate or reorder them.
    pub messages: Vec<Envelope>,
    /// Batches of reads that may be served once their index is applied.
    pub reads: Vec<ReadReady>,
    /// A request to fetch a snapshot and pass it to [`crate::Raft::install`]. The request is
    /// repeated while the snapshot is needed.
    pub wanted: Option<WantedSnapshot>,
    /// Events for logs and metrics.
    pub events: Vec<Event>,
}

/// A request for a snapshot, because the leader has compacted entries that this member lacks (§7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct WantedSnapshot {
    /// The leader, which has a suitable snapshot.
    pub from: NodeId,
    /// The entry that the snapshot must include.
    pub last: EntryId,
}

/// A write to persist. If the write is not atomic, persist the hard state first, then the reset,
/// then the entries. After a crash, no entry can then have a higher term than the hard state.
#[derive(Clone, Debug, Hash)]
pub struct Write {
    /// The receipt to pass in [`Input::Persisted`].
    pub receipt: Receipt,
    /// The new term and vote, when they changed.
    pub hard_state: Option<HardState>,
    /// If set, the log is discarded and restarts after this entry, the last one of a durable
    /// snapshot.
    pub reset: Option<EntryId>,
    /// The entries to append, when there are any.
    pub entries: Option<Entries>,
}

/// Entries to append, after deleting any existing entries from `first` on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entries {
    /// The index of the first entry.
    pub first: Index,
    /// The terms of the entries.
    pub runs: Vec<Run>,
    /// The source of the payloads of all these entries.
    pub source: Source,
}

/// The source of entries, which determines where the caller finds their payloads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Source {
    /// From [`crate::Raft::propose`]: the caller has the payloads.
    Proposal,
    /// The empty entry with which a leader starts its term (§8). It has no payload, and the state
    /// machine ignores it.
    TermStart,
    /// One membership entry created by the core, for example by [`crate::Raft::change_membership`].
    /// The caller encodes its payload.
    Membership(Membership),
    /// Entries received from the leader, whose messages carry the payloads. If several messages
    /// contain the same index, use the payload from the newest message.
    Received,
}

/// The id of a write, created by [`crate::Raft::ready`] and passed back in [`Input::Persisted`].
/// Receipts are ordered like their writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Receipt(pub(crate) u64);

/// Reads that were confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReadReady {
    /// The highest confirmed ticket. All lower tickets are confirmed too.
    pub ticket: ReadTicket,
    /// The read index, which covers all writes acknowledged before the reads arrived. The reads may
    /// be served at any time after it is applied.
    pub index: Index,
}

/// The reason that a proposal was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// This member is not the leader.
    NotLeader {
        /// The leader of the current term, if known.
        leader: Option<NodeId>,
    },
    /// A leadership transfer is in progress. Retry when it has ended.
    Transferring {
        /// The successor.
        to: NodeId,
    },
}

/// The reason that a leadership transfer was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferError {
    /// This member is not the leader.
    NotLeader {
        /// The leader of the current term, if known.
        leader: Option<NodeId>,
    },
    /// The requested successor is not a voter of this cluster.
    NotAVoter,
    /// The requested successor cannot serve clients. Only the core's caller can detect this.
    Impaired,
    /// No other voter has responded recently.
    NoSuccessor,
    /// A transfer to another member is already in progress.
    InProgress {
        /// The successor in that transfer.
        to: NodeId,
    },
}

/// The log position of an accepted proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proposed {
    /// The first entry of the proposal.
    pub first: EntryId,
}

impl fmt::Display for ProposeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader: Some(leader) } => {
                write!(f, "this member is not the leader; send the proposal to member {leader}")
            }
            Self::NotLeader { leader: None } => {
                write!(f, "no leader is known; retry later or on another member")
            }
            Self::Transferring { to } => {
                write!(f, "leadership is being transferred to member {to}; retry later")
            }
        }
    }
}

impl core::error::Error for ProposeError {}

impl fmt::Display for TransferError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader: Some(leader) } => {
                write!(f, "this member is not the leader; ask member {leader}")
            }
            Self::NotLeader { leader: None } => {
                write!(f, "no leader is known; retry later or on another member")
            }
            Self::NotAVoter => write!(f, "the transfer target is not a voting member"),
            Self::Impaired => {
                write!(
                    f,
                    "the transfer target cannot serve clients; check its status, or choose another"
                )
            }
            Self::NoSuccessor => write!(f, "no other voting member has responded recently"),
            Self::InProgress { to } => {
                write!(f, "leadership is already being transferred to member {to}; retry later")
            }
        }
    }
}

impl core::error::Error for TransferError {}

/// The payload sizes of the log, which the core needs to limit appends.
pub trait Sizes {
    /// Returns the number and total size of the entries from `first` on that fit into `bytes_max`.
    ///
    /// The result has at most `count_max` entries, all of which exist. It has at least one entry,
    /// so that an oversized entry can still be sent.
    fn fit(&self, first: Index, count_max: u64, bytes_max: u64) -> (u64, u64);
}
