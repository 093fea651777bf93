//! The driver: the thread that owns the replica, feeds it events and executes its effects.

mod directory;
mod encoder;
pub(crate) mod inbox;
mod io;
mod leadership;
pub(crate) mod logging;
mod machine;
mod members;
mod open;
pub(crate) mod outbox;
mod pending;
pub(crate) mod priority;
mod relay;
pub(crate) mod replies;
mod shutdown;
pub(crate) mod timeline;

use std::future::poll_fn;
use std::mem;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread::{self, ThreadId};
use std::time::Duration;

use futures_util::FutureExt;
use quorate_log::{DiskSpace, SyncFailure, Synced};
use quorate_raft::{Event as CoreEvent, Instant, Message, NodeId, ReadTicket, Status};
use quorate_replica::{
    AppendRead, ApplyJob, Availability, Body, Effects, EnqueueError, Notice, PeerMessage,
    PriorityStatus, Pulled, Replica,
};
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::{oneshot, watch};
use tokio::task::yield_now;
use tokio::time::{Sleep, sleep};

use self::inbox::{BackupWaiter, Event, Inbox, Input, ProposalTicket};
use self::io::{MachineJob, Workers};
use self::leadership::Leadership;
use self::logging::PeerWarnings;
pub(crate) use self::machine::{AnyReply, Machine};
use self::members::{MembershipState, voter};
pub(crate) use self::open::{Damage, Launch, OnDamage, local_identity, log_options, start};
use self::outbox::Outbox;
use self::pending::{PendingRequests, PendingTransfers, TransferWaiter};
use self::replies::{Answers, ReadWaiter, Reader, respond};
use self::timeline::{Timeline, Timelines};
use crate::error::{Error, FatalError, Halted};
use crate::ids::member_number;
use crate::metrics::NodeMetrics;
use crate::settings::Peer;
use crate::status::{PendingDetail, Priorities, SharedStatus, Space};
use crate::storage::Storage;
use crate::transport::{PeerEvent, SharedPeers, Transport};

/// The minimum interval between two readings of the processor time. Each reading costs a system
/// call.
const CPU_SAMPLE_INTERVAL: Duration = Duration::from_millis(4);

/// The longest time that a requested stop waits for a checkpoint, which shortens the next start.
const LAST_CHECKPOINT_MAX: Duration = Duration::from_secs(3);

/// The stack size of each thread that runs the state machine, which equals that of a usual main
/// thread. A caller decodes its command on its own thread as a check. With a smaller stack, a
/// deeply nested command could pass that check, and then overflow the stack of the state machine.
const STACK_BYTES: usize = 8 << 20;

/// A fatal error that stops the driver.
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The state that the driver shares with the rest of the node.
pub(crate) struct Shared {
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) outbox: Outbox,
    pub(crate) status: Arc<SharedStatus>,
    pub(crate) metrics: Arc<NodeMetrics>,
    pub(crate) peers: SharedPeers,
    pub(crate) leadership: watch::Sender<crate::Leadership>,
    pub(crate) availability: watch::Sender<Availability>,
    pub(crate) applied_index: watch::Sender<u64>,
}

impl Drop for Shared {
    /// Fails all queued and future requests, even if the driver panicked.
    fn drop(&mut self) {
        drop(self.inbox.close());
    }
}

