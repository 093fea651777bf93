//! Members that run different programs, and an operator who upgrades, rolls back and finalizes.
//!
//! A *program* is a simulated build. All programs run the same code, but each supports another
//! [`Version`]. If a member stops because its program is too old, the operator replaces that
//! program. `checkers/membership/versions.rs` has the checks.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use quorate_raft::{EntryId, Instant, Message, NodeId};
use quorate_replica::{
    Body, ChangeRejected, Greeting, PeerMessage, Release, UnsupportedVersion, UpgradePolicy,
    Version,
};

use crate::checkers::ensure;
use crate::clients::limits;
use crate::faults::ChangeKind;
use crate::runner::Mark;
use crate::schedule::{Action, Fault, Random, Schedule};
use crate::workload::Workload;
use crate::world::{Crash, Event, Machine, Time, World, slot_of};

/// The releases and state machine versions by which each program is ahead of the oldest one. Some
/// neighbours are ahead of each other in different parts.
const PROGRAMS: [(u16, u32); 8] = [(0, 0), (0, 1), (1, 0), (1, 1), (1, 2), (2, 2), (2, 3), (3, 3)];

/// The number of the program that supports all versions.
pub(crate) const NEWEST: usize = PROGRAMS.len() - 1;

/// The state of the upgrades in a run.
#[derive(Debug)]
pub(crate) struct Upgrades {
    /// True if the schedule changes any program.
    is_mixed: bool,
    /// The version of the workload's state machine.
    pub(crate) machine: u32,
    /// True if greetings omit the cluster version. Only an entry or a snapshot then stops a member.
    has_silent_greetings: bool,
    /// The last entry with which the operator has raised the version.
    pub(crate) requested: Option<EntryId>,
    random: Random,
}

/// A process's greeting.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Greeted {
    pub(crate) from: NodeId,
    incarnation: u32,
    pub(crate) greeting: Greeting,
    /// The time on the receiver's clock.
    pub(crate) at: Instant,
}

/// The greetings of a member's last process.
#[derive(Debug, Default)]
pub(crate) struct Greetings {
    /// Its own greeting at its start.
    pub(crate) own: Option<Greeted>,
    /// Its own greeting at its stop, if that was clean.
    pub(crate) at_clean_stop: Option<Greeting>,
    /// The last greeting of each peer, by slot.
    pub(crate) peers: BTreeMap<usize, Greeted>,
    /// The arrival of each peer's last message, by slot.
    pub(crate) heard_at: BTreeMap<usize, Instant>,
}

impl Upgrades {
    pub(crate) fn new(schedule: &Schedule, machine: u32) -> Self {
        let is_upgrade = |fault: &Fault| matches!(fault.action, Action::Upgrade { .. });
        let mut random = Random::new(schedule.seed, 54);
        Self {
            is_mixed: schedule.faults.iter().any(is_upgrade),
            machine,
            has_silent_greetings: random.below(2) == 0,
            requested: None,
            random,
        }
    }

    /// Returns the highest version that a program supports. The oldest program of a mixed run has
    /// the previous version of the workload's state machine.
    pub(crate) fn supported(&self, program: usize) -> Version {
        if !self.is_mixed {
            return Version { release: Release::CURRENT, machine: self.machine };
        }

        let (releases, machines) = PROGRAMS[program];
        Version {
            release: Release { minor: Release::FIRST.minor + releases, ..Release::FIRST },
            machine: self.machine.saturating_sub(1).saturating_add(machines),
        }
    }

    /// Returns the oldest program that supports `version`.
    fn program_for(&self, version: Version) -> usize {
        (0..NEWEST).find(|program| self.supported(*program).covers(version)).unwrap_or(NEWEST)
    }
}

impl<W: Workload> World<W> {
    /// Returns a program's settings for upgrades.
    pub(crate) fn upgrade_policy(&self, program: usize) -> UpgradePolicy {
        let delay = self.schedule.settings.upgrade_delay;
        let release = self.upgrades.supported(program).release;
        let delay = (delay > 0).then(|| Duration::from_micros(delay));
        UpgradePolicy { delay, release }
    }

    /// Wraps the workload's state machine for a member that runs `program`.
    pub(crate) fn machine_of(
        &self,
        member: usize,
        program: usize,
        machine: W::Machine,
    ) -> Machine<W::Machine> {
        let limits = limits(&self.schedule.settings);
        let log = Rc::clone(&self.applied_log);
        let supported = self.upgrades.supported(program);
        let has_stamps = self.upgrades.is_mixed;

        let mut machine = Machine::new(member + 1, machine, limits, log, supported, has_stamps);
        machine.keeps_database = W::ON_DISK.is_some();
        machine
    }

    /// Restarts a member with another program, after a crash or a clean shutdown.
    pub(crate) fn change_program(&mut self, member: usize, program: usize, down: Time, salt: u32) {
        let before = std::mem::replace(&mut self.members[member].program, program);
        if program < before {
            self.marks.hit(Mark::RolledBack);
        }

        if salt.is_multiple_of(3) {
            self.crash(member, Crash { steps: 0, down, salt });
        } else {
            self.stop(member, down);
        }
    }

