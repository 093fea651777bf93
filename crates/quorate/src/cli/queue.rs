//! The queue commands: `topic`, `send`, `take`, `ack` and `peek`.

use std::ffi::OsString;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use quorate_client::message::{Message as ApiMessage, Topic as ApiTopic};
use quorate_config::duration;
use serde::Serialize;

use super::Session;
use super::failure::Failure;
use super::kv::{self, put};
use super::output::json::{Object, base64};
use super::output::{Outcome, Report, Style, Table, cell, line, text};

const CREATE_EXAMPLES: &str = "\
Examples:
  quorate topic create jobs

Fails if the topic already exists. The name must be 1 to 255 bytes long.";

const LIST_EXAMPLES: &str = "\
Examples:
  quorate topic list                the names, in order of creation
  quorate topic list -w table       also the message count and size of each topic";

const DELETE_EXAMPLES: &str = "\
Examples:
  quorate topic delete jobs         prints the number of deleted messages

Fails if the topic does not exist. Consumers that are waiting on the topic receive an error.";

const LEN_EXAMPLES: &str = "\
Examples:
  quorate topic len jobs            prints the number of messages";

/// Create, list and delete topics (message queues)
#[derive(Debug, Subcommand)]
pub(crate) enum Topic {
    /// Create a topic
    #[command(after_help = CREATE_EXAMPLES)]
    Create(Named),
    /// List the topics in order of creation
    #[command(after_help = LIST_EXAMPLES)]
    List,
    /// Delete a topic with all its messages
    #[command(after_help = DELETE_EXAMPLES)]
    Delete(Named),
    /// Print the number of messages in a topic
    #[command(after_help = LEN_EXAMPLES)]
    Len(Named),
}

/// The arguments of a subcommand that operates on one topic.
#[derive(Args, Debug)]
pub(crate) struct Named {
    /// The topic
    #[arg(value_name = "TOPIC")]
    topic: String,
}

impl Topic {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let client = &session.client;

        match self {
            Self::Create(Named { topic }) => {
                let created = client.create_topic(topic).await?;
                session.print(&Outcome::new(None, ["OK".into()]).field("created", created))
            }
            Self::List => {
                let topics = client.topics().await?;
                session.print(&Topics { topics })
            }
            Self::Delete(Named { topic }) => {
                let deleted = client.delete_topic(topic).await?;
                session.print(&count_outcome("deleted", "DELETED", deleted))
            }
            Self::Len(Named { topic }) => {
                let length = client.topic_length(topic).await?;
                session.print(&count_outcome("length", "MESSAGES", length))
            }
        }
    }
}

/// Returns an outcome that consists of one number, with its names in JSON and in a table.
fn count_outcome(field: &'static str, heading: &str, count: u64) -> Outcome {
    Outcome::new(None, [count.to_string()])
        .field(field, count)
        .with_table(Table::single(heading, count))
}

/// The result of `topic list`.
struct Topics {
    topics: Vec<ApiTopic>,
}

impl Report for Topics {
    const IS_TABLE_ON_TERMINAL: bool = true;

    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        for topic in &self.topics {
            line(out, topic.name.as_bytes(), style);
        }
    }

    fn json(&self, _: Style) -> impl Serialize {
        let topics = self.topics.iter().map(|topic| {
            Object::new()
                .field("name", &topic.name)
                .field("created", topic.created)
                .field("length", topic.length)
                .field("bytes", topic.bytes)
                .field("in_flight", topic.in_flight)
        });

        Object::new().field("topics", topics.collect::<Vec<_>>())
    }

    fn table(&self, style: Style) -> Option<Table> {
        let rows = self.topics.iter().map(|topic| {
            [
                cell(topic.name.as_bytes(), style),
                topic.length.to_string(),
                topic.bytes.to_string(),
                topic.created.to_string(),
                topic.in_flight.to_string(),
            ]
        });

        Some(Table::new(["TOPIC", "MESSAGES", "BYTES", "CREATED", "IN FLIGHT"], rows))
    }
}

const SEND_EXAMPLES: &str = "\
Examples:
  quorate send jobs 'build main'      prints the id of the message
  quorate send jobs one two three     append three messages atomically, in this order
  quorate send jobs < file            send the exact contents of the file
  quorate send jobs -- -x             use -- before an argument that begins with a dash

Fails if the topic does not exist; create it with `quorate topic create jobs`. The maximum size of
a message is 1,000,000 bytes.";

/// Append messages to a topic
#[derive(Args, Debug)]
#[command(after_help = SEND_EXAMPLES)]
pub(crate) struct Send {
    /// The topic
    topic: String,

    /// One or more messages; read from standard input if omitted
    #[arg(value_name = "MESSAGE", allow_negative_numbers = true)]
    messages: Vec<OsString>,
}

impl Send {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let messages: Vec<Bytes> = if self.messages.is_empty() {
            vec![put::stdin("the message")?.into()]
        } else {
            self.messages.into_iter().map(kv::bytes).collect()
        };

