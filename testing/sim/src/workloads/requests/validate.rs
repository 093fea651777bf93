//! The model of the checks that do not depend on the state, with etcd's order of errors.

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use quorate_proto::v1::IncrementRequest;
use quorate_state::Operation;
use quorate_store::{Error, LEASE_TTL_MAX};

use crate::operations::{on_cluster, on_leases, on_topics};
use crate::schedule::Limits;

/// The documented limit on nested transactions.
pub(super) const DEPTH_MAX: usize = 32;

pub(super) fn command(command: &Operation, limits: &Limits) -> Result<(), Error> {
    match command {
        Operation::Put(request) => put(request),
        Operation::DeleteRange(request) => require(!request.key.is_empty(), Error::EmptyKey),
        Operation::Txn(request) => txn(request, limits),
        Operation::Increment(it) => increment(&it.request),
        Operation::Compact(_) | on_leases!() | on_topics!() | on_cluster!() => Ok(()),
    }
}

pub(super) fn range(request: &RangeRequest) -> Result<(), Error> {
    require(!request.key.is_empty(), Error::EmptyKey)?;
    let is_known = (0..3).contains(&request.sort_order) && (0..5).contains(&request.sort_target);
    require(is_known, Error::InvalidSortOption)
}

pub(super) fn txn(request: &TxnRequest, limits: &Limits) -> Result<(), Error> {
    let mut level = vec![request];
    for _ in 0..DEPTH_MAX {
        level =
            level.iter().flat_map(|txn| nested(&txn.success).chain(nested(&txn.failure))).collect();
    }
    require(level.is_empty(), Error::TooDeep)?;

    operations(request, limits.txn_ops)?;
    writes(&request.success)?;
    writes(&request.failure).map(drop)
}

pub(super) fn require(condition: bool, error: Error) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(error) }
}

fn put(request: &PutRequest) -> Result<(), Error> {
    require(!request.key.is_empty(), Error::EmptyKey)?;
    require(!request.ignore_value || request.value.is_empty(), Error::ValueProvided)?;
    require(!request.ignore_lease || request.lease == 0, Error::LeaseProvided)
}

fn increment(request: &IncrementRequest) -> Result<(), Error> {
    require(!request.key.is_empty(), Error::EmptyKey)?;
    require(request.ttl <= LEASE_TTL_MAX, Error::LeaseTtlTooLarge)
}

fn expiring_key(key: &Bytes, ttl: i64) -> Result<(), Error> {
    require(!key.is_empty(), Error::EmptyKey)?;
    require(0 < ttl, Error::TtlTooSmall)?;
    require(ttl <= LEASE_TTL_MAX, Error::LeaseTtlTooLarge)
}

fn nested(operations: &[RequestOp]) -> impl Iterator<Item = &TxnRequest> {
    operations.iter().filter_map(|operation| {
        if let Some(Request::RequestTxn(txn)) = &operation.request { Some(txn) } else { None }
    })
}

/// Checks each operation. Each nested transaction may use the operations that remain `left`.
fn operations(request: &TxnRequest, left: usize) -> Result<(), Error> {
    let TxnRequest { compare, success, failure } = request;
    let longest = compare.len().max(success.len()).max(failure.len());
    let left = left.checked_sub(longest).ok_or(Error::TooManyOps)?;
    for compare in compare {
        require(!compare.key.is_empty(), Error::EmptyKey)?;
        let is_counter = matches!(compare.target_union, Some(TargetUnion::Counter(_)));
        require(!is_counter || compare.range_end.is_empty(), Error::CounterRange)?;
    }

    success.iter().chain(failure).try_for_each(|operation| match &operation.request {
        Some(Request::RequestRange(request)) => range(request),
        Some(Request::RequestPut(request)) => put(request),
        Some(Request::RequestExpiringPut(it)) => expiring_key(&it.key, it.ttl),
        Some(Request::RequestIncrement(it)) if it.ttl == 0 => expiring_key(&it.key, 1),
        Some(Request::RequestIncrement(it)) => expiring_key(&it.key, it.ttl),
        Some(Request::RequestDeleteRange(it)) => require(!it.key.is_empty(), Error::EmptyKey),
        Some(Request::RequestTxn(request)) => operations(request, left),
        None => Err(Error::KeyNotFound),
    })
}

/// The keys that a branch may set, and the ranges that it may delete.
#[derive(Default)]
struct Writes<'a> {
    keys: Vec<&'a Bytes>,
    ranges: Vec<(&'a Bytes, &'a Bytes)>,
}

impl<'a> Writes<'a> {
    fn add(&mut self, key: &'a Bytes) -> Result<(), Error> {
        // etcd does not treat an end of `\0` as open here.
        let is_deleted = self.ranges.iter().any(|(first, end)| {
            if end.is_empty() { *first == key } else { (*first..*end).contains(&key) }
        });
        require(!is_deleted && !self.keys.contains(&key), Error::DuplicateKey)?;

        self.keys.push(key);
        Ok(())
    }
}

/// Collects a branch's deletes, then its nested transactions, then its puts, as etcd does.
fn writes(operations: &[RequestOp]) -> Result<Writes<'_>, Error> {
    let mut all = Writes::default();
    let mut puts = Vec::new();
    for operation in operations {
        match &operation.request {
            Some(Request::RequestDeleteRange(it)) => all.ranges.push((&it.key, &it.range_end)),
            Some(Request::RequestPut(put)) => puts.push(&put.key),
            Some(Request::RequestExpiringPut(put)) => puts.push(&put.key),
            Some(Request::RequestIncrement(increment)) => puts.push(&increment.key),
            Some(Request::RequestRange(_) | Request::RequestTxn(_)) | None => {}
        }
    }

    for txn in nested(operations) {
        let success = writes(&txn.success)?;
        let failure = writes(&txn.failure)?;
        let only_failure = failure.keys.iter().filter(|key| !success.keys.contains(key));
        success.keys.iter().chain(only_failure).try_for_each(|key| all.add(key))?;
        all.ranges.extend(success.ranges.into_iter().chain(failure.ranges));
    }

    puts.into_iter().try_for_each(|key| all.add(key))?;
    Ok(all)
}
