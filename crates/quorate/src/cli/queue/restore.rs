//! `topic restore`: sends the messages of a topic in a backup to the running cluster.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quorate_backup::continuous::Restored;
use quorate_backup::continuous::is_archive;
use quorate_backup::{Backup, HashCheck, Scratch};
use quorate_client::message::{Message, Topic};
use quorate_client::{Client, Error, ErrorKind, QueueTxn, TopicOptions, Txn};
use quorate_proto::v1::TopicSettings;

use super::{MESSAGES_MAX, in_words, progress, settings};
use crate::cli::Session;
use crate::cli::failure::Failure;
use crate::cli::kv::moment::{DatedRevision, Moment};
use crate::cli::output::Outcome;
use crate::cli::snapshot::load_file;
use crate::cli::snapshot::replay::KeyFile;
use crate::cli::snapshot::restore::Loaded;
use crate::output::note;

const EXAMPLES: &str = "\
Examples:
  quorate topic restore jobs --from backup.snap
  quorate topic restore jobs --from s3://backups/quorate --at '10m ago'
  quorate topic restore jobs --from backup.snap --as jobs.old     keep it from the workers

The command creates the topic with its settings, and sends its waiting, delayed and running
messages in the order of their ids. They get new ids, and a delayed one waits for the rest of its
delay. Jobs that were finished after the backup run again. Restore a dead-letter topic separately.";

/// The number of appends in one transaction, which is the cluster's limit.
const APPENDS_MAX: usize = 128;

/// Bring back a topic and its messages from a backup
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Restore {
    /// The topic in the backup
    topic: String,

    /// A continuous backup, or a file of `snapshot save`
    #[arg(long, value_name = "URL|FILE")]
    from: String,

    /// The moment in a continuous backup, such as '10m ago' or 2027-01-15T08:00:00Z
    /// [default: its end]
    #[arg(long, alias = "to", value_name = "TIME|REVISION")]
    at: Option<Moment>,

    #[command(flatten)]
    key_file: KeyFile,

    /// Restore the messages under this name, without the settings
    #[arg(long = "as", value_name = "TOPIC")]
    new_name: Option<String>,

    /// Send the messages even if the topic already has some
    #[arg(long)]
    append: bool,

    /// Skip the messages up to this id in the backup, to resume after an error
    #[arg(long, value_name = "ID", default_value_t = 0)]
    after: u64,
}

impl Restore {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let Loaded { backup, point } = self.load().await?;
        for warning in &backup.warnings {
            note(&format!("Warning: {warning}."));
        }

        let saved = backup.topics.reader().topic(&self.topic).map_err(|_| self.missing())?;
        let settings = self.settings_for_target(&saved);

        // After a redrive, a topic can exceed its own limit. That must not stop its restore.
        let max_bytes = settings.max_bytes.map(|limit| limit.max(saved.total_bytes));
        let widened = TopicSettings { max_bytes, ..settings.clone() };
        let is_new = self.prepare_target(&session.client, &widened).await?;

        let total = saved.length + saved.delayed + saved.in_flight;
        let restored = self.send_messages(&session.client, &backup, total).await?;

        let target = self.target();
        if is_new && settings != widened {
            session.client.update_topic(target, TopicOptions::from(settings.clone())).await?;
        }

        // A maximum age would otherwise remove the restored messages unnoticed.
        if is_new && settings != TopicSettings::default() {
            let described = settings::describe(&settings).join(" ");
            note(&format!("'{target}' has the saved settings: {described}."));
        }

