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

use crate::fault::What;
use crate::marks::Mark;
use crate::member::{Crash, Fitness, id};
use crate::network::place;
use crate::queue::Time;
use crate::random::Random;
use crate::roll::has_number;
use crate::violation::{Checker, demand, violated};
use crate::wish::{Known, Plan, Wish};
use crate::workload::Workload;
use crate::world::{Event, World};

/// The maximum number of steps between accepting a change and crashing.
const STEPS_MAX: u64 = 60;

/// The maximum number of committed entries that a promoted learner may lack.
const LAG_MAX: u64 = 4096;

#[derive(Debug, Default)]
pub(crate) struct Operator {
    /// The accepted changes, each with its member, incarnation and first entry.
    taken: Vec<(usize, u32, EntryId)>,
    /// If set, the successor of a removed or demoted leader crashes, with this downtime.
    successor_down: Option<Time>,
}

/// A change request to one member.
struct Ask<'a> {
    member: usize,
    target: &'a Target,
    plan: &'a Plan,
    wish: Wish,
}

impl<W: Workload> World<W> {
    /// Requests or retries the change of a fault.
    pub(crate) fn operate(&mut self, number: usize) {
        let fault = &self.schedule.faults[number];
        let What::Change { wish, of_any, lasting, down, salt } = fault.what else { return };
        let until = fault.at + lasting;
        self.check_outcomes();
        let mut random = Random::new(u64::from(salt), 12);
        let asked = if of_any && random.below(2) == 0 {
            Some(random.place(self.members.len()))
        } else {
            self.leader()
        };
        let is_awake = |member: &usize| {
            self.members[*member].is_up() && self.members[*member].paused_until <= self.now
        };
        let asked = asked.filter(is_awake);
        let is_done = asked.is_some_and(|member| self.change(member, wish, down, &mut random));
        let pause = self.schedule.settings.election_timeout / 4;
        let again = self.now + random.between(pause / 4, pause * 2);
        if !is_done && again < until {
            self.queue.push(again, Event::FaultEnds { number });
        }
    }

    /// Sends a change request to a member. Returns true if no further request is needed.
    fn change(&mut self, member: usize, wish: Wish, down: Time, random: &mut Random) -> bool {
        let Some(plan) = self.plan(member, wish, random) else { return true };
        self.welcome(member, &plan, random);
        let (voters, learners) = (plan.voters.clone(), plan.learners.clone());
        let expected = (random.below(3) == 0).then(|| self.expectation(random)).flatten();
        let target = Target { voters, learners, expected };
        let ask = Ask { member, target: &target, plan: &plan, wish };
        let is_taken = self.ask_for(&ask);
        if is_taken && random.below(2) == 0 {
            self.ask_for_two(&ask);
        }
        if is_taken && down > 0 {
            self.strike(member, wish, down, random);
        }
        self.settle(member);
        wish.is_forbidden() || is_taken && !plan.is_first_step
    }

    /// Schedules a crash of the member that accepted a change, or of its successor.
    fn strike(&mut self, member: usize, wish: Wish, down: Time, random: &mut Random) {
        if wish == Wish::RemoveLeader && random.below(2) == 0 {
            self.operator.successor_down = Some(down);
            return;
        }
        let steps = u32::try_from(random.below(STEPS_MAX)).expect("small");
        let salt = u32::try_from(random.below(1 << 32)).expect("32 bits");
        self.members[member].crash_in.get_or_insert(Crash { steps, down, salt });
        self.marks.hit(Mark::CrashedChanging);
    }

    /// Crashes the target of a leadership transfer, if such a crash is pending.
    pub(crate) fn on_handing_over(&mut self, leader: usize, to: NodeId) {
        let Some(replica) = &self.members[leader].replica else { return };
        if replica.raft().standing() == Standing::Voter || self.healing.is_some() {
            return;
        }
        if let Some(down) = self.operator.successor_down.take() {
            let salt = u32::try_from(self.random.below(1 << 32)).expect("32 bits");
            let crash = Crash { steps: 0, down, salt };
            self.members[place(to.value())].crash_in.get_or_insert(crash);
        }
    }

