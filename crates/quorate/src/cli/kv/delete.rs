//! `del`: deletes a key or a range of keys.

use std::ffi::OsString;

use clap::Args;
use quorate_client::DeleteOptions;
use quorate_client::message::DeleteRangeResponse;
use serde::Serialize;

use crate::cli::failure::Failure;
use crate::cli::output::json::{self, Object};
use crate::cli::output::{Report, Style, Table, pair, pairs_table, text};
use crate::cli::{Session, kv};

const EXAMPLES: &str = "\
Examples:
  quorate del colour                prints 1, or 0 if there was no such key
  quorate del --prefix fruit/       all keys that begin with fruit/
  quorate del a c                   all keys from a up to, but not including, c
  quorate del colour --prev-kv      also prints the deleted pair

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
}

impl Delete {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let mut options = DeleteOptions::new().until(kv::range_end(self.end));
        if self.prefix {
            options = options.prefix();
        }
        if self.from_key {
            options = options.from_key();
        }
        if self.prev_kv {
            options = options.prev_kv();
        }
        session.print(&session.client.delete(kv::bytes(self.key), options).await?)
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
