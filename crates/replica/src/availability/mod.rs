//! Decides whether this member can serve clients, and whether they should use another member.
//!
//! # Lag
//!
//! A member's *delay* is the time for which its clients' work has been waiting: a committed entry
//! for apply, a proposal for the log, or a read for its read index. The delay is unbounded if
//! waiting cannot help, such as with a full disk or before the member has caught up.
//!
//! A member's *lag* also covers the wait of a log write. A slow disk alone delays no client,
//! because a follower applies entries before its own sync (`proposals/slow_disk.rs`). A member is
//! *impaired* once its lag reaches [`IMPAIRED_TIMEOUTS`] election timeouts.
//!
//! A member is also impaired if entries wait and none is committed for the same time. That wait is
//! not part of the lag, because every member depends on the same quorum. It never causes draining.
//!
//! A voter reports that it is ready only if its vote counts. A member with a new disk is therefore
//! impaired until a committed membership names that disk ([`crate::Replica::awaits_vote`]).
//!
//! # Draining
//!
//! A lagging member reports its lag to its peers, which reply with their own. An impaired member
//! *drains*, that is, sends its clients away, only if they are delayed and other members can serve
//! them. Those members must have been several times faster for a whole election timeout, and must
//! be able to commit. Overload, full disks and the loss of a quorum affect the peers too, so
//! clients then stay.
//!
//! A draining member recovers only after its delay has stayed low for some time. That time doubles
//! if the member soon drains again. If a peer is impaired too, the member recovers at once.
//!
//! # Leadership
//!
//! A draining leader transfers its leadership, and a draining follower lets others campaign first.
//! An impaired member accepts a transfer only from a leader that is impaired too. These rules only
//! drop or delay messages, so they cannot affect safety.

pub(crate) mod priority;
mod stopwatch;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quorate_log::{DiskSpace, Sequence};
use quorate_raft::{Index, Instant, Message, NodeId, ReadTicket, Term, TransferError};

use crate::availability::priority::Priorities;
use crate::availability::stopwatch::{Stall, Stopwatch};
use crate::context::{Context, Outbox};
use crate::message::Body;
use crate::proposals::Proposer;
use crate::proposals::admission::Admission;
use crate::reads::Reads;
use crate::retry::Retry;

/// The lag at which a member is impaired, in election timeouts.
const IMPAIRED_TIMEOUTS: u32 = 2;

/// The time without a leader that exceeds an ordinary election, in election timeouts.
const LEADERLESS_TIMEOUTS: u32 = 3;

/// The factor by which a peer's lag must be lower, so that it can take over clients.
const TIMES_FASTER: u32 = 4;

/// The number of reports per election timeout. Some reports may be lost.
const REPORTS_PER_TIMEOUT: u32 = 8;

/// The time after a recovery in which another fault is a relapse, in election timeouts.
const RELAPSE_TIMEOUTS: u32 = 60;

/// The minimum time between two attempts to transfer the leadership, in election timeouts.
const TRANSFER_TIMEOUTS: u32 = 8;

/// The lag of a member that cannot serve, however long a client waits.
const UNBOUNDED: Duration = Duration::from_nanos(u64::MAX);

/// A member's ability to serve clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    /// The member can serve.
    Serving,
    /// The member cannot serve all requests. Its clients stay, because no other member is known to
    /// be better.
    Impaired(Impairment),
    /// The member cannot serve, and its clients should use another member.
    Draining(Impairment),
}

impl Default for Availability {
    /// Returns the availability of a member that has just started.
    fn default() -> Self {
        Self::Impaired(Impairment::CatchingUp)
    }
}

impl Availability {
    /// Returns the reason why the member cannot serve.
    #[must_use]
    pub const fn impairment(self) -> Option<Impairment> {
        match self {
            Self::Serving => None,
            Self::Impaired(impairment) | Self::Draining(impairment) => Some(impairment),
        }
    }

    /// Returns whether clients should use another member.
    #[must_use]
    pub const fn is_draining(self) -> bool {
        matches!(self, Self::Draining(_))
    }
}

