//! `revert`: returns keys to their state at an earlier revision, or in a backup.
//!
//! The command first compares both states, and keeps the differences, many values in a file. A
//! compaction therefore cannot interrupt the writes. But large writes may cause that compaction,
//! after which the command could not be repeated. It saves a backup before such writes.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use quorate_backup::continuous::Restored;
use quorate_backup::continuous::is_archive;
use quorate_backup::data_dir::reject_member_directory;
use quorate_backup::{Backup, HashCheck, Scratch};
use quorate_client::message::{KeyValue, StatusResponse};
use quorate_client::{Client, ErrorKind, RangeOptions, prefix_end};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_store::RangeCursor;

use super::change::Change;
use super::pairs::{Comparison, Pairs, ReadError, Versions};
use super::stash::Stash;
use super::write::{LISTED_MAX, Skipped, Write, Writer};
use super::{keys, progress};
use crate::cli::argument;
use crate::cli::backup::archive::KeyFile;
use crate::cli::backup::download;
use crate::cli::backup::load::load_file;
use crate::cli::failure::Failure;
use crate::cli::moment::{DatedRevision, Moment, Selected};
use crate::cli::output::json::{List, Object};
use crate::cli::output::{Outcome, Style, cell, confirm};
use crate::cli::session::Session;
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
then first saves a snapshot, from which --from can still read the old state.

Topics are not changed.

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

    /// Read the old state from a continuous backup, or from a snapshot file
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

    /// Save a snapshot to this file before the first write [default if the writes may cause a
    /// compaction: before-revert-REVISION.snap]
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,

    /// Do not save a snapshot, even if the writes may cause a compaction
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
    /// The values that the writes lack.
    stash: Stash,
    /// The keys that differ, but stay unchanged because of a lease.
    ignored: Vec<Bytes>,
    /// The revision of the old state, if a time or an archive has selected it.
    point: Option<DatedRevision>,
}

impl Plan {
    /// Returns whether a member with this status may compact early because of the writes.
    fn may_cause_compaction(&self, status: &StatusResponse) -> bool {
        let sizes = self.writes.iter().map(|write| write.change.bytes() + VERSION_BYTES);
        let bytes =
            i64::try_from(sizes.sum::<usize>() + self.stash.stashed_bytes()).unwrap_or(i64::MAX);
        let quota = status.db_size_quota;

        // etcd never compacts early, and quorate not below three quarters of its quota. A small
        // revert is no greater risk than any other write.
        let is_quorate = !status.quorate_version.is_empty();
        let nears_quota = status.db_size.saturating_add(bytes) > quota / 4 * 3;
        let is_large = bytes > quota / 100;

        is_quorate && nears_quota && is_large
    }

    /// Sends all writes with their values.
    async fn apply(&mut self, client: &Client) -> Result<Skipped, Failure> {
        let Self { writes, stash, .. } = self;
        let mut writer = Writer::new(client, writes.len());
        let mut writes = writes.iter().cloned();

        while 0 < writes.len() {
            writer.apply(&stash.take(&mut writes).map_err(stash_failure)?).await?;
        }
        Ok(writer.finish())
    }

    fn count(&self, action: Action) -> usize {
        self.writes.iter().filter(|write| Action::of(write) == action).count()
    }

    /// Describes all writes in one phrase, such as `restore 2 keys, delete 1 key created later`.
    fn summary(&self) -> String {
        let mut parts = Vec::new();
        for action in Action::ALL {
            let count = self.count(action);
            if count > 0 {
                parts.push(action.describe(count));
            }
        }

        parts.join(", ")
    }

    /// Returns an outcome with these lines, whose JSON has the number of keys for each action.
    fn outcome(&self, lines: Vec<String>) -> Outcome {
        let mut outcome = Outcome::new(None, lines);
        for action in Action::ALL {
            outcome = outcome.field(action.name(), self.count(action));
        }

        outcome.field("ignored", self.ignored.len()).optional("point", self.point.as_ref())
    }

    /// Returns the result of `--dry-run`, which lists every write.
    fn dry_run_outcome(&self) -> Outcome {
        let changes = self.writes.iter().map(|write| (Action::of(write).name(), write.key()));

        let mut lines =
            Vec::from_iter(changes.clone().map(|(action, key)| listing_line(action, key)));
        lines.push(format!("Would {}", self.summary()));

        let objects =
            changes.map(|(action, key)| Object::new().field("action", action).bytes("key", key));
        self.outcome(lines).field("changes", List(objects))
    }

