//! One version of a key.
//!
//! A version consists of its revision and one buffer with the metadata, the key and the value.
//! Responses share this buffer by reference counting.
//!
//! The buffer starts with a checksum and five varints: key length, sub-revision, revisions since
//! creation, version and lease. The key and the value follow.
//! This layout exists only in memory.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use quorate_codec::{VARINT_BYTES_MAX, encode_varint, take_varint};
use quorate_proto::mvccpb::KeyValue;

use crate::hash::StateHash;
use crate::mvcc::history::Position;

const CHECKSUM_BYTES: usize = size_of::<u32>();

/// The size above which an allocation shares no page with others.
const OWN_PAGES_BYTES: usize = 512 << 10;

/// The largest distance between two size classes of the allocator.
const SIZE_STEP_MAX: u64 = 64 << 10;

/// The state of a key after a put or a delete.
#[derive(Clone, Debug)]
pub(crate) struct Version {
    /// Twice the revision, plus one for a tombstone. A scan can thus check the revision and the
    /// tombstone flag without decoding `record`.
    stamp: i64,
    /// The encoded metadata, key and value. `Bytes` would need up to 48 more bytes per version.
    record: Arc<[u8]>,
}

/// The decoded metadata of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Metadata {
    /// The revision at which the key was last created.
    pub(crate) create_revision: i64,
    /// The number of puts since the key was created, starting at 1.
    pub(crate) version: i64,
    /// The attached lease, or 0.
    pub(crate) lease: i64,
    /// The sub-revision, which numbers the changes within a revision from 0.
    pub(crate) sub: i64,
    /// The offset of the key in the record.
    key_at: usize,
    /// The offset of the value in the record.
    value_at: usize,
}

/// The fields that a put stores, apart from the key and the revision.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fields<'a> {
    pub(crate) create_revision: i64,
    pub(crate) version: i64,
    pub(crate) lease: i64,
    pub(crate) value: &'a [u8],
}

impl Version {
    /// The memory of a version apart from its varints, key and value.
    pub(crate) const OVERHEAD_BYTES: usize =
        size_of::<Self>() + 2 * size_of::<usize>() + CHECKSUM_BYTES;

    /// Creates the version for a put at `revision`.
    pub(crate) fn set(revision: i64, sub: i64, key: &[u8], fields: Fields<'_>) -> Self {
        let age = revision - fields.create_revision;
        let numbers = [sub, age, fields.version, fields.lease];

        let mut hash = StateHash::new();
        hash.set((revision, sub), key, fields.value, fields.lease);
        Self { stamp: revision * 2, record: record(hash.short(), key, numbers, fields.value) }
    }

    /// Creates the version for a delete at `revision`.
    pub(crate) fn tombstone(revision: i64, sub: i64, key: &[u8]) -> Self {
        Self { stamp: revision * 2 + 1, record: record(0, key, [sub, 0, 0, 0], &[]) }
    }

    pub(crate) fn revision(&self) -> i64 {
        self.stamp >> 1
    }

    /// Returns the position of this version in the history.
    pub(crate) fn position(&self) -> Position {
        Position { revision: self.revision(), sub: self.metadata().sub }
    }

    /// Returns whether both versions have the same revision and the same bytes.
    pub(crate) fn is_equal(&self, other: &Self) -> bool {
        self.stamp == other.stamp && self.record == other.record
    }

    pub(crate) fn is_tombstone(&self) -> bool {
        self.stamp & 1 == 1
    }

    /// Returns a hash of the put, or 0 for a tombstone.
    pub(crate) fn checksum(&self) -> u32 {
        u32::from_le_bytes(*self.record.first_chunk().expect("the record is valid"))
    }

    /// Returns the memory size of this version.
    pub(crate) fn bytes(&self) -> i64 {
        let bytes = self.record.len() - CHECKSUM_BYTES + Self::OVERHEAD_BYTES;
        i64::try_from(bytes).expect("a size fits")
    }

    /// Returns the bytes that the allocator adds to the record. Like mimalloc and jemalloc, this
    /// assumes four size classes for each power of two. Small records are covered by the overhead.
    pub(crate) fn padding(&self) -> u64 {
        let bytes = (self.record.len() + 2 * size_of::<usize>()) as u64;
        let step = (bytes.next_power_of_two() / 8).min(SIZE_STEP_MAX);
        if bytes <= 128 { 0 } else { bytes.next_multiple_of(step) - bytes }
    }

    /// Returns true if anything else holds the record.
    pub(crate) fn is_shared(&self) -> bool {
        1 < Arc::strong_count(&self.record)
    }

    /// Moves the record to a new allocation, and returns its size. Returns 0 if a copy would free
    /// nothing, because the record is shared or has pages of its own.
    pub(crate) fn relocate(&mut self) -> usize {
        if self.is_shared() || OWN_PAGES_BYTES < self.record.len() {
            return 0;
        }
        self.record = Arc::from(&self.record[..]);
        self.record.len()
    }

    /// Returns the size of the metadata, the key and the value.
    pub(crate) fn record_bytes(&self) -> usize {
        self.record.len()
    }

