//! The state that the writer and the readers share, and the upkeep of its indexes.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use quorate_proto::v1::{self, DeadLetter};

use crate::hash::{Change, StateHash};
use crate::messages::{Key, Message, Messages, Progress, Stage, number};
use crate::topic::{Amount, INDEXED, Position, TOPIC_BYTES, Topic, TopicData};
use crate::{Clock, Error};

/// The revision of the topics before their first message.
pub(crate) const FIRST_REVISION: u64 = 1;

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

/// The totals over all topics, without the delayed messages and those in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The number of topics.
    pub topics: u64,
    /// The number of messages.
    pub messages: u64,
    /// The total size of the messages, in bytes.
    pub bytes: u64,
}

/// All topics. The files in `commands` have the methods for each kind of command.
///
/// **Invariant:** the indexes and totals describe exactly the messages in the topics' tables. Only
/// [`Self::insert`], [`Self::remove`] and [`Self::set_progress`] change a table.
#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) counters: Counters,
    /// The creation number of each topic, by name.
    names: BTreeMap<Arc<str>, u64>,
    /// The topics, by creation number.
    topics: BTreeMap<u64, Topic>,
    /// The topics that limit the age of their messages.
    pub(crate) aging_topics: BTreeSet<u64>,
    /// The messages in flight, by the numbers of their timers.
    pub(crate) timers: BTreeMap<u64, Key>,
    /// The messages that have a valid delivery, by its number.
    pub(crate) deliveries: BTreeMap<u64, Key>,
    /// The messages whose delay has not begun, by the revision that a tick must have seen.
    pub(crate) unstarted: BTreeSet<Scheduled>,
    /// The other delayed messages, by the end of their delay.
    pub(crate) delayed: BTreeSet<Scheduled>,
    /// The messages of all topics, in all stages.
    pub(crate) all: Amount,
    waiting: Amount,
    /// The changes that the observer has not heard of.
    pub(crate) notices: Notices,
    /// True if only the names and the totals of the topics remain.
    pub(crate) is_discarded: bool,
}

/// The replicated numbers that belong to no single topic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counters {
    pub(crate) hash: StateHash,
    /// The creation number of the next topic.
    pub(crate) next_topic: u64,
    /// The number of the latest delivery or timer, or 0 if acknowledgements were never used.
    pub(crate) last_delivery: u64,
    /// A number that rises with each arrival and each delay.
    pub(crate) revision: u64,
    pub(crate) clock: Clock,
}

/// A message that waits for a tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Scheduled {
    /// The revision or the clock that the tick must reach.
    pub(crate) at: u64,
    pub(crate) key: Key,
}

/// The changes of one command that may wake a task.
#[derive(Debug, Default)]
pub(crate) struct Notices {
    /// The number of messages that have begun to wait, by topic.
    pub(crate) available: BTreeMap<u64, usize>,
    pub(crate) has_new_timers: bool,
    /// True if the next tick may be due earlier, or the clock has changed.
    pub(crate) has_new_schedule: bool,
}

/// The properties of a message on which its index entries depend.
#[derive(Clone, Copy)]
struct Indexed {
    key: Key,
    bytes: u64,
    /// The topic from which a dead letter came.
    origin: Option<u64>,
    /// The other topic that is charged for a dead letter.
    charged: Option<u64>,
    progress: Progress,
}

impl Default for Counters {
    fn default() -> Self {
        Self {
            hash: StateHash::UNTOUCHED,
            next_topic: 1,
            last_delivery: 0,
            revision: FIRST_REVISION,
            clock: Clock::default(),
        }
    }
}

impl Counters {
    /// Raises the revision, and returns it.
    pub(crate) fn new_revision(&mut self) -> u64 {
        self.revision += 1;
        self.revision
    }

    /// Returns an unused number for a delivery or a timer.
    pub(crate) fn new_delivery(&mut self) -> u64 {
        self.last_delivery += 1;
        self.last_delivery
    }
}

impl State {
    /// Creates a state without topics.
    pub(crate) fn new(counters: Counters) -> Self {
        Self { counters, ..Self::default() }
    }

    /// Returns a copy without the messages.
    pub(crate) fn discarded(&self) -> Self {
        let mut state = Self::new(self.counters);
        for topic in self.topics() {
            let data = TopicData { messages: Messages::default(), ..topic.data.clone() };
            state.add_topic(data).totals = topic.totals;
        }

        Self { all: self.all, waiting: self.waiting, is_discarded: true, ..state }
    }

