//! The router of the client ports, which passes each request to gRPC, the gateway or HTTP.

use std::convert::Infallible;
use std::sync::Arc;

use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::TryFutureExt;
use http::{Method as Verb, Request, Response, StatusCode, Version, header};
use hyper::body::Body as _;
use quorate_tls::Certificate;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::StdError;
use tonic_health::pb::health_server::{HealthServer, SERVICE_NAME as HEALTH};
use tonic_health::server::{HealthReporter, HealthService};
use tower::Service;

use super::authenticate::Authentication;
use super::cors::{Cors, OverTls, Via, WebAccess, is_cross_origin};
use super::grpc;
use super::listen::Scope;
use crate::common::Error;
use crate::common::ResponseFuture;
use crate::common::methods::{Method, Rule, UNKNOWN};
use crate::common::routes::{self, is_probe};
use crate::gateway::{self, Gateway, Route, is_gateway_path};
use crate::grpc::{no_method, no_service};
use crate::limits::account::{Account, Lifetime};
use crate::limits::budget::Owner;
use crate::limits::connections::{Call, Connection};
use crate::limits::delivery::{CallBody, Delivery, Outgoing};
use crate::limits::sizes;
use crate::member::LocalMember;
use crate::member::auth::Source;
use crate::member::auth::caller::accepts_any_certificate;
use crate::metrics::slow::traced;
use crate::rest::error::ApiError;

/// The maximum size of a gRPC health request. It is small, because it is not charged.
const HEALTH_REQUEST_MAX: usize = 1024;

/// The services behind the client URLs of a member.
pub(crate) struct Router {
    pub(super) member: Arc<LocalMember>,
    cors: Arc<Cors>,
    http: axum::Router,
    gateway: Option<Gateway>,
    /// The standard gRPC health service. It is a probe, and has no row in the table of methods.
    health: HealthServer<HealthService>,
}

/// The properties of a connection that apply to all of its requests.
pub(super) struct Client {
    pub(super) connection: Arc<Connection>,
    pub(super) scope: Scope,
    pub(super) via: Via,
    pub(super) is_tls: bool,
    /// The verified certificate, if its common name may act as a user.
    pub(super) certificate: Option<Arc<Certificate>>,
}

impl Router {
    pub(crate) fn new(
        member: &Arc<LocalMember>,
        health: HealthReporter,
        access: WebAccess,
        enable_gateway: bool,
    ) -> Arc<Self> {
        let cors = Arc::new(Cors { member: member.clone(), access });
        let json_bytes_max = sizes::gateway_body(member.request_bytes_max);
        let health = HealthServer::new(HealthService::from_health_reporter(health));
        Arc::new(Self {
            member: member.clone(),
            http: super::http::router(&cors),
            cors,
            gateway: enable_gateway.then(|| Gateway::new(json_bytes_max)),
            health: health.max_decoding_message_size(HEALTH_REQUEST_MAX),
        })
    }

    /// Returns the owner of a new call's charges, until its caller is checked.
    pub(super) fn presumed_owner(&self, client: &Client) -> Owner {
        let connection = &client.connection;
        match client.scope == Scope::Probes || self.member.auth.is_enabled() {
            true => connection.user().unwrap_or(Owner::Anonymous),
            false => Owner::connection(connection.address),
        }
    }

    /// Returns true if a request may open a WebSocket. Also marks it for the checks of web pages.
    pub(super) fn allows_websocket(&self, request: &mut Request<Body>, client: &Client) -> bool {
        request.extensions_mut().insert(client.via);
        if client.is_tls {
            request.extensions_mut().insert(OverTls);
        }
        self.gateway.is_some()
            && is_gateway_path(request.uri().path())
            && wrong_listener(client.scope, request).is_none()
            && self.cors.allows(request)
    }

