//! Watches: cursors over the revisions of the store (`docs/using/watches.md`).
//!
//! A watcher is a key range and its next revision. It has no queue, so a slow watcher uses no
//! extra memory and delays no other. A watcher is in one of three states:
//!
//! - A *synced* watcher has returned all its events. It waits in the [`index`] at no cost.
//! - A *ready* watcher waits for its turn to read the [`recent`] events, which all watchers share.
//!   If only a few of them match, it remembers their numbers and skips the others.
//! - A *replaying* watcher is behind the recent events, and needs a [`Search`] of the tree.
//!
//! The writer only appends to a journal. [`Reader::dispatch`](crate::Reader::dispatch) moves the
//! journal to the recent events, and wakes the streams of the affected watchers.
//!
//! # Invariants
//!
//! - A watcher returns each change to its keys exactly once and in order, from its start revision
//!   onward. One notification contains all changes of a revision.
//! - Progress at a revision follows all events up to that revision, and precedes all later events.
//!   Clients resume after it, so they would otherwise lose or repeat events.
//! - Watchers are not part of the replicated state. No reply, hash or snapshot depends on them.
//!
//! Lock order: the watches, then the versions.

mod event;
mod index;
mod recent;
mod search;
mod stream;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;

use quorate_proto::etcdserverpb::WatchCreateRequest;

pub use self::event::Event;
use self::index::Index;
pub(crate) use self::recent::Journal;
use self::recent::Recent;
pub(crate) use self::search::{EarliestChanges, Position, SearchCursor};
pub use self::search::{Search, SearchResult};
use self::stream::Stream;
use crate::mvcc::Shared;

/// The limits of a member's watches. They may differ between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchLimits {
    /// The size of the recent events, and also of the journal, in bytes.
    pub recent_bytes_max: usize,
    /// The size of a notification in bytes, unless it contains a single revision.
    pub batch_bytes_max: usize,
    /// The number of events that a search returns, unless they have a single revision.
    pub search_events_max: usize,
    /// The memory of all watchers and their keys, in bytes.
    pub watchers_bytes_max: usize,
}

impl WatchLimits {
    /// The limits of a server. They allow about half a million watchers.
    pub const STANDARD: Self = Self {
        recent_bytes_max: 16 << 20,
        batch_bytes_max: 256 << 10,
        search_events_max: 16_384,
        watchers_bytes_max: 256 << 20,
    };
}

impl Default for WatchLimits {
    fn default() -> Self {
        Self::STANDARD
    }
}

/// The reason for rejecting a watcher. All texts except the last are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// The range ends before its first key.
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    /// The stream already has a watcher with this id.
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
    /// The start revision is negative.
    #[error("{}", crate::Error::Compacted)]
    NegativeRevision,
    /// The watchers exceed [`WatchLimits::watchers_bytes_max`].
    #[error("quorate: this member has too many watchers; cancel some, or use another member")]
    TooManyWatchers,
}

/// A message for the client of a stream. The client must receive them in order.
#[derive(Clone, Debug)]
pub enum Notification {
    /// The next events of a watcher.
    Events {
        /// The watcher.
        id: i64,
        /// The revision through which the watcher has now returned all events.
        revision: i64,
        /// The events, oldest first. There is at least one.
        events: Vec<Event>,
        /// True if the watcher accepts fragments.
        allows_fragments: bool,
    },
    /// All events through a revision have been returned, and no later one.
    Progress {
        /// The watcher, or `None` for all watchers of the stream.
        id: Option<i64>,
        /// The revision.
        revision: i64,
    },
    /// The watcher has ended, because a compaction removed history that it needs.
    Compacted {
        /// The watcher.
        id: i64,
        /// The oldest revision at which a watcher can start.
        compacted: i64,
    },
}

/// The result of [`WatchStream::step`].
#[derive(Debug)]
#[must_use]
pub enum WatchStep {
    /// The caller must send this notification.
    Send(Notification),
    /// The caller must run this search, and pass its result to [`WatchStream::on_searched`]. The
    /// stream's other watchers continue in the meantime. A stream has at most one search.
    Search(Search),
    /// The step had no result, but more work remains.
    Again,
    /// The stream has no work. The next dispatch that affects it wakes the caller.
    Idle,
}

/// The load of a member's watches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchStatus {
    /// The number of streams.
    pub streams: u64,
    /// The number of watchers.
    pub watchers: u64,
    /// The number of watchers that are behind the recent events.
    pub slow_watchers: u64,
    /// The number of revisions that the slowest watcher has not read yet.
    pub revisions_behind: u64,
    /// The number of events returned since the start of the process.
    pub events_sent: u64,
}

/// The watchers of one client stream, created by [`Reader::watch`](crate::Reader::watch).
#[derive(Debug)]
pub struct WatchStream {
    shared: Arc<Shared>,
    number: u64,
}

