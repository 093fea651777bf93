//! What the owner counts for those who watch over the node.

use quorate_raft::{Instant, Message, Status};
use quorate_replica::{Body, PeerMessage};

use super::Owner;
use crate::machine::Machine;
use crate::metrics::Shown;

impl<M: Machine> Owner<M> {
    /// Records the round-trip time of a heartbeat, including the peer's processing. A stale or
    /// forged timestamp affects only this metric.
    pub(super) fn count_round_trip(&self, now: Instant, message: &PeerMessage) {
        if let Body::Raft(Message::HeartbeatReply { sent_at, .. }) = &message.body {
            self.transport.on_round_trip(message.from, now.since(*sent_at));
        }
    }

    /// Publishes the gauges after a round.
    pub(super) fn show_counts(&self, status: &Status) {
        self.parts.counters.show(Shown {
            leader: status.leader,
            last: status.last.index.value(),
            durable: status.durable.value(),
            snapshot: self.replica.snapshot_point().index.value(),
            proposals_pending: self.replica.proposals_left(),
            reads_waiting: self.waiting.reads() as u64,
        });
        for &peer in &self.peers {
            let matched = self.replica.raft().matched(peer);
            self.transport.show_matched(peer, matched.map(|index| index.value()));
        }
    }
}
