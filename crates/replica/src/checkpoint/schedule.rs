//! Decides when a snapshot is due, and how much of the log stays after it.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_log::Disk;
use quorate_raft::{Index, Instant};

use crate::checkpoint::stored::StoredCheckpoint;

/// The maximum log size while snapshots are postponed for a peer, in multiples of
/// [`Schedule::long_interval`].
const HELD_INTERVALS: u64 = 6;

/// A clean stop takes a snapshot if the bytes or the work since the last one reach an interval
/// divided by this number.
const STOP_DIVISOR: u32 = 32;

/// After a failed snapshot, the next one is due after [`SnapshotPolicy::entry_age`] divided by this
/// number.
const RETRY_DIVISOR: u32 = 20;

/// The bytes of entries between two snapshots are at least the size of chain 0 divided by this
/// number.
const HISTORY_DIVISOR: u64 = 16;

/// The policy for snapshots and log compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotPolicy {
    /// The bytes of applied entries between two snapshots. The default is 64 MiB.
    ///
    /// The actual interval is at least half the size of the last snapshot without its deltas, and a
    /// 16th of the deltas in chain 0. The log holds up to two such intervals, or more while a peer
    /// catches up.
    pub log_bytes: u64,
    /// The time that the state machine's jobs may need between two snapshots, and thus again after
    /// a restart. The default is 5 seconds. It grows with the size of the snapshot file.
    pub apply_time: Duration,
    /// The time after which an applied entry is included in a snapshot. The default is 10 minutes.
    /// It grows like `apply_time`. After a failed snapshot, a 20th of it applies.
    pub entry_age: Duration,
    /// The minimum bytes of entries kept before a snapshot, so that a slightly lagging member needs
    /// no snapshot. The default is 16 MiB. Compaction removes whole segments (32 MiB), so up to
    /// one more segment is kept.
    pub trailing_bytes: u64,
    /// The bytes of a snapshot file sent in one message. The default is 512 KiB.
    pub part_bytes: usize,
    /// The length of a chain at which the next checkpoint merges deltas. The default is 64.
    pub deltas_max: usize,
    /// The pause between two verifications of the newest checkpoint. The default is one hour. A
    /// verification reads at most 8 MiB per election timeout.
    pub verify_interval: Duration,
}

impl Default for SnapshotPolicy {
    fn default() -> Self {
        Self {
            log_bytes: 64 << 20,
            apply_time: Duration::from_secs(5),
            entry_age: Duration::from_mins(10),
            trailing_bytes: 16 << 20,
            part_bytes: 512 << 10,
            deltas_max: 64,
            verify_interval: Duration::from_hours(1),
        }
    }
}

/// The age of the oldest applied entry that no snapshot includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Age {
    NoEntry,
    YoungUntil(Instant),
    Old,
}

/// The sizes of a checkpoint, in bytes before compression.
#[derive(Clone, Copy, Debug, Default)]
struct Sizes {
    snapshot_file: u64,
    first_chain: u64,
    all_chains: u64,
}

/// The entries and the work since the latest snapshot.
#[derive(Debug)]
pub(super) struct Schedule {
    policy: SnapshotPolicy,
    newest: Sizes,
    /// For a state on disk, the size of the last snapshot file that contained all its data.
    complete_bytes: u64,
    /// The bytes of entries applied by this incarnation.
    applied_bytes: u64,
    /// The value of `applied_bytes` when the latest snapshot was started.
    taken_bytes: u64,
    /// The value of `applied_bytes` when the deltas were last verified.
    verified_bytes: u64,
    /// The time that applying entries has needed since the latest snapshot was started.
    apply_time: Duration,
    age: Age,
    /// Samples of the applied index and `applied_bytes`, oldest first.
    samples: VecDeque<(Index, u64)>,
    /// True from a failed checkpoint until the next one begins.
    has_failed: bool,
    /// True if much of an interval has passed while the last snapshot was written.
    is_urgent: bool,
}

impl Schedule {
    pub(super) fn new(policy: SnapshotPolicy) -> Self {
        Self {
            policy,
            newest: Sizes::default(),
            complete_bytes: 0,
            applied_bytes: 0,
            taken_bytes: 0,
            verified_bytes: 0,
            apply_time: Duration::ZERO,
            age: Age::NoEntry,
            samples: VecDeque::new(),
            has_failed: false,
            is_urgent: false,
        }
    }

