//! The tasks of a member: dispatching events, renewing leases, and running the server's background
//! tasks. Unlike in `quorate-server`, they often stall between two steps.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::entry::Publish;
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_proto::lessor::TimerQuery;
use quorate_raft::ReadTicket;
use quorate_replica::Release;
use quorate_state::space::{HostResources, MemoryLimit, Sizes, Space, Volume};
use quorate_state::tasks::{
    AutoCompaction, Compaction, Context, Event, LeaseExpiry, QuotaCheck, Redelivery, Step, Task,
    TimerRound,
};
use quorate_state::{Operation, ServerState, Ticker};
use quorate_store::{Lessor, Reader};

use super::lifetimes::Lease;
use super::requests::{grant, revoke};
use super::{Cluster, Moment, Proposal};
use crate::runner::{Mark, Trace};
use crate::schedule::wide;
use crate::world::{SECOND, Time};

/// The position of the task that ends leases, among a member's tasks.
const LEASE_EXPIRY: usize = 0;

/// The state of a running member at a tick.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Process {
    pub(crate) incarnation: u32,
    pub(crate) is_paused: bool,
    /// The member's term, if it considers itself the leader.
    pub(crate) leader_term: Option<u64>,
    pub(crate) applied: u64,
    /// The release of the member's cluster version.
    pub(crate) release: Release,
    pub(crate) has_replaced_files: bool,
}

/// The tasks of a member's current incarnation.
#[derive(Default)]
pub(crate) struct Server {
    pub(crate) process: Option<Process>,
    pub(crate) reads: Reads,
    pub(crate) requests: Requests,
    /// The renewals that have arrived, and the moments at which they were sent.
    pub(super) renewals: Vec<(i64, Moment)>,
    /// The store's revision at the last dispatch.
    pub(super) dispatched: i64,
    /// True from the discard of the state until the first dispatch after the next snapshot.
    pub(super) are_watches_paused: bool,
    state: Option<State>,
    runners: Vec<Runner>,
    rounds: Vec<Round>,
    dispatch_at: Time,
    /// The last timer of a delivery that has woken the tasks.
    last_timer: u64,
    /// The next end of a delay or an age, as of the last tick.
    due_ms: u64,
    /// The number of grants that have woken the tasks.
    grants: u64,
    /// True from the refusal of a renewal until that has woken the tasks.
    has_refused: bool,
}

/// The work that a member's tasks request from its replica, which starts it after the tick.
#[derive(Default)]
pub(crate) struct Requests {
    pub(crate) read: bool,
    pub(crate) snapshot: bool,
}

/// The linearizable reads of a member's tasks. A read is identified by its position in `tickets`.
#[derive(Default)]
pub(crate) struct Reads {
    pub(crate) tickets: Vec<ReadTicket>,
    /// The last ticket that the member has served.
    pub(crate) confirmed: Option<ReadTicket>,
}

/// The parts of a member's state that its tasks read.
struct State {
    store: Reader,
    topics: quorate_queue::Reader,
    lessor: Lessor,
    space: Space,
    /// The sizes of the state, until the next tick passes them to `space`.
    sizes: Sizes,
}

/// A background task, and the step that it waits for.
struct Runner {
    task: Box<dyn Task>,
    wait: Wait,
    /// The member's `leader_term` at the start of the step.
    leader_term: Option<u64>,
    stalled_until: Time,
}

enum Wait {
    Sleep(Option<Duration>),
    /// The linearizable read with this number.
    Read(usize),
    /// The operation with this number.
    Call(usize),
    Finished(Event),
}

/// Renewals that wait for the confirmation of a leadership.
struct Round {
    queries: TimerRound,
    term: u64,
    read: usize,
    renewals: Vec<(i64, Moment)>,
    /// The member's `leader_term` after the read, and the time of the answer.
    confirmed: Option<(Option<u64>, Time)>,
}

impl Reads {
    fn is_finished(&self, read: usize) -> bool {
        self.tickets.get(read).is_some_and(|ticket| Some(*ticket) <= self.confirmed)
    }
}

