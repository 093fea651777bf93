//! Moves the leadership to the healthy voter with the highest priority.
//!
//! Elections ignore priorities. Afterwards, each follower with a priority reports it to the leader,
//! which replies with its own. A follower keeps reporting only while its priority is higher, so a
//! cluster without priorities, or with its preferred leader, sends nothing.
//!
//! # Stability
//!
//! A leader transfers its leadership only to a strictly higher priority, and only after it has led
//! for [`STABLE_TIMEOUTS`] election timeouts. The target must have been healthy for the same time,
//! must have caught up, and must reach a quorum.
//!
//! A member suffers a *setback* if it loses the leadership, or fails to take it over. Each further
//! setback doubles the time for which it must be healthy. The other members record the setbacks,
//! because a member that crashes would forget them.
//!
//! # Suspension
//!
//! An operator's choice of a leader suspends the priorities. The leader and its followers repeat
//! the remaining time to each other, so it survives elections and restarts of single members. A
//! member adopts only a newer suspension than its own, so the repetition cannot prolong one.
//!
//! These rules only start ordinary transfers (thesis 3.10), so they cannot affect safety.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_log::Disk;
use quorate_raft::{Index, Instant, NodeId, PeerView, Term, TransferError};

use crate::availability::Availability;
use crate::effects::Notice;
use crate::message::{Body, PriorityReport, Suspension};
use crate::replica::Replica;
use crate::retry::Retry;
use crate::state_machine::RawStateMachine;

/// The time for which a leader must have led, and its successor must have been healthy, in election
/// timeouts.
const STABLE_TIMEOUTS: u32 = 10;

/// The number of times that setbacks can double [`STABLE_TIMEOUTS`].
const DOUBLINGS_MAX: u32 = 6;

/// The time without signs of instability after which setbacks are forgotten, in election timeouts.
const SETBACK_TIMEOUTS: u32 = 3600;

/// The time between two polls that shows a paused process, in election timeouts.
const PAUSE_TIMEOUTS: u32 = 3;

/// The number of reports per election timeout. A report is valid for one election timeout.
const REPORTS_PER_TIMEOUT: u32 = 2;

/// The fraction of an election timeout in which a successor must store the committed entries.
/// Writes wait for that time during a transfer.
const CATCH_UP_DIVISOR: u32 = 4;

/// A member's knowledge of the priorities.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PriorityStatus {
    /// The priority of this member.
    pub priority: u32,
    /// True if this member has a priority above 0, or has heard of one. A leader hears of all.
    pub is_used: bool,
    /// The end of the last suspension, which may be in the past.
    pub suspended_until: Instant,
}

/// The priorities that a member knows, and the stability of their owners.
#[derive(Debug)]
pub(crate) struct Priorities {
    own: u32,
    is_used: bool,
    /// The start of the period in which this member has been healthy.
    healthy_since: Option<Instant>,
    polled_at: Instant,
    tenure: Option<Tenure>,
    /// The reports of this term. A follower has only its leader's.
    peers: BTreeMap<NodeId, Reported>,
    /// The setbacks by member number, because a failing member may also lose its data directory.
    setbacks: BTreeMap<u64, Setbacks>,
    /// The target of the transfer that a priority has started.
    target: Option<NodeId>,
    /// The newest suspension, as of its arrival.
    suspension: Suspension,
    suspended_until: Instant,
    report: Retry,
}

/// The last leader that a member has known.
#[derive(Clone, Copy, Debug)]
struct Tenure {
    term: Term,
    leader: NodeId,
    since: Instant,
}

/// The last report of a peer.
#[derive(Clone, Copy, Debug)]
struct Reported {
    priority: u32,
    healthy_for: Duration,
    at: Instant,
    /// The commit index at the report's arrival. Under load, a distant peer never has the current
    /// one.
    commit_index: Index,
    /// The last time at which the peer had promptly stored the `commit_index` of a report.
    caught_up_at: Option<Instant>,
}

