//! Merging deltas into one history.
//!
//! Deltas may overlap, because each member ends its deltas at other revisions. The merge reads
//! each revision from the first delta that covers it.
//!
//! The new state is built separately from the current one, so an invalid snapshot changes nothing.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::io::Read;
use std::vec;

use super::Preamble;
use super::budget::MemoryBudget;
use super::read::{Batch, Decoded, Delta, Header};
use crate::lease::{Attachment, LeaseTable};
use crate::mvcc::history::{History, Update};
use crate::mvcc::leaf::Revisions;
use crate::mvcc::tree::Tree;
use crate::mvcc::usage::Usage;
use crate::mvcc::version::Version;
use crate::shared::{Keys, Status};
use crate::{RestoreError, ValueFiles, ValueLimits, ValueSize};

/// The size of a key's history above which a merge avoids copies of its versions.
const COPIED_BYTES_MAX: i64 = 1 << 20;

/// A state that is ready for [`Store::replace`](crate::Store::replace).
#[derive(Debug)]
pub struct Loaded {
    pub(crate) keys: Keys,
    /// True if the value files are those of the member's checkpoint.
    pub(crate) has_durable_files: bool,
    /// The size above which the totals in `keys` count a value as large.
    pub(crate) inline_bytes_max: usize,
    /// The revision at which the checkpoint's deltas end, or 0.
    pub(crate) stored: i64,
    pub(crate) leases: LeaseTable,
}

/// The large values of a state that is being loaded.
#[derive(Debug)]
pub struct Values {
    /// The files with the values that the deltas omit.
    pub files: ValueFiles,
    /// True if the files are those of the member's checkpoint, and false if a spool has them.
    pub is_durable: bool,
    /// The [limit](ValueLimits::inline_bytes_max) of the store that receives the state.
    pub inline_bytes_max: usize,
    /// The memory that the versions may use in that store.
    pub(crate) budget: MemoryBudget,
}

impl Default for Values {
    fn default() -> Self {
        let inline_bytes_max = ValueLimits::STANDARD.inline_bytes_max;
        let budget = MemoryBudget::UNLIMITED;
        Self { files: ValueFiles::default(), is_durable: false, inline_bytes_max, budget }
    }
}

/// Loads the state from `deltas`, oldest first, and from the `last` delta. It reads no value file.
///
/// # Errors
/// Fails if a delta is unreadable or invalid, if the deltas or the files do not cover all
/// revisions, or if the versions exceed the store's [limit](crate::Store::with_load_limit).
pub fn load<I>(
    deltas: Vec<Delta<I>>,
    last: &mut dyn Read,
    values: Values,
) -> Result<Loaded, RestoreError>
where
    I: Iterator<Item = Result<Batch, RestoreError>>,
{
    let Values { files, is_durable, inline_bytes_max, budget } = values;
    let mut last = Delta::open(last)?;
    let mut leases = LeaseTable::new(std::mem::take(&mut last.leases));

    // The next checkpoint can continue the stored deltas only if the last delta is empty. Otherwise
    // that delta has changes which the stored ones lack.
    let Revisions { after, through, .. } = last.preamble.revisions;
    let stored = if after == through { through } else { 0 };

    let deltas = deltas.into_iter().map(boxed).collect();
    let merge = Merge { budget, ..Merge::new(deltas, boxed(last))? };

    // The merge accepts any consecutive deltas, but a state needs the history from its start.
    if merge.preamble.revisions.after != 0 {
        return Err(RestoreError::Mismatch("the first delta is missing"));
    }

    // Reject files that end after the current revision. A flush begins after the last file, so it
    // would skip the values of the next revisions.
    if through < files.through() {
        return Err(RestoreError::Mismatch("a value file is newer than the keys"));
    }

    let keys = build_keys(merge, files, &mut leases, inline_bytes_max)?;
    Ok(Loaded { keys, has_durable_files: is_durable, inline_bytes_max, stored, leases })
}

/// The batches of a delta from any source.
type Batches<'a> = Box<dyn Iterator<Item = Result<Batch, RestoreError>> + 'a>;

/// Erases the type of a delta's source, so that one merge can read deltas from sources of different
/// types.
fn boxed<'a>(
    delta: Delta<impl Iterator<Item = Result<Batch, RestoreError>> + 'a>,
) -> Delta<Batches<'a>> {
    delta.map(|batches| -> Batches<'a> { Box::new(batches) })
}

