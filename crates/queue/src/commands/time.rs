//! The ends of delays and ages.
//!
//! The topics have no clock. Each command brings the cluster's time, so delays and ages also pass
//! while the cluster is down. The leader proposes a *tick* once one of them is over.

use quorate_proto::v1::DeadReason;

use crate::Proposal;
use crate::check::MESSAGES_MAX;
use crate::messages::Key;
use crate::progress::Stage;
use crate::state::{Delay, State};
use crate::topic::Topic;

impl State {
    /// Implements [`crate::Reader::next_tick_ms`].
    pub(crate) fn next_tick_ms(&self) -> Option<u64> {
        let delay_end = self.delays.first().map(|delay| delay.due_ms);
        let age_ends = self.aging_topics.iter().filter_map(|topic| self.topic(*topic).age_end_ms());
        age_ends.chain(delay_end).min()
    }

    /// Ends a bounded number of the delays and the ages that are over.
    pub(crate) fn tick(&mut self, proposal: Proposal) {
        self.end_delays(proposal.now_ms());
        self.end_ages(proposal.now_ms());
    }

    /// Returns whether a message has reached the maximum age of its topic.
    pub(crate) fn is_too_old(&self, key: Key, now_ms: u64) -> bool {
        let max_age_ms = self.topic(key.topic).data.settings.max_age_ms;
        max_age_ms > 0 && self.message(key).age_start_ms() + max_age_ms <= now_ms
    }

    fn end_delays(&mut self, now_ms: u64) {
        for _ in 0..MESSAGES_MAX {
            let Some(&Delay { due_ms, key }) = self.delays.first() else { return };
            if now_ms < due_ms {
                return;
            }

            let mut progress = self.progress(key);
            progress.stage = Stage::Waiting;
            progress.position = self.data_mut(key.topic).new_position();
            self.advance(key, progress);
        }
    }

    /// Makes the messages dead that are too old. A running job is exempt, because it may succeed.
    fn end_ages(&mut self, now_ms: u64) {
        let too_old = self.aging_topics.iter().flat_map(|&topic| {
            let by_age = self.topic(topic).ages.iter().map(move |age| Key { topic, id: age.id });
            by_age.take_while(|key| self.is_too_old(*key, now_ms))
        });

        let keys: Vec<Key> = too_old.take(MESSAGES_MAX).collect();
        for key in keys {
            self.make_dead(key, self.progress(key), DeadReason::MaxAge);
        }
    }
}

impl Topic {
    /// Returns the time at which the first message reaches the maximum age.
    fn age_end_ms(&self) -> Option<u64> {
        self.ages.first().map(|oldest| oldest.since_ms + self.data.settings.max_age_ms)
    }
}
