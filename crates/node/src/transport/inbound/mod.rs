//! The service at the peer URL, which accepts streams from peers.

pub(super) mod shared_port;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use prost::Message;
use quorate_raft::{Message as RaftMessage, NodeId};
use quorate_replica::{Body, ConnectionClass};
use quorate_wire::Incoming;
use quorate_wire::peer::{
    AppendEntriesRequest, AppendEntriesResponse, ForwardRequest, ForwardResponse,
    RequestVoteRequest, RequestVoteResponse,
};
use tokio::sync::mpsc;
use tonic::codegen::BoxStream;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use super::accept::Sockets;
use super::calls::CallService;
use super::event::{PeerEvent, SharedSink};
use super::gate::{Admitted, Gate, Gated};
use super::members::MembersService;
use super::services::application_server::ApplicationServer;
use super::services::members_server::MembersServer;
use super::services::raft_server::{Raft, RaftServer};
use super::services::tunnel_server::TunnelServer;
use super::tunnel::TunnelService;
use super::{
    CONNECTION_WINDOW, MESSAGE_BYTES_MAX, PeerState, QUEUE_MAX, Replies, STREAM_WINDOW, identity,
};

/// The time that a caller has to answer a ping. It is long because, on a slow link, the answer
/// waits behind all data that the caller sent earlier. The caller itself notices a dead connection
/// much sooner.
const PING_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum size of a request to list or change the members.
const MEMBERS_REQUEST_MAX: usize = 16 * 1024;

/// The size of an HTTP/2 frame. It is large because each frame needs a system call on both sides.
const FRAME_BYTES_MAX: u32 = 256 * 1024;

/// The maximum number of concurrent calls on a connection.
const CALLS_MAX: u32 = 512;

/// Returns all peer services, behind `gate`.
fn service(gate: &Arc<Gate>) -> Gated {
    let raft = RaftService { gate: gate.clone() };
    let members = MembersService {
        founded: gate.local.founded,
        sink: gate.sink.clone(),
        timeouts: gate.timeouts,
    };

    let routes = Routes::new(RaftServer::new(raft).max_decoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(ApplicationServer::new(CallService { states: gate.states.clone() }))
        .add_service(TunnelServer::new(TunnelService { states: gate.states.clone() }))
        .add_service(MembersServer::new(members).max_decoding_message_size(MEMBERS_REQUEST_MAX));
    Gated { gate: gate.clone(), routes: routes.prepare() }
}

/// Serves the peers for as long as the runtime lives.
pub(super) fn start(gate: &Arc<Gate>, sockets: Sockets) {
    let service = service(gate);
    let server = Server::builder()
        // The members of etcd call with HTTP/1.1, and the gate must recognise them.
        .accept_http1(true)
        .http2_keepalive_interval(Some(gate.timeouts.silence_max))
        .http2_keepalive_timeout(Some(PING_TIMEOUT))
        .max_concurrent_streams(CALLS_MAX)
        .max_frame_size(FRAME_BYTES_MAX)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);

    tokio::spawn(async move {
        if let Err(error) = server.serve_with_incoming(service, sockets).await {
            tracing::error!(%error, "the peer URL is no longer served");
        }
    });
}

/// The service that accepts the Raft streams of peers.
struct RaftService {
    gate: Arc<Gate>,
}

