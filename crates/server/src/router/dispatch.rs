//! The router of the client ports, which passes each request to gRPC, the gateway or HTTP.

use std::convert::Infallible;
use std::sync::Arc;

use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::TryFutureExt;
use http::{HeaderMap, Method as Verb, Request, Response, StatusCode, Version, header};
use hyper::body::Body as _;
use quorate_http::account::{Account, Lifetime};
use quorate_http::budget::Owner;
use quorate_http::delivery::{ActiveCall, CallBody, Outgoing};
use quorate_http::listen::{Client, ResponseFuture, Scope, is_grpc};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::StdError;
use tonic_health::pb::health_server::{HealthServer, SERVICE_NAME as HEALTH};
use tonic_health::server::{HealthReporter, HealthService};
use tower::Service;

use super::cors::{Cors, OverTls, WebAccess, is_foreign};
use super::http::{Unchecked, fitted_to, skip_body};
use super::paths::Match;
use super::{authenticate, grpc, health, routes};
use crate::common::endpoints::{Class, Size, UNKNOWN};
use crate::common::{Error, status_of};
use crate::gateway::{self, Gateway, Route, is_etcd_path, is_gateway_path};
use crate::grpc::{methods, no_method, no_service};
use crate::limits::sizes;
use crate::member::auth::Source;
use crate::member::auth::caller::{accepts_any_certificate, presumed_user};
use crate::member::measurements::Measurements;
use crate::member::{Arrival, Call, LocalMember};
use crate::rest::error::ApiError;
use crate::status::Shared;

/// The services behind the client URLs of a member.
pub(crate) struct Router {
    pub(super) member: Arc<LocalMember>,
    cors: Cors,
    /// The state of the HTTP handlers.
    shared: Arc<Shared>,
    gateway: Option<Gateway>,
    /// The standard gRPC health service. It is a probe, and has no row in the table of methods.
    health: HealthServer<HealthService>,
}

impl Router {
    pub(crate) fn new(
        member: &Arc<LocalMember>,
        health: HealthReporter,
        access: WebAccess,
        enable_gateway: bool,
    ) -> Arc<Self> {
        let cors = Cors { member: member.clone(), access };
        let shared = Shared::new(member);

        let json_bytes_max = sizes::gateway_body(Size::Data, member.settings.request_bytes_max);
        let decoders = member.resources.decoders.clone();
        let gateway = enable_gateway.then(|| Gateway::new(decoders, json_bytes_max));

        let health = HealthServer::new(HealthService::from_health_reporter(health))
            .max_decoding_message_size(health::REQUEST_BYTES_MAX);

        Arc::new(Self { member: member.clone(), cors, shared, gateway, health })
    }

    /// Returns the owner of a new call's charges, until its caller is checked.
    pub(super) fn presumed_owner(&self, client: &Client, headers: &HeaderMap) -> Owner {
        let connection = &client.connection;
        if client.scope == Scope::Probes {
            return Owner::Anonymous;
        }
        if !self.member.access.auth.is_enabled() {
            return Owner::connection(connection.address);
        }

        // Many calls can arrive before the first one is checked. Anonymous callers must not crowd
        // them out.
        if connection.user().is_none()
            && let Some(user) = presumed_user(&self.member, headers, client.certificate.as_deref())
        {
            connection.on_user(user);
        }
        connection.user().unwrap_or(Owner::Anonymous)
    }

    /// Returns true if a request may open a WebSocket. Also marks it for the checks of web pages.
    pub(super) fn allows_websocket(&self, request: &mut Request<Body>, client: &Client) -> bool {
        request.extensions_mut().insert(client.via);
        if client.is_tls {
            request.extensions_mut().insert(OverTls);
        }

        let is_served = self.gateway_for(request).is_some()
            && wrong_listener(client.scope, request, Class::Plain).is_none();
        is_served && self.cors.allows(request)
    }

