//! Admission control: decides whether proposals are accepted, or else gives a [`RejectReason`].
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

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_log::{Block, Disk, DiskSpace, Log};
use quorate_raft::{Index, Instant, NodeId, Raft, Term};

use crate::context::Context;
use crate::error::EnqueueError;
use crate::message::{Append, RejectReason};
use crate::proposals::dedup::BatchOrder;
use crate::proposals::own::OwnProposals;
use crate::retry::Retry;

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
    /// True if the next poll should try to allocate disk space.
    wants_space: bool,
    /// The limits on one member's pending proposals.
    proposals_max: u64,
    proposal_bytes_max: u64,
}

/// A lack of disk space, which this member must report to all peers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpaceReport {
    /// True if this member's own disk is full.
    pub(crate) is_full: bool,
    /// True if this leader should first transfer its leadership.
    pub(crate) wants_transfer: bool,
}

impl Admission {
    pub(crate) fn new(
        election_timeout: Duration,
        proposals_max: u64,
        proposal_bytes_max: u64,
    ) -> Self {
        Self {
            full: BTreeMap::new(),
            report: Retry::new(election_timeout / REPORTS_PER_TIMEOUT),
            drops_entries: false,
            term: Term::ZERO,
            unsettled: VecDeque::new(),
            bytes: 0,
            disk_full_pause: Retry::new(election_timeout * REPORT_EXPIRY_TIMEOUTS),
            overload_pause: Retry::new(election_timeout / OVERLOAD_RETRY_DIVISOR),
            wants_space: false,
            proposals_max,
            proposal_bytes_max,
        }
    }

    /// Accepts proposals again, because the leader that reported overload or a lack of space is
    /// gone.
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

    /// Forgets the blocks up to index `settled`, and returns the size of the remaining blocks that
    /// were appended in `term`.
    fn release_settled(&mut self, term: Term, settled: Index) -> u64 {
        if self.term != term {
            return 0;
        }

        while let Some((_, bytes)) = self.unsettled.pop_front_if(|(last, _)| *last <= settled) {
            self.bytes -= bytes;
        }
        self.bytes
    }

    /// Returns whether a peer has recently reported a full disk.
    pub(crate) fn is_full(&self, now: Instant, member: NodeId) -> bool {
        self.full.get(&member).is_some_and(|until| now < *until)
    }

    /// Decides whether this member accepts further proposals from its clients.
    pub(super) fn admit_own(
        &mut self,
        context: &Context<'_>,
        own_proposals: &OwnProposals,
    ) -> Result<(), EnqueueError> {
        let is_queue_full = own_proposals.count() >= self.proposals_max
            || own_proposals.bytes() >= self.proposal_bytes_max;
        if is_queue_full || self.check_overload(context) {
            return Err(EnqueueError::Overloaded);
        }
        if !self.request_space(context) {
            return Err(EnqueueError::DiskFull);
        }

        Ok(())
    }

    /// Decides whether this leader accepts a forwarded batch that is not a duplicate.
    pub(crate) fn admit_forwarded(
        &mut self,
        context: &Context<'_>,
        order: BatchOrder,
    ) -> Result<(), RejectReason> {
        if !self.request_space(context) {
            return Err(RejectReason::DiskFull { is_full: context.disk_space == DiskSpace::Full });
        }
        if self.check_overload(context) {
            return Err(RejectReason::Overloaded);
        }
        if let BatchOrder::Gap { through } = order {
            return Err(RejectReason::Gap { through });
        }

        Ok(())
    }

    /// Returns whether there is disk space for a request. Each rejected request triggers another
    /// attempt to allocate space.
    pub(crate) fn request_space(&mut self, context: &Context<'_>) -> bool {
        let has_space = self.has_disk_space(context);
        self.wants_space |= !has_space;
        has_space
    }

    /// Returns whether the log should try to allocate space, and clears that request.
    pub(crate) fn take_space_request(&mut self) -> bool {
        std::mem::take(&mut self.wants_space)
    }

    /// Records that a peer has reported its full disk.
    pub(super) fn on_full_disk(&mut self, context: &Context<'_>, from: NodeId) {
        if context.is_peer(from) {
            let until = context.now.after(context.election_timeout * REPORT_EXPIRY_TIMEOUTS);
            self.full.insert(from, until);
        }
    }

    /// Rejects proposals for a while, because the leader has reported a lack of disk space.
    pub(super) fn pause_for_space(&mut self, context: &Context<'_>) {
        self.disk_full_pause.start_for(context.raft.term(), context.now);
    }

    /// Rejects proposals for a while, because the leader is overloaded. Returns the pause's timer.
    pub(super) fn pause_for_overload(&mut self, now: Instant) -> &Retry {
        self.overload_pause.start(now);
        &self.overload_pause
    }

