//! The value files of an archive. A checkpoint reuses those of its predecessor.
//!
//! A file has each value of its range that was readable at its capture, so it serves every later
//! state. The files are therefore uploaded first, each from a short-lived view. The checkpoint is
//! captured last, and has only the values after them.
//!
//! A file omits the values that the member has lost, and is replaced once it has them again.
//!
//! A file is replaced if a third of its values are compacted. It is also replaced if any value is,
//! and it is older than the retention. A compacted value thus leaves after two retentions.
//!
//! **Invariant:** a checkpoint lists only new files, and those of the last announced checkpoint.
//! Once a checkpoint omits a file, no later one needs it. The retention depends on that.

use std::collections::BTreeSet;
use std::io::Read;

use quorate_store::{LostValue, Snapshot};

use super::member::Member;
use super::retention::age;
use super::{Interrupt, Uploader};
use crate::objects::content::StoredValues;
use crate::objects::names::{Folder, Kind};
use crate::{Error, Target};

/// The divisor of the largest file's size that yields the size of a small one.
const SMALL_DIVISOR: u64 = 4;

/// A range of revisions that no file in the archive covers.
#[derive(Clone, Copy, Debug)]
pub struct Gap {
    /// The revision after which it begins.
    after: i64,
    /// Its last revision, unless no file follows it.
    through: Option<i64>,
}

/// A captured value file. It begins where its gap does.
#[derive(Debug)]
pub struct Values<R> {
    /// The last revision of its range.
    pub through: i64,
    /// The length of its values.
    pub value_bytes: u64,
    /// The number of lost values that it omits.
    pub lost_values: u64,
    /// The content.
    pub body: R,
}

impl Gap {
    /// Returns the first file for this gap. Returns `None` if the last gap needs only one file,
    /// whose values then belong into the checkpoint. This visits all keys.
    #[must_use]
    pub fn first_values(self, store: &Snapshot) -> Option<Values<Box<dyn Read + Send>>> {
        let last = self.through.unwrap_or(store.view().revision());
        let mut files = store.value_files_through(self.after, last);
        let mut first = files.next();
        let lost = store.view().lost_values();

        // The last file of a gap must reach the next one, even if it has no values.
        let through = match (&first, files.next()) {
            (Some(first), Some(_)) => first.through.cast_signed(),
            // Only a file can omit values, so a checkpoint would fail at a lost one.
            (Some(_), None) if 0 < count_in(&lost, self.after, last) => last,
            (Some(_) | None, _) => self.through?,
        };

        // Unknown damage must fail the attempt, or the incomplete file would never be replaced.
        let lost_values = count_in(&lost, self.after, through);
        if 0 < lost_values {
            let partial = store.clone().omitting_lost_values();
            first = partial.value_files_through(self.after, through).next();
        }

        let file = first.unwrap_or_else(|| store.empty_value_file(self.after, through));
        let value_bytes = store.view().large_bytes_by_range(&[self.after, through])[1];
        Some(Values { through, value_bytes, lost_values, body: file.body })
    }
}

/// Returns the number of `lost` values after the revision `after`, up to `through`.
fn count_in(lost: &[LostValue], after: i64, through: i64) -> u64 {
    lost.iter().filter(|value| after < value.revision && value.revision <= through).count() as u64
}

/// A leader's knowledge of the value files.
#[derive(Debug, Default)]
pub(super) struct Known {
    /// The files of this leader's last checkpoint. If that is unfinished, those of its predecessor
    /// follow. The next attempt continues with them, because a large store needs hours.
    current: Option<Vec<StoredValues>>,
    /// The files that were downloaded and authenticated.
    read: BTreeSet<Folder>,
    damaged: BTreeSet<Folder>,
}

impl Known {
    pub(super) fn was_read(&self, folder: Folder) -> bool {
        self.read.contains(&folder)
    }

