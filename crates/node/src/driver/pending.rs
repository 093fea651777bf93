//! The pending requests: proposals, reads, flushes and leadership transfers.

use std::collections::VecDeque;

use quorate_raft::{NodeId, ReadTicket, Status, TransferError};
use quorate_replica::EnqueueError;
use tokio::sync::oneshot;

use super::Machine;
use super::inbox::ProposalTicket;
use super::replies::{Answers, Query, Reader, ReplyWaiter};
use crate::error::{Error, LeadershipTransferError};
use crate::transport::member_number;

/// The maximum number of pending reads.
const READS_MAX: usize = 64 * 1024;

/// A caller that waits for the reply to a command.
pub(crate) struct Proposer<R> {
    pub(super) ticket: ProposalTicket,
    pub(super) waiter: ReplyWaiter<R>,
}

pub(super) struct PendingRequests<M: Machine> {
    /// The waiting proposers. Their tickets and their sequence numbers both ascend.
    proposers: VecDeque<(u64, Proposer<M::Reply>)>,
    /// The sequence number of the next command.
    next: u64,
    /// The waiting readers, by ticket.
    readers: VecDeque<(ReadTicket, Vec<Reader<M>>)>,
    /// The queries that wait only for the state machine to finish a job.
    queries: Vec<Box<dyn Query<M>>>,
    /// The total number of waiting readers.
    reads: usize,
    /// The callers of `flush`, each with a sequence number. A caller waits until all commands
    /// before its number are answered.
    flushes: VecDeque<(u64, oneshot::Sender<()>)>,
}

impl<M: Machine> PendingRequests<M> {
    pub(super) fn new() -> Self {
        Self {
            proposers: VecDeque::new(),
            next: 1,
            readers: VecDeque::new(),
            queries: Vec::new(),
            reads: 0,
            flushes: VecDeque::new(),
        }
    }

    /// Returns the sequence of the next command.
    pub(super) const fn next(&self) -> u64 {
        self.next
    }

    /// Registers the proposers of consecutive commands, starting at sequence `first`.
    pub(super) fn propose(
        &mut self,
        first: u64,
        proposers: impl ExactSizeIterator<Item = Proposer<M::Reply>>,
    ) {
        assert_eq!(first, self.next, "sequences are handed out in order");
        self.next += proposers.len() as u64;
        self.proposers.extend((first..).zip(proposers));
    }

    /// Returns the sequence of an unanswered command, and forgets its caller if that has left.
    pub(super) fn abandon(&mut self, ticket: ProposalTicket) -> Option<u64> {
        let position = self.proposers.binary_search_by_key(&ticket, |(_, it)| it.ticket).ok()?;
        let (sequence, proposer) = &self.proposers[position];
        let sequence = *sequence;
        if proposer.waiter.is_closed() {
            self.proposers.remove(position);
        }
        Some(sequence)
    }

    pub(super) fn reply(
        &mut self,
        sequence: u64,
        reply: M::Reply,
        answers: &mut Answers<M::Reply>,
    ) {
        // Commands are applied in order, so an earlier one that still waits was cancelled.
        self.fail_unknown(sequence - 1, answers);
        if let Some((_, proposer)) = self.proposers.pop_front_if(|(first, _)| *first == sequence) {
            answers.replies.push((proposer.waiter, Ok(reply)));
        }
    }

    /// Fails the unanswered commands up to `through` with [`Error::Unknown`].
    pub(super) fn fail_unknown(&mut self, through: u64, answers: &mut Answers<M::Reply>) {
        while let Some((_, proposer)) = self.proposers.pop_front_if(|(first, _)| *first <= through)
        {
            answers.replies.push((proposer.waiter, Err(Error::Unknown)));
        }
    }

    /// Returns the number of waiting readers.
    pub(super) fn reads(&self) -> usize {
        self.reads
    }

    /// Returns whether `readers` more reads fit within the limit.
    pub(super) fn has_capacity(&mut self, readers: usize) -> bool {
        if self.reads + readers > READS_MAX {
            self.drop_abandoned_reads();
        }
        self.reads + readers <= READS_MAX
    }

    /// Drops abandoned reads. Without a leader, reads pile up while their clients time out.
    fn drop_abandoned_reads(&mut self) {
        for (_, readers) in &mut self.readers {
            readers.retain(|reader| !reader.is_abandoned());
        }
        self.readers.retain(|(_, readers)| !readers.is_empty());
        self.reads = self.readers.iter().map(|(_, readers)| readers.len()).sum();
    }

