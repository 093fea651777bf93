//! WebSocket on the gateway (docs/reference/etcd.md).
//!
//! A socket carries one gateway call. The client's messages form the body of a `POST`, and each
//! line of the response becomes a message. The handler serves that request like any other.
//!
//! Invariant: the session runs in the task of its connection, which therefore stays in the table
//! of connections. It ends with that connection.

mod frames;

use std::convert::Infallible;
use std::future::{Future, pending};
use std::mem;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use http::header::{
    AUTHORIZATION, CONNECTION, COOKIE, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body as _, Frame};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::body::Body;
use tungstenite::handshake::derive_accept_key;
use tungstenite::protocol::frame::coding::CloseCode;

use self::frames::{Reader, Received, Writer};
use super::{Service, WebSocket};

/// The time in which a client must confirm the end. Closing earlier could discard unread data.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The subprotocol after which a client lists its token, because a browser cannot set headers.
const BEARER: &str = "Bearer";

/// The session that follows the last response of a connection, if that response is an upgrade.
#[derive(Default)]
pub(super) struct Upgrade {
    session: Mutex<Option<BoxFuture<'static, ()>>>,
}

impl Upgrade {
    /// Accepts a handshake, and takes its `request`. Returns `None` for other requests, and for
    /// those that the handler must reject.
    pub(super) fn accept(
        &self,
        service: &Arc<Service>,
        request: &mut Request<Body>,
    ) -> Option<Response<Body>> {
        let key = handshake_key(request)?;
        let socket = service.handler.accept_websocket(request, &service.client)?;
        let response = handshake_response(&key, request.headers())?;

        // hyper releases the stream only after it has sent the response, so the session runs later.
        let service = service.clone();
        let mut request = mem::take(request);
        let session = async move {
            if let Ok(stream) = hyper::upgrade::on(&mut request).await {
                serve(&service, socket, as_post(request, socket), TokioIo::new(stream)).await;
            }
        };
        *self.session.lock() = Some(session.boxed());

        Some(response)
    }

    /// Returns a future that serves `connection`, and then the session.
    pub(super) fn after<C>(&self, connection: C) -> Upgradable<'_, C> {
        Upgradable { connection: Some(connection), upgrade: self, session: None }
    }
}

/// An HTTP/1 connection, which may become a WebSocket.
pub(super) struct Upgradable<'a, C> {
    /// The connection, until its last response.
    pub(super) connection: Option<C>,
    upgrade: &'a Upgrade,
    /// The session, once the connection has become a WebSocket.
    session: Option<BoxFuture<'static, ()>>,
}

impl<C: Future<Output = hyper::Result<()>> + Unpin> Future for Upgradable<'_, C> {
    type Output = hyper::Result<()>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();

        if let Some(connection) = &mut this.connection {
            ready!(connection.poll_unpin(context))?;
            this.connection = None;
            this.session = this.upgrade.session.lock().take();
        }

        if let Some(session) = &mut this.session {
            ready!(session.poll_unpin(context));
        }
        Poll::Ready(Ok(()))
    }
}

/// Returns the key of a valid handshake (RFC 6455, 4.2.1).
fn handshake_key(request: &Request<Body>) -> Option<HeaderValue> {
    if request.method() != Method::GET || request.version() != Version::HTTP_11 {
        return None;
    }

    let headers = request.headers();
    let requests_upgrade = has_item(headers, UPGRADE, "websocket")
        && has_item(headers, CONNECTION, "upgrade")
        && has_item(headers, SEC_WEBSOCKET_VERSION, "13");
    if !requests_upgrade || !request.body().is_end_stream() {
        return None;
    }

    headers.get(SEC_WEBSOCKET_KEY).cloned()
}

/// Returns the response that accepts a handshake with these `headers` (RFC 6455, 4.2.2).
fn handshake_response(key: &HeaderValue, headers: &HeaderMap) -> Option<Response<Body>> {
    let mut response = Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "websocket")
        .header(SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes()));

    // A browser closes the socket unless the server selects one of the subprotocols that it listed.
    if items(headers, SEC_WEBSOCKET_PROTOCOL, ',').any(|name| name == BEARER) {
        response = response.header(SEC_WEBSOCKET_PROTOCOL, BEARER);
    }
    response.body(Body::empty()).ok()
}

/// Returns true if a comma-separated header lists `wanted`, in any case.
fn has_item(headers: &HeaderMap, name: HeaderName, wanted: &str) -> bool {
    items(headers, name, ',').any(|item| item.eq_ignore_ascii_case(wanted))
}

/// Returns the elements of a header that is a list.
fn items(headers: &HeaderMap, name: HeaderName, separator: char) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(move |value| value.split(separator)).map(str::trim)
}

/// Converts a handshake to the head of a gateway request.
fn as_post(mut request: Request<Body>, socket: WebSocket) -> Request<Body> {
    // A browser adds cookies and saved passwords for any page, even for one that `--cors` lists.
    if socket.is_cross_origin {
        request.headers_mut().remove(COOKIE);
        request.headers_mut().remove(AUTHORIZATION);
    }

    if let Some(token) = browser_token(request.headers())
        && let Ok(value) = HeaderValue::try_from(format!("{BEARER} {token}"))
    {
        request.headers_mut().insert(AUTHORIZATION, value);
    }

    *request.method_mut() = Method::POST;
    request
}

