//! The on-disk format of the identity file, segment headers and record headers
//! (`docs/internals/log-format.md`).
//!
//! This module does no I/O. The caller must check that a valid header is consistent with the rest
//! of the log.

use quorate_raft::{EntryId, HardState, Index, NodeId, Term};

use crate::error::FormatError;
use crate::options::Identity;

/// The format version of a segment.
pub(crate) const VERSION: u32 = 2;

/// The format version of the whole data directory, which the identity file records. It increases
/// whenever the format of any file changes. A directory of another version is rejected.
pub(crate) const DIRECTORY_VERSION: u32 = 6;

/// The name of the identity file.
pub const IDENTITY_FILE: &str = "identity";

/// The name of the identity file while it is being written.
pub(crate) const IDENTITY_FILE_NEW: &str = "identity.new";

/// The name of the old identity file while a damaged log is being replaced.
pub const QUARANTINE_FILE: &str = "identity.set-aside";

/// The name of the file that records the durable end of the log at the last clean shutdown.
pub(crate) const SEAL_FILE: &str = "sealed";

pub(crate) const IDENTITY_BYTES: usize = 64;

pub(crate) const SEGMENT_HEADER_BYTES: usize = 128;

pub(crate) const RECORD_HEADER_BYTES: usize = 64;

/// The alignment of records, in bytes.
pub(crate) const ALIGNMENT: u64 = 8;

pub(crate) fn segment_name(number: u32) -> String {
    format!("log-{number:016x}.seg")
}

/// Returns the number of the segment named `name`, or `None` for other files.
#[must_use]
pub fn segment_number(name: &str) -> Option<u32> {
    let digits = name.strip_prefix("log-")?.strip_suffix(".seg")?;
    let number = u32::from_str_radix(digits, 16).ok()?;
    (segment_name(number) == name).then_some(number)
}

/// A segment number and an offset in that segment. Positions sort in write order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position(u64);

impl Position {
    /// The position before all records.
    pub(crate) const ZERO: Self = Self(0);

    pub(crate) const fn new(segment: u32, offset: u32) -> Self {
        Self(((segment as u64) << 32) | offset as u64)
    }

    /// Returns the segment number. Numbers start at 1.
    pub(crate) fn segment(self) -> u32 {
        u32::try_from(self.0 >> 32).expect("the upper half fits in u32")
    }

    pub(crate) const fn offset(self) -> u64 {
        self.0 & 0xffff_ffff
    }

    /// Returns the position `bytes` further into the same segment.
    pub(crate) fn plus(self, bytes: u64) -> Self {
        let offset = u32::try_from(self.offset() + bytes).expect("a segment is bounded");
        Self::new(self.segment(), offset)
    }
}

/// A random number that the log receives at its creation, and that no client can read.
///
/// The salt is mixed into the checksum of each record header. After damage, recovery searches for
/// the next valid header. Without the salt, it would accept a forged header that a client has
/// stored inside a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Salt(pub(crate) u32);

