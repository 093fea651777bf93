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

use quorate_log::{Disk, DiskSpace, Sequence};
use quorate_raft::{Index, Instant, Message, NodeId, PeerView, ReadTicket, Term, TransferError};

use crate::availability::stopwatch::{Stall, Stopwatch};
use crate::message::Body;
use crate::replica::Replica;
use crate::retry::Retry;
use crate::state_machine::RawStateMachine;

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

/// The measurements and timers behind a member's [`Availability`].
#[derive(Debug)]
pub(crate) struct Monitor {
    current: Availability,
    /// The impairment from [`Replica::impair`].
    imposed: Option<Impairment>,
    /// True once the member has caught up after its start.
    has_caught_up: bool,
    /// The last index of the log at the start. The commit index is unknown until a leader sends it.
    recovered: Index,
    disk: Stopwatch<Sequence>,
    /// The wait of the oldest uncommitted entry, while a leader is known.
    commit: Stopwatch<Index>,
    apply: Stopwatch<Index>,
    /// The wait of proposals for the log. Progress is the last own proposal in the log.
    proposals: Stall<u64>,
    /// The wait of reads for their read index. Progress is the last confirmed read.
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
    /// The reason for draining that lasts until `recovery` is due, even if it has ended.
    lingering: Option<Impairment>,
    recovery: Retry,
    report: Retry,
    transfer: Retry,
    /// The next time at which the availability may change without an input.
    deadline: Option<Instant>,
}

