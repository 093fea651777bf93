//! The runner of the continuous backup, whose decisions are in [`quorate_archive`].
//!
//! **Invariant:** the target is untrusted, and none of its answers stops the member. It affects
//! only this module's threads, which contain their panics. Each part of a checkpoint is first
//! written to the local disk, so a slow target retains no memory of the store.

use std::future::pending;
use std::io::{self, BufWriter, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use quorate_archive::{
    Error, Gap, Limits, NewerArchive, Notice, Progress, Settings, Target, Values, View,
};
use quorate_backup::continuous::{ArchiveConfig, BackupConfig};
use quorate_log::{Block, ReadError};
use quorate_node::Error as NodeError;
use quorate_proto::entry::{ArchiveRecord, BackupProgress, BackupSettings};
use quorate_raft::Index;
use quorate_replica::WriteSnapshot;
use quorate_store::Snapshot;
use tokio::runtime::Builder;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::common::diagnostics::{contain, contain_thread};
use crate::limits::volume::TemporaryFile;
use crate::member::LocalMember;
use crate::member::machine::MeasuredState;

const THREAD_NAME: &str = "quorate-backup";

/// The pause before a member repeats a step of its own that has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The pause after a panic, and the longest one after a failed look at the archive.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);

/// The time between two reads of the key file.
const KEY_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The number of the leader's checks for each look of a follower.
const CHECKS_PER_PROBE: u32 = 5;

/// The time after which a follower reports a target that does not answer.
const PROBE_TIMEOUT: Duration = Duration::from_mins(1);

/// Starts the thread of the backup, if the member has one. It ends with the node.
pub(crate) fn start(member: &Arc<LocalMember>, scratch: PathBuf) -> io::Result<()> {
    let Some(config) = member.backup.archive().cloned() else { return Ok(()) };
    let member = member.clone();

    thread::Builder::new().name(THREAD_NAME.into()).spawn(move || {
        run_thread(Runner { member: &member, config: &config, scratch: &scratch });
    })?;
    Ok(())
}

/// Runs the backup on a runtime of its own until the node stops, and restarts it after a panic.
fn run_thread(runner: Runner<'_>) {
    let member = runner.member;

    let mut builder = Builder::new_current_thread();
    builder.enable_all().thread_name(THREAD_NAME).on_thread_start(contain_thread);
    let runtime = match builder.build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(member, &format!("it cannot start: {error}")),
    };

    while contain(|| runtime.block_on(runner.run())).is_none() {
        fail(member, "the client of the target has panicked; check the AWS_… variables");
        runtime.block_on(async { timeout(FAILURE_PAUSE, member.node.stopped()).await.ok() });
    }

    // A write to a stuck file system must not delay the exit.
    runtime.shutdown_background();
}

/// Reports a failure of the whole backup thread to the log and in the status.
fn fail(member: &LocalMember, error: &str) {
    tracing::error!(error, "the backup failed");
    member.backup.progress.send_replace(None);
    member.backup.probe_error.send_replace(Some(Error::new(error)));
}

