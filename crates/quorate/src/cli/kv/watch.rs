//! `watch`: prints the changes of keys, or runs a command for each change.

use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, Stdio};

use bytes::Bytes;
use clap::Args;
use quorate_client::message::{Event, ResponseHeader};
use quorate_client::{Changes, RangeOptions, WatchOptions};
use serde::Serialize;
use tokio::task::spawn_blocking;

use super::bulk::pairs::Pairs;
use crate::cli::failure::Failure;
use crate::cli::output::json::{self, List, Object, Pair, is_default};
use crate::cli::output::{Report, Style, pair, text};
use crate::cli::session::Session;
use crate::cli::{argument, kv};

const EXAMPLES: &str = "\
Examples:
  quorate watch colour                     prints PUT or DELETE, the key and the value
  quorate watch --prefix fruit/ --rev 7    replay from revision 7, then continue
  quorate watch --prefix '' -w json        all keys, one line for each revision
  quorate watch config --exec '[ $QUORATE_WATCH_EVENT_TYPE = DELETE ] || cat > app.conf' --initial
                                           app.conf follows the key, and stays after a deletion

If a member fails, the watch resumes at another endpoint without gaps or duplicates.

With --initial, each key that exists appears as a PUT first, and all later changes follow. A
missing key has no event, so remove an old file first if it must not outlast its key.

The command of --exec receives the value on standard input, which is empty after a deletion. Its
environment has QUORATE_WATCH_EVENT_TYPE (PUT or DELETE), QUORATE_WATCH_REVISION, QUORATE_WATCH_KEY
and QUORATE_WATCH_VALUE.
If a key or value has a zero byte or exceeds 64 KiB, its variable is unset.

Exit status: 1 if the next revision has been compacted, if the cluster's revision went back because
its data was replaced, or if the command fails.";

/// The maximum size of an environment variable. Linux rejects variables of twice this size.
const VARIABLE_BYTES_MAX: usize = 64 << 10;

/// Print the changes of a key or a range of keys
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Watch {
    /// The key, or the start of a range
    #[arg(allow_negative_numbers = true)]
    key: OsString,

    /// The end of the range (exclusive)
    #[arg(conflicts_with = "prefix", allow_negative_numbers = true)]
    end: Option<OsString>,

    /// Watch all keys that begin with KEY; an empty KEY matches every key
    #[arg(long)]
    prefix: bool,

    /// Begin at this revision; 0 means the next one
    #[arg(long, value_name = "N", default_value_t = 0,
          value_parser = clap::value_parser!(i64).range(0..))]
    rev: i64,

    /// Begin with the current values
    #[arg(long, conflicts_with = "rev")]
    initial: bool,

    /// Print the previous key-value pair before the new one
    #[arg(long)]
    prev_kv: bool,

    /// Run this shell command for each event, one at a time, instead of printing the event
    #[arg(long, value_name = "COMMAND", conflicts_with = "prev_kv")]
    exec: Option<OsString>,
}

impl Watch {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let is_range = self.prefix || self.end.is_some();
        if self.key.is_empty() && !is_range {
            return Err(Failure::new("the key is empty; use --prefix to watch all keys"));
        }

        self.warn_of_mistakes(session);

        let key = argument::bytes(self.key.clone());
        let end = kv::range_end(self.end.clone());
        let start_revision = if self.initial {
            self.report_initial(session, &key, &end).await? + 1
        } else {
            self.rev
        };

        let mut options = WatchOptions::new().start_revision(start_revision).until(end);
        if self.prefix {
            options = options.prefix();
        }
        if self.prev_kv {
            options = options.prev_kv();
        }

