//! The listener for client connections, in clear text, with TLS, or with both on one port.
//!
//! A connection gets buffers only once its first bytes have arrived. It is *established* once it
//! has completed the HTTP/2 handshake or a request. gRPC clients connect to all members, and
//! reconnect at once if an unused channel is closed.

mod authority;
mod batch;
mod drain;
mod grpc_message;
mod handler;
mod handshake;
mod head_timer;
mod http2;
mod inbox;
mod scheduler;
mod short_reads;
mod socket;
mod websocket;

use std::fmt::Display;
use std::future::{self, Future, poll_fn};
use std::io::{self, Cursor};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::header::CONNECTION;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate_tls::{HANDSHAKE_RECORD, Tls};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::body::Body;

use self::authority::AuthorityFilter;
use self::batch::Batched;
use self::drain::Admitted;
pub use self::handler::{Client, Event, Handler, ResponseFuture, Via, WebSocket, is_grpc};
use self::handshake::Acceptor;
use self::head_timer::HeadTimer;
use self::http2::{Http2Connection, Layers, StreamTable};
use self::scheduler::Scheduler;
use self::short_reads::ShortReads;
use self::socket::Socket;
use self::websocket::Upgrade;
use crate::Error;
use crate::account::Accounts;
use crate::budget::{Budget, Budgets};
use crate::connections::{ConnectionTables, Connections, FIRST_CALL_MAX, Slot};

/// The maximum number of concurrent calls on a connection to a metrics URL.
const METRICS_STREAMS_MAX: u32 = 16;

/// The size limit of HTTP/1's buffers, and of a request's head. The longest URL has 64 KiB.
const HTTP1_BUFFER_BYTES_MAX: usize = 72 * 1024;

/// The time from the first byte of an HTTP/1 request to the end of its head.
const HTTP1_HEAD_TIMEOUT: Duration = FIRST_CALL_MAX;

/// The start of the HTTP/2 connection preface, which begins no HTTP/1 request (RFC 9113, 3.4).
const PREFACE: [u8; 4] = *b"PRI ";

/// The length of the whole preface, and of the header of the SETTINGS frame that must follow it.
const OPENING_LEN: usize = 24 + 9;

/// The idle time before the server sends a PING. A client that does not respond is disconnected, so
/// that a suspended client does not hold response memory for long.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2 * 60);

/// The time in which a client must respond to a PING.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// The time that an idle client has to disconnect during a graceful shutdown.
const GRACE_PERIOD: Duration = Duration::from_millis(250);

/// The pause after `accept` fails, which may mean that file descriptors are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A bound socket for client connections.
#[derive(Debug)]
pub struct ClientListener {
    /// The listening socket.
    pub socket: quorate_net::Listener,
    /// The requests that the listener serves.
    pub scope: Scope,
    /// True if clients may use TLS, which needs [`Settings::tls`].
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

/// The settings that all listeners of a server share.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The TLS settings of the listeners that accept TLS.
    pub tls: Option<Tls>,
    /// The maximum number of concurrent calls on one HTTP/2 connection. Clients queue further ones.
    pub streams_max: u32,
}

impl Default for Settings {
    fn default() -> Self {
        Self { tls: None, streams_max: u32::MAX }
    }
}

/// The parts of a running server that all its listeners use.
#[derive(Clone, Debug)]
pub struct Context {
    /// The tables of the open connections.
    pub connections: ConnectionTables,
    /// The memory for calls.
    pub budgets: Budgets,
    /// The time in which the handler answers a short call. The limits on waiting follow from it.
    pub request_timeout: Duration,
    /// The function that gives a request's body its error, if its unread data overflows.
    pub status_of: fn(Error) -> Status,
}

