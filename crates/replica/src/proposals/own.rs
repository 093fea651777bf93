//! The proposals of this member's clients, from arrival until they are applied.
//!
//! Proposals are numbered in order of arrival and encoded once, in batches that are log blocks. A
//! batch is either *queued* or *sent* in some term. A leader sends a batch by appending it, and a
//! follower by forwarding it.
//!
//! Terms never decrease along the log. Once an entry of a new term is applied, any unapplied batch
//! sent in an earlier term is therefore lost. Only then is the batch queued again. As a result, **a
//! proposal is applied at most once**, given two conditions:
//! - A leader accepts each batch only once in its term (`dedup.rs`).
//! - Batches are sent in order. [`OwnProposals::next_to_send`] sends nothing while a batch of an
//!   earlier term is in flight.
//!
//! # Abandoned proposals
//!
//! A proposal is *abandoned* once its caller has left. **It is then neither sent nor sent again.**
//! Otherwise a member that was cut off could overwrite newer data, minutes after a timeout. A copy
//! that is already on its way may still be applied.
//!
//! Dropping a proposal leaves a hole in the sequence numbers. The leader accepts holes between
//! batches, because each batch names its predecessor. A late copy of a dropped proposal then either
//! arrives before its successors, or the leader rejects it.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use quorate_log::{Block, BlockBuilder, EntryKind};
use quorate_raft::{Index, Term};

use crate::limits::Limits;
use crate::proposals::dedup::ProposalOutcome;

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
    /// The number of batches in flight, at the front of `batches`. A leader may have them.
    sent: usize,
    /// The position of the batch to send next. It is below `sent` during a resend.
    cursor: usize,
    /// The last term in which a batch was sent, and the highest sequence number sent in that term.
    last_sent: (Term, u64),
    /// The sequence number that the next queued batch names as its predecessor, if it is sent in
    /// the term of `last_sent`.
    next_previous: u64,
    /// The number of proposals in `batches`.
    count: u64,
    /// The payload bytes in `batches`.
    bytes: u64,
    /// The abandoned proposals that are not dropped yet.
    abandoned: BTreeSet<u64>,
    /// The highest sequence number that was dropped while in flight. It may still be applied.
    dropped_through: u64,
    /// The sequence number of the last applied proposal.
    applied_through: u64,
    /// The sequence number up to which proposals get no reply, because a snapshot was installed.
    unanswered_through: u64,
    limits: Limits,
}

/// The proposals for which the state machine must produce a reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Awaited {
    incarnation: u64,
    unanswered_through: u64,
}

impl Awaited {
    pub(crate) fn contains(self, incarnation: u64, sequence: u64) -> bool {
        incarnation == self.incarnation && self.unanswered_through < sequence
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
    /// The sequence number that the leader must have accepted last, or 0. Unused while the batch
    /// is queued.
    previous: u64,
}

impl Batch {
    /// Returns the sequence number of the first unapplied proposal.
    fn oldest(&self) -> u64 {
        self.first + u64::from(self.applied)
    }

    /// Returns the sequence number of the last proposal.
    pub(crate) fn last(&self) -> u64 {
        self.first + u64::from(self.block.count()) - 1
    }

    /// Returns the sequence number that precedes this batch in the leader's term, or 0.
    pub(crate) fn previous(&self) -> u64 {
        self.previous
    }

    pub(crate) fn block(&self) -> &Block {
        &self.block
    }

    /// Returns a batch of the proposals with these sequence numbers.
    fn slice(&self, sequences: Range<u64>, previous: u64) -> Self {
        let index_of = |sequence: u64| Index::new(1).plus(sequence - self.first);
        let block = self.block.slice(index_of(sequences.start), index_of(sequences.end));
        let block = block.at(Index::new(1), Term::ZERO);
        Self { first: sequences.start, applied: 0, block, previous }
    }

    /// Returns the unapplied proposals that are not in `dropped`. They are split into batches at
    /// the dropped ones, and each batch names the one before it as its predecessor.
    fn without(&self, dropped: &BTreeSet<u64>) -> Vec<Self> {
        let mut start = self.oldest();
        let end = self.last() + 1;
        let holes = dropped.range(start..end).copied();

        let mut parts: Vec<Self> = Vec::new();
        for hole in holes.chain([end]) {
            if start < hole {
                let previous = parts.last().map_or(self.previous, Self::last);
                parts.push(self.slice(start..hole, previous));
            }
            start = hole + 1;
        }

        parts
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
            cursor: 0,
            last_sent: (Term::ZERO, 0),
            next_previous: 0,
            count: 0,
            bytes: 0,
            abandoned: BTreeSet::new(),
            dropped_through: 0,
            applied_through: 0,
            unanswered_through: 0,
            limits,
        }
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation
    }

