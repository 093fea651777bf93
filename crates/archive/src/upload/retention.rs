//! The deletion of expired objects.
//!
//! The *base* is the newest intact checkpoint that is older than the retention. No point within the
//! retention needs an object before it. The base itself stays, so a point can always be restored.
//!
//! Ages are measured in *uptime*: the time for which leaders have maintained the archive. It runs
//! only as fast as the slower of a leader's two clocks, and stands still while the cluster is down.

use std::time::Duration;

use quorate_proto::entry::ArchiveRecord;

use super::member::{Member, Notice, View};
use super::{Interrupt, Uploader};
use crate::objects::Listing;
use crate::objects::names::Folder;
use crate::{Error, Target};

/// The retention of a cluster in which no member has ever had that setting.
pub(super) const RETENTION_DEFAULT: Duration = Duration::from_hours(7 * 24);

/// The clocks in milliseconds, at the last time that was added to the uptime.
#[derive(Clone, Copy, Debug)]
pub(super) struct Uptime {
    monotonic: u128,
    wall: u128,
}

impl Uptime {
    pub(super) fn start(member: &impl Member) -> Self {
        Self { monotonic: member.now().as_millis(), wall: member.wall().as_millis() }
    }

    /// Returns the milliseconds that both clocks confirm since the last call.
    fn advance(&mut self, member: &impl Member) -> u64 {
        let previous = std::mem::replace(self, Self::start(member));
        let monotonic = self.monotonic.saturating_sub(previous.monotonic);
        let wall = self.wall.saturating_sub(previous.wall);
        u64::try_from(monotonic.min(wall)).unwrap_or(0)
    }
}

/// Returns the uptime since the creation of a folder.
pub(super) fn age(record: &ArchiveRecord, folder: Folder) -> Duration {
    Duration::from_millis(record.uptime_ms.saturating_sub(folder.uptime_ms))
}

