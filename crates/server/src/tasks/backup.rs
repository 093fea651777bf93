//! The uploads of a continuous backup, which the leader performs.
//!
//! Two loops run side by side, so that a large checkpoint never delays the log. One uploads the
//! applied entries each second. The other inspects the archive, and adds or deletes checkpoints.
//!
//! **Invariants**
//! - The target affects only this module's thread. A checkpoint is first written to the local disk,
//!   so a slow target retains no memory of the store.
//! - The archive is reported as complete only while a checkpoint and the log reach the state.

use std::cell::Cell;
use std::error::Error;
use std::io::{self, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use quorate_log::ReadError;
use quorate_raft::Index;
use quorate_replica::RawStateMachine;
use tokio::runtime::Builder;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::backup::archive::progress::{Progress, Uploads};
use crate::backup::archive::{Archive, Kind, Object};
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
    let archive = Archive::new(&uploads.config.location, history, uploads.config.key.clone());
    let (uploaded, restorable, inspect) = Default::default();
    let mut uploader =
        Uploader { member, uploads, scratch, archive, uploaded, restorable, inspect };
    let inherited = member.node.status().last_index;
    while let Err(error) = uploader.select_archive(history, inherited).await {
        uploader.report(|it| &mut it.log_error, Err(error));
        sleep(UPLOAD_INTERVAL).await;
    }
    tracing::info!(url = uploader.archive.url(), "uploading the backup");
    let log = async {
        let mut was_ok = true;
        loop {
            let pause = sleep(UPLOAD_INTERVAL);
            let is_ok = uploader.report(|it| &mut it.log_error, uploader.upload_log().await);
            if !std::mem::replace(&mut was_ok, is_ok) && is_ok {
                // A checkpoint that closes a gap must not wait for its next retry.
                uploader.inspect.notify_one();
            }
            tokio::select! { () = pause => {}, () = uploads.wake.notified() => {} }
        }
    };
    let checkpoints = async {
        let interval =
            (uploads.config.retention / 8).clamp(UPLOAD_INTERVAL, INSPECTION_INTERVAL_MAX);
        let mut retry = UPLOAD_INTERVAL;
        uploader.inspect.notified().await;
        loop {
            let is_ok = uploader.report(|it| &mut it.checkpoint_error, uploader.maintain().await);
            timeout(if is_ok { interval } else { retry }, uploader.inspect.notified()).await.ok();
            retry = if is_ok { UPLOAD_INTERVAL } else { interval.min(2 * retry) };
        }
    };
    tokio::join!(log, checkpoints);
}

struct Uploader<'a> {
    member: &'a LocalMember,
    uploads: &'a Uploads,
    /// The directory for the local copy of a checkpoint.
    scratch: &'a Path,
    archive: Archive,
    /// The entries that this leader has uploaded without a gap: those after the first index, up to
    /// the second.
    uploaded: Cell<Option<(u64, u64)>>,
    /// An index that the newest checkpoint and the log were found to reach.
    restorable: Cell<Option<u64>>,
    /// The signal to inspect the archive now.
    inspect: Notify,
}

