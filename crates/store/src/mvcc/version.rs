//! One version of a key.
//!
//! A version consists of its revision and one buffer with the metadata, the key and the value.
//! Responses share this buffer by reference counting.
//!
//! The buffer starts with a checksum and five varints: key length, sub-revision, revisions since
//! creation, version and lease. The key and the value follow.
//! This layout exists only in memory.
//!
//! A *stub* is a version whose value is in a [file](crate::values). Its buffer ends with the length
//! of the value instead. Unless documented otherwise, the sizes that a stub reports include the
//! value.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use quorate_codec::{VARINT_BYTES_MAX, encode_varint, take_varint};
use quorate_proto::mvccpb::KeyValue;

use crate::hash::StateHash;
use crate::mvcc::history::Position;

const CHECKSUM_BYTES: usize = size_of::<u32>();

/// The flags in the lowest bits of [`Version::stamp`].
const IS_TOMBSTONE: i64 = 1;
const IS_STUB: i64 = 2;
const FLAG_BITS: u32 = 2;

/// The size above which an allocation shares no page with others.
const OWN_PAGES_BYTES: usize = 512 << 10;

/// The largest distance between two size classes of the allocator.
const SIZE_STEP_MAX: u64 = 64 << 10;

/// The state of a key after a put or a delete.
#[derive(Clone, Debug)]
pub(crate) struct Version {
    /// The revision, followed by two flags. A scan can check these without decoding `record`.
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

/// The fields that a stub has instead of its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Omitted {
    pub(crate) value_len: u32,
    /// The [checksum](Version::checksum) of the whole version.
    pub(crate) checksum: u32,
}

const IS_LOADED: &str = "a value is loaded before it is used";

impl Metadata {
    /// Returns the fields of this version, with another value.
    pub(crate) fn fields<'a>(&self, value: &'a [u8]) -> Fields<'a> {
        let Self { create_revision, version, lease, .. } = *self;
        Fields { create_revision, version, lease, value }
    }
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
        let record = record(hash.short(), key, numbers, fields.value);
        Self { stamp: revision << FLAG_BITS, record }
    }

    /// Creates the stub for a put at `revision`. The value in `fields` is ignored.
    pub(crate) fn stub(
        Position { revision, sub }: Position,
        key: &[u8],
        fields: Fields<'_>,
        Omitted { value_len, checksum }: Omitted,
    ) -> Self {
        let age = revision - fields.create_revision;
        let numbers = [sub, age, fields.version, fields.lease];

        let record = record(checksum, key, numbers, &value_len.to_le_bytes());
        Self { stamp: revision << FLAG_BITS | IS_STUB, record }
    }

    /// Returns this put without its value.
    pub(crate) fn to_stub(&self) -> Self {
        let metadata = self.metadata();
        Self::stub(self.position(), self.key_in(&metadata), metadata.fields(&[]), self.omitted())
    }

    /// Returns the fields with which a stub replaces the value of this put.
    pub(crate) fn omitted(&self) -> Omitted {
        let value_len = self.value_len().try_into().expect("a request has less than 2 GiB");
        Omitted { value_len, checksum: self.checksum() }
    }

    /// Returns this put with `value`, or `None` if that is not its value.
    pub(crate) fn with_value(&self, value: &[u8]) -> Option<Self> {
        if value.len() != self.value_len() {
            return None;
        }

        let metadata = self.metadata();
        let key = self.key_in(&metadata);
        let whole = Self::set(self.revision(), metadata.sub, key, metadata.fields(value));

        (whole.omitted() == self.omitted()).then_some(whole)
    }

    /// Creates the version for a delete at `revision`.
    pub(crate) fn tombstone(revision: i64, sub: i64, key: &[u8]) -> Self {
        let record = record(0, key, [sub, 0, 0, 0], &[]);
        Self { stamp: revision << FLAG_BITS | IS_TOMBSTONE, record }
    }

    pub(crate) fn revision(&self) -> i64 {
        self.stamp >> FLAG_BITS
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
        self.stamp & IS_TOMBSTONE != 0
    }

    pub(crate) fn is_stub(&self) -> bool {
        self.stamp & IS_STUB != 0
    }

    /// Returns whether the value is large enough to be moved to a file, or is already in one.
    pub(crate) fn is_large(&self, inline_bytes_max: usize) -> bool {
        // Check the length of the whole record first. Most records are short, and then need not be
        // decoded.
        let may_be_large = inline_bytes_max < self.record.len();
        self.is_stub() || (may_be_large && inline_bytes_max < self.value_len())
    }

    /// Returns the length of the value.
    pub(crate) fn value_len(&self) -> usize {
        self.omitted_len().unwrap_or_else(|| self.record.len() - self.metadata().value_at)
    }

    /// Works like [`Self::value_len`], without decoding the metadata again.
    pub(crate) fn value_len_in(&self, metadata: &Metadata) -> usize {
        self.omitted_len().unwrap_or(self.record.len() - metadata.value_at)
    }

    /// Returns the length of the value, if this is a stub.
    fn omitted_len(&self) -> Option<usize> {
        let length = self.record.last_chunk().filter(|_| self.is_stub())?;
        Some(u32::from_le_bytes(*length) as usize)
    }

    /// Returns a hash of the put, or 0 for a tombstone.
    pub(crate) fn checksum(&self) -> u32 {
        u32::from_le_bytes(*self.record.first_chunk().expect("the record is valid"))
    }

    /// Returns the size that this version has in memory with its value, even if it is a stub.
    pub(crate) fn bytes(&self) -> i64 {
        let bytes = self.record_bytes() - CHECKSUM_BYTES + Self::OVERHEAD_BYTES;
        i64::try_from(bytes).expect("a size fits")
    }

    /// Returns the size of this version in memory. For a stub, that excludes the value.
    pub(crate) fn memory(&self) -> u64 {
        (self.record.len() - CHECKSUM_BYTES + Self::OVERHEAD_BYTES) as u64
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
        if self.is_stub() {
            return self.record.len() - size_of::<u32>() + self.value_len();
        }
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

    /// Returns the value. Panics for a stub, as does [`Self::key_value`].
    pub(crate) fn value(&self, metadata: &Metadata) -> &[u8] {
        assert!(!self.is_stub(), "{IS_LOADED}");
        &self.record[metadata.value_at..]
    }

    /// Returns the protobuf pair, which shares the version's memory.
    pub(crate) fn key_value(&self, metadata: &Metadata) -> KeyValue {
        assert!(!self.is_stub(), "{IS_LOADED}");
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
        // The numbers need varints of different lengths.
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
        assert_eq!(version.position(), Position { revision: 9, sub: 3 });
        assert_eq!(version.key(), "key");
    }

    #[test]
    fn a_pair_shares_the_memory_of_the_version() {
        let fields = Fields { create_revision: 2, version: 1, lease: 0, value: &[7; 100] };
        let version = Version::set(2, 0, b"key", fields);

        let pair = version.key_value(&version.metadata());

        assert!(version.record.as_ptr_range().contains(&pair.value.as_ptr()));
    }
}
