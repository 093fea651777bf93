//! The state that the writer and the readers share, and the upkeep of its indexes.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::Error;
use crate::hash::{Change, StateHash};
use crate::messages::{Key, Message, Messages, number};
use crate::progress::{Progress, Stage};
use crate::superseded::WINDOW_DELIVERIES;
use crate::topic::{Amount, Dated, INDEXED, Position, Settings, TOPIC_BYTES, Topic, TopicData};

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

/// The totals over all topics. They include only the waiting messages.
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
/// [`Self::insert`], [`Self::remove`] and [`Self::advance`] change a table.
#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) counters: Counters,
    /// The creation number of each topic, by name.
    pub(crate) names: BTreeMap<Arc<str>, u64>,
    /// The topics, by creation number.
    pub(crate) topics: BTreeMap<u64, Topic>,
    /// The next message that becomes too old in each topic, by the end of its age.
    pub(crate) age_ends: BTreeSet<Deadline>,
    /// The messages in flight, by the numbers of their timers.
    pub(crate) timers: BTreeMap<u64, Key>,
    /// The messages by the number of their newest delivery, unless that was returned.
    pub(crate) deliveries: BTreeMap<u64, Key>,
    /// The messages that have superseded deliveries, by the first number of each of their windows.
    pub(crate) windows: BTreeMap<u64, Key>,
    /// The delayed messages, by the end of their delay.
    pub(crate) delays: BTreeSet<Deadline>,
    /// The messages of all topics, in all stages.
    pub(crate) all: Amount,
    waiting: Amount,
    /// The changes that the observer has not heard of.
    pub(crate) notices: Notices,
    /// True if only the names and the totals of the topics remain.
    pub(crate) is_discarded: bool,
    /// A counter of the snapshots, each of which holds a reference.
    pub(crate) snapshots: Arc<()>,
}

/// The replicated numbers that belong to no single topic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counters {
    pub(crate) hash: StateHash,
    /// The creation number of the next topic.
    pub(crate) next_topic: u64,
    /// The highest number that a delivery, a timer or a window has, or 0.
    pub(crate) last_delivery: u64,
    /// A number that rises with each append.
    pub(crate) revision: u64,
    /// The highest message ID that any deleted topic has had, or 0.
    pub(crate) last_deleted_id: u64,
}

/// The end of the delay or the age of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Deadline {
    /// The time, in milliseconds since 1970.
    pub(crate) due_ms: u64,
    pub(crate) key: Key,
}

/// The changes of one command that may wake a task.
#[derive(Debug, Default)]
pub(crate) struct Notices {
    /// The number of messages that have begun to wait, by topic.
    pub(crate) available: BTreeMap<u64, usize>,
    pub(crate) has_new_timers: bool,
    /// True if the next tick may be due earlier.
    pub(crate) has_new_schedule: bool,
}

/// The properties of a message on which its index entries depend.
#[derive(Clone, Copy)]
struct Indexed {
    key: Key,
    amount: Amount,
    reply_bytes: u64,
    stage: Stage,
    position: Position,
    age: Dated,
    delivery: u64,
    window_starts: Option<[u64; 2]>,
}

