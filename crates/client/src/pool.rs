//! The connection pool: one connection per member, opened on demand.

use std::error::Error;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_net::{Connector, Url};
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_tls::{Tls, TlsConfig};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::{Code, ConnectError, Status};

use crate::channel::{Channel, status_request};
use crate::denial::is_token_error;
use crate::endpoint::{Endpoint, EndpointError};
use crate::login::{Login, LoginLock};
use crate::options::{Choice, Options};
use crate::session::{self, Sessions};

/// The keep-alive interval. etcd's servers allow at most one ping every 5 s.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// The flow-control window of a connection. Each unread watch can occupy 2 MiB of it, so the
/// default of 5 MiB would let three watches block all other responses.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// The codes with which a member reports that it cannot answer now.
const BUSY: [Code; 4] =
    [Code::Unavailable, Code::DeadlineExceeded, Code::Cancelled, Code::ResourceExhausted];

/// All members that the client knows.
///
/// **Invariant:** there is at least one.
///
/// The methods that send requests are in `retry.rs`.
#[derive(Debug)]
pub(crate) struct Pool {
    slots: Vec<Slot>,
    pub(crate) options: Options,
    /// The slot to try first, modulo the number of slots.
    current: AtomicUsize,
    pub(crate) sessions: Sessions,
    pub(crate) login: Option<Login>,
}

impl Pool {
    pub(crate) fn new(
        endpoints: Vec<Endpoint>,
        mut options: Options,
    ) -> Result<Self, EndpointError> {
        let is_tls = options.tls.is_some() || endpoints.iter().any(Endpoint::is_tls);
        let mut slots: Vec<Slot> = Vec::with_capacity(endpoints.len());
        for endpoint in endpoints {
            if slots.iter().all(|slot| slot.endpoint.authority() != endpoint.authority()) {
                slots.push(Slot::new(endpoint.or_tls(is_tls), &mut options.tls)?);
            }
        }

        let first = &slots.first().ok_or_else(EndpointError::none)?.endpoint;
        // A mixed list is valid, because a cluster moves to TLS one member at a time.
        if is_tls && !slots.iter().any(|slot| slot.endpoint.is_tls()) {
            let fix = "use https://, or remove the TLS settings";
            return Err(first.error("it selects clear text, but TLS is configured", fix));
        }

        let login = options.credentials.take().map(Login::new);
        Ok(Self { slots, options, current: AtomicUsize::new(0), sessions: Sessions::new(), login })
    }

    /// Creates a slot for an endpoint outside the pool, such as a URL that a member advertises.
    pub(crate) fn discovered(&self, endpoint: &Endpoint) -> Result<Slot, EndpointError> {
        let has_tls = self.options.tls.is_some();
        let endpoint = endpoint.clone().or_tls(has_tls);
        let is_safe = endpoint.is_tls() || (endpoint.is_loopback() && !has_tls);
        if self.login.is_some() && !is_safe {
            let fix = "enable TLS on that member, or add this URL to the endpoints";
            return Err(endpoint.error("it would receive the credentials in clear text", fix));
        }

        Slot::new(endpoint, &mut self.options.tls.clone())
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
    pub(crate) login_lock: LoginLock,
    connector: Connector,
    /// The time and cause of the last TLS failure, which concurrent requests share.
    tls_failure: parking_lot::Mutex<Option<(Instant, String)>>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The channel, which reconnects automatically. `None` before the first connection and after
    /// [`Slot::forget`].
    channel: Option<Channel>,
    session_support: SessionSupport,
    /// The time and cause of the last failed connection attempt.
    failed: Option<(Instant, String)>,
}

impl State {
    /// Fails if a concurrent request has failed to connect after `started_at`.
    fn check(&self, started_at: Instant) -> Result<(), Status> {
        let failed = self.failed.as_ref().filter(|(when, _)| *when > started_at);
        failed.map_or(Ok(()), |(_, cause)| Err(unconnected(cause)))
    }

    fn fail(&mut self, cause: String) -> Status {
        self.channel = None;
        unconnected(&self.failed.insert((Instant::now(), cause)).1)
    }
}

/// A member's support for sessions, which the client checks once per connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SessionSupport {
    #[default]
    Unknown,
    Absent,
    /// The member has reported this committed log index.
    Present(u64),
}

impl Slot {
    /// Creates a slot. If the endpoint needs TLS and `tls` is empty, it loads the system's CAs.
    fn new(endpoint: Endpoint, tls: &mut Option<Tls>) -> Result<Self, EndpointError> {
        if endpoint.is_tls() && tls.is_none() {
            let loaded = Tls::load(TlsConfig::default());
            *tls =
                Some(loaded.map_err(|error| endpoint.error(error.to_string(), "set a CA file"))?);
        }

        Ok(Self {
            endpoint,
            login_lock: LoginLock::default(),
            connector: Connector::new(tls.clone()),
            tls_failure: parking_lot::Mutex::default(),
            state: Mutex::default(),
        })
    }

