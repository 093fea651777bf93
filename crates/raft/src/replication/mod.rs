//! Log replication on the leader (§5.3): builds appends and handles their replies.
//!
//! The receiving side is in `roles/follower.rs`.

pub(crate) mod log_terms;
pub(crate) mod pending_writes;
pub(crate) mod progress;
pub(crate) mod snapshot;

use crate::core::Core;
use crate::replication::progress::{Ack, CongestionWindow, Inflight, PeerState};
use crate::roles::leader::Leader;
use crate::{
    Append, EntryId, Envelope, Event, IgnoreReason, Index, Message, Misbehaviour, NodeId,
    ProbeCause, Sizes,
};

/// The maximum payload bytes in a probe. Unanswered probes are repeated, so they must be small
/// enough for a slow link.
const PROBE_BYTES_MAX: u64 = 4 * 1024;

impl Leader {
    /// Returns the next `Append` or `InstallSnapshot` for a peer. Returns `None` while its window
    /// is full, or while a probe younger than a heartbeat interval is unanswered.
    ///
    /// Figure 2, Leaders: send AppendEntries with the entries starting at `next_index`.
    ///
    /// A repeated probe carries only one entry, because the peer may be down or its disk stalled.
    /// That entry makes the reply wait for the peer's disk. A stalled peer would acknowledge an
    /// empty probe, and the leader would resume pipelining. Only an entry above [`PROBE_BYTES_MAX`]
    /// is left out of a probe.
    pub(crate) fn pull(&mut self, core: &Core, to: NodeId, log: &impl Sizes) -> Option<Envelope> {
        let slot = self.slot(to)?;
        if self.peers[slot].next_index.previous() < core.log_terms.base().index {
            return self.offer_snapshot(core, slot);
        }

        let last = self.last_for(core, to);
        let peer = &mut self.peers[slot];
        let waiting = last.next().since(peer.next_index);
        let mut count_max = waiting.min(core.config.append_entries_max);
        let config = &core.config;
        let mut bytes_max = config.append_bytes_max;

        // The space left in the window. It is unlimited while no append is in flight, so that an
        // oversized entry can be sent.
        let mut free_bytes = u64::MAX;
        let mut in_flight = 0;

        match &peer.state {
            PeerState::Probing(Some(probe))
                if core.now.since(probe.at) < config.heartbeat_interval =>
            {
                return None;
            }
            // A probe is sent even without entries, to find the match index.
            PeerState::Probing(probe) => {
                if probe.is_some() {
                    count_max = count_max.min(1);
                }
                bytes_max = bytes_max.min(PROBE_BYTES_MAX);
            }
            PeerState::Replicating(window) => {
                if waiting == 0 || config.inflight_appends_max <= window.count() {
                    return None;
                }

                in_flight = window.bytes();
                let window_bytes = config.inflight_bytes_max.min(peer.congestion.bytes());
                if !window.is_empty() {
                    free_bytes = window_bytes.saturating_sub(in_flight);
                }

                if !peer.unsynced.is_empty() {
                    // Limit the unsynced and in-flight bytes together to one full window. The peer
                    // reserves disk space for only one window.
                    let unacknowledged = in_flight + peer.unsynced.bytes();
                    let reserve = config.inflight_bytes_max.saturating_sub(unacknowledged);
                    free_bytes = free_bytes.min(reserve);
                }

                bytes_max = bytes_max.min(peer.congestion.append_bytes()).min(free_bytes);
            }
            PeerState::Snapshot { .. } => unreachable!("the peer was offered a snapshot above"),
        }

        let previous = core.log_terms.entry(peer.next_index.previous());
        let (mut count, mut bytes) =
            if count_max == 0 { (0, 0) } else { log.fit(peer.next_index, count_max, bytes_max) };
        assert!(count <= count_max, "the log was asked for {count_max} entries at most");
        assert!((count == 0) == (count_max == 0), "one entry always fits");

        // Send nothing if even one entry exceeds the rest of the window. That entry waits until the
        // window is empty.
        if free_bytes < bytes {
            return None;
        }
        if PROBE_BYTES_MAX < bytes && matches!(peer.state, PeerState::Probing(_)) {
            count = 0;
            bytes = 0;
        }

        let end = previous.index.plus(count);
        let runs = core.log_terms.runs(peer.next_index, end);
        let memberships = core.memberships.between(previous.index, end);

        peer.sent_commit = peer.sent_commit.max(core.commit_index.min(end));
        peer.is_busy = core.now.since(peer.advanced_at) < config.linger;
        let in_flight = in_flight + bytes;
        let at = core.now;
        peer.on_sent(Inflight { previous: previous.index, last: end, bytes, in_flight, at });

        let append = Append { previous, runs, memberships, commit_index: core.commit_index };
        assert!(core.is_term_durable(), "a leader's term is durable");
        Some(core.envelope(to, Message::Append(append)))
    }

    /// Returns an `InstallSnapshot` message for a peer, at most once per heartbeat interval.
    fn offer_snapshot(&mut self, core: &Core, slot: usize) -> Option<Envelope> {
        let peer = &mut self.peers[slot];
        if let PeerState::Snapshot { sent_at } = peer.state
            && core.now.since(sent_at) < core.config.heartbeat_interval
        {
            return None;
        }

        let last = core.log_terms.base();
        peer.on_offered(last.index, core.now);

        assert!(core.is_term_durable(), "a leader's term is durable");
        Some(core.envelope(peer.id, Message::InstallSnapshot { last }))
    }

