//! The listener for client connections, in clear text or with TLS.
//!
//! A connection has three stages. It waits for its first bytes, without buffers. It is then
//! [`pending`] until it has completed the HTTP/2 handshake or a request, and established after
//! that. gRPC clients connect to all members, and reconnect at once if an unused channel is closed.

mod drain;
mod handshake;
mod pending;
mod socket;

use std::convert::Infallible;
use std::future::{self, Future};
use std::io::{self, Cursor};
use std::net::TcpListener as StdListener;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::Service;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quorate_tls::Tls;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use tonic::body::Body;

use self::handshake::Acceptor;
pub(super) use self::pending::RequestBody;
use self::pending::{CLIENTS, PROBES};
use self::socket::Socket;
use super::authority::AuthorityFilter;
use super::cors::Via;
use super::router::{Client, Router};
use crate::common::ResponseFuture;
use crate::limits::connections::{
    CONNECTIONS, FIRST_CALL_MAX, METRICS_CONNECTIONS, STREAMS_MAX, Slot,
};

/// The HTTP/2 receive windows, in bytes.
const STREAM_WINDOW: u32 = 1024 * 1024;
const CONNECTION_WINDOW: u32 = 4 * 1024 * 1024;

/// The limits for a connection to a metrics URL: its concurrent calls, and its unread input.
const METRICS_STREAMS_MAX: u32 = 16;
const METRICS_INPUT_BYTES_MAX: u16 = u16::MAX;

/// The start of the HTTP/2 connection preface, which begins no HTTP/1 request (RFC 9113, 3.4).
const PREFACE: [u8; 4] = *b"PRI ";

/// The idle time before the server sends a PING. A client that does not respond is disconnected, so
/// that a suspended client does not hold response memory for long.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2 * 60);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// The time that an idle client has to disconnect during a graceful shutdown.
const GRACE_PERIOD: Duration = Duration::from_millis(250);

/// The time for sending GOAWAY to a displaced connection, whose permit is already in use again.
const DISPLACED_GRACE_PERIOD: Duration = Duration::from_millis(10);

/// The number of unread bytes at which the socket of a displaced connection is closed.
const DISPLACED_BYTES_MAX: usize = 512;

/// The pause after `accept` fails, which may mean that file descriptors are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A bound socket for client connections.
#[derive(Debug)]
pub struct ClientListener {
    /// The listening socket.
    pub socket: StdListener,
    /// The requests that the listener serves.
    pub scope: Scope,
    /// True for an `https` URL, which needs [`crate::ServerConfig::client_tls`].
    pub is_tls: bool,
}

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

/// Returns a future that accepts and serves connections until it is dropped, or the member stops.
pub(crate) fn serve(
    ClientListener { socket, scope, is_tls }: ClientListener,
    tls: Option<&Tls>,
    router: Arc<Router>,
) -> io::Result<impl Future<Output = ()> + use<>> {
    let acceptor = is_tls.then(|| Acceptor::new(tls)).transpose()?;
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
    if scope == Scope::Probes {
        http1.max_buf_size(METRICS_INPUT_BYTES_MAX.into());
        http2
            .max_concurrent_streams(METRICS_STREAMS_MAX)
            .initial_connection_window_size(u32::from(METRICS_INPUT_BYTES_MAX));
    }
    let listener = Arc::new(Listener { router, scope, acceptor, http1, http2 });
    socket.set_nonblocking(true)?;
    let mut is_stopping = listener.router.member.is_stopping.subscribe();
    let accepting = listener.accept_all(TcpListener::from_std(socket)?);
    Ok(async move {
        tokio::select! {
            () = accepting => {}
            _ = is_stopping.wait_for(|is_stopping| *is_stopping) => {}
        }
    })
}

/// The state that the connections of one listener share.
struct Listener {
    router: Arc<Router>,
    scope: Scope,
    acceptor: Option<Acceptor>,
    http1: http1::Builder,
    http2: http2::Builder<TokioExecutor>,
}

