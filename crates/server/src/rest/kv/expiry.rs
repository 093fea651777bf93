//! Keys that expire: `?ttl=SECONDS` or `?lease=ID` on a put.

use axum::http::Uri;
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
}
