//! The [`Replica`] type, its inputs and its accessors.

mod apply;
pub(crate) mod pull;
mod ready;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_log::{Block, Disk, Log, Sequence, Synced};
use quorate_raft::{
    EntryId, Envelope, Index, Input, Instant, Message, NodeId, Raft, ReadReady, ReadTicket,
    Receipt, Status, Term, TransferError, WantedSnapshot,
};

use crate::availability::Monitor;
use crate::availability::priority::Priorities;
use crate::consistency::Checks;
use crate::effects::{Effects, EnqueueError};
use crate::history::HistoryState;
use crate::limits::Limits;
use crate::membership::Members;
use crate::membership::changes::MembershipHistory;
use crate::message::{Body, PeerMessage};
use crate::proposals::OwnProposals;
use crate::proposals::admission::Admission;
use crate::proposals::dedup::AppliedProposals;
use crate::proposals::dedup::ForwardDedup;
use crate::proposals::progress::Positions;
use crate::proposals::slow_disk::SlowDiskDetector;
use crate::reads::{BoundedRead, StateAge};
use crate::replacement::PeerDirectories;
use crate::retry::Retry;
use crate::snapshot::Snapshots;
use crate::snapshot::install::Install;
use crate::snapshot::serve::PartRequest;
use crate::state_machine::RawStateMachine;
use crate::upgrade::Versions;

/// A cluster member without threads, sockets or clocks. See the crate documentation.
///
/// Call [`Self::poll`] after every `&mut self` method except [`Self::pull`].
///
/// The methods are grouped by topic:
/// - `replica/`: inputs, the main loop (`ready.rs`), applying entries, appends for peers, the
///   ability to serve clients (`availability.rs`), and leader priorities (`priority.rs`).
/// - `startup/`: opening and recovery.
/// - `proposals/`: forwarding, admission control, progress and slow disk detection.
/// - `membership/`: membership changes, lost data directories and the cluster version.
/// - `snapshot/`: writing, serving, fetching and installing snapshots.
/// - `history.rs`: the separation of different histories.
/// - `consistency.rs`: comparison of state digests.
#[derive(Debug)]
pub struct Replica<D: Disk, M: RawStateMachine> {
    /// The cluster id, which is constant within an incarnation.
    pub(crate) cluster: u64,
    pub(crate) history: HistoryState,
    /// See [`crate::Setup::authenticates_peers`].
    pub(crate) authenticates_peers: bool,
    pub(crate) raft: Raft,
    pub(crate) log: Log<D>,
    /// The state machine, or `None` while a job or `install` owns it.
    pub(crate) machine: Option<Box<M>>,
    /// True once the state machine has returned a digest other than 0.
    pub(crate) has_digest: bool,
    /// The result of [`RawStateMachine::is_full`] after the last job.
    pub(crate) is_machine_full: bool,
    /// True if the state machine has deferred work.
    pub(crate) needs_maintenance: bool,
    /// The result of [`RawStateMachine::retains_too_much`] after the last job.
    pub(crate) retains_too_much: bool,
    /// The result of [`RawStateMachine::wants_checkpoint`] after the last job.
    pub(crate) wants_checkpoint: bool,
    /// True if the state machine has discarded its state, after which a restore or an entry failed.
    pub(crate) is_discarded: bool,
    /// The last entry that the state machine has failed to apply. Readers may have seen all earlier
    /// ones, so the state that replaces it must not be older.
    pub(crate) failed_index: Index,
    /// True if that entry has had no effect, and waits until a damaged value file is repaired.
    pub(crate) awaits_values: bool,
    /// The backups that wait for the state machine.
    backups: VecDeque<crate::machine::apply_job::BackupRequest>,
    /// The peer's checkpoint that is being installed.
    pub(crate) install: Option<Install<D, M>>,
    /// The peers for which entries are being read from disk.
    pub(crate) reading_for: BTreeSet<NodeId>,
    /// The payloads of the entries that are currently being passed to the core. The core itself
    /// sees only their indexes and terms.
    ///
    /// The field is used in three steps, and no other input may reach the core between them:
    /// 1. `receive` or `append_as_leader` passes entries to the core and stages their blocks. The
    ///    blocks are consecutive and have their final indexes and terms.
    /// 2. The same method calls `process_ready`. The core requests at most one write, which covers
    ///    all of these entries or a suffix. `payloads` removes the blocks from this field and
    ///    asserts that they match the write.
    /// 3. `process_ready` discards any remaining blocks, such as those of a rejected append.
    ///
    /// The field is therefore empty whenever a public method returns.
    pub(crate) staged: Vec<Block>,
    /// The log writes that are not yet durable.
    pub(crate) writes: VecDeque<(Sequence, Receipt)>,
    /// A log reset that is not yet durable, with the snapshot's last index. Once the reset is
    /// durable, the log is compacted up to that index.
    pub(crate) reset: Option<(Sequence, Index)>,
    /// The core's pending request for a snapshot.
    pub(crate) wanted: Option<WantedSnapshot>,
    pub(crate) snapshots: Snapshots<D>,
    /// The last entry applied.
    pub(crate) applied: EntryId,
    /// The last applied membership, with the index of its entry.
    pub(crate) membership: (Index, Members),
    pub(crate) membership_history: MembershipHistory,
    pub(crate) peer_directories: PeerDirectories,
    pub(crate) versions: Versions,
    /// The decoded membership entries in `staged`. This field is filled and emptied together with
    /// `staged`.
    pub(crate) staged_members: Vec<(Index, Members)>,
    pub(crate) applied_proposals: AppliedProposals,
    pub(crate) checks: Checks,
    /// Confirmed reads whose index is not applied yet, by index.
    pub(crate) reads: VecDeque<ReadReady>,
    pub(crate) fresh: StateAge,
    pub(crate) own: OwnProposals,
    pub(crate) positions: Positions,
    pub(crate) dedup: ForwardDedup,
    /// The timer for resending forwarded batches, keyed by the oldest sequence number in flight.
    pub(crate) resend: Retry<u64>,
    pub(crate) admission: Admission,
    pub(crate) slow_disk: SlowDiskDetector,
    pub(crate) monitor: Monitor,
    pub(crate) priorities: Priorities,
    /// True if the next poll should try to allocate disk space.
    pub(crate) wants_space: bool,
    pub(crate) election_timeout: Duration,
    pub(crate) proposals_max: u64,
    pub(crate) proposal_bytes_max: u64,
    pub(crate) limits: Limits,
    pub(crate) effects: Effects<D, M, M::Reply>,
}

