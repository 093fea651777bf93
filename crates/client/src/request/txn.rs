//! Transactions.

use std::ops::Bound::{Excluded, Unbounded};
use std::ops::RangeBounds;

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::CompareTarget;
pub use quorate_proto::etcdserverpb::compare::{CompareResult as Relation, TargetUnion as Operand};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, CounterBounds, RequestOp, TxnIncrement, TxnRequest};

use crate::request::{DeleteOptions, IncrementOptions, Put, PutOptions, RangeOptions};

/// An atomic transaction. It runs one list of operations if all conditions hold, and another list
/// otherwise.
///
/// ```
/// use quorate_client::{Condition, IncrementOptions, Operation, PutOptions, Txn};
///
/// let create = Txn::new()
///     .when([Condition::is_missing("lock")])
///     .and_then([Operation::put("lock", "mine", PutOptions::new())]);
///
/// let sell = Txn::new()
///     .when([Condition::at_least("stock", 1)])
///     .and_then([Operation::increment("stock", -1, IncrementOptions::new())]);
/// ```
///
/// Counters in a transaction need the cluster version 0.6, and etcd has none. If one of them holds
/// no integer, or if a sum overflows, the whole transaction fails and changes nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Txn {
    request: TxnRequest,
}

impl Txn {
    /// Creates an empty transaction.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds conditions. A transaction without conditions always succeeds.
    #[must_use]
    pub fn when(mut self, conditions: impl IntoIterator<Item = Condition>) -> Self {
        self.request.compare.extend(conditions.into_iter().map(|condition| condition.compare));
        self
    }

    /// Adds operations that run if all conditions hold.
    #[must_use]
    pub fn and_then(mut self, operations: impl IntoIterator<Item = Operation>) -> Self {
        self.request.success.extend(operations.into_iter().map(Operation::into_op));
        self
    }

    /// Adds operations that run if a condition does not hold.
    #[must_use]
    pub fn or_else(mut self, operations: impl IntoIterator<Item = Operation>) -> Self {
        self.request.failure.extend(operations.into_iter().map(Operation::into_op));
        self
    }

    pub(crate) fn into_request(self) -> TxnRequest {
        self.request
    }
}

/// A condition on one key.
#[derive(Clone, Debug, PartialEq)]
pub struct Condition {
    compare: Compare,
}

impl Condition {
    /// Requires that a field of the key has this relation to `operand`, which selects the field.
    /// A value is compared as bytes, so "5" is greater than "30". For numbers, use
    /// [`Self::greater_than`] and its siblings.
    pub fn new(key: impl Into<Bytes>, relation: Relation, operand: Operand) -> Self {
        let mut compare = Compare { key: key.into(), ..Compare::default() };
        compare.set_result(relation);
        compare.set_target(match operand {
            Operand::Version(_) => CompareTarget::Version,
            Operand::CreateRevision(_) => CompareTarget::Create,
            Operand::ModRevision(_) => CompareTarget::Mod,
            Operand::Value(_) | Operand::Counter(_) => CompareTarget::Value,
            Operand::Lease(_) => CompareTarget::Lease,
        });
        compare.target_union = Some(operand);
        Self { compare }
    }

    /// Requires that the key has this value.
    pub fn value_is(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::new(key, Relation::Equal, Operand::Value(value.into()))
    }

    /// Requires that the key was last changed at this revision.
    pub fn mod_revision_is(key: impl Into<Bytes>, revision: i64) -> Self {
        Self::new(key, Relation::Equal, Operand::ModRevision(revision))
    }

    /// Requires that the key was created at this revision.
    pub fn create_revision_is(key: impl Into<Bytes>, revision: i64) -> Self {
        Self::new(key, Relation::Equal, Operand::CreateRevision(revision))
    }

    /// Requires that the key has this version.
    pub fn version_is(key: impl Into<Bytes>, version: i64) -> Self {
        Self::new(key, Relation::Equal, Operand::Version(version))
    }

    /// Requires that the key does not exist.
    pub fn is_missing(key: impl Into<Bytes>) -> Self {
        Self::create_revision_is(key, 0)
    }

    /// Requires that the key exists.
    pub fn exists(key: impl Into<Bytes>) -> Self {
        Self::new(key, Relation::NotEqual, Operand::CreateRevision(0))
    }

