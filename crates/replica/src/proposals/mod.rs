//! The proposals of this member's clients, from arrival until they are applied.
//!
//! Proposals are numbered in order of arrival and encoded once, in batches that are log blocks. A
//! batch is either *queued* or *sent* in some term. A leader sends a batch by appending it, and a
//! follower by forwarding it.
//!
//! Terms never decrease along the log. Once an entry of a new term is applied, any unapplied batch
//! sent in an earlier term is therefore lost. Only then is the batch queued again. As a result, **a
//! proposal is applied at most once**, given two conditions:
//! - A leader accepts each batch only once in its term ([`dedup`]).
//! - Batches are sent in order. [`OwnProposals::next_to_send`] sends nothing while a batch of an
//!   earlier term is in flight.

pub(crate) mod admission;
pub(crate) mod dedup;
mod forward;
pub(crate) mod progress;
pub(crate) mod slow_disk;

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_log::{Block, BlockBuilder, EntryKind};
use quorate_raft::{Index, Term};

use crate::proposals::dedup::ProposalOutcome;
use crate::replica::limits::Limits;

/// The queue of this member's unapplied proposals.
#[derive(Debug)]
pub(crate) struct OwnProposals {
    /// The id of this run of the process. Each entry contains it, because sequence numbers repeat
    /// after a restart.
    incarnation: u64,
    /// The sequence number of the next proposal. Numbering starts at 1, since 0 means no proposal.
    next: u64,
    /// The closed batches that are not fully applied, in order.
    batches: VecDeque<Batch>,
    /// The batch that collects new proposals. It is closed when it is sent or full, so a backlog is
    /// sent in a few large batches.
    open: BlockBuilder,
    /// The number of sent batches, which are at the front of `batches`.
    sent: usize,
    /// The term and sequence number of the last proposal sent.
    last_sent: (Term, u64),
    /// The payload bytes in `batches`.
    bytes: u64,
    /// The sequence number up to which proposals were abandoned because a snapshot was installed.
    abandoned_through: u64,
    limits: Limits,
}

/// The proposals for which a client of this member awaits a reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Awaited {
    incarnation: u64,
    abandoned_through: u64,
}

impl Awaited {
    pub(crate) fn contains(self, incarnation: u64, sequence: u64) -> bool {
        incarnation == self.incarnation && self.abandoned_through < sequence
    }
}

/// Proposals with consecutive sequence numbers.
#[derive(Debug)]
pub(crate) struct Batch {
    /// The sequence number of the first proposal in `block`.
    first: u64,
    /// The number of applied proposals in `block`. At least one is always unapplied.
    applied: u32,
    /// The proposals. The block starts at index 1 until a leader assigns its log position.
    block: Block,
    sent: Sent,
}

#[derive(Clone, Copy, Debug, Default)]
struct Sent {
    /// The term in which the batch was last sent. Unused while the batch is queued.
    term: Term,
    /// The sequence number sent just before the batch in that term, or 0.
    previous: u64,
}

impl Batch {
    /// Returns the sequence number of the last proposal.
    pub(crate) fn last(&self) -> u64 {
        self.first + u64::from(self.block.count()) - 1
    }

    /// Returns the sequence number sent just before this batch in the same term, or 0.
    pub(crate) fn previous(&self) -> u64 {
        self.sent.previous
    }

    pub(crate) fn block(&self) -> &Block {
        &self.block
    }
}

impl OwnProposals {
    pub(crate) fn new(incarnation: u64, limits: Limits) -> Self {
        Self {
            incarnation,
            next: 1,
            batches: VecDeque::new(),
            open: BlockBuilder::new(),
            sent: 0,
            last_sent: (Term::ZERO, 0),
            bytes: 0,
            abandoned_through: 0,
            limits,
        }
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation
    }

    pub(crate) fn awaited(&self) -> Awaited {
        Awaited { incarnation: self.incarnation, abandoned_through: self.abandoned_through }
    }

    /// Returns the number of pending proposals.
    pub(crate) fn count(&self) -> u64 {
        self.batches.front().map_or(u64::from(self.open.count()), |front| self.next - front.first)
    }

