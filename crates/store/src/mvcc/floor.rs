//! The limit up to which a compaction may free versions.

use crate::mvcc::version::Version;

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
    /// Returns the floor for the compacted `revision`. `stored` is the last revision that the
    /// deltas of the member's checkpoint contain, or 0 if it has no deltas.
    pub(crate) fn new(revision: i64, stored: i64) -> Self {
        let tombstones_after = if stored == 0 { revision } else { stored.min(revision) };
        Self { revision, tombstones_after }
    }

    /// Returns whether the next delta needs this tombstone, even if it is compacted.
    pub(crate) fn retains_tombstone(self, tombstone: &Version) -> bool {
        self.tombstones_after < tombstone.revision()
    }
}
