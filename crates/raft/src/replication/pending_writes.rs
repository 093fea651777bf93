//! The writes in flight and the durable position of the log.
//!
//! Hard state and entries share one ordered sequence of writes, which become durable in that order.
//! One position in this sequence therefore determines which votes and acknowledgements may be sent.
//! A write is *staged* while it collects changes, and *sealed* once it is complete. Two rules
//! apply:
//!
//! - The log may be truncated while a write is in flight. Once that write completes, only the
//!   surviving entries are durable. If an index is written twice, confirming the first write does
//!   not confirm the second (the ABA problem).
//! - All entries of a write have the same source, so that the caller can find their payloads.
//!   Entries from another source seal the staged write and start a new one.

use alloc::collections::VecDeque;
use core::hash::{Hash, Hasher};

use crate::replication::log_terms::LogTerms;
use crate::{Entries, EntryId, HardState, Index, Receipt, Source, Term, Write};

/// The writes of a member and its durable position.
#[derive(Clone, Debug)]
pub(crate) struct PendingWrites {
    /// The last hard state that is durable.
    hard_state: HardState,
    /// The last durable index of the current log. It decreases only if entries are deleted.
    index: Index,
    /// A hard state that the next write will carry.
    staged_hard_state: Option<HardState>,
    /// A reset that the next write will carry, before its entries.
    staged_reset: Option<EntryId>,
    /// The entries that the next write will carry, from index `first` to the end of the log.
    staged_entries: Option<Staged>,
    /// Complete writes that no `Ready` has returned yet.
    sealed: VecDeque<Write>,
    /// Every sealed write that is not known to be durable, in the order of the receipts.
    pending: VecDeque<Pending>,
    /// The newest receipt that a `Ready` has returned, or 0.
    issued: u64,
    /// The newest receipt of a sealed write.
    newest: u64,
}

/// Entries that wait for a write.
#[derive(Clone, Debug, Hash)]
struct Staged {
    first: Index,
    source: Source,
}

/// A write in flight.
#[derive(Clone, Copy, Debug)]
struct Pending {
    receipt: Receipt,
    hard_state: Option<HardState>,
    /// The last index of the current log that this write makes durable. Truncations lower it.
    covers: Option<Index>,
}

impl PendingWrites {
    /// Starts from the state found on disk, which is durable.
    pub(crate) const fn new(hard_state: HardState, last: Index) -> Self {
        Self {
            hard_state,
            index: last,
            staged_hard_state: None,
            staged_reset: None,
            staged_entries: None,
            sealed: VecDeque::new(),
            pending: VecDeque::new(),
            issued: 0,
            newest: 0,
        }
    }

    pub(crate) const fn durable_index(&self) -> Index {
        self.index
    }

    pub(crate) const fn durable_term(&self) -> Term {
        self.hard_state.term
    }

    pub(crate) const fn durable_hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Adds `hard_state` to the next write.
    pub(crate) const fn stage_hard_state(&mut self, hard_state: HardState) {
        self.staged_hard_state = Some(hard_state);
    }

    /// Stages entries that replace the log from `first` on. Call this *before* changing
    /// `log_terms`.
    pub(crate) fn stage_entries(&mut self, log_terms: &LogTerms, first: Index, source: Source) {
        assert!(first <= log_terms.last_index().next(), "entries follow the log without a gap");

        // Seal the staged write if its entries have another source. A membership entry always
        // starts a new write, because a write carries only one membership.
        let is_separate = matches!(source, Source::Membership(_));
        if self.staged_entries.as_ref().is_some_and(|staged| is_separate || staged.source != source)
        {
            self.seal(log_terms);
        }

        let kept = first.previous();
        if first <= log_terms.last_index() {
            self.index = self.index.min(kept);
            for pending in &mut self.pending {
                pending.covers = pending.covers.map(|covers| covers.min(kept));
            }
        }

        let first = self.staged_entries.as_ref().map_or(first, |staged| staged.first.min(first));
        self.staged_entries = Some(Staged { first, source });
    }

    /// Stages a reset that discards the log and restarts it after `last_included`. Call this
    /// *before* changing `log_terms`.
    ///
    /// The durable index moves to `last_included` immediately, because the snapshot is already
    /// durable. After a crash, the member resumes from the snapshot even if the reset was not
    /// written.
    pub(crate) fn reset(&mut self, log_terms: &LogTerms, last_included: EntryId) {
        if self.staged_entries.is_some() {
            self.seal(log_terms);
        }

        self.index = last_included.index;
        for pending in &mut self.pending {
            pending.covers = pending.covers.map(|covers| covers.min(last_included.index));
        }

        self.staged_reset = Some(last_included);
    }

    /// Returns whether [`Self::take_write`] would return a write.
    pub(crate) fn has_write(&self) -> bool {
        self.staged_hard_state.is_some()
            || self.staged_reset.is_some()
            || self.staged_entries.is_some()
            || !self.sealed.is_empty()
    }

