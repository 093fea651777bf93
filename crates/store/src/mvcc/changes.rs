//! The state of a search of the tree for the earliest changes to a range of keys.

use std::collections::BinaryHeap;

use crate::mvcc::history::Position;
use crate::mvcc::version::Version;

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
    /// Creates an empty collector for the changes in `from..end`.
    pub(crate) fn new(from: Position, end: Position, limit: usize) -> Self {
        Self { from, end, limit, found: BinaryHeap::new() }
    }

    /// Returns the positions of the collected changes, in ascending order.
    pub(crate) fn into_positions(self) -> Vec<Position> {
        self.found.into_sorted_vec()
    }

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
    pub(crate) fn covered(&self) -> Position {
        self.latest_if_full().map_or(self.end, Position::successor)
    }

    fn latest_if_full(&self) -> Option<Position> {
        self.found.peek().copied().filter(|_| self.found.len() == self.limit)
    }
}
