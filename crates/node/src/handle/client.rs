//! A client that applies each command exactly once (thesis 6.3).
//!
//! Each call borrows a session from a pool, so a session has at most one request in flight. That
//! request acknowledges all earlier requests of its session, even if their callers have stopped
//! waiting.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_raft::Index;
use quorate_replica::EnqueueError;
use quorate_replica::sessions::{ClientId, RequestHeader, SessionError};
use quorate_replica::typed::{StateMachine, Typed};
use tokio::time::sleep;

use super::typed::{Node, value_of};
use crate::error::Error;
use crate::ids::random_bytes;

/// The range of the pauses between two attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(1);
const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// A handle that numbers commands, retries them, and returns their replies. See [`Node::client`].
///
/// Its member forwards each command to the leader. Clones may be used concurrently, and keep the
/// member running. All calls wait while there is no leader, so wrap them in a timeout.
pub struct Client<M: StateMachine> {
    target: Target<M>,
    idle_sessions: Arc<Mutex<Vec<IdleSession>>>,
}

impl<M: StateMachine> Client<M> {
    pub(crate) fn new(target: Target<M>) -> Self {
        Self { target, idle_sessions: Arc::default() }
    }

    /// Applies a command exactly once, and returns its reply. If the future is dropped, the command
    /// is applied at most once.
    ///
    /// # Errors
    /// Fails if the command is invalid, the disks are full, or the member stops. [`Error`] states
    /// whether the command may have been applied.
    pub async fn propose(&self, command: M::Command) -> Result<M::Reply, Error> {
        let session = Session::take(&self.idle_sessions);

        // Send the applied index with the request. If the cluster does not know the session, that
        // index shows whether the session is new or may have been evicted.
        let applied_index = self.target.node().status().applied_index;
        let header = RequestHeader {
            client: session.client,
            sequence: session.sequence,
            acknowledged: session.sequence - 1,
            since: Some(Index::new(applied_index)),
        };

        self.send(header, command).await
    }

    /// Like [`Self::propose`], but the caller may repeat the call at any member, even after a
    /// crash. A repeated call with the same key returns the first reply.
    ///
    /// Let the original caller choose a random key, such as a UUID. The cluster remembers the last
    /// million keys.
    ///
    /// Only the key is compared. Another command with the same key is not applied, and receives the
    /// first command's reply.
    ///
    /// # Errors
    /// As [`Self::propose`].
    pub async fn propose_with_key(
        &self,
        key: u128,
        command: M::Command,
    ) -> Result<M::Reply, Error> {
        self.send(RequestHeader::of_key(ClientId::new(key)), command).await
    }

