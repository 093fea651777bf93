//! Decoding one delta.

use std::io::Read;
use std::ops::{Range, RangeInclusive};

use quorate_codec::{Page, take_varint};

use super::input::Input;
use super::{MAGIC, Preamble, VERSION};
use crate::RestoreError;
use crate::hash::StateHash;
use crate::lease::{LEASE_TTL_MAX, Lease};
use crate::limits::NUMBER_MAX;
use crate::mvcc::history::Position;
use crate::mvcc::leaf::Revisions;
use crate::mvcc::version::{Fields, Omitted, Version};

/// An open delta, whose versions come from the iterator `I`.
#[derive(Debug)]
pub struct Delta<I> {
    pub(crate) preamble: Preamble,
    pub(crate) batches: I,
    /// The leases of the store. Only the last delta lists them.
    pub(crate) leases: Vec<(i64, Lease)>,
}

impl<R: Read> Delta<Decoder<R>> {
    /// Reads the beginning of a delta. `source` must contain nothing but the delta.
    ///
    /// # Errors
    /// Fails if `source` fails or does not begin with a delta of a known format.
    pub fn open(source: R) -> Result<Self, RestoreError> {
        let mut input = Input::new(source);
        check_format(&mut input)?;

        let through = fixed(&mut input, 1..=NUMBER_MAX, "the revision is out of range")?;
        let compacted = fixed(&mut input, -1..=through, "the compacted revision is out of range")?;
        let hash = StateHash::from_value(u64::from_le_bytes(input.array()?));
        let after = fixed(&mut input, 0..=through, "the first revision is out of range")?;
        let checksum = if after == 0 { None } else { Some(u32::from_le_bytes(input.array()?)) };
        let leases = read_leases(&mut input)?;

        let revisions = Revisions { after, through, compacted };
        let batches = Decoder {
            input,
            revisions,
            key: None,
            unread: 0,
            last: None,
            keys: 0,
            versions: 0,
            live: 0,
            is_ended: false,
        };
        Ok(Self { preamble: Preamble { revisions, hash, checksum }, batches, leases })
    }
}

impl<I> Delta<I> {
    /// Returns the compacted revision at the time when the delta was written.
    pub fn compacted(&self) -> i64 {
        self.preamble.revisions.compacted
    }

    /// Replaces the delta's iterator with `batches`, and returns the old one. Another thread can
    /// then run the old iterator, and send its items to the new one.
    pub fn replace<J>(self, batches: J) -> (Delta<J>, I) {
        (Delta { preamble: self.preamble, leases: self.leases, batches }, self.batches)
    }

    pub(crate) fn map<J>(self, wrap: impl FnOnce(I) -> J) -> Delta<J> {
        Delta { preamble: self.preamble, leases: self.leases, batches: wrap(self.batches) }
    }
}

/// Consecutive decoded versions of a delta.
#[derive(Debug, Default)]
pub struct Batch {
    /// The keys, concatenated. The merge compares these copies, because they occupy fewer cache
    /// lines than the versions.
    pub(crate) keys: Vec<u8>,
    pub(crate) versions: Vec<Decoded>,
    /// The memory of the versions. Each one copies its key, so this may far exceed their encoding.
    memory: u64,
}

/// The point at which a batch ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchEnd {
    /// The offset in the input at which no further version begins.
    pub(crate) offset: u64,
    /// The memory of the batch above which no further version begins.
    pub(crate) memory: u64,
}

/// A version in a [`Batch`].
#[derive(Debug)]
pub(crate) struct Decoded {
    /// The position of the key in [`Batch::keys`].
    pub(crate) key: Range<usize>,
    pub(super) header: Header,
    /// A copy of the version's checksum, so that merging never reads the version's record.
    pub(crate) checksum: u32,
    pub(crate) version: Version,
}

/// An iterator that decodes and validates a delta. It ends after an error.
#[derive(Debug)]
pub struct Decoder<R> {
    input: Input<R>,
    pub(crate) revisions: Revisions,
    /// The current key.
    key: Option<Vec<u8>>,
    /// The number of the current key's unread versions. A long history is split between batches.
    unread: u64,
    /// The header of the current key's previous version.
    last: Option<Header>,
    /// The totals that the end marker must repeat.
    keys: u64,
    versions: u64,
    live: u64,
    is_ended: bool,
}

impl<R: Read> Iterator for Decoder<R> {
    type Item = Result<Batch, RestoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_ended {
            return None;
        }

        let batch = self.read_through(BatchEnd { offset: u64::MAX, memory: BATCH_BYTES });
        self.is_ended |= batch.is_err();
        Some(batch)
    }
}

