//! The two tables that prevent a resent proposal from being applied twice. [`ForwardDedup`] works
//! within a term, and [`AppliedProposals`] works across a snapshot installation.

use std::collections::BTreeMap;

use quorate_raft::{Index, NodeId, Term};

/// The last sequence number that this leader accepted in its term from each incarnation (one run of
/// a member's process).
///
/// Forwarded batches may be lost, duplicated or delayed. A batch is accepted only directly after
/// its predecessor. The proposals of an incarnation therefore enter the log in order and without
/// duplicates. Only abandoned ones may be missing. In each new term, the first batch has no
/// predecessor. Within a term, an incarnation id belongs to the first member that uses it.
#[derive(Debug, Default)]
pub(crate) struct ForwardDedup {
    term: Term,
    /// The sender and the last accepted sequence number of each incarnation.
    accepted: BTreeMap<u64, (NodeId, u64)>,
}

/// The classification of a forwarded batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchOrder {
    /// The batch is the next one in order.
    New,
    /// The batch is already in the log.
    Duplicate,
    /// The incarnation belongs to another member.
    WrongSender,
    /// An earlier batch is missing, so all proposals after `through` must be resent.
    Gap {
        /// The last accepted sequence number, or 0.
        through: u64,
    },
}

impl ForwardDedup {
    /// Classifies the batch that follows sequence number `previous` and ends at `last`. `term` is
    /// this leader's term. After appending a new batch, the caller must call [`Self::accept`].
    pub(crate) fn classify(
        &mut self,
        term: Term,
        from: NodeId,
        incarnation: u64,
        previous: u64,
        last: u64,
    ) -> BatchOrder {
        if self.term != term {
            self.term = term;
            self.accepted.clear();
        }

        let (owner, through) = self.accepted.get(&incarnation).copied().unwrap_or((from, 0));
        if owner != from {
            BatchOrder::WrongSender
        } else if last <= through {
            BatchOrder::Duplicate
        } else if previous == through {
            BatchOrder::New
        } else {
            BatchOrder::Gap { through }
        }
    }

    /// Records that the batch was appended to the log.
    pub(crate) fn accept(&mut self, from: NodeId, incarnation: u64, last: u64) {
        let replaced = self.accepted.insert(incarnation, (from, last));
        assert!(replaced.is_none_or(|(_, through)| through < last), "a batch was accepted twice");
    }
}

/// The last applied proposal of each incarnation.
///
/// A member that installs a snapshot skips entries, so it cannot see which of its own proposals
/// were applied. Every snapshot therefore stores this table, which identifies the proposals
/// included in the snapshot. Consistency checks do not cover the table.
///
/// The proposals of one incarnation are applied in order, and only abandoned ones are skipped. One
/// sequence number is therefore enough. If the table is full, the least recently active incarnation
/// is evicted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppliedProposals {
    /// The last applied sequence number of each incarnation, with its log index.
    pub(crate) incarnations: BTreeMap<u64, (u64, Index)>,
    /// The highest log index that was recorded for any evicted incarnation, or zero if there was no
    /// eviction.
    pub(crate) evicted_through: Index,
}

/// The outcome of an incarnation's proposals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposalOutcome {
    /// The last applied proposal has this sequence number. Zero means no proposal.
    AppliedThrough(u64),
    /// The incarnation may have been evicted from the table.
    Unknown,
}

impl AppliedProposals {
    /// Records that the proposals of `incarnation` up to `sequence` were applied at or before
    /// `index`.
    pub(crate) fn record(&mut self, incarnation: u64, sequence: u64, index: Index) {
        self.incarnations.insert(incarnation, (sequence, index));
    }

    /// Evicts the least recently active incarnations until at most `count_max` remain.
    pub(crate) fn evict(&mut self, count_max: usize) {
        while self.incarnations.len() > count_max {
            let oldest = self.incarnations.iter().min_by_key(|(_, (_, index))| *index);
            let (&incarnation, &(_, index)) = oldest.expect("the table is not empty");
            self.incarnations.remove(&incarnation);
            self.evicted_through = self.evicted_through.max(index);
        }
    }

