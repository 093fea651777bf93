//! The messages of one topic.
//!
//! Messages are stored contiguously in chunks. A chunk that a snapshot shares is immutable, so the
//! next append starts a new chunk. Members create snapshots at different times, so their chunk
//! boundaries differ. The boundaries must therefore not affect any visible result.

use std::collections::VecDeque;
use std::sync::Arc;

/// A FIFO queue of messages.
///
/// **Invariants:** every chunk contains at least one unconsumed message. `count` and `bytes`
/// include only unconsumed messages.
#[derive(Clone, Debug, Default)]
pub(crate) struct Messages {
    chunks: VecDeque<Arc<Chunk>>,
    /// The number of consumed messages in the first chunk.
    taken: usize,
    count: u64,
    bytes: u64,
    /// An upper bound on the size of each message. It can differ between members.
    largest: u64,
}

/// A run of consecutive messages.
#[derive(Debug, Default)]
struct Chunk {
    bytes: Vec<u8>,
    /// The end offset of each message in `bytes`.
    ends: Vec<usize>,
}

impl Messages {
    /// Returns a queue that has only the totals of its messages, so it must not be read.
    pub(crate) fn totals(count: u64, bytes: u64) -> Self {
        Self { count, bytes, ..Self::default() }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Returns the total size of the messages.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns an upper bound on the total size of any `count` messages.
    pub(crate) fn bytes_max(&self, count: u64) -> u64 {
        self.bytes.min(count.saturating_mul(self.largest))
    }

    /// Returns the memory of the consumed messages that the first chunk still holds.
    pub(crate) fn consumed_bytes(&self) -> u64 {
        let last = self.chunks.front().zip(self.taken.checked_sub(1));
        last.map_or(0, |(chunk, last)| number(chunk.ends[last] + self.taken * size_of::<usize>()))
    }

    /// Appends a copy of a message.
    pub(crate) fn push(&mut self, message: &[u8]) {
        self.largest = number(message.len()).max(if self.count == 0 { 0 } else { self.largest });
        self.count += 1;
        self.bytes += number(message.len());

        // `get_mut` fails if a snapshot shares the chunk.
        let last = self.chunks.back_mut().and_then(Arc::get_mut);
        match last.filter(|chunk| chunk.can_fit(message.len())) {
            Some(chunk) => chunk.push(message),
            None => {
                if let Some(full) = self.chunks.back_mut().and_then(Arc::get_mut) {
                    full.bytes.shrink_to_fit();
                }

                let mut chunk = Chunk::default();
                chunk.push(message);
                self.chunks.push_back(Arc::new(chunk));
            }
        }
    }

    pub(crate) fn front(&self) -> Option<&[u8]> {
        self.chunks.front().map(|chunk| chunk.at(self.taken))
    }

    /// Removes the first message, if there is one.
    pub(crate) fn drop_front(&mut self) {
        let Some(chunk) = self.chunks.front() else { return };

        self.count -= 1;
        self.bytes -= number(chunk.at(self.taken).len());
        self.taken += 1;

        if self.taken == chunk.ends.len() {
            self.chunks.pop_front();
            self.taken = 0;
        }
    }

    /// Returns all messages, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let all = self.chunks.iter().flat_map(|chunk| (0..chunk.ends.len()).map(|at| chunk.at(at)));
        all.skip(self.taken)
    }
}

impl Chunk {
    fn can_fit(&self, bytes: usize) -> bool {
        self.ends.len() < CHUNK_MESSAGES && self.bytes.len() + bytes <= CHUNK_BYTES
    }

    fn push(&mut self, message: &[u8]) {
        // The usage omits spare capacity, so the last doubling must end at the size of a chunk.
        if self.bytes.capacity() - self.bytes.len() < message.len() {
            let growth = self.bytes.len().min(CHUNK_BYTES - self.bytes.len());
            self.bytes.reserve_exact(growth.max(message.len()));
        }

        self.bytes.extend_from_slice(message);
        self.ends.push(self.bytes.len());
    }

    fn at(&self, offset: usize) -> &[u8] {
        let start = offset.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start..self.ends[offset]]
    }
}

pub(crate) fn number(length: usize) -> u64 {
    u64::try_from(length).expect("a length fits")
}

/// The maximum size of a chunk, unless it holds a single larger message. Larger chunks make
/// snapshots cheaper, but keep consumed messages in memory for longer.
const CHUNK_BYTES: usize = 64 * 1024;
const CHUNK_MESSAGES: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    fn all(messages: &Messages) -> Vec<Vec<u8>> {
        messages.iter().map(<[u8]>::to_vec).collect()
    }

    #[test]
    fn messages_leave_in_the_order_in_which_they_came() {
        let mut messages = Messages::default();
        let lengths = [0, 1, CHUNK_BYTES, CHUNK_BYTES + 1, 0, 3, CHUNK_BYTES - 1, 2];
        for (length, byte) in lengths.iter().zip(1..) {
            messages.push(&vec![byte; *length]);
        }

        let expected: Vec<_> =
            lengths.iter().zip(1..).map(|(length, byte)| vec![byte; *length]).collect();
        for left in (0..=lengths.len()).rev() {
            let expected = &expected[lengths.len() - left..];
            assert!(all(&messages) == expected);
            assert_eq!(messages.count(), number(left));
            assert_eq!(messages.bytes(), expected.iter().map(|one| number(one.len())).sum::<u64>());
            assert_eq!(messages.front(), expected.first().map(Vec::as_slice));
            messages.drop_front();
        }

        assert!(messages.chunks.is_empty());
    }

    #[test]
    fn many_small_messages_share_few_chunks() {
        let mut messages = Messages::default();
        for _ in 0..10 * CHUNK_MESSAGES {
            messages.push(b"m");
        }
        assert_eq!(messages.chunks.len(), 10);
    }

    #[test]
    fn chunks_hold_little_more_than_their_messages() {
        for length in [1, 100, 1000, 22_000, 33_000, 100_000] {
            let mut messages = Messages::default();
            while messages.chunks.len() < 10 {
                messages.push(&vec![7; length]);
            }

            let capacity: usize = messages.chunks.iter().map(|chunk| chunk.bytes.capacity()).sum();
            assert!(number(capacity) <= messages.bytes() / 8 * 9, "{length}: {capacity}");
        }
    }

    #[test]
    fn shared_chunks_are_immutable() {
        let mut messages = Messages::default();
        messages.push(b"1");
        messages.push(b"2");

        let shared = messages.clone();
        messages.push(b"3");
        messages.drop_front();
        assert_eq!(all(&shared), [b"1", b"2"]);
        assert_eq!(all(&messages), [b"2", b"3"]);

        drop(shared);
        messages.push(b"4");
        assert_eq!(messages.chunks.len(), 2, "the last chunk is reused once it is unshared");
    }
}
