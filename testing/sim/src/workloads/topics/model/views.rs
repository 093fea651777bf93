//! The reads of the model.

use quorate_proto::v1::{self, Message, MessageState, TopicSettings};
use quorate_queue::check::REPLY_BYTES_MAX;
use quorate_queue::{Error, Reader};

use super::space::Size;
use super::{DeliveryState, Key, Model, Stage, number};

/// A delivery of an existing message.
#[derive(Clone, Debug)]
pub(crate) struct Held {
    pub(crate) topic: String,
    pub(crate) delivery: u64,
    pub(crate) state: DeliveryState,
    /// False if it has ended or expired.
    pub(crate) is_running: bool,
}

impl Model {
    /// Returns the topics in order of creation.
    pub(crate) fn topics(&self) -> Vec<v1::Topic> {
        self.topics.keys().map(|created| self.describe(*created)).collect()
    }

    pub(crate) fn length(&self, name: &str) -> Result<u64, Error> {
        Ok(number(self.waiting(self.find(name)?).len()))
    }

    pub(crate) fn peek(&self, name: &str, max: u32) -> Result<Vec<Message>, Error> {
        let max = usize::try_from(max.max(1)).expect("a count fits");

        let mut messages = Vec::new();
        let mut bytes = 0;
        for key in self.waiting(self.find(name)?).into_iter().take(max) {
            bytes += self.items[&key].reply_bytes();
            if REPLY_BYTES_MAX < bytes {
                break;
            }
            messages.push(self.message_with_state(key));
        }
        Ok(messages)
    }

    /// Returns the messages of all topics, like [`all_messages`].
    pub(crate) fn messages(&self) -> Vec<(String, Message)> {
        let name = |key: &Key| self.topics[&key.topic].name.clone();
        self.items.keys().map(|key| (name(key), self.message_with_state(*key))).collect()
    }

    /// Returns the ids of a topic's messages in one state, or in all states.
    pub(crate) fn ids(&self, name: &str, state: Option<MessageState>) -> Vec<u64> {
        let Ok(topic) = self.find(name) else { return Vec::new() };
        self.select(topic, state, &[]).iter().map(|key| key.id).collect()
    }

    /// Returns the deliveries of all messages, in the order of their numbers.
    pub(crate) fn deliveries(&self) -> Vec<Held> {
        let mut deliveries = Vec::new();
        for (key, item) in &self.items {
            for (&delivery, &state) in &item.deliveries {
                let topic = self.topics[&key.topic].name.clone();
                let is_running =
                    state == DeliveryState::Newest && item.state() == MessageState::Running;
                deliveries.push(Held { topic, delivery, state, is_running });
            }
        }

        deliveries.sort_by_key(|held| held.delivery);
        deliveries
    }

    /// Returns the state of a delivery, unless its message is gone.
    pub(crate) fn delivery_state(&self, delivery: u64) -> Option<DeliveryState> {
        self.items.values().find_map(|item| item.deliveries.get(&delivery).copied())
    }

    /// Returns the waiting messages, in the order of their delivery.
    pub(super) fn waiting(&self, topic: u64) -> Vec<Key> {
        let mut waiting = self.select(topic, Some(MessageState::Waiting), &[]);
        waiting.sort_by_cached_key(|key| self.items[key].position);
        waiting
    }

    pub(super) fn message(&self, key: Key) -> Message {
        let item = &self.items[&key];
        Message {
            id: key.id,
            body: item.body.clone(),
            sent_at: item.sent_ms / 1000,
            last_error: item.last_error.clone(),
            ..Message::default()
        }
    }

    fn message_with_state(&self, key: Key) -> Message {
        let item = &self.items[&key];
        let mut message = Message { delivery_count: item.delivery_count, ..self.message(key) };

        message.set_state(item.state());
        if let Stage::Dead(reason) = item.stage {
            message.set_dead_reason(reason);
        }
        message
    }

    fn describe(&self, created: u64) -> v1::Topic {
        let topic = &self.topics[&created];
        let items = || self.items_of(created);
        let in_state = |state| items().filter(move |(_, item)| item.state() == state);
        let size = Size::of(items());
        let waiting = self.waiting(created);

        // Among the running messages, the one with the lowest id counts as the oldest.
        let queued = items().filter(|(_, item)| item.is_queued());
        let candidates = queued.chain(in_state(MessageState::Running).next());
        let oldest_ms = candidates.map(|(_, item)| item.age_start_ms).min().unwrap_or(0);

        let runs = items().filter_map(|(key, item)| Some((item.running_since_ms()?, key.id)));
        let (running_since_ms, longest_running_id) = runs.min().unwrap_or_default();

        v1::Topic {
            name: topic.name.clone(),
            created,
            length: number(waiting.len()),
            bytes: Size::of(in_state(MessageState::Waiting)).bytes,
            in_flight: number(in_state(MessageState::Running).count()),
            delayed: number(in_state(MessageState::Delayed).count()),
            dead: number(in_state(MessageState::Dead).count()),
            total_bytes: size.bytes,
            usage: size.usage,
            oldest_sent_at: oldest_ms / 1000,
            next_sent_at: waiting.first().map_or(0, |key| self.items[key].age_start_ms / 1000),
            settings: (topic.settings != TopicSettings::default()).then_some(topic.settings),
            dead_usage: in_state(MessageState::Dead).map(|(_, item)| item.usage()).sum(),
            longest_running_id,
            longest_running_since: running_since_ms / 1000,
        }
    }
}

/// Returns the real messages in all states, each with the name of its topic.
pub(crate) fn all_messages(reader: &Reader) -> Vec<(String, Message)> {
    let mut messages = Vec::new();
    for v1::Topic { name, .. } in reader.topics() {
        let mut after_id = 0;
        loop {
            let listed = reader.list(&name, None, after_id, u32::MAX);
            let page = listed.expect("the topic is readable").messages;
            let Some(last) = page.last() else { break };

            after_id = last.id;
            messages.extend(page.into_iter().map(|message| (name.clone(), message)));
        }
    }
    messages
}
