//! A client that applies each command exactly once (thesis 6.3).

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_raft::Index;
use quorate_replica::sessions::{ClientId, RequestHeader, SessionError};
use quorate_replica::typed::{Reply, StateMachine, Typed};
use quorate_replica::{EnqueueError, Release, Version};
use tokio::time::sleep;

use super::sessions::SessionPool;
use super::typed::Node;
use crate::driver::replies::Replied;
use crate::error::Error;
use crate::settings::BATCH_COMMANDS_MAX;

/// The range of the pauses between two attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(1);
const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// The reply to a command, with the command's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applied<R> {
    /// The [index](crate::Position::index) at which the command was applied. A retry receives that
    /// of the first application.
    pub index: u64,
    /// The reply of the state machine.
    pub reply: R,
}

/// A handle that numbers commands, retries them, and returns their replies. See [`Node::client`].
///
/// Its member forwards each command to the leader. Clones may be used concurrently, and keep the
/// member running. All calls wait while there is no leader, so wrap them in a timeout.
pub struct Client<M: StateMachine> {
    target: Target<M>,
    sessions: Arc<SessionPool>,
}

impl<M: StateMachine> Client<M> {
    pub(crate) const fn new(target: Target<M>, sessions: Arc<SessionPool>) -> Self {
        Self { target, sessions }
    }

    /// Returns the member that this client calls, for its status and all other operations.
    #[must_use]
    pub fn node(&self) -> Node<M> {
        self.target.node()
    }

    /// Applies a command exactly once, and returns its reply. If the future is dropped, the command
    /// is applied at most once.
    ///
    /// # Errors
    /// Fails if the command is invalid, the disks are full, or the member stops. [`Error`] states
    /// whether the command may have been applied.
    pub async fn propose(&self, command: M::Command) -> Result<M::Reply, Error> {
        self.propose_one(None, command, Release::FIRST).await.and_then(value_of)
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
        self.propose_one(Some(key), command, Release::FIRST).await.and_then(value_of)
    }

    /// Like [`Self::propose`], or [`Self::propose_with_key`] with a `key`, but also returns the
    /// index of the command.
    ///
    /// # Errors
    /// As [`Self::propose`]. Also fails until an upgrade from quorate 0.5 is finalized.
    pub async fn propose_indexed(
        &self,
        key: Option<u128>,
        command: M::Command,
    ) -> Result<Applied<M::Reply>, Error> {
        self.propose_one(key, command, Release::V0_6).await.and_then(with_index)
    }

    /// Applies up to [`BATCH_COMMANDS_MAX`] commands in their order, each exactly once. They share
    /// one write, but are no transaction: another caller's commands may come between them.
    ///
    /// If the outcome is unknown, or if the future is dropped, the first commands may be applied
    /// without the others. No command is ever applied without those before it.
    ///
    /// # Errors
    /// As [`Self::propose_indexed`]. If one command is refused, none is applied.
    pub async fn propose_many(
        &self,
        commands: impl IntoIterator<Item = M::Command>,
    ) -> Result<Vec<Applied<M::Reply>>, Error> {
        let commands = Vec::from_iter(commands.into_iter().take(BATCH_COMMANDS_MAX + 1));
        if BATCH_COMMANDS_MAX < commands.len() {
            return Err(Error::TooMany);
        }

        let replies = self.propose_all(None, commands, Release::V0_6).await?;
        replies.into_iter().map(with_index).collect()
    }

