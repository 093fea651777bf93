//! The regular checks that the archive still has the promised points.
//!
//! Each check lists the archive and the open segment, and advances two slower passes:
//!
//! - The *listing pass* lists one more folder. At its end, the log must have no hole.
//! - The *reading pass* downloads a few objects, and authenticates them.
//!
//! If a folder disappears or an object is damaged, a whole listing pass runs at once. It shows
//! whether another object has the same entries.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_proto::entry::RestorablePeriod;

use super::member::{Member, Notice};
use super::{Interrupt, UPLOAD_INTERVAL, Uploader};
use crate::Target;
use crate::objects::Listing;
use crate::objects::content::{Content, StoredValues};
use crate::objects::coverage::Coverage;
use crate::objects::names::{Folder, Kind, LogObject};

/// The requests of the reading pass in one check of an idle cluster. Each upload adds one more.
const READS_MIN: u64 = 2;

/// The number of reading passes in one retention period, at most.
const READING_PASSES_MAX: u32 = 7;

/// The largest log object that a member downloads. Only the size of a larger one is checked.
const READ_BYTES_MAX: u64 = 32 << 20;

/// The number of folders for which the checks keep their interval. Each request lists 500.
const FOLDERS_PER_INTERVAL: usize = 1000;

#[derive(Debug, Default)]
pub(super) struct Audit {
    listing: Option<ListingPass>,
    reading: ReadingPass,
    /// The folders of the previous check, and the first index of the period at that time.
    known: (BTreeSet<Folder>, u64),
}

#[derive(Debug)]
struct ListingPass {
    folders: Vec<Folder>,
    /// The value files that remain, each with a checkpoint that lists it.
    values: Vec<(Folder, Content)>,
    /// The value files that this pass has taken on. Many checkpoints share them.
    known_values: BTreeSet<Folder>,
    coverage: Coverage,
    /// The index up to which the log was promised when the pass began.
    promised: u64,
}

impl ListingPass {
    fn is_finished(&self) -> bool {
        self.folders.is_empty() && self.values.is_empty()
    }
}

#[derive(Debug, Default)]
struct ReadingPass {
    folders: Vec<Folder>,
    /// The rest of the current folder.
    logs: Vec<LogObject>,
    parts: Option<Parts>,
    /// The value files that this pass has taken on. Many checkpoints share them.
    values: BTreeSet<Folder>,
    next_pass_at: Duration,
}

/// The unread parts of a checkpoint and of its value files.
#[derive(Debug)]
struct Parts {
    checkpoint: Folder,
    /// Each folder, with the number of its first parts that remain. None has 0.
    unread: Vec<(Content, u64)>,
}

impl Audit {
    /// Forgets the listings, because the promise or even the archive may be another one now.
    pub(super) fn on_interrupt(&mut self) {
        self.listing = None;
        self.known = Default::default();
        self.reading.logs.clear();
        self.reading.parts = None;
        self.reading.values.clear();
    }

    /// Returns true if a folder has disappeared, although the retention has not deleted anything.
    fn misses_folder(&mut self, listing: &Listing, period: &RestorablePeriod) -> bool {
        let folders = listing.checkpoints.iter().chain(&listing.segments).chain(&listing.values);
        let folders = folders.copied().collect();
        let (before, first_index) =
            std::mem::replace(&mut self.known, (folders, period.first_index));
        first_index == period.first_index && !before.is_subset(&self.known.0)
    }
}

