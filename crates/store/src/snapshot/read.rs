//! Reading a snapshot.
//!
//! The new state is built separately from the current one, so an invalid snapshot changes nothing.

use std::io::Read;
use std::ops::RangeInclusive;

use super::input::Input;
use super::{MAGIC, NUMBER_MAX, RestoreError, VERSION};
use crate::hash::StateHash;
use crate::mvcc::Status;
use crate::mvcc::tree::Tree;
use crate::mvcc::version::{Fields, Version};

/// The state loaded from a snapshot.
#[derive(Debug)]
pub(crate) struct Restored {
    pub(crate) tree: Tree,
    pub(crate) status: Status,
    pub(crate) hash: StateHash,
}

/// Reads a snapshot. `source` must contain nothing else.
///
/// # Errors
/// Fails if `source` fails or does not contain a valid snapshot.
pub(crate) fn read(source: &mut dyn Read) -> Result<Restored, RestoreError> {
    let mut input = Input::new(source);
    if input.array()? != MAGIC {
        return Err(RestoreError::NoSnapshot);
    }
    let version = u32::from_le_bytes(input.array()?);
    if VERSION < version {
        return Err(RestoreError::Newer { found: version, known: VERSION });
    }
    if version != VERSION {
        return Err(input.damaged("the format version is invalid"));
    }
    let revision = fixed(&mut input, 1..=NUMBER_MAX, "the revision is out of range")?;
    let compacted = fixed(&mut input, -1..=revision, "the compacted revision is out of range")?;
    let hash = StateHash::from_value(u64::from_le_bytes(input.array()?));
    let status = Status { revision, compacted, keys: 0, versions: 0, bytes: 0, bytes_live: 0 };
    let mut loader = Loader { input, tree: Tree::new(), status, key: None, keys: 0 };
    while loader.key()? {}
    loader.end()?;
    Ok(Restored { tree: loader.tree, status: loader.status, hash })
}

/// A partly loaded snapshot.
struct Loader<'r> {
    input: Input<'r>,
    tree: Tree,
    /// The status of the loaded tree. Sizes are recomputed, because the memory layout is not part
    /// of the format.
    status: Status,
    /// The previous key.
    key: Option<Vec<u8>>,
    /// The number of loaded keys, including deleted ones.
    keys: u64,
}

/// A version without its lease and value.
#[derive(Clone, Copy)]
struct Header {
    revision: i64,
    sub: i64,
    /// The generation, or `None` for a tombstone.
    generation: Option<Generation>,
}

/// The creation revision of a key, and the number of puts since then.
#[derive(Clone, Copy)]
struct Generation {
    create_revision: i64,
    version: i64,
}

impl Loader<'_> {
    /// Reads a key and its versions. Returns false at the end marker.
    fn key(&mut self) -> Result<bool, RestoreError> {
        let versions = self.input.number()?;
        if versions == 0 {
            return Ok(false);
        }
        let key = self.next_key()?;
        let mut last = None;
        let mut live_bytes = None;
        for _ in 0..versions {
            let header = match last {
                None => self.first()?,
                Some(last) => self.later(last)?,
            };
            let version = self.version(&key, header)?;
            self.status.versions += 1;
            self.status.bytes += version.bytes();
            live_bytes = (!version.is_tombstone()).then(|| version.bytes());
            self.tree.append(&key, version);
            last = Some(header);
        }
        if let Some(bytes) = live_bytes {
            self.status.keys += 1;
            self.status.bytes_live += bytes;
        }
        self.keys += 1;
        self.key = Some(key);
        Ok(true)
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
    fn first(&mut self) -> Result<Header, RestoreError> {
        let Status { revision: current, compacted, .. } = self.status;
        let (since, is_tombstone) = self.stamp()?;
        let header = self.position(0, since)?;
        if is_tombstone {
            if header.revision != compacted {
                return Err(self.input.damaged("a key begins with a tombstone"));
            }
            return Ok(header);
        }
        let again = self.number(0..=NUMBER_MAX - 1, "a key was set too often")?;
        let age = if again == 0 {
            0
        } else if compacted < header.revision {
            return Err(self.input.damaged("a key begins in the middle of its history"));
        } else {
            self.number(0..=current, "a key was created too early")?
        };
        let create_revision = header.revision - age;
        if create_revision < FIRST_REVISION {
            return Err(self.input.damaged("a key was created too early"));
        }
        Ok(Header {
            generation: Some(Generation { create_revision, version: again + 1 }),
            ..header
        })
    }

    /// Reads the header of the version after `last`.
    fn later(&mut self, last: Header) -> Result<Header, RestoreError> {
        let (since, is_tombstone) = self.stamp()?;
        let header = self.position(last.revision, since)?;
        if header.revision == last.revision && header.sub <= last.sub {
            return Err(self.input.damaged("versions are out of order"));
        }
        let compacted = self.status.compacted;
        if header.revision < compacted
            || (header.revision == compacted && last.revision < compacted)
        {
            return Err(self.input.damaged("a version cannot be read at any revision"));
        }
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
    fn stamp(&mut self) -> Result<(i64, bool), RestoreError> {
        let stamp = self.input.number()?;
        Ok(((stamp >> 1).cast_signed(), stamp & 1 == 1))
    }

    /// Reads the sub-revision. Returns a header at revision `last + since`, still without a
    /// generation.
    fn position(&mut self, last: i64, since: i64) -> Result<Header, RestoreError> {
        let revisions = FIRST_REVISION..=self.status.revision;
        let revision = last.checked_add(since).filter(|revision| revisions.contains(revision));
        let Some(revision) = revision else {
            return Err(self.input.damaged("a version has an invalid revision"));
        };
        let sub = self.number(0..=NUMBER_MAX, "a revision has too many changes")?;
        Ok(Header { revision, sub, generation: None })
    }

    /// Reads the rest of a version.
    fn version(&mut self, key: &[u8], header: Header) -> Result<Version, RestoreError> {
        let Header { revision, sub, generation } = header;
        let Some(Generation { create_revision, version }) = generation else {
            return Ok(Version::tombstone(revision, sub, key));
        };
        let lease = self.input.number()?.cast_signed();
        let length = self.length()?;
        let value = self.input.take(length)?;
        let fields = Fields { create_revision, version, lease, value };
        Ok(Version::set(revision, sub, key, fields))
    }

    /// Verifies the totals in the end marker.
    fn end(&mut self) -> Result<(), RestoreError> {
        let live = self.status.keys.cast_unsigned();
        for expected in [self.keys, self.status.versions.cast_unsigned(), live] {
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

/// Reads an eight-byte integer, which must be within `range`.
fn fixed(
    input: &mut Input<'_>,
    range: RangeInclusive<i64>,
    what: &'static str,
) -> Result<i64, RestoreError> {
    let number = i64::from_le_bytes(input.array()?);
    if range.contains(&number) { Ok(number) } else { Err(input.damaged(what)) }
}

/// The revision of the first change to a store.
const FIRST_REVISION: i64 = 2;

/// The longest key that protobuf allows. The tree's leaves rely on this limit, because they store
/// 32-bit key offsets.
const KEY_BYTES_MAX: usize = (1 << 31) - 1;
