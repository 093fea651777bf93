//! What the owner counts for those who watch over the node.

use quorate_raft::{Instant, Message, Status};
use quorate_replica::{Body, PeerMessage};

use super::Driver;
use crate::machine::Machine;
use crate::metrics::Gauges;

impl<M: Machine> Driver<M> {
    /// Records the round-trip time of a heartbeat, including the peer's processing. A stale or
    /// forged timestamp affects only this metric.
    pub(super) fn record_round_trip(&self, now: Instant, message: &PeerMessage) {
        if let Body::Raft(Message::HeartbeatReply { sent_at, .. }) = &message.body {
            self.transport.on_round_trip(message.from, now.since(*sent_at));
        }
    }

    /// Publishes the gauges after a round.
    pub(super) fn publish_metrics(&self, status: &Status) {
        self.shared.counters.publish(Gauges {
            leader: status.leader,
            last_index: status.last.index.value(),
            durable_index: status.durable.value(),
            snapshot_index: self.replica.snapshot_point().index.value(),
            proposals_pending: self.replica.proposals_left(),
            reads_waiting: self.pending.reads() as u64,
        });
        for &peer in &self.peers {
            let match_index = self.replica.raft().matched(peer);
            self.transport.publish_match_index(peer, match_index.map(|index| index.value()));
        }
    }
}
