//! The last stage of the steady phase, in which a healthy cluster replaces its leader.
//!
//! No other fault occurs, so the first campaign and the waiting requests have short time limits.
//! The election has a generous one, because votes may split any number of times.

use quorate_raft::{Event as CoreEvent, Membership, MembershipChange, NodeId};

use super::Stage;
use crate::checkers::{ChangeRequest, ensure, is_quorum};
use crate::runner::Mark;
use crate::schedule::Settings;
use crate::workload::Workload;
use crate::world::{Crash, Event, SECOND, Time, World, slot_of};

/// The reason for the new election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Crash,
    Cut,
    Transfer,
    /// The leader must transfer leadership by itself.
    SlowDisk,
    /// The leader removes itself from the membership, and must then transfer leadership.
    Removal,
}

/// The state of a failover.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failover {
    cause: Cause,
    since: Time,
    /// The time by which a member must campaign, unless one has done so.
    campaign_due: Option<Time>,
    /// The time of the last election.
    elected_at: Option<Time>,
    /// The request that a follower received during the failover.
    operation: Option<usize>,
}

impl Failover {
    /// Records an event of one of the remaining members.
    pub(super) fn on_event(&mut self, now: Time, event: &CoreEvent) {
        if let CoreEvent::BecamePreCandidate { .. } | CoreEvent::BecameCandidate { .. } = event {
            // After a late campaign, the deadline remains, so that the next check fails.
            self.campaign_due.take_if(|due| now <= *due);
        } else if let CoreEvent::BecameLeader { .. } = event {
            self.elected_at = Some(now);
        }
    }
}

impl<W: Workload> World<W> {
    /// Ends the term of the leader. Ends the run instead if the others are no quorum.
    pub(super) fn begin_failover(&mut self) {
        use Cause::{Crash, Cut, Removal, SlowDisk, Transfer};

        let steady = self.steady();
        let leader = steady.leader;
        let mut others = steady.members.clone();
        let cause = [Crash, Crash, Cut, Cut, Transfer, SlowDisk, Removal][steady.random.index(7)];
        let cause = if cause == SlowDisk && self.has_slow_disks() { Crash } else { cause };

        others.retain(|member| *member != leader);
        if !self.is_quorum_of(leader, &others) {
            self.is_over = true;
            return;
        }

        self.marks.hit(Mark::SteadyFailover);
        self.check_disk(leader);
        self.enter(Stage::Failover, 0);

        // After a transfer, the former leader remains, and may even be elected again.
        if !matches!(cause, Transfer | SlowDisk) {
            self.steady().members.clone_from(&others);
            self.healing.as_mut().expect("the members are healed").members.clone_from(&others);
        }

        let campaign_due = Some(self.now + self.campaign_time(leader, cause));
        let mut failover =
            Failover { cause, since: self.now, campaign_due, elected_at: None, operation: None };

        // In the other runs, no write follows the first entry of the new term.
        if self.clients.count() > 0 && self.steady().random.below(2) == 0 {
            self.clients.restrict_to(&others);
            let operation = self.clients.begin_plain(self.now, &self.schedule.settings);
            self.send_first(operation);
            failover.operation = Some(operation);
        }
        self.steady().failover = Some(failover);

        self.depose(leader, &others, cause);
        others.into_iter().for_each(|member| self.begin_read(member));
    }

    /// Returns whether `members` are a quorum of the leader's membership.
    pub(super) fn is_quorum_of(&self, leader: usize, members: &[usize]) -> bool {
        let is_present = |id: NodeId| {
            let slot = slot_of(id.value());
            members.contains(&slot) && self.members[slot].id == id
        };
        let replica = self.members[leader].replica.as_ref();
        replica.is_some_and(|replica| is_quorum(replica.raft().membership(), is_present))
    }

