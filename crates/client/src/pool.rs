//! The connection pool: one connection per member, opened on demand.

use std::error::Error as _;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_proto::etcdserverpb::StatusRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::Code;
use tonic::transport::Channel;

use crate::client::{Choice, Options};
use crate::endpoint::{Endpoint, EndpointError};
use crate::session::{self, Sessions};

/// The keep-alive interval. etcd's servers allow at most one ping every 5 s.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// The flow-control window of a connection. Each unread watch can occupy 2 MiB of it, so the
/// default of 5 MiB would let three watches block all other responses.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// All members that the client knows.
///
/// **Invariant:** there is at least one.
#[derive(Debug)]
pub(crate) struct Pool {
    slots: Vec<Slot>,
    options: Options,
    /// The slot to try first, modulo the number of slots.
    current: AtomicUsize,
    sessions: Sessions,
}

impl Pool {
    pub(crate) fn new(endpoints: Vec<Endpoint>, options: Options) -> Result<Self, EndpointError> {
        let mut slots: Vec<Slot> = Vec::with_capacity(endpoints.len());
        for endpoint in endpoints {
            if slots.iter().all(|slot| slot.endpoint.authority() != endpoint.authority()) {
                slots.push(Slot::new(endpoint));
            }
        }
        if slots.is_empty() {
            return Err(EndpointError::none());
        }
        Ok(Self { slots, options, current: AtomicUsize::new(0), sessions: Sessions::new() })
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    pub(crate) fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    pub(crate) fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.slots.iter().map(|slot| &slot.endpoint)
    }

    pub(crate) fn find(&self, endpoint: &Endpoint) -> Option<&Slot> {
        self.slots.iter().find(|slot| slot.endpoint.authority() == endpoint.authority())
    }

    /// Returns all slots in the order in which a request should try them.
    pub(crate) fn order(&self) -> Vec<&Slot> {
        let first = match self.options.choice {
            Choice::Sticky => self.current.load(Ordering::Relaxed),
            Choice::RoundRobin => self.current.fetch_add(1, Ordering::Relaxed),
        };
        let (before, from) = self.slots.split_at(first % self.slots.len());
        from.iter().chain(before).collect()
    }

    /// Records the slot that answered, so that the next request tries it first.
    pub(crate) fn answered(&self, slot: &Slot) {
        if self.options.choice == Choice::Sticky {
            let found = self.slots.iter().position(|other| std::ptr::eq(other, slot));
            if let Some(position) = found {
                self.current.store(position, Ordering::Relaxed);
            }
        }
    }
}

/// One member and the connection to it.
#[derive(Debug)]
pub(crate) struct Slot {
    pub(crate) endpoint: Endpoint,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The channel, which reconnects automatically. `None` before the first connection and after
    /// [`Slot::forget`].
    channel: Option<Channel>,
    /// The committed log index that the member reported on this connection. It is `Some(None)` if
    /// the member does not support sessions, and `None` before the client has checked.
    session_index: Option<Option<u64>>,
    /// The time and cause of the last failed connection attempt.
    failed: Option<(Instant, String)>,
}

impl Slot {
    pub(crate) fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, state: Mutex::default() }
    }

    /// Returns the channel, connecting first if necessary.
    ///
    /// Concurrent requests share one connection attempt. If the member is dead, they all fail after
    /// one timeout instead of timing out one after another.
    pub(crate) async fn channel(&self, timeout: Duration) -> Result<Channel, String> {
        let started_at = Instant::now();
        self.connected(&mut *self.state.lock().await, started_at, timeout).await
    }

    /// Like [`Self::channel`], but also returns a committed log index from the member, for the
    /// session header. The index is fetched once per connection, and is `None` if the member does
    /// not support sessions.
    pub(crate) async fn channel_and_index(
        &self,
        timeout: Duration,
    ) -> Result<(Channel, Option<u64>), String> {
        let started_at = Instant::now();
        let mut state = self.state.lock().await;
        let channel = self.connected(&mut state, started_at, timeout).await?;
        if let Some(index) = state.session_index {
            return Ok((channel, index));
        }
        match probe_sessions(channel.clone(), timeout).await {
            Ok(index) => {
                state.session_index = Some(index);
                Ok((channel, index))
            }
            Err(cause) => {
                state.channel = None;
                state.failed = Some((Instant::now(), cause.clone()));
                Err(cause)
            }
        }
    }

    async fn connected(
        &self,
        state: &mut State,
        started_at: Instant,
        timeout: Duration,
    ) -> Result<Channel, String> {
        if let Some(channel) = &state.channel {
            return Ok(channel.clone());
        }
        if let Some((when, cause)) = &state.failed
            && *when > started_at
        {
            return Err(cause.clone());
        }
        match connect(&self.endpoint, timeout).await {
            Ok(channel) => {
                state.channel = Some(channel.clone());
                state.session_index = None;
                Ok(channel)
            }
            Err(cause) => {
                state.failed = Some((Instant::now(), cause.clone()));
                Err(cause)
            }
        }
    }

    /// Drops the connection, because it may be half-open.
    ///
    /// This does not wait for the lock. A task that holds the lock is about to open a new
    /// connection anyway.
    pub(crate) fn forget(&self) {
        if let Ok(mut state) = self.state.try_lock() {
            state.channel = None;
        }
    }
}

