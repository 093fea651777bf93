//! One topic: its replicated data, and the indexes that follow from it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::messages::{Key, Message, Messages};

/// The usage of an empty topic with the longest name.
///
/// Apply compares usages with a limit, so both constants belong to the cluster version.
pub(crate) const TOPIC_BYTES: u64 = 1024;

/// The usage of a message without its body. It is the same in all stages, because a full member
/// still accepts takes.
pub(crate) const MESSAGE_BYTES: u64 = 192;

/// A topic with its indexes.
#[derive(Debug)]
pub(crate) struct Topic {
    pub(crate) data: TopicData,
    /// The waiting messages, in the order of their delivery.
    pub(crate) waiting: BTreeSet<Position>,
    /// The waiting messages in other topics that are dead letters of this one.
    pub(crate) dead_letters: BTreeSet<Key>,
    pub(crate) totals: Totals,
}

/// The part of a topic that a snapshot stores.
#[derive(Clone, Debug)]
pub(crate) struct TopicData {
    pub(crate) name: Arc<str>,
    /// The creation number.
    pub(crate) created: u64,
    pub(crate) next_id: u64,
    /// The position behind all waiting messages.
    pub(crate) next_position: u64,
    pub(crate) settings: Settings,
    pub(crate) ages: Ages,
    pub(crate) messages: Messages,
}

/// The settings of a topic. Each is 0 by default, which means that the topic has none.
///
/// **Invariant:** the dead-letter topic exists, and is another one. A limit on deliveries has one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) max_deliveries: u32,
    /// The creation number of the dead-letter topic.
    pub(crate) dead_letter_topic: u64,
    pub(crate) max_bytes: u64,
    pub(crate) max_age_ms: u64,
}

/// The ages of the messages, if the topic limits them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ages {
    /// The marks whose messages are not too old yet, oldest first.
    pub(crate) marks: VecDeque<AgeMark>,
    /// The ID below which all messages are too old.
    pub(crate) expired_end: u64,
    /// The ID below which those messages are gone, unless they are in flight.
    pub(crate) swept_end: u64,
}

/// The fact that all messages below an ID had arrived at a reading of the clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AgeMark {
    pub(crate) id_end: u64,
    pub(crate) clock: u64,
}

/// The position of a waiting message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) position: u64,
    pub(crate) id: u64,
}

/// The sizes of a topic.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    /// The messages in all stages.
    pub(crate) all: Amount,
    pub(crate) waiting: Amount,
    pub(crate) in_flight: u64,
    /// The messages in other topics that were first sent to this one, in all stages.
    pub(crate) dead: Amount,
    /// An upper bound on the size of each message. It can differ between members.
    pub(crate) largest: u64,
}

/// A number of messages, and the total size of their bodies.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Amount {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl Topic {
    /// Creates a topic with empty indexes. `data` must have no messages.
    pub(crate) fn new(data: TopicData) -> Self {
        Self {
            data,
            waiting: BTreeSet::new(),
            dead_letters: BTreeSet::new(),
            totals: Totals::default(),
        }
    }

    /// Returns the estimated memory of the topic and its messages.
    pub(crate) fn usage(&self) -> u64 {
        TOPIC_BYTES + self.totals.all.usage()
    }

    /// Returns the waiting messages, in the order of their delivery.
    pub(crate) fn waiting_messages(&self) -> impl Iterator<Item = &Message> {
        self.waiting.iter().map(|position| self.data.messages.get(position.id).expect(INDEXED))
    }
}

impl TopicData {
    pub(crate) fn new(created: u64, name: &str) -> Self {
        Self {
            name: name.into(),
            created,
            next_id: 1,
            next_position: 1,
            settings: Settings::default(),
            ages: Ages::default(),
            messages: Messages::default(),
        }
    }

    /// Returns an unused ID.
    pub(crate) fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id - 1
    }

    /// Returns an unused position behind all waiting messages.
    pub(crate) fn new_position(&mut self) -> u64 {
        self.next_position += 1;
        self.next_position - 1
    }
}

impl Amount {
    /// Adds a message whose body has `bytes`.
    pub(crate) fn add(&mut self, bytes: u64) {
        self.messages += 1;
        self.bytes += bytes;
    }

    pub(crate) fn subtract(&mut self, bytes: u64) {
        self.messages -= 1;
        self.bytes -= bytes;
    }

    pub(crate) fn subtract_all(&mut self, other: Self) {
        self.messages -= other.messages;
        self.bytes -= other.bytes;
    }

    /// Returns the estimated memory of the messages.
    pub(crate) fn usage(self) -> u64 {
        self.messages * MESSAGE_BYTES + self.bytes
    }
}

/// The reason why a lookup through an index succeeds.
pub(crate) const INDEXED: &str = "the indexes name only existing messages";
