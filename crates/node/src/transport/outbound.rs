//! The two connections that this member opens to a peer, and their streams.

use std::convert::Infallible;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use hyper_util::client::legacy::connect::HttpConnector;
use prost::Message;
use quorate_net::{Url, is_tls_url};
use quorate_raft::NodeId;
use quorate_replica::{ConnectionClass, Greeting};
use quorate_wire::peer::{AppendEntriesResponse, ForwardResponse, RequestVoteResponse};
use quorate_wire::{Incoming, Route};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};

use super::dialer::Dial;
use super::event::{PeerEvent, SharedSink};
use super::search::Search;
use super::services::raft_client::RaftClient;
use super::tunnel::{self, Offer};
use super::{
    ByClass, CONNECTION_WINDOW, LocalIdentity, MESSAGE_BYTES_MAX, Outbound, Path, PeerState,
    QUEUE_MAX, Requests, STREAM_WINDOW, SharedPeers, Timeouts, identity,
};
use crate::log_texts;

/// The first reconnect backoff.
pub(super) const BACKOFF_MIN: Duration = Duration::from_millis(10);

/// The backoff after this member was reported as removed. Each such report starts a removal check.
const BACKOFF_REMOVED: Duration = Duration::from_secs(5);

/// The connect timeout divided by this number is the time that a direct connection gets before a
/// tunnel is used.
const TUNNEL_DELAY_DIVISOR: u32 = 4;

/// Spawns a task that keeps both connections to a peer open, and reconnects until the task is
/// aborted.
pub(super) fn start(
    local: &LocalIdentity,
    peers: &SharedPeers,
    state: Arc<PeerState>,
    sink: &SharedSink,
) -> JoinHandle<()> {
    let link = Link {
        local: local.clone(),
        id: state.id,
        peers: peers.clone(),
        state,
        sink: sink.clone(),
        is_refused: AtomicBool::new(false),
    };
    tokio::spawn(link.maintain())
}

/// The task that connects to one peer.
struct Link {
    local: LocalIdentity,
    /// The peer's member number, without a data directory id.
    id: NodeId,
    peers: SharedPeers,
    state: Arc<PeerState>,
    sink: SharedSink,
    /// True if the last attempt reached the peer, but either side refused the other. No tunnel is
    /// used then, because it would bypass the refusal.
    is_refused: AtomicBool,
}

/// The open streams of one connection.
struct Streams {
    requests: Requests,
    replies: Replies,
}

/// The replies that arrive on the streams of one connection.
struct Replies {
    /// The member that answers.
    from: NodeId,
    greeting: Greeting,
    appends: Streaming<AppendEntriesResponse>,
    votes: Streaming<RequestVoteResponse>,
    forwards: Streaming<ForwardResponse>,
}

/// Two connections that this member has dialled.
struct Direct {
    url: String,
    dials: ByClass<Dial>,
    streams: ByClass<Streams>,
}

/// The reason why an attempt to connect failed.
enum Failure {
    /// The peer is unreachable.
    Broken(Status),
    /// The TLS handshake failed.
    Untrusted(Status),
    /// The peer rejected the connection.
    Rejected(Status),
}

impl Failure {
    /// Classifies the error of an attempt on `dials`.
    fn of(status: Status, dials: &ByClass<Dial>) -> Self {
        if is_rejection(&status) {
            return Self::Rejected(identity::explain_unknown_service(status));
        }

        // Prefer the TLS failure of either connection to `status`, because HTTP/2 may only report
        // that the connection was closed.
        let refusal = dials.control.take_refusal().or(dials.data.take_refusal());
        match refusal {
            Some(refusal) => Self::Untrusted(Status::unavailable(refusal)),
            None => Self::Broken(status),
        }
    }

    fn unusable_url(error: impl Display) -> Self {
        Self::Broken(Status::unavailable(format!("the URL cannot be used: {error}")))
    }
}

