//! A simulated operator that requests membership changes and retries rejected ones.
//!
//! The schedule contains only the [`ChangeKind`]. The affected members are chosen from the
//! membership at the time of the request. A rejected request must change nothing, and an accepted
//! one must produce the requested membership.
//!
//! The operator knows which disks are lost or damaged, and always keeps a majority of voters with
//! intact disks. It may still request risky changes, such as leaving a single voter.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_raft::{Index, MemberKind, Membership, MembershipChange, NodeId};
use quorate_replica::{CONTEXT_BYTES_MAX, Members};
use serde::{Deserialize, Serialize};

use crate::checkers::{ChangeRequest, ensure, has_number};
use crate::runner::Mark;
use crate::schedule::{Action, Random};
use crate::workload::Workload;
use crate::world::{Crash, Event, Health, Observation, Time, World, id, slot_of};

/// The maximum number of voters that the operator requests.
const VOTERS_MAX: usize = 7;

/// A kind of membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ChangeKind {
    /// Adds a learner.
    Learner,
    /// Promotes a learner.
    Promote,
    /// Demotes a voter.
    Demote,
    /// Removes a member.
    Remove,
    /// Removes or demotes the leader.
    RemoveLeader,
    /// Promotes a learner and removes or demotes a voter. Adds a learner first if needed.
    Replace,
    /// Adds, removes, promotes and demotes several members at once.
    Several,
    /// Changes only the context of one member.
    Same,
    /// Adds a removed member again, which must be rejected.
    Former,
    /// Adds a non-member directly as a voter, which must be rejected.
    #[serde(rename = "stranger")]
    NonMember,
}

/// A requested membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) voters: BTreeSet<NodeId>,
    pub(crate) learners: BTreeSet<NodeId>,
    /// The new and the changed contexts.
    pub(crate) contexts: BTreeMap<NodeId, Bytes>,
    /// True if another request must follow this one.
    pub(crate) is_first_step: bool,
}

/// The operator's knowledge about the cluster, apart from the membership.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterView<'a> {
    pub(crate) leader: Option<NodeId>,
    /// The nodes that can be added.
    pub(crate) spares: &'a [NodeId],
    /// The members whose data directories are lost.
    pub(crate) lost: &'a [NodeId],
    /// The members whose data directories are lost or may be damaged.
    pub(crate) unreliable: &'a BTreeSet<NodeId>,
}

/// Returns a member's context, which contains a fictitious address.
pub(crate) fn context(member: NodeId, address: u64) -> Bytes {
    Bytes::from(format!("member {member} at {address}"))
}

/// Returns the initial members.
pub(crate) fn founders(members: usize) -> Members {
    let all = (0..members).map(id);
    let contexts = all.clone().map(|member| (member, context(member, 0))).collect();
    Members { contexts, ..Members::from(Membership::of_voters(all)) }
}

impl ChangeKind {
    /// All kinds, repeated according to their weight.
    const WEIGHTED: &[Self] = &[
        Self::Learner,
        Self::Learner,
        Self::Learner,
        Self::Promote,
        Self::Promote,
        Self::Promote,
        Self::Replace,
        Self::Replace,
        Self::Replace,
        Self::Remove,
        Self::RemoveLeader,
        Self::RemoveLeader,
        Self::Demote,
        Self::Several,
        Self::Several,
        Self::Same,
        Self::Former,
        Self::NonMember,
    ];

    /// Returns whether the change must be rejected.
    pub(crate) fn is_forbidden(self) -> bool {
        matches!(self, Self::Former | Self::NonMember)
    }

    pub(crate) fn draw(random: &mut Random) -> Self {
        Self::WEIGHTED[random.index(Self::WEIGHTED.len())]
    }

