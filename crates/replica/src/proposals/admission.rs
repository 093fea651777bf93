//! Admission control: decides whether proposals are accepted, and handles each [`RejectReason`].
//!
//! # Full disks
//!
//! An accepted proposal cannot be rejected later. If a majority of the disks is full, it waits for
//! space, and its client never learns the outcome. The leader must therefore learn early about full
//! disks.
//!
//! - A member reports its full disk to all peers before it acknowledges the write that filled it.
//! - A leader reports when no majority has space. Its followers then reject proposals immediately.
//! - Reports expire unless they are repeated. A full member tries to allocate space with each
//!   report.
//! - A full leader transfers leadership, provided that the voters with space form a quorum.
//! - A full follower drops new entries, to keep the space that it needs to vote in an election. It
//!   still responds to heartbeats. The leader resends the entries, so the follower catches up once
//!   it has space.
//!
//! Proposals accepted before a report arrives wait for space, within the limits described next.
//!
//! # Overload
//!
//! An entry is *unsettled* until it is both committed and durable on the leader. Unsettled entries
//! stay in memory, so the leader limits their number and size. The limit is [`UNSETTLED_FACTOR`]
//! times one member's limit on pending proposals, so that a single member cannot exhaust it.
//!
//! At the limit, the leader rejects both local and forwarded proposals. The forwarding member then
//! rejects new proposals for a short time, and afterwards resends its batches. Overload thus ends
//! without intervention. If only the leader's disk is slow, leadership is transferred
//! (`slow_disk.rs`).
//!
//! The limit is checked before a proposal is added, so an idle leader accepts a proposal of any
//! size. Entries from earlier terms are limited only by number. An earlier leader accepted them
//! under the same limits.
//!
//! # Gaps
//!
//! If a forwarded batch is lost, the leader rejects the later ones (`dedup.rs`). The follower then
//! resends all batches from the gap onwards.

use std::collections::{BTreeMap, BTreeSet};

use quorate_log::{Block, Disk, Room};
use quorate_raft::{Instant, NodeId, PeerView, Term};

use crate::state_machine::StateMachine;
use crate::message::{Append, Body, PeerMessage};
use crate::replica::Replica;

/// What is known of the others' disks. See the module.
#[derive(Debug, Default)]
pub(crate) struct Rooms {
    /// The members that reported a full disk, and the time when the report expires.
    full: BTreeMap<NodeId, Instant>,
    /// The term whose leader said that it refuses proposals, and until when that counts.
    unwelcome: Option<(Term, Instant)>,
    /// When it is said again that there is no space here; nothing while there is some.
    told: Option<Instant>,
    /// Entries were dropped since the disk became full. Then all new ones are, the small ones too:
    /// the leader would take each that is stored for a sign that the others can follow.
    drops_entries: bool,
}

impl Rooms {
    /// Nobody leads who could say that there is no space.
    pub(crate) fn on_no_leader(&mut self) {
        self.unwelcome = None;
    }

    fn is_full(&self, now: Instant, member: NodeId) -> bool {
        self.full.get(&member).is_some_and(|until| now < *until)
    }
}

impl<D: Disk, M: StateMachine> Replica<D, M> {
    /// Returns whether there is disk space for proposals, both locally and, as far as is known, on
    /// a quorum.
    #[must_use]
    pub fn has_disk_space(&self, now: Instant) -> bool {
        if self.log.room() == Room::Full {
            return false;
        }
        if !self.raft.is_leader() {
            let is_unwelcome = |(term, until)| term == self.raft.term() && now < until;
            return !self.rooms.unwelcome.is_some_and(is_unwelcome);
        }
        self.is_quorum(|voter| !self.rooms.is_full(now, voter))
    }

    /// Returns the members whose disks are known to be full.
    pub fn members_with_full_disk(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        let own = (self.log.room() == Room::Full).then_some(self.raft.id());
        let is_member = |id: &NodeId| self.raft.membership().is_member(*id);
        let others = self.rooms.full.keys().copied().filter(is_member);
        own.into_iter().chain(others.filter(move |id| self.rooms.is_full(now, *id)))
    }

    /// Returns whether the voters that satisfy `holds` form a quorum.
    fn is_quorum(&self, holds: impl Fn(NodeId) -> bool) -> bool {
        let is_quorum = |voters: &BTreeSet<NodeId>| {
            voters.is_empty() || voters.len() < 2 * voters.iter().filter(|id| holds(**id)).count()
        };
        let membership = self.raft.membership();
        is_quorum(&membership.incoming) && is_quorum(&membership.outgoing)
    }

