//! Requests between the applications of two members.

use bytes::Bytes;
use quorate_raft::NodeId;
use quorate_replica::ConnectionClass;
use quorate_wire::peer::Payload;
use tokio::sync::{mpsc, oneshot};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::services::application_client::ApplicationClient;
use super::services::application_server::Application;
use super::{LocalIdentity, PEERS_MAX, Peers, SharedPeers, identity};

const NOT_CONNECTED: &str = "it is not connected";

/// A request from another member, sent with [`RawNode::call`](crate::handle::RawNode::call).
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

impl CallError {
    fn not_connected() -> Self {
        Self(NOT_CONNECTED.to_owned())
    }

    fn of_status(status: Status) -> Self {
        Self(status.message().to_owned())
    }
}

/// Returns the queue of the calls from other members. It replaces any earlier queue.
pub(crate) fn accept(peers: &Peers) -> mpsc::Receiver<PeerCall> {
    let (sender, receiver) = mpsc::channel(PEERS_MAX);
    *peers.calls.lock() = Some(sender);
    receiver
}

/// Sends `body` to the application of the member `to`, and returns its reply. Fails at once if
/// that member is not connected.
pub(crate) async fn call(
    local: &LocalIdentity,
    peers: &Peers,
    to: u64,
    class: ConnectionClass,
    body: Bytes,
) -> Result<Bytes, CallError> {
    let to = NodeId::new(to);

    #[cfg(feature = "testing")]
    if let Some(network) = peers.switch.get() {
        let callee = network.callee(local.member, to).ok_or_else(CallError::not_connected)?;
        return deliver(&callee, body).await.map_err(CallError::of_status);
    }

    let channel = channel_to(peers, to, class)?;
    let mut request = Request::new(with_checksum(body));
    identity::introduce(&mut request, local, to);

    let reply =
        ApplicationClient::new(channel).call(request).await.map_err(CallError::of_status)?;
    verify(reply.into_inner()).map_err(CallError::of_status)
}

/// Returns the open connection to a peer, or else the reason why the last one failed.
fn channel_to(peers: &Peers, to: NodeId, class: ConnectionClass) -> Result<Channel, CallError> {
    let state = peers.get(to).ok_or_else(CallError::not_connected)?;
    if let Some(channel) = state.channel(class) {
        return Ok(channel);
    }

    let failure = state.failure.lock().clone();
    Err(failure.map_or_else(CallError::not_connected, CallError))
}

/// The service that passes the calls of peers to the application.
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
    let calls = peers.calls.lock().clone().ok_or_else(unanswered)?;

    let (reply, replied) = oneshot::channel();
    calls.try_send(PeerCall { request, reply }).map_err(|_| unanswered())?;
    replied.await.map_err(|_| unanswered())
}

pub(super) fn with_checksum(body: Bytes) -> Payload {
    Payload { checksum: crc32c::crc32c(&body), body }
}

/// Returns the body of a payload. Fails if its checksum is wrong.
pub(super) fn verify(Payload { body, checksum }: Payload) -> Result<Bytes, Status> {
    if crc32c::crc32c(&body) != checksum {
        return Err(Status::data_loss("the checksum is wrong"));
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_payload_is_rejected() {
        let intact = with_checksum("renew".into());
        let damaged = Payload { body: "renev".into(), checksum: intact.checksum };

        assert_eq!(verify(intact).unwrap(), "renew");
        assert!(verify(damaged).is_err());
    }
}
