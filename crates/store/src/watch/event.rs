//! Events, which share the memory of the store's versions.

use std::sync::{Arc, OnceLock};

use bytes::BufMut;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{self, KeyValue};

use crate::mvcc::version::Version;

/// The size of the largest event whose encoding is cached. Above it, the copy dominates the cost.
const CACHED_BYTES_MAX: usize = 1024;

/// The encodings of an event without and with its previous pair.
type Encodings = [OnceLock<Vec<u8>>; 2];

/// A change to one key.
#[derive(Clone, Debug)]
pub struct Event {
    pub(super) version: Version,
    /// The live version before the change.
    pub(super) previous: Option<Version>,
    /// The cache that the watchers of a recent event share.
    encodings: Option<Arc<Encodings>>,
}

impl Event {
    pub(crate) fn new(version: &Version, previous: Option<&Version>) -> Self {
        let previous = previous.filter(|previous| !previous.is_tombstone());
        Self { version: version.clone(), previous: previous.cloned(), encodings: None }
    }

    /// Lets all copies of a small event share one encoding.
    pub(super) fn with_cache(self) -> Self {
        Self { encodings: (self.bytes() <= CACHED_BYTES_MAX).then(Arc::default), ..self }
    }

    /// Returns a watcher's copy of the event.
    pub(super) fn share(&self, wants_previous: bool) -> Self {
        let previous = self.previous.as_ref().filter(|_| wants_previous).cloned();
        Self { version: self.version.clone(), previous, encodings: self.encodings.clone() }
    }

    /// Returns the revision of the change.
    pub fn revision(&self) -> i64 {
        self.version.revision()
    }

    /// Returns the changed key.
    pub fn key(&self) -> &[u8] {
        self.version.key_bytes()
    }

    /// Returns true for a deletion, and false for a put.
    pub fn is_delete(&self) -> bool {
        self.version.is_tombstone()
    }

    /// Returns the pair after the change. A deletion has only its key and revision.
    pub fn pair(&self) -> KeyValue {
        let pair = self.version.key_value(&self.version.metadata());
        if self.is_delete() { KeyValue { create_revision: 0, ..pair } } else { pair }
    }

    /// Returns etcd's form of the event.
    pub fn to_proto(&self) -> mvccpb::Event {
        let kind = if self.is_delete() { EventType::Delete } else { EventType::Put };
        let prev_kv = self.previous.as_ref().map(|old| old.key_value(&old.metadata()));
        mvccpb::Event { r#type: kind.into(), kv: Some(self.pair()), prev_kv }
    }

    /// Returns the number of bytes that [`Self::encode`] appends.
    pub fn encoded_len(&self) -> usize {
        self.cached().map_or_else(|| field_len(self.parts().2), Vec::len)
    }

    /// Appends the event to an encoded `WatchResponse`. This runs once for each watcher, so it
    /// avoids the allocations of [`Self::to_proto`].
    pub fn encode(&self, out: &mut impl BufMut) {
        match self.cached() {
            Some(bytes) => out.put_slice(bytes),
            None => self.encode_fields(out),
        }
    }

    fn cached(&self) -> Option<&Vec<u8>> {
        Some(self.encodings.as_ref()?[usize::from(self.previous.is_some())].get_or_init(|| {
            let mut bytes = Vec::with_capacity(self.bytes());
            self.encode_fields(&mut bytes);
            bytes
        }))
    }

    fn encode_fields(&self, out: &mut impl BufMut) {
        let (pair, previous, length) = self.parts();
        begin_field(11, length, out);
        put_number(1, self.is_delete().into(), out);
        pair.encode(2, out);
        if let Some(previous) = previous {
            previous.encode(3, out);
        }
    }

    /// Returns both pairs and the length of the encoded message.
    fn parts(&self) -> (Pair<'_>, Option<Pair<'_>>, usize) {
        let (pair, previous) = (Pair::of(&self.version), self.previous.as_ref().map(Pair::of));
        let length = number_len(self.is_delete().into())
            + field_len(pair.length)
            + previous.as_ref().map_or(0, |previous| field_len(previous.length));
        (pair, previous, length)
    }

    /// Returns the size of the versions that the event keeps alive.
    pub(super) fn bytes(&self) -> usize {
        let bytes = self.version.bytes() + self.previous.as_ref().map_or(0, Version::bytes);
        usize::try_from(bytes).expect("a size fits")
    }

    /// Returns whether the key existed before the change.
    pub(super) fn replaces_pair(&self) -> bool {
        self.version.metadata().version != 1
    }
}

/// A borrowed `KeyValue`: its fields with their protobuf numbers.
struct Pair<'a> {
    bytes: [(u32, &'a [u8]); 2],
    numbers: [(u32, i64); 4],
    /// The encoded length.
    length: usize,
}

impl<'a> Pair<'a> {
    fn of(version: &'a Version) -> Self {
        let metadata = version.metadata();
        let created = if version.is_tombstone() { 0 } else { metadata.create_revision };
        let bytes = [(1, version.key_in(&metadata)), (5, version.value(&metadata))];
        let numbers =
            [(2, created), (3, version.revision()), (4, metadata.version), (6, metadata.lease)];
        let length = bytes.iter().map(|(_, bytes)| field_len(bytes.len())).sum::<usize>()
            + numbers.iter().map(|(_, number)| number_len(*number)).sum::<usize>();
        Self { bytes, numbers, length }
    }

    fn encode(&self, field: u32, out: &mut impl BufMut) {
        begin_field(field, self.length, out);
        for (field, bytes) in self.bytes {
            begin_field(field, bytes.len(), out);
            out.put_slice(bytes);
        }
        for (field, number) in self.numbers {
            put_number(field, number, out);
        }
    }
}

// As in proto3, the following functions omit zeros and empty fields. Every tag has one byte.

fn field_len(length: usize) -> usize {
    if length == 0 { 0 } else { 1 + encoded_len_varint(length as u64) + length }
}

fn number_len(number: i64) -> usize {
    if number == 0 { 0 } else { 1 + encoded_len_varint(number.cast_unsigned()) }
}

fn begin_field(field: u32, length: usize, out: &mut impl BufMut) {
    if length != 0 {
        encode_key(field, WireType::LengthDelimited, out);
        encode_varint(length as u64, out);
    }
}

fn put_number(field: u32, number: i64, out: &mut impl BufMut) {
    if number != 0 {
        prost::encoding::int64::encode(field, &number, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::version::Fields;

    #[test]
    fn the_watchers_of_a_small_event_share_its_encoding() {
        let version = |length| {
            let value = &vec![7; length];
            Version::set(2, 0, b"k", Fields { create_revision: 2, version: 1, lease: 0, value })
        };
        let event = |length| Event::new(&version(length), Some(&version(100)));
        let largest = CACHED_BYTES_MAX - event(0).bytes();
        assert!(event(largest + 1).with_cache().cached().is_none());
        let small = event(largest).with_cache();
        let encoding = |wants_previous| small.share(wants_previous).cached().unwrap().as_ptr();
        assert_eq!(encoding(true), encoding(true));
        assert_ne!(encoding(true), encoding(false));
    }
}
