//! The reads of the model.

use quorate_proto::v1::{self, Message, MessageState, TopicSettings};
use quorate_queue::check::{
    DEAD_LETTER_OVERHEAD, MESSAGE_OVERHEAD, REPLY_BYTES_MAX, TIME_OVERHEAD,
};
use quorate_queue::{Error, Reader};

use super::space::Size;
use super::{Item, Key, Model, Stage, Wait, number};

/// A valid delivery.
#[derive(Clone, Debug)]
pub(crate) struct Held {
    pub(crate) topic: String,
    pub(crate) delivery: u64,
    /// False if its time has run out.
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
        Ok(self.front(self.find(name)?, max, 0))
    }

    /// Returns the messages of all topics, like [`all_messages`].
    pub(crate) fn messages(&self) -> Vec<(String, Message)> {
        let mut messages = Vec::new();
        for (key, item) in &self.items {
            let state = match item.stage {
                Stage::Delayed { .. } => MessageState::Delayed,
                Stage::Waiting => MessageState::Waiting,
                Stage::Running { .. } => MessageState::Running,
            };

            let delivery_count = item.delivery_count;
            let message = Message { state: state.into(), delivery_count, ..self.message(*key) };
            messages.push((self.topics[&key.topic].name.clone(), message));
        }
        messages
    }

    /// Returns the valid deliveries of the existing topics, oldest first.
    pub(crate) fn deliveries(&self) -> Vec<Held> {
        let mut deliveries = Vec::new();
        for item in self.items.values() {
            let Some(delivery) = item.delivery else { continue };
            let Some(topic) = self.topics.get(&delivery.topic) else { continue };

            let topic = topic.name.clone();
            let is_running = item.is_running();
            deliveries.push(Held { topic, delivery: delivery.number, is_running });
        }

        deliveries.sort_by_key(|held| held.delivery);
        deliveries
    }

    /// Returns the delay of a message, unless it has ended.
    pub(crate) fn delay_of(&self, name: &str, id: u64) -> Option<Wait> {
        let topic = self.find(name).ok()?;
        match self.items.get(&Key { topic, id })?.stage {
            Stage::Delayed { wait, .. } => Some(wait),
            Stage::Waiting | Stage::Running { .. } => None,
        }
    }

    /// Returns the first messages that fit into a reply, if each needs `overhead` more bytes.
    pub(super) fn front(&self, topic: u64, max: u32, overhead: usize) -> Vec<Message> {
        let max = usize::try_from(max.max(1)).expect("a count fits");

        let mut messages = Vec::new();
        let mut bytes = 0;
        for key in self.waiting(topic).into_iter().take(max) {
            let message = self.message(key);
            bytes += message.body.len() + MESSAGE_OVERHEAD + overhead;
            bytes += usize::from(message.sent_at > 0) * TIME_OVERHEAD;
            bytes += usize::from(message.dead_letter.is_some()) * DEAD_LETTER_OVERHEAD;
            if REPLY_BYTES_MAX < bytes {
                break;
            }
            messages.push(message);
        }
        messages
    }

    /// Returns the waiting messages, in the order of their delivery.
    fn waiting(&self, topic: u64) -> Vec<Key> {
        let mut waiting: Vec<_> =
            self.items_of(topic).filter(|(_, item)| item.is_waiting()).collect();
        waiting.sort_by_key(|(_, item)| item.position);
        waiting.into_iter().map(|(key, _)| *key).collect()
    }

    fn message(&self, key: Key) -> Message {
        let item = &self.items[&key];
        let mut message = Message { id: key.id, ..item.content.clone() };

        if let Some(dead_letter) = &mut message.dead_letter
            && let Some(source) = item.source.and_then(|source| self.topics.get(&source))
        {
            dead_letter.topic.clone_from(&source.name);
        }
        message
    }

    fn describe(&self, created: u64) -> v1::Topic {
        let topic = &self.topics[&created];
        let items = || self.items_of(created).map(|(_, item)| item);
        let size = Size::of(items().map(Item::bytes));

        let waiting = self.waiting(created);
        let running = items().filter(|item| item.is_running()).count();
        let has_settings = topic.settings != TopicSettings::default();

        v1::Topic {
            name: topic.name.clone(),
            created,
            length: number(waiting.len()),
            bytes: waiting.iter().map(|key| self.items[key].bytes()).sum(),
            in_flight: number(running),
            delayed: number(items().count() - waiting.len() - running),
            dead: number(self.dead_letters(created).len()),
            total_bytes: size.bytes,
            usage: size.usage,
            oldest_sent_at: items().next().map_or(0, |item| item.content.sent_at),
            next_sent_at: waiting.first().map_or(0, |key| self.items[key].content.sent_at),
            settings: has_settings.then(|| topic.settings.clone()),
            dead_usage: self.dead_usage(created),
        }
    }
}

/// Returns the real messages in all states, each with the name of its topic.
pub(crate) fn all_messages(reader: &Reader) -> Vec<(String, Message)> {
    let mut messages = Vec::new();
    for v1::Topic { name, .. } in reader.topics() {
        let mut after_id = 0;
        loop {
            let page = reader.list(&name, after_id, u32::MAX).expect("the topic is readable");
            let Some(last) = page.last() else { break };

            after_id = last.id;
            messages.extend(page.into_iter().map(|message| (name.clone(), message)));
        }
    }
    messages
}