    pub(super) fn on_read(&mut self, folder: Folder) {
        if folder.kind == Kind::Values {
            self.read.insert(folder);
        }
    }

    pub(super) fn on_damage(&mut self, folder: Folder) {
        self.read.remove(&folder);
        self.damaged.insert(folder);
    }

    pub(super) fn on_deletion(&mut self, folder: Folder) {
        self.read.remove(&folder);
        self.damaged.remove(&folder);
    }

    pub(super) fn on_announced(&mut self, files: &[StoredValues]) {
        self.current = Some(files.to_vec());
    }

    /// Returns true if this leader's next checkpoint may reuse a folder.
    pub(super) fn is_current(&self, folder: Folder) -> bool {
        self.current.iter().flatten().any(|file| file.content.folder == folder)
    }
}

/// A file of the previous checkpoint.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    stored: StoredValues,
    /// The revision after which it begins.
    after: i64,
    /// The length of its values that are not compacted.
    live_bytes: u64,
    /// False if it is damaged, lacks a repaired value, or has compacted values that must leave.
    is_usable: bool,
    /// True if it has a value that the member has lost, which a replacement would lack.
    is_irreplaceable: bool,
}

impl Candidate {
    fn needs_replacement(&self) -> bool {
        // A restore downloads whole files, and a member's volume has space for a third of garbage.
        let is_sparse = self.live_bytes < self.stored.value_bytes - self.stored.value_bytes / 3;
        !self.is_irreplaceable && (!self.is_usable || is_sparse)
    }
}