impl Link {
    /// Keeps the peer connected, until the task is aborted.
    async fn maintain(self) {
        loop {
            // Dial the peer, and meanwhile use any tunnels that it offers. The tunnels are dropped
            // once a direct connection succeeds.
            let direct = tokio::select! {
                direct = self.connect() => direct,
                never = self.use_tunnels() => match never {},
            };

            self.serve_direct(direct).await;
            sleep(BACKOFF_MIN).await;
        }
    }

    /// Passes messages and offers tunnels on dialled connections, until one of them ends.
    async fn serve_direct(&self, direct: Direct) {
        let Direct { url, dials, streams } = direct;
        let dialer = &self.local.dialer;

        tracing::info!(peer = %self.state.name(), "{}", log_texts::CONNECTED);
        if dialer.has_tls() && !dialer.requires_certificates && !is_tls_url(&url) {
            let peer = self.state.name();
            tracing::warn!(%peer, "a peer's URL selects clear text, so it needs no certificate");
        }

        let control = streams.control.requests.channel.clone();
        let data = streams.data.requests.channel.clone();
        let offer = |channel, class| self.offer_tunnels(&url, channel, class);

        // Pass messages, and keep offering tunnels meanwhile. The offers never finish, and are
        // dropped when a stream ends.
        let ended = first_to_end([
            self.serve(streams, Some(url.clone())).boxed(),
            offer(control, ConnectionClass::Control).map(|never| match never {}).boxed(),
            offer(data, ConnectionClass::Data).map(|never| match never {}).boxed(),
        ])
        .await;

        // If a TLS failure has ended either connection, it is reported instead of the call's error.
        let ended = dials.control.explain(dials.data.explain(ended));
        self.report("lost the connection to a peer", &url, &ended);
    }

    /// Opens both connections at a listed URL. After a failure, also searches for another URL.
    async fn connect(&self) -> Direct {
        // Forget the result of an earlier search, so that the listed URLs are tried first. The peer
        // may have returned to them.
        let dialer = &self.local.dialer;
        dialer.forget_found_url(self.id);

        let failed = Notify::new();
        let search = async {
            failed.notified().await;
            Search { local: &self.local, peers: &self.peers, peer: &self.state }.run().await
        };
        let direct = tokio::select! {
            direct = self.dial_in_turn(&failed) => direct,
            never = search => match never {},
        };

        // Record the URL that has worked, so that other calls to this peer use it too. The search
        // may have stored another URL meanwhile, which must be forgotten if a listed URL has
        // worked.
        if self.state.urls.lock().contains(&direct.url) {
            dialer.forget_found_url(self.id);
        } else {
            dialer.set_found_url(self.id, &direct.url);
            let peer = self.state.name();
            tracing::info!(%peer, url = direct.url, "found a peer at a new URL");
        }
        direct
    }

    /// Dials the peer's URLs in turn, until both connections are open. Each failure notifies
    /// `failed`.
    async fn dial_in_turn(&self, failed: &Notify) -> Direct {
        let mut attempt = 0;
        let mut backoff = BACKOFF_MIN;

        loop {
            let began = Instant::now();

            // Read the URLs for each attempt, because the driver and the search may change them.
            let urls = self.local.dialer.urls_of(self.id, &self.state.urls.lock());
            let url = &urls[attempt % urls.len()];
            attempt += 1;

            match self.dial(url).await {
                Ok(direct) => {
                    self.is_refused.store(false, Ordering::Relaxed);
                    return direct;
                }
                Err(failure) => self.on_failure(url, failure).await,
            }
            failed.notify_one();

            // Measure the backoff from the start of the attempt, and divide it by the number of
            // URLs. Each URL is then tried once per backoff.
            let url_count = u32::try_from(urls.len()).unwrap_or(u32::MAX);
            let retry_at = began + backoff / url_count;
            sleep_until(retry_at.max(Instant::now() + BACKOFF_MIN)).await;
            backoff = (backoff * 2).min(self.local.dialer.backoff_max);
        }
    }

