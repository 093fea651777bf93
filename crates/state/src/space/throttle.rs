//! Back pressure: the writes that must wait while background work frees memory or space.
//!
//! Writes wait at their admission, because a wait in apply would also stop every read. Only those
//! wait that add much of what is scarce. Small writes continue, and use the margin above the limit.
//! The definition of "small" shrinks with that margin. A flood of small writes therefore stops
//! itself before the margin ends, and still lets smaller ones pass.
//!
//! A member's own checkpoints delay only its own clients. If the other members keep admitting
//! writes, it stops applying them at the end of its margin, and falls behind.

use quorate_store::FlushBacklog;

use crate::tasks::{Resource, Usage};

/// The size of the largest write that counts as small, in bytes.
const SMALL_BYTES_MAX: u64 = 4096;

/// The growth that retained history on the disk never delays. It covers the grant of a lease.
const TINY_BYTES_MAX: u64 = 1024;

/// The number of small writes that must fit into the margin, because many are pending at once.
const SMALL_WRITES_MIN: u64 = 4096;

/// The backlog at which even small writes may add no large value, in flushes.
const ADMITTED_FLUSHES_MAX: u64 = 4;

/// The backlog at which a member stops applying, in flushes. The members begin their checkpoints at
/// different entries, and each has admitted writes in flight. With a lower limit, equally slow
/// members would push each other over it.
const APPLIED_FLUSHES_MAX: u64 = 8;

/// The bytes that a write adds, or the most that it may add without a wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteSize {
    /// The growth of the usage, as [`crate::Entry::growth`] estimates it.
    pub growth: u64,
    /// The length of the values that a checkpoint must move into a file.
    pub large_values: u64,
}

impl WriteSize {
    /// Returns whether a write of this size may be proposed under `limit`.
    #[must_use]
    pub fn fits(self, limit: Self) -> bool {
        self.growth <= limit.growth && self.large_values <= limit.large_values
    }
}

/// Returns the largest growth that a write may have under one quota. `compacted` is the store's
/// compacted revision.
#[must_use]
pub fn growth_max(usage: Usage, compacted: i64) -> u64 {
    if !usage.is_exceeded() {
        return u64::MAX;
    }

    // Otherwise a compaction or the alarm follows at once, and decides about all writes.
    if !usage.may_fit_once_freed(compacted) {
        return 0;
    }

    match usage.resource {
        Resource::Memory => small_bytes_max(usage.margin()),
        // The writes at the other members may use up this margin while the member keeps serving.
        // Its clients' small writes would then wait for a backlog that they have not caused.
        Resource::Disk => small_bytes_max(usage.margin()).max(TINY_BYTES_MAX),
    }
}

/// Returns the most bytes of large values that a write may add, given the usage of the `memory`.
#[must_use]
pub fn large_values_max(backlog: FlushBacklog, memory: Usage) -> u64 {
    // The next checkpoint begins at one flush. No write must wait in the moment until it has.
    let ordinary_max = backlog.flush_bytes.saturating_add(backlog.flush_bytes / 4);
    if backlog.bytes <= ordinary_max {
        return u64::MAX;
    }

    let admitted_max = backlog.flush_bytes.saturating_mul(ADMITTED_FLUSHES_MAX);
    let backlog_margin = admitted_max.saturating_sub(backlog.bytes);
    let memory_margin = memory.margin().saturating_sub(excess(backlog));
    small_bytes_max(backlog_margin.min(memory_margin))
}

/// Returns whether a member has so many large values in memory that it must stop applying.
pub(crate) fn is_backlog_full(backlog: FlushBacklog) -> bool {
    backlog.flush_bytes.saturating_mul(APPLIED_FLUSHES_MAX) <= backlog.bytes
}

/// Returns whether data that is about to be freed has used up the margin of the `memory`. The
/// member must then stop applying.
#[must_use]
pub fn is_memory_full(backlog: FlushBacklog, memory: Usage, compacted: i64) -> bool {
    let can_free = memory.freed < compacted || 0 < excess(backlog);
    can_free && memory.margin() <= excess(backlog)
}

/// Returns the part of a backlog for which the memory has no share outside the quota.
fn excess(backlog: FlushBacklog) -> u64 {
    backlog.bytes.saturating_sub(backlog.flush_bytes)
}

/// Returns the size of the largest write that may use a `margin`. It is a power of two, so that it
/// rarely changes, because each change wakes the waiting writes.
fn small_bytes_max(margin: u64) -> u64 {
    let bytes = SMALL_BYTES_MAX.min(margin / SMALL_WRITES_MIN);
    bytes.checked_ilog2().map_or(0, |exponent| 1 << exponent)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const COMPACTED: i64 = 7;

    /// The number of writes that are admitted before the first one is applied.
    const PENDING: u64 = 1000;

    /// Returns a full quota, half of which is compacted history.
    fn full(limit: u64) -> Usage {
        Usage { limit, data: limit, history: limit / 2, ..Usage::default() }
    }

    #[test]
    fn no_flood_of_small_writes_stops_apply_or_smaller_writes() {
        for limit in [16 * MIB, 160 * MIB, 4000 * MIB] {
            for growth in [300, 1000, SMALL_BYTES_MAX] {
                let mut usage = full(limit);
                while growth <= growth_max(usage, COMPACTED) {
                    usage.data += PENDING * growth;
                    usage.history += PENDING * growth;
                }

                assert!(!is_memory_full(FlushBacklog::default(), usage, COMPACTED), "{usage:?}");
                assert!(growth / 2 <= growth_max(usage, COMPACTED), "{usage:?}");
            }
        }
    }

    #[test]
    fn no_admitted_values_stop_apply() {
        for data in [0, 159 * MIB] {
            for (value_bytes, pending) in [(600, PENDING), (4096, PENDING), (MIB, 10)] {
                let memory = Usage { limit: 160 * MIB, data, ..Usage::default() };
                let mut backlog = FlushBacklog { bytes: 0, flush_bytes: 16 * MIB };
                while value_bytes <= large_values_max(backlog, memory) {
                    backlog.bytes += pending * value_bytes;
                }

                assert!(backlog.flush_bytes < backlog.bytes, "the next checkpoint is due");
                assert!(!is_backlog_full(backlog) && !is_memory_full(backlog, memory, 0));
            }
        }
    }

    #[test]
    fn a_backlog_may_use_only_the_memory_that_the_quota_leaves() {
        let backlog = FlushBacklog { bytes: 48 * MIB, flush_bytes: 16 * MIB };
        assert!(is_memory_full(backlog, full(160 * MIB), 0));
        assert!(!is_memory_full(backlog, Usage { data: 100 * MIB, ..full(160 * MIB) }, 0));
    }

    #[test]
    fn no_write_passes_a_quota_that_will_stay_exceeded() {
        let usage = full(160 * MIB);
        assert_eq!(growth_max(usage, COMPACTED), SMALL_BYTES_MAX);
        assert_eq!(growth_max(Usage { freed: COMPACTED, ..usage }, COMPACTED), 0);
        assert_eq!(growth_max(Usage { history: 0, ..usage }, COMPACTED), 0);
    }
}
