//! The task that advances the replicated clock of the topics, which ends delays and measures ages.
//!
//! Every member keeps a *base*: a reading of that clock, and the local time at which it saw the
//! reading. The leader adds the time since its base, and proposes the sum as a tick. A new leader
//! thus continues from the last tick, and an election restarts no delay.
//!
//! **Invariant:** the clock never gains more than real time. A base is later than the reading of
//! its tick, and a tick has an effect only if its leader has seen the previous one.

use std::time::Duration;

use quorate_proto::v1::Tick;
use quorate_queue::Clock;

use super::{Context, Event, Step, Task};
use crate::Operation;

/// The shortest time between two ticks. One tick serves all messages that are due in between.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The longest time between two ticks while a message waits for one, in milliseconds. A restart of
/// all members loses the time since the last tick.
const INTERVAL_MS_MAX: u64 = 60_000;

/// That time after a new base. It then doubles, so that frequent restarts cannot stop the clock.
const FIRST_INTERVAL_MS_MAX: u64 = 1_000;

/// The delay after a failed proposal.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The task that proposes ticks. Its runner must wake it whenever the schedule of the topics may
/// have changed, also on a follower.
#[derive(Debug, Default)]
pub struct Ticker {
    /// The base, which is absent before the first step.
    base: Option<Base>,
    /// The replicated clock at the last step.
    seen: Clock,
    /// The earliest time for the next proposal.
    paused_until: Duration,
}

/// A reading of the replicated clock, and a local time that is not before that reading.
#[derive(Clone, Copy, Debug)]
struct Base {
    clock_ms: u64,
    time: Duration,
}

impl Task for Ticker {
    /// Updates the base. A leader then proposes a tick, or sleeps until one is due.
    fn step(&mut self, event: Event, context: &Context<'_>) -> Step {
        // A delay begins at the tick that has seen its message, so the time must be read later.
        let schedule = context.topics.schedule();
        let now = (context.clock)();

        // A follower keeps a base too, because it may become the leader.
        let base = self.update_base(schedule.clock, context.leader_term, now);
        let Some(term) = context.leader_term else { return Step::Sleep(None) };
        let Some(due_ms) = schedule.due_ms else { return Step::Sleep(None) };

        if event == Event::Failed {
            self.paused_until = now + RETRY_DELAY;
        }

        let previous = schedule.clock.ms;
        let measured_ms = previous.saturating_sub(base.clock_ms);
        let interval_ms = measured_ms.clamp(FIRST_INTERVAL_MS_MAX, INTERVAL_MS_MAX);
        let next_ms = due_ms.clamp(previous + 1, previous + interval_ms);
        let deadline = base.time_of(next_ms).max(self.paused_until);
        if now < deadline {
            return Step::Sleep(Some(deadline));
        }

        self.paused_until = now + INTERVAL_MIN;
        let tick = Tick { previous, clock: base.reading(now), revision: schedule.revision, term };
        Step::Propose(Operation::Tick(tick))
    }
}

impl Ticker {
    /// Returns the base, which is new if another leader has advanced the clock.
    fn update_base(&mut self, clock: Clock, leader_term: Option<u64>, now: Duration) -> Base {
        // A new base after each own tick would lose the time of its commit. A restored cluster
        // repeats the terms of its backup, so the reading must also fit the base.
        let is_own_tick =
            |base: &Base| leader_term == Some(clock.term) && clock.ms <= base.reading(now);
        let kept = self.base.filter(|base| clock == self.seen || is_own_tick(base));

        let base = kept.unwrap_or(Base { clock_ms: clock.ms, time: now });
        self.base = Some(base);
        self.seen = clock;
        base
    }
}

impl Base {
    /// Returns the reading at a local time. It is rounded down.
    fn reading(self, now: Duration) -> u64 {
        let elapsed_ms = now.saturating_sub(self.time).as_millis();
        self.clock_ms.saturating_add(u64::try_from(elapsed_ms).unwrap_or(u64::MAX))
    }

