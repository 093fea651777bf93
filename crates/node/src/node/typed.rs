//! The handle of a node with a typed state machine.

use std::fmt;
use std::ops::Deref;

use quorate_replica::Version;
use quorate_replica::sessions::{Sessions, plain};
use quorate_replica::typed::{Reply, StateMachine, Typed};

use super::RawNode;
use super::client::{Client, Target};
use crate::error::Error;

/// A running member with the state machine `M`. Start it with [`crate::NodeBuilder`].
///
/// Clones are handles to the same member. Dropping the last handle stops the member. The methods
/// for membership, leadership, backups and monitoring come from [`RawNode`].
pub struct Node<M: StateMachine> {
    pub(crate) raw: RawNode<Sessions<Typed<M>>>,
}

impl<M: StateMachine> Node<M> {
    /// Returns a client that retries commands, and applies each exactly once. Create one client,
    /// and clone it for your tasks.
    #[must_use]
    pub fn client(&self) -> Client<M> {
        Client::new(Target::Member(self.clone()))
    }

    /// Replicates and applies a command at most once, and returns its reply. Unlike
    /// [`Client::propose`], it stores no reply, and does not retry after an error.
    ///
    /// # Errors
    /// As [`RawNode::propose`]. Also fails if the command cannot be encoded, or needs an upgrade.
    pub async fn propose(&self, command: M::Command) -> Result<M::Reply, Error> {
        let version = M::version_of(&command);
        let command = Typed::<M>::encode(&command).map_err(Error::Encoding)?;
        self.require_machine_version(version).await?;

        let outcome = self.raw.propose(plain(command)).await?;
        let Reply(reply) = outcome.expect("a command without a session has no session error");
        Ok(reply)
    }

    /// Fails unless the cluster runs at least the version `machine` of the state machine.
    pub(super) async fn require_machine_version(&self, machine: u32) -> Result<(), Error> {
        // Every cluster supports the version 0.
        if machine == 0 {
            return Ok(());
        }

        self.raw.require_version(Version { machine, ..Version::FIRST }).await
    }

    /// Runs a short linearizable query. [`RawNode::read`] has the details.
    ///
    /// # Errors
    /// Fails if too many reads are waiting, or if the node stops.
    pub async fn read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.raw.read(|sessions| query(sessions.machine().machine())).await
    }

    /// Runs a short query on the local state, which may be stale. It needs no leader.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn stale_read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.raw.stale_read(|sessions| query(sessions.machine().machine())).await
    }
}

impl<M: StateMachine> Deref for Node<M> {
    type Target = RawNode<Sessions<Typed<M>>>;

    fn deref(&self) -> &Self::Target {
        &self.raw
    }
}

impl<M: StateMachine> Clone for Node<M> {
    fn clone(&self) -> Self {
        Self { raw: self.raw.clone() }
    }
}

impl<M: StateMachine> fmt::Debug for Node<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.raw.fmt(f)
    }
}