    /// Returns the next write to persist.
    pub(crate) fn take_write(&mut self, log_terms: &LogTerms) -> Option<Write> {
        if self.sealed.is_empty() {
            self.seal(log_terms);
        }

        let write = self.sealed.pop_front()?;
        assert_eq!(write.receipt.0, self.issued + 1, "writes are handed out in order");
        self.issued = write.receipt.0;
        Some(write)
    }

    /// Marks the write of `receipt` and all earlier writes as durable. Returns `false` if the
    /// receipt is unknown or a duplicate.
    pub(crate) fn persisted(&mut self, receipt: Receipt) -> bool {
        if self.issued < receipt.0 {
            return false;
        }

        let mut is_new = false;
        while let Some(pending) = self.pending.pop_front_if(|pending| pending.receipt <= receipt) {
            if let Some(hard_state) = pending.hard_state {
                assert!(
                    self.hard_state.term <= hard_state.term,
                    "the durable term never decreases"
                );
                self.hard_state = hard_state;
            }
            if let Some(covers) = pending.covers {
                self.index = self.index.max(covers);
            }
            is_new = true;
        }

        is_new
    }

    /// Completes the staged write, if there is one.
    fn seal(&mut self, log_terms: &LogTerms) {
        let hard_state = self.staged_hard_state.take();
        let reset = self.staged_reset.take();
        let staged = self.staged_entries.take();
        if hard_state.is_none() && reset.is_none() && staged.is_none() {
            return;
        }

        let last = log_terms.last_index();
        let entries = staged.map(|staged| Entries {
            first: staged.first,
            runs: log_terms.runs(staged.first, last),
            source: staged.source,
        });

        self.newest += 1;
        let receipt = Receipt(self.newest);
        let covers = entries.as_ref().map(|_| last);
        self.pending.push_back(Pending { receipt, hard_state, covers });
        self.sealed.push_back(Write { receipt, hard_state, reset, entries });
    }
}