impl<'p> Decoder<&'p [u8]> {
    /// Returns a decoder for a later page of a delta, in the state that its context describes.
    pub(crate) fn resume(page: &'p Page) -> Result<Self, RestoreError> {
        let input = Input::new(&page.data[..]);
        let mut context = &page.context[..];
        let mut next = || {
            let number = take_varint(&mut context).map(u64::cast_signed);
            let number = number.filter(|number| (0..=NUMBER_MAX).contains(number));
            number.ok_or_else(|| input.damaged("the context of a page is invalid"))
        };

        let revisions = Revisions { after: next()?, through: next()?, compacted: next()? - 1 };
        let last = Header { revision: next()?, sub: next()?, generation: None };
        let generation = Generation { create_revision: next()?, version: next()? };
        let generation = (generation.version != 0).then_some(generation);
        let [unread, keys, versions, live] =
            [next()?, next()?, next()?, next()?].map(i64::cast_unsigned);

        // If the previous page has completed a live key, count it now. The encoder counts such a
        // key only when the next one begins, so the context lacks it.
        let live = live + u64::from(unread == 0 && generation.is_some());
        let key = Some(context.to_vec());
        let last = Some(Header { generation, ..last });
        Ok(Self { input, revisions, key, unread, last, keys, versions, live, is_ended: false })
    }
}

/// A point between two pages.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Boundary {
    /// The last key that has begun, if any.
    pub(crate) key: Option<Vec<u8>>,
    /// The number of that key's versions that follow this point.
    pub(crate) unread: u64,
}

/// A version without its lease and value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(crate) revision: i64,
    sub: i64,
    /// The generation, or `None` for a tombstone.
    generation: Option<Generation>,
}

impl Header {
    /// Returns whether this version can directly follow `last` in the history of a key.
    pub(crate) fn follows(self, last: Option<Self>) -> bool {
        match (last.and_then(|last| last.generation), self.generation) {
            (last, None) => last.is_some(),
            (None, Some(next)) => next.version == 1,
            (Some(last), Some(next)) => next == Generation { version: last.version + 1, ..last },
        }
    }
}

/// The first field of an encoded version.
struct Stamp {
    /// The number of revisions since the key's previous version, or since 0. It is never negative.
    since: i64,
    is_tombstone: bool,
}

/// The creation revision of a key, and the number of puts since then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Generation {
    create_revision: i64,
    version: i64,
}

impl<R: Read> Decoder<R> {
    /// Reads the versions that begin before `end`.
    pub(crate) fn read_through(&mut self, end: BatchEnd) -> Result<Batch, RestoreError> {
        let mut batch = Batch::default();
        while !self.is_ended && self.is_before(&batch, end) {
            self.read_key(&mut batch, end)?;
        }
        Ok(batch)
    }

    fn is_before(&self, batch: &Batch, end: BatchEnd) -> bool {
        self.input.consumed() < end.offset && batch.memory <= end.memory
    }

    /// Returns the current point in the delta, or `None` after its end marker.
    pub(crate) fn boundary(&self) -> Option<Boundary> {
        (!self.is_ended).then(|| Boundary { key: self.key.clone(), unread: self.unread })
    }

    /// Reads the versions of a key until `end`, or reads the end marker.
    fn read_key(&mut self, batch: &mut Batch, end: BatchEnd) -> Result<(), RestoreError> {
        // Begin the next key, unless the last batch has ended within the history of the current
        // one.
        if self.unread == 0 {
            self.unread = self.input.number()?;

            // Every key has a version, so a count of 0 begins the end marker.
            if self.unread == 0 {
                return self.end();
            }
            self.key = Some(self.next_key()?);
            self.last = None;
            self.keys += 1;
        }

        let key = self.key.take().expect("unread versions have a key");
        self.read_versions(&key, batch, end)?;
        self.key = Some(key);
        Ok(())
    }

    /// Adds the unread versions of `key` to the batch, until `end`.
    fn read_versions(
        &mut self,
        key: &[u8],
        batch: &mut Batch,
        end: BatchEnd,
    ) -> Result<(), RestoreError> {
        let start = batch.keys.len();
        batch.keys.extend_from_slice(key);

        while 0 < self.unread && self.is_before(batch, end) {
            let header = match self.last {
                None => self.read_first_header()?,
                Some(last) => self.read_later_header(last)?,
            };
            let version = self.read_version(key, header)?;
            batch.memory += version.memory();
            batch.versions.push(Decoded {
                key: start..batch.keys.len(),
                header,
                checksum: version.checksum(),
                version,
            });

            self.last = Some(header);
            self.unread -= 1;
            self.versions += 1;

            // A key is live if its newest version is a put.
            if self.unread == 0 && header.generation.is_some() {
                self.live += 1;
            }
        }

        Ok(())
    }