    /// Returns the outcome of the proposals of `incarnation`.
    pub(crate) fn of(&self, incarnation: u64) -> ProposalOutcome {
        match self.incarnations.get(&incarnation) {
            Some(&(sequence, _)) => ProposalOutcome::AppliedThrough(sequence),
            None if self.evicted_through == Index::ZERO => ProposalOutcome::AppliedThrough(0),
            None => ProposalOutcome::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId::new(1);
    const B: NodeId = NodeId::new(2);
    const TERM: Term = Term::new(4);
    const INCARNATION: u64 = 7;
    const INCARNATIONS_MAX: usize = 1024;

    /// Returns the table of a leader that has accepted proposals 1 and 2 of `A` in `TERM`. A batch
    /// is given by two sequence numbers: the one before it (0 for none), and its last one.
    fn accepted_through_2() -> ForwardDedup {
        let mut dedup = ForwardDedup::default();
        assert_eq!(dedup.classify(TERM, A, INCARNATION, 0, 2), BatchOrder::New);
        dedup.accept(A, INCARNATION, 2);
        dedup
    }

    /// Returns a full table. Incarnation `n` has applied its first proposal at index `n + 1`.
    fn full_table() -> AppliedProposals {
        let mut table = AppliedProposals::default();
        for incarnation in (0..).take(INCARNATIONS_MAX) {
            table.record(incarnation, 1, Index::new(incarnation + 1));
        }
        table
    }

    #[test]
    fn a_batch_is_accepted_once_and_in_order() {
        let mut dedup = accepted_through_2();

        let mut classify = |previous, last| dedup.classify(TERM, A, INCARNATION, previous, last);

        assert_eq!(classify(0, 2), BatchOrder::Duplicate);
        assert_eq!(classify(5, 9), BatchOrder::Gap { through: 2 });
        assert_eq!(classify(2, 5), BatchOrder::New);
    }

    #[test]
    fn each_incarnation_is_ordered_separately() {
        let mut dedup = accepted_through_2();

        let previous = 0;
        let last = 1;
        let order = dedup.classify(TERM, A, INCARNATION + 1, previous, last);

        assert_eq!(order, BatchOrder::New);
    }

    #[test]
    fn an_incarnation_belongs_to_its_first_sender() {
        let mut dedup = accepted_through_2();

        let previous = 5;
        let last = 6;
        let order = dedup.classify(TERM, B, INCARNATION, previous, last);

        assert_eq!(order, BatchOrder::WrongSender);
    }

    #[test]
    fn a_new_term_forgets_the_accepted_batches() {
        let mut dedup = accepted_through_2();

        let mut classify =
            |previous, last| dedup.classify(TERM.next(), A, INCARNATION, previous, last);

        assert_eq!(classify(0, 1), BatchOrder::New);
        assert_eq!(classify(2, 3), BatchOrder::Gap { through: 0 });
    }

    #[test]
    fn until_an_eviction_an_absent_incarnation_has_applied_nothing() {
        let absent = 5000;

        for mut table in [AppliedProposals::default(), full_table()] {
            table.evict(INCARNATIONS_MAX);

            assert_eq!(table.of(absent), ProposalOutcome::AppliedThrough(0));
        }
    }

    #[test]
    fn the_least_recently_active_incarnation_is_evicted() {
        // Incarnation 0 is active again, which leaves 1 as the least recently active one.
        let mut table = full_table();
        table.record(0, 2, Index::new(2000));

        let newcomer = 5000;
        // A new incarnation overfills the table.
        table.record(newcomer, 1, Index::new(2001));
        table.evict(INCARNATIONS_MAX);

        assert_eq!(table.of(0), ProposalOutcome::AppliedThrough(2));
        assert_eq!(table.of(1), ProposalOutcome::Unknown);
        assert_eq!(table.evicted_through, Index::new(2), "the index of incarnation 1");
    }
}