    /// Lists the first writes and the summary on stderr.
    fn preview(&self) {
        for write in self.writes.iter().take(LISTED_MAX) {
            note(&listing_line(Action::of(write).name(), write.key()));
        }
        if self.writes.len() > LISTED_MAX {
            note(&format!("and {} more, which --dry-run lists", self.writes.len() - LISTED_MAX));
        }

        note(&format!("This will {}.", self.summary()));
    }
}

/// The effect of a write on its key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Restore,
    Overwrite,
    Delete,
}

impl Action {
    /// The actions in the order of the output.
    const ALL: [Self; 3] = [Self::Restore, Self::Overwrite, Self::Delete];

    fn of(write: &Write) -> Self {
        match write.change {
            Change::Put { .. } if write.expected == Some(0) => Self::Restore,
            Change::Put { .. } => Self::Overwrite,
            Change::Delete(_) => Self::Delete,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Restore => "restore",
            Self::Overwrite => "overwrite",
            Self::Delete => "delete",
        }
    }

    /// Describes this action for `count` keys.
    fn describe(self, count: usize) -> String {
        match self {
            Self::Restore => format!("restore {}", keys(count)),
            Self::Overwrite => format!("overwrite {} that changed later", keys(count)),
            Self::Delete => format!("delete {} created later", keys(count)),
        }
    }
}

impl Revert {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let mut plan = self.plan(&session.client).await?;
        self.list_ignored(&plan.ignored);

        if plan.writes.is_empty() {
            self.explain_empty_plan(&plan);
            return session.print(&plan.outcome(vec!["Nothing to revert".to_owned()]));
        }
        if self.dry_run {
            return session.print(&plan.dry_run_outcome());
        }

        // The user sees the changes and any automatic backup before the question.
        plan.preview();
        let backup_file = self.backup_file(&session.client, &plan).await;
        if !self.yes {
            confirm("Continue?")?;
        }

        if let Some(file) = backup_file {
            save_backup(session, &file).await?;
        }
        let skipped = plan.apply(&session.client).await?;

