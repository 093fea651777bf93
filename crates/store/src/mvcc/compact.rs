//! Physical compaction, which frees versions that can no longer be read.
//!
//! A compaction command only advances the compacted revision. The compactor then scans all keys in
//! order, one small step after each command. Its progress is not replicated state: it affects
//! neither reads nor the hash.

use crate::mvcc::Shared;
use crate::mvcc::leaf::Removed;

/// The progress of physical compaction.
#[derive(Debug)]
pub(crate) struct Compactor {
    /// The revision to compact to.
    target: i64,
    /// The revision up to which compaction is complete.
    done: i64,
    /// The target revision and the next key of the current pass.
    pass: Option<(i64, Box<[u8]>)>,
}

impl Compactor {
    /// Creates an idle compactor. `compacted` is -1 if the store was never compacted.
    pub(crate) fn new(compacted: i64) -> Self {
        Self { target: compacted, done: compacted, pass: None }
    }

    /// Schedules physical compaction up to the revision `compacted`.
    pub(crate) fn schedule(&mut self, compacted: i64) {
        assert!(self.target < compacted, "the compacted revision only increases");
        self.target = compacted;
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
        versions.status.remove(removed);
        drop(versions);
        match next {
            Some(next) => self.pass = Some((floor, next)),
            None => self.done = floor,
        }
        true
    }
}
