//! The driver's event queue, which it processes in batches.

use std::any::Any;
use std::mem;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_log::{ReadError, ReadJob, SyncFailure, Synced};
use quorate_raft::{EntryId, Index, NodeId};
use quorate_replica::{
    AppendRead, ApplyDone, CheckpointDone, Deltas, Impairment, Members, Version, WriteSnapshot,
};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::Machine;
use super::pending::{Proposer, TransferWaiter};
use super::replies::{Finished, Query, ReadWaiter, ReplyWaiter};
use super::timeline::{RoundTimelines, Stages, Stopwatch, Timeline};
use crate::membership::change::{Change, ChangeWaiter};
use crate::status::PendingDetail;
use crate::storage::Storage;
use crate::transport::{MembersView, PeerEvent, PeerSink};

/// An input of the driver.
pub(crate) enum Event {
    /// A client proposes a command.
    Propose(Bytes, Proposer),
    /// A client no longer wants its command to be sent.
    Abandon(ProposalTicket),
    /// A client wants a linearizable read.
    Read(ReadWaiter),
    /// A client wants a read whose state is at most this old.
    ReadWithin(Duration, ReadWaiter),
    /// A client wants to run a linearizable query on the state machine.
    Query(Box<dyn Query>),
    /// A client wants to run a query on the local state, which may be stale.
    StaleQuery(Box<dyn Query>),
    /// Like [`Self::StaleQuery`], but the query is so short that the driver runs it.
    ShortQuery(Box<dyn Query>),
    /// The apply thread has run these queries.
    Queried(Vec<Box<dyn Finished>>),
    /// A client requests a leadership transfer. Without a target, the leader picks the voter that
    /// can take over soonest. With a duration, the leader priorities are suspended for that long.
    TransferLeadership(Option<NodeId>, Option<Duration>, TransferWaiter),
    /// A client requests the members with their metadata.
    Members(oneshot::Sender<MembersView>),
    /// A client requests the detailed status, with at most this number of log entries.
    Detail(u64, oneshot::Sender<PendingDetail>),
    /// A client requests a membership change.
    Change(Change, ChangeWaiter),
    /// A client waits until all earlier proposals are answered.
    Flush(oneshot::Sender<()>),
    /// The transport reports an event, or passes on the request of a peer.
    Peer(PeerEvent),
    /// The member cannot continue, for this reason.
    Failed(String),
    /// A peer has sent a member list that a quorum confirmed. The index is that of the local
    /// membership entry at the time of the request.
    Listed(Index, Box<Members>),
    /// A log write finished.
    Synced(Result<Synced<Storage>, SyncFailure<Storage>>),
    /// A snapshot job finished.
    CheckpointDone(Box<CheckpointDone<Storage>>),
    /// A job of the state machine finished.
    Applied(Box<ApplyDone<Machine>>),
    /// The entries for a peer were read from disk.
    AppendRead(Box<AppendRead>),
    /// A background job panicked, which must stop the member.
    Panicked(Box<dyn Any + Send>),
    /// A client requests the deltas of the newest checkpoint.
    Deltas(oneshot::Sender<Deltas<Storage>>),
    /// The application requests the state for a backup.
    Backup(BackupWaiter),
    /// The application requests a read of the applied entries in this range.
    ReadLog(Range<Index>, oneshot::Sender<Result<ReadJob<Storage>, ReadError>>),
    /// The application requests a snapshot.
    TakeCheckpoint,
    /// The application reports that this member cannot serve.
    Impair(Impairment),
    /// The application requests a shutdown.
    Stop,
    /// A test ends the member without a last checkpoint.
    #[cfg(feature = "testing")]
    Crash,
}

/// A caller that waits for the result of [`crate::handle::RawNode::capture`].
pub(crate) type BackupWaiter = oneshot::Sender<(EntryId, Version, WriteSnapshot)>;

/// The id with which a caller can abandon its proposal, even before the replica has assigned a
/// sequence number. Later proposals have higher tickets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProposalTicket(u64);

impl ProposalTicket {
    const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The driver's event queue. Only a push to an empty queue needs to wake the driver.
///
/// The queue needs no limit, because its sources are limited: the waiting requests, each peer's
/// messages in flight, and one disk job.
pub(crate) struct Inbox {
    /// `None` after the driver has exited. Later events are dropped, which closes their reply
    /// channels.
    queue: Mutex<Option<Queue>>,
    wake: Notify,
}

struct Queue {
    events: Vec<Event>,
    timelines: RoundTimelines,
    last_ticket: ProposalTicket,
}

impl Queue {
    /// Adds a proposal, and returns its ticket.
    fn push_proposal(&mut self, command: Bytes, waiter: ReplyWaiter) -> ProposalTicket {
        let ticket = self.last_ticket.next();
        self.last_ticket = ticket;

        self.events.push(Event::Propose(command, Proposer { ticket, waiter }));
        ticket
    }
}

impl Inbox {
    pub(crate) fn new() -> Self {
        let queue = Queue {
            events: Vec::new(),
            timelines: RoundTimelines::default(),
            last_ticket: ProposalTicket::default(),
        };
        Self { queue: Mutex::new(Some(queue)), wake: Notify::new() }
    }

