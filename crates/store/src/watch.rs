//! Watching a key range for changes.
//!
//! A [`Watcher`] is a cursor into the history that the store already keeps. It has no buffer, so a
//! slow watcher uses no extra memory. If a compaction overtakes a watcher, the watcher returns an
//! error.
//!
//! A watcher reads changes either from the journal or from the tree, with the same result. While
//! any watcher exists, the [`Journal`] holds the latest changes in order. Older changes are found
//! by searching the tree. The search skips leaves that have no version at or after the watcher's
//! revision.
//!
//! # Invariants
//!
//! - A watcher returns each change to its keys exactly once, from its start revision onward.
//!   Changes are ordered by revision, then by their order within the command.
//! - A watcher never sees the changes of a command that is still being applied.
//! - Watchers are not part of the replicated state. No reply, hash or snapshot depends on them.

use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::mvccpb::KeyValue;

use crate::Error;
use crate::mvcc::span::Span;
use crate::mvcc::version::Version;
use crate::mvcc::{ReadContext, Shared};
use crate::view::View;

/// A change to one key.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// The key was set. The pair contains its new state.
    Put(KeyValue),
    /// The key was deleted.
    Delete {
        /// The key.
        key: Bytes,
        /// The revision of the deletion.
        revision: i64,
    },
}

impl Event {
    fn new(version: &Version) -> Self {
        match version.is_tombstone() {
            true => Self::Delete { key: version.key(), revision: version.revision() },
            false => Self::Put(version.key_value(&version.metadata())),
        }
    }

    /// Returns the revision of the change.
    pub fn revision(&self) -> i64 {
        match self {
            Self::Put(pair) => pair.mod_revision,
            Self::Delete { revision, .. } => *revision,
        }
    }
}

/// A batch of events from a [`Watcher`].
#[derive(Clone, Debug, PartialEq)]
pub struct Changes {
    /// The events, oldest first.
    pub events: Vec<Event>,
    /// The revision up to which all changes have now been returned. It is `None` if more events may
    /// be available immediately.
    pub through: Option<i64>,
}

/// A cursor over the changes to a key range, created by [`Reader::watch`](crate::Reader::watch).
#[derive(Debug)]
pub struct Watcher {
    shared: Arc<Shared>,
    key: Bytes,
    range_end: Bytes,
    /// A lower bound on the position of the next change to return.
    next: Position,
}

impl Watcher {
    pub(crate) fn new(shared: Arc<Shared>, key: Bytes, range_end: Bytes, revision: i64) -> Self {
        let mut versions = shared.write();
        let revision_now = versions.status.revision;
        versions.journal.add_watcher(revision_now);
        drop(versions);
        Self { shared, key, range_end, next: Position::start_of(revision) }
    }

    /// Returns whether [`next`](Self::next) can use the journal. Otherwise it searches the tree,
    /// which may be slow.
    pub fn is_recent(&self) -> bool {
        let versions = self.shared.read();
        let end = Position::start_of(versions.status.revision + 1);
        end <= self.next || versions.journal.has_all_from(self.next.revision)
    }

    /// Returns up to `events_max` further changes. An `events_max` of 0 means 1.
    ///
    /// This method never waits: if there are no new changes, the batch is empty. Call it again
    /// after applying commands.
    ///
    /// # Errors
    /// Returns [`Error::Compacted`] if a compaction may have removed undelivered changes.
    pub fn next(&mut self, events_max: usize) -> Result<Changes, Error> {
        let events_max = events_max.max(1);
        let span = Span::new(&self.key, &self.range_end);
        let versions = self.shared.read();
        let mut status = versions.status;
        let mut found = None;
        if status.compacted <= self.next.revision {
            let end = Position::start_of(status.revision + 1);
            found = versions.journal.find(&span, self.next..end, events_max);
        }
        drop(versions);
        let found = match found {
            Some(found) => found,
            None => {
                let (view, _) = View::new(Arc::clone(&self.shared), usize::MAX);
                status = view.status();
                if self.next.revision < status.compacted {
                    return Err(Error::Compacted);
                }
                search(&view.context(), &span, self.next, events_max)
            }
        };
        let is_all = found.len() < events_max;
        self.next = match found.last() {
            Some(last) if !is_all => last.position().after(),
            Some(_) | None => self.next.max(Position::start_of(status.revision + 1)),
        };
        let events = found.iter().map(Event::new).collect();
        Ok(Changes { events, through: is_all.then_some(status.revision) })
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.shared.write().journal.remove_watcher();
    }
}

