//! Keys that expire: `?ttl=SECONDS`, `?lease=ID` or `?keep_ttl=true` on a put.

use axum::http::Uri;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{ExpiringPut, PutRequest, TxnRequest};
use serde::Deserialize;

use crate::rest::error::ApiError;
use crate::rest::lease::{LeaseId, Ttl};
use crate::rest::request::parameters::query;

/// The lifetime of the keys of a put.
#[derive(Clone, Copy, Debug)]
pub(super) enum Expiry {
    Never,
    /// The keys are attached to a new lease, which ends with its last key.
    After(Ttl),
    /// The keys are attached to an existing lease.
    With(LeaseId),
    /// The keys must exist, and each keeps the lease that it has.
    Kept,
}

#[derive(Deserialize)]
struct Params {
    ttl: Option<Ttl>,
    lease: Option<LeaseId>,
    #[serde(default)]
    keep_ttl: bool,
}

impl Expiry {
    /// Parses the lifetime from the query string.
    pub(super) fn of(uri: &Uri) -> Result<Self, ApiError> {
        let Params { ttl, lease, keep_ttl } = query(uri)?;

        match (ttl, lease) {
            (None, None) if keep_ttl => Ok(Self::Kept),
            (Some(_), _) | (_, Some(_)) if keep_ttl => Err(keeps_and_sets()),
            (None, None) => Ok(Self::Never),
            (Some(ttl), None) => Ok(Self::After(ttl)),
            (None, Some(lease)) => Ok(Self::With(lease)),
            (Some(_), Some(_)) => Err(has_ttl_and_lease()),
        }
    }
}

/// Gives a time to live to a put of a transaction. Fails if the put names a lease.
pub(super) fn expiring(put: &PutRequest, Ttl(ttl): Ttl) -> Result<Request, ApiError> {
    if put.lease != 0 {
        return Err(has_ttl_and_lease());
    }

    let PutRequest { key, value, prev_kv, .. } = put.clone();
    Ok(Request::RequestExpiringPut(ExpiringPut { key, value, ttl, prev_kv }))
}

/// Gives a time to live to those puts of both branches that have none of their own.
pub(super) fn expire_puts(txn: &mut TxnRequest, ttl: Ttl) -> Result<(), ApiError> {
    // Without a put, the TTL was meant for the counter, which would stay forever.
    let has_put = txn.operations().any(|operation| matches!(operation, Request::RequestPut(_)));
    let has_lasting_counter = txn.operations().any(
        |operation| matches!(operation, Request::RequestIncrement(increment) if increment.ttl == 0),
    );
    if has_lasting_counter && !has_put {
        return Err(ApiError::bad_request(
            "?ttl= applies only to puts, so nothing would expire; give a counter its own, as in \
             {\"increment\":{\"key\":\"calls\",\"ttl\":60}}",
        ));
    }

    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        if let Some(Request::RequestPut(put)) = &op.request {
            op.request = Some(expiring(put, ttl)?);
        }
    }
    Ok(())
}

/// Makes the puts of both branches keep the leases of their keys. Fails if a put names a lease or
/// a time to live.
pub(super) fn keep_leases(txn: &mut TxnRequest) -> Result<(), ApiError> {
    if txn.operations().any(|operation| matches!(operation, Request::RequestExpiringPut(_))) {
        return Err(keeps_and_sets());
    }

    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        let Some(Request::RequestPut(put)) = &mut op.request else { continue };
        if put.lease != 0 {
            return Err(keeps_and_sets());
        }

        put.ignore_lease = true;
    }

    Ok(())
}

fn keeps_and_sets() -> ApiError {
    ApiError::bad_request("keep_ttl keeps the key's expiry, so it excludes ttl and lease; send one")
}

fn has_ttl_and_lease() -> ApiError {
    ApiError::bad_request("ttl and lease: send one of the two")
}