/// Returns a future that accepts and serves connections until it is dropped, or the handler stops.
///
/// # Errors
/// Fails if the listener accepts TLS but the settings have none, or the system denies a resource.
pub fn serve(
    listener: ClientListener,
    settings: &Settings,
    context: &Context,
    handler: Arc<dyn Handler>,
) -> io::Result<impl Future<Output = ()> + use<>> {
    let Context { connections, budgets, request_timeout, status_of } = context;
    let ClientListener { socket, scope, accepts_tls, accepts_clear_text } = listener;
    let acceptor = if accepts_tls { Some(Acceptor::new(settings.tls.as_ref())?) } else { None };

    // The metrics URLs need no login, so they have their own, smaller limits.
    let is_for_metrics = scope == Scope::Probes;
    let streams_max = if is_for_metrics { METRICS_STREAMS_MAX } else { settings.streams_max };
    let connections = if is_for_metrics { &connections.metrics } else { &connections.clients };

    // The future keeps this receiver, so a shutdown waits until the listener has stopped accepting.
    let mut is_stopping = handler.stopping();
    let listener = Listener {
        handler,
        scope,
        acceptor,
        accepts_clear_text,
        budgets: budgets.clone(),
        request_timeout: *request_timeout,
        status_of: *status_of,
        http2: http2::builder(budgets, streams_max),
        tables: StreamTable::budget(budgets),
        scheduler: Scheduler::new(),
    };
    let accepting = Arc::new(listener).accept_all(socket.incoming()?, connections.clone());

    Ok(async move {
        tokio::select! {
            () = accepting => {}
            _ = is_stopping.wait_for(|is_stopping| *is_stopping) => {}
        }
    })
}

/// Wraps an HTTP/2 connection in the filter for `:authority`, for a fuzz target.
#[cfg(feature = "testing")]
pub fn filter_authority(stream: impl AsyncRead + Unpin) -> impl AsyncRead + Unpin {
    AuthorityFilter::new(stream)
}

/// The state that the connections of one listener share.
struct Listener {
    handler: Arc<dyn Handler>,
    scope: Scope,
    /// The TLS side, if clients may use TLS.
    acceptor: Option<Acceptor>,
    accepts_clear_text: bool,
    budgets: Budgets,
    request_timeout: Duration,
    status_of: fn(Error) -> Status,
    http2: h2::server::Builder,
    /// The budget of each connection's [`StreamTable`].
    tables: Budget,
    scheduler: Arc<Scheduler>,
}

