//! An imaginary next release, for the test of upgrades. Only the feature `next-release` builds it.
//! Other builds use `next_release_stub.rs`, which must have the same interface.
//!
//! In this release, each entry names the member that proposed it, and the state keeps a hash of
//! those members. That needs three changes: to entries, to apply, and to checkpoints.
//!
//! **Invariant:** writing depends on the cluster version, and reading does not. Until the upgrade
//! is finalized, a member therefore produces exactly the bytes and the digests of the old release.

use std::borrow::Cow;
use std::io;

use bytes::{Buf, Bytes};
use quorate_replica::{Command, Release, Version};

use crate::snapshot::sections::{self, Label, Output, Section};

/// The release that has these changes.
const NEXT: Release = Release::CURRENT.next();

/// The newest release that this build supports.
pub(crate) const NEWEST: Release = NEXT;

/// The key of the new field `fixed64 proposer = 1000`. A real release adds it to `entry.proto`.
const PROPOSER_KEY: [u8; 2] = [0xc1, 0x3e];

/// The new section of a checkpoint.
const PROPOSERS: Label<'_> = Label { name: "proposers", version: 1 };

/// Adds the new field to an encoded entry. `version` returns the proposer's cluster version, which
/// can only be lower than that at the entry's index.
#[must_use]
pub fn with_proposer(entry: Bytes, proposer: u64, version: impl FnOnce() -> Version) -> Bytes {
    if version().release < NEXT {
        return entry;
    }

    [&PROPOSER_KEY[..], &proposer.to_le_bytes(), &entry].concat().into()
}

/// The new part of the state: a hash of the proposers of all entries since the finalization.
#[derive(Clone, Copy, Debug, Default)]
pub struct Proposers(u64);

impl Proposers {
    /// Applies the new field, which an entry may lack at any version. Returns the remaining entry,
    /// so that a session recognizes the retry of a request from before the finalization.
    pub(crate) fn apply<'a>(&mut self, command: &'a Command, version: Version) -> Cow<'a, Command> {
        let mut body = command.body.clone();
        let proposer = take_proposer(&mut body).unwrap_or(0);

        if NEXT <= version.release {
            self.0 = (self.0 ^ proposer).wrapping_mul(31).wrapping_add(1);
        }

        Cow::Owned(Command { body, ..command.clone() })
    }

    /// Returns the contribution to the digest. It is 0 until the finalization.
    pub(crate) fn digest(self) -> u64 {
        self.0
    }

    /// Returns the new section of a checkpoint, if the cluster version has it.
    pub(crate) fn section(self, version: Version) -> Option<Self> {
        (NEXT <= version.release).then_some(self)
    }

    /// Writes the new section.
    pub(crate) fn write_section(self, out: &mut Output<'_>) -> io::Result<()> {
        sections::write(out, PROPOSERS, |out| out.write_all(&self.0.to_le_bytes()))
    }

    /// Reads the new section. Returns `None` for any other section, and leaves it unread.
    pub(crate) fn read_section(section: &mut Section<'_>) -> io::Result<Option<Self>> {
        if section.label() != PROPOSERS {
            return Ok(None);
        }

        let hash = u64::from_le_bytes(sections::read_array(section)?);
        Ok(Some(Self(hash)))
    }
}

/// Removes the new field from the start of an encoded entry, and returns its value.
fn take_proposer(entry: &mut Bytes) -> Option<u64> {
    if !entry.starts_with(&PROPOSER_KEY) {
        return None;
    }

    entry.advance(PROPOSER_KEY.len());
    entry.try_get_u64_le().ok()
}
