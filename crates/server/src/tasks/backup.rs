//! The uploads of a continuous backup, which the leader performs.
//!
//! Two loops run side by side, so that a large checkpoint never delays the log. One uploads the
//! applied entries each second. The other inspects the archive, and adds or deletes checkpoints.
//!
//! **Invariants**
//! - The target affects only this module's thread. A checkpoint is first written to the local disk,
//!   so a slow target retains no memory of the store.
//! - The archive is reported as complete only while a checkpoint and the log reach the state.
//! - A leader adds entries to an archive only if that has its own last command, or its checkpoint.

use std::cell::Cell;
use std::error::Error;
use std::io::{self, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use quorate_log::{Block, EntryKind, ReadError};
use quorate_raft::Index;
use quorate_replica::RawStateMachine;
use tokio::runtime::Builder;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::backup::archive::progress::{Progress, Uploads};
use crate::backup::archive::{Archive, Kind, Listing, Object};
use crate::common::duration::unix_seconds;
use crate::member::LocalMember;

/// The time between two uploads of the log.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The longest time between two inspections of the archive.
const INSPECTION_INTERVAL_MAX: Duration = Duration::from_mins(1);

type Outcome = Result<(), Box<dyn Error>>;

/// Starts the thread of the uploads, if the member has a continuous backup. It ends with the node.
pub(crate) fn start(member: &Arc<LocalMember>, scratch: PathBuf) -> io::Result<()> {
    if member.uploads.is_none() {
        return Ok(());
    }
    let (member, mut runtime) = (member.clone(), Builder::new_current_thread());
    runtime.enable_all().thread_name("quorate-backup");
    thread::Builder::new().name("quorate-backup".into()).spawn(move || match runtime.build() {
        Ok(runtime) => {
            runtime.block_on(run(&member, &scratch));
            // A write to a stuck file system must not delay the exit.
            runtime.shutdown_background();
        }
        Err(error) => tracing::error!(%error, "the backup cannot start; restart this member"),
    })?;
    Ok(())
}

async fn run(member: &LocalMember, scratch: &Path) {
    let Some(uploads) = &member.uploads else { return };
    let mut leadership = member.node.leadership();
    while leadership.wait_for(|now| now.leader_term().is_some()).await.is_ok() {
        let term = leadership.borrow().leader_term();
        uploads.progress.send_replace(Some(Progress::new()));
        tokio::select! {
            () = lead(member, uploads, scratch) => {}
            _ = leadership.wait_for(|now| now.leader_term().is_none_or(|it| Some(it) != term)) => {}
        }
        uploads.progress.send_replace(None);
        if member.node.halted().is_some() {
            return;
        }
    }
}

/// Uploads until the future is dropped.
async fn lead(member: &LocalMember, uploads: &Uploads, scratch: &Path) {
    let history = loop {
        // The state must include every entry that an earlier leader has uploaded.
        match (member.node.linearize().await, member.node.history_id()) {
            (Ok(()), Some(history)) => break history,
            _ => sleep(UPLOAD_INTERVAL).await,
        }
    };
    let mut uploader = Uploader {
        member,
        uploads,
        scratch,
        history,
        archive: uploads.archive(history),
        inherited: Some(member.node.status().last_index),
        uploaded: Cell::default(),
        restorable: Cell::default(),
        last_log: Cell::default(),
        last_checkpoint: Cell::default(),
        inspect: Notify::new(),
    };
    loop {
        let error = match uploader.open().await {
            Ok(()) => tokio::select! {
                lost = uploader.keep_log() => lost.to_string(),
                lost = uploader.keep_checkpoints() => lost.to_string(),
            },
            Err(error) => error.to_string(),
        };
        // A later leader may have deleted the objects. Its election ends this future.
        member.node.linearize().await.ok();
        uploader.report(|it| &mut it.log_error, Err(error.clone().into()));
        uploader.report(|it| &mut it.checkpoint_error, Err(error.into()));
        sleep(UPLOAD_INTERVAL).await;
    }
}

/// The error after which the archive is opened again.
#[derive(Debug, thiserror::Error)]
#[error("objects have disappeared from the archive; check who deletes them, or the mount")]
struct Lost;

/// The relation between the end of an archive and the local log.
#[derive(Clone, Copy, PartialEq)]
enum Ancestry {
    /// The log continues the archive.
    Same,
    /// The data directories were replaced by older copies, so the logs differ.
    Diverged,
    /// The entries cannot be compared, because they are compacted or damaged.
    Unknown,
}

struct Uploader<'a> {
    member: &'a LocalMember,
    uploads: &'a Uploads,
    /// The directory for the local copy of a checkpoint.
    scratch: &'a Path,
    /// The id in the archive's name: that of the history, plus 1 for each divergence.
    history: u64,
    archive: Archive,
    /// The end of the log after the election, until the archive has been compared with it.
    inherited: Option<u64>,
    /// The entries that this leader has uploaded without a gap: those after the first index, up to
    /// the second.
    uploaded: Cell<(u64, u64)>,
    /// An index that the newest checkpoint and the log were found to reach.
    restorable: Cell<Option<u64>>,
    /// The newest objects. If one disappears, the target was emptied or replaced.
    last_log: Cell<Option<Object>>,
    last_checkpoint: Cell<Option<Object>>,
    /// The signal to inspect the archive now.
    inspect: Notify,
}

