//! Physical compaction, which frees versions that can no longer be read.
//!
//! A compaction command only advances the compacted revision. The compactor then visits the keys of
//! the compacted changes, in small steps between commands. The compactor's progress is not
//! replicated state: it affects neither reads nor the hash.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::mvcc::floor::Floor;
use crate::mvcc::history::{Position, Update};
use crate::mvcc::leaf::Removed;
use crate::mvcc::tree::Tree;
use crate::mvcc::usage::Usage;
use crate::mvcc::version::Version;
use crate::shared::{Shared, Versions};
use crate::values::ValueSize;

/// The number of changes that one step compacts.
const STEP_UPDATES: usize = 64;

/// The compacted or evicted versions that responses or watchers still hold. Their memory is not
/// part of the store's usage.
#[derive(Debug, Default)]
pub(crate) struct Retained {
    versions: Mutex<Vec<Version>>,
    /// The size of `versions`. It changes only under their lock.
    bytes: AtomicU64,
}

impl Retained {
    /// Returns the size of the versions, including those that were released since the last sweep.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Frees the versions that nobody holds any more.
    pub(crate) fn sweep(&self) {
        let mut versions = self.lock();
        versions.retain(Version::is_shared);
        let count = versions.len();
        versions.shrink_to(2 * count);
        self.bytes.store(bytes_of(&versions), Ordering::Relaxed);
    }

