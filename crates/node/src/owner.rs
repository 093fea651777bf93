//! The driver: the thread that owns the replica, feeds it events and executes its effects.

mod count;
mod halt;
mod leadership;
mod members;
mod start;
mod tell;
mod waiting;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_log::{RealDisk, Room, SyncFailure};
use quorate_raft::{Instant, NodeId};
use quorate_replica::{Effects, Refused, Replica};
use tokio::task::yield_now;
use tokio::time::sleep_until;

use self::halt::Failure;
use self::leadership::Leadership;
use self::members::{Membership, voter};
pub(crate) use self::start::start;
use self::tell::Complaints;
use self::waiting::Waiting;
use crate::board::{Board, Space};
use crate::clock::Clock;
use crate::detail::NodeDetail;
use crate::disk::Disk;
use crate::error::{Error, Halted};
use crate::handover::HandOvers;
use crate::inbox::{Event, Freshness, Inbox};
use crate::machine::Machine;
use crate::metrics::Counters;
use crate::query::Reader;
use crate::replies::{Answers, Outbox, ReplyWaiter};
use crate::shelf::Shelf;
use crate::transport::{Slots, Transport, seat};

/// The maximum number of rounds before the driver yields to the peer streams.
const ROUNDS_IN_A_ROW: u32 = 8;

/// The state that the driver shares with the rest of the node.
pub(crate) struct Parts<M: Machine> {
    pub(crate) inbox: Arc<Inbox<M>>,
    pub(crate) outbox: Arc<Outbox<M::Reply>>,
    pub(crate) board: Arc<Board>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) peers: Slots,
}

impl<M: Machine> Drop for Parts<M> {
    /// Fails all queued and future requests, even if the driver panicked.
    fn drop(&mut self) {
        drop(self.inbox.close());
        self.outbox.hand_over(&mut Answers { is_last: true, ..Answers::default() });
    }
}

struct Owner<M: Machine> {
    replica: Replica<RealDisk, M>,
    transport: Transport<M>,
    membership: Membership,
    leadership: Leadership,
    disk: Disk,
    shelf: Shelf,
    parts: Parts<M>,
    clock: Clock,
    waiting: Waiting<M>,
    hand_overs: HandOvers,
    peers: Vec<NodeId>,
    job_out: bool,
    /// The disk space as last published.
    space: Space,
    complaints: Complaints,
    /// The heartbeat interval. A timer that is late by more than this indicates a stall.
    late: Duration,
    stopping: bool,
    /// The reason to report after a clean shutdown.
    reason: Halted,
    data_dir: PathBuf,
    /// This buffer and the following ones are reused between rounds.
    events: Vec<Event<M>>,
    commands: Vec<Bytes>,
    proposers: Vec<ReplyWaiter<M::Reply>>,
    readers: Vec<Reader<M>>,
    answers: Answers<M::Reply>,
}

impl<M: Machine> Owner<M> {
    /// Runs the event loop, and returns the reason why it stopped.
    async fn run(mut self) -> Halted {
        let mut rounds = 0;
        let reason = loop {
            match self.round() {
                Ok(More::Now) => yield_now().await,
                Ok(More::Later) => self.wait().await,
                Ok(More::Never) => break self.reason.clone(),
                Err(failure) => break Halted::Failed(failure.reason()),
            }
            rounds = (rounds + 1) % ROUNDS_IN_A_ROW;
            if rounds == 0 {
                yield_now().await;
            }
        };
        self.halt(reason)
    }

    async fn wait(&self) {
        let mut deadline = self.replica.deadline();
        if !self.stopping {
            deadline = deadline.min(self.membership.deadline()).min(self.leadership.deadline());
        }
        tokio::select! {
            biased;
            () = self.parts.inbox.wait() => {}
            () = sleep_until(self.clock.at(deadline)) => {}
        }
        if self.clock.now().since(deadline) > self.late {
            // The process was paused or busy. Read the messages that are waiting in the sockets
            // before a timer concludes that the peers are silent.
            yield_now().await;
            yield_now().await;
        }
    }

    /// Handles the queued events and executes their effects.
    fn round(&mut self) -> Result<More, Failure> {
        let mut events = std::mem::take(&mut self.events);
        self.parts.inbox.take(&mut events);
        // Read the clock only after collecting the events, because leases are measured from this
        // time.
        let now = self.clock.now();
        for event in events.drain(..) {
            self.take_in(now, event)?;
        }
        self.events = events;
        if !self.stopping
            && let Some(reason) = self.is_to_go(now)
        {
            self.reason = reason;
            self.stop();
        }
        if self.stopping && !self.job_out && self.shelf.is_idle() {
            return Ok(More::Never);
        }
        self.propose(now);
        self.read(now);
        self.promote_learners(now);
        if self.replica.deadline() <= now {
            self.replica.timeout(now);
        }
        let effects = self.replica.effects(now).map_err(Failure::Log)?;
        self.carry_out(now, effects)
    }

