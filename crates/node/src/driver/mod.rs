//! The driver: the thread that owns the replica, feeds it events and executes its effects.

mod directory;
pub(crate) mod inbox;
mod io;
mod leadership;
mod logging;
mod members;
mod pending;
pub(crate) mod replies;
mod shutdown;
mod start;
pub(crate) mod timeline;

use std::future::poll_fn;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use quorate_log::{DiskSpace, SyncFailure};
use quorate_raft::{Instant, Message, NodeId, Status};
use quorate_replica::{
    ApplyJob, Availability, Body, Effects, EnqueueError, PeerMessage, Pulled, RawStateMachine,
    Replica,
};
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{Sleep, sleep};

use self::inbox::{Event, Inbox, ProposalTicket};
use self::io::Workers;
use self::leadership::Leadership;
use self::logging::PeerWarnings;
use self::members::{MembershipState, voter};
use self::pending::{PendingRequests, PendingTransfers, Proposer};
use self::replies::{Answers, Outbox, Reader};
pub use self::start::new_directory_id;
pub(crate) use self::start::start;
#[cfg(feature = "testing")]
pub(crate) use self::start::start_in_memory;
use self::timeline::{Timeline, Timelines};
use crate::Storage;
use crate::error::{Error, Halted};
use crate::metrics::NodeMetrics;
use crate::status::{NodeDetail, SharedStatus, Space};
use crate::transport::{SharedPeers, Transport, member_number};

/// The interval at which the driver reads its processor time, because that needs a system call.
const CPU_SAMPLE_INTERVAL: Duration = Duration::from_millis(4);

/// The longest time that a requested stop waits for a checkpoint, which shortens the next start.
const LAST_CHECKPOINT_MAX: Duration = Duration::from_secs(3);

/// The stack of each thread that runs the state machine. It equals that of a usual main thread, on
/// which a command may have been checked.
const STACK_BYTES: usize = 8 << 20;

/// A fatal error that stops the driver.
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The state that the driver shares with the rest of the node.
pub(crate) struct Shared<M: Machine> {
    pub(crate) inbox: Arc<Inbox<M>>,
    pub(crate) outbox: Arc<Outbox<M::Reply>>,
    pub(crate) status: Arc<SharedStatus>,
    pub(crate) metrics: Arc<NodeMetrics>,
    pub(crate) peers: SharedPeers,
    pub(crate) leadership: watch::Sender<crate::Leadership>,
    pub(crate) availability: watch::Sender<Availability>,
}

impl<M: Machine> Drop for Shared<M> {
    /// Fails all queued and future requests, even if the driver panicked.
    fn drop(&mut self) {
        drop(self.inbox.close());
        self.outbox.deliver(&mut Answers { is_last: true, ..Answers::default() });
    }
}

/// The event loop of a node.
///
/// This file has the loop itself. Further methods are in `start.rs`, `shutdown.rs`, `members.rs`
/// (membership) and `leadership.rs` (log messages about a missing leader).
struct Driver<M: Machine> {
    replica: Replica<Storage, M>,
    transport: Transport<M>,
    membership: MembershipState,
    leadership: Leadership,
    workers: Workers<M>,
    shared: Shared<M>,
    clock: Clock,
    turns: Turns,
    /// The last leader that this member has known.
    last_leader: Option<NodeId>,
    pending: PendingRequests<M>,
    timelines: Timelines,
    transfers: PendingTransfers,
    peers: Vec<NodeId>,
    sync_in_flight: bool,
    /// The disk space as last published.
    space: Space,
    peer_warnings: PeerWarnings,
    /// The heartbeat interval. A timer that is late by more than this indicates a stall.
    heartbeat_interval: Duration,
    /// The time at which a requested stop abandons its checkpoint.
    stop_at: Option<Instant>,
    stopping: bool,
    /// The reason to report after a clean shutdown.
    reason: Halted,
    data_dir: PathBuf,
    /// This buffer and the following ones are reused between rounds.
    events: Vec<Event<M>>,
    commands: Vec<Bytes>,
    proposers: Vec<Proposer<M::Reply>>,
    abandoned: Vec<ProposalTicket>,
    readers: Vec<Reader<M>>,
    answers: Answers<M::Reply>,
}

