//! The uploads of a continuous backup, which the leader performs.
//!
//! Two loops run side by side, so that a large checkpoint never delays the log. One uploads the
//! applied entries each second. The other inspects the archive, and adds or deletes checkpoints.
//!
//! **Invariants**
//! - The target affects only this module's thread. A checkpoint is first written to the local disk,
//!   so a slow target retains no memory of the store.
//! - The archive is reported as complete only while a checkpoint and the log reach the state.
//! - A leader adds entries to an archive only if its lineage proves that the archive has its log.
//! - A leader claims an archive before it uploads. If it has lost its claim, it inspects it again.

use std::cell::Cell;
use std::convert::Infallible;
use std::error::Error;
use std::io::{self, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use quorate_log::ReadError;
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_raft::Index;
use quorate_replica::RawStateMachine;
use quorate_state::{Lineage, RELEASE_WITH_LINEAGE};
use tokio::runtime::Builder;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::backup::archive::progress::{Progress, Uploads};
use crate::backup::archive::{Archive, Kind, Listing, Object};
use crate::common::duration::unix_seconds;
use crate::member::LocalMember;
use crate::member::auth::tokens::random;
use crate::member::machine::MeasuredState;

/// The time between two uploads of the log.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The longest time between two inspections of the archive.
const INSPECTION_INTERVAL_MAX: Duration = Duration::from_mins(1);

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// The part of the progress that has the error of one loop.
type ErrorField = fn(&mut Progress) -> &mut Option<String>;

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
        // A new cluster has no id before its first commit.
        match (member.node.linearize().await, member.node.history_id()) {
            (Ok(()), Some(history)) => break history,
            _ => sleep(UPLOAD_INTERVAL).await,
        }
    };
    let mut uploader = Uploader {
        member,
        uploads,
        scratch,
        token: random(),
        history,
        archive: uploads.archive(history),
        uploaded: Cell::default(),
        restorable: Cell::default(),
        last_log: Cell::default(),
        last_checkpoint: Cell::default(),
        inspect: Notify::new(),
    };
    let mut is_foreign = false;
    loop {
        let error = match uploader.open(is_foreign).await {
            Ok(()) => tokio::select! {
                Err(changed) = uploader.keep_log() => changed.into(),
                Err(changed) = uploader.keep_checkpoints() => changed.into(),
            },
            Err(error) => error,
        };
        is_foreign = matches!(error.downcast_ref(), Some(Changed::Foreign));
        // A later leader may have deleted the objects. Its election ends this future.
        member.node.linearize().await.ok();
        uploader.report(|it| &mut it.log_error, Some(&*error));
        uploader.report(|it| &mut it.checkpoint_error, Some(&*error));
        sleep(UPLOAD_INTERVAL).await;
    }
}

/// An error after which the archive is opened again.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum Changed {
    #[error("objects have disappeared from the archive; check who deletes them, or the mount")]
    Lost,
    #[error("the archive has objects of another log; check the mount, and who else uses the URL")]
    Foreign,
}