    /// Gives a newer program to a member that has reported an unsupported version. Returns the time
    /// that the operator needs.
    pub(crate) fn on_unsupported(&mut self, member: usize, error: UnsupportedVersion) -> Time {
        self.check_unsupported(member, error);
        self.trace.append(format_args!(" needs version {}", error.needed));

        self.members[member].program = self.upgrades.program_for(error.needed);
        let timeouts = if self.healing.is_some() { 0 } else { 4 };
        self.upgrades
            .random
            .magnitude(1000, 1000 + timeouts * self.schedule.settings.election_timeout)
    }

    /// Forgets the greetings of a member's previous process.
    pub(crate) fn reset_greetings(&mut self, member: usize) {
        let at = self.local(member);
        let greeting = self.members[member].replica.as_ref().map(|replica| replica.greeting(at));
        if let Some(greeting) = greeting {
            self.check_initial_delay(member, greeting);
        }

        let here = &mut self.members[member];
        let from = here.id;
        let incarnation = here.incarnation;

        let own = greeting.map(|greeting| Greeted { from, incarnation, greeting, at });
        here.greetings = Greetings { own, ..Greetings::default() };
    }

    /// Passes a peer's greeting to a member. As in production, a member connects only to the peers
    /// that it knows.
    pub(crate) fn greet(&mut self, member: usize, peer: usize) {
        let at = self.local(member);
        let there = &self.members[peer];
        let Some(first) = there.greetings.own else { return };

        let current = there.replica.as_ref().map(|replica| replica.greeting(self.local(peer)));
        let mut greeting = current.unwrap_or(first.greeting);
        if self.upgrades.has_silent_greetings {
            greeting.cluster = Version::FIRST;
        }

        let here = &mut self.members[member];
        let Some(replica) = &mut here.replica else { return };
        let is_known = |slot: usize| replica.raft().peers().any(|id| slot_of(id.value()) == slot);
        here.greetings.peers.retain(|slot, _| is_known(*slot));
        if is_known(peer) {
            here.greetings.peers.insert(peer, Greeted { greeting, at, ..first });
            replica.greeted(at, first.from, greeting);
        }
    }

    /// Records a message that is about to reach a member. In production, a response arrives on a
    /// connection that began with a greeting, so a missing greeting is delivered first.
    pub(crate) fn before_receiving(&mut self, member: usize, message: &PeerMessage) {
        let now = self.local(member);
        let peer = slot_of(message.from.value());
        self.members[member].greetings.heard_at.insert(peer, now);

        let is_response = matches!(
            message.body,
            Body::Raft(
                Message::VoteReply { .. }
                    | Message::AppendAccepted { .. }
                    | Message::HeartbeatReply { .. }
            )
        );

        let known = self.members[member].greetings.peers.get(&peer);
        let latest = self.members[peer].greetings.own;
        if is_response && known.map(|it| it.incarnation) != latest.map(|it| it.incarnation) {
            self.greet(member, peer);
        }
    }

    /// Requests or retries the finalization that fault `number` of the schedule describes.
    pub(crate) fn run_finalization(&mut self, number: usize) {
        let fault = &self.schedule.faults[number];
        let Action::Finalize { lasting, down, salt } = fault.action else { return };
        let until = fault.at + lasting;
        let mut random = Random::new(u64::from(salt), 55);

        let leader = self.leader().filter(|at| self.members[*at].paused_until <= self.now);
        let Some((leader, before)) = leader.and_then(|at| Some((at, self.finalize(at)?))) else {
            let again = self.now + self.schedule.settings.election_timeout / 4;
            if again < until {
                self.queue.push(again, Event::FaultEnds { number });
            }
            return;
        };

        // The leader may fail now, and a rollback of any member may race with the new entry.
        if down > 0 && random.below(2) == 0 {
            self.plan_crash(leader, ChangeKind::Same, down, &mut random);
        }
        self.process_effects(leader);

        if down > 0 && random.below(3) > 0 {
            self.marks.hit(Mark::RollbackRaced);
            let member = random.index(self.members.len());
            let old = self.upgrades.program_for(before);
            self.change_program(member, old, random.magnitude(1, down), salt);
        }
    }

    /// Asks a leader to raise the version. If it accepts, returns the previous version.
    pub(crate) fn finalize(&mut self, leader: usize) -> Option<Version> {
        let now = self.local(leader);
        let here = &mut self.members[leader];
        let replica = here.replica.as_mut()?;
        let before = replica.members().version;
        let last = replica.raft().last();

        let result = replica.finalize_upgrade(now);
        self.trace.append(format_args!(" finalizes: {result:?}"));

        let is_raised = before != replica.members().version;
        let entry = (replica.raft().last() != last).then(|| replica.raft().last());
        ensure!(
            result.unwrap_or_default() == entry && is_raised == entry.is_some(),
            Version,
            "member {} answers a finalization with {result:?}, but has appended {entry:?}, and its \
             version went from {before} to {}",
            leader + 1,
            replica.members().version
        );

        if let Err(ChangeRejected::NotUpgraded { .. }) = result {
            self.marks.hit(Mark::FinalizedTooEarly);
        }

        self.upgrades.requested = Some(entry?);
        self.accepted.await_outcome(leader, here.incarnation, entry?);
        Some(before)
    }
}