    /// Requires that a counter holds `number` or more. A missing key counts as 0.
    pub fn at_least(key: impl Into<Bytes>, number: i64) -> Self {
        Self::counter_in(key, number..)
    }

    /// Requires that a counter holds `number` or less. A missing key counts as 0.
    pub fn at_most(key: impl Into<Bytes>, number: i64) -> Self {
        Self::counter_in(key, ..=number)
    }

    /// Requires that a counter holds more than `number`. A missing key counts as 0.
    pub fn greater_than(key: impl Into<Bytes>, number: i64) -> Self {
        Self::counter_in(key, (Excluded(number), Unbounded))
    }

    /// Requires that a counter holds less than `number`. A missing key counts as 0.
    pub fn less_than(key: impl Into<Bytes>, number: i64) -> Self {
        Self::counter_in(key, ..number)
    }

    fn counter_in(key: impl Into<Bytes>, range: impl RangeBounds<i64>) -> Self {
        Self::new(key, Relation::Equal, Operand::Counter(CounterBounds::of(range)))
    }
}

/// An operation inside a [`Txn`].
#[derive(Clone, Debug, PartialEq)]
pub struct Operation {
    request: Request,
}

impl Operation {
    /// Reads a key or a range.
    pub fn get(key: impl Into<Bytes>, options: RangeOptions) -> Self {
        Self { request: Request::RequestRange(options.into_request(key.into())) }
    }

    /// Sets a key.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>, options: PutOptions) -> Self {
        let request = match options.into_request(key.into(), value.into()) {
            Put::Plain(put) => Request::RequestPut(put),
            Put::Expiring(put) => Request::RequestExpiringPut(put),
        };
        Self { request }
    }

    /// Adds `by` to a counter, as [`Client::increment`](crate::Client::increment) does. Its
    /// response has the sum.
    pub fn increment(key: impl Into<Bytes>, by: i64, options: IncrementOptions) -> Self {
        let IncrementOptions { ttl } = options;
        Self { request: Request::RequestIncrement(TxnIncrement { key: key.into(), by, ttl }) }
    }

    /// Deletes a key or a range.
    pub fn delete(key: impl Into<Bytes>, options: DeleteOptions) -> Self {
        Self { request: Request::RequestDeleteRange(options.into_request(key.into())) }
    }

    /// Runs another transaction inside this one.
    pub fn txn(inner: Txn) -> Self {
        Self { request: Request::RequestTxn(inner.into_request()) }
    }

    fn into_op(self) -> RequestOp {
        RequestOp { request: Some(self.request) }
    }
}

/// Returns whether both branches of a transaction only read.
pub(crate) fn is_read_only(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|operation| match &operation.request {
        None | Some(Request::RequestRange(_)) => true,
        Some(
            Request::RequestPut(_)
            | Request::RequestExpiringPut(_)
            | Request::RequestIncrement(_)
            | Request::RequestDeleteRange(_),
        ) => false,
        Some(Request::RequestTxn(inner)) => is_read_only(inner),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_anywhere_makes_a_write() {
        let get = || Operation::get("a", RangeOptions::new());
        let put = || Operation::put("a", "1", PutOptions::new());

        let reads = Txn::new().and_then([get()]).or_else([get()]);
        assert!(is_read_only(&reads.clone().into_request()));
        let nested = Txn::new().and_then([Operation::txn(reads)]);
        assert!(is_read_only(&nested.into_request()));

        let writes = Txn::new().and_then([get()]).or_else([put()]);
        assert!(!is_read_only(&writes.clone().into_request()));
        let nested = Txn::new().and_then([get(), Operation::txn(writes)]);
        assert!(!is_read_only(&nested.into_request()));

        let delete = Txn::new().and_then([Operation::delete("a", DeleteOptions::new())]);
        assert!(!is_read_only(&delete.into_request()));
    }

    #[test]
    fn conditions_are_etcds() {
        let exists = Condition::exists("k").compare;
        assert_eq!(exists.result(), Relation::NotEqual);
        assert_eq!(exists.target(), CompareTarget::Create);
        assert_eq!(exists.target_union, Some(Operand::CreateRevision(0)));

        let value = Condition::value_is("k", "v").compare;
        assert_eq!(value.result(), Relation::Equal);
        assert_eq!(value.target(), CompareTarget::Value);
    }
}
