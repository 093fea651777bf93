//! The steps of a request to REST or to the status. The route's row controls each step.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, Method, Version, header};
use hyper::body::Body as _;
use quorate_http::account::Lifetime;
use quorate_http::upload::discard;

use super::authenticate;
use super::cors::Cors;
use super::paths::Match;
use super::usage::{wrong_path, wrong_verb};
use crate::common::endpoints::{Class, Rule, Size};
use crate::limits::sizes;
use crate::member::measurements::Measurements;
use crate::member::{Arrival, Call, LocalMember};
use crate::rest::error::{ApiError, with_denial_cause};
use crate::rest::request::{check_unused_body, is_long_poll, parameters};
use crate::status::Shared;
use crate::status::scrape::MayListTopics;

/// The size of a body that fits one frame of HTTP/2.
const SHORT_BODY_BYTES_MAX: u64 = 16 * 1024;

/// A request whose caller has not been checked yet.
///
/// The call begins only after the checks for web pages and for draining, because the audit log has
/// no line for a request that they reject.
pub(super) struct Unchecked {
    pub(super) found: Match,
    pub(super) arrival: Arrival,
    pub(super) measurements: Measurements,
}

/// Serves a request, unless it comes from a web page that may not use this member.
pub(super) async fn serve(
    cors: &Cors,
    shared: &Arc<Shared>,
    unchecked: Unchecked,
    mut request: Request,
) -> Response {
    let class = unchecked.found.class();
    if class == Class::Probe && may_list_topics(cors, &unchecked.arrival, &request) {
        request.extensions_mut().insert(MayListTopics);
    }

    let verb = request.method().clone();
    let allowed_verbs = match unchecked.found {
        Match::Path(resource) => Some(resource.allowed_verbs()),
        Match::Route(..) | Match::Nothing => None,
    };

    let respond = |request| run_unless_draining(shared, unchecked, request);
    let mut response = cors.guard(request, class, respond).await;

    if let Some(verbs) = allowed_verbs {
        response.headers_mut().entry(header::ALLOW).or_insert(verbs);
    }

    fitted_to(&verb, response)
}

/// States the length of a response, and omits its body if `verb` is `HEAD`. In HTTP/2, a body would
/// make that response malformed.
pub(super) fn fitted_to(verb: &Method, mut response: Response) -> Response {
    if let Some(length) = response.size_hint().exact() {
        response.headers_mut().entry(header::CONTENT_LENGTH).or_insert(HeaderValue::from(length));
    }
    if verb == Method::HEAD {
        *response.body_mut() = Body::empty();
    }
    response
}

/// Returns true if a probe passes the checks that protect the topics of a cluster without users.
/// A metrics URL may lack TLS, and a probe is served for any host.
fn may_list_topics(cors: &Cors, arrival: &Arrival, request: &Request) -> bool {
    let has_certificate = arrival.source.certificate.is_some();
    let needs_certificate = cors.member.security.requires_client_certificate;

    (has_certificate || !needs_certificate) && cors.allows_host(request)
}

/// Runs a request, unless the member is draining.
async fn run_unless_draining(
    shared: &Arc<Shared>,
    unchecked: Unchecked,
    request: Request,
) -> Response {
    if unchecked.found.class().is_diagnostic() {
        return run(shared, unchecked, request).await;
    }

    let member = &shared.member;
    if let Err(error) = member.check_draining() {
        skip_body(member, request).await;
        return ApiError::from(error).into_response();
    }

    let response = member.unless_draining(run(shared, unchecked, request)).await;
    response.unwrap_or_else(|error| ApiError::from(error).into_response())
}

/// Begins and admits the call, and passes it to its handler.
async fn run(shared: &Arc<Shared>, unchecked: Unchecked, mut request: Request) -> Response {
    let Unchecked { found, arrival, measurements } = unchecked;
    let member = &shared.member;
    let call = Call::begin(member, arrival, found.endpoint(), request.headers(), measurements);

    if let Err(error) = admit(&call, &found, &mut request).await {
        let response = with_denial_cause(error.into_response(), &call);
        authenticate::audit(&call, &response);
        skip_body(member, request).await;
        return response;
    }

    let response = with_denial_cause(handle(shared, &call, found, request).await, &call);
    authenticate::audit(&call, &response);
    response
}

/// Checks the caller and the inputs of a call, and charges the call to that caller.
async fn admit(call: &Call, found: &Match, request: &mut Request) -> Result<(), ApiError> {
    authenticate::check_http(call).await?;

    // Without a route, the error should concern the path or the verb. A link to the dashboard may
    // have any query, which changes nothing.
    if let Match::Route(route, _) = found
        && route.class != Class::Probe
        && route.endpoint.name != "GET /"
    {
        parameters::check(route.parameters, request.uri())?;
    }

    // The wait of a `POST` is in its body, whose charge already depends on the lifetime.
    let is_lasting = found.class() == Class::Waiting || is_long_poll(request.uri());
    let lifetime = if is_lasting { Lifetime::Lasting } else { Lifetime::Short };

    // A public route identifies nobody, so the presumed owner stays.
    let is_public = found.endpoint().rule == Rule::Public;
    let account = call.account();
    let owner = if is_public { account.owner() } else { call.owner() };

    if account.settle(owner, lifetime).is_err() {
        call.member.telemetry.metrics.refused_calls.increment();
        return Err(ApiError::too_many_requests());
    }

    if let Match::Route(route, _) = found
        && !is_public
    {
        // The limit is that of every later read of the body.
        request.extensions_mut().insert(route.size);
        if route.size == Size::Empty {
            check_unused_body(call, request).await?;
        }
    }
    Ok(())
}

/// Passes an admitted call to its handler, or reports that it has none.
async fn handle(shared: &Arc<Shared>, call: &Call, found: Match, mut request: Request) -> Response {
    let (route, variable) = match found {
        Match::Route(route, variable) => (route, variable),
        Match::Path(resource) => {
            return wrong_verb(request.method(), resource.path()).into_response();
        }
        Match::Nothing => {
            return wrong_path(request.method(), request.uri().path()).into_response();
        }
    };

    // A public route needs no call. It reads no body, and its response is small or shared.
    if route.endpoint.rule != Rule::Public {
        request.extensions_mut().insert(call.clone());
    }
    if let Some(variable) = variable {
        request.extensions_mut().insert(variable);
    }

    (route.handler)(request, shared.clone()).await
}

/// Discards the body of a rejected request. In HTTP/1, the client could otherwise miss the error.
///
/// HTTP/2 resets the stream after the response instead. Some versions of curl then drop the
/// response, so a short body of a known length is awaited there too.
pub(super) async fn skip_body(member: &LocalMember, request: Request) {
    let length = request.body().size_hint().exact();
    let is_short = length.is_some_and(|length| length <= SHORT_BODY_BYTES_MAX);

    if request.version() < Version::HTTP_2 || is_short {
        let bytes_max = sizes::rest_body(Size::Data, member.settings.request_bytes_max);
        discard(&mut request.into_body(), bytes_max).await;
    }
}
