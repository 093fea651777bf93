//! The bounds: the start, the actions and the limits of each search.

use quorate_raft::{Envelope, Membership, Message, NodeId, Term};

use crate::history::{self, Cause, Fact};
use crate::member::Action;

/// The number of members. Their numbers are their slots plus one.
pub(crate) const MEMBERS: usize = 3;

/// The limits of one search. Crashes, timeouts, and lost, late or repeated messages have no limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bound {
    pub(crate) name: &'static str,
    pub(crate) summary: &'static str,
    /// The initial membership, or `None` if the members found the cluster.
    pub(crate) initial: Option<Roles>,
    /// The fixed steps before the search.
    pub(crate) prologue: &'static [Scene],
    pub(crate) term_max: u64,
    /// The limit on proposed entries. Each leader also appends the empty entry of its term.
    pub(crate) proposals_max: usize,
    /// The limit on the writes that wait for one disk.
    pub(crate) writes_max: usize,
    /// The limit on the messages that wait for a term to become durable.
    pub(crate) held_max: usize,
    pub(crate) reads_max: usize,
    /// The limit on read rounds in a term. Each repeated request for a read index starts one.
    pub(crate) rounds_max: u64,
    /// The memberships that a leader may be requested to change to.
    pub(crate) targets: &'static [Roles],
    /// The limit on accepted requests for a membership change.
    pub(crate) changes_max: usize,
    pub(crate) features: &'static [Feature],
    /// The situations that the search must reach.
    pub(crate) situations: &'static [Situation],
}

/// The numbers of the voters and of the learners.
pub(crate) type Roles = (&'static [u64], &'static [u64]);

/// A slot, its action, and a filter for the messages that follow. All writes complete immediately.
/// The messages that fail the filter stay in the network for the search.
pub(crate) type Scene = (usize, Action, fn(&Envelope) -> bool);

/// The prologue in which n1 wins term 1, and all members store and commit its log.
pub(crate) const LEADER: &[Scene] = &[(0, Action::Timeout, |_| true)];

/// The prologue that leaves the leaders n1 with `1@1 2@1 3@1` and n2 with `1@1 2@2`. n3 has `1@1`.
const TWO_LEADERS: &[Scene] = &[
    (0, Action::Timeout, |_| true),
    (0, Action::Propose, |_| false),
    (0, Action::Propose, |_| false),
    (2, Action::Crash(0), |_| false),
    (1, Action::Expire, |it| it.to.value() != 1 && !matches!(it.message, Message::Append(_))),
];

/// The prologue in which n1 aborts a transfer to n2, whose `TimeoutNow` is still in the network.
const ABORTED_TRANSFER: &[Scene] = &[
    (0, Action::Timeout, |_| true),
    (0, Action::Transfer(NodeId::new(2)), |_| false),
    (0, Action::Pause, |_| false),
    (0, Action::Reconnect(NodeId::new(3)), |it| it.message != Message::TimeoutNow),
    (0, Action::Timeout, |it| it.message != Message::TimeoutNow),
];

/// An optional part of a bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    /// Connections break and are established again.
    Reconnects,
    /// A clock may jump without an immediate timeout.
    Pauses,
    /// A leader may be requested to transfer its leadership.
    Transfers,
    /// Leases are enabled. They compare durations across members, so no clock jumps by itself.
    Lease,
    /// All clocks may jump together, once.
    CommonJump,
    /// One member may lose its disk. Within `changes_max`, a leader replaces it.
    LostDisk,
}

/// An event that shows that a bound is large enough to test a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Situation {
    SecondVoteRefused,
    OutdatedLogRefused,
    LeaderDeposed,
    QuorumLost,
    WriteLostInCrash,
    LeaderBacktracks,
    Truncation,
    CommitInSecondTerm,
    CommitOfEarlierTerm,
    StalledPeerProbed,
    TransferredVote,
    FollowerRead,
    ReadInSecondTerm,
    ReadUnderLease,
    VoteRefusedForPromise,
    ChangeCommitted,
    ChangeEndedByNextLeader,
    ChangeRolledBack,
    LeaderRemoved,
    FoundingRepeated,
    NewDiskIsVoter,
}

const BASE: Bound = Bound {
    name: "",
    summary: "",
    initial: Some((&[1, 2, 3], &[])),
    prologue: &[],
    term_max: 2,
    proposals_max: 0,
    writes_max: 2,
    held_max: 2,
    reads_max: 0,
    rounds_max: 2,
    targets: &[],
    changes_max: 0,
    features: &[],
    situations: &[],
};