impl RaftService {
    /// Starts receiving the stream of an admitted caller. At the end of the stream, the driver
    /// receives the event that `ended` returns, unless a newer stream has replaced this one.
    fn open<Frame: Incoming + Message + 'static, Reply: Send + 'static>(
        &self,
        mut request: Request<Streaming<Frame>>,
        sender_of: SenderOf<Reply>,
        ended: fn(NodeId) -> Option<PeerEvent>,
    ) -> Result<Response<BoxStream<Reply>>, Status> {
        let admitted: Admitted = request.extensions_mut().remove().expect("it passed the gate");
        let caller = admitted.route.from;
        let state = self.gate.states.admit(caller).ok_or_else(too_many_peers)?;
        *state.advertised_urls.lock() = admitted.urls.clone();

        // The queue is registered before any message is read, so that each reply finds it.
        let class = identity::connection_class(request.metadata());
        let (sender, replies) = mpsc::channel(QUEUE_MAX);
        let queue = ReplyQueue::register(state.clone(), class, caller, sender_of, sender);

        let frames = request.into_inner();
        let sink = self.gate.sink.clone();
        let mut receiver = tokio::spawn(receive(frames, admitted.clone(), state, sink));

        // End the stream if the gate expels its caller. A separate task waits for that, so that the
        // gate's timers are not polled for each message.
        let gate = self.gate.clone();
        tokio::spawn(async move {
            tokio::select! {
                _ = &mut receiver => {}
                () = gate.expelled(&admitted) => receiver.abort(),
            }
            queue.close(&gate.sink, ended(caller));
        });

        Ok(self.response(replies))
    }

    /// Returns a response that streams `replies`, with this member's directory id and versions.
    fn response<Reply: Send + 'static>(
        &self,
        mut replies: mpsc::Receiver<Reply>,
    ) -> Response<BoxStream<Reply>> {
        let replies = stream::poll_fn(move |context| replies.poll_recv(context));
        let mut response = Response::new(replies.map(Ok).boxed());

        identity::name_directory(response.metadata_mut(), self.gate.local.member);
        identity::greet(response.metadata_mut(), self.gate.local.greeting());
        response
    }
}

fn too_many_peers() -> Status {
    Status::resource_exhausted(
        "too many connections from unknown peers; check what is connecting to the peer port",
    )
}

/// A function that selects the queue of one RPC among those of a connection.
type SenderOf<Reply> = fn(&mut Replies) -> &mut Option<mpsc::Sender<Reply>>;

/// A handle to the queue of the replies on one inbound stream.
struct ReplyQueue<Reply> {
    state: Arc<PeerState>,
    class: ConnectionClass,
    sender_of: SenderOf<Reply>,
    /// A weak handle, so that the peer state owns the only sender. If a newer stream replaces that
    /// sender, this stream ends and its caller reconnects.
    sender: mpsc::WeakSender<Reply>,
}

impl<Reply> ReplyQueue<Reply> {
    /// Directs the replies for `caller` to `sender`. Any earlier stream for these replies ends.
    fn register(
        state: Arc<PeerState>,
        class: ConnectionClass,
        caller: NodeId,
        sender_of: SenderOf<Reply>,
        sender: mpsc::Sender<Reply>,
    ) -> Self {
        let queue = Self { state, class, sender_of, sender: sender.downgrade() };

        let mut connections = queue.state.replies.lock();
        let replies = connections.of_mut(class);
        if replies.caller != caller {
            // Drop the streams of the peer's former data directory.
            *replies = Replies { caller, ..Replies::default() };
        }
        *sender_of(replies) = Some(sender);
        drop(connections);

        queue
    }

    /// Ends the stream and pushes `event`, unless a newer stream has replaced this one.
    fn close(&self, sink: &SharedSink, event: Option<PeerEvent>) {
        let mut connections = self.state.replies.lock();
        let current = (self.sender_of)(connections.of_mut(self.class));
        if !current.as_ref().is_some_and(|sender| self.is_own(sender)) {
            return;
        }

        *current = None;
        if let Some(event) = event {
            sink.push(event);
        }
    }

    fn is_own(&self, sender: &mpsc::Sender<Reply>) -> bool {
        self.sender.upgrade().is_some_and(|own| sender.same_channel(&own))
    }
}

