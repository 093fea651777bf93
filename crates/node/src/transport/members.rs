//! The peer RPCs that list the members, compare survivors, and forward membership changes.

#[cfg(feature = "testing")]
use std::sync::Arc;
use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use quorate_net::Url;
use quorate_raft::{EntryId, Index, NodeId, Term};
use quorate_replica::{Members, Survivor};
use quorate_wire::peer::{
    ChangeRequest, ChangeResponse, ListRequest, ListResponse, SurveyRequest, SurveyResponse,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::dialer::Dial;
use super::event::{MembersView, PeerEvent, SharedSink};
use super::services::members_client::MembersClient;
pub(super) use super::services::members_server::Members as MembersApi;
use super::{Dialer, LocalIdentity, Peers, Timeouts, identity, outbound};
use crate::membership::change::{Change, ChangeError, ChangeErrorKind, ChangeReply};

/// The pause before a rejected read is repeated, and between two checks of the current leader.
const PAUSE: Duration = Duration::from_millis(50);

/// The service that answers these RPCs, from the state of the driver.
pub(super) struct MembersService {
    /// The id that the cluster was founded with.
    pub(super) founded: u64,
    pub(super) sink: SharedSink,
    pub(super) timeouts: Timeouts,
}

/// Returns the service of a member in a test cluster.
#[cfg(feature = "testing")]
pub(super) fn service(local: &LocalIdentity, sink: &SharedSink) -> Arc<dyn MembersApi> {
    let timeouts = local.dialer.timeouts;
    Arc::new(MembersService { founded: local.founded, sink: sink.clone(), timeouts })
}

#[tonic::async_trait]
impl MembersApi for MembersService {
    async fn list(&self, _: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        let members = list_locally(&self.sink, self.timeouts).await?;
        Ok(Response::new(ListResponse { cluster: self.founded, members: members.encode().into() }))
    }

    async fn survey(&self, _: Request<SurveyRequest>) -> Result<Response<SurveyResponse>, Status> {
        let Survivor { founded, member, last, members, is_forcing, leader } =
            self.sink.ask(PeerEvent::Survey).await.map_err(|_| stopped())?;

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

        let reply = self.sink.ask(|waiter| PeerEvent::Change(change, waiter));
        let error = match reply.await.map_err(|_| stopped())? {
            ChangeReply::Done => return Ok(Response::new(ChangeResponse::default())),
            ChangeReply::Redirect(_) => ChangeError::not_leader(),
            ChangeReply::Failed(error) => error,
        };

        Ok(Response::new(ChangeResponse { error: error.kind.number(), text: error.to_string() }))
    }
}

/// Returns the members that this member has applied, once a quorum has confirmed them.
///
/// The timeout is longer than an ordinary election. It can also expire although there is a leader,
/// if this member applies its log slowly. The error therefore names any leader that this member
/// heard from meanwhile.
pub(super) async fn list_locally(sink: &SharedSink, timeouts: Timeouts) -> Result<Members, Status> {
    let leader = tokio::select! {
        listed = read_members(sink) => return listed,
        leader = watch_leader(sink, 2 * timeouts.silence_max) => leader?,
    };

    let Some(leader) = leader else {
        let text = "no leader confirmed the member list; is a majority running?";
        return Err(Status::unavailable(text));
    };

    let mut status = Status::unavailable("the member is still applying its log; try again");
    identity::name_leader(&mut status, leader);
    Err(status)
}

/// Returns the applied members after a linearizable read, which is repeated until it succeeds.
///
/// A caller that has lost its disk relies on this list, and a stale list might not show the caller
/// as a voter.
async fn read_members(sink: &SharedSink) -> Result<Members, Status> {
    loop {
        if let Ok(Ok(())) = sink.ask(PeerEvent::Read).await {
            return Ok(view(sink).await?.applied);
        }
        sleep(PAUSE).await;
    }
}

/// Waits for `duration`, and returns the last leader that this member heard from meanwhile.
async fn watch_leader(sink: &SharedSink, duration: Duration) -> Result<Option<NodeId>, Status> {
    let ends_at = Instant::now() + duration;
    let mut leader = None;

    while Instant::now() < ends_at {
        leader = view(sink).await?.leader.or(leader);
        sleep(PAUSE).await;
    }
    Ok(leader)
}

async fn view(sink: &SharedSink) -> Result<MembersView, Status> {
    sink.ask(PeerEvent::Members).await.map_err(|_| stopped())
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
    // If the connection to the leader runs through a tunnel, use it, because this member then
    // cannot dial the leader.
    if let Some(channel) = peers.tunnel_to(leader) {
        let connection = Connection { client: MembersClient::new(channel), dial: None };
        return connection.change(local, leader, change).await;
    }

    // Open a new connection instead of reusing one. If connecting fails, the change was certainly
    // not sent, so the caller can safely retry.
    for url in &local.dialer.urls_of(leader, &urls) {
        if let Ok(connection) = Connection::open(&local.dialer, Some(leader), url).await {
            return connection.change(local, leader, change).await;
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

    for url in &local.dialer.urls_of(peer, urls) {
        match list(&local.dialer, Some(peer), url).await {
            Ok(listed) if listed.is_of_own_cluster(local) => return Ok(listed.members),
            Ok(_) => {
                return Err(Status::failed_precondition("the member belongs to another cluster"));
            }
            // Return at once if the failure shows that the peer may have a leader. The gate then
            // rejects unknown callers, so the failure of a later URL must not replace this one.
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

/// The member list that a peer has sent.
#[derive(Debug)]
pub(crate) struct MemberList {
    /// The id that the cluster was founded with.
    pub(crate) founded: u64,
    pub(crate) members: Members,
}

impl MemberList {
    /// Returns the cluster's current id, which changes if a new cluster is forced.
    pub(crate) fn cluster(&self) -> u64 {
        self.members.cluster(self.founded)
    }

    pub(super) fn is_of_own_cluster(&self, local: &LocalIdentity) -> bool {
        self.cluster() == local.cluster
            && local.history().conflict(self.members.history_id()).is_none()
    }
}

/// Fetches the member list from a peer. It fails like [`list_locally`], or with `DeadlineExceeded`
/// if the peer is connected but does not reply.
pub(crate) async fn list(
    dialer: &Dialer,
    peer: Option<NodeId>,
    url: &str,
) -> Result<MemberList, Status> {
    let call = call_list(dialer, peer, url, anonymous_request(dialer, ListRequest {}));
    let response = call.await?.into_inner();
    Ok(MemberList { founded: response.cluster, members: decode(&response.members)? })
}

async fn call_list(
    dialer: &Dialer,
    peer: Option<NodeId>,
    url: &str,
    request: Request<ListRequest>,
) -> Result<Response<ListResponse>, Status> {
    let too_late = |_| Status::deadline_exceeded("the member did not send the member list in time");

    #[cfg(feature = "testing")]
    if let Some(switch) = &dialer.switch {
        let service = switch.service_at(url)?;
        return timeout(dialer.timeouts.list(), service.list(request)).await.map_err(too_late)?;
    }

    let mut connection = Connection::open(dialer, peer, url).await?;
    let call = timeout(dialer.timeouts.list(), connection.client.list(request));
    let result = call.await.map_err(too_late)?;
    result.map_err(|status| connection.explain(status))
}

/// Fetches the state of a peer's log, which needs no leader.
pub(crate) async fn survey(dialer: &Dialer, url: &str) -> Result<Survivor, Status> {
    let call = call_survey(dialer, url, anonymous_request(dialer, SurveyRequest {}));
    let response = call.await?.into_inner();
    Ok(Survivor {
        founded: response.cluster,
        member: NodeId::new(response.member),
        last: EntryId::new(Term::new(response.last_term), Index::new(response.last_index)),
        members: decode(&response.members)?,
        is_forcing: response.is_forcing,
        leader: response.leader.map(NodeId::new),
    })
}

async fn call_survey(
    dialer: &Dialer,
    url: &str,
    request: Request<SurveyRequest>,
) -> Result<Response<SurveyResponse>, Status> {
    #[cfg(feature = "testing")]
    if let Some(switch) = &dialer.switch {
        return switch.service_at(url)?.survey(request).await;
    }

    let mut connection = Connection::open(dialer, None, url).await?;
    let result = connection.client.survey(request).await;
    result.map_err(|status| connection.explain(status))
}

/// Returns a request without ids, for an RPC that is open to non-members. The receiver checks the
/// caller's certificate against the advertised URLs.
fn anonymous_request<T>(dialer: &Dialer, message: T) -> Request<T> {
    let mut request = Request::new(message);
    identity::advertise_urls(&mut request, &dialer.own_urls);
    dialer.add_secret(request.metadata_mut());
    request
}

/// A connection to a peer, for one of these RPCs.
struct Connection {
    client: MembersClient<Channel>,
    /// `None` if the connection runs through a tunnel.
    dial: Option<Dial>,
}

impl Connection {
    /// Dials `url`. If the peer's id is known, its certificate must not name another member.
    async fn open(dialer: &Dialer, peer: Option<NodeId>, url: &str) -> Result<Self, Status> {
        let url = Url::parse(url).map_err(Status::invalid_argument)?;
        let endpoint =
            outbound::endpoint(url, dialer.timeouts).map_err(Status::invalid_argument)?;

        let dial = dialer.dial(peer, url, HttpConnector::new());
        let channel = dial.connect(endpoint).await?;
        Ok(Self { client: MembersClient::new(channel), dial: Some(dial) })
    }

    /// Sends a change to `leader`, and waits for its outcome.
    async fn change(
        mut self,
        local: &LocalIdentity,
        leader: NodeId,
        change: &Change,
    ) -> Result<(), ChangeError> {
        let mut request = Request::new(change.to_request());
        identity::introduce(&mut request, local, leader);

        // Report a failed call as an unknown outcome, because the change may have reached the
        // leader's log.
        let result = self.client.change(request).await;
        let response = result.map_err(|status| {
            ChangeError::new(ChangeErrorKind::Unknown, self.explain(status).message())
        })?;

        let ChangeResponse { error, text } = response.into_inner();
        match error {
            0 => Ok(()),
            number => Err(ChangeError::new(ChangeErrorKind::of_number(number), text)),
        }
    }

    /// Replaces the error of a call with its cause, such as a TLS failure, if that is known.
    fn explain(&self, status: Status) -> Status {
        let status = identity::explain_unknown_service(status);
        match &self.dial {
            Some(dial) => dial.explain(status),
            None => status,
        }
    }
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

    /// Starts member 1 with these `peers`, which are down, and requests its member list.
    async fn list_with_peers_down(peers: &[(u64, &str)]) -> Result<MemberList, Status> {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let builder = NodeBuilder::new(1, dir.path()).listener(listener);
        let builder = builder.members([(1, &address)]).members(peers.iter().copied());

        let node = builder.start_machine(EmptyMachine).await.unwrap();
        if peers.is_empty() {
            // Wait until the only member has elected itself.
            node.linearize().await.unwrap();
        }

        // Any caller may request the list, so its cluster id and member id are arbitrary.
        let dialer = LocalIdentity::for_test(1, NodeId::new(9)).dialer;
        let result = list(&dialer, None, &format!("http://{address}")).await;
        node.stop().await;
        result
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_only_member_lists_itself() {
        let listed = list_with_peers_down(&[]).await.unwrap();

        let voters = listed.members.membership.incoming;
        assert!(voters.iter().any(|id| id.value() == 1));
    }

    /// A member must not answer from its own state alone. It may lag behind and not know yet that
    /// the caller is a voter.
    #[tokio::test(flavor = "multi_thread")]
    async fn listing_members_requires_a_quorum() {
        let peers = [(2, "127.0.0.1:1"), (3, "127.0.0.1:2")];

        let error = list_with_peers_down(&peers).await.unwrap_err();

        assert!(error.message().contains("no leader"), "{error}");
    }
}