impl<M: Machine> Driver<M> {
    /// Runs the event loop, and returns the reason why it stopped.
    async fn run(mut self) -> Halted {
        let mut timer = pin!(sleep(Duration::ZERO));
        let reason = loop {
            let next = self.round();
            self.turns.end(&self.shared.metrics);
            match next {
                Ok(NextRound::Now) => yield_now().await,
                Ok(NextRound::Later) => self.wait(timer.as_mut()).await,
                Ok(NextRound::Never) => break self.reason.clone(),
                Err(failure) => break Halted::Failed(failure.to_string()),
            }
        };
        self.halt(reason)
    }

    /// Waits for an event or a deadline. The peer streams share this thread, and always run first.
    async fn wait(&mut self, mut timer: Pin<&mut Sleep>) {
        let mut deadline = self.replica.deadline();
        if !self.stopping {
            deadline = deadline.min(self.membership.deadline()).min(self.leadership.deadline());
            deadline = self.stop_at.map_or(deadline, |stop_at| deadline.min(stop_at));
        }
        let (due, mut event) = (self.clock.at(deadline), pin!(self.shared.inbox.wait()));
        if event.as_mut().now_or_never().is_some() {
            if !self.transport.is_in_memory() {
                yield_now().await;
            }
        } else {
            // Most rounds postpone the deadline. Moving the timer each time costs system calls.
            let expired = poll_fn(|context| {
                let is_early = timer.as_mut().poll(context).is_ready() && timer.deadline() < due;
                if is_early || due < timer.deadline() {
                    timer.as_mut().reset(due);
                }
                timer.as_mut().poll(context)
            });
            tokio::select! {
                biased;
                () = event => {}
                () = expired => {}
            }
        }
        if self.clock.now().since(deadline) > self.heartbeat_interval {
            // The process was paused or busy. Read the messages that are waiting in the sockets
            // before a timer concludes that the peers are silent.
            yield_now().await;
            yield_now().await;
        }
    }

    /// Handles the queued events and executes their effects.
    fn round(&mut self) -> Result<NextRound, Failure> {
        let mut events = std::mem::take(&mut self.events);
        let timelines = self.shared.inbox.take(&mut events);
        let sequence = self.pending.next();
        // Read the clock only after collecting the events. Leases are measured from `now`, so `now`
        // must not precede the arrival of any event.
        let now = self.clock.now();
        self.count_late_heartbeats(now);
        for event in events.drain(..) {
            self.handle_event(now, event)?;
        }
        self.events = events;
        if !self.stopping
            && let Some(reason) = self.shutdown_due(now)
        {
            self.reason = reason;
            self.stop();
        }
        if self.stop_at.is_some_and(|at| at <= now || !self.replica.is_taking_snapshot()) {
            self.stop();
        }
        if self.stopping && !self.sync_in_flight && self.workers.is_idle() {
            return Ok(NextRound::Never);
        }
        self.propose(now);
        self.abandon();
        if sequence < self.pending.next() {
            self.timelines.writes.add(self.pending.next() - 1, timelines.writes);
        }
        self.read(now, timelines.reads);
        self.promote_learners(now);
        if self.replica.deadline() <= now {
            self.replica.timeout(now);
        }
        let effects = self.replica.poll(now)?;
        self.execute_effects(now, effects)
    }

