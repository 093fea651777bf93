//! The messages of one topic, by their IDs.
//!
//! The table consists of pages, which snapshots share. A change to a shared page first copies it.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_proto::v1::dead_letter::Reason;

use crate::check::{DEAD_LETTER_OVERHEAD, TIME_OVERHEAD};

/// The number of consecutive IDs in one page.
const PAGE_IDS: u64 = 64;

/// A message of a topic.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) id: u64,
    pub(crate) content: Content,
    pub(crate) progress: Progress,
}

/// The part of a message that never changes while it is in one topic.
#[derive(Clone, Debug)]
pub(crate) struct Content {
    /// The revision of the topics at its arrival. It never decreases from one ID to the next.
    pub(crate) revision: u64,
    /// The cluster's time when it was first sent, in seconds since 1970, or 0.
    pub(crate) sent_at: u64,
    /// The origin of a dead letter.
    pub(crate) origin: Option<Arc<Origin>>,
    pub(crate) body: Arc<[u8]>,
}

/// The earlier life of a dead letter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) key: Key,
    /// The topic that is charged for its space. It differs from `key.topic` after a second move.
    pub(crate) first_topic: u64,
    pub(crate) delivery_count: u32,
    pub(crate) reason: Reason,
}

/// The part of a message that changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) stage: Stage,
    /// Its rank among the waiting messages, which it keeps while in flight. It is 0 during a delay.
    pub(crate) position: u64,
    /// The number of its deliveries in this topic.
    pub(crate) delivery_count: u32,
    /// The number of its valid delivery, or 0. That delivery may have expired.
    pub(crate) delivery: u64,
}

/// The stage in the life of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The message's delay begins with the first tick that has seen `revision`.
    Unstarted {
        revision: u64,
        delay_ms: u64,
    },
    /// The message begins to wait once the clock reaches `due`.
    Delayed {
        due: u64,
    },
    Waiting,
    /// A consumer has the message, until the leader reports that the timer has expired.
    InFlight {
        timer: u64,
        ack_within_ms: u64,
    },
}

/// The address of a message among all topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    /// The creation number of its topic.
    pub(crate) topic: u64,
    pub(crate) id: u64,
}

impl Content {
    /// Returns the bytes that a reply needs for the body and the details.
    pub(crate) fn reply_bytes(&self) -> usize {
        let time_bytes = if self.sent_at == 0 { 0 } else { TIME_OVERHEAD };
        let origin_bytes = if self.origin.is_some() { DEAD_LETTER_OVERHEAD } else { 0 };
        self.body.len() + time_bytes + origin_bytes
    }
}

impl Progress {
    /// Returns the progress of a waiting message that was never delivered.
    pub(crate) fn waiting_at(position: u64) -> Self {
        Self { stage: Stage::Waiting, position, delivery_count: 0, delivery: 0 }
    }

    /// Returns the numbers that a snapshot stores, and that the state hash covers.
    pub(crate) fn to_numbers(self) -> [u64; 6] {
        let [kind, first, second] = match self.stage {
            Stage::Waiting => [0, 0, 0],
            Stage::Unstarted { revision, delay_ms } => [1, revision, delay_ms],
            Stage::Delayed { due } => [2, due, 0],
            Stage::InFlight { timer, ack_within_ms } => [3, timer, ack_within_ms],
        };
        [kind, first, second, self.position, self.delivery_count.into(), self.delivery]
    }

    /// Reverses [`Self::to_numbers`]. Returns `None` for numbers that it never returns.
    pub(crate) fn from_numbers(numbers: [u64; 6]) -> Option<Self> {
        let [kind, first, second, position, delivery_count, delivery] = numbers;
        let stage = match [kind, first, second] {
            [0, 0, 0] => Stage::Waiting,
            [1, revision, delay_ms] => Stage::Unstarted { revision, delay_ms },
            [2, due, 0] => Stage::Delayed { due },
            [3, timer, ack_within_ms] => Stage::InFlight { timer, ack_within_ms },
            _ => return None,
        };
        Some(Self { stage, position, delivery_count: delivery_count.try_into().ok()?, delivery })
    }
}

