//! `ack`, `extend` and `nack`: the commands for messages that were taken with `--ack-within`.

use std::time::Duration;

use clap::Args;
use quorate_client::NackOptions;
use quorate_config::duration;

use crate::cli::failure::Failure;
use crate::cli::output::Outcome;
use crate::cli::session::Session;
use crate::cli::txn_error::Reporter;

const ACK_EXAMPLES: &str = "\
Examples:
  quorate take jobs --ack-within 30s      prints a delivery number, such as 7, and the message
  quorate ack jobs 7                      remove that message permanently
  quorate ack jobs 8 9 10                 acknowledge several messages

A late acknowledgement counts, even if another worker has received the message. If a delivery was
nacked, or its message was redriven or is gone, the exit status is 1. The others still count.";

const EXTEND_EXAMPLES: &str = "\
Examples:
  quorate extend jobs 7 --ack-within 5m   the message stays with delivery 7 for five minutes

If a delivery is no longer valid, the exit status is 1. The other deliveries are still extended.";

const NACK_EXAMPLES: &str = "\
Examples:
  quorate nack jobs 7                     the message waits again, behind all others
  quorate nack jobs 7 --delay 1m          it does so after a minute
  quorate nack jobs 7 --unprocessed       it keeps its place, and this delivery does not count
  quorate nack jobs 7 --error 'no disk'   it keeps this text, which `peek --details` shows
  quorate nack jobs 7 --permanent         it is dead at once

After the topic's --max-deliveries, the message is dead instead of waiting. If a delivery is no
longer valid, the exit status is 1. The other deliveries are still nacked.";

/// Acknowledge messages that were taken with --ack-within
#[derive(Args, Debug)]
#[command(after_help = ACK_EXAMPLES)]
pub(crate) struct Ack {
    #[command(flatten)]
    selection: Deliveries,
}

/// Extend the visibility timeout of deliveries
#[derive(Args, Debug)]
#[command(after_help = EXTEND_EXAMPLES)]
pub(crate) struct Extend {
    #[command(flatten)]
    selection: Deliveries,

    /// The new visibility timeout, counted from now (at most 24h)
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_with_unit)]
    ack_within: Duration,
}

/// Report that deliveries have failed, so that their messages are retried
#[derive(Args, Debug)]
#[command(after_help = NACK_EXAMPLES)]
pub(crate) struct Nack {
    #[command(flatten)]
    selection: Deliveries,

    /// Time before workers can take the messages again, such as 1m (at most 365d)
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_period)]
    delay: Option<Duration>,

    /// Error text to store with each message; the first 512 bytes are kept
    #[arg(long, value_name = "TEXT")]
    error: Option<String>,

    /// Declare that a retry cannot help, so the messages become dead letters at once
    #[arg(long, conflicts_with = "delay")]
    permanent: bool,

    /// Declare that the work has not begun
    #[arg(long, conflicts_with_all = ["delay", "error", "permanent"])]
    unprocessed: bool,
}

#[derive(Args, Debug)]
struct Deliveries {
    /// The topic
    topic: String,

    /// One or more delivery numbers, as printed by `take --ack-within`
    #[arg(value_name = "DELIVERY", required = true)]
    deliveries: Vec<u64>,
}

impl Ack {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let Deliveries { topic, deliveries } = &self.selection;
        let unknown = session.client.ack(topic, deliveries.clone()).await?;

        // A job that acknowledges itself has succeeded, even after a failed transaction.
        if let Some(reporter) = Reporter::for_deliveries(deliveries)
            && unknown.is_empty()
        {
            reporter.report(None);
        }

        self.selection.report(session, &unknown)
    }
}

impl Extend {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let Deliveries { topic, deliveries } = &self.selection;
        let unknown = session.client.extend(topic, deliveries.clone(), self.ack_within).await?;
        self.selection.report(session, &unknown)
    }
}

impl Nack {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let Deliveries { topic, deliveries } = &self.selection;

        let unknown = if self.unprocessed {
            session.client.release(topic, deliveries.clone()).await?
        } else {
            let options = NackOptions::new()
                .delay(self.delay.unwrap_or_default())
                .error(self.error.unwrap_or_default());
            let options = if self.permanent { options.permanent() } else { options };
            session.client.nack(topic, deliveries.clone(), options).await?
        };
        self.selection.report(session, &unknown)
    }
}

impl Deliveries {
    /// Prints the success, or fails if any delivery was unknown to the cluster.
    fn report(&self, session: &Session, unknown: &[u64]) -> Result<(), Failure> {
        if !unknown.is_empty() {
            return Err(Failure::new(format!(
                "the deliveries {unknown:?} are not running in '{}'; they have ended, or another \
                 worker has their messages. Pass the numbers that 'take --ack-within' prints",
                self.topic
            )));
        }

        session.print(&Outcome::new(None, ["OK".into()]).field("deliveries", &self.deliveries))
    }
}