    pub(crate) fn limits(&self) -> Limits {
        self.limits
    }

    pub(crate) fn awaited(&self) -> Awaited {
        Awaited { incarnation: self.incarnation, unanswered_through: self.unanswered_through }
    }

    /// Returns the last term in which a batch was sent, and its highest sequence number.
    pub(super) fn last_sent(&self) -> (Term, u64) {
        self.last_sent
    }

    /// Returns the number of pending proposals.
    pub(crate) fn count(&self) -> u64 {
        self.count + u64::from(self.open.count())
    }

    /// Returns the sequence number of the oldest pending proposal, or else of the next one.
    pub(crate) fn oldest(&self) -> u64 {
        self.batches.front().map_or_else(|| self.open_first(), Batch::oldest)
    }

    /// Returns the sequence number at which the open batch begins.
    fn open_first(&self) -> u64 {
        self.next - u64::from(self.open.count())
    }

    /// Returns the payload bytes of all batches that are not fully applied.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes + self.open.bytes_len()
    }

    /// Queues proposals with consecutive sequence numbers, and returns the first number.
    pub(crate) fn add(&mut self, commands: impl IntoIterator<Item = Bytes>) -> u64 {
        let first = self.next;
        for command in commands {
            self.push([&[], &command]);
        }
        first
    }

    /// Returns the sequence number that the next proposal receives.
    pub(crate) fn next_sequence(&self) -> u64 {
        self.next
    }

    /// Queues one proposal, which consists of a header and a payload.
    pub(crate) fn push(&mut self, parts: [&[u8]; 2]) {
        self.open.push_parts(EntryKind::Command, self.incarnation, self.next, parts);
        self.next += 1;

        let Limits { batch_entries_max, batch_bytes_max, .. } = self.limits;
        if self.open.count() >= batch_entries_max || self.open.bytes_len() >= batch_bytes_max {
            self.close();
        }
    }

    /// Moves the open batch to the end of the queue, unless it is empty.
    fn close(&mut self) {
        if self.open.is_empty() {
            return;
        }

        let first = self.open_first();
        let block = std::mem::take(&mut self.open).finish(Index::new(1), Term::ZERO);
        self.push_back(Batch { first, applied: 0, block, previous: 0 });
    }

    fn push_back(&mut self, batch: Batch) {
        self.count += u64::from(batch.block.count());
        self.bytes += batch.block.bytes_len();
        self.batches.push_back(batch);
    }

    /// Updates the totals for a batch that has left `batches`.
    fn on_removed(&mut self, batch: &Batch) {
        self.count -= u64::from(batch.block.count());
        self.bytes -= batch.block.bytes_len();
    }

    /// Removes the oldest batch, which was applied completely.
    fn pop_applied(&mut self) {
        assert!(self.sent > 0, "an unsent proposal was applied");

        let front = self.batches.pop_front().expect("a batch is in flight");
        self.on_removed(&front);
        self.sent -= 1;
        self.cursor = self.cursor.saturating_sub(1);
    }

    /// Records that the caller of a proposal has left. See [`Self::drop_abandoned`].
    pub(crate) fn abandon(&mut self, sequence: u64) {
        if (self.oldest()..self.next).contains(&sequence) {
            self.abandoned.insert(sequence);
        }
    }

    /// Drops the abandoned proposals that would be sent next. Call this before each send.
    ///
    /// An abandoned proposal that is already in flight stays until it is applied or due for a
    /// resend. It is still charged against the limits, so a caller gains no capacity by leaving.
    pub(crate) fn drop_abandoned(&mut self) {
        // The batches before the cursor are in flight and not due for a resend, so they are kept.
        let kept_through = self.cursor.checked_sub(1).map_or(0, |last| self.batches[last].last());
        let Some(&newest) = self.abandoned.last().filter(|newest| kept_through < **newest) else {
            return;
        };
        let dropped = self.abandoned.split_off(&(kept_through + 1));
        if self.open_first() <= newest {
            self.close();
        }

        // Take out the batches from the cursor on. Remember the highest dropped proposal that was
        // already sent, because a copy of it may still be applied.
        let mut in_flight = self.batches.split_off(self.cursor);
        let queued = in_flight.split_off(self.sent - self.cursor);
        if let Some(newest_sent) = in_flight.back()
            && let Some(&sequence) = dropped.range(..=newest_sent.last()).next_back()
        {
            self.dropped_through = self.dropped_through.max(sequence);
        }

        self.put_back(in_flight, &dropped);
        self.sent = self.batches.len();
        self.put_back(queued, &dropped);
    }

    /// Appends `batches` to the queue again, without the `dropped` proposals.
    fn put_back(&mut self, batches: VecDeque<Batch>, dropped: &BTreeSet<u64>) {
        for batch in batches {
            if dropped.range(batch.oldest()..=batch.last()).next().is_none() {
                self.batches.push_back(batch);
                continue;
            }

            self.on_removed(&batch);
            for part in batch.without(dropped) {
                self.push_back(part);
            }
        }
    }

    /// Returns the next batch to send or resend in `term`, and marks it as sent. Returns `None` if
    /// there is none, or if a batch of another term is in flight.
    pub(crate) fn next_to_send(&mut self, term: Term) -> Option<&Batch> {
        if self.cursor < self.sent && self.last_sent.0 == term {
            self.cursor += 1;
            return self.batches.get(self.cursor - 1);
        }
        if self.sent > 0 && self.last_sent.0 != term {
            return None;
        }

        // Close the open batch only if no other batch is queued, so that it grows as large as
        // possible.
        if self.sent == self.batches.len() {
            self.close();
        }

        let batch = self.batches.get_mut(self.sent)?;
        batch.previous = if self.last_sent.0 == term { self.next_previous } else { 0 };
        self.last_sent = (term, batch.last());
        self.next_previous = batch.last();
        self.sent += 1;
        self.cursor = self.sent;
        Some(batch)
    }

    /// Schedules a resend of all batches in flight.
    pub(crate) fn rewind(&mut self) {
        self.cursor = 0;
    }

    /// Schedules a resend after the leader of `term` has reported a gap. `through` is the last
    /// sequence number that the leader has accepted.
    ///
    /// The missing proposals may have been dropped, and are then never resent. The first resent
    /// batch therefore names `through` as its predecessor, and each further one names the batch
    /// before it.
    pub(crate) fn on_gap(&mut self, term: Term, through: u64) {
        // Ignore a report that is older than an applied proposal, because the leader has accepted
        // more since then. A report of 0 may still be current, because the applied proposals may
        // belong to earlier terms.
        let is_late = through < self.applied_through && (0 < through || self.sent == 0);
        // Also ignore a report of a number that was never sent. A report does not name its
        // incarnation, so it may concern the run before a restart.
        let is_foreign = self.last_sent.1 < through;
        if self.last_sent.0 != term || is_late || is_foreign {
            return;
        }

        let accepted = self.batches.range(..self.sent).take_while(|batch| batch.first <= through);
        self.cursor = accepted.count();

        let mut previous = through;
        for batch in self.batches.range_mut(self.cursor..self.sent) {
            batch.previous = previous;
            previous = batch.last();
        }
        self.next_previous = previous;
    }

    /// Returns the number of batches in flight that are not due for a resend.
    pub(crate) fn sent_count(&self) -> usize {
        self.cursor
    }

    /// Returns the sequence number of the oldest proposal in flight.
    pub(crate) fn oldest_sent(&self) -> Option<u64> {
        (self.sent > 0).then(|| self.oldest())
    }

    /// Returns false for a proposal of this incarnation that is repeated, out of order or unsent.
    pub(crate) fn can_apply(&self, incarnation: u64, sequence: u64) -> bool {
        !self.awaited().contains(incarnation, sequence)
            || self.oldest_sent() == Some(sequence)
            || self.may_be_late_copy(sequence)
    }

    /// Returns whether `sequence` may be a proposal that was dropped while a copy was in flight.
    /// Such a copy can be applied only after the last applied proposal, and before the oldest
    /// pending one.
    fn may_be_late_copy(&self, sequence: u64) -> bool {
        self.applied_through < sequence
            && sequence <= self.dropped_through
            && sequence < self.oldest()
    }

    /// Returns false if a snapshot claims to contain a proposal that comes after all the proposals
    /// in flight, and so was never sent.
    pub(crate) fn can_have_outcome(&self, outcome: ProposalOutcome) -> bool {
        match outcome {
            ProposalOutcome::AppliedThrough(sequence) => {
                self.sent == 0 || sequence <= self.last_sent.1
            }
            ProposalOutcome::Unknown => true,
        }
    }

    /// Records an applied entry. Returns whether the state machine has produced a reply for it.
    ///
    /// # Panics
    /// Panics if a proposal is applied twice or out of order, which is a safety violation.
    pub(crate) fn on_applied(&mut self, incarnation: u64, sequence: u64) -> bool {
        if !self.awaited().contains(incarnation, sequence) {
            return false;
        }

        let is_late_copy = self.may_be_late_copy(sequence);
        self.applied_through = sequence;
        if is_late_copy {
            return true;
        }

        let front = self.batches.front_mut().expect("an unknown proposal was applied");
        assert_eq!(sequence, front.oldest(), "a proposal was applied twice or out of order");
        assert!(self.sent > 0, "an unsent proposal was applied");

        front.applied += 1;
        if front.applied == front.block.count() {
            self.pop_applied();
        }

        self.abandoned.remove(&sequence);
        true
    }

    /// Returns the commands that [`Self::on_snapshot`] will give up, unless they are abandoned.
    pub(crate) fn covered_by(&self, outcome: ProposalOutcome) -> Vec<Bytes> {
        let covered = self.oldest()..=self.last_covered(outcome);
        let entries = self.batches.range(..self.sent).flat_map(|batch| batch.block.entries());

        let is_awaited =
            |sequence| covered.contains(&sequence) && !self.abandoned.contains(&sequence);
        entries.filter(|entry| is_awaited(entry.sequence)).map(|entry| entry.body).collect()
    }

    /// Returns the last proposal that a snapshot may contain.
    fn last_covered(&self, outcome: ProposalOutcome) -> u64 {
        match outcome {
            ProposalOutcome::AppliedThrough(sequence) => sequence,
            // The sent proposals may have been applied, so they must not be resent.
            ProposalOutcome::Unknown => self.last_sent.1,
        }
    }

    /// Gives up on the proposals that an installed snapshot may contain. `term` is the term of its
    /// last entry. Returns the highest sequence number that gets no reply, if any.
    pub(crate) fn on_snapshot(&mut self, outcome: ProposalOutcome, term: Term) -> Option<u64> {
        let oldest = self.oldest_sent()?;
        let through = self.last_covered(outcome);
        self.unanswered_through = self.unanswered_through.max(through);
        self.abandoned.retain(|sequence| through < *sequence);

        while self.batches.front().is_some_and(|front| front.last() <= through) {
            self.pop_applied();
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
        if self.sent == 0 || term <= self.last_sent.0 {
            return;
        }
        self.sent = 0;
        self.cursor = 0;

        // Cut the applied proposals off the first batch, so that they are not sent again.
        let Some(front) = self.batches.pop_front_if(|front| front.applied > 0) else { return };
        let rest = front.slice(front.oldest()..front.last() + 1, 0);
        self.count -= u64::from(front.applied);
        self.bytes -= front.block.bytes_len() - rest.block.bytes_len();
        self.batches.push_front(rest);
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::NodeId;

    use super::*;
    use crate::proposals::dedup::{BatchOrder, ForwardDedup};

    const INCARNATION: u64 = 9;
    const EARLIER_INCARNATION: u64 = 8;
    const TERM: Term = Term::new(1);
    const NEXT_TERM: Term = Term::new(2);

    /// The sequence numbers of a batch that was sent.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    struct Sent {
        previous: u64,
        first: u64,
        last: u64,
    }

    /// Returns `count` commands. The only byte of each is its position.
    fn commands(count: u8) -> Vec<Bytes> {
        (0..count).map(|position| Bytes::from(vec![position])).collect()
    }

    fn proposals() -> OwnProposals {
        OwnProposals::new(INCARNATION, Limits::default())
    }

    /// Returns a queue that has sent `count` proposals in one batch in `TERM`.
    fn in_flight(count: u8) -> OwnProposals {
        let mut own = proposals();
        own.add(commands(count));
        send(&mut own, TERM);
        own
    }

    /// Sends all batches that are due in `term`.
    fn send(own: &mut OwnProposals, term: Term) -> Vec<Sent> {
        own.drop_abandoned();

        let mut sent = Vec::new();
        while let Some(batch) = own.next_to_send(term) {
            sent.push(Sent { previous: batch.previous(), first: batch.first, last: batch.last() });
        }
        sent
    }

    /// Applies a proposal, which must be the next one and must get a reply.
    #[track_caller]
    fn apply(own: &mut OwnProposals, sequence: u64) {
        assert!(own.can_apply(INCARNATION, sequence), "proposal {sequence} is not next");
        let has_reply = own.on_applied(INCARNATION, sequence);
        assert!(has_reply, "proposal {sequence} gets no reply");
    }

    #[track_caller]
    fn assert_empty(own: &OwnProposals) {
        assert_eq!(own.count(), 0);
        assert_eq!(own.bytes(), 0);
    }

    #[test]
    fn a_batch_is_sent_once_in_a_term() {
        let mut own = proposals();
        let first = own.add(commands(2));

        let sent = send(&mut own, TERM);
        let sent_again = send(&mut own, TERM);

        assert_eq!(first, 1);
        assert_eq!(sent, [Sent { previous: 0, first: 1, last: 2 }]);
        assert_eq!(sent_again, []);
    }

    #[test]
    fn a_batch_names_its_predecessor_even_after_the_predecessor_is_applied() {
        let mut own = in_flight(2);
        apply(&mut own, 1);
        apply(&mut own, 2);
        assert_empty(&own);

        let first = own.add(commands(3));
        let sent = send(&mut own, TERM);

        assert_eq!(first, 3);
        assert_eq!(sent, [Sent { previous: 2, first: 3, last: 5 }]);
    }

    #[test]
    fn an_unsent_proposal_cannot_be_applied() {
        let mut own = proposals();

        own.add(commands(2));

        assert!(!own.can_apply(INCARNATION, 1));
        assert!(own.can_apply(EARLIER_INCARNATION, 1), "other incarnations are not checked");
    }

    #[test]
    fn proposals_can_be_applied_only_in_order() {
        let own = in_flight(2);

        assert!(own.can_apply(INCARNATION, 1));
        assert!(!own.can_apply(INCARNATION, 2));
    }

    #[test]
    fn a_snapshot_cannot_contain_an_unsent_proposal() {
        let mut own = in_flight(2);

        let unsent = own.add(commands(1));

        assert!(own.can_have_outcome(ProposalOutcome::AppliedThrough(2)));
        assert!(!own.can_have_outcome(ProposalOutcome::AppliedThrough(unsent)));
    }

    #[test]
    fn entries_of_an_earlier_incarnation_are_ignored() {
        let mut own = in_flight(1);

        let has_reply = own.on_applied(EARLIER_INCARNATION, 1);

        assert!(!has_reply);
        assert_eq!(own.count(), 1);
    }

    #[test]
    fn a_batch_in_flight_from_an_older_term_blocks_later_batches() {
        let mut own = in_flight(1);
        own.add(commands(1));

        let while_blocked = send(&mut own, NEXT_TERM);
        assert_eq!(while_blocked, [], "the first batch may still be applied");

        // An applied entry of the next term proves that the first batch is lost.
        own.on_term_applied(NEXT_TERM);
        let sent = send(&mut own, NEXT_TERM);
        assert_eq!(
            sent,
            [Sent { previous: 0, first: 1, last: 1 }, Sent { previous: 1, first: 2, last: 2 }]
        );
    }

    #[test]
    fn queued_proposals_are_sent_in_one_batch() {
        let mut own = proposals();
        for _ in 0..5 {
            own.add(commands(1));
        }
        assert_eq!(own.count(), 5);
        assert_eq!(own.oldest_sent(), None);

        let sent = send(&mut own, TERM);

        assert_eq!(sent, [Sent { previous: 0, first: 1, last: 5 }]);
        assert_eq!(own.sent_count(), 1);
        assert_eq!(own.oldest_sent(), Some(1));
    }

    #[test]
    fn only_proposals_missing_from_a_snapshot_are_resent() {
        let mut own = in_flight(3);
        own.add(commands(2));
        send(&mut own, TERM);

        // A snapshot without any of the proposals changes nothing.
        let unanswered = own.on_snapshot(ProposalOutcome::AppliedThrough(0), TERM);
        assert_eq!(unanswered, None);

        // The proposals in a snapshot get no reply.
        let unanswered = own.on_snapshot(ProposalOutcome::AppliedThrough(2), NEXT_TERM);
        let has_reply = own.on_applied(INCARNATION, 2);
        assert_eq!(unanswered, Some(2));
        assert!(!has_reply);

        let sent = send(&mut own, NEXT_TERM);
        assert_eq!(
            sent,
            [Sent { previous: 0, first: 3, last: 3 }, Sent { previous: 3, first: 4, last: 5 }]
        );
        apply(&mut own, 3);
    }

    #[test]
    fn proposals_with_an_unknown_outcome_are_not_resent() {
        let mut own = in_flight(3);
        own.add(commands(1));

        let unanswered = own.on_snapshot(ProposalOutcome::Unknown, NEXT_TERM);
        let sent = send(&mut own, NEXT_TERM);

        assert_eq!(unanswered, Some(3));
        assert_eq!(sent, [Sent { previous: 0, first: 4, last: 4 }]);

        // An unanswered proposal may still follow the snapshot in the log.
        let has_reply = own.on_applied(INCARNATION, 3);
        assert!(!has_reply);
        apply(&mut own, 4);
        assert_empty(&own);
    }

    #[test]
    fn unanswered_proposals_that_the_leader_lacks_do_not_block_later_ones() {
        let mut own = in_flight(3);
        own.on_snapshot(ProposalOutcome::Unknown, TERM);
        own.add(commands(1));
        let sent = send(&mut own, TERM);
        assert_eq!(sent, [Sent { previous: 3, first: 4, last: 4 }]);

        // The leader reports that it has accepted no proposal.
        own.on_gap(TERM, 0);
        let resent = send(&mut own, TERM);

        assert_eq!(resent, [Sent { previous: 0, first: 4, last: 4 }]);
    }

    #[test]
    fn an_abandoned_proposal_is_never_sent() {
        let mut own = proposals();
        own.add(commands(6));

        for sequence in [1, 3, 4, 6] {
            own.abandon(sequence);
        }
        let sent = send(&mut own, TERM);

        assert_eq!(
            sent,
            [Sent { previous: 0, first: 2, last: 2 }, Sent { previous: 2, first: 5, last: 5 }]
        );
        assert_eq!(own.count(), 2);
        assert_eq!(own.oldest(), 2);
        assert!(!own.can_apply(INCARNATION, 1), "it was never sent");
        assert!(!own.can_apply(INCARNATION, 5), "it follows proposal 2");

        apply(&mut own, 2);
        apply(&mut own, 5);
        assert_empty(&own);
        assert_eq!(own.oldest(), 7);
    }

    #[test]
    fn an_abandoned_proposal_in_flight_counts_until_its_resend() {
        let mut own = in_flight(3);

        own.abandon(2);
        let sent = send(&mut own, TERM);
        assert_eq!(sent, []);
        assert_eq!(own.count(), 3);

        own.rewind();
        let resent = send(&mut own, TERM);
        assert_eq!(
            resent,
            [Sent { previous: 0, first: 1, last: 1 }, Sent { previous: 1, first: 3, last: 3 }]
        );
    }

    #[test]
    fn a_late_copy_of_a_dropped_proposal_is_applied_once() {
        let mut own = in_flight(3);
        own.abandon(2);
        own.rewind();
        send(&mut own, TERM);

        // The original batch, which still has proposal 2, has reached the leader after all.
        for sequence in 1..=3 {
            apply(&mut own, sequence);
            assert!(!own.can_apply(INCARNATION, sequence), "it must not be applied twice");
        }

        assert_empty(&own);
    }

    #[test]
    fn an_abandoned_proposal_is_not_sent_to_the_next_leader() {
        let mut own = in_flight(2);

        own.abandon(1);
        own.on_term_applied(NEXT_TERM);
        let sent = send(&mut own, NEXT_TERM);

        assert_eq!(sent, [Sent { previous: 0, first: 2, last: 2 }]);
    }

    #[test]
    fn only_the_rest_of_a_half_applied_batch_is_sent_again() {
        let mut own = in_flight(3);
        apply(&mut own, 1);

        own.on_term_applied(NEXT_TERM);
        let batch = own.next_to_send(NEXT_TERM).expect("the rest is queued again");

        let entries = batch.block().entries().map(|entry| (entry.sequence, entry.body));
        let expected = [(2, Bytes::from_static(&[1])), (3, Bytes::from_static(&[2]))];
        assert_eq!(Vec::from_iter(entries), expected);

        apply(&mut own, 2);
        apply(&mut own, 3);
        assert_empty(&own);
    }

    /// A proposer and its leader, on a network that loses, repeats and reorders messages.
    struct Simulation {
        seed: u64,
        own: OwnProposals,
        leader: ForwardDedup,
        /// The batches that were sent. Each may arrive any number of times.
        network: Vec<Sent>,
        /// The leader's reports of gaps, which may also arrive any number of times.
        gaps: Vec<u64>,
        abandoned: BTreeSet<u64>,
        applied: BTreeSet<u64>,
    }

    impl Simulation {
        fn new(seed: u64) -> Self {
            Self {
                seed,
                own: proposals(),
                leader: ForwardDedup::default(),
                network: Vec::new(),
                gaps: Vec::new(),
                abandoned: BTreeSet::new(),
                applied: BTreeSet::new(),
            }
        }

        /// Takes the action that the seed selects for `step`, and sends the due batches.
        fn random_step(&mut self, step: u64) {
            let draw =
                quorate_codec::fnv1a([self.seed, step].into_iter().flat_map(u64::to_be_bytes));
            let pick = |count: usize| usize::try_from(draw >> 40).unwrap() % count;

            // Either add proposals, abandon one, schedule a resend, report a gap or deliver a
            // batch. The action and its argument use different bits of the random number.
            let mut arriving = None;
            match (draw >> 20) % 6 {
                0 => _ = self.own.add(commands(3)),
                1 => self.abandon(self.own.oldest() + pick(5) as u64),
                2 => self.own.rewind(),
                3 if !self.gaps.is_empty() => {
                    self.own.on_gap(TERM, self.gaps[pick(self.gaps.len())])
                }
                _ if !self.network.is_empty() => {
                    arriving = Some(self.network[pick(self.network.len())])
                }
                3.. => {}
            }

            let sent = self.send();
            self.network.extend(sent);
            if let Some(batch) = arriving {
                self.deliver(batch);
            }
        }

        /// Resends all batches on a network that delivers everything at once.
        fn reliable_step(&mut self) {
            self.own.rewind();
            if let Some(&through) = self.gaps.last() {
                self.own.on_gap(TERM, through);
            }
            self.gaps.clear();

            for batch in self.send() {
                self.deliver(batch);
            }
        }

        fn abandon(&mut self, sequence: u64) {
            self.own.abandon(sequence);
            if sequence < self.own.next {
                self.abandoned.insert(sequence);
            }
        }

        /// Returns the due batches, and checks that none has an abandoned proposal.
        fn send(&mut self) -> Vec<Sent> {
            let sent = send(&mut self.own, TERM);
            for batch in &sent {
                let abandoned = self.abandoned.range(batch.first..=batch.last).next();
                assert_eq!(abandoned, None, "seed {}", self.seed);
            }
            sent
        }

        /// Passes a batch to the leader. If the leader accepts it, its proposals are applied.
        fn deliver(&mut self, Sent { previous, first, last }: Sent) {
            let follower = NodeId::new(2);
            match self.leader.classify(TERM, follower, INCARNATION, previous, last) {
                BatchOrder::New => self.leader.accept(follower, INCARNATION, last),
                BatchOrder::Gap { through } => return self.gaps.push(through),
                BatchOrder::Duplicate | BatchOrder::WrongSender => return,
            }

            for sequence in first..=last {
                apply(&mut self.own, sequence);
                let is_first_time = self.applied.insert(sequence);
                assert!(is_first_time, "seed {}: proposal {sequence}", self.seed);
            }
        }
    }

    #[test]
    fn proposals_are_applied_once_and_in_order_although_others_are_abandoned() {
        const STEPS: u64 = 200;

        for seed in 0..300 {
            let mut simulation = Simulation::new(seed);

            for step in 0..STEPS {
                simulation.random_step(step);
            }
            for _ in 0..STEPS {
                simulation.reliable_step();
            }

            let Simulation { own, applied, abandoned, .. } = simulation;
            let is_settled =
                |sequence| applied.contains(&sequence) || abandoned.contains(&sequence);
            assert!((1..own.next).all(is_settled), "seed {seed}");
            assert_empty(&own);
        }
    }
}
