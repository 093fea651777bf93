//! The in-memory index, which maps log indexes to records and terms.
//!
//! **Invariants.** The *base* is the entry just before the log's first entry. The records cover
//! every entry after the base, without gaps or overlaps. Terms never decrease. A record on disk may
//! end with entries that a later record has replaced. The first record may also contain the base
//! entry.

use quorate_raft::{EntryId, Index, Run, Term};

use crate::format::{Position, RecordHeader};
use crate::segments::Segments;

/// A record of entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record {
    pub(crate) first: Index,
    pub(crate) term: Term,
    /// The number of entries that have not been replaced.
    pub(crate) count: u32,
    /// The number of entries on disk.
    pub(crate) count_stored: u32,
    /// The size of the encoded entries on disk.
    pub(crate) body_bytes: u32,
    pub(crate) position: Position,
}

impl Record {
    /// Returns the record of a block with all its entries.
    pub(crate) fn of(header: &RecordHeader) -> Self {
        Self {
            first: Index::new(header.first),
            term: Term::new(header.term),
            count: header.count,
            count_stored: header.count,
            body_bytes: header.body_bytes,
            position: header.position,
        }
    }

    /// Returns the index after the last entry that has not been replaced.
    pub(crate) fn next(&self) -> Index {
        self.first.plus(u64::from(self.count))
    }
}

/// The records of a log, by index.
#[derive(Debug)]
pub(crate) struct Records {
    /// The entry before the first one.
    base: EntryId,
    /// The position of the reset record that set the base. It is zero if the base comes from a
    /// segment header instead.
    base_position: Position,
    records: Vec<Record>,
    /// The first index of each term, ascending.
    terms: Vec<(Index, Term)>,
    segments: Segments,
}

impl Records {
    /// Creates an empty index for a log that starts in `segment`, after the entry `base`.
    pub(crate) const fn new(segment: u32, base: EntryId) -> Self {
        Self {
            base,
            base_position: Position::ZERO,
            records: Vec::new(),
            terms: Vec::new(),
            segments: Segments::new(segment),
        }
    }

    pub(crate) const fn base(&self) -> EntryId {
        self.base
    }

    /// Returns the first segment that is still needed.
    pub(crate) const fn first_segment(&self) -> u32 {
        self.segments.first()
    }

    /// Returns the last entry, or the base if the log is empty.
    pub(crate) fn last(&self) -> EntryId {
        self.records
            .last()
            .map_or(self.base, |record| EntryId::new(record.term, record.next().previous()))
    }