impl<M: Member, T: Target> Uploader<'_, M, T> {
    /// Returns the files for a new checkpoint, and uploads those that the archive lacks.
    pub(super) async fn upload_values(&self) -> Result<Vec<StoredValues>, Interrupt> {
        let previous = self.previous_values().await?;
        let candidates = self.judge(&previous).await?;
        let mut kept = worth_keeping(&candidates).into_iter().peekable();

        // Writes may outpace the upload, which must nevertheless end.
        let last_revision = self.view().await?.revision;
        let mut files: Vec<StoredValues> = Vec::new();

        // The files must cover the revisions without a hole. Each round therefore appends a kept
        // file that begins at their end, or else a new one for the gap before the next kept file.
        loop {
            let after = files.last().map_or(0, |file| file.through);
            let adjacent = kept.next_if(|next| next.after == after);
            if let Some(next) = adjacent {
                files.push(next.stored);
                continue;
            }

            let through = kept.peek().map(|next| next.after);
            if through.is_none() && last_revision <= after {
                return Ok(files);
            }

            // The rest of the last gap needs no file, because the checkpoint holds those values.
            let Some(new) = self.upload_gap(Gap { after, through }).await? else {
                return Ok(files);
            };
            files.push(new);

            // If a later upload fails, the next attempt must not repeat this one.
            self.remember(&files, &previous);
        }
    }

    /// Returns the files of the last attempt, or else those of the last announced checkpoint.
    async fn previous_values(&self) -> Result<Vec<StoredValues>, Interrupt> {
        // During an outage, the attempt ends here, before it captures anything.
        let listing = self.list().await?;
        if let Some(current) = self.state.borrow().values.current.clone() {
            return Ok(current);
        }

        // If that checkpoint is missing, an earlier one may list files that it has dropped.
        let announced = self.state.borrow().record.announced;
        let found = listing.checkpoints.iter().rfind(|folder| Some(folder.index) == announced);
        let Some(&folder) = found else { return Ok(Vec::new()) };

        // Even a damaged checkpoint may have many intact files.
        let checkpoint = self.archive().get_checkpoint(folder).await?;
        Ok(checkpoint.map(|checkpoint| checkpoint.values).unwrap_or_default())
    }

    /// Compares some consecutive files with the local state, and with the target.
    async fn judge(&self, files: &[StoredValues]) -> Result<Vec<Candidate>, Error> {
        if files.is_empty() {
            return Ok(Vec::new());
        }

        let ends = files.iter().map(|file| file.through).collect();
        let live = self.member.large_bytes(ends).await?;
        let lost = self.view().await?.lost_values;

        let mut candidates: Vec<Candidate> = Vec::new();
        for (&stored, live_bytes) in files.iter().zip(live) {
            let folder = stored.content.folder;
            let is_old = self.retention() < age(&self.state.borrow().record, folder);
            let is_expired = is_old && live_bytes < stored.value_bytes;
            let is_damaged = self.state.borrow().values.damaged.contains(&folder);
            let is_intact = !is_damaged && self.archive().has_all_parts(stored.content).await?;

            let after = candidates.last().map_or(0, |previous| previous.stored.through);
            let lost_values = count_in(&lost, after, stored.through);
            let is_usable = is_intact && !is_expired && stored.lost_values <= lost_values;
            let is_irreplaceable = is_intact && stored.lost_values < lost_values;
            candidates.push(Candidate { stored, after, live_bytes, is_usable, is_irreplaceable });
        }
        Ok(candidates)
    }

    /// Uploads the first file of a gap, unless the checkpoint takes its values.
    async fn upload_gap(&self, gap: Gap) -> Result<Option<StoredValues>, Error> {
        let Some((view, values)) = self.member.capture_values(gap).await? else { return Ok(None) };
        let Values { through, value_bytes, lost_values, body } = values;

        let folder = self.new_folder(Kind::Values, view.index(), &view)?;
        let content = self.upload_parts(folder, body).await?;
        Ok(Some(StoredValues { content, through, value_bytes, lost_values }))
    }

    /// Records the progress: the new `files`, and the `previous` ones that follow them.
    fn remember(&self, files: &[StoredValues], previous: &[StoredValues]) {
        let covered = files.last().map_or(0, |file| file.through);
        let later = previous.iter().filter(|file| covered < file.through);

        // The first later file may begin before `covered`. It also serves the rest of its range.
        self.state.borrow_mut().values.current = Some(files.iter().chain(later).copied().collect());
    }

    /// Records a damaged folder of `checkpoint`. A value file ruins each checkpoint that lists it.
    pub(super) async fn on_damaged_content(
        &self,
        checkpoint: Folder,
        content: Folder,
    ) -> Result<(), Interrupt> {
        if content.kind != Kind::Values {
            return self.on_damaged_checkpoint(checkpoint);
        }
        self.state.borrow_mut().values.on_damage(content);

        // The first checkpoint of the period comes last, because its loss interrupts all work.
        let listing = self.list().await?;
        for &folder in listing.checkpoints.iter().rev() {
            let listed = self.archive().get_checkpoint(folder).await?;
            let mut values = listed.iter().flat_map(|listed| &listed.values);
            if values.any(|values| values.content.folder == content) {
                self.on_damaged_checkpoint(folder)?;
            }
        }
        Ok(())
    }
}

/// Returns the files that the next checkpoint reuses. The others leave gaps, which new files fill.
fn worth_keeping(files: &[Candidate]) -> Vec<Candidate> {
    let largest = files.iter().map(|file| file.stored.value_bytes).max().unwrap_or(0);
    let is_small =
        |file: &Candidate| !file.is_irreplaceable && file.live_bytes <= largest / SMALL_DIVISOR;
    let is_partner = |file: &Candidate| is_small(file) || file.needs_replacement();

    let mut kept = Vec::new();
    for (position, file) in files.iter().enumerate() {
        // A small file joins a neighbour that is small or replaced, and the last one joins the new
        // values. Otherwise their number would grow for ever.
        let can_join_previous = files[..position].last().is_some_and(is_partner);
        let can_join_next = files.get(position + 1).is_none_or(is_partner);
        let is_joined = is_small(file) && (can_join_previous || can_join_next);

        if !is_joined && !file.needs_replacement() {
            kept.push(*file);
        }
    }
    kept
}
