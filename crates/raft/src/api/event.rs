//! Events for logs, metrics and transcripts. The core itself does not log.
//!
//! Each event reports a decision and its reason. The hot path (appends, acknowledgements,
//! heartbeats, commits) emits no events; the status reports its progress.

use crate::{EntryId, Index, NodeId, Term};

/// A decision or state change in the core.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// This member became leader.
    BecameLeader {
        /// The term it leads.
        term: Term,
    },
    /// This member became a follower, with or without a known leader.
    BecameFollower {
        /// The term.
        term: Term,
        /// The leader, once known.
        leader: Option<NodeId>,
    },
    /// This member started a pre-vote.
    BecamePreCandidate {
        /// The current term, which a pre-vote does not change.
        term: Term,
        /// The reason.
        cause: CampaignCause,
    },
    /// This member started an election.
    BecameCandidate {
        /// The term of the election.
        term: Term,
    },
    /// This member adopted a higher term from a message.
    TermRaised {
        /// The sender.
        from: NodeId,
        /// The new term.
        term: Term,
    },
    /// This member stepped down as leader.
    SteppedDown {
        /// The term it led.
        term: Term,
        /// The reason.
        cause: StepDownCause,
    },
    /// A leadership transfer started. Proposals are rejected until it ends.
    TransferBegan {
        /// The successor.
        to: NodeId,
    },
    /// A leadership transfer was aborted. This member remains leader.
    TransferFailed {
        /// The intended successor.
        to: NodeId,
    },
    /// A vote was granted. The reply is sent once the vote is durable.
    VoteGranted {
        /// The candidate.
        candidate: NodeId,
        /// The term of the election.
        term: Term,
    },
    /// A vote was refused.
    VoteRefused {
        /// The candidate.
        candidate: NodeId,
        /// The reason.
        reason: Refusal,
    },
    /// A pre-vote was granted. It does not bind the voter.
    PreVoteGranted {
        /// The candidate.
        candidate: NodeId,
    },
    /// A pre-vote was refused.
    PreVoteRefused {
        /// The candidate.
        candidate: NodeId,
        /// The reason.
        reason: Refusal,
    },
    /// Uncommitted entries were deleted because they conflict with the leader's log.
    Truncated {
        /// The first entry removed.
        first: Index,
        /// The last entry removed.
        last: EntryId,
    },
    /// A different membership is in effect, because a membership entry was appended or truncated.
    /// It may be uncommitted. [`crate::Raft::membership`] returns it.
    MembershipChanged {
        /// The index of the membership now in effect.
        index: Index,
    },
    /// A membership is known to be committed: it will not be undone.
    MembershipCommitted {
        /// Its entry.
        index: Index,
    },
    /// A committed membership removed this member. The caller decides whether to shut down. A
    /// member that is catching up also emits this event for an old removal, even if a later entry
    /// adds it again.
    Removed {
        /// The entry of that membership.
        index: Index,
    },
    /// An append was rejected because this log lacks the entry before the new ones.
    AppendRejected {
        /// The missing entry.
        previous: EntryId,
        /// The last entry at which the logs may match.
        hint: EntryId,
    },
    /// A heartbeat was not answered, because the log lacks an entry that this member has
    /// acknowledged. The disk may have lost durable writes, or may be an old copy.
    AcknowledgedEntryMissing {
        /// The entry. Its term is zero if the leader has compacted it.
        entry: EntryId,
        /// True if, for two heartbeat intervals, every heartbeat has named an entry that the log
        /// lacks. The caller must then stop this member without sending further messages, and never
        /// start it under the same id again.
        is_proven: bool,
    },
    /// This member needs a snapshot, because the leader has compacted entries that it lacks.
    SnapshotWanted {
        /// The leader.
        from: NodeId,
        /// The entry that the snapshot must include.
        last: EntryId,
    },
    /// A snapshot replaced the log.
    SnapshotInstalled {
        /// The last entry included in the snapshot.
        last_included: EntryId,
        /// The last entry of the discarded log.
        last: EntryId,
    },
    /// The leader started probing for the last index at which a peer's log matches its own.
    PeerProbed {
        /// The peer.
        peer: NodeId,
        /// The next entry to try.
        next_index: Index,
        /// The reason.
        cause: ProbeCause,
    },
    /// The leader found a peer's match index and started pipelining appends.
    PeerReplicates {
        /// The peer.
        peer: NodeId,
        /// The highest index known to match.
        match_index: Index,
    },
    /// A message was ignored.
    MessageIgnored {
        /// The sender.
        from: NodeId,
        /// The reason.
        reason: IgnoreReason,
    },
    /// A message that violates the protocol was dropped.
    PeerMisbehaved {
        /// The sender.
        peer: NodeId,
        /// The violation.
        what: Misbehaviour,
    },
}