impl Listener {
    /// Accepts connections forever, and serves each in its own task.
    async fn accept_all(
        self: Arc<Self>,
        socket: quorate_net::Incoming,
        connections: Arc<Connections>,
    ) {
        loop {
            let (stream, address) = match socket.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };

            // While this waits, further connections stay in the kernel and need no descriptor.
            let slot = connections.open(address).await;

            // No browser can connect to a Unix socket, which has no such address.
            let via = match stream.local_addr() {
                Ok(address) if address.ip().to_canonical().is_loopback() => Via::Loopback,
                Ok(_) | Err(_) => Via::Network,
            };
            let client = Client {
                connection: slot.connection().clone(),
                scope: self.scope,
                via,
                // If the port also accepts clear text, the first byte corrects this.
                is_tls: self.acceptor.is_some(),
                certificate: None,
            };

            tokio::spawn(self.clone().serve(Socket::new(stream), client, slot));
        }
    }

    /// Serves a connection from its first byte to its end.
    async fn serve(self: Arc<Self>, socket: Socket, mut client: Client, mut slot: Slot) {
        // If the client disconnects or its slot ends first, no request exists that needs a reply.
        let opening = slot.unless_ended(self.wait_for_opening(&socket, &mut client)).await;
        if let Some(Ok(())) = opening {
            // The client is not to blame for the time that it waited for the handshake threads.
            slot.restart_deadline();

            // The box keeps the task small before this step.
            let mut serving = Box::pin(self.serve_http(&socket, client.clone(), &slot));
            let mut task = self.scheduler.task();
            let owner = || self.handler.presumed_owner(&client, &HeaderMap::new());
            poll_fn(|context| task.poll(context, owner, |context| serving.poll_unpin(context)))
                .await;
        }

        if slot.connection().is_evicted() {
            self.handler.on_event(Event::Evicted);
        }
    }

    /// Waits until the client has sent its first bytes, and a TLS handshake can begin if it needs
    /// one. The bytes stay in the kernel, so a silent client needs no buffer.
    async fn wait_for_opening(&self, socket: &Socket, client: &mut Client) -> io::Result<()> {
        if client.is_tls && self.accepts_clear_text {
            client.is_tls = socket.peek().await? == [HANDSHAKE_RECORD];
        }

        if let Some(acceptor) = self.acceptor_for(client) {
            handshake::wait_for_hello(socket).await?;
            acceptor.wait_for_threads().await;
            return Ok(());
        }

        let is_http2 = socket.peek().await? == PREFACE;
        if is_http2 {
            socket.wait_for_bytes(OPENING_LEN).await?;
        }
        Ok(())
    }

    /// Returns the TLS side of this listener, if `client` uses TLS.
    fn acceptor_for(&self, client: &Client) -> Option<&Acceptor> {
        if client.is_tls { self.acceptor.as_ref() } else { None }
    }

    /// Serves a connection whose first bytes have arrived, until either side closes it.
    async fn serve_http(&self, socket: &Socket, mut client: Client, slot: &Slot) {
        // Each step may fail, or lose its slot. No request has been accepted yet, so the connection
        // just closes. `open` reports a failed TLS handshake, and the caller reports an eviction.
        let opened = slot.unless_ended(self.open(socket.clone(), &mut client)).await;
        let Some(Ok(Transport { stream, is_http2, outdated })) = opened else { return };

        let handler = &*self.handler;
        let admitted = slot.unless_ended(drain::admit(handler, stream, is_http2)).await;
        let Some(Ok(Admitted { stream, mut dismissal })) = admitted else { return };

        // A shutdown waits until `dismissal` is dropped, so it must outlive the connection.
        let dismissed = pin!(dismissal.wait(handler));
        let signals = EndSignals { slot, outdated, dismissed };

        let connection = slot.connection().clone();
        let service = Service {
            handler: self.handler.clone(),
            client,
            accounts: Accounts::new(self.budgets.clone(), connection, self.request_timeout),
            status_of: self.status_of,
            scheduler: self.scheduler.clone(),
        };
        if is_http2 {
            self.serve_http2(socket, stream, service, signals).await;
        } else {
            self.serve_http1(socket, stream, service, signals).await;
        }
    }

    /// Performs the TLS handshake, if any, and detects the version of HTTP.
    async fn open(&self, socket: Socket, client: &mut Client) -> io::Result<Transport> {
        let Some(acceptor) = self.acceptor_for(client) else {
            let is_http2 = socket.peek().await? == PREFACE;
            // Clear text depends on no certificate.
            let outdated = future::pending().boxed();
            return Ok(Transport { stream: Box::new(socket), is_http2, outdated });
        };

        let address = client.connection.address;
        let on_failure =
            |error: &_| self.handler.on_event(Event::FailedHandshake { address, error });
        let mut stream = acceptor.accept(socket).await.inspect_err(on_failure)?;
        let certificate = stream.certificate();
        self.handler.on_event(Event::Handshake { certificate: certificate.as_deref() });

        // The certificate's common name may act as a user only with `client_cert_auth`.
        if acceptor.tls.config().client_cert_auth {
            client.certificate = certificate;
        }

        let outdated = stream.outdated().boxed();
        if stream.is_http2() {
            return Ok(Transport { stream: Box::new(stream), is_http2: true, outdated });
        }

        // Some clients and proxies use HTTP/2 without announcing it through ALPN.
        let mut first = [0; PREFACE.len()];
        stream.read_exact(&mut first).await?;
        let is_http2 = first == PREFACE;
        Ok(Transport { stream: rewind(stream, first.into()), is_http2, outdated })
    }

    /// Performs the HTTP/2 handshake, and serves the connection until it ends.
    async fn serve_http2(
        &self,
        socket: &Socket,
        stream: Box<dyn Stream>,
        service: Service,
        mut signals: EndSignals<'_, impl Future<Output = ()>>,
    ) {
        let slot = signals.slot;

        // `h2` reads through the filter, and writes in batches. It owns both layers, so handles are
        // kept to flush each batch, and to begin each turn: a bounded amount of reading.
        let batched = Batched::new(stream);
        let filter = AuthorityFilter::new(batched.clone()).establishing(slot.connection().clone());
        let turn = filter.turn();

        // If both are ready, the handshake wins. The client then receives GOAWAY, instead of
        // losing its connection without notice.
        let handshake = tokio::select! {
            biased;
            handshake = slot.unless_ended(self.http2.handshake(filter)) => handshake,
            () = &mut signals.dismissed => None,
        };

        // `None` means that the server ends the connection, and an error that the client has left
        // or broken the protocol. In both cases, no call exists yet that needs a graceful end.
        let Some(Ok(h2_connection)) = handshake else { return };

        let layers = Layers { socket: socket.clone(), batched, turn };
        let table = StreamTable::new(self.tables.clone());
        let mut connection = Http2Connection::new(h2_connection, layers, service, table);

        let has_closed = until_end(signals, &mut connection, Http2Connection::shut_down).await;
        if !has_closed {
            // A last GOAWAY lets the client send its unaccepted calls to another member.
            connection.close();
        }
    }

    /// Serves an HTTP/1 connection, and the WebSocket that it may become, until it ends.
    async fn serve_http1(
        &self,
        socket: &Socket,
        stream: Box<dyn Stream>,
        service: Service,
        signals: EndSignals<'_, impl Future<Output = ()>>,
    ) {
        let mut http1 = http1::Builder::new();
        http1.timer(HeadTimer { socket: socket.clone() });
        http1.header_read_timeout(HTTP1_HEAD_TIMEOUT);
        http1.max_buf_size(HTTP1_BUFFER_BYTES_MAX);

        // A request that opens a WebSocket stores its session in `upgrade`. That session runs in
        // this task after hyper has finished, so the same signals end it.
        let service = Arc::new(service);
        let upgrade = Upgrade::default();
        let respond = service_fn(|request| service.respond_http1(request, &upgrade));
        let connection = http1.serve_connection(TokioIo::new(ShortReads::new(stream)), respond);
        let mut serving = upgrade.after(Box::pin(connection.with_upgrades()));

        let ended = until_end(signals, &mut serving, |serving| {
            // After an upgrade, hyper no longer has the connection.
            if let Some(connection) = &mut serving.connection {
                connection.as_mut().graceful_shutdown();
            }
        });

        // hyper can miss a disconnect during a long call.
        tokio::select! {
            _ = ended => {}
            () = socket.disconnected() => {}
        }
    }
}

