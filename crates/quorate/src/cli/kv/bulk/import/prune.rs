//! `import --prune`: the deletion of the keys that a file no longer has.
//!
//! **Invariant:** a key is deleted only if it has no lease, and has not changed since the command
//! began. Any other key may belong to a running program.

use std::ffi::OsString;

use bytes::Bytes;
use quorate_client::{Client, Error, RangeOptions};

use super::source::KeySet;
use crate::cli::argument;
use crate::cli::failure::Failure;
use crate::cli::kv::bulk::change::Change;
use crate::cli::kv::bulk::pairs::Pairs;
use crate::cli::kv::bulk::write::{Write, Writer};
use crate::cli::output::{Style, cell};

/// The number of deletions that are collected before they are sent.
const PART_KEYS_MAX: usize = 1000;

/// The keys that an import may delete.
pub(super) struct Prune {
    pub(super) prefix: Bytes,
    /// The revision at which the command began.
    revision: i64,
}

/// A key below the prefix that the file lacks.
pub(super) enum Surplus {
    Obsolete(Write),
    /// The key has a lease, or has changed since the command began.
    Spared(Bytes),
}

/// The numbers of the keys that the file lacks.
#[derive(Clone, Copy)]
pub(super) struct Pruned {
    pub(super) deleted: usize,
    pub(super) spared: usize,
}

impl Prune {
    /// Checks the prefix, and records the cluster's revision.
    pub(super) async fn begin(client: &Client, prefix: OsString) -> Result<Self, Failure> {
        // `app` would also select `apple`, and an unset variable would select all keys.
        let prefix = argument::bytes(prefix);
        if prefix.len() < 2 || !prefix.last().is_some_and(u8::is_ascii_punctuation) {
            return Err(Failure::usage(format!(
                "--prune '{}' could delete the keys of others; give a name that ends with its \
                 separator, such as --prune app/",
                cell(&prefix, Style::Plain)
            )));
        }

        let response = client.get(prefix.clone(), RangeOptions::new().count_only()).await?;
        Ok(Self { prefix, revision: response.header.unwrap_or_default().revision })
    }

    /// Returns the failure for a file that has no key below the prefix.
    pub(super) fn refusal(&self, name: &str) -> Failure {
        let prefix = cell(&self.prefix, Style::Plain);
        Failure::new(format!(
            "{name} has no key below '{prefix}', so --prune would delete all of those; nothing was \
             changed. If its keys belong there, add --prefix '{prefix}'"
        ))
    }

    /// Returns the next key of `pairs` that the file lacks.
    pub(super) async fn next_surplus(
        &self,
        pairs: &mut Pairs<'_>,
        file: &KeySet,
    ) -> Result<Option<Surplus>, Error> {
        while let Some(pair) = pairs.next().await? {
            if file.contains(&pair.key) {
                continue;
            }

            // The copy keeps a pending deletion from holding its whole page in memory.
            let key = Bytes::copy_from_slice(&pair.key);
            if pair.lease != 0 || self.revision < pair.mod_revision {
                return Ok(Some(Surplus::Spared(key)));
            }

            let write = Write { change: Change::Delete(key), expected: Some(pair.mod_revision) };
            return Ok(Some(Surplus::Obsolete(write)));
        }

        Ok(None)
    }

    /// Deletes the obsolete keys.
    pub(super) async fn run(&self, client: &Client, file: &KeySet) -> Result<Pruned, Failure> {
        let mut pairs = Pairs::of_prefix(client, &self.prefix, 0);
        let mut writer = Writer::new(client, None);
        let mut spared = 0;

        let mut part = Vec::new();
        let unlisted = |error| Failure::new(format!("{error}. Repeat the command"));
        while let Some(surplus) = self.next_surplus(&mut pairs, file).await.map_err(unlisted)? {
            match surplus {
                Surplus::Obsolete(write) => part.push(write),
                Surplus::Spared(_) => spared += 1,
            }

            if part.len() == PART_KEYS_MAX {
                writer.apply(&std::mem::take(&mut part)).await?;
            }
        }
        writer.apply(&part).await?;

        let deleted = writer.written();
        let skipped = writer.finish();
        skipped.check_refusals()?;

        // A key that has changed after its listing fails the condition of its deletion.
        Ok(Pruned { deleted, spared: spared + skipped.count() })
    }
}
