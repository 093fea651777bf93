//! The router of a client port, which dispatches requests to the gRPC services or the HTTP API.

use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryFutureExt;
use http::{Request, Response};
use hyper::body::Body as _;
use quorate_proto::etcdserverpb::cluster_server::ClusterServer;
use quorate_proto::etcdserverpb::kv_server::{Kv as _, KvServer};
use quorate_proto::etcdserverpb::lease_server::LeaseServer;
use quorate_proto::etcdserverpb::maintenance_server::MaintenanceServer;
use quorate_proto::v1::queue_server::{Queue as QueueApi, QueueServer};
use quorate_proto::v3electionpb::election_server::ElectionServer;
use quorate_proto::v3lockpb::lock_server::LockServer;
use tonic::body::Body;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::HealthService;
use tower::Service;

use super::listen::RequestBody;
use crate::common::methods;
use crate::gateway::{self, Gateway, is_gateway_path};
use crate::grpc::auth::AuthService;
use crate::grpc::cluster::ClusterService;
use crate::grpc::kv::KvService;
use crate::grpc::lease::LeaseService;
use crate::grpc::lock::LockService;
use crate::grpc::maintenance::MaintenanceService;
use crate::grpc::queue::Queue;
use crate::grpc::{error, watch};
use crate::limits::budget::{Budget, Charge};
use crate::limits::connections::{Call, CallBody, READ_TIME_MAX};
use crate::limits::lists::Lists;
use crate::limits::memory::Memory;
use crate::limits::metered_body::{Metered, ReceiveLimits};
use crate::member::LocalMember;
use crate::member::auth::Source;
use crate::member::availability::Needs;
use crate::metrics::calls::CallMetrics;
use crate::metrics::slow::traced;
use crate::net::gate::Gate;
use crate::rest::{Via, Web, WebAccess};

/// The number of bytes by which a gRPC message may exceed the request size limit and still be
/// decoded, as in etcd.
const REQUEST_MARGIN: usize = 512 * 1024;

/// The maximum size of a lease request. It must be small, because keep-alives bypass the budget.
const LEASE_REQUEST_MAX: usize = 1024;

/// The maximum size of a membership request. It must be small, because decoding inflates its URLs.
const CLUSTER_REQUEST_MAX: usize = 16 * 1024;

/// The methods that wait for a lock. They must leave streams and memory for the holder's release,
/// so they are charged only until they are decoded. The limit on watchers bounds their names.
const WAITING_METHODS: [&str; 3] =
    ["/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign", "/v3electionpb.Election/Observe"];
const WAITING_CALLS_MAX: usize = super::listen::STREAMS_MAX as usize * 9 / 10;

/// The memory budget has room for `LARGEST_REQUESTS` requests plus `LARGEST_RESPONSES` responses,
/// all of the maximum size.
const LARGEST_REQUESTS: usize = 64;
const LARGEST_RESPONSES: usize = 4;

/// The methods that callers may use before they have logged in.
const LOGIN_METHODS: [&str; 2] =
    ["/etcdserverpb.Auth/Authenticate", "/etcdserverpb.Auth/AuthStatus"];

/// Creates the memory budget for these size limits, within the available memory.
pub(crate) fn budget(
    request_bytes_max: usize,
    range_bytes_max: usize,
    memory: Memory,
) -> Arc<Budget> {
    let requests =
        LARGEST_REQUESTS.saturating_mul(request_bytes_max.saturating_add(REQUEST_MARGIN));
    let wanted = requests.saturating_add(LARGEST_RESPONSES.saturating_mul(range_bytes_max));
    // The largest REST body has about twice the size of the largest request.
    Budget::new(wanted.min(memory.bodies().max(2 * (requests / LARGEST_REQUESTS))))
}

/// A cheaply cloned handle to the services behind a client URL.
#[derive(Clone)]
pub(crate) struct Router {
    services: Arc<Services>,
}

