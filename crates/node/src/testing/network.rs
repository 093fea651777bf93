//! The network and the disks of a test cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_log::MemDisk;
use quorate_raft::NodeId;
use quorate_replica::{Greeting, PeerMessage};
use tonic::Status;

use super::{Checkpoints, MemoryHost, TIMING};
use crate::NodeBuilder;
use crate::driver::Machine;
use crate::driver::inbox::{Event, Inbox};
use crate::internal::Platform;
use crate::membership::change::{Change, ChangeReply, ChangeWaiter};
use crate::transport::members::{self, MembersApi};
use crate::transport::{LocalIdentity, SharedPeers, reaches_any_directory};

/// A network in memory, with a disk in memory for each member.
#[derive(Clone)]
pub struct Network {
    /// The numbers of the initial members.
    founders: Arc<[u64]>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The disks by member number.
    disks: BTreeMap<u64, MemDisk>,
    /// The running members by number.
    members: BTreeMap<u64, Member>,
    /// The versions of the members that have run, by number.
    greetings: BTreeMap<u64, Arc<Mutex<Greeting>>>,
    /// The controls of the checkpoints, by member number.
    checkpoints: BTreeMap<u64, Checkpoints>,
    /// One side of the partition.
    group: BTreeSet<u64>,
}

/// A running member.
struct Member {
    /// The full id, with the data directory.
    id: NodeId,
    /// The receiver of the application's calls.
    callee: SharedPeers,
    inbox: Arc<dyn Receiver>,
    urls: Arc<[String]>,
    /// The receiver of the calls from members that are starting.
    service: Arc<dyn MembersApi>,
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
        let disks: BTreeMap<_, _> = ids.into_iter().map(|id| (id, MemDisk::unrecorded())).collect();
        assert!(!disks.is_empty(), "a cluster needs a member");

        let founders = disks.keys().copied().collect();
        Self { founders, state: Arc::new(Mutex::new(State { disks, ..State::default() })) }
    }

    /// Returns the settings that start or restart a member. Its election timeout is 200 ms. A
    /// member that is no founder joins through all others.
    pub fn builder(&self, id: u64) -> NodeBuilder {
        let mut builder = NodeBuilder::new(id, "").timing(TIMING);
        builder = if self.founders.contains(&id) {
            builder.members(self.founders.iter().map(|id| (*id, address_of(*id))))
        } else {
            let contacts = self.ids().into_iter().filter(|other| *other != id);
            builder.members([(id, address_of(id))]).join(contacts.map(address_of))
        };

        let host = MemoryHost { network: self.clone(), root: self.disk_of(id) };
        builder.platform = Platform::Memory(host);
        builder
    }

    /// Drops all messages between `group` and the other members, and ends any earlier partition.
    pub fn partition(&self, group: impl IntoIterator<Item = u64>) {
        let group: BTreeSet<u64> = group.into_iter().collect();
        for id in &group {
            self.position(*id);
        }

        let mut state = self.state.lock();
        let old_group = std::mem::replace(&mut state.group, group);

        // Members that the old partition separated now connect, as they would over sockets.
        for (number, member) in &state.members {
            for peer in state.peers(*number) {
                let was_cut = old_group.contains(&peer.id.value()) != old_group.contains(number);
                if was_cut {
                    peer.inbox.on_connection(member.id, state.greeting(member.id));
                }
            }
        }
    }

    /// Returns the disk of a member, for a test that inspects or damages its files.
    #[must_use]
    pub fn disk_of(&self, id: u64) -> MemDisk {
        let disk = self.state.lock().disks.get(&id).cloned();
        disk.unwrap_or_else(|| self.unknown(id))
    }

    /// Gives a new or a stopped member an empty disk.
    pub(super) fn set_empty_disk(&self, id: u64) {
        self.state.lock().disks.insert(id, MemDisk::unrecorded());
    }

    /// Returns the control with which a test lets the checkpoints of a member hang.
    #[must_use]
    pub fn checkpoints_of(&self, id: u64) -> Checkpoints {
        self.state.lock().checkpoints.entry(id).or_default().clone()
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.state.lock().disks.keys().copied().collect()
    }

    pub(super) fn position(&self, id: u64) -> usize {
        let position = self.ids().iter().position(|known| *known == id);
        position.unwrap_or_else(|| self.unknown(id))
    }

    fn unknown(&self, id: u64) -> ! {
        panic!("member {id} is unknown; use one of {:?}", self.ids())
    }

    /// Returns the receiving side of a call, if `to` runs and `from` reaches it.
    pub(crate) fn callee(&self, from: NodeId, to: NodeId) -> Option<SharedPeers> {
        let state = self.state.lock();
        let member = state.reach(from, to)?;
        Some(member.callee.clone())
    }

    /// Returns the service of the running member at `url`, whatever the partition.
    pub(crate) fn service_at(&self, url: &str) -> Result<Arc<dyn MembersApi>, Status> {
        let state = self.state.lock();
        let found = state.members.values().find(|member| member.urls.iter().any(|own| own == url));
        let member = found.ok_or_else(|| Status::unavailable("no member runs there"))?;
        Ok(member.service.clone())
    }

    /// Connects a member until the result is dropped.
    pub(crate) fn attach<M: Machine>(
        &self,
        local: &LocalIdentity,
        peers: &SharedPeers,
        inbox: &Arc<Inbox<M>>,
    ) -> Port {
        let id = local.member;
        peers.network.get_or_init(|| self.clone());

        let mut state = self.state.lock();
        let member = Member {
            id,
            callee: peers.clone(),
            inbox: inbox.clone(),
            urls: local.dialer.own_urls.clone(),
            service: members::service(local, inbox),
        };
        state.members.insert(id.value(), member);
        state.greetings.insert(id.value(), local.greeting.clone());

        for peer in state.peers(id.value()) {
            if peer.callee.is_removed(id) {
                inbox.push(Event::Rejected);
                continue;
            }
            inbox.on_connection(peer.id, state.greeting(peer.id));
            peer.inbox.on_connection(id, state.greeting(id));
        }

        Port { id, state: self.state.clone() }
    }
}