/// The reason why a member cannot serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// The log has no space for new entries.
    DiskFull,
    /// The state is [too large](crate::ResourceStatus::is_full) for this member.
    LacksSpace,
    /// A write to the log has been waiting for a long time.
    DiskSlow,
    /// Committed entries are not applied yet.
    CatchingUp,
    /// A leader is known, but this member's writes or reads do not reach it.
    Stalled,
    /// The cluster lists this member as a voter, but the vote of its present disk does not count.
    AwaitingVote,
    /// A leader is known, but no quorum stores its entries.
    CannotCommit,
    /// No leader has been known for longer than an ordinary election.
    NoLeader,
    /// The member is shutting down.
    Stopping,
    /// The thread that runs the replica is stuck. Only another thread can detect this.
    Unresponsive,
}

impl fmt::Display for Impairment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DiskFull => "its disk is full",
            Self::LacksSpace => "it lacks the space for the data",
            Self::DiskSlow => "its disk is slow or hung",
            Self::CatchingUp => "it has not caught up with the log",
            Self::Stalled => "its requests do not reach the leader",
            Self::AwaitingVote => "its vote does not count yet",
            Self::CannotCommit => "the cluster cannot commit writes",
            Self::NoLeader => "it has no leader",
            Self::Stopping => "it is stopping",
            Self::Unresponsive => "its Raft thread does not respond",
        })
    }
}

/// The work that waits in the other parts of a replica.
#[derive(Debug)]
pub(crate) struct PendingWork<'a> {
    /// The first and the last of the log writes that are not yet durable.
    pub(crate) oldest_write: Option<Sequence>,
    pub(crate) newest_write: Option<Sequence>,
    pub(crate) proposer: &'a Proposer,
    pub(crate) reads: &'a Reads,
    /// True while a peer's snapshot is being fetched or installed.
    pub(crate) needs_snapshot: bool,
    /// True if the member is listed as a voter, but its vote does not count yet.
    pub(crate) awaits_vote: bool,
}

/// The measurements and timers behind a member's [`Availability`].
#[derive(Debug)]
pub(crate) struct Monitor {
    current: Availability,
    /// The impairment from [`Self::impair`].
    imposed: Option<Impairment>,
    /// True once the member has caught up after its start.
    has_caught_up: bool,
    /// The last index of the log at the start. The commit index is unknown until a leader sends it.
    startup_index: Index,
    /// The wait of a log write for its sync.
    disk: Stopwatch<Sequence>,
    /// The wait of the oldest uncommitted entry, while a leader is known.
    commit: Stopwatch<Index>,
    /// The wait of a committed entry for apply.
    apply: Stopwatch<Index>,
    /// The time for which proposals have waited to enter the log. It restarts whenever another
    /// proposal of this member appears there.
    proposals: Stall<u64>,
    /// The time for which reads have waited for their read index. It restarts whenever another read
    /// is confirmed.
    reads: Stall<Option<ReadTicket>>,
    /// The commit index of the leader's last append, which may exceed the local log.
    leader_commit: (Term, Index),
    leaderless_since: Option<Instant>,
    /// The lag that this member reports.
    lag: Duration,
    /// The last lag of each peer, with the time of its arrival.
    peers: BTreeMap<NodeId, (Duration, Instant)>,
    /// The start of the current period in which other members can serve.
    others_serve_since: Option<Instant>,
    /// The last time at which other members could serve.
    others_served_at: Instant,
    /// The reason for the current draining. It is kept until `recovery` is due, even if the fault
    /// itself has already ended.
    lingering: Option<Impairment>,
    recovery: Retry,
    report: Retry,
    transfer: Retry,
    /// The next time at which the availability may change without an input.
    deadline: Option<Instant>,
}