struct Uploader<'a> {
    member: &'a LocalMember,
    uploads: &'a Uploads,
    /// The directory for the local copy of a checkpoint.
    scratch: &'a Path,
    /// The content of this leader's claim.
    token: [u8; 8],
    /// The id of the history. An archive's name has it, plus a step for each divergence.
    history: u64,
    archive: Archive,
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
    /// Claims an archive, and finds the entry after which the uploads resume.
    async fn open(&mut self, is_foreign: bool) -> Outcome {
        if self.member.node.status().cluster_version.release < RELEASE_WITH_LINEAGE {
            return Err("it needs cluster version 0.3; run 'quorate upgrade finalize'".into());
        }
        if self.lineage().await?.last_command() == Index::ZERO {
            // An object needs the id of a term, which only a command provides.
            self.member.propose_as_system(TxnRequest::default()).await?;
        }
        let listing = self.select(is_foreign).await?;
        self.archive.claim(self.token).await?;
        self.update(|it| it.archive = Some(self.archive.url().to_owned()));
        let start = listing.end().unwrap_or(self.lineage().await?.last_command().value());
        self.uploaded.set((start, start));
        self.restorable.set(None);
        self.last_log.set(listing.logs.last().copied());
        self.last_checkpoint.set(listing.checkpoints.last().copied());
        if let Some(object) = self.last_log.get()
            && self.last_checkpoint.get().is_some_and(|it| it.last < object.last)
            && let Err(error) = self.archive.decode(object, &self.archive.get(object).await?)
        {
            tracing::warn!(%object, %error, "the archive's end is damaged; adding a checkpoint");
            self.upload_checkpoint(Some(start)).await?;
        }
        tracing::info!(url = self.archive.url(), "uploading the backup");
        Ok(())
    }

    /// Selects the last archive that this log continues. If there is no such archive, or if the
    /// previous one was foreign, it selects a new one.
    async fn select(&mut self, is_foreign: bool) -> Outcome<Listing> {
        let config = &self.uploads.config;
        let ids = config.location.archives(self.history, &config.key).await?;
        if is_foreign {
            // This leader may have uploaded after the other copy's inspection.
            self.archive.claim(random()).await.ok();
        } else {
            for &id in &ids {
                self.archive = self.uploads.archive(id);
                if let Some(listing) = self.list().await? {
                    return Ok(listing);
                }
            }
        }
        let id = ids.first().map_or(self.history, |last| {
            tracing::warn!("the archive has another log, so the backup begins a new archive");
            // If two copies leave an archive at once, a random step separates them.
            last.wrapping_add(1 + u64::from(u16::from_le_bytes(random())))
        });
        self.archive = self.uploads.archive(id);
        Ok(Listing::default())
    }

    /// Lists the checkpoints and the later log. Returns `None` if another log has written to them.
    async fn list(&self) -> Outcome<Option<Listing>> {
        let listing = self.archive.list(false, u64::MAX).await?;
        // The lineage must include each entry that any leader of this cluster has uploaded.
        self.member.node.linearize().await?;
        Ok(listing.belongs_to(&self.lineage().await?).then_some(listing))
    }

    async fn lineage(&self) -> Outcome<Lineage> {
        Ok(self.member.node.stale_read(|it| it.state.lineage().clone()).await?)
    }

    async fn keep_log(&self) -> Result<Infallible, Changed> {
        let mut was_ok = true;
        loop {
            let (pause, outcome) = (sleep(UPLOAD_INTERVAL), self.upload_log().await);
            let is_ok = self.on_round(|it| &mut it.log_error, outcome)?;
            if !std::mem::replace(&mut was_ok, is_ok) && is_ok {
                // A checkpoint that closes a gap must not wait for its next retry.
                self.inspect.notify_one();
            }
            tokio::select! { () = pause => {}, () = self.uploads.wake.notified() => {} }
        }
    }

    async fn keep_checkpoints(&self) -> Result<Infallible, Changed> {
        let interval =
            (self.uploads.config.retention / 8).clamp(UPLOAD_INTERVAL, INSPECTION_INTERVAL_MAX);
        // After each event, the pauses begin short. An upload of another leader may be under way.
        let (mut pause, mut was_ok) = (UPLOAD_INTERVAL, true);
        loop {
            let is_ok = self.on_round(|it| &mut it.checkpoint_error, self.maintain().await)?;
            if std::mem::replace(&mut was_ok, is_ok) && !is_ok {
                pause = UPLOAD_INTERVAL;
            }
            pause = match timeout(pause, self.inspect.notified()).await {
                Ok(()) => UPLOAD_INTERVAL,
                Err(_) => interval.min(2 * pause),
            };
        }
    }

    /// Checks that the target still has this leader's archive, and that nobody else writes to it.
    async fn check_target(&self) -> Outcome {
        for recent in [&self.last_log, &self.last_checkpoint] {
            if let Some(object) = recent.get()
                && !self.archive.contains(object).await?
                && recent.get() == Some(object)
            {
                return Err(Changed::Lost.into());
            }
        }
        if !self.archive.is_claimed_by(self.token).await? {
            self.list().await?.ok_or(Changed::Foreign)?;
            self.archive.claim(self.token).await?;
            self.inspect.notify_one();
        }
        Ok(())
    }

    /// Uploads the log up to the last applied command.
    async fn upload_log(&self) -> Outcome {
        let (node, begun) = (&self.member.node, Instant::now());
        // This index is read first, so that the upload includes each command up to it.
        let applied = node.status().applied_index;
        let previous = Index::new(self.uploaded.get().1);
        let state = node.stale_read(move |MeasuredState { state, .. }| {
            (state.lineage().since(previous), state.digest(), state.store().status().revision)
        });
        let (lineage, digest, revision) = state.await?;
        self.check_target().await?;
        let end = lineage.last_command().value();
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
            let object = self.object(Kind::Log, last + 1, block.last().index, &lineage)?;
            self.archive.create()?;
            self.archive.put_log(object, &lineage, &blocks, (end, digest)).await?;
            self.uploaded.set((start, object.last));
            self.last_log.set(Some(object));
        }
        if Some(self.uploaded.get().0) <= self.restorable.get() {
            let complete = Some((applied.max(end), revision));
            self.update(|it| (it.complete_at, it.complete) = (begun, complete));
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
        let listing = self.list().await?.ok_or(Changed::Foreign)?;
        let end = listing.end();
        let is_whole = Some(last) <= end;
        if !is_whole && Some(start) <= end.max(self.restorable.get()) {
            return Err(Changed::Lost.into());
        }
        self.on_restorable(end.filter(|_| is_whole), listing.checkpoints.last());
        if !is_whole || listing.needs_checkpoint(unix_seconds(), retention) {
            self.upload_checkpoint((!is_whole).then_some(end.unwrap_or(0))).await?;
        }
        if listing.expired(unix_seconds(), retention).iter().any(|it| it.kind == Kind::Checkpoint) {
            let whole = self.archive.list(true, last).await?;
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
        let (captured, version, state) = self.member.node.capture().await?;
        let lineage = self.lineage().await?;
        // Entries after the last command have no id yet, and do not change the state.
        let last = captured.index.min(lineage.last_command()).value();
        let first = gap.unwrap_or(last) + 1;
        let object = self.object(Kind::Checkpoint, first, Index::new(last), &lineage)?;
        let (archive, file) = (self.archive.clone(), tempfile::tempfile_in(self.scratch)?);
        let write = move || archive.write_checkpoint(object, &lineage, (version, state), file);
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
        if self.list().await?.is_none() {
            // The target was replaced meanwhile, and this checkpoint must not stay in its archive.
            self.archive.delete(&[object]).await?;
            return Err(Changed::Foreign.into());
        }
        tracing::info!(revision = object.revision, "uploaded a checkpoint");
        self.on_restorable(Some(last), Some(&object));
        Ok(())
    }

    /// Describes an object whose entries have been applied.
    fn object(&self, kind: Kind, first: u64, last: Index, lineage: &Lineage) -> Outcome<Object> {
        let id = lineage.id_at(last).ok_or("the state is being replaced")?;
        let revision = self.member.reader.revision().unsigned_abs();
        Ok(Object { kind, first, last: last.value(), revision, time: unix_seconds(), id, bytes: 0 })
    }

    fn on_restorable(&self, index: Option<u64>, checkpoint: Option<&Object>) {
        if self.restorable.replace(index).is_none() {
            self.uploads.wake.notify_one();
        }
        self.last_checkpoint.set(checkpoint.copied());
        self.update(|it| it.checkpoint_time = checkpoint.map(|object| object.time));
    }

    /// Reports the outcome of a loop's round, unless it ends the loop.
    fn on_round(&self, field: ErrorField, outcome: Outcome) -> Result<bool, Changed> {
        let error = outcome.err();
        if let Some(changed) = error.as_ref().and_then(|error| error.downcast_ref()) {
            return Err(*changed);
        }
        self.report(field, error.as_deref());
        Ok(error.is_none())
    }

    /// Records an error or a success, and logs a change.
    fn report(&self, field: ErrorField, error: Option<&(dyn Error + 'static)>) {
        // A node that stops fails its requests before it has halted.
        let is_stopped =
            matches!(error.and_then(|it| it.downcast_ref()), Some(quorate_node::Error::Stopped));
        if is_stopped || self.member.node.halted().is_some() {
            return;
        }
        let (url, error) = (self.archive.url(), error.map(ToString::to_string));
        self.update(|progress| {
            let was_failing = progress.error().is_some();
            *field(progress) = error;
            match (was_failing, progress.error()) {
                (false, Some(error)) => tracing::warn!(url, error, "the backup failed; retrying"),
                (true, None) => tracing::info!(url, "the backup has resumed"),
                (false, None) | (true, Some(_)) => {}
            }
        });
    }

    fn update(&self, change: impl FnOnce(&mut Progress)) {
        self.uploads.progress.send_modify(|progress| progress.as_mut().map_or((), change));
    }
}
