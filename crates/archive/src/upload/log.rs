//! The upload of the applied entries.

use std::convert::Infallible;
use std::time::Duration;

use quorate_raft::Index;

use super::member::{Member, Notice, Task, View};
use super::{Interrupt, UPLOAD_INTERVAL, Uploader};
use crate::objects::content::{Log, Manifest, Summary};
use crate::objects::names::{Folder, Kind, LogObject};
use crate::{Error, Target};

/// The longest time between two records. Each record is an entry, so even the archive of an idle
/// cluster shows that it is alive.
const RECORD_INTERVAL_MAX: Duration = Duration::from_mins(5);

/// The number of consecutive failed uploads after which the log continues in a new segment.
const SEGMENT_FAILURES_MAX: u32 = 10;

/// The end of the archive's log.
#[derive(Debug, Default)]
pub(super) struct Position {
    /// The last entry that needs no upload.
    pub(super) uploaded: u64,
    /// The last entry that was skipped, because the member's log no longer had it.
    pub(super) skipped: u64,
    /// The last time since the opening at which `uploaded` was the last command.
    pub(super) complete_at: Option<Duration>,
    /// The state's digest at that time.
    pub(super) digest: Option<u64>,
    pub(super) segment: Option<OpenSegment>,
    pub(super) since_checkpoint: Volume,
    /// The number of uploads since the last check.
    pub(super) unchecked: u64,
}

/// The segment that receives the next object.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenSegment {
    pub(super) folder: Folder,
    pub(super) objects: u64,
    /// The last entry in it, or 0.
    pub(super) last: u64,
    /// The number of uploads that have failed since its last object.
    failures: u32,
}

impl OpenSegment {
    /// Returns true if only this folder may refuse objects, for example because of its permissions.
    /// An empty segment stays, or else a full target would receive ever more of them.
    fn is_unwritable(self) -> bool {
        0 < self.objects && SEGMENT_FAILURES_MAX <= self.failures
    }
}

/// The size of a part of the log.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Volume {
    pub(super) bytes: u64,
    pub(super) objects: u64,
}

impl Position {
    /// Records that `object` was added to `segment`.
    fn on_upload(&mut self, segment: OpenSegment, object: LogObject) {
        // A checkpoint may have moved the position past this object during its upload.
        self.uploaded = self.uploaded.max(object.last);

        let objects = segment.objects + 1;
        self.segment = Some(OpenSegment { objects, last: object.last, failures: 0, ..segment });
        self.since_checkpoint.add(object);
        self.unchecked += 1;
    }

    fn on_failed_upload(&mut self) {
        if let Some(segment) = &mut self.segment {
            segment.failures += 1;
        }
    }
}

impl Volume {
    pub(super) fn add(&mut self, object: LogObject) {
        self.bytes = self.bytes.saturating_add(object.bytes);
        self.objects += 1;
    }
}

impl<M: Member, T: Target> Uploader<'_, M, T> {
    pub(super) async fn keep_log(&self) -> Result<Infallible, Interrupt> {
        loop {
            let begun = self.member.now();
            if self.is_record_due() {
                // A cluster that accepts no entry must still upload those that it has.
                self.record().await.ok();
            }

            let uploaded = self.upload_log().await;
            self.settle(Task::Log, uploaded.map_err(Interrupt::Failed))?;

            let elapsed = self.member.now() - begun;
            self.member.await_next_upload(UPLOAD_INTERVAL.saturating_sub(elapsed)).await;
        }
    }

    fn is_record_due(&self) -> bool {
        let interval = (self.retention() / 8).clamp(UPLOAD_INTERVAL, RECORD_INTERVAL_MAX);
        let recorded_at = self.state.borrow().recorded_at;
        recorded_at.is_none_or(|time| time + interval <= self.member.now())
    }

    /// Uploads the log up to the last applied command.
    async fn upload_log(&self) -> Result<(), Error> {
        let begun = self.member.now();
        let view = self.view().await?;
        let end = view.index();
        self.advance_uptime();
        self.follow_retention(&view);

        // A new checkpoint can move the position at each await, so every round reads it again.
        while let Some(first) = self.next_entry(end) {
            let range = Index::new(first)..Index::new(end + 1);
            let Some(blocks) = self.member.read_log(range).await? else {
                self.skip_to(first, end);
                continue;
            };

            let segment = self.open_segment(first, &view).await?;
            let log = Log { state: Summary::of(&view), blocks };
            let stored = self.archive().put_log(segment.folder, &log).await;
            let object = stored.inspect_err(|_| self.state.borrow_mut().log.on_failed_upload())?;
            self.state.borrow_mut().log.on_upload(segment, object);
        }

        // The current time would hide that the archive lacks the writes since `begun`.
        self.on_log_complete(&view, begun);
        Ok(())
    }

    /// Extends the period to `view`, which was the member's state at `time`.
    fn on_log_complete(&self, view: &View, time: Duration) {
        let mut state = self.state.borrow_mut();
        state.log.complete_at = Some(time);
        state.log.digest = Some(view.digest);

        // A later checkpoint may have begun the period meanwhile, whose end must not move back.
        if let Some(period) = &mut state.record.period
            && period.last_index <= view.index()
        {
            period.last_index = view.index();
            period.last_revision = view.revision;
        }
    }

    /// Returns the first entry that needs an upload, unless it follows `end`.
    fn next_entry(&self, end: u64) -> Option<u64> {
        let uploaded = self.state.borrow().log.uploaded;
        (uploaded < end).then_some(uploaded + 1)
    }

    /// Continues after `end`, because the member's log no longer has the entry `missing`.
    fn skip_to(&self, missing: u64, end: u64) {
        let mut state = self.state.borrow_mut();

        // A checkpoint may have replaced that entry during the read.
        if missing <= state.log.uploaded {
            return;
        }

        state.log.uploaded = end;
        state.log.skipped = end;
        if state.record.period.is_some() {
            state.end_period();
            state.recorded_at = None;
            self.member.notice(Notice::Gap);
        }
    }

    /// Returns the segment for an object that begins with the entry `first`.
    async fn open_segment(&self, first: u64, view: &View) -> Result<OpenSegment, Error> {
        let objects_max = self.settings.limits.segment_objects;
        if let Some(segment) = self.state.borrow().log.segment
            && segment.objects < objects_max
            && !segment.is_unwritable()
        {
            return Ok(segment);
        }

        let folder = self.new_folder(Kind::Segment, first, view)?;
        let manifest = Manifest { lineage: view.lineage.clone(), checkpoint: None };
        self.archive().put_manifest(folder, &manifest).await?;

        let segment = OpenSegment { folder, objects: 0, last: 0, failures: 0 };
        self.state.borrow_mut().log.segment = Some(segment);
        Ok(segment)
    }
}
