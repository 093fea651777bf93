//! The HTTP API (docs/reference/rest.md).
//!
//! Any member accepts any request. Writes are forwarded to the leader, and reads are linearizable.
//! Bodies are JSON, and errors have the form `{"success":false,"error":…}`. The responses of
//! `/topic` and `/message` gain fields only on request, because clients compare their bytes.
//!
//! Invariants:
//! - No client input causes a 5xx status other than 503 and 507.
//! - A rejected request changes nothing.
//! - The error for an invalid body has the path of the wrong field, and shows a valid body.
//! - Request bodies have a size limit, and share the memory budget with gRPC
//!   ([`quorate_http::upload`]).
//! - An unknown or repeated field or query parameter is rejected, unless the request is a probe.
//! - Third-party pages cannot use a member through a browser (`router::cors`).
//! - A retry with the same `Idempotency-Key` is applied at most once ([`idempotency`]).
//! - The OpenAPI document lists exactly the routes of `router/routes.rs`, except the dashboard.

pub(crate) mod error;
pub(crate) mod execute;
mod json;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod login;
pub(crate) mod queue;
pub(crate) mod request;
pub(crate) mod response;

use std::borrow::Cow;
use std::convert::Infallible;

use axum::extract::{FromRequestParts, Request};
use axum::http::header;
use axum::http::request::Parts;
use axum::response::IntoResponse;
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use quorate_replica::sessions::RequestHeader;

use self::error::ApiError;
use self::request::encoding::Encoding;
use self::request::idempotency;
use self::response::Reply;
use crate::member::Call;

impl<S: Sync> FromRequestParts<S> for Call {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(parts.extensions.remove().expect("each route that is not public receives its call"))
    }
}

/// The variable part of a request's path, which the router has found.
#[derive(Clone)]
pub(crate) struct PathVariable {
    /// Its name in the route.
    name: &'static str,
    /// Its value, or `None` if the percent-encoding does not decode to UTF-8.
    value: Option<String>,
}

impl PathVariable {
    pub(crate) fn new(name: &'static str, encoded: &str) -> Self {
        let value = percent_decode_str(encoded).decode_utf8().ok();
        Self { name, value: value.map(Cow::into_owned) }
    }
}

/// An extractor for the variable part of a path.
pub(crate) struct PathTail(String);

impl<S: Sync> FromRequestParts<S> for PathTail {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let PathVariable { name, value } =
            parts.extensions.remove().expect("the route of this handler has a variable");

        value.map(Self).ok_or_else(|| {
            ApiError::bad_request(format!(
                "Invalid URL: Invalid UTF-8 in `{name}`; the path must be percent-encoded UTF-8"
            ))
        })
    }
}

/// The common parts of a write request, in the order in which they are validated.
struct Parsed {
    session: Option<RequestHeader>,
    encoding: Encoding,
    body: Bytes,
}

impl Parsed {
    async fn of(call: &Call, request: Request) -> Result<Self, ApiError> {
        let session = idempotency::session(request.headers())?;
        let encoding = Encoding::of(request.uri())?;

        let body = request::read(call, request).await?;
        Ok(Self { session, encoding, body })
    }
}

/// Parses a body. A large one waits for its caller's turn on another thread.
async fn parse<T: Send + 'static>(
    call: &Call,
    body: Bytes,
    parser: impl FnOnce(&[u8]) -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    let decoders = &call.member.resources.decoders;
    decoders.decode(call.owner(), body.len(), move || parser(&body)).await?
}

/// The OpenAPI document. It is written by hand, and only tests parse it, to compare it with the
/// server.
pub(crate) const OPENAPI: &str = include_str!("openapi.json");

/// Handles `GET /openapi.json`.
pub(crate) async fn openapi() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn the_document_is_of_this_version() {
        let document: Value = serde_json::from_str(OPENAPI).unwrap();
        assert_eq!(document["info"]["version"], env!("CARGO_PKG_VERSION"));
    }
}
