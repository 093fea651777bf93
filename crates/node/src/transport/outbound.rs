//! The two connections that this member opens to a peer, and their streams.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::services::raft_client::RaftClient;
use futures_util::{Stream, stream};
use hyper_util::client::legacy::connect::HttpConnector;
use prost::Message;
use quorate_raft::NodeId;
use quorate_replica::{ConnectionClass, Greeting, RawStateMachine};
use quorate_tls::Url;
use quorate_wire::peer::{AppendEntriesResponse, ForwardResponse, RequestVoteResponse};
use quorate_wire::{Incoming, Route};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};

use super::{
    ByClass, CONNECTION_WINDOW, LocalIdentity, MESSAGE_BYTES_MAX, PeerState, QUEUE_MAX, Requests,
    STREAM_WINDOW, Timeouts, identity, lock,
};
use crate::driver::Machine;
use crate::driver::inbox::{Event, Inbox};
use crate::log_texts;

/// The first reconnect backoff.
const BACKOFF_MIN: Duration = Duration::from_millis(10);

/// The backoff after this member was reported as removed. Each such report starts a removal check.
const BACKOFF_REMOVED: Duration = Duration::from_secs(5);

/// Spawns a task that keeps both connections to a peer open, and reconnects until the task is
/// aborted.
pub(super) fn start<M: Machine>(
    local: &LocalIdentity,
    state: Arc<PeerState>,
    inbox: &Arc<Inbox<M>>,
) -> JoinHandle<()> {
    let link = Link { local: local.clone(), id: state.id, state, inbox: inbox.clone() };
    tokio::spawn(link.maintain())
}

struct Link<M: RawStateMachine> {
    local: LocalIdentity,
    /// The peer's member number, without a data directory id.
    id: NodeId,
    state: Arc<PeerState>,
    inbox: Arc<Inbox<M>>,
}

/// The reason why a connection ended.
enum End {
    /// The connection could not be established.
    Broken(Status),
    /// An established connection was lost.
    Lost(Status),
    /// The peer rejected the connection.
    Rejected(Status),
}

impl<M: Machine> Link<M> {
    async fn maintain(self) {
        let (timeouts, mut backoff) = (self.local.dialer.timeouts, BACKOFF_MIN);
        for attempt in 0.. {
            let began = Instant::now();
            let urls = self.local.dialer.select(&lock(&self.state.urls));
            let url = &urls[attempt % urls.len()];
            let (parsed, endpoints) = match endpoints(url, timeouts) {
                Ok(found) => found,
                Err(error) => {
                    let peer = self.state.name();
                    tracing::error!(%peer, url, %error, "the peer URL cannot be used");
                    sleep(timeouts.silence_max).await;
                    continue;
                }
            };
            let [control, data] = [HttpConnector::new(), data_connector(timeouts)]
                .map(|tcp| self.local.dialer.dial(Some(self.id), parsed, tcp));
            let explain = |status| control.explain(data.explain(status));
            let connected =
                tokio::try_join!(control.connect(endpoints.control), data.connect(endpoints.data));
            let end = match connected {
                Ok((control, data)) => {
                    let dialer = &self.local.dialer;
                    let is_clear = !parsed.is_tls || !dialer.has_tls();
                    let _invitation = is_clear.then(|| dialer.invitations.issue(self.id));
                    let end = self.serve_streams(control, data, is_clear, &mut backoff).await;
                    self.state.disconnects.increment();
                    *lock(&self.state.requests) = None;
                    end
                }
                Err(status) => End::Broken(status),
            };
            match end {
                End::Lost(status) => {
                    self.report("lost the connection to a peer", url, &explain(status));
                }
                End::Broken(status) => {
                    self.report("cannot connect to a peer", url, &explain(status));
                }
                End::Rejected(status) => {
                    let (peer, reason) = (self.state.name(), status.message());
                    let last = lock(&self.state.failure).replace(reason.to_owned());
                    if last.as_deref() != Some(reason) {
                        let error = identity::is_other_cluster(&status)
                            .then_some(log_texts::CLUSTER_MISMATCH);
                        tracing::error!(%peer, url, reason, error, "a peer rejected this member");
                    }
                    if identity::is_removal(&status) {
                        self.inbox.push(Event::Rejected);
                        sleep(BACKOFF_REMOVED).await;
                    }
                }
            }
            // The backoff includes the attempt, and is shared among the peer's URLs.
            let count = u32::try_from(urls.len()).unwrap_or(u32::MAX);
            sleep_until((began + backoff / count).max(Instant::now() + BACKOFF_MIN)).await;
            backoff = (backoff * 2).min(self.local.dialer.backoff_max);
        }
    }