    /// Makes one attempt to open both connections and their streams.
    async fn dial(&self, url: &str) -> Result<Direct, Failure> {
        let dialer = &self.local.dialer;
        let parsed = Url::parse(url).map_err(Failure::unusable_url)?;
        let endpoints = endpoints(parsed, dialer.timeouts).map_err(Failure::unusable_url)?;
        let dials = ByClass {
            control: dialer.dial(Some(self.id), parsed, HttpConnector::new()),
            data: dialer.dial(Some(self.id), parsed, data_connector(dialer.timeouts)),
        };

        let connected = tokio::try_join!(
            dials.control.try_connect(endpoints.control),
            dials.data.try_connect(endpoints.data),
        );
        let (control, data) = connected.map_err(|status| Failure::of(status, &dials))?;

        match self.open_streams(ByClass { control, data }, Path::Direct).await {
            Ok(streams) => Ok(Direct { url: url.to_owned(), dials, streams }),
            Err(status) => {
                self.state.disconnects.increment();
                Err(Failure::of(status, &dials))
            }
        }
    }

    /// Records and logs a failed attempt at `url`.
    async fn on_failure(&self, url: &str, failure: Failure) {
        // Ignore the failure if the search has found the peer at another URL. Recording it would
        // hide the reason why that new URL fails.
        let has_moved = self.local.dialer.found_url(self.id).is_some_and(|found| found != url);
        if has_moved {
            return;
        }

        let is_refused = matches!(failure, Failure::Untrusted(_) | Failure::Rejected(_));
        self.is_refused.store(is_refused, Ordering::Relaxed);

        match failure {
            Failure::Broken(status) | Failure::Untrusted(status) => {
                self.on_unreachable(url, &status)
            }
            Failure::Rejected(status) => self.on_rejected(url, &status).await,
        }
    }

    /// Logs a new reason why the peer cannot be dialled at `url`.
    fn on_unreachable(&self, url: &str, status: &Status) {
        const SUMMARY: &str = "cannot connect to a peer";
        if is_tls_url(url) || !self.local.dialer.requires_certificates {
            return self.report(SUMMARY, url, status);
        }

        // Explain that the URL in clear text is the likely mistake. The advice is part of the
        // recorded reason, so that the cluster's status shows it too.
        let reason = format!(
            "the peer's URL selects clear text, but this member requires peer certificates, and \
             TLS failed ({}). Start the peer with a certificate, and give it an https URL in the \
             member list",
            reason(status)
        );
        let is_new = self.state.record_failure(&reason);
        if is_new {
            tracing::warn!(peer = %self.state.name(), url, reason, "{SUMMARY}");
        }
    }

    /// Logs a new rejection, and reports another cluster to the driver. If the peer claims that
    /// this member was removed, reports that too, and pauses.
    async fn on_rejected(&self, url: &str, status: &Status) {
        let reason = status.message();
        let is_other_cluster = identity::is_other_cluster(status);

        // Log a rejection by another cluster only once, because all its members give the same
        // reason.
        let is_logged = is_other_cluster && self.peers.has_failure(reason);
        let is_new = self.state.record_failure(reason);
        if is_new && !is_logged {
            let peer = self.state.name();
            let error = is_other_cluster.then_some(log_texts::CLUSTER_MISMATCH);
            tracing::error!(%peer, url, reason, error, "a peer rejected this member");
        }

        if is_other_cluster {
            self.sink.push(PeerEvent::OtherCluster(self.state.id));
        }
        if identity::is_removal(status) {
            self.sink.push(PeerEvent::Rejected);
            sleep(BACKOFF_REMOVED).await;
        }
    }

    /// Logs the end of a connection, unless the last one ended for the same reason.
    fn report(&self, summary: &str, url: &str, status: &Status) {
        let reason = reason(status);
        let is_new = self.state.record_failure(reason);
        if is_new {
            tracing::info!(peer = %self.state.name(), url, reason, "{summary}");
        }
    }

    /// Reaches the peer through the tunnels that it offers, until this future is dropped.
    async fn use_tunnels(&self) -> Infallible {
        loop {
            sleep(self.local.dialer.timeouts.silence_max / TUNNEL_DELAY_DIVISOR).await;
            let Some(offers) = self.take_offers() else { continue };
            let Ok(streams) = self.open_tunnels(offers).await else { continue };

            tracing::warn!(
                peer = %self.state.name(),
                urls = self.state.urls.lock().join(","),
                "this member cannot dial a peer, and uses that peer's connections instead; check \
                 the firewall, the name server and the peer's URL"
            );
            self.serve(streams, None).await;
        }
    }

