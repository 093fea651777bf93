//! `topic create` and `topic update`, and the output of a topic's settings.

use std::time::Duration;

use clap::Args;
use humantime::format_duration;
use quorate_client::message::TopicSettings;
use quorate_client::{ErrorKind, TopicOptions};
use quorate_config::{duration, parse_size};

use crate::cli::failure::Failure;
use crate::cli::output::Outcome;
use crate::cli::output::json::Object;
use crate::cli::session::Session;

const CREATE_EXAMPLES: &str = "\
Examples:
  quorate topic create jobs
  quorate topic create jobs --if-missing           in a script that may run again
  quorate topic create jobs --max-deliveries 5     after five failures, a job is dead
  quorate topic create logs --max-bytes 100MiB     reject further messages at this size
  quorate topic create prices --max-age 10m --discard-dead    remove older messages

A dead letter stays in its topic, and counts toward its size, until a redrive or a purge.

Without --if-missing, it fails if the topic exists. The name must be 1 to 255 bytes long.";

const UPDATE_EXAMPLES: &str = "\
Examples:
  quorate topic update jobs --max-bytes 1GiB       prints all settings of the topic
  quorate topic update jobs --max-age 0s           remove a limit
  quorate topic update jobs --discard-dead=false   keep dead letters from now on

The other settings stay unchanged. Zero restores the default. With access control, only root may
raise or remove --max-bytes.";

/// Create a topic
#[derive(Args, Debug)]
#[command(after_help = CREATE_EXAMPLES)]
pub(crate) struct Create {
    /// The topic
    topic: String,

    /// Succeed if the topic exists, and leave its limits as they are
    #[arg(long)]
    if_missing: bool,

    #[command(flatten)]
    limits: Limits,
}

/// Change the limits of a topic
#[derive(Args, Debug)]
#[command(after_help = UPDATE_EXAMPLES)]
pub(crate) struct Update {
    /// The topic
    topic: String,

    #[command(flatten)]
    limits: Limits,
}

#[derive(Args, Debug)]
struct Limits {
    /// Turn a message into a dead letter after this many failed deliveries
    #[arg(long, value_name = "COUNT")]
    max_deliveries: Option<u32>,

    /// Reject messages that would raise the topic above this size, such as 100MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_size::<u64>)]
    max_bytes: Option<u64>,

    /// Turn a message into a dead letter at this age
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_period)]
    max_age: Option<Duration>,

    /// Remove a message instead of keeping it as a dead letter
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    discard_dead: Option<bool>,
}

impl Create {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let options = self.limits.into_options();
        let outcome = Outcome::new(None, ["OK".into()]);

        match session.client.create_topic(self.topic, options).await {
            Ok(created) => session.print(&outcome.field("created", created)),
            Err(error) if self.if_missing && error.kind() == Some(ErrorKind::TopicExists) => {
                session.print(&outcome.field("existed", true))
            }
            Err(error) => Err(error.into()),
        }
    }
}

impl Update {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let options = self.limits.into_options();
        if options == TopicOptions::new() {
            return Err(Failure::usage(
                "no setting was named; use --max-deliveries, --max-bytes, --max-age or \
                 --discard-dead",
            ));
        }

        let settings = session.client.update_topic(self.topic, options).await?;

        let mut lines = vec!["OK".to_owned()];
        lines.extend(describe(&settings));
        session.print(&Outcome::new(None, lines).field("settings", json(&settings)))
    }
}

impl Limits {
    fn into_options(self) -> TopicOptions {
        let mut options = TopicOptions::new();
        if let Some(count) = self.max_deliveries {
            options = options.max_deliveries(count);
        }
        if let Some(bytes) = self.max_bytes {
            options = options.max_bytes(bytes);
        }
        if let Some(age) = self.max_age {
            options = options.max_age(age);
        }
        if let Some(discards) = self.discard_dead {
            options = options.discard_dead(discards);
        }

        options
    }
}

/// Returns each setting that differs from its default, such as `max-deliveries=5`.
pub(super) fn describe(settings: &TopicSettings) -> Vec<String> {
    let TopicSettings { max_deliveries, max_bytes, max_age_ms, discard_dead } = settings;
    let max_age = max_age_ms.map(|millis| format_duration(Duration::from_millis(millis)));

    let parts = [
        max_deliveries.map(|count| format!("max-deliveries={count}")),
        max_bytes.map(|bytes| format!("max-bytes={bytes}")),
        max_age.map(|age| format!("max-age={age}")),
        discard_dead.map(|discards| format!("discard-dead={discards}")),
    ];
    parts.into_iter().flatten().collect()
}

/// Returns the settings that differ from their defaults, with the names of the REST API.
pub(super) fn json(settings: &TopicSettings) -> Object {
    Object::new()
        .optional("max_deliveries", settings.max_deliveries)
        .optional("max_bytes", settings.max_bytes)
        .optional("max_age_ms", settings.max_age_ms)
        .optional("discard_dead", settings.discard_dead)
}