/// The recent setbacks of one member.
#[derive(Clone, Copy, Debug)]
struct Setbacks {
    /// The number of setbacks after the first one, up to [`DOUBLINGS_MAX`].
    doublings: u32,
    last_at: Instant,
    /// The last setback, or the last report of a health that was too brief.
    unstable_at: Instant,
}

impl Setbacks {
    fn is_recent(&self, now: Instant, election_timeout: Duration) -> bool {
        now.since(self.unstable_at) < election_timeout * SETBACK_TIMEOUTS
    }

    /// Returns the time for which the member must be healthy.
    fn stable_time(&self, election_timeout: Duration) -> Duration {
        election_timeout * (STABLE_TIMEOUTS << self.doublings)
    }
}

impl Priorities {
    pub(crate) fn new(own: u32, election_timeout: Duration) -> Self {
        Self {
            own,
            is_used: 0 < own,
            healthy_since: None,
            polled_at: Instant::default(),
            tenure: None,
            peers: BTreeMap::new(),
            setbacks: BTreeMap::new(),
            target: None,
            suspension: Suspension::default(),
            suspended_until: Instant::default(),
            report: Retry::new(election_timeout / REPORTS_PER_TIMEOUT),
        }
    }

    /// Returns the newest suspension with its remaining time.
    fn suspension(&self, now: Instant) -> Suspension {
        // If the clock has gone back, the peers must not inherit that error.
        let remaining = self.suspended_until.since(now).min(self.suspension.remaining);
        Suspension { remaining, ..self.suspension }
    }

    fn is_suspended(&self, now: Instant) -> bool {
        !self.suspension(now).remaining.is_zero()
    }

    /// Adopts a suspension, unless it is known or outdated.
    fn maybe_suspend(&mut self, now: Instant, suspension: Suspension) {
        let known = self.suspension;
        if (known.term, known.number) < (suspension.term, suspension.number) {
            self.suspension = suspension;
            self.suspended_until = now.after(suspension.remaining);
        }
    }

    fn add_setback(&mut self, now: Instant, member: NodeId, election_timeout: Duration) {
        self.setbacks.retain(|_, setbacks| setbacks.is_recent(now, election_timeout));

        let earlier = self.setbacks.get(&member.value());
        let doublings = earlier.map_or(0, |earlier| DOUBLINGS_MAX.min(earlier.doublings + 1));
        let setbacks = Setbacks { doublings, last_at: now, unstable_at: now };
        self.setbacks.insert(member.value(), setbacks);
    }
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Returns this member's priority, and the end of a suspension.
    #[must_use]
    pub fn priority_status(&self) -> PriorityStatus {
        let Priorities { own, is_used, suspended_until, .. } = self.priorities;
        PriorityStatus { priority: own, is_used, suspended_until }
    }

    /// Works like [`Self::transfer`], and suspends the priorities of all members for `suspension`.
    /// That replaces any earlier suspension, so zero ends one. If `to` is this leader, only the
    /// suspension changes.
    ///
    /// # Errors
    /// Fails like [`Self::transfer`], and then suspends nothing.
    pub fn move_leadership(
        &mut self,
        now: Instant,
        to: Option<NodeId>,
        suspension: Duration,
    ) -> Result<NodeId, TransferError> {
        let to = self.transfer(now, to)?;

        let number = self.priorities.suspension.number.saturating_add(1);
        let suspension = Suspension { term: self.raft.term(), number, remaining: suspension };
        self.priorities.maybe_suspend(now, suspension);
        self.send_priority_to_all(now);
        Ok(to)
    }

    /// Sends the reports that are due, and transfers the leadership to a preferred member.
    ///
    /// This needs no timer, because each heartbeat and each reply to one causes a poll.
    pub(crate) fn poll_priorities(&mut self, now: Instant) {
        self.update_tenure(now);
        self.update_health(now);

        if self.raft.is_leader() {
            if self.priorities.is_suspended(now) && self.priorities.report.is_due(now) {
                self.send_priority_to_all(now);
            }
            self.update_caught_up(now);
            self.maybe_transfer_to_preferred(now);
        } else if let Some(leader) = self.raft.leader() {
            self.maybe_report_priority(now, leader);
        }
    }

