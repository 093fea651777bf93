//! A client that applies each command exactly once (thesis 6.3).
//!
//! Each call borrows a session from a pool, so a session has at most one request in flight. That
//! request acknowledges all earlier ones, including those whose caller has stopped waiting.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_raft::Index;
use quorate_replica::sessions::{ClientId, RequestHeader, SessionError};
use quorate_replica::typed::{StateMachine, Typed};
use quorate_replica::{EnqueueError, Version};
use tokio::time::{Instant, sleep, timeout};

use super::typed::Node;
use crate::error::{Error, Halted};
use crate::{lock, random_id};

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
pub struct Client<M: StateMachine>(Arc<Shared<M>>);

struct Shared<M: StateMachine> {
    /// The members to try. Only a test cluster has more than one.
    nodes: Mutex<Vec<Node<M>>>,
    /// The position of the member for the next attempt.
    current: AtomicUsize,
    /// The unused sessions, each with its last sequence number.
    idle: Mutex<Vec<(ClientId, u64)>>,
}

impl<M: StateMachine> Client<M> {
    pub(crate) fn new(nodes: Vec<Node<M>>) -> Self {
        Self(Arc::new(Shared { nodes: nodes.into(), current: 0.into(), idle: Mutex::default() }))
    }

    pub(crate) fn nodes(&self) -> std::sync::MutexGuard<'_, Vec<Node<M>>> {
        lock(&self.0.nodes)
    }

    /// Applies a command exactly once, and returns its reply. If the future is dropped, the command
    /// is applied at most once.
    ///
    /// # Errors
    /// Fails if the command is invalid, the disks are full, or the member stops. [`Error`] states
    /// whether the command may have been applied.
    pub async fn propose(&self, command: M::Command) -> Result<M::Reply, Error> {
        let (client, acknowledged) =
            lock(&self.0.idle).pop().unwrap_or_else(|| (ClientId::new(random_id()), 0));
        let session = Session { idle: &self.0.idle, client, sequence: acknowledged + 1 };
        let since = Some(Index::new(self.current().1.status().applied_index));
        let header = RequestHeader { client, sequence: session.sequence, acknowledged, since };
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
        let mut begun = None;
        loop {
            let query = query.clone();
            match self.attempt(&mut begun, |node| async move { node.read(query).await }).await {
                Err(Error::Unknown | Error::Rejected(_)) => sleep(BACKOFF_MIN).await,
                result => return result,
            }
        }
    }

    async fn send(
        &self,
        mut header: RequestHeader,
        command: M::Command,
    ) -> Result<M::Reply, Error> {
        let body = Typed::<M>::encode(&command).map_err(Error::Encoding)?;
        let machine = M::version_of(&command);
        let (mut may_be_applied, mut backoff, mut begun) = (false, BACKOFF_MIN, None);
        loop {
            let command = header.encode(&body);
            let propose = |node: Node<M>| async move {
                if machine != 0 {
                    node.0.require_version(Version { machine, ..Version::FIRST }).await?;
                }
                node.0.propose(command).await
            };
            match self.attempt(&mut begun, propose).await {
                Ok(Ok(reply)) => return Ok(reply.0),
                Ok(Err(SessionError::Expired { at })) if !may_be_applied => header.since = Some(at),
                Ok(Err(SessionError::ReplyTooLarge { .. })) => return Err(Error::ReplyLost),
                Ok(Err(SessionError::Reused { .. })) => return Err(Error::KeyReused),
                Ok(Err(_)) => return Err(Error::Unknown),
                Err(Error::Unknown) => may_be_applied = true,
                Err(Error::Rejected(EnqueueError::Overloaded)) => {}
                // A rejection would promise that the command is never applied.
                Err(Error::Rejected(_)) if may_be_applied => {}
                Err(error) => return Err(error),
            }
            sleep(backoff).await;
            backoff = BACKOFF_MAX.min(2 * backoff);
        }
    }

    /// Returns the current member, and the position of the next one if there are several.
    fn current(&self) -> (Option<usize>, Node<M>) {
        let (nodes, position) = (self.nodes(), self.0.current.load(Ordering::Relaxed));
        ((1 < nodes.len()).then(|| (position + 1) % nodes.len()), nodes[position].clone())
    }

    /// Calls the current member. If another one should be tried, the result is [`Error::Unknown`].
    /// `begun` is the time of the first such result.
    async fn attempt<T, F>(
        &self,
        begun: &mut Option<Instant>,
        call: impl FnOnce(Node<M>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (next, node) = self.current();
        let Some(next) = next else { return call(node).await };
        match timeout(ATTEMPT_TIMEOUT, call(node)).await {
            Ok(Err(Error::Stopped)) | Err(_) => self.0.current.store(next, Ordering::Relaxed),
            Ok(result) => return result,
        }
        assert!(
            begun.get_or_insert_with(Instant::now).elapsed() < TEST_TIMEOUT,
            "no member has replied for {TEST_TIMEOUT:?}; restart or heal a majority"
        );
        // After a panic of the state machine, a test must fail instead of waiting.
        let has_failed = |node: &Node<M>| matches!(node.halted(), Some(Halted::Failed(_)));
        Err(if self.nodes().iter().any(has_failed) { Error::Stopped } else { Error::Unknown })
    }
}

impl<M: StateMachine> Clone for Client<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<M: StateMachine> fmt::Debug for Client<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Client").field(&self.0.nodes).finish()
    }
}

/// A session in use. Dropping it returns it to the pool.
struct Session<'a> {
    idle: &'a Mutex<Vec<(ClientId, u64)>>,
    client: ClientId,
    sequence: u64,
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        lock(self.idle).push((self.client, self.sequence));
    }
}
