//! Messages between replicas: those of the Raft core with their payloads, and the replica's own.

use std::time::Duration;

use bytes::Bytes;
use quorate_log::Block;
use quorate_raft::{EntryId, Index, Message, NodeId, Term};

use crate::history::HistoryId;

/// A message with its sender, its receiver and the sender's term.
#[derive(Clone, Debug)]
pub struct PeerMessage {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's term.
    pub term: Term,
    /// The sender's history.
    pub history: HistoryId,
    /// The content.
    pub body: Body,
}

/// One of the two connections that each member keeps to each other member.
///
/// On a slow link, a large message delays all later messages on its connection by seconds. Small
/// messages therefore have their own connection. Heartbeats, votes and acknowledgements then arrive
/// in time, even with many entries in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionClass {
    /// Carries small messages.
    Control,
    /// Carries entries, proposals and parts of snapshots.
    Data,
}

impl PeerMessage {
    /// Returns the connection that carries this message.
    #[must_use]
    pub const fn connection_class(&self) -> ConnectionClass {
        match &self.body {
            // Even an empty append uses the data connection, so that it cannot overtake earlier
            // appends.
            Body::Append(_) | Body::Proposals(_) | Body::SnapshotChunk(_) => ConnectionClass::Data,
            Body::Raft(_)
            | Body::ProposalsRejected { .. }
            | Body::Received { .. }
            | Body::Lag { .. }
            | Body::Priority(_)
            | Body::SnapshotRequest { .. }
            | Body::Digest { .. } => ConnectionClass::Control,
        }
    }
}

/// The kinds of messages.
#[derive(Clone, Debug)]
pub enum Body {
    /// A message of the core that needs no payload: never [`Message::Append`].
    Raft(Message),
    /// Entries from the leader.
    Append(Append),
    /// Proposals forwarded to the leader of the message's term.
    Proposals(Proposals),
    /// The sender does not currently accept proposals. The receiver keeps the proposals that it has
    /// already forwarded, and resends them later.
    ProposalsRejected {
        /// The cause, which determines how the receiver retries.
        reason: RejectReason,
    },
    /// A follower with a slow disk has received entries, but not synced them.
    Received {
        /// The last such entry. The follower's log matches the leader's up to it.
        index: Index,
    },
    /// The time for which work waits at the sender. The message's term is ignored.
    Lag {
        /// The waiting time. It is `u64::MAX` nanoseconds if waiting cannot help.
        lag: Duration,
        /// True if the sender asks for the receiver's lag.
        wants_reply: bool,
    },
    /// The sender's leader priority, between a leader and a follower.
    Priority(PriorityReport),
    /// A request for a part of a snapshot. The message's term is ignored.
    SnapshotRequest {
        /// The last entry of the partly received snapshot, or zero to request any snapshot.
        last_included: EntryId,
        /// The number of one of the snapshot's deltas, from 1, or 0 for the snapshot file.
        delta: u32,
        /// The offset of the requested part.
        offset: u64,
        /// True if a damaged value file is useful too, because the requester repairs its own file
        /// and verifies each value.
        accepts_damage: bool,
    },
    /// A part of the requested snapshot. If that snapshot no longer exists, this is the first part
    /// of the newest one. The message's term is ignored.
    SnapshotChunk(SnapshotChunk),
    /// The sender's digest for a consistency check, which the leader appends to the log. The digest
    /// is sent on the connection that the leader opened, like a response to an append. The
    /// message's term is ignored.
    Digest {
        /// The index of the check request.
        index: Index,
        /// The digest of the state just before that entry. The value 0 is not a digest. A member
        /// sends it after its start, to ask for a check after `index`.
        digest: u64,
    },
}

/// A member's leader priority, and its knowledge of a suspension.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PriorityReport {
    /// The sender's priority.
    pub priority: u32,
    /// The time for which the sender has been able to lead. It is zero in a leader's report.
    pub healthy_for: Duration,
    /// The member numbers of the peers that answer the sender's probes.
    pub reached: Vec<u64>,
    /// The newest suspension that the sender knows.
    pub suspension: Suspension,
}

/// A period in which no leader transfers its leadership because of priorities. A later suspension
/// replaces an earlier one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Suspension {
    /// The term of the leader that has ordered the suspension.
    pub term: Term,
    /// A number that rises with each suspension of that term.
    pub number: u64,
    /// The remaining time.
    pub remaining: Duration,
}

/// A part of a snapshot file, exactly as stored on the sender's disk. The sender verifies the part,
/// and the receiver verifies the complete file.
#[derive(Clone, Debug)]
pub struct SnapshotChunk {
    /// The last entry included in the snapshot.
    pub last_included: EntryId,
    /// The number of one of the snapshot's deltas, from 1, or 0 for the snapshot file.
    pub delta: u32,
    /// The size of the complete file, or 0 in [`Self::DAMAGED`] and [`Self::PREPARING`].
    pub file_bytes: u64,
    /// The offset of this part in the file.
    pub offset: u64,
    /// The part.
    pub bytes: Bytes,
}

impl SnapshotChunk {
    /// The response of a sender whose copy of the requested snapshot is damaged.
    pub const DAMAGED: Self = Self {
        last_included: EntryId::ZERO,
        delta: 0,
        file_bytes: 0,
        offset: 0,
        bytes: Bytes::new(),
    };

    /// The response of a sender that is still writing a snapshot of its state on disk. It sends the
    /// first part once that is complete.
    pub const PREPARING: Self = Self {
        last_included: EntryId::ZERO,
        delta: 0,
        file_bytes: 0,
        offset: 1,
        bytes: Bytes::new(),
    };

    /// Returns whether this is the response [`Self::DAMAGED`].
    pub(crate) fn is_damaged(&self) -> bool {
        self.file_bytes == 0 && !self.is_preparing()
    }

    /// Returns whether this is the response [`Self::PREPARING`].
    #[must_use]
    pub fn is_preparing(&self) -> bool {
        self.file_bytes == 0 && self.offset == Self::PREPARING.offset
    }
}

/// AppendEntries with its payload.
#[derive(Clone, Debug)]
pub struct Append {
    /// The entry right before the first block.
    pub previous: EntryId,
    /// The entries, in order and without gaps.
    pub blocks: Vec<Block>,
    /// The leader's commit index.
    pub commit_index: Index,
}

/// A batch of proposals that a follower forwards. The leader accepts the batches of one incarnation
/// (one run of the follower's process) in order, and each only once per term. The leader uses
/// `previous` to detect lost and duplicate batches.
#[derive(Clone, Debug)]
pub struct Proposals {
    /// The sender's incarnation, which each entry also contains.
    pub incarnation: u64,
    /// The sequence number of the last proposal sent before this batch in this term, or 0.
    pub previous: u64,
    /// The sequence number of the last proposal in this batch.
    pub last: u64,
    /// The number of proposals.
    pub count: u32,
    /// The proposals, encoded as the entries of a [`Block`].
    pub entries: Bytes,
}

/// The cause of a [`Body::ProposalsRejected`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectReason {
    /// The leader is missing an earlier batch. All proposals after `through` must be resent.
    Gap {
        /// The last sequence number that the leader accepted, or 0.
        through: u64,
    },
    /// The sender's disk is full, or the sender is the leader and no quorum has disk space. The
    /// sender also reports this periodically to all peers.
    DiskFull {
        /// True if the sender's own disk is full.
        is_full: bool,
    },
    /// The leader has reached its limit on entries that are not yet committed and durable.
    Overloaded,
}
