//! The failover of a test cluster's client. The client tries the members in turn, and fails the
//! test if none replies for a long time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_replica::typed::StateMachine;
use tokio::time::{Instant, timeout};

use crate::{Error, Halted, Node};

/// The time after which a cluster without a majority fails its test.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The time after which the client tries the next member.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(300);

/// The members of a test cluster, which its clients try in turn. Each request has its own clone.
pub(crate) struct Failover<M: StateMachine> {
    nodes: Arc<Mutex<Vec<Node<M>>>>,
    /// The position of the member for the next attempt of any request.
    position: Arc<AtomicUsize>,
    /// The time at which this request first had to change its member.
    failing_since: Option<Instant>,
}

impl<M: StateMachine> Failover<M> {
    pub(crate) fn new(nodes: Vec<Node<M>>) -> Self {
        Self { nodes: Arc::new(Mutex::new(nodes)), position: Arc::default(), failing_since: None }
    }

    pub(crate) fn nodes(&self) -> MutexGuard<'_, Vec<Node<M>>> {
        self.nodes.lock()
    }

    /// Returns the member for the next attempt.
    pub(crate) fn node(&self) -> Node<M> {
        self.nodes()[self.position.load(Ordering::Relaxed)].clone()
    }

    /// Calls the current member. If another one should be tried, the result is [`Error::Unknown`].
    pub(crate) async fn attempt<T, F>(
        &mut self,
        call: impl FnOnce(Node<M>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let position = self.position.load(Ordering::Relaxed);
        let node = self.nodes()[position].clone();
        let size = self.nodes().len();

        // Wait without a timeout if there is no other member to try.
        if size == 1 {
            return call(node).await;
        }

        match timeout(ATTEMPT_TIMEOUT, call(node)).await {
            // Move on to the next member, because this one has stopped or may be cut off.
            Ok(Err(Error::Stopped)) | Err(_) => {
                self.position.store((position + 1) % size, Ordering::Relaxed);
            }
            Ok(result) => return result,
        }

        let first_failure = self.failing_since.get_or_insert_with(Instant::now);
        assert!(
            first_failure.elapsed() < TEST_TIMEOUT,
            "no member has replied for {TEST_TIMEOUT:?}; restart or heal a majority"
        );

        // End the retries if a member has failed, for example by a panic of the state machine. The
        // test must then fail instead of waiting.
        if self.has_failed_member() { Err(Error::Stopped) } else { Err(Error::Unknown) }
    }

    fn has_failed_member(&self) -> bool {
        self.nodes().iter().any(|node| matches!(node.raw.halted(), Some(Halted::Failed(_))))
    }
}

impl<M: StateMachine> Clone for Failover<M> {
    /// Returns a handle to the same members, without the record of earlier failures.
    fn clone(&self) -> Self {
        Self { nodes: self.nodes.clone(), position: self.position.clone(), failing_since: None }
    }
}