    /// Handles [`Body::Priority`].
    pub(crate) fn on_priority(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        report: PriorityReport,
    ) {
        let PriorityReport { priority, healthy_for, suspension } = report;
        if !self.raft.peers().any(|peer| peer == from) {
            return;
        }

        // A suspension outlives its term. One from a future term would outrank all real ones.
        if suspension.term <= self.raft.term() {
            self.priorities.maybe_suspend(now, suspension);
        }

        let is_leader = self.raft.is_leader();
        if term != self.raft.term() || !(is_leader || self.raft.leader() == Some(from)) {
            return;
        }

        // The report may precede the first poll of this term, which would discard it.
        self.update_tenure(now);

        let timeout = self.election_timeout;
        let commit_index = self.raft.commit_index();
        let Priorities { is_used, peers, setbacks, .. } = &mut self.priorities;
        *is_used |= 0 < priority;

        let caught_up_at = peers.get(&from).and_then(|earlier| earlier.caught_up_at);
        peers.retain(|id, _| self.raft.membership().is_member(*id));
        peers.insert(from, Reported { priority, healthy_for, at: now, commit_index, caught_up_at });

        if !is_leader {
            return;
        }

        // A member that keeps restarting is never forgiven, although it no longer gets to lead.
        if let Some(setbacks) = setbacks.get_mut(&from.value())
            && setbacks.is_recent(now, timeout)
            && healthy_for < setbacks.stable_time(timeout)
        {
            setbacks.unstable_at = now;
        }
        self.send_priority(now, from, Duration::ZERO);
    }

    /// Returns the priority that applies if this leader must choose a successor at once. It is 0 if
    /// the peer would delay the transfer, or has failed repeatedly.
    pub(crate) fn successor_priority(&self, now: Instant, peer: &PeerView) -> u32 {
        let setbacks = self.setbacks_of(now, peer.id);
        let keeps_failing = setbacks.is_some_and(|setbacks| 0 < setbacks.doublings);
        if keeps_failing || peer.match_index < self.raft.commit_index() {
            return 0;
        }

        self.priorities.peers.get(&peer.id).map_or(0, |reported| reported.priority)
    }

    fn setbacks_of(&self, now: Instant, member: NodeId) -> Option<&Setbacks> {
        let setbacks = self.priorities.setbacks.get(&member.value());
        setbacks.filter(|setbacks| setbacks.is_recent(now, self.election_timeout))
    }

    /// Records a new leader, and the setbacks that a change or a failed transfer shows.
    fn update_tenure(&mut self, now: Instant) {
        let Some(leader) = self.raft.leader() else { return };
        let term = self.raft.term();
        let timeout = self.election_timeout;
        let priorities = &mut self.priorities;

        let transferring = self.raft.transferring();
        let ended = priorities.target.take_if(|target| transferring != Some(*target));
        if let Some(target) = ended.filter(|target| *target != leader) {
            priorities.add_setback(now, target, timeout);
        }

        let former = priorities.tenure;
        if former.is_some_and(|former| former.term == term) {
            return;
        }

        // During a suspension, the operator has probably caused the change.
        if let Some(former) = former
            && former.leader != leader
            && !priorities.is_suspended(now)
        {
            priorities.add_setback(now, former.leader, timeout);
        }

        priorities.tenure = Some(Tenure { term, leader, since: now });
        priorities.peers.clear();
        priorities.report.reset();
    }

    /// Measures the time for which this member has served without a noticeable lag.
    fn update_health(&mut self, now: Instant) {
        let is_healthy = self.availability() == Availability::Serving
            && self.monitor.lag() < self.election_timeout / 2;
        let Priorities { healthy_since, polled_at, .. } = &mut self.priorities;
        let was_paused = self.election_timeout * PAUSE_TIMEOUTS <= now.since(*polled_at);
        *polled_at = now;

        if is_healthy && !was_paused {
            healthy_since.get_or_insert(now);
        } else {
            *healthy_since = None;
        }
    }

