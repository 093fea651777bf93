//! Views, which read the store at one revision while commands continue.

mod content_hash;
pub(crate) mod records;
pub(crate) mod summary;
pub(crate) mod values;

use std::sync::Arc;

use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};

use self::content_hash::content_hash;
use self::records::Record;
use crate::ops::range::{SizeLimit, range};
use crate::ops::txn;
use crate::shared::unloaded::Stubs;
use crate::shared::{Holder, Pin, ReadContext, Shared, Status, Versions};
use crate::{Error, HasPairs, Interrupt, LostValue, Unloaded};

/// An immutable view of the store and its history at one revision.
///
/// Neither a compaction nor a [restore](crate::Store::restore) frees the versions that a view can
/// read. Views should therefore be short-lived.
///
/// The methods for reports are in `view/summary.rs`, and those that examine large values are in
/// `view/values.rs`.
#[derive(Debug)]
pub struct View {
    shared: Arc<Shared>,
    status: Status,
    pub(crate) pin: Pin,
    size_limit: SizeLimit,
    pub(crate) interrupt: Option<Interrupt>,
}

impl View {
    /// Pins the current revision of `versions`, which belong to `shared`.
    pub(crate) fn new(
        shared: Arc<Shared>,
        versions: &Versions,
        size_limit: SizeLimit,
        holder: Holder,
    ) -> Self {
        Self {
            status: versions.status,
            pin: shared.pin(versions, holder),
            shared,
            size_limit,
            interrupt: None,
        }
    }

    /// Executes a range request.
    ///
    /// # Errors
    /// Fails if the revision is outside the view's history, a sort option is invalid, the response
    /// is too large, or a value is unreadable.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        self.range_unloaded(request)?.load()
    }

    pub(crate) fn range_unloaded(
        &self,
        request: &RangeRequest,
    ) -> Result<Unloaded<RangeResponse>, Error> {
        let mut stubs = Stubs::default();
        let response = range(&self.context(), request, Some(&mut { self.size_limit }), &mut stubs)?;
        Ok(self.unloaded(response, stubs))
    }

    /// Executes a [read-only](crate::is_read_only) transaction.
    ///
    /// # Errors
    /// Fails like [`range`](Self::range), or with [`Error::WritesInRead`] if the transaction
    /// writes.
    pub fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        self.txn_unloaded(request)?.load()
    }

    pub(crate) fn txn_unloaded(
        &self,
        request: &TxnRequest,
    ) -> Result<Unloaded<TxnResponse>, Error> {
        self.status.check_readable()?;

        let mut stubs = Stubs::default();
        let response = txn::read(&self.context(), request, &mut { self.size_limit }, &mut stubs)?;
        Ok(self.unloaded(response, stubs))
    }

    /// Combines a response from this view with the files that have its missing values.
    pub(crate) fn unloaded<T: HasPairs>(&self, response: T, stubs: Stubs) -> Unloaded<T> {
        Unloaded::new(response, stubs, &self.shared, || self.context().files())
    }

    /// Returns a hash of the readable history up to `revision`, where 0 or less means the view's
    /// revision. Stores with the same compacted revision and the same history up to `revision` have
    /// the same hash. This method reads all keys, in bounded steps.
    ///
    /// # Errors
    /// Fails if the revision is outside the view's history, or if a value is unreadable.
    pub fn content_hash(&self, revision: i64) -> Result<u32, Error> {
        content_hash(&self.context(), revision)
    }

    /// Returns all readable versions in revision order. This reads all keys several times, and
    /// needs a few bytes of memory for each version. An unreadable value yields an error.
    pub fn records(&self) -> impl Iterator<Item = Result<Record, Error>> {
        records::all(self.context())
    }

    /// Returns the [records](Self::records) that etcd's `HashKV` covers at `revision`, where 0 or
    /// less means the view's revision.
    ///
    /// # Errors
    /// Fails if the revision is outside the view's history.
    pub fn hashed_records(
        &self,
        revision: i64,
    ) -> Result<impl Iterator<Item = Result<Record, Error>>, Error> {
        Ok(records::hashed(self.context(), self.status.revision_to_read(revision)?))
    }

    /// Returns the store's current [lost values](crate::Reader::lost_values).
    pub fn lost_values(&self) -> Vec<LostValue> {
        self.shared.lost_values()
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
            interrupt: self.interrupt.as_ref(),
        }
    }
}

impl Drop for View {
    fn drop(&mut self) {
        self.shared.unpin(self.pin);
    }
}
