//! A simulated operator that requests membership changes and retries rejected ones.
//!
//! The schedule contains only the [`ChangeKind`]. The affected members are chosen from the
//! membership at the time of the request. A rejected request must change nothing, and an accepted
//! one must produce the requested membership.
//!
//! The operator knows which disks are lost or damaged, and always keeps a majority of voters with
//! intact disks. Apart from that, it may request unwise changes.

use quorate_raft::{ChangeError, EntryId, Index, NodeId, Standing, Target};
use quorate_replica::{ChangeOutcome, ChangeRefused, Members};

use crate::checkers::membership::has_number;
use crate::checkers::{Checker, ensure, violated};
use crate::queue::Time;
use crate::runner::marks::Mark;
use crate::schedule::fault::Action;
use crate::schedule::random::Random;
use crate::wish::{ChangeKind, ClusterView, Plan};
use crate::workload::Workload;
use crate::world::member::{Crash, Health, id};
use crate::world::network::slot_of;
use crate::world::{Event, World};

/// The maximum number of steps between accepting a change and crashing.
const STEPS_MAX: u64 = 60;

/// The maximum number of committed entries that a promoted learner may lack.
const LAG_MAX: u64 = 4096;

#[derive(Debug, Default)]
pub(crate) struct Operator {
    /// The accepted changes, each with its member, incarnation and first entry.
    accepted: Vec<(usize, u32, EntryId)>,
    /// If set, the successor of a removed or demoted leader crashes, with this downtime.
    successor_down: Option<Time>,
}

/// A change request to one member.
struct ChangeRequest<'a> {
    member: usize,
    target: &'a Target,
    plan: &'a Plan,
    change: ChangeKind,
}

impl<W: Workload> World<W> {
    /// Requests or retries the change of a fault.
    pub(crate) fn run_operator(&mut self, number: usize) {
        let fault = &self.schedule.faults[number];
        let Action::Change { change, of_any, lasting, down, salt } = fault.action else { return };
        let until = fault.at + lasting;
        self.check_outcomes();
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
        let is_done =
            recipient.is_some_and(|member| self.request_change(member, change, down, &mut random));
        let pause = self.schedule.settings.election_timeout / 4;
        let again = self.now + random.between(pause / 4, pause * 2);
        if !is_done && again < until {
            self.queue.push(again, Event::FaultEnds { number });
        }
    }

    /// Sends a change request to a member. Returns true if no further request is needed.
    fn request_change(
        &mut self,
        member: usize,
        change: ChangeKind,
        down: Time,
        random: &mut Random,
    ) -> bool {
        let Some(plan) = self.plan(member, change, random) else { return true };
        self.start_new_members(member, &plan, random);
        let (voters, learners) = (plan.voters.clone(), plan.learners.clone());
        let expected = (random.below(3) == 0).then(|| self.expected_index(random)).flatten();
        let target = Target { voters, learners, expected };
        let request = ChangeRequest { member, target: &target, plan: &plan, change };
        let is_accepted = self.submit(&request);
        if is_accepted && random.below(2) == 0 {
            self.submit_second(&request);
        }
        if is_accepted && down > 0 {
            self.crash_after_change(member, change, down, random);
        }
        self.process_effects(member);
        change.is_forbidden() || is_accepted && !plan.is_first_step
    }

    /// Schedules a crash of the member that accepted a change, or of its successor.
    fn crash_after_change(
        &mut self,
        member: usize,
        change: ChangeKind,
        down: Time,
        random: &mut Random,
    ) {
        if change == ChangeKind::RemoveLeader && random.below(2) == 0 {
            self.operator.successor_down = Some(down);
            return;
        }
        let steps = u32::try_from(random.below(STEPS_MAX)).expect("small");
        let salt = u32::try_from(random.below(1 << 32)).expect("32 bits");
        self.members[member].crash_in.get_or_insert(Crash { steps, down, salt });
        self.marks.hit(Mark::CrashedChanging);
    }

    /// Crashes the target of a leadership transfer, if such a crash is pending.
    pub(crate) fn on_leadership_transfer(&mut self, leader: usize, to: NodeId) {
        let Some(replica) = &self.members[leader].replica else { return };
        if replica.raft().standing() == Standing::Voter || self.healing.is_some() {
            return;
        }
        if let Some(down) = self.operator.successor_down.take() {
            let salt = u32::try_from(self.random.below(1 << 32)).expect("32 bits");
            let crash = Crash { steps: 0, down, salt };
            self.members[slot_of(to.value())].crash_in.get_or_insert(crash);
        }
    }

    /// Plans a change based on the membership known to `member`.
    fn plan(&self, member: usize, change: ChangeKind, random: &mut Random) -> Option<Plan> {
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
        change.plan(members, known, random)
    }