    /// Runs a linearizable query, like [`Node::read`]. It retries if the member is busy.
    ///
    /// # Errors
    /// Fails if the member stops.
    pub async fn read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> T + Clone + Send + 'static,
    ) -> Result<T, Error> {
        let mut target = self.target.clone();

        loop {
            let query = query.clone();
            let read = |node: Node<M>| async move { node.read(query).await };

            match target.attempt(read).await {
                Err(Error::Unknown | Error::Rejected(_)) => sleep(BACKOFF_MIN).await,
                result => return result,
            }
        }
    }

    /// Waits until `query` returns a value, and returns that value.
    ///
    /// The query first runs like [`Self::read`], and again after later commands. The wait survives
    /// elections and snapshots. It sees the state between batches of commands, so it can miss a
    /// state that does not last. To notice each change, wait for a counter to grow.
    ///
    /// # Errors
    /// Fails if the member stops. Repeat the call after its restart, or at another member.
    pub async fn wait_for<T: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> Option<T> + Clone + Send + 'static,
    ) -> Result<T, Error> {
        loop {
            if let Some(value) = self.read(query.clone()).await? {
                return Ok(value);
            }

            // Use a new clone of the target for each wait. In a test cluster, a target fails the
            // test after 30 s without a reply, but the query may take any time to return a value.
            let mut target = self.target.clone();
            let query = query.clone();
            let wait = |node: Node<M>| async move { node.wait_locally(query).await };

            match target.attempt(wait).await {
                Err(Error::Unknown | Error::Rejected(_)) => sleep(BACKOFF_MIN).await,
                result => return result,
            }
        }
    }

    /// Proposes a command until its outcome is final. The `header` lets the state machine detect
    /// repeated attempts.
    async fn send(
        &self,
        mut header: RequestHeader,
        command: M::Command,
    ) -> Result<M::Reply, Error> {
        let body = Typed::<M>::encode(&command).map_err(Error::Encoding)?;
        let version = M::version_of(&command);

        let mut may_be_applied = false;
        let mut target = self.target.clone();
        let mut backoff = BACKOFF_MIN;

        loop {
            let request = header.encode(&body);
            let propose = |node: Node<M>| async move {
                node.require_machine_version(version).await?;
                node.raw.propose(request).await
            };

            // The outer result comes from the member, and the inner one from the session.
            match target.attempt(propose).await {
                Ok(Ok(reply)) => return value_of(reply),

                // The session may have been evicted, but no attempt of this command was applied. It
                // is therefore safe to retry as a new request, sent since the index `at`.
                Ok(Err(SessionError::Expired { at })) if !may_be_applied => header.since = Some(at),
                Ok(Err(SessionError::ReplyTooLarge { .. })) => return Err(Error::ReplyLost),
                Ok(Err(_)) => return Err(Error::Unknown),

                // A retry is safe, because the session applies the command at most once.
                Err(Error::Unknown) => may_be_applied = true,
                Err(Error::Rejected(EnqueueError::Overloaded)) => {}
                // Keep retrying. Returning the rejection would promise that the command is never
                // applied, but an earlier attempt may have been applied.
                Err(Error::Rejected(_)) if may_be_applied => {}
                Err(error) => return Err(error),
            }

            sleep(backoff).await;
            backoff = BACKOFF_MAX.min(2 * backoff);
        }
    }
}

impl<M: StateMachine> Clone for Client<M> {
    fn clone(&self) -> Self {
        Self { target: self.target.clone(), idle_sessions: self.idle_sessions.clone() }
    }
}

impl<M: StateMachine> fmt::Debug for Client<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Client").field(&self.target.node()).finish()
    }
}

/// The receiver of a client's requests. Each request uses its own clone for all its attempts.
pub(crate) enum Target<M: StateMachine> {
    Member(Node<M>),
    #[cfg(feature = "testing")]
    TestCluster(super::failover::Failover<M>),
}

impl<M: StateMachine> Target<M> {
    /// Returns the member for the next attempt.
    fn node(&self) -> Node<M> {
        match self {
            Self::Member(node) => node.clone(),
            #[cfg(feature = "testing")]
            Self::TestCluster(failover) => failover.node(),
        }
    }

    /// Makes one attempt of a request.
    async fn attempt<T, F>(&mut self, call: impl FnOnce(Node<M>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        match self {
            Self::Member(node) => call(node.clone()).await,
            #[cfg(feature = "testing")]
            Self::TestCluster(failover) => failover.attempt(call).await,
        }
    }
}

impl<M: StateMachine> Clone for Target<M> {
    fn clone(&self) -> Self {
        match self {
            Self::Member(node) => Self::Member(node.clone()),
            #[cfg(feature = "testing")]
            Self::TestCluster(failover) => Self::TestCluster(failover.clone()),
        }
    }
}

/// A session in the pool.
struct IdleSession {
    client: ClientId,
    last_sequence: u64,
}

/// A session in use. Dropping it returns it to the pool.
struct Session<'a> {
    pool: &'a Mutex<Vec<IdleSession>>,
    client: ClientId,
    /// The sequence number of the request in flight.
    sequence: u64,
}

impl<'a> Session<'a> {
    /// Takes a session from the pool for its next request. If the pool is empty, creates a session.
    fn take(pool: &'a Mutex<Vec<IdleSession>>) -> Self {
        let idle = pool.lock().pop();
        match idle {
            Some(idle) => Self { pool, client: idle.client, sequence: idle.last_sequence + 1 },
            None => Self {
                pool,
                client: ClientId::new(u128::from_le_bytes(random_bytes())),
                sequence: 1,
            },
        }
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        self.pool.lock().push(IdleSession { client: self.client, last_sequence: self.sequence });
    }
}