/// Keeps this member's settings in the replicated state, so that each leader knows them.
pub(crate) async fn announce_settings(member: Arc<LocalMember>) {
    let Some(own) = own_settings(&member) else { return };

    member.lifecycle.caught_up.wait().await;

    let mut replicated = member.backup.replicated.clone();
    while let Ok(members) = member_ids(&member).await {
        let known = replicated.borrow_and_update().settings().to_vec();
        let is_member = members.contains(&member.identity.id);

        if is_member && !is_announced(&own, &known, &members) {
            // If the proposal fails, the next pass repeats it.
            member.propose_as_system(BackupSettings { members, ..own.clone() }).await.ok();
            sleep(RETRY_PAUSE).await;
        } else if replicated.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the settings to announce, or `None` if this member's backup is neither on nor off.
fn own_settings(member: &LocalMember) -> Option<BackupSettings> {
    let off = BackupSettings {
        member: member.identity.id,
        target: None,
        retention: None,
        members: Vec::new(),
    };

    match &member.backup.config {
        BackupConfig::Unset => None,
        BackupConfig::Off => Some(off),
        BackupConfig::On(archive) => Some(BackupSettings {
            target: Some(archive.target_hash()),
            retention: archive.retention.map(|retention| retention.as_secs()),
            ..off
        }),
    }
}

/// Returns whether the replicated settings in `known` already reflect this member's own.
fn is_announced(own: &BackupSettings, known: &[BackupSettings], members: &[u64]) -> bool {
    if own.target.is_some() {
        return known.contains(own);
    }

    // A member that turns its backup off removes its own settings, and those of former members.
    known.iter().all(|other| other.member != own.member && members.contains(&other.member))
}

async fn member_ids(member: &LocalMember) -> Result<Vec<u64>, NodeError> {
    let members = member.node.members().await?;
    Ok(members.iter().map(|info| info.id).collect())
}

/// The work of the backup's thread.
#[derive(Clone, Copy)]
struct Runner<'a> {
    member: &'a LocalMember,
    config: &'a ArchiveConfig,
    /// The directory for the local copy of a checkpoint.
    scratch: &'a Path,
}

impl Runner<'_> {
    /// Runs until the node stops.
    async fn run(self) {
        tokio::select! {
            _ = self.member.node.stopped() => {}
            () = self.follow_leadership() => {}
            _ = self.watch_key_file() => {}
        }

        self.member.backup.progress.send_replace(None);
    }

    /// Uploads while this member leads, and otherwise probes. Each new term restarts that work.
    async fn follow_leadership(self) {
        self.member.lifecycle.caught_up.wait().await;

        let mut leadership = self.member.node.leadership();
        loop {
            let term = leadership.borrow_and_update().leader_term();
            let work = async {
                match term {
                    Some(term) => Leader { runner: self, term }.lead().await,
                    None => self.follow().await,
                }
            };

            // The work never completes, so only a change of the leadership ends it.
            tokio::select! {
                _ = work => {}
                changed = leadership.wait_for(|now| now.leader_term() != term) => {
                    // The channel closes when the node stops.
                    if changed.is_err() {
                        return;
                    }
                }
            }

            // Only the uploader has a progress, and this member may no longer be the uploader.
            self.member.backup.progress.send_replace(None);
        }
    }

    /// Looks at the archive now and then, so that a fault of this host shows before it leads.
    async fn follow(self) -> ! {
        let target = self.config.target_hash();

        loop {
            // An archive without a restorable period has no checkpoint to look for yet.
            let record = self.member.backup.replicated.borrow().archive(target);
            let Some(record) = record.filter(|record| record.period.is_some()) else {
                self.on_probe(Ok(()));
                sleep(FAILURE_PAUSE).await;
                continue;
            };

            let result = self.probe(record).await;
            let interval = CHECKS_PER_PROBE * self.config.location.check_interval();
            let pause = if result.is_ok() { interval } else { FAILURE_PAUSE };

            self.on_probe(result);
            sleep(pause).await;
        }
    }

    /// Looks at the archive once. After [`PROBE_TIMEOUT`], reports a failure and keeps waiting.
    async fn probe(self, record: ArchiveRecord) -> Result<(), Error> {
        let ArchiveConfig { location, key, .. } = self.config;

        let mut probe = pin!(quorate_archive::probe(location, key, record));
        if let Ok(result) = timeout(PROBE_TIMEOUT, &mut probe).await {
            return result;
        }

        // A stuck share blocks a thread, so no second look begins before the first one ends.
        self.on_probe(Err(Error::new("the target does not answer; check its server")));
        probe.await
    }

    /// Publishes the result of a look, and logs the first failure in a row.
    fn on_probe(self, result: Result<(), Error>) {
        let previous_error = self.member.backup.probe_error.send_replace(result.clone().err());

        if let Err(error) = result
            && previous_error.is_none()
        {
            tracing::warn!(%error, "this member cannot see the backup, and could not upload");
        }
    }

    /// Reports a changed key file, because the uploads continue with the old key.
    async fn watch_key_file(self) -> ! {
        if !self.config.key.is_secret() {
            pending::<!>().await;
        }

        loop {
            sleep(KEY_CHECK_INTERVAL).await;
            let key = self.config.key.clone();
            let is_replaced = spawn_blocking(move || key.is_replaced()).await.unwrap_or(true);

            let was_replaced = self.member.backup.is_key_replaced.send_replace(is_replaced);
            if is_replaced && !was_replaced {
                tracing::warn!(
                    "--backup-key-file no longer has the key with which uploads continue"
                );
            }
        }
    }
}

/// The member during one of its terms.
struct Leader<'a> {
    runner: Runner<'a>,
    term: u64,
}

