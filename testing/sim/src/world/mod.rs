//! The world: members, clients, links, disks and clocks, driven by one queue of events.
//!
//! Events are processed one at a time. A member receives the event, its effects are executed, and
//! the checkers run. Everything depends only on the schedule and the code under test, so a schedule
//! always produces the same run.

mod background;
#[cfg(feature = "server")]
mod coordination;
mod database;
pub(crate) mod member;
pub(crate) mod network;
pub(crate) mod observation;
pub(crate) mod process;
#[cfg_attr(not(feature = "server"), path = "no_server.rs")]
mod server;
mod snapshot_io;
pub(crate) mod state_machine;
mod step;
#[cfg(test)]
mod tests;
pub(crate) mod time;

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use quorate_log::DiskSpace;
use quorate_raft::{Message, NodeId};
use quorate_replica::{Body, CheckPolicy, PeerMessage, RawStateMachine, Replica};

use crate::checkers::{
    Accepted, AppliedLog, Checker, Promises, Rehearsals, SafetyChecker, Steady, Timers, ensure,
    violated,
};
use crate::clients::{Clients, limits};
use crate::faults::{Losses, OldCopies, Operator, Triggers, Upgrades, founders};
use crate::runner::{EventSummary, Mark, Marks, MemberSummary, Trace};
use crate::schedule::{Random, Schedule};
use crate::workload::{Reply, Workload};

pub use database::Database;
pub(crate) use member::{
    CHECKS, Crash, Health, Job, Member, PendingSnapshotJob, Reader, has_timed_snapshots, id, setup,
};
pub(crate) use network::{Delivery, Network, SendResult, slot_of};
pub(crate) use observation::Observation;
pub(crate) use process::{RESTART, RESTORE_OPERATIONS, RETRY};
pub(crate) use server::Coordination;
pub(crate) use snapshot_io::intact_checkpoints;
pub(crate) use state_machine::{
    CommandResponse, Machine, ReplySource, Tested, encode_command, known_part, numbered,
    split_command,
};
pub(crate) use time::{Clock, NORMAL_RATE, Queue, SECOND, Time};

/// The number of events at a single instant that indicates a livelock.
const MOMENT_EVENTS_MAX: u64 = 200_000;

/// The number of queued events that indicates a flood of messages.
const QUEUED_EVENTS_MAX: usize = 500_000;

/// The interval of the expensive checks, in simulated time.
pub(crate) const INSPECT_INTERVAL: Time = 60_000_000;

/// The complete state of a simulation.
///
/// This file contains the event loop. The other methods are grouped by topic:
///
/// - `step.rs`, `background.rs`, `snapshot_io.rs`: the effects of a member
/// - `process.rs`: starts, shutdowns and crashes
/// - `network.rs`: connections
/// - `clients/requests.rs`: client requests and retries
/// - `server.rs`, `coordination.rs`: the server's store, watchers, leases and locks
/// - `no_server.rs`: their replacement without the feature `server`
/// - `faults/`: fault injection
/// - `checkers/{per_step.rs,membership,safety}`: checks during faults
/// - `checkers/{liveness.rs,steady}`: the healing and the steady phase
pub(crate) struct World<W: Workload> {
    pub(crate) schedule: Schedule,
    pub(crate) now: Time,
    pub(crate) queue: Queue<Event>,
    pub(crate) members: Vec<Member<W::Machine>>,
    pub(crate) clients: Clients<W>,
    /// The tasks that generate all operations, if the settings enable them.
    pub(crate) coordination: Option<Coordination>,
    pub(crate) network: Network,
    pub(crate) safety: SafetyChecker,
    pub(crate) promises: Promises,
    pub(crate) timers: Timers,
    pub(crate) rehearsals: Rehearsals,
    pub(crate) accepted: Accepted,
    pub(crate) applied_log: Rc<RefCell<AppliedLog<Reply<W>>>>,
    pub(crate) marks: Marks,
    pub(crate) trace: Trace,
    /// The observations of the current event, if the world is under manual control.
    pub(crate) observations: Option<Vec<Observation>>,
    /// The frequency of the members' consistency checks.
    pub(crate) checks: CheckPolicy,
    /// The random stream for all purposes that have no stream of their own.
    pub(crate) random: Random,
    /// The random stream for the durations of background jobs.
    pub(crate) job_random: Random,
    /// False if no job is ever slow. A leader whose apply stalls transfers its leadership.
    pub(crate) has_slow_jobs: bool,
    pub(crate) deliveries: Vec<Delivery>,
    /// True while a member handles a forged message.
    pub(crate) is_forged: bool,
    /// The state of the healing phase, once it has begun.
    pub(crate) healing: Option<crate::checkers::liveness::Healing>,
    /// The state of the steady phase, once it has begun.
    pub(crate) steady: Option<Steady>,
    pub(crate) triggers: Triggers,
    pub(crate) operator: Operator,
    pub(crate) upgrades: Upgrades,
    pub(crate) losses: Losses,
    pub(crate) old_copies: OldCopies<W::Machine>,
    pub(crate) is_over: bool,
    /// True once clients start no more operations.
    pub(crate) is_closing: bool,
}

