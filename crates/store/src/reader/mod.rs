//! The handle through which other threads read a store.

pub(crate) mod cost;
pub(crate) mod cursor;
pub(crate) mod overdue;
pub(crate) mod prefetch;

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};

use crate::ops::range::{SizeLimit, get, is_first_by_creation, is_get, sorts_values};
use crate::shared::unloaded::Stubs;
use crate::shared::{Holder, Shared, Status};
use crate::watch::SharedWatches;
use crate::{
    Activity, Dispatched, Error, Events, FilesStatus, Interrupt, Lag, LeaseDefragmentation,
    LeaseStatus, LostValue, Snapshot, Unloaded, ValueLimits, View, WatchStatus, WatchStream,
    limits,
};

/// A handle that reads a store from any thread while commands are applied.
///
/// Its estimates of a [`Cost`](crate::Cost) are in `reader/cost.rs`. The methods that prepare a
/// write are in `reader/prefetch.rs`, and those about deadlines in `reader/overdue.rs`.
#[derive(Clone, Debug)]
pub struct Reader {
    shared: Arc<Shared>,
    watches: SharedWatches,
    size_limit: SizeLimit,
    interrupt: Option<Interrupt>,
}

impl Reader {
    pub(crate) fn new(shared: Arc<Shared>, watches: SharedWatches) -> Self {
        Self { shared, watches, size_limit: SizeLimit::new(usize::MAX), interrupt: None }
    }

    /// Limits the size of this reader's responses. The size includes all keys and values, plus
    /// [`PAIR_BYTES`](Self::PAIR_BYTES) for each pair. A read fails as soon as it exceeds the
    /// limit.
    #[must_use]
    pub fn with_read_bytes_max(mut self, bytes_max: usize) -> Self {
        self.size_limit.bytes_max = bytes_max;
        self
    }

    /// Limits the number of pairs in this reader's responses, which determines their memory.
    #[must_use]
    pub fn with_read_pairs_max(mut self, pairs_max: usize) -> Self {
        self.size_limit.pairs_max = pairs_max;
        self
    }

    /// Ends each range of this reader at the first key after its limit. `more` remains exact, but
    /// `count` omits the further keys. Counting them is slow if they have changed since.
    #[must_use]
    pub fn with_partial_counts(mut self) -> Self {
        self.size_limit.has_partial_counts = true;
        self
    }

    /// The bytes charged for each returned pair in addition to its key and value.
    pub const PAIR_BYTES: usize = limits::PAIR_BYTES;

    /// Runs `read`, whose ranges, transactions and summaries end early once `interrupt` is raised.
    /// Returns `None` in that case, because their results are incomplete.
    pub fn until<T>(&self, interrupt: &Interrupt, read: impl FnOnce(&Self) -> T) -> Option<T> {
        let result = read(&Self { interrupt: Some(interrupt.clone()), ..self.clone() });
        if interrupt.is_raised() { None } else { Some(result) }
    }