impl Default for Counters {
    fn default() -> Self {
        Self {
            hash: StateHash::UNTOUCHED,
            next_topic: 1,
            last_delivery: 0,
            revision: FIRST_REVISION,
            last_deleted_id: 0,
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

    /// Reserves a window of delivery numbers for one message, and returns the first.
    pub(crate) fn new_window(&mut self) -> u64 {
        let first = self.last_delivery + 1;
        self.last_delivery += WINDOW_DELIVERIES;
        first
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
        let Amount { messages, bytes, .. } = self.waiting;
        Status { topics: number(self.topics.len()), messages, bytes }
    }

    /// Returns the estimated memory of the topics and their messages. It is equal on all members.
    pub(crate) fn usage(&self) -> u64 {
        number(self.topics.len()) * TOPIC_BYTES + self.all.usage()
    }

    /// Implements [`crate::Reader::has_shared_messages`].
    pub(crate) fn has_shared_messages(&self) -> bool {
        0 < self.all.messages && 1 < Arc::strong_count(&self.snapshots)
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

    /// Returns the data of an existing topic. The caller must not change its messages or settings.
    pub(crate) fn data_mut(&mut self, created: u64) -> &mut TopicData {
        &mut self.topics.get_mut(&created).expect(EXISTS).data
    }

    /// Replaces the settings of an existing topic.
    pub(crate) fn set_settings(&mut self, created: u64, settings: Settings) {
        let old_age_end = self.topic(created).age_end();
        self.data_mut(created).settings = settings;

        self.replace_age_end(old_age_end, self.topic(created).age_end());
        self.notices.has_new_schedule |= settings.max_age_ms > 0;
    }

    /// Implements [`crate::Topics::skip_ids`].
    pub(crate) fn skip_ids(&mut self, count_after: impl Fn(u64) -> u64) {
        for Topic { data, .. } in self.topics.values_mut() {
            data.next_id += count_after(data.next_id - 1);
            self.counters.hash.change(Change::SkippedIds, &[data.created, data.next_id]);
        }

        // A topic that was created after the backup is as good as deleted.
        let counters = &mut self.counters;
        counters.last_deleted_id += count_after(counters.last_deleted_id);
        counters.hash.change(Change::SkippedIds, &[counters.last_deleted_id]);
    }

    /// Adds a topic without messages. Its name and creation number must be unused.
    pub(crate) fn add_topic(&mut self, data: TopicData) -> &mut Topic {
        self.names.insert(data.name.clone(), data.created);
        self.topics.entry(data.created).or_insert(Topic::new(data))
    }

    /// Removes an existing topic. The caller should free its messages after it has unlocked.
    pub(crate) fn remove_topic(&mut self, created: u64) -> Topic {
        let topic = self.topics.remove(&created).expect(EXISTS);
        self.names.remove(&topic.data.name);
        self.replace_age_end(topic.age_end(), None);

        self.all.subtract(topic.totals.all);
        self.waiting.subtract(topic.totals.waiting);
        for message in topic.data.messages.iter() {
            self.unindex_shared(Indexed::of(created, message));
        }
        topic
    }

    /// Returns a message that an index names.
    pub(crate) fn message(&self, key: Key) -> &Message {
        self.topic(key.topic).message(key.id)
    }

    /// Returns a copy of a message's progress, which the caller can change and [`Self::advance`].
    pub(crate) fn progress(&self, key: Key) -> Progress {
        self.message(key).progress.clone()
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

    /// Replaces the progress of a message that an index names, and hashes that change.
    pub(crate) fn advance(&mut self, key: Key, progress: Progress) {
        self.counters.hash.progress(key, &progress);

        let message = self.data_mut(key.topic).messages.get_mut(key.id).expect(INDEXED);
        let before = Indexed::of(key.topic, message);
        message.progress = progress;
        let after = Indexed::of(key.topic, message);

        self.unindex(before);
        self.index(after);
    }

    fn index(&mut self, indexed: Indexed) {
        let Indexed { key, amount, position, age, .. } = indexed;
        let topic = self.topics.get_mut(&key.topic).expect(EXISTS);
        let old_age_end = topic.age_end();

        let totals = &mut topic.totals;
        let largest_other = if totals.all.messages == 0 { 0 } else { totals.largest };
        totals.largest = largest_other.max(indexed.reply_bytes);
        totals.all.add(amount);
        self.all.add(amount);

        if indexed.delivery != 0 {
            self.deliveries.insert(indexed.delivery, key);
        }
        for start in indexed.window_starts.into_iter().flatten() {
            self.windows.insert(start, key);
        }

        match indexed.stage {
            Stage::Delayed { due_ms } => {
                topic.delayed.insert(key.id);
                topic.ages.insert(age);
                self.delays.insert(Deadline { due_ms, key });
                self.notices.has_new_schedule = true;
            }
            Stage::Waiting => {
                totals.waiting.add(amount);
                self.waiting.add(amount);
                topic.waiting.insert(position);
                topic.ages.insert(age);

                *self.notices.available.entry(key.topic).or_default() += 1;
                self.notices.has_new_schedule |= topic.data.settings.max_age_ms > 0;
            }
            Stage::InFlight { timer, since_ms, .. } => {
                totals.in_flight += 1;
                topic.running.insert(key.id);
                topic.run_times.insert(Dated { since_ms, id: key.id });
                self.timers.insert(timer, key);
                self.notices.has_new_timers = true;
            }
            Stage::Dead(_) => {
                totals.dead.add(amount);
                topic.dead.insert(key.id);
            }
        }

        let age_end = topic.age_end();
        self.replace_age_end(old_age_end, age_end);
    }

    fn unindex(&mut self, indexed: Indexed) {
        let Indexed { key, amount, position, age, .. } = indexed;
        let topic = self.topics.get_mut(&key.topic).expect(EXISTS);
        let old_age_end = topic.age_end();

        topic.totals.all.subtract(amount);
        self.all.subtract(amount);

        match indexed.stage {
            Stage::Delayed { .. } => {
                topic.delayed.remove(&key.id);
                topic.ages.remove(&age);
            }
            Stage::Waiting => {
                topic.totals.waiting.subtract(amount);
                self.waiting.subtract(amount);
                topic.waiting.remove(&position);
                topic.ages.remove(&age);
            }
            Stage::InFlight { since_ms, .. } => {
                topic.totals.in_flight -= 1;
                topic.running.remove(&key.id);
                topic.run_times.remove(&Dated { since_ms, id: key.id });
            }
            Stage::Dead(_) => {
                topic.totals.dead.subtract(amount);
                topic.dead.remove(&key.id);
            }
        }

        let age_end = topic.age_end();
        self.replace_age_end(old_age_end, age_end);
        self.unindex_shared(indexed);
    }

    /// Replaces the entry of a topic in [`Self::age_ends`].
    fn replace_age_end(&mut self, old: Option<Deadline>, new: Option<Deadline>) {
        if old == new {
            return;
        }

        if let Some(old) = old {
            self.age_ends.remove(&old);
        }
        self.age_ends.extend(new);
    }

    /// Removes a message from the indexes outside its own topic.
    fn unindex_shared(&mut self, Indexed { key, stage, delivery, window_starts, .. }: Indexed) {
        if delivery != 0 {
            self.deliveries.remove(&delivery);
        }
        for start in window_starts.into_iter().flatten() {
            self.windows.remove(&start);
        }

        match stage {
            Stage::Delayed { due_ms } => {
                self.delays.remove(&Deadline { due_ms, key });
            }
            Stage::InFlight { timer, .. } => {
                self.timers.remove(&timer);
            }
            Stage::Waiting | Stage::Dead(_) => {}
        }
    }
}

impl Indexed {
    fn of(topic: u64, message: &Message) -> Self {
        let id = message.id;
        let progress = &message.progress;

        Self {
            key: Key { topic, id },
            amount: Amount::of(message),
            reply_bytes: number(message.reply_bytes()),
            stage: progress.stage,
            position: Position { position: progress.position, id },
            age: Dated { since_ms: message.age_start_ms(), id },
            delivery: progress.delivery,
            window_starts: progress.superseded().map(|superseded| superseded.window_starts()),
        }
    }
}

/// The message for a poisoned lock. It can appear only in tests, because in production a panic ends
/// the process.
const NO_PANIC: &str = "no thread panicked while it held the lock";
const EXISTS: &str = "the topic exists";