    /// Serves one request of a connection, through gRPC, the gateway or the HTTP routes.
    pub(super) fn respond(
        self: &Arc<Self>,
        mut request: Request<Body>,
        client: &Client,
        account: &Arc<Account>,
    ) -> ResponseFuture {
        // A rejection is a call too, so that its connection stays active until it is written.
        let active = client.connection.begin_call(Outgoing::new(account));

        let target = self.target_of(&request);
        if let Some(rejection) = self.screen(&mut request, client, target.class()) {
            return reject(rejection, active);
        }

        let arrival = Arrival {
            source: source_of(client, &request),
            account: account.clone(),
            outgoing: active.outgoing.clone(),
        };

        match target {
            Target::Grpc => self.serve_grpc(request, arrival, active),
            Target::Gateway(gateway) => {
                let request = http_request(request, client);
                Box::pin(self.clone().serve_gateway(gateway.clone(), request, arrival, active))
            }
            Target::Http(found) => {
                self.clone().serve_http(found, http_request(request, client), arrival, active)
            }
        }
    }

    /// Returns the part of the server that a request addresses.
    fn target_of(&self, request: &Request<Body>) -> Target<'_> {
        if let Some(gateway) = self.gateway_for(request) {
            return Target::Gateway(gateway);
        }
        if is_grpc(request) {
            return Target::Grpc;
        }