    /// Returns the term of an entry or of the base, or `None` for any other index.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index < self.base.index || index > self.last().index {
            return None;
        }
        if index == self.base.index {
            return Some(self.base.term);
        }

        let after = self.terms.partition_point(|&(first, _)| first <= index);
        after.checked_sub(1).map(|at| self.terms[at].1)
    }

    /// Returns true if entries of `term` may be appended at index `first`.
    pub(crate) fn accepts(&self, first: Index, term: Term) -> bool {
        first > Index::ZERO
            && self.term_at(first.previous()).is_some_and(|previous| previous <= term)
    }

    /// Adds a record, replacing all entries at or after its first index.
    pub(crate) fn push(&mut self, record: Record) {
        assert!(self.accepts(record.first, record.term), "a record does not continue the log");
        self.add(record);
    }

    /// Returns true if a record that starts at `first` may replace the base entry. This happens
    /// only in recovery, which reads the base from the first segment's header. A conflicting append
    /// may have replaced that entry after the header was written.
    pub(crate) fn may_replace_base(&self, first: Index) -> bool {
        let is_header = self.base_position == Position::ZERO;
        is_header && first > Index::ZERO && first <= self.base.index
    }

    /// Adds a record that replaces the base entry. The term of the entry before the record is
    /// unknown, so the record's first entry becomes the new base.
    pub(crate) fn push_over_base(&mut self, record: Record) {
        assert!(self.may_replace_base(record.first), "a record does not replace the base");
        self.clear(EntryId::new(record.term, record.first));
        self.add(record);
    }

    /// Records the start of a new segment.
    pub(crate) fn begin_segment(&mut self, number: u32) {
        self.segments.begin(number, self.last());
    }

    /// Applies the reset record at `position`: the log continues after `base`.
    pub(crate) fn reset(&mut self, base: EntryId, position: Position) {
        self.clear(base);
        self.base_position = position;
        self.segments.on_reset(base);
    }

    /// Drops the leading segments that the entries after `through` do not need. Always keeps
    /// segment number `written`, in which the durable log ends.
    pub(crate) fn compact(&mut self, through: Index, written: u32) {
        let Some(base) = self.segments.compact(through, written) else { return };
        if base != self.base {
            self.base = base;
            self.base_position = Position::ZERO;
        }

        let first = base.index.next();
        let gone = self.records.partition_point(|record| record.next() <= first);
        self.records.drain(..gone);

        // Keep the term of the new first entry: the last term that starts at or before it.
        let begun = self.terms.partition_point(|&(begin, _)| begin <= first);
        self.terms.drain(..begun.saturating_sub(1));
    }

    /// Returns the position of the record that holds `index`. For the base, returns the position of
    /// the reset record that set it, or zero if no reset did.
    pub(crate) fn position_of(&self, index: Index) -> Option<Position> {
        if index == self.base.index {
            return Some(self.base_position);
        }
        self.from(index).first().map(|record| record.position)
    }

    fn clear(&mut self, base: EntryId) {
        self.base = base;
        self.records.clear();
        self.terms.clear();
    }

    fn add(&mut self, record: Record) {
        assert!(record.count > 0, "a record holds at least one entry");

        self.segments.on_block(record.first, record.term);
        self.truncate(record.first);
        if self.terms.last().is_none_or(|&(_, term)| term < record.term) {
            self.terms.push((record.first, record.term));
        }
        self.records.push(record);
    }

    /// Returns the record that holds `index` and all later records.
    pub(crate) fn from(&self, index: Index) -> &[Record] {
        let at = self.records.partition_point(|record| record.next() <= index);
        &self.records[at..]
    }

    /// Returns the terms of all entries after the base.
    pub(crate) fn runs(&self) -> Vec<Run> {
        let end = self.last().index.next();
        let nexts = self.terms.iter().skip(1).map(|&(first, _)| first).chain([end]);
        let start = self.base.index.next();

        // The first term may have started at or before the base.
        let runs = self.terms.iter().zip(nexts).map(|(&(first, term), next)| {
            let first = first.max(start);
            Run { term, count: next.max(start).since(first) }
        });
        runs.filter(|run| run.count > 0).collect()
    }

    fn truncate(&mut self, from: Index) {
        truncate(&mut self.records, from);
        while self.terms.last().is_some_and(|&(first, _)| first >= from) {
            self.terms.pop();
        }
    }
}

/// Drops the entries at or after `from`.
pub(crate) fn truncate(records: &mut Vec<Record>, from: Index) {
    while records.last().is_some_and(|record| record.first >= from) {
        records.pop();
    }

    if let Some(record) = records.last_mut()
        && record.next() > from
    {
        let left = from.since(record.first);
        record.count = u32::try_from(left).expect("a subrange of a block fits in u32");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_frees_the_records_before_the_base() {
        let mut records = Records::new(1, EntryId::ZERO);
        let term = Term::new(1);
        for segment in 1..=3 {
            records.begin_segment(segment);
            let first = Index::new(segment.into());
            let position = Position::new(segment, 128);
            records.push(Record {
                first,
                term,
                count: 1,
                count_stored: 1,
                body_bytes: 21,
                position,
            });
        }

        // Each segment holds one entry, and the durable log ends in segment 3.
        records.compact(Index::new(2), 3);

        assert_eq!(records.base().index, Index::new(2));
        assert_eq!(records.records.len(), 1);
    }
}
