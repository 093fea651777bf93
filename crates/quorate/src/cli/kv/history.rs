//! `history`: lists the retained versions of a key.

use std::ffi::OsString;
use std::io::{self, IsTerminal};

use clap::Args;
use quorate_backup::continuous::format_time;
use quorate_client::message::{Event, EventType, KeyValue};
use quorate_client::{Client, Code};
use serde::Serialize;

use crate::cli::argument;
use crate::cli::failure::Failure;
use crate::cli::output::json::{List, Object};
use crate::cli::output::{Format, Report, Style, Table, cell, text};
use crate::cli::session::Session;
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

/// The number of versions whose lines are printed at once.
const LINES_MAX: usize = 1_000;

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

        let (events, compacted) = session.client.history(argument::bytes(self.key)).await?;
        if compacted > 0 {
            note(&format!("The history before revision {compacted} is compacted."));
        }
        if events.is_empty() && io::stderr().is_terminal() {
            note("The key has no retained version.");
        }

        let unix_ms = read_times(&session.client, &events).await?;
        if session.printer.shows_table() || session.printer.format == Some(Format::Json) {
            return session.print(&Versions { events: &events, unix_ms: &unix_ms });
        }

        // All lines together would be a second copy of the history.
        for (number, events) in events.chunks(LINES_MAX).enumerate() {
            let unix_ms = unix_ms.get(number * LINES_MAX..).unwrap_or_default();
            session.printer.print_or_exit(&Versions { events, unix_ms })?;
        }
        Ok(())
    }
}

/// Returns the time of each event in milliseconds since 1970, as far as the cluster reports times.
async fn read_times(client: &Client, events: &[Event]) -> Result<Vec<u64>, Failure> {
    let revision_of = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);

    let mut unix_ms = Vec::new();
    for chunk in events.chunks(TIMES_MAX) {
        let revisions = chunk.iter().map(revision_of).collect();
        match client.times(revisions, 0).await {
            Ok(found) => unix_ms.extend(found.unix_ms),
            // etcd has no times.
            Err(error) if error.code() == Some(Code::Unimplemented) => break,
            Err(error) => return Err(error.into()),
        }
    }

    Ok(unix_ms)
}

/// The result of `history`.
struct Versions<'a> {
    events: &'a [Event],
    /// The times of the first events. A time is 0 if the cluster recorded none.
    unix_ms: &'a [u64],
}

/// A put or a deletion of the key.
struct Version<'a> {
    kind: EventType,
    kv: &'a KeyValue,
    time: Option<String>,
}

impl Versions<'_> {
    fn iter(&self) -> impl Iterator<Item = Version<'_>> + Clone {
        self.events.iter().enumerate().filter_map(move |(position, event)| {
            let kv = event.kv.as_ref()?;
            Some(Version { kind: event.r#type(), kv, time: self.time(position) })
        })
    }

    /// Formats the time of the event at `position`, if it is known.
    fn time(&self, position: usize) -> Option<String> {
        match self.unix_ms.get(position) {
            None | Some(0) => None,
            Some(unix_ms) => Some(format_time(unix_ms / 1000)),
        }
    }
}

impl Version<'_> {
    fn line(&self, style: Style) -> String {
        let revision = self.kv.mod_revision;
        let time = self.time.as_deref().unwrap_or("-");
        let kind = self.kind.as_str_name();
        let value = cell(&self.kv.value, style);

        if value.is_empty() {
            format!("{revision} {time} {kind}")
        } else {
            format!("{revision} {time} {kind} {value}")
        }
    }

    fn into_json(self) -> Object {
        let object = Object::new()
            .field("revision", self.kv.mod_revision)
            .optional("time", self.time)
            .field("type", self.kind.as_str_name())
            .optional("lease", self.kv.lease);

        match self.kind {
            EventType::Put => object.bytes("value", &self.kv.value),
            EventType::Delete => object,
        }
    }

    /// Returns the cells of a table row, in which a long value is cut short.
    fn into_row(self, style: Style) -> [String; 4] {
        let mut value = cell(&self.kv.value, style);
        if let Some((end, _)) = value.char_indices().nth(CELL_CHARS_MAX) {
            value.replace_range(end.., "…");
        }

        let revision = self.kv.mod_revision.to_string();
        [revision, self.time.unwrap_or_default(), self.kind.as_str_name().to_owned(), value]
    }
}

impl Report for Versions<'_> {
    const IS_TABLE_ON_TERMINAL: bool = true;

    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        for version in self.iter() {
            text(out, version.line(style));
        }
    }

    fn json(&self, _: Style) -> impl Serialize {
        List(self.iter().map(Version::into_json))
    }

    fn table(&self, style: Style) -> Option<Table> {
        if self.events.is_empty() {
            return None;
        }

        let rows = self.iter().map(|version| version.into_row(style));
        Some(Table::new(["REVISION", "TIME", "TYPE", "VALUE"], rows))
    }
}