        Target::Http(routes::find(request.method(), request.uri().path()))
    }

    /// Applies the rules of the listener, and returns the error for a request that breaks them.
    /// Also marks the request for the checks of web pages. If users are disabled, marks the
    /// connection as identified.
    fn screen(
        &self,
        request: &mut Request<Body>,
        client: &Client,
        class: Class,
    ) -> Option<Rejection> {
        let is_grpc = is_grpc(request);
        if let Some(advice) = wrong_listener(client.scope, request, class) {
            if is_grpc {
                return Some(Rejection::Grpc(Status::unimplemented(advice)));
            }
            return Some(Rejection::http(request.method(), ApiError::not_found(advice)));
        }

        if client.scope == Scope::Probes {
            if ![Verb::GET, Verb::HEAD, Verb::OPTIONS].contains(request.method()) {
                return Some(Rejection::http(request.method(), ApiError::get_only()));
            }
        } else if !self.member.access.auth.is_enabled() {
            // Without users, a client has no other way to identify itself.
            client.connection.on_identified();
        }

        // Only a request of a web page needs the mark, which costs an allocation.
        if client.is_tls && request.headers().contains_key(header::ORIGIN) {
            request.extensions_mut().insert(OverTls);
        }

        // The other protocols check the page later, because their responses need its headers.
        if is_grpc && !self.cors.allows(request) {
            let advice = "this web page may not use this member; see --cors and --host-whitelist";
            return Some(Rejection::Grpc(Status::permission_denied(advice)));
        }

        None
    }

    /// Returns the gateway, if it is enabled and serves the path of `request`.
    fn gateway_for(&self, request: &Request<Body>) -> Option<&Gateway> {
        self.gateway.as_ref().filter(|_| is_gateway_path(request.uri().path()))
    }

    /// Serves a gRPC call, unless its method is unknown.
    fn serve_grpc(
        &self,
        request: Request<Body>,
        arrival: Arrival,
        active: ActiveCall,
    ) -> ResponseFuture {
        let path = request.uri().path();

        if service_of(path) == HEALTH {
            return self.serve_health(request, &arrival.account, active);
        }

        let Some(method) = methods::find(path) else {
            return reject(Rejection::Grpc(unknown_path(path)), active);
        };

        let measurements = Measurements::new(method.is_prompt());
        let headers = request.headers();
        let call = Call::begin(&self.member, arrival, method.endpoint(), headers, measurements);

        let response = grpc::serve(call, method, request);
        Box::pin(response.map_ok(|response| keep_active(response, active)))
    }

    /// Serves the standard health service, which checks no caller.
    fn serve_health(
        &self,
        request: Request<Body>,
        account: &Arc<Account>,
        active: ActiveCall,
    ) -> ResponseFuture {
        let is_watch = request.uri().path().ends_with("/Watch");
        let lifetime = if is_watch { Lifetime::Essential } else { Lifetime::Short };
        if let Err(error) = account.settle(account.owner(), lifetime) {
            return reject(Rejection::Grpc(status_of(error)), active);
        }

        // A health watch may never end, so its connection must stay eligible for eviction.
        drop(active);

        let mut service = self.health.clone();
        let account = account.clone();
        Box::pin(async move {
            match health::decompressed(request, &account).await {
                Ok(request) => service.call(request).await,
                Err(status) => Ok(status.into_http()),
            }
        })
    }

    /// Serves REST and the status.
    fn serve_http(
        self: Arc<Self>,
        found: Match,
        request: HttpRequest,
        arrival: Arrival,
        active: ActiveCall,
    ) -> ResponseFuture {
        let is_probe = found.class() == Class::Probe;
        let is_prompt = !is_probe;
        let measurements = Measurements::new(is_prompt);
        let slow_log = &self.member.telemetry.slow_log;
        let trace = measurements.begin_trace(slow_log, &request, arrival.source.address);

        // The dashboard's own files and logins must not appear among the requests in its charts.
        if found.class() == Class::Operator {
            measurements.discard_trace();
        }

        let unchecked = Unchecked { found, arrival, measurements };
        Box::pin(async move {
            let response = super::http::serve(&self.cors, &self.shared, unchecked, request).await;
            let response = trace.attach(response);

            // Probes and anonymous callers are outside the users' memory budget, so their responses
            // have a deadline instead. A stream has no length, and may last indefinitely.
            let has_length = response.size_hint().exact().is_some();
            let needs_deadline = is_probe || (active.connection.is_anonymous() && has_length);
            if needs_deadline {
                return Ok(response.map(|body| Body::new(CallBody::new(body, active).uncharged())));
            }
            Ok(keep_active(response, active))
        })
    }

    /// Serves a request of the JSON gateway, unless it comes from a disallowed web page.
    async fn serve_gateway(
        self: Arc<Self>,
        gateway: Gateway,
        request: HttpRequest,
        arrival: Arrival,
        active: ActiveCall,
    ) -> Result<Response<Body>, Infallible> {
        let is_http1 = request.version() < Version::HTTP_2;
        let is_head = request.method() == Verb::HEAD;
        let respond = |request| self.call_as_json(gateway, request, arrival);
        let response = self.cors.guard(request, Class::Plain, respond).await;

        if is_head {
            return Ok(keep_active(fitted_to(&Verb::HEAD, response), active));
        }

        // Some clients parse each chunk of a stream as one message.
        let is_chunked = is_http1 && response.size_hint().exact().is_none();
        if is_chunked {
            let whole_frames = |body| Body::new(CallBody::new(body, active).with_whole_frames());
            return Ok(response.map(whole_frames));
        }
        Ok(keep_active(response, active))
    }

    /// Checks the caller before the gateway reads the body, and then serves the converted call.
    async fn call_as_json(
        &self,
        gateway: Gateway,
        request: HttpRequest,
        mut arrival: Arrival,
    ) -> axum::response::Response {
        let route = Route::find(request.uri().path());
        let endpoint = route.map_or(UNKNOWN, |route| route.method.endpoint());

        // On etcd's paths, a certificate gives a request none of its user's permissions.
        if is_etcd_path(request.uri().path()) && !accepts_any_certificate(endpoint) {
            arrival.source.certificate = None;
        }

        let measurements = Measurements::new(route.is_some_and(|route| route.method.is_prompt()));
        let credentials = gateway::credentials(request.headers());
        let call = Call::begin(&self.member, arrival, endpoint, &credentials, measurements);
        // The call has its own copy, and may last for a long time.
        drop(credentials);

        // An unknown path is checked too, because the gateway reads its body before it replies.
        let admitted = match route {
            Some(route) => grpc::admit(&call, route.method).await,
            None => authenticate::check(&call).await.map_err(Status::from),
        };
        if let Err(status) = admitted {
            let response = gateway::rejection(route, &status);
            authenticate::audit(&call, &status.into_http::<()>());

            // An unread body would close the connection.
            skip_body(&self.member, request).await;
            return response;
        }

        // The path of an unknown method has only the general limit.
        let size = route.map_or(Size::Data, |route| route.method.size);
        let json_bytes_max = sizes::gateway_body(size, self.member.settings.request_bytes_max);
        let gateway = gateway.with_limit(json_bytes_max);

        let dispatch = |method, request| -> ResponseFuture {
            Box::pin(grpc::serve(call.clone(), method, request))
        };
        let response = gateway.respond(&call, route, request, dispatch).await;

        // A request that failed before its gRPC call has no line yet.
        authenticate::audit(&call, &response);
        response
    }
}

