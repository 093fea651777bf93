//! The HTTP API (docs/using/rest.md), the health endpoints and the dashboard.
//!
//! Any member accepts any request. Writes are forwarded to the leader, and reads are linearizable.
//! Bodies are JSON, and errors have the form `{"success":false,"error":…}`. The responses of the
//! queue endpoints must not change, because clients compare them byte for byte.
//!
//! Invariants:
//! - No client input causes a 5xx status other than 503. A rejected request changes nothing.
//! - Request bodies have size and time limits, and share the memory budget with gRPC
//!   ([`crate::limits::metered_body`]).
//! - A request with an unknown or repeated query parameter is rejected, unless it is a probe.
//! - Third-party pages cannot use a member through a browser ([`cors`]).
//! - A retry with the same `Idempotency-Key` is applied at most once ([`idempotency`]).
//! - The OpenAPI document lists exactly the routes in [`table`], which excludes the dashboard.

mod cors;
pub(crate) mod error;
mod execute;
mod kv;
mod lease;
mod lock;
pub(crate) mod login;
mod queue;
pub(crate) mod request;
pub(crate) mod response;

use std::sync::Arc;

use axum::extract::rejection::PathRejection;
use axum::extract::{FromRequestParts, Path, Request};
use axum::http::header;
use axum::http::request::Parts;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post, put};
use tokio::sync::Semaphore;

pub use cors::WebAccess;
pub(crate) use cors::{OverTls, Via, guarded, is_cross_origin};
use error::ApiError;
use kv::{listing, watch};
pub(crate) use request::access::skip_body;
use request::{encoding, idempotency};

use crate::member::LocalMember;
use crate::metrics::scrapes::Scrapes;
use crate::status::{self, cluster, dashboard, health};

/// The body size limit as a multiple of the request size limit, to allow for JSON escapes and
/// base64.
const BODY_PER_REQUEST: usize = 2;
/// The additional bytes allowed for the surrounding JSON.
const BODY_MARGIN: usize = 64 * 1024;

/// The state shared by all handlers.
#[derive(Clone, Debug)]
pub(crate) struct Web {
    pub(crate) member: Arc<LocalMember>,
    access: Arc<WebAccess>,
    /// The maximum size of a request body.
    body_max: usize,
    /// The cached response to `GET /cluster`.
    pub(crate) cluster_cache: Arc<cluster::Cache>,
    /// The permits for watches.
    watches: Arc<Semaphore>,
    pub(crate) scrapes: Arc<Scrapes>,
}

impl Web {
    pub(crate) fn new(member: Arc<LocalMember>, access: WebAccess) -> Self {
        let body_max =
            member.request_bytes_max.saturating_mul(BODY_PER_REQUEST).saturating_add(BODY_MARGIN);
        Self {
            member,
            access: Arc::new(access),
            body_max,
            cluster_cache: Arc::default(),
            watches: watch::permits(),
            scrapes: Arc::default(),
        }
    }
}

/// Returns every API path with its handlers.
fn table() -> Vec<(&'static str, MethodRouter<Web>)> {
    vec![
        ("/topic", put(queue::create_topic).get(queue::list_topics)),
        ("/topic/{*topic}", get(queue::show_topic)),
        ("/message", put(queue::append_message)),
        ("/message/{*topic}", get(queue::take_message)),
        ("/ack", post(queue::ack_message)),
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
        ("/status", get(status::show)),
        ("/cluster", get(cluster::show)),
        ("/version", get(health::version)),
        ("/health", get(health::health)),
        ("/metrics", get(health::metrics)),
        ("/livez", get(health::livez)),
        ("/livez/{check}", get(health::livez)),
        ("/readyz", get(health::readyz)),
        ("/readyz/{check}", get(health::readyz)),
        ("/openapi.json", get(openapi)),
    ]
}

/// The probe paths, which are served to all clients and under any load.
const PROBES: [&str; 5] = ["/health", "/livez", "/metrics", "/readyz", "/version"];

pub(crate) fn is_probe(path: &str) -> bool {
    PROBES.contains(&path) || path.starts_with("/livez/") || path.starts_with("/readyz/")
}

/// Returns true for a path that shows the state of a member, and so must work while it is draining.
fn is_diagnostic(path: &str) -> bool {
    is_probe(path)
        || matches!(path, "/status" | "/cluster" | "/login" | "/logout" | "/openapi.json")
        || dashboard::is_asset(path)
}

/// Returns the error for an ordinary request on a connection that serves only probes.
pub(crate) fn too_many_connections() -> Response {
    ApiError::too_many_requests().into_response()
}

/// Returns the error for a request that only another listener serves.
pub(crate) fn wrong_listener(advice: &'static str) -> Response {
    ApiError::not_found(advice).into_response()
}

/// Returns the error for a request to a metrics URL whose method could change something.
pub(crate) fn wrong_method() -> Response {
    ApiError::get_only().into_response()
}

/// Builds the HTTP router.
pub(crate) fn routes(web: Web) -> axum::Router {
    (table().into_iter().chain(dashboard::table()))
        .fold(axum::Router::new(), |router, (path, methods)| router.route(path, methods))
        .fallback(async || {
            ApiError::not_found("not found; see /openapi.json for the available paths")
        })
        .method_not_allowed_fallback(async || ApiError::method_not_allowed())
        .layer(from_fn_with_state(web.clone(), cors::guard))
        .with_state(web)
}

/// An extractor for the variable part of a path.
struct PathTail(String);

impl<S: Send + Sync> FromRequestParts<S> for PathTail {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let rest: Result<Path<String>, PathRejection> =
            Path::from_request_parts(parts, state).await;
        match rest {
            Ok(Path(rest)) => Ok(Self(rest)),
            Err(error) => Err(ApiError::bad_request(format!(
                "{}; the path must be percent-encoded UTF-8",
                error.body_text()
            ))),
        }
    }
}

/// The common parts of a write request, in the order in which they are validated.
struct Parsed {
    head: Option<quorate_replica::sessions::RequestHeader>,
    encoding: encoding::Encoding,
    body: bytes::Bytes,
}

impl Parsed {
    async fn of(web: &Web, request: Request) -> Result<Self, ApiError> {
        let head = idempotency::head(request.headers())?;
        let encoding = encoding::Encoding::of(request.uri())?;
        let body = request::read(request, web.body_max).await?;
        Ok(Self { head, encoding, body })
    }
}

/// The OpenAPI document. It is written by hand, and tests compare it with the server.
pub(crate) const OPENAPI: &str = include_str!("openapi.json");

/// Handles `GET /openapi.json`.
async fn openapi() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;

    /// This test compares only the paths. An integration test compares their methods on a running
    /// member.
    #[test]
    fn every_path_is_in_the_document_and_the_other_way_round() {
        let document: Value = serde_json::from_str(OPENAPI).unwrap();
        let documented: BTreeSet<_> =
            document["paths"].as_object().unwrap().keys().cloned().collect();
        let served: BTreeSet<_> =
            table().into_iter().map(|(path, _)| path.replace("{*", "{")).collect();
        assert_eq!(documented, served);
    }

    #[test]
    fn every_file_of_the_dashboard_has_a_rule() {
        use crate::common::methods::{Rule, of_http};
        for (path, _) in dashboard::table() {
            assert_eq!(of_http(&http::Method::GET, path).1, Rule::Public, "{path}");
        }
    }

    #[test]
    fn the_document_is_of_this_version() {
        let document: Value = serde_json::from_str(OPENAPI).unwrap();
        assert_eq!(document["info"]["version"], env!("CARGO_PKG_VERSION"));
    }
}
