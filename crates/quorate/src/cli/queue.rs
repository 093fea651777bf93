//! `topic`: creates, lists and deletes topics, and shows their length.

use clap::{Args, Subcommand};
use quorate_client::message::Topic as ApiTopic;
use serde::Serialize;

use super::Session;
use super::failure::Failure;
use super::options::ClientOptions;
use super::output::{Report, Style, Table, cell, line};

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
#[derive(Args, Debug)]
pub(crate) struct Topic {
    #[command(subcommand)]
    command: TopicCommand,

    #[command(flatten)]
    options: ClientOptions,
}

#[derive(Debug, Subcommand)]
enum TopicCommand {
    /// Create a topic
    #[command(after_help = CREATE_EXAMPLES)]
    Create(Named),
    /// List the topics in order of creation
    #[command(after_help = LIST_EXAMPLES)]
    List {
        #[command(flatten)]
        options: ClientOptions,
    },
    /// Delete a topic with all its messages
    #[command(after_help = DELETE_EXAMPLES)]
    Delete(Named),
    /// Print the number of messages in a topic
    #[command(after_help = LEN_EXAMPLES)]
    Len(Named),
}

/// The arguments of a subcommand that operates on one topic.
#[derive(Args, Debug)]
struct Named {
    /// The topic
    #[arg(value_name = "TOPIC")]
    topic: String,

    #[command(flatten)]
    options: ClientOptions,
}

impl Topic {
    /// Merges the options before and after the subcommand name.
    pub(super) fn options(&self) -> ClientOptions {
        let inner = match &self.command {
            TopicCommand::List { options } => options,
            TopicCommand::Create(named)
            | TopicCommand::Delete(named)
            | TopicCommand::Len(named) => &named.options,
        };
        inner.clone().or(self.options.clone())
    }

    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let client = &session.client;
        match self.command {
            TopicCommand::Create(Named { topic, .. }) => {
                let created = client.create_topic(topic).await?;
                session.print(&Created(CreatedJson { created }))
            }
            TopicCommand::List { .. } => session.print(&Topics(client.topics().await?)),
            TopicCommand::Delete(Named { topic, .. }) => {
                let deleted = client.delete_topic(topic).await?;
                session.print(&Deleted(DeletedJson { deleted }))
            }
            TopicCommand::Len(Named { topic, .. }) => {
                let length = client.topic_length(topic).await?;
                session.print(&Length(LengthJson { length }))
            }
        }
    }
}

/// The result of `topic create`.
struct Created(CreatedJson);

#[derive(Clone, Serialize)]
struct CreatedJson {
    created: u64,
}

impl Report for Created {
    type Json = CreatedJson;

    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        line(out, b"OK", Style::Plain);
    }

    fn json(&self, _: Style) -> CreatedJson {
        self.0.clone()
    }

    fn table(&self, _: Style) -> Option<Table> {
        None
    }
}

/// The result of `topic list`.
struct Topics(Vec<ApiTopic>);

#[derive(Serialize)]
struct TopicsJson {
    topics: Vec<TopicJson>,
}

#[derive(Serialize)]
struct TopicJson {
    name: String,
    created: u64,
    length: u64,
    bytes: u64,
}

impl Report for Topics {
    type Json = TopicsJson;

    const IS_TABLE_ON_TERMINAL: bool = true;

    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        self.0.iter().for_each(|topic| line(out, topic.name.as_bytes(), style));
    }

    fn json(&self, _: Style) -> TopicsJson {
        let topic = |topic: &ApiTopic| TopicJson {
            name: topic.name.clone(),
            created: topic.created,
            length: topic.length,
            bytes: topic.bytes,
        };
        TopicsJson { topics: self.0.iter().map(topic).collect() }
    }

    fn table(&self, style: Style) -> Option<Table> {
        let mut table = Table::new(["TOPIC", "MESSAGES", "BYTES", "CREATED"]);
        for topic in &self.0 {
            table.row([
                cell(topic.name.as_bytes(), style),
                topic.length.to_string(),
                topic.bytes.to_string(),
                topic.created.to_string(),
            ]);
        }
        Some(table)
    }
}

/// The result of `topic delete`.
struct Deleted(DeletedJson);

#[derive(Clone, Serialize)]
struct DeletedJson {
    deleted: u64,
}

impl Report for Deleted {
    type Json = DeletedJson;

    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        line(out, self.0.deleted.to_string().as_bytes(), Style::Plain);
    }

    fn json(&self, _: Style) -> DeletedJson {
        self.0.clone()
    }

    fn table(&self, _: Style) -> Option<Table> {
        let mut table = Table::new(["DELETED"]);
        table.row([self.0.deleted.to_string()]);
        Some(table)
    }
}

/// The result of `topic len`.
struct Length(LengthJson);

#[derive(Clone, Serialize)]
struct LengthJson {
    length: u64,
}

impl Report for Length {
    type Json = LengthJson;

    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        line(out, self.0.length.to_string().as_bytes(), Style::Plain);
    }

    fn json(&self, _: Style) -> LengthJson {
        self.0.clone()
    }

    fn table(&self, _: Style) -> Option<Table> {
        let mut table = Table::new(["MESSAGES"]);
        table.row([self.0.length.to_string()]);
        Some(table)
    }
}
