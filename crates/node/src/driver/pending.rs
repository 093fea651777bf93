//! The pending requests: proposals, reads, flushes and leadership transfers.

use std::collections::VecDeque;
use std::mem;

use quorate_raft::{NodeId, ReadTicket, Status, TransferError as CoreError};
use quorate_replica::EnqueueError;
use tokio::sync::oneshot;

use super::inbox::ProposalTicket;
use super::replies::{Answers, Query, Reader, Replied, ReplyWaiter, respond};
use super::{AnyReply, Machine};
use crate::error::{Error, LeadershipTransferError, TransferError};

/// The maximum number of pending reads.
const READS_MAX: usize = 64 * 1024;

/// A caller that waits for the reply to a command.
pub(crate) struct Proposer {
    pub(super) ticket: ProposalTicket,
    pub(super) waiter: ReplyWaiter,
    /// True if the command is in a shared session, so that the replica can retry it.
    pub(super) is_shared: bool,
}

/// A proposer whose command the replica has accepted.
struct PendingProposal {
    sequence: u64,
    proposer: Proposer,
}

/// The readers of one round, which share a read index.
struct ReadBatch {
    ticket: ReadTicket,
    readers: Vec<Reader>,
}

/// A caller that waits until all earlier commands are answered.
struct PendingFlush {
    /// The sequence number of the first command that the caller does not wait for.
    end: u64,
    waiter: oneshot::Sender<()>,
}

/// The proposals, reads and flushes that wait for the replica.
pub(super) struct PendingRequests {
    /// The unanswered proposals. Their tickets and their sequence numbers both ascend.
    proposals: VecDeque<PendingProposal>,
    /// The older proposals that the replica retries, in the same order.
    retried: VecDeque<PendingProposal>,
    /// The sequence number after that of the last command.
    next_sequence: u64,
    /// The waiting readers, in the order of their tickets.
    read_batches: VecDeque<ReadBatch>,
    /// The queries that wait only for their turn on the apply thread.
    queries: Vec<Box<dyn Query>>,
    /// The queries that the driver runs once the state machine has finished its job.
    short_queries: Vec<Box<dyn Query>>,
    /// The total number of readers in `read_batches`.
    reader_count: usize,
    flushes: VecDeque<PendingFlush>,
}

impl PendingRequests {
    pub(super) fn new() -> Self {
        Self {
            proposals: VecDeque::new(),
            retried: VecDeque::new(),
            next_sequence: 1,
            read_batches: VecDeque::new(),
            queries: Vec::new(),
            short_queries: Vec::new(),
            reader_count: 0,
            flushes: VecDeque::new(),
        }
    }

    /// Registers the proposers of consecutive commands, starting at sequence `first`.
    pub(super) fn add_proposers(
        &mut self,
        first: u64,
        proposers: impl ExactSizeIterator<Item = Proposer>,
    ) {
        assert!(self.next_sequence <= first, "sequences are handed out in order");
        self.next_sequence = first + proposers.len() as u64;

        for (sequence, proposer) in (first..).zip(proposers) {
            self.proposals.push_back(PendingProposal { sequence, proposer });
        }
    }

    /// Returns the sequence number of the command with this ticket, unless it is answered. If its
    /// caller has stopped waiting, also removes the proposal.
    pub(super) fn abandon(&mut self, ticket: ProposalTicket) -> Option<u64> {
        let is_retried = self.retried.back().is_some_and(|last| ticket <= last.proposer.ticket);
        let proposals = if is_retried { &mut self.retried } else { &mut self.proposals };

        let position =
            proposals.binary_search_by_key(&ticket, |proposal| proposal.proposer.ticket).ok()?;
        let proposal = &proposals[position];
        let sequence = proposal.sequence;

        // Remove the proposal only if its reply channel is closed. A caller whose channel is open
        // has cancelled the command, but still wants the reply if the command is applied anyway.
        if proposal.proposer.waiter.is_closed() {
            proposals.remove(position);
        }
        Some(sequence)
    }

    /// Answers the proposer of an applied command, unless the proposer has stopped waiting.
    pub(super) fn reply(&mut self, sequence: u64, reply: AnyReply, answers: &mut Answers) {
        if let Ok(position) = self.retried.binary_search_by_key(&sequence, |each| each.sequence) {
            let proposal = self.retried.remove(position).expect("it was just found");
            return answers
                .add_reply(proposal.proposer.waiter, Ok(Replied { reply, is_retry: true }));
        }

        // Commands are applied in order. An earlier command that still waits was cancelled, or a
        // snapshot has covered it.
        self.on_unanswered(sequence - 1, answers);

        if let Some(proposal) = self.proposals.pop_front_if(|oldest| oldest.sequence == sequence) {
            answers.add_reply(proposal.proposer.waiter, Ok(Replied { reply, is_retry: false }));
        }
    }

    /// Fails the unanswered commands up to `through` with [`Error::Unknown`], except for those that
    /// the replica retries.
    pub(super) fn on_unanswered(&mut self, through: u64, answers: &mut Answers) {
        while let Some(proposal) = self.proposals.pop_front_if(|oldest| oldest.sequence <= through)
        {
            if proposal.proposer.is_shared {
                self.retried.push_back(proposal);
            } else {
                answers.add_reply(proposal.proposer.waiter, Err(Error::Unknown));
            }
        }
    }

    /// Returns the number of waiting readers.
    pub(super) fn reader_count(&self) -> usize {
        self.reader_count
    }

    /// Returns whether `readers` more reads fit within the limit.
    pub(super) fn has_capacity(&self, readers: usize) -> bool {
        self.reader_count + readers <= READS_MAX
    }

