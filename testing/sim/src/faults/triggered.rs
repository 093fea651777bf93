//! Faults that are triggered by an event, or that select their target when they occur.
//!
//! A crash at a random time seldom falls between a vote and its sync, or between an election and
//! the leader's first commit. Some faults in this module wait for such moments. The others isolate
//! the leader or interrupt a snapshot transfer.

use crate::runner::Mark;
use crate::schedule::{Action, Random, Settings};
use crate::workload::Workload;
use crate::world::{Crash, NORMAL_RATE, Time, World};

/// The active triggered faults, identified by their numbers in the schedule.
#[derive(Debug, Default)]
pub(crate) struct Triggers {
    /// The fault that crashes new leaders, and the number of leaders that it has crashed.
    pub(crate) elected: Option<(usize, u32)>,
    /// The fault that crashes voters, and its end time.
    pub(crate) voters: Option<(usize, Time)>,
    /// The faults that isolate a leader, each with that leader's slot.
    pub(crate) cut: Vec<(usize, usize)>,
    /// The fault that interrupts snapshot transfers.
    pub(crate) transfer: Option<CutTransfer>,
    /// The maximum downtime after a log reset or a compaction, and the end time of that fault.
    pub(crate) installing: Option<(Time, Time)>,
}

/// The state of a fault that interrupts snapshot transfers to a member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CutTransfer {
    /// The fault's number in the schedule.
    number: usize,
    member: usize,
    /// True while the member is cut off, which lasts until it needs a snapshot.
    is_cut: bool,
    /// The number of interruptions.
    hits: u32,
}

impl<W: Workload> World<W> {
    /// Returns the leader with the highest term.
    pub(crate) fn leader(&self) -> Option<usize> {
        let leaders = (0..self.members.len()).filter(|member| self.members[*member].is_leader());
        leaders.max_by_key(|member| self.safety.seen[*member].term)
    }

    /// Schedules the crash of a new leader, if such a fault is active.
    pub(crate) fn on_elected(&mut self, member: usize) {
        let Some((number, hits)) = self.triggers.elected else { return };
        let Action::CrashElected { times, steps, down, salt } = self.schedule.faults[number].action
        else {
            return;
        };
        if self.healing.is_some() || hits == times {
            self.triggers.elected = None;
            return;
        }

        self.triggers.elected = Some((number, hits + 1));

        let mut random = Random::new(u64::from(salt) << 32 | u64::from(hits), 8);
        let steps = u32::try_from(random.below(u64::from(steps) + 1)).expect("it is below 32 bits");
        let salt = salt.wrapping_add(hits);
        let crash = Crash { steps, down: random.between(1, down.max(1)), salt };
        self.members[member].crash_in.get_or_insert(crash);
    }

    /// May crash a member that has just sent a vote or a vote request.
    pub(crate) fn on_voted(&mut self, member: usize) {
        let Some((number, until)) = self.triggers.voters else { return };
        if self.healing.is_some() || until < self.now {
            self.triggers.voters = None;
        } else if self.random.below(2) == 0 {
            self.marks.hit(Mark::CrashedVoter);
            self.crash_at_next_step(number, member);
        }
    }

    /// May crash a member that persists a new term together with entries.
    pub(crate) fn on_new_term(&mut self, member: usize) {
        if let Some((number, until)) = self.triggers.voters
            && self.healing.is_none()
            && self.now <= until
            && self.random.below(2) == 0
        {
            self.crash_at_next_step(number, member);
        }
    }

    /// Makes a member crash at its next step.
    pub(crate) fn crash_at_next_step(&mut self, number: usize, member: usize) {
        let Action::CrashVoters { down, salt, .. } = self.schedule.faults[number].action else {
            return;
        };

        let down = self.random.between(1, down.max(1));
        let salt = salt.wrapping_add(self.members[member].incarnation);
        self.members[member].crash_in.get_or_insert(Crash { steps: 0, down, salt });
    }

    /// May crash the current leader when the isolated former `leader` reconnects. This forces an
    /// election among members with conflicting logs.
    pub(crate) fn crash_successor(&mut self, leader: usize) {
        let Some(successor) = self.leader().filter(|successor| *successor != leader) else {
            return;
        };

        if self.random.below(2) == 0 {
            let down = self.random.between(1, 4 * self.schedule.settings.election_timeout);
            let salt = u32::try_from(self.random.below(1 << 32)).expect("32 bits");
            self.crash(successor, Crash { steps: 0, down, salt });
        }
    }

