//! A simulation that its caller advances one event at a time, and disturbs between the events.
//!
//! This is the interface of `testing/playground`. It may change in any release.
//!
//! A member is named by its slot, which is its number minus one. A method panics if it receives a
//! slot, an operation or an attempt that does not exist.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use quorate_log::{Log, MemDisk};
use quorate_raft::{Index, Instant, MembershipChange, NodeId, Raft};
use quorate_replica::{CheckPolicy, Members};

use crate::checkers::ChangeRequest;
use crate::faults::membership::context;
use crate::schedule::Schedule;
use crate::workload::{Operation, Request, Workload};
use crate::workloads::server::ServerWorkload;
use crate::world::{Health, World, setup, split_command};

pub use crate::checkers::membership::has_number;
pub use crate::checkers::{Violation, collect};
pub use crate::runner::classify_panic;
pub use crate::schedule::{MEMBERS_MAX, VERSION};
pub use crate::workloads::requests::{Answer as StoreAnswer, Query as StoreQuery};
pub use crate::workloads::server::{Answer, Command, Query};
pub use crate::workloads::topics::{Answer as TopicsAnswer, Query as TopicsQuery};
pub use crate::world::Event;
pub use crate::world::member::id;
pub use crate::world::network::slot_of;
pub use crate::world::observation::Observation;
pub use crate::world::time::{NORMAL_RATE, SECOND, Time};

/// The time of everything that waits for the caller, such as the restart of a stopped member.
pub const NEVER: Time = 1 << 50;

/// A cluster of the server's state machine, with its clients and all checkers.
pub struct Simulation {
    world: World<ServerWorkload>,
}

impl fmt::Debug for Simulation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Simulation").field("now", &self.world.now).finish_non_exhaustive()
    }
}

/// An event in the queue.
#[derive(Clone, Copy, Debug)]
pub struct Scheduled<'a> {
    pub at: Time,
    /// The number of events that were scheduled before this one.
    pub number: u64,
    pub event: &'a Event,
}

/// The state of a running member.
#[derive(Clone, Copy, Debug)]
pub struct Process<'a> {
    pub raft: &'a Raft,
    pub log: &'a Log<MemDisk>,
    pub applied_index: Index,
    /// The time on the member's own clock.
    pub now: Instant,
}

/// The last process of a member. The disk of a stopped member changes only together with this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incarnation {
    number: u32,
    /// The member's id, which includes its data directory.
    id: NodeId,
}

/// Time and events.
impl Simulation {
    /// Creates a simulation. Without the caller's faults, it has the trace of [`crate::run`].
    pub fn new(schedule: Schedule) -> Self {
        let mut world = World::new(ServerWorkload::default(), schedule, None, 0);
        world.observations = Some(Vec::new());
        world.run_small_simulations();
        Self { world }
    }

    /// Keeps the entries of consistency checks out of the log. Call this before the first event.
    pub fn disable_consistency_checks(&mut self) {
        self.world.checks = CheckPolicy { entries: u64::MAX, bytes: u64::MAX };
    }

    pub fn schedule(&self) -> &Schedule {
        &self.world.schedule
    }

    pub fn now(&self) -> Time {
        self.world.now
    }

    /// Advances the time, which must not pass the next event.
    pub fn set_now(&mut self, now: Time) {
        self.world.now = now;
    }

    pub fn is_over(&self) -> bool {
        self.world.is_over
    }

    /// Returns the hash of all events so far.
    pub fn hash(&self) -> u64 {
        self.world.trace.hash()
    }

    /// Returns the time of the next event.
    pub fn next_time(&self) -> Option<Time> {
        self.world.queue.next_time()
    }

    /// Returns the number that the next scheduled event will have.
    pub fn next_number(&self) -> u64 {
        self.world.queue.pushed()
    }

    /// Returns the waiting events, in the order of their processing.
    pub fn events(&self) -> impl Iterator<Item = Scheduled<'_>> {
        let events = self.world.queue.list().into_iter();
        events.map(|(at, number, event)| Scheduled { at, number, event })
    }

    /// Removes the event with this number, if it still waits.
    pub fn cancel(&mut self, number: u64) {
        self.world.queue.take(number);
    }

    /// Moves the event with this number to another time, if it still waits. It gets a new number.
    pub fn reschedule(&mut self, number: u64, at: Time) {
        if let Some(event) = self.world.queue.take(number) {
            self.world.queue.push(at, event);
        }
    }

    /// Removes and returns the next event.
    pub fn pop_event(&mut self) -> Option<Event> {
        self.world.queue.pop().map(|(_, event)| event)
    }

    /// Processes an event now, and returns the observations since the previous one.
    pub fn process_event(&mut self, event: Event) -> Vec<Observation> {
        self.world.process_event(event);
        self.world.observations.replace(Vec::new()).unwrap_or_default()
    }

    /// Runs the final checks of a run that is over.
    pub fn finish(&mut self) {
        self.world.finish();
    }
}

