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
        key.starts_with(self.prefix.as_bytes())
            && (self.revisions == Revisions::Identical || key != OWNER_KEY.as_bytes())
    }
}

/// A key that differs.
pub(super) struct Difference {
    problem: &'static str,
    /// The change to the target that copies the source's state.
    pub(super) repair: Change,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the key \"{}\" {}", self.repair.key().escape_ascii(), self.problem)
    }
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
    /// Compares each side at its revision.
    pub(super) fn new(
        (source, source_revision): (&'a Side, i64),
        (target, target_revision): (&'a Side, i64),
        scope: Scope<'a>,
    ) -> Self {
        let prefix = scope.prefix.as_bytes();
        let comparison = Comparison {
            source: Pairs::of_prefix(&source.client, prefix, source_revision),
            target: Pairs::of_prefix(&target.client, prefix, target_revision),
        };
        Self { source, target, scope, comparison, keys: 0 }
    }

    /// Compares the target with an empty source, so that each of its keys is a difference.
    pub(super) fn without_source(mut self) -> Self {
        self.comparison.source = Pairs::loaded(&self.source.client, Vec::new());
        self
    }

    pub(super) async fn next(&mut self) -> Result<Option<Difference>, Stop> {
        loop {
            match self.comparison.next().await {
                Ok(None) => return Ok(None),
                Ok(Some(versions)) if !self.scope.contains(versions.key()) => {}
                Ok(Some(versions)) => {
                    self.keys += u64::from(versions.source.is_some());
                    if let Some(problem) = self.problem(&versions) {
                        return Ok(Some(Difference { problem, repair: versions.repair() }));
                    }
                }
                Err(ReadError::Source(error)) => self.source.prepare_retry(error).await?,
                Err(ReadError::Target(error)) => self.target.prepare_retry(error).await?,
            }
        }
    }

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
