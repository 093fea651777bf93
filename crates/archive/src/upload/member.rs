//! The leader as its uploads see it, and their reports to it.

use std::collections::BTreeMap;
use std::io::Read;
use std::ops::Range;
use std::time::Duration;

use quorate_log::Block;
use quorate_proto::entry::{ArchiveRecord, RestorablePeriod};
use quorate_raft::Index;
use quorate_replica::{RawStateMachine, Version};
use quorate_state::{Backups, Lineage, ServerState};
use quorate_store::LostValue;

use crate::objects::content::Summary;
use crate::{Error, Gap, Values};

/// The steps that the uploads ask of their member. The member may have lost its leadership.
pub trait Member {
    /// Returns the monotonic time.
    fn now(&self) -> Duration;

    /// Returns this host's wall clock, since 1970.
    fn wall(&self) -> Duration;

    /// Returns a random number.
    fn random(&self) -> u64;

    /// Waits for a duration.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()>;

    /// Waits for a duration, or until somebody wants the log to be uploaded now.
    fn await_next_upload(&self, duration: Duration) -> impl Future<Output = ()>;

    /// Waits until the local state has all entries that were committed before the call.
    fn linearize(&self) -> impl Future<Output = Result<(), Error>>;

    /// Describes the local state.
    fn view(&self) -> impl Future<Output = Result<View, Error>>;

    /// Describes the local state, and returns its [`ServerState::snapshot_after`] the revision
    /// `covered`. A slow reader must not retain memory.
    fn capture(&self, covered: i64) -> impl Future<Output = Result<(View, impl Read), Error>>;

    /// Describes the local state, and returns [`Gap::first_values`] for it, like [`Self::capture`].
    fn capture_values(
        &self,
        gap: Gap,
    ) -> impl Future<Output = Result<Option<(View, Values<impl Read>)>, Error>>;

    /// Returns [`quorate_store::View::large_bytes_by_range`] for the local state.
    fn large_bytes(&self, ends: Vec<i64>) -> impl Future<Output = Result<Vec<u64>, Error>>;

    /// Returns the first few megabytes of the applied entries in a range. Returns `None` if the log
    /// no longer has the first one.
    fn read_log(
        &self,
        range: Range<Index>,
    ) -> impl Future<Output = Result<Option<Vec<Block>>, Error>>;

    /// Proposes a `BackupProgress` with this record, and waits until it is applied.
    fn record(&self, archive: ArchiveRecord) -> impl Future<Output = Result<(), Error>>;

    /// Receives the progress after each change.
    fn report(&self, progress: &Progress);

    /// Receives an event for the member's log.
    fn notice(&self, notice: Notice);
}

/// The settings of one leader's uploads.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The leader's term.
    pub term: u64,
    /// The hash of the URL and the key.
    pub target: u64,
    /// This member's retention, if it has that setting.
    pub retention: Option<Duration>,
    /// True if the cluster began with a restore or an import, and was not forced since.
    pub continues_restore: bool,
    /// True if the operator wants this cluster's data, even if another archive has newer data.
    pub accepts_new_archive: bool,
    /// The longest time between two checks of the archive. Each check makes up to seven requests.
    pub check_interval: Duration,
    /// The sizes.
    pub limits: Limits,
}

/// The sizes that shape an archive. The simulator lowers them.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The size of one part of a checkpoint.
    pub part_bytes: u64,
    /// The number of objects in a segment.
    pub segment_objects: u64,
    /// The size of the log that never needs a checkpoint, however small the state is.
    pub log_bytes_min: u64,
}

impl Limits {
    /// The limits of the server. One request to S3 lists a whole segment.
    pub const STANDARD: Self =
        Self { part_bytes: 4 << 20, segment_objects: 1000, log_bytes_min: 64 << 20 };
}

/// The state after its last command.
#[derive(Clone, Debug)]
pub struct View {
    pub(crate) lineage: Lineage,
    pub(crate) backups: Backups,
    pub(crate) version: Version,
    pub(crate) revision: i64,
    pub(crate) digest: u64,
    pub(crate) time: Option<u64>,
    pub(crate) last_regression: u64,
    /// The values that this member's disk is known to have lost.
    pub(crate) lost_values: Vec<LostValue>,
}

impl View {
    /// Describes a state, without reading its keys.
    #[must_use]
    pub fn of(state: &ServerState) -> Self {
        Self {
            lineage: state.lineage().clone(),
            backups: state.backups().clone(),
            version: state.cluster_version(),
            revision: state.store().status().revision,
            digest: state.digest(),
            time: state.times().current(),
            last_regression: state.times().last_regression(),
            lost_values: state.store().reader().lost_values(),
        }
    }

    pub(crate) fn index(&self) -> u64 {
        self.lineage.last_command().value()
    }
}

impl Summary {
    pub(crate) fn of(view: &View) -> Self {
        Self {
            index: view.index(),
            revision: view.revision,
            digest: view.digest,
            time: view.time,
            last_regression: view.last_regression,
        }
    }
}

/// The work of a leader that can fail on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    /// The upload of entries.
    Log,
    /// The opening of the archive, and its regular checks.
    Check,
    /// The upload of a checkpoint.
    Checkpoint,
    /// The deletion of expired objects.
    Retention,
    /// The look at the other archives in the target.
    Comparison,
}

/// The state of one leader's uploads. Times are those of [`Member::now`].
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// The name of the archive's folder.
    pub archive: Option<String>,
    /// The id of this leader's term, which selects its branch of the archive.
    pub term_id: Option<u64>,
    /// The points that can be restored, unless the target has lost an object since its last check.
    pub promise: Option<RestorablePeriod>,
    /// The last time at which the archive had all applied entries.
    pub complete_at: Option<Duration>,
    /// The time at which the uploads began.
    pub started_at: Duration,
    /// The start of the regular listing that the target has not answered yet.
    pub listing_since: Option<Duration>,
    /// The age of the newest checkpoint.
    pub checkpoint_age: Option<Duration>,
    /// The cluster's retention.
    pub retention: Option<Duration>,
    /// True from the discovery of a loss until the current state can be restored again.
    pub has_lost_objects: bool,
    /// True if points within the retention precede the promise.
    pub has_gap: bool,
    /// The last error of each task that is failing.
    pub errors: BTreeMap<Task, Error>,
}

impl Progress {
    /// Returns the time since the archive had all writes, but at most that since the election.
    #[must_use]
    pub fn age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.complete_at.unwrap_or(self.started_at))
    }
}

/// An event of the uploads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The leader has opened the archive at this URL.
    Opened(String),
    /// A checkpoint with this revision is complete.
    UploadedCheckpoint(i64),
    /// That checkpoint lacks this number of values, which the member's disk has lost.
    OmittedValues(u64),
    /// The objects before the checkpoint with this revision were deleted.
    Expired(i64),
    /// An object is missing or damaged. The text describes it.
    Lost(String),
    /// The member's log no longer has the entries that the archive lacks.
    Gap,
    /// Another copy of the cluster has written to the archive, so this one begins a new archive.
    Forked,
    /// Another archive has entries that this cluster lacks.
    Newer(NewerArchive),
    /// The archive has a name that no leader has written.
    UnknownName(String),
}

/// An archive with entries that the cluster lacks, and the one to which it uploads instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewerArchive {
    /// The URL of the other archive.
    pub url: String,
    /// Its last revision, unless that is unreadable.
    pub revision: Option<i64>,
    /// The URL of the cluster's archive.
    pub own_url: String,
    /// The cluster's revision.
    pub own_revision: i64,
}
