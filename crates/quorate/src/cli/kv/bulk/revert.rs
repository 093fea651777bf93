//! `revert`: returns keys to their state at an earlier revision, or in a backup.
//!
//! The command first compares both states, and keeps the differences in memory. A compaction
//! therefore cannot interrupt the writes. But large writes may cause that compaction, after which
//! the command could not be repeated. It saves a backup before such writes.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use quorate_client::message::{KeyValue, StatusResponse};
use quorate_client::{Client, RangeOptions, prefix_end};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_server::backup::archive::Restored;
use quorate_server::backup::{Backup, HashCheck};

use super::change::Change;
use super::pairs::{Comparison, Pairs, ReadError, Versions};
use super::write::{self, LISTED_MAX, Write};
use super::{keys, progress};
use crate::cli::failure::Failure;
use crate::cli::kv::moment::Moment;
use crate::cli::output::json::Object;
use crate::cli::output::{Outcome, Style, cell, confirm};
use crate::cli::snapshot::archive::KeyFile;
use crate::cli::snapshot::save;
use crate::cli::{Session, kv};
use crate::output::note;

const EXAMPLES: &str = "\
Examples:
  quorate history app/config                           find the revision of the mistake
  quorate revert --prefix app/ --to 41 --dry-run       list what would change
  quorate revert --prefix app/ --to 41                 list it, ask, and change it
  quorate revert --prefix app/ --to '10m ago'          use a time instead
  quorate revert --prefix app/ --to 41 --only-deleted  keep all keys that exist now
  quorate revert --prefix app/ --from backup.snap      use a backup instead of the history
  quorate revert --prefix app/ --to '2d ago' --from s3://backups/quorate

The old values are written at new revisions, in batches. If a key changes during the command, it
is skipped. Keys with a lease are ignored by default, because they may be locks.

If the writes need much of the quota, the cluster may compact its history for them. The command
then first saves a backup, from which --from can still read the old state.

Exit status: 0 on success, 3 if keys were skipped because they changed, and 1 after an error.";

/// A generous estimate of the memory that a version needs beside its key and value.
const VERSION_BYTES: usize = 256;

/// Return keys to their state at an earlier revision, or in a backup
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Revert {
    /// The key
    #[arg(allow_negative_numbers = true)]
    key: OsString,

    /// Revert all keys that begin with KEY; an empty KEY matches every key
    #[arg(long)]
    prefix: bool,

    /// The last revision before the mistake, or a time such as '10m ago' or 2027-01-15T08:00:00Z
    /// [default with --from: the end of the backup]
    #[arg(long, alias = "at", value_name = "TIME|REVISION", required_unless_present = "from")]
    to: Option<Moment>,

    /// Read the old state from a continuous backup, or from a file of `snapshot save`
    #[arg(long, value_name = "URL|FILE")]
    from: Option<String>,

    #[command(flatten)]
    key_file: KeyFile,

    /// Restore only the keys that are missing now
    #[arg(long)]
    only_deleted: bool,

    /// Also revert the keys that had or have a lease, unless the old lease has ended
    #[arg(long)]
    with_leased: bool,

    /// Save a backup to this file before the first write [default if the writes may cause a
    /// compaction: before-revert-REVISION.snap]
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,

    /// Save no backup, even if the writes may cause a compaction
    #[arg(long, conflicts_with = "backup")]
    no_backup: bool,

    /// List all changes, but write nothing
    #[arg(long)]
    dry_run: bool,

    /// Do not ask; this is required without a terminal
    #[arg(long, short, conflicts_with = "dry_run")]
    yes: bool,
}

/// The writes that would recreate the old state.
#[derive(Default)]
struct Plan {
    writes: Vec<Write>,
    /// The keys that differ, but stay unchanged because of a lease.
    ignored: Vec<Bytes>,
}

impl Plan {
    /// Returns whether a member with this status may compact early because of the writes.
    fn may_cause_compaction(&self, status: &StatusResponse) -> bool {
        let bytes: usize = self.writes.iter().map(|it| it.change.bytes() + VERSION_BYTES).sum();
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        let quota = status.db_size_quota;

        // etcd never compacts early, and quorate not below three quarters of its quota. A small
        // revert is no greater risk than any other write.
        let is_quorate = !status.quorate_version.is_empty();
        is_quorate && quota / 100 < bytes && quota / 4 * 3 < status.db_size.saturating_add(bytes)
    }
}