/// A byte stream in clear text or with TLS.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Returns a stream that delivers the `consumed` bytes again.
fn rewind(stream: impl Stream + 'static, consumed: Vec<u8>) -> Box<dyn Stream> {
    let (reader, writer) = tokio::io::split(stream);
    let reader = Cursor::new(consumed).chain(reader);
    Box::new(tokio::io::join(reader, writer))
}

/// A connection that is ready for HTTP.
struct Transport {
    stream: Box<dyn Stream>,
    is_http2: bool,
    /// A future that completes once the client should reconnect with newer certificates.
    outdated: BoxFuture<'static, ()>,
}

/// The events upon which the server ends a connection.
struct EndSignals<'a, D> {
    /// The slot, which reports an eviction, a stalled client or a missing first call.
    slot: &'a Slot,
    /// A future that completes once the client should reconnect with newer certificates.
    outdated: BoxFuture<'static, ()>,
    /// A future that completes once the handler begins to drain or to stop.
    dismissed: Pin<&'a mut D>,
}

/// Serves a connection until the client closes it or the server evicts or dismisses it. Its
/// active calls may then still finish. Returns false if the connection has not closed by itself.
///
/// `serving` drives the connection. `shut_down` begins its graceful shutdown, and may be called
/// more than once.
async fn until_end<S: Future<Output = Result<(), E>> + Unpin, E: Display>(
    signals: EndSignals<'_, impl Future<Output = ()>>,
    serving: &mut S,
    shut_down: impl Fn(&mut S),
) -> bool {
    let EndSignals { slot, outdated, mut dismissed } = signals;

    // An outdated connection is served until it closes, so the loop polls this future again.
    let mut outdated = outdated.fuse();
    loop {
        tokio::select! {
            result = &mut *serving => {
                log_failure(result);
                return true;
            }
            () = &mut outdated => shut_down(serving),
            () = &mut dismissed => break,
            () = slot.end() => break,
        }
    }

    // An anonymous caller must not keep the slot that a new connection needs.
    let connection = slot.connection();
    if connection.is_evicted_anonymous() {
        return false;
    }

    // The grace period repeats as long as the connection has calls that may finish.
    loop {
        shut_down(serving);
        let outcome = timeout(GRACE_PERIOD, &mut *serving).await;
        if let Ok(result) = outcome {
            log_failure(result);
            return true;
        }
        if connection.can_end() {
            return false;
        }
    }
}

