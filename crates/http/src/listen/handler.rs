//! The interface between a listener and the program that it serves.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Request, Response, Version};
use quorate_net::RemoteAddress;
use quorate_tls::Certificate;
use tokio::sync::watch;
use tonic::body::Body;

use super::Scope;
use crate::account::Account;
use crate::budget::Owner;
use crate::connections::Connection;

/// The pending response to a request. A failure is a response too.
pub type ResponseFuture = BoxFuture<'static, Result<Response<Body>, Infallible>>;

/// The program behind a listener.
///
/// A handler is *draining* while it wants its clients to use other servers.
pub trait Handler: Send + Sync {
    /// Serves one request, whose memory is charged to `account`.
    fn respond(
        &self,
        request: Request<Body>,
        client: &Client,
        account: &Arc<Account>,
    ) -> ResponseFuture;

    /// Rejects a call whose state does not fit the budget. A body would need memory too.
    fn refuse(&self, request: &Request<()>) -> Response<()>;

    /// Returns the owner of a new call's charges, until the handler has checked its caller.
    fn presumed_owner(&self, client: &Client, headers: &HeaderMap) -> Owner;

    /// Returns the properties of the WebSocket that `request` opens. With `None`, it is passed to
    /// [`Self::respond`] like any other request.
    fn accept_websocket(&self, request: &mut Request<Body>, client: &Client) -> Option<WebSocket>;

    /// Receives an event for the metrics and the log.
    fn on_event(&self, event: Event<'_>);

    /// Returns true while the handler is draining.
    fn is_draining(&self) -> bool;

    /// Waits until [`Self::is_draining`] has this value.
    fn wait_for_draining(&self, is_draining: bool) -> BoxFuture<'_, ()>;

    /// Returns a flag that is set once a shutdown begins. That shutdown should wait until all
    /// receivers are dropped, because each listener and connection holds one.
    fn stopping(&self) -> watch::Receiver<bool>;
}

/// The properties of a connection that apply to all of its requests.
#[derive(Clone, Debug)]
pub struct Client {
    /// The connection's entry in its table.
    pub connection: Arc<Connection>,
    /// The requests that its listener serves.
    pub scope: Scope,
    /// Its network path.
    pub via: Via,
    /// True if it uses TLS.
    pub is_tls: bool,
    /// The verified certificate, if its common name may act as a user.
    pub certificate: Option<Arc<Certificate>>,
}

/// The network path of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Via {
    /// A connection from this host, possibly from a local browser.
    Loopback,
    /// Any other connection.
    Network,
}

/// The properties of a call that a WebSocket carries.
#[derive(Clone, Copy, Debug)]
pub struct WebSocket {
    /// True if the call reads more than one message.
    pub has_request_stream: bool,
    /// True if a page of another origin has opened the socket.
    pub is_cross_origin: bool,
}

/// An event of a listener.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A connection was closed to make room for others.
    Evicted,
    /// A TLS handshake has succeeded.
    Handshake {
        /// The client's verified certificate, if it has sent one.
        certificate: Option<&'a Certificate>,
    },
    /// A TLS handshake has failed.
    FailedHandshake {
        /// The client.
        address: RemoteAddress,
        /// The cause.
        error: &'a io::Error,
    },
}

/// Returns true if a request is a gRPC call.
pub fn is_grpc<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE);
    request.version() == Version::HTTP_2
        && content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}