    /// Plans the change. Returns `None` if no member is suitable or the result is not allowed.
    pub(crate) fn plan(
        self,
        members: &Members,
        known: ClusterView<'_>,
        random: &mut Random,
    ) -> Option<Plan> {
        let mut draft = Draft::new(members, known, random);
        match self {
            Self::Learner => {
                draft.add()?;
            }
            Self::Promote => {
                let learner = draft.pick_learner()?;
                draft.promote(learner);
            }
            Self::Demote => {
                let voter = draft.pick_voter()?;
                draft.demote(voter);
            }
            Self::Remove => {
                let member = draft.pick_member()?;
                draft.remove(member);
            }
            Self::RemoveLeader => {
                let leader = known.leader.filter(|leader| draft.voters.contains(leader))?;
                draft.remove_or_demote(leader);
            }
            Self::Replace => match draft.pick_learner() {
                Some(learner) => {
                    let voter = draft.pick_voter()?;
                    draft.promote(learner);
                    draft.remove_or_demote(voter);
                }
                None => {
                    draft.add()?;
                    draft.is_first_step = true;
                }
            },
            Self::Several => draft.shuffle(),
            Self::Same => {
                let member = draft.pick_member()?;
                let address = draft.random.between(1, 9);
                draft.contexts.insert(member, context(member, address));
            }
            Self::Former => {
                let former = draft.pick(&members.removed.iter().copied().collect())?;
                draft.learners.insert(former);
            }
            Self::NonMember => {
                let non_member = draft.add()?;
                draft.promote(non_member);
            }
        }

        draft.preserve_replacements();
        draft.end(self == Self::Same)
    }
}

/// A plan under construction.
struct Draft<'a> {
    before: (BTreeSet<NodeId>, BTreeSet<NodeId>),
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    contexts: BTreeMap<NodeId, Bytes>,
    is_first_step: bool,
    /// The minimum number of remaining voters.
    fewest: usize,
    known: ClusterView<'a>,
    random: &'a mut Random,
}

impl<'a> Draft<'a> {
    fn new(members: &Members, known: ClusterView<'a>, random: &'a mut Random) -> Self {
        let Membership { incoming, outgoing: _, learners, learners_next } = &members.membership;
        let voters = incoming.clone();
        let learners: BTreeSet<NodeId> = learners.union(learners_next).copied().collect();

        // Occasionally allow clusters in which every voter is needed for a quorum.
        let fewest = if random.below(8) == 0 { 1 } else { 3 };

        Self {
            before: (voters.clone(), learners.clone()),
            voters,
            learners,
            contexts: BTreeMap::new(),
            is_first_step: false,
            fewest,
            known,
            random,
        }
    }

    fn pick(&mut self, from: &BTreeSet<NodeId>) -> Option<NodeId> {
        from.iter().nth(self.random.index(from.len())).copied()
    }

    fn pick_learner(&mut self) -> Option<NodeId> {
        let learners = self.learners.clone();
        self.pick(&learners)
    }

    /// Picks a voter, preferring one whose disk is lost.
    fn pick_voter(&mut self) -> Option<NodeId> {
        let voters = self.voters.clone();
        self.lost_of(&voters).or_else(|| self.pick(&voters))
    }

    fn pick_member(&mut self) -> Option<NodeId> {
        let members = self.voters.union(&self.learners).copied().collect();
        self.lost_of(&members).or_else(|| self.pick(&members))
    }

    fn lost_of(&mut self, members: &BTreeSet<NodeId>) -> Option<NodeId> {
        let lost = self.known.lost.iter().filter(|lost| members.contains(lost)).copied().collect();
        if self.random.below(2) == 0 { self.pick(&lost) } else { None }
    }

    /// Adds a spare as a learner.
    fn add(&mut self) -> Option<NodeId> {
        let spare = self.known.spares.get(self.random.index(self.known.spares.len()))?;
        self.learners.insert(*spare);
        self.contexts.insert(*spare, context(*spare, 0));
        Some(*spare)
    }

    fn promote(&mut self, learner: NodeId) {
        self.learners.remove(&learner);
        self.voters.insert(learner);
    }

    fn demote(&mut self, voter: NodeId) {
        self.voters.remove(&voter);
        self.learners.insert(voter);
    }

    fn remove(&mut self, member: NodeId) {
        let is_other = |id: &NodeId| id.value() != member.value();
        self.voters.retain(is_other);
        self.learners.retain(is_other);
        self.contexts.retain(|id, _| is_other(id));
    }

    /// Keeps or removes all data directories of a member whose directory is being replaced. An
    /// operator names members only by number, and so cannot change just one of them.
    fn preserve_replacements(&mut self) {
        let (voters, learners) = &self.before;
        for learner in learners {
            let is_same = |id: &&NodeId| id.value() == learner.value();
            let is_replaced = voters.union(learners).filter(is_same).count() > 1;
            if is_replaced && self.voters.union(&self.learners).any(|id| is_same(&id)) {
                self.voters.retain(|id| !is_same(&id));
                self.learners.retain(|id| !is_same(&id));
                self.voters.extend(voters.iter().filter(is_same));
                self.learners.extend(learners.iter().filter(is_same));
            }
        }
    }

