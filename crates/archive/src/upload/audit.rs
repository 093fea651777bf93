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
use crate::objects::content::{Checkpoint, Content, StoredValues};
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
    listing_pass: Option<ListingPass>,
    reading: ReadingPass,
    previous: Seen,
}

/// The archive as one check has seen it.
#[derive(Debug, Default)]
struct Seen {
    folders: BTreeSet<Folder>,
    /// The start of the period, which the retention moves before it deletes anything.
    first_index: u64,
}

/// A value file, and one checkpoint that lists it.
#[derive(Clone, Copy, Debug)]
struct ListedValues {
    checkpoint: Folder,
    content: Content,
}

#[derive(Debug)]
struct ListingPass {
    folders: Vec<Folder>,
    /// The value files that remain.
    values: Vec<ListedValues>,
    /// The value files that this pass has taken on. Many checkpoints share them.
    known_values: BTreeSet<Folder>,
    coverage: Coverage,
    /// The index up to which the log was promised when the pass began.
    promised: u64,
}

impl ListingPass {
    fn new(listing: &Listing, period: &RestorablePeriod) -> Self {
        Self {
            folders: promised_folders(listing, period),
            values: Vec::new(),
            known_values: BTreeSet::new(),
            coverage: Coverage::default(),
            promised: period.last_index,
        }
    }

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
    /// The start of the last pass. A deadline would not follow a change of the retention.
    begun_at: Option<Duration>,
}

/// The unread parts of a checkpoint and of its value files.
#[derive(Debug)]
struct Parts {
    checkpoint: Folder,
    unread: Vec<Unread>,
}

/// A folder that is read from its last part to its first.
#[derive(Debug)]
struct Unread {
    content: Content,
    /// The number of remaining parts, which is never 0.
    count: u64,
}

impl ReadingPass {
    fn is_finished(&self) -> bool {
        self.logs.is_empty() && self.parts.is_none() && self.folders.is_empty()
    }

    /// Schedules the parts of a checkpoint, and of the value files that are new to this pass.
    fn begin_checkpoint(&mut self, folder: Folder, checkpoint: &Checkpoint) {
        let mut unread = Vec::new();
        for content in checkpoint.contents(folder) {
            if self.values.contains(&content.folder) {
                continue;
            }
            if content.folder.kind == Kind::Values {
                self.values.insert(content.folder);
            }

            let count = content.size.parts();
            if 0 < count {
                unread.push(Unread { content, count });
            }
        }

        self.parts = (!unread.is_empty()).then_some(Parts { checkpoint: folder, unread });
    }
}

impl Audit {
    /// Forgets the listings, because the promise or even the archive may be another one now.
    pub(super) fn on_interrupt(&mut self) {
        self.listing_pass = None;
        self.previous = Seen::default();

        // The rest of the current folder may have further damage, so this pass must still read it.
        let unfinished = self.reading.parts.take();
        self.reading.folders.extend(unfinished.map(|parts| parts.checkpoint));
        self.reading.values.clear();
    }
}

impl Seen {
    fn new(listing: &Listing, period: &RestorablePeriod) -> Self {
        let folders = listing.checkpoints.iter().chain(&listing.segments).chain(&listing.values);
        Self { folders: folders.copied().collect(), first_index: period.first_index }
    }

    /// Returns true if a folder has disappeared, although the period has not moved.
    fn has_lost_folder(&self, earlier: &Self) -> bool {
        self.first_index == earlier.first_index && !earlier.folders.is_subset(&self.folders)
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

    /// Performs one check. `period` is the restorable period from before the listing.
    pub(super) async fn check(
        &self,
        audit: &mut Audit,
        listing: &Listing,
        period: Option<RestorablePeriod>,
    ) -> Result<(), Interrupt> {
        self.check_first_checkpoint(listing)?;

        // An unreadable object in the open segment must not keep the rest from being checked.
        let open_segment = self.check_open_segment().await;
        if let Ok(()) | Err(Interrupt::Failed(_)) = open_segment {
            self.check_period(audit, listing, period).await?;
        }
        open_segment
    }

    /// Advances both passes.
    async fn check_period(
        &self,
        audit: &mut Audit,
        listing: &Listing,
        period: Option<RestorablePeriod>,
    ) -> Result<(), Interrupt> {
        // Until a period is reported as restorable, no other object is required to exist.
        let Some(period) = period else { return Ok(()) };

        // A missing checkpoint must not remain the newest one, or nothing would replace it.
        if let Some(newest) = self.newest_folder()
            && !listing.checkpoints.contains(&newest)
        {
            self.on_damaged_checkpoint(newest)?;
        }

        let is_intact = self.advance_reading(&mut audit.reading, listing).await?;
        let seen = Seen::new(listing, &period);
        let suspects_loss = !is_intact || seen.has_lost_folder(&audit.previous);
        audit.previous = seen;

        // The current pass may have listed the lost object already, and would miss the hole.
        if suspects_loss {
            audit.listing_pass = None;
        }

        // One folder for each check keeps the requests few. After a loss, the whole pass runs now,
        // because the repair needs entries that the member's log may soon drop.
        let pass = audit.listing_pass.get_or_insert_with(|| ListingPass::new(listing, &period));
        self.list_next_folder(pass).await?;
        while suspects_loss && !pass.is_finished() {
            self.list_next_folder(pass).await?;
        }

        // Any segment may have a given entry, so only a finished pass can prove a hole.
        let finished = audit.listing_pass.take_if(|pass| pass.is_finished());
        let Some(pass) = finished else { return Ok(()) };
        let log_start = 0;
        self.check_coverage(&pass.coverage, log_start, pass.promised)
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

    /// Lists one folder of the pass. If the target fails, that folder remains for the next check.
    async fn list_next_folder(&self, pass: &mut ListingPass) -> Result<(), Interrupt> {
        if let Some(&values) = pass.values.last() {
            self.list_values(values).await?;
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
                self.list_checkpoint(pass, folder).await?;
            }
            // A checkpoint that has expired during the pass may be deleted, which is no damage.
            Kind::Checkpoint | Kind::Values => {}
        }

        pass.folders.pop();
        Ok(())
    }

    /// Lists the parts of a value file, unless its checkpoint has expired.
    async fn list_values(&self, values: ListedValues) -> Result<(), Interrupt> {
        let ListedValues { checkpoint, content } = values;
        if self.is_promised(checkpoint) && !self.archive().has_all_parts(content).await? {
            self.on_damaged_content(checkpoint, content.folder).await?;
        }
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
            let is_new = pass.known_values.insert(content.folder);
            if is_new {
                pass.values.push(ListedValues { checkpoint: folder, content });
            }
        }
        Ok(())
    }

