//! The state of a member's uploads, for its status and its metrics.

use std::time::{Duration, Instant};

use serde::Serialize;
use tokio::sync::{Notify, watch};

use super::{Archive, ArchiveConfig, Location};
use crate::common::duration::unix_seconds;

/// The age above which the archive is a problem, even without an error.
const AGE_MAX: Duration = Duration::from_mins(1);

/// The number of characters of an error that a status shows.
const ERROR_CHARS_MAX: usize = 600;

/// A member's part in a continuous backup.
#[derive(Debug)]
pub(crate) struct Uploads {
    pub(crate) config: ArchiveConfig,
    /// The progress, while this member is the leader.
    pub(crate) progress: watch::Sender<Option<Progress>>,
    /// The signal to upload the log now.
    pub(crate) wake: Notify,
}

#[derive(Clone, Debug)]
pub(crate) struct Progress {
    /// The URL of the archive, once the leader has claimed one.
    pub(crate) archive: Option<String>,
    /// The last time at which the archive had all applied entries, or else the election's time.
    pub(crate) complete_at: Instant,
    /// The index and the revision at that time.
    pub(crate) complete: Option<(u64, i64)>,
    /// The time of the newest checkpoint, in seconds since 1970.
    pub(crate) checkpoint_time: Option<u64>,
    pub(crate) log_error: Option<String>,
    pub(crate) checkpoint_error: Option<String>,
}

impl Progress {
    pub(crate) fn new() -> Self {
        let (archive, complete, checkpoint_time, log_error, checkpoint_error) = Default::default();
        let complete_at = Instant::now();
        Self { archive, complete_at, complete, checkpoint_time, log_error, checkpoint_error }
    }

    pub(crate) fn error(&self) -> Option<&str> {
        self.log_error.as_deref().or(self.checkpoint_error.as_deref())
    }
}

/// The field `backup` of `GET /status`. Only the uploader has the optional fields.
#[derive(Debug, Serialize)]
pub(crate) struct UploadStatus {
    url: String,
    is_encrypted: bool,
    is_uploader: bool,
    archive: Option<String>,
    pub(crate) age_ms: Option<u64>,
    pub(crate) revision: Option<i64>,
    pub(crate) checkpoint_age_ms: Option<u64>,
    pub(crate) error: Option<String>,
}

impl Uploads {
    pub(crate) fn new(config: ArchiveConfig) -> Self {
        Self { config, progress: watch::Sender::default(), wake: Notify::new() }
    }

    /// Returns the archive of a history.
    pub(crate) fn archive(&self, history: u64) -> Archive {
        Archive::new(&self.config.location, history, self.config.key.clone())
    }

    /// Returns a number that is equal on members with the same URL and key, but reveals neither.
    pub(crate) fn target_hash(&self) -> u32 {
        let Location { url, path, directory, .. } = &self.config.location;
        let target = if directory.is_some() { path.as_ref() } else { url.as_str() };
        self.config.key.hash(&format!("the target {target}"))
    }

    pub(crate) fn status(&self) -> UploadStatus {
        let progress = self.progress.borrow();
        let progress = progress.as_ref();
        let age = progress.map(|it| it.complete_at.elapsed());
        let error = progress.and_then(Progress::error);
        let late =
            age.filter(|age| AGE_MAX < *age).map(|_| "the upload is over a minute late".into());
        let checkpoint_age =
            progress.and_then(|it| Some(unix_seconds().saturating_sub(it.checkpoint_time?)));
        UploadStatus {
            url: self.config.location.url().to_owned(),
            is_encrypted: self.config.key.is_secret(),
            is_uploader: progress.is_some(),
            archive: progress.and_then(|it| it.archive.clone()),
            age_ms: age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            revision: progress.and_then(|it| Some(it.complete?.1)),
            checkpoint_age_ms: checkpoint_age.map(|seconds| seconds.saturating_mul(1000)),
            error: error.map(|text| text.chars().take(ERROR_CHARS_MAX).collect()).or(late),
        }
    }

    /// Waits until the archive reaches `index`, unless this member does not upload or is failing.
    pub(crate) async fn flush(&self, index: u64) {
        let is_pending = |it: &Progress| {
            it.log_error.is_none() && it.complete.is_none_or(|(complete, _)| complete < index)
        };
        self.wake.notify_one();
        self.progress.subscribe().wait_for(|it| !it.as_ref().is_some_and(is_pending)).await.ok();
    }
}