    fn handle_event(&mut self, now: Instant, event: Event<M>) -> Result<(), Failure> {
        match event {
            Event::Propose(command, proposer) => {
                self.commands.push(command);
                self.proposers.push(proposer);
            }
            Event::Abandon(ticket) => self.abandoned.push(ticket),
            Event::ReadWithin(staleness, waiter) if self.replica.is_fresh(now, staleness) => {
                self.answers.reads.push((waiter, Ok(())));
            }
            Event::Read(waiter) | Event::ReadWithin(_, waiter) => {
                self.readers.push(Reader::Confirm(waiter));
            }
            Event::Query(query) => self.readers.push(Reader::Query(query)),
            Event::StaleQuery(query) => self.pending.query(query, &mut self.answers),
            Event::Members(waiter) => drop(waiter.send(self.members_view())),
            Event::Survey(waiter) => drop(waiter.send(self.as_survivor())),
            Event::Detail(entries_max, waiter) => {
                waiter.send(NodeDetail::of(&self.replica, now, entries_max)).ok();
            }
            Event::Change(change, waiter) => self.on_change(now, &change, waiter),
            Event::Rejected => self.on_rejected(),
            Event::Removed(reason) => self.on_removed(now, reason),
            Event::TransferLeadership(to, waiter) => {
                let to = to.map(|to| voter(self.replica.raft().membership(), to));
                self.transfers.add(self.replica.transfer(now, to), waiter);
            }
            Event::Flush(waiter) => {
                // Propose the earlier commands of this round now. The flush waits only for commands
                // that already have sequence numbers.
                self.propose(now);
                self.pending.flush(waiter);
            }
            Event::Message(_) if self.transport.is_isolated() => {}
            Event::Message(message) => {
                self.record_round_trip(now, &message);
                self.replica.receive(now, message);
            }
            Event::Contacted(peer, history) => _ = self.replica.contacted(now, peer, history),
            Event::Expected(peer, history, urls) => self.on_expected(now, peer, history, &urls),
            Event::Unlisted(peer, urls) => self.check_only_voter(vec![(peer, urls)]),
            Event::EtcdCalled(urls) => self.replica.contacted_by_etcd(urls),
            Event::Failed(reason) => return Err(reason.into()),
            Event::Listed(since, current) => self.replica.check_only_voter(since, &current)?,
            Event::Connected(peer, greeting) => {
                self.replica.greeted(now, peer, greeting);
                self.replica.connected(now, peer);
            }
            Event::Disconnected(peer) => self.replica.disconnected(now, peer),
            Event::Synced(Ok(synced)) => {
                self.sync_in_flight = false;
                self.replica.synced(now, synced);
            }
            // The shutdown aborted a write that was waiting for disk space.
            Event::Synced(Err(SyncFailure::Full { .. })) if self.stopping => {
                self.sync_in_flight = false
            }
            Event::Synced(Err(failure)) => return Err(failure.to_string().into()),
            Event::SnapshotDone(done) => {
                self.workers.on_done();
                self.replica.snapshot_done(now, *done);
            }
            Event::Applied(done) => {
                self.workers.on_done();
                self.replica.apply_done(now, *done)?;
            }
            Event::AppendRead(read) => {
                self.workers.on_done();
                if let Some(append) = self.replica.append_read(*read)? {
                    self.transport.send(append);
                }
            }
            Event::Panicked(panic) => std::panic::resume_unwind(panic),
            Event::Deltas(waiter) => drop(waiter.send(self.replica.deltas())),
            Event::Backup(waiter) => {
                self.replica.backup(|last, version, it| drop(waiter.send((last, version, it))));
            }
            Event::ReadLog(range, waiter) => drop(waiter.send(self.replica.read_applied(range))),
            Event::TakeSnapshot => self.replica.take_snapshot(),
            Event::Impair(impairment) => self.replica.impair(impairment),
            Event::Stop => {
                self.replica.prepare_stop();
                self.stop_at.get_or_insert(now.after(LAST_CHECKPOINT_MAX));
            }
        }
        Ok(())
    }

    fn stop(&mut self) {
        self.stopping = true;
        self.workers.end();
    }

    /// Proposes the commands of this round as one batch.
    fn propose(&mut self, now: Instant) {
        if self.commands.is_empty() {
            return;
        }
        match self.replica.enqueue(now, self.commands.drain(..)) {
            Ok(first) => self.pending.propose(first, self.proposers.drain(..)),
            Err(rejected) => self.reject(rejected),
        }
    }

    fn reject(&mut self, rejected: EnqueueError) {
        self.commands.clear();
        let rejections = self.proposers.drain(..).map(|it| (it.waiter, Err(rejected.into())));
        self.answers.replies.extend(rejections);
    }

    /// Reports the abandoned commands of this round, which all have a sequence number by now.
    fn abandon(&mut self) {
        for ticket in self.abandoned.drain(..) {
            if let Some(sequence) = self.pending.abandon(ticket) {
                self.replica.abandon(sequence);
            }
        }
    }

    /// Requests one read index for all reads of this round.
    fn read(&mut self, now: Instant, timeline: Option<Arc<Timeline>>) {
        if self.readers.is_empty() {
            return;
        }
        if !self.pending.has_capacity(self.readers.len()) {
            for reader in self.readers.drain(..) {
                reader.reject(Error::Rejected(EnqueueError::Overloaded), &mut self.answers);
            }
            return;
        }
        let ticket = self.replica.read(now);
        self.timelines.reads.add(ticket.0, timeline);
        self.pending.read(ticket, std::mem::take(&mut self.readers));
    }

