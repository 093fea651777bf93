//! `history`: lists the retained versions of a key.

use std::ffi::OsString;
use std::io::{self, IsTerminal};

use clap::Args;
use quorate_client::Code;
use quorate_client::message::{Event, EventType, KeyValue};
use quorate_server::backup::archive::format_time;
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

The oldest version comes first. In a pipe, each line has the revision, the time in UTC or -, PUT or
DELETE, and the value with its control characters escaped. A compaction discards old versions.";

/// The number of characters of a value that a table shows.
const CELL_CHARS_MAX: usize = 50;

/// The number of revisions whose times one request returns.
const TIMES_MAX: usize = 10_000;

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
        let mut times = Vec::new();
        for events in events.chunks(TIMES_MAX) {
            let revisions = events.iter().map(|it| it.kv.as_ref().map_or(0, |kv| kv.mod_revision));
            match session.client.times(revisions.collect(), 0).await {
                Ok(found) => times.extend(found.unix_ms),
                // etcd and earlier releases have no times.
                Err(error) if error.code() == Some(Code::Unimplemented) => break,
                Err(error) => return Err(error.into()),
            }
        }
        session.print(&Versions(events, times))
    }
}

/// The events, and the times of the first ones.
struct Versions(Vec<Event>, Vec<u64>);

impl Versions {
    fn iter(&self) -> impl Iterator<Item = (EventType, &KeyValue, Option<String>)> {
        let time =
            |at: usize| self.1.get(at).filter(|it| 0 < **it).map(|it| format_time(it / 1000));
        let events = self.0.iter().enumerate();
        events.filter_map(move |(at, event)| Some((event.r#type(), event.kv.as_ref()?, time(at))))
    }
}

impl Report for Versions {
    const IS_TABLE_ON_TERMINAL: bool = true;

    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        for (kind, kv, time) in self.iter() {
            let (kind, value) = (kind.as_str_name(), cell(&kv.value, style));
            let gap = if value.is_empty() { "" } else { " " };
            text(
                out,
                format!(
                    "{} {} {kind}{gap}{value}",
                    kv.mod_revision,
                    time.as_deref().unwrap_or("-")
                ),
            );
        }
    }

    fn json(&self, _: Style) -> impl Serialize {
        Vec::from_iter(self.iter().map(|(kind, kv, time)| {
            let version = Object::new().field("revision", kv.mod_revision).optional("time", time);
            let version = version.field("type", kind.as_str_name()).optional("lease", kv.lease);
            if kind == EventType::Put { version.bytes("value", &kv.value) } else { version }
        }))
    }

    fn table(&self, style: Style) -> Option<Table> {
        let row = |(kind, kv, time): (EventType, &KeyValue, Option<String>)| {
            let mut value = cell(&kv.value, style);
            if let Some((end, _)) = value.char_indices().nth(CELL_CHARS_MAX) {
                value.replace_range(end.., "…");
            }
            [
                kv.mod_revision.to_string(),
                time.unwrap_or_default(),
                kind.as_str_name().to_owned(),
                value,
            ]
        };
        (!self.0.is_empty())
            .then(|| Table::new(["REVISION", "TIME", "TYPE", "VALUE"], self.iter().map(row)))
    }
}
