//! What may be asked of a change of membership, and what speaks against one.

use alloc::collections::BTreeSet;
use core::fmt;

use crate::types::{Index, NodeId};

/// The maximum number of voters. More voters need more messages and tolerate no more faults in
/// practice. Quorum calculations are also quadratic.
pub const VOTERS_MAX: usize = 31;

/// The maximum number of voters and learners together. The leader replicates to each of them.
pub const MEMBERS_MAX: usize = 63;

/// A requested membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipChange {
    /// All voters after the change.
    pub voters: BTreeSet<NodeId>,
    /// All learners after the change.
    pub learners: BTreeSet<NodeId>,
    /// If set, the change is rejected unless [`crate::Raft::membership_index`] has this value.
    pub expected: Option<Index>,
}

impl MembershipChange {
    /// Validates the request, independently of the current membership.
    pub(crate) fn check(&self) -> Result<(), ChangeError> {
        let Self { voters, learners, expected: _ } = self;
        if voters.is_empty() {
            return Err(ChangeError::NoVoters);
        }
        if let Some(&member) = voters.intersection(learners).next() {
            return Err(ChangeError::Overlap { member });
        }
        if VOTERS_MAX < voters.len() {
            return Err(ChangeError::TooManyVoters { count: voters.len() });
        }
        let count = voters.len() + learners.len();
        if MEMBERS_MAX < count { Err(ChangeError::TooManyMembers { count }) } else { Ok(()) }
    }
}

/// The reason that a membership change was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeError {
    /// This member is not the leader.
    NotLeader {
        /// The leader of the current term, if known.
        leader: Option<NodeId>,
    },
    /// A leadership transfer is in progress.
    Transferring {
        /// The successor.
        to: NodeId,
    },
    /// The leader has not committed an entry of its term yet, so the outcome of an earlier change
    /// may be unknown.
    TermNotCommitted,
    /// An earlier change is still in progress.
    InProgress {
        /// The index of the earlier change.
        index: Index,
    },
    /// The current membership is not the expected one.
    Unexpected {
        /// The index that was expected.
        expected: Index,
        /// The index of the current membership.
        current: Index,
    },
    /// The request has no voters.
    NoVoters,
    /// The request lists a member as both voter and learner.
    Overlap {
        /// The member.
        member: NodeId,
    },
    /// More voters than [`VOTERS_MAX`].
    TooManyVoters {
        /// The requested number of voters.
        count: usize,
    },
    /// More members than [`MEMBERS_MAX`].
    TooManyMembers {
        /// The requested number of members.
        count: usize,
    },
    /// A new voter is not currently a learner.
    NotALearner {
        /// The new voter.
        member: NodeId,
    },
    /// A new voter has not caught up with the log.
    Lagging {
        /// The new voter.
        member: NodeId,
        /// The number of committed entries that it has not acknowledged.
        missing: u64,
    },
    /// A new voter has not responded within an election timeout.
    Silent {
        /// The new voter.
        member: NodeId,
    },
    /// No quorum of the new membership has responded within an election timeout. The change would
    /// block all commits.
    QuorumUnreachable,
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader: Some(leader) } => {
                write!(f, "this member is not the leader; ask member {leader}")
            }
            Self::NotLeader { leader: None } => {
                write!(f, "no leader is known; retry later or on another member")
            }
            Self::Transferring { to } => {
                write!(f, "leadership is being transferred to member {to}; retry later")
            }
            Self::TermNotCommitted => {
                write!(f, "the new leader has not committed an entry yet; retry later")
            }
            Self::InProgress { index } => write!(
                f,
                "the membership change at index {index} is still in progress; retry later"
            ),
            Self::Unexpected { expected, current } => write!(
                f,
                "the membership has changed (its index is {current}, expected {expected}); read \
                 it again and retry"
            ),
            Self::NoVoters => write!(f, "a membership needs at least one voter"),
            Self::Overlap { member } => {
                write!(f, "member {member} cannot be both a voter and a learner; list it only once")
            }
            Self::TooManyVoters { count } => write!(
                f,
                "too many voters ({count}, maximum {VOTERS_MAX}); add the others as learners"
            ),
            Self::TooManyMembers { count } => {
                write!(f, "too many members ({count}, maximum {MEMBERS_MAX})")
            }
            Self::NotALearner { member } => write!(
                f,
                "member {member} cannot vote before it has the log; add it as a learner first"
            ),
            Self::Lagging { member, missing } => write!(
                f,
                "learner {member} has not caught up (at least {missing} entries behind); retry \
                 later"
            ),
            Self::Silent { member } => write!(
                f,
                "learner {member} has not responded recently; check that it is running and \
                 connected"
            ),
            Self::QuorumUnreachable => write!(
                f,
                "too few voters of the new membership are reachable to form a quorum; start and \
                 connect them, or remove the unreachable ones"
            ),
        }
    }
}

impl core::error::Error for ChangeError {}
