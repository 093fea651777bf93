//! The driver's event queue, which it processes in batches.

use std::any::Any;
use std::mem;
use std::ops::Range;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_log::{ReadError, ReadJob, SyncFailure, Synced};
use quorate_raft::{EntryId, Index, NodeId};
use quorate_replica::{
    AppendRead, ApplyDone, CheckpointDone, Deltas, Impairment, Members, Proposal, Version,
    WriteSnapshot,
};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::Machine;
use super::pending::{Proposer, TransferWaiter};
use super::replies::{Finished, Query, ReadWaiter, Reader, ReplyWaiter};
use super::timeline::{RoundTimelines, Stages, Stopwatch, Timeline};
use crate::membership::change::{Change, ChangeWaiter};
use crate::status::PendingDetail;
use crate::storage::Storage;
use crate::transport::{MembersView, PeerEvent, PeerSink};

/// The number of proposals and reads at which a held batch is released. Its fixed costs are then
/// small, and the driver should work while the other callers prepare theirs.
const HELD_MAX: usize = 256;

/// An input of the driver.
pub(crate) enum Event {
    /// A client no longer wants its command to be sent.
    Abandon(ProposalTicket),
    /// A client wants a read whose state is at most this old.
    ReadWithin(Duration, ReadWaiter),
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

/// The driver's event queue. Only the first input of a round needs to wake the driver.
///
/// The queue needs no limit, because its sources are limited: the waiting requests, each peer's
/// messages in flight, and one disk job.
pub(crate) struct Inbox {
    /// `None` after the driver has exited. Later events are dropped, which closes their reply
    /// channels.
    queue: Mutex<Option<Queue>>,
    wake: Notify,
}

/// The input of one round. Proposals and reads have lists of their own, which the driver takes
/// over as they are.
#[derive(Default)]
pub(crate) struct Input {
    pub(super) events: Vec<Event>,
    pub(super) proposals: Vec<Proposal>,
    /// The caller of each of the `proposals`, in the same order.
    pub(super) proposers: Vec<Proposer>,
    /// The linearizable reads.
    pub(super) readers: Vec<Reader>,
    pub(super) timelines: RoundTimelines,
}

impl Input {
    fn request_count(&self) -> usize {
        self.proposals.len() + self.readers.len()
    }
}

#[derive(Default)]
struct Queue {
    input: Input,
    last_ticket: ProposalTicket,
    /// True between [`Inbox::hold`] and [`Inbox::release`].
    is_held: bool,
}

impl Queue {
    /// Returns whether the next round takes proposals or reads.
    fn has_due_requests(&self) -> bool {
        let count_min = if self.is_held { HELD_MAX } else { 1 };
        count_min <= self.input.request_count()
    }

    fn needs_round(&self) -> bool {
        !self.input.events.is_empty() || self.has_due_requests()
    }

    /// Adds the event of a caller, and releases the held requests. An abandonment or a flush that
    /// overtook its proposals would have no effect on them.
    fn push_event(&mut self, event: Event) {
        self.is_held = false;
        self.input.events.push(event);
    }

    /// Adds a proposal, and returns its ticket.
    fn push_proposal(&mut self, proposal: Proposal, waiter: ReplyWaiter) -> ProposalTicket {
        let ticket = self.last_ticket.next();
        self.last_ticket = ticket;

        let is_shared = matches!(proposal, Proposal::InSharedSession(_));
        self.input.proposals.push(proposal);
        self.input.proposers.push(Proposer { ticket, waiter, is_shared });
        ticket
    }
}

impl Inbox {
    pub(crate) fn new() -> Self {
        Self { queue: Mutex::new(Some(Queue::default())), wake: Notify::new() }
    }

    /// Adds the event of a caller.
    pub(crate) fn push(&self, event: Event) {
        self.push_with(|queue| queue.push_event(event));
    }

    /// Adds the event of a peer or a worker.
    pub(super) fn report(&self, event: Event) {
        self.push_with(|queue| queue.input.events.push(event));
    }

    /// Keeps new proposals and reads from the driver, until there are [`HELD_MAX`] of them.
    pub(super) fn hold(&self) {
        self.push_with(|queue| queue.is_held = !queue.has_due_requests());
    }

    pub(super) fn release(&self) {
        self.push_with(|queue| queue.is_held = false);
    }