    /// Plans a change based on the membership known to `member`.
    fn plan(&self, member: usize, wish: Wish, random: &mut Random) -> Option<Plan> {
        let members = self.members[member].replica.as_ref()?.members();
        let is_new = |id: &NodeId| {
            let mut removed = members.removed.iter();
            !has_number(&members.membership, *id) && removed.all(|gone| gone.value() != id.value())
        };
        // An operator does not know the data directory of a future member.
        let spares: Vec<NodeId> = (self.schedule.settings.members..self.members.len())
            .filter(|place| self.members[*place].fitness != Fitness::Gone)
            .map(id)
            .filter(is_new)
            .collect();
        let all = || members.membership.members();
        let is_lost = |id: &NodeId| 0 < id.directory() && self.members[place(id.value())].id != *id;
        let lost: Vec<NodeId> = all().filter(is_lost).collect();
        let unreliable = all().filter(|id| !self.keeps_disk(*id)).collect();
        let leader = self.leader().map(|leader| self.members[leader].id);
        let known = Known { leader, spares: &spares, lost: &lost, unreliable: &unreliable };
        wish.plan(members, known, random)
    }

    /// Starts new members after a random delay. Their initial membership may include them or not.
    fn welcome(&mut self, member: usize, plan: &Plan, random: &mut Random) {
        let Some(replica) = &self.members[member].replica else { return };
        let members = replica.members().clone();
        for new in plan.learners.iter().filter(|id| !members.membership.is_member(**id)) {
            let here = &mut self.members[place(new.value())];
            if here.life > 0 || here.joined.is_some() || members.removed.contains(new) {
                continue;
            }
            let mut joined = members.clone();
            if random.below(2) == 0 {
                joined.membership.learners.insert(*new);
            }
            here.joined = Some(joined);
            let patience = 4 * self.schedule.settings.election_timeout;
            let at = self.now + random.magnitude(1, patience);
            self.queue.push(at, Event::Start { member: place(new.value()), life: 0 });
        }
    }

    /// Returns the membership index of a random member, which may be outdated.
    fn expectation(&self, random: &mut Random) -> Option<Index> {
        let member = random.place(self.members.len());
        self.members[member].replica.as_ref().map(|replica| replica.raft().membership_index())
    }

    /// Submits a request and returns whether it was accepted.
    fn ask_for(&mut self, ask: &Ask<'_>) -> bool {
        let now = self.local(ask.member);
        let life = self.members[ask.member].life;
        let Some(replica) = &mut self.members[ask.member].replica else { return false };
        let state = (replica.raft().last(), replica.raft().membership_index());
        let members = replica.members().clone();
        match replica.change_membership(now, ask.target, ask.plan.contexts.clone()) {
            Ok(entry) => {
                let after = replica.members().clone();
                check_taken(ask, state.1, &members, &after);
                self.operator.taken.push((ask.member, life, entry));
                self.check_promoted(ask.member, &members, &after);
                self.trace.say(format_args!(" accepts {:?}", ask.target));
                true
            }
            Err(refused) => {
                let after = (replica.raft().last(), replica.raft().membership_index());
                demand!(
                    after == state && *replica.members() == members,
                    Membership,
                    "member {} rejected a change ({refused}), but its state changed from {state:?} \
                     to {after:?}",
                    ask.member + 1
                );
                self.trace.say(format_args!(" rejects {:?}: {refused}", ask.target));
                self.on_change_refused(ask, refused);
                false
            }
        }
    }

