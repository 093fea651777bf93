//! Keys that expire: `?ttl=SECONDS` or `?lease=ID` on a put.

use axum::http::{StatusCode, Uri};
use axum::response::Response;
use quorate_replica::sessions::RequestHeader;
use serde::Deserialize;

use super::listing::query;
use crate::coordination::leases::{self, PutLease};
use crate::http::Web;
use crate::http::error::ApiError;
use crate::http::lease::{LeaseId, Ttl};

/// The lifetime of the keys of a put.
#[derive(Clone, Copy, Debug)]
pub(super) enum Expiry {
    Never,
    /// The keys are attached to a new lease.
    After(Ttl),
    /// The keys are attached to an existing lease.
    With(LeaseId),
}

#[derive(Deserialize)]
struct Params {
    ttl: Option<Ttl>,
    lease: Option<LeaseId>,
}

impl Expiry {
    /// Parses the lifetime from the query string.
    pub(super) fn of(uri: &Uri) -> Result<Self, ApiError> {
        let Params { ttl, lease } = query(uri)?;
        match (ttl, lease) {
            (None, None) => Ok(Self::Never),
            (Some(ttl), None) => Ok(Self::After(ttl)),
            (None, Some(lease)) => Ok(Self::With(lease)),
            (Some(_), Some(_)) => Err(ApiError::bad_request("ttl and lease: send one of the two")),
        }
    }

    /// Runs `put` with the value for its `lease` field, and grants the lease if necessary.
    pub(super) async fn with_lease<F: Future<Output = Result<Response, ApiError>>>(
        self,
        web: &Web,
        head: Option<&RequestHeader>,
        put: impl FnOnce(i64) -> F,
    ) -> Result<Response, ApiError> {
        let lease = match self {
            Self::Never => PutLease { id: 0, is_new: false },
            Self::After(Ttl(ttl)) => leases::grant_for_put(&web.member, head, ttl).await?,
            Self::With(LeaseId(id)) => PutLease { id, is_new: false },
        };
        let outcome = put(lease.id).await;
        // A client that polls with a condition must not leave one lease for each attempt. After
        // other errors, the put may still be applied.
        let status = outcome.as_ref().map_or_else(ApiError::status, Response::status);
        if [StatusCode::PRECONDITION_FAILED, StatusCode::LOCKED, StatusCode::FORBIDDEN]
            .contains(&status)
            && let Err(error) = leases::revoke_unused(&web.member, lease).await
        {
            tracing::debug!("the unused lease {:x} was not revoked: {}", lease.id, error.message());
        }
        outcome
    }
}