    /// Adds an event.
    pub(crate) fn push(&self, event: Event) {
        self.push_with(|queue| queue.events.push(event));
    }

    /// Adds an event that carries a reply channel. The reply fails if the driver drops the event.
    pub(crate) fn ask<T>(
        &self,
        event: impl FnOnce(oneshot::Sender<T>) -> Event,
    ) -> oneshot::Receiver<T> {
        let (waiter, reply) = oneshot::channel();
        self.push(event(waiter));
        reply
    }

    /// Adds a proposal. Returns `None` if the driver has exited.
    pub(crate) fn propose(&self, command: Bytes, waiter: ReplyWaiter) -> Option<ProposalTicket> {
        self.push_with(|queue| queue.push_proposal(command, waiter))
    }

    /// Adds proposals that the driver receives in one round, so that it accepts all or none.
    /// Returns `None` if the driver has exited.
    pub(crate) fn propose_all(
        &self,
        proposals: Vec<(Bytes, ReplyWaiter)>,
    ) -> Option<Vec<ProposalTicket>> {
        self.push_with(|queue| {
            let push = |(command, waiter)| queue.push_proposal(command, waiter);
            proposals.into_iter().map(push).collect()
        })
    }

    /// Like [`Self::propose`]. Dropping the stopwatch passes the proposal's stages to `report`.
    pub(crate) fn propose_timed<F: FnMut(Stages)>(
        &self,
        command: Bytes,
        waiter: ReplyWaiter,
        report: F,
    ) -> Option<(ProposalTicket, Stopwatch<F>)> {
        let begun = Instant::now();
        self.push_with(|queue| {
            let ticket = queue.push_proposal(command, waiter);
            let timeline = queue.timelines.writes.get_or_insert_with(|| Timeline::new(begun));
            (ticket, Stopwatch { begun, timeline: timeline.clone(), report })
        })
    }

    /// Adds a read. Dropping the result passes the read's stages to `report`.
    pub(crate) fn read_timed<F: FnMut(Stages)>(
        &self,
        event: Event,
        report: F,
    ) -> Option<Stopwatch<F>> {
        let begun = Instant::now();
        self.push_with(|queue| {
            queue.events.push(event);
            let timeline = queue.timelines.reads.get_or_insert_with(|| Timeline::new(begun));
            Stopwatch { begun, timeline: timeline.clone(), report }
        })
    }

    /// Lets `push` add an event, and wakes the driver if necessary. Returns `None` if the driver
    /// has exited.
    fn push_with<T>(&self, push: impl FnOnce(&mut Queue) -> T) -> Option<T> {
        let mut guard = self.queue.lock();
        let queue = guard.as_mut()?;
        let was_empty = queue.events.is_empty();
        let pushed = push(queue);
        drop(guard);

        if was_empty {
            self.wake.notify_one();
        }
        Some(pushed)
    }

    /// Wakes the driver for a round without an event.
    pub(crate) fn poke(&self) {
        self.wake.notify_one();
    }

    /// Waits for an event or for a call of `poke`.
    pub(crate) async fn wait(&self) {
        self.wake.notified().await;
    }

    /// Moves the queued events to `into`, which must be empty. Returns the timelines of the
    /// requests among these events.
    pub(crate) fn take(&self, into: &mut Vec<Event>) -> RoundTimelines {
        assert!(into.is_empty(), "the previous batch was processed");

        let mut guard = self.queue.lock();
        let Some(queue) = guard.as_mut() else { return RoundTimelines::default() };

        mem::swap(&mut queue.events, into);
        mem::take(&mut queue.timelines)
    }

    /// Closes the queue and returns the remaining events.
    pub(crate) fn close(&self) -> Vec<Event> {
        let queue = self.queue.lock().take();
        queue.map(|queue| queue.events).unwrap_or_default()
    }
}

impl PeerSink for Inbox {
    fn push(&self, event: PeerEvent) {
        self.push_with(|queue| queue.events.push(Event::Peer(event)));
    }

    /// Wakes the driver, whose next round sends the pending entries.
    fn on_capacity(&self) {
        self.poke();
    }
}