    /// Logs the end of a connection, unless the last one ended for the same reason.
    fn report(&self, what: &str, url: &str, status: &Status) {
        let reason = reason(status);
        if lock(&self.state.failure).replace(reason.clone()).as_ref() != Some(&reason) {
            tracing::info!(peer = %self.state.name(), url, reason, "{what}");
        }
    }

    /// Opens the streams of both connections and serves them until one of them ends.
    async fn serve_streams(
        &self,
        control: Channel,
        data: Channel,
        is_clear: bool,
        backoff: &mut Duration,
    ) -> End {
        let opened = tokio::try_join!(
            self.open(control, ConnectionClass::Control),
            self.open(data, ConnectionClass::Data),
        );
        let ((control, control_replies), (data, data_replies)) = match opened {
            Ok(((_, replies), (_, others))) if replies.from != others.from => {
                return End::Broken(Status::unavailable("the peer restarted while connecting"));
            }
            Ok(opened) => opened,
            Err(status) if is_rejection(&status) => return End::Rejected(status),
            Err(status) => return End::Broken(status),
        };
        let peer = control_replies.from;
        *lock(&self.state.requests) = Some((peer, ByClass { control, data }));
        *backoff = BACKOFF_MIN;
        tracing::info!(peer = %self.state.name(), "{}", log_texts::CONNECTED);
        if is_clear && self.local.dialer.has_tls() {
            let peer = self.state.name();
            tracing::warn!(%peer, "a peer's URL selects clear text, so it needs no certificate");
        }
        self.inbox.push(Event::Connected(peer, control_replies.greeting));
        let ended = tokio::select! {
            ended = self.receive_all(control_replies) => ended,
            ended = self.receive_all(data_replies) => ended,
        };
        *lock(&self.state.requests) = None;
        self.inbox.push(Event::Disconnected(peer));
        End::Lost(ended)
    }

    /// Opens the streams of one connection.
    async fn open(
        &self,
        channel: Channel,
        class: ConnectionClass,
    ) -> Result<(Requests, Replies), Status> {
        let client = RaftClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let (append, appends) = mpsc::channel(QUEUE_MAX);
        let (vote, votes) = mpsc::channel(QUEUE_MAX);
        let (forward, forwards) = mpsc::channel(QUEUE_MAX);
        let (mut client_a, mut client_v, mut client_f) = (client.clone(), client.clone(), client);
        let (appends, votes, forwards) = tokio::try_join!(
            client_a.append_entries(self.request(appends, class)),
            client_v.request_vote(self.request(votes, class)),
            client_f.forward(self.request(forwards, class)),
        )?;
        // tonic reports an HTTP error only at the end of a stream.
        let Some(greeting) = identity::greeting(appends.metadata()) else {
            return Err(Status::unimplemented(
                "the server at this address has no peer service; correct the address, or add the \
                 routes of its `SharedPort`",
            ));
        };
        let replies = Replies {
            greeting,
            from: identity::answered_by(appends.metadata(), self.id),
            appends: appends.into_inner(),
            votes: votes.into_inner(),
            forwards: forwards.into_inner(),
        };
        Ok((Requests { channel, append, vote, forward }, replies))
    }

    /// Receives the replies of one connection until one of its streams ends.
    async fn receive_all(&self, replies: Replies) -> Status {
        tokio::select! {
            ended = self.receive(replies.from, replies.appends) => ended,
            ended = self.receive(replies.from, replies.votes) => ended,
            ended = self.receive(replies.from, replies.forwards) => ended,
        }
    }