/// Builds the tree and the history from all keys of `merge`, and attaches them to their leases.
fn build_keys(
    mut merge: Merge<Batches<'_>>,
    files: ValueFiles,
    leases: &mut LeaseTable,
    inline_bytes_max: usize,
) -> Result<Keys, RestoreError> {
    let Preamble { revisions, hash, checksum } = merge.preamble;
    let Revisions { through: revision, compacted, .. } = revisions;

    // Sizes are recomputed, because the memory layout is not part of the format.
    let mut status = Status::empty(revision, compacted);
    let mut tree = Tree::new();
    let mut updates = Vec::new();

    while merge.advance(|version| version)? {
        let mut previous = None::<&Version>;
        for version in &merge.history {
            count_version(&mut status, &merge.key, version, inline_bytes_max);
            count_stub(&files, version)?;

            // Add only the uncompacted changes to the history. An older version may still be
            // readable, but no watcher can receive it as an event.
            if compacted <= version.revision() {
                status.usage.add_update(version);
                updates.push(Update { version: version.clone(), previous: previous.cloned() });
            }
            previous = Some(version);
        }

        if let Some(live) = merge.history.last().filter(|newest| !newest.is_tombstone()) {
            count_live(&mut status, &merge.key, live, inline_bytes_max);
            status.checksum ^= merge.checksum;
            attach(leases, live)?;
        }

        tree.append(&merge.key, &mut merge.history);
    }

    // Compare the recomputed checksum with the stored one, to detect a delta from a member whose
    // state had diverged. The state hash cannot do that, because it is only copied.
    if checksum.is_some_and(|checksum| checksum != status.checksum) {
        return Err(RestoreError::Mismatch("the checksum of the live keys is wrong"));
    }

    let history = History::new(compacted, updates);
    Ok(Keys { tree, history, files, status, hash })
}

/// Adds a version to the totals of all versions.
fn count_version(status: &mut Status, key: &[u8], version: &Version, inline_bytes_max: usize) {
    status.versions += 1;
    status.bytes += version.bytes();
    status.usage.add(key, version);
    status.large += ValueSize::of(version, inline_bytes_max);
}

/// Adds a key's newest version to the totals of the live keys.
fn count_live(status: &mut Status, key: &[u8], live: &Version, inline_bytes_max: usize) {
    status.keys += 1;
    status.bytes_live += live.bytes();
    status.usage_live += Usage::of(key, live);
    status.large_live += ValueSize::of(live, inline_bytes_max);
}

/// Adds a version to the live bytes of its file, if it is a stub.
fn count_stub(files: &ValueFiles, version: &Version) -> Result<(), RestoreError> {
    if !version.is_stub() {
        return Ok(());
    }
    if files.through() < version.revision() {
        return Err(RestoreError::Mismatch("the last value file is missing"));
    }

    files.add_stub(version);
    Ok(())
}

/// Adds a live key to its lease, if it has one.
fn attach(leases: &mut LeaseTable, live: &Version) -> Result<(), RestoreError> {
    // Skip the lookup if the store has no leases, because decoding the version causes a cache miss.
    let to = if leases.is_empty() { 0 } else { live.metadata().lease };
    if to != 0 {
        leases.get(to).ok_or(RestoreError::Mismatch("the lease of a key is missing"))?;
        leases.attach(Attachment { key: live.key_bytes().into(), from: 0, to });
    }
    Ok(())
}

/// A cursor over the keys of several deltas. It omits the versions that were compacted since.
pub(super) struct Merge<I> {
    /// The preamble of the merged delta.
    pub(super) preamble: Preamble,
    /// The current key.
    pub(super) key: Vec<u8>,
    /// The versions of the current key, oldest first.
    pub(super) history: Vec<Version>,
    /// The checksum of the last version in `history`.
    checksum: u32,
    /// The deltas that have more versions.
    cursors: BinaryHeap<Box<Cursor<I>>>,
    /// The memory that remains for the versions that the merge returns.
    budget: MemoryBudget,
}

