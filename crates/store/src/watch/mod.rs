//! Watches: cursors over the revisions of the store (`docs/using/keys.md#watches`).
//!
//! A watcher is a key range and its next revision. It has no queue, so a slow watcher uses no
//! extra memory and delays no other. A watcher is in one of three states:
//!
//! - A *synced* watcher has returned all its events. It waits in the [`index`] at no cost.
//! - A *ready* watcher waits for its turn to [`read`] the history, which all watchers share. If
//!   only a few changes match, it remembers their positions and skips the others.
//! - A *replaying* watcher is a ready one that is behind the recent changes.
//!
//! The writer only appends to the history. The dispatch then wakes the streams of the affected
//! watchers.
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

mod dispatch;
mod event;
mod index;
mod read;
mod search;
mod stream;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;

use quorate_proto::ErrorKind;
use quorate_proto::etcdserverpb::WatchCreateRequest;

use self::dispatch::{Round, Step};
use self::event::Cache;
pub use self::event::{Event, Events};
use self::index::{Index, WatcherId};
use self::search::Search;
use self::stream::Stream;
use crate::shared::{NO_PANIC, Shared};

/// The number of watchers that a closing stream removes before it releases the lock.
const CLOSE_STEP: usize = 256;

/// The limits of a member's watches. They may differ between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchLimits {
    /// The size of the recent changes, which outlive a compaction, in bytes.
    pub recent_bytes_max: usize,
    /// The size of a notification in bytes, unless it contains a single revision.
    pub batch_bytes_max: usize,
    /// The number of changes that a watcher examines in one turn.
    pub turn_events_max: usize,
}

impl WatchLimits {
    /// The limits of a server.
    pub const STANDARD: Self =
        Self { recent_bytes_max: 16 << 20, batch_bytes_max: 256 << 10, turn_events_max: 1024 };
}

impl Default for WatchLimits {
    fn default() -> Self {
        Self::STANDARD
    }
}

/// The reason for rejecting a watcher. The texts are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// The range ends before its first key.
    #[error("{}", ErrorKind::EmptyWatchRange)]
    EmptyRange,
    /// The stream already has a watcher with this id.
    #[error("{}", ErrorKind::DuplicateWatchId)]
    DuplicateId,
    /// The start revision is negative.
    #[error("{}", ErrorKind::Compacted)]
    NegativeRevision,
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
        events: Events,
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
    /// The step had no result, but more work remains.
    Again,
    /// The stream has no work. The next dispatch that affects it wakes the caller.
    Idle,
}

/// The result of [`Reader::dispatch`](crate::Reader::dispatch).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dispatched {
    /// The number of streams that the step woke.
    pub woken: usize,
    /// True if the caller must run another step.
    pub has_more: bool,
}

/// The slowest watcher of a stream that has not received all of its events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lag {
    /// The name from [`WatchStream::with_client`].
    pub client: Arc<str>,
    /// The first bytes of the watcher's key.
    pub key: Vec<u8>,
    /// The number of revisions by which the watcher is behind the store.
    pub revisions: u64,
}

impl Lag {
    const KEY_BYTES_MAX: usize = 128;
}

/// The load of a member's watches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchStatus {
    /// The number of streams.
    pub streams: u64,
    /// The number of watchers.
    pub watchers: u64,
    /// The number of watchers that are behind the recent changes.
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
    watches: SharedWatches,
    number: u64,
}

impl WatchStream {
    pub(crate) fn new(shared: Arc<Shared>, shared_watches: SharedWatches) -> Self {
        let mut watches = shared_watches.lock();
        if watches.streams.is_empty() {
            let mut versions = shared.write();
            let revision = versions.status.revision;
            versions.history.watch(revision, watches.hub.limits.recent_bytes_max);
            watches.hub.head = revision;
            watches.hub.recent_after = revision;
        }

        watches.streams_opened += 1;
        let number = watches.streams_opened;
        watches.streams.insert(number, Stream::new(number));
        drop(watches);
        Self { shared, watches: shared_watches, number }
    }

    /// Sets the name by which a [`Lag`] identifies this stream's client.
    #[must_use]
    pub fn with_client(self, client: &str) -> Self {
        if let Some(stream) = self.watches.lock().streams.get_mut(&self.number) {
            stream.client = client.into();
        }
        self
    }