    /// Reads the next few objects. Returns false if one is damaged.
    async fn advance_reading(
        &self,
        pass: &mut ReadingPass,
        listing: &Listing,
    ) -> Result<bool, Interrupt> {
        // At a fixed rate, the pass would fall ever further behind a busy cluster.
        let uploads = std::mem::take(&mut self.state.borrow_mut().log.unchecked);

        for _ in 0..READS_MIN + uploads {
            if pass.is_finished() {
                let has_begun = self.begin_reading_pass(pass, listing);
                if !has_begun {
                    break;
                }
            } else {
                let is_intact = self.read_next(pass, listing).await?;
                if !is_intact {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Reads one object, or begins the next folder. Returns false if that object is damaged.
    ///
    /// An item leaves the pass only after its request, so a failure of the target skips nothing.
    async fn read_next(
        &self,
        pass: &mut ReadingPass,
        listing: &Listing,
    ) -> Result<bool, Interrupt> {
        // The leader may have left the archive that has these objects.
        if pass.logs.last().is_some_and(|object| !listing.segments.contains(&object.segment)) {
            pass.logs.clear();
        }

        if let Some(&object) = pass.logs.last() {
            let is_intact = self.read_log(object).await?;
            pass.logs.pop();
            return Ok(is_intact);
        }

        if let Some(parts) = &mut pass.parts {
            let is_intact = self.read_part(parts).await?;
            pass.parts.take_if(|parts| parts.unread.is_empty());
            return Ok(is_intact);
        }

        if let Some(&folder) = pass.folders.last() {
            self.begin_folder(pass, folder, listing).await?;
            pass.folders.pop();
        }
        Ok(true)
    }

    /// Begins a reading pass, and returns true, if one is due.
    fn begin_reading_pass(&self, pass: &mut ReadingPass, listing: &Listing) -> bool {
        let now = self.member.now();
        let Some(period) = self.period() else { return false };
        let interval = self.retention() / READING_PASSES_MAX;
        if pass.begun_at.is_some_and(|begun_at| now - begun_at < interval) {
            return false;
        }

        pass.begun_at = Some(now);
        pass.folders = promised_folders(listing, &period);
        pass.values.clear();

        // If each leader began at the same end, short terms would never reach the other one.
        let start = self.member.random().checked_rem(pass.folders.len() as u64).unwrap_or(0);
        pass.folders.rotate_left(usize::try_from(start).expect("it is below a length"));
        true
    }

    /// Adds the objects of a folder to the pass.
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

        // A bucket with versions may still list the folder of an expired and deleted checkpoint.
        if folder.kind == Kind::Checkpoint && !self.is_promised(folder) {
            return Ok(());
        }

        match folder.kind {
            Kind::Segment => pass.logs = self.list_segment(folder).await?,
            Kind::Checkpoint => match self.archive().get_checkpoint(folder).await? {
                Some(checkpoint) => pass.begin_checkpoint(folder, &checkpoint),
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
        if !self.is_promised(*checkpoint) {
            // The retention may have deleted the remaining parts, which is no damage.
            unread.clear();
        }
        let Some(Unread { content, count }) = unread.last_mut() else { return Ok(true) };

        if self.archive().get_part(*content, *count - 1).await?.is_some() {
            *count -= 1;
            unread.pop_if(|folder| folder.count == 0);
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
        let is_new = state.damaged_checkpoints.insert(folder);
        if is_new {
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
    let checkpoints =
        listing.checkpoints.iter().filter(|folder| period.first_index <= folder.index);
    checkpoints.chain(&listing.segments).copied().collect()
}