    /// Executes a range request against the current state. It may block on the disk.
    ///
    /// # Errors
    /// Fails if the revision is compacted or in the future, a sort option is invalid, the response
    /// is too large, or a value is unreadable.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        self.range_unloaded(request)?.load()
    }

    /// Finds the pairs of a range request. Only a sort by value reads files.
    ///
    /// # Errors
    /// Fails like [`range`](Self::range).
    pub fn range_unloaded(&self, request: &RangeRequest) -> Result<Unloaded<RangeResponse>, Error> {
        if !is_get(request) {
            return self.view().range_unloaded(request);
        }

        self.shared.activity.ranges.add(1);
        // Read a single key under one acquisition of the lock. No compaction can run meanwhile, so
        // no view is needed.
        let versions = self.shared.read();
        let at = |key: &[u8], revision| versions.tree.at(key, revision);

        let mut stubs = Stubs::default();
        let response = get(at, &versions.status, request, &mut stubs)?;
        Ok(Unloaded::new(response, stubs, &self.shared, || Arc::clone(&versions.files)))
    }

    /// Executes a [read-only](crate::is_read_only) transaction against the current state.
    ///
    /// # Errors
    /// Fails like [`range`](Self::range), or with [`Error::WritesInRead`] if the transaction
    /// writes.
    pub fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        self.view().txn(request)
    }

    /// Finds the pairs of a read-only transaction. Only sorts and comparisons by value read files.
    ///
    /// # Errors
    /// Fails like [`txn`](Self::txn).
    pub fn txn_unloaded(&self, request: &TxnRequest) -> Result<Unloaded<TxnResponse>, Error> {
        self.view().txn_unloaded(request)
    }

    /// Returns whether [`Self::range_unloaded`] should finish within about a millisecond. The
    /// server moves longer reads to a blocking thread, so that they do not delay other clients.
    ///
    /// A read of the oldest or newest key counts as short, although it visits all keys if their
    /// order follows their age. Only an [`Interrupt`] bounds its time.
    pub fn is_short(&self, request: &RangeRequest) -> bool {
        if is_get(request) || is_first_by_creation(request) {
            return true;
        }
        let may_read_files = sorts_values(request) && self.has_files();
        !may_read_files
            && !sorts_old_values(request)
            && self.cost_of_range(request).steps <= SHORT_STEPS_MAX
    }

    /// Returns whether [`Self::txn_unloaded`] should finish within about a millisecond.
    pub fn is_short_txn(&self, request: &TxnRequest) -> bool {
        !self.orders_stored_values(request)
            && !has_sort_of_old_values(request)
            && self.cost_of_read_txn(request).steps <= SHORT_STEPS_MAX
    }

    /// Pins the current revision, in constant time.
    pub fn view(&self) -> View {
        let shared = Arc::clone(&self.shared);
        let mut view = View::new(shared, &self.shared.read(), self.size_limit, Holder::Reader);
        view.interrupt.clone_from(&self.interrupt);
        view
    }

    /// Creates a snapshot of the current revision. It copies only the list of leases.
    ///
    /// # Panics
    /// Panics if the store is [discarded](crate::Store::discard).
    pub fn snapshot(&self) -> Snapshot {
        self.snapshot_for(Holder::Reader)
    }

    /// Returns whether a backup, a long read or another reader keeps compacted versions from being
    /// freed. Returns false if a checkpoint or an eviction holds an even older view, because ending
    /// the reader would then free nothing.
    pub fn is_retained_by_reader(&self) -> bool {
        self.shared.has_reader_before(self.compacted())
    }

    pub(crate) fn snapshot_for(&self, holder: Holder) -> Snapshot {
        let versions = self.shared.read();
        assert!(!versions.status.is_discarded, "a discarded store is never captured");
        let view = View::new(Arc::clone(&self.shared), &versions, self.size_limit, holder);
        Snapshot::new(view, versions.hash, versions.leases.table.iter().collect())
    }

    /// Opens a stream without watchers. While any stream exists, the store keeps recent events.
    pub fn watch(&self) -> WatchStream {
        WatchStream::new(Arc::clone(&self.shared), self.watches.clone())
    }

    /// Passes the applied changes to the watchers, for a bounded amount of work.
    pub fn dispatch(&self) -> Dispatched {
        self.watches.dispatch(&self.shared)
    }

    /// Returns the events of a notification with all their values. This may block on the disk.
    ///
    /// # Errors
    /// Fails with [`Error::Compacted`] if a value was compacted and has left the files since the
    /// notification. The watcher must then end as compacted. Also fails if a file is damaged.
    pub fn load_events(&self, events: Events) -> Result<Events, Error> {
        events.load(&self.shared)
    }

    /// Works like [`Self::load_events`] if the cache has all values, and otherwise returns `None`.
    pub fn load_cached_events(&self, events: &Events) -> Option<Events> {
        events.load_cached(&self.shared)
    }

    /// Moves the versions of some keys to new allocations, starting at the key `from`. Returns the
    /// key to resume at. This changes nothing that a command or a read can observe.
    ///
    /// One surviving version keeps a whole page of the allocator resident, even if its neighbours
    /// were freed. Its copy fills a hole in another page, so one pass over all keys empties most
    /// sparse pages.
    pub fn defragment(&self, from: &[u8]) -> Option<Box<[u8]>> {
        self.shared.write().tree.defragment(from)
    }

    /// Works like [`Self::defragment`], for the leases with their timers and their sets of keys.
    #[must_use]
    pub fn defragment_leases(
        &self,
        progress: LeaseDefragmentation,
    ) -> Option<LeaseDefragmentation> {
        progress.step(&mut self.shared.write().leases)
    }

    /// Returns the load of the watches. This visits every watcher.
    pub fn watch_status(&self) -> WatchStatus {
        self.watches.lock().status()
    }

    /// Returns the lag of each stream that has a watcher with unread revisions. This visits every
    /// watcher.
    pub fn watch_lags(&self) -> Vec<Lag> {
        self.watches.lock().lags()
    }

    /// Returns the ids of all leases, in ascending order.
    pub fn leases(&self) -> Vec<i64> {
        let mut ids = Vec::new();
        loop {
            let from = ids.last().copied().map_or(Bound::Unbounded, Bound::Excluded);
            let part: Vec<_> = self.shared.read().leases.table.ids(from).take(LIST_STEP).collect();
            ids.extend_from_slice(&part);
            if part.len() < LIST_STEP {
                return ids;
            }
        }
    }

    /// Returns the sorted keys of a lease, or `None` if the lease does not exist. The list may
    /// reflect only some changes of a concurrent command.
    pub fn lease_keys(&self, id: i64) -> Option<Vec<Bytes>> {
        let mut keys: Vec<Bytes> = Vec::new();
        loop {
            let from = keys.last().map_or_else(Vec::new, |last| [&last[..], &[0]].concat());
            let part = self.shared.read().leases.table.keys(id, &from, LIST_STEP)?;
            let is_last = part.len() < LIST_STEP;
            keys.extend(part);
            if is_last {
                return Some(keys);
            }
        }
    }

    /// Returns the lowest key of a lease that is not below `from`.
    pub fn lease_key_from(&self, id: i64, from: &[u8]) -> Option<Bytes> {
        self.shared.read().leases.table.keys(id, from, 1)?.pop()
    }

    /// Returns the estimated memory of a grantee's leases that have no keys.
    pub fn empty_lease_bytes(&self, grantee: crate::Grantee) -> u64 {
        self.shared.read().leases.table.empty_bytes(grantee)
    }

    /// Returns the number of leases, and the counters.
    pub fn lease_status(&self) -> LeaseStatus {
        self.shared.read().leases.status()
    }

    /// Returns the counters of the executed operations.
    pub fn activity(&self) -> &Activity {
        &self.shared.activity
    }

    /// Returns whether any value may be in a file.
    pub fn has_files(&self) -> bool {
        !self.shared.read().files.is_empty()
    }

    /// Returns the totals of the value files. Its time grows with their number.
    pub fn files_status(&self) -> FilesStatus {
        let versions = self.shared.read();
        let files = Arc::clone(&versions.files);
        let evicted = versions.evicted;
        drop(versions);

        files.status(evicted, &self.shared.value_limits())
    }

    /// Returns the readable versions whose values the last repair could not find, in revision
    /// order. Only a checkpoint attempts a repair, so new damage appears after the next one.
    pub fn lost_values(&self) -> Vec<LostValue> {
        self.shared.lost_values()
    }

    /// Returns the memory of the cache in bytes.
    pub fn cached_bytes(&self) -> u64 {
        self.shared.cache.bytes()
    }

    /// Returns the limits of the value files and of their cache.
    pub fn value_limits(&self) -> ValueLimits {
        self.shared.value_limits()
    }

    /// Changes the limits of the value files and of their cache, for example because the member has
    /// received more memory.
    ///
    /// # Panics
    /// Panics if [`ValueLimits::inline_bytes_max`] differs from the store's.
    pub fn set_value_limits(&self, limits: ValueLimits) {
        self.shared.set_value_limits(limits);
    }

    /// Returns the number of open views.
    pub fn open_views(&self) -> usize {
        self.shared.open_views()
    }

    /// Returns the size of the compacted versions that responses or watchers hold. It grows with
    /// each compaction, and shrinks with [`Self::free_retained`].
    pub fn retained_bytes(&self) -> u64 {
        self.shared.retained.bytes()
    }

    /// Frees the compacted versions that nobody holds any more. Its time grows with their number.
    pub fn free_retained(&self) {
        self.shared.retained.sweep();
    }

    /// Returns the current revision.
    pub fn revision(&self) -> i64 {
        self.status().revision
    }

    /// Returns the oldest readable revision, or -1 before the first compaction.
    pub fn compacted(&self) -> i64 {
        self.status().compacted
    }

    /// Returns the current revisions and size.
    pub fn status(&self) -> Status {
        self.shared.read().status
    }
}

/// Returns whether a request may sort the values of an earlier revision, whose size is unknown.
fn sorts_old_values(request: &RangeRequest) -> bool {
    request.revision > 0 && sorts_values(request)
}

/// Returns whether [`sorts_old_values`] holds for any range of a transaction.
fn has_sort_of_old_values(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|operation| match &operation.request {
        Some(Request::RequestRange(range)) => sorts_old_values(range),
        Some(Request::RequestTxn(nested)) => has_sort_of_old_values(nested),
        Some(
            Request::RequestPut(_)
            | Request::RequestExpiringPut(_)
            | Request::RequestIncrement(_)
            | Request::RequestDeleteRange(_),
        )
        | None => false,
    })
}

/// The maximum number of steps of a short read.
const SHORT_STEPS_MAX: u64 = 4_000;

/// The number of leases, or keys of a lease, that are listed before the lock is briefly released.
const LIST_STEP: usize = 256;
