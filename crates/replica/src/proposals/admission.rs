//! Admission control: decides whether proposals are accepted, and handles each [`RejectReason`].
//!
//! # Full disks
//!
//! An accepted proposal cannot be rejected later. If a majority of the disks is full, the proposal
//! waits for space, and its client receives no reply meanwhile. The leader must therefore learn
//! about full disks before it accepts more proposals.
//!
//! - A member reports its full disk to all peers before it acknowledges the write that filled it.
//! - A leader reports when no majority has space. Its followers then reject proposals immediately.
//!   If a voter has been silent for the lifetime of a report, the leader assumes it has no space.
//! - Reports expire unless they are repeated. Each time a member reports its full disk, it also
//!   tries to allocate space again.
//! - A leader with a full disk transfers leadership, provided that the voters with space form a
//!   quorum.
//! - A follower with a full disk drops new entries, to reserve space for persisting a vote. It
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
//! size. Entries from earlier terms are charged against the limit on entries, but not the limit on
//! bytes. Their size is still bounded, because an earlier leader accepted them under the same
//! limits.
//!
//! # Gaps
//!
//! If a forwarded batch is lost, the leader rejects the later ones (`dedup.rs`). The follower then
//! resends all batches from the gap onwards.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_log::{Block, Disk, DiskSpace};
use quorate_raft::{Index, Instant, NodeId, PeerView, Term};

use crate::message::{Append, Body, RejectReason};
use crate::proposals::dedup::BatchOrder;
use crate::replica::Replica;
use crate::retry::Retry;
use crate::state_machine::RawStateMachine;

/// The number of disk-full reports per election timeout. Some reports may be lost.
const REPORTS_PER_TIMEOUT: u32 = 8;

/// The lifetime of a disk-full report, in election timeouts.
const REPORT_EXPIRY_TIMEOUTS: u32 = 2;

/// The leader's limit on unsettled entries, as a multiple of one member's limit on pending
/// proposals.
const UNSETTLED_FACTOR: u64 = 2;

/// After an overload rejection, a follower rejects proposals for the election timeout divided by
/// this number.
const OVERLOAD_RETRY_DIVISOR: u32 = 2;

/// The maximum number of resends for the same gap in one election timeout.
const GAP_RESENDS_PER_TIMEOUT: u32 = 8;

/// The state of admission control.
#[derive(Debug)]
pub(crate) struct Admission {
    /// The members that reported a full disk, each with the expiry time of its report.
    full: BTreeMap<NodeId, Instant>,
    /// The timer for repeating this member's report. It runs only while disk space is lacking.
    report: Retry,
    /// True if entries were dropped since the disk became full. Even entries that would fit are
    /// then dropped, because acknowledging them would make the leader resume sending at full speed.
    drops_entries: bool,
    /// The term in which the `unsettled` blocks were appended.
    term: Term,
    /// The last index and the size of each unsettled block.
    unsettled: VecDeque<(Index, u64)>,
    /// The total size of the unsettled blocks.
    bytes: u64,
    /// The period during which this follower rejects proposals because the leader reported a lack
    /// of disk space. The key is the leader's term.
    disk_full_pause: Retry<Term>,
    /// The period during which this follower rejects proposals because the leader reported
    /// overload.
    overload_pause: Retry,
    /// The timer that suppresses duplicate resends, keyed by the sequence number before the gap.
    gap_resend: Retry<u64>,
}

impl Admission {
    pub(crate) fn new(election_timeout: Duration) -> Self {
        Self {
            full: BTreeMap::new(),
            report: Retry::new(election_timeout / REPORTS_PER_TIMEOUT),
            drops_entries: false,
            term: Term::ZERO,
            unsettled: VecDeque::new(),
            bytes: 0,
            disk_full_pause: Retry::new(election_timeout * REPORT_EXPIRY_TIMEOUTS),
            overload_pause: Retry::new(election_timeout / OVERLOAD_RETRY_DIVISOR),
            gap_resend: Retry::new(election_timeout / GAP_RESENDS_PER_TIMEOUT),
        }
    }

    /// Ends the pauses caused by the previous leader.
    pub(crate) fn on_no_leader(&mut self) {
        self.disk_full_pause.reset();
        self.overload_pause.reset();
    }

