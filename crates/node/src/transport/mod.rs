//! The peer transport: long-lived gRPC streams that reconnect with exponential backoff.
//!
//! A member opens streams to new members and closes those to removed members. The [`gate`] admits
//! only members. A permanently removed caller is rejected with an error that reports its removal.
//!
//! Each member opens two connections to each other member, one per [`ConnectionClass`]. The
//! *control* connection carries small messages. The *data* connection carries entries, proposals
//! and parts of snapshots. On a slow link, megabytes wait in a connection's buffers, and a
//! heartbeat behind them would arrive too late. Separate HTTP/2 streams would not help, because all
//! streams of a connection share its buffers.
//!
//! Each connection has three streams: `AppendEntries` for a leader's requests, `RequestVote` for a
//! candidate's, and `Forward` for a follower's. A reply uses the same RPC as its request, but its
//! own class selects the control or data connection. A peer is connected while both connections are
//! up; if one ends, both are replaced. If a stream is missing or its queue is full, the message is
//! dropped. Raft tolerates loss, and a slow peer must not delay the others.
//!
//! If a member cannot dial its peer, it starts a [`search`] at the URLs in its settings.
//! During the search, it opens both connections through a [`tunnel`] inside the connections that
//! the peer has dialled.
//!
//! A stream's metadata identifies the cluster, the sender's history, both members and their data
//! directories. On a mismatch the stream is rejected, and both sides log the reason. A message is
//! dropped if the connected peer has a different data directory than the addressee.
//! [`quorate_wire`] encodes and validates the messages. A damaged or malformed message closes its
//! connection and never reaches the replica.

mod accept;
pub(crate) mod calls;
mod certificates;
mod dialer;
mod event;
mod gate;
mod identity;
mod inbound;
pub(crate) mod members;
pub(crate) mod members_page;
#[cfg(feature = "testing")]
pub(crate) mod memory;
mod outbound;
pub(crate) mod removal;
mod search;
mod tunnel;

/// The gRPC clients and servers, as generated from `peer.proto` in `quorate-proto`.
#[allow(clippy::allow_attributes, reason = "the output of the generator varies")]
#[allow(
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::wildcard_enum_match_arm,
    clippy::too_many_lines,
    clippy::use_self,
    clippy::allow_attributes_without_reason,
    reason = "generated code"
)]
mod services {
    include!("../../generated/peer.rs");
}

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use prost::Message;
use quorate_net::Listener;
use quorate_raft::{Message as RaftMessage, NodeId};
use quorate_replica::{Body, ConnectionClass, Greeting, HistoryId, PeerMessage};
use quorate_wire::peer::{
    AppendEntriesRequest, AppendEntriesResponse, ForwardRequest, ForwardResponse,
    RequestVoteRequest, RequestVoteResponse,
};
use quorate_wire::{Incoming, Outgoing, Route};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tonic::Status;
use tonic::transport::Channel;

use self::accept::{Acceptor, Socket, Sockets};
pub(crate) use self::dialer::Dialer;
pub(crate) use self::event::{MembersView, PeerEvent, PeerSink, SharedSink, event_queue};
use self::gate::Gate;
use self::inbound::shared_port::Mounted;
pub use self::inbound::shared_port::SharedPort;
use crate::ids::member_number;
use crate::membership::PeerUrls;
use crate::metrics::{Counter, Gauge, PeerMetrics, ReceivedMetrics, SentMetrics};
use crate::settings::Names;

/// The capacity of a stream's queue, in messages. The driver sends entries only while more than
/// half of it is free.
const QUEUE_MAX: usize = 16;

/// The maximum size of a message; a larger one closes the connection. Proposals and appends are far
/// smaller.
const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The HTTP/2 windows, sized for the data in flight between two members.
const STREAM_WINDOW: u32 = 8 * 1024 * 1024;
const CONNECTION_WINDOW: u32 = 16 * 1024 * 1024;

/// This member's identity in the peer protocol.
#[derive(Clone, Debug)]
pub(crate) struct LocalIdentity {
    pub(crate) cluster: u64,
    /// The id that the cluster was founded with. It differs from `cluster` after
    /// `--force-new-cluster`.
    pub(crate) founded: u64,
    /// See [`NodeConfig::token`](crate::config::NodeConfig::token).
    pub(crate) token: u64,
    pub(crate) member: NodeId,
    /// The history of the data directory, as the driver last published it.
    pub(crate) history: Arc<Mutex<HistoryId>>,
    /// The versions of this member, as the driver last published them.
    pub(crate) greeting: Arc<Mutex<Greeting>>,
    /// The peer URLs of the configured members, for error messages.
    pub(crate) founders: Arc<str>,
    pub(crate) dialer: Dialer,
}