    /// Serves one request of a connection.
    pub(super) fn respond(
        self: &Arc<Self>,
        mut request: Request<Body>,
        client: &Client,
        account: &Arc<Account>,
    ) -> ResponseFuture {
        let call = client.connection.begin_call(Outgoing::new(account));
        let is_grpc = is_grpc(&request);
        if let Some(advice) = wrong_listener(client.scope, &request) {
            return match is_grpc {
                true => reject_grpc(Status::unimplemented(advice), call),
                false => reject(ApiError::not_found(advice), call),
            };
        }
        if client.scope == Scope::Probes {
            if ![Verb::GET, Verb::HEAD, Verb::OPTIONS].contains(request.method()) {
                return reject(ApiError::get_only(), call);
            }
        } else if !self.member.auth.is_enabled() {
            client.connection.on_identified();
        }
        if client.is_tls && request.headers().contains_key(header::ORIGIN) {
            request.extensions_mut().insert(OverTls);
        }
        if is_grpc && !self.cors.allows(&request) {
            let advice = "this web page may not use this member; see --cors and --host-whitelist";
            return reject_grpc(Status::permission_denied(advice), call);
        }
        let source = Source {
            address: Some(client.connection.address),
            // With TLS, a browser uses HTTP/2 and presents its user's certificate for any page.
            certificate: client.certificate.clone().filter(|_| !is_cross_origin(&request)),
            anonymous: client.connection.is_anonymous().then(|| client.connection.clone()),
        };
        let gateway = self.gateway.as_ref().filter(|_| is_gateway_path(request.uri().path()));
        if is_grpc && gateway.is_none() {
            return self.serve_grpc(request, call, source, account);
        }
        request.extensions_mut().insert(client.via);
        let request = request.map(axum::body::Body::new);
        match gateway {
            Some(it) => Box::pin(self.clone().serve_gateway(it.clone(), request, call, source)),
            None => self.serve_http(request, call, source),
        }
    }

    fn serve_grpc(
        &self,
        request: Request<Body>,
        call: Call,
        source: Source,
        account: &Arc<Account>,
    ) -> ResponseFuture {
        let path = request.uri().path();
        let service = path.strip_prefix('/').and_then(|path| path.split_once('/'));
        let service = service.map_or("", |(service, _)| service);
        if service == HEALTH {
            let lifetime =
                if path.ends_with("/Watch") { Lifetime::Essential } else { Lifetime::Short };
            if let Err(error) = account.settle(account.owner(), lifetime) {
                return reject_grpc(error.into(), call);
            }
            // A health watch may never end, so its connection must stay eligible for eviction.
            drop(call);
            return self.health.clone().call(request);
        }
        if call.is_for_probes() {
            return reject_grpc(Error::TooManyRequests.into(), call);
        }
        let Some(method) = Method::find(path) else {
            return match Method::all().iter().any(|method| method.schema.service == service) {
                true => reject_grpc(no_method(path), call),
                false => reject_grpc(no_service(service), call),
            };
        };
        let authentication =
            Authentication::new(&self.member, method.row(), request.headers(), source);
        let response = grpc::serve(&self.member, method, request, &call, authentication);
        Box::pin(response.map_ok(|response| with_call(response, call)))
    }

    /// Serves REST and the status. Probes and anonymous callers are outside the users' memory
    /// budget, so their responses have a deadline instead.
    fn serve_http(&self, request: HttpRequest, call: Call, source: Source) -> ResponseFuture {
        let is_probe = is_probe(request.uri().path());
        if call.is_for_probes() && !is_probe {
            return reject(ApiError::too_many_requests(), call);
        }
        let trace = (!is_probe).then(|| self.member.slow_log.begin(&request, source.address));
        let response = call.outgoing.scope(source.scope(self.http.clone().call(request)));
        Box::pin(traced(trace, response).map_ok(move |response| {
            let is_anonymous = call.connection.is_anonymous();
            match is_probe || is_anonymous && response.size_hint().exact().is_some() {
                true => response.map(|body| Body::new(CallBody::new(body, call).uncharged())),
                false => with_call(response, call),
            }
        }))
    }

