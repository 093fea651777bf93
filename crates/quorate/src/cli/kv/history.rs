//! `history`: lists the retained versions of a key.

use std::ffi::OsString;
use std::io::{self, IsTerminal};

use clap::Args;
use quorate_client::message::{Event, EventType, KeyValue};
use serde::Serialize;

use crate::cli::failure::Failure;
use crate::cli::output::json::Object;
use crate::cli::output::{Report, Style, Table, cell, text};
use crate::cli::{Session, kv};
use crate::output::note;

const EXAMPLES: &str = "\
Examples:
  quorate history colour
  quorate get colour --rev 7        the whole value at one revision
  quorate revert colour --to 7      return to that value

The oldest version comes first. In a pipe, each line has the revision, PUT or DELETE, and the
value with its control characters escaped. A compaction discards old versions.";

/// The number of characters of a value that a table shows.
const CELL_CHARS_MAX: usize = 70;

/// List the versions of a key, including its deletions
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct History {
    /// The key
    #[arg(allow_negative_numbers = true)]
    key: OsString,
}

impl History {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        if self.key.is_empty() {
            return Err(Failure::new("the key is empty; use a key of at least one byte"));
        }
        let (events, compacted) = session.client.history(kv::bytes(self.key)).await?;
        if 0 < compacted {
            note(&format!("The history before revision {compacted} is compacted."));
        }
        if events.is_empty() && io::stderr().is_terminal() {
            note("The key has no retained version.");
        }
        session.print(&Versions(events))
    }
}

struct Versions(Vec<Event>);

impl Versions {
    fn iter(&self) -> impl Iterator<Item = (EventType, &KeyValue)> {
        self.0.iter().filter_map(|event| Some((event.r#type(), event.kv.as_ref()?)))
    }
}

impl Report for Versions {
    const IS_TABLE_ON_TERMINAL: bool = true;

    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        for (kind, kv) in self.iter() {
            let (kind, value) = (kind.as_str_name(), cell(&kv.value, style));
            let gap = if value.is_empty() { "" } else { " " };
            text(out, format!("{} {kind}{gap}{value}", kv.mod_revision));
        }
    }

    fn json(&self, _: Style) -> impl Serialize {
        Vec::from_iter(self.iter().map(|(kind, kv)| {
            let version = Object::new().field("revision", kv.mod_revision);
            let version = version.field("type", kind.as_str_name()).optional("lease", kv.lease);
            if kind == EventType::Put { version.bytes("value", &kv.value) } else { version }
        }))
    }

    fn table(&self, style: Style) -> Option<Table> {
        let row = |(kind, kv): (EventType, &KeyValue)| {
            let mut value = cell(&kv.value, style);
            if let Some((end, _)) = value.char_indices().nth(CELL_CHARS_MAX) {
                value.replace_range(end.., "…");
            }
            [kv.mod_revision.to_string(), kind.as_str_name().to_owned(), value]
        };
        (!self.0.is_empty())
            .then(|| Table::new(["REVISION", "TYPE", "VALUE"], self.iter().map(row)))
    }
}
