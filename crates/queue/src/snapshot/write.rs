//! Writing a snapshot.

use std::io::{self, Write};

use super::{
    ACKS_HEAD_BYTES, END, HEAD_BYTES, LENGTH_BYTES, MAGIC, TOPIC_BYTES, UNACKNOWLEDGED_BYTES,
    VERSION,
};
use crate::deliveries::Delivered;
use crate::hash::StateHash;
use crate::messages::number;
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

        let bodies = self.unacknowledged().map(|(_, message)| number(message.body.len()));
        let records: u64 = bodies.map(|body| UNACKNOWLEDGED_BYTES + LENGTH_BYTES + body).sum();
        let acks = ACKS_HEAD_BYTES + records;
        HEAD_BYTES + self.state.topics().map(topic).sum::<u64>() + acks + number(END.len())
    }

    /// Returns each unacknowledged message with its topic's creation number, its delivery number
    /// and its time for the acknowledgement. The last two are 0 unless the message is in flight.
    fn unacknowledged(&self) -> impl Iterator<Item = ([u64; 3], &Delivered)> {
        let returned = self.state.topics().flat_map(|topic| {
            topic.returned.values().map(|message| ([topic.created, 0, 0], message))
        });
        let in_flight = self.state.in_flight.iter();
        let in_flight = in_flight
            .map(|(delivery, held)| ([held.created, *delivery, held.ack_within_ms], &held.message));
        returned.chain(in_flight)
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
        let hash = self.state.hash.value();
        let next = self.state.next;
        for number in [self.content_bytes(), hash, next, count] {
            page.extend(number.to_le_bytes());
        }

        for topic in self.state.topics() {
            let count = topic.messages.count();
            let bytes = topic.messages.bytes();
            for number in [topic.created, topic.first, count, bytes] {
                page.extend(number.to_le_bytes());
            }

            let length = u16::try_from(topic.name.len()).expect("names are short");
            page.extend(length.to_le_bytes());
            page.extend(topic.name.as_bytes());

            for message in topic.messages.iter() {
                write_body(out, &mut page, message)?;
            }
        }

        page.extend(self.state.last_delivery.to_le_bytes());
        page.extend(number(self.unacknowledged().count()).to_le_bytes());
        for (numbers, message) in self.unacknowledged() {
            page.extend(numbers.into_iter().chain([message.id]).flat_map(u64::to_le_bytes));
            page.extend(message.count.to_le_bytes());
            write_body(out, &mut page, &message.body)?;
        }

        page.extend(END);
        out.write_all(&page)
    }
}

/// Appends a body with its length to `page`. If the page is full, writes it to `out` first.
fn write_body(out: &mut dyn Write, page: &mut Vec<u8>, body: &[u8]) -> io::Result<()> {
    if page.len() + body.len() > PAGE_BYTES {
        out.write_all(page)?;
        page.clear();
    }

    let length = u32::try_from(body.len()).expect("messages are bounded");
    page.extend(length.to_le_bytes());
    page.extend(body);
    Ok(())
}

/// The size of the write buffer.
const PAGE_BYTES: usize = 1 << 16;
