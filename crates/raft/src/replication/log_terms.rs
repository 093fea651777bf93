//! The log without payloads, stored as the first index of each term.
//!
//! Terms never decrease along a log, so memory use grows with the number of terms, not entries.
//! Lookups never need the disk. A compacted log starts after its *base* (§7). All entries up to the
//! base are committed and stored in a snapshot.

use alloc::vec::Vec;

use crate::{Append, EntryId, Index, Run, Term};

/// The terms of all entries of a log.
///
/// Invariants:
/// - `starts` increases strictly in both index and term.
/// - The first start directly follows the base, and its term is at least the base's.
/// - The last start is at or before `last`.
/// - `starts` is empty exactly if `last` is the base.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct LogTerms {
    /// The last compacted entry, or `EntryId::ZERO` if the log is complete.
    base: EntryId,
    /// The first entry of each term in the log.
    starts: Vec<EntryId>,
    /// The index of the last entry.
    last: Index,
}

impl LogTerms {
    /// Creates an empty log that starts after `base`.
    pub(crate) const fn after(base: EntryId) -> Self {
        Self { base, starts: Vec::new(), last: base.index }
    }

    pub(crate) const fn base(&self) -> EntryId {
        self.base
    }

    /// Returns the last entry, or the base if the log is empty.
    pub(crate) fn last(&self) -> EntryId {
        EntryId::new(self.starts.last().map_or(self.base.term, |start| start.term), self.last)
    }

    pub(crate) const fn last_index(&self) -> Index {
        self.last
    }