/// The state of members.
impl Simulation {
    /// Returns the number of slots, including those of spare and removed members.
    pub fn slots(&self) -> usize {
        self.world.members.len()
    }

    /// Returns the members that have been added, and have not left.
    pub fn present(&self) -> impl Iterator<Item = usize> {
        let has_left = |slot: usize| self.world.members[slot].health == Health::Removed;
        (0..self.slots()).filter(move |slot| !self.is_spare(*slot) && !has_left(*slot))
    }

    /// Returns whether a member is no founder, and has never been added.
    pub fn is_spare(&self, member: usize) -> bool {
        let founders = self.world.schedule.settings.members;
        founders <= member && self.world.members[member].joined.is_none()
    }

    pub fn is_paused(&self, member: usize) -> bool {
        self.world.now < self.world.members[member].paused_until
    }

    /// Returns the state of a member, unless it is down.
    pub fn process(&self, member: usize) -> Option<Process<'_>> {
        let replica = self.world.members[member].replica.as_ref()?;
        Some(Process {
            raft: replica.raft(),
            log: replica.log(),
            applied_index: replica.applied().index,
            now: self.world.local(member),
        })
    }

    pub fn incarnation(&self, member: usize) -> Incarnation {
        let member = &self.world.members[member];
        Incarnation { number: member.incarnation, id: member.id }
    }

    /// Opens the log on a copy of a member's disk. Returns `None` if that fails.
    pub fn stored_log(&self, member: usize) -> Option<Log<MemDisk>> {
        let member = &self.world.members[member];
        let setup = setup(&self.world.schedule.settings, 0, member.id, 0);
        let (log, _) = Log::open(member.disk.fork(), setup.identity, setup.log).ok()?;
        Some(log)
    }

    /// Returns whether a data directory still exists on an undamaged disk.
    pub fn keeps_disk(&self, id: NodeId) -> bool {
        self.world.keeps_disk(id)
    }

    /// Reads a member's state machine without an event. Returns `None` if the member is down.
    pub fn query(&self, member: usize, query: &Query) -> Option<Answer> {
        let machine = self.world.members[member].machine()?;
        Some(self.world.clients.workload().query(machine.inner(), query))
    }
}

/// The faults of members and links. Each lasts until the caller ends it.
impl Simulation {
    /// Shuts a member down cleanly.
    pub fn stop(&mut self, member: usize) {
        self.resume(member);
        self.world.stop(member, NEVER);
    }

    /// Cuts the power of a member, which loses all unsynced writes.
    pub fn cut_power(&mut self, member: usize) {
        self.resume(member);
        self.world.cut_power(member, NEVER);
    }

    /// Returns whether a member has a data directory, and the cluster survives its loss.
    pub fn can_lose_disk(&self, member: usize) -> bool {
        let has_started = 0 < self.world.members[member].incarnation;
        has_started && self.world.may_lose(member)
    }

    /// Cuts the power of a member, and replaces its data directory with an empty one.
    pub fn lose_disk(&mut self, member: usize) {
        self.cut_power(member);
        self.world.lose_disk(member);
    }

    /// Starts a member now, instead of at any time that was planned.
    pub fn start(&mut self, member: usize) {
        self.world.queue.remove_where(
            |_, event| matches!(*event, Event::Start { member: planned, .. } if planned == member),
        );

        self.world.members[member].down_until = self.world.now;
        self.world.start_later(member, 0);
    }

    /// Freezes a member and its clock.
    pub fn pause(&mut self, member: usize) {
        let member = &mut self.world.members[member];
        member.paused_until = NEVER;
        member.clock.run_at(self.world.now, 0);
    }

    /// Ends a pause, if any, and releases the events that have waited for it.
    pub fn resume(&mut self, member: usize) {
        if !self.is_paused(member) {
            return;
        }

        let now = self.world.now;
        let waiting: Vec<u64> = self
            .events()
            .filter(|scheduled| scheduled.at == NEVER && scheduled.event.member() == Some(member))
            .map(|scheduled| scheduled.number)
            .collect();
        for number in waiting {
            self.reschedule(number, now);
        }

        self.world.members[member].paused_until = 0;
        self.world.members[member].clock.run_at(now, NORMAL_RATE);
        self.world.reset_timer(member);
    }

