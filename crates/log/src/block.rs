//! Blocks: consecutive entries of one term, encoded once. The disk, the peers and the state machine
//! all receive the same bytes.
//!
//! **Invariant:** a [`Block`] holds exactly `count` well-formed entries, `count` is at least 1, and
//! no index overflows. Untrusted bytes must pass through [`Block::parse`].

use bytes::Bytes;
use quorate_raft::{EntryId, Index, Term};

use crate::format::{field, narrow, u32_at, u64_at, wide};

/// The purpose of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryKind {
    /// The first entry of a new leader. It changes nothing.
    NoOp,
    /// A command for the state machine.
    Command,
    /// A membership change. It is in effect as soon as it is in the log.
    Membership,
    /// A step of the consistency check between members. It does not change their state.
    Check,
}

impl EntryKind {
    const fn code(self) -> u8 {
        match self {
            Self::NoOp => 0,
            Self::Command => 1,
            Self::Membership => 2,
            Self::Check => 3,
        }
    }

    const fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::NoOp),
            1 => Some(Self::Command),
            2 => Some(Self::Membership),
            3 => Some(Self::Check),
            4.. => None,
        }
    }
}

/// One entry of a block; the body shares the block's memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<B = Bytes> {
    /// The term and index.
    pub id: EntryId,
    /// The purpose of the entry.
    pub kind: EntryKind,
    /// The incarnation of the proposing member: a number that is new after each restart. Together
    /// with `sequence`, it identifies the proposal.
    pub incarnation: u64,
    /// The sequence number assigned by the proposer.
    pub sequence: u64,
    /// The payload.
    pub body: B,
}

/// Consecutive entries of one term, in encoded form. Cloning does not copy the payload.
///
/// The first index and the term are not part of the bytes. A proposer can therefore encode a block
/// early, and the leader assigns both with [`Block::at`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    first: Index,
    term: Term,
    count: u32,
    bytes: Bytes,
}

/// The reason why bytes from a peer or a disk are not a valid block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The block has no entries.
    #[error("the block has no entries; its sender must not send empty blocks")]
    Empty,
    /// The block exceeds [`Block::BYTES_MAX`].
    #[error(
        "the block is {0} bytes long, over the limit of {max}; its sender must split it",
        max = Block::BYTES_MAX
    )]
    TooLong(u64),
    /// An index overflows.
    #[error("the block's indexes overflow; its sender used an invalid first index")]
    IndexOverflow,
    /// The entry lengths do not add up to the length of the block.
    #[error(
        "entry {entry} of the block has an invalid length; the sender or the connection is faulty"
    )]
    Framing {
        /// The zero-based position of the entry.
        entry: u32,
    },
    /// An entry of a kind that this version does not know.
    #[error(
        "entry {entry} of the block is of unknown kind {kind}; upgrade this member to its \
         sender's version"
    )]
    UnknownKind {
        /// The zero-based position of the entry.
        entry: u32,
        /// The unknown kind code.
        kind: u8,
    },
}

impl Block {
    /// The maximum encoded size of a block.
    pub const BYTES_MAX: u64 = 256 << 20;

    /// The maximum size of an entry's body.
    pub const BODY_BYTES_MAX: u64 = Self::BYTES_MAX - wide(FRAME_BYTES);

    /// Parses bytes from a peer or a disk, and checks that they hold `count` entries.
    pub fn parse(first: Index, term: Term, count: u32, bytes: Bytes) -> Result<Self, Malformed> {
        Self::walk(first, count, &bytes, |_, _, _| {})?;
        Ok(Self { first, term, count, bytes })
    }

