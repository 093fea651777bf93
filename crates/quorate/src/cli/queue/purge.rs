//! `topic purge`: removes messages without delivering them.

use clap::Args;
use quorate_client::PurgeOptions;

use super::count_outcome;
use super::messages::{State, state_name};
use crate::cli::failure::Failure;
use crate::cli::output::{confirm, is_interactive};
use crate::cli::session::Session;

const EXAMPLES: &str = "\
Examples:
  quorate topic purge jobs                         remove all messages; prints their number
  quorate topic purge jobs --state dead            remove only the dead letters
  quorate topic purge jobs --id 7 --id 9           remove these messages, in any state
  quorate topic purge jobs --id 7 --state delayed  cancel a job if it is still delayed

On a terminal, the command asks first. The topic keeps its settings and its workers, and reuses no
id. A running job is not interrupted, but its transaction fails.

With only --state, the command removes 10,000 messages at a time. It ends even if producers keep
sending, and may remove some of their new messages. Every other purge is atomic.";

/// Remove messages from a topic without delivering them
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Purge {
    /// The topic
    topic: String,

    /// Remove only the messages in this state
    #[arg(long)]
    state: Option<State>,

    /// Remove only the message with this id; may be repeated
    #[arg(long = "id", value_name = "ID")]
    ids: Vec<u64>,

    /// Do not ask on a terminal
    #[arg(long, short)]
    yes: bool,
}

impl Purge {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        if !self.yes && is_interactive() {
            confirm(&self.question())?;
        }

        let mut options = PurgeOptions::all();
        if let Some(state) = self.state {
            options = options.state(state.into());
        }
        if !self.ids.is_empty() {
            options = options.ids(self.ids);
        }

        let purged = session.client.purge(self.topic, options).await?;
        session.print(&count_outcome("purged", "PURGED", purged))
    }

    fn question(&self) -> String {
        let Self { topic, ids, .. } = self;
        let messages = match self.state {
            Some(state) => format!("{} messages", state_name(state.into())),
            None => "messages".to_owned(),
        };

        if ids.is_empty() {
            format!("Remove all {messages} from '{topic}'?")
        } else {
            format!("Remove the {messages} with the ids {ids:?} from '{topic}'?")
        }
    }
}