/// Returns the token that must be copied to `Authorization`, if any. A token among the subprotocols
/// takes precedence over that header, and the header over a cookie.
fn browser_token(headers: &HeaderMap) -> Option<&str> {
    let protocols = items(headers, SEC_WEBSOCKET_PROTOCOL, ',');
    if let Some(token) = protocols.skip_while(|name| *name != BEARER).nth(1) {
        return Some(token);
    }

    if headers.contains_key(AUTHORIZATION) {
        return None;
    }
    items(headers, COOKIE, ';').find_map(|cookie| cookie.strip_prefix("token="))
}

/// Serves the call of a socket, until either side ends it.
async fn serve(
    service: &Service,
    socket: WebSocket,
    head: Request<Body>,
    stream: impl AsyncRead + AsyncWrite,
) {
    let (reader, writer) = tokio::io::split(stream);
    let mut reader = Reader::new(reader);
    let writer = Writer::new(writer);

    // The channel holds one piece, so the client can send only as fast as the call reads.
    let (sender, receiver) = mpsc::channel(1);
    let has_request = AtomicBool::new(false);
    let is_stream = socket.has_request_stream;
    let sink = BodySink { sender: Some(sender), is_stream, has_request: &has_request };
    let mut receiving = pin!(receive_messages(&mut reader, &writer, sink));

    // The handler serves the socket as one request, whose body consists of the client's messages.
    let responding = async {
        let request = head.map(|_| channel_body(receiver));
        let Ok(response) = service.respond(request).await;
        send_lines(response.into_body(), &writer).await.unwrap_or(CloseCode::Error)
    };

    // If the member stops, a call ends by itself, but only once it has its request.
    let dismissed = async {
        service.handler.wait_for_draining(true).await;
        if has_request.load(Ordering::Relaxed) { pending().await } else { CloseCode::Away }
    };

    // `receiving` comes first, because it ends with a Close frame, which no line may follow.
    // A call that has ended keeps its own code, even if the member has begun to drain.
    let code = tokio::select! {
        biased;
        () = &mut receiving => return,
        code = responding => code,
        code = dismissed => code,
    };

    // The server ends the call. It continues to receive until the client has confirmed that.
    let closing = async { tokio::join!(writer.close(code), receiving) };
    timeout(CLOSE_TIMEOUT, closing).await.ok();
}

/// Returns a body that consists of the pieces in a channel, and ends once its sender is dropped.
fn channel_body(mut receiver: mpsc::Receiver<Bytes>) -> Body {
    let pieces = stream::poll_fn(move |context| receiver.poll_recv(context));
    let frames = pieces.map(|data| Ok::<_, Infallible>(Frame::data(data)));
    Body::new(StreamBody::new(frames))
}

/// The sending end of the request's body.
struct BodySink<'a> {
    /// The channel to the call, until the body ends.
    sender: Option<mpsc::Sender<Bytes>>,
    /// True if the method reads more than one request.
    is_stream: bool,
    /// True once a whole message has arrived.
    has_request: &'a AtomicBool,
}

impl BodySink<'_> {
    /// Appends `data` to the body. Discards it if the body has ended, or the call has dropped it.
    async fn send(&self, data: Bytes) {
        if let Some(sender) = &self.sender {
            sender.send(data).await.ok();
        }
    }

    /// Ends a message. Unless the method reads a stream, this also ends the body.
    async fn end_message(&mut self) {
        self.send(Bytes::from_static(b"\n")).await;
        self.has_request.store(true, Ordering::Relaxed);

        if !self.is_stream {
            self.sender = None;
        }
    }
}

/// Passes the client's messages to `sink` and answers its pings, until the socket must close.
async fn receive_messages(
    reader: &mut Reader<impl AsyncRead + Unpin>,
    writer: &Writer<impl AsyncWrite + Unpin>,
    mut sink: BodySink<'_>,
) {
    let code = loop {
        match reader.next().await {
            Ok(Received::Data(data)) => sink.send(data).await,
            Ok(Received::End) => sink.end_message().await,
            Ok(Received::Ping(payload)) => {
                writer.pong(&payload).await.ok();
            }
            Err(code) => break code,
        }
    };

    // The sink lives on, so that the call cannot mistake a part of a message for its whole body.
    timeout(CLOSE_TIMEOUT, writer.close(code)).await.ok();
}

/// Sends each line of a response as one message. Returns `None` if the body or the socket fails.
async fn send_lines(mut body: Body, writer: &Writer<impl AsyncWrite + Unpin>) -> Option<CloseCode> {
    let mut starts_line = true;
    while let Some(frame) = body.frame().await {
        // Each piece keeps the charge of the response until it is written.
        let Ok(piece) = frame.ok()?.into_data() else { continue };

        let stripped = piece.strip_suffix(b"\n");
        let ends_line = stripped.is_some() || body.is_end_stream();
        let text = stripped.unwrap_or(&piece);
        writer.text(text, starts_line, ends_line).await.ok()?;
        starts_line = ends_line;
    }

    // If the body has ended within a line, an empty frame completes that message.
    if !starts_line {
        writer.text(&[], false, true).await.ok()?;
    }
    Some(CloseCode::Normal)
}
