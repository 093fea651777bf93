//! A member's part in the continuous backup, for its status and its metrics.

use std::time::{Duration, Instant};

use quorate_archive::{Error, Observations, Problem, Progress, Target, Task};
use quorate_backup::continuous::{ArchiveConfig, BackupConfig};
use quorate_state::Backups;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use crate::common::duration::millis;

/// The state that the thread of the backup shares with the rest of the member.
#[derive(Debug)]
pub(crate) struct BackupState {
    pub(crate) config: BackupConfig,
    /// True with `--backup-new-archive`.
    pub(crate) accepts_new_archive: bool,
    /// The replicated knowledge, as of the last applied entry.
    pub(crate) replicated: watch::Receiver<Backups>,
    /// The progress, while this member is the leader.
    pub(crate) progress: watch::Sender<Option<Progress>>,
    /// The error of a follower's last look at the archive.
    pub(crate) probe_error: watch::Sender<Option<Error>>,
    /// True if the key file no longer has the archive's key.
    pub(crate) is_key_replaced: watch::Sender<bool>,
    /// The signal to upload the log now.
    pub(crate) wake: Notify,
    /// The start of the clock that [`Self::now`] reads.
    origin: Instant,
}

/// The field `backup` of `GET /status`. Only administrators see `url`, `archive` and `error`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct BackupStatus {
    /// The value of `--backup-url`.
    pub url: Option<String>,
    /// True if the member has a key.
    pub is_encrypted: bool,
    /// True on the leader. Other members have no ages.
    pub is_uploader: bool,
    /// The URL of the folder that receives the uploads.
    pub archive: Option<String>,
    /// The time since the archive last had all writes.
    pub age_ms: Option<u64>,
    /// The revision from which every point up to `revision` can be restored.
    pub first_revision: Option<i64>,
    /// The latest revision that can be restored.
    pub revision: Option<i64>,
    /// The retention of the cluster.
    pub retention_ms: Option<u64>,
    /// The age of the newest checkpoint.
    pub checkpoint_age_ms: Option<u64>,
    /// The names of the failures and warnings that this member knows.
    pub problems: Vec<String>,
    /// The reason why the uploads fail.
    pub error: Option<String>,
}

impl BackupState {
    pub(crate) fn new(
        config: BackupConfig,
        accepts_new_archive: bool,
        replicated: watch::Receiver<Backups>,
    ) -> Self {
        Self {
            config,
            accepts_new_archive,
            replicated,
            progress: watch::Sender::default(),
            probe_error: watch::Sender::default(),
            is_key_replaced: watch::Sender::default(),
            wake: Notify::new(),
            origin: Instant::now(),
        }
    }

    /// Returns the settings, if this member uploads whenever it leads.
    pub(crate) fn archive(&self) -> Option<&ArchiveConfig> {
        match &self.config {
            BackupConfig::On(archive) => Some(archive),
            BackupConfig::Unset | BackupConfig::Off => None,
        }
    }

    /// Returns the monotonic time of the progress.
    pub(crate) fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Returns the backup's current failures and warnings.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        let target = self.archive().map(ArchiveConfig::target_hash);
        let backups = self.replicated.borrow().clone();
        let progress = self.progress.borrow().clone();

        let observations = Observations {
            backups: &backups,
            target,
            progress: progress.as_ref(),
            cannot_see_archive: self.probe_error.borrow().is_some(),
            is_key_replaced: *self.is_key_replaced.borrow(),
            now: self.now(),
        };
        observations.problems()
    }

    /// Returns the status, unless neither this member nor its cluster has a backup.
    pub(crate) fn status(&self, name: &str, is_leader: bool) -> Option<BackupStatus> {
        let problems = self.problems();
        let config = self.archive();
        if config.is_none() && problems.is_empty() {
            return None;
        }

        // A follower knows what the leader has recorded, which is up to five minutes old.
        let record = self.replicated.borrow().latest();
        let progress = self.progress.borrow().clone();
        let progress = progress.as_ref();
        let period = match progress {
            Some(progress) => progress.promise,
            None => record.and_then(|record| record.period),
        };

        // The error of a request to the target is more specific than the description of a problem.
        let failure = problems.iter().find(|problem| problem.is_failure(is_leader));
        let error = match self.target_error(progress) {
            Some(error) => Some(error.to_string()),
            None => failure.map(|problem| problem.describe(name)),
        };

        let url = config.map(|config| config.location.url());
        let archive_folder = progress.and_then(|progress| progress.archive.as_ref());
        let retention = record.map(|record| Duration::from_secs(record.retention));
        Some(BackupStatus {
            url: url.map(str::to_owned),
            is_encrypted: config.is_some_and(|config| config.key.is_secret()),
            is_uploader: progress.is_some(),
            archive: url.zip(archive_folder).map(|(url, folder)| format!("{url}/{folder}")),
            age_ms: progress.map(|progress| millis(progress.age(self.now()))),
            first_revision: period.map(|period| period.first_revision),
            revision: period.map(|period| period.last_revision),
            retention_ms: retention.map(millis),
            checkpoint_age_ms: progress.and_then(|progress| progress.checkpoint_age).map(millis),
            problems: problems.iter().map(|problem| problem.name().to_owned()).collect(),
            error,
        })
    }

    /// Returns the error of a failing task of the leader, or else that of a follower's probe.
    fn target_error(&self, progress: Option<&Progress>) -> Option<Error> {
        let task_error = progress.and_then(|progress| progress.errors.values().next());
        match task_error {
            Some(error) => Some(error.clone()),
            None => self.probe_error.borrow().clone(),
        }
    }

    /// Waits until the archive has all applied entries, unless this member does not upload or the
    /// target fails.
    pub(crate) async fn flush(&self) {
        let begun = self.now();
        self.wake.notify_one();

        let mut changes = self.progress.subscribe();
        changes.wait_for(|progress| is_flush_over(progress.as_ref(), begun)).await.ok();
    }
}

/// Returns whether a flush that began at `begun` has succeeded, or has no reason to wait longer.
fn is_flush_over(progress: Option<&Progress>, begun: Duration) -> bool {
    let Some(progress) = progress else { return true };

    let is_failing = [Task::Log, Task::Check].iter().any(|task| progress.errors.contains_key(task));
    let is_complete = progress.complete_at.is_some_and(|complete_at| complete_at >= begun);
    is_failing || is_complete
}