impl Server {
    pub(super) fn start(cluster: &mut Cluster, member: usize, state: &ServerState) -> Self {
        let retention = cluster.retention.map(Duration::from_micros);
        let mode = if cluster.compacts_early {
            Some(retention.map_or_else(AutoCompaction::default, AutoCompaction::UpTo))
        } else {
            retention.map(AutoCompaction::Periodic)
        };

        let mut tasks: Vec<Box<dyn Task>> = vec![
            Box::new(LeaseExpiry::default()),
            Box::new(Redelivery::default()),
            Box::new(QuotaCheck::new(wide(member) + 1, mode)),
        ];
        if let Some(mode) = mode {
            tasks.push(Box::new(Compaction::new(mode)));
        }
        if cluster.settings.jobs {
            tasks.push(Box::new(Ticker::default()));
        }

        let runner = |task| Runner {
            task,
            wait: Wait::Finished(Event::Woken),
            leader_term: None,
            stalled_until: 0,
        };

        // The capacities of the members differ a little, and change with each start.
        let capacity = cluster.quota.map(|quota| quota + cluster.random.below(quota / 4));
        let id = wide(member) + 1;
        let mut space = Space::new(id, None, host_for(capacity));
        space.on_voters((1..=wide(cluster.settings.members)).collect(), true);

        let state = State {
            store: state.store().reader(),
            topics: state.topics().reader(),
            // A grace period would hide early expiries.
            lessor: state.store().lessor(Duration::ZERO),
            space,
            sizes: Sizes::of(state),
        };

        let runners = tasks.into_iter().map(runner).collect();
        Self { state: Some(state), runners, ..Self::default() }
    }

    /// Records the alarms and the usage, which have no reader.
    pub(crate) fn measure(&mut self, machine: &ServerState) {
        let Some(State { space, sizes, .. }) = &mut self.state else { return };
        space.on_alarms(machine.alarms().clone());
        *sizes = Sizes::of(machine);
    }

    /// Passes the last sizes to the space, and exchanges its capacities with the other members.
    fn update_space(&mut self, cluster: &mut Cluster, member: usize, now: Duration) {
        let Some(State { space, sizes, .. }) = &mut self.state else { return };

        // The tasks poll, so they need no signal.
        space.on_sizes(now, *sizes).for_each(drop);
        if cluster.quota.is_none() {
            return;
        }

        if cluster.is_closing {
            // The operator enlarges the hosts, so the alarms must end.
            space.on_host(host_for(None));
            cluster.capacities = BTreeMap::new();
        }

        let id = wide(member) + 1;
        let mut own = Publish::default();
        space.exchange_capacities(&cluster.capacities, &[], &mut own);
        cluster.capacities.insert(id, own);
    }

    pub(super) fn reader(&self) -> &Reader {
        &self.state().store
    }

    /// Returns whether the observer of the topics would have woken the tasks since the last call.
    fn observe_topics(&mut self) -> bool {
        let timers = self.state().topics.timers_after(self.last_timer);
        self.last_timer = timers.last().map_or(self.last_timer, |(timer, _)| *timer);

        // The observer promises no call for a tick that is due later than before.
        let due_ms = self.state().topics.next_tick_ms().unwrap_or(u64::MAX);
        let is_rescheduled = due_ms < self.due_ms;
        self.due_ms = due_ms;

        is_rescheduled || !timers.is_empty()
    }

    /// Returns whether a lease was granted since the last call.
    fn observe_grants(&mut self) -> bool {
        let grants = self.state().store.lease_status().granted;
        std::mem::replace(&mut self.grants, grants) != grants
    }

    fn begin_read(&mut self) -> usize {
        self.requests.read = true;
        self.reads.tickets.len()
    }

    fn state(&self) -> &State {
        self.state.as_ref().expect("the member has started")
    }
}

/// Returns a host with this capacity of each resource, or with ample space.
fn host_for(capacity: Option<u64>) -> HostResources {
    // A tiny host can hold a sixteenth of its size.
    let bytes = capacity.map_or(Volume::UNLIMITED.bytes, |capacity| 16 * capacity);
    let volume = Volume { bytes, free_bytes: bytes };
    HostResources { memory: MemoryLimit::new(bytes), volume, own_bytes: 0 }
}