    /// Reports to the leader while it may lack this member's priority or suspension.
    fn maybe_report_priority(&mut self, now: Instant, leader: NodeId) {
        let Priorities { own, peers, healthy_since, report, .. } = &self.priorities;
        let leader_priority = peers.get(&leader).map_or(0, |reported| reported.priority);
        let is_voter = self.raft.membership().incoming.contains(&self.raft.id());
        let is_preferred = is_voter && leader_priority < *own;
        if !report.is_due(now) || !(is_preferred || self.priorities.is_suspended(now)) {
            return;
        }

        // A candidate that only the leader can reach would depose that leader, and then lose.
        let responds = |voter| voter == self.raft.id() || self.has_answered_probe(now, voter);
        let healthy_since = healthy_since.filter(|_| is_preferred && self.is_quorum(responds));
        let healthy_for = healthy_since.map_or(Duration::ZERO, |since| now.since(since));

        if is_preferred {
            self.probe_peers();
        }
        self.priorities.report.start(now);
        self.send_priority(now, leader, healthy_for);
    }

    fn send_priority_to_all(&mut self, now: Instant) {
        self.priorities.report.start(now);
        for peer in self.raft.peers().collect::<Vec<_>>() {
            self.send_priority(now, peer, Duration::ZERO);
        }
    }

    fn send_priority(&mut self, now: Instant, to: NodeId, healthy_for: Duration) {
        let priority = self.priorities.own;
        let suspension = self.priorities.suspension(now);
        self.send(to, Body::Priority(PriorityReport { priority, healthy_for, suspension }));
    }

    /// Records the peers that have promptly stored the entries that preceded their reports.
    fn update_caught_up(&mut self, now: Instant) {
        for (peer, reported) in &mut self.priorities.peers {
            let is_prompt = now.since(reported.at) < self.election_timeout / CATCH_UP_DIVISOR;
            if is_prompt && Some(reported.commit_index) <= self.raft.match_index(*peer) {
                reported.caught_up_at = Some(now);
            }
        }
    }

    fn maybe_transfer_to_preferred(&mut self, now: Instant) {
        let Priorities { own, peers, tenure, .. } = &self.priorities;
        let preferred = peers
            .iter()
            .filter(|(peer, reported)| {
                *own < reported.priority && self.is_fit(now, **peer, reported)
            })
            .max_by_key(|(_, reported)| (reported.priority, reported.healthy_for));
        let Some((&member, &Reported { priority, .. })) = preferred else { return };

        let stable_time = self.election_timeout * STABLE_TIMEOUTS;
        let is_calm = tenure.is_some_and(|tenure| stable_time <= now.since(tenure.since))
            && self.availability() == Availability::Serving
            && self.raft.transferring().is_none()
            && !self.raft.is_change_pending();
        if !is_calm || self.priorities.is_suspended(now) {
            return;
        }

        if self.transfer(now, Some(member)).is_ok() {
            self.priorities.target = Some(member);
            self.effects.notices.push(Notice::Preferred { member, priority });
        }
    }

    /// Returns whether a peer has caught up, and has been healthy for long enough.
    fn is_fit(&self, now: Instant, peer: NodeId, reported: &Reported) -> bool {
        let timeout = self.election_timeout;
        let has_caught_up = reported.caught_up_at.is_some_and(|at| now.since(at) < timeout);

        // A member may consider itself healthy although it fails as a leader.
        let is_stable = match self.setbacks_of(now, peer) {
            Some(setbacks) => {
                let stable_for = reported.healthy_for.min(now.since(setbacks.last_at));
                setbacks.stable_time(timeout) <= stable_for
            }
            None => timeout * STABLE_TIMEOUTS <= reported.healthy_for,
        };

        has_caught_up
            && is_stable
            && self.raft.membership().incoming.contains(&peer)
            && !self.is_impaired(now, peer)
    }
}
