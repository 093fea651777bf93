//! `topic purge`: removes messages without delivering them.

use clap::Args;
use quorate_client::PurgeOptions;

use super::count_outcome;
use super::ids::Ids;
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
  quorate topic purge jobs --ids - < file          remove the listed messages, if there are any

On a terminal, the command asks first. Elsewhere, a purge without ids needs --yes. The topic keeps
its settings and its workers, and reuses no id. A running job is not interrupted, but its
transaction fails.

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

    #[command(flatten)]
    ids: Ids,

    /// Do not ask; without a terminal, allow a purge of a whole topic or state
    #[arg(long, short)]
    yes: bool,
}

impl Purge {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let ids = self.ids.read()?;
        self.require_consent(ids.as_deref())?;

        let mut options = PurgeOptions::all();
        if let Some(state) = self.state {
            options = options.state(state.into());
        }
        if let Some(ids) = ids {
            options = options.ids(ids);
        }

        let purged = session.client.purge(self.topic, options).await?;
        session.print(&count_outcome("purged", "PURGED", purged))
    }

    /// Asks on a terminal. Elsewhere, it refuses a purge without ids, because that is what `xargs`
    /// runs for an empty list.
    fn require_consent(&self, ids: Option<&[u64]>) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }

        let topic = &self.topic;
        let messages = match self.state {
            Some(state) => format!("{} messages", state_name(state.into())),
            None => "messages".to_owned(),
        };

        match ids {
            Some(ids) if ids.is_empty() || !is_interactive() => Ok(()),
            Some(ids) => {
                confirm(&format!("Remove the {messages} with the ids {ids:?} from '{topic}'?"))
            }
            None if is_interactive() => confirm(&format!("Remove all {messages} from '{topic}'?")),
            None => Err(Failure::usage(format!(
                "without ids, this removes all {messages} from '{topic}', and there is no terminal \
                 to ask; add --yes, or pass a list that may be empty with --ids -"
            ))),
        }
    }
}