/// An event of the simulation.
#[doc(hidden)]
#[derive(Debug)]
pub enum Event {
    /// A message arrives at a member. A replayed message has no connection.
    Arrive { message: PeerMessage, connection: Option<u32> },
    /// A member's timer may be due.
    Timer { member: usize },
    /// A log write completes.
    Synced { member: usize, number: u64 },
    /// A step of a snapshot job completes.
    CheckpointDone { member: usize, number: u64 },
    /// A job of the state machine completes.
    Applied { member: usize, incarnation: u32 },
    /// The oldest log read for a peer completes.
    AppendRead { member: usize, incarnation: u32 },
    /// A process starts.
    Start { member: usize, incarnation: u32 },
    /// A member learns that a connection was made.
    Connected { member: usize, peer: usize, incarnation: u32 },
    /// A member learns that a connection broke.
    Disconnected { member: usize, peer: NodeId, incarnation: u32 },
    /// A member resumes work that it had deferred.
    Continue { member: usize, incarnation: u32 },
    /// A fault of the schedule starts.
    Fault { number: usize },
    /// A fault of the schedule ends.
    FaultEnds { number: usize },
    /// A client begins its next operation.
    Begin { client: usize },
    /// An attempt at an operation reaches a member.
    Request { attempt: usize, member: usize },
    /// An answer reaches its client.
    Answer { attempt: usize },
    /// A rejection reaches its client.
    Reject { attempt: usize },
    /// A client's retry may be due.
    Retry { operation: usize },
    /// A client's request times out.
    GiveUp { operation: usize },
    /// The expensive checks run on a member.
    Inspect { member: usize },
    /// The fault phase ends and at least a quorum is healed.
    Heal,
    /// The liveness checker tests whether the cluster has recovered.
    CheckHealing,
    /// The steady phase may advance to its next stage.
    CheckSteady,
    /// A removed member stops permanently.
    Decommission { member: usize },
    /// The tasks for watchers, leases and locks run.
    Tick,
}

impl<W: Workload> World<W> {
    /// Creates the world. See [`Trace::new`] for `lines` and `every`.
    pub(crate) fn new(
        mut workload: W,
        schedule: Schedule,
        lines: Option<Box<dyn io::Write>>,
        every: u64,
    ) -> Self {
        let settings = &schedule.settings;
        let seed = schedule.seed;
        let all = settings.all();
        workload.prepare(settings, seed);
        let upgrades = Upgrades::new(&schedule, workload.machine().version());

        let mut world = Self {
            now: 0,
            queue: Queue::new(),
            members: (0..all).map(Member::new).collect(),
            clients: Clients::new(workload, settings, seed),
            coordination: Self::new_coordination(settings, seed),
            network: Network::new(settings, schedule.rates, seed),
            safety: SafetyChecker::new(founders(settings.members), all),
            promises: Promises::new(all),
            timers: Timers::new(all),
            rehearsals: Rehearsals::new(seed),
            accepted: Accepted::default(),
            applied_log: Rc::new(RefCell::new(AppliedLog::new(limits(settings)))),
            marks: Marks::default(),
            trace: Trace::new(lines, every),
            observations: None,
            checks: CHECKS,
            random: Random::new(seed, 4),
            job_random: Random::new(seed, 41),
            has_slow_jobs: true,
            deliveries: Vec::new(),
            is_forged: false,
            healing: None,
            steady: None,
            triggers: Triggers::default(),
            operator: Operator::default(),
            upgrades,
            losses: Losses::default(),
            old_copies: OldCopies::new(),
            is_over: false,
            is_closing: false,
            schedule,
        };

        world.prepare();
        world
    }