impl Uploader<'_> {
    /// Selects the archive that this log continues, and the entry after which the uploads resume.
    async fn open(&mut self) -> Outcome {
        let config = &self.uploads.config;
        self.history = config.location.last_history(self.history, &config.key).await?;
        self.archive = self.uploads.archive(self.history);
        self.archive.create()?;
        let mut listing = self.archive.list(false, u64::MAX).await?;
        let ancestry = self.compare(&listing).await?;
        if ancestry == Ancestry::Diverged {
            tracing::warn!("the archive has another log, so the backup begins a new archive");
            self.history = self.history.wrapping_add(1);
            (self.archive, listing) = (self.uploads.archive(self.history), Listing::default());
        }
        let start = listing.end().unwrap_or(self.member.node.status().applied_index);
        (self.inherited, self.uploaded) = (None, Cell::new((start, start)));
        self.restorable.set(None);
        self.last_log.set(listing.logs.last().copied());
        self.last_checkpoint.set(listing.checkpoints.last().copied());
        if ancestry == Ancestry::Unknown && listing.end().is_some() {
            // The next leader trusts this leader's entries, so they must follow its own state.
            self.upload_checkpoint(Some(start)).await?;
        }
        tracing::info!(url = self.archive.url(), "uploading the backup");
        Ok(())
    }

    /// Compares the archive's entries from its last command on with the local log. Two copies of a
    /// cluster can reach equal indexes and terms, but a command has a random incarnation.
    async fn compare(&self, listing: &Listing) -> Result<Ancestry, Box<dyn Error>> {
        let node = &self.member.node;
        let term = node.leadership().borrow().leader_term();
        let end = self.inherited.unwrap_or(node.status().last_index);
        if listing.newest().is_some_and(|newest| end < newest.last) {
            // A later leader may have uploaded those entries.
            node.linearize().await?;
            if term.is_none() || term != node.leadership().borrow().leader_term() {
                return Err("this member is no longer the leader".into());
            }
            return Ok(Ancestry::Diverged);
        }
        let digest = node.stale_read(|it| (it.last_command.value(), it.digest())).await?;
        let mut logs = listing.logs.clone();
        logs.sort_by_key(|object| object.last);
        for object in logs.into_iter().rev() {
            let Ok(log) = self.archive.decode(object, &self.archive.get(object).await?) else {
                break;
            };
            let entries = Vec::from_iter(log.blocks.iter().flat_map(Block::entries));
            let command = entries.iter().rposition(|entry| entry.kind == EntryKind::Command);
            let tail @ [first, ..] = &entries[command.unwrap_or(0)..] else { break };
            let range = first.id.index..Index::new(object.last + 1);
            let own = node.read_log(range.clone()).await.unwrap_or_default();
            let own = own.iter().flat_map(Block::entries).filter(|it| range.contains(&it.id.index));
            let own = Vec::from_iter(own);
            if !tail.starts_with(&own) {
                return Ok(Ancestry::Diverged);
            } else if log.digest == digest || own == tail && command.is_some() {
                return Ok(Ancestry::Same);
            } else if own != tail {
                break;
            }
        }
        Ok(Ancestry::Unknown)
    }

    async fn keep_log(&self) -> Lost {
        let mut was_ok = true;
        loop {
            let (pause, outcome) = (sleep(UPLOAD_INTERVAL), self.upload_log().await);
            if outcome.as_ref().is_err_and(|error| error.is::<Lost>()) {
                return Lost;
            }
            let is_ok = self.report(|it| &mut it.log_error, outcome);
            if !std::mem::replace(&mut was_ok, is_ok) && is_ok {
                // A checkpoint that closes a gap must not wait for its next retry.
                self.inspect.notify_one();
            }
            tokio::select! { () = pause => {}, () = self.uploads.wake.notified() => {} }
        }
    }

    async fn keep_checkpoints(&self) -> Lost {
        let interval =
            (self.uploads.config.retention / 8).clamp(UPLOAD_INTERVAL, INSPECTION_INTERVAL_MAX);
        let mut retry = UPLOAD_INTERVAL;
        loop {
            let outcome = self.maintain().await;
            if outcome.as_ref().is_err_and(|error| error.is::<Lost>()) {
                return Lost;
            }
            let is_ok = self.report(|it| &mut it.checkpoint_error, outcome);
            timeout(if is_ok { interval } else { retry }, self.inspect.notified()).await.ok();
            retry = if is_ok { UPLOAD_INTERVAL } else { interval.min(2 * retry) };
        }
    }

    /// Uploads all entries that are applied now.
    async fn upload_log(&self) -> Outcome {
        let (node, begun) = (&self.member.node, Instant::now());
        // This index is read first, so that the digest covers each command up to it.
        let applied = node.status().applied_index;
        let state = node.stale_read(|it| {
            (it.last_command.value(), it.digest(), it.state.store().status().revision)
        });
        let (command, digest, revision) = state.await?;
        let (end, mut newest) = (command.max(applied), None);
        while let (start, last) = self.uploaded.get()
            && last < end
        {
            let blocks = match node.read_log(Index::new(last + 1)..Index::new(end + 1)).await {
                Err(ReadError::Compacted { .. }) => {
                    tracing::warn!("the backup has a gap, because the log was compacted meanwhile");
                    self.resume_after(end);
                    continue;
                }
                Err(error @ ReadError::Damaged { .. }) => {
                    self.resume_after(end);
                    return Err(error.into());
                }
                read => read?,
            };
            let Some(block) = blocks.last() else { return Ok(()) };
            let object = self.object(Kind::Log, last + 1, block.last().index.value());
            self.archive.create()?;
            self.archive.put_log(object, &blocks, (command, digest)).await?;
            self.uploaded.set((start, object.last));
            newest = Some(object);
        }
        for recent in [&self.last_log, &self.last_checkpoint] {
            if let Some(object) = recent.get()
                && !self.archive.contains(object).await?
                && recent.get() == Some(object)
            {
                return Err(Lost.into());
            }
        }
        self.last_log.set(newest.or(self.last_log.get()));
        if Some(self.uploaded.get().0) <= self.restorable.get() {
            self.update(|it| (it.complete_at, it.complete) = (begun, Some((end, revision))));
        }
        Ok(())
    }

    fn resume_after(&self, index: u64) {
        self.uploaded.set((index, index));
        self.inspect.notify_one();
    }

    /// Adds a checkpoint if the archive lacks entries or its log is long. Deletes what has expired.
    async fn maintain(&self) -> Outcome {
        let (retention, (start, last)) = (self.uploads.config.retention, self.uploaded.get());
        let applied = last.max(self.member.node.status().applied_index);
        let listing = self.archive.list(false, applied).await?;
        let end = listing.end();
        let is_whole = Some(last) <= end;
        if !is_whole && Some(start) <= end.max(self.restorable.get()) {
            return Err(Lost.into());
        }
        self.on_restorable(end.filter(|_| is_whole), listing.checkpoints.last());
        if !is_whole || listing.needs_checkpoint(unix_seconds(), retention) {
            self.upload_checkpoint((!is_whole).then_some(end.unwrap_or(0))).await?;
        }
        if listing.expired(unix_seconds(), retention).iter().any(|it| it.kind == Kind::Checkpoint) {
            let whole = self.archive.list(true, applied).await?;
            // In an idle cluster, even the newest log object expires.
            self.last_log.set(None);
            self.archive.delete(&whole.expired(unix_seconds(), retention)).await?;
        }
        Ok(())
    }

    /// Uploads the current state. `gap` is the index after which the archive lacks entries.
    async fn upload_checkpoint(&self, gap: Option<u64>) -> Outcome {
        let disk = rustix::fs::statvfs(self.scratch)?;
        let needed =
            self.member.reader.status().bytes.unsigned_abs() + self.member.topics.status().bytes;
        if disk.f_bavail.saturating_mul(disk.f_frsize) / 2 < needed {
            let text =
                format!("a checkpoint needs {} free bytes in the data directory", 2 * needed);
            return Err(text.into());
        }
        let (start, _) = self.uploaded.get();
        let (last, version, state) = self.member.node.capture().await?;
        let last = last.index.value();
        let object = self.object(Kind::Checkpoint, gap.unwrap_or(last) + 1, last);
        let (archive, file) = (self.archive.clone(), tempfile::tempfile_in(self.scratch)?);
        let write = move || archive.write_checkpoint(object, (version, state), file);
        let mut file = spawn_blocking(write).await??;
        file.rewind()?;
        // The next leader continues after the newest checkpoint, so the log must reach it first.
        while gap.is_none() && self.uploaded.get().1 < last {
            sleep(UPLOAD_INTERVAL / 10).await;
        }
        if start != self.uploaded.get().0 {
            // The log has a new gap, and the next inspection is already due.
            return Ok(());
        }
        self.archive.create()?;
        self.archive.put_checkpoint(object, file).await?;
        tracing::info!(revision = object.revision, "uploaded a checkpoint");
        self.on_restorable(Some(last), Some(&object));
        Ok(())
    }

    /// Describes an object whose entries have been applied.
    fn object(&self, kind: Kind, first: u64, last: u64) -> Object {
        let revision = self.member.reader.revision().unsigned_abs();
        Object { kind, first, last, revision, time: unix_seconds(), bytes: 0 }
    }

    fn on_restorable(&self, index: Option<u64>, checkpoint: Option<&Object>) {
        if self.restorable.replace(index).is_none() {
            self.uploads.wake.notify_one();
        }
        self.last_checkpoint.set(checkpoint.copied());
        self.update(|it| it.checkpoint_time = checkpoint.map(|object| object.time));
    }

    /// Records the outcome of a loop's round, and logs a change. Returns whether it succeeded.
    fn report(&self, field: fn(&mut Progress) -> &mut Option<String>, outcome: Outcome) -> bool {
        let (url, error) = (self.archive.url(), outcome.err().map(|error| error.to_string()));
        let is_ok = error.is_none();
        if self.member.node.halted().is_some() {
            return is_ok;
        }
        self.update(|progress| {
            let was_failing = progress.error().is_some();
            *field(progress) = error;
            match (was_failing, progress.error()) {
                (false, Some(error)) => tracing::warn!(url, error, "the backup failed; retrying"),
                (true, None) => tracing::info!(url, "the backup has resumed"),
                (false, None) | (true, Some(_)) => {}
            }
        });
        is_ok
    }

    fn update(&self, change: impl FnOnce(&mut Progress)) {
        self.uploads.progress.send_modify(|progress| progress.as_mut().map_or((), change));
    }
}
