//! The task that redelivers unacknowledged messages (`docs/using/queue.md`).
//!
//! Every member starts a timer when it sees a new delivery, so a change of leaders restarts no
//! timer. Only the leader proposes redeliveries.
//!
//! **Invariant:** no redelivery is early. A timer starts after its take was committed, and nothing
//! can extend a delivery. A late proposal by a former leader is therefore correct or has no effect.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::v1::Redelivery;
use quorate_queue::Reader;
use quorate_queue::check::MESSAGES_MAX;
use quorate_state::Entry;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::member::LocalMember;

/// The delay after a failed proposal.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The number of timers that never cause a sweep.
const SWEEP_TIMERS_MIN: usize = 1024;

/// Redelivers expired messages until the member stops.
pub(crate) async fn run(member: Arc<LocalMember>) {
    let mut leadership = member.node.leadership();
    let mut timers = Timers::default();
    loop {
        timers.start_new(&member.topics, Instant::now);
        let is_leader = leadership.borrow_and_update().is_leader;
        let deadline = timers.deadline().filter(|_| is_leader);
        tokio::select! {
            // Frequent takes must not delay redeliveries.
            biased;
            changed = leadership.changed() => if changed.is_err() { return },
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                propose(&member, timers.due(&member.topics, Instant::now())).await;
            }
            () = member.waiters.deliveries.notified() => {}
        }
    }
}

/// Proposes a redelivery. The size limit for client requests does not apply.
async fn propose(member: &LocalMember, deliveries: Vec<u64>) {
    if deliveries.is_empty() {
        return;
    }
    let command = Entry::new(Redelivery { deliveries }).encode();
    let applied = timeout(member.request_timeout, member.node.propose(command)).await;
    if !matches!(applied, Ok(Ok(Ok(_)))) {
        sleep(RETRY_DELAY).await;
    }
}

/// The deadlines of the deliveries in flight.
///
/// An acknowledgement leaves its timer behind. Whenever the number of timers has doubled, a sweep
/// removes such timers. The limit on messages in flight therefore also bounds the timers.
#[derive(Debug, Default)]
struct Timers {
    deadlines: BTreeSet<(Instant, u64)>,
    /// The highest delivery number that received a timer.
    last_delivery: u64,
    /// The number of timers after the last sweep.
    kept: usize,
}

impl Timers {
    /// Starts a timer for each new delivery.
    fn start_new(&mut self, topics: &Reader, clock: impl FnOnce() -> Instant) {
        let deliveries = topics.deliveries_after(self.last_delivery);
        // Read the clock afterwards, so that no timer starts before its delivery.
        let now = clock();
        for (delivery, ack_within) in deliveries {
            self.deadlines.insert((now + ack_within, delivery));
            self.last_delivery = delivery;
        }
        if self.deadlines.len() > SWEEP_TIMERS_MIN.max(2 * self.kept) {
            self.deadlines.retain(|(_, delivery)| topics.is_in_flight(*delivery));
            self.kept = self.deadlines.len();
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Returns a batch of expired deliveries. A timer remains until its delivery is no longer in
    /// flight, so a failed proposal is repeated.
    fn due(&mut self, topics: &Reader, now: Instant) -> Vec<u64> {
        let expired = self.deadlines.range(..=(now, u64::MAX)).take(MESSAGES_MAX).copied();
        let (due, finished): (Vec<_>, _) =
            expired.partition(|(_, delivery)| topics.is_in_flight(*delivery));
        for timer in &finished {
            self.deadlines.remove(timer);
        }
        due.into_iter().map(|(_, delivery)| delivery).collect()
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::v1::{AckRequest, AppendRequest, CreateTopicRequest, TakeRequest};
    use quorate_queue::{ReplyMode, Topics};

    use super::*;

    fn deliver(topics: &mut Topics, ack_within_ms: u64) {
        topics.create(&CreateTopicRequest { topic: "t".into() }).ok();
        topics.append(&AppendRequest { topic: "t".into(), messages: vec!["m".into()] }).unwrap();
        let take = TakeRequest { topic: "t".into(), max: 1, ack_within_ms };
        topics.take(&take, ReplyMode::NoReply).unwrap();
    }

    fn ack(topics: &mut Topics, delivery: u64) {
        topics.ack(&AckRequest { topic: "t".into(), deliveries: vec![delivery] }).unwrap();
    }

    #[test]
    fn a_delivery_is_due_from_its_deadline_until_it_ends() {
        let (mut topics, mut timers, start) = (Topics::new(), Timers::default(), Instant::now());
        let (reader, at) = (topics.reader(), |ms| start + Duration::from_millis(ms));
        deliver(&mut topics, 100);
        timers.start_new(&reader, || at(0));
        deliver(&mut topics, 20);
        timers.start_new(&reader, || at(10));
        assert_eq!(timers.deadline(), Some(at(30)));
        assert!(timers.due(&reader, at(29)).is_empty());
        assert_eq!(timers.due(&reader, at(30)), [2]);
        assert_eq!(timers.due(&reader, at(200)), [2, 1]);
        ack(&mut topics, 2);
        assert_eq!(timers.due(&reader, at(200)), [1]);
        assert_eq!(timers.deadline(), Some(at(100)));
    }

    #[test]
    fn timers_of_acknowledged_deliveries_do_not_accumulate() {
        let (mut topics, mut timers, now) = (Topics::new(), Timers::default(), Instant::now());
        deliver(&mut topics, 1000);
        for delivery in (2..).take(3 * SWEEP_TIMERS_MIN) {
            deliver(&mut topics, 1000);
            timers.start_new(&topics.reader(), || now);
            ack(&mut topics, delivery);
            assert!(timers.deadlines.len() <= SWEEP_TIMERS_MIN);
        }
        assert_eq!(timers.due(&topics.reader(), now + Duration::from_secs(1)), [1]);
    }
}