    /// Adds a watcher. Returns its id and the current revision. If the request has no start
    /// revision, the watcher starts after the returned one.
    ///
    /// # Errors
    /// Fails if the request is invalid.
    pub fn create(&mut self, request: &WatchCreateRequest) -> Result<(i64, i64), WatchError> {
        self.watches.dispatch(&self.shared);
        self.with(|stream, hub| {
            let status = self.shared.read().status;
            Ok((stream.create(hub, request, &status)?, status.revision))
        })
    }

    /// Returns the memory that a watcher for `request` needs.
    pub fn watcher_bytes(request: &WatchCreateRequest) -> usize {
        stream::watcher_bytes(&request.key, &request.range_end)
    }

    /// Returns the memory of this stream's watchers.
    pub fn bytes(&self) -> usize {
        self.with(|stream, _| stream.bytes)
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
        self.watches.dispatch(&self.shared);
        self.with(|stream, _| stream.request_progress(self.shared.read().status.revision));
    }

    /// Returns the progress of each synced watcher with `progress_notify` that has had no event
    /// since the previous call.
    pub fn periodic_progress(&mut self) -> Vec<Notification> {
        self.watches.dispatch(&self.shared);
        self.with(|stream, hub| stream.periodic_progress(hub))
    }

    /// Does a bounded amount of work for the next watcher in turn.
    pub fn step(&mut self, waker: &Waker) -> WatchStep {
        let mut watches = self.watches.lock();
        // Run a step of the dispatch here if a round is unfinished, or if a progress request of
        // this stream waits for an undispatched revision. The stream then never depends on another
        // thread to run the dispatch.
        let needs_dispatch = watches.hub.is_dispatching()
            || watches.streams[&self.number].awaits_dispatch(&watches.hub);
        let wakers =
            if needs_dispatch { watches.dispatch(&self.shared).wakers } else { Vec::new() };

        let Watches { hub, streams, .. } = &mut *watches;
        let step = streams.get_mut(&self.number).expect(IS_OPEN).step(hub, &self.shared, waker);
        drop(watches);

        wakers.into_iter().for_each(Waker::wake);
        step
    }

    fn with<T>(&self, change: impl FnOnce(&mut Stream, &mut Hub) -> T) -> T {
        let Watches { hub, streams, .. } = &mut *self.watches.lock();
        change(streams.get_mut(&self.number).expect(IS_OPEN), hub)
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        while self.with(|stream, hub| stream.close(hub, CLOSE_STEP)) {}

        let Watches { hub, streams, .. } = &mut *self.watches.lock();
        streams.remove(&self.number);
        if streams.is_empty() {
            self.shared.write().history.unwatch();
            *hub = Hub { limits: hub.limits, events_sent: hub.events_sent, ..Hub::default() };
        }
    }
}

const IS_OPEN: &str = "the stream is open";

/// A handle to the watches of a store. The store, its readers and its streams each have one.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedWatches(Arc<Mutex<Watches>>);

impl SharedWatches {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Watches> {
        self.0.lock().expect(NO_PANIC)
    }

    /// Runs one step of the dispatch.
    pub(crate) fn dispatch(&self, shared: &Shared) -> Dispatched {
        let Step { wakers, has_more } = self.lock().dispatch(shared);
        let dispatched = Dispatched { woken: wakers.len(), has_more };
        wakers.into_iter().for_each(Waker::wake);
        dispatched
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
    /// The last dispatched revision.
    head: i64,
    /// The revision after which the changes are recent, and so outlive a compaction.
    recent_after: i64,
    round: Round,
    /// True while the store waits for a snapshot.
    is_paused: bool,
    index: Index,
    /// The synced watchers that are not in the index. Each gets a turn once the dispatch reaches
    /// its revision, whichever keys have changed.
    waiting: BTreeSet<(i64, WatcherId)>,
    searches: BTreeMap<WatcherId, Search>,
    cache: Cache,
    events_sent: u64,
}

impl Hub {
    fn is_dispatching(&self) -> bool {
        self.head < self.round.through
    }
}

impl Watches {
    pub(crate) fn set_limits(&mut self, limits: WatchLimits) {
        assert!(limits.turn_events_max > 0, "a turn must make progress");
        self.hub.limits = limits;
    }

    pub(crate) fn status(&self) -> WatchStatus {
        let mut status = WatchStatus { events_sent: self.hub.events_sent, ..Default::default() };
        self.streams.values().for_each(|stream| stream.count(&self.hub, &mut status));
        status
    }

    pub(crate) fn lags(&self) -> Vec<Lag> {
        self.streams.values().filter_map(|stream| stream.lag(&self.hub)).collect()
    }
}