        // The messages of one append have consecutive ids, so the server returns only the first.
        let count = messages.len();
        let first_id = session.client.append(self.topic, messages).await?;
        let ids: Vec<u64> = (first_id..).take(count).collect();

        let lines: Vec<String> = ids.iter().map(u64::to_string).collect();
        let table = Table::new(["ID"], lines.iter().map(|id| [id.clone()]));
        session.print(&Outcome::new(None, lines).field("ids", ids).with_table(table))
    }
}

const TAKE_EXAMPLES: &str = "\
Examples:
  quorate take jobs                       the oldest message; no other consumer receives it
  quorate take jobs --wait                wait if the topic is empty
  quorate take jobs --wait --timeout 30s  wait for at most 30 seconds
  quorate take jobs --max 100             up to 100 messages, oldest first
  quorate take jobs --ack-within 30s      deliver it again unless `quorate ack` follows in time

With --ack-within, a line with the delivery number precedes each message. Pass this number to
`quorate ack`. The formats json and table also show how often the message was delivered.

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

    /// Deliver the message again unless it is acknowledged within this time (at most 24h)
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_with_unit)]
    ack_within: Option<Duration>,

    /// Maximum number of messages
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
    max: u32,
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
}

impl Take {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let Self { topic, max, .. } = self;

        // `None` waits without a limit.
        let wait = if self.wait { self.timeout } else { Some(Duration::ZERO) };
        let messages = match self.ack_within {
            Some(ack_within) => session.client.take_with_ack(&topic, max, ack_within, wait).await?,
            None if self.wait => session.client.take_wait(&topic, max, wait).await?,
            None => session.client.take(&topic, max).await?,
        };

        let hint =
            if self.wait { "wait longer with --timeout" } else { "wait for a message with --wait" };
        print_messages(session, &topic, messages, hint)
    }
}

impl Peek {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let messages = session.client.peek(&self.topic, self.max).await?;
        print_messages(session, &self.topic, messages, "add one with `quorate send`")
    }
}

/// Prints the messages. If the list is empty, the command fails and suggests `hint`.
fn print_messages(
    session: &Session,
    topic: &str,
    messages: Vec<ApiMessage>,
    hint: &str,
) -> Result<(), Failure> {
    if messages.is_empty() {
        return Err(Failure::new(format!("there is no message in '{topic}'; {hint}")));
    }

    session.print(&Messages { messages })
}

/// The result of `take` or `peek`.
struct Messages {
    messages: Vec<ApiMessage>,
}

impl Report for Messages {
    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        for message in &self.messages {
            // Only a message that awaits an acknowledgement has a delivery number.
            if message.delivery != 0 {
                text(out, message.delivery);
            }
            line(out, &message.body, style);
        }
    }

    fn json(&self, _: Style) -> impl Serialize {
        let messages = self.messages.iter().map(|message| {
            Object::new()
                .field("id", message.id)
                .field("body", base64(&message.body))
                .optional("delivery", message.delivery)
                .optional("delivery_count", message.delivery_count)
        });

        Object::new().field("messages", messages.collect::<Vec<_>>())
    }

    fn table(&self, style: Style) -> Option<Table> {
        let messages = self.messages.iter();

        let has_deliveries = self.messages.iter().any(|message| message.delivery != 0);
        if !has_deliveries {
            let rows = messages.map(|message| [message.id.to_string(), cell(&message.body, style)]);
            return Some(Table::new(["ID", "MESSAGE"], rows));
        }

        let rows = messages.map(|message| {
            [
                message.id.to_string(),
                message.delivery.to_string(),
                message.delivery_count.to_string(),
                cell(&message.body, style),
            ]
        });
        Some(Table::new(["ID", "DELIVERY", "DELIVERY COUNT", "MESSAGE"], rows))
    }
}

const ACK_EXAMPLES: &str = "\
Examples:
  quorate take jobs --ack-within 30s      prints a delivery number, such as 7, and the message
  quorate ack jobs 7                      remove that message permanently
  quorate ack jobs 8 9 10                 acknowledge several messages

If a delivery has expired or was already acknowledged, the exit status is 1. The other deliveries
are still acknowledged.";

/// Acknowledge messages that were taken with --ack-within
#[derive(Args, Debug)]
#[command(after_help = ACK_EXAMPLES)]
pub(crate) struct Ack {
    /// The topic
    topic: String,

    /// One or more delivery numbers, as printed by `take --ack-within`
    #[arg(value_name = "DELIVERY", required = true)]
    deliveries: Vec<u64>,
}

impl Ack {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let Self { topic, deliveries } = self;

        let unknown = session.client.ack(&topic, deliveries.clone()).await?;
        if !unknown.is_empty() {
            return Err(Failure::new(format!(
                "the deliveries {unknown:?} are not in flight in '{topic}'; acknowledge each \
                 delivery once, before --ack-within has passed"
            )));
        }

        session.print(&Outcome::new(None, ["OK".into()]).field("deliveries", deliveries))
    }
}