        let line = format!("Reverted {}", keys(plan.writes.len() - skipped.count()));
        session.print(&plan.outcome(vec![line]).field("skipped", skipped.count()))?;
        skipped.check("which changed during the command; repeat it to compare again")
    }

    /// Names the missing flags that may be the reason why there is nothing to revert.
    fn explain_empty_plan(&self, plan: &Plan) {
        if !self.prefix && plan.ignored.is_empty() {
            note("Without --prefix, only this one key is compared.");
        }
        if self.to.is_none() {
            note("That is the end of the backup. If it already has the mistake, add --to.");
        }
        if self.from.is_some() {
            note("Only keys are compared. To bring back a topic, copy it from a restored member.");
        }
    }

    /// Returns the file for a backup, if one is wanted or the history is at risk.
    async fn backup_file(&self, client: &Client, plan: &Plan) -> Option<PathBuf> {
        if self.backup.is_some() {
            return self.backup.clone();
        }

        // A revert from a backup does not need the history.
        if self.no_backup || self.from.is_some() {
            return None;
        }

        // The first member that answers stands for the whole cluster.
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

    /// Lists the ignored keys on stderr, with the reason.
    fn list_ignored(&self, ignored: &[Bytes]) {
        if ignored.is_empty() {
            return;
        }

        let listed_max = if self.dry_run { usize::MAX } else { LISTED_MAX };
        for key in ignored.iter().take(listed_max) {
            note(&listing_line("ignore", key));
        }

        let reason = if self.with_leased {
            "whose old lease has ended"
        } else {
            "with a lease; see --with-leased"
        };
        note(&format!("Ignoring {} {reason}.", keys(ignored.len())));
    }

    /// Compares the old state with the current one, and returns the writes that undo the changes.
    async fn plan(&self, client: &Client) -> Result<Plan, Failure> {
        let Selected { revision, point } = self.history_revision(client).await?;
        let mut backup = self.read_backup().await?;
        let point = backup.as_ref().map_or(point, |backup| backup.point.clone());

        let mut comparison = self.start_comparison(client, revision).await?;
        let to_failure = |error| match error {
            ReadError::Source(error) => explain(error, revision),
            ReadError::Target(error) => error.into(),
        };

        let bar = progress("compared");
        let mut plan = Plan { point, ..Plan::default() };
        let mut known_leases = BTreeMap::new();
        loop {
            if let Some(backup) = &mut backup {
                comparison.source.refill(|| backup.next_page())?;
            }
            let Some(versions) = comparison.next().await.map_err(to_failure)? else { break };
            bar.inc(1);

            let current = versions.target.as_ref();
            let is_kept = self.only_deleted && current.is_some();
            if is_kept || versions.are_equal() {
                continue;
            }

            let change = versions.repair();
            if self.is_ignored(client, &versions, &mut known_leases).await? {
                plan.ignored.push(change.key().clone());
            } else {
                // If the key changes after this comparison, its write is skipped. Revision 0
                // requires that the key is still missing.
                let expected = Some(current.map_or(0, |pair| pair.mod_revision));
                let mut write = Write { change, expected };
                plan.stash.add(&mut write).map_err(stash_failure)?;
                plan.writes.push(write);
            }
        }
        bar.finish_and_clear();

        Ok(plan)
    }

    /// Returns the cluster's revision that has the old state, or 0 if a backup has that state.
    async fn history_revision(&self, client: &Client) -> Result<Selected, Failure> {
        match self.to {
            Some(moment) if self.from.is_none() => moment.select(client).await,
            Some(_) | None => Ok(Selected::default()),
        }
    }

    /// Returns a comparison whose source is the old state, and whose target is the current one.
    async fn start_comparison<'a>(
        &self,
        client: &'a Client,
        revision: i64,
    ) -> Result<Comparison<'a>, Failure> {
        let key = argument::bytes(self.key.clone());

        let source = if self.from.is_some() {
            Pairs::loaded(client, Vec::new())
        } else {
            self.read(client, &key, revision).await.map_err(|error| explain(error, revision))?
        };
        let target = self.read(client, &key, 0).await?;

        Ok(Comparison { source, target })
    }

    /// Returns whether a key that differs must stay unchanged because of a lease.
    async fn is_ignored(
        &self,
        client: &Client,
        versions: &Versions,
        known_leases: &mut BTreeMap<i64, bool>,
    ) -> Result<bool, Failure> {
        let old_lease = versions.source.as_ref().map_or(0, |pair| pair.lease);
        let current_lease = versions.target.as_ref().map_or(0, |pair| pair.lease);

        // A key with a lease may be a lock.
        if !self.with_leased {
            return Ok(old_lease != 0 || current_lease != 0);
        }
        if old_lease == 0 {
            return Ok(false);
        }

        // Without its lease, a lock or a registration would never end.
        let can_attach = is_alive(client, old_lease, known_leases).await?;
        Ok(!can_attach)
    }

    /// Reads the selected keys from the cluster. Revision 0 means the current state.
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

    /// Loads the archive or the backup file that has the old state, if one does.
    async fn read_backup(&self) -> Result<Option<BackupRange>, Failure> {
        let Some(from) = &self.from else { return Ok(None) };
        let key = &argument::bytes(self.key.clone());

        if is_archive(from) {
            // The restore ends at the requested moment, so its latest revision has the old state.
            let Restored { backup, point, .. } = self.restore_archive(from).await?;
            let range = BackupRange::new(backup, from, self.range_request(key, 0));
            return Ok(Some(BackupRange { point: Some(point.into()), ..range }));
        }

        reject_member_directory(Path::new(from)).map_err(Failure::new)?;
        let revision = match self.to {
            None => 0,
            Some(Moment::Revision(revision)) => revision,
            Some(Moment::Time(_)) => {
                return Err(Failure::new(
                    "a snapshot file has no times; use a revision, or omit --to",
                ));
            }
        };

        let backup =
            load_file(Path::new(from), HashCheck::Verify, &Scratch::near(Path::new(from)))?;
        Ok(Some(BackupRange::new(backup, from, self.range_request(key, revision))))
    }

    /// Restores an archive, up to the moment of `--to`.
    async fn restore_archive(&self, url: &str) -> Result<Restored, Failure> {
        let restored = self.key_file.restore(url, self.to, Scratch::default()).await?;
        let Restored { url, backup, point } = &restored;
        for warning in &backup.warnings {
            note(&format!("Warning: {warning}."));
        }

        // Revision 1 is the empty store, which the user must request by its number.
        let is_explicit = matches!(self.to, Some(Moment::Revision(_)));
        if point.revision <= 1 && !is_explicit {
            return Err(Failure::new(format!(
                "{point} in the backup precedes the first write, so the revert would delete \
                 every key; use a later time, or another archive"
            )));
        }

        note(&format!("Comparing with {point} in the backup {url}."));
        Ok(restored)
    }

    /// Returns the request for the selected keys of a backup.
    fn range_request(&self, key: &Bytes, revision: i64) -> RangeRequest {
        let range_end = if self.prefix { prefix_end(key) } else { Bytes::new() };

        // A request must not have an empty key, so the empty prefix starts at the smallest key.
        let key = if self.prefix && key.is_empty() { "\0".into() } else { key.clone() };
        RangeRequest { key, range_end, revision, ..RangeRequest::default() }
    }
}