    /// Reads a key, reusing the buffer of the previous key.
    fn next_key(&mut self) -> Result<Vec<u8>, RestoreError> {
        let length = self.length()?;
        if KEY_BYTES_MAX < length {
            return Err(self.input.damaged("a key is longer than any request"));
        }

        let bytes = self.input.take(length)?;
        let is_next = self.key.as_deref().is_none_or(|last| last < bytes);

        let mut key = self.key.take().unwrap_or_default();
        key.clear();
        key.extend_from_slice(bytes);
        if is_next { Ok(key) } else { Err(self.input.damaged("keys are out of order")) }
    }

    /// Reads the header of a key's oldest version. Only this version stores the key's creation
    /// revision and number of puts; later versions derive them.
    fn read_first_header(&mut self) -> Result<Header, RestoreError> {
        let Stamp { since, is_tombstone } = self.stamp()?;
        let header = self.position(0, since)?;
        if !is_tombstone {
            let generation = self.read_generation(header.revision)?;
            return Ok(Header { generation: Some(generation), ..header });
        }

        // In a whole snapshot, reject a key whose oldest version is a tombstone, unless that
        // tombstone is at the compacted revision. A later delta may have such a key, because the
        // deleted put may be in an earlier delta.
        let Revisions { after, compacted, .. } = self.revisions;
        if after == 0 && header.revision != compacted {
            return Err(self.input.damaged("a key begins with a tombstone"));
        }
        Ok(header)
    }

    /// Reads the generation of a key whose oldest version is a put at `revision`.
    fn read_generation(&mut self, revision: i64) -> Result<Generation, RestoreError> {
        let earlier_puts = self.number(0..=NUMBER_MAX - 1, "a key was set too often")?;
        if earlier_puts == 0 {
            return Ok(Generation { create_revision: revision, version: 1 });
        }

        // Reject a whole snapshot that lacks the key's previous put. No compaction can have removed
        // that put, because it is still readable.
        let Revisions { after, through, compacted } = self.revisions;
        if after == 0 && compacted < revision {
            return Err(self.input.damaged("a key begins in the middle of its history"));
        }

        let age = self.number(0..=through, "a key was created too early")?;
        let create_revision = revision - age;
        if create_revision < FIRST_REVISION {
            return Err(self.input.damaged("a key was created too early"));
        }
        Ok(Generation { create_revision, version: earlier_puts + 1 })
    }

    /// Reads the header of the version after `last`.
    fn read_later_header(&mut self, last: Header) -> Result<Header, RestoreError> {
        let Stamp { since, is_tombstone } = self.stamp()?;
        let header = self.position(last.revision, since)?;

        // Two versions may share a revision, because a transaction can change a key twice. Their
        // sub-revisions must then ascend, or binary searches in the key's history would fail.
        if header.revision == last.revision && header.sub <= last.sub {
            return Err(self.input.damaged("versions are out of order"));
        }

        // Reject a `last` version that the compaction should have removed. The compactor does not
        // visit such old changes, so it might never be freed.
        let compacted = self.revisions.compacted;
        if last.revision < compacted && header.revision <= compacted {
            return Err(self.input.damaged("a version cannot be read at any revision"));
        }

        // The generation is not stored: a tombstone ends it, and a put begins or continues it.
        let generation = match (last.generation, is_tombstone) {
            (Some(_), true) => None,
            (None, true) => return Err(self.input.damaged("a key is removed twice")),
            (None, false) => Some(Generation { create_revision: header.revision, version: 1 }),
            (Some(Generation { version, .. }), false) if NUMBER_MAX <= version => {
                return Err(self.input.damaged("a key was set too often"));
            }
            (Some(generation), false) => {
                Some(Generation { version: generation.version + 1, ..generation })
            }
        };
        Ok(Header { generation, ..header })
    }

    /// Reads the revision delta and the tombstone flag.
    fn stamp(&mut self) -> Result<Stamp, RestoreError> {
        let stamp = self.input.number()?;
        Ok(Stamp { since: (stamp >> 1).cast_signed(), is_tombstone: stamp & 1 == 1 })
    }

    /// Reads the sub-revision. Returns a header at revision `last + since`, still without a
    /// generation.
    fn position(&mut self, last: i64, since: i64) -> Result<Header, RestoreError> {
        let revisions = FIRST_REVISION.max(self.revisions.after + 1)..=self.revisions.through;
        let revision = last.checked_add(since).filter(|revision| revisions.contains(revision));
        let Some(revision) = revision else {
            return Err(self.input.damaged("a version has an invalid revision"));
        };
        let sub = self.number(0..=NUMBER_MAX, "a revision has too many changes")?;
        Ok(Header { revision, sub, generation: None })
    }