impl Leader<'_> {
    /// Uploads the backup.
    async fn lead(&self) -> ! {
        let Runner { member, config, .. } = self.runner;
        member.backup.probe_error.send_replace(None);

        // An error means that the node has stopped, so this future is about to be dropped.
        let Ok(continues_restore) = member.node.continues_restore().await else {
            pending::<!>().await;
        };

        let settings = Settings {
            term: self.term,
            target: config.target_hash(),
            retention: config.retention,
            continues_restore,
            accepts_new_archive: member.backup.accepts_new_archive,
            check_interval: config.location.check_interval(),
            limits: Limits::STANDARD,
        };
        quorate_archive::lead(self, &config.location, &config.key, settings).await
    }

    /// Converts the result of a step. If the term has ended, the error is no fault of the backup,
    /// and the future is about to be dropped.
    async fn outcome<T>(&self, result: Result<T, impl ToString>) -> Result<T, Error> {
        if result.is_err() && self.has_ended().await {
            pending::<!>().await;
        }
        result.map_err(Error::new)
    }

    /// Returns whether the node has stopped, or this member no longer leads in this term.
    async fn has_ended(&self) -> bool {
        let has_stopped = self.runner.member.node.members().await.is_err();
        has_stopped || !self.is_current()
    }

    /// Returns whether this member still leads in this term.
    fn is_current(&self) -> bool {
        self.runner.member.node.leadership().borrow().leader_term() == Some(self.term)
    }

    /// Captures the keys of the local state.
    async fn store_snapshot(&self) -> Result<(View, Snapshot), Error> {
        let capture =
            |machine: &MeasuredState| (View::of(&machine.state), machine.state.store().snapshot());
        self.outcome(self.runner.member.node.stale_read(capture).await).await
    }

    /// Writes a part of the state to a file in the data directory, and returns that file.
    async fn spill(&self, content: WriteSnapshot) -> Result<TemporaryFile, Error> {
        let scratch = self.runner.scratch.to_owned();
        let spilled = spawn_blocking(move || spill(content, &scratch)).await;
        spilled.map_err(io::Error::from).flatten().map_err(|error| {
            Error::new(format!("cannot write a checkpoint to the data directory: {error}"))
        })
    }

    /// Fails unless the data directory has space for a checkpoint with `value_bytes` of large
    /// values, and as much for the member.
    fn check_scratch_space(&self, value_bytes: u64) -> Result<(), Error> {
        let Runner { member, scratch, .. } = self.runner;
        let disk = rustix::fs::statvfs(scratch).map_err(Error::new)?;

        let store = member.data.reader.status();
        let key_bytes = store.bytes.unsigned_abs() - store.large.bytes;
        let needed = 2 * (key_bytes + value_bytes + member.data.topics.usage());
        let available = disk.f_bavail.saturating_mul(disk.f_frsize);

        if available < needed {
            return Err(Error::new(format!(
                "a checkpoint needs {needed} free bytes in the data directory; free some space"
            )));
        }
        Ok(())
    }
}

