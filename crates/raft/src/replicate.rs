//! Log replication on the leader (§5.3): builds appends and handles their replies.
//!
//! The receiving side is in `roles/follower.rs`.

use crate::common::Core;
use crate::congestion::CongestionWindow;
use crate::event::{Event, IgnoreReason, Misbehaviour, ProbeCause};
use crate::leader::Leader;
use crate::message::{Append, Envelope, Message};
use crate::progress::{Ack, Flow, Sent};
use crate::ready::Sizes;
use crate::types::{EntryId, Index, NodeId};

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
    /// It is not empty, because a peer with a stalled disk would accept it and start receiving a
    /// stream. A probe never carries a large entry.
    pub(crate) fn pull(&mut self, core: &Core, to: NodeId, log: &impl Sizes) -> Option<Envelope> {
        let place = self.place(to)?;
        if self.peers[place].next.previous() < core.trail.base().index {
            return self.offer_snapshot(core, place);
        }
        let last = self.last_for(core, to);
        let peer = &mut self.peers[place];
        let waiting = last.next().since(peer.next);
        let mut count_max = waiting.min(core.config.append_entries_max);
        let config = &core.config;
        let mut bytes_max = config.append_bytes_max;
        // One entry always fits, except into a probe.
        let mut room = u64::MAX;
        let mut in_flight = 0;
        match &peer.flow {
            Flow::Probing(Some(probe)) if core.now.since(probe.at) < config.heartbeat_interval => {
                return None;
            }
            // A probe is sent even without entries, to find the match index.
            Flow::Probing(probe) => {
                if probe.is_some() {
                    count_max = count_max.min(1);
                }
                bytes_max = bytes_max.min(PROBE_BYTES_MAX);
            }
            Flow::Replicating(window) => {
                if waiting == 0 || config.inflight_appends_max <= window.count() {
                    return None;
                }
                in_flight = window.bytes();
                let window_bytes = config.inflight_bytes_max.min(peer.congestion.bytes());
                if !window.is_empty() {
                    room = window_bytes.saturating_sub(in_flight);
                }
                bytes_max = bytes_max.min(peer.congestion.append_bytes()).min(room);
            }
            Flow::Snapshot { .. } => unreachable!("the peer was offered a snapshot above"),
        }
        let previous = core.trail.entry(peer.next.previous());
        let (mut count, mut bytes) =
            if count_max == 0 { (0, 0) } else { log.fit(peer.next, count_max, bytes_max) };
        assert!(count <= count_max, "the log was asked for {count_max} entries at most");
        assert!((count == 0) == (count_max == 0), "one entry always fits");
        // One entry may be larger than the rest of the window; it waits until the window is empty.
        if room < bytes {
            return None;
        }
        if PROBE_BYTES_MAX < bytes && matches!(peer.flow, Flow::Probing(_)) {
            (count, bytes) = (0, 0);
        }
        let end = previous.index.plus(count);
        let runs = core.trail.runs(peer.next, end);
        let memberships = core.memberships.between(previous.index, end);
        peer.commit_told = peer.commit_told.max(core.commit.min(end));
        let (in_flight, at) = (in_flight + bytes, core.now);
        peer.on_sent(Sent { previous: previous.index, last: end, bytes, in_flight, at });
        let append = Append { previous, runs, memberships, commit: core.commit };
        assert!(core.is_term_durable(), "a leader's term is durable");
        Some(core.envelope(to, Message::Append(append)))
    }

    /// Handles a peer's acknowledgement of the entries up to `match_index`.
    pub(crate) fn on_accepted(&mut self, core: &mut Core, place: usize, matched: Index) {
        let last = self.last_for(core, self.peers[place].id);
        let peer = &mut self.peers[place];
        if peer.sent < matched {
            // These entries were never sent. Accepting the reply could commit unreplicated entries.
            core.emit(Event::MessageIgnored { from: peer.id, reason: IgnoreReason::Stale });
            return;
        }
        let was_probing = matches!(peer.flow, Flow::Probing(_) | Flow::Snapshot { .. });
        let had_snapshot = matches!(peer.flow, Flow::Snapshot { .. });
        let ack = peer.on_accepted(&core.config, matched, core.now);
        if had_snapshot && ack == Ack::Advanced && peer.matched < last {
            // The peer acknowledged the base, but its snapshot may extend much further. Probe at
            // the end of the log: a rejection then reports the snapshot's last entry.
            peer.probe(last.next(), core.now);
        }
        if was_probing && matches!(peer.flow, Flow::Replicating(_)) {
            core.emit(Event::PeerReplicates { peer: peer.id, matched: peer.matched });
        }
        if ack == Ack::Advanced {
            self.maybe_commit(core);
            self.go_on_with_transfer(core);
        }
        self.maybe_tell_commit(core, place);
    }

    /// Figure 2, Leaders: if AppendEntries fails because of a log inconsistency, decrement
    /// `next_index` and retry. `hint` lets each retry skip whole terms (end of §5.3).
    pub(crate) fn on_rejected(
        &mut self,
        core: &mut Core,
        place: usize,
        refused: Index,
        hint: EntryId,
    ) {
        let peer = &mut self.peers[place];
        if !peer.is_open(refused) {
            core.emit(Event::MessageIgnored { from: peer.id, reason: IgnoreReason::Stale });
            return;
        }
        // Find the last index at which the logs may match. If it is before the base, the peer needs
        // a snapshot and an estimate is enough.
        let agreed = core.trail.last_at_or_below(hint.index, hint.term);
        let agreed = agreed.map_or(hint.index.min(refused.previous()), |agreed| agreed.index);
        if refused < hint.index || refused <= agreed {
            // The hint claims that the peer has the entry that it rejected.
            let what = Misbehaviour::HintImpossible;
            core.emit(Event::PeerMisbehaved { peer: peer.id, what });
            return;
        }
        if agreed < peer.matched && !matches!(peer.flow, Flow::Probing(_)) {
            // This rejection is a late duplicate from before `match_index` advanced.
            core.emit(Event::MessageIgnored { from: peer.id, reason: IgnoreReason::Stale });
            return;
        }
        let next = agreed.max(peer.matched).next();
        peer.probe(next, core.now);
        let cause = ProbeCause::Rejected { refused };
        core.emit(Event::PeerProbed { peer: peer.id, next, cause });
    }

    /// Probes a peer again after its connection changed, because the appends in flight are lost.
    pub(crate) fn probe_afresh(&mut self, core: &mut Core, place: usize) {
        let peer = &mut self.peers[place];
        let next = match &peer.flow {
            // Resume the search for the match index.
            Flow::Probing(_) | Flow::Snapshot { .. } => peer.next,
            Flow::Replicating(_) => peer.matched.next(),
        };
        peer.congestion = CongestionWindow::new();
        peer.probe(next, core.now);
        let cause = ProbeCause::Connection;
        core.emit(Event::PeerProbed { peer: peer.id, next, cause });
    }

    /// Probes a peer that replies to heartbeats but has stopped acknowledging appends. The appends
    /// may be lost, or the link or disk may just be slow. The probe therefore follows the last
    /// append, and entries are resent only if the peer rejects it.
    pub(crate) fn maybe_probe_behind_appends(&mut self, core: &mut Core, place: usize) {
        let peer = &mut self.peers[place];
        let Flow::Replicating(window) = &peer.flow else { return };
        let Some(oldest_at) = window.oldest_at() else { return };
        let config = &core.config;
        let patience = (config.heartbeat_interval * 2).max(config.election_timeout_min / 2);
        if core.now.since(oldest_at.max(peer.advanced_at)) < patience {
            return;
        }
        let next = peer.next;
        peer.probe(next, core.now);
        let cause = ProbeCause::NoProgress;
        core.emit(Event::PeerProbed { peer: peer.id, next, cause });
    }
}