    /// Removes and returns the coverage marks of the run.
    pub(crate) fn take_marks(&mut self) -> Marks {
        let mut marks = std::mem::take(&mut self.marks);
        if let Some(coordination) = &self.coordination {
            marks.merge(coordination.marks());
        }

        // A state machine that panicked may still hold the borrow.
        if let Ok(applied_log) = self.applied_log.try_borrow() {
            marks.merge(&applied_log.marks);
        }

        marks
    }

    fn prepare(&mut self) {
        let duration = self.schedule.settings.duration;
        for member in 0..self.members.len() {
            // Spare members start when they are added.
            if member < self.schedule.settings.members {
                let at = self.random.between(1, 20_000);
                self.queue.push(at, Event::Start { member, incarnation: 0 });
            }
            let first = self.random.below(INSPECT_INTERVAL);
            self.queue.push(first, Event::Inspect { member });
        }

        for client in 0..self.clients.count() {
            let at = self.schedule.settings.quiet + self.clients.pause(client);
            self.queue.push(at, Event::Begin { client });
        }

        for (number, fault) in self.schedule.faults.iter().enumerate() {
            if fault.at < duration {
                self.queue.push(fault.at, Event::Fault { number });
            }
        }

        if self.coordination.is_some() {
            self.queue.push(self.schedule.settings.quiet, Event::Tick);
        }
        self.queue.push(duration, Event::Heal);
    }

    /// Runs to the end. Panics if a checker or an assertion in the code under test fails.
    pub(crate) fn run(&mut self) {
        self.run_small_simulations();
        self.run_until(Time::MAX);
        self.finish();
    }

    /// Runs until the time `end`, or until the run is over.
    pub(crate) fn run_until(&mut self, end: Time) {
        let mut moment = 0;
        let mut events = 0;
        while !self.is_over {
            let Some((at, event)) = self.queue.pop() else {
                violated(Checker::Liveness, "the event queue is empty".to_owned());
            };
            if at > end {
                self.queue.push(at, event);
                self.now = end;
                return;
            }

            events = if at == moment { events + 1 } else { 0 };
            ensure!(
                events < MOMENT_EVENTS_MAX,
                Liveness,
                "{events} events occurred without time advancing"
            );
            let queued = self.queue.len();
            ensure!(queued < QUEUED_EVENTS_MAX, Liveness, "{queued} events are waiting");

            moment = at;
            self.now = at;
            self.process_event(event);
        }
    }

    /// Records an observation, if the world is under manual control.
    pub(crate) fn observe(&mut self, observation: impl FnOnce() -> Observation) {
        if let Some(observations) = &mut self.observations {
            observations.push(observation());
        }
    }

    pub(crate) fn process_event(&mut self, event: Event) {
        let Some(event) = self.postpone(event) else { return };
        if let Event::Inspect { member } = event {
            // An inspection changes nothing, so it is not part of the trace.
            self.inspect(member);
            return;
        }

        self.begin(&event);
        let member = event.member();
        if let Some(member) = member {
            self.on_waking(member);
        }

        self.dispatch(event);
        if let Some(member) = member {
            self.trace_state(member);
        }

        self.trace.end();
    }

    /// Postpones an event if its member is paused, and returns it otherwise.
    fn postpone(&mut self, event: Event) -> Option<Event> {
        let Some(member) = event.member() else { return Some(event) };
        let until = self.members[member].paused_until;
        if until <= self.now || matches!(event, Event::Start { .. } | Event::Inspect { .. }) {
            return Some(event);
        }

        if let Event::Timer { .. } = event {
            if self.members[member].timer_at != Some(self.now) {
                return None;
            }
            self.members[member].timer_at = Some(until);
        }

        self.queue.push(until, event);
        None
    }