impl quorate_archive::Member for Leader<'_> {
    fn now(&self) -> Duration {
        self.runner.member.backup.now()
    }

    fn wall(&self) -> Duration {
        UNIX_EPOCH.elapsed().unwrap_or_default()
    }

    fn random(&self) -> u64 {
        u64::from_le_bytes(quorate_node::internal::random_bytes())
    }

    async fn sleep(&self, duration: Duration) {
        sleep(duration).await;
    }

    async fn await_next_upload(&self, duration: Duration) {
        timeout(duration, self.runner.member.backup.wake.notified()).await.ok();
    }

    async fn linearize(&self) -> Result<(), Error> {
        self.outcome(self.runner.member.node.linearize().await).await
    }

    async fn view(&self) -> Result<View, Error> {
        let view = self.runner.member.node.stale_read(|machine| View::of(&machine.state));
        self.outcome(view.await).await
    }

    async fn capture(&self, covered: i64) -> Result<(View, impl Read), Error> {
        let ranges = self.large_bytes(vec![covered, i64::MAX]).await?;
        self.check_scratch_space(ranges[1])?;

        let capture = move |machine: &MeasuredState| {
            (View::of(&machine.state), machine.state.snapshot_after(covered))
        };
        let (view, snapshot) =
            self.outcome(self.runner.member.node.stale_read(capture).await).await?;
        Ok((view, self.spill(snapshot).await?))
    }

    async fn capture_values(&self, gap: Gap) -> Result<Option<(View, Values<impl Read>)>, Error> {
        self.check_scratch_space(self.runner.member.data.reader.value_limits().file_bytes)?;
        let (view, store) = self.store_snapshot().await?;

        // The search visits all keys.
        let found = spawn_blocking(move || gap.first_values(&store)).await.map_err(Error::new)?;
        let Some(Values { through, value_bytes, lost_values, mut body }) = found else {
            return Ok(None);
        };

        let body = self.spill(Box::new(move |out| io::copy(&mut body, out).map(drop))).await?;
        Ok(Some((view, Values { through, value_bytes, lost_values, body })))
    }

    async fn large_bytes(&self, ends: Vec<i64>) -> Result<Vec<u64>, Error> {
        let view = self.runner.member.data.reader.view();
        spawn_blocking(move || view.large_bytes_by_range(&ends)).await.map_err(Error::new)
    }

    async fn read_log(&self, range: Range<Index>) -> Result<Option<Vec<Block>>, Error> {
        match self.runner.member.node.read_log(range).await {
            Err(ReadError::Compacted { .. } | ReadError::Damaged { .. }) => Ok(None),
            read => self.outcome(read).await.map(Some),
        }
    }

    async fn record(&self, archive: ArchiveRecord) -> Result<(), Error> {
        let member = self.runner.member;
        let members = self.outcome(member_ids(member).await).await?;

        let progress = BackupProgress { term: self.term, archive, members };
        let result = member.propose_as_system(progress).await;
        self.outcome(result.map_err(|error| format!("cannot record its progress: {error}"))).await
    }

    fn report(&self, progress: &Progress) {
        let previous = self.runner.member.backup.progress.send_replace(Some(progress.clone()));
        let previous = previous.unwrap_or_default();
        if !self.is_current() {
            return;
        }

        // Only changes are logged, because a failed task reports its error with every retry.
        let url = self.runner.config.location.url();
        let new_error =
            progress.errors.iter().find(|(task, _)| !previous.errors.contains_key(*task));

        if let Some((_, error)) = new_error {
            tracing::warn!(url, %error, "the backup failed; retrying");
        } else if is_failing(&previous) && !is_failing(progress) {
            tracing::info!(url, "the backup has resumed");
        }
    }

    /// Logs an event of the uploader.
    fn notice(&self, notice: Notice) {
        match notice {
            Notice::Opened(url) => tracing::info!(url, "uploading the backup"),
            Notice::UploadedCheckpoint(revision) => {
                tracing::info!(revision, "uploaded a checkpoint")
            }
            Notice::OmittedValues(count) => tracing::error!(
                count,
                "the continuous backup lacks the values that this member has lost, until they \
                 are repaired. See docs/recovering/repair.md#damaged-files"
            ),
            Notice::Expired(revision) => {
                tracing::info!(revision, "deleted the part of the backup before a checkpoint");
            }
            Notice::Lost(object) => {
                tracing::warn!(
                    object,
                    "objects have disappeared from the continuous backup, or are damaged"
                );
            }
            Notice::Gap => {
                tracing::warn!("the backup has a gap, because the log was compacted meanwhile");
            }
            Notice::Forked => tracing::warn!(
                "the archive has entries that this cluster lacks, so the backup begins a new \
                 archive. Either this cluster has returned to old data, or a copy of it uses the \
                 same URL"
            ),
            Notice::Newer(NewerArchive { url, revision, own_url, own_revision }) => tracing::warn!(
                other_archive = url,
                other_revision = revision,
                own_archive = own_url,
                own_revision,
                "another archive may have newer data, which this cluster lacks. To get that data, \
                 restore the other archive by its full URL. To continue without it, restart the \
                 members once with --backup-new-archive (in the chart: backup.newArchive). See \
                 docs/operating/backup.md#if-the-backup-has-newer-data"
            ),
            Notice::UnknownName(name) => {
                tracing::warn!(
                    name,
                    "the continuous backup has an object that is not authentic; ignoring it"
                );
            }
        }
    }
}

fn is_failing(progress: &Progress) -> bool {
    progress.has_lost_objects || !progress.errors.is_empty()
}

/// Writes a snapshot to a file without a name, and rewinds it.
fn spill(snapshot: WriteSnapshot, directory: &Path) -> io::Result<TemporaryFile> {
    let mut out = BufWriter::new(TemporaryFile::create_in(directory)?);
    snapshot(&mut out)?;

    let mut file = out.into_inner()?;
    file.rewind()?;
    Ok(file)
}