    fn remove_or_demote(&mut self, voter: NodeId) {
        if self.random.below(3) == 0 {
            self.demote(voter);
        } else {
            self.remove(voter);
        }
    }

    /// Changes about a third of the members and may add one. Sometimes demotes all voters but one
    /// instead.
    fn shuffle(&mut self) {
        if self.random.below(4) == 0 {
            let last = self.pick_voter();
            for voter in self.voters.clone().into_iter().filter(|voter| Some(*voter) != last) {
                self.demote(voter);
            }
            self.fewest = 1;
            return;
        }

        for member in self.voters.union(&self.learners).copied().collect::<Vec<_>>() {
            match self.random.below(12) {
                0 | 1 => self.promote(member),
                2 | 3 => self.demote(member),
                4 => self.remove(member),
                _ => {}
            }
        }

        if self.random.below(2) == 0 {
            // This has no effect if no spare is left.
            self.add();
        }
    }

    /// Returns the plan, if the operator may request it.
    fn end(self, is_same: bool) -> Option<Plan> {
        let Self { before, voters, learners, contexts, is_first_step, fewest, known, .. } = self;
        let is_changed = before != (voters.clone(), learners.clone());
        let is_few = voters.len() < fewest.min(before.0.len());
        let unreliable = voters.intersection(known.unreliable).count();
        let is_allowed = !voters.is_empty() && voters.len() <= VOTERS_MAX && !is_few;

        (is_allowed && is_changed != is_same && 2 * unreliable < voters.len()).then_some(Plan {
            voters,
            learners,
            contexts,
            is_first_step,
        })
    }
}

/// The maximum number of steps between accepting a change and crashing.
const STEPS_MAX: u64 = 60;

#[derive(Debug, Default)]
pub(crate) struct Operator {
    /// If set, the successor of a removed or demoted leader crashes, with this downtime.
    successor_down: Option<Time>,
}

impl<W: Workload> World<W> {
    /// Requests or retries the membership change described by fault `number` of the schedule.
    pub(crate) fn run_operator(&mut self, number: usize) {
        let fault = &self.schedule.faults[number];
        let Action::Change { change: kind, of_any, lasting, down, salt } = fault.action else {
            return;
        };

        let until = fault.at + lasting;
        let mut random = Random::new(u64::from(salt), 12);

        let recipient = if of_any && random.below(2) == 0 {
            Some(random.index(self.members.len()))
        } else {
            self.leader()
        };
        let is_awake = |member: &usize| {
            self.members[*member].is_up() && self.members[*member].paused_until <= self.now
        };
        let recipient = recipient.filter(is_awake);
        let is_done = recipient.is_some_and(|member| self.attempt(member, kind, down, &mut random));

        let pause = self.schedule.settings.election_timeout / 4;
        let again = self.now + random.between(pause / 4, pause * 2);
        if !is_done && again < until {
            self.queue.push(again, Event::FaultEnds { number });
        }
    }

    /// Sends a change request to a member. Returns true if no further request is needed.
    fn attempt(
        &mut self,
        member: usize,
        kind: ChangeKind,
        down: Time,
        random: &mut Random,
    ) -> bool {
        let Some(plan) = self.plan(member, kind, random) else { return true };
        self.start_new_members(member, &plan, random);

        let Plan { voters, learners, contexts, is_first_step } = plan;
        let expected = (random.below(3) == 0).then(|| self.expected_index(random)).flatten();
        let target = MembershipChange { voters, learners, expected };
        let request = ChangeRequest { member, target, contexts };

        self.submit_malformed(&request, &mut random.clone());
        let is_accepted = self.submit(&request);
        if is_accepted && random.below(2) == 0 {
            self.submit_second(&request);
        }

        if is_accepted && down > 0 {
            self.plan_crash(member, kind, down, random);
        }

        self.process_effects(member);
        kind.is_forbidden() || is_accepted && !is_first_step
    }

