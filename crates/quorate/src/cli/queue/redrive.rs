//! `topic redrive`: returns dead letters to their topic.

use clap::Args;
use quorate_client::Client;

use super::{MESSAGES_MAX, count_outcome, in_words, progress};
use crate::cli::Session;
use crate::cli::failure::Failure;

const EXAMPLES: &str = "\
Examples:
  quorate peek jobs.dead --details -w table   look at a dead letter first
  quorate topic redrive jobs --max 1          return the oldest one
  quorate topic redrive jobs                  return all; prints their number

The messages get new ids, and their deliveries are counted from zero. The command moves at most as
many as there were at its start, so it ends even if the jobs fail again.";

/// Return the dead letters of a topic to it
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Redrive {
    /// The topic that the dead letters came from
    topic: String,

    /// Maximum number of messages [default: all]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    max: Option<u64>,
}

impl Redrive {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let client = &session.client;
        let max = self.max.unwrap_or(u64::MAX);

        let mut latest = client.redrive(&self.topic, batch_size(max)).await?;
        let mut moved = latest.moved;
        if moved == 0 {
            self.reject_dead_letter_topic(client).await?;
        }

        // Jobs that fail again become new dead letters, which must not prolong the command.
        let total = max.min(moved + latest.remaining);
        let bar = progress("moved", total);
        while moved < total && latest.remaining > 0 {
            bar.set_position(moved);

            let result = client.redrive(&self.topic, batch_size(total - moved)).await;
            latest = result.map_err(|error| {
                let cause = Failure::from(error);
                Failure::new(format!("the command stopped after {}: {cause}", in_words(moved)))
            })?;
            moved += latest.moved;
        }
        bar.finish_and_clear();

        session.print(&count_outcome("moved", "MOVED", moved).field("remaining", latest.remaining))
    }

    /// Fails if the user has named a dead-letter topic instead of the topic that fills it.
    async fn reject_dead_letter_topic(&self, client: &Client) -> Result<(), Failure> {
        let name = &self.topic;

        // The redrive has succeeded, so a failure to find a hint is no error.
        for topic in client.topics().await.unwrap_or_default() {
            let settings = topic.settings.unwrap_or_default();
            if topic.dead > 0 && settings.dead_letter_topic() == name.as_str() {
                let source = topic.name;
                return Err(Failure::new(format!(
                    "'{name}' holds the dead letters of '{source}', and has none of its own; run \
                     'quorate topic redrive {source}'"
                )));
            }
        }

        Ok(())
    }
}

/// Returns the size of the next request, if `left` messages are still to be moved.
fn batch_size(left: u64) -> u32 {
    u32::try_from(left).unwrap_or(u32::MAX).min(MESSAGES_MAX)
}
