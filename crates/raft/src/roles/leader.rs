//! The leader: commits entries, sends heartbeats, and steps down if it loses its quorum.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use crate::core::Core;
use crate::election::transfer::Transfer;
use crate::membership::change::RemovedPeer;
use crate::reads::Rounds;
use crate::reads::lease::LeaseUse;
use crate::replication::progress::Progress;
use crate::roles::Transition;
use crate::{
    EntryId, Event, IgnoreReason, Index, Instant, Message, Misbehaviour, NodeId, Source,
    StepDownCause,
};

/// The state of a leader.
///
/// More methods are in:
/// - `replication/mod.rs`: sending entries and handling the replies
/// - `reads/mod.rs` and `reads/lease.rs`: confirming reads
/// - `membership/change.rs`: membership changes
/// - `election/transfer.rs`: leadership transfer
#[derive(Clone, Debug, Hash)]
pub(crate) struct Leader {
    /// The other members and recently removed members, ordered by id.
    pub(crate) peers: Vec<Progress>,
    /// The index of the term's first, empty entry. Earlier entries are never committed by counting
    /// replicas (§5.4.2).
    pub(crate) term_start: Index,
    /// The rounds that confirm reads.
    pub(crate) rounds: Rounds,
    /// The leadership transfer in progress.
    pub(crate) transfer: Option<Transfer>,
    /// The subset of `peers` that has been removed from the membership.
    pub(crate) removed_peers: BTreeMap<NodeId, RemovedPeer>,
    pub(crate) lease_use: LeaseUse,
}

impl Leader {
    /// Starts a term with an empty entry, so that earlier entries can be committed (§8).
    ///
    /// Figure 2, Leaders: upon election, send initial heartbeats to all peers.
    ///
    /// A leader that is founding a cluster appends the empty entry later, once all founders have
    /// stored the founding entry.
    pub(crate) fn new(core: &mut Core) -> Self {
        let now = core.now;
        let term_start = core.log_terms.last_index().next();
        let last = if core.is_blank() { core.commit_index } else { term_start.previous() };

        let mut peers: Vec<Progress> = core
            .membership()
            .members()
            .filter(|&id| id != core.id())
            .map(|id| Progress::new(id, last, now))
            .collect();
        peers.sort_unstable_by_key(|peer| peer.id);

        if !core.is_blank() {
            core.append_own(1, Source::TermStart);
        }

        let mut leader = Self {
            peers,
            term_start,
            rounds: Rounds::default(),
            transfer: None,
            removed_peers: BTreeMap::new(),
            lease_use: LeaseUse::Allowed,
        };

        for slot in 0..leader.peers.len() {
            leader.send_heartbeat(core, slot);
        }
        if let Some(ticket) = core.reads.waiting() {
            leader.rounds.join_local(ticket);
        }

        leader
    }

    /// Returns the earliest deadline of heartbeats, delayed messages, check-quorum, a transfer and
    /// a membership change.
    pub(crate) fn deadline(&self, core: &Core) -> Instant {
        let heartbeats = self
            .peers
            .iter()
            .map(|peer| self.heartbeat_due(core, peer).min(self.commit_due(core, peer)));
        let quorum_due = self.quorum_heard_at(core).after(core.config.election_timeout_min);
        let transfer_due = self.transfer.map_or(Instant::NEVER, |transfer| transfer.deadline(core));
        let change_due = self.change_deadline(core).min(self.rounds.deadline());

        heartbeats.fold(quorum_due.min(transfer_due).min(change_due), Instant::min)
    }

    /// Checks the quorum and handles the other deadlines that are due.
    ///
    /// Figure 2, Leaders: repeat heartbeats during idle periods.
    pub(crate) fn on_timeout(&mut self, core: &mut Core) -> Transition {
        if core.config.election_timeout_min <= core.now.since(self.quorum_heard_at(core)) {
            let cause = StepDownCause::QuorumLost;
            core.emit(Event::SteppedDown { term: core.term(), cause });
            return Transition::Follow { term: core.term(), leader: None };
        }

        for slot in 0..self.peers.len() {
            if self.heartbeat_due(core, &self.peers[slot]) <= core.now {
                self.send_heartbeat(core, slot);
            }
            self.maybe_send_commit(core, slot);
        }

        self.maybe_widen_round(core);
        self.continue_transfer(core);

        if self.is_removed(core) && self.transfer.is_none() {
            let cause = StepDownCause::NotAVoter;
            core.emit(Event::SteppedDown { term: core.term(), cause });
            return Transition::Follow { term: core.term(), leader: None };
        }

        self.drop_removed_peers(core);
        Transition::Stay
    }

