//! Requests between the applications of two members.

use super::services::application_client::ApplicationClient;
use super::services::application_server::Application;
use bytes::Bytes;
use quorate_raft::NodeId;
use quorate_replica::ConnectionClass;
use quorate_wire::peer::Payload;
use tokio::sync::{mpsc, oneshot};
use tonic::{Request, Response, Status};

use super::{LocalIdentity, PEERS_MAX, Peers, SharedPeers, identity, lock};

const NOT_CONNECTED: &str = "it is not connected";

/// A request from another member, sent with [`RawNode::call`](crate::RawNode::call).
#[derive(Debug)]
pub struct PeerCall {
    /// The request.
    pub request: Bytes,
    /// The channel for the reply. Dropping it fails the call.
    pub reply: oneshot::Sender<Bytes>,
}

/// The reason why a call to another member failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the call to the member failed: {0}")]
pub struct CallError(String);

pub(crate) fn accept(peers: &Peers) -> mpsc::Receiver<PeerCall> {
    let (sender, receiver) = mpsc::channel(PEERS_MAX);
    *lock(&peers.calls) = Some(sender);
    receiver
}

pub(crate) async fn call(
    local: &LocalIdentity,
    peers: &Peers,
    to: u64,
    class: ConnectionClass,
    body: Bytes,
) -> Result<Bytes, CallError> {
    let to = NodeId::new(to);
    #[cfg(feature = "testing")]
    if let Some(network) = peers.network.get() {
        let callee = network.callee(local.member, to);
        let callee = callee.ok_or_else(|| CallError(NOT_CONNECTED.to_owned()))?;
        let reply = deliver(&callee, body).await;
        return reply.map_err(|status| CallError(status.message().to_owned()));
    }

    let channel = peers.get(to).and_then(|state| {
        lock(&state.requests).as_ref().map(|(_, requests)| requests.of(class).channel.clone())
    });
    let channel = channel.ok_or_else(|| {
        let failure = peers.get(to).and_then(|state| lock(&state.failure).clone());
        CallError(failure.unwrap_or_else(|| NOT_CONNECTED.to_owned()))
    })?;
    let mut request = Request::new(with_checksum(body));
    identity::introduce(&mut request, local, to);
    let reply = ApplicationClient::new(channel).call(request).await;
    let reply = reply.and_then(|reply| verify(reply.into_inner()));
    reply.map_err(|status| CallError(status.message().to_owned()))
}

pub(super) struct CallService {
    pub(super) states: SharedPeers,
}

#[tonic::async_trait]
impl Application for CallService {
    async fn call(&self, request: Request<Payload>) -> Result<Response<Payload>, Status> {
        let request = verify(request.into_inner())?;
        let reply = deliver(&self.states, request).await?;
        Ok(Response::new(with_checksum(reply)))
    }
}

/// Passes a request to the member's application, and waits for its reply.
async fn deliver(peers: &Peers, request: Bytes) -> Result<Bytes, Status> {
    let unanswered = || Status::unavailable("the application did not reply");
    let calls = lock(&peers.calls).clone().ok_or_else(unanswered)?;

    let (reply, replied) = oneshot::channel();
    calls.try_send(PeerCall { request, reply }).map_err(|_| unanswered())?;
    replied.await.map_err(|_| unanswered())
}

pub(super) fn with_checksum(body: Bytes) -> Payload {
    Payload { checksum: crc32c::crc32c(&body), body }
}

pub(super) fn verify(Payload { body, checksum }: Payload) -> Result<Bytes, Status> {
    let is_intact = crc32c::crc32c(&body) == checksum;
    is_intact.then_some(body).ok_or_else(|| Status::data_loss("the checksum is wrong"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_payload_is_rejected() {
        let payload = with_checksum("renew".into());
        assert_eq!(verify(payload.clone()).unwrap(), "renew");
        verify(Payload { body: "renev".into(), ..payload }).unwrap_err();
    }
}