struct Services {
    kv: KvServer<KvService>,
    lease: LeaseServer<LeaseService>,
    lock: LockServer<LockService>,
    election: ElectionServer<LockService>,
    queue: QueueServer<Queue>,
    cluster: ClusterServer<ClusterService>,
    maintenance: MaintenanceServer<MaintenanceService>,
    health: HealthServer<HealthService>,
    web: axum::Router,
    web_state: Web,
    gateway: Option<Gateway>,
    member: Arc<LocalMember>,
    request_max: usize,
}

impl Services {
    fn call_kv(&self, request: Request<Metered<Body>>) -> ResponseFuture {
        if request.uri().path() != "/etcdserverpb.KV/Txn" {
            return self.kv.clone().call(request);
        }
        let kv = KvService::new(self.member.clone());
        Lists::Txn(self.member.limits).serve(request, self.request_max, kv, |kv, txn| kv.txn(txn))
    }

    fn call_queue(&self, request: Request<Metered<Body>>) -> ResponseFuture {
        let (queue, bytes_max) = (Queue::new(self.member.clone()), self.request_max);
        match request.uri().path() {
            "/quorate.v1.Queue/Append" => {
                Lists::Append.serve(request, bytes_max, queue, |queue, append| {
                    QueueApi::append(queue, append)
                })
            }
            "/quorate.v1.Queue/Ack" => {
                Lists::Ack.serve(request, bytes_max, queue, |queue, ack| QueueApi::ack(queue, ack))
            }
            _ => self.queue.clone().call(request),
        }
    }
}

impl Router {
    pub(crate) fn web_state(&self) -> &Web {
        &self.services.web_state
    }

    pub(crate) fn member(&self) -> &LocalMember {
        &self.services.member
    }

    pub(crate) fn new(
        member: &Arc<LocalMember>,
        health: HealthServer<HealthService>,
        access: WebAccess,
        enable_gateway: bool,
    ) -> Self {
        let request_max = member.request_bytes_max.saturating_add(REQUEST_MARGIN);
        let kv = KvServer::new(KvService::new(member.clone()))
            .max_decoding_message_size(request_max)
            .max_encoding_message_size(usize::MAX);
        let queue = QueueServer::new(Queue::new(member.clone()))
            .max_decoding_message_size(request_max)
            .max_encoding_message_size(usize::MAX);
        let web_state = Web::new(member.clone(), access);
        let services = Services {
            kv,
            request_max,
            lease: LeaseServer::new(LeaseService(member.clone()))
                .max_decoding_message_size(LEASE_REQUEST_MAX),
            lock: LockServer::new(LockService(member.clone()))
                .max_decoding_message_size(request_max),
            election: ElectionServer::new(LockService(member.clone()))
                .max_decoding_message_size(request_max),
            queue,
            cluster: ClusterServer::new(ClusterService::new(member.clone()))
                .max_decoding_message_size(CLUSTER_REQUEST_MAX),
            maintenance: MaintenanceServer::new(MaintenanceService::new(member.clone())),
            health,
            web: crate::rest::routes(web_state.clone()),
            web_state,
            gateway: enable_gateway.then(|| Gateway::new(member.budget.clone(), request_max)),
            member: member.clone(),
        };
        Self { services: Arc::new(services) }
    }

    /// Dispatches a request to its service.
    pub(crate) fn respond(
        &self,
        request: Request<RequestBody>,
        call: Call,
        via: Via,
    ) -> ResponseFuture {
        let path = request.uri().path();
        if let Some(gateway) = self.services.gateway.as_ref().filter(|_| is_gateway_path(path)) {
            return Box::pin(self.clone().gateway(gateway.clone(), request, call, via));
        }
        let service = service_of(path);
        let is_grpc = is_grpc(&request);
        if call.is_for_probes() && !crate::rest::is_probe(path) && !(is_grpc && service == HEALTH) {
            return reject(is_grpc, call);
        }
        if !is_grpc {
            return self.web(request, call, via);
        }
        self.grpc(request.map(Body::new), Recipient::Direct(call))
    }

