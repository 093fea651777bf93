//! The listener for client connections, in clear text, with TLS, or with both on one port.
//!
//! A connection gets buffers only once its first bytes have arrived. It is *established* once it
//! has completed the HTTP/2 handshake or a request. gRPC clients connect to all members, and
//! reconnect at once if an unused channel is closed.

mod batch;
mod drain;
mod handshake;
mod http2;
mod inbox;
mod socket;
mod websocket;

use std::fmt::Display;
use std::future::{self, Future};
use std::io::{self, Cursor};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::Request;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_tls::{HANDSHAKE_RECORD, Tls};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::{sleep, timeout};
use tonic::body::Body;

use self::batch::Batched;
use self::handshake::Acceptor;
use self::http2::{Served, StreamTable};
use self::socket::Socket;
use self::websocket::Upgrade;
use super::authority::AuthorityFilter;
use super::cors::Via;
use super::router::{Client, Router};
use crate::common::ResponseFuture;
use crate::limits::account::Accounts;
use crate::limits::budget::Budget;
use crate::limits::connections::{ConnectionTables, Connections, FIRST_CALL_MAX, Slot};

/// The maximum number of concurrent calls on a connection to a metrics URL.
const METRICS_STREAMS_MAX: u32 = 16;

/// The size limit of HTTP/1's buffers. The longest URL has 64 KiB.
const HTTP1_BUFFER_BYTES_MAX: usize = 72 * 1024;

/// The start of the HTTP/2 connection preface, which begins no HTTP/1 request (RFC 9113, 3.4).
const PREFACE: [u8; 4] = *b"PRI ";

/// The length of the whole preface, and of the header of the SETTINGS frame that must follow it.
const OPENING_LEN: usize = 24 + 9;

/// The idle time before the server sends a PING. A client that does not respond is disconnected, so
/// that a suspended client does not hold response memory for long.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2 * 60);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// The time that an idle client has to disconnect during a graceful shutdown.
const GRACE_PERIOD: Duration = Duration::from_millis(250);