    /// Drops abandoned reads. Without a leader, reads pile up while their clients time out.
    pub(super) fn drop_abandoned_reads(&mut self) {
        for batch in &mut self.read_batches {
            batch.readers.retain(|reader| !reader.is_abandoned());
        }

        self.read_batches.retain(|batch| !batch.readers.is_empty());
        self.reader_count = self.read_batches.iter().map(|batch| batch.readers.len()).sum();
    }

    /// Registers readers that wait for `ticket`.
    pub(super) fn add_readers(&mut self, ticket: ReadTicket, readers: Vec<Reader>) {
        self.reader_count += readers.len();
        self.read_batches.push_back(ReadBatch { ticket, readers });
    }

    /// Serves the readers of all tickets up to `through`.
    pub(super) fn serve(&mut self, through: ReadTicket, answers: &mut Answers) {
        while let Some(batch) = self.read_batches.pop_front_if(|oldest| oldest.ticket <= through) {
            self.reader_count -= batch.readers.len();

            for reader in batch.readers {
                match reader {
                    Reader::Confirm(waiter) => answers.add_read(waiter, Ok(())),
                    Reader::Query(query) => self.add_query(query, answers),
                }
            }
        }
    }

    /// Registers a query that may run on the current state or any later one. Rejects it if too many
    /// queries wait.
    pub(super) fn add_query(&mut self, query: Box<dyn Query>, answers: &mut Answers) {
        push_or_reject(&mut self.queries, query, answers);
    }

    /// Works like [`Self::add_query`], for a query that the driver runs.
    pub(super) fn add_short_query(&mut self, query: Box<dyn Query>, answers: &mut Answers) {
        push_or_reject(&mut self.short_queries, query, answers);
    }

    /// Returns whether any query waits for the apply thread.
    pub(super) fn has_queries(&self) -> bool {
        !self.queries.is_empty()
    }

    /// Removes and returns the queries that wait for the apply thread. The caller must run them.
    pub(super) fn take_queries(&mut self) -> Vec<Box<dyn Query>> {
        mem::take(&mut self.queries)
    }

    /// Runs the short queries whose callers still wait.
    pub(super) fn run_short_queries(&mut self, machine: &Machine, answers: &mut Answers) {
        for mut query in self.short_queries.drain(..) {
            if !query.is_abandoned() {
                query.run(machine);
                answers.add_query(query);
            }
        }
    }

    /// Registers a caller that waits until all earlier commands are answered.
    pub(super) fn add_flush(&mut self, waiter: oneshot::Sender<()>) {
        self.flushes.push_back(PendingFlush { end: self.next_sequence, waiter });
    }

    /// Answers each flush whose commands have all finished. `finished` is the sequence number of
    /// the last finished command.
    pub(super) fn answer_flushes(&mut self, finished: u64) {
        while let Some(flush) = self.flushes.pop_front_if(|oldest| oldest.end <= finished + 1) {
            respond(flush.waiter, ());
        }
    }

    /// Fails all proposals and reads with [`Error::Stopped`].
    pub(super) fn reject_all(self, answers: &mut Answers) {
        for proposal in self.retried.into_iter().chain(self.proposals) {
            answers.add_reply(proposal.proposer.waiter, Err(Error::Stopped));
        }

        for reader in self.read_batches.into_iter().flat_map(|batch| batch.readers) {
            reader.reject(Error::Stopped, answers);
        }
    }
}

/// Adds `query` to `queries`. If the list is full, fails the query as overloaded instead.
fn push_or_reject(queries: &mut Vec<Box<dyn Query>>, query: Box<dyn Query>, answers: &mut Answers) {
    if queries.len() < READS_MAX {
        queries.push(query);
    } else {
        Reader::Query(query).reject(Error::Rejected(EnqueueError::Overloaded), answers);
    }
}

/// A caller that waits for a leadership transfer.
pub(crate) type TransferWaiter = oneshot::Sender<Result<u64, LeadershipTransferError>>;

/// The leadership transfers whose callers wait for the outcome.
#[derive(Debug, Default)]
pub(crate) struct PendingTransfers {
    transfers: Vec<PendingTransfer>,
}

impl PendingTransfers {
    /// Registers `waiter` if the transfer has started. Otherwise sends the rejection to `waiter`.
    pub(crate) fn add(&mut self, begun: Result<NodeId, CoreError>, waiter: TransferWaiter) {
        match begun {
            Ok(to) => self.transfers.push(PendingTransfer { to, waiter }),
            Err(error) => respond(waiter, Err(TransferError::of_core(error).into())),
        }
    }

    /// Answers the callers whose transfer has ended. `transferring` is the target of the transfer
    /// in progress.
    pub(crate) fn answer(&mut self, status: &Status, transferring: Option<NodeId>) {
        let ended =
            self.transfers.extract_if(.., |transfer| transfer.is_over(status, transferring));

        for PendingTransfer { to, waiter } in ended {
            let outcome = if status.leader == Some(to) {
                Ok(to.value())
            } else {
                Err(LeadershipTransferError::NotElected { to: to.value() })
            };
            respond(waiter, outcome);
        }
    }
}

/// A leadership transfer that has started.
#[derive(Debug)]
struct PendingTransfer {
    to: NodeId,
    waiter: TransferWaiter,
}

impl PendingTransfer {
    /// Returns whether the transfer has succeeded or failed.
    fn is_over(&self, status: &Status, transferring: Option<NodeId>) -> bool {
        match status.leader {
            Some(leader) if leader == self.to => true,
            // This member still leads, so the transfer lasts until the core gives it up.
            Some(leader) if leader == status.id => transferring != Some(self.to),
            // A third member was elected.
            Some(_) => true,
            // The target may still win the election.
            None => false,
        }
    }
}
