//! Physical compaction, which frees versions that can no longer be read.
//!
//! A compaction command only advances the compacted revision. The compactor then scans all keys in
//! order, in small steps between commands. Its progress is not replicated state: it affects
//! neither reads nor the hash.

use crate::mvcc::Shared;
use crate::mvcc::leaf::Removed;

/// The oldest history that the store must retain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Floor {
    /// The oldest readable revision.
    pub(crate) revision: i64,
    /// The revision after which a key's last tombstone is retained, even if it is compacted. The
    /// next delta needs the tombstone, because an earlier delta may contain the key.
    pub(crate) tombstones_after: i64,
}

impl Floor {
    /// Returns the floor at `revision` for a checkpoint whose deltas end at `stored`. Without
    /// deltas, `stored` is 0.
    pub(crate) fn new(revision: i64, stored: i64) -> Self {
        let tombstones_after = if stored == 0 { revision } else { stored.min(revision) };
        Self { revision, tombstones_after }
    }
}

/// The progress of physical compaction.
#[derive(Debug)]
pub(crate) struct Compactor {
    /// The floor to compact to.
    target: Floor,
    /// The floor up to which compaction is complete.
    done: Floor,
    /// The floor and the next key of the current pass.
    pass: Option<(Floor, Box<[u8]>)>,
}

impl Compactor {
    /// Creates an idle compactor. `compacted` is -1 if the store was never compacted.
    pub(crate) fn new(compacted: i64) -> Self {
        let floor = Floor::new(compacted, 0);
        Self { target: floor, done: floor, pass: None }
    }

    /// Returns the revision up to which compaction is complete.
    pub(crate) fn freed(&self) -> i64 {
        self.done.revision
    }

    /// Schedules physical compaction up to `floor`.
    pub(crate) fn schedule(&mut self, floor: Floor) {
        assert!(self.target <= floor, "the floor never decreases");
        self.target = floor;
    }

    /// Frees a bounded number of versions that no view can read. Returns whether more work may
    /// remain.
    pub(crate) fn step(&mut self, shared: &Shared) -> bool {
        if self.done == self.target {
            return false;
        }
        let (floor, from) = match self.pass.take() {
            Some(pass) => pass,
            None => (shared.floor(self.target), Box::default()),
        };
        if floor <= self.done {
            return false;
        }
        let mut versions = shared.write();
        let mut removed = Removed::default();
        let next = versions.tree.compact(&from, floor, &mut removed);
        shared.activity.freed.add(removed.versions.unsigned_abs());
        versions.status.remove(removed);
        drop(versions);
        match next {
            Some(next) => self.pass = Some((floor, next)),
            None => self.done = floor,
        }
        true
    }
}
