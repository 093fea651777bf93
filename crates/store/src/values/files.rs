//! The open value files of a store.
//!
//! The files cover the revisions from the first one on, without gaps. Files from different members
//! may overlap. A revision then belongs to the first file that covers it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_codec::{ValueFile, ValueFileBody};

use super::ValueLimits;
use super::format::Table;
use super::plan::{self, FileUsage};
use crate::RestoreError;
use crate::limits::NUMBER_MAX;
use crate::mvcc::history::Position;
use crate::mvcc::version::Version;

/// The open value files of one state, in the order of their revisions.
#[derive(Debug, Default)]
pub struct ValueFiles {
    slots: Vec<Slot>,
    /// The size, including its value, of the largest version that was ever replaced with a stub.
    /// Only the writer changes it.
    record_bytes_max: AtomicUsize,
}

/// A file with the number of its bytes that are still in use.
#[derive(Debug)]
struct Slot {
    file: Arc<File>,
    /// The total length of the values whose stubs are in the tree. Only the writer changes it.
    live_bytes: AtomicU64,
}

/// One open file.
#[derive(Debug)]
pub(crate) struct File {
    after: i64,
    pub(crate) through: i64,
    pub(crate) body: Arc<dyn ValueFileBody>,
    /// The table. If it was rebuilt, it lacks the damaged blocks.
    pub(crate) table: Table,
    /// The result of the last repair, if it has failed.
    loss: Mutex<Option<Loss>>,
    /// The recovered copies of unreadable values: for each position, the file that has the copy.
    copies: Mutex<BTreeMap<Position, Arc<Self>>>,
}

/// The values that a repair could not read.
#[derive(Clone, Debug)]
pub(crate) struct Loss {
    /// The file's live bytes at the time of the repair. Unless they change or a copy arrives,
    /// another repair would fail too.
    pub(crate) live_bytes: u64,
    /// The values, in revision order.
    pub(crate) values: Vec<LostValue>,
    /// True if another repair may have another result, for example after a read error has ended.
    pub(crate) is_uncertain: bool,
}

/// A version whose value is in a damaged part of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostValue {
    /// The key.
    pub key: Bytes,
    /// The revision of the put.
    pub revision: i64,
}

impl LostValue {
    pub(crate) fn of(version: &Version) -> Self {
        Self { key: version.key(), revision: version.revision() }
    }
}

impl fmt::Display for LostValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.key.escape_ascii(), self.revision)
    }
}

/// The state of a store's value files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FilesStatus {
    /// The number of files.
    pub files: u64,
    /// The number of files with known damage.
    pub damaged_files: u64,
    /// True if another repair may change the list of the lost values, even without a peer.
    pub has_uncertain_loss: bool,
    /// The size of all files, after their compression.
    pub file_bytes: u64,
    /// The length of all values in the files, including the compacted ones.
    pub value_bytes: u64,
    /// The length of the compacted values that the next checkpoint would remove.
    pub reclaimable_bytes: u64,
}

impl File {
    /// Reads the table of a file. If that fails, the file is marked as damaged, and stays usable.
    pub(crate) fn open(ValueFile { after, through, body }: ValueFile) -> Self {
        let table = Table::read(&*body).unwrap_or_default();

        let after = after.try_into().unwrap_or(i64::MAX);
        let through = through.try_into().unwrap_or(i64::MAX);
        Self { after, through, body, table, loss: Mutex::default(), copies: Mutex::default() }
    }

    /// Returns the handle from which this file was opened.
    pub(crate) fn handle(&self) -> ValueFile {
        ValueFile {
            after: self.after.cast_unsigned(),
            through: self.through.cast_unsigned(),
            body: Arc::clone(&self.body),
        }
    }

    /// Marks the file as damaged because the value of `stub` is unreadable, so that a checkpoint
    /// attempts a repair.
    pub(crate) fn on_unreadable(&self, stub: &Version, cause: &str) {
        self.body.mark_damaged(cause);

        // If the last repair did not list this value as lost, request another repair. Otherwise
        // further damage in this file would never be reported.
        if let Some(loss) = &mut *self.loss() {
            let known = loss.values.binary_search_by_key(&stub.revision(), |lost| lost.revision);
            loss.is_uncertain |= known.is_err();
        }
    }

