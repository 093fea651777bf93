//! One topic: its replicated data, and the indexes that follow from it.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_proto::v1::{MessageState, TopicSettings};

use crate::check::DELAY_MS_MAX;
use crate::messages::{Message, Messages, number};

/// The usage of an empty topic with the longest name.
///
/// Apply compares usages with a limit, so both constants belong to the cluster version.
pub(crate) const TOPIC_BYTES: u64 = 1024;

/// The usage of a message without its body and its last error. It includes the memory of a
/// delivery, because a full member still accepts takes. It omits the traces of earlier attempts,
/// which few messages have.
pub(crate) const MESSAGE_BYTES: u64 = 320;

/// A topic with its indexes.
#[derive(Debug)]
pub(crate) struct Topic {
    pub(crate) data: TopicData,
    /// The waiting messages, in the order of their delivery.
    pub(crate) waiting: BTreeSet<Position>,
    /// The IDs of the messages in each of the other states.
    pub(crate) delayed: BTreeSet<u64>,
    pub(crate) running: BTreeSet<u64>,
    pub(crate) dead: BTreeSet<u64>,
    /// The waiting and the delayed messages, by the start of their age.
    pub(crate) ages: BTreeSet<Dated>,
    /// The running messages, by the start of their delivery.
    pub(crate) run_times: BTreeSet<Dated>,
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
    pub(crate) messages: Messages,
}

/// The settings of a topic. Each limit is 0 by default, which means that the topic has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) max_deliveries: u32,
    pub(crate) max_bytes: u64,
    pub(crate) max_age_ms: u64,
    pub(crate) discards_dead: bool,
    /// True if an operator has chosen `max_bytes`, or a higher value that a user has lowered.
    pub(crate) is_limited_by_root: bool,
}

/// A message, and a time in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Dated {
    pub(crate) since_ms: u64,
    pub(crate) id: u64,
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
    pub(crate) dead: Amount,
    /// An upper bound on each message's body and last error. It can differ between members.
    pub(crate) largest: u64,
}

/// A number of messages, and their total sizes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Amount {
    pub(crate) messages: u64,
    /// The size of the bodies.
    pub(crate) bytes: u64,
    /// The size of the texts of the failures.
    pub(crate) error_bytes: u64,
}

impl Topic {
    /// Creates a topic with empty indexes. `data` must have no messages.
    pub(crate) fn new(data: TopicData) -> Self {
        Self {
            data,
            waiting: BTreeSet::new(),
            delayed: BTreeSet::new(),
            running: BTreeSet::new(),
            dead: BTreeSet::new(),
            ages: BTreeSet::new(),
            run_times: BTreeSet::new(),
            totals: Totals::default(),
        }
    }

    /// Returns the estimated memory of the topic and its messages.
    pub(crate) fn usage(&self) -> u64 {
        TOPIC_BYTES + self.totals.all.usage()
    }

    /// Returns the waiting messages, in the order of their delivery.
    pub(crate) fn waiting_messages(&self) -> impl Iterator<Item = &Message> {
        self.waiting.iter().map(|position| self.message(position.id))
    }

    /// Returns a message that an index names.
    pub(crate) fn message(&self, id: u64) -> &Message {
        self.data.messages.get(id).expect(INDEXED)
    }

    /// Returns the number of messages in a state.
    pub(crate) fn count_in(&self, state: MessageState) -> u64 {
        number(match state {
            MessageState::Waiting => self.waiting.len(),
            MessageState::Delayed => self.delayed.len(),
            MessageState::Running => self.running.len(),
            MessageState::Dead => self.dead.len(),
        })
    }