impl LocalIdentity {
    pub(crate) fn history(&self) -> HistoryId {
        *self.history.lock()
    }

    pub(crate) fn publish_history(&self, history: HistoryId) {
        *self.history.lock() = history;
    }

    pub(crate) fn greeting(&self) -> Greeting {
        *self.greeting.lock()
    }

    pub(crate) fn publish_greeting(&self, greeting: Greeting) {
        *self.greeting.lock() = greeting;
    }

    #[cfg(test)]
    pub(crate) fn for_test(cluster: u64, member: NodeId) -> Self {
        let mut dialer = Dialer::default();
        dialer.timeouts = Timeouts { silence_max: Duration::from_secs(5) };

        Self {
            cluster,
            founded: cluster,
            token: cluster,
            member,
            history: Arc::default(),
            greeting: Arc::default(),
            founders: "".into(),
            dialer,
        }
    }
}

/// The sockets at which peers connect.
pub(crate) struct Listeners {
    pub(crate) clear: Vec<Listener>,
    pub(crate) tls: Vec<Listener>,
    pub(crate) shared: Option<SharedPort>,
    /// True if a caller's address must match a host of its certificate.
    pub(crate) checks_address: bool,
}

/// The streams to and from one peer.
#[derive(Debug, Default)]
struct PeerState {
    id: NodeId,
    names: Names,
    /// The outbound streams. `None` unless both connections are up.
    outbound: Mutex<Option<Outbound>>,
    /// The inbound streams.
    replies: Mutex<ByClass<Replies>>,
    /// The unused tunnels that the peer has offered.
    offers: Mutex<ByClass<Option<tunnel::Offer>>>,
    /// The URLs for the next connection to the peer.
    urls: Mutex<Vec<String>>,
    /// The URLs that the peer advertised when it last connected.
    advertised_urls: Mutex<Vec<String>>,
    /// The reason why the last connection failed or ended.
    failure: Mutex<Option<String>>,
    /// True if the driver found the append queue full and must be woken when it has capacity.
    wants_capacity: AtomicBool,
    /// True for a known peer, false for an unknown caller.
    is_peer: AtomicBool,
    sent: Arc<SentMetrics>,
    received: Arc<ReceivedMetrics>,
    disconnects: Counter,
    /// The peer's match index plus one. The value 0 means that this member is not the leader, and
    /// knows no match index.
    matched_end: Gauge,
}

/// One value for each connection to a peer.
#[derive(Debug, Default)]
struct ByClass<T> {
    control: T,
    data: T,
}

impl<T> ByClass<T> {
    const fn of(&self, class: ConnectionClass) -> &T {
        match class {
            ConnectionClass::Control => &self.control,
            ConnectionClass::Data => &self.data,
        }
    }

    const fn of_mut(&mut self, class: ConnectionClass) -> &mut T {
        match class {
            ConnectionClass::Control => &mut self.control,
            ConnectionClass::Data => &mut self.data,
        }
    }
}

/// The way in which a connection reaches a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Path {
    /// This member has dialled the peer.
    Direct,
    /// The connection runs inside one that the peer has dialled.
    Tunnel,
}

/// The two connections that this member has opened to a peer.
#[derive(Debug)]
struct Outbound {
    /// The member that accepted the connections, with its data directory id.
    peer: NodeId,
    /// The URL that this member has dialled, or `None` for tunnels.
    url: Option<String>,
    requests: ByClass<Requests>,
}

/// The queues of the streams on one outbound connection.
#[derive(Debug)]
struct Requests {
    channel: Channel,
    path: Path,
    append: mpsc::Sender<AppendEntriesRequest>,
    vote: mpsc::Sender<RequestVoteRequest>,
    forward: mpsc::Sender<ForwardRequest>,
}

/// The queues of the streams on one inbound connection.
#[derive(Debug, Default)]
struct Replies {
    /// The member that opened these streams.
    caller: NodeId,
    append: Option<mpsc::Sender<AppendEntriesResponse>>,
    vote: Option<mpsc::Sender<RequestVoteResponse>>,
    forward: Option<mpsc::Sender<ForwardResponse>>,
}

impl PeerState {
    /// Returns the peer's name for log messages.
    fn name(&self) -> String {
        self.names.of(self.id)
    }

