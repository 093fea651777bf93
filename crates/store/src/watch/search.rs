//! Searches of the tree, which find the changes to a narrow range without reading all others.

use std::collections::BinaryHeap;

use crate::mvcc::Shared;
use crate::mvcc::history::Position;
use crate::mvcc::span::Span;
use crate::mvcc::version::Version;

/// The size of the longest key at which a search pauses between turns.
const KEY_BYTES_MAX: usize = 16 << 10;

/// A search for the positions of a range's earliest changes. It skips the unchanged subtrees.
#[derive(Debug)]
pub(super) enum Search {
    Running(SearchCursor, EarliestChanges),
    /// The positions of all changes before an end, in order.
    Finished(Vec<Position>, Position),
}

impl Search {
    pub(super) fn new(span: &Span<'_>, from: Position, end: Position, limit: usize) -> Self {
        let earliest = EarliestChanges { from, end, limit, found: BinaryHeap::new() };
        Self::Running(SearchCursor { key: span.start.into(), position: from }, earliest)
    }

    /// Runs a few steps for a watcher at `revision`. Returns `None` if the tree lacks its changes.
    pub(super) fn run(
        mut self,
        shared: &Shared,
        span: &Span<'_>,
        revision: i64,
        steps: usize,
    ) -> Option<Self> {
        for _ in 0..steps {
            let Self::Running(cursor, mut earliest) = self else { break };

            // Each step takes the lock again, so that the writer never waits long. A compaction may
            // remove versions in between, and the search would silently miss their changes.
            let versions = shared.read();
            if revision < versions.status.compacted || versions.history.is_discarded() {
                return None;
            }

            let mut visited = 0;
            let next = versions.tree.changes(&cursor, span, &mut earliest, &mut visited);
            drop(versions);
            shared.activity.read_steps.add(visited as u64);

            // A full collector has dropped the later changes, so its result ends early.
            let end = earliest.covered();
            self = match next {
                Some(next) => Self::Running(next, earliest),
                None => Self::Finished(earliest.found.into_sorted_vec(), end),
            };
        }

        Some(self)
    }

    /// Returns whether the search should be kept for a watcher that has reached `position`.
    pub(super) fn is_useful(&self, position: Position) -> bool {
        match self {
            Self::Running(cursor, earliest) => {
                position < earliest.covered() && cursor.key.len() <= KEY_BYTES_MAX
            }
            Self::Finished(_, end) => position < *end,
        }
    }
}

/// The point at which a search for changes resumes.
#[derive(Clone, Debug)]
pub(crate) struct SearchCursor {
    /// The key to resume at. If it no longer exists, the search resumes at the next key.
    pub(crate) key: Box<[u8]>,
    /// The position in that key's history at which the search resumes.
    pub(crate) position: Position,
}

/// A collector that receives changes in key order and keeps the earliest `limit` of them.
#[derive(Debug)]
pub(crate) struct EarliestChanges {
    from: Position,
    /// The exclusive upper bound of the search.
    end: Position,
    limit: usize,
    /// The collected changes, with the latest on top.
    found: BinaryHeap<Position>,
}

impl EarliestChanges {
    /// Returns the inclusive lower bound of the search.
    pub(crate) fn from(&self) -> Position {
        self.from
    }

    /// Returns the exclusive upper bound of the search. Once the collector is full, the bound is
    /// the position of its latest change.
    pub(crate) fn end(&self) -> Position {
        self.latest_if_full().unwrap_or(self.end)
    }

    /// Adds a change, which must be within the bounds.
    pub(crate) fn add(&mut self, version: &Version) {
        if self.latest_if_full().is_some() {
            self.found.pop();
        }
        self.found.push(version.position());
    }

    /// Returns the position before which the collector has omitted no change.
    fn covered(&self) -> Position {
        self.latest_if_full().map_or(self.end, Position::successor)
    }

    fn latest_if_full(&self) -> Option<Position> {
        self.found.peek().copied().filter(|_| self.found.len() == self.limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::tree::Tree;

    #[test]
    fn a_search_releases_the_lock_after_a_bounded_number_of_keys_and_changes() {
        let mut tree = Tree::new();
        for number in 0..=255 {
            tree.push(&[number], |_| Version::tombstone(2, number.into(), &[number]));
        }

        let step = |revision, end: &[u8]| {
            let from = Position::start_of(revision);
            let found = BinaryHeap::new();
            let mut earliest =
                EarliestChanges { from, end: Position::start_of(9), limit: 999, found };
            let cursor = SearchCursor { key: [10].into(), position: from };
            let next = tree.changes(&cursor, &Span::new(&[10], end), &mut earliest, &mut 0);
            (next.map(|next| next.key[0]), earliest.found.len())
        };

        assert_eq!(step(2, &[0]), (Some(74), 64));
        assert_eq!(step(2, &[70]), (None, 60));
        assert_eq!(step(3, &[0]), (None, 0), "the leaves without new changes are skipped");
    }
}