/// The reason that a member started a pre-vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CampaignCause {
    /// No leader is known in the current term.
    NoLeader,
    /// The leader was silent for an election timeout.
    LeaderSilent {
        /// The leader.
        leader: NodeId,
    },
    /// The connection to the leader broke.
    LeaderDisconnected {
        /// The leader.
        leader: NodeId,
    },
}

/// The reason that a leader stepped down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum StepDownCause {
    /// A peer has a higher term.
    HigherTerm {
        /// The peer.
        from: NodeId,
    },
    /// No quorum responded within the minimum election timeout (thesis 6.2).
    QuorumLost,
    /// A committed membership removed the leader's vote, and no leadership transfer succeeded.
    NotAVoter,
}

/// The reason that a vote or pre-vote was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// This member heard from the leader recently (thesis 4.2.3).
    LeaderAlive {
        /// The leader.
        leader: NodeId,
    },
    /// A lease promise forbids voting for another member.
    Promised {
        /// The leader that received the promise. It is unknown after a restart.
        leader: Option<NodeId>,
    },
    /// This member voted for another candidate in this term. It also refuses pre-votes until its
    /// vote is durable.
    VotedFor {
        /// The candidate that received the vote.
        candidate: NodeId,
    },
    /// The candidate's log is behind (§5.4.1).
    LogBehind {
        /// The candidate's last entry.
        theirs: EntryId,
        /// This member's last entry.
        ours: EntryId,
    },
    /// The candidate is founding a cluster but is not in this member's list of founders.
    NotAFounder,
    /// The candidate's term is lower than this member's.
    TermBehind {
        /// This member's term.
        ours: Term,
    },
}

/// The reason that a leader probes a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ProbeCause {
    /// The peer rejected an append because it lacks the entry that precedes the new entries.
    Rejected {
        /// That entry's index.
        rejected: Index,
    },
    /// Appends are in flight, but the peer has stopped acknowledging them. They may be lost.
    NoProgress,
    /// The connection to the peer broke or was established.
    Connection,
}

/// The reason that a message was ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum IgnoreReason {
    /// The message is from an earlier term.
    LowerTerm {
        /// That term.
        term: Term,
    },
    /// The message replies to a request that is no longer pending.
    Stale,
    /// The sender is not a known member.
    NotAMember,
    /// The message does not apply to this member's role.
    Role,
    /// The message's term is implausibly high, and no quorum has confirmed it.
    TermTooHigh {
        /// That term.
        term: Term,
    },
}

/// A protocol violation by a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Misbehaviour {
    /// The message is not for this member, or claims to come from it.
    Misrouted,
    /// A term or an index exceeds [`crate::NUMBER_MAX`].
    NumberTooLarge,
    /// A message in term zero that is not a pre-vote or its reply. Term zero has no leader or
    /// candidate.
    TermZero,
    /// A run without entries.
    RunEmpty,
    /// The terms of the entries decrease.
    TermsDecrease,
    /// An entry or a log position of a term above the sender's.
    TermAboveSender,
    /// A position with an index but no term, or a term but no index.
    PositionImpossible,
    /// A membership is invalid, out of order, or outside the appended entries.
    MembershipInvalid,
    /// An `AppendRejected` whose hint claims that the logs may match at or after the rejected
    /// entry.
    HintImpossible,
    /// A heartbeat's commit index is past the end of this member's log.
    CommitPastLogEnd,
    /// A reply to a read round that never started.
    RoundUnknown,
    /// An answer to a heartbeat that was never sent.
    HeartbeatUnknown,
    /// A vote or pre-vote grant that the sender cannot have made.
    GrantImpossible,
    /// The leader's log conflicts with a committed entry, or with an entry that the same leader
    /// sent earlier.
    CommittedContradicted {
        /// The index of the entry.
        index: Index,
    },
    /// A second leader in the current term.
    SecondLeader {
        /// The known leader.
        leader: NodeId,
    },
}

impl Misbehaviour {
    /// Returns whether the message must be forged or come from a diverged history of the cluster.
    /// Checkers treat such a message as a safety violation.
    #[must_use]
    pub const fn is_proof_of_lost_safety(self) -> bool {
        matches!(self, Self::CommittedContradicted { .. } | Self::SecondLeader { .. })
    }
}