    fn execute_effects(
        &mut self,
        now: Instant,
        effects: Effects<Storage, M>,
    ) -> Result<NextRound, Failure> {
        let Effects {
            messages,
            job,
            apply,
            snapshot_jobs,
            unanswered,
            replies,
            reads,
            events,
            notices,
            more,
        } = effects;
        if let Some(job) = job {
            self.sync_in_flight = true;
            self.workers.sync(job);
        }
        if let Some(ticket) = reads {
            self.pending.serve(ticket, &mut self.answers);
        }
        if let Some(machine) = self.replica.machine().or(apply.as_ref().and_then(ApplyJob::machine))
        {
            self.pending.run_queries(machine, &mut self.answers);
        }
        if let Some(job) = apply {
            self.workers.apply(job);
        }
        for job in snapshot_jobs {
            self.workers.snapshot(job);
        }
        self.transport.local().publish_history(self.replica.history());
        self.sync_membership(now, &events);
        for message in messages {
            self.transport.send(message);
        }
        for index in 0..self.peers.len() {
            self.replicate(now, self.peers[index])?;
        }
        for event in events {
            if let quorate_raft::Event::BecameCandidate { .. } = event {
                self.shared.metrics.campaigns.increment();
            }
            if !self.stopping {
                logging::event(&event, &self.shared.peers);
            }
            self.peer_warnings.event(now, &event, &self.shared.peers);
        }
        for notice in &notices {
            self.shared.metrics.on_notice(notice);
            logging::note(notice, &self.shared.peers);
        }
        for (sequence, reply) in replies {
            self.pending.reply(sequence, reply, &mut self.answers);
        }
        if let Some(through) = unanswered {
            self.pending.fail_unknown(through, &mut self.answers);
        }
        let (began, progress) =
            (self.clock.epoch + now.since_epoch(), self.replica.request_progress());
        self.timelines.advance(began, progress, reads);
        let applied = self.replica.applied().index.value();
        let status = self.replica.status();
        if !self.stopping {
            self.report_leadership(now, status.leader);
        }
        // Publish the status first, because a client may read it right after its reply.
        self.shared.status.publish(&status, applied, self.awaits_vote());
        publish(&self.shared.leadership, crate::Leadership::of(&status));
        publish(&self.shared.availability, self.replica.availability());
        self.publish_space(now);
        self.publish_versions(now);
        self.publish_metrics(&status);
        self.answer_changes();
        self.transfers.answer(&status, self.replica.raft().transferring());
        self.pending.answer_flushes(progress.finished);
        self.shared.outbox.deliver(&mut self.answers);
        Ok(if more { NextRound::Now } else { NextRound::Later })
    }

    /// Counts one late heartbeat for each peer if the leader has missed a whole interval.
    fn count_late_heartbeats(&self, now: Instant) {
        let raft = self.replica.raft();
        if raft.is_leader() && raft.deadline().after(self.heartbeat_interval) < now {
            self.shared.metrics.heartbeats_late.add(self.peers.len() as u64);
        }
    }

    /// Records the round-trip time of a heartbeat, including the peer's processing. A stale or
    /// forged timestamp affects only this metric.
    fn record_round_trip(&self, now: Instant, message: &PeerMessage) {
        if let Body::Raft(Message::HeartbeatReply { sent_at, .. }) = &message.body {
            self.transport.on_round_trip(message.from, now.since(*sent_at));
        }
    }

    /// Publishes the gauges after a round.
    fn publish_metrics(&mut self, status: &Status) {
        let metrics = &self.shared.metrics;
        metrics.on_leader(&mut self.last_leader, status.leader);
        metrics.last_index.set(status.last.index.value());
        metrics.durable_index.set(status.durable_index.value());
        metrics.snapshot_index.set(self.replica.last_included().index.value());
        metrics.proposals_pending.set(self.replica.pending_proposals());
        metrics.reads_waiting.set(self.pending.reads() as u64);
        for &peer in &self.peers {
            // While a data directory is replaced, its member has several ids.
            let ids = self.peers.iter().filter(|id| id.value() == peer.value());
            let match_index = ids.filter_map(|id| self.replica.raft().match_index(*id)).max();
            self.transport.publish_match_index(peer, match_index.map(|index| index.value()));
        }
    }