/// Returns the on-disk size of a record with a body of `body` bytes, including padding.
pub(crate) const fn record_bytes(body: u64) -> u64 {
    (RECORD_HEADER_BYTES as u64 + body).next_multiple_of(ALIGNMENT)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordKind {
    /// The first record of an incarnation, which begins each time the log is opened. This record is
    /// durable before any further record is written.
    Opened,
    /// A term and vote.
    HardState,
    /// A block of entries.
    Block,
    /// A record that proves that all earlier records are durable. The next record overwrites the
    /// marker.
    Marker,
    /// A reset: all earlier entries are discarded, and the log continues after a given entry.
    Base,
    /// Zeros up to the end of a page, so that the next batch does not write that page again.
    Padding,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    /// The salt of the log. It is stored only as a part of the checksum.
    pub(crate) salt: Salt,
    pub(crate) kind: RecordKind,
    /// The record's own position, stored to detect misdirected writes.
    pub(crate) position: Position,
    /// The durable end of the log when this record was written.
    pub(crate) synced: Position,
    /// A lower bound of the segment's durable length when the record was written. Recovery uses it
    /// to detect a truncated file. The lowest byte is not stored.
    pub(crate) length_synced: u32,
    /// The incarnation that wrote the record. It never decreases along the log.
    pub(crate) incarnation: u32,
    /// The length of the body, without padding.
    pub(crate) body_bytes: u32,
    pub(crate) body_crc: u32,
    /// The number of entries, or the flags of a hard state.
    pub(crate) count: u32,
    /// The index of a block's first entry, or the index of a reset's base. In a hard state record,
    /// this field holds the number of the member voted for. The record's body then holds that
    /// member's directory id, unless the id is 0.
    pub(crate) first: u64,
    /// The term of the entries, of the base or of the hard state.
    pub(crate) term: u64,
}

impl RecordHeader {
    /// Returns true for the marker that ends a finished segment. Such a marker is written after the
    /// next segment is durable, so its `synced` lies in a later segment than the marker itself.
    /// That is true of no other record.
    pub(crate) fn is_final_marker(&self) -> bool {
        self.position.segment() < self.synced.segment()
    }

    /// Returns the header of a record without a body or a position.
    pub(crate) const fn blank(kind: RecordKind, incarnation: u32, salt: Salt) -> Self {
        Self {
            salt,
            kind,
            position: Position::ZERO,
            synced: Position::ZERO,
            length_synced: 0,
            incarnation,
            body_bytes: 0,
            body_crc: 0,
            count: 0,
            first: 0,
            term: 0,
        }
    }

    pub(crate) fn encode(&self) -> [u8; RECORD_HEADER_BYTES] {
        let mut bytes = [0; RECORD_HEADER_BYTES];
        bytes[0..4].copy_from_slice(&RECORD_MAGIC);
        bytes[8] = match self.kind {
            RecordKind::Opened => 1,
            RecordKind::HardState => 2,
            RecordKind::Block => 3,
            RecordKind::Marker => 4,
            RecordKind::Base => 5,
            RecordKind::Padding => 6,
        };

        bytes[9..12].copy_from_slice(&self.length_synced.to_le_bytes()[1..]);
        put_u64(&mut bytes, 16, self.position.0);
        put_u64(&mut bytes, 24, self.synced.0);
        put_u32(&mut bytes, 32, self.incarnation);
        put_u32(&mut bytes, 36, self.body_bytes);
        put_u32(&mut bytes, 40, self.body_crc);
        put_u32(&mut bytes, 44, self.count);
        put_u64(&mut bytes, 48, self.first);
        put_u64(&mut bytes, 56, self.term);

        let crc = crc32c::crc32c(&bytes[8..]);
        put_u32(&mut bytes, 4, crc ^ self.salt.0);
        bytes
    }

    /// Decodes a header, and checks that it is valid and was written for `position` in the log
    /// with this `salt`.
    pub(crate) fn decode(
        bytes: &[u8],
        position: Position,
        salt: Salt,
    ) -> Result<Self, FormatError> {
        let bytes = &bytes[..bytes.len().min(RECORD_HEADER_BYTES)];
        if bytes.len() < RECORD_HEADER_BYTES || bytes[0..4] != RECORD_MAGIC {
            return Err(blank_or_bad(bytes));
        }
        if Self::implied_salt(bytes) != salt {
            return Err(FormatError::Checksum);
        }

        // Check the position that the header records. A misdirected write has a valid checksum, so
        // nothing else would reveal it.
        if Position(u64_at(bytes, 16)) != position {
            return Err(FormatError::Misplaced);
        }

        // The header is intact, so an unknown kind comes from a later version and not from damage.
        let kind = match bytes[8] {
            1 => RecordKind::Opened,
            2 => RecordKind::HardState,
            3 => RecordKind::Block,
            4 => RecordKind::Marker,
            5 => RecordKind::Base,
            6 => RecordKind::Padding,
            0 | 7.. => return Err(FormatError::Kind),
        };

        // These bytes are reserved for a group number in later versions.
        if bytes[12..16] != [0; 4] {
            return Err(FormatError::Kind);
        }

        Ok(Self {
            salt,
            kind,
            position,
            synced: Position(u64_at(bytes, 24)),
            length_synced: u32_at(bytes, 8) & !0xff,
            incarnation: u32_at(bytes, 32),
            body_bytes: u32_at(bytes, 36),
            body_crc: u32_at(bytes, 40),
            count: u32_at(bytes, 44),
            first: u64_at(bytes, 48),
            term: u64_at(bytes, 56),
        })
    }

    /// Returns the only salt with which the checksum of these 64 header bytes is valid.
    pub(crate) fn implied_salt(bytes: &[u8]) -> Salt {
        Salt(u32_at(bytes, 4) ^ crc32c::crc32c(&bytes[8..]))
    }

    /// Returns the on-disk size of the record.
    pub(crate) fn bytes(&self) -> u64 {
        record_bytes(u64::from(self.body_bytes))
    }

    /// Decodes the hard state of a [`RecordKind::HardState`] record.
    pub(crate) fn hard_state(&self, body: &[u8]) -> Result<HardState, FormatError> {
        assert_eq!(self.kind, RecordKind::HardState, "the record must be a hard state");
        let directory = match body {
            [] => 0,
            _ => u64::from_le_bytes(body.try_into().map_err(|_| FormatError::OutOfOrder)?),
        };
        Ok(hard_state(self.term, self.count, NodeId::new(self.first).in_directory(directory)))
    }

    /// Returns true if `bytes` may start a header. This is a cheap filter for [`Self::decode`].
    pub(crate) fn may_begin(bytes: &[u8]) -> bool {
        bytes.starts_with(&RECORD_MAGIC)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) identity: Identity,
    /// A copy of the log's salt, for a salvage that lacks the identity file.
    pub(crate) salt: Salt,
    pub(crate) number: u32,
    /// The incarnation that wrote the header.
    pub(crate) incarnation: u32,
    /// The end of the previous segment, stored to detect missing records between the two.
    pub(crate) previous_end: Position,
    /// The durable end of the log when this segment was started.
    pub(crate) synced: Position,
    /// The last entry before this segment.
    pub(crate) last: EntryId,
    /// The hard state before this segment, repeated here so that earlier segments can be removed.
    pub(crate) hard_state: HardState,
}

impl SegmentHeader {
    // The offsets of the fields, as in `docs/internals/log-format.md`.
    const CHECKSUM_AT: usize = 8;
    const VERSION_AT: usize = 12;
    const CLUSTER_AT: usize = 16;
    const MEMBER_AT: usize = 24;
    const NUMBER_AT: usize = 32;
    const INCARNATION_AT: usize = 36;
    const PREVIOUS_END_AT: usize = 40;
    const SYNCED_AT: usize = 48;
    const LAST_INDEX_AT: usize = 56;
    const LAST_TERM_AT: usize = 64;
    const TERM_AT: usize = 72;
    const VOTE_AT: usize = 80;
    const FLAGS_AT: usize = 88;
    const VOTE_DIRECTORY_AT: usize = 96;
    const DIRECTORY_AT: usize = 104;
    const SALT_AT: usize = 112;

    pub(crate) fn encode(&self) -> [u8; SEGMENT_HEADER_BYTES] {
        let mut bytes = [0; SEGMENT_HEADER_BYTES];
        bytes[0..8].copy_from_slice(&SEGMENT_MAGIC);
        put_u32(&mut bytes, Self::VERSION_AT, VERSION);
        put_u64(&mut bytes, Self::CLUSTER_AT, self.identity.cluster);
        put_u64(&mut bytes, Self::MEMBER_AT, self.identity.member);
        put_u32(&mut bytes, Self::NUMBER_AT, self.number);
        put_u32(&mut bytes, Self::INCARNATION_AT, self.incarnation);
        put_u64(&mut bytes, Self::PREVIOUS_END_AT, self.previous_end.0);
        put_u64(&mut bytes, Self::SYNCED_AT, self.synced.0);
        put_u64(&mut bytes, Self::LAST_INDEX_AT, self.last.index.value());
        put_u64(&mut bytes, Self::LAST_TERM_AT, self.last.term.value());
        put_u64(&mut bytes, Self::TERM_AT, self.hard_state.term.value());

        let vote = self.hard_state.voted_for.unwrap_or_default();
        put_u64(&mut bytes, Self::VOTE_AT, vote.value());
        put_u32(&mut bytes, Self::FLAGS_AT, hard_state_flags(self.hard_state));
        put_u64(&mut bytes, Self::VOTE_DIRECTORY_AT, vote.directory());
        put_u64(&mut bytes, Self::DIRECTORY_AT, self.identity.directory);
        put_u32(&mut bytes, Self::SALT_AT, self.salt.0);

        let crc = crc32c::crc32c(&bytes[Self::VERSION_AT..]);
        put_u32(&mut bytes, Self::CHECKSUM_AT, crc);
        bytes
    }

    /// Decodes a header, and checks that it is valid and was written for segment `number`.
    pub(crate) fn decode(bytes: &[u8], number: u32) -> Result<Self, FormatError> {
        let bytes = &bytes[..bytes.len().min(SEGMENT_HEADER_BYTES)];
        if bytes.len() < SEGMENT_HEADER_BYTES {
            return Err(blank_or_bad(bytes));
        }
        check_file_header(bytes, SEGMENT_MAGIC, VERSION)?;

        // Check the number that the header records. A copied or renamed segment has a valid
        // checksum, so nothing else would reveal it.
        if u32_at(bytes, Self::NUMBER_AT) != number {
            return Err(FormatError::Misplaced);
        }

        let last_term = Term::new(u64_at(bytes, Self::LAST_TERM_AT));
        let last_index = Index::new(u64_at(bytes, Self::LAST_INDEX_AT));

        let term = u64_at(bytes, Self::TERM_AT);
        let flags = u32_at(bytes, Self::FLAGS_AT);
        let vote = NodeId::new(u64_at(bytes, Self::VOTE_AT))
            .in_directory(u64_at(bytes, Self::VOTE_DIRECTORY_AT));

        let identity = Identity {
            cluster: u64_at(bytes, Self::CLUSTER_AT),
            member: u64_at(bytes, Self::MEMBER_AT),
            directory: u64_at(bytes, Self::DIRECTORY_AT),
        };
        Ok(Self {
            identity,
            salt: Salt(u32_at(bytes, Self::SALT_AT)),
            number,
            incarnation: u32_at(bytes, Self::INCARNATION_AT),
            previous_end: Position(u64_at(bytes, Self::PREVIOUS_END_AT)),
            synced: Position(u64_at(bytes, Self::SYNCED_AT)),
            last: EntryId::new(last_term, last_index),
            hard_state: hard_state(term, flags, vote),
        })
    }
}

/// The content of the identity file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IdentityFile {
    pub(crate) identity: Identity,
    pub(crate) salt: Salt,
}