impl<I: Iterator<Item = Result<Batch, RestoreError>>> Merge<I> {
    pub(super) fn new(deltas: Vec<Delta<I>>, last: Delta<I>) -> Result<Self, RestoreError> {
        let mut preamble = last.preamble;
        preamble.revisions.after = deltas.first().unwrap_or(&last).preamble.revisions.after;

        let mut covered = preamble.revisions.after;
        let mut cursors = BinaryHeap::new();
        for delta in deltas.into_iter().chain([last]) {
            let Revisions { after, through, compacted } = delta.preamble.revisions;
            // Each delta must continue the revisions that are covered so far. A whole snapshot may
            // only come first, because it lacks the tombstones that would delete keys of earlier
            // deltas.
            let is_next = (after..=through).contains(&covered) && (0 < after || covered == 0);
            if !is_next || preamble.revisions.compacted < compacted {
                return Err(RestoreError::Mismatch("a delta is missing or out of order"));
            }

            let keys = Vec::new();
            let versions = vec::IntoIter::default();
            let mut cursor = Cursor { batches: delta.batches, after: covered, keys, versions };
            if cursor.fill()? {
                cursors.push(Box::new(cursor));
            }
            covered = through;
        }

        let budget = MemoryBudget::UNLIMITED;
        Ok(Self { preamble, key: Vec::new(), history: Vec::new(), checksum: 0, cursors, budget })
    }

    /// Advances to the next key that has versions. Returns false after the last key.
    ///
    /// If the history of the key is long, `share` may exchange its versions for equal ones that
    /// are already in memory.
    pub(super) fn advance(
        &mut self,
        share: impl Fn(Version) -> Version,
    ) -> Result<bool, RestoreError> {
        self.history.clear();
        while self.history.is_empty() {
            let Some(cursor) = self.cursors.peek() else { return Ok(false) };
            self.key.clear();
            self.key.extend_from_slice(cursor.key());
            self.collect_history(&share)?;
        }
        Ok(true)
    }

    /// Collects the versions of the current key from all deltas, and checks that they have no gap.
    fn collect_history(&mut self, share: &impl Fn(Version) -> Version) -> Result<(), RestoreError> {
        let Revisions { after, compacted, .. } = self.preamble.revisions;
        let mut last = None::<Header>;
        let mut bytes = 0;
        let budget_before = self.budget;
        while let Some(Decoded { header, checksum, version, .. }) = self.next_version()? {
            if header.revision <= compacted && last.is_none_or(|last| last.revision < compacted) {
                // Drop the versions collected so far. This one is at or before the compacted
                // revision, so no read can return an earlier one.
                self.history.clear();
                self.budget = budget_before;
            } else if (after == 0 || last.is_some()) && !header.follows(last) {
                return Err(RestoreError::Mismatch("the history of a key has a gap"));
            }

            last = Some(header);
            self.checksum = checksum;

            // Omit a compacted tombstone if the merged delta begins at revision 0. Otherwise keep
            // it, because it must delete the key from the deltas that precede the merged one.
            let is_deleted = version.is_tombstone() && header.revision < compacted;
            if !is_deleted || 0 < after {
                self.budget.charge_version(&version)?;
                bytes += version.bytes();
                self.history.push(if bytes <= COPIED_BYTES_MAX { version } else { share(version) });
            }
        }

        Ok(())
    }

    /// Returns the next version of the current key.
    fn next_version(&mut self) -> Result<Option<Decoded>, RestoreError> {
        let cursor = self.cursors.peek_mut().filter(|cursor| cursor.key() == self.key);
        let Some(mut cursor) = cursor else { return Ok(None) };

        let version = cursor.versions.next();
        let has_more = cursor.fill();
        if !matches!(has_more, Ok(true)) {
            PeekMut::pop(cursor);
        }
        has_more.map(|_| version)
    }
}

/// The position in one delta. The order is reversed, so that the heap returns the cursor with the
/// lowest key first.
struct Cursor<I> {
    batches: I,
    /// The last revision that earlier deltas cover.
    after: i64,
    keys: Vec<u8>,
    versions: vec::IntoIter<Decoded>,
}

impl<I: Iterator<Item = Result<Batch, RestoreError>>> Cursor<I> {
    /// Reads batches until a version is available. Returns false at the end of the delta.
    fn fill(&mut self) -> Result<bool, RestoreError> {
        while self.versions.as_slice().is_empty() {
            let Some(mut batch) = self.batches.next().transpose()? else { return Ok(false) };
            batch.versions.retain(|decoded| self.after < decoded.header.revision);
            self.keys = batch.keys;
            self.versions = batch.versions.into_iter();
        }
        Ok(true)
    }
}

impl<I> Cursor<I> {
    fn key(&self) -> &[u8] {
        &self.keys[self.versions.as_slice()[0].key.clone()]
    }
}

impl<I> Ord for Cursor<I> {
    fn cmp(&self, other: &Self) -> Ordering {
        (other.key(), other.after).cmp(&(self.key(), self.after))
    }
}

impl<I> PartialOrd for Cursor<I> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<I> PartialEq for Cursor<I> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<I> Eq for Cursor<I> {}
