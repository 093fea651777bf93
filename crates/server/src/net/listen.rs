//! The listener for client connections. It detects HTTP/1 or HTTP/2 from the first bytes.

use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::Service;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tonic::body::Body;

use super::authority::AuthorityFilter;
use super::connections::{CONNECTIONS, Connection, FIRST_CALL_MAX, Slot};
use super::disconnect::{self, SharedReader};
use super::router::{ResponseFuture, Router, is_grpc, with_call};
use crate::http::{Via, is_probe, wrong_listener};

/// The maximum number of concurrent calls on one connection.
pub(super) const STREAMS_MAX: u32 = 1_000;

/// The HTTP/2 receive windows, in bytes.
const STREAM_WINDOW: u32 = 1024 * 1024;
const CONNECTION_WINDOW: u32 = 4 * 1024 * 1024;

/// The HTTP/2 connection preface (RFC 9113, 3.4).
const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The polling interval for an incomplete preface, since `peek` cannot wait for additional bytes.
const PREFACE_PAUSE: Duration = Duration::from_millis(20);

/// The idle time before the server sends a PING. A client that does not respond is disconnected, so
/// that a suspended client does not hold response memory for long.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2 * 60);
pub(super) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// The time that an idle client has to disconnect during a graceful shutdown.
const GRACE_PERIOD: Duration = Duration::from_millis(250);

/// The pause after `accept` fails, which may mean that file descriptors are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The requests that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All requests.
    All,
    /// Only gRPC calls, and the status that members and tools fetch from advertised URLs.
    Grpc,
    /// All requests except gRPC calls.
    Http,
    /// Only the metrics and the probes, which reveal no keys or values.
    Probes,
}

impl Scope {
    /// Returns the error text for a request outside this scope.
    fn rejection(self, request: &Request<Incoming>) -> Option<&'static str> {
        match self {
            Self::All => None,
            Self::Grpc => (!is_grpc(request)
                && !matches!(request.uri().path(), "/status" | "/cluster"))
            .then_some("this URL serves only gRPC; use one of --listen-client-http-urls"),
            Self::Http => is_grpc(request)
                .then_some("this URL does not serve gRPC; use one of --listen-client-urls"),
            Self::Probes => (!is_probe(request.uri().path()))
                .then_some("this URL serves only metrics and probes; use a client URL"),
        }
    }
}

/// Accepts and serves connections until the future is dropped.
pub(crate) async fn serve(listener: TcpListener, scope: Scope, router: Router) {
    let server = Arc::new(Protocols::new());
    loop {
        let permit = CONNECTIONS.reserve().await;
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let slot = CONNECTIONS.open(permit);
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "failed to set TCP_NODELAY; closing the connection");
            continue;
        }
        let via = match stream.local_addr() {
            Ok(address) if address.ip().to_canonical().is_loopback() => Via::Loopback,
            Ok(_) | Err(_) => Via::Network,
        };
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        let connection = slot.connection().clone();
        let client = Client { router: router.clone(), connection, scope, via, address };
        let server = server.clone();
        tokio::spawn(async move { server.serve(stream, client, slot).await });
    }
}

/// The HTTP/1 and HTTP/2 server settings.
#[derive(Debug)]
struct Protocols {
    http1: http1::Builder,
    http2: http2::Builder<TokioExecutor>,
}

impl Protocols {
    fn new() -> Self {
        let mut http1 = http1::Builder::new();
        http1.timer(TokioTimer::new()).header_read_timeout(FIRST_CALL_MAX);
        let mut http2 = http2::Builder::new(TokioExecutor::new());
        http2
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS_MAX)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT);
        Self { http1, http2 }
    }

    /// Serves a connection until either side closes it.
    async fn serve(&self, stream: TcpStream, client: Client, slot: Slot<'_>) {
        let protocol = tokio::select! {
            protocol = detect_protocol(&stream) => protocol,
            () = slot.end() => {
                tracing::debug!("closing a connection that sent no request in time");
                return;
            }
        };
        let served = match protocol {
            Protocol::Http2 => {
                let stream = TokioIo::new(AuthorityFilter::new(stream));
                let mut served = pin!(self.http2.serve_connection(stream, client));
                until_end(&slot, served.as_mut(), |served| served.graceful_shutdown()).await
            }
            Protocol::Http1 => {
                let (reader, writer) = stream.into_split();
                let stream = tokio::io::join(SharedReader(reader.as_ref()), writer);
                let mut served = pin!(self.http1.serve_connection(TokioIo::new(stream), client));
                let served = until_end(&slot, served.as_mut(), |served| served.graceful_shutdown());
                tokio::select! {
                    served = served => served,
                    () = disconnect::wait(reader.as_ref()) => Ok(()),
                }
            }
        };
        if let Err(error) = served {
            tracing::debug!(%error, "client connection failed");
        }
    }
}

/// Serves a connection until the client closes it or the server evicts it. After an eviction,
/// active calls may still finish.
async fn until_end<S: Future<Output = hyper::Result<()>>>(
    slot: &Slot<'_>,
    mut served: Pin<&mut S>,
    shut_down: impl FnOnce(Pin<&mut S>),
) -> hyper::Result<()> {
    tokio::select! {
        served = served.as_mut() => return served,
        () = slot.end() => {}
    }
    if slot.connection().is_evicted_unused() {
        return Ok(());
    }
    shut_down(served.as_mut());
    loop {
        match timeout(GRACE_PERIOD, served.as_mut()).await {
            Ok(served) => return served,
            Err(_) if slot.connection().can_end() => return Ok(()),
            Err(_) => {}
        }
    }
}

/// The protocol of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Http1,
    Http2,
}

/// Detects the protocol without consuming any bytes. Anything other than a complete HTTP/2 preface
/// is treated as HTTP/1.
async fn detect_protocol(stream: &TcpStream) -> Protocol {
    let mut bytes = [0; PREFACE.len()];
    while let Ok(length @ 1..) = stream.peek(&mut bytes).await {
        if bytes[..length] != PREFACE[..length] {
            break;
        }
        if length == PREFACE.len() {
            return Protocol::Http2;
        }
        sleep(PREFACE_PAUSE).await;
    }
    Protocol::Http1
}

/// The hyper service of one connection.
struct Client {
    router: Router,
    connection: Arc<Connection>,
    scope: Scope,
    via: Via,
    address: SocketAddr,
}

impl Service<Request<Incoming>> for Client {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn call(&self, request: Request<Incoming>) -> ResponseFuture {
        let mut call = self.connection.begin_call();
        call.client = Some(self.address);
        if let Some(advice) = self.scope.rejection(&request) {
            let response = match is_grpc(&request) {
                true => with_call(tonic::Status::unimplemented(advice).into_http::<Body>(), call),
                false => with_call(wrong_listener(advice), call),
            };
            return Box::pin(async { Ok(response) });
        }
        self.router.respond(request, call, self.via)
    }
}
