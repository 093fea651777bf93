//! Execution of a parsed command against a cluster.

use bytes::Bytes;

use crate::json;
use crate::parse::Command;
use crate::verb;

/// The backend that executes commands. Each method sends one request to a cluster.
pub trait Target {
    /// The error of a request that failed.
    type Error;

    /// Stores a value.
    fn set(&self, key: &str, value: &str) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Returns the value of a key, or `None` if the key does not exist.
    fn get(&self, key: &str) -> impl Future<Output = Result<Option<Bytes>, Self::Error>> + Send;

    /// Deletes a key. Returns false if the key did not exist.
    fn delete(&self, key: &str) -> impl Future<Output = Result<bool, Self::Error>> + Send;

    /// Adds a number to a key, and returns the sum.
    fn increment(
        &self,
        key: &str,
        by: i64,
    ) -> impl Future<Output = Result<i64, Self::Error>> + Send;

    /// Creates a topic. Returns false if the topic already exists.
    fn create(&self, topic: &str) -> impl Future<Output = Result<bool, Self::Error>> + Send;

    /// Appends a message to a topic. Returns false if the topic does not exist.
    fn append(
        &self,
        topic: &str,
        message: Bytes,
    ) -> impl Future<Output = Result<bool, Self::Error>> + Send;

    /// Removes and returns the oldest message. Returns `None` if the topic is empty or missing.
    fn pop(&self, topic: &str) -> impl Future<Output = Result<Option<Bytes>, Self::Error>> + Send;
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command succeeded without output.
    Done,
    /// The command succeeded with this output.
    Text(String),
    /// The command failed because of the stored data.
    Failed(Failure),
}

/// The reason why a valid command failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The key does not exist.
    #[error("key {key:?} not found")]
    NoKey {
        /// The requested key.
        key: String,
    },
    /// The topic does not exist.
    #[error("topic {topic:?} not found; create it with CREATE")]
    NoTopic {
        /// The requested topic.
        topic: String,
    },
    /// The topic is empty or does not exist.
    #[error("no message in topic {topic:?}")]
    NoMessage {
        /// The requested topic.
        topic: String,
    },
    /// The topic already exists.
    #[error("topic {topic:?} already exists")]
    TopicExists {
        /// The requested topic.
        topic: String,
    },
    /// The value is not valid UTF-8.
    #[error(
        "the value of {key:?} is not UTF-8; read it with `quorate get`, or over HTTP with \
         GET /kv/KEY?encoding=base64"
    )]
    NotText {
        /// The requested key.
        key: String,
    },
}

/// Runs a command.
///
/// # Errors
/// Returns the target's error if the request fails.
pub async fn execute<T: Target + Sync>(command: &Command, target: &T) -> Result<Outcome, T::Error> {
    Ok(match command {
        Command::Set { key, value } => {
            target.set(key, value).await?;
            Outcome::Done
        }
        Command::Get { key } => match target.get(key).await? {
            Some(value) => match String::from_utf8(value.into()) {
                Ok(text) => Outcome::Text(text),
                Err(_) => Outcome::Failed(Failure::NotText { key: key.clone() }),
            },
            None => Outcome::Failed(Failure::NoKey { key: key.clone() }),
        },
        Command::Del { key } => {
            done_if(target.delete(key).await?, || Failure::NoKey { key: key.clone() })
        }
        Command::Incr { key, by } => Outcome::Text(target.increment(key, *by).await?.to_string()),
        Command::Create { topic } => {
            done_if(target.create(topic).await?, || Failure::TopicExists { topic: topic.clone() })
        }
        Command::Append { topic, message } => {
            let is_added = target.append(topic, message.clone()).await?;
            done_if(is_added, || Failure::NoTopic { topic: topic.clone() })
        }
        Command::Pop { topic } => match target.pop(topic).await? {
            Some(message) => Outcome::Text(json::text_of_message(&message)),
            None => Outcome::Failed(Failure::NoMessage { topic: topic.clone() }),
        },
        Command::Help { about } => Outcome::Text(verb::help(*about)),
    })
}

fn done_if(succeeded: bool, failure: impl FnOnce() -> Failure) -> Outcome {
    if succeeded { Outcome::Done } else { Outcome::Failed(failure()) }
}