    /// Publishes which disks are full.
    fn publish_space(&mut self, now: Instant) {
        let space = Space {
            disk_full: self.replica.log().disk_space() == DiskSpace::Full,
            rejects_writes: !self.replica.has_disk_space(now),
            full: self.replica.members_with_full_disk(now).map(member_number).collect(),
        };
        if space == self.space {
            return;
        }
        match (self.space.disk_full, space.disk_full) {
            (false, true) => {
                tracing::error!("the disk is full: writes are rejected; free some space");
            }
            (true, false) => tracing::info!("the disk has space again: writes are accepted"),
            (false, false) | (true, true) => {}
        }
        self.shared.status.publish_space(&space);
        self.space = space;
    }

    /// Sends pending entries to a peer while its stream has capacity.
    fn replicate(&mut self, now: Instant, peer: NodeId) -> Result<(), Failure> {
        while self.transport.has_capacity(peer) {
            match self.replica.pull(now, peer)? {
                Some(Pulled::Message(message)) => self.transport.send(message),
                Some(Pulled::Read(job)) => self.workers.read(job),
                None => break,
            }
        }
        Ok(())
    }
}

/// Wakes the receivers of a channel only if its value changes.
fn publish<T: Copy + PartialEq>(channel: &watch::Sender<T>, current: T) {
    channel.send_if_modified(|known| std::mem::replace(known, current) != current);
}

/// The measurement of *turns*. A turn is a round, with the work of the peer streams before it.
struct Turns {
    ended_at: std::time::Instant,
    /// The time of the last sample, and the thread's processor time at that moment.
    sample: (std::time::Instant, Duration),
}

impl Turns {
    fn new() -> Self {
        let now = std::time::Instant::now();
        Self { ended_at: now, sample: (now, thread_cpu_time()) }
    }

    /// Records the processor time of a turn, with an error below [`CPU_SAMPLE_INTERVAL`].
    fn end(&mut self, metrics: &NodeMetrics) {
        let (now, (sampled_at, before)) = (std::time::Instant::now(), self.sample);
        if CPU_SAMPLE_INTERVAL <= now - sampled_at {
            self.sample = (now, thread_cpu_time());
            metrics.turn_max.record(self.sample.1.saturating_sub(before).min(now - self.ended_at));
        }
        self.ended_at = now;
    }
}

fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// The time of the driver's next round.
enum NextRound {
    /// Immediately, because more entries are ready to apply.
    Now,
    /// After the next event or timeout.
    Later,
    /// Never, because the node is shutting down and no job is in flight.
    Never,
}

/// The core's clock, which measures the time since the node started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    epoch: tokio::time::Instant,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self { epoch: tokio::time::Instant::now() }
    }

    pub(crate) fn now(self) -> Instant {
        Instant::new(self.epoch.elapsed())
    }

    pub(crate) fn at(self, instant: Instant) -> tokio::time::Instant {
        // Cap distant deadlines, so that they stay within the range of the timer.
        const FAR: Duration = Duration::from_secs(60 * 60 * 24 * 365);
        self.epoch + instant.since_epoch().min(self.epoch.elapsed() + FAR)
    }
}

/// A state machine that can move to the driver thread, and whose replies can be sent to other
/// threads.
pub(crate) trait Machine: RawStateMachine<Reply: Send + 'static> + Send + 'static {}

impl<M: RawStateMachine<Reply: Send + 'static> + Send + 'static> Machine for M {}

/// An empty state machine for tests.
#[cfg(test)]
pub(crate) struct EmptyMachine;

#[cfg(test)]
impl RawStateMachine for EmptyMachine {
    type Reply = ();

    fn apply(&mut self, _: &[quorate_replica::Command], _: &mut Vec<()>) {}

    fn snapshot(&self) -> quorate_replica::WriteSnapshot {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn std::io::Read) -> std::io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_are_exact_after_years_of_uptime() {
        let uptime = Duration::from_hours(24 * 365 * 2);
        let clock = Clock { epoch: tokio::time::Instant::now() - uptime };
        let due = uptime + Duration::from_secs(1);
        assert_eq!(clock.at(Instant::new(due)), clock.epoch + due);
        assert!(clock.at(Instant::new(Duration::MAX)) > clock.epoch + due);
    }
}