/// All bounds, with the fastest first.
pub(crate) const BOUNDS: &[Bound] = {
    use Feature::{CommonJump, Lease, LostDisk, Pauses, Reconnects, Transfers};
    use Situation::*;
    &[
        Bound {
            name: "elections",
            summary: "two terms, no proposals",
            situations: &[
                SecondVoteRefused,
                OutdatedLogRefused,
                LeaderDeposed,
                QuorumLost,
                WriteLostInCrash,
                LeaderBacktracks,
                Truncation,
                CommitInSecondTerm,
                CommitOfEarlierTerm,
            ],
            ..BASE
        },
        Bound {
            name: "conflict",
            summary: "two leaders with conflicting logs, one more term",
            prologue: TWO_LEADERS,
            term_max: 3,
            situations: &[OutdatedLogRefused, LeaderBacktracks, Truncation, CommitOfEarlierTerm],
            ..BASE
        },
        Bound {
            name: "timers",
            summary: "one term, one proposal, pauses, broken connections",
            term_max: 1,
            proposals_max: 1,
            features: &[Pauses, Reconnects],
            situations: &[StalledPeerProbed, QuorumLost],
            ..BASE
        },
        Bound {
            name: "transfer",
            summary: "a leader, one more term, one proposal, leadership transfers",
            prologue: LEADER,
            proposals_max: 1,
            features: &[Transfers],
            situations: &[TransferredVote, OutdatedLogRefused, CommitInSecondTerm],
            ..BASE
        },
        Bound {
            name: "late-transfer",
            summary: "a leader that has aborted a transfer, one more term, one proposal",
            prologue: ABORTED_TRANSFER,
            proposals_max: 1,
            situations: &[TransferredVote, OutdatedLogRefused, CommitOfEarlierTerm],
            ..BASE
        },
        Bound {
            name: "reads",
            summary: "a leader, one more term, one read",
            prologue: LEADER,
            reads_max: 1,
            situations: &[FollowerRead, ReadInSecondTerm],
            ..BASE
        },
        Bound {
            name: "lease",
            summary: "a leader with a lease, one more term, one read, one expiry",
            prologue: LEADER,
            reads_max: 1,
            features: &[Lease, CommonJump],
            situations: &[ReadUnderLease, VoteRefusedForPromise, ReadInSecondTerm],
            ..BASE
        },
        Bound {
            name: "lease-transfer",
            summary: "a leader with a lease, one more term, one read, leadership transfers",
            prologue: LEADER,
            reads_max: 1,
            features: &[Lease, Transfers],
            situations: &[ReadUnderLease, TransferredVote, ReadInSecondTerm],
            ..BASE
        },
        Bound {
            name: "promotion",
            summary: "two terms, a learner replaces one of two voters",
            initial: Some((&[1, 2], &[3])),
            targets: &[(&[2, 3], &[])],
            changes_max: 1,
            situations: &[ChangeCommitted, ChangeEndedByNextLeader, LeaderRemoved],
            ..BASE
        },
        Bound {
            name: "removal",
            summary: "a leader, one more term, three voters become one voter and one learner",
            prologue: LEADER,
            targets: &[(&[2], &[3])],
            changes_max: 1,
            situations: &[
                ChangeCommitted,
                ChangeEndedByNextLeader,
                ChangeRolledBack,
                LeaderRemoved,
            ],
            ..BASE
        },
        Bound {
            name: "changes",
            summary: "a leader, one proposal, two membership changes",
            prologue: LEADER,
            term_max: 1,
            proposals_max: 1,
            targets: &[(&[1, 2], &[3]), (&[1, 2], &[]), (&[1], &[])],
            changes_max: 2,
            situations: &[ChangeCommitted],
            ..BASE
        },
        Bound {
            name: "backlog",
            summary: "two terms, no proposals, four pending writes, broken connections",
            writes_max: 4,
            features: &[Reconnects],
            situations: &[WriteLostInCrash, Truncation, CommitOfEarlierTerm],
            ..BASE
        },
        Bound {
            name: "founding",
            summary: "two terms, three founders, one lost disk",
            initial: None,
            features: &[LostDisk],
            situations: &[FoundingRepeated, CommitInSecondTerm],
            ..BASE
        },
        Bound {
            name: "replacement",
            summary: "a leader, one more term, one lost disk and its replacement",
            initial: None,
            prologue: LEADER,
            changes_max: 2,
            features: &[LostDisk],
            situations: &[NewDiskIsVoter, ChangeEndedByNextLeader],
            ..BASE
        },
        Bound {
            name: "replication",
            summary: "two terms, two proposals",
            proposals_max: 2,
            situations: &[LeaderBacktracks, Truncation, CommitInSecondTerm, CommitOfEarlierTerm],
            ..BASE
        },
    ]
};