    /// Handles the first event after a member's pause.
    fn on_waking(&mut self, member: usize) {
        if std::mem::take(&mut self.members[member].paused_until) == 0 {
            return;
        }

        let term = self.safety.seen[member].term;
        let is_deposed = self.safety.seen.iter().any(|seen| seen.is_leader && term < seen.term);
        if self.members[member].is_leader() && is_deposed {
            self.marks.hit(Mark::WokeDeposed);
        }
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Arrive { message, connection } => self.arrive(message, connection),
            Event::Timer { member } => self.on_timer(member),
            Event::Synced { member, number } => self.on_synced(member, number),
            Event::CheckpointDone { member, number } => self.on_snapshot_done(member, number),
            Event::Applied { member, incarnation } => self.on_applied(member, incarnation),
            Event::AppendRead { member, incarnation } => self.on_append_read(member, incarnation),
            Event::Start { member, incarnation } => self.start(member, incarnation),
            Event::Connected { member, peer, incarnation } => {
                self.on_connected(member, peer, incarnation)
            }
            Event::Disconnected { member, peer, incarnation } => {
                self.on_disconnected(member, peer, incarnation)
            }
            Event::Continue { member, incarnation } => {
                if self.members[member].incarnation == incarnation {
                    self.process_effects(member);
                }
            }
            Event::Fault { number } => self.inject(number),
            Event::FaultEnds { number } => self.end_fault(number),
            Event::Begin { client } => self.begin_operation(client),
            Event::Request { attempt, member } => self.on_request(attempt, member),
            Event::Answer { attempt } => self.on_answer(attempt),
            Event::Reject { attempt } => self.on_rejected(attempt),
            Event::Retry { operation } => self.on_retry_timer(operation),
            Event::GiveUp { operation } => {
                if self.clients.give_up(operation) {
                    self.marks.hit(Mark::ClientGaveUp);
                    self.abandon(operation);
                }
            }
            Event::Inspect { .. } => unreachable!("inspections are handled by the caller"),
            Event::Heal => self.heal(),
            Event::CheckHealing => self.check_healing(),
            Event::CheckSteady => self.check_steady(),
            Event::Decommission { member } => self.decommission(member),
            Event::Tick => self.on_tick(),
        }
    }

    fn arrive(&mut self, message: PeerMessage, connection: Option<u32>) {
        let from = slot_of(message.from.value());
        let to = slot_of(message.to.value());
        if !self.network.arrives(from, to, connection) {
            self.marks.hit(Mark::CutOff);
            return;
        }
        self.network.on_arrival(from, to, message.term);

        if connection.is_none() && message.term < self.safety.seen[to].term {
            self.marks.hit(Mark::ReplayedTerm);
        }
        if connection.is_none() && self.healing.is_none() {
            self.maybe_forge(to, message.from);
        }

        let now = self.local(to);
        if !reaches(&message, self.members[to].id) {
            if message.to.directory() > 0 {
                self.marks.hit(Mark::ForFormerDirectory);
            }
            return;
        }

        self.reach_old_copy(to, &message);

        // A member with a full disk may drop an append before its core sees it.
        let is_full = |replica: &Replica<_, _>| replica.log().disk_space() == DiskSpace::Full;
        let may_drop = matches!(message.body, Body::Append(_))
            && self.members[to].replica.as_ref().is_some_and(is_full);
        let Some((promises, timers, receiver)) = self.party(to) else { return };
        promises.on_received(receiver, &message);
        if !may_drop {
            timers.on_received(receiver, &message);
        }

        self.before_receiving(to, &message);
        let here = &mut self.members[to];
        let Some(replica) = &mut here.replica else { return };
        here.snapshots.on_received(&message.body, replica.last_included().index);
        replica.receive(now, message);
        self.process_effects(to);
    }

    fn on_timer(&mut self, member: usize) {
        if self.members[member].timer_at != Some(self.now) {
            return;
        }

        self.members[member].timer_at = None;
        let now = self.local(member);
        let Some(replica) = &mut self.members[member].replica else { return };

        if replica.deadline() <= now {
            replica.timeout(now);
            self.count_wake(member);
            self.process_effects(member);
        } else {
            self.set_timer(member);
        }
    }

    /// Returns the time on a member's clock.
    pub(crate) fn local(&self, member: usize) -> quorate_raft::Instant {
        self.members[member].clock.now(self.now)
    }

    /// Begins an event in the trace.
    fn begin(&mut self, event: &Event) {
        let member = event.member();
        let number = member.map_or(0, |member| member + 1);

        if self.trace.is_enabled() {
            let who = match (member, event) {
                (Some(_), _) => format!("m{number}"),
                (None, Event::Begin { client }) => format!("c{}", client + 1),
                (None, _) => "-".to_owned(),
            };
            let what = EventSummary { event, world: self };
            self.trace_line(&who, &what.to_string());
        } else {
            self.trace.begin(self.now, "", format_args!(""));
        }

        self.trace.add(event.code() << 8 | u64::try_from(number).expect("small"));
    }

    fn trace_line(&mut self, who: &str, what: &str) {
        self.trace.begin(self.now, who, format_args!("{what}"));
    }

    /// Adds a member's state to the trace.
    fn trace_state(&mut self, member: usize) {
        let Some(replica) = &self.members[member].replica else { return };
        let raft = replica.raft();
        let applied = replica.applied();
        self.trace.add(raft.term().value() << 2 | crate::runner::trace::role_code(raft.role()));
        self.trace.add(raft.last().index.value() << 32 | raft.commit_index().value());
        self.trace.add(applied.index.value() << 32 | raft.membership_index().value());

        if self.trace.is_enabled() {
            let state = MemberSummary { replica }.to_string();
            self.trace.append(format_args!(" | {state}"));
        }
    }
}

