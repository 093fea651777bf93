//! The ticks, which end delays and measure ages.

use quorate_proto::v1::Tick;
use quorate_proto::v1::dead_letter::Reason;

use super::{Key, Model, Stage};

/// The highest number of ticks that start ages within a topic's maximum age.
const BIRTHS_PER_AGE: u64 = 64;

/// A tick from which the ages of the messages below an id count.
#[derive(Clone, Copy, Debug)]
pub(super) struct Birth {
    id_end: u64,
    clock: u64,
}

impl Model {
    pub(crate) fn tick(&mut self, tick: Tick) {
        if tick.previous != self.clock || tick.clock <= self.clock {
            return;
        }

        self.clock = tick.clock;
        self.advance_delays(tick);

        for topic in Vec::from_iter(self.topics.keys().copied()) {
            if let Some(max_age_ms) = self.topics[&topic].settings.max_age_ms {
                self.start_ages(topic, tick, max_age_ms);
                self.remove_old(topic, max_age_ms);
            }
        }
    }

    fn advance_delays(&mut self, tick: Tick) {
        let mut ending = Vec::new();
        for (key, item) in &mut self.items {
            let Stage::Delayed { wait, revision, due } = &mut item.stage else { continue };
            if due.is_none() && *revision <= tick.revision {
                *due = Some(tick.clock + wait.ms + 1);
            }

            if let Some(due) = due.filter(|due| *due <= tick.clock) {
                self.ended.push(*wait);
                ending.push((due, *key));
            }
        }

        ending.sort_unstable();
        for (_, key) in ending {
            let position = self.new_position();
            let item = self.item_mut(key);
            item.stage = Stage::Waiting;
            item.position = position;
        }
    }

    fn start_ages(&mut self, created: u64, tick: Tick, max_age_ms: u64) {
        let topic = &self.topics[&created];
        let last = topic.births.back();
        let born_end = last.map_or(topic.old_end, |birth| birth.id_end);

        let has_unborn = self.items_of(created).any(|(key, _)| born_end <= key.id);
        let is_due = last.is_none_or(|last| last.clock + max_age_ms / BIRTHS_PER_AGE <= tick.clock);
        let unseen = self.items_of(created).find(|(_, item)| tick.revision < item.revision);
        let id_end = unseen.map_or(topic.last_id + 1, |(key, _)| key.id);

        if has_unborn && is_due && born_end < id_end {
            self.topic_mut(created).births.push_back(Birth { id_end, clock: tick.clock });
        }
    }

    fn remove_old(&mut self, created: u64, max_age_ms: u64) {
        let clock = self.clock;
        let topic = self.topic_mut(created);
        while let Some(birth) = topic.births.pop_front_if(|birth| birth.clock + max_age_ms < clock)
        {
            topic.old_end = birth.id_end;
        }

        let old_end = topic.old_end;
        let idle = self.items_of(created).filter(|(_, item)| !item.is_running());
        let old: Vec<Key> = idle.map(|(key, _)| *key).filter(|key| key.id < old_end).collect();
        for key in old {
            self.dead_letter(key, Reason::MaxAge);
        }
    }
}