    /// Returns whether both outbound connections are up.
    fn is_connected(&self) -> bool {
        self.outbound.lock().is_some()
    }

    fn has_inbound_stream(&self) -> bool {
        let replies = self.replies.lock();
        replies.control.is_open() || replies.data.is_open()
    }

    /// Returns whether this member still tries to connect, but to other URLs than `urls`.
    fn is_dialling_other_urls(&self, urls: &[String]) -> bool {
        let has_other_urls = self.urls.lock().as_slice() != urls;
        has_other_urls && !self.is_connected()
    }

    /// Returns the outbound connection of this class, if the peer is connected.
    fn channel(&self, class: ConnectionClass) -> Option<Channel> {
        let outbound = self.outbound.lock();
        let requests = outbound.as_ref()?.requests.of(class);
        Some(requests.channel.clone())
    }

    /// Stores the reason why a connection failed. Returns whether it differs from the previous
    /// reason.
    fn record_failure(&self, reason: &str) -> bool {
        let previous = self.failure.lock().replace(reason.to_owned());
        previous.as_deref() != Some(reason)
    }

    /// Queues a message on its stream, and returns its size in bytes. Returns `None` if the stream
    /// is missing or its queue is full.
    fn enqueue(&self, message: PeerMessage) -> Option<usize> {
        let mut to = message.to;
        let class = message.connection_class();
        let is_for_any_directory = reaches_any_directory(&message);
        let outgoing = quorate_wire::encode(message);

        let outbound = self.outbound.lock();
        let inbound = self.replies.lock();

        // If the message is for any data directory of the peer, address it to the one that is
        // connected. A founder requests votes before it knows its peers' directory ids.
        if is_for_any_directory && let Some(outbound) = &*outbound {
            to = outbound.peer;
        }

        // Use a stream only if it leads to the addressee's data directory, because each directory
        // is a separate Raft member.
        let requests = match &*outbound {
            Some(outbound) if outbound.peer == to => Some(outbound.requests.of(class)),
            Some(_) | None => None,
        };
        let replies = Some(inbound.of(class)).filter(|replies| replies.caller == to);

        // A request uses a stream that this member has opened, and a reply uses one of the peer's.
        match outgoing {
            Outgoing::Append(frame) => try_send(&requests?.append, frame),
            Outgoing::Vote(frame) => try_send(&requests?.vote, frame),
            Outgoing::Forward(frame) => try_send(&requests?.forward, frame),
            Outgoing::AppendReply(frame) => try_send(replies?.append.as_ref()?, frame),
            Outgoing::VoteReply(frame) => try_send(replies?.vote.as_ref()?, frame),
            Outgoing::ForwardReply(frame) => try_send(replies?.forward.as_ref()?, frame),
        }
    }

    /// Counts and decodes a frame from this peer. After an error, the connection must end.
    fn decode(&self, frame: impl Incoming + Message, route: Route) -> Result<PeerMessage, Status> {
        self.received.bytes.add(frame.encoded_len() as u64);

        frame.decode(route).map_err(|malformed| {
            self.received.malformed.increment();
            tracing::warn!(peer = %self.name(), %malformed, "connection ended");
            Status::invalid_argument(malformed.to_string())
        })
    }
}

impl Replies {
    fn is_open(&self) -> bool {
        self.append.is_some() || self.vote.is_some() || self.forward.is_some()
    }
}

/// The streams to and from all peers. The driver adds and removes peers. A caller that the local
/// log does not list yet is added when it connects.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    states: RwLock<BTreeMap<NodeId, Arc<PeerState>>>,
    /// The members that the local log or the settings list.
    members: Mutex<PeerUrls>,
    /// The permanently removed members, whose connections are rejected.
    removed: RwLock<Removed>,
    /// The application's queue of calls, if it accepts them.
    calls: Mutex<Option<mpsc::Sender<calls::PeerCall>>>,
    /// The server's queue of the requests for `GET /members`.
    page_requests: Mutex<Option<mpsc::Sender<members_page::PageRequest>>>,
    /// The queue of the connections that peers open through this member's tunnels.
    tunnelled: OnceLock<mpsc::Sender<Socket>>,
    /// The network that carries the application's calls in a test cluster.
    #[cfg(feature = "testing")]
    switch: OnceLock<memory::Switch>,
    /// True while all Raft messages from and to the peers are dropped.
    pub(crate) is_isolated: AtomicBool,
    /// True if this member started as the only one, and therefore closed its listeners.
    pub(crate) has_closed_listeners: AtomicBool,
    names: Names,
}

