//! The public handle of a member.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use quorate_raft::NodeId;
use quorate_replica::sessions::Sessions;
use quorate_replica::typed::{StateMachine, Typed};
use quorate_replica::{Upgrade, Version};
use tokio::sync::{mpsc, watch};

use super::backup_file::BackupError;
use super::client::{Client, Target};
use super::sessions::SessionPool;
use super::{MemberInfo, RawNode};
use crate::error::{Error, Halted, LeadershipTransferError};
use crate::membership::change::{Change, ChangeError};
use crate::metrics::{Row, Table};
use crate::status::{Leadership, NodeStatus};
use crate::transport::calls::{CallError, PeerCall};
#[cfg(doc)]
use crate::{ChangeErrorKind, NodeBuilder};

/// A running member with the state machine `M`. Start it with [`crate::NodeBuilder`].
///
/// Clones are handles to the same member, and work in any Tokio runtime. Dropping the last handle
/// stops the member in the background. Most calls wait while there is no leader, so wrap them in a
/// timeout.
pub struct Node<M: StateMachine> {
    pub(crate) raw: RawNode<Sessions<Typed<M>>>,
    pub(crate) sessions: Arc<SessionPool>,
}

/// # Commands and queries
impl<M: StateMachine> Node<M> {
    /// Returns a client, which proposes commands and applies each exactly once.
    #[must_use]
    pub fn client(&self) -> Client<M> {
        Client::new(Target::Member(self.clone()), self.sessions.clone())
    }

    /// Runs a linearizable query (§8, thesis 6.4). The state reflects every command that any member
    /// answered before this call. Concurrent reads share one round of messages.
    ///
    /// `query` runs between commands, on their thread. A slow one delays this member's commands and
    /// queries, but causes no election. A panic in it propagates to the caller.
    ///
    /// # Errors
    /// Fails if too many reads are waiting, or if the member stops.
    pub async fn read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.raw.read(|sessions| query(sessions.machine().machine())).await
    }

    /// Like [`Self::read`], but the state may be stale, and no message is sent.
    ///
    /// The state never goes back, not even after a restart. The call therefore waits until the
    /// member has once caught up with a leader since its start. Afterwards, it needs no leader.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn stale_read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.raw.monotonic_read(|sessions| query(sessions.machine().machine())).await
    }

    /// Waits until this member has applied every command that any member answered before this call.
    /// A read of your database from another thread is then linearizable.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn linearize(&self) -> Result<(), Error> {
        self.raw.linearize().await
    }

    /// Returns the cluster version, which is never older than before this member's start. Fails if
    /// it is below `needed`.
    pub(super) async fn checked_version(&self, needed: Version) -> Result<Version, Error> {
        self.raw.catch_up_once().await?;
        self.raw.require_version(needed).await?;
        Ok(self.status().cluster_version)
    }

    /// Runs `query` on the local state after each change, until it returns a value.
    pub(super) async fn wait_locally<T: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> Option<T> + Clone + Send + 'static,
    ) -> Result<T, Error> {
        // Subscribe before the first query. Otherwise a change between the two would be missed.
        let mut changes = self.raw.applied_changes();

        loop {
            if let Some(value) = self.stale_read(query.clone()).await? {
                return Ok(value);
            }
            changes.changed().await.map_err(|_| Error::Stopped)?;
        }
    }
}

/// # Members
///
/// Any member accepts a change (§6, thesis 4). The call waits for the end of another change, and
/// returns once its own is complete. After an error, the members are unchanged, unless the kind is
/// [`ChangeErrorKind::Unknown`] or [`ChangeErrorKind::Stopped`].
impl<M: StateMachine> Node<M> {
    /// Returns the members as this member knows them, including a change in progress.
    ///
    /// # Errors
    /// Fails if the member stops.
    pub async fn members(&self) -> Result<Vec<MemberInfo>, Error> {
        self.raw.members().await
    }