    /// Registers readers that wait for `ticket`.
    pub(super) fn read(&mut self, ticket: ReadTicket, readers: Vec<Reader<M>>) {
        self.reads += readers.len();
        self.readers.push_back((ticket, readers));
    }

    /// Serves the readers of all tickets up to `through`.
    pub(super) fn serve(&mut self, through: ReadTicket, answers: &mut Answers<M::Reply>) {
        while let Some((_, readers)) = self.readers.pop_front_if(|(ticket, _)| *ticket <= through) {
            self.reads -= readers.len();
            for reader in readers {
                match reader {
                    Reader::Confirm(waiter) => answers.reads.push((waiter, Ok(()))),
                    Reader::Query(query) => self.query(query, answers),
                }
            }
        }
    }

    /// Registers a query that may run on the current state or any later one.
    pub(super) fn query(&mut self, query: Box<dyn Query<M>>, answers: &mut Answers<M::Reply>) {
        if self.queries.len() < READS_MAX {
            self.queries.push(query);
        } else {
            Reader::Query(query).reject(Error::Rejected(EnqueueError::Overloaded), answers);
        }
    }

    pub(super) fn run_queries(&mut self, machine: &M, answers: &mut Answers<M::Reply>) {
        for mut query in self.queries.drain(..).filter(|query| !query.is_abandoned()) {
            query.run(machine);
            answers.queries.push(query);
        }
    }

    /// Registers a caller that waits until all earlier commands are answered.
    pub(super) fn flush(&mut self, waiter: oneshot::Sender<()>) {
        self.flushes.push_back((self.next(), waiter));
    }

    /// Answers the flushes that wait for no command after `finished`.
    pub(super) fn answer_flushes(&mut self, finished: u64) {
        while let Some((_, waiter)) = self.flushes.pop_front_if(|(end, _)| *end <= finished + 1) {
            waiter.send(()).ok();
        }
    }

    /// Fails all proposals and reads with [`Error::Stopped`].
    pub(super) fn reject_all(self, answers: &mut Answers<M::Reply>) {
        let waiters = self.proposers.into_iter().map(|(_, proposer)| proposer.waiter);
        answers.replies.extend(waiters.map(|waiter| (waiter, Err(Error::Stopped))));
        for reader in self.readers.into_iter().flat_map(|(_, readers)| readers) {
            reader.reject(Error::Stopped, answers);
        }
    }
}

/// A caller that waits for a leadership transfer.
pub(crate) type TransferWaiter = oneshot::Sender<Result<u64, LeadershipTransferError>>;

/// The callers that wait for a leadership transfer, each with its target.
#[derive(Debug, Default)]
pub(crate) struct PendingTransfers(Vec<(NodeId, TransferWaiter)>);

impl PendingTransfers {
    /// Registers `waiter` if the transfer has started. Otherwise sends the rejection to `waiter`.
    pub(crate) fn add(&mut self, begun: Result<NodeId, TransferError>, waiter: TransferWaiter) {
        match begun {
            Ok(to) => self.0.push((to, waiter)),
            Err(mut rejected) => {
                if let TransferError::NotLeader { leader: Some(leader) } = &mut rejected {
                    *leader = member_number(*leader);
                }
                waiter.send(Err(LeadershipTransferError::Rejected(rejected))).ok();
            }
        }
    }

    /// Answers the callers whose transfer has ended. `transferring` is the target of the transfer
    /// in progress.
    pub(crate) fn answer(&mut self, status: &Status, transferring: Option<NodeId>) {
        for (to, waiter) in self.0.extract_if(.., |(to, _)| is_over(*to, status, transferring)) {
            let outcome = match status.leader {
                Some(leader) if leader == to => Ok(to.value()),
                Some(_) | None => Err(LeadershipTransferError::NotElected { to: to.value() }),
            };
            waiter.send(outcome).ok();
        }
    }
}

/// Returns whether the transfer to `to` has ended. Returns false while there is no leader, because
/// `to` may still win the election.
fn is_over(to: NodeId, status: &Status, transferring: Option<NodeId>) -> bool {
    match status.leader {
        Some(leader) if leader == to => true,
        Some(leader) if leader == status.id => transferring != Some(to),
        Some(_) => true,
        None => false,
    }
}