type HttpRequest = axum::extract::Request;

/// The part of the server that a request addresses.
enum Target<'r> {
    Grpc,
    Gateway(&'r Gateway),
    /// REST or the status.
    Http(Match),
}

impl Target<'_> {
    /// Returns the class for the rules of the listener, which exempt only some HTTP routes.
    fn class(&self) -> Class {
        match self {
            Self::Http(found) => found.class(),
            Self::Grpc | Self::Gateway(_) => Class::Plain,
        }
    }
}

/// Converts a request for the gateway and the HTTP routes.
fn http_request(mut request: Request<Body>, client: &Client) -> HttpRequest {
    // The check against DNS rebinding needs to know whether the client is local.
    request.extensions_mut().insert(client.via);
    request.map(axum::body::Body::new)
}

/// The error for a request that the router answers itself, in the form of its protocol.
enum Rejection {
    Grpc(Status),
    Http(axum::response::Response),
}

impl Rejection {
    /// Returns the rejection of an HTTP request with the method `verb`.
    fn http(verb: &Verb, error: ApiError) -> Self {
        Self::Http(fitted_to(verb, error.into_response()))
    }
}

/// Returns the advice for a request outside the scope of its listener.
fn wrong_listener(scope: Scope, request: &Request<Body>, class: Class) -> Option<&'static str> {
    match scope {
        Scope::Grpc if !is_grpc(request) && class != Class::Report => {
            Some("this URL serves only gRPC; use one of --listen-client-http-urls")
        }
        Scope::Http if is_grpc(request) => {
            Some("this URL does not serve gRPC; use one of --listen-client-urls")
        }
        Scope::Probes if class != Class::Probe => {
            Some("this URL serves only metrics and probes; use a client URL")
        }
        Scope::All | Scope::Grpc | Scope::Http | Scope::Probes => None,
    }
}

/// Returns the service in a path of the form `/service/method`, or else an empty text.
fn service_of(path: &str) -> &str {
    let parts = path.strip_prefix('/').and_then(|path| path.split_once('/'));
    parts.map_or("", |(service, _)| service)
}

/// Returns the error for a gRPC path that has no row.
fn unknown_path(path: &str) -> Status {
    let service = service_of(path);
    let is_known = methods::all().iter().any(|method| method.schema.service == service);
    if is_known { no_method(path) } else { no_service(service) }
}

/// Returns the response to a call that has no account. It has no body, which would need memory.
pub(super) fn refusal<B>(request: &Request<B>) -> Response<()> {
    if is_grpc(request) {
        let error = methods::find(request.uri().path()).map(grpc::overload);
        return Status::from(error.unwrap_or(Error::TooManyRequests)).into_http();
    }

    let mut response = Response::new(());
    *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    response
}

/// Returns the properties of a connection that identify the caller of `request`.
fn source_of(client: &Client, request: &Request<Body>) -> Source {
    let connection = &client.connection;
    let anonymous = if connection.is_anonymous() { Some(connection.clone()) } else { None };

    // A browser presents its user's certificate for any page. Even a page that cannot read a
    // response can learn whether it was an error, and thus whether a key exists.
    let certificate = client.certificate.clone().filter(|_| !is_foreign(request));

    Source { address: connection.address, certificate, anonymous }
}

/// Keeps a call active until the body of its response is dropped.
fn keep_active<B>(response: Response<B>, active: ActiveCall) -> Response<Body>
where
    B: hyper::body::Body<Data = Bytes, Error: Into<StdError>> + Send + Unpin + 'static,
{
    response.map(|body| Body::new(CallBody::new(body, active)))
}

fn reject(rejection: Rejection, active: ActiveCall) -> ResponseFuture {
    Box::pin(async {
        match rejection {
            Rejection::Grpc(status) => Ok(keep_active(status.into_http::<Body>(), active)),
            Rejection::Http(response) => Ok(keep_active(response, active)),
        }
    })
}