    /// Adds a learner, and lets the leader promote it as soon as it has caught up. Start the new
    /// member with [`NodeBuilder::join`].
    ///
    /// # Errors
    /// Fails if the id was ever used, or if another member has the address.
    pub async fn add_voter(&self, id: u64, address: &str) -> Result<(), ChangeError> {
        self.raw.add_voter(id, address).await
    }

    /// Adds a learner, which receives the log but does not vote.
    ///
    /// # Errors
    /// As [`Self::add_voter`].
    pub async fn add_learner(&self, id: u64, address: &str) -> Result<(), ChangeError> {
        self.raw.add_learner(id, address).await
    }

    /// Makes a learner a voter.
    ///
    /// # Errors
    /// Fails unless the member is a learner that has caught up.
    pub async fn promote(&self, id: u64) -> Result<(), ChangeError> {
        self.raw.promote(id).await
    }

    /// Removes a member. It stops with [`Halted::Removed`] when it learns of that.
    ///
    /// # Errors
    /// Fails if the member is unknown, or if the leader cannot reach a quorum of the other voters.
    pub async fn remove(&self, id: u64) -> Result<(), ChangeError> {
        self.raw.remove(id).await
    }

    /// Changes a member's address.
    ///
    /// # Errors
    /// Fails if the member is unknown, or if another member has the address.
    pub async fn update(&self, id: u64, address: &str) -> Result<(), ChangeError> {
        self.raw.update(id, address).await
    }

    /// Assigns all roles in one step, by joint consensus. Removes each member that is not listed.
    ///
    /// # Errors
    /// Fails unless each new voter is a learner that has caught up.
    pub async fn set_members(
        &self,
        voters: impl IntoIterator<Item = u64>,
        learners: impl IntoIterator<Item = u64>,
    ) -> Result<(), ChangeError> {
        let voters = voters.into_iter().map(NodeId::new).collect();
        let learners = learners.into_iter().map(NodeId::new).collect();
        self.raw.change(Change::Set { voters, learners, expected: None }).await
    }
}

/// # Leadership
impl<M: StateMachine> Node<M> {
    /// Returns the current term and leader, and then each change. A slow reader sees only the
    /// latest one. The stream ends when the member stops.
    pub fn leadership_changes(&self) -> impl Stream<Item = Leadership> + Send + Unpin + use<M> {
        // Mark the value as changed, so that the stream begins with the current leadership.
        let mut channel = self.raw.leadership();
        channel.mark_changed();

        let next = |mut channel: watch::Receiver<Leadership>| async {
            channel.changed().await.ok()?;
            let current = *channel.borrow_and_update();
            Some((current, channel))
        };
        stream::unfold(channel, next).boxed()
    }

    /// Transfers the leadership to the voter `to`, or else to the one that can take over soonest
    /// (thesis 3.10). Commands wait meanwhile. Returns the new leader once it is elected.
    ///
    /// # Errors
    /// Fails if this member is not the leader, or if the target is not elected within an election
    /// timeout.
    pub async fn transfer_leadership(
        &self,
        to: Option<u64>,
    ) -> Result<u64, LeadershipTransferError> {
        self.raw.transfer_leadership(to).await
    }

    /// Sends a request to your program on another member, without the log, and returns its reply.
    /// Heartbeats share the connection, so both should have at most a few kilobytes.
    ///
    /// # Errors
    /// Fails if the member is unreachable or does not reply. It may have received the request.
    pub async fn call(&self, to: u64, request: Bytes) -> Result<Bytes, CallError> {
        self.raw.call(to, request).await
    }

    /// Begins to accept the [calls](Self::call) of other members. Closes any earlier receiver.
    #[must_use]
    pub fn accept_calls(&self) -> mpsc::Receiver<PeerCall> {
        self.raw.accept_calls()
    }
}

