//! A running hash of all applied changes.
//!
//! Members compare the hash at the same log index to detect divergence. The hash is chained, so it
//! also covers the order of changes. A take request hashes the bodies that it removes, which
//! reveals a lost or corrupted message. The hash is not cryptographic.

use quorate_codec::{SEEDS, fold, hash_bytes};

use crate::messages::Key;
use crate::progress::Progress;

/// The hash of all applied changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateHash(u64);

impl StateHash {
    /// The hash before the first change. It must be 0, so that an unused queue leaves the member's
    /// digest unchanged.
    pub(crate) const UNTOUCHED: Self = Self(0);

    /// Resumes from a saved [`value`](Self::value).
    pub(crate) fn from_value(value: u64) -> Self {
        Self(value)
    }

    pub(crate) fn value(self) -> u64 {
        self.0
    }

    /// Hashes the creation of a topic.
    pub(crate) fn create(&mut self, created: u64, name: &str) {
        self.numbers(KIND_CREATE, created);
        self.bytes(name.as_bytes());
    }

    /// Hashes the deletion of a topic, with the number of messages that it contained.
    pub(crate) fn delete(&mut self, created: u64, messages: u64) {
        self.numbers(KIND_DELETE, created);
        self.numbers(messages, 0);
    }

    /// Hashes an appended message.
    pub(crate) fn append(&mut self, created: u64, id: u64, message: &[u8]) {
        self.message(KIND_APPEND, created, id, message);
    }

    /// Hashes a consumed message.
    pub(crate) fn take(&mut self, created: u64, id: u64, message: &[u8]) {
        self.message(KIND_TAKE, created, id, message);
    }

    /// Hashes the new progress of a message.
    pub(crate) fn progress(&mut self, key: Key, progress: &Progress) {
        self.change(Change::Stage, &[key.topic, key.id]);
        self.change(Change::Stage, &progress.to_numbers());

        let Some(attempts) = &progress.attempts else { return };
        self.change(Change::Stage, &attempts.to_numbers());
        self.bytes(progress.reported_error().as_bytes());
        if let Some(superseded) = attempts.superseded {
            self.change(Change::Stage, &superseded.to_numbers());
        }
    }

    /// Hashes an acknowledgement.
    pub(crate) fn ack(&mut self, created: u64, id: u64) {
        self.numbers(KIND_ACK, created);
        self.numbers(id, 0);
    }

    /// Hashes delivery numbers that are left out.
    pub(crate) fn skip_deliveries(&mut self, count: u64) {
        self.numbers(KIND_SKIP, count);
    }

    /// Hashes a change, with all numbers that describe it.
    pub(crate) fn change(&mut self, change: Change, numbers: &[u64]) {
        for number in numbers {
            self.numbers(change as u64, *number);
        }
    }

    fn message(&mut self, kind: u64, created: u64, id: u64, message: &[u8]) {
        self.numbers(kind, created);
        self.numbers(id, 0);
        self.bytes(message);
    }

    fn numbers(&mut self, first: u64, second: u64) {
        self.0 = fold(self.0 ^ first ^ SEEDS[0], second ^ SEEDS[1]);
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.0 = hash_bytes(self.0, bytes, [SEEDS[2], SEEDS[3], SEEDS[4]]);
    }
}

const KIND_CREATE: u64 = 1;
const KIND_DELETE: u64 = 2;
const KIND_APPEND: u64 = 3;
const KIND_TAKE: u64 = 4;
const KIND_ACK: u64 = 6;
const KIND_SKIP: u64 = 8;

/// The further kinds of changes. Their numbers are a part of the hash.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    /// A message has entered a topic.
    Arrival = 9,
    /// A message has a new stage or position.
    Stage = 10,
    /// A message has left its topic without a consumer.
    Removal = 11,
    Settings = 12,
    /// A topic has lost all its messages.
    Purge = 13,
    /// A topic has left out some message IDs.
    SkippedIds = 15,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn after(change: impl FnOnce(&mut StateHash)) -> u64 {
        let mut hash = StateHash::UNTOUCHED;
        change(&mut hash);
        hash.value()
    }

    /// The hash function must never change, because snapshots store its results and members of
    /// different releases compare them.
    #[test]
    fn the_hash_is_stable_across_releases() {
        let bytes: Vec<u8> = (1..=70).collect();
        let hash = after(|hash| {
            hash.create(1, "topic");
            (0..=70).for_each(|length| hash.append(1, 2, &bytes[..length]));
            hash.take(1, 2, b"m");
            hash.delete(1, 3);
        });
        assert_eq!(hash, 0xf5d6_0e21_160a_b00f);
    }

    #[test]
    fn every_field_affects_the_hash() {
        let hashes = [
            after(|_| ()),
            after(|hash| hash.create(1, "t")),
            after(|hash| hash.create(2, "t")),
            after(|hash| hash.create(1, "u")),
            after(|hash| hash.delete(1, 0)),
            after(|hash| hash.delete(1, 1)),
            after(|hash| hash.delete(2, 0)),
            after(|hash| hash.append(1, 1, b"m")),
            after(|hash| hash.append(2, 1, b"m")),
            after(|hash| hash.append(1, 2, b"m")),
            after(|hash| hash.append(1, 1, b"n")),
            after(|hash| hash.append(1, 1, b"m\0")),
            after(|hash| hash.append(1, 1, b"")),
            after(|hash| hash.take(1, 1, b"m")),
            after(|hash| hash.take(1, 1, b"n")),
            after(|hash| hash.ack(1, 1)),
            after(|hash| hash.ack(2, 1)),
            after(|hash| hash.ack(1, 2)),
        ];
        assert_eq!(BTreeSet::from(hashes).len(), hashes.len());
    }

    #[test]
    fn every_bit_and_the_order_affect_the_hash() {
        let mut hashes = BTreeSet::new();
        let mut message = [0xa5; 50];
        for bit in 0..message.len() * 8 {
            message[bit / 8] ^= 1 << (bit % 8);
            assert!(hashes.insert(after(|hash| hash.append(1, 1, &message))));
            message[bit / 8] ^= 1 << (bit % 8);
        }

        let one = after(|hash| (hash.append(1, 1, b"a"), hash.append(1, 1, b"b")).0);
        let other = after(|hash| (hash.append(1, 1, b"b"), hash.append(1, 1, b"a")).0);
        assert_ne!(one, other);
    }
}
