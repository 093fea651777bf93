//! `watch`: prints the changes of keys, or runs a command for each change.

mod action;
mod words;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use clap::Args;
use quorate_client::message::{Event, ResponseHeader};
use quorate_client::{Changes, RangeOptions, WatchOptions};
use serde::Serialize;

use self::action::Action;
use self::words::{Keys, Target, Words};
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

Under the name etcdctl, a command may follow --, and runs as in etcdctl: see docs/reference/etcd.md.

Exit status: 1 if the next revision has been compacted, if the cluster's revision went back because
its data was replaced, or if the command fails.";

/// Print the changes of a key or a range of keys
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, override_usage = "quorate watch [OPTIONS] <KEY> [END]")]
pub(crate) struct Watch {
    /// The key, or the start of a range
    #[arg(allow_negative_numbers = true)]
    key: Option<OsString>,

    /// The end of the range (exclusive)
    #[arg(conflicts_with = "prefix", allow_negative_numbers = true)]
    end: Option<OsString>,

    /// The words after `--`, whose meaning depends on the program's name
    #[arg(last = true, hide = true)]
    escaped: Vec<OsString>,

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
        let target = self.target(session)?;
        self.warn_of_mistakes(session, &target);

        let reporter = Reporter { session, action: self.action(&target.command)? };
        let key = argument::bytes(target.key);
        let end = kv::range_end(target.end);
        let start_revision = if self.initial {
            self.report_initial(&reporter, &key, &end).await? + 1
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
            reporter.report(changes, &fix).await?;
        }
    }

    /// Returns the keys to watch, and etcdctl's command.
    fn target(&self, session: &Session) -> Result<Target, Failure> {
        let words = Words {
            keys: Keys { key: self.key.clone(), end: self.end.clone() },
            escaped: argument::has_escape().then(|| self.escaped.clone()),
        };
        let target = if session.is_etcdctl {
            words.for_etcdctl(Keys::of_environment())?
        } else {
            words.for_quorate()?
        };

        if self.prefix && target.end.is_some() {
            return Err(Failure::usage("--prefix allows no end of a range; remove one of them"));
        }
        if target.key.is_empty() && !self.prefix && target.end.is_none() {
            return Err(Failure::new("the key is empty; use --prefix to watch all keys"));
        }
        Ok(target)
    }

    /// Returns the command of `--exec`, or else etcdctl's `command`, if there is one.
    fn action(&self, command: &[OsString]) -> Result<Option<Action>, Failure> {
        let Some((program, arguments)) = command.split_first() else {
            return Ok(self.exec.clone().map(Action::Script));
        };
        if self.exec.is_some() {
            return Err(Failure::usage("both --exec and -- name a command; remove one of them"));
        }

        Ok(Some(Action::Program { program: program.clone(), arguments: arguments.to_vec() }))
    }

    /// Warns of arguments with which the watch would silently wait for the wrong keys.
    fn warn_of_mistakes(&self, session: &Session, target: &Target) {
        if argument::is_pattern(&target.key) {
            session.warn(argument::PREFIX_ADVICE);
        }

        // etcdctl has no --exec, so this warning applies under its name too.
        let is_one_word = |script: &OsString| !script.as_bytes().contains(&b' ');
        if target.end.is_some() && self.exec.as_ref().is_some_and(is_one_word) {
            crate::output::warn(
                "the second key is the end of a range; if it belongs to the command, quote both: \
                 --exec 'echo hi'",
            );
        }
    }

    /// Reports each current value as a put, and returns the revision of those values.
    async fn report_initial(
        &self,
        reporter: &Reporter<'_>,
        key: &Bytes,
        end: &Bytes,
    ) -> Result<i64, Failure> {
        let client = &reporter.session.client;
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
            reporter.report(changes, "repeat the watch with --initial").await?;
        }
        Ok(pairs.revision)
    }
}

/// The receiver of a watch's changes.
struct Reporter<'a> {
    session: &'a Session,
    action: Option<Action>,
}

impl Reporter<'_> {
    /// Prints the changes, and runs the command for each. `fix` is the advice after its failure.
    async fn report(&self, changes: Changes, fix: &str) -> Result<(), Failure> {
        match self.action {
            None | Some(Action::Program { .. }) => self.session.printer.print_or_exit(&changes)?,
            Some(Action::Script(_)) => {}
        }

        let Some(action) = self.action.clone() else { return Ok(()) };
        let result = action.run_all(changes.events).await;
        result.map_err(|error| Failure::new(format!("the command failed ({error}); {fix}")))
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