    /// Cuts a leader's inbound links, outbound links, or both. If `held_until` is set, inbound
    /// messages are delayed until then instead, and arrive outdated.
    pub(crate) fn cut_leader(
        &mut self,
        leader: usize,
        inbound: bool,
        outbound: bool,
        held_until: Option<Time>,
    ) {
        if self.is_answered_late(outbound, held_until.is_some()) {
            return self.answer_late(leader);
        }

        for other in (0..self.members.len()).filter(|other| *other != leader) {
            if let Some(until) = held_until {
                self.network.clog(other, leader, until);
            } else if inbound {
                self.network.cut(other, leader);
            }

            if outbound {
                self.network.cut(leader, other);
            }
            if self.schedule.settings.cut_is_noticed {
                self.notice_cut(leader, other, self.now);
            }
        }
    }

    /// Returns whether the fault delays the heartbeat replies that renew the leader's lease,
    /// instead of cutting its links.
    fn is_answered_late(&self, outbound: bool, late: bool) -> bool {
        outbound && late && self.schedule.settings.lease > 0
    }

    /// Delays all messages to a leader, and drops its own messages after two more heartbeats. The
    /// last replies that renew its lease then arrive shortly before or after the renewal expires.
    fn answer_late(&mut self, leader: usize) {
        let Settings { election_timeout, heartbeat, .. } = self.schedule.settings;

        // Keep the delay below an election timeout, or the leader would step down for lack of
        // replies.
        let most = election_timeout.saturating_sub(2 * heartbeat);
        let lag = self.random.between(most.min(election_timeout / 4), most);
        let end = self.now + 2 * heartbeat;

        for other in (0..self.members.len()).filter(|other| *other != leader) {
            self.network.slow(other, leader, lag);
            self.network.end(leader, other, end);
            if self.schedule.settings.cut_is_noticed {
                self.notice_cut(leader, other, end);
            }
        }
    }

    /// May delay the messages to a leader that has sent `TimeoutNow`, so that it learns of its
    /// successor late. A leader that wrongly kept its lease would then serve stale reads.
    pub(crate) fn on_timeout_now(&mut self, leader: usize) {
        let Settings { lease, election_timeout, .. } = self.schedule.settings;
        if lease > 0 && self.healing.is_none() && self.random.below(2) == 0 {
            for other in (0..self.members.len()).filter(|other| *other != leader) {
                self.network.clog(other, leader, self.now + election_timeout);
            }
        }
    }

    /// Reports a broken connection to both ends of a cut link, although both processes are alive.
    fn notice_cut(&mut self, one: usize, other: usize, then: Time) {
        self.disconnect(one, other, then, then + 2 * self.network.latency());
    }

    /// Slows the clock of an isolated leader and speeds up the other clocks, as far as the settings
    /// allow.
    pub(crate) fn skew_clocks(&mut self, leader: usize) {
        let Settings { clock_slowest, clock_fastest, .. } = self.schedule.settings;
        for member in 0..self.members.len() {
            let rate = if member == leader { clock_slowest } else { clock_fastest };
            if rate != NORMAL_RATE {
                self.members[member].clock.run_at(self.now, rate);
                self.reset_timer(member);
            }
        }
    }

    /// Restores the normal rate of the clocks that `skew_clocks` changed.
    pub(crate) fn restore_clocks(&mut self, leader: usize) {
        let is_leader_only = self.schedule.settings.clock_fastest == NORMAL_RATE;
        for member in (0..self.members.len()).filter(|member| !is_leader_only || *member == leader)
        {
            self.members[member].clock.run_at(self.now, NORMAL_RATE);
            self.reset_timer(member);
        }
    }

    pub(crate) fn reconnect_leader(
        &mut self,
        leader: usize,
        inbound: bool,
        outbound: bool,
        late: bool,
    ) {
        let is_answered_late = self.is_answered_late(outbound, late);
        for other in (0..self.members.len()).filter(|other| *other != leader) {
            if is_answered_late {
                self.network.slow(other, leader, 0);
                self.network.end(leader, other, Time::MAX);
            } else {
                if inbound && !late {
                    self.restore_link(other, leader);
                }
                if outbound {
                    self.restore_link(leader, other);
                }
            }
        }
    }

    /// Cuts a member off from all others.
    pub(crate) fn cut_until_behind(&mut self, number: usize, member: usize) {
        if self.triggers.transfer.is_some() {
            return;
        }

        self.triggers.transfer = Some(CutTransfer { number, member, is_cut: true, hits: 0 });
        for other in (0..self.members.len()).filter(|other| *other != member) {
            self.network.cut(member, other);
            self.network.cut(other, member);
        }
    }

