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
//! must have caught up, and must reach a quorum. It must also reach every voter that the leader
//! reaches, because such a voter would otherwise be left without a leader.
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

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_raft::{Index, Instant, NodeId, PeerView, Term};

use crate::availability::{Availability, Monitor};
use crate::context::{Context, Outbox};
use crate::message::{Body, PriorityReport, Suspension};
use crate::retry::Retry;

/// The time for which a leader must have led, and its successor must have been healthy, in election
/// timeouts.
const STABLE_TIMEOUTS: u32 = 10;

/// The number of times that setbacks can double [`STABLE_TIMEOUTS`].
const DOUBLINGS_MAX: u32 = 6;

/// The time without signs of instability after which setbacks are forgotten, in election timeouts.
const SETBACK_TIMEOUTS: u32 = 3600;

/// If this number of election timeouts passes between two polls, the process was paused.
const PAUSE_TIMEOUTS: u32 = 3;

/// The number of reports per election timeout. A report is valid for one election timeout.
const REPORTS_PER_TIMEOUT: u32 = 2;

/// The time in which a reachable peer answers at least two probes, in election timeouts.
const ANSWER_TIMEOUTS: u32 = 2;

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

/// The leader priorities that this member knows, and how stable each member has recently been.
#[derive(Debug)]
pub(crate) struct Priorities {
    own_priority: u32,
    is_used: bool,
    /// The start of the period in which this member has been healthy.
    healthy_since: Option<Instant>,
    polled_at: Instant,
    tenure: Option<Tenure>,
    /// The peers' reports in this term. A follower records only the report of its leader.
    peers: BTreeMap<NodeId, Reported>,
    /// The peers' answers to the probes of this term.
    answers: BTreeMap<NodeId, Answers>,
    /// The setbacks by member number, because a failing member may also lose its data directory.
    setbacks: BTreeMap<u64, Setbacks>,
    /// The target of the running transfer, if this leader started it because of a priority.
    target: Option<NodeId>,
    /// The newest suspension, as of its arrival.
    suspension: Suspension,
    suspended_until: Instant,
    report: Retry,
}

/// A voter that should lead, because its priority is higher than the leader's.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Preferred {
    pub(crate) member: NodeId,
    pub(crate) priority: u32,
}

/// The last leader that a member has known.
#[derive(Clone, Copy, Debug)]
struct Tenure {
    term: Term,
    leader: NodeId,
    since: Instant,
}

/// The last report of a peer.
#[derive(Debug)]
struct Reported {
    priority: u32,
    healthy_for: Duration,
    /// The members that the peer reaches.
    reached: BTreeSet<NodeId>,
    at: Instant,
    /// The leader's commit index when the report arrived. The peer is compared with this index,
    /// because under load a distant peer never reaches the current one.
    commit_index: Index,
    /// The last time at which the peer had promptly stored the `commit_index` of a report.
    caught_up_at: Option<Instant>,
}

/// The arrival times of a peer's last two answers.
#[derive(Clone, Copy, Debug)]
struct Answers {
    last_at: Instant,
    previous_at: Option<Instant>,
}

impl Answers {
    /// Returns whether the peer has answered twice recently, which shows that the link works in
    /// both directions. One answer is not enough, because a peer also sends the same message
    /// unasked when it stops lagging.
    fn are_recent(&self, now: Instant, election_timeout: Duration) -> bool {
        self.previous_at.is_some_and(|at| now.since(at) < election_timeout * ANSWER_TIMEOUTS)
    }
}

/// The recent setbacks of one member.
#[derive(Clone, Copy, Debug)]
struct Setbacks {
    /// The number of setbacks after the first one, up to [`DOUBLINGS_MAX`].
    doublings: u32,
    last_at: Instant,
    /// The time of the last setback, or of the last report in which the member had not yet been
    /// healthy for long enough.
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
    pub(crate) fn new(own_priority: u32, election_timeout: Duration) -> Self {
        Self {
            own_priority,
            is_used: 0 < own_priority,
            healthy_since: None,
            polled_at: Instant::default(),
            tenure: None,
            peers: BTreeMap::new(),
            answers: BTreeMap::new(),
            setbacks: BTreeMap::new(),
            target: None,
            suspension: Suspension::default(),
            suspended_until: Instant::default(),
            report: Retry::new(election_timeout / REPORTS_PER_TIMEOUT),
        }
    }