    /// Serves a request of the JSON gateway as a gRPC call.
    async fn gateway(
        self,
        gateway: Gateway,
        mut request: Request<RequestBody>,
        call: Call,
        via: Via,
    ) -> Result<Response<Body>, Infallible> {
        if call.is_for_probes() {
            return Ok(with_call(gateway::too_many_connections(), call));
        }
        request.extensions_mut().insert(via);
        let is_http1 = request.version() < http::Version::HTTP_2;
        let respond = |request| self.admit_json(&gateway, request, &call);
        let request = request.map(axum::body::Body::new);
        let response = crate::rest::guarded(&self.services.web_state, request, respond).await;
        Ok(match is_http1 && response.size_hint().exact().is_none() {
            true => response.map(|body| Body::new(CallBody::new(body, call).with_whole_frames())),
            false => with_call(response, call),
        })
    }

    /// Applies the rule of a gateway request's method before the gateway reads the body.
    async fn admit_json(
        &self,
        gateway: &Gateway,
        request: axum::extract::Request,
        call: &Call,
    ) -> axum::response::Response {
        let (member, client) = (&self.services.member, call.client);
        let row = || methods::of_grpc(gateway::method_of(request.uri().path()));
        // As in etcd, a certificate does not name the user of a gateway request.
        let source = Source { certificate: None, ..source_of(call) };
        let gate = Gate::new(member, row, &gateway::credentials(request.headers()), source);
        if let Some(gate) = &gate
            && let Err(status) = Box::pin(gate.admit(member)).await
        {
            let response = gateway::rejection(request.uri().path(), &status);
            gate.finish(status.into_http::<()>());
            crate::rest::skip_body(&self.services.web_state, request).await;
            return response;
        }
        let dispatch = |request| {
            let (concurrent, gate) = (call.concurrent(), gate.clone());
            self.grpc(request, Recipient::Gateway { concurrent, client, gate })
        };
        let gateway = gateway.charging(Gate::budget(gate.as_ref(), member));
        let response = gateway.respond(request, dispatch).await;
        match gate {
            Some(gate) => gate.finish(response),
            None => response,
        }
    }

    /// Calls a gRPC service as the request's caller, if the member can serve the call and the
    /// method's rule allows it.
    fn admit<B>(
        &self,
        request: Request<B>,
        call: &Recipient,
        respond: impl FnOnce(&Services, Request<B>) -> ResponseFuture,
    ) -> ResponseFuture {
        let gate = match call {
            Recipient::Direct(call) => {
                let row = || methods::of_grpc(request.uri().path());
                Gate::new(&self.services.member, row, request.headers(), source_of(call))
            }
            Recipient::Gateway { gate, .. } => gate.clone(),
        };
        let needs = Needs::of(request.uri().path(), request.headers());
        // The service reads the body only once this future is polled.
        let response = respond(&self.services, request);
        let member = self.services.member.clone();
        Box::pin(async move {
            let admitted = async {
                let Some(gate) = &gate else { return response.await };
                match Box::pin(gate.admit(&member)).await {
                    Ok(()) => gate.caller.scope(response).await,
                    Err(status) => Ok(status.into_http()),
                }
            };
            let served = member.serve(needs, pin!(admitted)).await;
            let Ok(response) = served.unwrap_or_else(|status| Ok(status.into_http()));
            Ok(match gate {
                Some(gate) => gate.finish(response),
                None => response,
            })
        })
    }