    fn depose(&mut self, leader: usize, others: &[usize], cause: Cause) {
        match cause {
            Cause::Crash => self.crash(leader, Crash { steps: 0, down: 3600 * SECOND, salt: 0 }),
            Cause::Cut => {
                for other in others {
                    self.network.cut(leader, *other);
                    self.network.cut(*other, leader);
                }
            }
            Cause::Transfer => self.transfer(0, self.now),
            Cause::SlowDisk => {
                self.members[leader].write_delay = 4 * self.schedule.settings.election_timeout;
                self.request_new_address(leader);
            }
            Cause::Removal => {
                let Some(replica) = &self.members[leader].replica else { return };
                let Membership { incoming: mut voters, learners, .. } =
                    replica.raft().membership().clone();
                voters.remove(&replica.raft().id());
                let target = MembershipChange { voters, learners, expected: None };
                self.require(&ChangeRequest { member: leader, target, contexts: [].into() });
            }
        }
    }

    /// Returns the time within which the first member must campaign.
    fn campaign_time(&self, leader: usize, cause: Cause) -> Time {
        let Settings { election_timeout, heartbeat, lease, death_is_noticed, .. } =
            self.schedule.settings;
        let id = self.members[leader].id;
        // A heartbeat in flight may arrive after the connection broke, and revive the leader.
        let is_in_flight =
            |event: &Event| matches!(event, Event::Arrive { message, .. } if message.from == id);
        let is_noticed = death_is_noticed && !self.queue.events().any(is_in_flight);

        let wait = match cause {
            Cause::Crash if is_noticed && lease == 0 => heartbeat,
            Cause::Crash if is_noticed => election_timeout + heartbeat,
            Cause::Crash | Cause::Cut => 2 * election_timeout,
            // A slow transfer may expire, and the leader then steps down.
            Cause::Removal if self.has_slow_disks() => 3 * election_timeout + self.probe_time(),
            Cause::Transfer => 0,
            Cause::SlowDisk => election_timeout + heartbeat + self.probe_time(),
            Cause::Removal => self.probe_time(),
        };

        let delay = if matches!(cause, Cause::Crash | Cause::Cut) {
            self.read_time()
        } else {
            self.probe_time()
        };

        wait + delay
    }

    /// Checks the time limits, and ends the run once the remaining members have converged.
    pub(super) fn check_failover(&mut self) {
        let steady = self.steady();
        let former = steady.leader;
        let members = steady.members.clone();
        let has_reads = !steady.reads.is_empty();
        let Some(Failover { cause, since, campaign_due, elected_at, operation }) = steady.failover
        else {
            return;
        };

        let elapsed = self.now - since;
        let timeout = self.schedule.settings.election_timeout;
        let late = |what: &str| {
            let progress = self.describe_progress(&members);
            format!("{elapsed} us after a failover ({cause:?}), {what}; members: {progress}")
        };

        // The operator may stop a removed leader before it has transferred leadership.
        let is_stopped = cause == Cause::Removal && !self.members[former].is_up();
        let is_early = campaign_due.is_none_or(|due| self.now <= due);
        ensure!(is_early || is_stopped, SteadyState, "{}", late("no member has campaigned"));

        let is_overdue = cause == Cause::Cut && timeout + self.read_time() < elapsed;
        let still_leads = is_overdue && self.members[former].is_leader();
        ensure!(!still_leads, SteadyState, "{}", late("the isolated leader has not stepped down"));

        let has_leader = elected_at.is_some() && self.agreed_leader(&members).is_some();
        ensure!(has_leader || elapsed <= self.election_time(), Liveness, "{}", late("none leads"));

        let is_served = !has_reads && operation.is_none_or(|it| !self.clients.is_open(it));
        let is_due =
            has_leader && elected_at.is_some_and(|at| at + 2 * self.probe_time() < self.now);
        ensure!(
            is_served || !is_due,
            SteadyState,
            "{}",
            late("the new leader leaves requests open")
        );

        if is_served && has_leader && self.converged(&members).is_some() {
            operation.into_iter().for_each(|operation| self.check_probe(operation));
            self.is_over = true;
        }

        self.check_again(self.probe_time().min(timeout / 4));
    }
}
