//! The settings for snapshots and leases, as far as a program that embeds the library needs them.

use std::time::Duration;

/// The policy for snapshots and log compaction. Change the fields of [`Self::default`].
///
/// A snapshot is due once any of the first three limits is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotPolicy {
    /// The bytes of applied commands between two snapshots. The default is 64 MiB.
    ///
    /// The actual interval is at least half the size of the last snapshot. The log holds up to two
    /// such intervals, or more while a peer catches up.
    pub log_bytes: u64,
    /// The time that `apply` may need between two snapshots, and thus again after a restart. The
    /// default is 5 seconds. It grows with the size of the snapshot.
    pub apply_time: Duration,
    /// The time after which an applied command is included in a snapshot. The default is 10
    /// minutes. It grows like `apply_time`. After a failed snapshot, a 20th of it applies.
    pub entry_age: Duration,
    /// The minimum bytes of commands kept before a snapshot, so that a slightly lagging member
    /// needs no snapshot. The default is 16 MiB. Compaction removes whole files of 32 MiB, so up to
    /// one more file is kept.
    pub trailing_bytes: u64,
}

impl Default for SnapshotPolicy {
    fn default() -> Self {
        let quorate_replica::SnapshotPolicy {
            log_bytes,
            apply_time,
            entry_age,
            trailing_bytes,
            ..
        } = Default::default();
        Self { log_bytes, apply_time, entry_age, trailing_bytes }
    }
}

impl SnapshotPolicy {
    pub(crate) fn into_internal(self) -> quorate_replica::SnapshotPolicy {
        let Self { log_bytes, apply_time, entry_age, trailing_bytes } = self;
        quorate_replica::SnapshotPolicy {
            log_bytes,
            apply_time,
            entry_age,
            trailing_bytes,
            ..Default::default()
        }
    }
}

/// The settings of a leader's lease. All members of a cluster should use the same values.
///
/// Reads under a lease are linearizable only while the clocks drift by at most `clock_drift_max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseConfig {
    /// The length of a lease on the leader's clock. It starts when the leader sends heartbeats that
    /// a quorum later acknowledges.
    pub duration: Duration,
    /// The maximum clock drift between members, in thousandths of `duration`. While one member's
    /// clock advances by up to `duration`, another member's clock may advance further by at most
    /// this amount. The bound includes clock jumps.
    pub clock_drift_max: u32,
}

impl LeaseConfig {
    /// Returns the settings with these two values.
    #[must_use]
    pub const fn new(duration: Duration, clock_drift_max: u32) -> Self {
        Self { duration, clock_drift_max }
    }

    pub(crate) const fn into_internal(self) -> quorate_raft::LeaseConfig {
        quorate_raft::LeaseConfig { duration: self.duration, clock_drift_max: self.clock_drift_max }
    }
}
