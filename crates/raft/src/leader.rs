//! The leader: commits entries, sends heartbeats, and steps down if it loses its quorum.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use crate::change::Departure;
use crate::common::Core;
use crate::event::{Event, IgnoreReason, Misbehaviour, StepDownCause};
use crate::lease::LeaseUse;
use crate::message::{Message, ReadTicket};
use crate::progress::Progress;
use crate::quorum;
use crate::raft::Transition;
use crate::read::{Readers, Rounds};
use crate::ready::Source;
use crate::transfer::Transfer;
use crate::types::{Index, Instant, NodeId};

/// The state of a leader.
///
/// More methods are in:
/// - `replication/mod.rs`: sending entries and handling the replies
/// - `reads/mod.rs` and `reads/lease.rs`: confirming reads
/// - `membership/change.rs`: membership changes
/// - `election/transfer.rs`: leadership transfer
#[derive(Clone, Debug)]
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
    pub(crate) departures: BTreeMap<NodeId, Departure>,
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
        let (now, term_start) = (core.now, core.trail.last_index().next());
        let last = if core.is_blank() { Index::ZERO } else { term_start.previous() };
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
            departures: BTreeMap::new(),
            lease_use: LeaseUse::Allowed,
        };
        for place in 0..leader.peers.len() {
            leader.send_heartbeat(core, place);
        }
        if let Some(ticket) = core.reads.waiting() {
            leader.rounds.join_local(ticket);
        }
        leader
    }

    /// Returns the earliest deadline of heartbeats, check-quorum, a transfer and a membership
    /// change.
    pub(crate) fn deadline(&self, core: &Core) -> Instant {
        let heartbeats = self.peers.iter().map(|peer| self.heartbeat_due(core, peer));
        let quorum_due = self.quorum_heard_at(core).after(core.config.election_timeout_min);
        let transfer_due = self.transfer.map_or(Instant::NEVER, |transfer| transfer.deadline(core));
        let change_due = self.change_deadline(core);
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
        for place in 0..self.peers.len() {
            if self.heartbeat_due(core, &self.peers[place]) <= core.now {
                self.send_heartbeat(core, place);
            }
        }
        self.go_on_with_transfer(core);
        if self.is_retired(core) && self.transfer.is_none() {
            let cause = StepDownCause::NotAVoter;
            core.emit(Event::SteppedDown { term: core.term(), cause });
            return Transition::Follow { term: core.term(), leader: None };
        }
        self.forget_departed(core);
        Transition::Stay
    }

    /// Handles a reply or a ReadIndex request from a peer.
    pub(crate) fn on_message(&mut self, core: &mut Core, from: NodeId, message: &Message) {
        let Some(place) = self.place(from) else {
            core.emit(Event::MessageIgnored { from, reason: IgnoreReason::NotAMember });
            return;
        };
        self.peers[place].heard_at = core.now;
        if let Message::AppendAccepted { matched } = *message {
            self.on_accepted(core, place, matched);
        } else if let Message::AppendRejected { refused, hint } = *message {
            self.on_rejected(core, place, refused, hint);
        } else if let Message::HeartbeatReply { round, sent_at, support } = *message {
            self.on_heartbeat_reply(core, place, round, (sent_at, support));
        } else if let Message::ReadIndex { ticket } = *message {
            self.rounds.join_remote(from, ticket);
            self.maybe_begin_round(core);
        }
        self.forget_departed(core);
    }

    /// Queues this member's reads for confirmation.
    pub(crate) fn on_local_read(&mut self, core: &mut Core, ticket: ReadTicket) {
        self.rounds.join_local(ticket);
        self.maybe_begin_round(core);
    }

    /// Probes the peer again, because the appends in flight to it are lost.
    pub(crate) fn on_disconnected(&mut self, core: &mut Core, peer: NodeId) {
        if let Some(place) = self.place(peer) {
            self.probe_afresh(core, place);
        }
    }

    /// Probes a newly connected peer and sends it a heartbeat immediately.
    pub(crate) fn on_connected(&mut self, core: &mut Core, peer: NodeId) {
        if let Some(place) = self.place(peer) {
            self.probe_afresh(core, place);
            self.send_heartbeat(core, place);
        }
    }

    /// Figure 2, Leaders: advance `commit_index` to the highest `match_index` of a majority, if
    /// that entry is from the current term (§5.3, §5.4.2).
    ///
    /// The leader's own share is its durable index. During founding, this appends the term's first
    /// entry once all members have stored the founding entry.
    pub(crate) fn maybe_commit(&mut self, core: &mut Core) {
        let own = core.durable.index();
        let matched = core.reached(|id| match self.place(id) {
            Some(place) => self.peers[place].matched,
            None if id == core.id() => own,
            None => Index::ZERO,
        });
        if core.is_blank() && matched == Some(core.trail.last_index()) {
            core.append_own(1, Source::TermStart);
        }
        // Entries of earlier terms are committed only along with one of this term (Figure 8).
        let Some(index) = matched.filter(|&index| self.term_start <= index) else { return };
        if index <= core.commit {
            return;
        }
        assert_eq!(
            core.trail.term_at(index),
            Some(core.term()),
            "entries from the term's start on are of this term"
        );
        core.commit_to(index);
        for place in 0..self.peers.len() {
            self.maybe_tell_commit(core, place);
        }
        self.maybe_begin_round(core);
        self.maybe_end_change(core);
    }

    /// Sends the commit index in a heartbeat if the peer is idle, because no append will carry it.
    pub(crate) fn maybe_tell_commit(&mut self, core: &mut Core, place: usize) {
        let peer = &self.peers[place];
        let last = self.last_for(core, peer.id);
        if peer.commit_told < core.commit.min(peer.matched) && peer.is_idle(last) {
            self.send_heartbeat(core, place);
        }
    }

    /// Starts a round if reads are waiting and an entry of this term is committed. Until then, the
    /// commit index may miss writes that an earlier leader acknowledged (§8). With a lease, all
    /// waiting reads are confirmed without a round.
    pub(crate) fn maybe_begin_round(&mut self, core: &mut Core) {
        if self.rounds.has_readers() && self.term_start <= core.commit && self.has_lease(core) {
            let readers = self.rounds.take_readers();
            self.confirm(core, core.commit, readers);
            return;
        }
        while self.rounds.is_due() && self.term_start <= core.commit {
            self.rounds.begin(core.commit);
            for place in 0..self.peers.len() {
                if core.membership().is_voter(self.peers[place].id) {
                    self.send_heartbeat(core, place);
                }
            }
            // The only voter is its own quorum.
            self.maybe_finish_round(core);
        }
    }

    /// Confirms the reads of the current round if a quorum has replied to it.
    pub(crate) fn maybe_finish_round(&mut self, core: &mut Core) {
        if !self.rounds.is_under_way() {
            return;
        }
        let number = self.rounds.number;
        let confirmed = quorum::agrees(core.membership(), |id| match self.place(id) {
            Some(place) => number <= self.peers[place].round,
            None => id == core.id(),
        });
        if !confirmed {
            return;
        }
        let (index, readers) = self.rounds.finish();
        self.confirm(core, index, readers);
    }

    /// Notifies the readers that they may serve their reads once `index` is applied.
    fn confirm(&mut self, core: &mut Core, index: Index, readers: Readers) {
        if let Some(ticket) = readers.local {
            core.reads.confirm(ticket, index, &mut core.outbox);
        }
        for (reader, ticket) in readers.remote {
            core.send(reader, Message::ReadIndexReply { ticket, index });
        }
    }

    fn on_heartbeat_reply(
        &mut self,
        core: &mut Core,
        place: usize,
        round: u64,
        (sent_at, support): (Instant, Duration),
    ) {
        let peer = &mut self.peers[place];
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
        self.maybe_probe_behind_appends(core, place);
    }

    /// Sends a heartbeat, with the commit index capped at the peer's `match_index`.
    pub(crate) fn send_heartbeat(&mut self, core: &mut Core, place: usize) {
        let round = self.rounds.number;
        let peer = &mut self.peers[place];
        let commit = core.commit.min(peer.matched);
        peer.heartbeat_at = core.now;
        peer.commit_told = peer.commit_told.max(commit);
        core.send(peer.id, Message::Heartbeat { commit, round, sent_at: core.now });
    }

    /// Returns the time at which a peer needs its next heartbeat.
    ///
    /// An append replaces a heartbeat only if the peer has responded since. Otherwise a peer with a
    /// stalled disk would look dead, and check-quorum would depose a healthy leader. Appends never
    /// replace the heartbeats that confirm a read round or renew a lease.
    fn heartbeat_due(&self, core: &Core, peer: &Progress) -> Instant {
        let owes_round = self.rounds.is_under_way() && peer.round < self.rounds.number;
        let since = if owes_round || core.config.lease.is_some() {
            peer.heartbeat_at
        } else {
            peer.heartbeat_at.max(peer.append_at.min(peer.heard_at))
        };
        since.after(core.config.heartbeat_interval)
    }

    /// Returns the latest time at which a quorum was known to be active (thesis 6.2).
    fn quorum_heard_at(&self, core: &Core) -> Instant {
        let heard_at = core.reached(|id| match self.place(id) {
            Some(place) => self.peers[place].heard_at,
            // The leader itself is always active.
            None => Instant::NEVER,
        });
        heard_at.expect("a membership has voters")
    }

    /// Returns the position of a peer in `peers`.
    pub(crate) fn place(&self, id: NodeId) -> Option<usize> {
        self.peers.iter().position(|peer| peer.id == id)
    }
}