    /// Adds a linearizable read.
    pub(crate) fn read(&self, reader: Reader) {
        self.push_with(|queue| queue.input.readers.push(reader));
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
    pub(crate) fn propose(&self, command: Proposal, waiter: ReplyWaiter) -> Option<ProposalTicket> {
        self.push_with(|queue| queue.push_proposal(command, waiter))
    }

    /// Adds proposals that the driver receives in one round, so that it accepts all or none.
    /// Returns `None` if the driver has exited.
    pub(crate) fn propose_all(
        &self,
        proposals: Vec<(Proposal, ReplyWaiter)>,
    ) -> Option<Vec<ProposalTicket>> {
        self.push_with(|queue| {
            let push = |(command, waiter)| queue.push_proposal(command, waiter);
            proposals.into_iter().map(push).collect()
        })
    }

    /// Like [`Self::propose`]. Dropping the stopwatch passes the proposal's stages to `report`.
    pub(crate) fn propose_timed<F: FnMut(Stages)>(
        &self,
        command: Proposal,
        waiter: ReplyWaiter,
        report: F,
    ) -> Option<(ProposalTicket, Stopwatch<F>)> {
        let begun = Instant::now();
        self.push_with(|queue| {
            let ticket = queue.push_proposal(command, waiter);
            let timeline = queue.input.timelines.writes.get_or_insert_with(|| Timeline::new(begun));
            (ticket, Stopwatch { begun, timeline: timeline.clone(), report })
        })
    }

    /// Adds a read whose state may be as old as `staleness`. Dropping the result passes the read's
    /// stages to `report`.
    pub(crate) fn read_timed<F: FnMut(Stages)>(
        &self,
        staleness: Option<Duration>,
        waiter: ReadWaiter,
        report: F,
    ) -> Option<Stopwatch<F>> {
        let begun = Instant::now();
        self.push_with(|queue| {
            match staleness {
                Some(staleness) => queue.push_event(Event::ReadWithin(staleness, waiter)),
                None => queue.input.readers.push(Reader::Confirm(waiter)),
            }

            let timeline = queue.input.timelines.reads.get_or_insert_with(|| Timeline::new(begun));
            Stopwatch { begun, timeline: timeline.clone(), report }
        })
    }

    /// Lets `push` add an event, and wakes the driver if necessary. Returns `None` if the driver
    /// has exited.
    fn push_with<T>(&self, push: impl FnOnce(&mut Queue) -> T) -> Option<T> {
        let mut guard = self.queue.lock();
        let queue = guard.as_mut()?;
        let was_woken = queue.needs_round();
        let pushed = push(queue);
        let must_wake = !was_woken && queue.needs_round();
        drop(guard);

        if must_wake {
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

    /// Moves the queued input to `into`, which must be empty.
    pub(crate) fn take(&self, into: &mut Input) {
        let is_empty = into.events.is_empty() && into.request_count() == 0;
        assert!(is_empty, "the previous round has processed its input");

        let mut guard = self.queue.lock();
        let Some(queue) = guard.as_mut() else { return };

        if queue.is_held && !queue.has_due_requests() {
            mem::swap(&mut queue.input.events, &mut into.events);
        } else {
            mem::swap(&mut queue.input, into);
        }
    }

    /// Closes the queue and returns the remaining input.
    pub(crate) fn close(&self) -> Input {
        let queue = self.queue.lock().take();
        queue.map(|queue| queue.input).unwrap_or_default()
    }
}

impl PeerSink for Inbox {
    fn push(&self, event: PeerEvent) {
        self.report(Event::Peer(event));
    }

    /// Wakes the driver, whose next round sends the pending entries.
    fn on_capacity(&self) {
        self.poke();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::FutureExt;

    use super::*;

    fn propose(inbox: &Inbox) -> ProposalTicket {
        inbox.propose(Bytes::new().into(), oneshot::channel().0).unwrap()
    }

    /// Returns the number of proposals in the next round, or `None` if the driver sleeps.
    fn next_round(inbox: &Inbox) -> Option<usize> {
        inbox.wait().now_or_never()?;

        let mut input = Input::default();
        inbox.take(&mut input);
        Some(input.proposals.len())
    }

    #[test]
    fn held_proposals_wait_for_a_release_a_full_batch_or_the_event_of_a_caller() {
        type Step = fn(&Inbox, ProposalTicket);
        let cases: [(Step, _); 5] = [
            (|_, _| {}, None),
            (|inbox, _| inbox.report(Event::TakeCheckpoint), Some(0)),
            (|inbox, _| inbox.release(), Some(1)),
            (|inbox, ticket| inbox.push(Event::Abandon(ticket)), Some(1)),
            (|inbox, _| (1..HELD_MAX).for_each(|_| _ = propose(inbox)), Some(HELD_MAX)),
        ];

        for (position, (step, expected)) in cases.into_iter().enumerate() {
            let inbox = Inbox::new();
            inbox.hold();
            step(&inbox, propose(&inbox));

            assert_eq!(next_round(&inbox), expected, "case {position}");
        }
    }

    #[test]
    fn a_proposal_that_is_already_due_is_not_held() {
        let inbox = Inbox::new();
        propose(&inbox);

        inbox.hold();

        assert_eq!(next_round(&inbox), Some(1));
    }
}