impl Revert {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let plan = self.plan(&session.client).await?;
        let count = |name| plan.writes.iter().filter(|write| action(write) == name).count();
        let [restored, overwritten, deleted] = ["restore", "overwrite", "delete"].map(count);
        let line =
            |write: &Write| format!("{:<10} {}", action(write), cell(write.key(), Style::Plain));
        let parts = [
            ("restore", restored, ""),
            ("overwrite", overwritten, " that changed later"),
            ("delete", deleted, " created later"),
        ];
        let parts = parts.into_iter().filter(|(_, count, _)| 0 < *count);
        let parts = parts.map(|(verb, count, which)| format!("{verb} {}{which}", keys(count)));
        let summary = Vec::from_iter(parts).join(", ");
        self.list_ignored(&plan.ignored);
        let outcome = |lines: Vec<String>| {
            Outcome::new(None, lines)
                .field("restore", restored)
                .field("overwrite", overwritten)
                .field("delete", deleted)
                .field("ignored", plan.ignored.len())
        };
        if plan.writes.is_empty() {
            if !self.prefix && plan.ignored.is_empty() {
                note("Without --prefix, only this one key is compared.");
            }
            if self.to.is_none() {
                note("That is the end of the backup. If it already has the mistake, add --to.");
            }
            return session.print(&outcome(vec!["Nothing to revert".to_owned()]));
        }
        if self.dry_run {
            let lines = plan.writes.iter().map(line).chain([format!("Would {summary}")]);
            let change =
                |it: &Write| Object::new().field("action", action(it)).bytes("key", it.key());
            let changes = Vec::from_iter(plan.writes.iter().map(change));
            return session.print(&outcome(lines.collect()).field("changes", changes));
        }

        plan.writes.iter().take(LISTED_MAX).for_each(|write| note(&line(write)));
        if LISTED_MAX < plan.writes.len() {
            note(&format!("and {} more, which --dry-run lists", plan.writes.len() - LISTED_MAX));
        }
        note(&format!("This will {summary}."));
        let backup = self.backup_file(&session.client, &plan).await;
        if !self.yes {
            confirm("Continue?")?;
        }