impl Monitor {
    pub(crate) fn new(election_timeout: Duration, startup_index: Index) -> Self {
        Self {
            current: Availability::default(),
            imposed: None,
            has_caught_up: false,
            startup_index,
            disk: Stopwatch::default(),
            commit: Stopwatch::default(),
            apply: Stopwatch::default(),
            proposals: Stall::default(),
            reads: Stall::default(),
            leader_commit: Default::default(),
            leaderless_since: None,
            lag: UNBOUNDED,
            peers: BTreeMap::new(),
            others_serve_since: None,
            others_served_at: Instant::default(),
            lingering: None,
            recovery: Retry::new(election_timeout),
            report: Retry::new(election_timeout / REPORTS_PER_TIMEOUT),
            transfer: Retry::new(election_timeout * TRANSFER_TIMEOUTS),
            deadline: None,
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Returns the lag that this member reports.
    pub(crate) fn lag(&self) -> Duration {
        self.lag
    }

    /// Returns whether this member has no fault of its own.
    fn is_healthy(&self) -> bool {
        let impairment = self.current.impairment();
        matches!(impairment, None | Some(Impairment::CannotCommit | Impairment::AwaitingVote))
    }

    /// Returns whether other members have been able to serve for at least `duration`.
    fn have_others_served(&self, now: Instant, duration: Duration) -> bool {
        self.others_serve_since.is_some_and(|since| duration <= now.since(since))
    }

    /// Returns the duration of the last log write, or of the current one if that is longer.
    pub(crate) fn write_time(&self, now: Instant) -> Duration {
        self.disk.last.max(self.disk.waited(now))
    }

    /// Records that the leader delays proposals on purpose. This wait does not count as a stall of
    /// this member, because the leader would delay the proposals of any other member too.
    pub(crate) fn on_proposals_delayed(&mut self) {
        self.proposals.waiting = None;
    }

    /// Restarts the timer after which this member may stop draining. If the fault `is_new` and
    /// comes soon after the last recovery, the timer's interval doubles.
    fn linger(&mut self, now: Instant, reason: Impairment, is_new: bool, timeout: Duration) {
        let is_relapse = |recovered_at| now.since(recovered_at) < timeout * RELAPSE_TIMEOUTS;
        if is_new && self.recovery.deadline().is_some_and(is_relapse) {
            self.recovery.back_off(now);
        } else if is_new {
            self.recovery.reset();
        }

        self.recovery.start(now);
        self.lingering = Some(reason);
    }

    /// Records the commit index of an append.
    pub(crate) fn on_append(&mut self, term: Term, commit_index: Index) {
        self.leader_commit = (term, commit_index);
    }

    /// Returns the availability as of the last update.
    pub(crate) fn availability(&self) -> Availability {
        self.current
    }

    /// Makes this member drain until it stops.
    pub(crate) fn impair(&mut self, impairment: Impairment) {
        self.imposed = Some(impairment);
    }

    /// Measures the pending work, and derives the availability from it.
    pub(crate) fn update(&mut self, context: &Context<'_>, work: &PendingWork<'_>) {
        self.measure_entries(context, work);
        self.measure_requests(context, work);
        let diagnosis = self.diagnose(context, work.awaits_vote);

        // While this member drains, treat its lag as high. The measured lag may have fallen only
        // because the clients have left, and it would rise again if they returned.
        let impaired_lag = context.election_timeout * IMPAIRED_TIMEOUTS;
        let was_draining = self.current.is_draining();
        let lag = if was_draining { diagnosis.lag.max(impaired_lag) } else { diagnosis.lag };
        self.compare_with_peers(context, lag);

        let cannot_commit = impaired_lag <= self.commit.waited(context.now);
        let reason_to_drain = self.update_draining(context, diagnosis);
        self.current = match (reason_to_drain, diagnosis.cause) {
            (Some(reason), _) => Availability::Draining(reason),
            (None, Some(cause)) => Availability::Impaired(cause),
            (None, None) if cannot_commit => Availability::Impaired(Impairment::CannotCommit),
            (None, None) => Availability::Serving,
        };
        self.lag = if self.current.is_draining() { lag } else { diagnosis.lag };
    }

    /// Reports this member's lag to its peers if a report is due, and sets the time of the next
    /// update.
    pub(crate) fn poll_reports(&mut self, context: &Context<'_>, outbox: &mut Outbox) {
        self.maybe_report_lag(context, outbox);
        self.deadline = self.next_change(context);
    }

    /// Records whether other members could serve the clients of a member with this `lag`.
    fn compare_with_peers(&mut self, context: &Context<'_>, lag: Duration) {
        if context.election_timeout / 2 <= lag && self.can_others_serve(context, lag) {
            self.others_serve_since.get_or_insert(context.now);
            self.others_served_at = context.now;
        } else {
            self.others_serve_since = None;
        }
    }

    /// Measures the waits of entries for the disk, for apply and for a quorum.
    fn measure_entries(&mut self, context: &Context<'_>, work: &PendingWork<'_>) {
        let Context { now, raft, .. } = *context;
        let is_unsynced = |write| work.oldest_write.is_some_and(|oldest| oldest <= write);
        self.disk.update(now, work.newest_write, is_unsynced);

        let applied = context.machine.applied.index;
        let committed = self.known_commit_index(context, work);
        let earlier_sample = self.apply.since();
        let unapplied = (applied < committed).then_some(committed);
        self.apply.update(now, unapplied, |index| applied < index && index <= committed);

        // Do not measure the wait for apply while a query borrows the state machine. A slow query
        // is no fault of the member, and must not make a leader give up its leadership.
        if context.machine.is_lent {
            self.apply = Stopwatch::default();
        }

        let awaits_quorum = raft.leader().is_some() && committed < raft.last().index;
        let uncommitted = awaits_quorum.then(|| committed.next());
        self.commit.update(now, uncommitted, |index| Some(index) == uncommitted);

        // Without a leader, this member cannot know how far it lags.
        if raft.leader().is_none() {
            self.leaderless_since.get_or_insert(now);
            return;
        }
        self.leaderless_since = None;

        // The member has caught up if no entry waits, or if the last measured entry was applied
        // promptly. Under a steady load, some entry always waits.
        let has_applied_sample = earlier_sample.is_some() && earlier_sample != self.apply.since();
        let is_prompt = has_applied_sample && self.apply.lag(now) < context.election_timeout / 2;
        if self.has_replayed_log(context) && (unapplied.is_none() || is_prompt) {
            self.has_caught_up = true;
        }
    }

    /// Returns whether the member has applied all entries that its log had at the start, and an
    /// entry of the current term.
    fn has_replayed_log(&self, context: &Context<'_>) -> bool {
        // The leader may have truncated the log since the start, so its old end may not exist.
        let replay_end = self.startup_index.min(context.raft.last().index);
        let applied = context.machine.applied;
        applied.term == context.raft.term() && replay_end <= applied.index
    }

    /// Measures the requests that wait for the leader, whatever the cause.
    fn measure_requests(&mut self, context: &Context<'_>, work: &PendingWork<'_>) {
        let Context { now, election_timeout, raft, .. } = *context;
        let PendingWork { proposer, reads, .. } = work;

        // Measure nothing without a leader or a quorum. The requests of all members wait then, so
        // the wait shows no fault of this member.
        if raft.leader().is_none() || election_timeout <= self.commit.waited(now) {
            self.proposals.waiting = None;
            self.reads.waiting = None;
            return;
        }

        let last_in_log = proposer.positions.newest();
        let is_proposing = 0 < proposer.own.count() && last_in_log < proposer.own.oldest();
        self.proposals.update(now, last_in_log, is_proposing, election_timeout);

        let confirmed = reads.last_confirmed().map(|read| read.ticket).max(reads.released());
        self.reads.update(now, confirmed, confirmed < reads.requested(), election_timeout);
    }

    /// Returns the highest index known to be committed, even if the local log lacks it.
    fn known_commit_index(&self, context: &Context<'_>, work: &PendingWork<'_>) -> Index {
        let (term, leader_commit) = self.leader_commit;
        let leader_commit = (term == context.raft.term()).then_some(leader_commit);
        let read_index = work.reads.last_confirmed().map(|read| read.index);

        // A snapshot is fetched only if at least the next entry is committed.
        let snapshot_index_min = work.needs_snapshot.then(|| context.machine.applied.index.next());

        let known_indexes = [leader_commit, read_index, snapshot_index_min].into_iter().flatten();
        known_indexes.fold(context.raft.commit_index(), Index::max)
    }

    /// Returns the impairment that the current measurements show.
    fn diagnose(&self, context: &Context<'_>, awaits_vote: bool) -> Diagnosis {
        let now = context.now;
        let timeout = context.election_timeout;

        // These faults make every other measurement meaningless, so they come first.
        let is_late = |since| timeout * LEADERLESS_TIMEOUTS <= now.since(since);
        if let Some(imposed) = self.imposed {
            return Diagnosis::unbounded(imposed);
        } else if self.leaderless_since.is_some_and(is_late) {
            return Diagnosis::unbounded(Impairment::NoLeader);
        } else if context.disk_space == DiskSpace::Full {
            return Diagnosis::unbounded(Impairment::DiskFull);
        }

        let disk_lag = self.disk.lag(now);
        let apply_lag = self.apply.lag(now);
        let is_impaired = |lag| timeout * IMPAIRED_TIMEOUTS <= lag;
        if !self.has_caught_up {
            let cause =
                if is_impaired(disk_lag) { Impairment::DiskSlow } else { Impairment::CatchingUp };
            return Diagnosis::unbounded(cause);
        } else if context.machine.is_full {
            return Diagnosis::unbounded(Impairment::LacksSpace);
        } else if awaits_vote {
            return Diagnosis::unbounded(Impairment::AwaitingVote);
        }

        // Ignore a stall that is shorter than an election timeout. A single lost message causes
        // such a stall, because it is resent only after that time.
        let stall = self.proposals.duration().max(self.reads.duration());
        let delay = if timeout <= stall { apply_lag.max(stall) } else { apply_lag };

        // Check the disk first. A slow disk also delays apply and the requests, and is then the
        // real cause.
        let cause = if is_impaired(disk_lag) {
            Some(Impairment::DiskSlow)
        } else if is_impaired(apply_lag) {
            Some(Impairment::CatchingUp)
        } else {
            is_impaired(stall).then_some(Impairment::Stalled)
        };
        Diagnosis { cause, delay, lag: delay.max(disk_lag) }
    }

    /// Begins, continues or ends the draining. Returns its reason while it lasts.
    fn update_draining(
        &mut self,
        context: &Context<'_>,
        diagnosis: Diagnosis,
    ) -> Option<Impairment> {
        // An impairment that the driver has imposed always drains the member. Any other one drains
        // it only if other members can serve its clients.
        if self.imposed.is_some() || !self.can_clients_move(context, diagnosis) {
            self.lingering = None;
            return self.imposed;
        }

        let is_delayed = context.election_timeout <= diagnosis.delay;
        if is_delayed && let Some(reason) = diagnosis.cause.or(self.lingering) {
            // After the fault ends, keep draining for a while, in case it returns. Catching up
            // after a start and waiting for a vote cannot recur, so they need no such delay.
            if self.has_caught_up && reason != Impairment::AwaitingVote {
                let is_new_fault = self.lingering.is_none();
                self.linger(context.now, reason, is_new_fault, context.election_timeout);
            } else {
                self.lingering = None;
            }
            return Some(reason);
        }

        // The fault has ended. Stop draining once the timer is due, or at once if a peer is
        // impaired. Otherwise the cluster could be left without any member that serves.
        let is_any_peer_impaired = context.raft.peers().any(|peer| self.is_impaired(context, peer));
        if is_any_peer_impaired || self.recovery.is_due(context.now) {
            self.lingering = None;
        }
        self.lingering
    }

    /// Returns whether other members can serve the clients of this one.
    fn can_clients_move(&self, context: &Context<'_>, diagnosis: Diagnosis) -> bool {
        let Context { now, election_timeout, .. } = *context;
        if diagnosis.cause == Some(Impairment::NoLeader) {
            return false;
        }

        if self.current.is_draining() {
            // Keep draining through a short gap in the peers' reports. Otherwise each election
            // among the peers would bring the clients back.
            now.since(self.others_served_at) < election_timeout * LEADERLESS_TIMEOUTS
        } else {
            self.have_others_served(now, election_timeout)
        }
    }

    /// Returns whether a peer has recently reported that it cannot serve.
    pub(crate) fn is_impaired(&self, context: &Context<'_>, peer: NodeId) -> bool {
        let timeout = context.election_timeout;
        let report = self.peers.get(&peer);
        report.is_some_and(|&(lag, at)| {
            context.now.since(at) < timeout && timeout * IMPAIRED_TIMEOUTS <= lag
        })
    }

    /// Asks all peers for their lag.
    fn probe_peers(&self, context: &Context<'_>, outbox: &mut Outbox) {
        outbox.broadcast(context, &Body::Lag { lag: self.lag, wants_reply: true });
    }

    /// Returns whether a peer has recently reported that it can serve.
    pub(crate) fn has_answered_probe(&self, context: &Context<'_>, peer: NodeId) -> bool {
        let report = self.peers.get(&peer);
        report.is_some_and(|(_, at)| context.now.since(*at) < context.election_timeout)
            && !self.is_impaired(context, peer)
    }

    /// Returns whether a peer can serve, and its lag is much lower than `own_lag`.
    fn is_faster(&self, context: &Context<'_>, peer: NodeId, own_lag: Duration) -> bool {
        // Accept only a report from the last half of an election timeout. Draining requires a peer
        // to be faster for a whole timeout, and one report alone must not cover that time.
        let is_recent_and_low = |&(lag, at): &(Duration, Instant)| {
            context.now.since(at) < context.election_timeout / 2
                && lag.saturating_mul(TIMES_FASTER) <= own_lag
        };
        self.peers.get(&peer).is_some_and(is_recent_and_low) && !self.is_impaired(context, peer)
    }

    /// Returns whether some voter has a much lower lag than `own_lag`, and a quorum can still store
    /// entries promptly.
    fn can_others_serve(&self, context: &Context<'_>, own_lag: Duration) -> bool {
        // A new member without a vote only checks that a leader exists, because the cluster commits
        // without this member. It cannot ask its peers for their lag: it learns who they are only
        // from the leader's data, which may take minutes to arrive.
        if !self.has_caught_up && !context.raft.membership().is_voter(context.raft.id()) {
            return context.raft.leader().is_some();
        }

        // Count this member towards the quorum if its disk works. A member that only applies slowly
        // still stores entries promptly.
        let is_own_disk_usable = context.disk_space == DiskSpace::Enough
            && self.disk.lag(context.now) < context.election_timeout / 2;
        let is_faster = |voter| self.is_faster(context, voter, own_lag);
        let stores_entries =
            |voter| is_faster(voter) || (is_own_disk_usable && voter == context.raft.id());

        let membership = context.raft.membership();
        membership.incoming.iter().copied().any(is_faster) && membership.is_quorum(stores_entries)
    }

    /// Withholds the pre-votes of a draining member, so that a faster one wins the election.
    pub(crate) fn maybe_delay_campaign(&self, context: &Context<'_>, outbox: &mut Outbox) {
        // Withhold them only for one election timeout, because this member may be the only one
        // whose log is recent enough to win.
        let is_recent = |since| context.now.since(since) < context.election_timeout;
        if self.current.is_draining() && self.leaderless_since.is_some_and(is_recent) {
            let is_pre_vote = |body: &Body| matches!(body, Body::Raft(Message::PreVote { .. }));
            outbox.messages.retain(|message| !is_pre_vote(&message.body));
        }
    }

    /// Returns the faster member to which a draining leader should transfer its leadership now.
    pub(crate) fn faster_successor(
        &self,
        context: &Context<'_>,
        priorities: &Priorities,
    ) -> Option<NodeId> {
        let should_yield = self.current.is_draining() && self.others_serve_since.is_some();
        if !should_yield || !context.raft.is_leader() || !self.transfer.is_due(context.now) {
            return None;
        }

        priorities.successor(context, |peer| self.is_faster(context, peer, self.lag))
    }

    /// Records that the transfer to a faster member has started.
    pub(crate) fn on_transfer(&mut self, now: Instant) {
        self.transfer.start(now);
    }

    /// Returns the successor of a leader whose disk is full or slow: a reachable voter that can
    /// serve, and has stored `index`. Such voters must form a quorum without this member.
    pub(crate) fn successor_with_disk(
        &self,
        context: &Context<'_>,
        admission: &Admission,
        index: Index,
    ) -> Option<NodeId> {
        let mut eligible = context.raft.peer_views();
        eligible.retain(|peer| {
            let is_heard = context.now.since(peer.heard_at) < context.election_timeout;
            let has_space = !admission.is_full(context.now, peer.id);
            is_heard
                && has_space
                && !self.is_impaired(context, peer.id)
                && index <= peer.match_index
        });

        // Choose no successor unless the eligible peers form a quorum. Otherwise the next leader
        // would also have to wait for this member's disk.
        let membership = context.raft.membership();
        if !membership.is_quorum(|voter| eligible.iter().any(|peer| peer.id == voter)) {
            return None;
        }

        let voters = eligible.iter().filter(|peer| membership.incoming.contains(&peer.id));
        voters.max_by_key(|peer| peer.match_index).map(|peer| peer.id)
    }

    /// Returns the target of a requested transfer. `None` leaves the choice to the core.
    pub(crate) fn transfer_target(
        &self,
        context: &Context<'_>,
        priorities: &Priorities,
        requested: Option<NodeId>,
    ) -> Result<Option<NodeId>, TransferError> {
        let can_serve = |peer| !self.is_impaired(context, peer);
        let Some(to) = requested else {
            let current = context.raft.transferring();
            return Ok(current.or_else(|| priorities.successor(context, can_serve)));
        };

        if context.raft.is_leader() && self.is_healthy() && !can_serve(to) {
            return Err(TransferError::Impaired);
        }
        Ok(Some(to))
    }

    /// Returns whether this member accepts the leadership from `leader`.
    pub(crate) fn can_take_over(&self, context: &Context<'_>, leader: NodeId) -> bool {
        self.is_healthy() || self.is_impaired(context, leader)
    }

    /// Reports the lag to all peers while it is high, and once more when it is low again.
    fn maybe_report_lag(&mut self, context: &Context<'_>, outbox: &mut Outbox) {
        let is_lagging = context.election_timeout / 2 <= self.lag;
        let is_reporting = is_lagging && context.raft.leader().is_some();
        if is_reporting && self.report.is_due(context.now) {
            self.report.start(context.now);
        } else if !is_lagging && self.report.deadline().is_some() {
            self.report.reset();
        } else {
            return;
        }

        outbox.broadcast(context, &Body::Lag { lag: self.lag, wants_reply: is_lagging });
    }

    /// Handles [`Body::Lag`], and returns the reply if one is due.
    pub(crate) fn on_lag(
        &mut self,
        context: &Context<'_>,
        from: NodeId,
        lag: Duration,
        wants_reply: bool,
    ) -> Option<Body> {
        if !context.is_peer(from) {
            return None;
        }

        self.peers.retain(|_, (_, at)| context.now.since(*at) < context.election_timeout);
        self.peers.insert(from, (lag, context.now));

        // Do not reply without a leader. This member may then be unable to serve, and its low lag
        // would wrongly attract the peer's clients.
        if !wants_reply || context.raft.leader().is_none() {
            return None;
        }

        // Report at least the duration of the last write, because a slow disk shows no lag while it
        // is idle. Cap that duration, so that an old write alone does not make this member look
        // impaired.
        let idle_max = context.election_timeout * IMPAIRED_TIMEOUTS - Duration::from_nanos(1);
        let lag = self.lag.max(self.disk.last.min(idle_max));
        Some(Body::Lag { lag, wants_reply: false })
    }

    /// Returns the next time at which a threshold is reached, or a report is due.
    fn next_change(&self, context: &Context<'_>) -> Option<Instant> {
        let timeout = context.election_timeout;
        let wait_starts = self.disk.since().into_iter().chain(self.apply.since());
        let lag_thresholds = wait_starts
            .flat_map(|since| [since.after(timeout / 2), since.after(timeout * IMPAIRED_TIMEOUTS)]);
        let timers = [
            self.commit.since().map(|since| since.after(timeout * IMPAIRED_TIMEOUTS)),
            self.leaderless_since.map(|since| since.after(timeout * LEADERLESS_TIMEOUTS)),
            self.lingering.and(self.recovery.deadline()),
            self.report.deadline(),
        ];

        lag_thresholds.chain(timers.into_iter().flatten()).filter(|at| context.now < *at).min()
    }
}

/// The result of a member's measurements.
#[derive(Clone, Copy, Debug)]
struct Diagnosis {
    cause: Option<Impairment>,
    /// The time for which the work of clients has been waiting.
    delay: Duration,
    /// The larger of `delay` and the wait of a log write.
    lag: Duration,
}

impl Diagnosis {
    /// Returns the diagnosis for a fault that prevents any service, however long a client waits.
    const fn unbounded(cause: Impairment) -> Self {
        Self { cause: Some(cause), delay: UNBOUNDED, lag: UNBOUNDED }
    }
}
