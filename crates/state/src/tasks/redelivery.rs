//! The task that redelivers unacknowledged messages (`docs/reference/queue.md`).
//!
//! Only the leader has timers, and each term starts them again, like those of leases. No worker can
//! extend its delivery without a leader, so that time must not count against it.
//!
//! Each timer has a higher number than all earlier ones. An extension replaces it with a new timer,
//! which this task treats like that of another delivery.
//!
//! **Invariant:** no redelivery is early. A timer starts after its command was committed, and is
//! never shortened. A late proposal by a former leader is therefore correct or has no effect.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_proto::v1;
use quorate_queue::Reader;
use quorate_queue::check::MESSAGES_MAX;

use super::{Context, Event, Step, Task};
use crate::Operation;

/// The delay after a failed proposal.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The number of timers that never cause a sweep.
const SWEEP_TIMERS_MIN: usize = 1024;

/// The task that redelivers expired messages. Its runner must wake it after each new delivery.
///
/// An acknowledgement leaves its timer behind. Whenever the number of timers has doubled, a sweep
/// removes such timers. The space for topics therefore also bounds the timers.
#[derive(Debug, Default)]
pub struct Redelivery {
    /// The term in which this member has started the timers as the leader.
    term: Option<u64>,
    timers: BTreeSet<Timer>,
    /// The highest delivery number that received a timer.
    last_delivery: u64,
    /// The number of timers after the last sweep.
    timers_kept: usize,
    /// The earliest time for a proposal after a failed one.
    paused_until: Duration,
}

/// The deadline for the acknowledgement of a delivery. Timers are ordered by their deadlines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Timer {
    deadline: Duration,
    delivery: u64,
}

impl Task for Redelivery {
    /// Lets a leader propose the redelivery of the expired deliveries, or sleep until the next
    /// deadline.
    fn step(&mut self, event: Event, context: &Context<'_>) -> Step {
        if self.term != context.leader_term {
            *self = Self { term: context.leader_term, ..Self::default() };
        }
        if self.term.is_none() {
            return Step::Sleep(None);
        }

        self.start_timers(context.topics, context.clock);
        self.maybe_sweep(context.topics);

        let now = (context.clock)();
        if event == Event::Failed {
            self.paused_until = now + RETRY_DELAY;
        }
        if now < self.paused_until {
            return Step::Sleep(Some(self.paused_until));
        }

        let deliveries = self.expired_deliveries(context.topics, now);
        if deliveries.is_empty() {
            let next_deadline = self.timers.first().map(|timer| timer.deadline);
            return Step::Sleep(next_deadline);
        }

        Step::Propose(Operation::Redeliver(v1::Redelivery { deliveries }))
    }
}

impl Redelivery {
    /// Starts a timer for each new delivery.
    fn start_timers(&mut self, topics: &Reader, clock: impl FnOnce() -> Duration) {
        let deliveries = topics.timers_after(self.last_delivery);

        // Read the clock afterwards, so that no timer starts before its delivery.
        let now = clock();
        for (delivery, ack_within) in deliveries {
            self.timers.insert(Timer { deadline: now + ack_within, delivery });
            self.last_delivery = delivery;
        }
    }

    /// Removes the timers of finished deliveries, if the number of timers has doubled.
    fn maybe_sweep(&mut self, topics: &Reader) {
        let timers_max = SWEEP_TIMERS_MIN.max(2 * self.timers_kept);
        if self.timers.len() <= timers_max {
            return;
        }

        self.timers.retain(|timer| topics.has_timer(timer.delivery));
        self.timers_kept = self.timers.len();
    }