/// Returns whether a message is addressed to the member and data directory in `id`. Before the
/// cluster is founded, vote requests name no directory and match any.
pub(crate) fn reaches(message: &PeerMessage, id: NodeId) -> bool {
    let is_vote_request =
        matches!(message.body, Body::Raft(Message::PreVote { .. } | Message::Vote { .. }));
    message.to == id || is_vote_request && message.to.directory() == 0
}

impl Event {
    /// Returns the member at which the event occurs, if any.
    pub fn member(&self) -> Option<usize> {
        match self {
            Self::Arrive { message, .. } => Some(slot_of(message.to.value())),
            Self::Timer { member }
            | Self::Synced { member, .. }
            | Self::CheckpointDone { member, .. }
            | Self::Applied { member, .. }
            | Self::AppendRead { member, .. }
            | Self::Start { member, .. }
            | Self::Connected { member, .. }
            | Self::Disconnected { member, .. }
            | Self::Continue { member, .. }
            | Self::Request { member, .. }
            | Self::Decommission { member }
            | Self::Inspect { member } => Some(*member),
            Self::Fault { .. }
            | Self::FaultEnds { .. }
            | Self::Begin { .. }
            | Self::Answer { .. }
            | Self::Reject { .. }
            | Self::Retry { .. }
            | Self::GiveUp { .. }
            | Self::Tick
            | Self::Heal
            | Self::CheckHealing
            | Self::CheckSteady => None,
        }
    }

    /// Returns the number that represents the event's kind in the trace hash.
    fn code(&self) -> u64 {
        match self {
            Self::Arrive { .. } => 1,
            Self::Timer { .. } => 2,
            Self::Synced { .. } => 3,
            Self::Start { .. } => 4,
            Self::Connected { .. } => 5,
            Self::Disconnected { .. } => 6,
            Self::Continue { .. } => 7,
            Self::Fault { .. } => 8,
            Self::FaultEnds { .. } => 9,
            Self::Begin { .. } => 10,
            Self::Request { .. } => 11,
            Self::Answer { .. } => 12,
            Self::Reject { .. } => 13,
            Self::GiveUp { .. } => 14,
            Self::Inspect { .. } => 15,
            Self::Heal => 16,
            Self::CheckHealing => 17,
            Self::CheckpointDone { .. } => 18,
            Self::Decommission { .. } => 19,
            Self::Retry { .. } => 20,
            Self::Applied { .. } => 21,
            Self::AppendRead { .. } => 22,
            Self::Tick => 23,
            Self::CheckSteady => 24,
        }
    }
}