impl IdentityFile {
    pub(crate) fn encode(self) -> [u8; IDENTITY_BYTES] {
        let mut bytes = [0; IDENTITY_BYTES];
        bytes[0..8].copy_from_slice(&IDENTITY_MAGIC);
        put_u32(&mut bytes, 12, DIRECTORY_VERSION);
        put_u64(&mut bytes, 16, self.identity.cluster);
        put_u64(&mut bytes, 24, self.identity.member);
        put_u64(&mut bytes, 32, self.identity.directory);
        put_u32(&mut bytes, 40, self.salt.0);

        let crc = crc32c::crc32c(&bytes[12..]);
        put_u32(&mut bytes, 8, crc);
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        if bytes.len() < IDENTITY_BYTES {
            return Err(FormatError::Checksum);
        }

        let bytes = &bytes[..IDENTITY_BYTES];
        check_file_header(bytes, IDENTITY_MAGIC, DIRECTORY_VERSION)?;
        let [cluster, member, directory] = [16, 24, 32].map(|at| u64_at(bytes, at));
        Ok(Self {
            identity: Identity { cluster, member, directory },
            salt: Salt(u32_at(bytes, 40)),
        })
    }
}

/// Checks the magic, checksum and version of a file. These three fields must have the same offsets
/// in all format versions.
fn check_file_header(bytes: &[u8], magic: [u8; 8], known: u32) -> Result<(), FormatError> {
    if bytes[0..8] != magic {
        return Err(blank_or_bad(bytes));
    }
    if u32_at(bytes, 8) != crc32c::crc32c(&bytes[12..]) {
        return Err(FormatError::Checksum);
    }

    match u32_at(bytes, 12) {
        version if version == known => Ok(()),
        version => Err(FormatError::Version(version)),
    }
}