    async fn serve_gateway(
        self: Arc<Self>,
        gateway: Gateway,
        request: HttpRequest,
        call: Call,
        source: Source,
    ) -> Result<Response<Body>, Infallible> {
        if call.is_for_probes() {
            return Ok(with_call(gateway::rejection(None, &Error::TooManyRequests.into()), call));
        }
        let is_http1 = request.version() < Version::HTTP_2;
        let respond = |request| self.call_as_json(gateway, request, &call, source);
        let response = call.outgoing.scope(self.cors.guard(request, respond)).await;
        Ok(match is_http1 && response.size_hint().exact().is_none() {
            true => response.map(|body| Body::new(CallBody::new(body, call).with_whole_frames())),
            false => with_call(response, call),
        })
    }

    /// Checks the caller before the gateway reads the body, and then serves the converted call.
    async fn call_as_json(
        &self,
        gateway: Gateway,
        request: HttpRequest,
        call: &Call,
        source: Source,
    ) -> axum::response::Response {
        let (member, route) = (&self.member, Route::find(request.uri().path()));
        let row = route.map_or(UNKNOWN, |route| route.method.row());
        // As in etcd, a certificate gives a gateway request none of its user's permissions.
        let certificate = source.certificate.filter(|_| accepts_any_certificate(row));
        let source = Source { certificate, ..source };
        let authentication =
            Authentication::new(member, row, &gateway::credentials(request.headers()), source);
        let account = Account::current();
        let admitted = match route {
            Some(route) => grpc::admit(member, route.method, &account, &authentication).await,
            None => authentication.check(member).await.map_err(Status::from),
        };
        if let Err(status) = admitted {
            let response = gateway::rejection(route, &status);
            authentication.finish(status.into_http::<()>());
            super::http::skip_body(member, request).await;
            return response;
        }
        let dispatch = |method, request| -> ResponseFuture {
            Box::pin(grpc::serve(member, method, request, call, authentication.clone()))
        };
        let delivery = Delivery::current(&member.deliveries, authentication.owner());
        authentication.finish(gateway.respond(route, request, delivery, dispatch).await)
    }
}

type HttpRequest = axum::extract::Request;

/// Returns the advice for a request outside the scope of its listener.
fn wrong_listener(scope: Scope, request: &Request<Body>) -> Option<&'static str> {
    let path = request.uri().path();
    match scope {
        Scope::All => None,
        Scope::Grpc => (!is_grpc(request) && !matches!(path, "/status" | "/cluster"))
            .then_some("this URL serves only gRPC; use one of --listen-client-http-urls"),
        Scope::Http => is_grpc(request)
            .then_some("this URL does not serve gRPC; use one of --listen-client-urls"),
        // Any other rule would check the caller's password.
        Scope::Probes => (!is_probe(path) || routes::find(&Verb::GET, path).1 != Rule::Public)
            .then_some("this URL serves only metrics and probes; use a client URL"),
    }
}

/// Returns the response to a call that has no account. It has no body, which would need memory.
pub(super) fn refusal<B>(request: &Request<B>) -> Response<()> {
    if is_grpc(request) {
        let error = Method::find(request.uri().path()).map(grpc::overload);
        return Status::from(error.unwrap_or(Error::TooManyRequests)).into_http();
    }
    let mut response = Response::new(());
    *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    response
}

pub(super) fn is_grpc<B>(request: &Request<B>) -> bool {
    let kind = request.headers().get(header::CONTENT_TYPE);
    request.version() == Version::HTTP_2
        && kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Keeps `call` active until the response body is dropped.
fn with_call<B>(response: Response<B>, call: Call) -> Response<Body>
where
    B: hyper::body::Body<Data = Bytes, Error: Into<StdError>> + Send + Unpin + 'static,
{
    response.map(|body| Body::new(CallBody::new(body, call)))
}

fn reject(error: ApiError, call: Call) -> ResponseFuture {
    Box::pin(async { Ok(with_call(error.into_response(), call)) })
}

fn reject_grpc(status: Status, call: Call) -> ResponseFuture {
    Box::pin(async { Ok(with_call(status.into_http::<Body>(), call)) })
}
