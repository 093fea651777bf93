//! `topic redrive`: lets dead letters wait again.

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use quorate_client::message::RedriveResponse;
use quorate_client::{Client, RedriveOptions};

use super::ids::Ids;
use super::{MESSAGES_MAX, count_outcome};
use crate::cli::failure::Failure;
use crate::cli::output::quantity;
use crate::cli::session::Session;

const EXAMPLES: &str = "\
Examples:
  quorate peek jobs --state dead -w table     look at a dead letter and its error first
  quorate topic redrive jobs --id 7 --id 9    redrive these messages, if they are dead
  quorate topic redrive jobs --ids - < file   redrive the listed messages, if there are any
  quorate topic redrive jobs --max 1          redrive the one with the lowest id
  quorate topic redrive jobs                  redrive all; prints their number

The messages keep their ids, but their deliveries and ages count from zero. The command redrives
each message at most once, so it ends even if the jobs fail again.";

/// Retry the dead letters of a topic
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Redrive {
    /// The topic
    topic: String,

    /// Maximum number of messages [default: all]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    #[arg(conflicts_with = "Ids")]
    max: Option<u64>,

    #[command(flatten)]
    ids: Ids,
}

impl Redrive {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let RedriveResponse { moved, remaining, .. } = match self.ids.read()? {
            Some(ids) => session.client.redrive(self.topic, RedriveOptions::all().ids(ids)).await?,
            None => self.redrive_in_batches(&session.client).await?,
        };

        session.print(&count_outcome("moved", "MOVED", moved).field("remaining", remaining))
    }

    /// Redrives in the order of the ids, but no more messages than were dead at the start.
    async fn redrive_in_batches(&self, client: &Client) -> Result<RedriveResponse, Failure> {
        let max = self.max.unwrap_or(u64::MAX);
        let first = RedriveOptions::all().max(batch_size(max));
        let mut sum = client.redrive(&self.topic, first).await?;

        let total = max.min(sum.moved + sum.remaining);
        let bar = progress(total);
        while sum.moved < total && sum.last_id > 0 {
            bar.set_position(sum.moved);

            let size = batch_size(total - sum.moved);
            let next = RedriveOptions::all().after(sum.last_id).max(size);
            let batch = client.redrive(&self.topic, next).await.map_err(|cause| {
                Failure::new(format!(
                    "the command stopped after {}: {cause}",
                    quantity::messages(sum.moved)
                ))
            })?;
            sum = RedriveResponse { moved: sum.moved + batch.moved, ..batch };
        }
        bar.finish_and_clear();

        Ok(sum)
    }
}

/// Returns a counter of messages, which is hidden unless stderr is a terminal.
fn progress(total: u64) -> ProgressBar {
    let template = "redrove {human_pos} of {human_len} messages";
    let style = ProgressStyle::with_template(template).expect("it is valid");
    ProgressBar::new(total).with_style(style)
}

/// Returns the size of the next request, if `left` messages are still to be redriven.
fn batch_size(left: u64) -> u32 {
    u32::try_from(left).unwrap_or(u32::MAX).min(MESSAGES_MAX)
}