    /// Checks that `bytes` hold `count` entries, and calls `visit` with the index, kind and body of
    /// each. An error may follow some calls of `visit`; the caller must then discard their results.
    pub(crate) fn walk<'a>(
        first: Index,
        count: u32,
        bytes: &'a [u8],
        mut visit: impl FnMut(Index, EntryKind, &'a [u8]),
    ) -> Result<(), Malformed> {
        // Reject an empty block, an oversized one, and indexes that overflow. The other methods
        // rely on these limits, and would panic without them.
        if count == 0 {
            return Err(Malformed::Empty);
        }
        if wide(bytes.len()) > Self::BYTES_MAX {
            return Err(Malformed::TooLong(wide(bytes.len())));
        }
        if first.value().checked_add(u64::from(count)).is_none() {
            return Err(Malformed::IndexOverflow);
        }

        let mut left = bytes;
        for entry in 0..count {
            let length = entry_bytes(left).ok_or(Malformed::Framing { entry })?;
            let (encoded, rest) = left.split_at(length);

            let code = encoded[LENGTH_BYTES];
            let Some(kind) = EntryKind::from_code(code) else {
                return Err(Malformed::UnknownKind { entry, kind: code });
            };

            visit(first.plus(u64::from(entry)), kind, &encoded[FRAME_BYTES..]);
            left = rest;
        }

        // Reject bytes after the last entry. They mean that the count or a length is wrong.
        if left.is_empty() { Ok(()) } else { Err(Malformed::Framing { entry: count - 1 }) }
    }

    /// Creates a block from bytes whose framing has already been checked.
    pub(crate) fn new_unchecked(first: Index, term: Term, count: u32, bytes: Bytes) -> Self {
        assert!(count > 0, "a block holds at least one entry");
        Self { first, term, count, bytes }
    }

    /// Returns the index of the first entry.
    #[must_use]
    pub const fn first(&self) -> Index {
        self.first
    }

    /// Returns the term shared by all entries.
    #[must_use]
    pub const fn term(&self) -> Term {
        self.term
    }

    /// Returns the number of entries, which is at least 1.
    #[must_use]
    pub const fn count(&self) -> u32 {
        self.count
    }

    /// Returns the encoded entries, as they are stored and sent.
    #[must_use]
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the length of [`Self::bytes`].
    #[must_use]
    pub const fn bytes_len(&self) -> u64 {
        wide(self.bytes.len())
    }

    /// Returns the id of the last entry.
    #[must_use]
    pub fn last(&self) -> EntryId {
        EntryId::new(self.term, self.next().previous())
    }

    /// Returns the index after the last entry.
    #[must_use]
    pub const fn next(&self) -> Index {
        self.first.plus(self.count as u64)
    }

    /// Returns an iterator over the entries.
    #[inline]
    pub fn entries(&self) -> impl Iterator<Item = Entry> {
        self.borrowed_entries().map(|Entry { id, kind, incarnation, sequence, body }| Entry {
            id,
            kind,
            incarnation,
            sequence,
            body: self.bytes.slice_ref(body),
        })
    }

    /// Works like [`Self::entries`], but borrows the bodies. This avoids updating the reference
    /// count of the shared bytes for each entry.
    #[inline]
    pub fn borrowed_entries(&self) -> impl Iterator<Item = Entry<&[u8]>> {
        let mut left = &self.bytes[..];
        (0..self.count).map(move |position| {
            let bytes;
            (bytes, left) = left.split_at(LENGTH_BYTES + narrow(u64::from(u32_at(left, 0))));
            Entry {
                id: EntryId::new(self.term, self.first.plus(position.into())),
                kind: EntryKind::from_code(bytes[LENGTH_BYTES]).expect("checked by Block::parse"),
                incarnation: u64_at(bytes, LENGTH_BYTES + 1),
                sequence: u64_at(bytes, LENGTH_BYTES + 9),
                body: &bytes[FRAME_BYTES..],
            }
        })
    }

    /// Assigns a new first index and term. A leader uses this to append a forwarded block.
    #[must_use]
    pub fn at(self, first: Index, term: Term) -> Self {
        assert!(first.value().checked_add(u64::from(self.count)).is_some(), "an index overflows");
        Self { first, term, ..self }
    }

    /// Returns the entries in `from..to`. The range must be non-empty and within the block.
    #[must_use]
    pub fn slice(&self, from: Index, to: Index) -> Self {
        assert!(self.first <= from && to <= self.next(), "the slice must lie within the block");
        assert!(from < to, "a block holds at least one entry");

        let start = self.offset_of(0, from.since(self.first));
        let end = if to == self.next() {
            self.bytes.len()
        } else {
            self.offset_of(start, to.since(from))
        };

        let count = u32::try_from(to.since(from)).expect("a subrange of a block fits in u32");
        Self { first: from, term: self.term, count, bytes: self.bytes.slice(start..end) }
    }

