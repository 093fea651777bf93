//! `/lease`: leases, which delete their keys if no client keeps them alive.

use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, Uri};
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};
use serde::{Deserialize, Serialize};

use super::error::ApiError;
use super::kv::listing::write_pair;
use super::request::encoding::Encoding;
use super::request::parameters::query;
use super::request::{self, idempotency};
use super::{Parsed, PathTail, Reply, parse, response};
use crate::api::leases;
use crate::member::Call;

const EXAMPLE: &str = r#"{"ttl":30}"#;

/// The mark of a grant whose lease no election may extend, until it is renewed. It is a header,
/// because members of 0.4 would reject a field or a parameter.
const DEADLINE: &str = "quorate-deadline";

/// A lease's id. It is a hexadecimal string, because many JSON parsers round 64-bit numbers.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub(super) struct LeaseId(pub(super) i64);

impl LeaseId {
    /// Converts the `lease` field of a key, in which 0 means no lease.
    pub(super) fn of(id: i64) -> Option<Self> {
        if id == 0 { None } else { Some(Self(id)) }
    }

    /// Parses the id in a request's path.
    fn of_path(PathTail(text): PathTail) -> Result<Self, ApiError> {
        text.try_into().map_err(ApiError::bad_request)
    }
}

impl TryFrom<String> for LeaseId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        const INVALID: &str = "the lease id is invalid; use the hexadecimal id from POST /lease";

        // The parser would accept a plus sign.
        if text.starts_with('+') {
            return Err(INVALID);
        }

        // A negative id is printed in two's complement, which only an unsigned type can parse.
        let id = u64::from_str_radix(&text, 16).map_err(|_| INVALID)?;
        Self::of(id.cast_signed()).ok_or(INVALID)
    }
}

impl From<LeaseId> for String {
    fn from(LeaseId(id): LeaseId) -> Self {
        format!("{id:x}")
    }
}

/// A positive time to live, in seconds.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "i64")]
pub(super) struct Ttl(pub(super) i64);

impl TryFrom<i64> for Ttl {
    type Error = &'static str;

    fn try_from(seconds: i64) -> Result<Self, Self::Error> {
        if seconds > 0 { Ok(Self(seconds)) } else { Err("the ttl must be at least 1 second") }
    }
}

/// The body of `POST /lease`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewLease {
    ttl: Ttl,
}

/// The response to a grant or a keep-alive.
#[derive(Serialize)]
struct Granted {
    lease: LeaseId,
    ttl: i64,
}

/// Handles `POST /lease`.
pub(crate) async fn grant(call: Call, request: Request) -> Reply {
    let has_deadline = request.headers().get(DEADLINE).is_some_and(|value| value == "true");
    let Parsed { session, body, .. } = Parsed::of(&call, request).await?;
    let NewLease { ttl: Ttl(ttl) } =
        parse(&call, body, |body| request::json(body, EXAMPLE)).await?;

    // With the id 0, the cluster chooses one.
    let request = LeaseGrantRequest { ttl, id: 0 };
    let result = if has_deadline {
        leases::grant_with_deadline(&call, session, request).await
    } else {
        leases::grant(&call, session, request).await
    };
    let lease = result.map_err(ApiError::with_grpc_text)?;

    let granted = Granted { lease: LeaseId(lease.id), ttl: lease.ttl };
    Ok(response::ok(&granted))
}

/// Handles `POST /lease/ID/keep-alive`.
pub(crate) async fn keep_alive(call: Call, id: PathTail) -> Reply {
    let lease = LeaseId::of_path(id)?;

    // The time to live of a missing lease is 0.
    let ttl = leases::keep_alive(&call, lease.0).await.map_err(ApiError::with_grpc_text)?;
    if ttl <= 0 {
        return Err(quorate_store::Error::LeaseNotFound.into());
    }

    Ok(response::ok(&Granted { lease, ttl }))
}

/// The query parameters of `GET /lease/ID`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Params {
    /// True to list the lease's keys.
    keys: bool,
}

/// Handles `GET /lease/ID`, and returns the remaining time of the lease, and optionally its keys.
pub(crate) async fn show(call: Call, id: PathTail, uri: Uri) -> Reply {
    let lease = LeaseId::of_path(id)?;
    let Params { keys } = query(&uri)?;

    let request = LeaseTimeToLiveRequest { id: lease.0, keys };
    let found = leases::time_to_live(&call, request).await.map_err(ApiError::with_grpc_text)?;
    // The time to live of a missing lease is -1.
    if found.ttl < 0 {
        return Err(quorate_store::Error::LeaseNotFound.into());
    }

    let body = response::fields(StatusCode::OK, |json| {
        json.field("lease", lease);
        json.field("ttl", found.ttl);
        json.field("granted_ttl", found.granted_ttl);

        if keys {
            json.name("keys").array(found.keys, |json, key| {
                json.object(|json| {
                    write_pair(json, key, None, Encoding::Json);
                });
            });
        }
    });
    Ok(body.line(&call))
}

/// Handles `GET /lease`.
pub(crate) async fn list(call: Call) -> Reply {
    let found =
        leases::list(&call, LeaseLeasesRequest {}).await.map_err(ApiError::with_grpc_text)?;

    let body = response::fields(StatusCode::OK, |json| {
        json.name("leases").array(found.leases, |json, lease| {
            json.short(LeaseId(lease.id));
        });
    });
    Ok(body.line(&call))
}

/// Handles `DELETE /lease/ID`.
pub(crate) async fn revoke(call: Call, id: PathTail, headers: HeaderMap) -> Reply {
    let session = idempotency::session(&headers)?;
    let LeaseId(id) = LeaseId::of_path(id)?;

    let request = LeaseRevokeRequest { id };
    leases::revoke(&call, session, request).await.map_err(ApiError::with_grpc_text)?;
    Ok(response::ok(&()))
}