    pub(crate) fn status(&self) -> Status {
        let Amount { messages, bytes } = self.waiting;
        Status { topics: number(self.topics.len()), messages, bytes }
    }

    /// Returns the estimated memory of the topics and their messages. It is equal on all members.
    pub(crate) fn usage(&self) -> u64 {
        number(self.topics.len()) * TOPIC_BYTES + self.all.usage()
    }

    /// Returns the topics in creation order.
    pub(crate) fn topics(&self) -> btree_map::Values<'_, u64, Topic> {
        self.topics.values()
    }

    /// Returns the creation number of a topic.
    pub(crate) fn find(&self, name: &str) -> Result<u64, Error> {
        self.names.get(name).copied().ok_or(Error::NotFound)
    }

    pub(crate) fn topic_named(&self, name: &str) -> Result<&Topic, Error> {
        self.find(name).map(|created| self.topic(created))
    }

    /// Returns the topic with a creation number, unless it was deleted.
    pub(crate) fn get_topic(&self, created: u64) -> Option<&Topic> {
        self.topics.get(&created)
    }

    /// Returns an existing topic.
    pub(crate) fn topic(&self, created: u64) -> &Topic {
        self.get_topic(created).expect(EXISTS)
    }

    /// Returns the data of an existing topic. The caller must not change its messages.
    pub(crate) fn data_mut(&mut self, created: u64) -> &mut TopicData {
        &mut self.topics.get_mut(&created).expect(EXISTS).data
    }

    /// Implements [`crate::Topics::skip_ids`].
    pub(crate) fn skip_ids(&mut self, count_after: impl Fn(u64) -> u64) {
        for Topic { data, .. } in self.topics.values_mut() {
            data.next_id += count_after(data.next_id - 1);
            self.counters.hash.change(Change::SkippedIds, &[data.created, data.next_id]);
        }
    }

    /// Adds a topic without messages. Its name and creation number must be unused.
    pub(crate) fn add_topic(&mut self, data: TopicData) -> &mut Topic {
        if data.settings.max_age_ms > 0 {
            self.aging_topics.insert(data.created);
        }

        self.names.insert(data.name.clone(), data.created);
        self.topics.entry(data.created).or_insert(Topic::new(data))
    }

    /// Removes an existing topic. The caller should free its messages after it has unlocked.
    pub(crate) fn remove_topic(&mut self, created: u64) -> Topic {
        let topic = self.topics.remove(&created).expect(EXISTS);
        self.names.remove(&topic.data.name);
        self.aging_topics.remove(&created);

        self.all.subtract_all(topic.totals.all);
        self.waiting.subtract_all(topic.totals.waiting);
        for message in topic.data.messages.iter() {
            self.unindex_shared(Indexed::of(created, message));
        }
        topic
    }

    /// Returns a message that an index names.
    pub(crate) fn message(&self, key: Key) -> &Message {
        self.topic(key.topic).data.messages.get(key.id).expect(INDEXED)
    }

    /// Adds a message whose ID is higher than all others in its topic.
    pub(crate) fn insert(&mut self, topic: u64, message: Message) {
        self.index(Indexed::of(topic, &message));
        self.data_mut(topic).messages.push(message);
    }

    /// Removes a message that an index names.
    pub(crate) fn remove(&mut self, key: Key) -> Message {
        let message = self.data_mut(key.topic).messages.remove(key.id).expect(INDEXED);
        self.unindex(Indexed::of(key.topic, &message));
        message
    }

    /// Replaces the progress of a message that an index names.
    pub(crate) fn set_progress(&mut self, key: Key, progress: Progress) {
        let message = self.data_mut(key.topic).messages.get_mut(key.id).expect(INDEXED);
        let before = Indexed::of(key.topic, message);
        message.progress = progress;

        self.unindex(before);
        self.index(Indexed { progress, ..before });
    }

    /// Like [`Self::set_progress`], but also hashes the change.
    pub(crate) fn advance(&mut self, key: Key, progress: Progress) {
        self.hash_progress(key, progress);
        self.set_progress(key, progress);
    }

    pub(crate) fn hash_progress(&mut self, key: Key, progress: Progress) {
        self.counters.hash.change(Change::Stage, &[key.topic, key.id]);
        self.counters.hash.change(Change::Stage, &progress.to_numbers());
    }

    /// Converts a message for a reply. The reply shares its body.
    pub(crate) fn to_proto(&self, message: &Message) -> v1::Message {
        let dead_letter = message.content.origin.as_ref().map(|origin| DeadLetter {
            topic: self.name_of(origin.key.topic),
            id: origin.key.id,
            delivery_count: origin.delivery_count,
            reason: origin.reason.into(),
        });

        v1::Message {
            id: message.id,
            body: Bytes::from_owner(message.content.body.clone()),
            sent_at: message.content.sent_at,
            dead_letter,
            ..v1::Message::default()
        }
    }

    /// Returns the name of a topic, which is empty if the topic does not exist.
    pub(crate) fn name_of(&self, created: u64) -> String {
        self.get_topic(created).map_or_else(String::new, |topic| topic.data.name.to_string())
    }

    fn index(&mut self, Indexed { key, bytes, origin, charged, progress }: Indexed) {
        let topic = self.topics.get_mut(&key.topic).expect(EXISTS);
        let totals = &mut topic.totals;
        totals.largest = if totals.all.messages == 0 { bytes } else { totals.largest.max(bytes) };
        totals.all.add(bytes);
        self.all.add(bytes);

        if progress.delivery != 0 {
            self.deliveries.insert(progress.delivery, key);
        }

        match progress.stage {
            Stage::Unstarted { revision, .. } => {
                self.unstarted.insert(Scheduled { at: revision, key });
                self.notices.has_new_schedule = true;
            }
            Stage::Delayed { due } => {
                self.delayed.insert(Scheduled { at: due, key });
            }
            Stage::InFlight { timer, .. } => {
                totals.in_flight += 1;
                self.timers.insert(timer, key);
                self.notices.has_new_timers = true;
            }
            Stage::Waiting => {
                totals.waiting.add(bytes);
                self.waiting.add(bytes);
                topic.waiting.insert(Position { position: progress.position, id: key.id });

                *self.notices.available.entry(key.topic).or_default() += 1;
                self.notices.has_new_schedule |= topic.data.settings.max_age_ms > 0;

                if let Some(source) = origin.and_then(|origin| self.topics.get_mut(&origin)) {
                    source.dead_letters.insert(key);
                }
            }
        }

        if let Some(first) = charged.and_then(|charged| self.topics.get_mut(&charged)) {
            first.totals.dead.add(bytes);
        }
    }

    fn unindex(&mut self, indexed: Indexed) {
        let Indexed { key, bytes, progress, .. } = indexed;
        let topic = self.topics.get_mut(&key.topic).expect(EXISTS);
        topic.totals.all.subtract(bytes);
        self.all.subtract(bytes);

        match progress.stage {
            Stage::Unstarted { .. } | Stage::Delayed { .. } => {}
            Stage::InFlight { .. } => topic.totals.in_flight -= 1,
            Stage::Waiting => {
                topic.totals.waiting.subtract(bytes);
                self.waiting.subtract(bytes);
                topic.waiting.remove(&Position { position: progress.position, id: key.id });
            }
        }
        self.unindex_shared(indexed);
    }

    /// Removes a message from the indexes outside its own topic.
    fn unindex_shared(&mut self, Indexed { key, bytes, origin, charged, progress }: Indexed) {
        if progress.delivery != 0 {
            self.deliveries.remove(&progress.delivery);
        }

        match progress.stage {
            Stage::Unstarted { revision, .. } => {
                self.unstarted.remove(&Scheduled { at: revision, key });
            }
            Stage::Delayed { due } => {
                self.delayed.remove(&Scheduled { at: due, key });
            }
            Stage::InFlight { timer, .. } => {
                self.timers.remove(&timer);
            }
            Stage::Waiting => {
                if let Some(source) = origin.and_then(|origin| self.topics.get_mut(&origin)) {
                    source.dead_letters.remove(&key);
                }
            }
        }

        if let Some(first) = charged.and_then(|charged| self.topics.get_mut(&charged)) {
            first.totals.dead.subtract(bytes);
        }
    }
}

impl Indexed {
    fn of(topic: u64, message: &Message) -> Self {
        let origin = message.content.origin.as_deref();

        // Dead-letter topics may form a cycle, in which a message returns to its first topic.
        let charged = origin.map(|origin| origin.first_topic).filter(|first| *first != topic);

        Self {
            key: Key { topic, id: message.id },
            bytes: number(message.content.body.len()),
            origin: origin.map(|origin| origin.key.topic),
            charged,
            progress: message.progress,
        }
    }
}

/// The message for a poisoned lock. It can appear only in tests, because in production a panic ends
/// the process.
const NO_PANIC: &str = "no thread panicked while it held the lock";
const EXISTS: &str = "the topic exists";