/// The pause after `accept` fails, which may mean that file descriptors are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A bound socket for client connections.
#[derive(Debug)]
pub struct ClientListener {
    /// The listening socket.
    pub socket: quorate_tls::Listener,
    /// The requests that the listener serves.
    pub scope: Scope,
    /// True if clients may use TLS, which needs [`crate::ServerConfig::client_tls`].
    pub accepts_tls: bool,
    /// True if clients may use clear text. They then need no certificate.
    pub accepts_clear_text: bool,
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
    ClientListener { socket, scope, accepts_tls, accepts_clear_text }: ClientListener,
    tls: Option<&Tls>,
    router: Arc<Router>,
    connections: &ConnectionTables,
    streams_max: u32,
) -> io::Result<impl Future<Output = ()> + use<>> {
    let acceptor = accepts_tls.then(|| Acceptor::new(tls)).transpose()?;
    let mut http1 = http1::Builder::new();
    http1.timer(TokioTimer::new()).header_read_timeout(FIRST_CALL_MAX);
    http1.max_buf_size(HTTP1_BUFFER_BYTES_MAX);
    let streams_max = if scope == Scope::Probes { METRICS_STREAMS_MAX } else { streams_max };
    let http2 = http2::builder(&router.member.budgets, streams_max);
    let tables = StreamTable::budget(&router.member.budgets);
    let listener =
        Arc::new(Listener { router, scope, acceptor, accepts_clear_text, http1, http2, tables });
    let mut is_stopping = listener.router.member.is_stopping.subscribe();
    let connections =
        if scope == Scope::Probes { &connections.metrics } else { &connections.clients };
    let accepting = listener.accept_all(socket.incoming()?, connections.clone());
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
    accepts_clear_text: bool,
    http1: http1::Builder,
    http2: h2::server::Builder,
    /// The budget of each connection's [`StreamTable`].
    tables: Budget,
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
    async fn accept_all(
        self: Arc<Self>,
        socket: quorate_tls::Incoming,
        connections: Arc<Connections>,
    ) {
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
            // No browser can connect to a Unix socket, which has no such address.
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
    async fn serve(self: Arc<Self>, socket: Socket, mut client: Client, mut slot: Slot) {
        let admitted = async {
            if client.is_tls && self.accepts_clear_text {
                client.is_tls = socket.peek().await? == [HANDSHAKE_RECORD];
            }
            let Some(acceptor) = self.acceptor.as_ref().filter(|_| client.is_tls) else {
                let is_http2 = socket.peek().await? == PREFACE;
                return if is_http2 { socket.wait_for_bytes(OPENING_LEN).await } else { Ok(()) };
            };
            handshake::wait_for_hello(&socket).await?;
            acceptor.wait_for_threads().await;
            Ok(())
        };
        if let Some(Ok(())) = slot.unless_ended(admitted).await {
            slot.restart_deadline();
            // The box keeps the task small before this step.
            Box::pin(self.serve_http(&socket, client, &slot)).await;
        }
        if slot.connection().is_evicted() {
            self.router.member.metrics.displaced_connections.increment();
        }
    }

    /// Performs the handshake, if any, and detects the version of HTTP.
    async fn open(&self, socket: Socket, client: &mut Client) -> io::Result<Transport> {
        let Some(acceptor) = self.acceptor.as_ref().filter(|_| client.is_tls) else {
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
    async fn serve_http(&self, socket: &Socket, mut client: Client, slot: &Slot) {
        let opened = slot.unless_ended(self.open(socket.clone(), &mut client)).await;
        let Some(Ok(Transport { stream, is_http2, outdated })) = opened else { return };
        let member = &*self.router.member;
        let admitted = slot.unless_ended(drain::admit(member, stream, is_http2)).await;
        let Some(Ok((stream, mut dismissal))) = admitted else { return };
        let mut dismissed = pin!(dismissal.wait(member));
        let accounts = Accounts::new(member.budgets.clone(), slot.connection().clone());
        let service = Service { router: self.router.clone(), client, accounts };
        if is_http2 {
            let output = Batched::new(stream);
            let stream =
                AuthorityFilter::new(output.clone()).establishing(slot.connection().clone());
            let (turn, table) = (stream.turn(), StreamTable::new(self.tables.clone()));
            let opened = tokio::select! {
                biased;
                opened = slot.unless_ended(self.http2.handshake(stream)) => opened,
                () = &mut dismissed => None,
            };
            let Some(Ok(connection)) = opened else { return };
            let mut served =
                Served::new(connection, (socket.clone(), output), service, turn, table);
            let shut_down = |served: Pin<&mut Served>| served.get_mut().shut_down();
            if !until_end(slot, outdated, dismissed, Pin::new(&mut served), shut_down).await {
                served.close();
            }
        } else {
            let (service, upgrade) = (Arc::new(service), Upgrade::default());
            let service = service_fn(|request| service.respond_http1(request, &upgrade));
            let served = self.http1.serve_connection(TokioIo::new(stream), service);
            let served = pin!(upgrade.after(Box::pin(served.with_upgrades())));
            let served = until_end(slot, outdated, dismissed, served, |served| {
                if let Some(connection) = &mut served.get_mut().connection {
                    connection.as_mut().graceful_shutdown();
                }
            });
            tokio::select! {
                _ = served => {}
                () = socket.disconnected() => {}
            }
        }
    }
}

/// Serves a connection until the client closes it or the server evicts or dismisses it. Its
/// active calls may then still finish. Returns false if the connection has not closed by itself.
async fn until_end<S: Future<Output = Result<(), E>>, E: Display>(
    slot: &Slot,
    outdated: BoxFuture<'_, ()>,
    dismissed: impl Future<Output = ()>,
    mut served: Pin<&mut S>,
    shut_down: impl Fn(Pin<&mut S>),
) -> bool {
    let report = |served: Result<(), E>| {
        if let Err(error) = served {
            tracing::debug!(%error, "client connection failed");
        }
        true
    };
    let (mut outdated, mut dismissed) = (outdated.fuse(), pin!(dismissed));
    loop {
        tokio::select! {
            served = served.as_mut() => return report(served),
            () = &mut outdated => shut_down(served.as_mut()),
            () = &mut dismissed => break,
            () = slot.end() => break,
        }
    }
    let connection = slot.connection();
    if connection.is_evicted_anonymous() {
        return false;
    }
    loop {
        shut_down(served.as_mut());
        match timeout(GRACE_PERIOD, served.as_mut()).await {
            Ok(served) => return report(served),
            Err(_) if connection.can_end() => return false,
            Err(_) => {}
        }
    }
}

/// The handler of one connection's requests.
struct Service {
    router: Arc<Router>,
    client: Client,
    accounts: Arc<Accounts>,
}

impl Service {
    fn respond_http1(
        self: &Arc<Self>,
        request: Request<Incoming>,
        upgrade: &Upgrade,
    ) -> ResponseFuture {
        let mut request = request.map(|body| Body::new(body.map_err(inbox::unreadable)));
        match upgrade.accept(self, &mut request) {
            Some(response) => Box::pin(future::ready(Ok(response))),
            None => self.respond(request),
        }
    }

    /// Serves the only active call of a connection.
    fn respond(&self, request: Request<Body>) -> ResponseFuture {
        let account = self.accounts.open_only(self.router.presumed_owner(&self.client));
        if request.body().is_end_stream() {
            account.connection().establish();
        }
        let response = self.router.respond(request, &self.client, &account);
        Box::pin(async move {
            let response = account.clone().scope(response).await;
            // The request of a stream never ends, so its acceptance establishes the connection.
            if response.as_ref().is_ok_and(|response| response.status().is_success()) {
                account.connection().establish();
            }
            response
        })
    }
}
