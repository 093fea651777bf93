//! A client that applies each command exactly once (thesis 6.3).
//!
//! Each call borrows a session from a pool, so a session has at most one request in flight. That
//! request acknowledges all earlier ones, including those whose caller has stopped waiting.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_raft::Index;
use quorate_replica::EnqueueError;
use quorate_replica::sessions::{ClientId, RequestHeader, SessionError};
use quorate_replica::typed::{Reply, StateMachine, Typed};
use tokio::time::{Instant, sleep, timeout};

use super::typed::Node;
use crate::error::{Error, Halted};
use crate::random_id;

/// The range of the pauses between two attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(1);
const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// The time after which the client of a test cluster tries the next member.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(300);

/// The time after which a test cluster without a majority fails its test.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A handle that numbers commands, retries them, and returns their replies. See [`Node::client`].
///
/// Its member forwards each command to the leader. Clones may be used concurrently, and keep the
/// member running. All calls wait while there is no leader, so wrap them in a timeout.
pub struct Client<M: StateMachine> {
    shared: Arc<Shared<M>>,
}

struct Shared<M: StateMachine> {
    /// The members to try. Only a test cluster has more than one.
    nodes: Mutex<Vec<Node<M>>>,
    /// The position of the member for the next attempt.
    position: AtomicUsize,
    idle_sessions: Mutex<Vec<IdleSession>>,
}

impl<M: StateMachine> Client<M> {
    pub(crate) fn new(nodes: Vec<Node<M>>) -> Self {
        let shared = Shared {
            nodes: Mutex::new(nodes),
            position: AtomicUsize::new(0),
            idle_sessions: Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    pub(crate) fn nodes(&self) -> MutexGuard<'_, Vec<Node<M>>> {
        self.shared.nodes.lock()
    }

    /// Applies a command exactly once, and returns its reply. If the future is dropped, the command
    /// is applied at most once.
    ///
    /// # Errors
    /// Fails if the command is invalid, the disks are full, or the member stops. [`Error`] states
    /// whether the command may have been applied.
    pub async fn propose(&self, command: M::Command) -> Result<M::Reply, Error> {
        let session = Session::take(&self.shared.idle_sessions);

        // With a committed index, the cluster can tell whether it has evicted the session since.
        let applied_index = self.target().node.status().applied_index;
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
    /// # Errors
    /// As [`Self::propose`]. Also fails with [`Error::KeyReused`].
    pub async fn propose_with_key(
        &self,
        key: u128,
        command: M::Command,
    ) -> Result<M::Reply, Error> {
        self.send(RequestHeader::of_key(ClientId::new(key)), command).await
    }

    /// Runs a short linearizable query, like [`Node::read`]. It retries if the member is busy.
    ///
    /// # Errors
    /// Fails if the member stops.
    pub async fn read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> T + Clone + Send + 'static,
    ) -> Result<T, Error> {
        let mut failing_since = None;

        loop {
            let query = query.clone();
            let read = |node: Node<M>| async move { node.read(query).await };

            match self.attempt(&mut failing_since, read).await {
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
        let mut failing_since = None;
        let mut backoff = BACKOFF_MIN;

        loop {
            let request = header.encode(&body);
            let propose = |node: Node<M>| async move {
                node.require_machine_version(version).await?;
                node.raw.propose(request).await
            };

            // The outer result comes from the member, and the inner one from the session.
            match self.attempt(&mut failing_since, propose).await {
                Ok(Ok(Reply(reply))) => return Ok(reply),

                // No attempt was applied, so the request can safely begin again from that index.
                Ok(Err(SessionError::Expired { at })) if !may_be_applied => header.since = Some(at),
                Ok(Err(SessionError::ReplyTooLarge { .. })) => return Err(Error::ReplyLost),
                Ok(Err(SessionError::Reused { .. })) => return Err(Error::KeyReused),
                Ok(Err(_)) => return Err(Error::Unknown),

                Err(Error::Unknown) => may_be_applied = true,
                Err(Error::Rejected(EnqueueError::Overloaded)) => {}
                // Returning a rejection would promise that the command is never applied.
                Err(Error::Rejected(_)) if may_be_applied => {}
                Err(error) => return Err(error),
            }

            sleep(backoff).await;
            backoff = BACKOFF_MAX.min(2 * backoff);
        }
    }

    /// Returns the member for the next attempt.
    fn target(&self) -> Target<M> {
        let nodes = self.nodes();
        let position = self.shared.position.load(Ordering::Relaxed);

        let next_position = if nodes.len() > 1 { Some((position + 1) % nodes.len()) } else { None };
        Target { node: nodes[position].clone(), next_position }
    }

    /// Calls the current member. If another one should be tried, the result is [`Error::Unknown`].
    /// `failing_since` is the time of the first such result.
    async fn attempt<T, F>(
        &self,
        failing_since: &mut Option<Instant>,
        call: impl FnOnce(Node<M>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let Target { node, next_position } = self.target();

        // Outside a test cluster, there is no other member to try, and so no timeout.
        let Some(next_position) = next_position else { return call(node).await };

        match timeout(ATTEMPT_TIMEOUT, call(node)).await {
            // The member has stopped, or may be cut off.
            Ok(Err(Error::Stopped)) | Err(_) => {
                self.shared.position.store(next_position, Ordering::Relaxed);
            }
            Ok(result) => return result,
        }

        let first_failure = failing_since.get_or_insert_with(Instant::now);
        assert!(
            first_failure.elapsed() < TEST_TIMEOUT,
            "no member has replied for {TEST_TIMEOUT:?}; restart or heal a majority"
        );

        // After a panic of the state machine, a test must fail instead of waiting.
        if self.has_failed_member() { Err(Error::Stopped) } else { Err(Error::Unknown) }
    }

    fn has_failed_member(&self) -> bool {
        self.nodes().iter().any(|node| matches!(node.halted(), Some(Halted::Failed(_))))
    }
}

impl<M: StateMachine> Clone for Client<M> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

impl<M: StateMachine> fmt::Debug for Client<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Client").field(&self.shared.nodes).finish()
    }
}

/// The member for one attempt.
struct Target<M: StateMachine> {
    node: Node<M>,
    /// The position of the member to try after it, or `None` if there is no other one.
    next_position: Option<usize>,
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
            None => Self { pool, client: ClientId::new(random_id()), sequence: 1 },
        }
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        self.pool.lock().push(IdleSession { client: self.client, last_sequence: self.sequence });
    }
}
