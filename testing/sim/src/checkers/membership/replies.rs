//! Checks the replies to membership changes, from the request until the final entry is committed.
//! Also checks that each entry changes only the things that its cause requires.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_raft::{ChangeError, EntryId, Index, MemberKind, MembershipChange, NodeId};
use quorate_replica::{CONTEXT_BYTES_MAX, ChangeOutcome, ChangeRejected, Members};

use super::{Key, Step};
use crate::checkers::ensure;
use crate::runner::Mark;
use crate::workload::Workload;
use crate::world::{World, slot_of};

/// The maximum number of committed entries that a promoted learner may lack.
const LAG_MAX: u64 = 4096;

/// A request to change the membership.
#[derive(Clone, Debug)]
pub(crate) struct ChangeRequest {
    /// The member that receives the request.
    pub(crate) member: usize,
    pub(crate) target: MembershipChange,
    /// The new and the changed contexts.
    pub(crate) contexts: BTreeMap<NodeId, Bytes>,
}

/// The accepted changes.
#[derive(Debug, Default)]
pub(crate) struct Accepted {
    /// The contexts that each change supplied, by its first entry.
    contexts: BTreeMap<Key, BTreeMap<NodeId, Bytes>>,
    /// The member, its incarnation and the first entry of each change. A caller may ask for the
    /// outcome at any time, so a change stays here until its entry is compacted.
    awaited: Vec<(usize, u32, EntryId)>,
}

impl Accepted {
    /// Records a change whose outcome a member must report correctly.
    pub(crate) fn await_outcome(&mut self, member: usize, incarnation: u32, entry: EntryId) {
        self.awaited.push((member, incarnation, entry));
    }
}

impl<W: Workload> World<W> {
    /// Checks that an accepted change is valid and matches its request. `before` is the earlier
    /// membership with its index.
    pub(crate) fn on_change_accepted(
        &mut self,
        request: &ChangeRequest,
        entry: EntryId,
        (index, before): (Index, &Members),
    ) {
        let ChangeRequest { member, target, contexts } = request;
        let here = &self.members[*member];
        let Some(replica) = &here.replica else { return };
        let raft = replica.raft();
        let after = &replica.members().membership;

        let flaw = flaws(request, before).next();
        ensure!(
            flaw.is_none() && target.expected.is_none_or(|expected| expected == index),
            Membership,
            "member {} accepted {request:?} at the membership index {index}, despite {flaw:?}",
            member + 1
        );

        let learners = after.learners.union(&after.learners_next).copied().collect();
        let first = EntryId::new(raft.term(), raft.membership_index());
        ensure!(
            (&after.incoming, &learners, entry) == (&target.voters, &target.learners, first),
            Membership,
            "member {} received {request:?}, and returned {entry} for {after:?} at {first}",
            member + 1
        );

        let start = self.safety.start_of(raft.term()).unwrap_or_default();
        for voter in after.incoming.difference(&before.membership.incoming) {
            let durable = self.safety.durable_last(*voter);
            ensure!(
                start <= durable.index && raft.commit_index().since(durable.index) <= LAG_MAX,
                Membership,
                "member {voter} is promoted with a log up to {durable}; term {} begins at {start}, \
                 and {} is committed",
                raft.term(),
                raft.commit_index()
            );
        }

        self.accepted.await_outcome(*member, here.incarnation, entry);
        self.accepted.contexts.insert((entry.index, entry.term), contexts.clone());
    }

    /// Checks that the reason for a rejection is true.
    pub(crate) fn on_change_rejected(&mut self, request: &ChangeRequest, rejected: ChangeRejected) {
        let Some(replica) = &self.members[request.member].replica else { return };
        let raft = replica.raft();
        let target = &request.target;
        let index = raft.membership_index();
        let commit_index = raft.commit_index();
        let has_flaw = flaws(request, replica.members()).any(|flaw| flaw == rejected);
        let is_promoted = |id| target.voters.contains(&id) && !raft.membership().is_voter(id);

        let (is_true, mark) = match rejected {
            ChangeRejected::WasRemoved { .. } => (has_flaw, Some(Mark::ChangeOfFormer)),
            ChangeRejected::ContextTooLarge { .. } | ChangeRejected::NotAMember { .. } => {
                (has_flaw, Some(Mark::ChangeInvalid))
            }
            ChangeRejected::Comparing { member } | ChangeRejected::Unconfirmed { member } => {
                (raft.is_leader() && is_promoted(member), Some(Mark::PromotedUnconfirmed))
            }
            ChangeRejected::NotUpgraded { .. } => (false, None),
            ChangeRejected::DiskFull => (raft.is_leader(), Some(Mark::ChangeFull)),
            ChangeRejected::Core(error) => match error {
                ChangeError::NotLeader { leader } if raft.is_leader() => {
                    (leader.is_none() && raft.member_kind() != MemberKind::Voter, None)
                }
                ChangeError::NotLeader { leader } => (leader == raft.leader(), None),
                ChangeError::InProgress { index: at } => {
                    let is_open = commit_index < index || raft.membership().is_joint();
                    (at == index && is_open, Some(Mark::ChangeInProgress))
                }
                ChangeError::TermNotCommitted => {
                    (raft.term_at(commit_index) != Some(raft.term()), Some(Mark::ChangeTooEarly))
                }
                ChangeError::Transferring { to } => {
                    (raft.transferring() == Some(to), Some(Mark::ChangeTransferring))
                }
                ChangeError::Unexpected { expected, current } => {
                    let is_true = (Some(expected), current) == (target.expected, index);
                    (is_true && expected != current, Some(Mark::ChangeUnexpected))
                }
                ChangeError::Lagging { member, missing } => {
                    let lag = commit_index.since(raft.match_index(member).unwrap_or_default());
                    (is_promoted(member) && missing == lag && 0 < lag, Some(Mark::PromotedLagging))
                }
                ChangeError::Silent { member } => (is_promoted(member), Some(Mark::PromotedSilent)),
                ChangeError::QuorumUnreachable => (true, Some(Mark::ChangeUnreachable)),
                ChangeError::NotALearner { .. } => (has_flaw, Some(Mark::ChangeOfNonMember)),
                ChangeError::NoVoters | ChangeError::Overlap { .. } => {
                    (has_flaw, Some(Mark::ChangeInvalid))
                }
                ChangeError::TooManyVoters { .. } | ChangeError::TooManyMembers { .. } => {
                    (false, None)
                }
            },
        };

        ensure!(
            is_true,
            Membership,
            "member {} rejects {request:?} with a wrong reason: {rejected}",
            request.member + 1
        );

        mark.into_iter().for_each(|mark| self.marks.hit(mark));
    }