/// # Operation
impl<M: StateMachine> Node<M> {
    /// Returns the id of this member.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.raw.id()
    }

    /// Returns the cause while the status has [`snapshot_failed`](NodeStatus::snapshot_failed).
    #[must_use]
    pub fn snapshot_error(&self) -> Option<String> {
        self.raw.snapshot_error()
    }

    /// Returns the role, the term, the leader and the indexes. The call never waits.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        self.raw.status()
    }

    /// Returns each metric, with its Prometheus name and its help text. The call never waits.
    #[must_use]
    pub fn metrics(&self) -> Vec<Row<'_>> {
        self.raw.metrics().rows()
    }

    /// Returns the page that Prometheus scrapes, in its text format. Serve it as `text/plain`. The
    /// call never waits, and needs the feature `prometheus`.
    ///
    /// Besides [`Self::metrics`], the page has the numbers of [`Self::status`], and the connection
    /// and the traffic of each peer. Labels have the members' ids as decimal numbers.
    #[cfg(feature = "prometheus")]
    #[must_use]
    pub fn metrics_text(&self) -> String {
        super::series::render(&self.raw)
    }

    /// Returns the other members to which this member currently has no connection.
    #[must_use]
    pub fn unreachable_members(&self) -> Vec<u64> {
        let peers = self.raw.peer_metrics().into_iter();
        peers.filter(|peer| !peer.is_connected).map(|peer| peer.id.value()).collect()
    }

    /// Returns the unreachable initial members that must start before the cluster can be founded.
    /// The list is empty once the cluster has data.
    #[must_use]
    pub fn founders_missing(&self) -> Vec<u64> {
        self.raw.founders_missing().into_iter().map(NodeId::value).collect()
    }

    /// Returns the progress of an upgrade to a new [version](StateMachine::VERSION).
    #[must_use]
    pub fn upgrade(&self) -> Upgrade {
        self.raw.upgrade()
    }

    /// Raises the cluster version to the highest one that all members support, without waiting for
    /// [`NodeBuilder::upgrade_delay`]. Older programs can then no longer run. Returns that version.
    ///
    /// # Errors
    /// Fails if only some members support a higher version.
    pub async fn finalize_upgrade(&self) -> Result<Version, ChangeError> {
        self.raw.finalize_upgrade().await
    }

    /// Writes the whole state to a file, which it replaces atomically. The backup contains every
    /// command that any member answered before this call. [`NodeBuilder::restore`] reads it.
    ///
    /// A member writes one backup at a time, and finishes the write even if its call is cancelled.
    ///
    /// # Errors
    /// Fails if the file cannot be written, or if the member stops.
    pub async fn backup(&self, path: impl Into<PathBuf>) -> Result<(), BackupError> {
        self.raw.backup(path).await
    }

    /// Requests a snapshot before it is due, without waiting for it. A state machine on disk only
    /// syncs its database instead.
    pub fn take_snapshot(&self) {
        self.raw.take_snapshot();
    }

    /// Waits until all earlier commands at this member are answered or dropped, or until it stops.
    pub async fn flush(&self) {
        self.raw.flush().await;
    }

    /// Stops the member cleanly. Pending requests fail with [`Error::Stopped`].
    ///
    /// If the log since the last snapshot is long, the member first spends up to three seconds on
    /// another one, so that its next start is short. It then abandons an unfinished snapshot.
    /// It cannot interrupt your state machine, so it waits for a running `apply` or restore.
    pub async fn stop(&self) -> Halted {
        self.raw.stop().await
    }

    /// Waits until the member has stopped, and returns the reason.
    pub async fn stopped(&self) -> Halted {
        self.raw.stopped().await
    }
}

impl<M: StateMachine> Clone for Node<M> {
    fn clone(&self) -> Self {
        Self { raw: self.raw.clone(), sessions: self.sessions.clone() }
    }
}

impl<M: StateMachine> fmt::Debug for Node<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("status", &self.status()).finish_non_exhaustive()
    }
}