    /// Returns the IDs of the messages in a state, or in all states, from the ID `first` on. The
    /// waiting messages are an exception: all of them come in the order of their delivery.
    pub(crate) fn ids_in(&self, state: Option<MessageState>, first: u64) -> Ids<'_> {
        match state {
            None => Box::new(self.data.messages.iter_from(first).map(|message| message.id)),
            Some(MessageState::Waiting) => Box::new(self.waiting.iter().map(|waiting| waiting.id)),
            Some(MessageState::Delayed) => Box::new(self.delayed.range(first..).copied()),
            Some(MessageState::Running) => Box::new(self.running.range(first..).copied()),
            Some(MessageState::Dead) => Box::new(self.dead.range(first..).copied()),
        }
    }

    /// Returns the IDs of the waiting messages from a position on, in the order of their delivery.
    pub(crate) fn waiting_from(&self, position: u64) -> Ids<'_> {
        Box::new(self.waiting.range(Position { position, id: 0 }..).map(|waiting| waiting.id))
    }

    /// Returns the IDs of the messages that have this state and one of these IDs. An absent state
    /// or an empty list matches every message. `first` works as in [`Self::ids_in`].
    pub(crate) fn select(&self, state: Option<MessageState>, ids: &[u64], first: u64) -> Ids<'_> {
        if ids.is_empty() {
            return self.ids_in(state, first);
        }

        let distinct: BTreeSet<u64> = ids.iter().copied().filter(|id| first <= *id).collect();
        Box::new(distinct.into_iter().filter(move |id| {
            let Some(message) = self.data.messages.get(*id) else { return false };
            state.is_none_or(|state| state == message.progress.stage.state())
        }))
    }
}

/// The IDs of some messages of a topic.
type Ids<'t> = Box<dyn Iterator<Item = u64> + 't>;

impl Settings {
    /// Returns the settings that differ from their defaults.
    pub(crate) fn to_proto(self) -> TopicSettings {
        let Self { max_deliveries, max_bytes, max_age_ms, discards_dead, .. } = self;
        TopicSettings {
            max_deliveries: (max_deliveries > 0).then_some(max_deliveries),
            max_bytes: (max_bytes > 0).then_some(max_bytes),
            max_age_ms: (max_age_ms > 0).then_some(max_age_ms),
            discard_dead: discards_dead.then_some(true),
        }
    }

    /// Returns the numbers that a snapshot stores, and that the state hash covers.
    pub(crate) fn to_numbers(self) -> [u64; 5] {
        [
            self.max_deliveries.into(),
            self.max_bytes,
            self.max_age_ms,
            self.discards_dead.into(),
            self.is_limited_by_root.into(),
        ]
    }

    /// Reverses [`Self::to_numbers`]. Returns `None` for numbers that it never returns.
    pub(crate) fn from_numbers(numbers: [u64; 5]) -> Option<Self> {
        let [max_deliveries, max_bytes, max_age_ms, discards_dead, is_limited_by_root] = numbers;
        Some(Self {
            max_deliveries: max_deliveries.try_into().ok()?,
            max_bytes,
            max_age_ms: (max_age_ms <= DELAY_MS_MAX).then_some(max_age_ms)?,
            discards_dead: discards_dead.try_into().ok()?,
            is_limited_by_root: is_limited_by_root.try_into().ok()?,
        })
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
    /// Returns the amount of one new message.
    pub(crate) fn of_body(body: &[u8]) -> Self {
        Self { messages: 1, bytes: number(body.len()), error_bytes: 0 }
    }

    pub(crate) fn of(message: &Message) -> Self {
        let error_bytes = number(message.progress.reported_error().len());
        Self { error_bytes, ..Self::of_body(&message.content.body) }
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
        self.error_bytes += other.error_bytes;
    }

    pub(crate) fn subtract(&mut self, other: Self) {
        self.messages -= other.messages;
        self.bytes -= other.bytes;
        self.error_bytes -= other.error_bytes;
    }

    /// Returns the estimated memory of the messages.
    pub(crate) fn usage(self) -> u64 {
        self.messages * MESSAGE_BYTES + self.bytes + self.error_bytes
    }
}

/// The reason why a lookup through an index succeeds.
pub(crate) const INDEXED: &str = "the indexes name only existing messages";
