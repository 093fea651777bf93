//! Large values, which leave the memory for immutable files (`docs/internals/values.md`).
//!
//! A put stores its whole version in memory. The next checkpoint *flushes* the large values into a
//! value file. Once that file is durable, the store *evicts* them: it replaces each version with a
//! *stub*, which has everything except the value. The position of a stub locates its value.
//!
//! | module | purpose |
//! |---|---|
//! | [`format`](mod@format) | the blocks and the table of one file |
//! | [`files`] | the open files of a store, and their live bytes |
//! | [`plan`] | the choice of the files that a checkpoint rewrites |
//! | [`salvage`] | files whose checkpoint is damaged |
//! | [`spool`] | files for a store that belongs to no member |
//!
//! These modules elsewhere in the crate use the files:
//!
//! | module | purpose |
//! |---|---|
//! | `shared::load` | the loading of a stub's value, through the cache |
//! | `shared::unloaded` | responses whose values are read in a separate step |
//! | `snapshot::value_files` | the content of new files |
//! | `store::flush` | the store's part in a checkpoint: it hands out new files, and adopts them |
//! | `store::evict` | the replacement of versions with stubs |
//! | `store::recover` | the search for local copies of unreadable values |
//!
//! # Invariants
//!
//! - No result depends on whether a version is a stub, or on the cache.
//! - A loaded value has the checksum of its stub, which covers the position and the key too.
//! - A rewrite keeps each value whose version is still in the tree. The pin of a view therefore
//!   also protects the values that it can read.
//! - No file is read under the store's lock.

pub(crate) mod files;
pub(crate) mod format;
pub(crate) mod plan;
pub(crate) mod salvage;
pub(crate) mod spool;

use std::ops::{AddAssign, SubAssign};

use crate::mvcc::version::Version;

/// The sizes that shape a store's value files, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueLimits {
    /// The size of the largest value that stays in memory. It must be equal on all members,
    /// because they exchange files. The other limits may differ.
    pub inline_bytes_max: usize,
    /// The size at which a block ends, before its compression. A read decompresses a whole block.
    pub block_bytes: usize,
    /// The size of the values at which a file ends.
    pub file_bytes: u64,
    /// The size of the new large values that makes a checkpoint urgent. While that checkpoint is
    /// written, about as much may be added again.
    pub unflushed_bytes_max: u64,
    /// The capacity of the cache.
    pub cache_bytes: u64,
}

impl ValueLimits {
    /// The limits of a server with at least 4 GiB of memory.
    pub const STANDARD: Self = Self {
        inline_bytes_max: 512,
        block_bytes: 16 << 10,
        file_bytes: 64 << 20,
        unflushed_bytes_max: 64 << 20,
        cache_bytes: 256 << 20,
    };
}

impl Default for ValueLimits {
    fn default() -> Self {
        Self::STANDARD
    }
}

/// The size of some large values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ValueSize {
    /// Their total length, whether they are in memory or in files.
    pub bytes: u64,
    /// The memory that their eviction would free.
    pub memory: u64,
}

impl ValueSize {
    /// Returns the size of a version's value, or zero unless that value is large.
    pub(crate) fn of(version: &Version, inline_bytes_max: usize) -> Self {
        if !version.is_large(inline_bytes_max) {
            return Self::default();
        }

        let bytes = version.value_len() as u64;
        let memory = if version.is_stub() { 0 } else { bytes + version.padding() };
        Self { bytes, memory }
    }
}

impl AddAssign for ValueSize {
    fn add_assign(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.memory += other.memory;
    }
}

impl SubAssign for ValueSize {
    fn sub_assign(&mut self, other: Self) {
        self.bytes -= other.bytes;
        self.memory -= other.memory;
    }
}