    /// Dispatches a gRPC call, which may come from the gateway.
    fn grpc(&self, request: Request<Body>, call: Recipient) -> ResponseFuture {
        let path = request.uri().path();
        match service_of(path) {
            "etcdserverpb.KV" => self.within_budget(request, call, |services, request| {
                Box::pin(services.call_kv(request).map_ok(too_long))
            }),
            "etcdserverpb.Watch" => self.stream(request, call, |services, request| {
                let response = watch::open(services.member.clone(), request, services.request_max);
                Box::pin(async move { Ok(response.await.unwrap_or_else(tonic::Status::into_http)) })
            }),
            "etcdserverpb.Lease" if path.ends_with("/LeaseKeepAlive") => {
                self.stream(request, call, |services, request| services.lease.clone().call(request))
            }
            "etcdserverpb.Lease" => self.within_budget(request, call, |services, request| {
                Box::pin(services.lease.clone().call(request).map_ok(too_long))
            }),
            "v3lockpb.Lock" => self.within_budget(request, call, |services, request| {
                Box::pin(services.lock.clone().call(request).map_ok(too_long))
            }),
            "v3electionpb.Election" => self.within_budget(request, call, |services, request| {
                Box::pin(services.election.clone().call(request).map_ok(too_long))
            }),
            "quorate.v1.Queue" => self.within_budget(request, call, |services, request| {
                Box::pin(services.call_queue(request).map_ok(too_long))
            }),
            "etcdserverpb.Auth" => self.within_budget(request, call, |services, request| {
                let mut auth = AuthService::server(services.member.clone(), request.uri().path());
                Box::pin(auth.call(request).map_ok(too_long))
            }),
            "etcdserverpb.Cluster" => self.within_budget(request, call, |services, request| {
                Box::pin(services.cluster.clone().call(request).map_ok(too_long))
            }),
            "etcdserverpb.Maintenance" => self.within_budget(request, call, |services, request| {
                services.maintenance.clone().call(request)
            }),
            // Health checks are small, so they bypass the memory budget. A health watch may never
            // end, so drop `call` to keep the connection eligible for eviction.
            HEALTH => {
                drop(call);
                self.services.health.clone().call(request)
            }
            unknown => {
                let rejected = error::no_service(unknown).into_http::<Body>();
                Box::pin(async { Ok(with_call(rejected, call)) })
            }
        }
    }

    /// Calls a method whose requests are a stream, and meters only the response.
    fn stream(
        &self,
        request: Request<Body>,
        call: Recipient,
        respond: impl FnOnce(&Services, Request<Body>) -> ResponseFuture,
    ) -> ResponseFuture {
        let calls = &self.services.member.calls;
        let Some(metrics) = calls.begin(request.uri().path()) else {
            let rejected = error::no_method(request.uri().path()).into_http::<Body>();
            return Box::pin(async { Ok(with_call(rejected, call)) });
        };
        metrics.on_headers(request.headers());
        let (budget, traffic) = (self.services.member.budget.clone(), calls.traffic().clone());
        Box::pin(self.admit(request, &call, respond).map_ok(|response| {
            with_call(Metered::grpc_response(response, budget, Some(metrics), traffic), call)
        }))
    }

    /// Calls a gRPC service, and meters the request and the response.
    fn within_budget(
        &self,
        request: Request<Body>,
        call: Recipient,
        respond: impl FnOnce(&Services, Request<Metered<Body>>) -> ResponseFuture,
    ) -> ResponseFuture {
        let calls = &self.services.member.calls;
        let metrics =
            calls.begin(request.uri().path()).inspect(|call| call.on_headers(request.headers()));
        let traffic = calls.traffic().clone();
        let budget = match LOGIN_METHODS.contains(&request.uri().path()) {
            true => self.services.member.anonymous_budget.clone(),
            false => self.services.member.budget.clone(),
        };
        let waits = WAITING_METHODS.contains(&request.uri().path());
        let is_crowded = waits && WAITING_CALLS_MAX < call.concurrent();
        let rejection = match (&metrics, budget.has_capacity() && !is_crowded) {
            (None, _) => Some(error::no_method(request.uri().path())),
            (Some(_), false) => Some(error::too_many_requests()),
            (Some(_), true) => None,
        };
        if let Some(status) = rejection {
            let rejected = status.into_http::<Body>();
            let rejected = Metered::grpc_response(rejected, budget, metrics, traffic);
            return Box::pin(async { Ok(with_call(rejected, call)) });
        }
        let charge = Charge::new(&budget);
        let request = request.map(|body| {
            Metered::request(body, charge.clone(), ReceiveLimits::DEFAULT, Some(traffic.clone()))
        });
        let charge = (!waits).then_some(charge);
        let is_traced = metrics.as_ref().is_some_and(CallMetrics::is_prompt);
        let trace = is_traced.then(|| self.services.member.slow_log.begin(&request, call.client()));
        Box::pin(traced(trace, self.admit(request, &call, respond)).map_ok(|response| {
            drop(charge);
            with_call(Metered::grpc_response(response, budget, metrics, traffic), call)
        }))
    }