    /// Handles a reply or a ReadIndex request from a peer.
    pub(crate) fn on_message(&mut self, core: &mut Core, from: NodeId, message: &Message) {
        let Some(slot) = self.slot(from) else {
            core.emit(Event::MessageIgnored { from, reason: IgnoreReason::NotAMember });
            return;
        };
        self.peers[slot].heard_at = core.now;

        if let Message::AppendAccepted { match_index } = *message {
            self.on_accepted(core, slot, match_index);
        } else if let Message::AppendRejected { rejected, hint } = *message {
            self.on_rejected(core, slot, rejected, hint);
        } else if let Message::HeartbeatReply { round, sent_at, support } = *message {
            self.on_heartbeat_reply(core, slot, round, (sent_at, support));
        } else if let Message::ReadIndex { ticket } = *message {
            self.on_remote_read(core, from, ticket);
        }

        self.drop_removed_peers(core);
    }

    /// Probes the peer again, because the appends in flight to it are lost.
    pub(crate) fn on_disconnected(&mut self, core: &mut Core, peer: NodeId) {
        if let Some(slot) = self.slot(peer) {
            self.restart_probing(core, slot);
        }
    }

    /// Probes a newly connected peer and sends it a heartbeat immediately.
    pub(crate) fn on_connected(&mut self, core: &mut Core, peer: NodeId) {
        if let Some(slot) = self.slot(peer) {
            self.restart_probing(core, slot);
            self.send_heartbeat(core, slot);
        }
    }

    /// Figure 2, Leaders: advance `commit_index` to the highest `match_index` of a majority, if
    /// that entry is from the current term (§5.3, §5.4.2).
    ///
    /// The leader uses its durable index as its own `match_index`. During founding, this method
    /// also appends the term's empty entry once all members have stored the founding entry.
    pub(crate) fn maybe_commit(&mut self, core: &mut Core) {
        let own = core.writes.durable_index();
        let match_index = core.reached(|id| match self.slot(id) {
            Some(slot) => self.peers[slot].match_index,
            None if id == core.id() => own,
            None => Index::ZERO,
        });

        if core.is_blank() && match_index == Some(core.log_terms.last_index()) {
            core.append_own(1, Source::TermStart);
        }

        // Entries of earlier terms are committed only along with one of this term (Figure 8).
        let Some(index) = match_index.filter(|&index| self.term_start <= index) else { return };
        if index <= core.commit_index {
            return;
        }
        assert_eq!(
            core.log_terms.term_at(index),
            Some(core.term()),
            "entries from the term's start on are of this term"
        );

        core.commit_to(index);
        for slot in 0..self.peers.len() {
            self.maybe_send_commit(core, slot);
        }

        self.maybe_begin_round(core);
        self.maybe_end_change(core);
    }

    /// Sends the commit index if it is due.
    pub(crate) fn maybe_send_commit(&mut self, core: &mut Core, slot: usize) {
        if self.commit_due(core, &self.peers[slot]) <= core.now {
            self.send_commit(core, slot);
        }
    }

    /// Sends the highest committed index that the peer is known to have.
    pub(crate) fn send_commit(&mut self, core: &mut Core, slot: usize) {
        let peer = &mut self.peers[slot];
        peer.sent_commit = core.commit_index.min(peer.held_index());

        // Send nothing if the entry at that index is compacted, because its term is unknown. A peer
        // that is so far behind needs a snapshot instead.
        if let Some(term) = core.log_terms.term_at(peer.sent_commit) {
            core.send(peer.id, Message::Commit { last: EntryId::new(term, peer.sent_commit) });
        }
    }

