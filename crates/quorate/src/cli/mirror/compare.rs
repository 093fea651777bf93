//! The comparison of both sides at fixed revisions, with one page of each side in memory.

use std::fmt;

use super::side::Side;
use super::{OWNER_KEY, Revisions, Stop};
use crate::cli::kv::bulk::change::Change;
use crate::cli::kv::bulk::pairs::{Comparison, Pairs, ReadError, Versions};

/// The keys and fields that the mirror keeps equal.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) prefix: &'a str,
    pub(super) revisions: Revisions,
}

impl Scope<'_> {
    pub(super) fn contains(self, key: &[u8]) -> bool {
        // In a plain copy, the owner key belongs to the mirror, and not to the copied data.
        let is_own_key = self.revisions == Revisions::Different && key == OWNER_KEY.as_bytes();
        key.starts_with(self.prefix.as_bytes()) && !is_own_key
    }
}

/// A key that differs.
pub(super) struct Difference {
    problem: &'static str,
    /// The change to the target that copies the source's state.
    pub(super) repair: Change,
    /// True if that change replaces or deletes a key of the target.
    pub(super) is_destructive: bool,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the key \"{}\" {}", self.repair.key().escape_ascii(), self.problem)
    }
}

/// One side, and the revision at which it is compared.
#[derive(Clone, Copy)]
pub(super) struct SideAt<'a> {
    pub(super) side: &'a Side,
    pub(super) revision: i64,
}

/// A pass over both sides that finds their differences. It retries while a side is unavailable.
pub(super) struct Differences<'a> {
    source: &'a Side,
    target: &'a Side,
    scope: Scope<'a>,
    comparison: Comparison<'a>,
    /// The number of the source's keys that have been compared.
    pub(super) keys: u64,
}

impl<'a> Differences<'a> {
    pub(super) fn new(source: SideAt<'a>, target: SideAt<'a>, scope: Scope<'a>) -> Self {
        let prefix = scope.prefix.as_bytes();
        let comparison = Comparison {
            source: Pairs::of_prefix(&source.side.client, prefix, source.revision),
            target: Pairs::of_prefix(&target.side.client, prefix, target.revision),
        };

        Self { source: source.side, target: target.side, scope, comparison, keys: 0 }
    }

    /// Compares the target with an empty source, so that each of its keys is a difference.
    pub(super) fn without_source(mut self) -> Self {
        self.comparison.source = Pairs::loaded(&self.source.client, Vec::new());
        self
    }

    /// Returns the next key that differs, or `None` at the end of the pass.
    pub(super) async fn next(&mut self) -> Result<Option<Difference>, Stop> {
        while let Some(versions) = self.next_versions().await? {
            if !self.scope.contains(versions.key()) {
                continue;
            }

            if versions.source.is_some() {
                self.keys += 1;
            }
            if let Some(problem) = self.problem(&versions) {
                let is_destructive = versions.target.is_some();
                return Ok(Some(Difference { problem, repair: versions.repair(), is_destructive }));
            }
        }

        Ok(None)
    }

    /// Returns the next key of either side. It retries while a side is unavailable.
    async fn next_versions(&mut self) -> Result<Option<Versions>, Stop> {
        loop {
            match self.comparison.next().await {
                Ok(versions) => return Ok(versions),
                Err(ReadError::Source(error)) => self.source.prepare_retry(error).await?,
                Err(ReadError::Target(error)) => self.target.prepare_retry(error).await?,
            }
        }
    }

    /// Describes the difference between the sides' versions of a key, if there is one.
    fn problem(&self, Versions { source, target }: &Versions) -> Option<&'static str> {
        let Some(source) = source else { return Some("exists only in the target") };

        let has_revisions = self.scope.revisions == Revisions::Identical;
        match target {
            None => Some("is missing in the target"),
            Some(target) if target.value != source.value => Some("has another value"),
            Some(target) if target.lease != source.lease => Some("has another lease"),
            Some(target) if has_revisions && target != source => Some("has other revisions"),
            Some(_) => None,
        }
    }
}