    /// Records a block that this leader appended in `term`.
    pub(crate) fn on_appended(&mut self, term: Term, block: &Block) {
        if self.term != term {
            self.term = term;
            self.bytes = 0;
            self.unsettled.clear();
            self.overload_pause.reset();
        }

        self.unsettled.push_back((block.last().index, block.bytes_len()));
        self.bytes += block.bytes_len();
    }

    /// Returns the bytes appended in `term` after index `settled`.
    fn bytes_after(&mut self, term: Term, settled: Index) -> u64 {
        if self.term != term {
            return 0;
        }

        while let Some((_, bytes)) = self.unsettled.pop_front_if(|(last, _)| *last <= settled) {
            self.bytes -= bytes;
        }
        self.bytes
    }

    fn is_full(&self, now: Instant, member: NodeId) -> bool {
        self.full.get(&member).is_some_and(|until| now < *until)
    }
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Decides whether this leader accepts a forwarded batch that is not a duplicate.
    pub(crate) fn admit_forwarded(
        &mut self,
        now: Instant,
        order: BatchOrder,
    ) -> Result<(), RejectReason> {
        if !self.has_disk_space(now) {
            self.wants_space = true;
            return Err(RejectReason::DiskFull {
                is_full: self.log.disk_space() == DiskSpace::Full,
            });
        }
        if self.is_overloaded(now) {
            return Err(RejectReason::Overloaded);
        }
        if let BatchOrder::Gap { through } = order {
            return Err(RejectReason::Gap { through });
        }

        Ok(())
    }

    /// Handles [`Body::ProposalsRejected`].
    pub(crate) fn on_rejected(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        reason: RejectReason,
    ) {
        if self.raft.term() != term {
            return;
        }

        let is_full = reason == RejectReason::DiskFull { is_full: true };
        if is_full && self.raft.peers().any(|peer| peer == from) {
            let until = now.after(self.election_timeout * REPORT_EXPIRY_TIMEOUTS);
            self.admission.full.insert(from, until);
        }

        if self.raft.leader() != Some(from) {
            return;
        }
        if !matches!(reason, RejectReason::Gap { .. }) {
            self.monitor.on_proposals_delayed();
        }

        match reason {
            RejectReason::DiskFull { .. } => self.admission.disk_full_pause.start_for(term, now),
            RejectReason::Overloaded if !self.raft.is_leader() => {
                self.admission.overload_pause.start(now);
                self.resend.expire_with(&self.admission.overload_pause);
            }
            // The leader rejects every batch after a gap, but one resend is enough.
            RejectReason::Gap { through }
                if self.admission.gap_resend.is_due_for(&through, now) =>
            {
                self.admission.gap_resend.start_for(through, now);
                self.own.on_gap(term, through);
            }
            RejectReason::Overloaded | RejectReason::Gap { .. } => {}
        }
    }

    /// Returns whether there is disk space for proposals, both locally and, as far as is known, on
    /// a quorum.
    #[must_use]
    pub fn has_disk_space(&self, now: Instant) -> bool {
        if self.log.disk_space() == DiskSpace::Full {
            return false;
        }
        if !self.raft.is_leader() {
            return self.admission.disk_full_pause.is_due_for(&self.raft.term(), now);
        }

        let has_space = |voter| !self.admission.is_full(now, voter);
        if self.admission.full.keys().copied().all(has_space) {
            return true;
        }

        // A new leader regards all peers as heard at the start of its term.
        let silence_max = self.election_timeout * REPORT_EXPIRY_TIMEOUTS;
        let mut silent = self.raft.peer_views();
        silent.retain(|peer| silence_max <= now.since(peer.heard_at));
        let responds = |voter| silent.iter().all(|peer| peer.id != voter);

        // If no quorum responds, then disk space is not the cause, and this leader steps down.
        let has_quorum = self.is_quorum(responds);
        self.is_quorum(|voter| has_space(voter) && (responds(voter) || !has_quorum))
    }

    /// Returns the members whose disks are known to be full.
    pub fn members_with_full_disk(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        let own = (self.log.disk_space() == DiskSpace::Full).then_some(self.raft.id());
        let is_member = |id: &NodeId| self.raft.membership().is_member(*id);
        let others = self.admission.full.keys().copied().filter(is_member);
        own.into_iter().chain(others.filter(move |id| self.admission.is_full(now, *id)))
    }