/// Passes the messages of a stream to the driver, until the stream ends or a frame is malformed.
async fn receive<Frame: Incoming + Message>(
    mut frames: Streaming<Frame>,
    admitted: Admitted,
    state: Arc<PeerState>,
    sink: SharedSink,
) {
    loop {
        let frame = match frames.message().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return,
            Err(status) => {
                let reason = status.message();
                tracing::debug!(peer = %state.name(), reason, "a peer's stream ended");
                return;
            }
        };

        // End the stream at a malformed frame, which `decode` has already logged and counted.
        let Ok(message) = state.decode(frame, admitted.route) else { return };

        // A caller whose membership is unconfirmed may only lead and campaign, so its other
        // messages are dropped. The gate may confirm it while the stream runs.
        let is_confirmed = admitted.is_confirmed.load(Ordering::Relaxed);
        if is_confirmed || !needs_member(&message.body) {
            sink.push(PeerEvent::Message(message));
        }
    }
}

/// Returns whether a request is ignored if its sender is unconfirmed.
const fn needs_member(body: &Body) -> bool {
    match body {
        Body::Append(_) => false,
        Body::Raft(message) => matches!(message, RaftMessage::ReadIndex { .. }),
        Body::Proposals(_)
        | Body::ProposalsRejected { .. }
        | Body::Received { .. }
        | Body::Lag { .. }
        | Body::Priority(_)
        | Body::SnapshotRequest { .. }
        | Body::SnapshotChunk(_)
        | Body::Digest { .. } => true,
    }
}

#[tonic::async_trait]
impl Raft for RaftService {
    type AppendEntriesStream = BoxStream<AppendEntriesResponse>;
    type RequestVoteStream = BoxStream<RequestVoteResponse>;
    type ForwardStream = BoxStream<ForwardResponse>;

