//! The volume of a member's data directory, and the stored data that fits on it.
//!
//! Beside the stored data, a volume holds the log, and the files that a checkpoint is about to
//! replace. Up to a third of the value files is garbage. `docs/reference/quota.md` has examples.

use std::path::Path;
use std::{fs, io};

use quorate_log::RealDisk;

/// The space for the log's segments, however short the interval between checkpoints is.
const SEGMENTS_BYTES: u64 = 96 << 20;

/// The most space for two intervals of the log, and for the new files of two checkpoints.
const CHECKPOINTS_BYTES_MAX: u64 = 640 << 20;

/// The divisor of a small volume's size that yields that space.
const CHECKPOINTS_DIVISOR: u64 = 4;

/// The divisor of a volume's size that yields the size of a value file, and of an interval.
const FILE_DIVISOR: u64 = 32;

/// The divisor of a volume's size that yields the quota if the reserves would leave less.
const QUOTA_MIN_DIVISOR: u64 = 16;

/// One member's part of a volume, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volume {
    /// The size.
    pub bytes: u64,
    /// The part that is not used by any file.
    pub free_bytes: u64,
}

impl Volume {
    /// A volume of unknown size, which limits nothing.
    pub const UNLIMITED: Self = Self { bytes: 1 << 60, free_bytes: 1 << 60 };

    /// Measures the volume that has `path`. This may block.
    ///
    /// # Errors
    /// Fails if the path does not exist, or if its file system fails.
    pub fn of(path: &Path) -> io::Result<Self> {
        let status = rustix::fs::statvfs(path)?;

        // Some file systems of FUSE, and tmpfs without a limit, report no size.
        if status.f_blocks == 0 {
            return Ok(Self::UNLIMITED);
        }

        // Only root may use the difference between the free blocks and the available ones.
        let blocks = status.f_blocks.saturating_sub(status.f_bfree).saturating_add(status.f_bavail);
        let bytes_of =
            |blocks: u64| Self::UNLIMITED.bytes.min(blocks.saturating_mul(status.f_frsize));

        // Files that are being freed would look like another program's, and lower the quota.
        let free_bytes = bytes_of(status.f_bavail) + RealDisk::pending_removal_bytes();
        Ok(Self { bytes: bytes_of(blocks), free_bytes })
    }

    /// Returns the part of each of the `members` that share this volume.
    pub(crate) fn divided_by(self, members: u64) -> Self {
        Self { bytes: self.bytes / members, free_bytes: self.free_bytes / members }
    }

    /// Returns the size of a volume that holds `stored_bytes`, of which `memory_bytes` are not in
    /// value files.
    #[must_use]
    pub fn bytes_for(stored_bytes: u64, memory_bytes: u64) -> u64 {
        let rest = SEGMENTS_BYTES + deltas_bytes(memory_bytes) + stored_bytes.div_ceil(5) * 8;
        rest + CHECKPOINTS_BYTES_MAX.min(rest.div_ceil(CHECKPOINTS_DIVISOR - 1))
    }

    /// Returns the default quota of stored data.
    #[must_use]
    pub fn default_quota(self) -> u64 {
        quota_for(self.bytes, 0)
    }

    /// Returns the size of a value file, and of the entries between two checkpoints, that suits
    /// this volume. Only a small volume needs less than the standard size.
    pub(crate) fn file_bytes_max(self) -> u64 {
        (self.bytes / FILE_DIVISOR).max(1 << 20)
    }
}

/// Returns the stored data that fits into `space`, if `memory_bytes` of it are not in value files.
pub(crate) fn quota_for(space: u64, memory_bytes: u64) -> u64 {
    let checkpoints_bytes = CHECKPOINTS_BYTES_MAX.min(space / CHECKPOINTS_DIVISOR);
    let rest =
        space.saturating_sub(SEGMENTS_BYTES + checkpoints_bytes + deltas_bytes(memory_bytes));

    // The value files need one and a half times their live values, and a margin.
    (rest / 8 * 5).max(space / QUOTA_MIN_DIVISOR)
}

/// Returns how much more space the data needs in deltas than it would need in value files.
/// Deltas reach twice their data, and their replacement is written before they are removed.
fn deltas_bytes(memory_bytes: u64) -> u64 {
    memory_bytes + memory_bytes / 2
}

/// Returns the size of the files in a directory, without those that disappear meanwhile.
pub(crate) fn directory_bytes(directory: &Path) -> io::Result<u64> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        entries => entries?,
    };

    let files = entries.filter_map(|entry| entry.ok()?.metadata().ok());
    Ok(files.map(|file| file.len()).sum())
}

/// Returns the largest of the voters' `quotas` that a majority of them has.
pub(crate) fn quota_of_majority(mut quotas: Vec<u64>) -> Option<u64> {
    quotas.sort_unstable();
    let minority = quotas.len().checked_sub(1)? / 2;
    Some(quotas[minority])
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_quota_leaves_space_for_the_log_and_for_garbage() {
        assert_eq!(quota_for(400 * MIB, 0) / MIB, 127);
        assert_eq!(quota_for(8192 * MIB, 0) / MIB, 4660);
        assert_eq!(quota_for(61_440 * MIB, 0) / MIB, 37_940);
        assert_eq!(quota_for(64 * MIB, 0) / MIB, 4);
    }

    #[test]
    fn data_in_deltas_needs_more_space_than_data_in_value_files() {
        let space = 8192 * MIB;
        let small_data = 2400 * MIB;
        assert!(quota_for(space, small_data).abs_diff(small_data) < 20 * MIB);
        assert!(3 * small_data < space);
    }

    #[test]
    fn the_size_for_some_data_has_that_data_as_its_quota() {
        for stored in [100 * MIB, 1000 * MIB, 30_000 * MIB] {
            let quota = quota_for(Volume::bytes_for(stored, stored / 10), stored / 10);
            assert!((stored..stored + MIB).contains(&quota), "{quota} for {stored}");
        }
    }

    #[test]
    fn a_minority_with_little_space_does_not_limit_the_cluster() {
        assert_eq!(quota_of_majority(vec![]), None);
        assert_eq!(quota_of_majority(vec![5]), Some(5));
        assert_eq!(quota_of_majority(vec![9, 5]), Some(5));
        assert_eq!(quota_of_majority(vec![9, 1, 5]), Some(5));
        assert_eq!(quota_of_majority(vec![9, 1, 5, 7]), Some(5));
        assert_eq!(quota_of_majority(vec![9, 1, 5, 7, 2]), Some(5));
    }
}
