//! Read handles and views.

use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};

use crate::hash::content_hash;
use crate::mvcc::records::{self, Record};
use crate::mvcc::{Pin, ReadContext, Shared, Status, Versions};
use crate::ops::range::{get, is_get, range, sorts_values};
use crate::ops::txn;
use crate::ops::work_limit::WorkLimit;
use crate::{Activity, Error, LeaseStatus, Snapshot, WatchStatus, WatchStream, watch};

/// A handle that reads a store from any thread while commands are applied.
#[derive(Clone, Debug)]
pub struct Reader {
    shared: Arc<Shared>,
    read_bytes_max: usize,
}

impl Reader {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, read_bytes_max: usize::MAX }
    }

    /// Limits the size of this reader's responses. The size includes all keys and values, plus
    /// [`PAIR_BYTES`](Self::PAIR_BYTES) for each pair. A read fails as soon as it exceeds the
    /// limit.
    #[must_use]
    pub fn with_read_bytes_max(self, read_bytes_max: usize) -> Self {
        Self { read_bytes_max, ..self }
    }

    /// The bytes charged for each returned pair in addition to its key and value.
    pub const PAIR_BYTES: usize = 32;

    /// Executes a range request against the current state.
    ///
    /// # Errors
    /// Fails if the revision is compacted or in the future, a sort option is invalid, or the
    /// response is too large.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        if !is_get(request) {
            return self.view().range(request);
        }
        self.shared.activity.ranges.add(1);
        // A single key is read without releasing the lock, so no view is needed to pin the
        // revision.
        let versions = self.shared.read();
        get(|key, revision| versions.tree.at(key, revision), &versions.status, request)
    }

    /// Executes a [read-only](crate::is_read_only) transaction against the current state.
    ///
    /// # Errors
    /// Fails like [`range`](Self::range), or with [`Error::WritesInRead`] if the transaction
    /// writes.
    pub fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        self.view().txn(request)
    }

    /// Returns whether a read should finish within about a millisecond. The server moves longer
    /// reads to a blocking thread, so that they do not delay other clients.
    pub fn is_short(&self, request: &RangeRequest) -> bool {
        let work_limit = WorkLimit::of_keys(SHORT_KEYS_MAX);
        let examines_few =
            || self.now(&work_limit).charge(&request.key, &request.range_end, 1).is_ok();
        is_get(request) || (!sorts_values(request) && examines_few())
    }

    /// Returns whether a read-only transaction should finish within about a millisecond.
    pub fn is_short_txn(&self, request: &TxnRequest) -> bool {
        let work_limit = WorkLimit::of_keys(SHORT_KEYS_MAX);
        !txn::sorts_values(request) && txn::charge(&self.now(&work_limit), request).is_ok()
    }

    fn now<'a>(&'a self, work_limit: &'a WorkLimit) -> ReadContext<'a> {
        ReadContext {
            shared: &self.shared,
            status: self.status(),
            pin: None,
            work_limit: Some(work_limit),
        }
    }

    /// Pins the current revision, in constant time.
    pub fn view(&self) -> View {
        View::new(Arc::clone(&self.shared), &self.shared.read(), self.read_bytes_max)
    }

    /// Creates a snapshot of the current revision. It copies only the list of leases.
    pub fn snapshot(&self) -> Snapshot {
        let versions = self.shared.read();
        let view = View::new(Arc::clone(&self.shared), &versions, self.read_bytes_max);
        Snapshot::new(view, versions.hash, versions.leases.table.iter().collect())
    }

    /// Opens a stream without watchers. While any stream exists, the store keeps recent events.
    pub fn watch(&self) -> WatchStream {
        WatchStream::new(Arc::clone(&self.shared))
    }

    /// Passes the applied changes to the watchers. Returns the number of streams that it woke.
    pub fn dispatch(&self) -> usize {
        watch::dispatch(&self.shared)
    }

    /// Returns the load of the watches. This visits every watcher.
    pub fn watch_status(&self) -> WatchStatus {
        self.shared.watches().status()
    }

    /// Returns the ids of all leases, in ascending order.
    pub fn leases(&self) -> Vec<i64> {
        self.shared.read().leases.table.iter().map(|(id, _)| id).collect()
    }

    /// Returns the sorted keys of a lease, or `None` if the lease does not exist.
    pub fn lease_keys(&self, id: i64) -> Option<Vec<Bytes>> {
        self.shared.read().leases.table.keys(id)
    }

    /// Returns the lowest key of a lease that is not below `from`.
    pub fn lease_key_from(&self, id: i64, from: &[u8]) -> Option<Bytes> {
        self.shared.read().leases.table.key_from(id, from)
    }

    /// Returns the number of leases, and the counters.
    pub fn lease_status(&self) -> LeaseStatus {
        self.shared.read().leases.status()
    }

    /// Returns the counters of the executed operations.
    pub fn activity(&self) -> &Activity {
        &self.shared.activity
    }

    /// Returns the number of open views.
    pub fn open_views(&self) -> usize {
        self.shared.open_views()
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

/// An immutable view of the store and its history at one revision.
///
/// Neither a compaction nor a [restore](crate::Store::restore) frees the versions that a view can
/// read. Views should therefore be short-lived.
#[derive(Debug)]
pub struct View {
    shared: Arc<Shared>,
    status: Status,
    pub(crate) pin: Pin,
    read_bytes_max: usize,
}

impl View {
    /// Pins the current revision of `versions`, which belong to `shared`.
    pub(crate) fn new(shared: Arc<Shared>, versions: &Versions, read_bytes_max: usize) -> Self {
        Self { status: versions.status, pin: shared.pin(versions), shared, read_bytes_max }
    }

    /// Executes a range request.
    ///
    /// # Errors
    /// Fails if the revision is outside the view's history, a sort option is invalid, or the
    /// response is too large.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        let work_limit = WorkLimit::of_range(self.read_bytes_max);
        range(&ReadContext { work_limit: Some(&work_limit), ..self.context() }, request)
    }

    /// Executes a [read-only](crate::is_read_only) transaction.
    ///
    /// # Errors
    /// Fails like [`range`](Self::range), or with [`Error::WritesInRead`] if the transaction
    /// writes.
    pub fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        let work_limit = WorkLimit::of_read_txn(self.shared.limits, self.read_bytes_max);
        txn::read(&ReadContext { work_limit: Some(&work_limit), ..self.context() }, request)
    }

    /// Returns a hash of the readable history up to `revision`, where 0 or less means the view's
    /// revision. Stores with the same compacted revision and the same history up to `revision` have
    /// the same hash. This method reads all keys, in bounded steps.
    ///
    /// # Errors
    /// Fails if the revision is outside the view's history.
    pub fn content_hash(&self, revision: i64) -> Result<u32, Error> {
        content_hash(&self.context(), revision)
    }

    /// Returns all readable versions in revision order. This reads all keys several times, and
    /// needs a few bytes of memory for each version.
    pub fn records(&self) -> impl Iterator<Item = Record> {
        records::all(self.context())
    }

    /// Returns the [records](Self::records) that etcd's `HashKV` covers at `revision`, where 0 or
    /// less means the view's revision.
    ///
    /// # Errors
    /// Fails if the revision is outside the view's history.
    pub fn hashed_records(&self, revision: i64) -> Result<impl Iterator<Item = Record>, Error> {
        Ok(records::hashed(self.context(), self.status.revision_to_read(revision)?))
    }

    /// Returns the pinned revision.
    pub fn revision(&self) -> i64 {
        self.status.revision
    }

    /// Returns the status of the store when the view was created.
    pub fn status(&self) -> Status {
        self.status
    }

    pub(crate) fn context(&self) -> ReadContext<'_> {
        ReadContext {
            shared: &self.shared,
            status: self.status,
            pin: Some(self.pin),
            work_limit: None,
        }
    }
}

/// The maximum number of keys that a short read examines.
const SHORT_KEYS_MAX: usize = 2_000;

impl Drop for View {
    fn drop(&mut self) {
        self.shared.unpin(self.pin);
    }
}