    async fn append_entries(
        &self,
        request: Request<Streaming<AppendEntriesRequest>>,
    ) -> Result<Response<Self::AppendEntriesStream>, Status> {
        // `Disconnected` is queued after all messages of the stream, so that a late message cannot
        // make a dead peer look alive. The control and data connections both push this event,
        // because either may end last.
        self.open(
            request,
            |replies| &mut replies.append,
            |peer| Some(PeerEvent::Disconnected(peer)),
        )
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

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::net::SocketAddr;
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use futures_core::Stream;
    use quorate_raft::{EntryId, Index, Instant, Membership, Message, Term};
    use quorate_replica::{Body, HistoryId, Members, PeerMessage};
    use quorate_wire::{Outgoing, encode};
    use tonic::transport::{Channel, Endpoint};

    use super::*;
    use crate::transport::services::raft_client::RaftClient;
    use crate::transport::tests::{Events, Started, start, start_with, take_queued};
    use crate::transport::{LocalIdentity, MembersView, Removed, Timeouts};

    const ME: NodeId = NodeId::new(1);
    const PEER: NodeId = NodeId::new(2);
    const TIMEOUT: Duration = Duration::from_secs(30);
    const SHORT: Timeouts = Timeouts { silence_max: Duration::from_millis(50) };

    fn local(member: NodeId) -> LocalIdentity {
        LocalIdentity::for_test(1, member)
    }

    /// A stream that yields its frames and then stays open.
    struct Frames<T>(std::vec::IntoIter<T>);

    impl<T: Unpin> Stream for Frames<T> {
        type Item = T;

        fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Self::Item>> {
            self.0.next().map_or(Poll::Pending, |frame| Poll::Ready(Some(frame)))
        }
    }

    /// Returns the view of a member that knows only itself.
    fn view(leader: Option<NodeId>) -> MembersView {
        let applied: Members = Membership::of_voters([ME]).into();
        MembersView { current: applied.clone(), applied, leader }
    }

    /// Encodes a message from `PEER` to `ME`.
    fn frame(body: Body) -> Outgoing {
        let term = Term::new(1);
        encode(PeerMessage { from: PEER, to: ME, term, history: HistoryId::EMPTY, body })
    }

    fn heartbeat(round: u64) -> AppendEntriesRequest {
        let body = Body::Raft(Message::Heartbeat {
            commit_index: Index::new(1),
            acknowledged: EntryId::ZERO,
            round,
            sent_at: Instant::default(),
        });
        let Outgoing::Append(frame) = frame(body) else { panic!("a leader sends heartbeats") };
        frame
    }

    fn snapshot_request() -> ForwardRequest {
        let body = Body::SnapshotRequest {
            last_included: EntryId::ZERO,
            delta: 0,
            offset: 0,
            accepts_damage: false,
        };
        let Outgoing::Forward(frame) = frame(body) else { panic!("a follower sends it") };
        frame
    }

    fn client(address: SocketAddr) -> RaftClient<Channel> {
        RaftClient::new(Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy())
    }

    /// Returns the request for a stream from `caller` to `ME`, which stays open after `frames`.
    fn request<T>(caller: &LocalIdentity, frames: Vec<T>) -> Request<Frames<T>> {
        let mut request = Request::new(Frames(frames.into_iter()));
        identity::introduce(&mut request, caller, ME);
        request
    }

    /// Opens a leader's stream as `PEER`, and sends one heartbeat.
    async fn open(address: SocketAddr) -> Result<Streaming<AppendEntriesResponse>, Status> {
        open_as(&local(PEER), address).await
    }

    async fn open_as(
        caller: &LocalIdentity,
        address: SocketAddr,
    ) -> Result<Streaming<AppendEntriesResponse>, Status> {
        let response = client(address).append_entries(request(caller, vec![heartbeat(1)])).await?;
        Ok(response.into_inner())
    }

    /// Asserts that the receiver ends a stream, without a reply or an error.
    async fn assert_ends<T>(mut replies: Streaming<T>) {
        let next = tokio::time::timeout(TIMEOUT, replies.message()).await;
        assert!(next.expect("the stream ends").expect("it ends cleanly").is_none());
    }

    /// Acts as a driver that confirms reads only after a heartbeat, and whose member list lacks the
    /// caller. Panics if it receives any other message.
    async fn follow_caller(mut events: Events) -> Infallible {
        let mut has_leader = false;
        loop {
            let event = events.recv().await.expect("the transport runs");
            if let PeerEvent::Message(message) = event {
                assert!(matches!(message.body, Body::Raft(Message::Heartbeat { .. })));
                has_leader = true;
            } else if let PeerEvent::Members(waiter) = event {
                waiter.send(view(None)).ok();
            } else if has_leader && let PeerEvent::Read(waiter) = event {
                waiter.send(Ok(())).ok();
            }
        }
    }

    /// Acts as a driver that hears from `leader`, but whose reads never complete.
    async fn apply_slowly(mut events: Events, leader: Option<NodeId>) -> Infallible {
        let mut has_rejected_read = false;
        let mut waiting_reads = Vec::new();
        loop {
            let event = events.recv().await.expect("the transport runs");
            if let PeerEvent::Members(waiter) = event {
                waiter.send(view(leader)).ok();
            } else if let PeerEvent::Read(waiter) = event {
                // Drop the first read, as an overloaded member would reject it. Keep all later
                // reads waiting.
                if has_rejected_read {
                    waiting_reads.push(waiter);
                }
                has_rejected_read = true;
            }
        }
    }

    #[tokio::test]
    async fn a_damaged_frame_ends_its_stream_and_never_reaches_the_replica() {
        let Started { transport: _transport, mut events, address } = start(ME);
        // The changed term no longer matches the frame's checksum.
        let damaged = AppendEntriesRequest { term: 3, ..heartbeat(2) };
        let frames = vec![heartbeat(1), damaged, heartbeat(3)];

        let response = client(address).append_entries(request(&local(PEER), frames)).await;
        assert_ends(response.unwrap().into_inner()).await;

        // Only the heartbeat of round 1, which precedes the damaged frame, has reached the driver.
        let events = take_queued(&mut events);
        let [PeerEvent::Message(message), PeerEvent::Disconnected(PEER)] = &events[..] else {
            panic!("expected one message and a disconnect, got {} events", events.len());
        };
        assert!(matches!(message.body, Body::Raft(Message::Heartbeat { round: 1, .. })));
    }

    #[tokio::test]
    async fn an_unconfirmed_caller_may_only_lead_until_a_member_list_rejects_it() {
        // The receiver neither lists the caller nor has a leader, so the caller is unconfirmed.
        let Started { transport, events, address } = start_with(ME, SHORT);
        transport.admit([(ME, Vec::new())].into());

        let caller = async {
            let mut client = client(address);
            let forward = client.forward(request(&local(PEER), vec![snapshot_request()])).await;
            let append = client.append_entries(request(&local(PEER), vec![heartbeat(1)])).await;

            // The heartbeat makes a member list available, which ends both streams.
            assert_ends(forward.unwrap().into_inner()).await;
            assert_ends(append.unwrap().into_inner()).await;
        };

        // Run the driver beside the caller. The driver panics if the unconfirmed caller's request
        // for a snapshot reaches it.
        tokio::select! {
            () = caller => {}
            _ = tokio::time::timeout(TIMEOUT, follow_caller(events)) => {
                panic!("the streams did not end")
            }
        }
    }

    #[tokio::test]
    async fn without_a_member_list_an_unknown_caller_is_admitted_only_if_no_other_member_leads() {
        const OTHER: NodeId = NodeId::new(3);
        const TIMEOUTS: Timeouts = Timeouts { silence_max: Duration::from_millis(400) };

        // Each case has the leader that `ME` hears from, the leader that `OTHER` hears from, and
        // whether `ME` admits the caller `PEER`, which neither of them lists.
        for (own_leader, other_leader, is_admitted) in [
            (Some(ME), None, false),
            (Some(OTHER), None, false),
            (None, Some(OTHER), false),
            (None, Some(PEER), true),
            (None, None, true),
        ] {
            let own = start_with(ME, TIMEOUTS);
            let other = start_with(OTHER, SHORT);
            let other_urls = vec![format!("http://{}", other.address)];
            own.transport.admit([(ME, Vec::new()), (OTHER, other_urls)].into());

            let opened = tokio::select! {
                opened = open(own.address) => opened,
                never = apply_slowly(own.events, own_leader) => match never {},
                never = apply_slowly(other.events, other_leader) => match never {},
            };

            assert_eq!(opened.is_ok(), is_admitted, "{own_leader:?} {other_leader:?}");
        }
    }

    #[tokio::test]
    async fn a_caller_of_another_history_is_rejected_and_reported() {
        let Started { transport: _transport, mut events, address } = start(ME);
        let caller = local(PEER);
        let history = HistoryId::from_numbers([0xb, 0, 0]);
        caller.publish_history(history);

        let error = open_as(&caller, address).await.unwrap_err();

        let both = "2 has history 000000000000000b, but member 1 has history 000000000000000a";
        assert!(error.message().contains(both), "{error}");
        assert!(error.message().contains("different bootstraps or restores"), "{error}");

        let events = take_queued(&mut events);
        assert!(matches!(events[..], [PeerEvent::Contacted(PEER, theirs)] if theirs == history));
    }

    #[tokio::test]
    async fn a_removed_member_loses_its_stream_and_cannot_open_another() {
        let Started { transport, address, .. } = start_with(ME, SHORT);
        let replies = open(address).await.unwrap();

        transport.reject(Removed { ids: [PEER].into(), members: [ME.value()].into() });

        assert_ends(replies).await;
        let rejection = open(address).await.unwrap_err();
        assert!(identity::is_removal(&rejection));
    }

    /// In clear text, any caller can open a stream in a peer's name and receive its replies. The
    /// peer's own stream must end, or the peer would wait on it for replies that never arrive.
    #[tokio::test]
    async fn a_second_stream_of_the_same_peer_ends_the_first() {
        let Started { transport: _transport, address, .. } = start(ME);
        let first = open(address).await.unwrap();

        let _second = open(address).await.unwrap();

        assert_ends(first).await;
    }
}