    /// Returns the peer's offers, if it has made both and they may replace a direct connection.
    fn take_offers(&self) -> Option<ByClass<Offer>> {
        if self.is_refused.load(Ordering::Relaxed) {
            return None;
        }

        // A tunnel in clear text must not replace a connection that needs TLS.
        let has_tls_url = self.state.urls.lock().iter().any(|url| is_tls_url(url));
        let needs_tls = has_tls_url && self.local.dialer.has_tls();
        let is_usable = |offer: &Offer| offer.is_tls || !needs_tls;

        // Take the offers only if both are present and usable. A single offer stays stored until
        // the other one arrives.
        let mut offers = self.state.offers.lock();
        if !is_usable(offers.control.as_ref()?) || !is_usable(offers.data.as_ref()?) {
            return None;
        }
        Some(ByClass { control: offers.control.take()?, data: offers.data.take()? })
    }

    /// Opens both connections and their streams through the peer's tunnels.
    async fn open_tunnels(&self, offers: ByClass<Offer>) -> Result<ByClass<Streams>, Status> {
        // The URL is a placeholder, because each offer supplies its own pipe.
        let data_endpoint = windowed(Endpoint::from_static("http://tunnel"));
        let control_endpoint = with_pings(data_endpoint.clone(), self.local.dialer.timeouts);

        let (control, data) = tokio::try_join!(
            offers.control.connect(control_endpoint),
            offers.data.connect(data_endpoint),
        )?;
        self.open_streams(ByClass { control, data }, Path::Tunnel).await
    }

    /// Offers the peer a tunnel on the connection to `url`, and a new one whenever it ends, until
    /// this future is dropped.
    async fn offer_tunnels(
        &self,
        url: &str,
        channel: Channel,
        class: ConnectionClass,
    ) -> Infallible {
        loop {
            if self.is_url_of_member(url) {
                let introduce = |request| self.introduce(request, class);
                let offered = tunnel::offer(&self.peers, self.id, channel.clone(), introduce);
                if let Err(status) = offered.await {
                    tracing::debug!(peer = %self.state.name(), %status, "a tunnel ended");
                }
            }

            sleep(self.local.dialer.backoff_max.max(BACKOFF_MIN)).await;
        }
    }

    /// Returns whether the membership lists the peer, and `url` is its listed or its found URL.
    fn is_url_of_member(&self, url: &str) -> bool {
        let members = self.peers.members.lock();
        let Some(urls) = members.get(&self.id) else { return false };
        urls.iter().any(|listed| listed == url) || self.local.dialer.is_found_at(self.id, url)
    }

    /// Opens the streams of both connections.
    async fn open_streams(
        &self,
        channels: ByClass<Channel>,
        path: Path,
    ) -> Result<ByClass<Streams>, Status> {
        let (control, data) = tokio::try_join!(
            self.open(channels.control, ConnectionClass::Control, path),
            self.open(channels.data, ConnectionClass::Data, path),
        )?;

        if control.replies.from != data.replies.from {
            return Err(Status::unavailable("the peer restarted while connecting"));
        }
        Ok(ByClass { control, data })
    }

    /// Passes messages on both connections, until one of their streams ends.
    async fn serve(&self, streams: ByClass<Streams>, url: Option<String>) -> Status {
        let ByClass { control, data } = streams;
        let peer = control.replies.from;

        // Store the queues before reporting the connection, because the driver may send as soon as
        // it learns of it.
        let requests = ByClass { control: control.requests, data: data.requests };
        *self.state.outbound.lock() = Some(Outbound { peer, url, requests });
        self.sink.push(PeerEvent::Connected(peer, control.replies.greeting));

        let receivers = [control.replies, data.replies].map(|replies| self.receivers(replies));
        let ended = first_to_end(receivers.into_iter().flatten()).await;

        *self.state.outbound.lock() = None;
        self.state.disconnects.increment();
        self.sink.push(PeerEvent::Disconnected(peer));
        ended
    }