/// The former members.
#[derive(Debug, Default)]
pub(crate) struct Removed {
    /// The ids of removed members and of replaced data directories.
    pub(crate) ids: BTreeSet<NodeId>,
    /// The numbers of the present members.
    pub(crate) members: BTreeSet<u64>,
}

impl Removed {
    /// Returns whether a caller was removed. A current member with a new data directory is
    /// accepted, because it may be about to rejoin.
    fn contains(&self, id: NodeId) -> bool {
        if self.ids.contains(&id) {
            return true;
        }

        let is_member = self.members.contains(&id.value());
        !is_member && self.ids.iter().any(|removed| removed.value() == id.value())
    }
}

pub(crate) type SharedPeers = Arc<Peers>;

/// The maximum number of tracked peers, including unknown callers.
const PEERS_MAX: usize = 256;

impl Peers {
    pub(crate) fn new(names: Names) -> Self {
        Self { names, ..Self::default() }
    }

    /// Returns a member's name for log messages.
    pub(crate) fn name(&self, id: NodeId) -> String {
        self.names.of(id)
    }

    fn get(&self, id: NodeId) -> Option<Arc<PeerState>> {
        self.states.read().get(&member_number(id)).cloned()
    }

    /// Returns the state of a peer, creating it if needed. Returns `None` if there are too many
    /// peers.
    fn admit(&self, id: NodeId) -> Option<Arc<PeerState>> {
        let id = member_number(id);
        let mut states = self.states.write();
        if !states.contains_key(&id) && PEERS_MAX <= states.len() {
            return None;
        }

        let state = states.entry(id).or_insert_with(|| {
            Arc::new(PeerState { id, names: self.names.clone(), ..PeerState::default() })
        });
        Some(state.clone())
    }

    /// Records which of the tracked members are peers. Forgets each member that is not a peer,
    /// unless it has an open stream to this member.
    fn tidy(&self, is_peer: impl Fn(NodeId) -> bool) {
        self.states.write().retain(|id, state| {
            let is_known = is_peer(*id);
            state.is_peer.store(is_known, Ordering::Relaxed);
            is_known || state.has_inbound_stream()
        });
    }

    /// Ends the streams and the unused tunnels that the peers have opened.
    fn close_inbound(&self) {
        for state in self.states.read().values() {
            *state.replies.lock() = ByClass::default();
            *state.offers.lock() = ByClass::default();
        }
    }

    /// Returns the metrics of each peer.
    pub(crate) fn metrics(&self) -> Vec<PeerMetrics> {
        let states = self.states.read();
        states
            .iter()
            .filter(|(_, state)| state.is_peer.load(Ordering::Relaxed))
            .map(|(id, state)| PeerMetrics {
                id: *id,
                is_connected: state.is_connected(),
                disconnects: state.disconnects.value(),
                match_index: state.matched_end.value().checked_sub(1),
                sent: state.sent.clone(),
                received: state.received.clone(),
            })
            .collect()
    }

    /// Returns the connection for small messages to a peer, if it runs through a tunnel.
    fn tunnel_to(&self, id: NodeId) -> Option<Channel> {
        let state = self.get(id)?;
        let outbound = state.outbound.lock();
        let control = &outbound.as_ref()?.requests.control;

        match control.path {
            Path::Tunnel => Some(control.channel.clone()),
            Path::Direct => None,
        }
    }

    /// Returns whether any peer is connected at `url`.
    fn is_connected_at(&self, url: &str) -> bool {
        self.states.read().values().any(|state| {
            let outbound = state.outbound.lock();
            outbound.as_ref().is_some_and(|outbound| outbound.url.as_deref() == Some(url))
        })
    }

    /// Returns whether the last connection to any peer failed for this reason.
    fn has_failure(&self, reason: &str) -> bool {
        let states = self.states.read();
        states.values().any(|state| state.failure.lock().as_deref() == Some(reason))
    }

    pub(crate) fn is_removed(&self, id: NodeId) -> bool {
        self.removed.read().contains(id)
    }
}

/// The streams to all peers, and the tasks that maintain them.
pub(crate) struct Transport {
    local: LocalIdentity,
    /// `None` in a test cluster, which has no sockets.
    listening: Option<Listening>,
    /// The network that replaces all streams in a test cluster.
    #[cfg(feature = "testing")]
    pub(crate) port: Option<memory::Port>,
    sink: SharedSink,
    states: SharedPeers,
    /// The *link* of each peer: the task that keeps the connections to that peer open.
    links: BTreeMap<NodeId, JoinHandle<()>>,
}