/// The selected keys of a backup, which are read in pages.
struct BackupRange {
    backup: Backup,
    name: String,
    /// The state's point in its archive. A file has none.
    point: Option<DatedRevision>,
    /// The unread keys, if there are any.
    cursor: Option<RangeCursor>,
}

impl BackupRange {
    /// The size at which a page ends.
    const PAGE_BYTES: usize = 4 << 20;

    fn new(backup: Backup, name: &str, request: RangeRequest) -> Self {
        let cursor = Some(RangeCursor::new(&backup.store.reader(), request));
        Self { backup, name: name.to_owned(), point: None, cursor }
    }

    /// Returns the next keys, or none at the end. An error states the backup's revisions.
    fn next_page(&mut self) -> Result<Vec<KeyValue>, Failure> {
        let Some(cursor) = self.cursor.take() else { return Ok(Vec::new()) };
        let explain = |error| {
            let status = self.backup.store.status();
            let first = status.compacted.max(1);
            let last = status.revision;
            Failure::new(format!("{}: {error}; it has the revisions {first} to {last}", self.name))
        };

        let (page, rest) =
            cursor.read(&self.backup.store.reader(), Self::PAGE_BYTES).map_err(explain)?;
        self.cursor = rest;
        Ok(page.load().map_err(explain)?.kvs)
    }
}

fn stash_failure(error: io::Error) -> Failure {
    Failure::new(format!("the temporary file with the old values has failed: {error}; set TMPDIR"))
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

    // The cluster reports a negative time to live for a lease that has ended.
    let is_alive = client.lease_time_to_live(lease, false).await?.ttl >= 0;
    known.insert(lease, is_alive);
    Ok(is_alive)
}

/// Names the backup before a revert. A failed attempt, or one in another cluster, may have left a
/// file with the same revision.
fn unused_name(revision: i64) -> String {
    let mut name = format!("before-revert-{revision}.snap");
    let mut number = 1;
    while Path::new(&name).exists() {
        number += 1;
        name = format!("before-revert-{revision}-{number}.snap");
    }

    name
}

async fn save_backup(session: &Session, file: &Path) -> Result<(), Failure> {
    download::to_file(session, file).await.map_err(|cause| {
        Failure::new(format!(
            "nothing was changed, because the snapshot failed: {cause}. Choose another file with \
             --backup, or continue without one with --no-backup"
        ))
    })?;

    note(&format!(
        "Saved the snapshot. If a later revert finds its revision compacted, add --from {}",
        file.display()
    ));
    Ok(())
}

/// Returns the line that lists a key with the action that applies to it.
fn listing_line(action: &str, key: &[u8]) -> String {
    format!("{action:<10} {}", cell(key, Style::Plain))
}

/// Converts an error from a read of the history.
fn explain(error: quorate_client::Error, revision: i64) -> Failure {
    if error.kind() == Some(ErrorKind::Compacted) {
        return Failure::new(format!(
            "revision {revision} has been compacted, so nothing was changed; use a later one, or \
             a backup with --from"
        ));
    }

    error.into()
}
