//! The network and the disks of a test cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};

use quorate_log::MemDisk;
use quorate_raft::NodeId;
use quorate_replica::{Greeting, PeerMessage};

use super::{Storage, TIMING};
use crate::driver::inbox::{Event, Inbox};
use crate::driver::{Machine, start_in_memory};
use crate::membership::change::{Change, ChangeReply, ChangeWaiter};
use crate::transport::{LocalIdentity, SharedPeers, reaches_any_directory};
use crate::{NodeBuilder, NodeConfig, RawNode, RawStateMachine, StartError, lock};

/// A network in memory, with a disk in memory for each member.
///
/// [`super::Cluster`] is easier to use. Use this type for other settings, or for a
/// [`RawStateMachine`].
#[derive(Clone)]
pub struct Network {
    /// The disks by member number.
    disks: Arc<BTreeMap<u64, MemDisk>>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The running members by number, with their full ids.
    members: BTreeMap<u64, (NodeId, Arc<dyn Receiver>)>,
    /// The receivers of the running members' application calls, by number.
    callees: BTreeMap<u64, SharedPeers>,
    /// The versions of the members that have run, by number.
    greetings: BTreeMap<u64, Arc<Mutex<Greeting>>>,
    /// One side of the partition.
    group: BTreeSet<u64>,
}

impl Network {
    /// Creates the network of the members 1 to `size`, and their empty disks.
    #[must_use]
    pub fn new(size: u64) -> Self {
        Self::with_members(1..=size)
    }

    /// Creates the network of members with arbitrary ids, and their empty disks.
    #[must_use]
    pub fn with_members(ids: impl IntoIterator<Item = u64>) -> Self {
        let disks = BTreeMap::from_iter(ids.into_iter().map(|id| (id, MemDisk::unrecorded())));
        assert!(!disks.is_empty(), "a cluster needs a member");
        Self { disks: Arc::new(disks), state: Arc::default() }
    }

    /// Starts or restarts a member on this network, like [`RawNode::start`]. The listeners and the
    /// data directory in `config` are not used.
    ///
    /// # Errors
    /// Fails if the configuration is invalid, or the member is still running.
    pub async fn start<M>(&self, config: NodeConfig, machine: M) -> Result<RawNode<M>, StartError>
    where
        M: RawStateMachine<Reply: Send + 'static> + Send + 'static,
    {
        config.check()?;
        let start = |config, machine, shared, halt| async move {
            start_in_memory(self, config, machine, shared, halt)
        };
        RawNode::with_driver(config, machine, start).await
    }

    /// Returns the settings that start or restart a member. Its election timeout is 200 ms.
    pub fn builder(&self, id: u64) -> NodeBuilder {
        // The addresses are never used.
        let members = self.ids().map(|id| (id, format!("member-{id}:1")));
        let mut builder = NodeBuilder::new(id, "").members(members).timing(TIMING);
        builder.network = Some(self.clone());
        builder
    }