    /// Returns the number and total size of the leading entries that fit into `bytes_max`. The
    /// first entry is always included.
    #[must_use]
    pub fn prefix(&self, bytes_max: u64) -> (u32, u64) {
        self.prefix_within(u64::from(self.count), bytes_max)
    }

    /// Works like [`Self::prefix`], with an additional limit of `count_max` entries.
    pub(crate) fn prefix_within(&self, count_max: u64, bytes_max: u64) -> (u32, u64) {
        if self.bytes_len() <= bytes_max && u64::from(self.count) <= count_max {
            return (self.count, self.bytes_len());
        }

        let mut count = 0;
        let mut end = 0;
        while count < self.count {
            let next = end + LENGTH_BYTES + narrow(u64::from(u32_at(&self.bytes, end)));
            if count > 0 && (wide(next) > bytes_max || u64::from(count) >= count_max) {
                break;
            }
            count += 1;
            end = next;
        }

        (count, wide(end))
    }

    /// Returns the byte offset reached by skipping `skip` entries from `offset`.
    fn offset_of(&self, mut offset: usize, skip: u64) -> usize {
        for _ in 0..skip {
            offset += LENGTH_BYTES + narrow(u64::from(u32_at(&self.bytes, offset)));
        }
        offset
    }
}

/// Returns the size of the first entry in `bytes`, or `None` if its length field is impossible.
#[inline]
fn entry_bytes(bytes: &[u8]) -> Option<usize> {
    if bytes.len() < FRAME_BYTES {
        return None;
    }

    let length = u64::from(u32_at(bytes, 0));
    if length < wide(FIXED_BYTES) || length > wide(bytes.len() - LENGTH_BYTES) {
        return None;
    }
    Some(LENGTH_BYTES + narrow(length))
}

/// An encoder for the entries of a block.
#[derive(Debug, Default)]
pub struct BlockBuilder {
    count: u32,
    bytes: Vec<u8>,
}

impl BlockBuilder {
    /// Creates an empty builder.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds an entry. The body must not exceed [`Block::BODY_BYTES_MAX`], and the block must not
    /// exceed [`Block::BYTES_MAX`]. Callers enforce much lower limits on proposals.
    pub fn push(&mut self, kind: EntryKind, incarnation: u64, sequence: u64, body: &[u8]) {
        self.push_parts(kind, incarnation, sequence, [&[], body]);
    }

    /// Like [`Self::push`], for a body that consists of a header and a payload.
    #[inline]
    pub fn push_parts(
        &mut self,
        kind: EntryKind,
        incarnation: u64,
        sequence: u64,
        [header, payload]: [&[u8]; 2],
    ) {
        let length = FRAME_BYTES + header.len() + payload.len();
        assert!(wide(self.bytes.len() + length) <= Block::BYTES_MAX, "a block grew too long");

        self.bytes.reserve(length);
        self.bytes.extend_from_slice(&field(length - LENGTH_BYTES).to_le_bytes());
        self.bytes.extend_from_slice(&[kind.code()]);
        self.bytes.extend_from_slice(&incarnation.to_le_bytes());
        self.bytes.extend_from_slice(&sequence.to_le_bytes());
        self.bytes.extend_from_slice(header);
        self.bytes.extend_from_slice(payload);
        self.count += 1;
    }

    /// Returns true if no entry has been added.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the number of entries.
    #[must_use]
    pub const fn count(&self) -> u32 {
        self.count
    }

    /// Returns the size of the encoded entries.
    #[must_use]
    pub fn bytes_len(&self) -> u64 {
        wide(self.bytes.len())
    }

    /// Returns the finished block. The builder must not be empty.
    #[must_use]
    pub fn finish(self, first: Index, term: Term) -> Block {
        assert!(self.count > 0, "a block holds at least one entry");
        let block = Block { first, term, count: self.count, bytes: self.bytes.into() };
        block.at(first, term)
    }
}

/// The size of an entry's length field. The length excludes the field itself.
const LENGTH_BYTES: usize = 4;

/// The size of the kind, incarnation and sequence fields.
const FIXED_BYTES: usize = 1 + 8 + 8;

/// The size of an entry without its body.
const FRAME_BYTES: usize = LENGTH_BYTES + FIXED_BYTES;
