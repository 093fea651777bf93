//! Events, which share the memory of the store's versions.
//!
//! An event may have stubs, which are versions whose values are in files. The sizes of such an
//! event are known, but its pairs are available only after [`Events::load`].

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use bytes::BufMut;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{self, KeyValue};

use super::stream::Filter;
use crate::Error;
use crate::mvcc::history::{Chunk, Found, Position, Update};
use crate::mvcc::version::{Metadata, Version};
use crate::shared::Shared;
use crate::shared::load::Loader;

/// The size of the largest event whose encoding is cached. For a larger one, copying the value
/// costs more than encoding it, so a cache would save little.
const CACHED_BYTES_MAX: usize = 1024;

/// The number of events whose encodings are cached.
const CACHED_EVENTS: u64 = 2048;

/// The number of events of one revision after which [`Events`] shares whole chunks.
const COPIED_EVENTS: usize = 64;

/// The encodings of an event without and with its previous pair.
type Encodings = [OnceLock<Vec<u8>>; 2];

/// A change to one key.
#[derive(Clone, Debug)]
pub struct Event {
    version: Version,
    /// The live version before the change.
    previous: Option<Version>,
    /// The cache that the watchers of a recent event share.
    encodings: Option<Arc<Encodings>>,
}

impl Event {
    /// Returns a watcher's copy of a change.
    fn new(update: &Update, filter: &Filter) -> Self {
        let previous = filter.previous(update).cloned();
        Self { version: update.version.clone(), previous, encodings: None }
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
    ///
    /// # Panics
    /// This method and those that encode the event panic unless its values are
    /// [loaded](crate::Reader::load_events).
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

    /// Returns the shared encoding, if the event has a cache. The first call creates the encoding.
    fn cached(&self) -> Option<&Vec<u8>> {
        Some(self.encodings.as_ref()?[usize::from(self.previous.is_some())].get_or_init(|| {
            let mut bytes = Vec::with_capacity(self.bytes());
            self.encode_fields(&mut bytes);
            bytes
        }))
    }

    fn encode_fields(&self, out: &mut impl BufMut) {
        let (pair, previous, length) = self.parts();

        // The event is field 11 of `WatchResponse`. Its own fields are `type`, `kv` and `prev_kv`.
        begin_field(11, length, out);
        put_number(1, self.is_delete().into(), out);
        pair.encode(2, out);
        if let Some(previous) = previous {
            previous.encode(3, out);
        }
    }

    /// Returns both pairs and the length of the encoded message.
    fn parts(&self) -> (Pair<'_>, Option<Pair<'_>>, usize) {
        let pair = Pair::of(&self.version);
        let previous = self.previous.as_ref().map(Pair::of);
        let length = number_len(self.is_delete().into())
            + field_len(pair.length)
            + previous.as_ref().map_or(0, |previous| field_len(previous.length));
        (pair, previous, length)
    }

    /// Returns the memory that the values of the event's stubs would need.
    fn unloaded_bytes(&self) -> usize {
        let versions = [&self.version].into_iter().chain(&self.previous);
        versions.filter(|version| version.is_stub()).map(Version::record_bytes).sum()
    }

    /// Returns the size of the event's versions, with their values.
    fn bytes(&self) -> usize {
        let bytes = self.version.bytes() + self.previous.as_ref().map_or(0, Version::bytes);
        usize::try_from(bytes).expect("a size fits")
    }
}

/// The encodings of the latest small events, which all their watchers share.
#[derive(Debug, Default)]
pub(super) struct Cache(Vec<Option<(Position, Arc<Encodings>)>>);

impl Cache {
    /// Returns the shared encodings of a change, or `None` if it is too large to be cached.
    fn get(&mut self, found: Found<'_>, position: Position) -> Option<Arc<Encodings>> {
        if CACHED_BYTES_MAX < found.update.bytes() {
            return None;
        }

        let slot = usize::try_from(found.number % CACHED_EVENTS).expect("a slot fits");
        if self.0.len() <= slot {
            self.0.resize(slot + 1, None);
        }

        // The slots form a ring, so this one may still belong to an older change.
        self.0[slot].take_if(|(cached, _)| *cached != position);
        Some(self.0[slot].get_or_insert_with(|| (position, Arc::default())).1.clone())
    }
}

/// The events of one notification, oldest first.
///
/// A large revision is not copied. All its watchers share the history's chunks, and each selects
/// its events while it iterates.
#[derive(Clone, Debug, Default)]
pub struct Events {
    first: VecDeque<Event>,
    rest: Option<Box<Rest>>,
    len: usize,
    encoded_len: usize,
    retained_bytes: usize,
    /// The memory that the stubs need for their values.
    unloaded_bytes: usize,
    /// The memory of the values that were loaded for these events.
    loaded_bytes: usize,
}

/// The remainder of a large revision.
#[derive(Clone, Debug)]
struct Rest {
    filter: Arc<Filter>,
    /// The chunks that contain only this revision.
    chunks: VecDeque<Arc<Chunk>>,
    /// The next slot of the first chunk.
    slot: usize,
    /// The number of the last chunk's first change.
    last_number: u64,
    /// The events after the chunks.
    last: VecDeque<Event>,
}

impl Events {
    /// Returns the number of bytes that [`Event::encode`] appends for all remaining events.
    pub fn encoded_len(&self) -> usize {
        self.encoded_len
    }