    /// Returns whether the voters that satisfy `holds` form a quorum.
    pub(crate) fn is_quorum(&self, holds: impl Fn(NodeId) -> bool) -> bool {
        let is_quorum = |voters: &BTreeSet<NodeId>| {
            voters.is_empty() || voters.len() < 2 * voters.iter().filter(|id| holds(**id)).count()
        };
        let membership = self.raft.membership();
        is_quorum(&membership.incoming) && is_quorum(&membership.outgoing)
    }

    /// Returns the time at which a member with a full disk next tries to allocate space.
    pub(crate) fn disk_full_deadline(&self) -> Option<Instant> {
        self.admission.report.deadline().filter(|_| self.log.disk_space() == DiskSpace::Full)
    }

    /// Reports a lack of disk space to all peers, if a report is due.
    pub(crate) fn maybe_report_disk_full(&mut self, now: Instant) {
        let is_full = self.log.disk_space() == DiskSpace::Full;
        let leads = self.raft.is_leader();
        if !is_full && (!leads || self.has_disk_space(now)) {
            self.admission.report.reset();
            return;
        }

        if !self.admission.report.is_due(now) {
            return;
        }

        // Transfer leadership only from the second report on. If all disks have the same size, the
        // peers fill up by then too, and a transfer would not help.
        if is_full && leads && self.admission.report.deadline().is_some() {
            self.transfer_to_eligible(now, |_| true);
        }

        self.admission.report.start(now);
        self.wants_space |= is_full;
        for to in self.raft.peers().collect::<Vec<_>>() {
            self.send(to, Body::ProposalsRejected { reason: RejectReason::DiskFull { is_full } });
        }
    }

    /// Starts a leadership transfer to a reachable voter that can serve and satisfies
    /// `is_eligible`. Such voters must form a quorum without this member. Returns whether a
    /// transfer started.
    pub(crate) fn transfer_to_eligible(
        &mut self,
        now: Instant,
        is_eligible: impl Fn(&PeerView) -> bool,
    ) -> bool {
        let is_eligible = |peer: &PeerView| {
            let is_heard = now.since(peer.heard_at) < self.election_timeout;
            let can_serve =
                !self.admission.is_full(now, peer.id) && !self.is_impaired(now, peer.id);
            is_heard && can_serve && is_eligible(peer)
        };

        let eligible: Vec<_> = self.raft.peer_views().into_iter().filter(is_eligible).collect();
        if !self.is_quorum(|voter| eligible.iter().any(|peer| peer.id == voter)) {
            return false;
        }

        let voters = &self.raft.membership().incoming;
        let successors = eligible.iter().filter(|peer| voters.contains(&peer.id));
        let successor = successors.max_by_key(|peer| peer.match_index).map(|peer| peer.id);
        // This fails only if another transfer is in progress.
        successor.is_some_and(|successor| self.transfer(now, Some(successor)).is_ok())
    }

    /// Returns whether this member has space for the new entries of an append.
    pub(crate) fn can_store(&mut self, append: &Append) -> bool {
        if self.log.disk_space() == DiskSpace::Enough {
            self.admission.drops_entries = false;
            return true;
        }

        let is_new = |block: &&Block| self.raft.term_at(block.last().index) != Some(block.term());
        let mut new = append.blocks.iter().filter(is_new).peekable();
        if new.peek().is_none() {
            return true;
        }

        let can_store = !self.admission.drops_entries && self.log.has_space_for(new);
        self.admission.drops_entries = !can_store;
        can_store
    }

    /// Returns whether the leader is known to be overloaded.
    pub(crate) fn is_overloaded(&mut self, now: Instant) -> bool {
        if !self.raft.is_leader() {
            return !self.admission.overload_pause.is_due(now);
        }
        self.unsettled_reaches(UNSETTLED_FACTOR)
    }

    /// Returns whether this leader's unsettled entries have reached `factor` times one member's
    /// limit.
    pub(crate) fn unsettled_reaches(&mut self, factor: u64) -> bool {
        let settled = self.raft.commit_index().min(self.raft.durable_index());
        let bytes = self.admission.bytes_after(self.raft.term(), settled);
        self.raft.last().index.since(settled) >= factor.saturating_mul(self.proposals_max)
            || bytes >= factor.saturating_mul(self.proposal_bytes_max)
    }
}