/// Returns the error for bytes that are not a header.
fn blank_or_bad(bytes: &[u8]) -> FormatError {
    if bytes.iter().all(|&byte| byte == 0) { FormatError::Blank } else { FormatError::Checksum }
}

/// The hard state flag that is set if the member has voted.
const HAS_VOTE: u32 = 1;

fn hard_state(term: u64, flags: u32, vote: NodeId) -> HardState {
    HardState { term: Term::new(term), voted_for: (flags & HAS_VOTE != 0).then_some(vote) }
}

pub(crate) fn hard_state_flags(state: HardState) -> u32 {
    if state.voted_for.is_some() { HAS_VOTE } else { 0 }
}

const IDENTITY_MAGIC: [u8; 8] = *b"quorid\r\n";
const SEGMENT_MAGIC: [u8; 8] = *b"quorlg\r\n";
const RECORD_MAGIC: [u8; 4] = *b"qRe\xc1";

/// Converts an in-memory length to `u64`.
pub(crate) const fn wide(length: usize) -> u64 {
    const { assert!(usize::BITS <= u64::BITS) }
    length as u64
}

/// Converts a length or offset to `usize`. The caller must have checked that it fits.
#[inline]
pub(crate) fn narrow(length: u64) -> usize {
    usize::try_from(length).expect("a length was checked against a limit that fits into memory")
}

/// Converts a length to a 32-bit field. The caller must have checked that it fits.
pub(crate) fn field(length: usize) -> u32 {
    u32::try_from(length).expect("a length was checked against a limit that fits into its field")
}

/// Reads the little-endian 32-bit field at `offset`.
#[inline]
pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    let mut field = [0; 4];
    field.copy_from_slice(&bytes[offset..offset + 4]);
    u32::from_le_bytes(field)
}

/// Reads the little-endian 64-bit field at `offset`.
#[inline]
pub(crate) fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    let mut field = [0; 8];
    field.copy_from_slice(&bytes[offset..offset + 8]);
    u64::from_le_bytes(field)
}

/// Writes a 32-bit field at `offset`.
pub(crate) fn put_u32(bytes: &mut [u8], offset: usize, value: u32) {
    bytes[offset..offset + 4].copy_from_slice(&value.to_le_bytes());
}

/// Writes a 64-bit field at `offset`.
pub(crate) fn put_u64(bytes: &mut [u8], offset: usize, value: u64) {
    bytes[offset..offset + 8].copy_from_slice(&value.to_le_bytes());
}
