//! The deletion of expired objects.
//!
//! The *base* is the newest intact checkpoint that is older than the retention. No point within the
//! retention needs an object before it. The base itself stays, so a point can always be restored.
//!
//! Each deletion rests on something that the leader has read, and never on a missing name:
//!
//! - The base replaces the checkpoints and the log objects whose names precede it.
//! - Its manifest shows which earlier value files no later checkpoint can list (`values.rs`).
//! - The record shows which uploads no leader has announced (`checkpoint.rs`).
//!
//! Ages are measured in *uptime*: the time for which leaders have maintained the archive. It runs
//! only as fast as the slower of a leader's two clocks, and stands still while the cluster is down.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_proto::entry::ArchiveRecord;

use super::member::{Member, Notice, View};
use super::{Interrupt, Uploader};
use crate::objects::Listing;
use crate::objects::content::Checkpoint;
use crate::objects::names::Folder;
use crate::{Error, Target};

/// The retention of a cluster in which no member has ever had that setting.
pub const RETENTION_DEFAULT: Duration = Duration::from_hours(7 * 24);

/// The number of times in one retention that a leader examines the same checkpoint, at most.
const EXAMINATIONS_MAX: u32 = 4;

/// The state that keeps a leader from downloading the same checkpoint at each check.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    /// The base whose deletions are done.
    finished: Option<Folder>,
    /// The last time at which the leader forgot that base, and the damaged checkpoints.
    forgotten_at: Duration,
}

/// An expired checkpoint, and its manifest.
struct Base {
    folder: Folder,
    manifest: Checkpoint,
}

impl Base {
    /// Returns the listed checkpoints that this one replaces, with or without their manifests.
    fn replaced_checkpoints(&self, listing: &Listing) -> Vec<Folder> {
        let all = listing.checkpoints.iter().chain(&listing.incomplete).copied();
        all.filter(|other| other.index <= self.folder.index && *other != self.folder).collect()
    }

