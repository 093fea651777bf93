//! The latest events in order, which spare watchers a search of the tree.

use std::collections::VecDeque;
use std::collections::vec_deque::Iter;

use super::Event;
use crate::mvcc::version::Version;

/// The changes that were not dispatched yet. Without streams, the journal records nothing.
///
/// **Invariant.** The events are consecutive and end at the latest change. The oldest revision may
/// be incomplete.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    bytes_max: usize,
    events: Vec<Event>,
    bytes: usize,
}

impl Journal {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub(crate) fn is_recording(&self) -> bool {
        self.bytes_max > 0
    }

    pub(crate) fn record(&mut self, version: &Version, previous: Option<&Version>) {
        if !self.is_recording() {
            return;
        }
        if self.bytes_max < self.bytes {
            self.clear();
        }
        let event = Event::new(version, previous);
        self.bytes += event.bytes();
        self.events.push(event);
    }

    /// Discards all changes. The watchers then find them in the tree.
    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.bytes_max);
    }

    /// Removes the changes through the published `revision`, and returns the complete revisions.
    pub(super) fn drain(&mut self, revision: i64) -> Vec<Event> {
        let published = self.events.partition_point(|event| event.revision() <= revision);
        if published == 0 {
            return Vec::new();
        }
        let unpublished = self.events.split_off(published);
        self.bytes = unpublished.iter().map(Event::bytes).sum();
        let mut events = std::mem::replace(&mut self.events, unpublished);
        let first = events[0].version.position();
        if first.sub != 0 {
            events.retain(|event| first.revision < event.revision());
        }
        events
    }
}

/// The dispatched events. They outlive a compaction, so it does not end a watcher that keeps up.
#[derive(Debug, Default)]
pub(super) struct Recent {
    /// The revision after which all events are present.
    after: i64,
    /// The number of the oldest event. Events have consecutive numbers.
    first: usize,
    events: VecDeque<Event>,
    bytes: usize,
}

impl Recent {
    pub(super) fn new(after: i64) -> Self {
        Self { after, ..Self::default() }
    }

    /// Returns the last dispatched revision.
    pub(super) fn head(&self) -> i64 {
        self.events.back().map_or(self.after, Event::revision)
    }

    /// Returns the number that the event at `offset` in the next batch will have.
    pub(super) fn number(&self, offset: usize) -> usize {
        self.first.wrapping_add(self.events.len() + offset)
    }

    /// Returns the event with this number, which must not have been evicted.
    pub(super) fn get(&self, number: usize) -> &Event {
        &self.events[number.wrapping_sub(self.first)]
    }

    /// Returns the events from `revision` onward, or `None` if some are missing.
    pub(super) fn since(&self, revision: i64) -> Option<Iter<'_, Event>> {
        // Each revision has an event, so the first one is at least this far from the end. Unless a
        // command changed several keys, it is exactly there.
        let revisions = usize::try_from(self.head() + 1 - revision).unwrap_or(0);
        let mut first = self.events.len().saturating_sub(revisions);
        if first > 0 && revision <= self.events[first - 1].revision() {
            first = self.events.partition_point(|event| event.revision() < revision);
        }
        (self.after < revision).then(|| self.events.range(first..))
    }

    /// Appends the next revisions. Evicts only older events, so watchers can read the new ones.
    pub(super) fn extend(&mut self, events: Vec<Event>, bytes_max: usize) {
        if events.is_empty() {
            return;
        }
        self.bytes += events.iter().map(Event::bytes).sum::<usize>();
        while let Some(oldest) = self.events.pop_front_if(|_| bytes_max < self.bytes) {
            self.bytes -= oldest.bytes();
            self.after = oldest.revision();
            self.first = self.first.wrapping_add(1);
        }
        self.events.extend(events.into_iter().map(Event::with_cache));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size of each event in these tests.
    fn size() -> usize {
        event(2, 0).bytes()
    }

    fn event(revision: i64, sub: i64) -> Event {
        Event::new(&Version::tombstone(revision, sub, b"k"), None)
    }

    fn record(journal: &mut Journal, positions: &[(i64, i64)]) {
        for &(revision, sub) in positions {
            journal.record(&event(revision, sub).version, None);
        }
    }

    fn drain(journal: &mut Journal, revision: i64) -> Vec<i64> {
        journal.drain(revision).iter().map(Event::revision).collect()
    }

    fn since(recent: &Recent, revision: i64) -> Option<Vec<i64>> {
        Some(recent.since(revision)?.map(Event::revision).collect())
    }

    #[test]
    fn the_journal_returns_only_published_changes() {
        let mut journal = Journal::new(100 * size());
        record(&mut journal, &[(2, 0), (3, 0), (3, 1), (4, 0), (4, 1)]);
        assert_eq!(journal.bytes, 5 * size());
        assert!(drain(&mut journal, 1).is_empty());
        assert_eq!((drain(&mut journal, 2), journal.bytes), (vec![2], 4 * size()));
        assert_eq!((drain(&mut journal, 9), journal.bytes), (vec![3, 3, 4, 4], 0));
    }

    #[test]
    fn a_full_journal_restarts_and_omits_the_incomplete_revision() {
        let changes = [(2, 0), (3, 0), (3, 1), (4, 0)];
        for (bytes_max, expected) in [(3 * size(), &[2, 3, 3, 4][..]), (size(), &[4]), (0, &[])] {
            let mut journal = Journal::new(bytes_max);
            record(&mut journal, &changes);
            assert_eq!(drain(&mut journal, 4), expected);
        }
    }

    #[test]
    fn the_oldest_events_are_evicted_and_the_others_keep_their_numbers() {
        let mut recent = Recent::new(1);
        recent.extend(vec![event(2, 0), event(3, 0), event(3, 1), event(4, 0)], size());
        recent.extend(Vec::new(), size());
        assert_eq!(since(&recent, 2), Some(vec![2, 3, 3, 4]), "the last batch is never evicted");
        assert_eq!(since(&recent, 3), Some(vec![3, 3, 4]));
        assert_eq!((since(&recent, 1), since(&recent, 5)), (None, Some(vec![])));
        assert_eq!(recent.number(1), 5);
        recent.extend(vec![event(5, 0), event(6, 0)], 4 * size());
        assert_eq!((since(&recent, 3), since(&recent, 4)), (None, Some(vec![4, 5, 6])));
        assert_eq!((recent.get(5).revision(), recent.head(), recent.bytes), (6, 6, 4 * size()));
    }
}