impl<M: Member, T: Target> Uploader<'_, M, T> {
    /// Returns the pause after a check. A longer listing needs more requests, and so is rarer.
    pub(super) fn check_interval(&self, listing: Option<&Listing>) -> Duration {
        let interval = (self.retention() / 8).min(self.settings.check_interval);
        let folders = listing.map_or(0, |listing| listing.folders().count());
        let factor = u32::try_from(folders / FOLDERS_PER_INTERVAL + 1).unwrap_or(u32::MAX);
        interval.max(UPLOAD_INTERVAL) * factor
    }

    /// Performs one check. `period` is the promise from before the listing.
    pub(super) async fn check(
        &self,
        audit: &mut Audit,
        listing: &Listing,
        period: Option<RestorablePeriod>,
    ) -> Result<(), Interrupt> {
        self.check_first_checkpoint(listing)?;
        self.check_open_segment().await?;
        let Some(period) = period else { return Ok(()) };

        if let Some(newest) = self.newest_folder().filter(|it| !listing.checkpoints.contains(it)) {
            self.on_damaged_checkpoint(newest)?;
        }

        let has_found_damage = self.advance_reading(&mut audit.reading, listing).await?;
        let is_urgent = audit.misses_folder(listing, &period) || has_found_damage;

        let unfinished = audit.listing.take().filter(|_| !is_urgent);
        let pass = audit.listing.insert(unfinished.unwrap_or_else(|| ListingPass {
            folders: promised_folders(listing, &period),
            values: Vec::new(),
            known_values: BTreeSet::new(),
            coverage: Coverage::default(),
            promised: period.last_index,
        }));

        self.list_next_folder(pass).await?;
        while is_urgent && !pass.is_finished() {
            self.list_next_folder(pass).await?;
        }
        if let Some(pass) = audit.listing.take_if(|pass| pass.is_finished()) {
            self.check_coverage(&pass.coverage, 0, pass.promised)?;
        }
        Ok(())
    }

    fn newest_folder(&self) -> Option<Folder> {
        self.state.borrow().newest.map(|newest| newest.folder)
    }

    /// Checks the end of the log, and the manifest from which a restore learns this term's lineage.
    async fn check_open_segment(&self) -> Result<(), Interrupt> {
        let Some(segment) = self.state.borrow().log.segment else { return Ok(()) };

        let mut coverage = Coverage::default();
        for object in self.list_segment(segment.folder).await? {
            coverage.add(object.entries());
        }
        self.check_coverage(&coverage, segment.folder.index - 1, segment.last)?;

        if self.archive().get_manifest(segment.folder).await?.is_none() {
            self.member.notice(Notice::Lost("the manifest of the newest log".into()));
            return Err(Interrupt::LostLog { after: self.state.borrow().log.uploaded });
        }
        Ok(())
    }

    /// Fails if the period needs an entry after `start`, up to `end`, that `coverage` lacks.
    fn check_coverage(&self, coverage: &Coverage, start: u64, end: u64) -> Result<(), Interrupt> {
        let Some(period) = self.period() else { return Ok(()) };
        let after = coverage.end_after(start.max(period.first_index));
        if end <= after {
            return Ok(());
        }

        self.member.notice(Notice::Lost(format!("the log after entry {after}")));
        Err(Interrupt::LostLog { after })
    }

    async fn list_next_folder(&self, pass: &mut ListingPass) -> Result<(), Interrupt> {
        if let Some(&(checkpoint, content)) = pass.values.last() {
            if self.is_promised(checkpoint) && !self.archive().has_all_parts(content).await? {
                self.on_damaged_content(checkpoint, content.folder).await?;
            }
            pass.values.pop();
            return Ok(());
        }

        let Some(&folder) = pass.folders.last() else { return Ok(()) };
        match folder.kind {
            Kind::Segment => {
                for object in self.list_segment(folder).await? {
                    pass.coverage.add(object.entries());
                }
            }
            Kind::Checkpoint if self.is_promised(folder) => {
                self.list_checkpoint(pass, folder).await?
            }
            Kind::Checkpoint | Kind::Values => {}
        }

        // After a failure of the target, the folder is listed again.
        pass.folders.pop();
        Ok(())
    }

    /// Lists the parts of a checkpoint, and adds its value files to the pass.
    async fn list_checkpoint(
        &self,
        pass: &mut ListingPass,
        folder: Folder,
    ) -> Result<(), Interrupt> {
        let archive = self.archive();
        let Some(checkpoint) = archive.get_checkpoint(folder).await? else {
            return self.on_damaged_checkpoint(folder);
        };
        if !archive.has_all_parts(Content { folder, size: checkpoint.size }).await? {
            return self.on_damaged_checkpoint(folder);
        }

        for StoredValues { content, .. } in checkpoint.values {
            if pass.known_values.insert(content.folder) {
                pass.values.push((folder, content));
            }
        }
        Ok(())
    }

    /// Reads the next few objects. Returns true if one is damaged.
    async fn advance_reading(
        &self,
        pass: &mut ReadingPass,
        listing: &Listing,
    ) -> Result<bool, Interrupt> {
        let uploads = std::mem::take(&mut self.state.borrow_mut().log.unchecked);
        for _ in 0..READS_MIN + uploads {
            if let Some(&object) = pass.logs.last() {
                let is_intact = self.read_log(object).await?;
                pass.logs.pop();
                if !is_intact {
                    return Ok(true);
                }
            } else if let Some(parts) = &mut pass.parts {
                let is_intact = self.read_part(parts).await?;
                pass.parts.take_if(|parts| parts.unread.is_empty());
                if !is_intact {
                    return Ok(true);
                }
            } else if let Some(&folder) = pass.folders.last() {
                self.begin_folder(pass, folder, listing).await?;
                pass.folders.pop();
            } else if !self.begin_reading_pass(pass, listing) {
                break;
            }
        }
        Ok(false)
    }

    /// Begins a reading pass, and returns true, if one is due.
    fn begin_reading_pass(&self, pass: &mut ReadingPass, listing: &Listing) -> bool {
        let now = self.member.now();
        let Some(period) = self.period().filter(|_| pass.next_pass_at <= now) else { return false };
        pass.next_pass_at = now.saturating_add(self.retention() / READING_PASSES_MAX);
        pass.folders = promised_folders(listing, &period);
        pass.values.clear();

        // If each leader began at the same end, short terms would never reach the other one.
        let start = self.member.random().checked_rem(pass.folders.len() as u64).unwrap_or(0);
        pass.folders.rotate_left(usize::try_from(start).expect("it is below a length"));
        true
    }

    async fn begin_folder(
        &self,
        pass: &mut ReadingPass,
        folder: Folder,
        listing: &Listing,
    ) -> Result<(), Interrupt> {
        // The pass may be older than a deletion, or even than this archive.
        if !listing.folders().any(|listed| listed == folder) {
            return Ok(());
        }

        match folder.kind {
            Kind::Segment => pass.logs = self.list_segment(folder).await?,
            Kind::Checkpoint => match self.archive().get_checkpoint(folder).await? {
                Some(checkpoint) => {
                    let contents = checkpoint.contents(folder);
                    let new = contents
                        .filter(|new| new.folder == folder || pass.values.insert(new.folder));
                    let counted = new.map(|content| (content, content.size.parts()));
                    let unread: Vec<_> = counted.filter(|(_, parts)| 0 < *parts).collect();
                    pass.parts =
                        (!unread.is_empty()).then_some(Parts { checkpoint: folder, unread });
                }
                None => self.on_damaged_checkpoint(folder)?,
            },
            Kind::Values => {}
        }
        Ok(())
    }

    /// Returns false if the period needs a log object, and it is damaged.
    async fn read_log(&self, object: LogObject) -> Result<bool, Interrupt> {
        let is_needed = self.period().is_some_and(|period| period.first_index < object.last);
        let archive = self.archive();
        if !is_needed || READ_BYTES_MAX < object.bytes || archive.get_log(object).await?.is_some() {
            return Ok(true);
        }

        self.member.notice(Notice::Lost(archive.log_path(object)));
        self.state.borrow_mut().damaged_logs.insert(object);
        Ok(false)
    }

    /// Reads the next part. Returns false if the period needs it, and it is damaged.
    async fn read_part(&self, parts: &mut Parts) -> Result<bool, Interrupt> {
        let Parts { checkpoint, unread } = parts;
        let Some((content, count)) = unread.last_mut().filter(|_| self.is_promised(*checkpoint))
        else {
            unread.clear();
            return Ok(true);
        };

        if self.archive().get_part(*content, *count - 1).await?.is_some() {
            *count -= 1;
            unread.pop_if(|(_, count)| *count == 0);
            return Ok(true);
        }

        // The other value files may belong to intact checkpoints too, so the pass still reads them.
        self.on_damaged_content(*checkpoint, content.folder).await?;
        unread.pop();
        Ok(false)
    }

    fn is_promised(&self, checkpoint: Folder) -> bool {
        self.period().is_some_and(|period| period.first_index <= checkpoint.index)
    }

    /// Records a damaged checkpoint. Only the first one of the period is indispensable, because a
    /// restore can replay the log instead of any later one.
    pub(super) fn on_damaged_checkpoint(&self, folder: Folder) -> Result<(), Interrupt> {
        let path = self.archive().folder_path(folder);
        let mut state = self.state.borrow_mut();
        if state.damaged_checkpoints.insert(folder) {
            self.member.notice(Notice::Lost(path));
        }
        state.newest.take_if(|newest| newest.folder == folder);

        match state.record.period {
            Some(period) if folder.begins(&period) => Err(Interrupt::LostPeriod),
            Some(_) | None => Ok(()),
        }
    }
}

/// Returns the folders that may have a part of the period.
fn promised_folders(listing: &Listing, period: &RestorablePeriod) -> Vec<Folder> {
    let checkpoints = listing.checkpoints.iter().filter(|it| period.first_index <= it.index);
    checkpoints.chain(&listing.segments).copied().collect()
}
