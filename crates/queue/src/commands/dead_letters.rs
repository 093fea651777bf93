//! Moving messages to a dead-letter topic, and back.
//!
//! A moved message gets a new ID, as in SQS. A move ignores the limits on space, because a refusal
//! could only lose the message or keep it circling. Instead, dead letters are charged to the topic
//! in which they began, and so stop its producers.

use std::sync::Arc;

use quorate_proto::v1::dead_letter::Reason;
use quorate_proto::v1::{RedriveRequest, RedriveResponse};

use crate::Error;
use crate::check::{self, MESSAGES_MAX};
use crate::hash::Change;
use crate::messages::{Content, Key, Message, Origin, Progress, number};
use crate::state::State;

impl State {
    /// Moves a message to the dead-letter topic of its topic. Without one, discards it.
    pub(crate) fn dead_letter(&mut self, key: Key, reason: Reason) {
        let target = self.topic(key.topic).data.settings.dead_letter_topic;
        let Progress { delivery, delivery_count, .. } = self.message(key).progress;

        // A late acknowledgement can still prevent a needless dead letter.
        let is_own_delivery = self.find_delivery(key.topic, delivery).is_some();
        let delivery = if is_own_delivery { delivery } else { 0 };

        let message = self.remove_unconsumed(key);
        if target > 0 {
            // A dead-letter topic may pass its messages on, but has no producers to stop.
            let earlier = message.content.origin.as_deref();
            let first_topic = earlier.map_or(key.topic, |origin| origin.first_topic);

            let origin = Some(Arc::new(Origin { key, first_topic, delivery_count, reason }));
            self.arrive(target, Content { origin, ..message.content }, delivery);
        }
    }

    /// Moves the oldest dead letters of a topic back to it.
    pub(crate) fn redrive(&mut self, request: &RedriveRequest) -> Result<RedriveResponse, Error> {
        check::name(&request.topic)?;
        let topic = self.find(&request.topic)?;

        let count_max = match usize::try_from(request.max) {
            Ok(count @ 1..MESSAGES_MAX) => count,
            Ok(_) | Err(_) => MESSAGES_MAX,
        };
        let keys: Vec<_> = self.topic(topic).dead_letters.iter().take(count_max).copied().collect();

        for key in &keys {
            let delivery = self.message(*key).progress.delivery;
            let is_own_delivery = self.find_delivery(topic, delivery).is_some();
            let delivery = if is_own_delivery { delivery } else { 0 };

            let message = self.remove_unconsumed(*key);
            self.arrive(topic, Content { origin: None, ..message.content }, delivery);
        }

        let remaining = number(self.topic(topic).dead_letters.len());
        Ok(RedriveResponse { moved: number(keys.len()), remaining })
    }

    fn remove_unconsumed(&mut self, key: Key) -> Message {
        self.counters.hash.change(Change::Removal, &[key.topic, key.id]);
        self.remove(key)
    }

    /// Appends a moved message to a topic. `delivery` is its valid delivery, or 0.
    fn arrive(&mut self, topic: u64, content: Content, delivery: u64) {
        let content = Content { revision: self.counters.new_revision(), ..content };

        let data = self.data_mut(topic);
        let id = data.new_id();
        let progress = Progress { delivery, ..Progress::waiting_at(data.new_position()) };

        self.hash_progress(Key { topic, id }, progress);
        self.insert(topic, Message { id, content, progress });
    }
}