/// The guards of the listeners and of the shared port. Dropping them stops accepting peers.
struct Listening {
    _acceptor: Acceptor,
    _shared_port: Option<Mounted>,
}

/// The timeouts of the transport.
#[derive(Clone, Copy, Debug, Default)]
struct Timeouts {
    /// The timeout for connecting, and for a keep-alive response.
    silence_max: Duration,
}

impl Timeouts {
    /// Returns the timeout for fetching the member list. It leaves time to elect a leader.
    fn list(self) -> Duration {
        3 * self.silence_max
    }
}

impl Transport {
    /// Starts listening for peers. The streams run in the current runtime.
    pub(crate) fn start(
        mut local: LocalIdentity,
        listeners: Listeners,
        states: SharedPeers,
        sink: SharedSink,
    ) -> io::Result<Self> {
        // If this member has no data, check certificates against the names in the settings. It has
        // no other source of names yet.
        local.dialer.names.trusts_initial = local.history() == HistoryId::EMPTY;

        // Start the accept thread before creating the gate. The gate copies the dialer, which needs
        // that thread for its TLS handshakes.
        let acceptor = Acceptor::start()?;
        local.dialer.handshakes = Some(acceptor.handshakes.clone());
        let gate = Arc::new(Gate::new(&local, &states, &sink, listeners.checks_address));

        for (listeners, requires_tls) in [(listeners.clear, false), (listeners.tls, true)] {
            for listener in listeners {
                let sockets = acceptor.listen(listener, requires_tls, &local.dialer)?;
                inbound::start(&gate, sockets);
            }
        }

        // Serve the connections that arrive through tunnels. They have no listener, but pass the
        // same gate.
        let (tunnelled, sockets) = Sockets::channel();
        states.tunnelled.get_or_init(|| tunnelled);
        inbound::start(&gate, sockets);

        let shared_port = listeners.shared.map(|port| port.mount(&gate)).transpose()?;
        let listening = Listening { _acceptor: acceptor, _shared_port: shared_port };
        Ok(Self { listening: Some(listening), ..Self::new(local, states, sink) })
    }

    /// Attaches the member to the network of a test cluster.
    #[cfg(feature = "testing")]
    pub(crate) fn in_memory(
        local: LocalIdentity,
        switch: &memory::Switch,
        states: SharedPeers,
        sink: SharedSink,
    ) -> Self {
        let port = switch.attach(&local, &states, &sink);
        Self { port: Some(port), ..Self::new(local, states, sink) }
    }

    fn new(local: LocalIdentity, states: SharedPeers, sink: SharedSink) -> Self {
        Self {
            local,
            listening: None,
            #[cfg(feature = "testing")]
            port: None,
            sink,
            states,
            links: BTreeMap::new(),
        }
    }

    pub(crate) const fn is_in_memory(&self) -> bool {
        self.listening.is_none()
    }

    pub(crate) const fn local(&self) -> &LocalIdentity {
        &self.local
    }

    /// Connects to exactly these peers. For a peer without URLs, keeps the existing connection, or
    /// else uses the URLs that the peer advertised.
    ///
    /// New URLs do not end an established connection. A peer listens on its old URLs until it
    /// restarts, and may be the leader until then.
    pub(crate) fn connect_to(&mut self, peers: &BTreeMap<NodeId, Option<Vec<String>>>) {
        if self.is_in_memory() {
            return;
        }

        // Key the peers by member number. A member has two ids while its data directory is being
        // replaced, but both ids have the same address and share one connection.
        let peers: BTreeMap<_, _> =
            peers.iter().map(|(id, urls)| (member_number(*id), urls.as_deref())).collect();

        self.stop_obsolete_links(&peers);
        for (id, urls) in &peers {
            self.maybe_start_link(*id, *urls);
        }
        self.states.tidy(|id| peers.contains_key(&id));
    }

    /// Stops the links to members that are not in `peers`, and the links that still try to connect
    /// to outdated URLs.
    fn stop_obsolete_links(&mut self, peers: &BTreeMap<NodeId, Option<&[String]>>) {
        let is_obsolete = |id: &NodeId| match peers.get(id) {
            Some(Some(urls)) => {
                self.states.get(*id).is_none_or(|state| state.is_dialling_other_urls(urls))
            }
            Some(None) => false,
            None => true,
        };
        let obsolete: Vec<_> = self.links.extract_if(.., |id, _| is_obsolete(id)).collect();

        for (id, link) in obsolete {
            link.abort();
            self.local.dialer.forget_found_url(id);

            // Report the end of the connections here, because the aborted task can no longer do so.
            let Some(state) = self.states.get(id) else { continue };
            if let Some(outbound) = state.outbound.lock().take() {
                self.sink.push(PeerEvent::Disconnected(outbound.peer));
            }
        }
    }