    async fn receive<T: Incoming + Message>(
        &self,
        from: NodeId,
        mut replies: Streaming<T>,
    ) -> Status {
        let route = Route { from, to: self.local.member };
        loop {
            match replies.message().await {
                Ok(Some(reply)) => match self.state.decode(reply, route) {
                    Ok(message) => self.inbox.push(Event::Message(message)),
                    Err(status) => return status,
                },
                Ok(None) => return Status::unavailable("the peer closed the connection"),
                Err(status) => return status,
            }
        }
    }

    /// Returns a request that streams `queue`, and wakes the driver if it waits for capacity.
    fn request<T: Send + 'static>(
        &self,
        mut queue: mpsc::Receiver<T>,
        class: ConnectionClass,
    ) -> Request<impl Stream<Item = T> + Send + use<T, M>> {
        let (state, inbox) = (self.state.clone(), self.inbox.clone());
        let mut request = Request::new(stream::poll_fn(move |context| {
            let next = queue.poll_recv(context);
            if next.is_ready() && state.wants_capacity.swap(false, Ordering::Relaxed) {
                inbox.poke();
            }
            next
        }));
        identity::introduce(&mut request, &self.local, self.id);
        identity::name_connection(&mut request, class);
        if let Some(url) = lock(&self.state.urls).first() {
            identity::name_url(&mut request, url);
        }
        identity::advertise_urls(&mut request, &self.local.dialer.own_urls);
        self.local.dialer.invitations.send(self.id, request.metadata_mut());
        request
    }
}

/// The replies that come on the streams of one connection.
struct Replies {
    /// The member that answers.
    from: NodeId,
    greeting: Greeting,
    appends: Streaming<AppendEntriesResponse>,
    votes: Streaming<RequestVoteResponse>,
    forwards: Streaming<ForwardResponse>,
}

/// Returns the endpoint of a connection for small messages.
pub(super) fn endpoint(url: Url<'_>, timeouts: Timeouts) -> Result<Endpoint, String> {
    Ok(plain_endpoint(url, timeouts)?
        .http2_keep_alive_interval(timeouts.silence_max)
        .keep_alive_timeout(timeouts.silence_max)
        .keep_alive_while_idle(true))
}

fn plain_endpoint(url: Url<'_>, timeouts: Timeouts) -> Result<Endpoint, String> {
    Ok(Endpoint::from_shared(url.http_url())
        .map_err(|error| error.to_string())?
        .connect_timeout(timeouts.silence_max)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW))
}

/// Returns the endpoints of both connections. The data connection sends no HTTP/2 pings. On a slow
/// link, a ping would wait behind megabytes of entries and time out.
fn endpoints(url: &str, timeouts: Timeouts) -> Result<(Url<'_>, ByClass<Endpoint>), String> {
    let url = Url::parse(url)?;
    Ok((url, ByClass { control: endpoint(url, timeouts)?, data: plain_endpoint(url, timeouts)? }))
}

/// Returns the connector of the data connection. TCP closes the connection if the peer's host stops
/// acknowledging data, regardless of how much data is queued.
fn data_connector(timeouts: Timeouts) -> HttpConnector {
    // The operating system measures idle time in whole seconds.
    let idle_max = timeouts.silence_max.max(Duration::from_secs(1));
    let mut connector = HttpConnector::new();
    connector.set_keepalive(Some(idle_max));
    connector.set_keepalive_interval(Some(idle_max));
    #[cfg(target_os = "linux")]
    connector.set_tcp_user_timeout(Some(timeouts.silence_max * 2));
    connector
}

/// Returns the reason why a connection ended, replacing the obscure HTTP/2 message for a dead peer.
fn reason(status: &Status) -> String {
    let message = status.message();
    let is_closed = message.starts_with("h2 protocol error: error reading a body");
    if is_closed { "the connection was closed".to_owned() } else { message.to_owned() }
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
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    text
}