/// Runs the due tasks of a member.
pub(super) fn tick(cluster: &mut Cluster, member: usize, trace: &mut Trace) {
    let process = cluster.servers[member].process.filter(|process| !process.is_paused);
    let Some(process) = process else { return };
    let mut server = std::mem::take(&mut cluster.servers[member]);

    if cluster.model.index <= process.applied && cluster.every(SECOND / 5) {
        cluster.model.check_state(member, server.reader());
        cluster.model.jobs.check_state(member, &server.state().topics);
    }

    if server.dispatch_at <= cluster.now.at {
        // A dispatch may stay incomplete while clients create watchers and read.
        let steps = cluster.random.magnitude(1, 1000);
        if (0..steps).any(|_| !server.reader().dispatch().has_more) {
            server.dispatched = server.reader().revision();
            server.are_watches_paused = false;
            server.dispatch_at = cluster.now.at + cluster.delay() / 8;
        }
    }
    server.are_watches_paused |= server.reader().status().is_discarded;

    let clock = Duration::from_micros(cluster.now.clocks[member]);
    server.update_space(cluster, member, clock);

    let mut tasks = Tasks { cluster, server: &mut server, member, process, clock };
    tasks.run();
    tasks.renew(trace);
    cluster.servers[member] = server;
}

/// The tasks of one member during a tick.
struct Tasks<'a> {
    cluster: &'a mut Cluster,
    server: &'a mut Server,
    member: usize,
    process: Process,
    clock: Duration,
}