    /// Moves a member's clock by this number of microseconds.
    pub fn jump_clock(&mut self, member: usize, micros: i64) {
        self.world.members[member].clock.jump(self.world.now, micros);
        self.world.reset_timer(member);
    }

    pub fn request_snapshot(&mut self, member: usize) {
        self.world.request_snapshot(member);
        self.wake(member);
    }

    pub fn is_link_open(&self, from: usize, to: usize) -> bool {
        self.world.network.is_open(from, to)
    }

    /// Adds a cut to a link.
    pub fn cut_link(&mut self, from: usize, to: usize) {
        self.world.network.cut(from, to);
    }

    /// Removes one cut from a link.
    pub fn restore_link(&mut self, from: usize, to: usize) {
        self.world.restore_link(from, to);
    }

    /// Schedules an event in which a member executes the effects of the caller's request.
    fn wake(&mut self, member: usize) {
        let incarnation = self.world.members[member].incarnation;
        self.world.queue.push(self.world.now, Event::Continue { member, incarnation });
    }
}

/// Membership changes.
impl Simulation {
    /// Returns the slot of the leader with the highest term, and the members that it knows.
    pub fn leader(&self) -> Option<(usize, Members)> {
        let slot = self.world.leader()?;
        let replica = self.world.members[slot].replica.as_ref()?;
        let members = Members { version: replica.cluster_version(), ..replica.members().clone() };
        Some((slot, members))
    }

    /// Asks a leader for a change. If that adds a spare member, `added` is its slot.
    ///
    /// # Errors
    /// Fails if the leader rejects the change. The error has the reason, if there is one.
    pub fn change_membership(
        &mut self,
        leader: usize,
        target: MembershipChange,
        added: Option<usize>,
    ) -> Result<(), Option<String>> {
        let mut contexts = BTreeMap::new();
        if let Some(added) = added.map(id) {
            contexts.insert(added, context(added, 0));
        }

        if self.world.submit(&ChangeRequest { member: leader, target, contexts }) {
            self.wake(leader);
            return Ok(());
        }

        let last = self.world.observations.as_mut().and_then(Vec::pop);
        let Some(Observation::ChangeRejected(reason)) = last else { return Err(None) };
        Err(Some(reason))
    }

    /// Starts a spare member, which joins these members.
    pub fn join(&mut self, spare: usize, members: Members) {
        self.world.members[spare].joined = Some(members);
        self.world.start_later(spare, 0);
    }

    /// Returns whether the last committed membership lists a member as removed.
    pub fn is_removed(&self, member: usize) -> bool {
        let committed = self.world.safety.memberships.last_committed();
        committed.removed.iter().any(|removed| removed.value() == id(member).value())
    }

    /// Stops a removed member permanently.
    pub fn decommission(&mut self, member: usize) {
        self.resume(member);
        self.world.decommission(member);
    }
}

/// The client. Its operations and their attempts are each numbered from 0.
impl Simulation {
    /// Adds an operation of the first client to the history, and returns its number.
    pub fn begin_operation(&mut self, request: Request<Command, Query>) -> usize {
        let clients = &mut self.world.clients;

        // Each command has a session of its own, so an unanswered one restricts no other.
        let mut ticket = None;
        if let Request::Command(_) = request {
            let sessions = &mut clients.clients[0].sessions;
            sessions.open_session();
            ticket = Some(sessions.next_ticket(None));
        }

        clients.record(self.world.now, 0, request, ticket)
    }

    /// Sends the next attempt at an operation to a member.
    pub fn send(&mut self, operation: usize, member: usize) {
        let (attempt, _) = self.world.clients.send(operation);
        let at = self.world.now + self.world.network.latency();
        self.world.queue.push(at, Event::Request { attempt, member });
    }

    /// Returns whether an operation is a command that still waits for its answer.
    pub fn can_retry(&self, operation: usize) -> bool {
        self.world.clients.is_open(operation) && self.world.clients.may_retry(operation)
    }

    pub fn operation_of(&self, attempt: usize) -> usize {
        self.world.clients.operation_of(attempt)
    }

    /// Returns the request of an operation, and its outcome so far.
    pub fn operation(&self, operation: usize) -> &Operation<ServerWorkload> {
        &self.world.clients.history()[operation]
    }
}

/// Returns the number of the operation that the body of a log entry contains.
pub fn operation_in(command: &Bytes) -> Option<usize> {
    let (_, operation) = split_command(command);
    usize::try_from(operation).ok()
}