    /// Returns the time at which to send `peer` a `Commit` message, or `NEVER` if the peer knows
    /// the commit index or an append will carry it.
    ///
    /// For a peer that was busy recently, the message is delayed by `linger`, because another
    /// append is likely. It is not delayed if a client of that peer waits for the commit.
    fn commit_due(&self, core: &Core, peer: &Progress) -> Instant {
        // Treat the term's first entry as awaited, so that its commit is never delayed. The peer
        // resends its clients' proposals to a new leader only after it learns of that commit.
        let awaited = peer.awaited.max(self.term_start);

        if core.commit_index.min(peer.held_index()) <= peer.sent_commit
            || !peer.is_idle(self.last_for(core, peer.id))
        {
            Instant::NEVER
        } else if peer.is_busy && awaited <= peer.sent_commit {
            peer.advanced_at.after(core.config.linger)
        } else {
            core.now
        }
    }

    /// Records that a client of `peer` waits for the commit of `index`.
    pub(crate) fn on_awaited(&mut self, core: &mut Core, peer: NodeId, index: Index) {
        if let Some(slot) = self.slot(peer) {
            self.peers[slot].awaited = self.peers[slot].awaited.max(index);
            self.maybe_send_commit(core, slot);
        }
    }

    fn on_heartbeat_reply(
        &mut self,
        core: &mut Core,
        slot: usize,
        round: u64,
        (sent_at, support): (Instant, Duration),
    ) {
        let peer = &mut self.peers[slot];
        if self.rounds.number < round {
            let what = Misbehaviour::RoundUnknown;
            core.emit(Event::PeerMisbehaved { peer: peer.id, what });
            return;
        }
        if peer.heartbeat_at < sent_at {
            let what = Misbehaviour::HeartbeatUnknown;
            core.emit(Event::PeerMisbehaved { peer: peer.id, what });
            return;
        }

        peer.round = peer.round.max(round);
        peer.support.on_promised(core, sent_at, support);

        self.maybe_finish_round(core);
        self.maybe_begin_round(core);
        self.maybe_probe_behind_appends(core, slot);
    }

    /// Sends a heartbeat, with the commit index capped at the peer's `match_index`.
    pub(crate) fn send_heartbeat(&mut self, core: &mut Core, slot: usize) {
        let round = self.rounds.number;
        let peer = &mut self.peers[slot];
        let term = core.log_terms.term_at(peer.match_index);
        let acknowledged = EntryId::new(term.unwrap_or_default(), peer.match_index);

        // Send no commit index if the acknowledged entry is compacted. Without that entry's term,
        // the peer could not verify that it still has the entries that it would commit.
        let commit_index = term.map_or(Index::ZERO, |_| core.commit_index.min(peer.match_index));

        peer.heartbeat_at = core.now;
        peer.sent_commit = peer.sent_commit.max(commit_index);

        let sent_at = core.now;
        core.send(peer.id, Message::Heartbeat { commit_index, acknowledged, round, sent_at });
    }

    /// Returns the time at which a peer needs its next heartbeat.
    ///
    /// An append postpones the next heartbeat only if the peer keeps responding. A peer with a
    /// stalled disk replies to heartbeats but not to appends. Without heartbeats it would look
    /// dead, and check-quorum could depose a healthy leader. Appends never postpone the heartbeats
    /// that confirm a read round or renew a lease.
    fn heartbeat_due(&self, core: &Core, peer: &Progress) -> Instant {
        let needs_round = self.rounds.is_in_progress() && peer.round < self.rounds.number;
        let since = if needs_round || core.config.lease.is_some() {
            peer.heartbeat_at
        } else {
            peer.heartbeat_at.max(peer.append_at.min(peer.heard_at))
        };
        since.after(core.config.heartbeat_interval)
    }

    /// Returns the latest time at which a quorum was known to be active (thesis 6.2).
    fn quorum_heard_at(&self, core: &Core) -> Instant {
        let heard_at = core.reached(|id| match self.slot(id) {
            Some(slot) => self.peers[slot].heard_at,
            // The leader itself is always active.
            None => Instant::NEVER,
        });
        heard_at.expect("a membership has voters")
    }

    /// Returns the position of a peer in `peers`.
    pub(crate) fn slot(&self, id: NodeId) -> Option<usize> {
        self.peers.iter().position(|peer| peer.id == id)
    }
}
