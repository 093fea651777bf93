//! The service at the peer URL, which accepts streams from peers.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use prost::Message;
use quorate_proto::peer::application_server::ApplicationServer;
use quorate_proto::peer::members_server::MembersServer;
use quorate_proto::peer::raft_server::{Raft, RaftServer};
use quorate_proto::peer::{
    AppendEntriesRequest, AppendEntriesResponse, ForwardRequest, ForwardResponse,
    RequestVoteRequest, RequestVoteResponse,
};
use quorate_raft::NodeId;
use quorate_replica::StateMachine;
use quorate_wire::{Incoming, Route};
use tokio::sync::mpsc;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

use super::calls::CallService;
use super::members::MembersService;
use super::{
    CONNECTION_WINDOW, LocalIdentity, MESSAGE_BYTES_MAX, PeerState, QUEUE_MAX, Replies,
    STREAM_WINDOW, SharedPeers, Timeouts, identity, lock,
};
use crate::driver::Machine;
use crate::driver::inbox::{Event, Inbox};

/// The time that a caller has to answer a ping. It is long because, on a slow link, the answer
/// waits behind all data that the caller sent earlier. The caller itself notices a dead connection
/// much sooner.
const PING_TIMEOUT: Duration = Duration::from_secs(60);

/// Serves the peers for as long as the runtime lives.
pub(super) fn start<M: Machine>(
    local: &LocalIdentity,
    listener: std::net::TcpListener,
    timeouts: Timeouts,
    states: &SharedPeers,
    inbox: &Arc<Inbox<M>>,
) -> std::io::Result<()> {
    listener.set_nonblocking(true)?;
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let members = MembersService::new(local.clone(), states.clone(), inbox.clone());
    let calls = CallService { local: local.clone(), states: states.clone() };
    let service = Service { local: local.clone(), states: states.clone(), inbox: inbox.clone() };
    let service = RaftServer::new(service).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let server = Server::builder()
        .http2_keepalive_interval(Some(timeouts.silence_max))
        .http2_keepalive_timeout(Some(PING_TIMEOUT))
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .add_service(service)
        .add_service(ApplicationServer::new(calls))
        .add_service(MembersServer::new(members));
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    tokio::spawn(async move {
        let ended = server.serve_with_incoming_shutdown(incoming, pending()).await;
        if let Err(error) = ended {
            tracing::error!(%error, "the peer URL is no longer served");
        }
    });
    Ok(())
}

struct Service<M: StateMachine> {
    local: LocalIdentity,
    states: SharedPeers,
    inbox: Arc<Inbox<M>>,
}

impl<M: Machine> Service<M> {
    /// Validates the caller and starts receiving its stream. At the end of the stream, the driver
    /// receives the event that `ended` returns, unless a newer stream has replaced this one.
    fn open<Q: Incoming + Message + 'static, A: Send + 'static>(
        &self,
        request: Request<Streaming<Q>>,
        sender_of: fn(&mut Replies) -> &mut Option<mpsc::Sender<A>>,
        ended: fn(NodeId) -> Option<Event<M>>,
    ) -> Result<Response<Answers<A>>, Status> {
        let is_removed = |id| self.states.is_removed(id);
        let route =
            identity::admit(request.metadata(), &self.local, is_removed).inspect_err(|status| {
                let caller = request.remote_addr().map(|address| address.to_string());
                let reason = status.message();
                tracing::error!(caller, reason, "rejected a connection to the peer URL");
            })?;
        let (sender, answers) = mpsc::channel(QUEUE_MAX);
        let state = self.states.admit(route.from).ok_or_else(|| {
            Status::resource_exhausted(
                "too many connections from unknown peers; check what is connecting to the peer \
                 port",
            )
        })?;
        *lock(&state.advertised_urls) = identity::advertised_urls(request.metadata(), route.from);
        let class = identity::connection_class(request.metadata());
        // Keep only a weak handle, so that the peer state owns the only sender. If a newer stream
        // replaces that sender, this stream ends and its caller reconnects.
        let own = sender.downgrade();
        {
            let mut replies = lock(&state.replies);
            let replies = replies.of_mut(class);
            if replies.caller != route.from {
                // Drop the streams of the peer's former data directory.
                *replies = Replies { caller: route.from, ..Replies::default() };
            }
            *sender_of(replies) = Some(sender);
        }
        let inbox = self.inbox.clone();
        tokio::spawn(async move {
            receive(request.into_inner(), route, &state, &inbox).await;
            let mut replies = lock(&state.replies);
            let current = sender_of(replies.of_mut(class));
            let is_own = |current: &mpsc::Sender<A>| {
                own.upgrade().is_some_and(|own| current.same_channel(&own))
            };
            if current.as_ref().is_some_and(is_own) {
                *current = None;
                if let Some(event) = ended(route.from) {
                    inbox.push(event);
                }
            }
        });
        let mut response = Response::new(Answers(answers));
        identity::name_directory(response.metadata_mut(), self.local.member);
        Ok(response)
    }
}

async fn receive<Q: Incoming + Message, M: Machine>(
    mut requests: Streaming<Q>,
    route: Route,
    state: &PeerState,
    inbox: &Inbox<M>,
) {
    loop {
        match requests.message().await {
            Ok(Some(request)) => {
                state.counters.on_received(request.encoded_len());
                match request.decode(route) {
                    Ok(message) => inbox.push(Event::Message(message)),
                    Err(malformed) => {
                        state.counters.on_malformed();
                        tracing::warn!(peer = %state.name(), %malformed, "connection ended");
                        return;
                    }
                }
            }
            Ok(None) => return,
            Err(status) => {
                let reason = status.message();
                tracing::debug!(peer = %state.name(), reason, "a peer's stream ended");
                return;
            }
        }
    }
}