        if let Some(file) = backup {
            save_backup(session, &file).await?;
        }
        let skipped = write::apply(&session.client, &plan.writes).await?;
        let done = format!("Reverted {}", keys(plan.writes.len() - skipped.count()));
        session.print(&outcome(vec![done]).field("skipped", skipped.count()))?;
        skipped.check("which changed during the command; repeat it to compare again")
    }

    /// Returns the file for a backup, if one is wanted or the history is at risk.
    async fn backup_file(&self, client: &Client, plan: &Plan) -> Option<PathBuf> {
        // A revert from a backup does not need the history.
        if self.backup.is_some() || self.no_backup || self.from.is_some() {
            return self.backup.clone();
        }

        for endpoint in client.endpoints() {
            let Ok(status) = client.status(endpoint).await else { continue };
            if !plan.may_cause_compaction(&status) {
                return None;
            }

            let revision = status.header.unwrap_or_default().revision;
            let file = unused_name(revision);
            note(&format!(
                "The cluster may compact its history for these writes, so it is first saved to \
                 {file}."
            ));
            return Some(file.into());
        }
        None
    }

    fn list_ignored(&self, ignored: &[Bytes]) {
        for key in ignored.iter().take(if self.dry_run { usize::MAX } else { LISTED_MAX }) {
            note(&format!("{:<10} {}", "ignore", cell(key, Style::Plain)));
        }
        let reason = match self.with_leased {
            true => "whose old lease has ended",
            false => "with a lease; see --with-leased",
        };
        if !ignored.is_empty() {
            note(&format!("Ignoring {} {reason}.", keys(ignored.len())));
        }
    }

    async fn plan(&self, client: &Client) -> Result<Plan, Failure> {
        let key = kv::bytes(self.key.clone());
        let revision = match self.to.filter(|_| self.from.is_none()) {
            Some(moment) => moment.revision(client).await?,
            None => 0,
        };
        if 0 < revision && matches!(self.to, Some(Moment::Time(_))) {
            note(&format!("That time has revision {revision}."));
        }
        let source = match &self.from {
            Some(from) => Pairs::loaded(client, self.read_backup(from, &key).await?),
            None => self.read(client, &key, revision).await.map_err(|it| explain(it, revision))?,
        };
        let mut comparison = Comparison { source, target: self.read(client, &key, 0).await? };
        let failure = |error| match error {
            ReadError::Source(error) => explain(error, revision),
            ReadError::Target(error) => error.into(),
        };

        let bar = progress("compared");
        let mut plan = Plan::default();
        let mut leases = BTreeMap::new();
        while let Some(versions) = comparison.next().await.map_err(failure)? {
            bar.inc(1);
            let Versions { source: old, target: now } = &versions;
            if versions.are_equal() || (self.only_deleted && now.is_some()) {
                continue;
            }

            let change = versions.repair();
            let is_ignored = match change.lease() {
                _ if !self.with_leased => old.iter().chain(now).any(|pair| pair.lease != 0),
                // Without its lease, a lock or a registration would never end.
                Some(lease) => !is_alive(client, lease, &mut leases).await?,
                None => false,
            };
            if is_ignored {
                plan.ignored.push(change.key().clone());
            } else {
                let expected = Some(now.as_ref().map_or(0, |pair| pair.mod_revision));
                plan.writes.push(Write { change, expected });
            }
        }
        bar.finish_and_clear();
        Ok(plan)
    }

    async fn read<'a>(
        &self,
        client: &'a Client,
        key: &Bytes,
        revision: i64,
    ) -> Result<Pairs<'a>, quorate_client::Error> {
        if self.prefix {
            return Ok(Pairs::of_prefix(client, key, revision));
        }
        let response = client.get(key.clone(), RangeOptions::new().revision(revision)).await?;
        Ok(Pairs::loaded(client, response.kvs))
    }

    async fn read_backup(&self, from: &str, key: &Bytes) -> Result<Vec<KeyValue>, Failure> {
        let load = || Backup::load(Path::new(from), HashCheck::Verify).map_err(Failure::new);
        let (backup, revision) = match self.to {
            _ if from.contains("://") || Path::new(from).is_dir() => {
                let Restored { backup, point } = self.key_file.restore(from, self.to).await?;
                backup.warnings.iter().for_each(|warning| note(&format!("Warning: {warning}.")));
                if point.revision <= 1 && !matches!(self.to, Some(Moment::Revision(_))) {
                    return Err(Failure::new(format!(
                        "{point} in the archive precedes the first write, so the revert would \
                         delete every key; use a later time, or another archive"
                    )));
                }
                note(&format!("Comparing with {point} in the archive."));
                (backup, 0)
            }
            None => (load()?, 0),
            Some(Moment::Revision(revision)) => (load()?, revision),
            Some(Moment::Time(_)) => {
                return Err(Failure::new(
                    "a backup file has no times; use a revision, or omit --to",
                ));
            }
        };
        let range_end = if self.prefix { prefix_end(key) } else { Bytes::new() };
        let key = if self.prefix && key.is_empty() { "\0".into() } else { key.clone() };
        let request = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
        let response = backup.store.reader().range(&request).map_err(|error| {
            let status = backup.store.status();
            let (first, last) = (status.compacted.max(1), status.revision);
            Failure::new(format!("{from}: {error}; it has the revisions {first} to {last}"))
        });
        Ok(response?.kvs)
    }
}

/// Returns whether a lease exists. `known` has the earlier answers.
async fn is_alive(
    client: &Client,
    lease: i64,
    known: &mut BTreeMap<i64, bool>,
) -> Result<bool, Failure> {
    if let Some(is_alive) = known.get(&lease) {
        return Ok(*is_alive);
    }
    let is_alive = 0 <= client.lease_time_to_live(lease, false).await?.ttl;
    known.insert(lease, is_alive);
    Ok(is_alive)
}

/// Names the backup before a revert. A failed attempt, or one in another cluster, may have left a
/// file with the same revision.
fn unused_name(revision: i64) -> String {
    let mut name = format!("before-revert-{revision}.snap");
    for number in 2.. {
        if !Path::new(&name).exists() {
            break;
        }
        name = format!("before-revert-{revision}-{number}.snap");
    }
    name
}

async fn save_backup(session: &Session, file: &Path) -> Result<(), Failure> {
    save::to_file(session, file).await.map_err(|cause| {
        Failure::new(format!(
            "nothing was changed, because the backup failed: {cause}. Choose another file with \
             --backup, or continue without one with --no-backup"
        ))
    })?;
    note(&format!(
        "Saved the backup. If a later revert finds its revision compacted, add --from {}",
        file.display()
    ));
    Ok(())
}

fn action(write: &Write) -> &'static str {
    match (&write.change, write.expected) {
        (Change::Delete(_), _) => "delete",
        (Change::Put { .. }, Some(0)) => "restore",
        (Change::Put { .. }, _) => "overwrite",
    }
}

/// Converts an error from a read of the history.
fn explain(error: quorate_client::Error, revision: i64) -> Failure {
    if error.message().is_some_and(|text| text.ends_with("has been compacted")) {
        return Failure::new(format!(
            "revision {revision} has been compacted, so nothing was changed; use a later one, or \
             a backup with --from"
        ));
    }
    error.into()
}
