//! `del`: deletes a key or a range of keys.

use std::ffi::OsString;

use clap::Args;
use quorate_client::message::DeleteRangeResponse;
use quorate_client::{DeleteOptions, RangeOptions};
use serde::Serialize;

use crate::cli::failure::Failure;
use crate::cli::output::json::{self, Object};
use crate::cli::output::{
    Outcome, Report, Style, Table, cell, confirm, is_interactive, pair, pairs_table, text,
};
use crate::cli::{Session, kv};

const EXAMPLES: &str = "\
Examples:
  quorate del colour                prints 1, or 0 if there was no such key
  quorate del --prefix fruit/       all keys that begin with fruit/
  quorate del a c                   all keys from a up to, but not including, c
  quorate del colour --prev-kv      also prints the deleted pair
  quorate del --prefix a --dry-run  prints the number and the keys, but deletes nothing

On a terminal, the command asks before it deletes all keys. 'quorate revert' undoes a deletion.
Deleting a key that does not exist is not an error: the exit status is 0.";

/// Delete a key or a range of keys
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Delete {
    /// The key, or the start of a range
    #[arg(allow_negative_numbers = true)]
    key: OsString,

    /// The end of the range (exclusive)
    #[arg(conflicts_with_all = ["prefix", "from_key"], allow_negative_numbers = true)]
    end: Option<OsString>,

    /// Delete all keys that begin with KEY; an empty KEY matches every key
    #[arg(long, conflicts_with = "from_key")]
    prefix: bool,

    /// Delete KEY and all keys after it
    #[arg(long)]
    from_key: bool,

    /// Print the deleted key-value pairs
    #[arg(long)]
    prev_kv: bool,

    /// Print the number of keys and the keys, but delete nothing
    #[arg(long, conflicts_with = "prev_kv")]
    dry_run: bool,

    /// Do not ask before all keys are deleted
    #[arg(long, short)]
    yes: bool,
}

impl Delete {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let (key, end) = (kv::bytes(self.key), kv::range_end(self.end));
        let is_everything = key.is_empty() && (self.prefix || self.from_key);
        let (mut options, mut read) =
            (DeleteOptions::new().until(end.clone()), RangeOptions::new().until(end));
        if self.prefix {
            (options, read) = (options.prefix(), read.prefix());
        }
        if self.from_key {
            (options, read) = (options.from_key(), read.from_key());
        }
        if self.dry_run {
            let found = session.client.get(key, read.keys_only()).await?;
            let names = found.kvs.iter().map(|kv| cell(&kv.key, session.printer.style));
            let lines = Vec::from_iter([found.count.to_string()].into_iter().chain(names));
            let outcome = Outcome::new(found.header, lines).field("count", found.count);
            return session.print(&outcome.optional("kvs", json::pairs(&found.kvs)));
        }
        if is_everything && !self.yes && is_interactive() {
            let count = session.client.get(key.clone(), read.count_only()).await?.count;
            confirm(&format!("Delete everything, which is {}?", kv::bulk::keys(count)))?;
        }
        if self.prev_kv {
            options = options.prev_kv();
        }
        session.print(&session.client.delete(key, options).await?)
    }
}

impl Report for DeleteRangeResponse {
    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        text(out, self.deleted);
        self.prev_kvs.iter().for_each(|kv| pair(out, kv, style));
    }

    fn json(&self, style: Style) -> impl Serialize {
        Object::response(self.header, style)
            .optional("deleted", self.deleted)
            .optional("prev_kvs", json::pairs(&self.prev_kvs))
    }

    fn table(&self, style: Style) -> Option<Table> {
        Some(match self.prev_kvs.is_empty() {
            true => Table::single("DELETED", self.deleted),
            false => pairs_table(&self.prev_kvs, style),
        })
    }
}