/// Searches the tree for the first `limit` changes at or after `from`.
fn search(
    context: &ReadContext<'_>,
    span: &Span<'_>,
    from: Position,
    limit: usize,
) -> Vec<Version> {
    let end = Position::start_of(context.status.revision + 1);
    let mut earliest = EarliestChanges { from, end, limit, found: BinaryHeap::new() };
    context.changes(span, &mut earliest);
    earliest.found.into_sorted_vec().into_iter().map(|ByPosition(version)| version).collect()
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

    fn after(self) -> Self {
        Self { sub: self.sub + 1, ..self }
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
            Some(ByPosition(latest)) if self.is_full() => latest.position(),
            Some(_) | None => self.end,
        }
    }

    /// Adds a change, which must be within the bounds.
    pub(crate) fn add(&mut self, version: &Version) {
        if self.is_full() {
            self.found.pop();
        }
        self.found.push(ByPosition(version.clone()));
    }

    fn is_full(&self) -> bool {
        self.found.len() == self.limit
    }
}

/// A version, ordered by its position.
#[derive(Debug)]
struct ByPosition(Version);

impl Ord for ByPosition {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.0.position().cmp(&other.0.position())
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

/// The latest changes in order. The journal is maintained only while a watcher exists.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    watchers: usize,
    /// The journal contains all changes after this revision. Earlier changes may be missing.
    after: i64,
    versions: VecDeque<Version>,
    bytes: i64,
}

impl Journal {
    /// Registers a watcher at the current revision.
    fn add_watcher(&mut self, revision: i64) {
        if self.watchers == 0 {
            // A running command may already have written part of the next revision, so the journal
            // may be incomplete for that revision.
            self.after = revision + 1;
        }
        self.watchers += 1;
    }

    fn remove_watcher(&mut self) {
        self.watchers -= 1;
        if self.watchers == 0 {
            *self = Self::default();
        }
    }

    /// Records a new version if any watcher exists.
    pub(crate) fn record(&mut self, version: &Version) {
        if self.watchers == 0 {
            return;
        }
        self.bytes += version.bytes();
        self.versions.push_back(version.clone());
        while JOURNAL_LENGTH_MAX < self.versions.len() || JOURNAL_BYTES_MAX < self.bytes {
            let Some(oldest) = self.versions.pop_front() else { break };
            self.bytes -= oldest.bytes();
            self.after = self.after.max(oldest.revision());
        }
    }

    /// Removes the changes after `revision`, for a command that is rolled back.
    pub(crate) fn rollback(&mut self, revision: i64) {
        while let Some(last) = self.versions.pop_back_if(|last| revision < last.revision()) {
            self.bytes -= last.bytes();
        }
    }

    /// Clears the journal after a restore. Changes up to `revision` are then only in the tree.
    pub(crate) fn restart(&mut self, revision: i64) {
        *self = Self { watchers: self.watchers, after: revision, ..Self::default() };
    }

    /// Returns whether the journal contains all changes at and after `revision`.
    fn has_all_from(&self, revision: i64) -> bool {
        self.watchers > 0 && self.after < revision
    }

    /// Returns the first `limit` changes to `span` within `positions`. Returns `None` if the
    /// journal may lack some of them.
    fn find(
        &self,
        span: &Span<'_>,
        positions: std::ops::Range<Position>,
        limit: usize,
    ) -> Option<Vec<Version>> {
        // The start position is in the future, so no change can be missing.
        if positions.end <= positions.start {
            return Some(Vec::new());
        }
        if !self.has_all_from(positions.start.revision) {
            return None;
        }
        let first = self.versions.partition_point(|version| version.position() < positions.start);
        let versions = self.versions.range(first..);
        let within = versions.take_while(|version| version.position() < positions.end);
        let wanted = within.filter(|version| span.has(version.key_bytes()));
        Some(wanted.take(limit).cloned().collect())
    }
}

/// The maximum number of changes in the journal. A watcher that is further behind searches the
/// tree.
const JOURNAL_LENGTH_MAX: usize = 4096;

