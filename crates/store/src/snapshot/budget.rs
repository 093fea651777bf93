//! The bound on the memory of a load.
//!
//! A snapshot has each key once, but each version in memory has its own copy. The memory can thus
//! grow with the square of a snapshot's size, even if the snapshot is a real one.

use crate::RestoreError;
use crate::mvcc::version::Version;

/// The memory that a load may use for its copies of keys and values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryBudget {
    bytes_max: u64,
    bytes_left: u64,
}

impl MemoryBudget {
    /// The budget of a member, which must load its own data in any case.
    pub(crate) const UNLIMITED: Self = Self::new(u64::MAX);

    pub(crate) const fn new(bytes_max: u64) -> Self {
        Self { bytes_max, bytes_left: bytes_max }
    }

    pub(crate) fn bytes_left(self) -> u64 {
        self.bytes_left
    }

    /// Counts memory that the load keeps. Fails if it exceeds the budget.
    pub(crate) fn charge(&mut self, bytes: u64) -> Result<(), RestoreError> {
        let Some(bytes_left) = self.bytes_left.checked_sub(bytes) else {
            return Err(RestoreError::TooLarge { bytes_max: self.bytes_max });
        };
        self.bytes_left = bytes_left;
        Ok(())
    }

    /// Works like [`Self::charge`], for the allocation of a version.
    pub(crate) fn charge_version(&mut self, version: &Version) -> Result<(), RestoreError> {
        self.charge(version.memory() + version.padding())
    }
}
