//! Writing a snapshot.

use std::io::{self, Write};

use super::{END, HEAD_BYTES, LENGTH_BYTES, MAGIC, TOPIC_BYTES, VERSION};
use crate::hash::StateHash;
use crate::state::{State, Status, Topic};

/// A point-in-time copy of all topics. It shares message memory with the live state.
#[derive(Debug)]
pub struct Snapshot {
    state: State,
}

impl Snapshot {
    pub(crate) fn new(state: State) -> Self {
        Self { state }
    }

    /// Returns whether no topic was ever created. Such a snapshot need not be written.
    #[must_use]
    pub fn is_untouched(&self) -> bool {
        self.state.hash == StateHash::UNTOUCHED
    }

    /// Returns the state hash of the snapshot.
    #[must_use]
    pub fn state_hash(&self) -> u64 {
        self.state.hash.value()
    }

    /// Returns the totals over all topics.
    #[must_use]
    pub fn status(&self) -> Status {
        self.state.status()
    }

    /// Returns the number of bytes that [`write_to`](Self::write_to) writes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        8 + 4 + 8 + self.content_bytes()
    }

    /// Returns the number of bytes after the magic, the version and the length field.
    fn content_bytes(&self) -> u64 {
        let topic = |topic: &Topic| {
            let messages = LENGTH_BYTES * topic.messages.count() + topic.messages.bytes();
            TOPIC_BYTES + number(topic.name.len()) + messages
        };
        HEAD_BYTES + self.state.topics().map(topic).sum::<u64>() + number(END.len())
    }

    /// Writes the snapshot without holding a lock. Members that applied the same commands write
    /// identical bytes, on every call. `out` is not flushed.
    ///
    /// # Errors
    /// Fails if `out` fails. The partial output is not a valid snapshot.
    pub fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut page = Vec::with_capacity(PAGE_BYTES);
        page.extend(MAGIC);
        page.extend(VERSION.to_le_bytes());
        let count = number(self.state.count());
        let (hash, next) = (self.state.hash.value(), self.state.next);
        for number in [self.content_bytes(), hash, next, count] {
            page.extend(number.to_le_bytes());
        }
        for topic in self.state.topics() {
            let (count, bytes) = (topic.messages.count(), topic.messages.bytes());
            for number in [topic.created, topic.first, count, bytes] {
                page.extend(number.to_le_bytes());
            }
            let length = u16::try_from(topic.name.len()).expect("names are short");
            page.extend(length.to_le_bytes());
            page.extend(topic.name.as_bytes());
            for message in topic.messages.iter() {
                if page.len() + message.len() > PAGE_BYTES {
                    out.write_all(&page)?;
                    page.clear();
                }
                let length = u32::try_from(message.len()).expect("messages are bounded");
                page.extend(length.to_le_bytes());
                page.extend(message);
            }
        }
        page.extend(END);
        out.write_all(&page)
    }
}

fn number(length: usize) -> u64 {
    u64::try_from(length).expect("a length fits")
}

/// The size of the write buffer.
const PAGE_BYTES: usize = 1 << 16;