    /// Reads the rest of a version.
    fn read_version(&mut self, key: &[u8], header: Header) -> Result<Version, RestoreError> {
        let Header { revision, sub, generation } = header;
        let Some(Generation { create_revision, version }) = generation else {
            return Ok(Version::tombstone(revision, sub, key));
        };

        let lease = self.input.number()?.cast_signed();
        let fields = Fields { create_revision, version, lease, value: &[] };

        // The lowest bit of the length marks an omitted value.
        let marked_length = self.length()?;
        let is_omitted = marked_length % 2 == 1;
        let length = marked_length >> 1;

        if is_omitted {
            // Check the length of an omitted value explicitly. No bytes follow that would limit it,
            // and a stub stores it in 32 bits.
            if VALUE_BYTES_MAX < length {
                return Err(self.input.damaged("a value is longer than any request"));
            }

            let value_len = length.try_into().expect("the length was checked");
            let omitted = Omitted { value_len, checksum: u32::from_le_bytes(self.input.array()?) };
            return Ok(Version::stub(Position { revision, sub }, key, fields, omitted));
        }

        let value = self.input.take(length)?;
        Ok(Version::set(revision, sub, key, Fields { value, ..fields }))
    }

    /// Verifies the totals in the end marker.
    fn end(&mut self) -> Result<(), RestoreError> {
        self.is_ended = true;

        for expected in [self.keys, self.versions, self.live] {
            if self.input.number()? != expected {
                return Err(self.input.damaged("the end marker has wrong totals"));
            }
        }
        self.input.finish()
    }

    fn number(
        &mut self,
        range: RangeInclusive<i64>,
        what: &'static str,
    ) -> Result<i64, RestoreError> {
        let number = self.input.number()?;
        let number = i64::try_from(number).ok().filter(|number| range.contains(number));
        number.ok_or_else(|| self.input.damaged(what))
    }

    fn length(&mut self) -> Result<usize, RestoreError> {
        let length = self.input.number()?;
        usize::try_from(length).map_err(|_| self.input.damaged("a length is too large"))
    }
}

/// Checks the magic bytes and the format version.
fn check_format(input: &mut Input<impl Read>) -> Result<(), RestoreError> {
    if input.array()? != MAGIC {
        return Err(RestoreError::NoSnapshot);
    }
    match u32::from_le_bytes(input.array()?) {
        VERSION => Ok(()),
        found => Err(RestoreError::Incompatible { found }),
    }
}

/// Reads the list of leases, which must be sorted by id. The `kind` of a lease has `needs_keys` in
/// its lowest bit, the user or 0 in the next 32 bits, and then `HAS_CHECKPOINT` and `HAS_DEADLINE`.
fn read_leases(input: &mut Input<impl Read>) -> Result<Vec<(i64, Lease)>, RestoreError> {
    let mut leases: Vec<(i64, Lease)> = Vec::new();
    for _ in 0..input.number()? {
        let id = i64::from_le_bytes(input.array()?);
        if id == 0 || leases.last().is_some_and(|(last, _)| id <= *last) {
            return Err(input.damaged("a lease id is invalid or out of order"));
        }

        let ttl = fixed(input, 1..=LEASE_TTL_MAX, "a time to live is out of range")?;
        let generation = u64::from_le_bytes(input.array()?);
        let kind = input.number()?;
        let remaining = match kind & super::HAS_CHECKPOINT {
            0 => ttl,
            _ => fixed(input, 1..=ttl - 1, "a remaining time is out of range")?,
        };

        let deadline_ms = match kind & super::HAS_DEADLINE {
            0 => 0,
            _ => fixed(input, 1..=i64::MAX, "a deadline is out of range")?,
        };
        let deadline_ms = deadline_ms.cast_unsigned().try_into().ok();

        let user = u32::try_from((kind & !(super::HAS_CHECKPOINT | super::HAS_DEADLINE)) >> 1)
            .map_err(|_| input.damaged("a lease has no valid user"))?;
        let needs_keys = kind & 1 == 1;
        let user = user.try_into().ok();
        leases.push((id, Lease { ttl, remaining, deadline_ms, generation, needs_keys, user }));
    }

    Ok(leases)
}

/// Reads an eight-byte integer, which must be within `range`.
fn fixed(
    input: &mut Input<impl Read>,
    range: RangeInclusive<i64>,
    what: &'static str,
) -> Result<i64, RestoreError> {
    let number = i64::from_le_bytes(input.array()?);
    if range.contains(&number) { Ok(number) } else { Err(input.damaged(what)) }
}

/// The memory at which a batch ends.
const BATCH_BYTES: u64 = 1 << 18;

/// The revision of the first change to a store.
const FIRST_REVISION: i64 = 2;

/// The longest key that protobuf allows. The tree's leaves rely on this limit, because they store
/// 32-bit key offsets.
const KEY_BYTES_MAX: usize = (1 << 31) - 1;

/// The longest value that protobuf allows.
const VALUE_BYTES_MAX: usize = (1 << 31) - 1;