    /// Opens the streams of one connection.
    async fn open(
        &self,
        channel: Channel,
        class: ConnectionClass,
        path: Path,
    ) -> Result<Streams, Status> {
        let (append, append_queue) = mpsc::channel(QUEUE_MAX);
        let (vote, vote_queue) = mpsc::channel(QUEUE_MAX);
        let (forward, forward_queue) = mpsc::channel(QUEUE_MAX);

        // Each call borrows its client mutably, so concurrent calls need separate clients.
        let mut append_client =
            RaftClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let mut vote_client = append_client.clone();
        let mut forward_client = append_client.clone();
        let (appends, votes, forwards) = tokio::try_join!(
            append_client.append_entries(self.request(append_queue, class)),
            vote_client.request_vote(self.request(vote_queue, class)),
            forward_client.forward(self.request(forward_queue, class)),
        )?;

        // Fail if the response has no greeting, because the server is then not a peer. Do not wait
        // for that server's HTTP error, which tonic reports only at the end of the stream.
        let Some(greeting) = identity::greeting(appends.metadata()) else {
            return Err(Status::unimplemented(
                "the server at this address has no peer service; correct the address, or add the \
                 routes of its `SharedPort`",
            ));
        };

        let requests = Requests { channel, path, append, vote, forward };
        let replies = Replies {
            greeting,
            from: identity::answered_by(appends.metadata(), self.id),
            appends: appends.into_inner(),
            votes: votes.into_inner(),
            forwards: forwards.into_inner(),
        };
        Ok(Streams { requests, replies })
    }

    /// Returns the futures that receive the replies of one connection, one for each stream.
    fn receivers(&self, replies: Replies) -> [BoxFuture<'_, Status>; 3] {
        [
            self.receive(replies.from, replies.appends).boxed(),
            self.receive(replies.from, replies.votes).boxed(),
            self.receive(replies.from, replies.forwards).boxed(),
        ]
    }

    /// Passes the replies of one stream to the driver, and returns the reason why the stream ended.
    async fn receive<T: Incoming + Message>(
        &self,
        from: NodeId,
        mut replies: Streaming<T>,
    ) -> Status {
        let route = Route { from, to: self.local.member };
        loop {
            let frame = match replies.message().await {
                Ok(Some(frame)) => frame,
                Ok(None) => return Status::unavailable("the peer closed the connection"),
                Err(status) => return status,
            };

            match self.state.decode(frame, route) {
                Ok(message) => self.sink.push(PeerEvent::Message(message)),
                Err(status) => return status,
            }
        }
    }

    /// Returns a request that streams `queue`, and wakes the driver if it waits for capacity.
    fn request<T: Send + 'static>(
        &self,
        mut queue: mpsc::Receiver<T>,
        class: ConnectionClass,
    ) -> Request<impl Stream<Item = T> + Send + use<T>> {
        let state = self.state.clone();
        let sink = self.sink.clone();

        let frames = stream::poll_fn(move |context| {
            let frame = ready!(queue.poll_recv(context));

            let is_driver_waiting = state.wants_capacity.swap(false, Ordering::Relaxed);
            if is_driver_waiting {
                sink.on_capacity();
            }
            Poll::Ready(frame)
        });
        self.introduce(Request::new(frames), class)
    }

    /// Adds the metadata that identifies both members and the connection.
    fn introduce<T>(&self, mut request: Request<T>, class: ConnectionClass) -> Request<T> {
        identity::introduce(&mut request, &self.local, self.id);
        identity::name_connection(&mut request, class);

        // Send the peer's URL. If the peer has other ids than this member expects, the URL shows
        // that the call is still meant for it.
        if let Some(url) = self.state.urls.lock().first() {
            identity::name_url(&mut request, url);
        }
        request
    }
}

/// Returns the first result. Unlike `select!`, this polls only the future that a message has woken.
async fn first_to_end<'a>(futures: impl IntoIterator<Item = BoxFuture<'a, Status>>) -> Status {
    FuturesUnordered::from_iter(futures).next().await.expect("a connection has streams")
}

