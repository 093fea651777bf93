//! The volume of a member's data directory, and the stored data that fits on it.
//!
//! Beside the stored data, a volume holds the log, and the files that a checkpoint is about to
//! replace. Up to a third of the value files is garbage. `docs/reference/limits.md#quota` has
//! examples.

/// The size of one segment of the log.
const SEGMENT_BYTES: u64 = 32 << 20;

/// The space for the log's segments, however short the interval between checkpoints is.
const SEGMENTS_BYTES: u64 = 3 * SEGMENT_BYTES;

/// The most space for two intervals of the log, and for the new files of two checkpoints.
const CHECKPOINTS_BYTES_MAX: u64 = 640 << 20;

/// The divisor of a small volume's size that yields that space.
const CHECKPOINTS_DIVISOR: u64 = 4;

/// The divisor of a volume's size that yields the size of a value file, and of an interval.
const FILE_DIVISOR: u64 = 32;

/// The divisor of a volume's size that yields the capacity if the reserves would leave less.
const CAPACITY_MIN_DIVISOR: u64 = 16;

/// The divisor of a small volume's size that yields the margin of the warning about free space.
const WARNING_DIVISOR: u64 = 16;

/// The data that a member keeps on its volume.
#[derive(Clone, Copy, Debug)]
pub struct Contents {
    /// The usage of the stored data.
    pub stored_bytes: u64,
    /// The part of it that is not in value files.
    pub memory_bytes: u64,
    /// The size of all files, including the log and the garbage.
    pub file_bytes: u64,
}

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

    /// Returns the part of each of the `members` that share this volume.
    #[must_use]
    pub fn divided_by(self, members: u64) -> Self {
        Self { bytes: self.bytes / members, free_bytes: self.free_bytes / members }
    }

    /// Returns the size of a volume that holds `stored_bytes`, of which `memory_bytes` are not in
    /// value files.
    #[must_use]
    pub fn bytes_for(stored_bytes: u64, memory_bytes: u64) -> u64 {
        let rest = SEGMENTS_BYTES + deltas_bytes(memory_bytes) + stored_bytes.div_ceil(5) * 8;
        rest + CHECKPOINTS_BYTES_MAX.min(rest.div_ceil(CHECKPOINTS_DIVISOR - 1))
    }

    /// Returns the disk capacity if no other program uses the volume.
    pub(super) fn default_capacity(self) -> u64 {
        capacity_for(self.bytes, 0)
    }

    /// Returns the stored data that this volume can hold beside the files of other programs.
    pub(super) fn capacity(self, contents: Contents) -> u64 {
        let Contents { stored_bytes, memory_bytes, file_bytes } = contents;

        // This amount fits even with the most garbage. It does not depend on the present garbage,
        // so a delete ends an alarm before any file is freed.
        let certain = capacity_for(self.free_bytes + file_bytes, memory_bytes);

        // Most data has far less garbage, and may grow for as long as the working space is free.
        let working_bytes = self.working_bytes(memory_bytes);
        let observed = match self.free_bytes.checked_sub(working_bytes) {
            Some(spare_bytes) => stored_bytes + values_in(spare_bytes),
            None => stored_bytes.saturating_sub(working_bytes - self.free_bytes),
        };

        certain.max(observed).min(capacity_for(self.bytes, memory_bytes))
    }

    /// Returns the free space with which this volume holds `contents`, unless it is too small.
    #[must_use]
    pub fn free_bytes_for(self, contents: Contents) -> Option<u64> {
        let is_large_enough =
            contents.stored_bytes <= capacity_for(self.bytes, contents.memory_bytes);
        is_large_enough.then(|| self.needed_free_bytes(contents))
    }

    /// Returns the free space below which an operator is warned. It exceeds the need by a margin,
    /// so that the warning always comes before the writes fail.
    #[must_use]
    pub fn free_bytes_min(self, contents: Contents) -> u64 {
        let margin = self.working_bytes(contents.memory_bytes).min(self.bytes / WARNING_DIVISOR);

        // The member's own data alone must not cause this warning, because the quota has its own.
        let own_bytes = Self::bytes_for(contents.stored_bytes, contents.memory_bytes);
        let margin_max = self.bytes.saturating_sub(own_bytes) / 2;
        self.needed_free_bytes(contents) + margin.min(margin_max)
    }

    /// Returns the free space above which other files do not lower the capacity below `contents`.
    fn needed_free_bytes(self, contents: Contents) -> u64 {
        let Contents { stored_bytes, memory_bytes, file_bytes } = contents;
        let certain = Self::bytes_for(stored_bytes, memory_bytes).saturating_sub(file_bytes);
        certain.min(self.working_bytes(memory_bytes))
    }

    /// Returns the free space that a member needs to log a delete, and to rewrite its files.
    fn working_bytes(self, memory_bytes: u64) -> u64 {
        SEGMENT_BYTES + checkpoints_bytes(self.bytes) + deltas_bytes(memory_bytes)
    }

    /// Returns the size of a value file, and of the entries between two checkpoints, that suits
    /// this volume. Only a small volume needs less than the standard size.
    #[must_use]
    pub fn file_bytes_max(self) -> u64 {
        (self.bytes / FILE_DIVISOR).max(1 << 20)
    }
}