    /// Returns the term of the entry at `index`, or `None` before the base or after the last entry.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if self.last < index || index < self.base.index {
            return None;
        }

        Some(self.run_at(index).map_or(self.base.term, |run| self.starts[run].term))
    }

    /// Returns the entry at `index`, which must exist.
    pub(crate) fn entry(&self, index: Index) -> EntryId {
        EntryId::new(self.term_at(index).expect("the entry is in the log"), index)
    }

    /// Returns the first entry of each term in the log.
    pub(crate) fn starts(&self) -> &[EntryId] {
        &self.starts
    }

    /// Appends `count` entries. `term` must be at least the term of the last entry.
    pub(crate) fn append(&mut self, term: Term, count: u64) {
        assert!(0 < count, "an append has entries");
        let last = self.last();
        assert!(last.term <= term, "entry terms never decrease");
        assert!(Term::ZERO < term, "term zero has no leader and so no entries");

        if last.term < term || self.starts.is_empty() {
            self.starts.push(EntryId::new(term, self.last.next()));
        }
        self.last = self.last.plus(count);
    }

    /// Removes the entries after `last`, if there are any.
    pub(crate) fn truncate(&mut self, last: Index) {
        if self.last <= last {
            return;
        }
        assert!(self.base.index <= last, "compacted entries are never truncated");

        while self.starts.last().is_some_and(|start| last < start.index) {
            self.starts.pop();
        }
        self.last = last;
    }

    /// Discards the entries up to `base`, which must be in the log.
    pub(crate) fn compact(&mut self, base: EntryId) {
        assert_eq!(self.term_at(base.index), Some(base.term), "the new base is in the log");

        let first = base.index.next();
        let gone = self.starts.partition_point(|start| start.index <= first);
        self.starts.drain(..gone.saturating_sub(1));

        match self.starts.first_mut() {
            Some(_) if self.last == base.index => self.starts.clear(),
            Some(start) => start.index = start.index.max(first),
            None => {}
        }

        self.base = base;
    }

    /// Discards all entries and restarts the log after `base`.
    pub(crate) fn reset(&mut self, base: EntryId) {
        *self = Self::after(base);
    }

    /// Returns the entries in `first..=last` as runs. All of them must exist.
    pub(crate) fn runs(&self, first: Index, last: Index) -> Vec<Run> {
        assert!(self.base.index < first, "the range is inside the log");
        assert!(last <= self.last, "the range is inside the log");

        let mut runs = Vec::new();
        let mut at = first;
        while at <= last {
            let run = self.run_at(at).expect("every entry is in a run");
            let end = self.run_end(run).min(last);
            runs.push(Run { term: self.starts[run].term, count: end.since(at) + 1 });
            at = end.next();
        }

        runs
    }

    /// Returns the last entry whose index is at most `index` and whose term is at most `term`.
    /// Returns `None` if that entry is before the base. If another log has `term` at `index`, the
    /// two logs cannot match beyond the returned entry (end of §5.3).
    pub(crate) fn last_at_or_below(&self, index: Index, term: Term) -> Option<EntryId> {
        let index = index.min(self.last);
        if index < self.base.index {
            return None;
        }

        let base = (self.base.term <= term).then_some(self.base);
        let Some(mut run) = self.run_at(index) else { return base };
        if self.starts[run].term <= term {
            return Some(EntryId::new(self.starts[run].term, index));
        }

        while term < self.starts[run].term {
            let Some(earlier) = run.checked_sub(1) else { return base };
            run = earlier;
        }
        Some(EntryId::new(self.starts[run].term, self.run_end(run)))
    }

    /// Returns the first index in `runs` that is missing from this log or conflicts with it (same
    /// index, different term). `runs` starts after `previous`. Entries up to the base are skipped.
    pub(crate) fn find_conflict(&self, previous: Index, runs: &[Run]) -> Option<Index> {
        let mut next = previous.next();
        for run in runs {
            let end = next.plus(run.count).previous();
            let mut at = next.max(self.base.index.next());
            next = end.next();

            while at <= end {
                if self.term_at(at) != Some(run.term) {
                    return Some(at);
                }
                let own = self.run_at(at).expect("every entry is in a run");
                at = self.run_end(own).min(end).next();
            }
        }

        None
    }

    /// Compares `append` with this log's entries up to `settled`, which any valid leader must have.
    /// If the sender's log differs from them, returns the index of a differing entry. Entries
    /// before the base are not compared.
    pub(crate) fn contradicted_by(&self, append: &Append, settled: Index) -> Option<Index> {
        if self.is_contradicted_by(append.previous, settled) {
            return Some(settled.min(append.previous.index));
        }

        let base = self.base();
        if append.term_at(base.index).is_some_and(|term| term != base.term) {
            return Some(base.index);
        }

        let first = self.find_conflict(append.previous.index, &append.runs);
        first.filter(|first| *first <= settled)
    }

    /// Returns whether another log that contains `entry` must differ from this log at or before
    /// `settled`. Terms never decrease along a log, so even an entry after `settled` proves a
    /// difference if its term is too low.
    pub(crate) fn is_contradicted_by(&self, entry: EntryId, settled: Index) -> bool {
        if settled < entry.index {
            entry.term < self.entry(settled).term
        } else {
            self.term_at(entry.index).is_some_and(|term| term != entry.term)
        }
    }

    /// Returns whether the invariants hold.
    pub(crate) fn is_valid(&self) -> bool {
        let starts_rise = self.starts.is_sorted_by(|a, b| a.index < b.index && a.term < b.term);
        let ends_match = match (self.starts.first(), self.starts.last()) {
            (Some(first), Some(last)) => {
                first.index == self.base.index.next()
                    && self.base.term <= first.term
                    && last.index <= self.last
            }
            _ => self.last == self.base.index,
        };

        starts_rise && ends_match
    }

    /// Returns the position in `starts` of the run that contains `index`, or `None` before the
    /// first entry.
    fn run_at(&self, index: Index) -> Option<usize> {
        assert!(index <= self.last, "the index is inside the log");

        // Most lookups are for the newest run.
        let newest = self.starts.len().checked_sub(1)?;
        if self.starts[newest].index <= index {
            return Some(newest);
        }

        self.starts.partition_point(|start| start.index <= index).checked_sub(1)
    }

    /// Returns the last index of a run.
    fn run_end(&self, run: usize) -> Index {
        self.starts.get(run + 1).map_or(self.last, |next| next.index.previous())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::rng::Rng;
    use alloc::vec;

    /// Returns a log with one entry for each of these terms.
    fn log_of(terms: &[u64]) -> LogTerms {
        let mut log_terms = LogTerms::default();
        for &term in terms {
            log_terms.append(Term::new(term), 1);
        }
        assert!(log_terms.is_valid());
        log_terms
    }

    fn runs_of(terms: &[u64]) -> Vec<Run> {
        let mut runs: Vec<Run> = Vec::new();
        for &term in terms {
            match runs.last_mut() {
                Some(run) if run.term == Term::new(term) => run.count += 1,
                _ => runs.push(Run { term: Term::new(term), count: 1 }),
            }
        }
        runs
    }

    fn at(index: u64) -> Index {
        Index::new(index)
    }

    #[test]
    fn an_empty_log_ends_before_the_first_entry() {
        let log_terms = LogTerms::default();

        assert_eq!(log_terms.last(), EntryId::ZERO);
        assert_eq!(log_terms.term_at(at(0)), Some(Term::ZERO));
        assert_eq!(log_terms.term_at(at(1)), None);
        assert_eq!(log_terms.last_at_or_below(at(9), Term::new(9)), Some(EntryId::ZERO));
        assert!(log_terms.is_valid());
    }

    fn id(index: u64, term: u64) -> EntryId {
        EntryId::new(Term::new(term), at(index))
    }

    #[test]
    fn the_hint_skips_higher_terms() {
        let log_terms = log_of(&[1, 1, 4, 4, 6]);
        let hint = |limit: EntryId| log_terms.last_at_or_below(limit.index, limit.term);

        // The hint is the last entry that exceeds neither the index nor the term of the limit.
        assert_eq!(hint(id(5, 6)), Some(id(5, 6)));
        assert_eq!(hint(id(5, 5)), Some(id(4, 4)));
        assert_eq!(hint(id(9, 3)), Some(id(2, 1)));
        assert_eq!(hint(id(1, 3)), Some(id(1, 1)));
        assert_eq!(hint(id(9, 0)), Some(EntryId::ZERO));
    }

    #[test]
    fn truncation_to_a_boundary_forgets_the_run() {
        let mut log_terms = log_of(&[1, 1, 4, 4, 6]);

        log_terms.truncate(at(4));
        assert_eq!(log_terms, log_of(&[1, 1, 4, 4]));

        log_terms.truncate(at(0));
        assert_eq!(log_terms, LogTerms::default());
    }

    /// Returns a log with the terms 1, 1, 4, 4, 6, which is compacted up to its third entry.
    fn compacted_log() -> LogTerms {
        let mut log_terms = log_of(&[1, 1, 4, 4, 6]);
        log_terms.compact(id(3, 4));
        log_terms
    }

    #[test]
    fn compaction_discards_the_terms_before_the_base() {
        let log_terms = compacted_log();

        assert!(log_terms.is_valid());
        assert_eq!(log_terms.base(), id(3, 4));
        assert_eq!(log_terms.term_at(at(2)), None);
        assert_eq!(log_terms.term_at(at(3)), Some(Term::new(4)));
    }

    #[test]
    fn a_compacted_log_has_no_hint_before_its_base() {
        let log_terms = compacted_log();

        assert_eq!(log_terms.last_at_or_below(at(5), Term::new(3)), None);
        assert_eq!(log_terms.last_at_or_below(at(5), Term::new(5)), Some(log_terms.entry(at(4))));
    }

    #[test]
    fn a_compacted_log_finds_conflicts_after_its_base() {
        let log_terms = compacted_log();

        assert_eq!(log_terms.find_conflict(at(0), &runs_of(&[1, 1, 4, 4, 6])), None);
        assert_eq!(log_terms.find_conflict(at(0), &runs_of(&[1, 1, 4, 5])), Some(at(4)));
    }

    #[test]
    fn a_fully_compacted_log_continues_in_the_term_of_its_base() {
        let mut log_terms = compacted_log();

        log_terms.compact(id(5, 6));
        assert_eq!(log_terms, LogTerms::after(id(5, 6)));

        log_terms.append(Term::new(6), 2);
        assert!(log_terms.is_valid());
        assert_eq!(log_terms.runs(at(6), at(7)), runs_of(&[6, 6]));
    }

    #[test]
    fn random_operations_equal_a_plain_list_of_terms() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let mut log_terms = LogTerms::default();
            let mut model: Vec<u64> = vec![];

            for _ in 0..40 {
                let base = log_terms.base().index.value();
                let end = log_terms.last_index().value();
                let between = |random: u64| base + random % (end - base + 1);

                // Truncate, compact or append at random. The model keeps its compacted entries.
                if rng.next().is_multiple_of(4) {
                    let last = between(rng.next());
                    log_terms.truncate(at(last));
                    model.truncate(usize::try_from(last).unwrap());
                } else if rng.next().is_multiple_of(8) {
                    log_terms.compact(log_terms.entry(at(between(rng.next()))));
                } else {
                    let term = model.last().copied().unwrap_or(1) + rng.next() % 2;
                    let count = 1 + rng.next() % 3;
                    log_terms.append(Term::new(term), count);
                    model.extend((0..count).map(|_| term));
                }

                compare(&log_terms, &model, &mut rng);
            }
        }
    }

    /// Compares every query of `log_terms` with a plain list of terms.
    fn compare(log_terms: &LogTerms, model: &[u64], rng: &mut Rng) {
        assert!(log_terms.is_valid());
        let last = u64::try_from(model.len()).unwrap();
        assert_eq!(log_terms.last().index, at(last));

        let base = log_terms.base().index.value();
        let term = |index: u64| match index {
            0 => Some(0),
            _ => model.get(usize::try_from(index - 1).unwrap()).copied(),
        };
        for index in 0..=last + 1 {
            let expected = term(index).filter(|_| base <= index);
            assert_eq!(log_terms.term_at(at(index)), expected.map(Term::new));
        }

        let first = base + 1 + rng.next() % last.max(1);
        if first <= last {
            let from = usize::try_from(first - 1).unwrap();
            assert_eq!(log_terms.runs(at(first), at(last)), runs_of(&model[from..]));
        }

        // Find the first conflict with a random log that shares a prefix with this one.
        let shared = rng.next() % (last + 1);
        let mut other = model[..usize::try_from(shared).unwrap()].to_vec();
        for _ in 0..rng.next() % 4 {
            other.push(other.last().copied().unwrap_or(1) + rng.next() % 3);
        }

        let missing =
            other.iter().zip(1..).find(|&(&t, index)| base < index && term(index) != Some(t));
        let missing = missing.map(|(_, index)| at(index));
        assert_eq!(log_terms.find_conflict(Index::ZERO, &runs_of(&other)), missing);

        // Find the hint for a random index and term.
        let index = rng.next() % (last + 2);
        let above = rng.next() % 12;
        let hint = (base..=index.min(last)).rev().find(|&i| term(i).unwrap() <= above);
        let hint = hint.map(|i| EntryId::new(Term::new(term(i).unwrap()), at(i)));
        assert_eq!(log_terms.last_at_or_below(at(index), Term::new(above)), hint);
    }

    #[test]
    fn each_broken_invariant_makes_the_log_invalid() {
        // Each log has the base 4@2. `starts` lists the first entry of each term.
        let is_valid = |starts: &[EntryId], last| {
            LogTerms { base: id(4, 2), starts: starts.to_vec(), last }.is_valid()
        };

        assert!(is_valid(&[id(5, 2), id(6, 3)], at(6)));
        assert!(!is_valid(&[id(5, 2), id(5, 3)], at(6)), "the indexes do not rise");
        assert!(!is_valid(&[id(5, 2), id(6, 2)], at(6)), "the terms do not rise");
        assert!(!is_valid(&[id(6, 2)], at(6)), "a gap follows the base");
        assert!(!is_valid(&[id(5, 1)], at(6)), "the term is below the base's");
        assert!(!is_valid(&[id(5, 2), id(7, 3)], at(6)), "a term starts after the last entry");
    }
}
