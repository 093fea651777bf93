//! A model of the clients' only topic, which checks that no redelivery is early.
//!
//! The workload checks the messages and the replies. This model has only their number.

use std::collections::BTreeMap;

use super::Moment;
use crate::checkers::ensure;
use crate::world::Time;

/// The messages of the topic. Each append and each take has one message.
#[derive(Debug, Default)]
pub(super) struct Deliveries {
    pub(super) has_topic: bool,
    waiting: u64,
    last: u64,
    /// The moment at which each take was sent, and its time for the acknowledgement, by delivery.
    in_flight: BTreeMap<u64, (Moment, Time)>,
}

impl Deliveries {
    pub(super) fn in_flight(&self) -> impl Iterator<Item = u64> {
        self.in_flight.keys().copied()
    }

    pub(super) fn append(&mut self) {
        self.waiting += u64::from(self.has_topic);
    }

    pub(super) fn take(&mut self, sent: &Moment, ack_within: Time) {
        if self.waiting > 0 {
            self.waiting -= 1;
            self.last += 1;
            self.in_flight.insert(self.last, (sent.clone(), ack_within));
        }
    }

    pub(super) fn ack(&mut self, delivery: u64) {
        self.in_flight.remove(&delivery);
    }

    /// Returns a message that `member` has found overdue. Returns false if it is not in flight.
    pub(super) fn redeliver(&mut self, delivery: u64, member: usize, found: &Moment) -> bool {
        let Some((sent, ack_within)) = self.in_flight.remove(&delivery) else { return false };

        let elapsed = found.since(&sent, member);
        ensure!(
            ack_within <= elapsed,
            Workload,
            "delivery {delivery} had {ack_within} us for its acknowledgement, but member {} \
             returned it after {elapsed} us on its clock",
            member + 1
        );

        self.waiting += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    #[test]
    fn an_early_redelivery_is_refused() {
        let redeliver_at = |at| {
            let mut topic = Deliveries { has_topic: true, ..Deliveries::default() };
            topic.append();
            topic.take(&Moment { at: 10, clocks: vec![10] }, 100);
            topic.redeliver(1, 0, &Moment { at, clocks: vec![at] })
        };

        assert!(redeliver_at(110));
        catch_unwind(|| redeliver_at(109)).unwrap_err();
    }
}
