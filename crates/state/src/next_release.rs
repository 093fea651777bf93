//! An imaginary next release, for the test of upgrades. Only the feature `next-release` builds it.
//!
//! In this release, each entry names the member that proposed it, and the state keeps a hash of
//! those members. That needs three changes: to entries, to apply, and to checkpoints.
//!
//! **Invariant:** writing depends on the cluster version, and reading does not. Until the upgrade
//! is finalized, a member therefore produces exactly the bytes and the digests of the old release.

use std::io::{self, Read, Write};

use bytes::{Buf, Bytes};
use quorate_replica::{Command, Release, Version};

/// The release that has these changes.
pub(crate) const NEXT: Release = Release::CURRENT.next();

/// The key of the new field `fixed64 proposer = 1000`. A real release adds it to `entry.proto`.
const PROPOSER_KEY: [u8; 2] = [0xc1, 0x3e];

/// Adds the new field to an encoded entry. `version` is the proposer's cluster version, which can
/// only be lower than that at the entry's index.
#[must_use]
pub fn with_proposer(entry: Bytes, proposer: u64, version: Version) -> Bytes {
    if version.release < NEXT {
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
    pub(crate) fn apply(&mut self, command: &Command, version: Version) -> Command {
        let mut body = command.body.clone();
        let has_field = body.starts_with(&PROPOSER_KEY) && body.try_get_u16().is_ok();
        let proposer = if has_field { body.try_get_u64_le().unwrap_or(0) } else { 0 };
        if NEXT <= version.release {
            self.0 = (self.0 ^ proposer).wrapping_mul(31).wrapping_add(1);
        }
        Command { body, ..command.clone() }
    }

    /// Returns the contribution to the digest. It is 0 until the finalization.
    pub(crate) fn digest(self) -> u64 {
        self.0
    }

    /// Returns the new section of a checkpoint, if the cluster version has it.
    pub(crate) fn section(self, version: Version) -> Option<Self> {
        (NEXT <= version.release).then_some(self)
    }

    pub(crate) fn write(self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.0.to_le_bytes())
    }

    pub(crate) fn read(from: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = [0; size_of::<u64>()];
        from.read_exact(&mut bytes)?;
        Ok(Self(u64::from_le_bytes(bytes)))
    }
}
