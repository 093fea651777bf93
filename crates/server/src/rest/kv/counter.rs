//! `POST /increment/K`: an atomic addition to a key (docs/using/keys.md#counters).

use axum::extract::Request;
use quorate_proto::v1::IncrementRequest;
use serde::{Deserialize, Serialize};

use super::etag::{Condition, with_etag};
use crate::api::counters;
use crate::member::Call;
use crate::rest::error::ApiError;
use crate::rest::lease::{LeaseId, Ttl};
use crate::rest::request::parameters::query;
use crate::rest::{Parsed, PathTail, Reply, request, response};

const EXAMPLE: &str =
    r#"{"by":-5} with any signed 64-bit integer, or no body to add 1; ttl is a query parameter"#;

/// The query parameter of the request.
#[derive(Deserialize)]
struct Params {
    /// The time to live of the key, if it has none yet.
    ttl: Option<Ttl>,
}

/// The body of the request.
#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Addend {
    by: i64,
}

impl Default for Addend {
    fn default() -> Self {
        Self { by: 1 }
    }
}

/// The response to an increment.
#[derive(Serialize)]
struct Sum {
    value: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<LeaseId>,
}

/// Handles `POST /increment/K`.
pub(crate) async fn increment(call: Call, PathTail(key): PathTail, request: Request) -> Reply {
    // Ignoring a condition could cause an unwanted write.
    if Condition::of(request.headers())?.is_some() {
        let error = "an increment has no precondition; omit If-Match and If-None-Match, or use PUT";
        return Err(ApiError::bad_request(error));
    }

    let Params { ttl } = query(request.uri())?;
    let Parsed { session, body, .. } = Parsed::of(&call, request).await?;
    let Addend { by } =
        if body.is_empty() { Addend::default() } else { request::json(&body, EXAMPLE)? };

    let request = IncrementRequest { key: key.into(), by, ttl: ttl.map_or(0, |Ttl(ttl)| ttl) };
    let reply = counters::increment(&call, session, request).await?;

    let sum = Sum { value: reply.value, lease: LeaseId::of(reply.lease) };
    Ok(with_etag(response::ok(&sum), super::revision(&reply.header)))
}
