//! `import --dry-run`: the changes that an import would make.

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_client::{Client, Error, RangeOptions};

use super::prune::{Prune, Surplus};
use super::source::KeySet;
use crate::cli::failure::Failure;
use crate::cli::kv::bulk::keys;
use crate::cli::kv::bulk::pairs::Pairs;
use crate::cli::kv::bulk::write::Write;
use crate::cli::output::json::{List, Object};
use crate::cli::output::{Format, Outcome, Style, cell};
use crate::cli::session::Session;
use crate::output::note;

/// The number of keys that are read at the same time.
const READS_MAX: usize = 32;

/// The effect of an import on one key.
#[derive(Clone, Copy)]
enum Action {
    Create,
    Overwrite,
    /// The key has another value or a lease, and `--overwrite` is missing.
    Skip,
    Delete,
    /// The file lacks the key, but the key has a lease or has just changed.
    Spare,
}

impl Action {
    /// The actions in the order of the output.
    const ALL: [Self; 5] = [Self::Create, Self::Overwrite, Self::Skip, Self::Delete, Self::Spare];

    fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Overwrite => "overwrite",
            Self::Skip => "skip",
            Self::Delete => "delete",
            Self::Spare => "spare",
        }
    }

    /// Describes this action for `count` keys.
    fn describe(self, count: usize) -> String {
        let reason = match self {
            Self::Create | Self::Overwrite | Self::Delete => "",
            Self::Skip => " that only --overwrite replaces",
            Self::Spare => " with a lease or a recent change",
        };
        format!("{} {}{reason}", self.name(), keys(count))
    }
}

/// The list of changes. Lines are printed as they are found, but JSON is one document.
pub(super) struct Preview<'a> {
    session: &'a Session,
    /// The number of keys for each of [`Action::ALL`].
    counts: [usize; Action::ALL.len()],
    /// The changes, if the format is JSON.
    changes: Vec<(Action, Bytes)>,
}

impl<'a> Preview<'a> {
    pub(super) fn new(session: &'a Session) -> Self {
        Self { session, counts: Default::default(), changes: Vec::new() }
    }

    /// Compares the next part of the file with the cluster.
    pub(super) async fn add_writes(&mut self, writes: &[Write]) -> Result<(), Failure> {
        let client = &self.session.client;
        let reads = stream::iter(writes).map(|write| action_of(client, write));
        let actions: Vec<_> = reads.buffered(READS_MAX).try_collect().await?;

        for (write, action) in writes.iter().zip(actions) {
            if let Some(action) = action {
                self.add(action, write.key())?;
            }
        }
        Ok(())
    }

    /// Adds the keys that the file lacks.
    pub(super) async fn add_surplus(
        &mut self,
        prune: &Prune,
        file: &KeySet,
    ) -> Result<(), Failure> {
        if self.counts[Action::Skip as usize] > 0 {
            note("--prune would delete nothing, because some keys would be skipped.");
            return Ok(());
        }

        let mut pairs = Pairs::of_prefix(&self.session.client, &prune.prefix, 0);
        while let Some(surplus) = prune.next_surplus(&mut pairs, file).await? {
            match surplus {
                Surplus::Obsolete(write) => self.add(Action::Delete, write.key())?,
                Surplus::Spared(key) => self.add(Action::Spare, &key)?,
            }
        }
        Ok(())
    }

    fn add(&mut self, action: Action, key: &Bytes) -> Result<(), Failure> {
        self.counts[action as usize] += 1;
        if self.session.printer.format == Some(Format::Json) {
            self.changes.push((action, key.clone()));
            return Ok(());
        }

        let line = format!("{:<9}  {}", action.name(), cell(key, Style::Plain));
        self.session.printer.print_or_exit(&Outcome::new(None, [line]))
    }

    /// Prints the summary.
    pub(super) fn finish(self) -> Result<(), Failure> {
        let counted = Action::ALL.into_iter().zip(self.counts);
        let present = counted.clone().filter(|(_, count)| *count > 0);
        let parts = Vec::from_iter(present.map(|(action, count)| action.describe(count)));
        let summary = if parts.is_empty() { "change nothing".to_owned() } else { parts.join(", ") };

        let mut outcome = Outcome::new(None, [format!("Would {summary}")]);
        for (action, count) in counted {
            outcome = outcome.field(action.name(), count);
        }

        let object = |(action, key): &(Action, Bytes)| {
            Object::new().field("action", action.name()).bytes("key", key)
        };
        self.session.print(&outcome.field("changes", List(self.changes.iter().map(object))))
    }
}

/// Returns the effect that a write would have now, if it has any.
async fn action_of(client: &Client, write: &Write) -> Result<Option<Action>, Error> {
    let found = client.get(write.key().clone(), RangeOptions::new()).await?.kvs.pop();
    if write.is_needless(found.as_ref()) {
        return Ok(None);
    }

    Ok(Some(match (found, write.expected) {
        (None, _) => Action::Create,
        (Some(_), None) => Action::Overwrite,
        (Some(_), Some(_)) => Action::Skip,
    }))
}
