//! The state that the writer and the readers share.

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::Error;
use crate::hash::StateHash;
use crate::messages::Messages;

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

/// All topics. A clone shares their messages.
///
/// **Invariants:** `names` and `topics` contain the same topics. Each `created` is below `next`.
/// `status` is the sum over all topics.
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
}

#[derive(Clone, Debug)]
pub(crate) struct Topic {
    pub(crate) name: Arc<str>,
    /// The creation number.
    pub(crate) created: u64,
    /// The ID of the oldest message. If the topic is empty, this is the ID of the next message.
    pub(crate) first: u64,
    pub(crate) messages: Messages,
}

/// The totals over all topics.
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
        let (names, topics) = (BTreeMap::new(), BTreeMap::new());
        Self { names, topics, next, hash, status: Status::default() }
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

    /// Adds a topic. Its name and creation number must be unused.
    pub(crate) fn insert(&mut self, topic: Topic) {
        self.status.topics += 1;
        self.status.messages += topic.messages.count();
        self.status.bytes += topic.messages.bytes();
        self.names.insert(topic.name.clone(), topic.created);
        self.topics.insert(topic.created, topic);
    }

    pub(crate) fn remove(&mut self, name: &str) -> Result<Topic, Error> {
        let created = self.names.remove(name).ok_or(Error::NotFound)?;
        let topic = self.topics.remove(&created).expect(BOTH);
        self.status.topics -= 1;
        self.status.messages -= topic.messages.count();
        self.status.bytes -= topic.messages.bytes();
        Ok(topic)
    }

    /// Runs `change` on a topic and updates the totals. `change` must update the hash.
    pub(crate) fn change<T>(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut Topic, &mut StateHash) -> T,
    ) -> Result<T, Error> {
        let created = self.names.get(name).ok_or(Error::NotFound)?;
        let topic = self.topics.get_mut(created).expect(BOTH);
        self.status.messages -= topic.messages.count();
        self.status.bytes -= topic.messages.bytes();
        let outcome = change(topic, &mut self.hash);
        self.status.messages += topic.messages.count();
        self.status.bytes += topic.messages.bytes();
        Ok(outcome)
    }
}

impl Topic {
    pub(crate) fn new(created: u64, name: &str) -> Self {
        Self { name: name.into(), created, first: 1, messages: Messages::default() }
    }
}

/// The message for a poisoned lock. It can appear only in tests, because in production a panic ends
/// the process.
const NO_PANIC: &str = "no thread panicked while it held the lock";
const BOTH: &str = "every name maps to a topic";