/// A byte stream in clear text or with TLS.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Returns a stream that delivers the `consumed` bytes again.
fn rewind(stream: impl Stream + 'static, consumed: Vec<u8>) -> Box<dyn Stream> {
    let (reader, writer) = tokio::io::split(stream);
    Box::new(tokio::io::join(Cursor::new(consumed).chain(reader), writer))
}

/// A connection that is ready for HTTP.
struct Transport {
    stream: Box<dyn Stream>,
    is_http2: bool,
    /// A future that completes once the client should reconnect with newer certificates.
    outdated: BoxFuture<'static, ()>,
}

impl Listener {
    async fn accept_all(self: Arc<Self>, socket: TcpListener) {
        let connections =
            if self.scope == Scope::Probes { &METRICS_CONNECTIONS } else { &CONNECTIONS };
        loop {
            let permit = connections.reserve().await;
            let (stream, address) = match socket.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let slot = connections.open(permit, address);
            if let Err(error) = stream.set_nodelay(true) {
                tracing::debug!(%error, "failed to set TCP_NODELAY; closing the connection");
                continue;
            }
            let via = match stream.local_addr() {
                Ok(address) if address.ip().to_canonical().is_loopback() => Via::Loopback,
                Ok(_) | Err(_) => Via::Network,
            };
            let (connection, is_tls) = (slot.connection().clone(), self.acceptor.is_some());
            let client = Client { connection, scope: self.scope, via, is_tls, certificate: None };
            tokio::spawn(self.clone().serve(Socket::new(stream), client, slot));
        }
    }

    /// Leads a connection through its stages.
    async fn serve(self: Arc<Self>, socket: Socket, client: Client, mut slot: Slot<'_>) {
        let pending = if self.scope == Scope::Probes { &PROBES } else { &CLIENTS };
        let admitted = async {
            match self.acceptor {
                Some(_) => handshake::wait_for_hello(&socket).await?,
                None => socket.wait_for_bytes(PREFACE.len()).await?,
            }
            let permit = pending.admit().await;
            if let Some(acceptor) = &self.acceptor {
                acceptor.wait_for_threads().await;
            }
            io::Result::Ok(permit)
        };
        let Some(Ok(permit)) = slot.unless_ended(admitted).await else { return };
        slot.restart_deadline();
        let connection = slot.connection();
        let hold_permit = async {
            pending.supervise(connection).await;
            drop(permit);
            future::pending().await
        };
        tokio::select! {
            // Bytes that have already arrived may prevent a displacement.
            biased;
            // The box keeps the task small before and after this step.
            () = Box::pin(self.serve_http(&socket, client, &slot)) => {}
            () = hold_permit => {}
        }
        if connection.is_displaced() {
            self.router.member.metrics.displaced_connections.increment();
            // The socket stays open until its deadline. Otherwise, slow clients that
            // reconnect would displace each other in an endless series of handshakes.
            connection.forget_calls();
            slot.unless_ended(socket.wait_for_bytes(DISPLACED_BYTES_MAX)).await;
        }
    }

    /// Performs the handshake, if any, and detects the version of HTTP.
    async fn open(&self, socket: Socket, client: &mut Client) -> io::Result<Transport> {
        let Some(acceptor) = &self.acceptor else {
            let (is_http2, outdated) = (socket.peek().await? == PREFACE, future::pending().boxed());
            return Ok(Transport { stream: Box::new(socket), is_http2, outdated });
        };
        let accepted = acceptor.accept(socket).await;
        let (member, address) = (&self.router.member, client.connection.address);
        let mut stream = accepted.inspect_err(|error| {
            let failures = &member.metrics.failed_handshakes;
            failures.increment();
            member.security.on_failed_handshake(address, error, failures.value());
        })?;
        member.metrics.handshakes.increment();
        client.certificate =
            stream.certificate().filter(|_| acceptor.tls.config().client_cert_auth);
        let outdated = stream.outdated().boxed();
        if stream.is_http2() {
            return Ok(Transport { stream: Box::new(stream), is_http2: true, outdated });
        }
        // Some clients and proxies use HTTP/2 without announcing it through ALPN.
        let mut first = [0; PREFACE.len()];
        stream.read_exact(&mut first).await?;
        Ok(Transport { stream: rewind(stream, first.into()), is_http2: first == PREFACE, outdated })
    }

