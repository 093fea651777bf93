//! The ends of delays and ages.
//!
//! The topics have no clock. Each command brings the cluster's time, so delays and ages also pass
//! while the cluster is down. The leader proposes a *tick* once one of them is over.

use quorate_proto::v1::DeadReason;

use crate::Proposal;
use crate::check::MESSAGES_MAX;
use crate::messages::Key;
use crate::progress::Stage;
use crate::state::{Deadline, State};
use crate::topic::Topic;

impl State {
    /// Implements [`crate::Reader::next_tick_ms`].
    pub(crate) fn next_tick_ms(&self) -> Option<u64> {
        let deadlines = [self.delays.first(), self.age_ends.first()];
        deadlines.into_iter().flatten().map(|deadline| deadline.due_ms).min()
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
            let Some(&Deadline { due_ms, key }) = self.delays.first() else { return };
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
        for _ in 0..MESSAGES_MAX {
            let Some(&Deadline { due_ms, key }) = self.age_ends.first() else { return };
            if now_ms < due_ms {
                return;
            }

            self.make_dead(key, self.progress(key), DeadReason::MaxAge);
        }
    }
}

impl Topic {
    /// Returns the next message that reaches the maximum age, with that time.
    pub(crate) fn age_end(&self) -> Option<Deadline> {
        let max_age_ms = self.data.settings.max_age_ms;
        if max_age_ms == 0 {
            return None;
        }

        let oldest = self.ages.first()?;
        let key = Key { topic: self.data.created, id: oldest.id };
        Some(Deadline { due_ms: oldest.since_ms.saturating_add(max_age_ms), key })
    }
}