/// The recovered state and the settings from which a replica is constructed.
pub(crate) struct Parts<D: Disk, M> {
    pub(crate) cluster: u64,
    pub(crate) history: HistoryState,
    pub(crate) authenticates_peers: bool,
    pub(crate) raft: Raft,
    pub(crate) log: Log<D>,
    pub(crate) machine: M,
    pub(crate) snapshots: Snapshots<D>,
    pub(crate) applied: EntryId,
    pub(crate) membership: (Index, Members),
    pub(crate) membership_history: MembershipHistory,
    pub(crate) applied_proposals: AppliedProposals,
    pub(crate) checks: Checks,
    pub(crate) versions: Versions,
    pub(crate) leader_priority: u32,
    pub(crate) incarnation: u64,
    pub(crate) election_timeout: Duration,
    pub(crate) proposals_max: u64,
    pub(crate) proposal_bytes_max: u64,
    pub(crate) limits: Limits,
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    pub(crate) fn new(parts: Parts<D, M>) -> Self {
        let recovered = parts.raft.last().index;
        Self {
            cluster: parts.cluster,
            history: parts.history,
            authenticates_peers: parts.authenticates_peers,
            raft: parts.raft,
            log: parts.log,
            machine: Some(Box::new(parts.machine)),
            has_digest: false,
            is_machine_full: false,
            needs_maintenance: false,
            retains_too_much: false,
            wants_checkpoint: false,
            is_discarded: false,
            failed_index: Index::ZERO,
            awaits_values: false,
            backups: VecDeque::new(),
            install: None,
            reading_for: BTreeSet::new(),
            snapshots: parts.snapshots,
            staged: Vec::new(),
            writes: VecDeque::new(),
            reset: None,
            wanted: None,
            applied: parts.applied,
            membership: parts.membership,
            membership_history: parts.membership_history,
            peer_directories: PeerDirectories::new(parts.election_timeout),
            versions: parts.versions,
            staged_members: Vec::new(),
            applied_proposals: parts.applied_proposals,
            checks: parts.checks,
            reads: VecDeque::new(),
            fresh: StateAge::default(),
            own: OwnProposals::new(parts.incarnation, parts.limits),
            positions: Positions::default(),
            dedup: ForwardDedup::default(),
            resend: Retry::new(parts.election_timeout),
            admission: Admission::new(parts.election_timeout),
            slow_disk: SlowDiskDetector::new(parts.election_timeout),
            monitor: Monitor::new(parts.election_timeout, recovered),
            priorities: Priorities::new(parts.leader_priority, parts.election_timeout),
            wants_space: false,
            election_timeout: parts.election_timeout,
            proposals_max: parts.proposals_max,
            proposal_bytes_max: parts.proposal_bytes_max,
            limits: parts.limits,
            effects: Effects::default(),
        }
    }