    /// Returns a batch of expired deliveries. A timer remains until its delivery is no longer in
    /// flight, so a failed proposal is repeated.
    fn expired_deliveries(&mut self, topics: &Reader, now: Duration) -> Vec<u64> {
        let expired = self.timers.iter().take_while(|timer| timer.deadline <= now);
        let batch: Vec<Timer> = expired.take(MESSAGES_MAX).copied().collect();

        let mut deliveries = Vec::new();
        for timer in batch {
            if topics.has_timer(timer.delivery) {
                deliveries.push(timer.delivery);
            } else {
                self.timers.remove(&timer);
            }
        }
        deliveries
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::v1::{
        AckRequest, AppendRequest, CreateTopicRequest, ExtendRequest, TakeRequest,
    };

    use super::super::fixture::{Member, sleep_until};
    use super::*;

    fn deliver(member: &mut Member, ack_within_ms: u64) {
        let topic = || "t".to_owned();
        member.apply(Operation::CreateTopic(CreateTopicRequest { topic: topic(), settings: None }));
        let messages = vec!["m".into()];
        member.apply(Operation::Append(AppendRequest { topic: topic(), messages, delay_ms: 0 }));
        member.apply(Operation::Take(TakeRequest {
            topic: topic(),
            max: 1,
            ack_within_ms,
            is_shared: false,
        }));
    }

    fn ack(member: &mut Member, delivery: u64) {
        member.apply(Operation::Ack(AckRequest { topic: "t".into(), deliveries: vec![delivery] }));
    }

    fn step_at(member: &mut Member, task: &mut Redelivery, ms: u64, event: Event) -> Step {
        member.now = Duration::from_millis(ms);
        member.step(task, event)
    }

    fn redeliver(deliveries: &[u64]) -> Step {
        Step::Propose(Operation::Redeliver(v1::Redelivery { deliveries: deliveries.to_vec() }))
    }

    #[test]
    fn a_delivery_is_due_from_its_deadline_until_it_ends() {
        let mut member = Member::leader();
        let mut task = Redelivery::default();
        deliver(&mut member, 100);
        assert_eq!(step_at(&mut member, &mut task, 0, Event::Woken), sleep_until(100));

        deliver(&mut member, 20);
        let mut step = |ms, event| step_at(&mut member, &mut task, ms, event);
        assert_eq!(step(10, Event::Woken), sleep_until(30));
        assert_eq!(step(29, Event::Woken), sleep_until(30));
        assert_eq!(step(30, Event::Woken), redeliver(&[2]));
        assert_eq!(step(40, Event::Failed), sleep_until(140));
        assert_eq!(step(139, Event::Woken), sleep_until(140));
        assert_eq!(step(140, Event::Woken), redeliver(&[2, 1]));

        ack(&mut member, 2);
        assert_eq!(member.step(&mut task, Event::Applied), redeliver(&[1]));

        ack(&mut member, 1);
        assert_eq!(member.step(&mut task, Event::Applied), Step::Sleep(None));
    }

    #[test]
    fn the_time_before_a_term_counts_against_no_worker() {
        // The member may have been a follower or a leader, and may have missed its time in between.
        for earlier_terms in [[None, None], [Some(1), None], [Some(1), Some(1)]] {
            let mut member = Member::leader();
            let mut task = Redelivery::default();
            deliver(&mut member, 100);
            for term in earlier_terms {
                member.leader_term = term;
                step_at(&mut member, &mut task, 0, Event::Woken);
            }

            member.leader_term = Some(2);
            assert_eq!(step_at(&mut member, &mut task, 500, Event::Woken), sleep_until(600));
            assert_eq!(step_at(&mut member, &mut task, 600, Event::Woken), redeliver(&[1]));
        }
    }

    #[test]
    fn an_extension_replaces_the_timer_and_defeats_a_late_redelivery() {
        let mut member = Member::leader();
        let mut task = Redelivery::default();
        deliver(&mut member, 100);
        assert_eq!(step_at(&mut member, &mut task, 0, Event::Woken), sleep_until(100));
        assert_eq!(step_at(&mut member, &mut task, 100, Event::Woken), redeliver(&[1]));

        // The extension reaches the log before the redelivery.
        let extend = ExtendRequest {
            topic: "t".into(),
            deliveries: vec![1],
            ack_within_ms: 50,
            is_exclusive: false,
        };
        member.apply(Operation::Extend(extend));
        member.apply(Operation::Redeliver(v1::Redelivery { deliveries: vec![1] }));

        assert_eq!(step_at(&mut member, &mut task, 110, Event::Applied), sleep_until(160));
        assert_eq!(step_at(&mut member, &mut task, 160, Event::Woken), redeliver(&[2]));
    }

    #[test]
    fn timers_of_acknowledged_deliveries_do_not_accumulate() {
        let mut member = Member::leader();
        let mut task = Redelivery::default();
        deliver(&mut member, 1000);

        for delivery in (2..).take(3 * SWEEP_TIMERS_MIN) {
            deliver(&mut member, 1000);
            member.step(&mut task, Event::Woken);
            ack(&mut member, delivery);
            assert!(task.timers.len() <= SWEEP_TIMERS_MIN);
        }

        assert_eq!(step_at(&mut member, &mut task, 1000, Event::Woken), redeliver(&[1]));
    }
}
