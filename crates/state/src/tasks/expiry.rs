//! The two users of the leader's lease timers: the task that ends leases, and the queries of
//! clients. The guarantee and its proof are at [`Lessor`].

use std::time::Duration;

use quorate_proto::lessor::{TimerQuery, TimerState};
use quorate_store::Lessor;

use super::{Context, Event, Step, Task, next_idle_check};
use crate::Operation;

/// The least time between two checks of the timers. A lease ends at most about three ticks late.
const TICK: Duration = Duration::from_millis(50);

/// The task that proposes the expiry of leases while this member is the leader. Its runner wakes it
/// after a grant, after an answer with `is_expiring`, and once the member has the cluster's time.
#[derive(Debug, Default)]
pub struct LeaseExpiry {
    /// The term of the leadership that the other fields belong to.
    term: Option<u64>,
    /// True once a linearizable read has confirmed the leadership, and the timers have started.
    has_timers: bool,
    /// True once the timers know the cluster's time, and so the deadlines of the inherited leases.
    has_deadlines: bool,
    /// The reading of the clock at which a timer was found due.
    due: Option<Duration>,
    /// The time before which the task only sleeps.
    paused_until: Duration,
}

impl Task for LeaseExpiry {
    /// Confirms a new leadership with a linearizable read, and then checks the timers. A follower
    /// only sleeps.
    fn step(&mut self, event: Event, context: &Context<'_>) -> Step {
        let Context { clock, lessor, leader_term, .. } = *context;
        if self.term != leader_term {
            return self.on_leadership_change(leader_term);
        }
        let Some(term) = self.term else { return Step::Sleep(None) };

        match event {
            // The pause lets the renewals arrive that have waited for the same read.
            Event::Linearized if self.has_timers => self.paused_until = clock() + TICK,
            // The first answer in a term starts all timers, even without a query.
            Event::Linearized => self.has_timers = lessor.answer(term, clock, &[]).is_some(),
            // The lessor reports a lease until it has ended, so the next tick finds it again.
            Event::Failed => {
                self.due = None;
                self.paused_until = clock() + TICK;
            }
            Event::Woken | Event::Applied => {}
        }

        if clock() < self.paused_until {
            return Step::Sleep(Some(self.paused_until));
        }
        if !self.has_timers {
            return Step::Linearize;
        }

        // An estimate could come from one wrong clock, and would then end leases early.
        if !self.has_deadlines
            && let Some(time) = context.agreed_time
        {
            lessor.follow_deadlines(term, time, clock);
            self.has_deadlines = true;
        }

        self.check_timers(context)
    }
}

impl LeaseExpiry {
    /// Forgets the previous leadership. Its timers are freed before those of a new one start.
    fn on_leadership_change(&mut self, leader_term: Option<u64>) -> Step {
        let ended_term = self.term;
        *self = Self { term: leader_term, ..Self::default() };

        match ended_term {
            Some(term) => Step::FreeTimers(term),
            None => Step::Linearize,
        }
    }

    /// Proposes the next batch of the leases that were found due. After the last batch, it looks
    /// for timers that have become due since.
    fn check_timers(&mut self, context: &Context<'_>) -> Step {
        let Context { clock, lessor, .. } = *context;

        if let Some(due) = self.due
            && let Some(expiry) = lessor.expire(due)
        {
            // This batch had only renewed leases. Other tasks may run before the next one.
            if expiry.leases.is_empty() && expiry.checkpoints.is_empty() {
                return Step::Sleep(Some(clock()));
            }
            return Step::Propose(Operation::Expire(expiry));
        }

        self.due = lessor.tick(clock);
        if self.due.is_some() {
            // A renewal that was sent in time may still wait for a slow read: for the check of its
            // permission, or behind the previous batch of its member. This read ends no sooner.
            return Step::Linearize;
        }

        // The idle check bounds the delay of any work that arrives without a signal.
        let now = clock();
        let deadline = lessor.deadline().unwrap_or(Duration::MAX).min(next_idle_check(now));
        self.paused_until = now + TICK;
        Step::Sleep(Some(deadline.max(self.paused_until)))
    }
}

/// A batch of queries that waits for the confirmation of a leadership. The caller must complete a
/// linearizable read between [`Self::begin`] and [`Self::finish`].
#[derive(Debug)]
pub struct TimerRound {
    term: u64,
    queries: Vec<TimerQuery>,
}

impl TimerRound {
    /// Accepts queries that have just arrived at the leader of `term`.
    #[must_use]
    pub fn begin(lessor: &Lessor, term: u64, now: Duration, queries: Vec<TimerQuery>) -> Self {
        lessor.on_received(now, &queries);
        Self { term, queries }
    }

    /// Answers the queries, unless the leadership has ended. `leader_term` must be sampled after
    /// the read, because a follower can complete a read too.
    pub fn finish(
        self,
        lessor: &Lessor,
        leader_term: Option<u64>,
        clock: impl FnOnce() -> Duration,
    ) -> Option<Vec<TimerState>> {
        if leader_term != Some(self.term) {
            return None;
        }

        lessor.answer(self.term, clock, &self.queries)
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::LeaseGrantRequest;

    use super::super::fixture::{Member, sleep_until};
    use super::*;

    /// Returns a leader whose timers started at 0, with lease 7 of one second.
    fn leader_with_lease() -> (Member, LeaseExpiry) {
        let mut member = Member::leader();
        let mut task = LeaseExpiry::default();
        member.apply(Operation::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 1 }));