        let line = format!("Restored {} to '{target}'", in_words(restored));
        let outcome = Outcome::new(None, [line]).field("topic", target).field("restored", restored);
        session.print(&outcome.optional("point", point.map(DatedRevision::from)))
    }

    fn target(&self) -> &str {
        self.new_name.as_deref().unwrap_or(&self.topic)
    }

    async fn load(&self) -> Result<Loaded, Failure> {
        if is_archive(&self.from) {
            let Restored { backup, point } =
                self.key_file.restore(&self.from, self.at, Scratch::default()).await?;
            note(&format!("Reading {point} in the archive."));
            return Ok(Loaded { backup, point: Some(point) });
        }

        if self.at.is_some() {
            return Err(Failure::usage("a backup file has no history of its topics; omit --at"));
        }
        let path = Path::new(&self.from);
        let backup = load_file(path, HashCheck::Verify, &Scratch::near(path))?;
        Ok(Loaded { backup, point: None })
    }

    /// Returns the failure for a backup without the topic.
    fn missing(&self) -> Failure {
        let hint = if is_archive(&self.from) {
            "use --at with a time before its deletion"
        } else {
            "use another backup"
        };
        Failure::new(format!("{} has no topic '{}'; {hint}", self.from, self.topic))
    }

    /// Returns the settings of a new target. A copy under another name has none, so that its
    /// messages neither expire nor mix with the dead letters of the original.
    fn settings_for_target(&self, saved: &Topic) -> TopicSettings {
        let is_copy = self.target() != self.topic;
        saved.settings.clone().filter(|_| !is_copy).unwrap_or_default()
    }

    /// Creates the target, or checks that an existing one may be used. Returns true if it is new.
    async fn prepare_target(
        &self,
        client: &Client,
        settings: &TopicSettings,
    ) -> Result<bool, Failure> {
        let target = self.target();

        let created = client.create_topic_with(target, TopicOptions::from(settings.clone())).await;
        let Err(error) = created else { return Ok(true) };
        if error.kind() != Some(ErrorKind::TopicExists) {
            return Err(error.into());
        }

        if !self.append && !client.list_messages(target, 0, 1).await?.is_empty() {
            return Err(Failure::new(format!(
                "'{target}' already has messages, so nothing was changed; add to them with \
                 --append, or choose another name with --as"
            )));
        }

        note(&format!("'{target}' already exists, and keeps its current settings."));
        Ok(false)
    }

    /// Sends the saved messages in batches, and returns their number.
    async fn send_messages(
        &self,
        client: &Client,
        backup: &Backup,
        total: u64,
    ) -> Result<u64, Failure> {
        let reader = backup.topics.reader();
        let bar = progress("restored", total);

        let mut after_id = self.after;
        let mut sent = 0;
        loop {
            // A batch has the size of one reply, which is below the default limit of a request.
            let batch = reader.list(&self.topic, after_id, MESSAGES_MAX).map_err(Failure::new)?;
            let delay_of = |message: &Message| {
                reader.remaining_delay(&self.topic, message.id).unwrap_or_default()
            };

            // Neighbours with the same delay share an append.
            let runs = batch.chunk_by(|left, right| delay_of(left) == delay_of(right));
            let appends: Vec<_> = runs
                .take(APPENDS_MAX)
                .map(|messages| Append { messages, delay: delay_of(&messages[0]) })
                .collect();
            let Some(last) = appends.last().and_then(|append| append.messages.last()) else {
                break;
            };

            let result = self.send(client, &appends).await;
            result.map_err(|error| interrupted(error, sent, after_id))?;

            let count: usize = appends.iter().map(|append| append.messages.len()).sum();
            after_id = last.id;
            sent += u64::try_from(count).expect("a batch is short");
            bar.set_position(sent);
        }
        bar.finish_and_clear();

        Ok(sent)
    }

    /// Sends all of `appends`, or none.
    async fn send(&self, client: &Client, appends: &[Append<'_>]) -> Result<(), Error> {
        let mut txn = QueueTxn::new(Txn::new());
        for append in appends {
            txn = txn.append_delayed(self.target(), append.bodies(), append.delay);
        }
        client.transact(txn).await?;
        Ok(())
    }
}

/// Consecutive messages of a backup that have the same delay.
struct Append<'a> {
    messages: &'a [Message],
    delay: Duration,
}

impl Append<'_> {
    fn bodies(&self) -> impl Iterator<Item = Bytes> {
        self.messages.iter().map(|message| message.body.clone())
    }
}

/// Returns the failure of a batch, with the flags that resume the command.
fn interrupted(error: Error, sent: u64, after_id: u64) -> Failure {
    let risk = if error.is_outcome_unknown() { ", which may repeat one batch" } else { "" };
    let cause = Failure::from(error);

    Failure::new(format!(
        "the restore stopped after {}: {cause}. Resume it with --append --after {after_id}{risk}",
        in_words(sent)
    ))
}
