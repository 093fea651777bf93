//! `take` and `peek`: print the messages at the front of a topic.

use std::time::Duration;

use clap::Args;
use quorate_client::PeekOptions;
use quorate_client::message::Message;
use quorate_config::duration;

use super::MESSAGES_MAX;
use super::exec::Exec;
use super::messages::{Detail, Messages, State};
use super::plain_take::{Piece, PlainTake};
use crate::cli::failure::Failure;
use crate::cli::output::{Format, Printer, Style, write};
use crate::cli::session::Session;
use crate::output::note;

const TAKE_EXAMPLES: &str = "\
Examples:
  quorate take jobs                       the oldest message; no other worker receives it
  quorate take jobs --wait                wait if the topic is empty
  quorate take jobs --wait --timeout 30s  wait for at most 30 seconds
  quorate take jobs --max 100             up to 100 messages, oldest first
  quorate take jobs --max 100 --lines     each as a line of JSON: {\"id\":1,\"message\":\"text\"}
  quorate take jobs --raw >> file         the exact bytes, without a line feed
  quorate take jobs --ack-within 30s      deliver it again unless `quorate ack` follows in time
  quorate take jobs --exec -- ./build.sh  run the script for each message, until Ctrl-C
  quorate take jobs --exec --concurrency 4 --until-empty -- sh -c 'cat > $QUORATE_MESSAGE_ID'

A message leaves the topic once it has been printed. If the output fails, the message stays. Text in
a pipe counts as printed even if its reader then fails, so run jobs with --exec instead.

With --ack-within, a line with the delivery number precedes each message; with --raw, it goes to
standard error. Pass this number to `quorate ack`, `extend` or `nack`. The formats json and table
also show how often the message was delivered.

With --exec, a job can run twice if its worker is killed; `quorate txn --ack` stores a result once.
The program reads the exact message from standard input. No line feed is added, so in a shell, use
job=$(cat) instead of `read`, which would skip it. The program's environment has QUORATE_TOPIC,
QUORATE_MESSAGE_ID, QUORATE_DELIVERY and QUORATE_DELIVERY_COUNT. The delivery is extended while the
program runs, up to --job-timeout. Exit status 0 acknowledges the message, and 65 makes it dead at
once. Any other nacks it with a delay. A failed message keeps the last line of standard error.
After SIGTERM or Ctrl-C, the running programs finish. A second signal kills them, and returns their
jobs without a failure. In a topic with --max-deliveries 1, those jobs are dead instead.
In an outage, the worker repeats its requests until the cluster answers. After the first signal, it
repeats the result of a job only for the time of --ack-within.

Exit status: 0 on success, 3 if the topic has no waiting message, and 1 after an error.
With --exec: 0 even if jobs have failed, 126 or 127 if the program cannot start, 128+N after a
second signal N, and 1 after an error.";

const PEEK_EXAMPLES: &str = "\
Examples:
  quorate peek jobs                             the oldest message
  quorate peek jobs --max 10 -w table           the ten oldest, with their ids
  quorate peek jobs --max 10 --lines | jq -r .message
  quorate peek jobs --max 10 --all -w table     those in any state, in order of id
  quorate peek jobs --max 10 --all --after 10   the next page
  quorate peek jobs --state dead --details      a dead letter, with its last error
  quorate peek jobs --id 7 -w table             this message and its state, unless it is gone

Exit status: 0 on success, 3 if there is no message, and 1 after an error.";

/// The exit code if there is no message.
const EMPTY: u8 = 3;

/// Remove and print the oldest message of a topic, or run a program for each
#[derive(Args, Debug)]
#[command(after_help = TAKE_EXAMPLES)]
pub(crate) struct Take {
    /// The topic
    topic: String,

    /// Wait until a message is available
    #[arg(long)]
    wait: bool,

    /// Maximum time to wait, such as 30s
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, requires = "wait")]
    timeout: Option<Duration>,

    /// Visibility timeout: deliver the message again unless it is acknowledged within this time (at
    /// most 24h) [default with --exec: 30s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_with_unit)]
    ack_within: Option<Duration>,

    #[command(flatten)]
    output: Output,

    #[command(flatten)]
    worker: Exec,
}

/// Print the oldest message of a topic without removing it
#[derive(Args, Debug)]
#[command(after_help = PEEK_EXAMPLES)]
pub(crate) struct Peek {
    /// The topic
    topic: String,

    /// Print the messages in all states; JSON and tables show those states
    #[arg(long, group = "selection")]
    all: bool,

    /// Print the messages in this state [default: waiting]
    #[arg(long, group = "selection")]
    state: Option<State>,

    /// Begin after the message with this id
    #[arg(long, value_name = "ID", requires = "selection")]
    after: Option<u64>,

    /// Print the message with this id, in any state; may be repeated
    #[arg(long = "id", value_name = "ID", conflicts_with_all = ["selection", "after", "max"])]
    ids: Vec<u64>,

    #[command(flatten)]
    output: Output,
}

#[derive(Args, Debug)]
struct Output {
    /// Maximum number of messages
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(MESSAGES_MAX)))]
    max: u32,

    /// Print exactly the bytes of one message
    #[arg(long, conflicts_with_all = ["max", "details"])]
    raw: bool,

    /// Print each message as a line of JSON, with its text in "message", or else in
    /// "message_base64"
    #[arg(long, conflicts_with = "raw")]
    lines: bool,

    /// Also print when each message was sent and its last error, as a table or in JSON
    #[arg(long)]
    details: bool,
}

