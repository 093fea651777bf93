//! The messages of one topic, by their IDs.
//!
//! The table consists of pages, which snapshots share. A change to a shared page first copies it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quorate_codec::{StepBudget, TreeCursor};
use quorate_proto::v1;

use crate::progress::Progress;

/// The number of consecutive IDs in one page.
const PAGE_IDS: u64 = 64;

/// A message of a topic.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) id: u64,
    pub(crate) content: Content,
    pub(crate) progress: Progress,
}

/// The part of a message that never changes.
#[derive(Clone, Debug)]
pub(crate) struct Content {
    /// The revision of the topics at its arrival. It never decreases from one ID to the next.
    pub(crate) revision: u64,
    /// The cluster's time when it was sent, in milliseconds since 1970.
    pub(crate) sent_ms: u64,
    pub(crate) body: Arc<[u8]>,
}

/// The address of a message among all topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    /// The creation number of its topic.
    pub(crate) topic: u64,
    pub(crate) id: u64,
}

impl Message {
    /// Returns the time of its send or its last redrive, in milliseconds since 1970.
    pub(crate) fn age_start_ms(&self) -> u64 {
        let redriven_ms = self.progress.attempts.as_ref().and_then(|attempts| attempts.redriven_ms);
        redriven_ms.unwrap_or(self.content.sent_ms)
    }

    /// Returns the bytes that a reply needs for the body and the last error.
    pub(crate) fn reply_bytes(&self) -> usize {
        self.content.body.len() + self.progress.last_error().len()
    }

    /// Converts the message for a reply, without its state and its deliveries. The reply shares
    /// the body.
    pub(crate) fn to_proto(&self) -> v1::Message {
        v1::Message {
            id: self.id,
            body: Bytes::from_owner(self.content.body.clone()),
            sent_at: self.content.sent_ms / 1000,
            last_error: self.progress.last_error().to_owned(),
            ..v1::Message::default()
        }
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

    /// Returns whether a message arrived after a revision. It looks only at the last one.
    pub(crate) fn has_any_after(&self, revision: u64) -> bool {
        self.iter().next_back().is_some_and(|message| revision < message.content.revision)
    }

    /// Returns the lowest ID among the messages that arrived after a revision. It visits all of
    /// them, so a call for each page of a checkpoint would need quadratic time.
    pub(crate) fn first_id_after(&self, revision: u64) -> Option<u64> {
        let later = self.iter().rev().take_while(|message| revision < message.content.revision);
        later.last().map(|message| message.id)
    }

    /// Moves the pages with these IDs to new allocations, and passes their messages to `relocate`.
    /// It removes the visited IDs from `ids`, and ends early if the budget is spent.
    pub(crate) fn relocate(
        &mut self,
        ids: &mut Range<u64>,
        budget: &mut StepBudget,
        mut relocate: impl FnMut(&mut Message, &mut StepBudget),
    ) {
        for (number, page) in self.pages.range_mut(ids.start / PAGE_IDS..) {
            if budget.is_spent() || ids.end <= number * PAGE_IDS {
                return;
            }

            // A snapshot would keep the original of a shared page, so a copy would free nothing.
            if let Some(messages) = Arc::get_mut(page) {
                let visited = messages.partition_point(|message| message.id < ids.start);
                for message in &mut messages[visited..] {
                    if budget.is_spent() {
                        ids.start = message.id;
                        return;
                    }
                    relocate(message, budget);
                }

                let mut moved = Vec::with_capacity(messages.len());
                moved.append(messages);
                *page = Arc::new(moved);
            }

            budget.spend(size_of_val(page.as_slice()));
            ids.start = (number + 1) * PAGE_IDS;
        }
    }

    /// Moves the next nodes of the tree that holds the pages.
    pub(crate) fn relocate_nodes(&mut self, cursor: &mut TreeCursor<u64>, budget: &mut StepBudget) {
        cursor.advance(&mut self.pages, budget);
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
    use crate::progress::Stage;

    /// Returns a table in which each message has its ID as its revision.
    fn table(count: u64) -> Messages {
        let mut messages = Messages::default();
        for id in 1..=count {
            let content = Content { revision: id, sent_ms: 0, body: Arc::default() };
            messages.push(Message { id, content, progress: Progress::new(Stage::Waiting, id) });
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
        assert!(messages.has_any_after(199) && !messages.has_any_after(200));
    }
}