/// The event loop of a node.
///
/// This file has the loop itself. Further methods are in `open.rs`, `shutdown.rs`, `members.rs`
/// (membership) and `leadership.rs` (log messages about a missing leader).
struct Driver {
    replica: Replica<Storage, Machine>,
    transport: Transport,
    membership: MembershipState,
    leadership: Leadership,
    workers: Workers,
    shared: Shared,
    clock: Clock,
    turns: Turns,
    /// The last leader that this member has known, for the count of leader changes.
    last_leader: Option<NodeId>,
    pending: PendingRequests,
    timelines: Timelines,
    transfers: PendingTransfers,
    /// The other members and the leader, as of the last update of the connections.
    peers: Vec<NodeId>,
    sync_in_flight: bool,
    /// The disk space as last published.
    space: Space,
    /// The leader priorities as last published.
    priorities: PriorityStatus,
    peer_warnings: PeerWarnings,
    /// The heartbeat interval. A timer that is late by more than this indicates a stall.
    heartbeat_interval: Duration,
    /// The time at which a requested stop abandons its checkpoint.
    stop_at: Option<Instant>,
    /// True once the driver waits only for its jobs in flight.
    is_stopping: bool,
    /// The reason to report after a clean shutdown.
    reason: Halted,
    disk: Storage,

    /// The input of this round. These buffers are reused between rounds.
    input: Input,
    abandoned: Vec<ProposalTicket>,
    flushes: Vec<oneshot::Sender<()>>,
    answers: Answers,
}