    /// Sets the URLs for the next connection to a peer, and starts its link unless it has one.
    fn maybe_start_link(&mut self, id: NodeId, urls: Option<&[String]>) {
        if urls.is_none() && self.links.contains_key(&id) {
            return;
        }
        let Some(state) = self.states.admit(id) else { return };

        let urls = match urls {
            Some(urls) => urls.to_vec(),
            None => state.advertised_urls.lock().clone(),
        };
        if urls.is_empty() {
            return;
        }

        *state.urls.lock() = urls;
        self.links
            .entry(id)
            .or_insert_with(|| outbound::start(&self.local, &self.states, state, &self.sink));
    }

    /// Sets the members whose calls are admitted without a request to the cluster.
    pub(crate) fn admit(&self, members: PeerUrls) {
        *self.states.members.lock() = members;
    }

    /// Sets the removed members, whose connections are rejected from now on.
    pub(crate) fn reject(&self, removed: Removed) {
        *self.states.removed.write() = removed;
    }

    pub(crate) fn is_isolated(&self) -> bool {
        self.states.is_isolated.load(Ordering::Relaxed)
    }

    /// Sends a message, or drops it.
    pub(crate) fn send(&self, message: PeerMessage) {
        if self.is_isolated() {
            return;
        }

        #[cfg(feature = "testing")]
        if let Some(port) = &self.port {
            return port.send(message);
        }

        let Some(state) = self.states.get(message.to) else { return };
        match state.enqueue(message) {
            Some(bytes) => state.sent.bytes.add(bytes as u64),
            None => {
                state.sent.dropped.increment();
                tracing::trace!("a message was dropped: no connection, or its queue is full");
            }
        }
    }

    /// Publishes a peer's match index, which only a leader knows.
    pub(crate) fn publish_match_index(&self, peer: NodeId, match_index: Option<u64>) {
        if let Some(state) = self.states.get(peer) {
            state.matched_end.set(match_index.map_or(0, |index| index.saturating_add(1)));
        }
    }

    /// Records the round-trip time of a heartbeat.
    pub(crate) fn on_round_trip(&self, peer: NodeId, time: Duration) {
        if let Some(state) = self.states.get(peer) {
            state.sent.round_trips.record(time);
        }
    }

    /// Returns whether this member has a connection to `peer`. A member number matches any data
    /// directory.
    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        #[cfg(feature = "testing")]
        if let Some(port) = &self.port {
            return port.is_connected(peer);
        }

        let Some(state) = self.states.get(peer) else { return false };
        let connected = state.outbound.lock().as_ref().map(|outbound| outbound.peer);
        connected.is_some_and(|id| id == peer || member_number(id) == peer)
    }

    /// Returns whether the queue to `peer` can accept more entries. If the queue is too full, the
    /// driver is woken once it has capacity again.
    pub(crate) fn has_capacity(&self, peer: NodeId) -> bool {
        if self.is_in_memory() {
            return self.is_connected(peer);
        }

        let Some(state) = self.states.get(peer) else { return false };
        let outbound = state.outbound.lock();
        let Some(outbound) = outbound.as_ref().filter(|outbound| outbound.peer == peer) else {
            return false;
        };

        let has_capacity = outbound.requests.data.append.capacity() > QUEUE_MAX / 2;
        state.wants_capacity.store(!has_capacity, Ordering::Relaxed);
        has_capacity
    }
}

/// Returns whether a message is for whichever data directory its receiver has. A member that founds
/// a cluster requests votes before it knows its peers' directory ids.
pub(crate) fn reaches_any_directory(message: &PeerMessage) -> bool {
    let is_vote_request =
        matches!(message.body, Body::Raft(RaftMessage::PreVote { .. } | RaftMessage::Vote { .. }));
    is_vote_request && message.to.directory() == 0
}

/// Queues a frame and returns its size in bytes, or returns `None` if the frame was dropped.
fn try_send<T: Message>(stream: &mpsc::Sender<T>, frame: T) -> Option<usize> {
    let bytes = frame.encoded_len();
    stream.try_send(frame).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests;