    /// Returns the time at which a member with a full disk next tries to allocate space.
    pub(crate) fn disk_full_deadline(&self) -> Option<Instant> {
        self.rooms.told.filter(|_| self.log.room() == Room::Full)
    }

    /// Reports a lack of disk space to all peers, if a report is due.
    pub(crate) fn maybe_report_disk_full(&mut self, now: Instant) {
        let is_full = self.log.room() == Room::Full;
        let leads = self.raft.is_leader();
        if !is_full && (!leads || self.has_disk_space(now)) {
            self.rooms.told = None;
            return;
        }
        if self.rooms.told.is_some_and(|again_at| now < again_at) {
            return;
        }
        // Wait until the second report. If all disks have the same size, the peers are about to
        // fill up too.
        if is_full && leads && self.rooms.told.is_some() {
            self.transfer_to_eligible(now, |_| true);
        }
        self.rooms.told = Some(now.after(self.election_timeout / REPORTS_PER_TIMEOUT));
        self.wants_space |= is_full;
        let (from, term) = (self.raft.id(), self.raft.term());
        let messages = self.raft.peers().map(|to| {
            let body = Body::ProposalsUnwelcome { is_full };
            PeerMessage { from, to, term, body }
        });
        self.effects.messages.extend(messages);
    }

    /// Replies to a member whose proposals find no space.
    pub(crate) fn refuse_for_space(&mut self, to: NodeId) {
        let is_full = self.log.room() == Room::Full;
        self.send(to, Body::ProposalsUnwelcome { is_full });
    }

    /// Starts a leadership transfer to a reachable voter that has disk space and satisfies
    /// `is_eligible`. Such voters must form a quorum without this member. Returns whether a
    /// transfer started.
    pub(crate) fn transfer_to_eligible(&mut self, now: Instant, is_eligible: impl Fn(&PeerView) -> bool) -> bool {
        let is_eligible = |peer: &PeerView| {
            let is_heard = now.since(peer.heard_at) < self.election_timeout;
            is_heard && !self.rooms.is_full(now, peer.id) && is_eligible(peer)
        };
        let eligible: Vec<_> = self.raft.peer_views().into_iter().filter(is_eligible).collect();
        if !self.is_quorum(|voter| eligible.iter().any(|peer| peer.id == voter)) {
            return false;
        }
        let voters = &self.raft.membership().incoming;
        let successors = eligible.iter().filter(|peer| voters.contains(&peer.id));
        let successor = successors.max_by_key(|peer| peer.matched).map(|peer| peer.id);
        // This fails only if another transfer is in progress.
        successor.is_some_and(|successor| self.transfer(now, Some(successor)).is_ok())
    }

    /// Records that a peer's disk is full, or that the leader rejects proposals for lack of space.
    pub(crate) fn on_disk_full(&mut self, now: Instant, from: NodeId, term: Term, is_full: bool) {
        if self.raft.term() != term {
            return;
        }
        let until = now.after(self.election_timeout * REPORT_EXPIRY_TIMEOUTS);
        if is_full && self.raft.peers().any(|peer| peer == from) {
            self.rooms.full.insert(from, until);
        }
        if self.raft.leader() == Some(from) {
            self.rooms.unwelcome = Some((term, until));
        }
    }

    /// Returns whether this member has space for the new entries of an append.
    pub(crate) fn can_store(&mut self, append: &Append) -> bool {
        if self.log.room() == Room::Enough {
            self.rooms.drops_entries = false;
            return true;
        }
        let is_new = |block: &&Block| self.raft.term_at(block.last().index) != Some(block.term());
        let mut new = append.blocks.iter().filter(is_new).peekable();
        if new.peek().is_none() {
            return true;
        }
        let can_store = !self.rooms.drops_entries && self.log.has_room_for(new);
        self.rooms.drops_entries = !can_store;
        can_store
    }
}

/// The number of disk-full reports per election timeout. Some reports may be lost.
const REPORTS_PER_TIMEOUT: u32 = 8;

/// The lifetime of a disk-full report, in election timeouts.
const REPORT_EXPIRY_TIMEOUTS: u32 = 2;