/// Returns the endpoint of a connection for small messages.
pub(super) fn endpoint(url: Url<'_>, timeouts: Timeouts) -> Result<Endpoint, String> {
    Ok(with_pings(plain_endpoint(url)?, timeouts))
}

/// Returns an endpoint without pings and without a connect timeout. Such a timeout would include
/// the lookup of the host, so a slow name server could prevent every connection. TCP and TLS have
/// their own timeouts.
fn plain_endpoint(url: Url<'_>) -> Result<Endpoint, String> {
    Endpoint::from_shared(url.http_url()).map(windowed).map_err(|error| error.to_string())
}

fn windowed(endpoint: Endpoint) -> Endpoint {
    endpoint
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
}

fn with_pings(endpoint: Endpoint, timeouts: Timeouts) -> Endpoint {
    endpoint
        .http2_keep_alive_interval(timeouts.silence_max)
        .keep_alive_timeout(timeouts.silence_max)
        .keep_alive_while_idle(true)
}

/// Returns the endpoints of both connections. The data connection sends no HTTP/2 pings. On a slow
/// link, a ping would wait behind megabytes of entries and time out.
fn endpoints(url: Url<'_>, timeouts: Timeouts) -> Result<ByClass<Endpoint>, String> {
    Ok(ByClass { control: endpoint(url, timeouts)?, data: plain_endpoint(url)? })
}

/// Returns the connector of the data connection. TCP closes the connection if the peer's host stops
/// acknowledging data, regardless of how much data is queued.
fn data_connector(timeouts: Timeouts) -> HttpConnector {
    // Use at least one second, because the operating system measures idle time in whole seconds.
    let idle_max = timeouts.silence_max.max(Duration::from_secs(1));

    let mut connector = HttpConnector::new();
    connector.set_keepalive(Some(idle_max));
    connector.set_keepalive_interval(Some(idle_max));
    #[cfg(target_os = "linux")]
    connector.set_tcp_user_timeout(Some(timeouts.silence_max * 2));
    connector
}

/// Returns the reason why a connection ended, replacing the obscure HTTP/2 message for a dead peer.
fn reason(status: &Status) -> &str {
    // hyper has no predicate for this error, so only its text identifies it.
    let message = status.message();
    let is_closed = message.starts_with("h2 protocol error: error reading a body");
    if is_closed { "the connection was closed" } else { message }
}

/// Returns whether the status is a rejection that a retry will not fix.
fn is_rejection(status: &Status) -> bool {
    matches!(status.code(), Code::FailedPrecondition | Code::InvalidArgument | Code::Unimplemented)
}

/// Formats an error and its causes as one line.
pub(super) fn causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();

    while let Some(error) = cause {
        // Some errors already include the text of their source.
        let detail = error.to_string();
        if !text.contains(&detail) {
            text = format!("{text}: {detail}");
        }
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tonic::codegen::http::Response;

    use super::*;

    /// Accepts one call and begins its response, but never ends it.
    async fn begin_response(listener: TcpListener) {
        let (socket, _) = listener.accept().await.unwrap();
        let mut connection = h2::server::handshake(socket).await.unwrap();

        let (_request, mut responder) = connection.accept().await.unwrap().unwrap();
        let _body = responder.send_response(Response::new(()), false).unwrap();

        // Keep polling the connection, because it sends the response only while it is polled.
        connection.accept().await;
    }

    /// `reason` matches an error text of hyper and tonic, which an update of either may change.
    #[tokio::test]
    async fn a_dead_peer_is_reported_as_a_closed_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let peer = tokio::spawn(begin_response(listener));

        let channel = Endpoint::from_shared(url).unwrap().connect().await.unwrap();
        let mut client = RaftClient::new(channel);
        let response = client.append_entries(stream::pending()).await;
        let mut replies = response.unwrap().into_inner();

        peer.abort();
        let status = replies.message().await.unwrap_err();

        assert_eq!(reason(&status), "the connection was closed");
    }
}