    fn take_in(&mut self, now: Instant, event: Event<M>) -> Result<(), Failure> {
        match event {
            Event::Propose(command, waiter) => {
                self.commands.push(command);
                self.proposers.push(waiter);
            }
            Event::ReadWithin(staleness, waiter) => {
                if self.replica.is_fresh(now, staleness) {
                    self.answers.reads.push((waiter, Ok(())));
                } else {
                    self.readers.push(Reader::Confirm(waiter));
                }
            }
            Event::Read(waiter) => self.readers.push(Reader::Confirm(waiter)),
            Event::Query(query, Freshness::Linearizable) => self.readers.push(Reader::Look(query)),
            Event::Query(query, Freshness::Local) => {
                Reader::Look(query).serve(self.replica.machine(), &mut self.answers);
            }
            Event::Membership(waiter) => {
                waiter.send(self.members_view().current.membership).ok();
            }
            Event::Members(waiter) => {
                waiter.send(self.members_view()).ok();
            }
            Event::Detail(entries_max, waiter) => {
                waiter.send(NodeDetail::of(&self.replica, now, entries_max)).ok();
            }
            Event::Change(change, waiter) => self.on_change(now, &change, waiter),
            Event::Refused => self.on_refused(),
            Event::Removed(reason) => self.on_removed(now, reason),
            Event::HandOver(to, waiter) => {
                let to = to.map(|to| voter(self.replica.raft().membership(), to));
                self.hand_overs.add(self.replica.transfer(now, to), waiter);
            }
            Event::Flush(waiter) => {
                // Propose the earlier commands of this round now, so that they have sequence
                // numbers.
                self.propose(now);
                self.waiting.flush(waiter);
            }
            Event::Message(message) => {
                self.count_round_trip(now, &message);
                self.replica.receive(now, message);
            }
            Event::Connected(peer) => self.replica.connected(now, peer),
            Event::Disconnected(peer) => self.replica.disconnected(now, peer),
            Event::Synced(Ok(synced)) => {
                self.job_out = false;
                self.replica.synced(now, synced);
            }
            // The shutdown aborted a write that was waiting for disk space.
            Event::Synced(Err(SyncFailure::Full { .. })) if self.stopping => self.job_out = false,
            Event::Synced(Err(failure)) => return Err(Failure::Disk(failure)),
            Event::SnapshotDone(done) => {
                self.shelf.on_done();
                self.replica.snapshot_done(now, *done);
            }
            Event::Stop => self.stop(),
        }
        Ok(())
    }

    fn stop(&mut self) {
        self.stopping = true;
        self.disk.end();
        self.shelf.end();
    }

    /// Proposes the commands of this round as one batch.
    fn propose(&mut self, now: Instant) {
        if self.commands.is_empty() {
            return;
        }
        match self.replica.propose(now, self.commands.drain(..)) {
            Ok(first) => self.waiting.propose(first, self.proposers.drain(..)),
            Err(refused) => self.refuse(refused),
        }
    }

    fn refuse(&mut self, refused: Refused) {
        self.commands.clear();
        let refusals = self.proposers.drain(..).map(|waiter| (waiter, Err(refused.into())));
        self.answers.replies.extend(refusals);
    }

    /// Requests one read index for all reads of this round.
    fn read(&mut self, now: Instant) {
        if self.readers.is_empty() {
            return;
        }
        if !self.waiting.has_room(self.readers.len()) {
            for reader in self.readers.drain(..) {
                reader.refuse(Error::Refused(Refused::Overloaded), &mut self.answers);
            }
            return;
        }
        let ticket = self.replica.read(now);
        self.waiting.read(ticket, std::mem::take(&mut self.readers));
    }

    fn carry_out(
        &mut self,
        now: Instant,
        effects: Effects<RealDisk, M::Reply>,
    ) -> Result<More, Failure> {
        let Effects {
            messages,
            job,
            snapshot_jobs,
            unanswered,
            replies,
            reads,
            events,
            notes,
            more,
        } = effects;
        if let Some(job) = job {
            self.job_out = true;
            self.disk.give(job);
        }
        for job in snapshot_jobs {
            self.shelf.give(job);
        }
        self.follow_members(now, &events);
        for message in messages {
            self.transport.send(message);
        }
        for index in 0..self.peers.len() {
            self.replicate(now, self.peers[index])?;
        }
        for event in events {
            self.parts.counters.on_event(&event);
            if !self.stopping {
                tell::event(&event, &self.parts.peers);
            }
            self.complaints.event(now, &event, &self.parts.peers);
        }
        for note in &notes {
            self.parts.counters.on_note(note);
            tell::note(note, &self.parts.peers);
        }
        for (sequence, reply) in replies {
            self.waiting.reply(sequence, reply, &mut self.answers);
        }
        if let Some(through) = unanswered {
            self.waiting.leave_unanswered(through, &mut self.answers);
        }
        if let Some(ticket) = reads {
            self.waiting.serve(ticket, self.replica.machine(), &mut self.answers);
        }
        let applied = self.replica.applied().index.value();
        let status = self.replica.status();
        if !self.stopping {
            self.report_leadership(now, status.leader);
        }
        // Publish the status first, because a client may read it right after its reply.
        self.parts.board.show(&status, applied);
        self.show_space(now);
        self.show_counts(&status);
        self.answer_changes();
        self.hand_overs.answer(&status, self.replica.raft().transferring());
        self.waiting.answer_flushes();
        self.parts.outbox.hand_over(&mut self.answers);
        Ok(if more { More::Now } else { More::Later })
    }

    /// Publishes which disks are full.
    fn show_space(&mut self, now: Instant) {
        let space = Space {
            disk_full: self.replica.log().room() == Room::Full,
            refuses_writes: !self.replica.has_room(now),
            full: self.replica.members_without_room(now).map(seat).collect(),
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
        self.parts.board.show_space(&space);
        self.space = space;
    }

    /// Sends pending entries to a peer while its stream has capacity.
    fn replicate(&mut self, now: Instant, peer: NodeId) -> Result<(), Failure> {
        while self.transport.has_room(peer) {
            let Some(message) = self.replica.pull(now, peer).map_err(Failure::Log)? else { break };
            self.transport.send(message);
        }
        Ok(())
    }
}

/// The time of the driver's next round.
enum More {
    /// Immediately, because more entries are ready to apply.
    Now,
    /// After the next event or timeout.
    Later,
    /// Never, because the node is shutting down and no job is in flight.
    Never,
}