    /// Checks the outcomes that a member reports for the changes that it has accepted.
    pub(super) fn check_outcomes(&mut self, member: usize) {
        let here = &self.members[member];
        let Some(replica) = &here.replica else { return };
        let raft = replica.raft();
        let memberships = &self.safety.memberships;

        self.accepted.awaited.retain(|&(owner, incarnation, entry)| {
            if (owner, incarnation) != (member, here.incarnation) {
                return owner != member;
            }

            let key = (entry.index, entry.term);
            let has_outcome = entry.index <= raft.commit_index();
            let outcome = replica.change_outcome(entry);
            let is_correct = match outcome {
                ChangeOutcome::Done => memberships.end_of(key) <= raft.commit_index(),
                ChangeOutcome::Lost => has_outcome && !memberships.is_committed(key),
                ChangeOutcome::Unknown => entry.index < raft.base().index,
                ChangeOutcome::Pending => {
                    let is_open = raft.commit_index() < raft.membership_index()
                        || raft.membership().is_joint();
                    !has_outcome || is_open && memberships.is_committed(key)
                }
            };

            ensure!(
                is_correct,
                Membership,
                "member {} reports the change at {entry} as {outcome:?}; its commit index is {}",
                member + 1,
                raft.commit_index()
            );

            outcome != ChangeOutcome::Unknown
        });
    }

    /// Checks the contexts and the members of a new entry against the cause of that entry.
    pub(super) fn check_cause(&self, key: Key, step: Step, before: &Members, after: &Members) {
        let supplied = self.accepted.contexts.get(&key);

        // A new data directory inherits the context of its member.
        let context = |id: NodeId| {
            let of_number = before.contexts.iter().find(|(known, _)| known.value() == id.value());
            let context = supplied.and_then(|contexts| contexts.get(&id));
            let context = context.or(before.contexts.get(&id)).or(of_number.map(|(_, it)| it));
            Some((id, context?.clone()))
        };

        let contexts = after.membership.members().filter_map(context).collect();
        let gone = || before.membership.members().filter(|id| !after.membership.is_member(*id));
        let removed = before.removed.iter().copied().chain(gone()).collect();
        let expected = Members { contexts, removed, ..after.clone() };
        ensure!(
            *after == expected && after.fork == before.fork,
            Membership,
            "the entry at {} has {after:?}, but {expected:?} follows from the previous one",
            key.0
        );

        if supplied.is_some() || step == Step::Ended {
            return;
        }

        let numbers = |members: &Members| -> [BTreeSet<u64>; 2] {
            let voters = members.membership.incoming.iter().map(|id| id.value()).collect();
            [voters, members.membership.members().map(NodeId::value).collect()]
        };
        let current = gone().find(|id| self.members[slot_of(id.value())].id == *id);
        ensure!(
            numbers(before) == numbers(after) && before != after && current.is_none(),
            Membership,
            "the leader changes {:?} to {:?} at {} without a request; it may only replace lost \
             data directories",
            before.membership,
            after.membership,
            key.0
        );
    }
}

/// Returns the rejections that a request deserves, whatever the leader's state is.
fn flaws(request: &ChangeRequest, members: &Members) -> impl Iterator<Item = ChangeRejected> {
    let MembershipChange { voters, learners, .. } = &request.target;
    let mut flaws: Vec<ChangeRejected> = Vec::new();
    flaws.extend(voters.is_empty().then_some(ChangeRejected::Core(ChangeError::NoVoters)));

    for &member in voters.union(learners) {
        let is_member = members.membership.is_member(member);
        if voters.contains(&member) && learners.contains(&member) {
            flaws.push(ChangeError::Overlap { member }.into());
        }
        if voters.contains(&member) && !is_member {
            flaws.push(ChangeError::NotALearner { member }.into());
        }
        if members.removed.contains(&member) && !is_member {
            flaws.push(ChangeRejected::WasRemoved { member });
        }
    }

    for (&member, context) in &request.contexts {
        if CONTEXT_BYTES_MAX < context.len() {
            flaws.push(ChangeRejected::ContextTooLarge { member, bytes: context.len() });
        }
        if !voters.contains(&member) && !learners.contains(&member) {
            flaws.push(ChangeRejected::NotAMember { member });
        }
    }

    flaws.into_iter()
}