/// A table of messages by their IDs. A clone shares the pages.
///
/// **Invariant:** no page is empty, and the IDs in a page ascend.
#[derive(Clone, Debug, Default)]
pub(crate) struct Messages {
    pages: BTreeMap<u64, Arc<Vec<Message>>>,
}

impl Messages {
    /// Adds a message whose ID is higher than all others.
    pub(crate) fn push(&mut self, message: Message) {
        let page = self.pages.entry(message.id / PAGE_IDS).or_default();
        Arc::make_mut(page).push(message);
    }

    pub(crate) fn get(&self, id: u64) -> Option<&Message> {
        let page = self.pages.get(&(id / PAGE_IDS))?;
        Some(&page[slot(page, id)?])
    }

    pub(crate) fn get_mut(&mut self, id: u64) -> Option<&mut Message> {
        let page = self.pages.get_mut(&(id / PAGE_IDS))?;
        let slot = slot(page, id)?;
        Some(&mut Arc::make_mut(page)[slot])
    }

    pub(crate) fn remove(&mut self, id: u64) -> Option<Message> {
        let number = id / PAGE_IDS;
        let page = self.pages.get_mut(&number)?;
        let slot = slot(page, id)?;

        let page = Arc::make_mut(page);
        let message = page.remove(slot);

        // A few messages with long delays must not keep the memory of all their neighbours.
        if page.is_empty() {
            self.pages.remove(&number);
        } else if page.len() <= page.capacity() / 2 {
            page.shrink_to_fit();
        }
        Some(message)
    }

    /// Returns all messages, in the order of their IDs.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Message> {
        self.pages.values().flat_map(|page| page.iter())
    }

    /// Returns the messages from an ID on.
    pub(crate) fn iter_from(&self, id: u64) -> impl Iterator<Item = &Message> {
        let messages = self.pages.range(id / PAGE_IDS..).flat_map(|(_, page)| page.iter());
        messages.skip_while(move |message| message.id < id)
    }

    /// Returns the lowest ID among the messages that arrived after a revision.
    pub(crate) fn first_id_after(&self, revision: u64) -> Option<u64> {
        let later = self.iter().rev().take_while(|message| revision < message.content.revision);
        later.last().map(|message| message.id)
    }
}

fn slot(page: &[Message], id: u64) -> Option<usize> {
    page.binary_search_by_key(&id, |message| message.id).ok()
}

pub(crate) fn number(length: usize) -> u64 {
    u64::try_from(length).expect("a length fits")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a table in which each message has its ID as its revision.
    fn table(count: u64) -> Messages {
        let mut messages = Messages::default();
        for id in 1..=count {
            let content = Content { revision: id, sent_at: 0, origin: None, body: Arc::default() };
            messages.push(Message { id, content, progress: Progress::waiting_at(id) });
        }
        messages
    }

    #[test]
    fn a_clone_is_unaffected_by_later_changes() {
        let mut messages = table(3);
        let shared = messages.clone();

        messages.remove(1);
        messages.get_mut(2).unwrap().progress.delivery_count = 7;
        assert_eq!(shared.iter().count(), 3);
        assert_eq!(shared.get(2).unwrap().progress.delivery_count, 0);
    }

    #[test]
    fn a_sparse_page_frees_its_slots() {
        let mut messages = table(3 * PAGE_IDS - 1);
        for id in (1..3 * PAGE_IDS).filter(|id| *id != PAGE_IDS + 5) {
            messages.remove(id);
        }

        let capacities: Vec<_> = messages.pages.values().map(|page| page.capacity()).collect();
        assert_eq!(capacities, [1]);
    }

    #[test]
    fn messages_are_found_by_id_and_by_revision() {
        let mut messages = table(200);
        messages.remove(130);

        assert_eq!(messages.iter_from(130).next().unwrap().id, 131);
        assert_eq!(messages.first_id_after(129), Some(131));
        assert_eq!(messages.first_id_after(200), None);
    }
}
