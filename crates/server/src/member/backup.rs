//! A member's part in the continuous backup, for its status and its metrics.

use std::time::{Duration, Instant};

use quorate_backup::{Error, Observations, Problem, Progress, Target, Task};
use quorate_state::Backups;
use serde::Serialize;
use tokio::sync::{Notify, watch};

use crate::backup::archive::{ArchiveConfig, BackupConfig};

/// The state that the thread of the backup shares with the rest of the member.
#[derive(Debug)]
pub(crate) struct BackupState {
    pub(crate) config: BackupConfig,
    /// The replicated knowledge, as of the last applied entry.
    pub(crate) replicated: watch::Receiver<Backups>,
    /// The progress, while this member is the leader.
    pub(crate) progress: watch::Sender<Option<Progress>>,
    /// The error of a follower's last look at the archive.
    pub(crate) probe_error: watch::Sender<Option<Error>>,
    pub(crate) is_key_replaced: watch::Sender<bool>,
    /// The signal to upload the log now.
    pub(crate) wake: Notify,
    origin: Instant,
}

/// The field `backup` of `GET /status`. Only administrators see `url`, `archive` and `error`.
#[derive(Debug, Default, Serialize)]
pub(crate) struct BackupStatus {
    url: Option<String>,
    is_encrypted: bool,
    is_uploader: bool,
    archive: Option<String>,
    pub(crate) age_ms: Option<u64>,
    first_revision: Option<i64>,
    pub(crate) revision: Option<i64>,
    retention_ms: Option<u64>,
    pub(crate) checkpoint_age_ms: Option<u64>,
    problems: Vec<&'static str>,
    error: Option<String>,
}

impl BackupState {
    pub(crate) fn new(config: BackupConfig, replicated: watch::Receiver<Backups>) -> Self {
        Self {
            config,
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
        let period = progress.map_or(record.and_then(|it| it.period), |it| it.promise);

        let failure = problems.iter().find(|problem| problem.is_failure(is_leader));
        let cause = progress.and_then(|it| it.errors.values().next().cloned());
        let cause = cause.or_else(|| self.probe_error.borrow().clone());

        let url = config.map(|config| config.location.url());
        let folder = progress.and_then(|it| it.archive.as_ref());
        Some(BackupStatus {
            url: url.map(str::to_owned),
            is_encrypted: config.is_some_and(|config| config.key.is_secret()),
            is_uploader: progress.is_some(),
            archive: url.zip(folder).map(|(url, folder)| format!("{url}/{folder}")),
            age_ms: progress.map(|it| millis(it.age(self.now()))),
            first_revision: period.map(|period| period.first_revision),
            revision: period.map(|period| period.last_revision),
            retention_ms: record.map(|record| record.retention.saturating_mul(1000)),
            checkpoint_age_ms: progress.and_then(|it| it.checkpoint_age).map(millis),
            problems: problems.iter().map(|problem| problem.name()).collect(),
            error: cause.map(|it| it.to_string()).or(failure.map(|it| it.describe(name))),
        })
    }

    /// Waits until the archive has all applied entries, unless this member does not upload or the
    /// target fails.
    pub(crate) async fn flush(&self) {
        let begun = self.now();
        let is_pending = |it: &Progress| {
            let is_failing =
                [Task::Log, Task::Check].iter().any(|task| it.errors.contains_key(task));
            !is_failing && it.complete_at < Some(begun)
        };

        self.wake.notify_one();
        self.progress.subscribe().wait_for(|it| !it.as_ref().is_some_and(is_pending)).await.ok();
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