#[tonic::async_trait]
impl<M: Machine> Raft for Service<M> {
    type AppendEntriesStream = Answers<AppendEntriesResponse>;
    type RequestVoteStream = Answers<RequestVoteResponse>;
    type ForwardStream = Answers<ForwardResponse>;

    async fn append_entries(
        &self,
        request: Request<Streaming<AppendEntriesRequest>>,
    ) -> Result<Response<Self::AppendEntriesStream>, Status> {
        // `Disconnected` is queued after all messages of the stream, so that a late message cannot
        // make a dead peer look alive. The control and data connections both push this event,
        // because either may end last.
        self.open(request, |replies| &mut replies.append, |peer| Some(Event::Disconnected(peer)))
    }

    async fn request_vote(
        &self,
        request: Request<Streaming<RequestVoteRequest>>,
    ) -> Result<Response<Self::RequestVoteStream>, Status> {
        self.open(request, |replies| &mut replies.vote, |_| None)
    }

    async fn forward(
        &self,
        request: Request<Streaming<ForwardRequest>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        self.open(request, |replies| &mut replies.forward, |_| None)
    }
}

/// Adapts a queue of replies to a tonic stream.
struct Answers<A>(mpsc::Receiver<A>);

impl<A> Stream for Answers<A> {
    type Item = Result<A, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(context).map(|answer| answer.map(Ok))
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::peer::raft_client::RaftClient;
    use quorate_raft::{Index, Instant, Message, Term};
    use quorate_replica::{Body, PeerMessage};
    use quorate_wire::{Outgoing, encode};
    use tonic::transport::Endpoint;

    use super::*;
    use crate::driver::EmptyMachine;

    const ME: NodeId = NodeId::new(1);
    const PEER: NodeId = NodeId::new(2);
    const TIMEOUT: Duration = Duration::from_secs(30);

    fn local(member: NodeId) -> LocalIdentity {
        LocalIdentity { cluster: 1, founded: 1, member, founders: "".into() }
    }

    /// A stream that yields its frames and then stays open.
    struct Frames(std::vec::IntoIter<AppendEntriesRequest>);

    impl Stream for Frames {
        type Item = AppendEntriesRequest;

        fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Self::Item>> {
            self.0.next().map_or(Poll::Pending, |frame| Poll::Ready(Some(frame)))
        }
    }

    fn heartbeat(round: u64) -> AppendEntriesRequest {
        let (commit, sent_at) = (Index::new(1), Instant::default());
        let body = Body::Raft(Message::Heartbeat { commit_index: commit, round, sent_at });
        let message = PeerMessage { from: PEER, to: ME, term: Term::new(1), body };
        let Outgoing::Append(frame) = encode(message) else { panic!("a leader sends heartbeats") };
        frame
    }

    #[tokio::test]
    async fn a_damaged_frame_ends_its_stream_and_never_reaches_the_replica() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let states = SharedPeers::default();
        let inbox: Arc<Inbox<EmptyMachine>> = Arc::new(Inbox::new());
        let timeouts = Timeouts { silence_max: TIMEOUT };
        start(&local(ME), listener, timeouts, &states, &inbox).unwrap();

        let damaged = AppendEntriesRequest { term: 3, ..heartbeat(2) };
        let frames = Frames(vec![heartbeat(1), damaged, heartbeat(3)].into_iter());
        let mut request = Request::new(frames);
        identity::introduce(&mut request, &local(PEER), ME);
        let channel = Endpoint::from_shared(url).unwrap().connect().await.unwrap();
        let mut client = RaftClient::new(channel);
        let mut answers = client.append_entries(request).await.unwrap().into_inner();
        let ended = tokio::time::timeout(TIMEOUT, answers.message()).await;
        assert!(ended.expect("the stream ends").expect("it ends cleanly").is_none());

        let mut events = Vec::new();
        inbox.take(&mut events);
        let [Event::Message(message), Event::Disconnected(PEER)] = &events[..] else {
            panic!("expected one message and a disconnect, got {} events", events.len());
        };
        let Body::Raft(Message::Heartbeat { round, .. }) = message.body else {
            panic!("a heartbeat was sent: {message:?}");
        };
        assert_eq!(round, 1);
    }

    /// Any caller can open a stream in a peer's name, and then receives that peer's replies. The
    /// peer's own stream must end, or the peer would wait on it for replies that never arrive.
    #[tokio::test]
    async fn a_stream_ends_when_another_one_gets_the_replies() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (states, inbox) = (SharedPeers::default(), Arc::new(Inbox::<EmptyMachine>::new()));
        let timeouts = Timeouts { silence_max: TIMEOUT };
        start(&local(ME), listener, timeouts, &states, &inbox).unwrap();
        let mut opened = Vec::new();
        for _ in 0..2 {
            let mut request = Request::new(Frames(vec![heartbeat(1)].into_iter()));
            identity::introduce(&mut request, &local(PEER), ME);
            let channel = Endpoint::from_shared(url.clone()).unwrap().connect().await.unwrap();
            let answers = RaftClient::new(channel).append_entries(request).await.unwrap();
            opened.push(answers.into_inner());
        }
        let ended = tokio::time::timeout(TIMEOUT, opened[0].message()).await;
        assert!(ended.expect("the first stream ends").expect("it ends cleanly").is_none());
    }
}