impl Monitor {
    pub(crate) fn new(election_timeout: Duration, recovered: Index) -> Self {
        Self {
            current: Availability::default(),
            imposed: None,
            has_caught_up: false,
            recovered,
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

    /// Records that the leader delays proposals on purpose. It would delay any member's.
    pub(crate) fn on_proposals_delayed(&mut self) {
        self.proposals.waiting = None;
    }

    /// Restarts the time until the recovery. It doubles if a new fault is a relapse.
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
    /// Returns the diagnosis for a fault that no client can wait out.
    const fn unbounded(cause: Impairment) -> Self {
        Self { cause: Some(cause), delay: UNBOUNDED, lag: UNBOUNDED }
    }
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Returns whether this member can serve clients, as of the last [`Self::poll`].
    #[must_use]
    pub fn availability(&self) -> Availability {
        self.monitor.current
    }

    /// Makes this member drain until it stops, for a reason that only the driver knows.
    pub fn impair(&mut self, impairment: Impairment) {
        self.monitor.imposed = Some(impairment);
    }

    /// Updates the availability, and acts on it.
    pub(crate) fn poll_availability(&mut self, now: Instant) {
        self.measure(now);
        self.measure_requests(now);
        let timeout = self.election_timeout;
        let diagnosis = self.diagnose(now);

        // A lower lag must not end the draining, because the clients' absence may be its cause.
        let lag = match self.monitor.current.is_draining() {
            true => diagnosis.lag.max(timeout * IMPAIRED_TIMEOUTS),
            false => diagnosis.lag,
        };
        if timeout / 2 <= lag && self.can_others_serve(now, lag) {
            self.monitor.others_serve_since.get_or_insert(now);
            self.monitor.others_served_at = now;
        } else {
            self.monitor.others_serve_since = None;
        }

        let cannot_commit = timeout * IMPAIRED_TIMEOUTS <= self.monitor.commit.waited(now);
        self.monitor.current = match (self.reason_to_drain(now, diagnosis), diagnosis.cause) {
            (Some(reason), _) => Availability::Draining(reason),
            (None, Some(cause)) => Availability::Impaired(cause),
            (None, None) if cannot_commit => Availability::Impaired(Impairment::CannotCommit),
            (None, None) => Availability::Serving,
        };

        let is_draining = self.monitor.current.is_draining();
        self.monitor.lag = if is_draining { lag } else { diagnosis.lag };
        if is_draining {
            self.maybe_yield_leadership(now);
        }

        self.maybe_report_lag(now, timeout / 2 <= self.monitor.lag);
        self.monitor.deadline = self.next_change(now);
    }

    fn measure(&mut self, now: Instant) {
        let oldest = self.writes.front().map(|(sequence, _)| *sequence);
        let newest = self.writes.back().map(|(sequence, _)| *sequence);
        self.monitor.disk.update(now, newest, |write| oldest.is_some_and(|it| it <= write));

        let applied = self.applied.index;
        let committed = self.known_commit_index();
        let was_measuring = self.monitor.apply.since();
        let newest = (applied < committed).then_some(committed);
        self.monitor.apply.update(now, newest, |index| applied < index && index <= committed);

        let is_waiting = self.raft.leader().is_some() && committed < self.raft.last().index;
        let next = is_waiting.then(|| committed.next());
        self.monitor.commit.update(now, next, |index| Some(index) == next);

        if self.raft.leader().is_none() {
            self.monitor.leaderless_since.get_or_insert(now);
            return;
        }
        self.monitor.leaderless_since = None;

        // Under load some entry always waits, so one that was applied promptly is enough.
        let is_prompt = was_measuring
            .is_some_and(|since| Some(since) != self.monitor.apply.since())
            && self.monitor.apply.lag(now) < self.election_timeout / 2;
        if !self.monitor.has_caught_up
            && self.applied.term == self.raft.term()
            && self.monitor.recovered.min(self.raft.last().index) <= applied
            && (newest.is_none() || is_prompt)
        {
            self.monitor.has_caught_up = true;
        }
    }

    /// Measures the requests that wait for the leader, whatever the cause.
    fn measure_requests(&mut self, now: Instant) {
        let timeout = self.election_timeout;
        let Monitor { proposals, reads, commit, .. } = &mut self.monitor;

        // Without a leader or a quorum, the requests of all members wait.
        if self.raft.leader().is_none() || timeout <= commit.waited(now) {
            proposals.waiting = None;
            reads.waiting = None;
            return;
        }

        let in_log = self.positions.newest();
        let is_proposing = 0 < self.own.count() && in_log < self.own.oldest();
        proposals.update(now, in_log, is_proposing, timeout);

        let confirmed = self.reads.back().map(|read| read.ticket).max(self.fresh.released());
        reads.update(now, confirmed, confirmed < self.fresh.requested(), timeout);
    }

    /// Returns the highest index known to be committed, even if the local log lacks it.
    fn known_commit_index(&self) -> Index {
        let (term, appended) = self.monitor.leader_commit;
        let appended = (term == self.raft.term()).then_some(appended);
        let read = self.reads.back().map(|read| read.index);
        let needs_snapshot = self.snapshots.is_fetching_state() || self.install.is_some();
        let fetched = needs_snapshot.then(|| self.applied.index.next());
        [appended, read, fetched].into_iter().flatten().fold(self.raft.commit_index(), Index::max)
    }

    /// Returns the impairment that the current measurements show.
    fn diagnose(&self, now: Instant) -> Diagnosis {
        let monitor = &self.monitor;
        let timeout = self.election_timeout;
        let is_late = |since| timeout * LEADERLESS_TIMEOUTS <= now.since(since);
        if let Some(imposed) = monitor.imposed {
            return Diagnosis::unbounded(imposed);
        } else if monitor.leaderless_since.is_some_and(is_late) {
            return Diagnosis::unbounded(Impairment::NoLeader);
        } else if self.log.disk_space() == DiskSpace::Full {
            return Diagnosis::unbounded(Impairment::DiskFull);
        }

        let disk = monitor.disk.lag(now);
        let apply = monitor.apply.lag(now);
        let is_impaired = |lag| timeout * IMPAIRED_TIMEOUTS <= lag;
        if !monitor.has_caught_up {
            let cause =
                if is_impaired(disk) { Impairment::DiskSlow } else { Impairment::CatchingUp };
            return Diagnosis::unbounded(cause);
        } else if self.awaits_vote() {
            return Diagnosis::unbounded(Impairment::AwaitingVote);
        }

        // A shorter stall is ordinary: a lost message is resent only after an election timeout.
        let stall = monitor.proposals.duration().max(monitor.reads.duration());
        let delay = if timeout <= stall { apply.max(stall) } else { apply };

        let cause = if is_impaired(disk) {
            Some(Impairment::DiskSlow)
        } else if is_impaired(apply) {
            Some(Impairment::CatchingUp)
        } else {
            is_impaired(stall).then_some(Impairment::Stalled)
        };
        Diagnosis { cause, delay, lag: delay.max(disk) }
    }

    /// Returns the reason why this member sends its clients away, if it does.
    fn reason_to_drain(&mut self, now: Instant, diagnosis: Diagnosis) -> Option<Impairment> {
        let timeout = self.election_timeout;
        let lingering = self.monitor.lingering.take();
        if self.monitor.imposed.is_some() {
            return self.monitor.imposed;
        }

        let is_delayed = timeout <= diagnosis.delay;
        let can_move = match self.monitor.current.is_draining() {
            // Clients must not return during an election among the others.
            true => now.since(self.monitor.others_served_at) < timeout * LEADERLESS_TIMEOUTS,
            false => self.monitor.have_others_served(now, timeout),
        };
        if !can_move || diagnosis.cause == Some(Impairment::NoLeader) {
            return None;
        }

        if is_delayed && let Some(reason) = diagnosis.cause.or(lingering) {
            // A start is no fault that could recur, so the member then serves without a delay.
            if self.monitor.has_caught_up && reason != Impairment::AwaitingVote {
                self.monitor.linger(now, reason, lingering.is_none(), timeout);
            }
            return Some(reason);
        }

        // The delay of a recovery must never leave the cluster without a ready member.
        let is_needed = self.raft.peers().any(|peer| self.is_impaired(now, peer));
        self.monitor.lingering =
            lingering.filter(|_| !is_needed && !self.monitor.recovery.is_due(now));
        self.monitor.lingering
    }

    /// Returns whether a peer has recently reported that it cannot serve.
    pub(crate) fn is_impaired(&self, now: Instant, peer: NodeId) -> bool {
        let timeout = self.election_timeout;
        let report = self.monitor.peers.get(&peer);
        report
            .is_some_and(|&(lag, at)| now.since(at) < timeout && timeout * IMPAIRED_TIMEOUTS <= lag)
    }

    /// Asks all peers for their lag.
    pub(crate) fn probe_peers(&mut self) {
        let probe = Body::Lag { lag: self.monitor.lag, wants_reply: true };
        for peer in self.raft.peers().collect::<Vec<_>>() {
            self.send(peer, probe.clone());
        }
    }

    /// Returns whether a peer has recently reported that it can serve.
    pub(crate) fn has_answered_probe(&self, now: Instant, peer: NodeId) -> bool {
        let report = self.monitor.peers.get(&peer);
        report.is_some_and(|(_, at)| now.since(*at) < self.election_timeout)
            && !self.is_impaired(now, peer)
    }

    /// Returns whether a peer can serve, and its lag is much lower than `own`.
    fn is_faster(&self, now: Instant, peer: NodeId, own: Duration) -> bool {
        // A single report must not cover the whole time for which the peer has to be faster.
        let is_low = |&(lag, at): &(Duration, Instant)| {
            now.since(at) < self.election_timeout / 2 && lag.saturating_mul(TIMES_FASTER) <= own
        };
        self.monitor.peers.get(&peer).is_some_and(is_low) && !self.is_impaired(now, peer)
    }

    /// Returns whether some voters have a much lower lag than `own`, and can commit entries.
    fn can_others_serve(&self, now: Instant, own: Duration) -> bool {
        // A new member knows no peer to ask until it has the data, which may take minutes. But it
        // has no vote, so its leader does not need it.
        if !self.monitor.has_caught_up && !self.raft.membership().is_voter(self.raft.id()) {
            return self.raft.leader().is_some();
        }

        // A member that only applies slowly still stores entries for the others.
        let can_store = self.log.disk_space() == DiskSpace::Enough
            && self.monitor.disk.lag(now) < self.election_timeout / 2;
        let is_faster = |voter| self.is_faster(now, voter, own);
        self.raft.membership().incoming.iter().copied().any(is_faster)
            && self.is_quorum(|voter| is_faster(voter) || (can_store && voter == self.raft.id()))
    }

    /// Leaves the leadership to a faster member.
    fn maybe_yield_leadership(&mut self, now: Instant) {
        // The delay is limited, because this member may have the only log that can win.
        if self.monitor.leaderless_since.is_some_and(|it| now.since(it) < self.election_timeout) {
            let is_pre_vote = |body: &Body| matches!(body, Body::Raft(Message::PreVote { .. }));
            self.effects.messages.retain(|message| !is_pre_vote(&message.body));
        }

        if self.raft.is_leader()
            && self.monitor.others_serve_since.is_some()
            && self.monitor.transfer.is_due(now)
            && let Some(successor) =
                self.successor(now, |peer| self.is_faster(now, peer.id, self.monitor.lag))
            && self.transfer(now, Some(successor)).is_ok()
        {
            self.monitor.transfer.start(now);
        }
    }

    /// Returns the most advanced voter that has responded recently and satisfies `is_eligible`.
    /// Among the voters that have caught up, the leader priority decides.
    fn successor(&self, now: Instant, is_eligible: impl Fn(&PeerView) -> bool) -> Option<NodeId> {
        let is_candidate = |peer: &PeerView| {
            self.raft.membership().incoming.contains(&peer.id)
                && now.since(peer.heard_at) < self.election_timeout
        };
        let peers = self.raft.peer_views().into_iter().filter(is_candidate).filter(is_eligible);
        let rank =
            |peer: &PeerView| (self.successor_priority(now, peer), peer.match_index, peer.heard_at);
        peers.max_by_key(rank).map(|peer| peer.id)
    }

    /// Returns the target of a requested transfer. `None` leaves the choice to the core.
    pub(crate) fn transfer_target(
        &self,
        now: Instant,
        requested: Option<NodeId>,
    ) -> Result<Option<NodeId>, TransferError> {
        let is_healthy = self.monitor.is_healthy();
        match requested {
            Some(to) if self.raft.is_leader() && is_healthy && self.is_impaired(now, to) => {
                Err(TransferError::Impaired)
            }
            Some(to) => Ok(Some(to)),
            None => Ok((self.raft.transferring())
                .or_else(|| self.successor(now, |peer| !self.is_impaired(now, peer.id)))),
        }
    }

    /// Returns whether this member accepts the leadership from `leader`.
    pub(crate) fn can_take_over(&self, now: Instant, leader: NodeId) -> bool {
        self.monitor.is_healthy() || self.is_impaired(now, leader)
    }

    /// Reports the lag to all peers while it is high, and once more when it is low again.
    fn maybe_report_lag(&mut self, now: Instant, is_lagging: bool) {
        let Monitor { report, lag, .. } = &mut self.monitor;
        let body = Body::Lag { lag: *lag, wants_reply: is_lagging };
        let is_reporting = is_lagging && self.raft.leader().is_some();
        if is_reporting && report.is_due(now) {
            report.start(now);
        } else if !is_lagging && report.deadline().is_some() {
            report.reset();
        } else {
            return;
        }

        for peer in self.raft.peers().collect::<Vec<_>>() {
            self.send(peer, body.clone());
        }
    }

    /// Handles [`Body::Lag`].
    pub(crate) fn on_lag(&mut self, now: Instant, from: NodeId, lag: Duration, wants_reply: bool) {
        if !self.raft.peers().any(|peer| peer == from) {
            return;
        }

        self.monitor.peers.retain(|_, (_, at)| now.since(*at) < self.election_timeout);
        self.monitor.peers.insert(from, (lag, now));

        // Without a leader, this member may be unable to serve, however low its lag is.
        if wants_reply && self.raft.leader().is_some() {
            // An idle disk is no faster than its last write. That alone must not look impaired.
            let idle_max = self.election_timeout * IMPAIRED_TIMEOUTS - Duration::from_nanos(1);
            let lag = self.monitor.lag.max(self.monitor.disk.last.min(idle_max));
            self.send(from, Body::Lag { lag, wants_reply: false });
        }
    }

    /// Returns the next time at which a threshold is reached, or a report is due.
    fn next_change(&self, now: Instant) -> Option<Instant> {
        let monitor = &self.monitor;
        let timeout = self.election_timeout;
        let waiting = monitor.disk.since().into_iter().chain(monitor.apply.since());
        let lags = waiting
            .flat_map(|since| [since.after(timeout / 2), since.after(timeout * IMPAIRED_TIMEOUTS)]);
        let timers = [
            monitor.commit.since().map(|since| since.after(timeout * IMPAIRED_TIMEOUTS)),
            monitor.leaderless_since.map(|since| since.after(timeout * LEADERLESS_TIMEOUTS)),
            monitor.lingering.and(monitor.recovery.deadline()),
            monitor.report.deadline(),
        ];

        lags.chain(timers.into_iter().flatten()).filter(|at| now < *at).min()
    }
}