impl Tasks<'_> {
    /// Lets each background task take at most one step.
    fn run(&mut self) {
        let has_new_lease = self.server.observe_grants();
        let has_refused = std::mem::take(&mut self.server.has_refused);
        let is_woken = self.server.observe_topics() || has_new_lease || has_refused;

        let mut runners = std::mem::take(&mut self.server.runners);
        for (position, runner) in runners.iter_mut().enumerate() {
            if is_woken && matches!(runner.wait, Wait::Sleep(_)) {
                runner.wait = Wait::Finished(Event::Woken);
            }
            let Some(event) = self.poll(runner) else { continue };

            let State { store, topics, lessor, space, .. } = self.server.state();
            let clock = &|| self.clock;
            let leader_term = self.process.leader_term;
            let context = Context {
                is_learner: false,
                has_replaced_files: self.process.has_replaced_files,
                clock,
                time: self.cluster.wall_clocks.estimate(self.member),
                agreed_time: self.cluster.wall_clocks.agreed(self.member),
                leader_term,
                store,
                topics,
                lessor,
                alarms: space.alarms(),
                usage: space.usage(self.cluster.resource),
                tombstones: space.tombstones(self.clock),
            };

            let step = runner.task.step(event, &context);
            runner.wait = self.begin(step);
            if let (LEASE_EXPIRY, Wait::Sleep(until)) = (position, &runner.wait) {
                self.check_sleep(*until);
            }

            runner.leader_term = leader_term;
            runner.stalled_until = self.cluster.now.at + self.cluster.delay() / 4;
        }

        self.server.runners = runners;
    }

    /// Checks that a leader with an agreed time does not sleep through a deadline.
    fn check_sleep(&self, until: Option<Duration>) {
        let Cluster { wall_clocks, model, .. } = &*self.cluster;
        let Some(term) = self.process.leader_term else { return };
        if wall_clocks.agreed(self.member).is_none() {
            return;
        }

        let sleep = until.unwrap_or(Duration::MAX).saturating_sub(self.clock);
        model.leases.check_sleep(self.member, term, wall_clocks.stopwatch(self.member), sleep);
    }

    /// Returns the result of a runner's step, if it has one.
    fn poll(&self, runner: &Runner) -> Option<Event> {
        if self.cluster.now.at < runner.stalled_until {
            return None;
        }

        let is_interrupted = runner.leader_term != self.process.leader_term;
        let event = match &runner.wait {
            Wait::Sleep(deadline) => {
                let is_due = deadline.is_some_and(|deadline| deadline <= self.clock);
                (is_due || is_interrupted).then_some(Event::Woken)
            }
            Wait::Read(read) => self.server.reads.is_finished(*read).then_some(Event::Linearized),
            Wait::Call(call) if self.cluster.open.contains(call) => None,
            Wait::Call(call) => match self.cluster.calls[*call].reply {
                Some(Ok(_)) => Some(Event::Applied),
                Some(Err(_)) | None => Some(Event::Failed),
            },
            Wait::Finished(event) => Some(*event),
        };

        event.or(is_interrupted.then_some(Event::Failed))
    }

    fn begin(&mut self, step: Step) -> Wait {
        match step {
            Step::Sleep(deadline) => Wait::Sleep(deadline),
            Step::Linearize => Wait::Read(self.server.begin_read()),
            Step::Propose(operation) => Wait::Call(self.propose(operation)),
            Step::FreeTimers(term) => {
                self.server.state().lessor.step_down(term);
                Wait::Finished(Event::Woken)
            }
            Step::CompactEarly(revision) => {
                let request = CompactionRequest { revision, physical: false };
                let call = self.propose(Operation::Compact(request));

                let space = &self.server.state().space;
                let usage = space.usage(self.cluster.resource);
                let is_crowded = usage.quota / 2 < usage.used() || !space.alarms().is_empty();
                if let Some(proposal) = &mut self.cluster.calls[call].proposal {
                    proposal.may_be_early = self.cluster.compacts_early && is_crowded;
                }
                Wait::Call(call)
            }
            Step::TakeCheckpoint => {
                self.server.requests.snapshot = true;
                Wait::Finished(Event::Woken)
            }
        }
    }

    fn propose(&mut self, operation: Operation) -> usize {
        let Self { cluster, member, process, .. } = self;
        let expired = if let Operation::Expire(it) = &operation { it.leases.first() } else { None };
        let expired = expired.map(|lease| lease.id);

        let call = cluster.call(operation);
        let delay = cluster.delay();
        cluster.calls[call].timestamp = cluster.wall_clocks.timestamp(*member);
        cluster.calls[call].stopwatch = cluster.wall_clocks.stopwatch(*member);
        cluster.calls[call].proposal = Some(Proposal {
            member: *member,
            delay,
            applied: process.applied,
            may_be_early: false,
        });

        if let Some(id) = expired.filter(|_| !cluster.is_closing && cluster.random.below(4) == 0) {
            // A client races with the expiry to reuse the id.
            for operation in [revoke(id), grant(id, &mut cluster.random)] {
                cluster.call(operation);
            }
        }

        call
    }

    fn renew(&mut self, trace: &mut Trace) {
        let now = self.cluster.now.at;
        let leader_term = self.process.leader_term;
        for mut round in std::mem::take(&mut self.server.rounds) {
            if round.confirmed.is_none() && self.server.reads.is_finished(round.read) {
                round.confirmed = Some((leader_term, now + self.cluster.delay()));
            }
            match round.confirmed {
                Some((leader_term, at)) if at <= now => self.answer(round, leader_term, trace),
                Some(_) | None => self.server.rounds.push(round),
            }
        }

        let renewals = std::mem::take(&mut self.server.renewals);
        if let Some(term) = leader_term.filter(|_| !renewals.is_empty()) {
            let queries = renewals.iter().map(|(id, _)| TimerQuery { id: *id, renews: true });
            let lessor = &self.server.state().lessor;
            let queries = TimerRound::begin(lessor, term, self.clock, queries.collect());
            let read = self.server.begin_read();
            self.server.rounds.push(Round { queries, term, read, renewals, confirmed: None });
        }
    }

    fn answer(&mut self, round: Round, leader_term: Option<u64>, trace: &mut Trace) {
        let Round { queries, term, renewals, .. } = round;
        let Cluster { model, marks, .. } = self.cluster;
        let Some(states) = queries.finish(&self.server.state().lessor, leader_term, || self.clock)
        else {
            return marks.hit(Mark::RenewalDeposed);
        };

        for ((id, sent), state) in renewals.into_iter().zip(states) {
            trace.add(state.ttl.cast_unsigned());
            trace.append(format_args!("; m{} renews lease {id}: {state:?}", self.member + 1));
            if state.is_expiring {
                self.server.has_refused = true;
                if !model.leases.get(id).is_some_and(Lease::has_deadline) {
                    marks.hit(Mark::RenewalTooLate);
                }
                continue;
            }

            model.leases.on_renewed(id, state.ttl, self.process.applied, sent);
            if model.leases.get(id).is_some_and(|lease| lease.term < term) {
                marks.hit(Mark::InheritedRenewed);
            }
        }
    }
}
