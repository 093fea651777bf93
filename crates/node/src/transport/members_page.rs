//! `GET /members` at the peer URL, as in etcd. Patroni finds the client URLs there, if DNS has only
//! the peer URLs.
//!
//! The node knows neither names nor client URLs, so the server supplies the body.

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tonic::body::Body;
use tonic::codegen::http::header::{ALLOW, CONNECTION, CONTENT_TYPE};
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::{Method, Response, StatusCode, Version};

use super::Peers;

pub(super) const PATH: &str = "/members";

/// The maximum number of queued requests. Further ones wait, within the limits of their connection.
const QUEUE_MAX: usize = 16;

/// The channel for the JSON body of one request. Dropping it fails the request.
pub(crate) type PageRequest = oneshot::Sender<Bytes>;

/// Returns the queue of the requests. It replaces any earlier queue.
pub(crate) fn accept(peers: &Peers) -> mpsc::Receiver<PageRequest> {
    let (sender, receiver) = mpsc::channel(QUEUE_MAX);
    *peers.page_requests.lock() = Some(sender);
    receiver
}

/// Answers an admitted request. A member of the library, or a starting one, has no page.
pub(super) async fn respond(peers: &Peers, cluster: u64, request: &Parts) -> Response<Body> {
    let mut response = Response::builder().header("x-etcd-cluster-id", format!("{cluster:x}"));

    // The caller is not a member, so its connection would fail after a few further requests.
    if request.version != Version::HTTP_2 {
        response = response.header(CONNECTION, "close");
    }

    let response = if request.method != Method::GET {
        response.status(StatusCode::METHOD_NOT_ALLOWED).header(ALLOW, "GET").body(Body::empty())
    } else if let Some(json) = fetch(peers).await {
        let body = Body::new(axum::body::Body::from(json));
        response.header(CONTENT_TYPE, "application/json").body(body)
    } else {
        response.status(StatusCode::NOT_FOUND).body(Body::empty())
    };
    response.expect("the headers are valid")
}

async fn fetch(peers: &Peers) -> Option<Bytes> {
    let requests = peers.page_requests.lock().clone()?;
    let (request, body) = oneshot::channel();
    requests.send(request).await.ok()?;
    body.await.ok()
}
