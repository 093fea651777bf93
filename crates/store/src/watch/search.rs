//! Searches of the tree, which find the changes to a narrow range without reading all others.

use crate::mvcc::changes::{EarliestChanges, SearchCursor};
use crate::mvcc::history::Position;
use crate::mvcc::span::Span;
use crate::shared::Shared;

/// The size of the longest key at which a search pauses between turns.
const KEY_BYTES_MAX: usize = 16 << 10;

/// A search for the positions of a range's earliest changes. It skips the unchanged subtrees.
#[derive(Debug)]
pub(super) enum Search {
    Running(SearchCursor, EarliestChanges),
    /// The ordered positions of all changes to the range, and the position before which that list
    /// is complete.
    Finished(Vec<Position>, Position),
}

impl Search {
    pub(super) fn new(span: &Span<'_>, from: Position, end: Position, limit: usize) -> Self {
        let earliest = EarliestChanges::new(from, end, limit);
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

            // Take the lock for each step, so that the writer never waits long. Give up if a
            // compaction has passed the watcher in between, because the search would silently miss
            // the removed changes.
            let versions = shared.read();
            if revision < versions.status.compacted || versions.history.is_discarded() {
                return None;
            }

            let mut visited = 0;
            let next = versions.tree.changes(&cursor, span, &mut earliest, &mut visited);
            drop(versions);
            shared.activity.read_steps.add(visited as u64);

            // If the collector is full, it has dropped the later changes. The result is then
            // complete only up to an earlier position.
            let end = earliest.covered();
            self = match next {
                Some(next) => Self::Running(next, earliest),
                None => Self::Finished(earliest.into_positions(), end),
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::tree::Tree;
    use crate::mvcc::version::Version;

    /// The revision at which each key has changed.
    const CHANGED_AT: i64 = 2;

    /// The first key of each search.
    const FIRST_KEY: u8 = 10;

    /// The `range_end` of a range without an upper bound.
    const NO_END: &[u8] = &[0];

    /// The result of one step of a search.
    #[derive(Debug, PartialEq, Eq)]
    struct Outcome {
        /// The number of changes that the step has found.
        found: usize,
        /// The key at which the search resumes, unless it has ended.
        next_key: Option<u8>,
    }

    /// Runs the first step of a search for the changes from `revision` on, among 256 one-byte keys.
    fn first_step(revision: i64, range_end: &[u8]) -> Outcome {
        let mut tree = Tree::new();
        for number in 0..=u8::MAX {
            tree.push(&[number], |_| Version::tombstone(CHANGED_AT, number.into(), &[number]));
        }

        // Neither the end nor the limit of the collector is reached.
        let from = Position::start_of(revision);
        let mut earliest = EarliestChanges::new(from, Position::start_of(9), 999);
        let cursor = SearchCursor { key: [FIRST_KEY].into(), position: from };
        let next =
            tree.changes(&cursor, &Span::new(&[FIRST_KEY], range_end), &mut earliest, &mut 0);

        Outcome { found: earliest.into_positions().len(), next_key: next.map(|next| next.key[0]) }
    }

    #[test]
    fn a_search_pauses_after_a_bounded_number_of_keys_and_changes() {
        let outcome = first_step(CHANGED_AT, NO_END);

        // A step has a budget of 128. Each key costs one unit, and its change another.
        assert_eq!(outcome, Outcome { found: 64, next_key: Some(FIRST_KEY + 64) });
    }

    #[test]
    fn a_search_stops_at_the_end_of_its_range() {
        let outcome = first_step(CHANGED_AT, &[FIRST_KEY + 60]);

        assert_eq!(outcome, Outcome { found: 60, next_key: None });
    }

    #[test]
    fn a_search_skips_the_leaves_without_new_changes() {
        let outcome = first_step(CHANGED_AT + 1, NO_END);

        // Visiting each key would have used up the budget before the end.
        assert_eq!(outcome, Outcome { found: 0, next_key: None });
    }
}