impl<M: Member, T: Target> Uploader<'_, M, T> {
    pub(super) fn advance_uptime(&self) {
        let mut state = self.state.borrow_mut();
        let elapsed = state.uptime.as_mut().map_or(0, |uptime| uptime.advance(self.member));
        state.record.uptime_ms += elapsed;
    }

    pub(super) fn retention(&self) -> Duration {
        Duration::from_secs(self.state.borrow().record.retention)
    }

    /// Adopts the longest retention of all members. This member may not have announced its own yet.
    pub(super) fn follow_retention(&self, view: &View) {
        let longest = view.backups.retention(self.retention());
        let own = self.settings.retention.unwrap_or_default();
        let seconds = longest.max(own).as_secs();

        // The next leader must know a change, even if the flag is gone by then.
        let mut state = self.state.borrow_mut();
        if state.record.retention != seconds {
            state.record.retention = seconds;
            state.recorded_at = None;
        }
    }

    /// Deletes the objects before the base. `finished` is the base for which that is done.
    pub(super) async fn expire(
        &self,
        listing: &Listing,
        finished: &mut Option<Folder>,
    ) -> Result<(), Interrupt> {
        self.maybe_forget_gap(listing);
        let Some(base) = self.find_base(listing, *finished).await? else { return Ok(()) };

        // With the old promise, the next leader would take the deletions for a loss.
        self.shorten_promise(base).await?;
        self.delete_before(base).await?;

        *finished = Some(base);
        self.member.notice(Notice::Expired(base.revision));
        Ok(())
    }

    /// Returns the base, unless nothing before it remains to be deleted.
    async fn find_base(
        &self,
        listing: &Listing,
        finished: Option<Folder>,
    ) -> Result<Option<Folder>, Interrupt> {
        let expired = listing.checkpoints.iter().filter(|folder| self.is_expired(**folder));
        for &candidate in expired.rev() {
            // The parts of old checkpoints are deleted last, so they show an unfinished deletion.
            let mut checkpoints = listing.checkpoints.iter().chain(&listing.incomplete);
            let is_oldest = checkpoints.all(|other| candidate.index <= other.index);
            if is_oldest || finished == Some(candidate) {
                break;
            }

            // If the base were damaged, the deletion would remove the only way to bypass it.
            let is_intact = self.read_back(candidate).await?;
            if is_intact {
                return Ok(Some(candidate));
            }
            self.on_damaged_checkpoint(candidate)?;
        }
        Ok(None)
    }

    fn is_expired(&self, checkpoint: Folder) -> bool {
        self.retention() < age(&self.state.borrow().record, checkpoint)
    }

    /// Ends the report of a gap once the period covers the whole retention.
    fn maybe_forget_gap(&self, listing: &Listing) {
        let Some(period) = self.period() else { return };
        if listing
            .checkpoints
            .iter()
            .any(|folder| folder.begins(&period) && self.is_expired(*folder))
        {
            self.state.borrow_mut().record.has_gap = false;
        }
    }

    /// Downloads a whole checkpoint. Returns true if all of it is authentic.
    async fn read_back(&self, folder: Folder) -> Result<bool, Interrupt> {
        if self.state.borrow().damaged_checkpoints.contains(&folder) {
            return Ok(false);
        }

        let archive = self.archive();
        let Some(checkpoint) = archive.get_checkpoint(folder).await? else { return Ok(false) };
        for content in checkpoint.contents(folder) {
            // Most value files belong to many checkpoints, and the audit reads them again. A cheap
            // listing shows a loss since the download, such as one in an outage of the target.
            let was_read = self.state.borrow().values.was_read(content.folder);
            if was_read && archive.has_all_parts(content).await? {
                continue;
            }

            for part in 0..content.size.parts() {
                if archive.get_part(content, part).await?.is_none() {
                    self.on_damaged_content(folder, content.folder).await?;
                    return Ok(false);
                }
            }
            self.state.borrow_mut().values.on_read(content.folder);
        }
        Ok(true)
    }

    /// Makes sure that neither this leader nor a later one promises a point before `base`.
    async fn shorten_promise(&self, base: Folder) -> Result<(), Error> {
        if self.period().is_some_and(|period| period.first_index < base.index) {
            self.state.borrow_mut().begin_period_at(base);
            self.publish();
        }
        self.record().await
    }

    /// Deletes the checkpoints, the log and the value files that no point from `base` on needs.
    async fn delete_before(&self, base: Folder) -> Result<(), Interrupt> {
        // Reading the base may have taken long, and another copy may have joined meanwhile.
        let listing = self.list().await?;
        let archive = self.archive();
        let is_earlier = |folder: &&Folder| folder.index < base.index;

        // Without its manifest, no restore selects a checkpoint whose log is disappearing.
        for &folder in listing.checkpoints.iter().filter(is_earlier) {
            archive.delete_manifest(folder).await?;
        }

        for &segment in listing.segments.iter().filter(|folder| folder.index <= base.index) {
            self.trim_segment(segment, base.index).await?;
        }

        // The parts outlast the log, so that `find_base` notices an interrupted deletion.
        for &folder in listing.checkpoints.iter().chain(&listing.incomplete).filter(is_earlier) {
            archive.delete_folder(folder).await?;
        }

        // Checkpoints share their value files, so the remaining ones decide which are unused.
        let remaining = self.list().await?;
        self.delete_unused_values(&remaining).await?;

        self.state.borrow_mut().damaged_checkpoints.retain(|folder| base.index <= folder.index);
        Ok(())
    }

    /// Deletes the objects of a segment that have no entry after `index`.
    async fn trim_segment(&self, segment: Folder, index: u64) -> Result<(), Interrupt> {
        let archive = self.archive();
        let is_open = self.state.borrow().log.segment.is_some_and(|open| open.folder == segment);
        let mut objects = self.list_segment(segment).await?;

        // A former leader's object may still arrive, but its successor has those entries.
        if !is_open && objects.iter().all(|object| object.last <= index) {
            archive.delete_folder(segment).await?;
            archive.delete_manifest(segment).await?;
        } else {
            objects.retain(|object| object.last <= index);
            archive.delete_logs(&objects).await?;
        }
        Ok(())
    }
}
