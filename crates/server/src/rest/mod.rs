//! The HTTP API (docs/reference/rest.md).
//!
//! Any member accepts any request. Writes are forwarded to the leader, and reads are linearizable.
//! Bodies are JSON, and errors have the form `{"success":false,"error":…}`. The responses of
//! `/topic` and `/message` gain fields only on request, because clients compare their bytes.
//!
//! Invariants:
//! - No client input causes a 5xx status other than 503 and 507.
//! - A rejected request changes nothing.
//! - Request bodies have a size limit, and share the memory budget with gRPC
//!   ([`quorate_http::upload`]).
//! - An unknown or repeated field or query parameter is rejected, unless the request is a probe.
//! - Third-party pages cannot use a member through a browser (`router::cors`).
//! - A retry with the same `Idempotency-Key` is applied at most once ([`idempotency`]).
//! - The OpenAPI document lists exactly the [`routes`] and those of the status.

pub(crate) mod error;
mod execute;
mod json;
mod kv;
mod lease;
mod lock;
pub(crate) mod login;
mod queue;
pub(crate) mod request;
pub(crate) mod response;

use std::convert::Infallible;

use axum::extract::{FromRequestParts, Path, Request};
use axum::http::header;
use axum::http::request::Parts;
use axum::response::IntoResponse;
use axum::routing::{MethodRouter, get, post, put};
use bytes::Bytes;
use quorate_replica::sessions::RequestHeader;

use self::error::ApiError;
use self::kv::{listing, txn, watch};
use self::queue::{cleanup, deliveries, messages, topics};
use self::request::encoding::Encoding;
use self::request::idempotency;
use self::response::Reply;
use crate::limits::sizes;
use crate::member::Call;

impl<S: Sync> FromRequestParts<S> for Call {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(parts.extensions.remove().expect("each route that is not public receives its call"))
    }
}

/// Returns every path with its handlers.
pub(crate) fn routes() -> Vec<(&'static str, MethodRouter)> {
    vec![
        ("/topic", put(topics::create).get(topics::list)),
        ("/topic/{*topic}", get(topics::show).patch(topics::update).delete(topics::delete)),
        ("/message", put(messages::append_one)),
        ("/message/{*topic}", get(messages::take_one)),
        ("/messages", put(messages::append)),
        ("/messages/{*topic}", get(messages::peek)),
        ("/take", post(messages::take)),
        ("/wait", post(messages::wait)),
        ("/ack", post(deliveries::ack)),
        ("/extend", post(deliveries::extend)),
        ("/nack", post(deliveries::nack)),
        ("/redrive", post(cleanup::redrive)),
        ("/purge", post(cleanup::purge)),
        ("/txn", post(txn::run)),
        ("/kv", get(listing::list).put(kv::put_all).delete(listing::remove)),
        ("/kv/{*key}", get(kv::read).put(kv::write).delete(kv::delete)),
        ("/lease", get(lease::list).post(lease::grant)),
        ("/lease/{id}", get(lease::show).delete(lease::revoke)),
        ("/lease/{id}/keep-alive", post(lease::keep_alive)),
        ("/lock/{*name}", get(lock::show).post(lock::acquire).delete(lock::release)),
        ("/executeCommand", post(execute::run)),
        ("/watch", get(watch::stream)),
        ("/login", get(login::show).post(login::log_in)),
        ("/logout", post(login::log_out)),
        ("/openapi.json", get(openapi)),
    ]
}

/// An extractor for the variable part of a path.
pub(crate) struct PathTail(String);

impl<S: Send + Sync> FromRequestParts<S> for PathTail {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        match Path::<String>::from_request_parts(parts, state).await {
            Ok(Path(tail)) => Ok(Self(tail)),
            Err(rejection) => {
                let cause = rejection.body_text();
                let error = format!("{cause}; the path must be percent-encoded UTF-8");
                Err(ApiError::bad_request(error))
            }
        }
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

        let bytes_max = sizes::rest_body(call.member.settings.request_bytes_max);
        let body = request::read(call.account(), request, bytes_max).await?;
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

/// The OpenAPI document. It is written by hand, and tests compare it with the server.
pub(crate) const OPENAPI: &str = include_str!("openapi.json");

/// Handles `GET /openapi.json`.
async fn openapi() -> impl IntoResponse {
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
