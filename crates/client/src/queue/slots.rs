//! The decisions of a worker: which request to send next, and when a job may run alone.
//!
//! A job occupies a *slot* from its take until the cluster has confirmed its outcome.
//!
//! **Invariants**
//! - A take asks only for slots that are free, or that the same write frees.
//! - At most one take and one acknowledgement are pending. The next acknowledgement has all jobs
//!   that have succeeded meanwhile.
//! - While a job waits to run alone, no take begins. While it runs, the worker has no other job
//!   that has begun and is unconfirmed.

use std::collections::VecDeque;

use super::DELIVERIES_MAX;
use super::job::Outcome;
use crate::message::Message;

/// The slots of one run.
#[derive(Debug, Default)]
pub(super) struct Slots {
    concurrency: usize,
    occupied: usize,
    /// The jobs that wait to run alone.
    suspects: VecDeque<Message>,
    is_running_alone: bool,
    /// The deliveries that wait for the next acknowledgement.
    succeeded: Vec<u64>,
    /// The number of messages for which the pending take has asked.
    taking: Option<usize>,
    is_acknowledging: bool,
    /// True if the last take has filled all its slots, so that more messages probably wait.
    has_backlog: bool,
}

/// An action that the worker must begin.
#[derive(Debug, PartialEq)]
pub(super) enum Step {
    Take {
        max: usize,
    },
    /// An acknowledgement, and possibly a take in the same write.
    Ack {
        deliveries: Vec<u64>,
        take_max: Option<usize>,
    },
    RunAlone(Message),
}

impl Slots {
    pub(super) fn new(concurrency: usize) -> Self {
        Self { concurrency, ..Self::default() }
    }

    /// Returns whether the worker has any job.
    pub(super) fn has_jobs(&self) -> bool {
        self.occupied > 0
    }

    /// Returns whether the worker has neither a job nor a pending take.
    pub(super) fn is_idle(&self) -> bool {
        !self.has_jobs() && self.taking.is_none()
    }

    /// Returns the next action that is possible now, and records that it has begun.
    pub(super) fn next_step(&mut self, is_stopping: bool) -> Option<Step> {
        let has_suspect = self.is_running_alone || !self.suspects.is_empty();
        let can_take = !is_stopping && self.taking.is_none() && !has_suspect;
        let free = self.concurrency.saturating_sub(self.occupied);

        if !self.succeeded.is_empty() && !self.is_acknowledging {
            self.is_acknowledging = true;
            let count = self.succeeded.len().min(DELIVERIES_MAX);
            let deliveries = Vec::from_iter(self.succeeded.drain(..count));

            let take_max = (can_take && self.has_backlog).then_some(free + count);
            self.taking = self.taking.or(take_max);
            return Some(Step::Ack { deliveries, take_max });
        }

        // If a separate take overlapped each acknowledgement, the two would never be combined.
        let awaits_ack = self.has_backlog && self.is_acknowledging;
        if can_take && free > 0 && !awaits_ack {
            self.taking = Some(free);
            return Some(Step::Take { max: free });
        }

        if self.occupied == self.suspects.len() {
            let suspect = self.suspects.pop_front()?;
            self.is_running_alone = true;
            return Some(Step::RunAlone(suspect));
        }
        None
    }

    /// Records the result of the pending take. Returns the jobs that may begin at once.
    pub(super) fn on_taken(&mut self, mut messages: Vec<Message>) -> Vec<Message> {
        self.has_backlog = self.taking.take() == Some(messages.len());
        self.occupied += messages.len();

        // The harmless jobs finish before one that may kill the process begins.
        self.suspects.extend(messages.extract_if(.., |message| message.must_run_exclusively));
        messages
    }

    /// Records the end of a job. After a success, it keeps its slot until it is acknowledged.
    pub(super) fn on_ended(&mut self, delivery: u64, outcome: &Outcome) {
        self.is_running_alone = false;
        if *outcome == Outcome::Succeeded {
            self.succeeded.push(delivery);
        } else {
            self.occupied -= 1;
        }
    }

    /// Records the end of the pending acknowledgement of `count` jobs.
    pub(super) fn on_acknowledged(&mut self, count: usize) {
        self.is_acknowledging = false;
        self.occupied -= count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(delivery: u64) -> Message {
        Message { delivery, ..Message::default() }
    }

    fn suspect(delivery: u64) -> Message {
        Message { must_run_exclusively: true, ..job(delivery) }
    }

    fn ack(delivery: u64) -> Step {
        Step::Ack { deliveries: vec![delivery], take_max: None }
    }

    /// Returns four slots, whose first take has found these messages.
    fn after_take(messages: Vec<Message>) -> Slots {
        let mut slots = Slots::new(4);
        assert_eq!(steps(&mut slots), [Step::Take { max: 4 }]);
        slots.on_taken(messages);
        slots
    }

    fn steps(slots: &mut Slots) -> Vec<Step> {
        Vec::from_iter(std::iter::from_fn(|| slots.next_step(false)))
    }

    #[test]
    fn a_backlog_needs_one_write_for_all_jobs_that_ended_meanwhile() {
        let mut slots = after_take(Vec::from_iter((1..=4).map(job)));
        slots.on_ended(1, &Outcome::Succeeded);
        let expected = Step::Ack { deliveries: vec![1], take_max: Some(1) };
        assert_eq!(steps(&mut slots), [expected]);

        slots.on_ended(2, &Outcome::Succeeded);
        slots.on_ended(3, &Outcome::Succeeded);
        slots.on_ended(4, &Outcome::Acknowledged);
        assert_eq!(steps(&mut slots), []);

        slots.on_acknowledged(1);
        slots.on_taken(vec![job(5)]);
        let expected = Step::Ack { deliveries: vec![2, 3], take_max: Some(3) };
        assert_eq!(steps(&mut slots), [expected]);
    }

    #[test]
    fn a_waiting_take_delays_no_acknowledgement() {
        let mut slots = after_take(vec![job(1)]);
        assert_eq!(steps(&mut slots), [Step::Take { max: 3 }]);

        slots.on_ended(1, &Outcome::Succeeded);
        assert_eq!(steps(&mut slots), [ack(1)]);
    }

    #[test]
    fn each_suspect_runs_after_all_other_jobs_are_confirmed() {
        let mut slots = after_take(vec![suspect(1), job(2), suspect(3)]);
        assert_eq!(steps(&mut slots), []);

        for (ended, next) in [(2, 1), (1, 3)] {
            slots.on_ended(ended, &Outcome::Succeeded);
            assert_eq!(steps(&mut slots), [ack(ended)]);

            slots.on_acknowledged(1);
            assert_eq!(steps(&mut slots), [Step::RunAlone(suspect(next))]);
        }

        slots.on_ended(3, &Outcome::Acknowledged);
        assert_eq!(steps(&mut slots), [Step::Take { max: 4 }]);
    }
}
