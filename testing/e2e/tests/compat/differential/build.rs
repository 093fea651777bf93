//! Shorthand constructors for requests.

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use quorate_proto::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};

/// A TTL that outlasts every test.
pub(crate) const LONG_TTL: i64 = 100_000;

pub(crate) fn get(key: impl AsRef<[u8]>) -> RangeRequest {
    range(key, "")
}

pub(crate) fn range(key: impl AsRef<[u8]>, range_end: impl AsRef<[u8]>) -> RangeRequest {
    RangeRequest { key: bytes(key), range_end: bytes(range_end), ..RangeRequest::default() }
}

pub(crate) fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), ..PutRequest::default() }
}

pub(crate) fn delete(key: impl AsRef<[u8]>) -> DeleteRangeRequest {
    delete_range(key, "")
}

/// Returns a range deletion with `prev_kv` set.
pub(crate) fn delete_range(
    key: impl AsRef<[u8]>,
    range_end: impl AsRef<[u8]>,
) -> DeleteRangeRequest {
    DeleteRangeRequest { key: bytes(key), range_end: bytes(range_end), prev_kv: true }
}

pub(crate) fn compact(revision: i64) -> CompactionRequest {
    CompactionRequest { revision, physical: false }
}

pub(crate) fn txn<const C: usize, const S: usize, const F: usize>(
    compare: [Compare; C],
    success: [RequestOp; S],
    failure: [RequestOp; F],
) -> TxnRequest {
    TxnRequest { compare: compare.into(), success: success.into(), failure: failure.into() }
}

/// Returns a transaction without conditions.
pub(crate) fn all(success: impl IntoIterator<Item = RequestOp>) -> TxnRequest {
    TxnRequest { success: success.into_iter().collect(), ..TxnRequest::default() }
}

/// Wraps a request as an operation of a transaction.
pub(crate) fn op(request: impl IntoOp) -> RequestOp {
    RequestOp { request: Some(request.into_op()) }
}

/// Returns an invalid operation that has no request.
pub(crate) fn nothing() -> RequestOp {
    RequestOp { request: None }
}

/// A request that can be part of a transaction.
pub(crate) trait IntoOp {
    fn into_op(self) -> Op;
}

macro_rules! into_op {
    ($($request:ty => $variant:ident),*) => {
        $(impl IntoOp for $request {
            fn into_op(self) -> Op {
                Op::$variant(self)
            }
        })*
    };
}

into_op!(
    RangeRequest => RequestRange,
    PutRequest => RequestPut,
    DeleteRangeRequest => RequestDeleteRange,
    TxnRequest => RequestTxn
);

pub(crate) fn compare(
    key: impl AsRef<[u8]>,
    result: CompareResult,
    target: TargetUnion,
) -> Compare {
    let kind = match &target {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) | TargetUnion::Counter(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    Compare {
        result: result.into(),
        target: kind.into(),
        key: bytes(key),
        range_end: Bytes::new(),
        target_union: Some(target),
    }
}

/// Returns the condition that a key exists.
pub(crate) fn exists(key: impl AsRef<[u8]>) -> Compare {
    compare(key, CompareResult::Greater, TargetUnion::Version(0))
}

/// Returns the condition that a key does not exist.
pub(crate) fn is_missing(key: impl AsRef<[u8]>) -> Compare {
    compare(key, CompareResult::Equal, TargetUnion::Version(0))
}

/// Returns a watch with `prev_kv` set.
pub(crate) fn watch(key: impl AsRef<[u8]>, range_end: impl AsRef<[u8]>) -> WatchCreateRequest {
    let key = bytes(key);
    let range_end = bytes(range_end);
    WatchCreateRequest { key, range_end, prev_kv: true, ..WatchCreateRequest::default() }
}

pub(crate) fn grant(id: i64, ttl: i64) -> LeaseGrantRequest {
    LeaseGrantRequest { id, ttl }
}

pub(crate) fn revoke(id: i64) -> LeaseRevokeRequest {
    LeaseRevokeRequest { id }
}

pub(crate) fn time_to_live(id: i64) -> LeaseTimeToLiveRequest {
    LeaseTimeToLiveRequest { id, keys: true }
}

/// Returns a put of an empty value with a lease.
pub(crate) fn leased(key: &str, lease: i64) -> PutRequest {
    PutRequest { lease, ..put(key, "") }
}

pub(crate) fn lock(name: impl AsRef<[u8]>, lease: i64) -> LockRequest {
    LockRequest { name: bytes(name), lease }
}

pub(crate) fn unlock(key: impl AsRef<[u8]>) -> UnlockRequest {
    UnlockRequest { key: bytes(key) }
}

pub(crate) fn campaign(
    name: impl AsRef<[u8]>,
    lease: i64,
    value: impl AsRef<[u8]>,
) -> CampaignRequest {
    CampaignRequest { name: bytes(name), lease, value: bytes(value) }
}

pub(crate) fn leader(name: impl AsRef<[u8]>) -> LeaderRequest {
    LeaderRequest { name: bytes(name) }
}

pub(crate) fn proclaim(leader: LeaderKey, value: impl AsRef<[u8]>) -> ProclaimRequest {
    ProclaimRequest { leader: Some(leader), value: bytes(value) }
}

pub(crate) fn resign(leader: LeaderKey) -> ResignRequest {
    ResignRequest { leader: Some(leader) }
}

pub(crate) fn bytes(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}