    /// Reconnects the isolated member once the leader has compacted the entries that it needs.
    pub(crate) fn maybe_reconnect_lagging(&mut self) {
        // In the steady phase, the unhealed members must stay cut off.
        let is_active = |fault: &CutTransfer| fault.is_cut && self.steady.is_none();
        let Some(fault) = self.triggers.transfer.filter(is_active) else { return };

        let raft = |member: usize| self.members[member].replica.as_ref().map(|r| r.raft());
        let base = self.leader().and_then(raft).map(|leader| leader.base().index);
        let last = raft(fault.member).map(|raft| raft.last().index);
        if base > last && last.is_some() {
            self.reconnect_lagging(fault);
        }
    }

    /// Ends the fault, and reconnects the member if it is still cut off.
    pub(crate) fn end_cut_transfer(&mut self, number: usize) {
        let Some(fault) = self.triggers.transfer.filter(|fault| fault.number == number) else {
            return;
        };

        if fault.is_cut {
            self.reconnect_lagging(fault);
        }
        self.triggers.transfer = None;
    }

    fn reconnect_lagging(&mut self, fault: CutTransfer) {
        for other in (0..self.members.len()).filter(|other| *other != fault.member) {
            self.restore_link(fault.member, other);
            self.restore_link(other, fault.member);
        }

        self.triggers.transfer = Some(CutTransfer { is_cut: false, ..fault });
    }

    /// May transfer leadership to the member with the oldest entries, once `receiver` fetches a
    /// snapshot. The receiver's log then catches up while it fetches or restores that snapshot.
    pub(crate) fn maybe_overtake_transfer(&mut self, receiver: usize) {
        let is_active = self.triggers.transfer.is_some_and(|fault| fault.member == receiver);
        if !is_active || self.healing.is_some() || self.random.below(3) > 0 {
            return;
        }

        let base =
            |member: usize| Some((self.members[member].replica.as_ref()?.log().base(), member));
        let oldest = (0..self.members.len()).filter(|it| *it != receiver).filter_map(base).min();

        let is_awake = |leader: usize| self.members[leader].paused_until <= self.now;
        if let Some((_, to)) = oldest.filter(|_| self.leader().is_some_and(is_awake)) {
            self.transfer(to + 1, self.now);
        }
    }

    /// May interrupt a snapshot transfer. Called for each part except the first.
    pub(crate) fn on_snapshot_part(&mut self, sender: usize, receiver: usize) {
        let Some(fault) = self.triggers.transfer.filter(|fault| fault.member == receiver) else {
            return;
        };
        let Action::CutTransfer { times, down, .. } = self.schedule.faults[fault.number].action
        else {
            return;
        };
        if self.healing.is_some() || fault.hits == times || self.random.below(4) > 0 {
            return;
        }

        self.triggers.transfer = Some(CutTransfer { hits: fault.hits + 1, ..fault });
        self.marks.hit(Mark::TransferBroken);

        let down = self.random.between(1, down.max(1));
        let salt = u32::try_from(self.random.below(1 << 32)).expect("32 bits");
        let crash = Crash { steps: 0, down, salt };

        match self.random.below(4) {
            0 => self.reset(sender, receiver),
            1 => self.network.clog(sender, receiver, self.now + down),
            2 => _ = self.members[sender].crash_in.get_or_insert(crash),
            _ => _ = self.members[receiver].crash_in.get_or_insert(crash),
        }
    }

    /// May crash a member soon, if such a fault is active. Its log was just reset or compacted.
    pub(crate) fn on_log_shortened(&mut self, member: usize, is_reset: bool) {
        let is_active = |(_, until): &(Time, Time)| self.now < *until && self.healing.is_none();
        let Some((down, _)) = self.triggers.installing.filter(is_active) else { return };

        let random = &mut self.job_random;
        if random.below(if is_reset { 4 } else { 24 }) >= 3 {
            return;
        }

        let steps = u32::try_from(random.magnitude(1, 64) - 1).expect("small");
        let salt = u32::try_from(random.below(1 << 32)).expect("32 bits");

        let here = &mut self.members[member];
        here.crash_in.get_or_insert(Crash { steps, down: random.between(1, down.max(1)), salt });
        here.crashes_starting = (random.below(3) == 0).then_some(salt);

        if is_reset {
            self.marks.hit(Mark::CrashedAfterReset);
        }
    }
}