/// The maximum size of the versions in the journal. This includes versions that compaction has
/// already removed from the tree.
const JOURNAL_BYTES_MAX: i64 = 8 << 20;

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::PutRequest;

    use super::*;
    use crate::{Command, ReplyMode, Store};

    fn put(store: &mut Store, key: &str) {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let put = PutRequest { key, value: "v".into(), ..PutRequest::default() };
        store.apply(&Command::Put(put).encode(), ReplyMode::NoReply);
    }

    fn watch_all(store: &Store, revision: i64) -> Watcher {
        let all = Bytes::from_static(b"\0");
        store.reader().watch(all.clone(), all, revision)
    }

    /// Returns whether the journal contains all changes at and after `revision`.
    fn reaches(watcher: &Watcher, revision: i64) -> bool {
        let versions = watcher.shared.read();
        let end = Position::start_of(versions.status.revision + 1);
        let all = Span::new(b"\0", b"\0");
        versions.journal.find(&all, Position::start_of(revision)..end, 1).is_some()
    }

    fn length(watcher: &Watcher) -> usize {
        watcher.shared.read().journal.versions.len()
    }

    #[test]
    fn the_journal_is_empty_without_watchers() {
        let mut store = Store::new();
        put(&mut store, "a");
        let one = watch_all(&store, 1);
        let other = watch_all(&store, 1);
        assert_eq!(length(&one), 0);
        put(&mut store, "b");
        put(&mut store, "c");
        drop(other);
        assert_eq!(length(&one), 2);
        drop(one);
        put(&mut store, "d");
        let late = watch_all(&store, 1);
        assert_eq!(length(&late), 0, "dropping the last watcher clears the journal");
    }

    /// A new journal does not cover the next revision, because a running command may already have
    /// written part of that revision.
    #[test]
    fn the_journal_reaches_back_to_the_revision_after_the_next() {
        let mut store = Store::new();
        put(&mut store, "a");
        let watcher = watch_all(&store, 1);
        put(&mut store, "b");
        put(&mut store, "c");
        let current = store.status().revision;
        assert!(!reaches(&watcher, current - 1));
        assert!(reaches(&watcher, current));
        assert!(reaches(&watcher, current + 5), "no future change can be missing");
    }

    #[test]
    fn a_watcher_behind_the_bounded_journal_searches_the_tree() {
        let mut store = Store::new();
        let mut watcher = watch_all(&store, 1);
        let count = JOURNAL_LENGTH_MAX + 100;
        for number in 0..count {
            put(&mut store, &format!("{number:05}"));
        }
        assert_eq!(length(&watcher), JOURNAL_LENGTH_MAX);
        assert!(!reaches(&watcher, 50));
        let changes = watcher.next(usize::MAX).unwrap();
        let revisions: Vec<_> = changes.events.iter().map(Event::revision).collect();
        let last = 1 + i64::try_from(count).unwrap();
        assert_eq!(revisions, (2..=last).collect::<Vec<_>>());
        assert_eq!(changes.through, Some(last));
    }

    #[test]
    fn the_bytes_of_the_journal_are_bounded() {
        let mut store = Store::new();
        let watcher = watch_all(&store, 1);
        let value = Bytes::from(vec![7; 1 << 20]);
        for number in 0..20_u8 {
            let key = Bytes::copy_from_slice(&[number]);
            let put = PutRequest { key, value: value.clone(), ..PutRequest::default() };
            store.apply(&Command::Put(put).encode(), ReplyMode::NoReply);
        }
        assert_eq!(length(&watcher), 7, "eight versions exceed the limit");
        assert!(watcher.shared.read().journal.bytes <= JOURNAL_BYTES_MAX);
    }

    #[test]
    fn a_restore_begins_a_new_journal() {
        let mut other = Store::new();
        for key in ["a", "b", "c"] {
            put(&mut other, key);
        }
        let mut bytes = Vec::new();
        other.snapshot().write_to(&mut bytes).unwrap();
        let mut store = Store::new();
        let mut watcher = watch_all(&store, 1);
        put(&mut store, "x");
        store.restore(&mut &bytes[..]).unwrap();
        assert_eq!(length(&watcher), 0);
        let events = watcher.next(10).unwrap().events;
        let Some(Event::Put(first)) = events.first() else { panic!("there are changes") };
        assert_eq!((first.key.as_ref(), events.len()), (&b"a"[..], 3), "the restored history");
    }
}