impl Bound {
    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Returns the id of a member's first data directory.
    pub(crate) fn id(&self, slot: usize) -> NodeId {
        NodeId::new(slot as u64 + 1).in_directory(self.initial.is_none().into())
    }

    /// Returns the actions that a member may attempt after `history`, except for deliveries.
    pub(crate) fn actions(&self, slot: usize, history: &[&Fact]) -> Vec<Action> {
        let count =
            |is_counted: fn(&Fact) -> bool| history.iter().filter(|f| is_counted(f)).count();
        let peers = (0..MEMBERS).filter(|&peer| peer != slot).map(|peer| self.id(peer));
        let successor = history.iter().find_map(|fact| {
            if let Fact::DiskLost { successor, .. } = fact { Some(*successor) } else { None }
        });
        let mut actions = vec![Action::Timeout];
        actions.extend((1..=self.writes_max).map(Action::Persist));
        actions.extend((0..=self.writes_max).map(Action::Crash));
        actions.extend((!self.has(Feature::Lease)).then_some(Action::Expire));
        actions.extend(self.has(Feature::Pauses).then_some(Action::Pause));
        if self.has(Feature::Reconnects) {
            actions.extend(peers.clone().map(Action::Reconnect));
        }
        if self.has(Feature::Transfers) {
            actions.extend(peers.map(Action::Transfer));
        }
        // Both followers of an initial leader are alike, so n3 stands for n2.
        let is_mirrored = !self.prologue.is_empty() && slot == 1;
        if self.has(Feature::LostDisk) && successor.is_none() && !is_mirrored {
            actions.push(Action::LoseDisk);
        }
        if count(|f| matches!(f, Fact::Created { cause: Cause::Proposal, .. })) < self.proposals_max
        {
            actions.push(Action::Propose);
        }
        if count(|f| matches!(f, Fact::ReadStarted { .. })) < self.reads_max {
            actions.push(Action::Read { committed: history::committed(history) });
        }
        if count(|f| matches!(f, Fact::Created { cause: Cause::Change, .. })) < self.changes_max {
            actions.extend(self.targets.iter().copied().map(Action::Change));
            actions.extend(successor.map(Action::Replace));
        }
        actions
    }

    /// Returns whether all clocks may jump together after `history`.
    pub(crate) fn can_jump(&self, history: &[&Fact]) -> bool {
        self.has(Feature::CommonJump) && !history.contains(&&Fact::ClocksJumped)
    }

    /// Returns whether `fact` only starts a run that another run mirrors with other member numbers.
    ///
    /// If all members start alike, the first leader can be named n1, and one of its voters n2.
    pub(crate) fn is_mirrored<'a>(&self, history: impl Fn() -> Vec<&'a Fact>, fact: &Fact) -> bool {
        let Fact::Elected { member, term, .. } = *fact else { return false };
        let history = history();
        let is_symmetric = self.targets.is_empty()
            && self.initial.is_none_or(|(voters, _)| voters.len() == MEMBERS);
        if !is_symmetric || history.iter().any(|fact| matches!(fact, Fact::Elected { .. })) {
            return false;
        }
        let has_voted = |slot| {
            history.contains(&&Fact::VoteStored { member: self.id(slot), term, candidate: member })
        };
        member.value() != 1 || (has_voted(2) && !has_voted(1))
    }

    pub(crate) const fn last_term(&self) -> Term {
        Term::new(self.term_max)
    }
}

pub(crate) fn slot(id: NodeId) -> usize {
    usize::try_from(id.value() - 1).expect("member numbers are small")
}

/// Returns the membership with these roles, without data directory ids.
pub(crate) fn membership((voters, learners): Roles) -> Membership {
    let learners = learners.iter().copied().map(NodeId::new).collect();
    Membership { learners, ..Membership::of_voters(voters.iter().copied().map(NodeId::new)) }
}
