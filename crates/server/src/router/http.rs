//! The steps of a request to REST or to the status. The route's row controls the check.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::Version;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use hyper::body::Body as _;
use quorate_http::account::Lifetime;
use quorate_http::upload::discard;

use super::authenticate;
use super::cors::Cors;
use crate::common::methods::{Row, Rule};
use crate::common::routes::{self, is_probe};
use crate::limits::sizes;
use crate::member::measurements::Measurements;
use crate::member::{Arrival, Call, LocalMember};
use crate::rest;
use crate::rest::error::{ApiError, with_denial_cause};
use crate::rest::request::{check_unused_body, is_long_poll, parameters};
use crate::status::{self, MayListTopics, dashboard};

/// The size of a body that fits one frame of HTTP/2.
const SHORT_BODY_BYTES_MAX: u64 = 16 * 1024;

/// The extension that each request for [`router`] must have.
///
/// The call begins only after the checks for web pages and for draining, because the audit log has
/// no line for a request that they reject.
#[derive(Clone)]
pub(super) struct Unchecked {
    pub(super) arrival: Arrival,
    pub(super) measurements: Measurements,
}

/// Joins the routes of REST and of the status behind the common steps.
pub(super) fn router(cors: &Arc<Cors>) -> axum::Router {
    let routes = rest::routes().into_iter().chain(status::routes(&cors.member));
    let assets = dashboard::routes(cors.member.settings.dev_urls.as_ref());

    let mut router = axum::Router::new();
    for (path, methods) in routes.chain(assets) {
        router = router.route(path, methods);
    }

    let not_found =
        async || ApiError::not_found("not found; see /openapi.json for the available paths");
    router
        .fallback(not_found)
        .method_not_allowed_fallback(async || ApiError::method_not_allowed())
        .layer(from_fn_with_state(cors.clone(), serve))
}

/// Runs a request, unless it comes from a web page that may not use this member.
async fn serve(State(cors): State<Arc<Cors>>, mut request: Request, next: Next) -> Response {
    if request.uri().path() == "/metrics" && may_list_topics(&cors, &request) {
        request.extensions_mut().insert(MayListTopics);
    }

    cors.guard(request, |request| run_unless_draining(&cors.member, request, next)).await
}

/// Returns true if a scrape passes the checks that protect the topics of a cluster without users.
/// A metrics URL may lack TLS, and a probe is served for any host.
fn may_list_topics(cors: &Cors, request: &Request) -> bool {
    let unchecked = request.extensions().get::<Unchecked>();
    let has_certificate = unchecked.is_some_and(|call| call.arrival.source.certificate.is_some());
    let needs_certificate = cors.member.security.requires_client_certificate;

    (has_certificate || !needs_certificate) && cors.allows_host(request)
}

/// Runs a request, unless the member is draining.
async fn run_unless_draining(member: &Arc<LocalMember>, request: Request, next: Next) -> Response {
    if is_diagnostic(request.uri().path()) {
        return run(member, request, next).await;
    }

    if let Err(error) = member.check_draining() {
        skip_body(member, request).await;
        return ApiError::from(error).into_response();
    }

    let response = member.unless_draining(run(member, request, next)).await;
    response.unwrap_or_else(|error| ApiError::from(error).into_response())
}

/// Begins and admits the call, and passes it to its handler.
async fn run(member: &Arc<LocalMember>, mut request: Request, next: Next) -> Response {
    let Unchecked { arrival, measurements } =
        request.extensions_mut().remove().expect("the router marks each request");
    let row = routes::find(request.method(), request.uri().path());
    let call = Call::begin(member, arrival, row, request.headers(), measurements);

    if let Err(error) = admit(&call, row, &mut request).await {
        let response = with_denial_cause(error.into_response(), &call);
        authenticate::audit(&call, &response);
        skip_body(member, request).await;
        return response;
    }

    // A public route needs no call. It reads no body, and its response is small or shared.
    if row.rule != Rule::Public {
        request.extensions_mut().insert(call.clone());
    }

    let response = with_denial_cause(next.run(request).await, &call);
    authenticate::audit(&call, &response);
    response
}

/// Checks the caller and the inputs of a call, and charges the call to that caller.
async fn admit(call: &Call, row: Row, request: &mut Request) -> Result<(), ApiError> {
    authenticate::check(call).await.map_err(ApiError::with_grpc_text)?;
    parameters::check(row.name, request.uri())?;

    // The wait of a `POST` is in its body, whose charge already depends on the lifetime.
    let may_wait = matches!(row.name, "GET /watch" | "POST /take" | "POST /wait");
    let is_lasting = may_wait || is_long_poll(request.uri());
    let lifetime = if is_lasting { Lifetime::Lasting } else { Lifetime::Short };

    // A public route identifies nobody, so the presumed owner stays.
    let account = call.account();
    let owner = if row.rule == Rule::Public { account.owner() } else { call.owner() };

    if account.settle(owner, lifetime).is_err() {
        call.member.telemetry.metrics.refused_calls.increment();
        return Err(ApiError::too_many_requests());
    }

    if row.rule != Rule::Public {
        check_unused_body(call, row.name, request).await?;
    }
    Ok(())
}

/// Discards the body of a rejected request. In HTTP/1, the client could otherwise miss the error.
///
/// HTTP/2 resets the stream after the response instead. Some versions of curl then drop the
/// response, so a short body of a known length is awaited there too.
pub(super) async fn skip_body(member: &LocalMember, request: Request) {
    let length = request.body().size_hint().exact();
    let is_short = length.is_some_and(|length| length <= SHORT_BODY_BYTES_MAX);

    if request.version() < Version::HTTP_2 || is_short {
        let bytes_max = sizes::rest_body(member.settings.request_bytes_max);
        discard(&mut request.into_body(), bytes_max).await;
    }
}

/// Returns true for a path that shows the state of a member, and so must work while it is draining.
fn is_diagnostic(path: &str) -> bool {
    is_probe(path)
        || routes::is_report(path)
        || matches!(path, "/login" | "/logout" | "/openapi.json")
        || dashboard::is_asset(path)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// An integration test also compares the methods of each path, on a running member.
    #[test]
    fn the_document_has_exactly_the_served_paths() {
        let document: serde_json::Value = serde_json::from_str(rest::OPENAPI).unwrap();
        let documented =
            BTreeSet::from_iter(document["paths"].as_object().unwrap().keys().cloned());
        let of_rest = rest::routes().into_iter().map(|(path, _)| path);
        let served = of_rest.chain(status::table().map(|(path, _)| path));
        assert_eq!(documented, served.map(|path| path.replace("{*", "{")).collect());
    }

    #[test]
    fn every_file_of_the_dashboard_is_public() {
        for (path, _) in dashboard::routes(None) {
            assert_eq!(routes::find(&http::Method::GET, path).rule, Rule::Public, "{path}");
        }
    }
}