    /// Starts new members after a random delay. Their initial membership may include them or not.
    fn start_new_members(&mut self, member: usize, plan: &Plan, random: &mut Random) {
        let Some(replica) = &self.members[member].replica else { return };
        let members = replica.members().clone();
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
    fn submit(&mut self, request: &ChangeRequest<'_>) -> bool {
        let now = self.local(request.member);
        let incarnation = self.members[request.member].incarnation;
        let Some(replica) = &mut self.members[request.member].replica else { return false };
        let state = (replica.raft().last(), replica.raft().membership_index());
        let members = replica.members().clone();
        match replica.change_membership(now, request.target, request.plan.contexts.clone()) {
            Ok(entry) => {
                let after = replica.members().clone();
                check_accepted(request, state.1, &members, &after);
                self.operator.accepted.push((request.member, incarnation, entry));
                self.check_promoted(request.member, &members, &after);
                self.trace.append(format_args!(" accepts {:?}", request.target));
                true
            }
            Err(rejected) => {
                let after = (replica.raft().last(), replica.raft().membership_index());
                ensure!(
                    after == state && *replica.members() == members,
                    Membership,
                    "member {} rejected a change ({rejected}), but its state changed from {state:?} \
                     to {after:?}",
                    request.member + 1
                );
                self.trace.append(format_args!(" rejects {:?}: {rejected}", request.target));
                self.on_change_rejected(request, rejected);
                false
            }
        }
    }

    fn on_change_rejected(&mut self, request: &ChangeRequest<'_>, rejected: ChangeRefused) {
        let mark = match rejected {
            ChangeRefused::WasRemoved { member } => {
                ensure!(
                    request.change == ChangeKind::Former,
                    Membership,
                    "member {member} was never removed, but member {} rejected it as removed",
                    request.member + 1
                );
                Mark::ChangeOfFormer
            }
            ChangeRefused::DiskFull => Mark::ChangeFull,
            ChangeRefused::Core(error) => match error {
                ChangeError::UnderWay { .. } => Mark::ChangeInProgress,
                ChangeError::TermNotCommitted => Mark::ChangeTooEarly,
                ChangeError::Transferring { .. } => Mark::ChangeTransferring,
                ChangeError::Unexpected { .. } => Mark::ChangeUnexpected,
                ChangeError::Lagging { .. } => Mark::PromotedLagging,
                ChangeError::Silent { .. } => Mark::PromotedSilent,
                ChangeError::QuorumUnreachable => Mark::ChangeUnreachable,
                ChangeError::NotALearner { .. } if request.change == ChangeKind::NonMember => {
                    Mark::ChangeOfNonMember
                }
                ChangeError::NotLeader { .. } => return,
                ChangeError::NoVoters
                | ChangeError::Overlap { .. }
                | ChangeError::TooManyVoters { .. }
                | ChangeError::TooManyMembers { .. }
                | ChangeError::NotALearner { .. } => unexpected_rejection(request, rejected),
            },
            ChangeRefused::ContextTooLarge { .. } | ChangeRefused::NotAMember { .. } => {
                unexpected_rejection(request, rejected)
            }
        };
        self.marks.hit(mark);
    }

    /// Checks that a second change is rejected while the first is in progress.
    fn submit_second(&mut self, first: &ChangeRequest<'_>) {
        let target = Target { expected: None, ..first.target.clone() };
        ensure!(
            !self.submit(&ChangeRequest { target: &target, ..*first }),
            Membership,
            "member {} accepted a change while another was in progress",
            first.member + 1
        );
    }

    /// Checks that each new voter has nearly all committed entries, and the term's first entry.
    fn check_promoted(&self, leader: usize, before: &Members, after: &Members) {
        let Some(replica) = &self.members[leader].replica else { return };
        let raft = replica.raft();
        let start = self.safety.start_of(raft.term()).unwrap_or_default();
        let new = after.membership.incoming.difference(&before.membership.incoming);
        for voter in new {
            let durable = self.safety.durable_last(*voter);
            ensure!(
                start <= durable.index && raft.commit().since(durable.index) <= LAG_MAX,
                Membership,
                "member {voter} is promoted with a log up to {durable}; term {} begins at {start}, \
                 and {} is committed",
                raft.term(),
                raft.commit()
            );
        }
    }

    /// Checks the outcomes that members report for the changes that they accepted.
    fn check_outcomes(&mut self) {
        let mut accepted = std::mem::take(&mut self.operator.accepted);
        accepted.retain(|(member, incarnation, entry)| {
            let here = &self.members[*member];
            let Some(replica) = here.replica.as_ref().filter(|_| here.incarnation == *incarnation)
            else {
                return false;
            };
            let is_committed = self.safety.memberships.is_committed((entry.index, entry.term));
            let outcome = replica.change_outcome(*entry);
            let is_correct = match outcome {
                ChangeOutcome::Done => is_committed,
                ChangeOutcome::Lost => !is_committed,
                ChangeOutcome::Pending | ChangeOutcome::Unknown => true,
            };
            ensure!(
                is_correct,
                Membership,
                "member {} reports the change at {entry} as {outcome:?}; the commit index is {}",
                member + 1,
                self.safety.commit()
            );
            outcome == ChangeOutcome::Pending
        });
        self.operator.accepted = accepted;
    }
}

/// Checks that an accepted change matches its request.
fn check_accepted(request: &ChangeRequest<'_>, index: Index, before: &Members, after: &Members) {
    let ChangeRequest { member, target, plan, change } = request;
    ensure!(
        !change.is_forbidden(),
        Membership,
        "member {} accepted the forbidden change {target:?} ({change:?}) to the members {before:?}",
        member + 1
    );
    ensure!(
        target.expected.is_none_or(|expected| expected == index),
        Membership,
        "member {} accepted a change that expects membership index {:?}, but the index is {index}",
        member + 1,
        target.expected
    );
    let membership = &after.membership;
    let learners = membership.learners.union(&membership.learners_next).copied().collect();
    let is_known = plan.contexts.iter().all(|(id, known)| after.contexts.get(id) == Some(known));
    ensure!(
        membership.incoming == target.voters && target.learners == learners && is_known,
        Membership,
        "member {} received the request {plan:?}, but produced {after:?}",
        member + 1
    );
}

/// Fails the run because a rejection does not apply to the request.
fn unexpected_rejection(request: &ChangeRequest<'_>, rejected: ChangeRefused) -> ! {
    violated(
        Checker::Membership,
        format!("member {} rejects {:?}: {rejected}", request.member + 1, request.target),
    )
}
