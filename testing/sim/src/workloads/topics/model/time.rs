//! The ends of delays and ages.

use quorate_proto::v1::{AppendRequest, DeadReason};

use super::{Key, Model, Stage, Wait, WaitKind};

impl Model {
    /// Ends everything that is over at the time of the proposal.
    pub(crate) fn tick(&mut self) {
        let mut ending = Vec::new();
        for (key, item) in &mut self.items {
            if let Stage::Delayed { wait, due_ms } = item.stage
                && due_ms <= self.proposal.time_ms
            {
                item.stage = Stage::Waiting;
                self.ended.push(wait);
                ending.push((due_ms, *key));
            }
        }

        ending.sort_unstable();
        for (_, key) in ending {
            self.move_to_back(key);
        }

        let queued = self.items.iter().filter(|(_, item)| item.is_queued());
        for key in Vec::from_iter(queued.map(|(key, _)| *key)) {
            self.maybe_end_age(key);
        }
    }

    /// Returns whether the date of these messages decides when they are due or too old.
    pub(crate) fn needs_date(&self, append: &AppendRequest) -> bool {
        append.delay_ms > 0 || self.has_max_age(&append.topic)
    }

    pub(super) fn has_max_age(&self, name: &str) -> bool {
        self.find(name).is_ok_and(|topic| self.topics[&topic].settings.max_age_ms.is_some())
    }

    /// Makes a message dead if it is too old. Returns whether it was.
    pub(super) fn maybe_end_age(&mut self, key: Key) -> bool {
        let Some(ms) = self.topics[&key.topic].settings.max_age_ms else { return false };
        let item = &self.items[&key];
        if self.proposal.time_ms < item.age_start_ms + ms {
            return false;
        }

        self.ended.push(Wait { kind: WaitKind::Age, command: item.command, ms });
        self.make_dead(key, DeadReason::MaxAge);
        true
    }
}