    /// Returns the cluster id. It equals the id in [`crate::Setup::identity`] unless a new cluster
    /// was forced.
    #[must_use]
    pub fn cluster(&self) -> u64 {
        self.cluster
    }

    /// Returns the time at which [`Self::timeout`] must be called.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        [
            self.resend.deadline(),
            self.fetch_deadline(),
            self.snapshots.deadline(),
            self.snapshots.verification.deadline(),
            self.check_deadline(),
            self.disk_full_deadline(),
            self.monitor.deadline(),
        ]
        .into_iter()
        .flatten()
        .fold(self.raft.deadline(), Instant::min)
    }

    /// Handles expired timers. Calling it before the deadline is harmless.
    pub fn timeout(&mut self, now: Instant) {
        self.raft.step(now, Input::Timeout);
        self.process_ready();
        self.maybe_resend(now);
    }

    /// Handles a message from a peer.
    pub fn receive(&mut self, now: Instant, message: PeerMessage) {
        let PeerMessage { from, history, .. } = message;
        if history == self.history() {
            self.on_message(now, message);
        } else if self.contacted(now, from, history) {
            self.on_message(now, message);
            self.maybe_follow_history(from, history);
        }
    }

    fn on_message(&mut self, now: Instant, message: PeerMessage) {
        let PeerMessage { from, to, term, body, .. } = message;
        if term == self.raft.term() {
            self.peer_directories.on_message(from, term);
        }

        match body {
            // The leader repeats this message until its transfer times out.
            Body::Raft(Message::TimeoutNow) if !self.can_take_over(now, from) => {}
            Body::Raft(message) => self.step(now, Envelope { from, to, term, message }),
            Body::Append(append) => {
                if (term, Some(from)) == (self.raft.term(), self.raft.leader()) {
                    self.monitor.on_append(term, append.commit_index);
                }

                if !self.can_store(&append) {
                    return;
                }

                let Some(split) = self.split_append(append) else { return };
                self.staged = split.blocks;
                self.staged_members = split.members;
                let message = Message::Append(split.core);
                self.step(now, Envelope { from, to, term, message });
                self.maybe_report_received(now, from);
            }
            Body::Received { index } if term == self.raft.term() => {
                self.raft.on_received(now, from, index);
                self.process_ready();
            }
            Body::Received { .. } => {}
            Body::Proposals(proposals) => self.on_proposals(now, from, term, proposals),
            Body::ProposalsRejected { reason } => self.on_rejected(now, from, term, reason),
            Body::Lag { lag, wants_reply } => self.on_lag(now, from, lag, wants_reply),
            Body::Priority(report) => self.on_priority(now, from, term, report),
            Body::SnapshotRequest { last_included, delta, offset, accepts_damage } => {
                let request = PartRequest { last_included, delta, offset, accepts_damage };
                self.on_snapshot_request(now, from, request);
            }
            Body::SnapshotChunk(chunk) => self.on_snapshot_chunk(now, from, chunk),
            Body::Digest { index, digest } => self.on_digest(now, from, index, digest),
        }
    }

    /// Queues a message with the current term.
    pub(crate) fn send(&mut self, to: NodeId, body: Body) {
        self.effects.messages.push(self.message(to, self.raft.term(), body));
    }

    /// Returns a message from this member.
    pub(crate) fn message(&self, to: NodeId, term: Term, body: Body) -> PeerMessage {
        PeerMessage { from: self.raft.id(), to, term, history: self.history(), body }
    }

    fn step(&mut self, now: Instant, envelope: Envelope) {
        self.raft.step(now, Input::Receive(envelope));
        self.process_ready();
    }

    /// Handles a new connection to `peer`.
    pub fn connected(&mut self, now: Instant, peer: NodeId) {
        self.peer_directories.on_connected(peer);
        self.raft.step(now, Input::Connected(peer));
        self.process_ready();

        if self.raft.leader() == Some(peer) {
            self.own.rewind();
        }
    }

    /// Handles the loss of the connection to `peer`.
    pub fn disconnected(&mut self, now: Instant, peer: NodeId) {
        self.versions.on_disconnected(now, peer);
        self.raft.step(now, Input::Disconnected(peer));
        self.process_ready();
    }

    /// Handles the completion of [`Effects::job`].
    pub fn synced(&mut self, now: Instant, synced: Synced<D>) {
        let durable = self.log.finish_sync(synced);

        // Report a full disk before acknowledging the write, so that the leader knows of the full
        // disk before the client's next proposal.
        self.maybe_report_disk_full(now);

        let mut receipt = None;
        while let Some((_, done)) = self.writes.pop_front_if(|(sequence, _)| *sequence <= durable) {
            receipt = Some(done);
        }

        if let Some((_, last_included)) = self.reset.take_if(|(reset, _)| *reset <= durable) {
            // Free the entries that the snapshot replaced.
            self.compact(last_included);
        }

        if let Some(receipt) = receipt {
            self.raft.step(now, Input::Persisted(receipt));
            self.process_ready();
        }
    }

    /// Queues client commands, which [`Self::poll`] then proposes in order. The commands get
    /// consecutive sequence numbers, which identify them in [`Effects::replies`]. Returns the first
    /// number.
    ///
    /// Commands wait while there is no leader, and are resent after a leader change. Each is
    /// applied at most once. Unless it is [abandoned](Self::abandon) or this member stops, each
    /// gets a reply or is covered by [`Effects::unanswered`].
    ///
    /// # Errors
    /// Fails if this member or the leader is overloaded, or if disk space is lacking. No command is
    /// queued in that case.
    pub fn enqueue(
        &mut self,
        now: Instant,
        commands: impl IntoIterator<Item = Bytes>,
    ) -> Result<u64, EnqueueError> {
        if self.own.count() >= self.proposals_max || self.own.bytes() >= self.proposal_bytes_max {
            return Err(EnqueueError::Overloaded);
        }
        if self.is_overloaded(now) {
            return Err(EnqueueError::Overloaded);
        }
        if !self.has_disk_space(now) {
            // Each rejected request triggers another attempt to allocate space.
            self.wants_space = true;
            return Err(EnqueueError::DiskFull);
        }

        Ok(self.own.add(commands))
    }

    /// Reports that nobody wants a queued command any more, for example after a timeout.
    ///
    /// The command is then neither sent nor sent again. If a leader has it or is about to receive
    /// it, it may still be applied, and then gets a reply. Unknown sequence numbers are ignored.
    pub fn abandon(&mut self, sequence: u64) {
        self.own.abandon(sequence);
    }

    /// Requests a linearizable read (thesis 6.4). One ticket covers all reads that are waiting now.
    /// They may be served once [`Effects::reads`] reaches the ticket.
    ///
    /// `now` must be read from the clock after all these reads have arrived
    /// (docs/internals/raft.md, *Leases*).
    pub fn read(&mut self, now: Instant) -> ReadTicket {
        let ticket = self.raft.read(now);
        self.fresh.on_requested(ticket, now);
        self.process_ready();
        ticket
    }

    /// Requests a read that reflects every write acknowledged at least `staleness` before `now`.
    /// Falls back to [`Self::read`] unless the state is known to be fresh enough. `now` must be
    /// read from the clock after the read has arrived.
    pub fn read_within(&mut self, now: Instant, staleness: Duration) -> BoundedRead {
        if self.is_fresh(now, staleness) {
            BoundedRead::Fresh
        } else {
            BoundedRead::Ticket(self.read(now))
        }
    }

    /// Returns whether the state is known to reflect every write acknowledged at least `staleness`
    /// before `now`. A driver that batches reads can use this instead of [`Self::read_within`].
    #[must_use]
    pub fn is_fresh(&self, now: Instant, staleness: Duration) -> bool {
        self.fresh.is_within(now, staleness)
    }

    /// Starts a leadership transfer to `to`, or by default to the voter that can take over soonest.
    /// Returns the target. Proposals wait during the transfer and do not fail.
    ///
    /// # Errors
    /// Fails if this member is not the leader or there is no eligible target. A leader that can
    /// serve rejects a target that cannot.
    pub fn transfer(&mut self, now: Instant, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        let to = self.raft.transfer(now, self.transfer_target(now, to)?);
        self.process_ready();
        to
    }

    /// Returns the last applied entry.
    #[must_use]
    pub fn applied(&self) -> EntryId {
        self.applied
    }

    /// Returns the last entry of the newest local snapshot, or zero without a snapshot.
    #[must_use]
    pub fn last_included(&self) -> EntryId {
        self.snapshots.last_included()
    }

    /// Returns the status of the Raft core.
    #[must_use]
    pub fn status(&self) -> Status {
        self.raft.status()
    }

    /// Returns the number of pending proposals from this member's clients.
    #[must_use]
    pub fn pending_proposals(&self) -> u64 {
        self.own.count()
    }

    /// Returns the other members. A leader includes removed members that it still has to notify.
    pub fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.raft.peers()
    }

    /// Returns the state machine, or `None` while it is busy or its state is discarded.
    #[must_use]
    pub fn machine(&self) -> Option<&M> {
        self.machine.as_deref().filter(|_| !self.is_discarded)
    }

    /// Returns the Raft core for inspection.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns the log for inspection.
    #[must_use]
    pub fn log(&self) -> &Log<D> {
        &self.log
    }

    /// Consumes the replica and returns its log, so that the caller can close it.
    #[must_use]
    pub fn into_log(self) -> Log<D> {
        self.log
    }
}