    /// Returns the payload bytes of all batches that are not fully applied.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes + self.open.bytes_len()
    }

    /// Queues proposals with consecutive sequence numbers, and returns the first number.
    pub(crate) fn add(&mut self, commands: impl IntoIterator<Item = Bytes>) -> u64 {
        let (first, Limits { batch_entries_max, batch_bytes_max, .. }) = (self.next, self.limits);
        for command in commands {
            self.open.push(EntryKind::Command, self.incarnation, self.next, &command);
            self.next += 1;
            if self.open.count() >= batch_entries_max || self.open.bytes_len() >= batch_bytes_max {
                self.close();
            }
        }
        first
    }

    fn close(&mut self) {
        if self.open.is_empty() {
            return;
        }
        let builder = std::mem::take(&mut self.open);
        let first = self.next - u64::from(builder.count());
        let block = builder.finish(Index::new(1), Term::ZERO);
        self.bytes += block.bytes_len();
        self.batches.push_back(Batch { first, applied: 0, block, sent: Sent::default() });
    }

    /// Marks the next queued batch as sent in `term` and returns it. Returns `None` if the queue is
    /// empty or a batch of another term is in flight.
    pub(crate) fn next_to_send(&mut self, term: Term) -> Option<&Batch> {
        if self.sent > 0 && self.last_sent.0 != term {
            return None;
        }
        if self.sent == self.batches.len() {
            self.close();
        }
        let previous = if self.last_sent.0 == term { self.last_sent.1 } else { 0 };
        let batch = self.batches.get_mut(self.sent)?;
        batch.sent = Sent { term, previous };
        self.last_sent = (term, batch.last());
        self.sent += 1;
        Some(batch)
    }

    /// Returns the batches sent in `term` that end after sequence number `through`.
    pub(crate) fn sent_after(&self, term: Term, through: u64) -> impl Iterator<Item = &Batch> {
        self.batches
            .iter()
            .take(self.sent)
            .filter(move |batch| batch.sent.term == term && batch.last() > through)
    }

    /// Handles the leader's report that it has accepted the proposals up to `through`.
    ///
    /// Abandoned proposals are never resent, and the leader may lack them. The batch after them
    /// must then name the leader's last proposal as its predecessor.
    pub(crate) fn on_gap(&mut self, through: u64) {
        if let Some(front) = self.batches.front_mut()
            && front.first == self.abandoned_through + 1
            && through < front.first
        {
            front.sent.previous = through;
        }
    }

    /// Returns the number of batches in flight.
    pub(crate) fn sent_count(&self) -> usize {
        self.sent
    }

    /// Returns the sequence number of the oldest proposal in flight.
    pub(crate) fn oldest_sent(&self) -> Option<u64> {
        let front = self.batches.front().filter(|_| self.sent > 0)?;
        Some(front.first + u64::from(front.applied))
    }

    /// Returns false for an awaited proposal that is not the oldest one in flight.
    pub(crate) fn can_apply(&self, incarnation: u64, sequence: u64) -> bool {
        !self.awaited().contains(incarnation, sequence) || self.oldest_sent() == Some(sequence)
    }

    /// Returns false if a snapshot contains a proposal after those in flight.
    pub(crate) fn can_have_outcome(&self, outcome: ProposalOutcome) -> bool {
        match outcome {
            ProposalOutcome::AppliedThrough(sequence) => {
                let newest = self.batches.range(..self.sent).next_back();
                newest.is_none_or(|newest| sequence <= newest.last())
            }
            ProposalOutcome::Unknown => true,
        }
    }

    /// Records an applied entry. Returns whether it is a pending proposal of this incarnation.
    ///
    /// # Panics
    /// Panics if a proposal is applied twice or out of order, which is a safety violation.
    pub(crate) fn on_applied(&mut self, incarnation: u64, sequence: u64) -> bool {
        if !self.awaited().contains(incarnation, sequence) {
            return false;
        }
        let front = self.batches.front_mut().expect("an unknown proposal was applied");
        let expected = front.first + u64::from(front.applied);
        assert_eq!(sequence, expected, "a proposal was applied twice or out of order");
        assert!(self.sent > 0, "an unsent proposal was applied");
        front.applied += 1;
        if front.applied == front.block.count() {
            self.bytes -= front.block.bytes_len();
            self.sent -= 1;
            self.batches.pop_front();
        }
        true
    }

    /// Abandons the proposals that an installed snapshot may contain. `term` is the term of its
    /// last entry. Returns the highest abandoned sequence number, if any.
    pub(crate) fn on_snapshot(&mut self, outcome: ProposalOutcome, term: Term) -> Option<u64> {
        let oldest = self.oldest_sent()?;
        let through = match outcome {
            ProposalOutcome::AppliedThrough(sequence) => sequence,
            // The sent proposals may have been applied, so they must not be resent.
            ProposalOutcome::Unknown => self.batches.get(self.sent - 1).map_or(0, Batch::last),
        };
        self.abandoned_through = self.abandoned_through.max(through);
        while let Some(front) = self.batches.pop_front_if(|front| front.last() <= through) {
            assert!(self.sent > 0, "an unsent proposal was applied");
            self.bytes -= front.block.bytes_len();
            self.sent -= 1;
        }
        if let Some(front) = self.batches.front_mut()
            && front.first <= through
        {
            let applied = u32::try_from(through - front.first + 1).expect("less than a batch");
            front.applied = front.applied.max(applied);
        }
        self.on_term_applied(term);
        (oldest <= through).then_some(through)
    }

    /// Requeues the unapplied proposals that were sent in a term before `term`. Once an entry of
    /// `term` is applied, the copies sent in those terms can never be applied.
    pub(crate) fn on_term_applied(&mut self, term: Term) {
        let first_lost =
            self.batches.iter().take(self.sent).position(|batch| batch.sent.term < term);
        let Some(first_lost) = first_lost else { return };
        assert_eq!(first_lost, 0, "batches are sent in order of terms");
        assert!(
            self.last_sent.0 < term,
            "nothing is sent while a batch of an earlier term is in flight"
        );
        self.sent = 0;
        if let Some(front) = self.batches.front_mut()
            && front.applied > 0
        {
            let from = Index::new(1).plus(u64::from(front.applied));
            let rest = front.block.slice(from, front.block.last().index.next());
            self.bytes -= front.block.bytes_len() - rest.bytes_len();
            front.first += u64::from(front.applied);
            front.applied = 0;
            front.block = rest.at(Index::new(1), Term::ZERO);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands(count: u8) -> Vec<Bytes> {
        (0..count).map(|i| Bytes::from(vec![i])).collect()
    }

    fn proposals() -> OwnProposals {
        OwnProposals::new(9, Limits::default())
    }

    #[test]
    fn proposals_go_out_once_in_a_term_and_are_chained() {
        let mut own = proposals();
        let term = Term::new(3);
        assert_eq!(own.add(commands(2)), 1);
        assert_eq!(own.next_to_send(term).map(|b| (b.previous(), b.last())), Some((0, 2)));
        assert!(own.next_to_send(term).is_none());
        assert!(own.on_applied(9, 1));
        assert!(own.on_applied(9, 2));
        assert_eq!(own.count(), 0);
        assert_eq!(own.add(commands(3)), 3);
        // The first batch has been applied and dropped, but the second batch still names it as its
        // predecessor.
        assert_eq!(own.next_to_send(term).map(|b| (b.previous(), b.last())), Some((2, 5)));
    }

    #[test]
    fn an_unsent_or_reordered_proposal_is_detected() {
        let mut own = proposals();
        own.add(commands(2));
        assert!(!own.can_apply(9, 1) && own.can_apply(8, 1));
        own.next_to_send(Term::new(1));
        own.add(commands(1));
        assert!(own.can_apply(9, 1) && !own.can_apply(9, 2));
        assert!(own.can_have_outcome(ProposalOutcome::AppliedThrough(2)));
        assert!(!own.can_have_outcome(ProposalOutcome::AppliedThrough(3)));
    }

    #[test]
    fn entries_of_an_earlier_incarnation_are_ignored() {
        let mut own = proposals();
        own.add(commands(1));
        own.next_to_send(Term::new(1));
        assert!(!own.on_applied(8, 1));
        assert_eq!(own.count(), 1);
    }

    #[test]
    fn a_batch_in_flight_from_an_older_term_blocks_later_batches() {
        let mut own = proposals();
        own.add(commands(1));
        own.next_to_send(Term::new(1));
        own.add(commands(1));
        assert!(own.next_to_send(Term::new(2)).is_none(), "batch 1 may still be applied");
        own.on_term_applied(Term::new(2));
        let again = own.next_to_send(Term::new(2)).map(|b| (b.previous(), b.last()));
        assert_eq!(again, Some((0, 1)), "batch 1 is lost for good and goes first");
        assert_eq!(own.next_to_send(Term::new(2)).map(Batch::last), Some(2));
    }

    #[test]
    fn queued_proposals_are_sent_in_one_batch() {
        let mut own = proposals();
        for _ in 0..5 {
            own.add(commands(1));
        }
        assert_eq!((own.count(), own.oldest_sent()), (5, None));
        assert_eq!(own.next_to_send(Term::new(1)).map(Batch::last), Some(5));
        assert_eq!((own.sent_count(), own.oldest_sent()), (1, Some(1)));
        assert!(own.next_to_send(Term::new(1)).is_none());
    }

    #[test]
    fn only_proposals_missing_from_a_snapshot_are_resent() {
        let mut own = proposals();
        own.add(commands(3));
        own.next_to_send(Term::new(1));
        own.add(commands(2));
        own.next_to_send(Term::new(1));
        assert_eq!(own.on_snapshot(ProposalOutcome::AppliedThrough(0), Term::new(1)), None);
        assert_eq!(own.on_snapshot(ProposalOutcome::AppliedThrough(2), Term::new(2)), Some(2));
        assert!(!own.on_applied(9, 2), "nobody waits for it");
        let batch = own.next_to_send(Term::new(2)).expect("the rest waits");
        assert_eq!((batch.previous(), batch.last(), batch.block().count()), (0, 3, 1));
        assert_eq!(own.next_to_send(Term::new(2)).map(Batch::last), Some(5));
        assert!(own.on_applied(9, 3));
    }

    #[test]
    fn proposals_with_an_unknown_outcome_are_not_resent() {
        let mut own = proposals();
        own.add(commands(3));
        own.next_to_send(Term::new(1));
        own.add(commands(1));
        assert_eq!(own.on_snapshot(ProposalOutcome::Unknown, Term::new(2)), Some(3));
        assert_eq!(own.next_to_send(Term::new(2)).map(Batch::last), Some(4));
        assert!(!own.on_applied(9, 3), "an abandoned proposal may follow the snapshot");
        assert!(own.on_applied(9, 4));
        assert_eq!((own.count(), own.bytes()), (0, 0));
    }

    #[test]
    fn abandoned_proposals_that_the_leader_lacks_do_not_block_later_ones() {
        let (mut own, term) = (proposals(), Term::new(1));
        let chain = |own: &OwnProposals| -> Vec<_> {
            own.sent_after(term, 0).map(|batch| (batch.previous(), batch.last())).collect()
        };
        own.add(commands(3));
        own.next_to_send(term);
        own.on_snapshot(ProposalOutcome::Unknown, term);
        for _ in 0..2 {
            own.add(commands(1));
            own.next_to_send(term);
        }
        assert_eq!(chain(&own), [(3, 4), (4, 5)]);
        own.on_gap(0);
        assert_eq!(chain(&own), [(0, 4), (4, 5)]);
        assert!(own.on_applied(9, 4));
        own.on_gap(0);
        assert_eq!(chain(&own), [(4, 5)], "a late rejection changes nothing");
    }

    #[test]
    fn only_the_rest_of_a_half_applied_batch_is_sent_again() {
        let mut own = proposals();
        own.add(commands(3));
        own.next_to_send(Term::new(1));
        assert!(own.on_applied(9, 1));
        own.on_term_applied(Term::new(2));
        let batch = own.next_to_send(Term::new(2)).expect("the rest waits");
        let bodies: Vec<_> = batch.block().entries().map(|e| (e.sequence, e.body)).collect();
        assert_eq!(bodies, [(2, Bytes::from_static(&[1])), (3, Bytes::from_static(&[2]))]);
        assert!(own.on_applied(9, 2));
        assert!(own.on_applied(9, 3));
        assert_eq!((own.count(), own.bytes()), (0, 0));
    }
}