/// Hashes each receipt by its distance from the newest one. The exhaustive check then treats
/// members as equal if they differ only in their number of completed writes.
impl Hash for PendingWrites {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            hard_state,
            index,
            staged_hard_state,
            staged_reset,
            staged_entries,
            sealed,
            pending,
            issued,
            newest,
        } = self;

        (hard_state, index, staged_hard_state, staged_reset, staged_entries).hash(state);
        (sealed, newest - issued, pending.len()).hash(state);
        for Pending { receipt, hard_state, covers } in pending {
            (newest - receipt.0, hard_state, covers).hash(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Membership, NodeId, Run};
    use alloc::vec;

    fn at(index: u64) -> Index {
        Index::new(index)
    }

    fn entry(index: u64, term: u64) -> EntryId {
        EntryId::new(Term::new(term), at(index))
    }

    /// The log terms and pending writes, paired as in the core.
    struct Log {
        log_terms: LogTerms,
        writes: PendingWrites,
    }

    impl Log {
        fn new() -> Self {
            Self {
                log_terms: LogTerms::default(),
                writes: PendingWrites::new(HardState::default(), Index::ZERO),
            }
        }

        /// Replaces the log from the entry `first` on with `count` entries of that entry's term.
        fn put(&mut self, first: EntryId, count: u64, source: Source) {
            self.writes.stage_entries(&self.log_terms, first.index, source);
            self.log_terms.truncate(first.index.previous());
            self.log_terms.append(first.term, count);
        }

        fn take(&mut self) -> Write {
            self.writes.take_write(&self.log_terms).expect("a write waits")
        }
    }

    #[test]
    fn a_confirmation_covers_all_earlier_writes() {
        let mut log = Log::new();
        log.put(entry(1, 1), 2, Source::Proposal);
        let _first = log.take();
        log.put(entry(3, 1), 2, Source::Proposal);
        let second = log.take();
        assert_eq!(log.writes.durable_index(), at(0));

        let is_new = log.writes.persisted(second.receipt);

        assert!(is_new);
        assert_eq!(log.writes.durable_index(), at(4));
    }

    #[test]
    fn unknown_and_repeated_receipts_change_nothing() {
        let mut log = Log::new();
        log.put(entry(1, 1), 2, Source::Proposal);

        let is_new = log.writes.persisted(Receipt(1));
        assert!(!is_new, "no write was handed out yet");
        assert_eq!(log.writes.durable_index(), at(0));

        let write = log.take();
        let is_new = log.writes.persisted(Receipt(9));
        assert!(!is_new, "the receipt is unknown");

        let is_new = log.writes.persisted(write.receipt);
        assert!(is_new);

        let is_new = log.writes.persisted(write.receipt);
        assert!(!is_new, "the receipt is a duplicate");
    }

    #[test]
    fn a_rewritten_index_is_durable_only_with_the_second_write() {
        let mut log = Log::new();
        log.put(entry(1, 1), 5, Source::Received);
        let first = log.take();
        log.put(entry(3, 2), 3, Source::Received);
        let second = log.take();

        log.writes.persisted(first.receipt);
        assert_eq!(log.writes.durable_index(), at(2), "indexes 3 to 5 were rewritten since");

        log.writes.persisted(second.receipt);
        assert_eq!(log.writes.durable_index(), at(5));
    }

    #[test]
    fn truncation_lowers_the_durable_index() {
        let mut log = Log::new();
        log.put(entry(1, 1), 5, Source::Received);
        let write = log.take();
        log.writes.persisted(write.receipt);

        log.put(entry(4, 2), 1, Source::Received);

        assert_eq!(log.writes.durable_index(), at(3));
    }

    #[test]
    fn entries_of_one_source_share_a_write() {
        let mut log = Log::new();
        log.put(entry(1, 1), 2, Source::Received);
        log.put(entry(3, 2), 2, Source::Received);
        log.put(entry(2, 3), 1, Source::Received);

        let entries = log.take().entries.expect("entries were staged");
        let runs = vec![Run { term: Term::new(1), count: 1 }, Run { term: Term::new(3), count: 1 }];
        assert_eq!(entries, Entries { first: at(1), runs, source: Source::Received });
        assert!(!log.writes.has_write());
    }

    #[test]
    fn entries_of_two_sources_come_in_two_writes() {
        let mut log = Log::new();
        log.put(entry(1, 1), 1, Source::TermStart);
        log.put(entry(2, 1), 3, Source::Proposal);
        log.put(entry(2, 2), 1, Source::Received);

        let writes = [log.take(), log.take(), log.take()];
        assert!(!log.writes.has_write());

        let shapes = writes.map(|write| {
            let entries = write.entries.expect("entries were staged");
            (entries.first.value(), entries.source)
        });
        let expected = [(1, Source::TermStart), (2, Source::Proposal), (2, Source::Received)];
        assert_eq!(shapes, expected);

        log.writes.persisted(Receipt(2));
        assert_eq!(log.writes.durable_index(), at(1), "the proposals were replaced");
    }

    #[test]
    fn a_reset_makes_only_the_snapshot_durable() {
        let mut log = Log::new();
        log.put(entry(1, 1), 9, Source::Received);
        let first = log.take();
        log.put(entry(10, 1), 1, Source::Received);

        // A snapshot replaces the log while one write is in flight and another one is staged.
        let last_included = EntryId::new(Term::new(2), at(7));
        log.writes.reset(&log.log_terms, last_included);
        log.log_terms.reset(last_included);
        log.put(entry(8, 2), 2, Source::Received);
        assert_eq!(log.writes.durable_index(), at(7));

        let second = log.take();
        let third = log.take();
        assert_eq!(second.reset, None, "entry 10 was staged before the reset");
        assert!(second.entries.is_some());
        assert_eq!(third.reset, Some(last_included));
        assert_eq!(third.entries.expect("entries were staged").first, at(8));

        log.writes.persisted(first.receipt);
        log.writes.persisted(second.receipt);
        assert_eq!(
            log.writes.durable_index(),
            at(7),
            "the entries of the old log are no longer there"
        );

        log.writes.persisted(third.receipt);
        assert_eq!(log.writes.durable_index(), at(9));
    }

    #[test]
    fn each_membership_has_a_write_of_its_own() {
        let mut log = Log::new();
        let [one, other] = [1, 2].map(|id| Membership::of_voters([NodeId::new(id)]));
        log.put(entry(1, 1), 1, Source::Membership(one.clone()));
        log.put(entry(2, 1), 1, Source::Membership(one.clone()));
        log.put(entry(3, 1), 1, Source::Membership(other.clone()));

        for (index, membership) in [(1, &one), (2, &one), (3, &other)] {
            let entries = log.take().entries.expect("entries were staged");
            assert_eq!(entries.first, at(index));
            assert_eq!(entries.runs, [Run { term: Term::new(1), count: 1 }]);
            assert_eq!(entries.source, Source::Membership(membership.clone()));
        }

        assert!(!log.writes.has_write());
    }

    #[test]
    fn the_newest_hard_state_wins() {
        let mut log = Log::new();
        let hard_state = |term| HardState { term: Term::new(term), ..HardState::default() };
        log.writes.stage_hard_state(hard_state(1));
        log.writes.stage_hard_state(hard_state(2));

        let write = log.take();
        assert_eq!(write.hard_state, Some(hard_state(2)));
        assert_eq!(log.writes.durable_term(), Term::ZERO);

        log.writes.persisted(write.receipt);
        assert_eq!(log.writes.durable_hard_state(), hard_state(2));
    }

    #[test]
    fn a_hard_state_or_a_reset_needs_a_write() {
        let mut log = Log::new();
        log.writes.stage_hard_state(HardState { term: Term::new(1), voted_for: None });
        assert!(log.writes.has_write());

        log.take();
        assert!(!log.writes.has_write());

        log.writes.reset(&log.log_terms, EntryId::new(Term::new(1), at(5)));
        assert!(log.writes.has_write());
    }
}