    /// Returns the channel, connecting first if necessary.
    ///
    /// Concurrent requests share one connection attempt. If the member is dead, they all fail after
    /// one timeout instead of timing out one after another.
    pub(crate) async fn channel(
        &self,
        timeout: Duration,
    ) -> Result<(Channel, SessionSupport), Status> {
        let started_at = Instant::now();
        let mut state = self.state.lock().await;
        if let Some(channel) = &state.channel {
            return Ok((channel.clone(), state.session_support));
        }

        state.check(started_at)?;
        let channel = connect(self, timeout).await.map_err(|cause| state.fail(cause))?;
        state.channel = Some(channel.clone());
        state.session_support = SessionSupport::Unknown;
        Ok((channel, SessionSupport::Unknown))
    }

    /// Checks whether the member supports sessions. Concurrent requests share one check.
    pub(crate) async fn probe(
        &self,
        channel: Channel,
        timeout: Duration,
    ) -> Result<SessionSupport, Status> {
        let started_at = Instant::now();
        let mut state = self.state.lock().await;
        if state.session_support == SessionSupport::Unknown {
            state.check(started_at)?;
            let index = match probe_sessions(channel, timeout).await {
                Ok(index) => index,
                Err(status) if is_token_error(status.message()) => return Err(status),
                Err(status) => return Err(state.fail(text(&status))),
            };
            state.session_support = index.map_or(SessionSupport::Absent, SessionSupport::Present);
        }

        Ok(state.session_support)
    }

    /// Returns the cause of a TLS failure after `since`. In TLS 1.3, a member refuses a certificate
    /// after the handshake, so a request may see only a closed connection.
    pub(crate) fn tls_failure(&self, since: Instant) -> Option<String> {
        let mut last = self.tls_failure.lock();
        if let Some(cause) = self.connector.take_failure() {
            *last = Some((Instant::now(), cause));
            self.forget();
        }

        last.as_ref().filter(|(when, _)| *when >= since).map(|(_, cause)| cause.clone())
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

async fn connect(slot: &Slot, timeout: Duration) -> Result<Channel, String> {
    let url = slot.endpoint.url();
    let url = Url::parse(&url)?;
    let transport = tonic::transport::Endpoint::from_shared(url.http_url())
        .map_err(|error| root_cause(&error))?
        .connect_timeout(timeout)
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    let connection = transport.connect_with_connector(slot.connector.clone().at(url.address));

    // `connect_timeout` above limits each connect, including automatic reconnects. The timeout
    // below also covers the first HTTP/2 handshake.
    match tokio::time::timeout(timeout, connection).await {
        Ok(Ok(channel)) => Ok(channel.into()),
        Ok(Err(error)) => Err(root_cause(&error)),
        Err(_) => Err(format!("no connection within {timeout:?}")),
    }
}

/// Checks for session support with a status request, which needs no quorum. A member that supports
/// sessions adds a committed log index to its response, and this function returns that index. An
/// error means that the member is unavailable or needs another token.
async fn probe_sessions(channel: Channel, timeout: Duration) -> Result<Option<u64>, Status> {
    let status = async move { MaintenanceClient::new(channel).status(status_request()).await };
    let error = match tokio::time::timeout(timeout, status).await {
        Ok(Ok(answer)) => return Ok(session::index(answer.metadata())),
        Ok(Err(error)) => error,
        Err(_) => return Err(unconnected(&format!("no answer within {timeout:?}"))),
    };

    // If the status wraps a source error, the server did not send it: the connection broke.
    if error.source().is_some() || is_token_error(error.message()) || BUSY.contains(&error.code()) {
        return Err(error);
    }

    // Other servers may lack or forbid the status call, and have no sessions.
    Ok(session::index(error.metadata()))
}

/// Returns the status of a request that was never sent.
pub(crate) fn unconnected(cause: &str) -> Status {
    Status::from_error(Box::new(ConnectError(cause.into())))
}

/// Returns the server's message, or the root cause of a transport error.
pub(crate) fn text(status: &Status) -> String {
    status.source().map_or_else(|| status.message().to_owned(), root_cause)
}

/// Returns the root cause of an error, which has the most specific message.
fn root_cause(error: &(dyn Error + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

/// Returns the sources of an error, the innermost last.
pub(crate) fn causes(error: &dyn Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(error.source(), |&error| error.source())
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
    fn a_discovered_url_receives_no_credentials_in_clear_text() {
        let mut config = TlsConfig::default();
        config.insecure_skip_verify = true;
        let tls = Tls::load(config);
        let plain = Options::new();
        let secure = Options::new().tls(tls.unwrap());
        let url = |options: Options, url: &str| {
            let pool = Pool::new(vec!["a:1".parse().unwrap()], options).unwrap();
            pool.discovered(&url.parse().unwrap()).ok().map(|slot| slot.endpoint.url())
        };

        assert_eq!(url(secure.clone().token("t"), "b:1").unwrap(), "https://b:1");
        assert_eq!(url(secure.clone().token("t"), "http://127.0.0.1:1"), None);
        assert_eq!(url(plain.clone().user("u", "p"), "http://b:1"), None);
        assert!(url(plain.user("u", "p"), "http://[::1]:1").is_some());
        assert!(url(secure, "http://b:1").is_some());
    }

    #[test]
    fn the_same_endpoint_twice_is_one() {
        let pool = pool(&["a:1", "http://a:1/", "b:1"], Choice::Sticky);
        assert_eq!(order(&pool), ["a:1", "b:1"]);
        assert!(Pool::new(Vec::new(), Options::new()).is_err());
    }
}