/// Logs the error with which a connection has closed, if any.
fn log_failure(result: Result<(), impl Display>) {
    if let Err(error) = result {
        tracing::debug!(%error, "client connection failed");
    }
}

/// Returns the error for an HTTP/1 request whose head exceeds the limit. hyper checks only an
/// incomplete head, and one read can take it beyond the limit and complete it.
fn reject_large_head<B>(request: &Request<B>) -> Option<Response<Body>> {
    let mut bytes = request.uri().path_and_query().map_or(0, |path| path.as_str().len());
    for (name, value) in request.headers() {
        bytes += name.as_str().len() + value.len() + ": \r\n".len();
    }
    if bytes <= HTTP1_BUFFER_BYTES_MAX {
        return None;
    }

    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    Some(response)
}

/// The state that the requests of one connection share.
struct Service {
    handler: Arc<dyn Handler>,
    client: Client,
    accounts: Arc<Accounts>,
    status_of: fn(Error) -> Status,
    scheduler: Arc<Scheduler>,
}

impl Service {
    /// Serves an HTTP/1 request. If it opens a WebSocket, stores that session in `upgrade`.
    fn respond_http1(
        self: &Arc<Self>,
        request: Request<Incoming>,
        upgrade: &Upgrade,
    ) -> ResponseFuture {
        if let Some(response) = reject_large_head(&request) {
            return Box::pin(future::ready(Ok(response)));
        }

        let mut request = request.map(|body| Body::new(body.map_err(inbox::unreadable)));
        match upgrade.accept(self, &mut request) {
            Some(response) => Box::pin(future::ready(Ok(response))),
            None => self.respond(request),
        }
    }

    /// Serves the only active call of a connection.
    fn respond(&self, request: Request<Body>) -> ResponseFuture {
        let owner = self.handler.presumed_owner(&self.client, request.headers());
        let account = self.accounts.open_only(owner);

        // A request without a body is already complete.
        if request.body().is_end_stream() {
            account.connection().establish();
        }

        let response = self.handler.respond(request, &self.client, &account);
        Box::pin(async move {
            let response = account.clone().run_handler(response).await;

            // The request of a stream never ends, so its acceptance establishes the connection.
            if response.as_ref().is_ok_and(|response| response.status().is_success()) {
                account.connection().establish();
            }
            response
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_complete_http1_head_above_the_limit_is_rejected() {
        let status = |length| {
            let request = Request::get("/").header("long", "a".repeat(length)).body(()).unwrap();
            reject_large_head(&request).map(|response| response.status().as_u16())
        };
        assert_eq!([73_000, 74_000].map(status), [None, Some(431)]);
    }
}