/// Returns the stored data that fits into `space`, if `memory_bytes` of it are not in value files.
fn capacity_for(space: u64, memory_bytes: u64) -> u64 {
    let reserved = SEGMENTS_BYTES + checkpoints_bytes(space) + deltas_bytes(memory_bytes);
    values_in(space.saturating_sub(reserved)).max(space / CAPACITY_MIN_DIVISOR)
}

/// Returns the values that fit into `space`. Their files need half as much again, and a margin.
fn values_in(space: u64) -> u64 {
    space / 8 * 5
}

fn checkpoints_bytes(space: u64) -> u64 {
    CHECKPOINTS_BYTES_MAX.min(space / CHECKPOINTS_DIVISOR)
}

/// Returns how much more space the data needs in deltas than it would need in value files.
/// Deltas reach twice their data, and their replacement is written before they are removed.
fn deltas_bytes(memory_bytes: u64) -> u64 {
    memory_bytes + memory_bytes / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_capacity_leaves_space_for_the_log_and_for_garbage() {
        assert_eq!(capacity_for(400 * MIB, 0) / MIB, 127);
        assert_eq!(capacity_for(8192 * MIB, 0) / MIB, 4660);
        assert_eq!(capacity_for(61_440 * MIB, 0) / MIB, 37_940);
        assert_eq!(capacity_for(64 * MIB, 0) / MIB, 4);
    }

    #[test]
    fn data_in_deltas_needs_more_space_than_data_in_value_files() {
        let space = 8192 * MIB;
        let small_data = 2400 * MIB;
        assert!(capacity_for(space, small_data).abs_diff(small_data) < 20 * MIB);
        assert!(3 * small_data < space);
    }

    #[test]
    fn the_size_for_some_data_has_that_data_as_its_capacity() {
        for stored in [100 * MIB, 1000 * MIB, 30_000 * MIB] {
            let capacity = capacity_for(Volume::bytes_for(stored, stored / 10), stored / 10);
            assert!((stored..stored + MIB).contains(&capacity), "{capacity} for {stored}");
        }
    }

    fn without_garbage(stored_bytes: u64) -> Contents {
        Contents { stored_bytes, memory_bytes: stored_bytes / 1000, file_bytes: stored_bytes }
    }

    #[test]
    fn other_files_reject_data_only_once_they_take_the_working_space() {
        for (size, stored, free) in [(450, 115, 214), (65_536, 20_000, 1000)] {
            let contents = without_garbage(stored * MIB);
            let volume = Volume { bytes: size * MIB, free_bytes: free * MIB };
            assert!(contents.stored_bytes < volume.capacity(contents));

            let crowded = Volume { free_bytes: 40 * MIB, ..volume };
            assert!(crowded.capacity(contents) < contents.stored_bytes);

            let deleted = Contents { stored_bytes: MIB, ..contents };
            assert!(2 * MIB < crowded.capacity(deleted), "a delete helps at once");
        }
    }

    #[test]
    fn the_warning_about_free_space_comes_before_the_data_is_rejected() {
        for size in [256, 450, 1024, 8192, 65_536] {
            let empty = Volume { bytes: size * MIB, free_bytes: size * MIB };

            for percent in [0, 10, 50, 80, 95] {
                let contents = without_garbage(empty.default_capacity() * percent / 100);
                let warning_bytes = empty.free_bytes_min(contents);

                let later = Volume { free_bytes: warning_bytes - 2 * MIB, ..empty };
                assert!(contents.stored_bytes <= later.capacity(contents), "{size}, {percent}");

                // No other file exists, but the log and the garbage have their largest size.
                let file_bytes = Volume::bytes_for(contents.stored_bytes, contents.memory_bytes);
                let warning_bytes = empty.free_bytes_min(Contents { file_bytes, ..contents });
                assert!(warning_bytes < empty.bytes - file_bytes, "{size}, {percent}");
            }
        }
    }

    #[test]
    fn the_free_space_that_a_member_asks_for_is_enough() {
        let full = Volume { bytes: 8192 * MIB, free_bytes: 0 };
        for stored in [1, 100, 4000] {
            let contents = without_garbage(stored * MIB);
            let freed = Volume { free_bytes: full.free_bytes_for(contents).unwrap(), ..full };
            assert!(contents.stored_bytes <= freed.capacity(contents), "{stored}");
        }
        assert_eq!(full.free_bytes_for(without_garbage(5000 * MIB)), None);
    }
}