impl WatchStream {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let mut watches = shared.watches();
        if watches.streams.is_empty() {
            let mut versions = shared.write();
            versions.journal = Journal::new(watches.hub.limits.recent_bytes_max);
            watches.hub.recent = Recent::new(versions.status.revision);
        }
        watches.streams_opened += 1;
        let number = watches.streams_opened;
        watches.streams.insert(number, Stream::new(number));
        drop(watches);
        Self { shared, number }
    }

    /// Adds a watcher. Returns its id and the current revision. If the request has no start
    /// revision, the watcher starts after the returned one.
    ///
    /// # Errors
    /// Fails if the request is invalid, or the member has too many watchers.
    pub fn create(&mut self, request: &WatchCreateRequest) -> Result<(i64, i64), WatchError> {
        // The compacted revision is read first, so it cannot exceed the dispatched revision.
        let compacted = self.shared.read().status.compacted;
        dispatch(&self.shared);
        self.with(|stream, hub| Ok((stream.create(hub, request, compacted)?, hub.recent.head())))
    }

    /// Removes a watcher. Returns whether it existed.
    pub fn cancel(&mut self, id: i64) -> bool {
        self.with(|stream, hub| stream.cancel(hub, id))
    }

    /// Passes the id, key and range end of each watcher to `select`, and collects the results.
    pub fn select<T>(&self, select: impl FnMut((i64, &[u8], &[u8])) -> Option<T>) -> Vec<T> {
        self.with(|stream, _| stream.ranges().filter_map(select).collect())
    }

    /// Requests the progress of the whole stream, at the current revision or later. As in etcd,
    /// there is no reply if the stream has no watcher, or one that starts in the future.
    pub fn request_progress(&mut self) {
        dispatch(&self.shared);
        self.with(|stream, _| stream.request_progress());
    }

    /// Returns the progress of each synced watcher with `progress_notify` that has had no event
    /// since the previous call.
    pub fn periodic_progress(&mut self) -> Vec<Notification> {
        dispatch(&self.shared);
        self.with(|stream, hub| stream.periodic_progress(hub))
    }

    /// Does a bounded amount of work for the next watcher in turn.
    pub fn step(&mut self, waker: &Waker) -> WatchStep {
        self.with(|stream, hub| stream.step(hub, &self.shared, waker))
    }

    /// Returns whether a watcher needs a search, or has not returned all events of its last one.
    pub fn is_replaying(&self) -> bool {
        self.with(|stream, _| stream.is_replaying())
    }

    /// Handles the result of this stream's search.
    pub fn on_searched(&mut self, result: SearchResult) {
        self.with(|stream, _| stream.on_searched(result));
    }

    fn with<T>(&self, change: impl FnOnce(&mut Stream, &mut Hub) -> T) -> T {
        let Watches { hub, streams, .. } = &mut *self.shared.watches();
        change(streams.get_mut(&self.number).expect("the stream is open"), hub)
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let Watches { hub, streams, .. } = &mut *self.shared.watches();
        streams.remove(&self.number).expect("the stream is open").close(hub);
        if streams.is_empty() {
            self.shared.write().journal = Journal::default();
            hub.recent = Recent::default();
        }
    }
}

/// All watch streams of a store.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    hub: Hub,
    streams: BTreeMap<u64, Stream>,
    streams_opened: u64,
}

/// The state that the streams share.
#[derive(Debug, Default)]
struct Hub {
    limits: WatchLimits,
    recent: Recent,
    index: Index,
    watchers_bytes: usize,
    events_sent: u64,
}

impl Watches {
    pub(crate) fn set_limits(&mut self, limits: WatchLimits) {
        assert!(limits.search_events_max > 0, "a search must make progress");
        self.hub.limits = limits;
    }

    pub(crate) fn status(&self) -> WatchStatus {
        let mut status = WatchStatus { events_sent: self.hub.events_sent, ..Default::default() };
        self.streams.values().for_each(|stream| stream.count(&self.hub, &mut status));
        status
    }
}

/// Passes the published changes to the watchers. Returns the number of streams that it woke.
pub(crate) fn dispatch(shared: &Shared) -> usize {
    let mut watches = shared.watches();
    let Watches { hub, streams, .. } = &mut *watches;
    if streams.is_empty() {
        return 0;
    }
    let mut versions = shared.write();
    let revision = versions.status.revision;
    let events = versions.journal.drain(revision);
    drop(versions);

    let mut wakers = Vec::new();
    let mut on_change = |(number, id), event: Option<(usize, &[u8])>, revisions| {
        let stream = streams.get_mut(&number).expect("an indexed watcher has a stream");
        stream.on_change(id, event, revisions, &mut wakers)
    };
    let first = events.first().map_or(revision + 1, Event::revision);
    let gap = hub.recent.head() + 1..first;
    if gap.start != gap.end {
        // The journal overflowed, or a snapshot replaced the store. Any key may have changed.
        hub.index.extract_all(|watcher| on_change(watcher, None, gap.clone()));
        hub.recent = Recent::new(first - 1);
    }
    for (offset, event) in events.iter().enumerate() {
        let (key, revision) = (event.key(), event.revision());
        let event = Some((hub.recent.number(offset), key));
        hub.index.extract(key, |watcher| on_change(watcher, event, revision..revision + 1));
    }
    hub.recent.extend(events, hub.limits.recent_bytes_max);
    drop(watches);
    let woken = wakers.len();
    wakers.into_iter().for_each(Waker::wake);
    woken
}
