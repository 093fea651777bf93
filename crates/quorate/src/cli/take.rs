//! `take` and `peek`: the messages at the beginning of a topic.

use std::time::Duration;

use clap::Args;
use quorate_client::message::Message as ApiMessage;
use serde::Serialize;

use super::failure::Failure;
use super::options::ClientOptions;
use super::output::{Report, Style, Table, cell, line};
use super::{Session, base64};
use crate::duration;

const TAKE_EXAMPLES: &str = "\
Examples:
  quorate take jobs                       the oldest message; no other consumer receives it
  quorate take jobs --wait                wait if the topic is empty
  quorate take jobs --wait --timeout 30s  wait for at most 30 seconds
  quorate take jobs --max 100             up to 100 messages, oldest first

If the topic is empty, nothing is printed to standard output and the exit status is 1.";

const PEEK_EXAMPLES: &str = "\
Examples:
  quorate peek jobs                       the oldest message
  quorate peek jobs --max 10 -w table     the ten oldest, with their ids

If the topic is empty, nothing is printed to standard output and the exit status is 1.";

/// Remove and print the oldest message of a topic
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

    /// Maximum number of messages
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
    max: u32,

    #[command(flatten)]
    pub(super) options: ClientOptions,
}

/// Print the oldest message of a topic without removing it
#[derive(Args, Debug)]
#[command(after_help = PEEK_EXAMPLES)]
pub(crate) struct Peek {
    /// The topic
    topic: String,

    /// Maximum number of messages
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
    max: u32,

    #[command(flatten)]
    pub(super) options: ClientOptions,
}

impl Take {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let Self { topic, max, .. } = self;
        let messages = match self.wait {
            true => session.client.take_wait(&topic, max, self.timeout).await?,
            false => session.client.take(&topic, max).await?,
        };
        let hint = match self.wait {
            true => "wait longer with --timeout",
            false => "wait for a message with --wait",
        };
        show(session, &topic, messages, hint)
    }
}

impl Peek {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let messages = session.client.peek(&self.topic, self.max).await?;
        show(session, &self.topic, messages, "add one with `quorate send`")
    }
}

fn show(
    session: &Session,
    topic: &str,
    messages: Vec<ApiMessage>,
    hint: &str,
) -> Result<(), Failure> {
    if messages.is_empty() {
        return Err(Failure::new(format!("there is no message in '{topic}'; {hint}")));
    }
    session.print(&Messages(messages))
}

/// The result of `take` or `peek`.
struct Messages(Vec<ApiMessage>);

#[derive(Serialize)]
struct MessagesJson {
    messages: Vec<MessageJson>,
}

#[derive(Serialize)]
struct MessageJson {
    id: u64,
    body: String,
}

impl Report for Messages {
    type Json = MessagesJson;

    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        self.0.iter().for_each(|message| line(out, &message.body, style));
    }

    fn json(&self, _: Style) -> MessagesJson {
        let message = |message: &ApiMessage| MessageJson {
            id: message.id,
            body: base64::encode(&message.body),
        };
        MessagesJson { messages: self.0.iter().map(message).collect() }
    }

    fn table(&self, style: Style) -> Option<Table> {
        let mut table = Table::new(["ID", "MESSAGE"]);
        for message in &self.0 {
            table.row([message.id.to_string(), cell(&message.body, style)]);
        }
        Some(table)
    }
}