    fn on_change_refused(&mut self, ask: &Ask<'_>, refused: ChangeRefused) {
        let mark = match refused {
            ChangeRefused::WasRemoved { member } => {
                demand!(
                    ask.wish == Wish::Former,
                    Membership,
                    "member {member} was never removed, but member {} rejected it as removed",
                    ask.member + 1
                );
                Mark::ChangeOfFormer
            }
            ChangeRefused::DiskFull => Mark::ChangeFull,
            ChangeRefused::Core(error) => match error {
                ChangeError::UnderWay { .. } => Mark::ChangeUnderWay,
                ChangeError::TermNotCommitted => Mark::ChangeTooEarly,
                ChangeError::Transferring { .. } => Mark::ChangeTransferring,
                ChangeError::Unexpected { .. } => Mark::ChangeUnexpected,
                ChangeError::Lagging { .. } => Mark::PromotedLagging,
                ChangeError::Silent { .. } => Mark::PromotedSilent,
                ChangeError::QuorumUnreachable => Mark::ChangeUnreachable,
                ChangeError::NotALearner { .. } if ask.wish == Wish::Stranger => {
                    Mark::ChangeOfStranger
                }
                ChangeError::NotLeader { .. } => return,
                ChangeError::NoVoters
                | ChangeError::Overlap { .. }
                | ChangeError::TooManyVoters { .. }
                | ChangeError::TooManyMembers { .. }
                | ChangeError::NotALearner { .. } => unasked(ask, refused),
            },
            ChangeRefused::ContextTooLarge { .. } | ChangeRefused::NotAMember { .. } => {
                unasked(ask, refused)
            }
        };
        self.marks.hit(mark);
    }

    /// Checks that a second change is rejected while the first is in progress.
    fn ask_for_two(&mut self, first: &Ask<'_>) {
        let target = Target { expected: None, ..first.target.clone() };
        demand!(
            !self.ask_for(&Ask { target: &target, ..*first }),
            Membership,
            "member {} accepted a change while another was in progress",
            first.member + 1
        );
    }

    /// Checks that each new voter has nearly all committed entries, and the term's first entry.
    fn check_promoted(&self, leader: usize, before: &Members, after: &Members) {
        let Some(replica) = &self.members[leader].replica else { return };
        let raft = replica.raft();
        let start = self.watch.start_of(raft.term()).unwrap_or_default();
        let new = after.membership.incoming.difference(&before.membership.incoming);
        for voter in new {
            let durable = self.watch.durable_last(*voter);
            demand!(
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
        let mut taken = std::mem::take(&mut self.operator.taken);
        taken.retain(|(member, life, entry)| {
            let here = &self.members[*member];
            let Some(replica) = here.replica.as_ref().filter(|_| here.life == *life) else {
                return false;
            };
            let is_committed = self.watch.roll.is_committed((entry.index, entry.term));
            let outcome = replica.change_outcome(*entry);
            let is_so = match outcome {
                ChangeOutcome::Done => is_committed,
                ChangeOutcome::Lost => !is_committed,
                ChangeOutcome::Pending | ChangeOutcome::Unknown => true,
            };
            demand!(
                is_so,
                Membership,
                "member {} reports the change at {entry} as {outcome:?}; the commit index is {}",
                member + 1,
                self.watch.commit()
            );
            outcome == ChangeOutcome::Pending
        });
        self.operator.taken = taken;
    }
}

/// Checks that an accepted change matches its request.
fn check_taken(ask: &Ask<'_>, index: Index, before: &Members, after: &Members) {
    let Ask { member, target, plan, wish } = ask;
    demand!(
        !wish.is_forbidden(),
        Membership,
        "member {} accepted the forbidden change {target:?} ({wish:?}) to the members {before:?}",
        member + 1
    );
    demand!(
        target.expected.is_none_or(|expected| expected == index),
        Membership,
        "member {} accepted a change that expects membership index {:?}, but the index is {index}",
        member + 1,
        target.expected
    );
    let membership = &after.membership;
    let learners = membership.learners.union(&membership.learners_next).copied().collect();
    let is_known = plan.contexts.iter().all(|(id, known)| after.contexts.get(id) == Some(known));
    demand!(
        membership.incoming == target.voters && target.learners == learners && is_known,
        Membership,
        "member {} received the request {plan:?}, but produced {after:?}",
        member + 1
    );
}

/// Fails the run because a rejection does not apply to the request.
fn unasked(ask: &Ask<'_>, refused: ChangeRefused) -> ! {
    violated(
        Checker::Membership,
        format!("member {} rejects {:?}: {refused}", ask.member + 1, ask.target),
    )
}
