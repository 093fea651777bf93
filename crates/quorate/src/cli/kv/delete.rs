//! `del`: deletes a key or a range of keys.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use quorate_client::message::{DeleteRangeResponse, RangeResponse};
use quorate_client::{DeleteOptions, RangeOptions};
use serde::Serialize;
use tokio::time::sleep;

use crate::cli::failure::Failure;
use crate::cli::output::json::{Pairs, Response, is_default};
use crate::cli::output::{
    Report, Style, Table, cell, confirm, is_interactive, pair, pairs_table, text,
};
use crate::cli::session::Session;
use crate::cli::{argument, kv};
use crate::output::note;

const EXAMPLES: &str = "\
Examples:
  quorate del colour                prints 1, or 0 if there was no such key
  quorate del --prefix fruit/       all keys that begin with fruit/
  quorate del a c --range           all keys from a up to, but not including, c
  quorate del colour --prev-kv      also prints the deleted pair
  quorate del --prefix a --dry-run  prints the number and the keys, but deletes nothing

An empty prefix selects all keys, so the command asks first. Without a terminal, it needs --yes.
'quorate revert' undoes a deletion. Deleting a key that does not exist is not an error: the exit
status is 0.";

/// The time in which the user of etcdctl can cancel the deletion of a range.
const ETCDCTL_RANGE_DELAY: Duration = Duration::from_secs(2);

/// The error for two keys without `--range`.
pub(super) const RANGE_NEEDS_FLAG: &str = "two keys select all keys between them, so nothing was \
    deleted; add --range if you mean that, or delete each key on its own";

/// The error for an empty prefix without `--yes`.
pub(super) const EVERYTHING_NEEDS_FLAG: &str = "the key is empty, which selects all keys, so \
    nothing was deleted; check your variables, or add --yes to delete everything";

/// Delete a key or a range of keys
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Delete {
    /// The key, or the start of a range
    #[arg(allow_negative_numbers = true)]
    key: OsString,

    /// With --range, the end of the range (exclusive)
    #[arg(conflicts_with_all = ["prefix", "from_key"], allow_negative_numbers = true)]
    end: Option<OsString>,

    /// Delete all keys from KEY up to END
    #[arg(long)]
    range: bool,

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
        if self.dry_run {
            return self.list_keys(session).await;
        }

        self.check_range(session).await?;
        self.check_everything(session).await?;

        let key = argument::bytes(self.key.clone());
        let response = session.client.delete(key, self.delete_options()).await?;
        self.explain(session, response.deleted);
        session.print(&response)
    }

    /// Warns of a likely mistake, if the command has selected no key.
    fn explain(&self, session: &Session, count: i64) {
        if count == 0 {
            let is_open_ended = self.prefix || self.from_key;
            kv::explain_no_keys(session, &self.key, self.end.as_deref(), is_open_ended);
        }
    }

    /// Refuses two keys without `--range`, because their author may mean only those two.
    async fn check_range(&self, session: &Session) -> Result<(), Failure> {
        if self.end.is_none() || self.range {
            return Ok(());
        }
        if !session.is_etcdctl {
            return Err(Failure::usage(RANGE_NEEDS_FLAG));
        }

        note(
            "Warning: this deletes all keys between the two. Press Ctrl-C within 2 seconds to \
             cancel, or add --range to skip this wait.",
        );
        sleep(ETCDCTL_RANGE_DELAY).await;
        Ok(())
    }

    /// Requires consent to delete all keys, because an unset variable also gives an empty key.
    async fn check_everything(&self, session: &Session) -> Result<(), Failure> {
        let is_everything = self.key.is_empty() && (self.prefix || self.from_key);
        if !is_everything || self.yes {
            return Ok(());
        }

        if is_interactive() {
            let options = self.range_options().count_only();
            let count = session.client.get("", options).await?.count;
            return confirm(&format!("Delete everything, which is {}?", kv::bulk::keys(count)));
        }

        if session.is_etcdctl { Ok(()) } else { Err(Failure::usage(EVERYTHING_NEEDS_FLAG)) }
    }

    /// Prints the number and the names of the keys that the command would delete.
    async fn list_keys(&self, session: &Session) -> Result<(), Failure> {
        let key = argument::bytes(self.key.clone());
        let found = session.client.get(key, self.range_options().keys_only()).await?;
        self.explain(session, found.count);
        session.print(&Selected(found))
    }

    fn delete_options(&self) -> DeleteOptions {
        let mut options = DeleteOptions::new().until(kv::range_end(self.end.clone()));
        if self.prefix {
            options = options.prefix();
        }
        if self.from_key {
            options = options.from_key();
        }
        if self.prev_kv {
            options = options.prev_kv();
        }

        options
    }

    /// Returns the options of a read that selects the same keys as the deletion.
    fn range_options(&self) -> RangeOptions {
        let mut options = RangeOptions::new().until(kv::range_end(self.end.clone()));
        if self.prefix {
            options = options.prefix();
        }
        if self.from_key {
            options = options.from_key();
        }

        options
    }
}

/// The result of `--dry-run`.
struct Selected(RangeResponse);

#[derive(Serialize)]
struct SelectedFields<'a> {
    count: i64,
    #[serde(skip_serializing_if = "Pairs::is_empty")]
    kvs: Pairs<'a>,
}

impl Report for Selected {
    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        text(out, self.0.count);
        for kv in &self.0.kvs {
            text(out, cell(&kv.key, style));
        }
    }

    fn json(&self, style: Style) -> impl Serialize {
        let fields = SelectedFields { count: self.0.count, kvs: Pairs(&self.0.kvs) };
        Response::new(self.0.header, style, fields)
    }
}

/// The fields of etcd's `DeleteRangeResponse`.
#[derive(Serialize)]
struct DeletedFields<'a> {
    #[serde(skip_serializing_if = "is_default")]
    deleted: i64,
    #[serde(skip_serializing_if = "Pairs::is_empty")]
    prev_kvs: Pairs<'a>,
}

impl Report for DeleteRangeResponse {
    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        text(out, self.deleted);
        for kv in &self.prev_kvs {
            pair(out, kv, style);
        }
    }

    fn json(&self, style: Style) -> impl Serialize {
        let fields = DeletedFields { deleted: self.deleted, prev_kvs: Pairs(&self.prev_kvs) };
        Response::new(self.header, style, fields)
    }

    fn table(&self, style: Style) -> Option<Table> {
        if self.prev_kvs.is_empty() {
            Some(Table::single("DELETED", self.deleted))
        } else {
            Some(pairs_table(&self.prev_kvs, style))
        }
    }
}
