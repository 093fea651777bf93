//! The messages between members.
//!
//! Messages carry no payloads. An [`Append`] only describes its entries, and the caller attaches
//! their bytes when it sends the message.

use alloc::vec::Vec;
use core::time::Duration;

use crate::{EntryId, Index, Instant, Membership, NodeId, Term};

/// A message with its sender, its receiver and the sender's term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Envelope {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's current term. A [`Message::PreVote`] refers to the term after this one.
    pub term: Term,
    /// The message.
    pub message: Message,
}

/// The messages of the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// AppendEntries (§5.3): entries for a follower's log.
    Append(Append),
    /// The sender's log matches the leader's up to `match_index`, and those entries are durable.
    AppendAccepted {
        /// The last index that the leader's appends have shown to match. The sender's log may be
        /// longer.
        match_index: Index,
    },
    /// The sender's log does not contain the entry before the new ones.
    AppendRejected {
        /// The index of the rejected [`Append::previous`], which identifies the append.
        rejected: Index,
        /// The last entry at which the logs may match (fast backtracking, end of §5.3). Neither its
        /// index nor its term exceeds that of the rejected entry.
        hint: EntryId,
    },
    /// The receiver needs compacted entries and must fetch a snapshot that includes `last` (§7).
    /// The receiver sends no reply until it has `last`, and then replies with `AppendAccepted`.
    InstallSnapshot {
        /// The last entry that the leader has compacted.
        last: EntryId,
    },
    /// A heartbeat from the leader. Unlike the reply to an `Append`, its reply does not wait for
    /// entries to be written.
    Heartbeat {
        /// The leader's commit index, capped at the follower's match index.
        commit_index: Index,
        /// The entry at the follower's match index. Its term is zero if the leader has compacted
        /// it. A follower that lacks this entry has lost durable data.
        acknowledged: EntryId,
        /// The number of the newest read round (thesis 6.4).
        round: u64,
        /// The send time on the leader's clock. The follower only echoes it.
        sent_at: Instant,
    },
    /// Informs an idle follower of a new commit index. The follower does not reply, and does not
    /// reset its election timer.
    Commit {
        /// The last committed entry that the follower has acknowledged.
        last: EntryId,
    },
    /// Confirms that the sender followed the leader when it received the heartbeat.
    HeartbeatReply {
        /// The `round` of the heartbeat.
        round: u64,
        /// The `sent_at` of the heartbeat.
        sent_at: Instant,
        /// The length of the sender's lease promise, measured from receipt on its own clock. Zero
        /// if the sender has leases disabled.
        support: Duration,
    },
    /// Asks whether the receiver would vote for the sender in the next term (thesis 9.6).
    PreVote {
        /// The candidate's last durable entry.
        last: EntryId,
    },
    /// Answers a [`Message::PreVote`].
    PreVoteReply {
        /// The term in which the candidate intends to campaign.
        next_term: Term,
        /// The result of the pre-vote.
        granted: VoteResult,
    },
    /// RequestVote (§5.2).
    Vote {
        /// The candidate's last durable entry.
        last: EntryId,
        /// True if the election is part of a leadership transfer (thesis 3.10). An active leader is
        /// then not a reason to refuse the vote.
        by_transfer: bool,
    },
    /// Answers a [`Message::Vote`]. A granted vote is durable before the reply is sent.
    VoteReply {
        /// The result of the vote.
        granted: VoteResult,
    },
    /// A follower asks for a read index (thesis 6.4).
    ReadIndex {
        /// The id of the request, unique across restarts of the follower.
        ticket: ReadTicket,
    },
    /// Every read up to `ticket` may be served once `index` is applied.
    ReadIndexReply {
        /// The id of the request.
        ticket: ReadTicket,
        /// The leader's commit index at a time after the request arrived, confirmed by a quorum.
        index: Index,
    },
    /// Makes an up-to-date follower campaign immediately, to transfer leadership (thesis 3.10).
    TimeoutNow,
    /// Informs a stale leader or candidate of the sender's higher term (§5.1).
    HigherTerm,
}

impl Message {
    /// Returns whether only a leader sends this kind of message.
    pub(crate) const fn is_from_leader(&self) -> bool {
        matches!(
            self,
            Self::Append(_)
                | Self::InstallSnapshot { .. }
                | Self::Heartbeat { .. }
                | Self::Commit { .. }
                | Self::TimeoutNow
        )
    }
}

/// The answer to a request for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum VoteResult {
    /// The voter supports the candidate.
    Granted,
    /// The voter does not support the candidate.
    Refused,
}

/// AppendEntries without payloads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Append {
    /// The entry before the new ones (prevLogIndex and prevLogTerm in Figure 2).
    pub previous: EntryId,
    /// The new entries, as runs of one term each. A probe may have no entries.
    pub runs: Vec<Run>,
    /// The membership entries among them, by index.
    pub memberships: Vec<(Index, Membership)>,
    /// The leader's commit index (leaderCommit in Figure 2).
    pub commit_index: Index,
}

impl Append {
    /// Returns the index of the last entry in this append, or that of `previous` if the append is
    /// empty.
    #[must_use]
    pub fn last(&self) -> Index {
        self.runs.iter().fold(self.previous.index, |last, run| last.plus(run.count))
    }

    /// Returns the term of the new entry at `index`, if there is one.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        let mut last = self.previous.index;
        for run in self.runs.iter().filter(|_| self.previous.index < index) {
            last = last.plus(run.count);
            if index <= last {
                return Some(run.term);
            }
        }

        None
    }
}

/// Consecutive entries with the same term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Run {
    /// Their term.
    pub term: Term,
    /// The number of entries, at least 1 in a valid message.
    pub count: u64,
}

/// The id of a batch of reads on one member. Tickets increase from a random start, so that a late
/// reply from before a restart cannot confirm a new read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadTicket(pub u64);
