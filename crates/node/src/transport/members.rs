//! The peer RPCs that list the members and forward membership changes to the leader.

use std::sync::Arc;

use quorate_proto::peer::members_client::MembersClient;
use quorate_proto::peer::members_server::Members as MembersApi;
use quorate_proto::peer::{ChangeRequest, ChangeResponse, ListRequest, ListResponse};
use quorate_raft::NodeId;
use quorate_replica::{Members, StateMachine};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::{LocalIdentity, SharedPeers, Timeouts, identity, outbound};
use crate::driver::Machine;
use crate::driver::inbox::{Event, Inbox};
use crate::membership::change::{Change, ChangeError, ChangeErrorKind, ChangeReply};

/// The timeout of a list request, in election timeouts. It leaves time to elect a leader.
const LIST_TIMEOUTS: u32 = 3;

pub(super) struct MembersService<M: StateMachine> {
    local: LocalIdentity,
    states: SharedPeers,
    inbox: Arc<Inbox<M>>,
}

impl<M: StateMachine> MembersService<M> {
    pub(super) fn new(local: LocalIdentity, states: SharedPeers, inbox: Arc<Inbox<M>>) -> Self {
        Self { local, states, inbox }
    }
}

#[tonic::async_trait]
impl<M: Machine> MembersApi for MembersService<M> {
    async fn list(&self, _: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        // The read must be linearizable. A caller that has lost its disk relies on this list, and a
        // stale list might not show the caller as a voter.
        let (waiter, confirmed) = oneshot::channel();
        self.inbox.push(Event::Read(waiter));
        let confirmed = confirmed.await.map_err(|_| stopped())?;
        confirmed.map_err(|error| Status::unavailable(error.to_string()))?;
        let (waiter, members) = oneshot::channel();
        self.inbox.push(Event::Members(waiter));
        let members = members.await.map_err(|_| stopped())?;
        let members = members.applied.encode().into();
        Ok(Response::new(ListResponse { cluster: self.local.founded, members }))
    }

    async fn change(
        &self,
        request: Request<ChangeRequest>,
    ) -> Result<Response<ChangeResponse>, Status> {
        identity::admit(request.metadata(), &self.local, |id| self.states.is_removed(id))?;
        let change = Change::of_request(request.into_inner())
            .ok_or_else(|| Status::invalid_argument("unknown kind of membership change"))?;
        let (waiter, changed) = oneshot::channel();
        self.inbox.push(Event::Change(change, waiter));
        let error = match changed.await.map_err(|_| stopped())? {
            ChangeReply::Done => return Ok(Response::new(ChangeResponse::default())),
            ChangeReply::Redirect(_) => ChangeError::not_leader(),
            ChangeReply::Failed(error) => error,
        };
        let (number, text) = (error.kind.number(), error.to_string());
        Ok(Response::new(ChangeResponse { error: number, text }))
    }
}

fn stopped() -> Status {
    Status::unavailable("the member has stopped")
}

/// Forwards a change to `leader` and waits until it has finished.
pub(crate) async fn forward(
    local: &LocalIdentity,
    leader: NodeId,
    urls: &[String],
    timeouts: Timeouts,
    change: &Change,
) -> Result<(), ChangeError> {
    let mut why = ChangeError::not_leader();
    for url in urls {
        let Ok(endpoint) = outbound::endpoint(url, timeouts) else { continue };
        let Ok(channel) = endpoint.connect().await else { continue };
        let mut request = Request::new(change.to_request());
        identity::introduce(&mut request, local, leader);
        match MembersClient::new(channel).change(request).await {
            Ok(response) => {
                let ChangeResponse { error, text } = response.into_inner();
                return match error {
                    0 => Ok(()),
                    number => Err(ChangeError::new(ChangeErrorKind::of_number(number), text)),
                };
            }
            Err(status) => {
                // The change may have reached the leader's log.
                why = ChangeError::new(ChangeErrorKind::Unknown, status.message().to_owned());
                break;
            }
        }
    }
    Err(why)
}

/// Fetches from a peer the member list and the id that the cluster was founded with. Without a
/// leader, the request times out.
pub(crate) async fn list(url: &str, timeouts: Timeouts) -> Result<(u64, Members), Status> {
    let endpoint = outbound::endpoint(url, timeouts);
    let endpoint = endpoint.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let channel = endpoint.connect().await.map_err(|error| {
        let causes = outbound::causes(&error);
        Status::unavailable(causes)
    })?;
    let mut client = MembersClient::new(channel);
    let listed = timeout(LIST_TIMEOUTS * timeouts.silence_max, client.list(ListRequest {})).await;
    let listed = listed.map_err(|_| {
        Status::unavailable("no leader confirmed the member list; is a majority running?")
    })?;
    let listed = listed?.into_inner();
    match Members::decode(&listed.members) {
        Some(members) => Ok((listed.cluster, members)),
        None => Err(Status::internal("the response has an unknown format")),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::Duration;

    use super::*;
    use crate::Node;
    use crate::driver::EmptyMachine;

    /// Lists the members at a node that has `others` peers, all of them down.
    async fn list_with_peers_down(others: u64) -> Result<(u64, Members), Status> {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let own = listener.local_addr().unwrap().to_string();
        let others = (0..others).map(|other| (2 + other, format!("127.0.0.1:{}", 1 + other)));
        let members = [(1, own.clone())].into_iter().chain(others);
        let node = Node::builder(1, dir.path(), EmptyMachine).members(members).listener(listener);
        let node = node.start().await.unwrap();
        let timeouts = Timeouts { silence_max: Duration::from_millis(500) };
        let result = list(&format!("http://{own}"), timeouts).await;
        node.stop().await;
        result
    }

    /// A member must not answer from its own state alone. It may lag behind and not know yet that
    /// the caller is a voter.
    #[tokio::test(flavor = "multi_thread")]
    async fn listing_members_requires_a_quorum() {
        let (_, members) = list_with_peers_down(0).await.unwrap();
        assert!(members.membership.incoming.iter().any(|id| id.value() == 1));
        let error = list_with_peers_down(2).await.unwrap_err();
        assert!(error.message().contains("no leader"), "{error}");
    }
}
