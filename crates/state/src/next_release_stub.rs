//! The empty variant of `next_release.rs`, for every build without the feature `next-release`.
//!
//! It has the same interface, so that its callers need no `cfg`. It changes no entry, digest or
//! checkpoint.

use std::borrow::Cow;
use std::io;

use bytes::Bytes;
use quorate_replica::{Command, Release, Version};

use crate::snapshot::sections::{Output, Section};

/// The newest release that this build supports.
pub(crate) const NEWEST: Release = Release::CURRENT;

/// Returns the entry unchanged, without calling `_version`.
#[must_use]
pub fn with_proposer(entry: Bytes, _proposer: u64, _version: impl FnOnce() -> Version) -> Bytes {
    entry
}

/// The state of the next release, which is empty in this build.
#[derive(Clone, Copy, Debug, Default)]
pub struct Proposers {}

impl Proposers {
    /// Returns the command unchanged, so that apply stops at a field of a later release.
    pub(crate) fn apply<'a>(&mut self, command: &'a Command, _: Version) -> Cow<'a, Command> {
        Cow::Borrowed(command)
    }

    /// Returns 0, which leaves the digest unchanged.
    pub(crate) fn digest(self) -> u64 {
        0
    }

    /// Returns `None`, because no cluster version of this build has the section.
    pub(crate) fn section(self, _: Version) -> Option<Self> {
        None
    }

    /// Writes nothing.
    pub(crate) fn write_section(self, _: &mut Output<'_>) -> io::Result<()> {
        Ok(())
    }

    /// Returns `None`, so that the caller rejects the section as unknown.
    pub(crate) fn read_section(_: &mut Section<'_>) -> io::Result<Option<Self>> {
        Ok(None)
    }
}