    /// Redirects all reads of the value at `position` to another file.
    pub(crate) fn redirect(&self, position: Position, to: &Arc<Self>) {
        self.copies().insert(position, Arc::clone(to));

        // Forget the result of the last repair. The next one would otherwise be skipped, although
        // it can now use this copy.
        *self.loss() = None;
    }

    /// Returns the file to which the value at `position` is redirected, if any.
    pub(crate) fn copy_of(&self, position: Position) -> Option<Arc<Self>> {
        self.copies().get(&position).cloned()
    }

    fn copies(&self) -> MutexGuard<'_, BTreeMap<Position, Arc<Self>>> {
        self.copies.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_uncertain_loss(&self) -> bool {
        self.loss().as_ref().is_some_and(|loss| loss.is_uncertain)
    }

    /// Returns whether the file's own range has this revision.
    pub(crate) fn covers(&self, revision: i64) -> bool {
        self.after < revision && revision <= self.through
    }

    pub(crate) fn loss(&self) -> MutexGuard<'_, Option<Loss>> {
        self.loss.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ValueFiles {
    /// Opens the files of a checkpoint or a backup, which reads only their tables. A damaged file
    /// is no error, because the keys and all other values remain usable.
    ///
    /// # Errors
    /// Fails if the files leave a gap, or are out of order.
    pub fn open(files: Vec<ValueFile>) -> Result<Self, RestoreError> {
        Self::default().reopen(files)
    }

    /// Works like [`Self::open`], but reuses the files that `self` has already opened. The new list
    /// starts with no live bytes, so the caller must count or inherit them.
    pub(crate) fn reopen(&self, files: Vec<ValueFile>) -> Result<Self, RestoreError> {
        let mut opened = Self::default();

        for file in files {
            let already_open = self.find(file.through.cast_signed());
            let already_open = already_open.filter(|open| Arc::ptr_eq(&open.body, &file.body));
            let file = already_open.cloned().unwrap_or_else(|| Arc::new(File::open(file)));

            if !file.covers(opened.through() + 1) || NUMBER_MAX < file.through {
                return Err(RestoreError::Mismatch("a value file is missing or out of order"));
            }
            opened.slots.push(Slot { file, live_bytes: AtomicU64::new(0) });
        }

        Ok(opened)
    }

    /// Returns the last revision that the files cover, or 0.
    pub(crate) fn through(&self) -> i64 {
        self.slots.last().map_or(0, |slot| slot.file.through)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns an upper bound on the size of one version that is loaded from these files.
    pub(crate) fn record_bytes_max(&self) -> usize {
        self.record_bytes_max.load(Ordering::Relaxed)
    }

    /// Returns whether any file is known to be damaged.
    pub(crate) fn has_damage(&self) -> bool {
        self.slots.iter().any(|slot| slot.file.body.is_damaged())
    }

    /// Returns the handles from which these files were opened.
    pub(crate) fn handles(&self) -> Vec<ValueFile> {
        self.slots.iter().map(|slot| slot.file.handle()).collect()
    }

    /// Returns the file for a revision.
    pub(crate) fn find(&self, revision: i64) -> Option<&Arc<File>> {
        self.slot_of(revision).map(|slot| &slot.file)
    }

    /// Returns the file with this number in the list.
    pub(crate) fn get(&self, number: usize) -> &Arc<File> {
        &self.slots[number].file
    }

    /// Returns the last revision of the previous file, or 0. The file with this number serves the
    /// revisions after it.
    pub(crate) fn start_of(&self, number: usize) -> i64 {
        number.checked_sub(1).map_or(0, |previous| self.get(previous).through)
    }

    /// Returns whether a file without known damage covers `revision`. Only then may its values be
    /// evicted.
    pub(crate) fn is_intact_at(&self, revision: i64) -> bool {
        self.find(revision).is_some_and(|file| !file.body.is_damaged())
    }

    /// Finds the first damaged file that `new` has replaced, and returns the revision after which
    /// it begins.
    pub(crate) fn first_repaired(&self, new: &Self) -> Option<i64> {
        let is_repaired = |Slot { file, .. }: &Slot| {
            let is_kept =
                new.find(file.through).is_some_and(|successor| Arc::ptr_eq(successor, file));
            file.body.is_damaged() && !is_kept
        };

        let number = self.slots.iter().position(is_repaired)?;
        Some(self.start_of(number))
    }

    /// Counts a stub that has entered the tree.
    pub(crate) fn add_stub(&self, stub: &Version) {
        self.record_bytes_max.fetch_max(stub.record_bytes(), Ordering::Relaxed);
        if let Some(slot) = self.slot_of(stub.revision()) {
            slot.live_bytes.fetch_add(stub.value_len() as u64, Ordering::Relaxed);
        }
    }

    /// Reverses [`Self::add_stub`].
    pub(crate) fn remove_stub(&self, stub: &Version) {
        if let Some(slot) = self.slot_of(stub.revision()) {
            slot.live_bytes.fetch_sub(stub.value_len() as u64, Ordering::Relaxed);
        }
    }

    /// Copies the counts of live bytes from the `old` files, which these files replace. Returns
    /// false, and changes nothing, if an old file was divided or dropped. The caller must then
    /// count all stubs again.
    pub(crate) fn inherit_live_bytes(&self, old: &Self) -> bool {
        let is_old_end = |end: i64| old.find(end).is_none_or(|file| file.through == end);
        let is_aligned = self.slots.iter().all(|slot| is_old_end(slot.file.through));
        if !is_aligned || self.through() < old.through() {
            return false;
        }

        self.record_bytes_max.store(old.record_bytes_max(), Ordering::Relaxed);
        for Slot { file, live_bytes } in &old.slots {
            let successor = self.slot_of(file.through).expect("the new files cover the old ones");
            successor.live_bytes.fetch_add(live_bytes.load(Ordering::Relaxed), Ordering::Relaxed);
        }
        true
    }

    /// Describes each file. The live bytes are complete only through the revision `evicted`.
    pub(crate) fn usages(&self, evicted: i64) -> Vec<FileUsage> {
        let usage = |Slot { file, live_bytes }: &Slot| FileUsage {
            value_bytes: file.table.value_bytes,
            live_bytes: live_bytes.load(Ordering::Relaxed),
            is_settled: file.through <= evicted,
            is_damaged: file.body.is_damaged(),
        };
        self.slots.iter().map(usage).collect()
    }

    /// Returns the totals. The live bytes are complete only through the revision `evicted`.
    pub(crate) fn status(&self, evicted: i64, limits: &ValueLimits) -> FilesStatus {
        let usages = self.usages(evicted);
        let rewritten = plan::rewrites(&usages, limits).into_iter().flatten();

        FilesStatus {
            files: usages.len() as u64,
            damaged_files: usages.iter().filter(|usage| usage.is_damaged).count() as u64,
            has_uncertain_loss: self.slots.iter().any(|slot| slot.file.has_uncertain_loss()),
            file_bytes: self.slots.iter().map(|slot| slot.file.body.bytes()).sum(),
            value_bytes: usages.iter().map(|usage| usage.value_bytes).sum(),
            reclaimable_bytes: rewritten.map(|number| usages[number].dead_bytes()).sum(),
        }
    }

    /// Returns the values that the last repair of each damaged file could not read.
    pub(crate) fn lost_values(&self) -> Vec<LostValue> {
        let losses = self.slots.iter().filter_map(|slot| slot.file.loss().clone());
        losses.flat_map(|loss| loss.values).collect()
    }

    fn slot_of(&self, revision: i64) -> Option<&Slot> {
        let number = self.slots.partition_point(|slot| slot.file.through < revision);
        self.slots.get(number)
    }
}
