//! The limits on the space of topics.

use quorate_proto::v1::AppendRequest;
use quorate_queue::check::MESSAGE_OVERHEAD;
use quorate_queue::{EXPIRED_TEXT, Error, INTERRUPTED_TEXT, OMITTED_TEXT};

use super::{Item, Key, Model, number};

/// The usage of an empty topic, and that of an empty message.
const TOPIC_BYTES: u64 = 1024;
const MESSAGE_BYTES: u64 = 320;

/// The factor by which a topic may exceed the free space.
const FREE_SPACE_FACTOR: u64 = 7;

/// That factor for the texts of failures.
const ERRORS_FREE_SPACE_FACTOR: u64 = 15;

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
}

impl Size {
    /// Returns the size of a topic with these messages.
    pub(super) fn of<'a>(items: impl Iterator<Item = (&'a Key, &'a Item)>) -> Self {
        let mut size = Self { bytes: 0, usage: TOPIC_BYTES };
        for (_, item) in items {
            size.bytes += number(item.body.len());
            size.usage += item.usage();
        }
        size
    }
}

impl Item {
    pub(super) fn usage(&self) -> u64 {
        MESSAGE_BYTES + number(self.body.len() + self.error_bytes())
    }

    pub(super) fn reply_bytes(&self) -> usize {
        MESSAGE_OVERHEAD + self.body.len() + self.last_error.len()
    }

    /// Returns the space for the last error. The server's own texts need none.
    fn error_bytes(&self) -> usize {
        match self.last_error.as_str() {
            EXPIRED_TEXT | INTERRUPTED_TEXT | OMITTED_TEXT => 0,
            text => text.len(),
        }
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
            if self.proposal.is_time_estimated && self.needs_date(append) {
                return Err(Error::NoAgreedTime);
            }
        }

        let change_of = |topic: &u64| self.change_of(*topic, appends, acknowledged);
        let changes: Vec<_> = self.topics.keys().map(change_of).collect();
        for Change { before, after, max_bytes } in &changes {
            if before.bytes < after.bytes && max_bytes.is_some_and(|max| max < after.bytes) {
                return Err(Error::TopicFull);
            }
        }

        let usage_before: u64 = changes.iter().map(|change| change.before.usage).sum();
        let usage_after: u64 = changes.iter().map(|change| change.after.usage).sum();
        let usage_max = self.proposal.usage_max.filter(|_| usage_before < usage_after);
        let Some(usage_max) = usage_max else { return Ok(()) };

        let free = usage_max.checked_sub(usage_after).ok_or(Error::TopicsFull)?;
        for Change { before, after, .. } in &changes {
            if before.usage < after.usage && free * FREE_SPACE_FACTOR < after.usage {
                return Err(Error::TopicsFull);
            }
        }
        Ok(())
    }

    /// Returns whether these messages of one topic can all have `text` as their last error.
    pub(super) fn has_space_for_error(&self, keys: &[Key], text: &str) -> bool {
        let replaced: usize = keys.iter().map(|key| self.items[key].error_bytes()).sum();
        let growth = number((keys.len() * text.len()).saturating_sub(replaced));
        let Some(usage_max) = self.proposal.usage_max.filter(|_| growth > 0) else { return true };

        let usage_of = |topic: &u64| Size::of(self.items_of(*topic)).usage;
        let usage: u64 = self.topics.keys().map(usage_of).sum();
        let free = usage_max.saturating_sub(usage + growth);
        usage_of(&keys[0].topic) + growth <= free * ERRORS_FREE_SPACE_FACTOR
    }

    fn change_of(&self, created: u64, appends: &[AppendRequest], acknowledged: &[Key]) -> Change {
        let topic = &self.topics[&created];
        let kept = self.items_of(created).filter(|(key, _)| !acknowledged.contains(key));

        let mut after = Size::of(kept);
        let own = appends.iter().filter(|append| append.topic == topic.name);
        for body in own.flat_map(|append| &append.messages) {
            after.bytes += number(body.len());
            after.usage += MESSAGE_BYTES + number(body.len());
        }

        let before = Size::of(self.items_of(created));
        Change { before, after, max_bytes: topic.settings.max_bytes }
    }
}