    /// Returns the listed value files that neither this checkpoint nor a later one needs.
    fn replaced_values(&self, listing: &Listing) -> Vec<Folder> {
        let used = BTreeSet::from_iter(self.manifest.values.iter().map(|file| file.content.folder));

        // The announcement is an entry, so each later file has a higher index.
        let earlier = listing.values.iter().filter(|file| file.index <= self.folder.index);
        earlier.filter(|file| !used.contains(file)).copied().collect()
    }
}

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

    /// Deletes the objects before the base, and the expired parts of interrupted uploads.
    pub(super) async fn expire(&self, listing: &Listing) -> Result<(), Interrupt> {
        self.maybe_forget_gap(listing);
        self.maybe_forget_findings();

        if let Some(base) = self.find_base(listing).await? {
            // With the old promise, the next leader would take the deletions for a loss.
            self.shorten_promise(base.folder).await?;
            self.delete_before(&base).await?;

            self.state.borrow_mut().expiry.finished = Some(base.folder);
            self.member.notice(Notice::Expired(base.folder.revision));
        }
        Ok(self.delete_abandoned(listing).await?)
    }

    /// Lets the leader examine the checkpoints again. Objects may have been missing only for a
    /// while, and a full target receives no later base.
    fn maybe_forget_findings(&self) {
        let now = self.member.now();
        let interval = self.retention() / EXAMINATIONS_MAX;

        let mut state = self.state.borrow_mut();
        if interval <= now - state.expiry.forgotten_at {
            state.expiry = Expiry { finished: None, forgotten_at: now };
            state.damaged_checkpoints.clear();
        }
    }

    /// Returns the base, unless nothing before it remains to be deleted.
    async fn find_base(&self, listing: &Listing) -> Result<Option<Base>, Interrupt> {
        let expired = listing.checkpoints.iter().filter(|folder| self.is_expired(**folder));
        for &folder in expired.rev() {
            if self.state.borrow().expiry.finished == Some(folder) {
                break;
            }
            if self.state.borrow().damaged_checkpoints.contains(&folder) {
                continue;
            }
            let Some(manifest) = self.archive().get_checkpoint(folder).await? else {
                self.on_damaged_checkpoint(folder)?;
                continue;
            };

            // These folders are deleted after the log, so they show an unfinished deletion.
            let base = Base { folder, manifest };
            if base.replaced_checkpoints(listing).is_empty()
                && base.replaced_values(listing).is_empty()
            {
                self.state.borrow_mut().expiry.finished = Some(folder);
                break;
            }

            // If the base were damaged, the deletion would remove the only way to bypass it.
            let is_intact = self.read_back(&base).await?;
            if is_intact {
                return Ok(Some(base));
            }
            self.on_damaged_checkpoint(folder)?;
        }
        Ok(None)
    }

    fn is_expired(&self, folder: Folder) -> bool {
        self.retention() < age(&self.state.borrow().record, folder)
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
    async fn read_back(&self, base: &Base) -> Result<bool, Interrupt> {
        let archive = self.archive();
        for content in base.manifest.contents(base.folder) {
            // Most value files belong to many checkpoints, and the audit reads them again. A cheap
            // listing shows a loss since the download, such as one in an outage of the target.
            let was_read = self.state.borrow().values.was_read(content.folder);
            if was_read && archive.has_all_parts(content).await? {
                continue;
            }

            for part in 0..content.size.parts() {
                if archive.get_part(content, part).await?.is_none() {
                    self.on_damaged_content(base.folder, content.folder).await?;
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
    async fn delete_before(&self, base: &Base) -> Result<(), Interrupt> {
        // Reading the base may have taken long, and another copy may have joined meanwhile.
        let listing = self.list().await?;
        let checkpoints = base.replaced_checkpoints(&listing);

        // Without its manifest, no restore selects a checkpoint whose log is disappearing.
        for &folder in &checkpoints {
            self.archive().delete_manifest(folder).await?;
        }

        for &segment in listing.segments.iter().filter(|folder| folder.index <= base.folder.index) {
            self.trim_segment(segment, base.folder).await?;
        }

        // The parts outlast the log, so that `find_base` notices an interrupted deletion.
        for folder in checkpoints.into_iter().chain(base.replaced_values(&listing)) {
            self.delete_parts(folder).await?;
        }
        Ok(())
    }

    /// Deletes the objects of a segment that have no entry after `base`.
    async fn trim_segment(&self, segment: Folder, base: Folder) -> Result<(), Interrupt> {
        let archive = self.archive();
        let listed = self.list_all_logs(segment).await?;

        // A listing may omit later objects. Only the end of the term proves that there are none.
        let view = self.view().await?;
        if view.lineage.span(segment.term).is_some_and(|span| span.last.value() < base.index) {
            archive.delete_folder(segment).await?;
            return Ok(archive.delete_manifest(segment).await?);
        }

        let objects = listed.iter().map(|entry| entry.object);
        let replaced = Vec::from_iter(objects.filter(|object| object.last <= base.index));
        archive.delete_logs(&replaced).await?;

        // Any remaining objects need only their term's lineage, which the base has too.
        let is_open = self.state.borrow().log.segment.is_some_and(|open| open.folder == segment);
        if !is_open && segment.term == base.term && segment.uptime_ms <= base.uptime_ms {
            archive.delete_if_empty(segment).await?;
            archive.delete_manifest(segment).await?;
        }
        Ok(())
    }

    /// Deletes the expired folders after the last announced checkpoint. If they have filled the
    /// target, no base can ever follow them.
    async fn delete_abandoned(&self, listing: &Listing) -> Result<(), Error> {
        let announced = self.state.borrow().record.announced;
        let folders = listing.incomplete.iter().chain(&listing.values);

        for &folder in folders.filter(|folder| announced < Some(folder.index)) {
            let is_current = self.state.borrow().values.is_current(folder);
            if !is_current && self.is_expired(folder) {
                self.delete_parts(folder).await?;
            }
        }
        Ok(())
    }

    async fn delete_parts(&self, folder: Folder) -> Result<(), Error> {
        self.archive().delete_folder(folder).await?;
        self.state.borrow_mut().values.on_deletion(folder);
        Ok(())
    }
}