impl Take {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let Self { topic, output, .. } = self;
        if self.worker.is_requested() {
            return self.worker.run(session, &topic, self.ack_within).await;
        }
        output.check(session)?;

        // `None` waits without a limit.
        let wait = if self.wait { self.timeout } else { Some(Duration::ZERO) };
        let or_empty = |messages: Vec<Message>| {
            let hint = if self.wait {
                "wait longer with --timeout"
            } else {
                "wait for a message with --wait"
            };
            if messages.is_empty() { Err(no_message(&topic, hint)) } else { Ok(messages) }
        };

        if let Some(ack_within) = self.ack_within {
            let taken = session.client.take_with_ack(&topic, output.max, ack_within, wait).await?;
            return output.print(session, or_empty(taken)?, output.detail());
        }

        let mut take = PlainTake::new(&session.client, &topic)?;
        let mut messages = or_empty(take.receive(output.max, wait).await?)?;

        // These deliveries end with the command, so its output does not mention them.
        let mut deliveries = Vec::new();
        for message in &mut messages {
            deliveries.push(std::mem::take(&mut message.delivery));
            message.delivery_count = message.delivery_count.saturating_sub(1);
        }

        take.print(&deliveries, output.pieces(session, messages)).await
    }
}

impl Peek {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let Self { topic, all, state, after, ids, output } = self;
        output.check(session)?;
        if !ids.is_empty() {
            let messages = find(session, &topic, &ids).await?;
            return output.print(session, messages, Detail::WithState);
        }

        if state == Some(State::Waiting) && after.is_some() {
            return Err(Failure::usage(
                "waiting messages are not in order of id; use --all --after",
            ));
        }

        let page = PeekOptions::new().after(after.unwrap_or(0)).max(output.max);
        let options = if all {
            page.all_states()
        } else {
            page.state(state.unwrap_or(State::Waiting).into())
        };
        let messages = session.client.peek(&topic, options).await?;

        if messages.is_empty() {
            let hint = match after {
                Some(_) => "use a lower id with --after",
                None if all => "add one with `quorate send`",
                None if state.is_some() => "see those in other states with --all",
                None => "add one with `quorate send`, or see those in other states with --all",
            };
            return Err(no_message(&topic, hint));
        }

        let detail = if all || state.is_some() { Detail::WithState } else { output.detail() };
        output.print(session, messages, detail)
    }
}

impl Output {
    /// Rejects contradicting formats. It precedes a take, which would begin a delivery.
    fn check(&self, session: &Session) -> Result<(), Failure> {
        let has_format = session.printer.format.is_some() || session.printer.style == Style::Hex;
        if has_format && (self.raw || self.lines) {
            let flag = if self.raw { "--raw" } else { "--lines" };
            let text = format!("{flag} has no other format; remove --json, --write-out or --hex");
            return Err(Failure::usage(text));
        }

        Ok(())
    }

    fn detail(&self) -> Detail {
        if self.details { Detail::WithHistory } else { Detail::Basic }
    }

    fn printer(&self, session: &Session) -> Printer {
        // The simple format omits the details.
        let needs_table = self.details && !self.lines;
        let format = session.printer.format.or(needs_table.then_some(Format::Table));
        Printer { format, ..session.printer }
    }

    /// Returns the output in pieces. A table or a JSON document is useless unless it is whole.
    fn pieces(&self, session: &Session, messages: Vec<Message>) -> Vec<Piece> {
        let printer = self.printer(session);
        let render = |messages: Vec<Message>| {
            let report = Messages { messages, detail: self.detail() };
            let bytes = if self.lines { report.json_lines() } else { printer.bytes(&report) };
            Piece { messages: report.messages.len(), bytes }
        };

        match printer.format {
            None if self.raw => {
                let raw = |message: Message| Piece { bytes: message.body.into(), messages: 1 };
                messages.into_iter().map(raw).collect()
            }
            None | Some(Format::Simple) => {
                messages.into_iter().map(|message| render(vec![message])).collect()
            }
            Some(Format::Json | Format::Table) => vec![render(messages)],
        }
    }

    fn print(
        &self,
        session: &Session,
        messages: Vec<Message>,
        detail: Detail,
    ) -> Result<(), Failure> {
        if self.lines {
            return write(Messages { messages, detail }.json_lines()).map(drop);
        }
        if !self.raw {
            return self.printer(session).print(&Messages { messages, detail });
        }

        for message in messages {
            if message.delivery != 0 {
                note(&message.delivery.to_string());
            }
            write(message.body)?;
        }
        Ok(())
    }
}

/// Returns the messages with these ids, without those that are gone. Fails if all are gone.
async fn find(session: &Session, topic: &str, ids: &[u64]) -> Result<Vec<Message>, Failure> {
    let mut messages = Vec::new();
    for id in ids {
        messages.extend(session.client.peek(topic, PeekOptions::new().id(*id)).await?);
    }

    if messages.is_empty() {
        let text = format!(
            "no message in '{topic}' has such an id; it has finished, was removed or was never sent"
        );
        return Err(Failure::new(text).with_code(EMPTY));
    }
    Ok(messages)
}

/// Returns the failure for a topic without a message. Its exit code differs from that of an error.
fn no_message(topic: &str, hint: &str) -> Failure {
    Failure::new(format!("there is no message in '{topic}'; {hint}")).with_code(EMPTY)
}