impl Driver {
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
                Err(failure) => break Halted::Failed(FatalError::new(failure)),
            }
        };

        self.halt(reason)
    }

    /// Waits for an event or a deadline. The peer streams share this thread, and always run first.
    async fn wait(&mut self, mut timer: Pin<&mut Sleep>) {
        let deadline = self.deadline();
        let due = self.clock.at(deadline);

        let mut event = pin!(self.shared.inbox.wait());
        let has_event = event.as_mut().now_or_never().is_some();
        if !has_event {
            // Poll the event before the timer, because polling the timer may reset it, which costs
            // system calls.
            let expired = poll_fn(|context| poll_timer(timer.as_mut(), due, context));
            tokio::select! {
                biased;
                () = event => {}
                () = expired => {}
            }
        } else if !self.transport.is_in_memory() {
            // Let the peer streams run although an event is ready. Otherwise a steady flow of
            // events would starve them.
            yield_now().await;
        }

        let lateness = self.clock.now().since(deadline);
        if lateness > self.heartbeat_interval {
            // The process was paused or busy. Read the messages that are waiting in the sockets
            // before a timer concludes that the peers are silent.
            yield_now().await;
            yield_now().await;
        }
    }

    /// Returns the time at which a round is due even without an event.
    fn deadline(&self) -> Instant {
        let deadline = self.replica.deadline().min(self.shared.outbox.deadline());
        if self.is_stopping {
            return deadline;
        }

        deadline
            .min(self.membership.deadline())
            .min(self.leadership.deadline())
            .min(self.stop_at.unwrap_or(Instant::NEVER))
    }

    /// Handles the queued events, passes their proposals and reads to the replica in batches, and
    /// fires its timers. Then executes the effects. An error is fatal for the member.
    fn round(&mut self) -> Result<NextRound, Failure> {
        self.shared.inbox.take(&mut self.input);
        let mut events = mem::take(&mut self.input.events);
        let timelines = mem::take(&mut self.input.timelines);

        // Read the clock only after collecting the events. Leases are measured from `now`, so `now`
        // must not precede the arrival of any event.
        let now = self.clock.now();
        self.count_late_heartbeats(now);
        for event in events.drain(..) {
            self.handle_event(now, event)?;
        }
        self.input.events = events;

        self.maybe_stop(now);
        if self.can_exit() {
            return Ok(NextRound::Never);
        }

        // Propose first. An abandonment and a flush refer to commands by their sequence numbers,
        // which the proposal assigns.
        self.propose(now, timelines.writes);
        self.abandon();
        for waiter in self.flushes.drain(..) {
            self.pending.add_flush(waiter);
        }

        self.read(now, timelines.reads);

        self.promote_learners(now);
        if self.replica.deadline() <= now {
            self.replica.timeout(now);
        }

        let effects = self.replica.poll(now)?;
        self.execute_effects(now, effects)
    }

    /// Handles one event. An error is fatal for the member.
    fn handle_event(&mut self, now: Instant, event: Event) -> Result<(), Failure> {
        match event {
            // These requests are only collected here, and handled after the round's proposals.
            Event::Abandon(ticket) => self.abandoned.push(ticket),
            Event::Flush(waiter) => self.flushes.push(waiter),
            Event::ReadWithin(staleness, waiter) => self.on_read_within(now, staleness, waiter),
            Event::StaleQuery(query) => self.pending.add_query(query, &mut self.answers),
            Event::ShortQuery(query) => self.pending.add_short_query(query, &mut self.answers),
            Event::Queried(queries) => {
                queries.into_iter().for_each(|query| self.answers.add_query(query))
            }

            // Requests for the local state.
            Event::Members(waiter) => respond(waiter, self.members_view()),
            Event::Deltas(waiter) => respond(waiter, self.replica.deltas()),
            Event::ReadLog(range, waiter) => respond(waiter, self.replica.read_applied(range)),
            Event::Detail(entries_max, waiter) => {
                respond(waiter, PendingDetail::capture(&self.replica, now, entries_max));
            }
            Event::Backup(waiter) => self.on_backup(waiter),

            // Requests that control the member or the cluster.
            Event::Change(change, waiter) => self.on_change(now, &change, waiter),
            Event::TransferLeadership(to, suspension, waiter) => {
                self.on_transfer(now, to, suspension, waiter);
            }
            Event::TakeCheckpoint => self.replica.take_snapshot(),
            Event::Impair(impairment) => self.replica.impair(impairment),
            Event::Stop => self.on_stop(now),
            #[cfg(feature = "testing")]
            Event::Crash => self.stop(),
            Event::Failed(reason) => return Err(reason.into()),

            // The peers.
            Event::Peer(event) => self.on_peer_event(now, event),
            Event::Listed(since, current) => self.replica.check_only_voter(since, &current)?,

            // The results of background jobs.
            Event::Synced(result) => self.on_synced(now, result)?,
            Event::AppendRead(read) => self.on_append_read(*read)?,
            Event::CheckpointDone(done) => {
                self.workers.on_done();
                self.replica.checkpoint_done(now, *done);
            }
            Event::Applied(done) => {
                self.workers.on_done();
                self.replica.apply_done(now, *done)?;
            }
            Event::Panicked(panic) => std::panic::resume_unwind(panic),
        }

        Ok(())
    }

    fn on_peer_event(&mut self, now: Instant, event: PeerEvent) {
        match event {
            // The traffic of Raft.
            PeerEvent::Message(message) => self.on_message(now, message),
            PeerEvent::Connected(peer, greeting) => {
                self.replica.greeted(now, peer, greeting);
                self.replica.connected(now, peer);
            }
            PeerEvent::Disconnected(peer) => self.replica.disconnected(now, peer),

            // Requests with which the transport answers the RPCs of peers.
            PeerEvent::Members(waiter) => respond(waiter, self.members_view()),
            PeerEvent::Read(waiter) => self.input.readers.push(Reader::Confirm(waiter)),
            PeerEvent::Survey(waiter) => respond(waiter, self.as_survivor()),
            PeerEvent::Change(change, waiter) => self.on_change(now, &change, waiter),

            // Signs that this member's settings or log contradict the cluster.
            PeerEvent::Rejected => self.on_rejected(),
            PeerEvent::OtherCluster(peer) => self.replica.rejected_by_other_cluster(peer),
            PeerEvent::Removed(reason) => self.on_removed(now, reason),
            PeerEvent::Contacted(peer, history) => _ = self.replica.contacted(now, peer, history),
            PeerEvent::Expected(peer, history, urls) => self.on_expected(now, peer, history, urls),
            PeerEvent::Unlisted(id, urls) => self.check_only_voter(vec![Peer { id, urls }]),
            PeerEvent::EtcdCalled(peer, urls) => self.replica.contacted_by_etcd(peer, urls),
        }
    }

    /// Confirms a read at once if the state is fresh enough. Otherwise it needs a read index.
    fn on_read_within(&mut self, now: Instant, staleness: Duration, waiter: ReadWaiter) {
        if self.replica.is_fresh(now, staleness) {
            self.answers.add_read(waiter, Ok(()));
        } else {
            self.input.readers.push(Reader::Confirm(waiter));
        }
    }

    /// Requests a capture of the state. The apply job that captures it answers the caller.
    fn on_backup(&mut self, waiter: BackupWaiter) {
        self.replica.backup(|last, version, state| respond(waiter, (last, version, state)));
    }

    fn on_transfer(
        &mut self,
        now: Instant,
        to: Option<NodeId>,
        suspension: Option<Duration>,
        waiter: TransferWaiter,
    ) {
        // Look up the target's full id. Callers know only member numbers, but the core's ids
        // include the data directory.
        let target = to.map(|member| voter(self.replica.raft().membership(), member));
        let transfer = match suspension {
            Some(suspension) => self.replica.move_leadership(now, target, suspension),
            None => self.replica.transfer(now, target),
        };
        self.transfers.add(transfer, waiter);
    }

    /// Handles a requested stop, which first leaves a limited time for a last checkpoint.
    fn on_stop(&mut self, now: Instant) {
        self.replica.prepare_stop();
        self.stop_at.get_or_insert(now.after(LAST_CHECKPOINT_MAX));
    }

    fn on_message(&mut self, now: Instant, message: PeerMessage) {
        if self.transport.is_isolated() {
            return;
        }

        self.record_round_trip(now, &message);
        self.replica.receive(now, message);
    }

    /// Handles the end of a log write. A failed write is fatal.
    fn on_synced(
        &mut self,
        now: Instant,
        result: Result<Synced<Storage>, SyncFailure<Storage>>,
    ) -> Result<(), Failure> {
        self.sync_in_flight = false;

        match result {
            Ok(synced) => self.replica.synced(now, synced),
            // The shutdown aborted a write that was waiting for disk space.
            Err(SyncFailure::Full { .. }) if self.is_stopping => {}
            Err(failure) => return Err(failure.to_string().into()),
        }
        Ok(())
    }

    /// Sends the entries that were read from disk for a peer. An unreadable log is fatal.
    fn on_append_read(&mut self, read: AppendRead) -> Result<(), Failure> {
        self.workers.on_done();

        if let Some(append) = self.replica.append_read(read)? {
            self.transport.send(append);
        }
        Ok(())
    }

    /// Begins the shutdown if it is due, either after the removal of this member or after a request
    /// to stop.
    fn maybe_stop(&mut self, now: Instant) {
        if !self.is_stopping
            && let Some(reason) = self.shutdown_due(now)
        {
            self.reason = reason;
            self.stop();
        }

        if let Some(stop_at) = self.stop_at {
            let awaits_checkpoint = now < stop_at && self.replica.is_taking_snapshot();
            if !awaits_checkpoint {
                self.stop();
            }
        }
    }

    /// Begins the shutdown. The rounds continue until [`Self::can_exit`].
    fn stop(&mut self) {
        self.is_stopping = true;
        self.workers.end();
    }

    /// Returns whether the shutdown has begun and all jobs have finished.
    fn can_exit(&self) -> bool {
        self.is_stopping && !self.sync_in_flight && self.workers.is_idle()
    }

    /// Proposes the commands of this round as one batch.
    fn propose(&mut self, now: Instant, timeline: Option<Arc<Timeline>>) {
        let Input { proposals, proposers, .. } = &mut self.input;
        let Some(later_count) = (proposals.len() as u64).checked_sub(1) else { return };

        match self.replica.enqueue(now, proposals.drain(..)) {
            Ok(first) => {
                self.pending.add_proposers(first, proposers.drain(..));
                self.timelines.writes.add(first + later_count, timeline);
            }
            Err(error) => {
                for proposer in proposers.drain(..) {
                    self.answers.add_reply(proposer.waiter, Err(Error::Rejected(error)));
                }
            }
        }
    }

    /// Tells the replica which commands their callers have abandoned in this round. Call this after
    /// [`Self::propose`], which assigns the sequence numbers.
    fn abandon(&mut self) {
        for ticket in self.abandoned.drain(..) {
            if let Some(sequence) = self.pending.abandon(ticket) {
                self.replica.abandon(sequence);
            }
        }
    }

    /// Requests one read index for all reads of this round.
    fn read(&mut self, now: Instant, timeline: Option<Arc<Timeline>>) {
        if self.input.readers.is_empty() {
            return;
        }

        // Drop abandoned reads only if the limit on pending reads is reached, because finding them
        // visits every reader.
        if !self.pending.has_capacity(self.input.readers.len()) {
            self.pending.drop_abandoned_reads();
        }
        if !self.pending.has_capacity(self.input.readers.len()) {
            for reader in self.input.readers.drain(..) {
                reader.reject(Error::Rejected(EnqueueError::Overloaded), &mut self.answers);
            }
            return;
        }

        let ticket = self.replica.read(now);
        let ReadTicket(number) = ticket;
        self.timelines.reads.add(number, timeline);
        self.pending.add_readers(ticket, mem::take(&mut self.input.readers));
    }

    /// Starts the jobs of a round, sends its messages, and answers its finished requests.
    fn execute_effects(
        &mut self,
        now: Instant,
        effects: Effects<Storage, Machine>,
    ) -> Result<NextRound, Failure> {
        let Effects {
            messages,
            job,
            apply,
            checkpoint_jobs,
            unanswered,
            replies,
            reads,
            events,
            notices,
            more,
        } = effects;

        // Start the write first, so that the disk syncs while the entries travel to the peers.
        if let Some(job) = job {
            self.sync_in_flight = true;
            self.workers.sync(job);
        }

        // Serve the reads before submitting the apply job, because that job moves the state machine
        // to the apply thread.
        self.serve_reads(reads, apply.as_ref());
        if let Some(job) = apply {
            self.submit(job);
        }

        for job in checkpoint_jobs {
            self.workers.snapshot(job);
        }

        // Update the transport before sending, because a message may be for a new member.
        self.transport.local().publish_history(self.replica.history());
        self.sync_membership(now, &events);
        self.send_messages(now, messages)?;
        self.report(now, &events, &notices);

        for (sequence, reply) in replies {
            self.pending.reply(sequence, reply, &mut self.answers);
        }

        // Fail the commands that an installed snapshot may contain, because their outcome is
        // unknown. This step follows the replies, so that a command with a reply does not fail.
        if let Some(through) = unanswered {
            self.pending.on_unanswered(through, &mut self.answers);
        }
        self.finish_round(now, reads);

        // Begin a loan only after the status is published, because its job may answer a caller.
        if self.pending.has_queries()
            && let Some(loan) = self.replica.request_loan(now)
        {
            self.submit(loan);
        }

        Ok(if more { NextRound::Now } else { NextRound::Later })
    }

    fn submit(&mut self, job: ApplyJob<Storage, Machine>) {
        // A loan applies nothing. It only lends the state machine to the waiting queries.
        let queries = if job.is_loan() { self.pending.take_queries() } else { Vec::new() };
        self.workers.apply(MachineJob { job, queries });
    }

    /// Releases the readers up to the ticket `released`, and runs the short queries.
    fn serve_reads(
        &mut self,
        released: Option<ReadTicket>,
        apply: Option<&ApplyJob<Storage, Machine>>,
    ) {
        if let Some(ticket) = released {
            self.pending.serve(ticket, &mut self.answers);
        }

        // Borrow the state machine from the replica, or from an apply job that has not started yet.
        // If an earlier job is still running, the queries wait for a later round.
        let machine = self.replica.machine().or(apply.and_then(ApplyJob::machine));
        if let Some(machine) = machine {
            self.pending.run_short_queries(machine, &mut self.answers);
        }
    }

    /// Sends the messages of a round, and then the pending entries of each peer.
    fn send_messages(&mut self, now: Instant, messages: Vec<PeerMessage>) -> Result<(), Failure> {
        for message in messages {
            self.transport.send(message);
        }

        for position in 0..self.peers.len() {
            self.replicate(now, self.peers[position])?;
        }
        Ok(())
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

    /// Counts and logs the events of the core and the notices of the replica.
    fn report(&mut self, now: Instant, events: &[CoreEvent], notices: &[Notice]) {
        for event in events {
            if let CoreEvent::BecameCandidate { .. } = event {
                self.shared.metrics.campaigns.increment();
            }
            if !self.is_stopping {
                logging::event(event, &self.shared.peers);
            }
            self.peer_warnings.on_event(now, event, &self.shared.peers);
        }

        for notice in notices {
            self.shared.metrics.on_notice(notice);
            self.shared.status.on_notice(notice);
            logging::notice(notice, &self.shared.peers);
        }
    }

    /// Publishes the state after the round that began at `now`, and delivers the round's answers.
    /// `released` is the ticket of the last read that the round has served.
    fn finish_round(&mut self, now: Instant, released: Option<ReadTicket>) {
        let round_begun = self.clock.epoch + now.since_epoch();
        let progress = self.replica.request_progress();
        self.timelines.advance(round_begun, progress, released);

        let status = self.replica.status();
        if !self.is_stopping {
            self.report_leadership(now, status.leader);
        }

        // Publish the status first, because a client may read it right after its reply.
        self.publish_status(now, &status);

        self.answer_changes();
        self.transfers.answer(&status, self.replica.raft().transferring());
        self.pending.answer_flushes(progress.finished);
        self.shared.outbox.deliver(now, &mut self.answers);
    }

    /// Publishes everything that other threads can read without waiting for the driver.
    fn publish_status(&mut self, now: Instant, status: &Status) {
        let applied_index = self.replica.applied().index.value();
        self.shared.status.publish(status, applied_index, self.awaits_vote());

        // The handle's own receiver never waits. Nearly every round changes the index, and each
        // notification takes several locks, even if it wakes nobody. A new receiver misses nothing,
        // because its first query runs after this round.
        if 1 < self.shared.applied_index.receiver_count() {
            publish(&self.shared.applied_index, applied_index);
        }
        publish(&self.shared.leadership, crate::Leadership::of(status));
        publish(&self.shared.availability, self.replica.availability());

        self.publish_space(now);
        self.publish_versions(now);
        self.publish_priorities();
        self.publish_metrics(status);
    }

    fn publish_priorities(&mut self) {
        let current = self.replica.priority_status();
        if current == self.priorities {
            return;
        }
        self.priorities = current;

        let PriorityStatus { priority, is_used, suspended_until } = current;
        let suspended_until = Some(self.clock.at(suspended_until));
        self.shared.status.publish_priorities(Priorities { priority, is_used, suspended_until });
    }

    /// Publishes which disks are full.
    fn publish_space(&mut self, now: Instant) {
        let space = Space {
            disk_full: self.replica.log().disk_space() == DiskSpace::Full,
            rejects_writes: !self.replica.has_disk_space(now),
            has_replaced_files: self.replica.has_replaced_files(now),
            full: self.replica.members_with_full_disk(now).map(member_number).collect(),
        };
        if space == self.space {
            return;
        }

        let was_full = self.space.disk_full;
        if space.disk_full && !was_full {
            tracing::error!("the disk is full: writes are rejected; free some space");
        } else if was_full && !space.disk_full {
            tracing::info!("the disk has space again: writes are accepted");
        }

        self.shared.status.publish_space(&space);
        self.space = space;
    }

    /// Publishes the gauges after a round.
    fn publish_metrics(&mut self, status: &Status) {
        let metrics = &self.shared.metrics;
        metrics.on_leader(&mut self.last_leader, status.leader);
        metrics.last_index.set(status.last.index.value());
        metrics.durable_index.set(status.durable_index.value());
        metrics.snapshot_index.set(self.replica.last_included().index.value());
        metrics.proposals_pending.set(self.replica.pending_proposals());
        metrics.reads_waiting.set(self.pending.reader_count() as u64);

        for &peer in &self.peers {
            // Publish the highest match index among the ids of the member. A member has several ids
            // while its data directory is replaced.
            let ids = self.peers.iter().filter(|id| id.value() == peer.value());
            let match_index = ids.filter_map(|id| self.replica.raft().match_index(*id)).max();
            self.transport.publish_match_index(peer, match_index.map(|index| index.value()));
        }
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
}

/// Polls a reused timer until the time `due`.
///
/// Most rounds postpone the deadline, and moving the timer each time costs system calls. The timer
/// therefore moves only if it would expire too late, or once it has expired too early.
fn poll_timer(
    mut timer: Pin<&mut Sleep>,
    due: tokio::time::Instant,
    context: &mut Context<'_>,
) -> Poll<()> {
    let has_expired = timer.as_mut().poll(context).is_ready();
    let was_early = has_expired && timer.deadline() < due;
    let is_late = due < timer.deadline();
    if was_early || is_late {
        timer.as_mut().reset(due);
    }

    timer.poll(context)
}

/// Stores `current` in a channel, and wakes the receivers only if the value has changed.
fn publish<T: Copy + PartialEq>(channel: &watch::Sender<T>, current: T) {
    channel.send_if_modified(|known| {
        let is_changed = *known != current;
        *known = current;
        is_changed
    });
}

/// The measurement of the processor time of each *turn*: one round of the driver, and the work of
/// the peer streams before that round.
struct Turns {
    /// The end of the previous turn.
    ended_at: std::time::Instant,
    /// The time of the last sample.
    sampled_at: std::time::Instant,
    /// The thread of the last sample, and its processor time.
    thread: ThreadId,
    cpu_time: Duration,
}

impl Turns {
    fn new() -> Self {
        let now = std::time::Instant::now();
        let thread = thread::current().id();
        Self { ended_at: now, sampled_at: now, thread, cpu_time: thread_cpu_time() }
    }

    /// Records the processor time of a turn, with an error below [`CPU_SAMPLE_INTERVAL`].
    fn end(&mut self, metrics: &NodeMetrics) {
        let now = std::time::Instant::now();
        let turn_duration = now - self.ended_at;
        self.ended_at = now;
        if now - self.sampled_at < CPU_SAMPLE_INTERVAL {
            return;
        }

        // The processor times of two threads cannot be compared.
        if self.thread != thread::current().id() {
            *self = Self::new();
            return;
        }

        let cpu_time = thread_cpu_time();
        let used = cpu_time.saturating_sub(self.cpu_time);
        self.sampled_at = now;
        self.cpu_time = cpu_time;

        // Cap the value at the duration of this turn, because the sample may include earlier turns.
        metrics.turn_max.record(used.min(turn_duration));
    }
}

fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// The time of the driver's next round.
enum NextRound {
    /// Immediately, because the state machine has more work.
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

/// A state machine without state.
#[cfg(test)]
pub(crate) struct EmptyMachine;

#[cfg(test)]
impl quorate_replica::RawStateMachine for EmptyMachine {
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

        // The most distant deadline is capped, but must not fall before the near one.
        assert!(clock.at(Instant::new(Duration::MAX)) > clock.epoch + due);
    }
}