    /// Keeps those of the `versions` that are still referenced elsewhere, and frees the others.
    pub(crate) fn keep_shared(&self, mut versions: Vec<Version>) {
        versions.retain(Version::is_shared);
        if !versions.is_empty() {
            let mut kept = self.lock();
            self.bytes.fetch_add(bytes_of(&versions), Ordering::Relaxed);
            kept.append(&mut versions);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Version>> {
        self.versions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn bytes_of(versions: &[Version]) -> u64 {
    versions.iter().map(Version::memory).sum()
}

/// The progress of physical compaction.
#[derive(Debug)]
pub(crate) struct Compactor {
    /// The floor to compact to.
    target: Floor,
    /// The floor up to which compaction is complete.
    done: Floor,
    pass: Option<Pass>,
    /// The compacted tombstones that the next delta needs, oldest first.
    tombstones: VecDeque<Version>,
    /// The estimated memory of `tombstones`.
    tombstone_bytes: u64,
    /// False while the history keeps compacted changes for watchers.
    is_trimmed: bool,
}

/// One pass over the changes up to a floor.
#[derive(Clone, Copy, Debug)]
struct Pass {
    floor: Floor,
    /// The number of the next change.
    number: u64,
}

impl Compactor {
    /// Creates an idle compactor. `compacted` is -1 if the store was never compacted.
    pub(crate) fn new(compacted: i64) -> Self {
        let floor = Floor::new(compacted, 0);
        let tombstones = VecDeque::new();
        Self {
            target: floor,
            done: floor,
            pass: None,
            tombstones,
            tombstone_bytes: 0,
            is_trimmed: true,
        }
    }

    /// Returns the revision up to which compaction is complete.
    pub(crate) fn freed(&self) -> i64 {
        self.done.revision
    }

    /// Returns the estimated memory of the compacted tombstones that the next delta needs.
    pub(crate) fn tombstone_bytes(&self) -> u64 {
        self.tombstone_bytes
    }

    /// Schedules physical compaction up to `floor`.
    pub(crate) fn schedule(&mut self, floor: Floor) {
        assert!(self.target <= floor, "the floor never decreases");
        self.target = floor;
    }

    /// Frees a bounded number of versions that no view can read. Returns whether more work may
    /// remain.
    pub(crate) fn step(&mut self, shared: &Shared) -> bool {
        self.maybe_begin_pass(shared);

        // Return before taking the lock if there is no work. This runs after each write, and would
        // otherwise block the readers needlessly.
        let has_pass = self.pass.is_some();
        if !has_pass && self.is_trimmed {
            return false;
        }

        let mut versions = shared.write();
        let mut removed = Removed::default();
        let steps = self.free_some(&mut versions, &mut removed);
        subtract(&mut versions, &removed, shared.inline_bytes_max);

        // Remove compacted changes from the history too, up to twice as many as one step frees in
        // the tree. Watchers can delay this trimming, and at the same pace it would never catch up.
        let trimmed = versions.history.trim(2 * STEP_UPDATES);
        self.is_trimmed = versions.history.is_trimmed();
        drop(versions);

        // Free the removed versions outside the lock, because that is slow.
        shared.retained.keep_shared(removed.list);
        shared.activity.freed.add(removed.versions.unsigned_abs());
        shared.activity.read_steps.add((steps + trimmed) as u64);
        has_pass || 0 < trimmed
    }

    /// Begins a pass, unless one is running or no further version can be freed.
    fn maybe_begin_pass(&mut self, shared: &Shared) {
        if self.pass.is_some() || self.target <= self.done {
            return;
        }

        // Lower the target to the oldest open view, which may still read those versions.
        let floor = shared.floor(self.target);
        if self.done < floor {
            self.pass = Some(Pass { floor, number: self.first_number(shared, floor) });
            shared.retained.sweep();
        }
    }

    /// Returns the number of the first change that a pass must visit. A pass keeps the changes at
    /// its floor's revision, so a pass to a later revision must visit those changes again.
    fn first_number(&self, shared: &Shared, floor: Floor) -> u64 {
        let revision = self.done.revision + i64::from(self.done.revision == floor.revision);
        shared.read().history.find(Position::start_of(revision))
    }

    /// Frees the garbage of up to [`STEP_UPDATES`] changes, and returns their number.
    fn free_some(&mut self, versions: &mut Versions, removed: &mut Removed) -> usize {
        for count in 0..STEP_UPDATES {
            let has_freed = self.free(versions, removed);
            if !has_freed {
                return count;
            }
        }
        STEP_UPDATES
    }

    /// Frees the garbage of one change. Returns false if the pass has ended.
    fn free(&mut self, versions: &mut Versions, removed: &mut Removed) -> bool {
        let Versions { tree, history, .. } = versions;
        let Some(Pass { floor, number }) = self.pass else { return false };

        // First free a retained tombstone that the next delta no longer needs. No later pass visits
        // its change, so it would otherwise stay for ever.
        let expired = self.tombstones.pop_front_if(|oldest| !floor.retains_tombstone(oldest));
        if let Some(tombstone) = expired {
            self.tombstone_bytes -= Usage::of(tombstone.key_bytes(), &tombstone);
            compact_key(tree, &tombstone, floor, removed);
            return true;
        }

        let update = history.get(number).filter(|next| next.version.revision() <= floor.revision);
        let Some(Update { version, previous }) = update else {
            self.finish_pass(floor);
            return false;
        };

        // Compact the key, unless the change has only created it and so left no garbage. A change
        // at the previous floor is always compacted: the history has dropped its previous version,
        // so it only looks like a creation.
        let is_at_last_floor = version.revision() == self.done.revision;
        if previous.is_some() || version.is_tombstone() || is_at_last_floor {
            compact_key(tree, version, floor, removed);
        }

        // Only a change below the floor leaves the history. One at the floor must stay, because a
        // watcher may start there.
        if version.revision() < floor.revision {
            removed.usage.add_update(version);
            if version.is_tombstone() && floor.retains_tombstone(version) {
                self.tombstone_bytes += Usage::of(version.key_bytes(), version);
                self.tombstones.push_back(version.clone());
            }
        }

        self.pass = Some(Pass { floor, number: number + 1 });
        history.release(number + 1, floor.revision);
        true
    }

    fn finish_pass(&mut self, floor: Floor) {
        // Shrink the queue, which would otherwise keep the size of the largest delete.
        self.tombstones.shrink_to(2 * self.tombstones.len());
        self.done = floor;
        self.pass = None;
    }
}

/// Removes the versions of a key that its change `version` has made unreadable at `floor`.
fn compact_key(tree: &mut Tree, version: &Version, floor: Floor, removed: &mut Removed) {
    // Compact only up to the revision after this change. Otherwise one step could have to free all
    // versions of a key with a long history.
    let floor = Floor { revision: floor.revision.min(version.revision() + 1), ..floor };
    let key = version.key_bytes();
    tree.edit(key, |leaf| leaf.compact(key, floor, removed));
}

/// Subtracts the removed versions from the sizes of the store and of its value files.
fn subtract(versions: &mut Versions, removed: &Removed, inline_bytes_max: usize) {
    versions.status.remove(removed);
    for version in &removed.list {
        versions.status.large -= ValueSize::of(version, inline_bytes_max);
        if version.is_stub() {
            versions.files.remove_stub(version);
        }
    }
}