    /// Decodes the metadata.
    pub(crate) fn metadata(&self) -> Metadata {
        let mut rest = &self.record[CHECKSUM_BYTES..];
        let mut next = || take_varint(&mut rest).expect("the record is valid").cast_signed();
        let key_length = next();
        let sub = next();
        let age = next();
        let version = next();
        let lease = next();
        let key_length = usize::try_from(key_length).expect("a key length fits");
        let at = self.record.len() - rest.len();

        Metadata {
            create_revision: self.revision() - age,
            version,
            lease,
            sub,
            key_at: at,
            value_at: at + key_length,
        }
    }

    /// Returns the key without copying it.
    pub(crate) fn key(&self) -> Bytes {
        let metadata = self.metadata();
        self.shared().slice(metadata.key_at..metadata.value_at)
    }

    pub(crate) fn key_bytes(&self) -> &[u8] {
        self.key_in(&self.metadata())
    }

    pub(crate) fn key_in(&self, metadata: &Metadata) -> &[u8] {
        &self.record[metadata.key_at..metadata.value_at]
    }

    pub(crate) fn value(&self, metadata: &Metadata) -> &[u8] {
        &self.record[metadata.value_at..]
    }

    /// Returns the value without copying it.
    pub(crate) fn value_shared(&self, metadata: &Metadata) -> Bytes {
        self.shared().slice(metadata.value_at..)
    }

    /// Returns the protobuf pair, which shares the version's memory.
    pub(crate) fn key_value(&self, metadata: &Metadata) -> KeyValue {
        let mut record = self.shared();
        KeyValue { value: record.split_off(metadata.value_at), ..self.pair(record, metadata) }
    }

    /// Returns the protobuf pair with an empty value.
    pub(crate) fn key_only(&self, metadata: &Metadata) -> KeyValue {
        self.pair(self.shared(), metadata)
    }

    fn shared(&self) -> Bytes {
        Bytes::from_owner(Arc::clone(&self.record))
    }

    fn pair(&self, mut key: Bytes, metadata: &Metadata) -> KeyValue {
        key.truncate(metadata.value_at);
        key.advance(metadata.key_at);
        KeyValue {
            key,
            create_revision: metadata.create_revision,
            mod_revision: self.revision(),
            version: metadata.version,
            value: Bytes::new(),
            lease: metadata.lease,
        }
    }
}

/// Encodes a record into an allocation of exactly the required size.
fn record(checksum: u32, key: &[u8], numbers: [i64; 4], value: &[u8]) -> Arc<[u8]> {
    let mut head = [0; CHECKSUM_BYTES + VARINT_BYTES_MAX * 5];
    head[..CHECKSUM_BYTES].copy_from_slice(&checksum.to_le_bytes());
    let mut head_length = CHECKSUM_BYTES;
    let key_length = i64::try_from(key.len()).expect("a size fits");
    put_number(&mut head, &mut head_length, key_length);
    for number in numbers {
        put_number(&mut head, &mut head_length, number);
    }

    let value_at = head_length + key.len();
    let mut record: Arc<[u8]> = std::iter::repeat_n(0, value_at + value.len()).collect();
    let bytes = Arc::get_mut(&mut record).expect("the record is new");
    bytes[..head_length].copy_from_slice(&head[..head_length]);
    bytes[head_length..value_at].copy_from_slice(key);
    bytes[value_at..].copy_from_slice(value);
    record
}

/// Writes a varint at offset `at`, and advances the offset.
fn put_number(bytes: &mut [u8], at: &mut usize, number: i64) {
    encode_varint(number.cast_unsigned(), |byte| {
        bytes[*at] = byte;
        *at += 1;
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_round_trip() {
        for lease in [0, 1, i64::MAX, i64::MIN, -1] {
            let fields = Fields { create_revision: 300, version: 1 << 40, lease, value: b"value" };
            let version = Version::set(1 << 50, 129, b"key", fields);
            let metadata = version.metadata();

            assert_eq!(version.revision(), 1 << 50);
            assert!(!version.is_tombstone());
            assert_eq!(metadata.sub, 129);
            assert_eq!(version.key(), "key");
            assert_eq!(version.value(&metadata), b"value");

            let expected = KeyValue {
                key: "key".into(),
                create_revision: 300,
                mod_revision: 1 << 50,
                version: 1 << 40,
                value: "value".into(),
                lease,
            };
            assert_eq!(version.key_value(&metadata), expected);
            assert_eq!(version.key_only(&metadata), KeyValue { value: Bytes::new(), ..expected });
        }
    }

    #[test]
    fn a_tombstone_has_its_key_and_position() {
        let version = Version::tombstone(9, 3, b"key");
        assert!(version.is_tombstone());
        assert_eq!((version.revision(), version.metadata().sub), (9, 3));
        assert_eq!(version.key(), "key");
    }

    #[test]
    fn an_answer_shares_the_memory_of_the_version() {
        let fields = Fields { create_revision: 2, version: 1, lease: 0, value: &[7; 100] };
        let version = Version::set(2, 0, b"key", fields);
        let pair = version.key_value(&version.metadata());
        assert!(version.record.as_ptr_range().contains(&pair.value.as_ptr()));
    }
}