    /// Returns the memory that [loading](crate::Reader::load_events) would add, or 0 if no value is
    /// in a file.
    pub fn unloaded_bytes(&self) -> usize {
        if self.unloaded_bytes == 0 {
            return 0;
        }

        // Add the memory of one `Event` for each event. Loading builds a plain list of all events,
        // including those that now only refer to the history's chunks.
        self.unloaded_bytes + self.len * size_of::<Event>()
    }

    /// Returns the memory of the list, and of the values that were loaded from files for it. This
    /// excludes the versions that the list shares with the store.
    pub fn bytes(&self) -> usize {
        let of_rest = |rest: &Rest| {
            rest.chunks.capacity() * size_of::<usize>() + rest.last.capacity() * size_of::<Event>()
        };
        let of_first = self.first.capacity() * size_of::<Event>();
        of_first + self.rest.as_deref().map_or(0, of_rest) + self.loaded_bytes
    }

    /// Returns the size of the versions that the list keeps alive. They need no additional memory
    /// until a compaction removes them from the store.
    pub fn retained_bytes(&self) -> usize {
        self.retained_bytes
    }

    /// Returns whether there is an event before `revision`.
    pub(super) fn has_before(&self, revision: i64) -> bool {
        self.first.front().is_some_and(|first| first.revision() < revision)
    }

    pub(super) fn is_shared(&self) -> bool {
        self.rest.is_some()
    }

    /// Appends a change that `filter` selects. With a `cache`, the event shares its encoding with
    /// other watchers.
    pub(super) fn push(
        &mut self,
        filter: &Arc<Filter>,
        found: Found<'_>,
        position: Position,
        cache: Option<&mut Cache>,
    ) {
        let mut event = Event::new(found.update, filter);

        // In a large revision, refer to the history's chunks instead of copying each event.
        let shares_chunk = COPIED_EVENTS <= self.len
            && found.chunk.is_one_revision()
            && !self.has_before(position.revision);

        // Cache the encoding only for an event that is copied and has all its values.
        let unloaded_bytes = event.unloaded_bytes();
        let cache = cache.filter(|_| !shares_chunk && unloaded_bytes == 0);
        event.encodings = cache.and_then(|cache| cache.get(found, position));

        self.unloaded_bytes += unloaded_bytes;
        self.len += 1;
        self.encoded_len += event.encoded_len();

        if shares_chunk {
            return self.share(filter, found);
        }
        self.retained_bytes += event.bytes();
        self.rest.as_mut().map_or(&mut self.first, |rest| &mut rest.last).push_back(event);
    }

    /// Adds the chunk of a change to the shared chunks, unless it is already the last one.
    fn share(&mut self, filter: &Arc<Filter>, Found { chunk, slot, number, .. }: Found<'_>) {
        let rest = self.rest.get_or_insert_with(|| {
            let filter = filter.clone();
            let chunks = VecDeque::new();
            let last = VecDeque::new();
            Box::new(Rest { filter, chunks, slot, last_number: 0, last })
        });

        // Identify the chunk by the number of its first change. Its address would not do, because a
        // compaction may copy it.
        let first_number = number - slot as u64;
        if rest.chunks.is_empty() || rest.last_number != first_number {
            rest.chunks.push_back(chunk.clone());
            rest.last_number = first_number;
            let updates = (0..).map_while(|slot| chunk.get(slot));
            self.retained_bytes += updates.map(Update::bytes).sum::<usize>();
        }
    }

    /// Removes the events of `revision` from the end of the list. The list must also have events of
    /// an earlier revision.
    pub(super) fn truncate(&mut self, revision: i64) {
        while let Some(event) = self.first.pop_back_if(|event| event.revision() == revision) {
            self.len -= 1;
            self.encoded_len -= event.encoded_len();
            self.retained_bytes -= event.bytes();
            self.unloaded_bytes -= event.unloaded_bytes();
        }
    }

    /// Returns these events with all their values. This may block on the disk.
    pub(crate) fn load(self, shared: &Shared) -> Result<Self, Error> {
        if self.unloaded_bytes == 0 {
            return Ok(self);
        }

        let files = Arc::clone(&shared.read().files);
        let mut loader = Loader::for_request();
        self.with_values(|stub| loader.load(shared, &files, stub))
    }