    /// Adapts the intervals to the newest checkpoint, whose state may be on disk.
    pub(super) fn set_newest<D: Disk>(
        &mut self,
        newest: Option<&StoredCheckpoint<D>>,
        is_on_disk: bool,
    ) {
        // Do not let a complete checkpoint of a state on disk lengthen the normal interval, because
        // the next checkpoint is small again. Its size only limits the log that is kept for a peer.
        if let Some(complete) = newest.filter(|newest| is_on_disk && !newest.is_local) {
            self.complete_bytes = complete.file.file_bytes();
            return;
        }

        self.newest = newest.map_or_else(Sizes::default, |checkpoint| Sizes {
            snapshot_file: checkpoint.file.file_bytes(),
            first_chain: checkpoint.chains.get(0).bytes(),
            all_chains: checkpoint.chains.bytes(),
        });
    }

    pub(super) fn taken_bytes(&self) -> u64 {
        self.taken_bytes
    }

    /// Records that `bytes` of entries were applied, up to `index`.
    pub(super) fn on_applied(&mut self, index: Index, bytes: u64) {
        self.applied_bytes += bytes;
        let step = (self.policy.trailing_bytes / 8).max(1);
        let last = self.samples.back().map_or(0, |(_, bytes)| *bytes);
        if last + step <= self.applied_bytes {
            self.samples.push_back((index, self.applied_bytes));
        }
    }

    pub(super) fn add_apply_time(&mut self, time: Duration) {
        self.apply_time += time;
    }

    pub(super) fn update_age(&mut self, now: Instant) {
        if self.age == Age::NoEntry && self.taken_bytes < self.applied_bytes {
            // After a failed snapshot, wait only briefly. If the disk was full, the new entry may
            // be a delete, after which a snapshot fits and frees space.
            let divisor = if self.has_failed { RETRY_DIVISOR } else { 1 };
            self.age = Age::YoungUntil(now.after(self.scaled(self.policy.entry_age) / divisor));
        }
        if self.deadline().is_some_and(|deadline| deadline <= now) {
            self.age = Age::Old;
        }
    }

    /// Returns the time at which a snapshot becomes due without further entries.
    pub(super) fn deadline(&self) -> Option<Instant> {
        match self.age {
            Age::YoungUntil(deadline) => Some(deadline),
            Age::NoEntry | Age::Old => None,
        }
    }

    pub(super) fn is_due(&self) -> bool {
        self.has_reached(1) || self.age == Age::Old
    }

    /// Returns whether snapshots hardly keep up with the log.
    pub(super) fn is_urgent(&self) -> bool {
        self.is_urgent
    }

    /// Records the end of a snapshot's write.
    pub(super) fn on_written(&mut self) {
        // A quarter is low enough that an urgent snapshot, which is quicker, still reaches it under
        // the same load. Otherwise every second snapshot would fall behind again.
        self.is_urgent = self.bytes_max() / 4 <= self.applied_bytes - self.taken_bytes;
    }

    /// Returns whether a restart would replay a long log.
    pub(super) fn is_due_at_stop(&self) -> bool {
        self.has_reached(STOP_DIVISOR)
    }

    /// Returns whether a log that begins with the snapshot at `taken_bytes` may grow further for a
    /// peer that needs it.
    pub(super) fn may_grow_for_peers(&self, taken_bytes: u64) -> bool {
        self.applied_bytes - taken_bytes < self.long_interval().saturating_mul(HELD_INTERVALS)
    }

    /// Begins the next interval.
    pub(super) fn on_taken(&mut self) {
        self.taken_bytes = self.applied_bytes;
        self.apply_time = Duration::ZERO;
        self.age = Age::NoEntry;
    }

    /// Begins the next interval after a peer's snapshot, which makes the samples obsolete.
    pub(super) fn on_installed(&mut self) {
        self.on_taken();
        self.samples.clear();
    }

    /// Records a failed snapshot. It is retried after another interval, or soon after the next
    /// entry. That entry may already have been applied during the failed write.
    pub(super) fn on_failed(&mut self) {
        self.age = Age::NoEntry;
        self.has_failed = true;
    }

    /// Records the start of a write, and returns whether it must verify the deltas that it reuses.
    pub(super) fn begin_write(&mut self) -> bool {
        // Verify the deltas regularly, because they can stay for a long time, and can only be
        // repaired while the state is in memory. Also verify them after a failed checkpoint, which
        // may have found damage without repairing it.
        let unverified_bytes = self.applied_bytes - self.verified_bytes;
        let verifies = self.has_failed || self.long_interval() <= unverified_bytes;
        if verifies {
            self.verified_bytes = self.applied_bytes;
        }

        self.has_failed = false;
        verifies
    }