async fn connect(endpoint: &Endpoint, timeout: Duration) -> Result<Channel, String> {
    let transport = tonic::transport::Endpoint::from_shared(endpoint.url())
        .map_err(|error| root_cause(&error))?
        .connect_timeout(timeout)
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .tcp_nodelay(true);
    // `connect_timeout` above limits each TCP connect, including automatic reconnects. The timeout
    // below also covers the first HTTP/2 handshake.
    match tokio::time::timeout(timeout, transport.connect()).await {
        Ok(Ok(channel)) => Ok(channel),
        Ok(Err(error)) => Err(root_cause(&error)),
        Err(_) => Err(format!("no connection within {timeout:?}")),
    }
}

/// Checks for session support with a status request, which needs no quorum. A member that supports
/// sessions adds a committed log index to its response, and this function returns that index. An
/// error means that the member is unavailable.
async fn probe_sessions(channel: Channel, timeout: Duration) -> Result<Option<u64>, String> {
    let status = async move { MaintenanceClient::new(channel).status(StatusRequest {}).await };
    let error = match tokio::time::timeout(timeout, status).await {
        Ok(Ok(answer)) => return Ok(session::index(answer.metadata())),
        Ok(Err(error)) => error,
        Err(_) => return Err(format!("no answer within {timeout:?}")),
    };
    // If the status wraps a source error, the server did not send it: the connection broke.
    if let Some(source) = error.source() {
        return Err(root_cause(source));
    }
    match error.code() {
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::ResourceExhausted => {
            Err(error.message().to_owned())
        }
        // A server that lacks or forbids the status call is not quorate, so it has no sessions.
        Code::Ok
        | Code::Unknown
        | Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::FailedPrecondition
        | Code::Aborted
        | Code::OutOfRange
        | Code::Unimplemented
        | Code::Internal
        | Code::DataLoss
        | Code::Unauthenticated => Ok(None),
    }
}

/// Returns the root cause of an error, which has the most specific message.
pub(crate) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut bottom = error;
    while let Some(source) = bottom.source() {
        bottom = source;
    }
    bottom.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(endpoints: &[&str], choice: Choice) -> Pool {
        let endpoints = endpoints.iter().map(|text| text.parse().unwrap()).collect();
        Pool::new(endpoints, Options::new().choice(choice)).unwrap()
    }

    fn order(pool: &Pool) -> Vec<String> {
        pool.order().iter().map(|slot| slot.endpoint.to_string()).collect()
    }

    #[test]
    fn sticky_keeps_the_endpoint_that_answered() {
        let pool = pool(&["a:1", "b:1", "c:1"], Choice::Sticky);
        assert_eq!(order(&pool), ["a:1", "b:1", "c:1"]);
        pool.answered(pool.order()[1]);
        assert_eq!(order(&pool), ["b:1", "c:1", "a:1"]);
        assert_eq!(order(&pool), ["b:1", "c:1", "a:1"]);
    }

    #[test]
    fn round_robin_gives_each_its_turn() {
        let pool = pool(&["a:1", "b:1"], Choice::RoundRobin);
        assert_eq!(order(&pool), ["a:1", "b:1"]);
        pool.answered(pool.order()[0]);
        assert_eq!(order(&pool), ["a:1", "b:1"]);
        assert_eq!(order(&pool), ["b:1", "a:1"]);
    }

    #[test]
    fn the_same_endpoint_twice_is_one() {
        let pool = pool(&["a:1", "http://a:1/", "b:1"], Choice::Sticky);
        assert_eq!(order(&pool), ["a:1", "b:1"]);
        assert!(Pool::new(Vec::new(), Options::new()).is_err());
    }
}