    /// Schedules a crash of the member that accepted a change, or of its successor. May instead
    /// delay that member's messages until a successor has replaced the change's entry.
    pub(super) fn plan_crash(
        &mut self,
        member: usize,
        kind: ChangeKind,
        down: Time,
        random: &mut Random,
    ) {
        if kind == ChangeKind::RemoveLeader && random.below(2) == 0 {
            self.operator.successor_down = Some(down);
            return;
        }

        if random.below(3) == 0 {
            let until = self.now + 3 * self.schedule.settings.election_timeout + down;
            return (0..self.members.len()).for_each(|to| self.network.clog(member, to, until));
        }

        let steps = u32::try_from(random.below(STEPS_MAX)).expect("small");
        let salt = u32::try_from(random.below(1 << 32)).expect("32 bits");
        self.members[member].crash_in.get_or_insert(Crash { steps, down, salt });
        self.marks.hit(Mark::CrashedChanging);
    }

    /// Crashes the target of a leadership transfer, if such a crash is pending.
    pub(crate) fn on_leadership_transfer(&mut self, leader: usize, to: NodeId) {
        let Some(replica) = &self.members[leader].replica else { return };
        if replica.raft().member_kind() == MemberKind::Voter || self.healing.is_some() {
            return;
        }

        if let Some(down) = self.operator.successor_down.take() {
            let salt = u32::try_from(self.random.below(1 << 32)).expect("32 bits");
            let crash = Crash { steps: 0, down, salt };
            self.members[slot_of(to.value())].crash_in.get_or_insert(crash);
        }
    }

    /// Plans a change based on the membership known to `member`.
    fn plan(&self, member: usize, kind: ChangeKind, random: &mut Random) -> Option<Plan> {
        let members = self.members[member].replica.as_ref()?.members();
        let is_new = |id: &NodeId| {
            let mut removed = members.removed.iter();
            !has_number(&members.membership, *id) && removed.all(|gone| gone.value() != id.value())
        };

        // An operator does not know the data directory of a future member.
        let spares: Vec<NodeId> = (self.schedule.settings.members..self.members.len())
            .filter(|slot| self.members[*slot].health != Health::Removed)
            .map(id)
            .filter(is_new)
            .collect();

        let all = || members.membership.members();
        let is_lost =
            |id: &NodeId| 0 < id.directory() && self.members[slot_of(id.value())].id != *id;
        let lost: Vec<NodeId> = all().filter(is_lost).collect();
        let unreliable = all().filter(|id| !self.keeps_disk(*id)).collect();

        let leader = self.leader().map(|leader| self.members[leader].id);
        let known = ClusterView { leader, spares: &spares, lost: &lost, unreliable: &unreliable };
        kind.plan(members, known, random)
    }

    /// Starts the members that `plan` adds, each after a random delay. Half of them start with a
    /// membership that does not list them yet.
    fn start_new_members(&mut self, member: usize, plan: &Plan, random: &mut Random) {
        let Some(replica) = &self.members[member].replica else { return };
        if replica.raft().is_blank() {
            // Its founding may still be abandoned. A real join receives a committed membership.
            return;
        }

        let members = Members { version: replica.cluster_version(), ..replica.members().clone() };
        for new in plan.learners.iter().filter(|id| !members.membership.is_member(**id)) {
            let here = &mut self.members[slot_of(new.value())];
            if here.incarnation > 0 || here.joined.is_some() || members.removed.contains(new) {
                continue;
            }

            let mut joined = members.clone();
            if random.below(2) == 0 {
                joined.membership.learners.insert(*new);
            }
            here.joined = Some(joined);

            let delay_max = 4 * self.schedule.settings.election_timeout;
            let at = self.now + random.magnitude(1, delay_max);
            self.queue.push(at, Event::Start { member: slot_of(new.value()), incarnation: 0 });
        }
    }

    /// Returns the membership index of a random member, which may be outdated.
    fn expected_index(&self, random: &mut Random) -> Option<Index> {
        let member = random.index(self.members.len());
        self.members[member].replica.as_ref().map(|replica| replica.raft().membership_index())
    }