    /// Returns the index up to which the log may be compacted after a snapshot at `applied`. Drops
    /// older samples.
    pub(super) fn cut(&mut self, applied: Index) -> Index {
        let compactable_bytes = self.applied_bytes.saturating_sub(self.policy.trailing_bytes);
        if self.policy.trailing_bytes == 0 {
            self.samples.clear();
            return applied;
        }

        let old_samples = self.samples.partition_point(|(_, bytes)| *bytes <= compactable_bytes);
        // Use the newest sample that leaves the trailing bytes, and drop the samples before it.
        // Keep the chosen sample: this snapshot may be unable to compact that far, and the next
        // snapshot then needs the sample again.
        let Some(chosen) = old_samples.checked_sub(1) else { return Index::ZERO };
        self.samples.drain(..chosen);
        self.samples[0].0
    }

    /// Returns the bytes of entries between two snapshots.
    fn interval(&self) -> u64 {
        self.policy.log_bytes.max(self.newest.snapshot_file / 2)
    }

    /// Returns an interval that grows with the whole state, for work that reads all deltas.
    fn long_interval(&self) -> u64 {
        let whole = self.newest.all_chains.saturating_add(self.newest.snapshot_file);
        self.policy.log_bytes.max(whole.max(self.complete_bytes) / 2)
    }

    /// Multiplies `time` by the factor by which the interval exceeds [`SnapshotPolicy::log_bytes`].
    /// A large snapshot file is costly to write, so it is written less often.
    fn scaled(&self, time: Duration) -> Duration {
        let factor = self.interval().checked_div(self.policy.log_bytes).unwrap_or(1);
        time.saturating_mul(factor.try_into().unwrap_or(u32::MAX))
    }

    /// Returns whether the bytes or the work since the latest snapshot reach an interval divided by
    /// `divisor`.
    fn has_reached(&self, divisor: u32) -> bool {
        let time_max = self.scaled(self.policy.apply_time);

        let bytes = self.applied_bytes - self.taken_bytes;
        self.bytes_max() / u64::from(divisor) <= bytes || time_max / divisor <= self.apply_time
    }

    /// Returns the bytes of entries after which a snapshot is due.
    fn bytes_max(&self) -> u64 {
        // Lengthen the interval with the size of chain 0, so that a long history has few deltas and
        // needs no merges. Ignore the other chains, so that their size never lengthens the replay
        // after a crash.
        self.interval().max(self.newest.first_chain / HISTORY_DIVISOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the state after 100 entries of 10 bytes were applied.
    fn applied(trailing_bytes: u64) -> Schedule {
        let policy = SnapshotPolicy { log_bytes: 1000, trailing_bytes, ..Default::default() };
        let mut schedule = Schedule::new(policy);

        for index in 1..=100 {
            assert!(!schedule.is_due());
            schedule.on_applied(Index::new(index), 10);
        }
        schedule
    }

    #[test]
    fn compaction_keeps_the_trailing_bytes() {
        let cut = |trailing_bytes| applied(trailing_bytes).cut(Index::new(100)).value();

        assert_eq!(cut(0), 100, "all entries are compacted");
        assert_eq!(cut(80), 92, "eight entries of 10 bytes are kept");
        assert_eq!(cut(500), 49, "at least the trailing bytes are kept");
        assert_eq!(cut(2000), 0, "nothing is compacted");
    }

    #[test]
    fn a_second_snapshot_compacts_as_far_as_the_first_could() {
        let mut schedule = applied(500);

        let first_cut = schedule.cut(Index::new(100));
        let second_cut = schedule.cut(Index::new(101));

        assert_eq!(first_cut, Index::new(49));
        assert_eq!(second_cut, first_cut);
    }

    #[test]
    fn a_snapshot_is_due_when_enough_is_applied() {
        let mut schedule = applied(0);
        assert!(schedule.is_due());

        schedule.on_taken();
        assert!(!schedule.is_due(), "it was taken");
    }

    #[test]
    fn a_snapshot_is_urgent_if_a_quarter_of_an_interval_has_passed_during_the_last_one() {
        let mut schedule = applied(0);
        assert!(!schedule.is_urgent());

        for (index, bytes, is_urgent) in [(101, 250, true), (102, 5000, true), (103, 249, false)] {
            schedule.on_taken();
            schedule.on_applied(Index::new(index), bytes);
            schedule.on_written();

            assert_eq!(schedule.is_urgent(), is_urgent, "after {bytes} bytes");
        }
    }
}
