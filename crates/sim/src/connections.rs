//! The connections between members. By them a process learns which others run, and with which data
//! directories.

use quorate_raft::NodeId;

use crate::workload::Workload;
use crate::world::network::slot_of;
use crate::world::{Event, World};

impl<W: Workload> World<W> {
    /// Connects a member to all peers that it can reach.
    pub(crate) fn connect(&mut self, member: usize) {
        for peer in (0..self.members.len()).filter(|peer| *peer != member) {
            self.maybe_connect(member, peer);
        }
    }

    /// Connects two running members that can reach each other, unless they are already connected.
    pub(crate) fn maybe_connect(&mut self, one: usize, other: usize) {
        for (member, peer) in [(one, other), (other, one)] {
            let incarnation = self.members[peer].incarnation;
            let is_known = self.members[member].connected.get(&peer) == Some(&incarnation);
            if !is_known && self.can_connect(member, peer) {
                let at = self.now + self.network.latency() * 2 + self.random.below(1000);
                let incarnation = self.members[member].incarnation;
                self.queue.push(at, Event::Connected { member, peer, incarnation });
            }
        }
    }

    fn can_connect(&self, one: usize, other: usize) -> bool {
        let is_open = self.network.is_open(one, other) && self.network.is_open(other, one);
        is_open && self.members[one].is_up() && self.members[other].is_up()
    }

    /// Notifies a member of a new connection, which identifies the peer's data directory.
    pub(crate) fn on_connected(&mut self, member: usize, peer: usize, incarnation: u32) {
        if self.members[member].incarnation != incarnation || !self.can_connect(member, peer) {
            return;
        }
        let (now, id) = (self.local(member), self.members[peer].id);
        let peer_incarnation = self.members[peer].incarnation;
        let here = &mut self.members[member];
        here.connected.insert(peer, peer_incarnation);
        if let Some(replica) = &mut here.replica {
            replica.connected(now, id);
        }
        self.process_effects(member);
    }

    /// Notifies a member of a broken connection.
    pub(crate) fn on_disconnected(&mut self, member: usize, peer: NodeId, incarnation: u32) {
        let now = self.local(member);
        let here = &mut self.members[member];
        let Some(replica) = here.replica.as_mut().filter(|_| here.incarnation == incarnation)
        else {
            return;
        };
        replica.disconnected(now, peer);
        here.connected.remove(&slot_of(peer.value()));
        self.process_effects(member);
    }

    /// Notifies both ends of a broken connection, at random times between `from` and `until`.
    pub(crate) fn disconnect(&mut self, one: usize, other: usize, from: u64, until: u64) {
        for (member, peer) in [(one, other), (other, one)] {
            let (incarnation, peer) = (self.members[member].incarnation, self.members[peer].id);
            let at = from + self.random.below(until - from);
            self.queue.push(at, Event::Disconnected { member, peer, incarnation });
        }
    }

    /// Notifies all peers that their connections to a member broke.
    pub(crate) fn break_connections(&mut self, member: usize) {
        let id = self.members[member].id;
        for peer in 0..self.members.len() {
            if peer != member && self.members[peer].is_up() {
                let at = self.now + self.network.latency() + self.random.below(1000);
                let incarnation = self.members[peer].incarnation;
                self.queue.push(at, Event::Disconnected { member: peer, peer: id, incarnation });
            }
        }
    }

    /// Removes one cut from a link, and connects members that started in the meantime.
    pub(crate) fn restore_link(&mut self, from: usize, to: usize) {
        self.network.restore_link(from, to);
        self.maybe_connect(from, to);
    }
}
