//! Searches of the tree for older events. They skip the leaves without a new enough version.

use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;

use super::Event;
use super::stream::Filter;
use crate::View;
use crate::mvcc::Shared;
use crate::mvcc::version::Version;

/// A search for a watcher's next events. It may visit the whole key range, so it can be slow.
#[derive(Debug)]
pub struct Search {
    pub(super) shared: Arc<Shared>,
    pub(super) filter: Arc<Filter>,
    pub(super) from: i64,
    pub(super) through: i64,
    pub(super) events_max: usize,
}

/// The result of a [`Search`].
#[derive(Debug)]
pub struct SearchResult {
    /// The filter, which identifies the watcher even if the client has reused its id.
    pub(super) filter: Arc<Filter>,
    pub(super) found: Found,
}

impl SearchResult {
    /// Returns the memory of the result, without the keys and values that it shares with the store.
    pub fn bytes(&self) -> usize {
        match &self.found {
            Found::Events { events, .. } => events.capacity() * size_of::<Event>(),
            Found::Compacted(_) => 0,
        }
    }
}

#[derive(Debug)]
pub(super) enum Found {
    /// All changes to the range through a revision.
    Events { events: VecDeque<Event>, through: i64 },
    /// The history was compacted at this revision.
    Compacted(i64),
}

impl Search {
    /// Runs the search, on any thread.
    pub fn run(&self) -> SearchResult {
        SearchResult { found: self.find(), filter: Arc::clone(&self.filter) }
    }

    fn find(&self) -> Found {
        let view = crate::Reader::new(Arc::clone(&self.shared)).view();
        if view.status().is_discarded {
            // The watcher keeps its position, and searches again.
            return Found::Events { events: VecDeque::new(), through: self.from - 1 };
        }
        let compacted = view.status().compacted;
        if self.from < compacted {
            return Found::Compacted(compacted);
        }
        let mut through = self.through;
        let mut events = self.collect(&view, through, self.events_max);
        if events.len() == self.events_max {
            // The limit may have cut the last revision.
            let last = events[events.len() - 1].revision();
            if events[0].revision() == last {
                (events, through) = (self.collect(&view, last, usize::MAX), last);
            } else {
                events.retain(|event| event.revision() < last);
                through = last - 1;
            }
        }
        // A compaction keeps the changes at its revision, but not their previous pairs.
        let mut oldest = events.iter().take_while(|event| event.revision() == compacted);
        if self.filter.wants_previous(compacted) && oldest.any(Event::replaces_pair) {
            return Found::Compacted(compacted);
        }
        Found::Events { events, through }
    }

    fn collect(&self, view: &View, through: i64, limit: usize) -> VecDeque<Event> {
        let (from, end) = (Position::start_of(self.from), Position::start_of(through + 1));
        let mut earliest = EarliestChanges { from, end, limit, found: BinaryHeap::new() };
        view.context().changes(&self.filter.span(), &mut earliest);
        earliest.found.into_sorted_vec().into_iter().map(|ByPosition(event)| event).collect()
    }
}

/// The position of a change in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) revision: i64,
    /// The sub-revision, which orders the changes within a revision.
    pub(crate) sub: i64,
}

impl Position {
    fn start_of(revision: i64) -> Self {
        Self { revision, sub: 0 }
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
    found: BinaryHeap<ByPosition>,
}

impl EarliestChanges {
    /// Returns the inclusive lower bound of the search.
    pub(crate) fn from(&self) -> Position {
        self.from
    }

    /// Returns the exclusive upper bound of the search. Once the collector is full, the bound is
    /// the position of its latest change.
    pub(crate) fn end(&self) -> Position {
        match self.found.peek() {
            Some(ByPosition(latest)) if self.is_full() => latest.version.position(),
            Some(_) | None => self.end,
        }
    }

    /// Adds a change, which must be within the bounds.
    pub(crate) fn add(&mut self, version: &Version, previous: Option<&Version>) {
        if self.is_full() {
            self.found.pop();
        }
        self.found.push(ByPosition(Event::new(version, previous)));
    }

    fn is_full(&self) -> bool {
        self.found.len() == self.limit
    }
}

/// An event, ordered by its position.
#[derive(Debug)]
struct ByPosition(Event);

impl Ord for ByPosition {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        let (one, other) = (&self.0.version, &other.0.version);
        // The revision usually decides, and is known without decoding the version.
        one.revision().cmp(&other.revision()).then_with(|| one.position().cmp(&other.position()))
    }
}

impl PartialOrd for ByPosition {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByPosition {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for ByPosition {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::span::Span;
    use crate::mvcc::tree::Tree;

    #[test]
    fn events_compare_by_revision_and_then_by_sub_revision() {
        let at =
            |revision, sub| ByPosition(Event::new(&Version::tombstone(revision, sub, b"k"), None));
        assert!(at(2, 0) < at(2, 1) && at(2, 1) < at(3, 0));
        assert!(at(2, 1) == at(2, 1) && at(2, 1) != at(2, 0));
    }

    #[test]
    fn a_search_releases_the_lock_after_a_bounded_number_of_keys_and_changes() {
        let mut tree = Tree::new();
        for number in 0..=255 {
            tree.push(&[number], |_| Version::tombstone(2, number.into(), &[number]));
        }
        let step = |revision, end: &[u8]| {
            let (from, found) = (Position::start_of(revision), BinaryHeap::new());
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