    /// Handles a peer's acknowledgement of the entries up to `match_index`.
    pub(crate) fn on_accepted(&mut self, core: &mut Core, slot: usize, match_index: Index) {
        let last = self.last_for(core, self.peers[slot].id);
        let peer = &mut self.peers[slot];
        if peer.sent < match_index {
            // Ignore an acknowledgement of entries that were never sent. Accepting it could commit
            // entries that the peer does not have.
            core.emit(Event::MessageIgnored { from: peer.id, reason: IgnoreReason::Stale });
            return;
        }

        let was_probing = matches!(peer.state, PeerState::Probing(_) | PeerState::Snapshot { .. });
        let had_snapshot = matches!(peer.state, PeerState::Snapshot { .. });
        let ack = peer.on_accepted(&core.config, match_index, core.now);

        if had_snapshot && ack == Ack::Advanced && peer.match_index < last {
            // The peer acknowledged only the base of the leader's log, but its snapshot may extend
            // much further. Probe at the end of the log: if the peer rejects the probe, its hint
            // reports the snapshot's last entry.
            peer.probe(last.next(), core.now);
        }
        if was_probing && matches!(peer.state, PeerState::Replicating(_)) {
            core.emit(Event::PeerReplicates { peer: peer.id, match_index: peer.match_index });
        }

        if ack == Ack::Advanced {
            self.maybe_commit(core);
            self.continue_transfer(core);
        }
        self.maybe_send_commit(core, slot);
    }

    /// Handles a peer's report of entries that are not durable yet.
    pub(crate) fn on_received(&mut self, core: &mut Core, from: NodeId, index: Index) {
        let Some(slot) = self.slot(from) else { return };
        self.peers[slot].on_received(&core.config, index, core.now);
        self.maybe_send_commit(core, slot);
    }

    /// Figure 2, Leaders: if AppendEntries fails because of a log inconsistency, decrement
    /// `next_index` and retry. `hint` lets each retry skip whole terms (end of §5.3).
    pub(crate) fn on_rejected(
        &mut self,
        core: &mut Core,
        slot: usize,
        rejected: Index,
        hint: EntryId,
    ) {
        let peer = &mut self.peers[slot];
        if !peer.is_in_flight(rejected) {
            core.emit(Event::MessageIgnored { from: peer.id, reason: IgnoreReason::Stale });
            return;
        }

        // Find the last index at which the logs may match. If that index is before the base of the
        // leader's log, its exact value is unknown. An estimate is then enough, because the peer
        // needs a snapshot anyway.
        let agreed = core.log_terms.last_at_or_below(hint.index, hint.term);
        let agreed = agreed.map_or(hint.index.min(rejected.previous()), |agreed| agreed.index);
        if rejected < hint.index || rejected <= agreed {
            // Drop a rejection that contradicts itself: its hint claims that the logs may match at
            // or after the rejected entry.
            let what = Misbehaviour::HintImpossible;
            core.emit(Event::PeerMisbehaved { peer: peer.id, what });
            return;
        }

        if agreed < peer.match_index && !matches!(peer.state, PeerState::Probing(_)) {
            // Ignore a hint below `match_index`. The peer has since acknowledged more entries, so
            // this rejection is a late duplicate.
            core.emit(Event::MessageIgnored { from: peer.id, reason: IgnoreReason::Stale });
            return;
        }

        let next_index = agreed.max(peer.match_index).next();
        peer.probe(next_index, core.now);
        let cause = ProbeCause::Rejected { rejected };
        core.emit(Event::PeerProbed { peer: peer.id, next_index, cause });
    }

    /// Probes a peer again after its connection changed, because the appends in flight are lost.
    pub(crate) fn restart_probing(&mut self, core: &mut Core, slot: usize) {
        let peer = &mut self.peers[slot];
        let next_index = match &peer.state {
            // The match index is not known yet, so repeat the probe at the same index.
            PeerState::Probing(_) | PeerState::Snapshot { .. } => peer.next_index,
            PeerState::Replicating(_) => peer.match_index.next(),
        };

        peer.congestion = CongestionWindow::new();
        peer.probe(next_index, core.now);

        let cause = ProbeCause::Connection;
        core.emit(Event::PeerProbed { peer: peer.id, next_index, cause });
    }

    /// Probes a peer that replies to heartbeats but has stopped acknowledging appends. The appends
    /// may be lost, or the link or disk may just be slow. The probe therefore starts after the last
    /// entry sent. Earlier entries are resent only if the peer rejects the probe.
    pub(crate) fn maybe_probe_behind_appends(&mut self, core: &mut Core, slot: usize) {
        let peer = &mut self.peers[slot];
        let PeerState::Replicating(window) = &peer.state else { return };

        // Measure the stall from the send time of the oldest unacknowledged append. Include the
        // appends that the peer has reported as received but not synced, because their
        // acknowledgements can be lost too.
        let Some(oldest_at) = peer.unsynced.oldest_at().or(window.oldest_at()) else { return };

        let config = &core.config;
        let timeout = (config.heartbeat_interval * 2).max(config.election_timeout_min / 2);
        if core.now.since(oldest_at.max(peer.advanced_at)) < timeout {
            return;
        }

        let next_index = peer.next_index;
        peer.probe(next_index, core.now);
        let cause = ProbeCause::NoProgress;
        core.emit(Event::PeerProbed { peer: peer.id, next_index, cause });
    }
}
