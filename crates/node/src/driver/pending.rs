//! The pending requests: proposals, reads, flushes and leadership transfers.

use std::collections::VecDeque;

use quorate_raft::{NodeId, ReadTicket, Status, TransferError};
use quorate_replica::EnqueueError;
use tokio::sync::oneshot;

use super::Machine;
use super::replies::{Answers, Query, Reader, ReplyWaiter};
use crate::error::{Error, LeadershipTransferError};
use crate::transport::member_number;

/// The maximum number of pending reads.
const READS_MAX: usize = 64 * 1024;

pub(super) struct PendingRequests<M: Machine> {
    /// The waiting proposers in sequence order, starting at sequence `first`.
    proposers: VecDeque<Option<ReplyWaiter<M::Reply>>>,
    first: u64,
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
            first: 1,
            readers: VecDeque::new(),
            queries: Vec::new(),
            reads: 0,
            flushes: VecDeque::new(),
        }
    }

    /// Returns the sequence of the next command.
    pub(super) fn next(&self) -> u64 {
        self.first + self.proposers.len() as u64
    }

    /// Returns the sequence up to which all commands are answered.
    pub(super) fn answered(&self) -> u64 {
        self.first - 1
    }

    /// Registers the proposers of consecutive commands, starting at sequence `first`.
    pub(super) fn propose(
        &mut self,
        first: u64,
        proposers: impl Iterator<Item = ReplyWaiter<M::Reply>>,
    ) {
        assert_eq!(first, self.next(), "sequences are handed out in order");
        self.proposers.extend(proposers.map(Some));
    }

    pub(super) fn reply(
        &mut self,
        sequence: u64,
        reply: M::Reply,
        answers: &mut Answers<M::Reply>,
    ) {
        let position = usize::try_from(sequence - self.first).expect("the offset fits into usize");
        let waiter = self.proposers[position].take().expect("each command has one reply");
        answers.replies.push((waiter, Ok(reply)));
        self.pop_answered();
    }

    /// Fails the unanswered commands up to `through` with [`Error::Unknown`].
    pub(super) fn fail_unknown(&mut self, through: u64, answers: &mut Answers<M::Reply>) {
        while self.first <= through
            && let Some(waiter) = self.proposers.pop_front()
        {
            self.first += 1;
            answers.replies.extend(waiter.map(|waiter| (waiter, Err(Error::Unknown))));
        }
        self.pop_answered();
    }

    fn pop_answered(&mut self) {
        while self.proposers.pop_front_if(|waiter| waiter.is_none()).is_some() {
            self.first += 1;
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

    /// Answers the completed flushes.
    pub(super) fn answer_flushes(&mut self) {
        while let Some((_, waiter)) = self.flushes.pop_front_if(|(end, _)| *end <= self.first) {
            waiter.send(()).ok();
        }
    }

    /// Fails all proposals and reads with [`Error::Stopped`].
    pub(super) fn reject_all(self, answers: &mut Answers<M::Reply>) {
        let proposers = self.proposers.into_iter().flatten();
        answers.replies.extend(proposers.map(|waiter| (waiter, Err(Error::Stopped))));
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