    /// Returns whether there is disk space for proposals, both locally and, as far as is known, on
    /// a quorum.
    pub(crate) fn has_disk_space(&self, context: &Context<'_>) -> bool {
        if context.disk_space == DiskSpace::Full {
            return false;
        }
        if !context.raft.is_leader() {
            return self.disk_full_pause.is_due_for(&context.raft.term(), context.now);
        }

        let has_space = |voter| !self.is_full(context.now, voter);
        if self.full.keys().copied().all(has_space) {
            return true;
        }

        // Find the peers that have been silent for longer than the lifetime of a report. A new
        // leader regards all peers as heard at the start of its term.
        let silence_max = context.election_timeout * REPORT_EXPIRY_TIMEOUTS;
        let mut silent_peers = context.raft.peer_views();
        silent_peers.retain(|peer| silence_max <= context.now.since(peer.heard_at));
        let responds = |voter| silent_peers.iter().all(|peer| peer.id != voter);

        // Assume that a silent voter has no space. Make an exception if the voters that respond are
        // no quorum: the problem is then not disk space, and this leader will step down.
        let membership = context.raft.membership();
        let has_quorum = membership.is_quorum(responds);
        membership.is_quorum(|voter| has_space(voter) && (responds(voter) || !has_quorum))
    }

    /// Returns the members whose disks are known to be full.
    pub(crate) fn members_with_full_disk(&self, context: &Context<'_>) -> Vec<NodeId> {
        let own_id = (context.disk_space == DiskSpace::Full).then_some(context.raft.id());
        let is_member = |id: &NodeId| context.raft.membership().is_member(*id);
        let peers = self.full.keys().copied().filter(is_member);
        own_id.into_iter().chain(peers.filter(|id| self.is_full(context.now, *id))).collect()
    }

    /// Returns the time at which a member with a full disk next tries to allocate space.
    pub(crate) fn deadline(&self, disk_space: DiskSpace) -> Option<Instant> {
        self.report.deadline().filter(|_| disk_space == DiskSpace::Full)
    }

    /// Returns the report of a lack of disk space, if one is due.
    pub(crate) fn poll_space(&mut self, context: &Context<'_>) -> Option<SpaceReport> {
        let is_full = context.disk_space == DiskSpace::Full;
        let is_leader = context.raft.is_leader();
        let lacks_space = is_full || (is_leader && !self.has_disk_space(context));
        if !lacks_space {
            self.report.reset();
            return None;
        }
        if !self.report.is_due(context.now) {
            return None;
        }

        // Ask for a leadership transfer only from the second report on. If all disks have the same
        // size, the peers' disks fill up before the second report, and a transfer would not help.
        let is_repeated = self.report.deadline().is_some();
        self.report.start(context.now);
        self.wants_space |= is_full;
        Some(SpaceReport { is_full, wants_transfer: is_full && is_leader && is_repeated })
    }

    /// Decides whether this follower has the disk space to accept an append. Once it has dropped
    /// new entries, it drops all further ones until the disk has enough space again.
    pub(crate) fn admit_append(
        &mut self,
        context: &Context<'_>,
        log: &Log<impl Disk>,
        append: &Append,
    ) -> bool {
        if context.disk_space == DiskSpace::Enough {
            self.drops_entries = false;
            return true;
        }

        // Accept an append without new entries, such as a heartbeat, because it needs no space.
        let is_new =
            |block: &&Block| context.raft.term_at(block.last().index) != Some(block.term());
        let mut new_blocks = append.blocks.iter().filter(is_new).peekable();
        if new_blocks.peek().is_none() {
            return true;
        }

        let is_admitted = !self.drops_entries && log.has_space_for(new_blocks);
        self.drops_entries = !is_admitted;
        is_admitted
    }

    /// Returns whether the leader is overloaded. A leader recounts its unsettled entries, and a
    /// follower relies on the last rejection that it received.
    fn check_overload(&mut self, context: &Context<'_>) -> bool {
        if !context.raft.is_leader() {
            return !self.overload_pause.is_due(context.now);
        }
        self.check_unsettled_limit(context.raft, UNSETTLED_FACTOR)
    }

    /// Forgets the blocks that have settled. Returns whether the remaining entries have reached
    /// `factor` times one member's limit on pending proposals, in number or in bytes.
    pub(crate) fn check_unsettled_limit(&mut self, raft: &Raft, factor: u64) -> bool {
        let settled = raft.commit_index().min(raft.durable_index());
        let bytes = self.release_settled(raft.term(), settled);
        raft.last().index.since(settled) >= factor.saturating_mul(self.proposals_max)
            || bytes >= factor.saturating_mul(self.proposal_bytes_max)
    }
}
