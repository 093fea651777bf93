//! The limits on the space of topics.

use quorate_proto::v1::AppendRequest;
use quorate_queue::Error;

use super::{Key, Model, number};

/// The usage of an empty topic, and that of an empty message.
const TOPIC_BYTES: u64 = 1024;
const MESSAGE_BYTES: u64 = 192;

/// The factor by which a topic without its own limit may exceed the free space.
const FREE_SPACE_FACTOR: u64 = 7;

/// The size of a topic.
#[derive(Clone, Copy)]
pub(super) struct Size {
    pub(super) bytes: u64,
    pub(super) usage: u64,
}

/// The effect of a command on one topic.
struct Change {
    before: Size,
    after: Size,
    max_bytes: Option<u64>,
    dead_usage: u64,
}

impl Size {
    /// Returns the size of a topic whose messages have these lengths.
    pub(super) fn of(lengths: impl Iterator<Item = u64>) -> Self {
        let mut size = Self { bytes: 0, usage: TOPIC_BYTES };
        for length in lengths {
            size.bytes += length;
            size.usage += MESSAGE_BYTES + length;
        }
        size
    }
}

impl Model {
    /// Fails unless the topics accept the delays of `appends`, and have space for them once
    /// `acknowledged` is gone.
    pub(super) fn check_space(
        &self,
        appends: &[AppendRequest],
        acknowledged: &[Key],
    ) -> Result<(), Error> {
        for append in appends {
            let topic = self.topics.values().find(|topic| topic.name == append.topic);
            let max_age_ms = topic.ok_or(Error::NotFound)?.settings.max_age_ms;
            if max_age_ms.is_some_and(|max| max <= append.delay_ms) {
                return Err(Error::Delay);
            }
        }

        let change_of = |topic: &u64| self.change_of(*topic, appends, acknowledged);
        let changes: Vec<_> = self.topics.keys().map(change_of).collect();
        for Change { before, after, max_bytes, .. } in &changes {
            if before.bytes < after.bytes && max_bytes.is_some_and(|max| max < after.bytes) {
                return Err(Error::TopicFull);
            }
        }

        let usage_before: u64 = changes.iter().map(|change| change.before.usage).sum();
        let usage_after: u64 = changes.iter().map(|change| change.after.usage).sum();
        let usage_max = self.proposal.usage_max.filter(|_| usage_before < usage_after);
        let Some(usage_max) = usage_max else { return Ok(()) };

        let free = usage_max.checked_sub(usage_after).ok_or(Error::TopicsFull)?;
        for Change { before, after, max_bytes, dead_usage } in &changes {
            let charged = dead_usage + max_bytes.map_or(after.usage, |_| 0);
            if before.usage < after.usage && free * FREE_SPACE_FACTOR < charged {
                return Err(Error::TopicsFull);
            }
        }
        Ok(())
    }

    /// Returns the usage of the dead letters that began in a topic, and are now in others.
    pub(super) fn dead_usage(&self, created: u64) -> u64 {
        let elsewhere = self.items.iter().filter(|(key, _)| key.topic != created);
        let charged = elsewhere.filter(|(_, item)| item.first_topic == Some(created));
        charged.map(|(_, item)| MESSAGE_BYTES + item.bytes()).sum()
    }

    fn change_of(&self, created: u64, appends: &[AppendRequest], acknowledged: &[Key]) -> Change {
        let topic = &self.topics[&created];
        let kept = self.items_of(created).filter(|(key, _)| !acknowledged.contains(key));

        let own = appends.iter().filter(|append| append.topic == topic.name);
        let added = own.flat_map(|append| &append.messages).map(|body| number(body.len()));

        Change {
            before: Size::of(self.items_of(created).map(|(_, item)| item.bytes())),
            after: Size::of(kept.map(|(_, item)| item.bytes()).chain(added)),
            max_bytes: topic.settings.max_bytes,
            dead_usage: self.dead_usage(created),
        }
    }
}
