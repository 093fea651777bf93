//! The peer RPCs that list the members, compare survivors, and forward membership changes.

use std::sync::Arc;
use std::time::Duration;

use super::services::members_client::MembersClient;
use super::services::members_server::Members as MembersApi;
use hyper_util::client::legacy::connect::HttpConnector;
use quorate_raft::{EntryId, Index, NodeId, Term};
use quorate_replica::{Members, RawStateMachine, Survivor};
use quorate_tls::Url;
use quorate_wire::peer::{
    ChangeRequest, ChangeResponse, ListRequest, ListResponse, SurveyRequest, SurveyResponse,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::dialer::Dial;
use super::{Dialer, LocalIdentity, Peers, Timeouts, identity, outbound};
use crate::driver::Machine;
use crate::driver::inbox::{Event, Inbox, MembersView};
use crate::membership::change::{Change, ChangeError, ChangeErrorKind, ChangeReply};

/// The pause before a rejected read is repeated, and between two looks at the leader.
const PAUSE: Duration = Duration::from_millis(50);

pub(super) struct MembersService<M: RawStateMachine> {
    /// The id that the cluster was founded with.
    pub(super) founded: u64,
    pub(super) inbox: Arc<Inbox<M>>,
    pub(super) timeouts: Timeouts,
}

#[tonic::async_trait]
impl<M: Machine> MembersApi for MembersService<M> {
    async fn list(&self, _: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        let members = list_locally(&self.inbox, self.timeouts).await?.encode().into();
        Ok(Response::new(ListResponse { cluster: self.founded, members }))
    }

    async fn survey(&self, _: Request<SurveyRequest>) -> Result<Response<SurveyResponse>, Status> {
        let Survivor { founded, member, last, members, is_forcing, leader } =
            self.inbox.ask(Event::Survey).await.map_err(|_| stopped())?;
        Ok(Response::new(SurveyResponse {
            cluster: founded,
            member: member.value(),
            last_term: last.term.value(),
            last_index: last.index.value(),
            members: members.encode().into(),
            is_forcing,
            leader: leader.map(NodeId::value),
        }))
    }

    async fn change(
        &self,
        request: Request<ChangeRequest>,
    ) -> Result<Response<ChangeResponse>, Status> {
        let change = Change::of_request(request.into_inner())
            .ok_or_else(|| Status::invalid_argument("unknown kind of membership change"))?;
        let changed = self.inbox.ask(|waiter| Event::Change(change, waiter));
        let error = match changed.await.map_err(|_| stopped())? {
            ChangeReply::Done => return Ok(Response::new(ChangeResponse::default())),
            ChangeReply::Redirect(_) => ChangeError::not_leader(),
            ChangeReply::Failed(error) => error,
        };
        let (number, text) = (error.kind.number(), error.to_string());
        Ok(Response::new(ChangeResponse { error: number, text }))
    }
}

/// Returns the members that this member has applied, once a quorum has confirmed them.
///
/// The wait outlasts an ordinary election. A slow apply can also exhaust it, so the error names any
/// leader that this member heard from meanwhile.
pub(super) async fn list_locally<M: Machine>(
    inbox: &Inbox<M>,
    timeouts: Timeouts,
) -> Result<Members, Status> {
    // The read must be linearizable. A caller that has lost its disk relies on this list, and a
    // stale list might not show the caller as a voter.
    let read = async {
        loop {
            if let Ok(Ok(())) = inbox.ask(Event::Read).await {
                return Ok(view(inbox).await?.applied);
            }
            sleep(PAUSE).await;
        }
    };
    let watch_leader = async {
        let (ends_at, mut leader) = (Instant::now() + 2 * timeouts.silence_max, None);
        while Instant::now() < ends_at {
            leader = view(inbox).await?.leader.or(leader);
            sleep(PAUSE).await;
        }
        let Some(leader) = leader else {
            let text = "no leader confirmed the member list; is a majority running?";
            return Err(Status::unavailable(text));
        };
        let mut status = Status::unavailable("the member is still applying its log; try again");
        identity::name_leader(&mut status, leader);
        Err(status)
    };
    tokio::select! {
        listed = read => listed,
        failed = watch_leader => failed,
    }
}

async fn view<M: Machine>(inbox: &Inbox<M>) -> Result<MembersView, Status> {
    inbox.ask(Event::Members).await.map_err(|_| stopped())
}

fn stopped() -> Status {
    Status::unavailable("the member has stopped")
}

/// Forwards a change to `leader` and waits until it has finished.
pub(crate) async fn forward(
    local: &LocalIdentity,
    peers: &Peers,
    (leader, urls): (NodeId, Vec<String>),
    change: &Change,
) -> Result<(), ChangeError> {
    let send = async |mut client: MembersClient<Channel>, dial: Option<Dial>| {
        let mut request = Request::new(change.to_request());
        identity::introduce(&mut request, local, leader);

        // After an error, the change may have reached the leader's log.
        let response = client.change(request).await.map_err(|status| {
            let refusal = dial.and_then(|dial| dial.take_refusal());
            ChangeError::new(
                ChangeErrorKind::Unknown,
                refusal.as_deref().unwrap_or(status.message()),
            )
        })?;
        let ChangeResponse { error, text } = response.into_inner();
        match error {
            0 => Ok(()),
            number => Err(ChangeError::new(ChangeErrorKind::of_number(number), text)),
        }
    };

    if let Some(channel) = peers.tunnel_to(leader) {
        return send(MembersClient::new(channel), None).await;
    }
    // A new connection proves that the leader runs. If it fails, the change is certainly unsent.
    for url in &local.dialer.select(&urls) {
        if let Ok((client, dial)) = connect(&local.dialer, Some(leader), url).await {
            return send(client, Some(dial)).await;
        }
    }
    Err(ChangeError::not_leader())
}

/// Fetches the member list from a member of this cluster and this history.
pub(crate) async fn list_at(
    local: &LocalIdentity,
    peer: NodeId,
    urls: &[String],
) -> Result<Members, Status> {
    let mut failure = Status::unavailable("the member has no usable URL");
    for url in &local.dialer.select(urls) {
        match list(&local.dialer, Some(peer), url).await {
            Ok((founded, members)) => {
                let is_own = members.cluster(founded) == local.cluster
                    && local.history().conflict(members.history_id()).is_none();
                let other = || Status::failed_precondition("the member belongs to another cluster");
                return is_own.then_some(members).ok_or_else(other);
            }
            Err(status) if possible_leader(&status).is_some() => return Err(status),
            Err(status) => failure = status,
        }
    }
    Err(failure)
}

/// Returns the leader that may exist although a request for the member list failed. A running
/// member that did not answer may have any leader, which is reported as [`NodeId::ZERO`].
pub(super) fn possible_leader(failure: &Status) -> Option<NodeId> {
    let is_busy = matches!(failure.code(), Code::DeadlineExceeded | Code::ResourceExhausted);
    identity::leader(failure).or(is_busy.then_some(NodeId::ZERO))
}

/// Fetches from a peer the member list and the id that the cluster was founded with. It fails
/// like [`list_locally`], or with `DeadlineExceeded` if the peer is connected but does not reply.
pub(crate) async fn list(
    dialer: &Dialer,
    peer: Option<NodeId>,
    url: &str,
) -> Result<(u64, Members), Status> {
    let (mut client, dial) = connect(dialer, peer, url).await?;
    let mut request = Request::new(ListRequest {});
    identity::advertise_urls(&mut request, &dialer.own_urls);
    dialer.add_secret(request.metadata_mut());
    let listed = timeout(dialer.timeouts.list(), client.list(request)).await;
    let listed = listed.map_err(|_| {
        Status::deadline_exceeded("the member did not send the member list in time")
    })?;
    let listed = listed.map_err(|status| dial.explain(status))?.into_inner();
    Ok((listed.cluster, decode(&listed.members)?))
}

/// Fetches the state of a peer's log, which needs no leader.
pub(crate) async fn survey(dialer: &Dialer, url: &str) -> Result<Survivor, Status> {
    let (mut client, dial) = connect(dialer, None, url).await?;
    let mut request = Request::new(SurveyRequest {});
    identity::advertise_urls(&mut request, &dialer.own_urls);
    dialer.add_secret(request.metadata_mut());
    let found = client.survey(request).await.map_err(|status| dial.explain(status))?.into_inner();
    Ok(Survivor {
        founded: found.cluster,
        member: NodeId::new(found.member),
        last: EntryId::new(Term::new(found.last_term), Index::new(found.last_index)),
        members: decode(&found.members)?,
        is_forcing: found.is_forcing,
        leader: found.leader.map(NodeId::new),
    })
}

async fn connect(
    dialer: &Dialer,
    peer: Option<NodeId>,
    url: &str,
) -> Result<(MembersClient<Channel>, Dial), Status> {
    let url = Url::parse(url).map_err(Status::invalid_argument)?;
    let endpoint = outbound::endpoint(url, dialer.timeouts).map_err(Status::invalid_argument)?;
    let dial = dialer.dial(peer, url, HttpConnector::new());
    Ok((MembersClient::new(dial.connect(endpoint).await?), dial))
}

fn decode(members: &[u8]) -> Result<Members, Status> {
    Members::decode(members).ok_or_else(|| Status::internal("the response has an unknown format"))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::NodeBuilder;
    use crate::driver::EmptyMachine;

    /// Lists the members at a node that has `others` peers, all of them down.
    async fn list_with_peers_down(others: u64) -> Result<(u64, Members), Status> {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let own = listener.local_addr().unwrap().to_string();
        let is_only = others == 0;
        let others = (0..others).map(|other| (2 + other, format!("127.0.0.1:{}", 1 + other)));
        let members = [(1, own.clone())].into_iter().chain(others);
        let node = NodeBuilder::new(1, dir.path()).members(members).listener(listener);
        let node = node.start_raw(EmptyMachine).await.unwrap();
        if is_only {
            node.linearize().await.unwrap();
        }
        let dialer = LocalIdentity::for_test(1, NodeId::new(9)).dialer;
        let result = list(&dialer, None, &format!("http://{own}")).await;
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
