//! The member as its listeners see it.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use quorate_http::account::Account;
use quorate_http::budget::Owner;
use quorate_http::listen::{Client, Event, Handler, ResponseFuture, WebSocket};
use tokio::sync::watch;
use tonic::body::Body;

use super::cors::is_cross_origin;
use super::dispatch::{Router, refusal};
use crate::gateway::Route;

/// The handler of all client listeners.
pub(crate) struct ClientHandler {
    pub(crate) router: Arc<Router>,
}

impl Handler for ClientHandler {
    fn respond(
        &self,
        request: Request<Body>,
        client: &Client,
        account: &Arc<Account>,
    ) -> ResponseFuture {
        self.router.respond(request, client, account)
    }

    fn refuse(&self, request: &Request<()>) -> Response<()> {
        self.router.member.telemetry.metrics.refused_calls.increment();
        refusal(request)
    }

    fn presumed_owner(&self, client: &Client, headers: &HeaderMap) -> Owner {
        self.router.presumed_owner(client, headers)
    }

    fn accept_websocket(&self, request: &mut Request<Body>, client: &Client) -> Option<WebSocket> {
        if !self.router.allows_websocket(request, client) {
            return None;
        }

        let route = Route::find(request.uri().path());
        Some(WebSocket {
            has_request_stream: route.is_some_and(|route| route.method.has_request_stream()),
            is_cross_origin: is_cross_origin(request),
        })
    }

    fn on_event(&self, event: Event<'_>) {
        let member = &self.router.member;
        match event {
            Event::Evicted => member.telemetry.metrics.displaced_connections.increment(),
            Event::Handshake { certificate } => {
                member.telemetry.metrics.handshakes.increment();
                certificate.inspect(|certificate| member.security.on_client(certificate));
            }
            Event::FailedHandshake { address, error } => {
                let failures = &member.telemetry.metrics.failed_handshakes;
                failures.increment();
                member.security.on_failed_handshake(address, error, failures.value());
            }
        }
    }

    fn is_draining(&self) -> bool {
        self.router.member.availability().is_draining()
    }

    fn wait_for_draining(&self, is_draining: bool) -> BoxFuture<'_, ()> {
        self.router.member.until(move |current| current.is_draining() == is_draining).boxed()
    }

    fn stopping(&self) -> watch::Receiver<bool> {
        self.router.member.lifecycle.is_stopping.subscribe()
    }
}
