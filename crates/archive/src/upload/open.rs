//! Opening the archive, and the listings that reveal another writer.
//!
//! A copy of the cluster has the same record, and so finds the same archive. Its terms have other
//! ids, so its objects never replace ours. But either copy could delete what the other needs. A
//! cluster therefore leaves an archive as soon as it lists an object that its own log lacks.

use std::cmp::Reverse;

use quorate_state::Lineage;

use super::checkpoint::Newest;
use super::log::{Position, Volume};
use super::member::{Member, Notice, Task, View};
use super::retention::Uptime;
use super::{Interrupt, Uploader};
use crate::objects::coverage::Coverage;
use crate::objects::names::{Folder, LogObject};
use crate::objects::{Listed, Listing};
use crate::{Error, Target};

impl<M: Member, T: Target> Uploader<'_, M, T> {
    /// Opens or creates the archive, and finds the entry after which the uploads resume.
    pub(super) async fn open(&self) -> Result<(), Interrupt> {
        // After the first opening, the local record is ahead of the replicated one, and must stay.
        if self.state.borrow().uptime.is_none() {
            self.load_record().await?;
        }

        // The first command gives this term its id.
        if self.state.borrow().recorded_at.is_none() {
            self.record().await?;
        }

        // The folder is created only once. Otherwise, an unmounted share would look like an empty
        // archive, and the backup would go to the local disk.
        let archive = self.archive();
        if !self.state.borrow().record.is_created {
            archive.create().await?;
            self.state.borrow_mut().record.is_created = true;
            self.record().await?;
        }

        // The record may be minutes old, and objects may be lost, so the listing decides.
        let (listing, view) = self.list_with_view().await?;
        self.check_first_checkpoint(&listing)?;
        let newest = self.find_newest(&listing).await;
        let log = self.find_position(&listing, &view).await?;

        let mut state = self.state.borrow_mut();
        state.newest = newest;
        state.log = log;
        state.lost_after = None;
        state.progress.term_id = Some(self.term_id(&view)?);
        state.progress.errors.remove(&Task::Check);

        self.member.notice(Notice::Opened(archive.url()));
        if let Some(name) = listing.unknown.first() {
            self.member.notice(Notice::UnknownName(name.clone()));
        }
        Ok(())
    }

    /// Continues the cluster's archive in this target, or chooses the id of a new one.
    async fn load_record(&self) -> Result<(), Error> {
        self.member.linearize().await?;
        let view = self.member.view().await?;

        let record = match view.backups.archive(self.settings.target) {
            Some(record) => self.maybe_accept(record),
            None => self.begin_archive(view.backups.latest()),
        };

        self.state.borrow_mut().record = record;
        self.state.borrow_mut().uptime = Some(Uptime::start(self.member));
        self.follow_retention(&view);
        Ok(())
    }

    /// Lists the archive, and fails if another log has written to it.
    pub(super) async fn list(&self) -> Result<Listing, Interrupt> {
        let (listing, _) = self.list_with_view().await?;
        Ok(listing)
    }

    /// Works like [`Self::list`], and also returns the state with which it has compared the names.
    async fn list_with_view(&self) -> Result<(Listing, View), Interrupt> {
        // With an earlier view, this leader's own new folders would seem to be foreign.
        let listing = self.archive().list().await?;
        let view = self.view().await?;
        let is_own = |folder: Folder| has_entry(&view.lineage, folder.term, folder.index);

        // A copy that was made during an upload has the checkpoint's entry, but not its record.
        let newest = listing.checkpoints.last().map(|folder| folder.index);
        let is_announced = newest <= self.state.borrow().record.announced;
        if is_announced && listing.folders().all(is_own) {
            return Ok((listing, view));
        }

        // The folder may be that of a successor that this member does not know yet.
        self.member.linearize().await?;
        self.view().await?;
        Err(Interrupt::Forked)
    }

    /// Lists the objects of a segment. Fails if it has entries that this log lacks, because its
    /// leader has continued in another copy.
    pub(super) async fn list_all_logs(&self, segment: Folder) -> Result<Vec<Listed>, Interrupt> {
        let listed = self.archive().list_segment(segment).await?;
        let view = self.view().await?;
        if !listed.iter().all(|entry| has_entry(&view.lineage, segment.term, entry.object.last)) {
            return Err(Interrupt::Forked);
        }
        Ok(listed)
    }

    /// Works like [`Self::list_all_logs`], but omits the objects that are known to be damaged.
    pub(super) async fn list_segment(&self, segment: Folder) -> Result<Vec<LogObject>, Interrupt> {
        let listed = self.list_all_logs(segment).await?;

        let damaged = &self.state.borrow().damaged_logs;
        let usable =
            listed.into_iter().filter(|entry| entry.has_its_size).map(|entry| entry.object);
        Ok(usable.filter(|object| !damaged.contains(object)).collect())
    }

    /// Fails if the checkpoint with which the period begins has no manifest.
    pub(super) fn check_first_checkpoint(&self, listing: &Listing) -> Result<(), Interrupt> {
        let Some(period) = self.period() else { return Ok(()) };
        if listing.checkpoints.iter().any(|folder| folder.begins(&period)) {
            return Ok(());
        }

        let revision = period.first_revision;
        self.member.notice(Notice::Lost(format!("the checkpoint of revision {revision}")));
        Err(Interrupt::LostPeriod)
    }

    /// Reads the description of the newest checkpoint. Returns `None` if a new one is needed.
    async fn find_newest(&self, listing: &Listing) -> Option<Newest> {
        let folder = *listing.checkpoints.last()?;
        if self.state.borrow().damaged_checkpoints.contains(&folder) {
            return None;
        }

        // An unreadable manifest must not delay the uploads of the log.
        let checkpoint = self.archive().get_checkpoint(folder).await.ok()??;
        Some(Newest::new(folder, &checkpoint))
    }

    /// Finds the end of the archive's log.
    async fn find_position(&self, listing: &Listing, view: &View) -> Result<Position, Interrupt> {
        let checkpoint = listing.checkpoints.last().map(|folder| folder.index);
        let promised = self.period().map(|period| period.last_index);

        // The log is whole up to the promise, or else the audit finds the hole. The part after the
        // newest checkpoint is listed as well, because its size decides the next checkpoint.
        let start = checkpoint.into_iter().chain(promised).min().unwrap_or(0);
        let segments = newest_first(&listing.segments, &view.lineage);
        let tail = self.list_tail(&segments, start, checkpoint).await?;

        // Without a checkpoint, no restore could use the earlier entries.
        let end = if checkpoint.is_some() { tail.coverage.end_after(start) } else { view.index() };
        if promised.is_some_and(|promised| end < promised) {
            self.member.notice(Notice::Lost(format!("the log after entry {end}")));
            return Err(Interrupt::LostLog { after: end });
        }

        // The audit may have found a hole before the part that was listed here.
        let uploaded = self.state.borrow().lost_after.map_or(end, |after| after.min(end));
        Ok(Position { uploaded, since_checkpoint: tail.since_checkpoint, ..Position::default() })
    }

    /// Lists `segments` until one reaches back to `start`. Measures the log after `checkpoint`.
    async fn list_tail(
        &self,
        segments: &[Folder],
        start: u64,
        checkpoint: Option<u64>,
    ) -> Result<Tail, Interrupt> {
        let mut tail = Tail::default();
        for &segment in segments {
            let objects = self.list_segment(segment).await?;
            for &object in &objects {
                tail.coverage.add(object.entries());
                if checkpoint.is_none_or(|index| index < object.last) {
                    tail.since_checkpoint.add(object);
                }
            }

            if objects.iter().any(|object| object.first <= start + 1 && start <= object.last) {
                break;
            }
        }
        Ok(tail)
    }
}

/// The newest part of the archive's log.
#[derive(Default)]
struct Tail {
    coverage: Coverage,
    since_checkpoint: Volume,
}

/// Returns true if this log has a term, and that term's entry at `index`.
pub(super) fn has_entry(lineage: &Lineage, term: u64, index: u64) -> bool {
    lineage.span(term).is_some_and(|span| index <= span.last.value())
}

/// Orders segments by their creation. After a loss, a later segment has earlier entries.
fn newest_first(segments: &[Folder], lineage: &Lineage) -> Vec<Folder> {
    let mut segments = segments.to_vec();
    segments.sort_by_cached_key(|segment| {
        let term = lineage.span(segment.term).map(|span| span.term);
        Reverse((term, segment.uptime_ms, segment.index))
    });
    segments
}
