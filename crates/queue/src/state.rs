//! The state that the writer and the readers share.

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::Error;
use crate::deliveries::{Delivered, InFlight};
use crate::hash::StateHash;
use crate::messages::{Messages, number};

/// The state behind a lock, which is held for one command or one read at a time.
#[derive(Debug, Default)]
pub(crate) struct Shared(RwLock<State>);

impl Shared {
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, State> {
        self.0.read().expect(NO_PANIC)
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.0.write().expect(NO_PANIC)
    }
}

/// All topics. A clone shares their messages. The methods for acknowledgements are in
/// `deliveries.rs`.
///
/// **Invariants:** `names` and `topics` contain the same topics. Each `created` is below `next`.
/// `status` is the sum over all topics. The topic of each message in flight exists.
#[derive(Clone, Debug)]
pub(crate) struct State {
    /// The creation number of each topic, by name.
    names: BTreeMap<Arc<str>, u64>,
    /// The topics, by creation number.
    topics: BTreeMap<u64, Topic>,
    /// The creation number of the next topic.
    pub(crate) next: u64,
    pub(crate) hash: StateHash,
    status: Status,
    /// The messages that await an acknowledgement, by delivery number.
    pub(crate) in_flight: BTreeMap<u64, InFlight>,
    /// The size of the messages in flight.
    pub(crate) in_flight_bytes: u64,
    /// The sum of [`Messages::consumed_bytes`], which can differ between members.
    consumed_bytes: u64,
    /// The number of the latest delivery, or 0 if acknowledgements were never used.
    pub(crate) last_delivery: u64,
    /// True if only the names and the totals of the topics remain.
    pub(crate) is_discarded: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Topic {
    pub(crate) name: Arc<str>,
    /// The creation number.
    pub(crate) created: u64,
    /// The ID of the first of `messages`. If that is empty, this is the ID of the next message.
    pub(crate) first: u64,
    /// The messages that were never delivered.
    pub(crate) messages: Messages,
    /// The messages whose delivery expired, by ID. They precede `messages`.
    pub(crate) returned: BTreeMap<u64, Delivered>,
    pub(crate) returned_bytes: u64,
    /// The number of this topic's messages in flight.
    pub(crate) in_flight: u64,
}

/// The totals over all topics, without the messages in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The number of topics.
    pub topics: u64,
    /// The number of messages.
    pub messages: u64,
    /// The total size of the messages, in bytes.
    pub bytes: u64,
}

impl Default for State {
    fn default() -> Self {
        Self::begin(1, StateHash::UNTOUCHED)
    }
}

impl State {
    /// Creates an empty state whose first topic will have the creation number `next`.
    pub(crate) fn begin(next: u64, hash: StateHash) -> Self {
        let names = BTreeMap::new();
        let topics = BTreeMap::new();
        Self {
            names,
            topics,
            next,
            hash,
            status: Status::default(),
            in_flight: BTreeMap::new(),
            in_flight_bytes: 0,
            consumed_bytes: 0,
            last_delivery: 0,
            is_discarded: false,
        }
    }

    /// Returns a copy without the messages.
    pub(crate) fn discarded(&self) -> Self {
        let mut state = Self { is_discarded: true, ..Self::begin(self.next, self.hash) };
        for topic in self.topics() {
            state.insert(Topic {
                messages: Messages::totals(topic.length(), topic.bytes()),
                in_flight: topic.in_flight,
                ..Topic::new(topic.created, &topic.name)
            });
        }
        state
    }

    pub(crate) fn status(&self) -> Status {
        self.status
    }