impl Uploader<'_> {
    /// Selects the newest archive of a history. If the data directories were replaced by older
    /// copies, that archive is ahead of the log. The folder with the next number then replaces it.
    /// `inherited` is the end of the log after the election.
    async fn select_archive(&mut self, history: u64, inherited: u64) -> Outcome {
        let (node, config) = (&self.member.node, &self.uploads.config);
        let term = node.leadership().borrow().leader_term();
        let archive =
            |n| Archive::new(&config.location, history.wrapping_add(n), config.key.clone());
        self.archive.create()?;
        let (mut number, mut end) = (0, archive(0).list(false, u64::MAX).await?.newest().copied());
        while let Some(next) = archive(number + 1).list(false, u64::MAX).await?.newest() {
            (number, end) = (number + 1, Some(*next));
        }
        if end.is_some_and(|it| inherited < it.last) {
            // A later leader may have uploaded those entries.
            node.linearize().await?;
            if term.is_none() || term != node.leadership().borrow().leader_term() {
                return Err("this member is no longer the leader".into());
            }
            tracing::warn!("the archive is ahead of the log, so the backup begins a new archive");
            number += 1;
        }
        self.archive = archive(number);
        Ok(())
    }

    /// Uploads all entries that are applied now.
    async fn upload_log(&self) -> Outcome {
        let (node, begun) = (&self.member.node, Instant::now());
        let state = node.stale_read(|it| {
            (it.last_command.value(), it.digest(), it.state.store().status().revision)
        });
        let (command, digest, revision) = state.await?;
        let end = command.max(node.status().applied_index);
        if self.uploaded.get().is_none() {
            self.archive.create()?;
            self.resume_after(self.archive.list(false, end).await?.end().unwrap_or(end));
        }
        while let Some((start, last)) = self.uploaded.get().filter(|(_, last)| *last < end) {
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
            let Some(newest) = blocks.last().map(|it| it.last().index.value()) else {
                return Ok(());
            };
            let object = self.object(Kind::Log, last + 1, newest);
            self.archive.create()?;
            self.archive.put_log(object, &blocks, (command, digest)).await?;
            self.uploaded.set(Some((start, newest)));
        }
        if self.uploaded.get().map(|(start, _)| start) <= self.restorable.get() {
            self.update(|it| (it.complete_at, it.complete) = (begun, Some((end, revision))));
        }
        Ok(())
    }

    fn resume_after(&self, index: u64) {
        self.uploaded.set(Some((index, index)));
        self.inspect.notify_one();
    }

    /// Adds a checkpoint if the archive lacks entries or its log is long. Deletes what has expired.
    async fn maintain(&self) -> Outcome {
        let (retention, uploaded) = (self.uploads.config.retention, self.uploaded.get());
        let applied = self.member.node.status().applied_index;
        let applied = applied.max(uploaded.map_or(0, |(_, last)| last));
        let listing = self.archive.list(false, applied).await?;
        let end = listing.end();
        let is_whole = uploaded.map(|(_, last)| last) <= end;
        self.on_restorable(end.filter(|_| is_whole), listing.checkpoints.last());
        if !is_whole || listing.needs_checkpoint(unix_seconds(), retention) {
            self.upload_checkpoint((!is_whole).then_some(end.unwrap_or(0))).await?;
        }
        if listing.expired(unix_seconds(), retention).iter().any(|it| it.kind == Kind::Checkpoint) {
            let expired =
                self.archive.list(true, applied).await?.expired(unix_seconds(), retention);
            self.archive.delete(&expired).await?;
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
        let start = self.uploaded.get().map(|(start, _)| start);
        let (last, version, state) = self.member.node.capture().await?;
        let last = last.index.value();
        let object = self.object(Kind::Checkpoint, gap.unwrap_or(last) + 1, last);
        let (archive, file) = (self.archive.clone(), tempfile::tempfile_in(self.scratch)?);
        let write = move || archive.write_checkpoint(object, (version, state), file);
        let mut file = spawn_blocking(write).await??;
        file.rewind()?;
        // The next leader continues after the newest checkpoint, so the log must reach it first.
        while gap.is_none() && self.uploaded.get().is_some_and(|(_, uploaded)| uploaded < last) {
            sleep(UPLOAD_INTERVAL / 10).await;
        }
        if start != self.uploaded.get().map(|(start, _)| start) {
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
            match (&*field(progress), &error) {
                (None, Some(error)) => tracing::warn!(url, error, "the backup failed; retrying"),
                (Some(_), None) => tracing::info!(url, "the backup has resumed"),
                (None, None) | (Some(_), Some(_)) => {}
            }
            *field(progress) = error;
        });
        is_ok
    }

    fn update(&self, change: impl FnOnce(&mut Progress)) {
        self.uploads.progress.send_modify(|progress| progress.as_mut().map_or((), change));
    }
}
