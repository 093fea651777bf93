//! `topic`: the subcommands that manage topics.

use clap::{Args, Subcommand};

use super::count_outcome;
use super::list::List;
use super::purge::Purge;
use super::redrive::Redrive;
use super::settings::{Create, Update};
use crate::cli::failure::Failure;
use crate::cli::output::{confirm, is_interactive, quantity};
use crate::cli::session::Session;

const DELETE_EXAMPLES: &str = "\
Examples:
  quorate topic delete jobs         prints the number of deleted messages

On a terminal, the command asks first. To keep the topic and its workers, use 'quorate topic purge'.

Fails if the topic does not exist. Workers that are waiting on the topic receive an error.";

/// Create, change, list and delete topics (message queues)
#[derive(Debug, Subcommand)]
pub(crate) enum Topic {
    /// Create a topic
    Create(Create),
    /// Change the limits of a topic
    Update(Update),
    /// List the topics in order of creation, and count their messages
    List(List),
    /// Delete a topic with all its messages
    Delete(Delete),
    /// Retry the dead letters of a topic
    Redrive(Redrive),
    /// Remove messages from a topic without delivering them
    Purge(Purge),
}

/// Delete a topic with all its messages
#[derive(Args, Debug)]
#[command(after_help = DELETE_EXAMPLES)]
pub(crate) struct Delete {
    /// The topic
    topic: String,

    /// Do not ask on a terminal
    #[arg(long, short)]
    yes: bool,
}

impl Topic {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        match self {
            Self::Create(create) => create.run(session).await,
            Self::Update(update) => update.run(session).await,
            Self::List(list) => list.run(session).await,
            Self::Delete(delete) => delete.run(session).await,
            Self::Redrive(redrive) => redrive.run(session).await,
            Self::Purge(purge) => purge.run(session).await,
        }
    }
}

impl Delete {
    async fn run(self, session: &Session) -> Result<(), Failure> {
        if !self.yes && is_interactive() {
            confirm(&self.question(session).await?)?;
        }

        let deleted = session.client.delete_topic(self.topic).await?;
        session.print(&count_outcome("deleted", "DELETED", deleted))
    }

    async fn question(&self, session: &Session) -> Result<String, Failure> {
        let name = &self.topic;
        let topics = session.client.list_topics().await?.topics;

        // The list may omit a topic that the user cannot read.
        let Some(topic) = topics.iter().find(|topic| topic.name == *name) else {
            return Ok(format!("Delete the topic '{name}'?"));
        };

        let count = topic.length + topic.delayed + topic.in_flight + topic.dead;
        Ok(format!("Delete the topic '{name}', which has {}?", quantity::messages(count)))
    }
}