    /// Returns these events with all their values, or `None` if the cache lacks one.
    pub(crate) fn load_cached(&self, shared: &Shared) -> Option<Self> {
        self.with_values(|stub| shared.cache.get(stub).ok_or(())).ok()
    }

    /// Returns these events with the versions that `load` returns for their stubs.
    fn with_values<E>(
        &self,
        mut load: impl FnMut(&Version) -> Result<Version, E>,
    ) -> Result<Self, E> {
        let mut first: VecDeque<Event> = self.clone().collect();

        // Load all new versions first, and the previous ones afterwards. The new ones are adjacent
        // in the files, so each of their blocks is read only once.
        for event in first.iter_mut().filter(|event| event.version.is_stub()) {
            event.version = load(&event.version)?;
        }
        let previous = first.iter_mut().filter_map(|event| event.previous.as_mut());
        for previous in previous.filter(|previous| previous.is_stub()) {
            *previous = load(previous)?;
        }

        let loaded_bytes = self.loaded_bytes + self.unloaded_bytes;
        Ok(Self { first, rest: None, unloaded_bytes: 0, loaded_bytes, ..*self })
    }
}

impl Iterator for Events {
    type Item = Event;

    fn next(&mut self) -> Option<Event> {
        let event = self.first.pop_front().or_else(|| self.rest.as_mut()?.pop())?;
        self.len -= 1;
        self.encoded_len -= event.encoded_len();
        Some(event)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.len, Some(self.len))
    }
}

impl ExactSizeIterator for Events {}

impl Rest {
    fn pop(&mut self) -> Option<Event> {
        while let Some(chunk) = self.chunks.front() {
            while let Some(update) = chunk.get(self.slot) {
                self.slot += 1;
                if self.filter.selects(update) {
                    return Some(Event::new(update, &self.filter));
                }
            }
            self.chunks.pop_front();
            self.slot = 0;
        }

        self.last.pop_front()
    }
}

/// A borrowed `KeyValue`: its fields with their protobuf numbers.
struct Pair<'a> {
    version: &'a Version,
    metadata: Metadata,
    numbers: [(u32, i64); 4],
    /// The encoded length.
    length: usize,
}

impl<'a> Pair<'a> {
    fn of(version: &'a Version) -> Self {
        let metadata = version.metadata();
        let created = if version.is_tombstone() { 0 } else { metadata.create_revision };
        let lengths = [version.key_in(&metadata).len(), version.value_len_in(&metadata)];
        let numbers =
            [(2, created), (3, version.revision()), (4, metadata.version), (6, metadata.lease)];
        let length = lengths.into_iter().map(field_len).sum::<usize>()
            + numbers.iter().map(|(_, number)| number_len(*number)).sum::<usize>();
        Self { version, metadata, numbers, length }
    }

    fn encode(&self, field: u32, out: &mut impl BufMut) {
        begin_field(field, self.length, out);

        let Self { version, metadata, .. } = self;
        for (field, bytes) in [(1, version.key_in(metadata)), (5, version.value(metadata))] {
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
    use std::task::Waker;

    use quorate_proto::etcdserverpb::{PutRequest, WatchCreateRequest};

    use super::*;
    use crate::{Notification, ReplyMode, Store, WatchStep, WatchStream};

    /// Returns the events of the stream's next notification.
    fn next_events(stream: &mut WatchStream) -> Vec<Event> {
        match stream.step(Waker::noop()) {
            WatchStep::Send(Notification::Events { events, .. }) => events.collect(),
            WatchStep::Send(_) | WatchStep::Again | WatchStep::Idle => panic!("expected events"),
        }
    }

    /// Returns the address of an event's cached encoding, if it has one.
    fn encoding_address(event: &Event) -> Option<*const u8> {
        event.cached().map(Vec::as_ptr)
    }

    #[test]
    fn the_watchers_of_a_small_event_share_its_encoding() {
        let mut store = Store::new();
        let mut stream = store.reader().watch();
        for prev_kv in [true, true, false] {
            let request = WatchCreateRequest { key: "k".into(), prev_kv, ..Default::default() };
            stream.create(&request).unwrap();
        }

        // The first put creates the key, so that the others have a previous pair.
        for length in [100, 100, CACHED_BYTES_MAX] {
            let value = vec![7; length].into();
            let put = PutRequest { key: "k".into(), value, ..Default::default() };
            store.put(&put, ReplyMode::NoReply).unwrap();
        }
        store.reader().dispatch();

        let first = next_events(&mut stream);
        let second = next_events(&mut stream);
        let without_previous = next_events(&mut stream);

        // Only the watchers with the same `prev_kv` can share an encoding.
        let shared = encoding_address(&first[1]).expect("a small event is cached");
        assert_eq!(encoding_address(&second[1]), Some(shared));
        assert_ne!(encoding_address(&without_previous[1]), Some(shared));
        assert_eq!(encoding_address(&first[2]), None, "a large event is not cached");
    }
}
