//! The names within an archive.
//!
//! Each name ends with a tag of the key, so nobody else can invent one. A listing therefore shows
//! only objects that a leader has uploaded, although their content may have changed since.

use std::ops::RangeInclusive;

use quorate_proto::entry::RestorablePeriod;

use crate::Key;

/// The end of a manifest's name. The beginning is the name of its folder.
pub(crate) const MANIFEST: &str = ".manifest";

/// Returns the name of the archive with an id.
pub(crate) fn archive_name(id: u64, key: &dyn Key) -> String {
    format!("{id:016x}-{}", key.id())
}

/// Returns the id in the name of an archive.
pub(crate) fn id_of(name: &str) -> Option<u64> {
    let (id, _) = name.split_once('-')?;
    u64::from_str_radix(id, 16).ok()
}

/// Returns the id of the key, if `name` is that of an archive.
pub(crate) fn key_of(name: &str) -> Option<&str> {
    let is_hex = |text: &str, digits| {
        text.len() == digits && text.bytes().all(|digit| digit.is_ascii_hexdigit())
    };
    let (id, key) = name.split_once('-')?;
    (is_hex(id, 16) && (key == "plain" || is_hex(key, 8))).then_some(key)
}

/// Returns true if `name` is that of an archive, such as `5f0c81d2a7e94b36-9a41c07e`.
#[must_use]
pub fn is_archive_name(name: &str) -> bool {
    key_of(name).is_some()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// The parts of one state.
    Checkpoint,
    /// Log objects that one leader has uploaded in sequence.
    Segment,
    /// The parts of one value file, which several checkpoints may use.
    Values,
}

impl Kind {
    fn parse(word: &str) -> Option<Self> {
        [Self::Checkpoint, Self::Segment, Self::Values].into_iter().find(|kind| kind.word() == word)
    }

    fn word(self) -> &'static str {
        match self {
            Self::Checkpoint => "checkpoint",
            Self::Segment => "log",
            Self::Values => "values",
        }
    }
}

/// A checkpoint, a segment or a value file. Folders are ordered by their indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Folder {
    /// The first entry of a segment, or else the last one of the captured state.
    pub(crate) index: u64,
    /// The archive's uptime at the creation. See `ArchiveRecord::uptime_ms`.
    pub(crate) uptime_ms: u64,
    pub(crate) kind: Kind,
    /// The id of the term whose leader writes the folder.
    pub(crate) term: u64,
    /// The store's revision at the creation.
    pub(crate) revision: i64,
    /// A random number, so that two attempts never share a folder.
    pub(crate) nonce: u32,
}

impl Folder {
    /// Returns true if this is the checkpoint with which a period begins.
    pub(crate) fn begins(self, period: &RestorablePeriod) -> bool {
        self.index == period.first_index && self.nonce == period.checkpoint
    }

    /// Returns the name without its tag.
    pub(super) fn stem(self) -> String {
        let Self { index, uptime_ms, kind, term, revision, nonce } = self;
        format!("{term:016x}-{}-{index}-{revision}-{uptime_ms}-{nonce:08x}", kind.word())
    }

    pub(super) fn parse(stem: &str) -> Option<Self> {
        let parts = Vec::from_iter(stem.split('-'));
        let [term, kind, index, revision, uptime_ms, nonce] = parts[..] else { return None };
        Some(Self {
            index: parse_index(index)?,
            uptime_ms: uptime_ms.parse().ok()?,
            kind: Kind::parse(kind)?,
            term: u64::from_str_radix(term, 16).ok()?,
            revision: revision.parse().ok()?,
            nonce: u32::from_str_radix(nonce, 16).ok()?,
        })
    }
}

/// Consecutive entries in a segment. Objects are ordered by their first entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogObject {
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// The stored size.
    pub(crate) bytes: u64,
    pub(crate) segment: Folder,
}

impl LogObject {
    pub(crate) fn entries(self) -> RangeInclusive<u64> {
        self.first..=self.last
    }

    /// Returns the name without its tag.
    pub(super) fn stem(self) -> String {
        format!("{:012}-{}-{}", self.first, self.last, self.bytes)
    }

    pub(super) fn parse(segment: Folder, stem: &str) -> Option<Self> {
        let parts = Vec::from_iter(stem.split('-'));
        let [first, last, bytes] = parts[..] else { return None };
        let object = Self {
            first: parse_index(first)?,
            last: parse_index(last)?,
            bytes: bytes.parse().ok()?,
            segment,
        };
        (1..=object.last).contains(&object.first).then_some(object)
    }
}

/// Parses an index. Anyone can tag a name in an archive without a key, so the bound prevents an
/// overflow.
fn parse_index(text: &str) -> Option<u64> {
    text.parse().ok().filter(|index| *index < 1 << 62)
}