    /// Submits a request and returns whether it was accepted.
    pub(crate) fn submit(&mut self, request: &ChangeRequest) -> bool {
        let now = self.local(request.member);
        let Some(replica) = &mut self.members[request.member].replica else { return false };
        let state = (replica.raft().last(), replica.raft().membership_index());
        let members = replica.members().clone();

        match replica.change_membership(now, &request.target, request.contexts.clone()) {
            Ok(entry) => {
                self.on_change_accepted(request, entry, (state.1, &members));
                self.trace.append(format_args!(" accepts {:?}", request.target));
                true
            }
            Err(rejected) => {
                let after = (replica.raft().last(), replica.raft().membership_index());
                ensure!(
                    after == state && *replica.members() == members,
                    Membership,
                    "member {} rejected a change ({rejected}), but its state changed from \
                     {state:?} to {after:?}",
                    request.member + 1
                );

                self.trace.append(format_args!(" rejects {:?}: {rejected}", request.target));
                self.observe(|| Observation::ChangeRejected(rejected.to_string()));
                self.on_change_rejected(request, rejected);
                false
            }
        }
    }

    /// Sometimes submits a variant of `valid` that must be rejected, and must leave no trace.
    fn submit_malformed(&mut self, valid: &ChangeRequest, random: &mut Random) {
        let mut request = valid.clone();
        let Some(voter) = request.target.voters.last().copied() else { return };
        request.contexts.insert(voter, context(voter, 99));

        match random.below(8) {
            0 => {
                request.target.voters = BTreeSet::new();
                request.contexts = BTreeMap::new();
            }
            1 => _ = request.target.learners.insert(voter),
            2 => _ = request.contexts.insert(voter, vec![0; CONTEXT_BYTES_MAX + 1].into()),
            3 => _ = request.contexts.insert(NodeId::new(99), Bytes::new()),
            _ => return,
        }

        self.submit(&request);
    }

    /// Checks that a second change is rejected while the first is in progress. Its contexts must
    /// not appear in any entry.
    fn submit_second(&mut self, first: &ChangeRequest) {
        let target = MembershipChange { expected: None, ..first.target.clone() };
        let contexts = target.voters.iter().map(|id| (*id, context(*id, 98))).collect();
        ensure!(
            !self.submit(&ChangeRequest { member: first.member, target, contexts }),
            Membership,
            "member {} accepted a change while another was in progress",
            first.member + 1
        );
    }

    /// Changes the address of the leader of a healthy cluster.
    pub(crate) fn request_new_address(&mut self, leader: usize) {
        let here = &self.members[leader];
        let Some(replica) = &here.replica else { return };
        let Membership { incoming: voters, learners, .. } = replica.raft().membership().clone();
        let expected = Some(replica.raft().membership_index());
        let target = MembershipChange { voters, learners, expected };

        let length = if self.schedule.seed.is_multiple_of(4) { CONTEXT_BYTES_MAX } else { 20 };
        let contexts = [(here.id, vec![b'a'; length].into())].into();
        self.require(&ChangeRequest { member: leader, target, contexts });
    }

    /// Submits a valid request to the leader of a healthy cluster, which must accept it.
    pub(crate) fn require(&mut self, request: &ChangeRequest) {
        ensure!(self.submit(request), Liveness, "a healthy cluster rejects {request:?}");
        self.process_effects(request.member);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_keep_a_majority_of_reliable_voters() {
        let unreliable: BTreeSet<NodeId> = [0, 1].map(id).into();
        let spares = [5, 6, 7].map(id);
        let mut plans = 0;

        for seed in 0..200 {
            let mut random = Random::new(seed, 1);
            let mut members = founders(5);

            for _ in 0..20 {
                let kind = ChangeKind::draw(&mut random);
                let spares: Vec<NodeId> = spares
                    .into_iter()
                    .filter(|id| !members.membership.is_member(*id))
                    .filter(|id| !members.removed.contains(id))
                    .collect();
                let known = ClusterView {
                    leader: members.membership.incoming.first().copied(),
                    spares: &spares,
                    lost: &[id(0)],
                    unreliable: &unreliable,
                };

                let Some(plan) = kind.plan(&members, known, &mut random) else { continue };
                plans += 1;

                let of_them = plan.voters.intersection(&unreliable).count();
                assert!(2 * of_them < plan.voters.len(), "{kind:?} {plan:?}");
                assert!(plan.voters.is_disjoint(&plan.learners), "{kind:?} {plan:?}");
                let is_requested =
                    |id: &NodeId| plan.voters.contains(id) || plan.learners.contains(id);
                assert!(plan.contexts.keys().all(is_requested), "{kind:?} {plan:?}");

                if !kind.is_forbidden() {
                    members.membership.incoming = plan.voters;
                    members.membership.learners = plan.learners;
                }
            }
        }

        assert!(1000 < plans, "{plans} plans");
    }
}