/// Returns the peer address of a member.
pub(super) fn address_of(id: u64) -> String {
    format!("member-{id}:1")
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").field("members", &self.ids()).finish_non_exhaustive()
    }
}

impl State {
    fn greeting(&self, id: NodeId) -> Option<Greeting> {
        self.greetings.get(&id.value()).map(|greeting| *greeting.lock())
    }

    /// Returns the other running members that `number` reaches.
    fn peers(&self, number: u64) -> impl Iterator<Item = &Member> {
        let side = self.group.contains(&number);
        let is_reached = move |peer: u64| peer != number && self.group.contains(&peer) == side;
        self.members.values().filter(move |peer| is_reached(peer.id.value()))
    }

    /// Returns the member with the number of `to`, if it runs and `from` reaches it.
    fn reach(&self, from: NodeId, to: NodeId) -> Option<&Member> {
        self.peers(from.value()).find(|peer| peer.id.value() == to.value())
    }
}

/// A member's connection to the network.
pub(crate) struct Port {
    id: NodeId,
    state: Arc<Mutex<State>>,
}

impl Port {
    /// Delivers a message, or drops it if its addressee is not reachable.
    pub(crate) fn send(&self, message: PeerMessage) {
        let state = self.state.lock();
        let Some(peer) = state.reach(self.id, message.to) else { return };

        if peer.id == message.to || reaches_any_directory(&message) {
            peer.inbox.on_message(PeerMessage { to: peer.id, ..message });
        }
    }

    /// Passes a change to the leader, which answers the caller directly.
    pub(crate) fn forward(&self, leader: Option<NodeId>, change: &Change, waiter: ChangeWaiter) {
        let state = self.state.lock();
        let leader = state.peers(self.id.value()).find(|peer| Some(peer.id) == leader);

        match leader {
            Some(leader) => leader.inbox.on_change(change.clone(), waiter),
            None => drop(waiter.send(ChangeReply::Redirect(None))),
        }
    }

    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        self.state.lock().reach(self.id, peer).is_some()
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        for peer in state.peers(self.id.value()) {
            peer.inbox.on_connection(self.id, None);
        }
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
        match greeting {
            Some(greeting) => self.push(Event::Connected(peer, greeting)),
            None => self.push(Event::Disconnected(peer)),
        }
    }
}