    /// Serves a connection until either side closes it.
    async fn serve_http(&self, socket: &Socket, mut client: Client, slot: &Slot<'_>) {
        let opened = slot.unless_ended(self.open(socket.clone(), &mut client)).await;
        let Some(Ok(Transport { stream, is_http2, outdated })) = opened else { return };
        let member = &*self.router.member;
        let admitted = slot.unless_ended(drain::admit(member, stream, is_http2)).await;
        let Some(Ok((stream, mut dismissal))) = admitted else { return };
        let dismissed = dismissal.wait(member);
        let service = ClientService { router: self.router.clone(), client };
        let served = if is_http2 {
            let stream = AuthorityFilter::new(stream).establishing(slot.connection().clone());
            let served = pin!(self.http2.serve_connection(TokioIo::new(stream), service));
            until_end(slot, outdated, dismissed, served, |served| served.graceful_shutdown()).await
        } else {
            let served = pin!(self.http1.serve_connection(TokioIo::new(stream), service));
            let served = until_end(slot, outdated, dismissed, served, |served| {
                // HTTP/1 has no GOAWAY, and hyper would close the socket.
                if !slot.connection().is_displaced() {
                    served.graceful_shutdown();
                }
            });
            tokio::select! {
                served = served => served,
                () = socket.disconnected() => Ok(()),
            }
        };
        if let Err(error) = served {
            tracing::debug!(%error, "client connection failed");
        }
    }
}

/// Serves a connection until the client closes it or the server evicts or dismisses it. Its
/// active calls may then still finish.
async fn until_end<S: Future<Output = hyper::Result<()>>>(
    slot: &Slot<'_>,
    outdated: BoxFuture<'_, ()>,
    dismissed: impl Future<Output = ()>,
    mut served: Pin<&mut S>,
    shut_down: impl Fn(Pin<&mut S>),
) -> hyper::Result<()> {
    let (mut outdated, mut dismissed) = (outdated.fuse(), pin!(dismissed));
    loop {
        tokio::select! {
            served = served.as_mut() => return served,
            () = &mut outdated => shut_down(served.as_mut()),
            () = &mut dismissed => break,
            () = slot.end() => break,
        }
    }
    let connection = slot.connection();
    if connection.is_evicted_anonymous() {
        return Ok(());
    }
    loop {
        shut_down(served.as_mut());
        let grace = if connection.is_displaced() { DISPLACED_GRACE_PERIOD } else { GRACE_PERIOD };
        match timeout(grace, served.as_mut()).await {
            Ok(served) => return served,
            Err(_) if connection.can_end() => return Ok(()),
            Err(_) => {}
        }
    }
}

/// The hyper service of one connection.
struct ClientService {
    router: Arc<Router>,
    client: Client,
}

impl Service<Request<Incoming>> for ClientService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn call(&self, request: Request<Incoming>) -> ResponseFuture {
        let connection = &self.client.connection;
        let request = request.map(|body| RequestBody::new(body, connection));
        let response = self.router.respond(request, &self.client);
        if connection.is_established() {
            return response;
        }
        // The request of a stream never ends, so its acceptance also establishes the connection.
        let connection = connection.clone();
        Box::pin(response.inspect_ok(move |response| {
            if response.status().is_success() && !response.headers().contains_key("grpc-status") {
                connection.establish();
            }
        }))
    }
}
