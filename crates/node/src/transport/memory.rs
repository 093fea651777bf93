//! The connections of a test cluster, which pass messages in memory instead of through sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_raft::NodeId;
use quorate_replica::{Greeting, PeerMessage};
use tonic::Status;

use super::event::{PeerEvent, SharedSink};
use super::members::{self, MembersApi};
use super::{LocalIdentity, SharedPeers, reaches_any_directory};
use crate::membership::change::{Change, ChangeReply, ChangeWaiter};

/// A network switch in memory. Each running member has a [`Port`] at it.
#[derive(Clone, Default)]
pub(crate) struct Switch {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The running members by number.
    members: BTreeMap<u64, Member>,
    /// The versions of the members that have run, by number.
    greetings: BTreeMap<u64, Arc<Mutex<Greeting>>>,
    /// One side of the partition.
    group: BTreeSet<u64>,
}

/// A running member.
struct Member {
    /// The full id, with the data directory.
    id: NodeId,
    /// The receiver of the application's calls.
    callee: SharedPeers,
    sink: SharedSink,
    urls: Arc<[String]>,
    /// The receiver of the calls from members that are starting.
    service: Arc<dyn MembersApi>,
}

impl Member {
    /// Reports a new connection to `peer`. Without a greeting, reports the end of the connection.
    fn on_connection(&self, peer: NodeId, greeting: Option<Greeting>) {
        match greeting {
            Some(greeting) => self.sink.push(PeerEvent::Connected(peer, greeting)),
            None => self.sink.push(PeerEvent::Disconnected(peer)),
        }
    }
}

impl Switch {
    /// Drops all messages between `group` and the other members, and ends any earlier partition.
    pub(crate) fn partition(&self, group: BTreeSet<u64>) {
        let mut state = self.state.lock();
        let old_group = std::mem::replace(&mut state.group, group);

        // Members that the old partition separated now connect, as they would over sockets.
        for (number, member) in &state.members {
            for peer in state.peers(*number) {
                let was_cut = old_group.contains(&peer.id.value()) != old_group.contains(number);
                if was_cut {
                    peer.on_connection(member.id, state.greeting(member.id));
                }
            }
        }
    }

    /// Returns the receiving side of a call, if `to` runs and `from` reaches it.
    pub(super) fn callee(&self, from: NodeId, to: NodeId) -> Option<SharedPeers> {
        let state = self.state.lock();
        let member = state.reach(from, to)?;
        Some(member.callee.clone())
    }

    /// Returns the service of the running member at `url`. Partitions do not apply to these calls.
    pub(super) fn service_at(&self, url: &str) -> Result<Arc<dyn MembersApi>, Status> {
        let state = self.state.lock();
        let found = state.members.values().find(|member| member.urls.iter().any(|own| own == url));
        let member = found.ok_or_else(|| Status::unavailable("no member runs there"))?;
        Ok(member.service.clone())
    }

    /// Connects a member until the result is dropped.
    pub(super) fn attach(
        &self,
        local: &LocalIdentity,
        peers: &SharedPeers,
        sink: &SharedSink,
    ) -> Port {
        let id = local.member;
        peers.switch.get_or_init(|| self.clone());

        let mut state = self.state.lock();
        let member = Member {
            id,
            callee: peers.clone(),
            sink: sink.clone(),
            urls: local.dialer.own_urls.clone(),
            service: members::service(local, sink),
        };
        state.members.insert(id.value(), member);
        state.greetings.insert(id.value(), local.greeting.clone());

        for peer in state.peers(id.value()) {
            if peer.callee.is_removed(id) {
                sink.push(PeerEvent::Rejected);
                continue;
            }
            state.members[&id.value()].on_connection(peer.id, state.greeting(peer.id));
            peer.on_connection(id, state.greeting(id));
        }

        Port { id, state: self.state.clone() }
    }
}

impl fmt::Debug for Switch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Switch").finish_non_exhaustive()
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
            peer.sink.push(PeerEvent::Message(PeerMessage { to: peer.id, ..message }));
        }
    }

    /// Passes a change to the leader, which answers the caller directly.
    pub(crate) fn forward(&self, leader: Option<NodeId>, change: &Change, waiter: ChangeWaiter) {
        let state = self.state.lock();
        let leader = state.peers(self.id.value()).find(|peer| Some(peer.id) == leader);

        match leader {
            Some(leader) => leader.sink.push(PeerEvent::Change(change.clone(), waiter)),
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
            peer.on_connection(self.id, None);
        }
        state.members.remove(&self.id.value());
    }
}