    /// Returns the newest suspension with its remaining time.
    fn suspension(&self, now: Instant) -> Suspension {
        // Never report more time than the suspension originally had. If the local clock has gone
        // back, the peers would otherwise adopt a longer suspension.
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

    pub(crate) fn status(&self) -> PriorityStatus {
        let Self { own_priority, is_used, suspended_until, .. } = *self;
        PriorityStatus { priority: own_priority, is_used, suspended_until }
    }

    /// Suspends the priorities of all members for `duration`, instead of any earlier suspension.
    pub(crate) fn suspend(
        &mut self,
        context: &Context<'_>,
        duration: Duration,
        outbox: &mut Outbox,
    ) {
        let number = self.suspension.number.saturating_add(1);
        let suspension = Suspension { term: context.raft.term(), number, remaining: duration };
        self.maybe_suspend(context.now, suspension);
        self.report_to_all(context, outbox);
    }

    /// Sends the reports that are due. Returns the member that should take over from this leader.
    ///
    /// This needs no timer, because each heartbeat and each reply to one causes a poll.
    pub(crate) fn poll(
        &mut self,
        context: &Context<'_>,
        monitor: &Monitor,
        outbox: &mut Outbox,
    ) -> Option<Preferred> {
        self.update_tenure(context);
        self.update_health(context, monitor);

        if !context.raft.is_leader() {
            self.maybe_report_to_leader(context, monitor, outbox);
            return None;
        }

        if self.is_suspended(context.now) && self.report.is_due(context.now) {
            self.report_to_all(context, outbox);
        }
        self.update_caught_up(context);
        self.preferred(context, monitor)
    }

    /// Records that the transfer to a preferred member has started.
    pub(crate) fn on_transfer(&mut self, member: NodeId) {
        self.target = Some(member);
    }

    /// Records a peer's answer to a probe.
    pub(crate) fn on_answer(&mut self, context: &Context<'_>, from: NodeId, term: Term) {
        if term != context.raft.term() {
            return;
        }

        let previous_at = self.answers.get(&from).map(|answers| answers.last_at);
        self.answers.insert(from, Answers { last_at: context.now, previous_at });
        self.answers.retain(|id, _| context.is_peer(*id));
    }

    /// Handles [`Body::Priority`], and returns the reply of a leader.
    pub(crate) fn on_report(
        &mut self,
        context: &Context<'_>,
        from: NodeId,
        term: Term,
        report: &PriorityReport,
    ) -> Option<Body> {
        let Context { now, election_timeout, raft, .. } = *context;
        if !context.is_peer(from) {
            return None;
        }

        // Accept a suspension from an earlier term too, because it lasts across elections. Reject
        // one from a future term, because no real suspension could replace it.
        if report.suspension.term <= raft.term() {
            self.maybe_suspend(now, report.suspension);
        }

        let involves_leader = raft.is_leader() || raft.leader() == Some(from);
        if term != raft.term() || !involves_leader {
            return None;
        }

        // Notice a new term before recording the report. Otherwise the first poll of this term
        // would clear the reports, including this one.
        self.update_tenure(context);
        self.record(context, from, report);
        if !raft.is_leader() {
            return None;
        }

        // Postpone the expiry of the setbacks while the peer has not been healthy for long enough.
        // Otherwise a peer that keeps restarting as a follower would lose its setbacks.
        if let Some(setbacks) = self.setbacks.get_mut(&from.value())
            && setbacks.is_recent(now, election_timeout)
            && report.healthy_for < setbacks.stable_time(election_timeout)
        {
            setbacks.unstable_at = now;
        }
        Some(self.own_report(context, Duration::ZERO))
    }

    fn record(&mut self, context: &Context<'_>, from: NodeId, report: &PriorityReport) {
        let is_reached = |peer: &NodeId| report.reached.contains(&peer.value());
        let reported = Reported {
            priority: report.priority,
            healthy_for: report.healthy_for,
            reached: context.raft.peers().filter(is_reached).collect(),
            at: context.now,
            commit_index: context.raft.commit_index(),
            caught_up_at: self.peers.get(&from).and_then(|earlier| earlier.caught_up_at),
        };

        self.is_used |= 0 < report.priority;
        self.peers.retain(|id, _| context.raft.membership().is_member(*id));
        self.peers.insert(from, reported);
    }

    /// Returns the most advanced voter that has responded recently and satisfies `is_eligible`.
    /// Among the voters that have caught up, the leader priority decides.
    pub(super) fn successor(
        &self,
        context: &Context<'_>,
        is_eligible: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let is_candidate = |peer: &PeerView| {
            context.raft.membership().incoming.contains(&peer.id)
                && context.now.since(peer.heard_at) < context.election_timeout
                && is_eligible(peer.id)
        };
        let rank = |peer: &PeerView| {
            (self.successor_priority(context, peer), peer.match_index, peer.heard_at)
        };

        let candidates = context.raft.peer_views().into_iter().filter(is_candidate);
        candidates.max_by_key(rank).map(|peer| peer.id)
    }

    /// Returns the priority that applies if this leader must choose a successor at once. It is 0 if
    /// the peer would delay the transfer, or has failed repeatedly.
    fn successor_priority(&self, context: &Context<'_>, peer: &PeerView) -> u32 {
        let setbacks = self.setbacks_of(context, peer.id);
        let keeps_failing = setbacks.is_some_and(|setbacks| 0 < setbacks.doublings);
        if keeps_failing || peer.match_index < context.raft.commit_index() {
            return 0;
        }

        self.peers.get(&peer.id).map_or(0, |reported| reported.priority)
    }

    fn setbacks_of(&self, context: &Context<'_>, member: NodeId) -> Option<&Setbacks> {
        let setbacks = self.setbacks.get(&member.value());
        setbacks.filter(|setbacks| setbacks.is_recent(context.now, context.election_timeout))
    }

    /// Records a new leader. Also records a setback for the former leader, and for the target of a
    /// failed transfer.
    fn update_tenure(&mut self, context: &Context<'_>) {
        let now = context.now;
        let Some(leader) = context.raft.leader() else { return };
        let term = context.raft.term();
        let timeout = context.election_timeout;

        // Record a setback if a transfer has ended and its target is not the leader. Otherwise a
        // target that cannot win would be tried again and again, and each attempt interrupts the
        // writes.
        let transferring = context.raft.transferring();
        let ended = self.target.take_if(|target| transferring != Some(*target));
        if let Some(target) = ended.filter(|target| *target != leader) {
            self.add_setback(now, target, timeout);
        }

        let former = self.tenure;
        if former.is_some_and(|former| former.term == term) {
            return;
        }

        // Record a setback for a leader that has lost its role. During a suspension, the operator
        // has probably moved the leadership, which is no fault of that member.
        if let Some(former) = former
            && former.leader != leader
            && !self.is_suspended(now)
        {
            self.add_setback(now, former.leader, timeout);
        }

        self.tenure = Some(Tenure { term, leader, since: now });
        self.peers.clear();
        self.answers.clear();
        self.report.reset();
    }

    /// Measures the time for which this member has served without a noticeable lag.
    fn update_health(&mut self, context: &Context<'_>, monitor: &Monitor) {
        let now = context.now;
        let is_healthy = monitor.availability() == Availability::Serving
            && monitor.lag() < context.election_timeout / 2;
        let was_paused = context.election_timeout * PAUSE_TIMEOUTS <= now.since(self.polled_at);
        self.polled_at = now;

        if is_healthy && !was_paused {
            self.healthy_since.get_or_insert(now);
        } else {
            self.healthy_since = None;
        }
    }

    /// Sends a report to the leader while this member has a higher priority, or knows of a
    /// suspension.
    fn maybe_report_to_leader(
        &mut self,
        context: &Context<'_>,
        monitor: &Monitor,
        outbox: &mut Outbox,
    ) {
        let Context { now, raft, .. } = *context;
        let Some(leader) = raft.leader() else { return };

        let leader_priority = self.peers.get(&leader).map_or(0, |reported| reported.priority);
        let is_voter = raft.membership().incoming.contains(&raft.id());
        let is_preferred = is_voter && leader_priority < self.own_priority;
        let must_report = is_preferred || self.is_suspended(now);
        if !must_report || !self.report.is_due(now) {
            return;
        }

        // Report a healthy time of zero unless a quorum answers this member's probes. Otherwise a
        // transfer would make this member depose the leader, and then lose the election.
        let responds = |voter| voter == raft.id() || monitor.has_answered_probe(context, voter);
        let can_lead = is_preferred && raft.membership().is_quorum(responds);
        let healthy_for = match self.healthy_since {
            Some(since) if can_lead => now.since(since),
            Some(_) | None => Duration::ZERO,
        };

        // Probe the peers now, so that the next report can name those that answer.
        if is_preferred {
            monitor.probe_peers(context, outbox);
        }
        self.report.start(now);
        outbox.send(context, leader, self.own_report(context, healthy_for));
    }

    fn report_to_all(&mut self, context: &Context<'_>, outbox: &mut Outbox) {
        self.report.start(context.now);
        outbox.broadcast(context, &self.own_report(context, Duration::ZERO));
    }

    fn own_report(&self, context: &Context<'_>, healthy_for: Duration) -> Body {
        let mut reached = Vec::new();
        for (peer, answers) in &self.answers {
            if answers.are_recent(context.now, context.election_timeout) {
                reached.push(peer.value());
            }
        }

        let suspension = self.suspension(context.now);
        Body::Priority(PriorityReport {
            priority: self.own_priority,
            healthy_for,
            reached,
            suspension,
        })
    }

    /// Marks a peer as caught up if, soon after its last report, it has stored all entries that
    /// were committed when the report arrived.
    fn update_caught_up(&mut self, context: &Context<'_>) {
        for (peer, reported) in &mut self.peers {
            let is_prompt =
                context.now.since(reported.at) < context.election_timeout / CATCH_UP_DIVISOR;
            if is_prompt && Some(reported.commit_index) <= context.raft.match_index(*peer) {
                reported.caught_up_at = Some(context.now);
            }
        }
    }

    /// Returns the peer with the highest priority above this leader's, among those that are ready
    /// to lead. Returns `None` while the leadership is new, or a transfer or a change is under way.
    fn preferred(&self, context: &Context<'_>, monitor: &Monitor) -> Option<Preferred> {
        let candidates = self.peers.iter().filter(|&(&peer, reported)| {
            self.own_priority < reported.priority
                && self.is_fit(context, peer, reported)
                && !monitor.is_impaired(context, peer)
                && !would_cut_off_voter(context, peer, reported)
        });
        let (&member, reported) =
            candidates.max_by_key(|(_, reported)| (reported.priority, reported.healthy_for))?;

        let has_led_for = context.now.since(self.tenure?.since);
        let is_leadership_stable = context.election_timeout * STABLE_TIMEOUTS <= has_led_for
            && monitor.availability() == Availability::Serving
            && context.raft.transferring().is_none()
            && !context.raft.is_change_pending();
        if !is_leadership_stable || self.is_suspended(context.now) {
            return None;
        }

        Some(Preferred { member, priority: reported.priority })
    }

    /// Returns whether a peer has caught up, and has been healthy for long enough.
    fn is_fit(&self, context: &Context<'_>, peer: NodeId, reported: &Reported) -> bool {
        let timeout = context.election_timeout;
        let has_caught_up = reported.caught_up_at.is_some_and(|at| context.now.since(at) < timeout);

        // After a setback, measure the healthy time only from that setback. The peer may consider
        // itself healthy although it fails as a leader.
        let is_stable = match self.setbacks_of(context, peer) {
            Some(setbacks) => {
                let stable_for = reported.healthy_for.min(context.now.since(setbacks.last_at));
                setbacks.stable_time(timeout) <= stable_for
            }
            None => timeout * STABLE_TIMEOUTS <= reported.healthy_for,
        };

        has_caught_up && is_stable && context.raft.membership().incoming.contains(&peer)
    }
}

/// Returns whether this leader reaches a voter that `target` does not reach.
fn would_cut_off_voter(context: &Context<'_>, target: NodeId, reported: &Reported) -> bool {
    // Count a voter as reached by this leader until it has been silent for a long time. Otherwise
    // the leadership could move while that voter restarts, to a target that the voter cannot reach.
    let silence_max = context.election_timeout * STABLE_TIMEOUTS;

    context.raft.peer_views().iter().any(|peer| {
        let is_other_voter = peer.id != target && context.raft.membership().is_voter(peer.id);
        let is_reached_by_leader = context.now.since(peer.heard_at) < silence_max;
        is_other_voter && is_reached_by_leader && !reported.reached.contains(&peer.id)
    })
}
