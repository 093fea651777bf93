//! The task that ends the delays and the ages of messages.
//!
//! The leader proposes a *tick* once the cluster's time has reached the next such end. Apply uses
//! the time in the tick's entry, so a late tick of a former leader ends nothing early.

use std::time::Duration;

use quorate_proto::v1::Tick;

use super::{Context, Event, Step, Task, next_idle_check};
use crate::Operation;

/// The shortest time between two ticks. One tick serves all messages that are due in between.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The delay after a failed proposal.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The task that proposes ticks. Its runner must wake it whenever the next one may be due earlier.
#[derive(Debug, Default)]
pub struct Ticker {
    /// The earliest time for the next proposal.
    paused_until: Duration,
}

impl Task for Ticker {
    /// On the leader, proposes a tick, or sleeps until one may be due.
    fn step(&mut self, event: Event, context: &Context<'_>) -> Step {
        if context.leader_term.is_none() {
            return Step::Sleep(None);
        }
        let Some(due_ms) = context.topics.next_tick_ms() else { return Step::Sleep(None) };

        let now = (context.clock)();
        if event == Event::Failed {
            self.paused_until = now + RETRY_DELAY;
        }

        // Nothing wakes this task if the cluster's time becomes known, or if it jumps.
        let next_check = next_idle_check(now);
        let Some(time) = context.time else { return Step::Sleep(Some(next_check)) };

        let remaining = Duration::from_millis(due_ms).saturating_sub(time);
        let deadline = self.paused_until.max(now + remaining);
        if now < deadline {
            return Step::Sleep(Some(deadline.min(next_check)));
        }

        self.paused_until = now + INTERVAL_MIN;
        Step::Propose(Operation::Tick(Tick {}))
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::v1::{AppendRequest, CreateTopicRequest};

    use super::super::fixture::{Member, sleep_until};
    use super::*;

    const TICK: Step = Step::Propose(Operation::Tick(Tick {}));

    /// Returns a leader with a message that is due at the cluster's time `due_ms`.
    fn leader(due_ms: u64) -> Member {
        let mut member = Member::leader();
        let create = CreateTopicRequest { topic: "t".into(), settings: None };
        member.apply(Operation::CreateTopic(create));

        let messages = vec!["m".into()];
        let append = AppendRequest { topic: "t".into(), messages, delay_ms: due_ms };
        member.apply(Operation::Append(append));
        member
    }

    #[test]
    fn only_a_leader_ticks_and_only_once_the_clusters_time_is_due() {
        for (leader_term, time_ms, expected) in [
            (Some(1), None, sleep_until(1_000)),
            (Some(1), Some(0), sleep_until(1_000)),
            (Some(1), Some(59_999), sleep_until(1)),
            (Some(1), Some(60_000), TICK),
            (Some(1), Some(900_000), TICK),
            (None, Some(900_000), Step::Sleep(None)),
        ] {
            let time = time_ms.map(Duration::from_millis);
            let member = Member { leader_term, time, ..leader(60_000) };
            assert_eq!(member.step(&mut Ticker::default(), Event::Woken), expected, "{time_ms:?}");
        }
    }

    #[test]
    fn ticks_keep_a_distance_and_end_once_nothing_is_due() {
        let mut member = Member { time: Some(Duration::from_secs(1)), ..leader(100) };
        let mut task = Ticker::default();
        assert_eq!(member.step(&mut task, Event::Woken), TICK);
        assert_eq!(member.step(&mut task, Event::Applied), sleep_until(10));
        assert_eq!(member.step(&mut task, Event::Failed), sleep_until(100));

        member.apply(Operation::Tick(Tick {}));
        assert_eq!(member.state.topics().reader().length("t"), Ok(1));
        assert_eq!(member.step(&mut task, Event::Applied), Step::Sleep(None));
    }
}