        let mut watch = session.client.watch(key, options).await?;
        loop {
            let changes = watch.next().await?;
            let fix = format!("resume with --rev {}", changes.revision);
            self.report(session, changes, &fix).await?;
        }
    }

    /// Warns of arguments with which the watch would silently wait for the wrong keys.
    fn warn_of_mistakes(&self, session: &Session) {
        if argument::is_pattern(&self.key) {
            session.warn(argument::PREFIX_ADVICE);
        }

        let is_one_word = |script: &OsString| !script.as_bytes().contains(&b' ');
        if self.end.is_some() && self.exec.as_ref().is_some_and(is_one_word) {
            session.warn(
                "the second key is the end of a range; if it belongs to the command, quote both: \
                 --exec 'echo hi'",
            );
        }
    }

    /// Reports each current value as a put, and returns the revision of those values.
    async fn report_initial(
        &self,
        session: &Session,
        key: &Bytes,
        end: &Bytes,
    ) -> Result<i64, Failure> {
        let client = &session.client;
        let mut pairs = if self.prefix {
            Pairs::of_prefix(client, key, 0)
        } else {
            Pairs::of_response(
                client,
                client.get(key.clone(), RangeOptions::new().until(end.clone())).await?,
            )
        };

        // The usual advice after a compaction names --rev.
        let unlisted = |error| Failure::new(format!("{error}; repeat the watch with --initial"));
        while let Some(pair) = pairs.next().await.map_err(unlisted)? {
            let events = vec![Event { kv: Some(pair), ..Event::default() }];
            let changes = Changes { revision: pairs.revision, events };
            self.report(session, changes, "repeat the watch with --initial").await?;
        }
        Ok(pairs.revision)
    }

    /// Prints the changes, or runs the command for each. `fix` is the advice after its failure.
    async fn report(&self, session: &Session, changes: Changes, fix: &str) -> Result<(), Failure> {
        let Some(script) = &self.exec else { return session.printer.print_or_exit(&changes) };

        let result = execute_all(script.clone(), changes.events).await;
        result.map_err(|error| Failure::new(format!("the command failed ({error}); {fix}")))
    }
}

/// Runs the script for each event. It uses another thread, so that the connections are polled.
async fn execute_all(script: OsString, events: Vec<Event>) -> io::Result<()> {
    spawn_blocking(move || events.into_iter().try_for_each(|event| execute(&script, event))).await?
}

/// Runs the script for one event, and waits for it. Fails unless it exits with status 0.
fn execute(script: &OsStr, event: Event) -> io::Result<()> {
    let kind = event.r#type();
    let kv = event.kv.unwrap_or_default();

    let mut command = Command::new("sh");
    command.arg("-c").arg(script).stdin(Stdio::piped());
    command.env("QUORATE_WATCH_EVENT_TYPE", kind.as_str_name());
    command.env("QUORATE_WATCH_REVISION", kv.mod_revision.to_string());
    set_variable(&mut command, "QUORATE_WATCH_KEY", &kv.key);
    set_variable(&mut command, "QUORATE_WATCH_VALUE", &kv.value);
    let mut child = command.spawn()?;

    // The command need not read its input, so a failed write is no error. Closing the pipe lets a
    // command that reads to the end finish.
    let mut input = child.stdin.take().expect("the input is a pipe");
    drop(input.write_all(&kv.value));
    drop(input);

    let status = child.wait()?;
    if status.success() { Ok(()) } else { Err(io::Error::other(status.to_string())) }
}

/// Sets a variable of the command. If no variable can hold these bytes, it removes the variable,
/// so that the command does not see an inherited value.
fn set_variable(command: &mut Command, name: &str, bytes: &[u8]) {
    if bytes.len() > VARIABLE_BYTES_MAX || bytes.contains(&0) {
        command.env_remove(name);
    } else {
        command.env(name, OsStr::from_bytes(bytes));
    }
}

impl Report for Changes {
    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        for event in &self.events {
            text(out, event.r#type().as_str_name());
            if let Some(previous) = &event.prev_kv {
                pair(out, previous, style);
            }
            if let Some(current) = &event.kv {
                pair(out, current, style);
            }
        }
    }

    /// Returns the fields of etcdctl's watch response that describe events.
    fn json(&self, style: Style) -> impl Serialize {
        let header = ResponseHeader { revision: self.revision, ..ResponseHeader::default() };
        let events = List(self.events.iter().map(EventFields::of));
        Fields { header: json::header(header, style), events }
    }
}

/// The fields of etcdctl's watch response.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Fields<E> {
    header: Object,
    events: E,
}

/// etcd's `Event`.
#[derive(Serialize)]
struct EventFields<'a> {
    #[serde(skip_serializing_if = "is_default")]
    r#type: i32,
    kv: Option<Pair<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    prev_kv: Option<Pair<'a>>,
}

impl<'a> EventFields<'a> {
    fn of(event: &'a Event) -> Self {
        Self {
            r#type: event.r#type,
            kv: event.kv.as_ref().map(json::pair),
            prev_kv: event.prev_kv.as_ref().map(json::pair),
        }
    }
}