    /// Returns the local time at which the reading reaches `clock_ms`.
    fn time_of(self, clock_ms: u64) -> Duration {
        self.time + Duration::from_millis(clock_ms.saturating_sub(self.clock_ms))
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::v1::{AppendRequest, CreateTopicRequest};

    use super::super::fixture::{Member, sleep_until};
    use super::*;

    /// A member, and its task.
    struct Ticking {
        member: Member,
        task: Ticker,
    }

    impl Ticking {
        /// Starts the task at the time 0, with an empty topic.
        fn start(leader_term: Option<u64>) -> Self {
            let mut member = Member { leader_term, ..Member::leader() };
            let create = CreateTopicRequest { topic: "t".into(), settings: None };
            member.apply(Operation::CreateTopic(create));

            let mut ticking = Self { member, task: Ticker::default() };
            assert_eq!(ticking.step(0, Event::Woken), Step::Sleep(None));
            ticking
        }

        fn send(&mut self, delay_ms: u64) {
            let append = AppendRequest { topic: "t".into(), messages: vec!["m".into()], delay_ms };
            self.member.apply(Operation::Append(append));
        }

        fn step(&mut self, ms: u64, event: Event) -> Step {
            self.member.now = Duration::from_millis(ms);
            self.member.step(&mut self.task, event)
        }

        /// Applies the tick that the task proposes at a time, and returns its clock.
        fn tick(&mut self, ms: u64) -> u64 {
            let step = self.step(ms, Event::Woken);
            let Step::Propose(Operation::Tick(tick)) = step else { panic!("{step:?} at {ms}") };

            self.member.apply(Operation::Tick(tick));
            tick.clock
        }

        /// Applies the first tick of another leader, which has seen all messages.
        fn apply_foreign_tick(&mut self, clock: u64, term: u64) {
            let revision = self.member.state.topics().reader().schedule().revision;
            self.member.apply(Operation::Tick(Tick { previous: 0, clock, revision, term }));
        }

        fn length(&self) -> u64 {
            self.member.state.topics().reader().length("t").unwrap()
        }
    }

    #[test]
    fn a_delay_needs_two_ticks_and_the_time_of_their_commits_is_not_lost() {
        let mut ticking = Ticking::start(Some(1));
        ticking.send(100);
        assert_eq!(ticking.tick(5_000), 5_000);

        assert_eq!(ticking.step(5_030, Event::Applied), sleep_until(5_101));
        assert_eq!(ticking.step(5_100, Event::Woken), sleep_until(5_101));
        assert_eq!(ticking.length(), 0);

        assert_eq!(ticking.tick(5_101), 5_101);
        assert_eq!(ticking.length(), 1);
        assert_eq!(ticking.step(5_102, Event::Applied), Step::Sleep(None));
    }

    #[test]
    fn ticks_keep_a_distance_and_a_failure_lengthens_it() {
        let mut ticking = Ticking::start(Some(1));
        ticking.send(1_000);
        assert_eq!(ticking.step(0, Event::Woken), sleep_until(1), "a tick must raise the clock");
        ticking.tick(1);

        ticking.send(1_000);
        assert_eq!(ticking.step(2, Event::Applied), sleep_until(11));
        assert!(matches!(ticking.step(11, Event::Woken), Step::Propose(_)));
        assert_eq!(ticking.step(20, Event::Failed), sleep_until(120));
        assert_eq!(ticking.tick(120), 120);
    }

    #[test]
    fn a_long_delay_is_recorded_at_intervals_that_double_up_to_a_minute() {
        let mut ticking = Ticking::start(Some(1));
        ticking.send(3_600_000);
        let mut previous = ticking.tick(1_000);

        for seconds in [2, 4, 8, 16, 32, 64, 124, 184] {
            assert_eq!(ticking.step(previous + 1, Event::Applied), sleep_until(1_000 * seconds));
            previous = ticking.tick(1_000 * seconds);
        }
    }

    #[test]
    fn a_delay_ends_although_the_member_restarts_every_few_seconds() {
        let mut ticking = Ticking::start(Some(1));
        ticking.send(120_000);

        for ms in (0..240_000).step_by(100) {
            if ms % 5_000 == 0 {
                ticking.task = Ticker::default();
            }
            if let Step::Propose(tick) = ticking.step(ms, Event::Woken) {
                ticking.member.apply(tick);
            }
        }
        assert_eq!(ticking.length(), 1);
    }

    #[test]
    fn a_new_leader_counts_from_the_moment_when_it_saw_the_last_tick() {
        let mut ticking = Ticking::start(None);
        ticking.send(100);
        ticking.apply_foreign_tick(7, 1);
        assert_eq!(ticking.step(9_000, Event::Woken), Step::Sleep(None));

        ticking.member.leader_term = Some(2);
        assert_eq!(ticking.step(9_060, Event::Woken), sleep_until(9_101));
        assert_eq!(ticking.tick(9_101), 108);
        assert_eq!(ticking.length(), 1);
    }

    #[test]
    fn a_late_tick_of_a_former_leader_ends_no_delay_early() {
        let mut ticking = Ticking::start(Some(2));
        ticking.send(100);
        ticking.apply_foreign_tick(7, 1);

        assert_eq!(ticking.step(9_000, Event::Woken), sleep_until(9_101));
    }

    #[test]
    fn a_restored_tick_of_the_same_term_does_not_stop_the_clock() {
        let mut ticking = Ticking::start(Some(1));
        ticking.send(100);
        ticking.apply_foreign_tick(1_000_000, 1);

        assert_eq!(ticking.step(50, Event::Woken), sleep_until(151));
    }
}