        assert_eq!(member.step(&mut task, Event::Woken), Step::Linearize);
        assert_eq!(member.step(&mut task, Event::Linearized), sleep_until(1000));
        (member, task)
    }

    fn step_at(member: &mut Member, task: &mut LeaseExpiry, ms: u64, event: Event) -> Step {
        member.now = Duration::from_millis(ms);
        member.step(task, event)
    }

    fn begin_renewal(member: &Member) -> TimerRound {
        TimerRound::begin(&member.lessor(), 1, member.now, vec![TimerQuery { id: 7, renews: true }])
    }

    #[test]
    fn a_lease_expires_after_a_read_and_a_pause_and_a_failure_is_retried() {
        let (mut member, mut task) = leader_with_lease();
        assert_eq!(step_at(&mut member, &mut task, 999, Event::Woken), sleep_until(1049));

        for start in [1049, 1149] {
            let mut step = |ms, event| step_at(&mut member, &mut task, start + ms, event);
            assert_eq!(step(0, Event::Woken), Step::Linearize);
            assert_eq!(step(0, Event::Linearized), sleep_until(start + 50));
            assert_eq!(step(49, Event::Woken), sleep_until(start + 50));

            let Step::Propose(expiry) = step(50, Event::Woken) else { panic!("no expiry") };
            if start == 1049 {
                assert_eq!(step(50, Event::Failed), sleep_until(start + 100));
            } else {
                member.apply(expiry);
            }
        }

        assert!(member.state.store().reader().leases().is_empty());
        assert_eq!(member.step(&mut task, Event::Applied), sleep_until(2000));
    }

    #[test]
    fn an_idle_leader_sleeps_until_a_grant_wakes_it_and_then_until_the_deadline() {
        let (mut member, mut task) = leader_with_lease();
        assert_eq!(step_at(&mut member, &mut task, 1000, Event::Woken), Step::Linearize);
        let Step::Propose(expiry) = member.step(&mut task, Event::Woken) else { panic!() };
        member.apply(expiry);
        assert_eq!(member.step(&mut task, Event::Applied), sleep_until(2000));

        member.state.take_changes();
        member.apply(Operation::LeaseGrant(LeaseGrantRequest { id: 6, ttl: 1 }));
        assert!(member.state.take_changes().grant);
        assert_eq!(step_at(&mut member, &mut task, 1300, Event::Woken), sleep_until(2000));
        assert_eq!(step_at(&mut member, &mut task, 2000, Event::Woken), sleep_until(2300));
        assert_eq!(step_at(&mut member, &mut task, 2300, Event::Woken), Step::Linearize);
    }

    #[test]
    fn a_renewal_that_arrives_during_the_pause_saves_a_due_lease() {
        let (mut member, mut task) = leader_with_lease();
        assert_eq!(step_at(&mut member, &mut task, 1000, Event::Woken), Step::Linearize);
        assert_eq!(member.step(&mut task, Event::Linearized), sleep_until(1050));

        let round = begin_renewal(&member);
        assert_eq!(step_at(&mut member, &mut task, 1050, Event::Woken), sleep_until(2000));
        assert_eq!(round.finish(&member.lessor(), Some(1), || member.now).unwrap()[0].ttl, 1);
    }

    #[test]
    fn a_checkpoint_is_proposed_even_if_no_lease_ends() {
        let mut member = Member::leader();
        let mut task = LeaseExpiry::default();
        member.apply(Operation::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 1000 }));
        member.step(&mut task, Event::Woken);
        member.step(&mut task, Event::Linearized);

        member.lessor().with_checkpoints(true).tick(|| Duration::from_secs(400));
        assert_eq!(step_at(&mut member, &mut task, 400_000, Event::Woken), Step::Linearize);
        let Step::Propose(checkpoint) = member.step(&mut task, Event::Woken) else { panic!() };
        member.apply(checkpoint);
        assert_eq!(member.step(&mut task, Event::Applied), sleep_until(401_000));
    }

    #[test]
    fn a_new_term_frees_the_timers_and_starts_them_only_after_a_read() {
        let (mut member, mut task) = leader_with_lease();
        member.leader_term = Some(3);
        assert_eq!(step_at(&mut member, &mut task, 5000, Event::Linearized), Step::FreeTimers(1));
        assert_eq!(member.step(&mut task, Event::Woken), Step::Linearize);
        assert_eq!(member.step(&mut task, Event::Failed), sleep_until(5050));
        assert_eq!(step_at(&mut member, &mut task, 5050, Event::Woken), Step::Linearize);
        assert_eq!(member.step(&mut task, Event::Linearized), sleep_until(6000));

        member.leader_term = None;
        assert_eq!(member.step(&mut task, Event::Woken), Step::FreeTimers(3));
        assert_eq!(member.step(&mut task, Event::Woken), Step::Sleep(None));
    }

    #[test]
    fn a_renewal_is_not_answered_after_its_leadership() {
        let (member, _) = leader_with_lease();
        for leader_term in [None, Some(2)] {
            let round = begin_renewal(&member);
            assert_eq!(round.finish(&member.lessor(), leader_term, || member.now), None);
        }
    }
}