    /// Returns the topics in creation order.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.topics.values()
    }

    /// Returns the number of topics.
    pub(crate) fn count(&self) -> usize {
        self.topics.len()
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.names.contains_key(name)
    }

    pub(crate) fn topic(&self, name: &str) -> Result<&Topic, Error> {
        let created = self.names.get(name).ok_or(Error::NotFound)?;
        Ok(self.topics.get(created).expect(BOTH))
    }

    /// Returns the estimated memory of the topics and their messages.
    pub(crate) fn usage(&self) -> u64 {
        let messages = self.status.messages + number(self.in_flight.len());
        let bodies = self.status.bytes + self.in_flight_bytes + self.consumed_bytes;
        self.status.topics * TOPIC_BYTES + messages * MESSAGE_BYTES + bodies
    }

    /// Returns the topic with a creation number.
    pub(crate) fn topic_at(&self, created: u64) -> Option<&Topic> {
        self.topics.get(&created)
    }

    /// Adds a topic. Its name and creation number must be unused.
    pub(crate) fn insert(&mut self, topic: Topic) {
        self.status.topics += 1;
        self.status.messages += topic.length();
        self.status.bytes += topic.bytes();
        self.consumed_bytes += topic.messages.consumed_bytes();

        self.names.insert(topic.name.clone(), topic.created);
        self.topics.insert(topic.created, topic);
    }

    pub(crate) fn remove(&mut self, name: &str) -> Result<Topic, Error> {
        let created = self.names.remove(name).ok_or(Error::NotFound)?;
        let topic = self.topics.remove(&created).expect(BOTH);

        self.status.topics -= 1;
        self.status.messages -= topic.length();
        self.status.bytes -= topic.bytes();
        self.consumed_bytes -= topic.messages.consumed_bytes();

        if topic.in_flight > 0 {
            for (_, held) in self.in_flight.extract_if(.., |_, held| held.created == created) {
                self.in_flight_bytes -= number(held.message.body.len());
            }
        }

        Ok(topic)
    }

    /// Runs `change` on a topic and updates the totals. `change` must update the hash.
    pub(crate) fn change<T>(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut Topic, &mut StateHash) -> T,
    ) -> Result<T, Error> {
        let created = *self.names.get(name).ok_or(Error::NotFound)?;
        Ok(self.change_at(created, change))
    }

    /// Runs `change` like [`Self::change`], on the existing topic with a creation number.
    pub(crate) fn change_at<T>(
        &mut self,
        created: u64,
        change: impl FnOnce(&mut Topic, &mut StateHash) -> T,
    ) -> T {
        let topic = self.topics.get_mut(&created).expect("the topic exists");
        self.status.messages -= topic.length();
        self.status.bytes -= topic.bytes();
        self.consumed_bytes -= topic.messages.consumed_bytes();

        let outcome = change(topic, &mut self.hash);

        self.status.messages += topic.length();
        self.status.bytes += topic.bytes();
        self.consumed_bytes += topic.messages.consumed_bytes();
        outcome
    }
}

impl Topic {
    pub(crate) fn new(created: u64, name: &str) -> Self {
        Self {
            name: name.into(),
            created,
            first: 1,
            messages: Messages::default(),
            returned: BTreeMap::new(),
            returned_bytes: 0,
            in_flight: 0,
        }
    }

    /// Returns the number of messages that consumers can take.
    pub(crate) fn length(&self) -> u64 {
        number(self.returned.len()) + self.messages.count()
    }

    /// Returns the total size of the messages that consumers can take.
    pub(crate) fn bytes(&self) -> u64 {
        self.returned_bytes + self.messages.bytes()
    }

    /// Returns the IDs and bodies of the messages, in the order of delivery.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let returned = self.returned.values().map(|message| (message.id, &message.body[..]));
        returned.chain((self.first..).zip(self.messages.iter()))
    }

    /// Returns the ID and body of the next message.
    pub(crate) fn front(&self) -> Option<(u64, &[u8])> {
        match self.returned.first_key_value() {
            Some((id, message)) => Some((*id, &message.body)),
            None => self.messages.front().map(|body| (self.first, body)),
        }
    }

    /// Removes the next message, which must exist. Returns the number of its earlier deliveries.
    pub(crate) fn drop_front(&mut self) -> u32 {
        if let Some((_, message)) = self.returned.pop_first() {
            self.returned_bytes -= number(message.body.len());
            return message.count;
        }

        self.messages.drop_front();
        self.first += 1;
        0
    }

    /// Makes a delivered message available again.
    pub(crate) fn put_back(&mut self, message: Delivered) {
        self.returned_bytes += number(message.body.len());
        self.returned.insert(message.id, message);
    }
}

/// The estimated memory of an empty topic with the longest name.
const TOPIC_BYTES: u64 = 1024;

/// The estimated memory of a delivered message without its body. Every message is charged this
/// amount, because a full member still accepts takes.
const MESSAGE_BYTES: u64 = 160;

/// The message for a poisoned lock. It can appear only in tests, because in production a panic ends
/// the process.
const NO_PANIC: &str = "no thread panicked while it held the lock";
const BOTH: &str = "every name maps to a topic";