    /// Calls the HTTP API. Probes and anonymous callers are outside the users' memory budget, so
    /// their responses have a deadline instead.
    fn web(&self, mut request: Request<RequestBody>, call: Call, via: Via) -> ResponseFuture {
        request.extensions_mut().insert(via);
        let is_probe = crate::rest::is_probe(request.uri().path());
        let trace = (!is_probe).then(|| self.services.member.slow_log.begin(&request, call.client));
        let response = source_of(&call).scope(self.services.web.clone().call(request));
        Box::pin(traced(trace, response).map_ok(move |response| {
            match is_probe
                || call.connection.is_anonymous() && response.size_hint().exact().is_some()
            {
                true => response
                    .map(|body| Body::new(CallBody::new(body, call).with_deadline(READ_TIME_MAX))),
                false => with_call(response, call),
            }
        }))
    }
}

/// The receiver of a response.
pub(crate) enum Recipient {
    Direct(Call),
    /// The gateway, which keeps the [`Call`] for its own response.
    Gateway {
        concurrent: usize,
        client: Option<SocketAddr>,
        gate: Option<Gate>,
    },
}

impl Recipient {
    fn client(&self) -> Option<SocketAddr> {
        match self {
            Self::Direct(call) => call.client,
            Self::Gateway { client, .. } => *client,
        }
    }

    /// Returns the number of active calls on the client's connection.
    fn concurrent(&self) -> usize {
        match self {
            Self::Direct(call) => call.concurrent(),
            Self::Gateway { concurrent, .. } => *concurrent,
        }
    }
}

impl From<Call> for Recipient {
    fn from(call: Call) -> Self {
        Self::Direct(call)
    }
}

fn source_of(call: &Call) -> Source {
    let anonymous = call.connection.is_anonymous().then(|| call.connection.clone());
    Source { address: call.client, certificate: call.certificate.clone(), anonymous }
}

/// Returns the service in a path of the form `/service/method`.
fn service_of(path: &str) -> &str {
    let parts = path.strip_prefix('/').and_then(|path| path.split_once('/'));
    parts.map_or("", |(service, _)| service)
}

/// The standard gRPC health service.
const HEALTH: &str = "grpc.health.v1.Health";

pub(crate) type ResponseFuture =
    Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

/// Keeps `call` active until the response body is dropped.
pub(crate) fn with_call<B>(response: Response<B>, call: impl Into<Recipient>) -> Response<Body>
where
    B: hyper::body::Body<Data = Bytes, Error: Into<tonic::codegen::StdError>>
        + Send
        + Unpin
        + 'static,
{
    response.map(|body| match call.into() {
        Recipient::Direct(call) => Body::new(CallBody::new(body, call)),
        Recipient::Gateway { .. } => Body::new(body),
    })
}

/// Rejects a call on a connection that serves only probes.
fn reject(is_grpc: bool, call: Call) -> ResponseFuture {
    let response = match is_grpc {
        true => with_call(error::too_many_requests().into_http::<Body>(), call),
        false => with_call(crate::rest::too_many_connections(), call),
    };
    Box::pin(async { Ok(response) })
}

/// Replaces tonic's `OutOfRange` error for an oversized request with etcd's code and text.
fn too_long(response: Response<Body>) -> Response<Body> {
    let Some(status) = tonic::Status::from_header_map(response.headers()) else { return response };
    error::of_oversized(&status).map_or(response, tonic::Status::into_http)
}

/// Returns true for a gRPC request. If it has an `Origin`, the listener checks that page.
pub(crate) fn is_grpc(request: &Request<RequestBody>) -> bool {
    let kind = request.headers().get(http::header::CONTENT_TYPE);
    request.version() == http::Version::HTTP_2
        && kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}