    /// Runs a linearizable query, like [`Node::read`]. It retries if the member is busy.
    ///
    /// # Errors
    /// Fails if the member stops.
    pub async fn read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> T + Clone + Send + 'static,
    ) -> Result<T, Error> {
        // The first attempt borrows the member. All callers would contend for the counters of its
        // clones.
        if let Some(node) = self.target.member() {
            match node.read(query.clone()).await {
                Err(Error::Rejected(_)) => {}
                result => return result,
            }
        }

        Box::pin(self.repeat(move |node| async move { node.read(query).await })).await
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

    /// Repeats a call that changes nothing, until the member has answered it.
    async fn repeat<T, F>(&self, call: impl FnOnce(Node<M>) -> F + Clone) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut target = self.target.clone();

        loop {
            let call = call.clone();
            match target.attempt(call).await {
                Err(Error::Unknown | Error::Rejected(_)) => {}
                result => return result,
            }
            sleep(BACKOFF_MIN).await;
        }
    }

    async fn propose_one(
        &self,
        key: Option<u128>,
        command: M::Command,
        release: Release,
    ) -> Result<Reply<M::Reply>, Error> {
        if let Some(node) = self.target.member().filter(|_| key.is_none()) {
            return self.propose_shared(node, command, release).await;
        }

        // The box keeps the future of the usual call small.
        let mut replies = Box::pin(self.propose_all(key, vec![command], release)).await?;
        Ok(replies.pop().expect("each command has a reply"))
    }

    /// Applies a command in a session that the member's calls share. The member retries it if its
    /// outcome is unknown, so this call only repeats what was certainly not applied.
    async fn propose_shared(
        &self,
        node: &Node<M>,
        command: M::Command,
        release: Release,
    ) -> Result<Reply<M::Reply>, Error> {
        let needed = Version { release, machine: M::version_of(&command) };
        let version = self.cluster_version(needed).await?;
        let _turn = self.sessions.wait_for_turn(1).await;
        let mut backoff = Backoff::default();

        loop {
            let body = Typed::<M>::encode(&command, version.release).map_err(Error::Encoding)?;

            // The outer result comes from the member, and the inner one from the session.
            match node.raw.propose_shared(body).await {
                Ok(Replied { reply: Err(SessionError::Expired { .. }), is_retry: false })
                | Err(Error::Rejected(EnqueueError::Overloaded)) => backoff.wait().await,
                Ok(Replied { reply, .. }) => return reply_of(reply),
                Err(error) => return Err(error),
            }
        }
    }

    /// Applies commands in order, in a cluster that has at least `release`. Only a single command
    /// may have a `key`.
    async fn propose_all(
        &self,
        key: Option<u128>,
        commands: Vec<M::Command>,
        release: Release,
    ) -> Result<Vec<Reply<M::Reply>>, Error> {
        let Some(machine) = commands.iter().map(M::version_of).max() else { return Ok(Vec::new()) };
        let version = self.cluster_version(Version { release, machine }).await?;

        let encode = |command| Typed::<M>::encode(&command, version.release);
        let bodies: Result<Vec<_>, _> = commands.into_iter().map(encode).collect();
        let bodies = bodies.map_err(Error::Encoding)?;

        if let Some(key) = key {
            return self.send(RequestHeader::of_key(ClientId::new(key)), &bodies).await;
        }

        let count = u32::try_from(bodies.len()).expect("the commands of a call are limited");
        let session = self.sessions.take(count).await;
        let since = Index::new(self.target.node().status().applied_index);
        self.send(session.first_header(since), &bodies).await
    }

    /// Returns the version whose format the commands must have. Fails if it is below `needed`.
    async fn cluster_version(&self, needed: Version) -> Result<Version, Error> {
        // A lower version may be outdated, for example while the member replays its log.
        let known = self.target.cluster_version();
        if known.covers(needed.highest(Version::CURRENT)) {
            return Ok(known);
        }

        Box::pin(self.repeat(move |node| async move { node.checked_version(needed).await })).await
    }

    /// Proposes commands until their outcome is final. Their headers let the state machine detect
    /// repeated attempts.
    async fn send(
        &self,
        mut first: RequestHeader,
        bodies: &[Vec<u8>],
    ) -> Result<Vec<Reply<M::Reply>>, Error> {
        let mut may_be_applied = false;
        let mut target = self.target.clone();
        let mut backoff = Backoff::default();

        loop {
            let wrap =
                |(sequence, body): (_, &Vec<u8>)| RequestHeader { sequence, ..first }.encode(body);
            let requests = (first.sequence..).zip(bodies).map(wrap).collect();
            let propose = |node: Node<M>| async move { node.raw.propose_all(requests).await };

            // The outer result comes from the member, and the inner ones from the session.
            match target.attempt(propose).await {
                Ok(outcomes) => match outcomes[0] {
                    // The session may have been evicted, but no command of this call was applied.
                    // It is therefore safe to retry as a new call, sent since the index `at`.
                    Err(SessionError::Expired { at }) if !may_be_applied => first.since = Some(at),
                    Ok(_) | Err(_) => return outcomes.into_iter().map(reply_of).collect(),
                },

                // A retry is safe, because the session applies each command at most once.
                Err(Error::Unknown) => may_be_applied = true,
                Err(Error::Rejected(EnqueueError::Overloaded)) => {}
                // Keep retrying. Returning the rejection would promise that the command is never
                // applied, but an earlier attempt may have been applied.
                Err(Error::Rejected(_)) if may_be_applied => {}
                Err(error) => return Err(error),
            }

            backoff.wait().await;
        }
    }
}

/// The growing pause between the attempts of a call.
#[derive(Default)]
struct Backoff {
    last: Duration,
}

impl Backoff {
    async fn wait(&mut self) {
        self.last = (2 * self.last).clamp(BACKOFF_MIN, BACKOFF_MAX);
        Box::pin(sleep(self.last)).await;
    }
}

/// Returns the reply of a command, if it is known to be applied.
fn reply_of<R>(outcome: Result<Reply<R>, SessionError>) -> Result<Reply<R>, Error> {
    match outcome {
        Ok(reply) => Ok(reply),
        Err(SessionError::ReplyTooLarge { .. }) => Ok(Reply::Lost),
        Err(_) => Err(Error::Unknown),
    }
}

fn value_of<R>(reply: Reply<R>) -> Result<R, Error> {
    match reply {
        Reply::Value { value, .. } => Ok(value),
        Reply::Lost => Err(Error::ReplyLost),
    }
}

fn with_index<R>(reply: Reply<R>) -> Result<Applied<R>, Error> {
    match reply {
        Reply::Value { value, index: Some(index) } => {
            Ok(Applied { index: index.value(), reply: value })
        }
        // A key that was first used before an upgrade from 0.5 has no index.
        Reply::Value { index: None, .. } | Reply::Lost => Err(Error::ReplyLost),
    }
}

impl<M: StateMachine> Clone for Client<M> {
    fn clone(&self) -> Self {
        Self { target: self.target.clone(), sessions: self.sessions.clone() }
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
    /// Returns the member, if it is the same for all attempts.
    const fn member(&self) -> Option<&Node<M>> {
        match self {
            Self::Member(node) => Some(node),
            #[cfg(feature = "testing")]
            Self::TestCluster(_) => None,
        }
    }

    fn cluster_version(&self) -> Version {
        let version_at = |node: &Node<M>| node.raw.cluster_version();
        self.member().map_or_else(|| version_at(&self.node()), version_at)
    }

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
