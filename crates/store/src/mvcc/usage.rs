//! An estimate of the memory of the versions, including their share of the tree.

use crate::mvcc::history::Update;
use crate::mvcc::version::Version;

/// The bytes for a version's slot in a leaf, or for the list of older versions.
const VERSION_OVERHEAD: usize = 96;

/// The estimated memory of stored versions, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The memory of the versions that puts created.
    pub values: u64,
    /// The memory of the tombstones. Compaction may keep a tombstone until a checkpoint has
    /// recorded the deletion.
    pub tombstones: u64,
}

impl Usage {
    /// Returns the memory of one version.
    pub(crate) fn of(key: &[u8], version: &Version) -> u64 {
        // Count the key twice more: its leaf stores a copy, and a branch may store another one as
        // the bound of a child.
        version.memory() + version.padding() + (2 * key.len() + VERSION_OVERHEAD) as u64
    }

    pub(crate) fn add(&mut self, key: &[u8], version: &Version) {
        let bytes = Self::of(key, version);
        if version.is_tombstone() {
            self.tombstones += bytes;
        } else {
            self.values += bytes;
        }
    }

    /// Adds the entry that an uncompacted version has in the history.
    pub(crate) fn add_update(&mut self, version: &Version) {
        let part = if version.is_tombstone() { &mut self.tombstones } else { &mut self.values };
        *part += Update::BYTES;
    }

    pub(crate) fn remove(&mut self, removed: Self) {
        self.values -= removed.values;
        self.tombstones -= removed.tombstones;
    }
}