    /// Drops all messages between `group` and the other members, and ends any earlier partition.
    pub fn partition(&self, group: impl IntoIterator<Item = u64>) {
        let group = group.into_iter().inspect(|id| _ = self.position(*id)).collect();
        let mut state = lock(&self.state);
        let before = std::mem::replace(&mut state.group, group);
        for (number, (id, _)) in &state.members {
            let was_cut = |peer: &NodeId| before.contains(&peer.value()) != before.contains(number);
            for (_, inbox) in state.peers(*number).filter(|(peer, _)| was_cut(peer)) {
                inbox.on_connection(*id, state.greeting(*id));
            }
        }
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = u64> {
        self.disks.keys().copied()
    }

    pub(super) fn position(&self, id: u64) -> usize {
        let position = self.ids().position(|known| known == id);
        position.unwrap_or_else(|| self.unknown(id))
    }

    fn unknown(&self, id: u64) -> ! {
        panic!("member {id} is unknown; use one of {:?}", self.disks.keys())
    }

    pub(crate) fn disk(&self, id: NodeId) -> Storage {
        let disk = self.disks.get(&id.value()).unwrap_or_else(|| self.unknown(id.value()));
        Storage::Memory(disk.clone())
    }

    /// Returns the receiving side of a call, if `to` runs and `from` reaches it.
    pub(crate) fn callee(&self, from: NodeId, to: NodeId) -> Option<SharedPeers> {
        let state = lock(&self.state);
        state.peers(from.value()).find(|(id, _)| id.value() == to.value())?;
        state.callees.get(&to.value()).cloned()
    }

    /// Connects a member until the result is dropped.
    pub(crate) fn attach<M: Machine>(
        &self,
        local: &LocalIdentity,
        peers: &SharedPeers,
        inbox: &Arc<Inbox<M>>,
    ) -> Port {
        let (id, mut state) = (local.member, lock(&self.state));
        state.greetings.insert(id.value(), local.greeting.clone());
        peers.network.get_or_init(|| self.clone());
        state.callees.insert(id.value(), peers.clone());
        state.members.insert(id.value(), (id, inbox.clone()));
        for (peer, theirs) in state.peers(id.value()) {
            inbox.on_connection(*peer, state.greeting(*peer));
            theirs.on_connection(id, state.greeting(id));
        }
        Port { id, state: self.state.clone() }
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").field("members", &self.disks.keys()).finish_non_exhaustive()
    }
}

impl State {
    fn greeting(&self, id: NodeId) -> Option<Greeting> {
        self.greetings.get(&id.value()).map(|greeting| *lock(greeting))
    }

    /// Returns the other running members that `number` reaches.
    fn peers(&self, number: u64) -> impl Iterator<Item = &(NodeId, Arc<dyn Receiver>)> {
        let side = self.group.contains(&number);
        let is_reached = move |peer: u64| peer != number && self.group.contains(&peer) == side;
        self.members.values().filter(move |(peer, _)| is_reached(peer.value()))
    }
}

/// A member's connection to the network.
pub(crate) struct Port {
    id: NodeId,
    state: Arc<Mutex<State>>,
}

impl Port {
    pub(crate) fn send(&self, message: PeerMessage) {
        let (state, to) = (lock(&self.state), message.to);
        let is_for =
            |id: NodeId| id == to || id.value() == to.value() && reaches_any_directory(&message);
        if let Some((to, inbox)) = state.peers(self.id.value()).find(|(id, _)| is_for(*id)) {
            inbox.on_message(PeerMessage { to: *to, ..message });
        }
    }

    /// Passes a change to the leader, which answers the caller directly.
    pub(crate) fn forward(&self, leader: Option<NodeId>, change: &Change, waiter: ChangeWaiter) {
        match lock(&self.state).peers(self.id.value()).find(|(id, _)| Some(*id) == leader) {
            Some((_, inbox)) => inbox.on_change(change.clone(), waiter),
            None => drop(waiter.send(ChangeReply::Redirect(None))),
        }
    }

    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        lock(&self.state).peers(self.id.value()).any(|(id, _)| id.value() == peer.value())
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        let mut state = lock(&self.state);
        state.peers(self.id.value()).for_each(|(_, inbox)| inbox.on_connection(self.id, None));
        state.callees.remove(&self.id.value());
        state.members.remove(&self.id.value());
    }
}

/// An inbox, whatever its state machine.
trait Receiver: Send + Sync {
    fn on_message(&self, message: PeerMessage);
    fn on_change(&self, change: Change, waiter: ChangeWaiter);
    /// Handles a new connection, or without a greeting its end.
    fn on_connection(&self, peer: NodeId, greeting: Option<Greeting>);
}

impl<M: Machine> Receiver for Inbox<M> {
    fn on_message(&self, message: PeerMessage) {
        self.push(Event::Message(message));
    }

    fn on_change(&self, change: Change, waiter: ChangeWaiter) {
        self.push(Event::Change(change, waiter));
    }

    fn on_connection(&self, peer: NodeId, greeting: Option<Greeting>) {
        self.push(greeting.map_or(Event::Disconnected(peer), |it| Event::Connected(peer, it)));
    }
}
