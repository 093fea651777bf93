//! Back pressure: the writes that must wait while background work frees memory or space.
//!
//! Writes wait at their admission, because a wait in apply would also stop every read. Only those
//! wait that add much of what is scarce. Small writes continue, and use the margin above the quota.
//! The definition of "small" shrinks with that margin. A flood of small writes therefore stops
//! itself before the margin ends, and still lets smaller ones pass.
//!
//! A member's own checkpoints delay only its own clients. If the other members keep admitting
//! writes, it stops applying them at the end of its margin, and falls behind. Apply waits only
//! then, when the member's memory or its backlog of values is full.
//!
//! As the last resort, a member that is about to exceed its memory limit refuses new data.

use std::time::Duration;

use quorate_store::FlushBacklog;

use super::{Resource, Space, Usage};

/// The time for which a member delays writes after it has applied a pause. Each check of the quota
/// repeats that entry, so a pause ends by itself if its proposer fails.
pub const PAUSE: Duration = Duration::from_millis(500);

/// The longest time for which writes wait while nothing is freed.
pub const WAIT_MAX: Duration = Duration::from_secs(60);

/// The time between two calls of [`Space::must_drop_view`] for one view. Within a second, the other
/// members' writes could use up all the memory that is left.
pub const VIEW_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The longest time for which writes wait for tombstones. A slow backup may retain them for much
/// longer, and must then not stop the writes of a member that still has memory.
const TOMBSTONES_WAIT_MAX: Duration = Duration::from_secs(10);

/// The divisor of the capacity that yields the memory beside it for compacted tombstones.
const TOMBSTONES_DIVISOR: u64 = 4;

/// The divisor of the memory limit that yields the compacted tombstones' share if memory is short.
const SHORT_TOMBSTONES_DIVISOR: u64 = 128;

/// The size of the largest small write, in bytes.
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

/// The decision about a write at its admission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The write may be proposed.
    Admitted,
    /// The write must wait until background work has freed space.
    Delayed,
    /// No wait would help.
    Refused(Refusal),
}

/// The reason why a member refuses new data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// An alarm is active, or a full disk prevents it.
    Quota,
    /// The member itself is about to exceed its memory limit.
    Memory,
}

/// The facts for an admission that change without an entry or a measurement.
#[derive(Clone, Copy, Debug, Default)]
pub struct Obstacles {
    /// The memory of the compacted values that responses in progress hold, in bytes.
    pub retained_bytes: u64,
    /// True if a full disk stops all proposals of this member.
    pub is_disk_full: bool,
}

/// The verdicts on writes of all sizes, at one moment. It changes rarely, so each change may wake
/// all writes that wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gate {
    has_alarm: bool,
    /// The growth above which the member's full memory refuses a write.
    refused_above: Option<u64>,
    /// The largest write that need not wait.
    size_max: WriteSize,
    is_disk_full: bool,
}

impl Gate {
    /// Returns the verdict on a write of this size.
    #[must_use]
    pub fn verdict(self, size: WriteSize) -> Verdict {
        let WriteSize { growth, large_values } = size;

        // Deletes and acknowledgements are the way out of a full cluster.
        if growth == 0 {
            return Verdict::Admitted;
        }
        if self.has_alarm {
            return Verdict::Refused(Refusal::Quota);
        }
        if self.refused_above.is_some_and(|growth_max| growth_max < growth) {
            return Verdict::Refused(Refusal::Memory);
        }
        if growth <= self.size_max.growth && large_values <= self.size_max.large_values {
            return Verdict::Admitted;
        }

        // With a full disk, the log takes neither a compaction nor the alarm.
        if self.is_disk_full { Verdict::Refused(Refusal::Quota) } else { Verdict::Delayed }
    }
}

/// The amount of the compacted tombstones, which only checkpoints free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tombstones {
    /// They fit into their share, and can wait for the usual checkpoints.
    Few,
    /// They exceed their share, and use memory that the data may need later.
    Many,
    /// The data needs their memory now, so large writes wait.
    Awaited,
}

/// The recent pauses. Several members may request one at the same time.
#[derive(Clone, Debug, Default)]
pub(super) struct Pauses(Vec<Pause>);

/// A member's request to delay the writes that add more than `growth_max` bytes.
#[derive(Clone, Copy, Debug)]
struct Pause {
    growth_max: u64,
    until: Duration,
}

impl Pauses {
    /// Returns the largest growth that all pauses allow.
    fn growth_max(&self, now: Duration) -> u64 {
        let active = self.0.iter().filter(|pause| now < pause.until);
        active.map(|pause| pause.growth_max).min().unwrap_or(u64::MAX)
    }
}

impl Space {
    /// Handles an applied pause, which delays the writes that add more than `growth_max` bytes.
    pub fn on_pause(&mut self, now: Duration, growth_max: u64) {
        // The new pause outlasts the earlier ones, so only stricter ones still matter.
        let pauses = &mut self.pauses.0;
        pauses.retain(|pause| now < pause.until && pause.growth_max < growth_max);
        pauses.push(Pause { growth_max, until: now + PAUSE });
    }

    /// Records that writes are still waiting, which brings back an alarm that was disarmed.
    pub fn on_writes_waiting(&mut self) {
        self.write_waits += 1;
    }

    /// Returns the verdicts on the writes that want their admission now.
    #[must_use]
    pub fn gate(&self, now: Duration, obstacles: Obstacles) -> Gate {
        let resident_growth_max = self.resident_margin().map_or(u64::MAX, small_bytes_max);
        let mut size_max = WriteSize {
            growth: self.state_growth_max(now).min(resident_growth_max),
            large_values: large_values_max(self.sizes.backlog, self.with_tombstones(self.own())),
        };

        // A compaction frees no value that a response holds. If the writes continued until such
        // responses are ended, they could fill the quota several times.
        if self.retained_bytes_max() < obstacles.retained_bytes {
            size_max = WriteSize::default();
        }

        Gate {
            has_alarm: !self.alarms.is_empty(),
            refused_above: self.is_memory_full().then_some(resident_growth_max),
            size_max,
            is_disk_full: obstacles.is_disk_full,
        }
    }

    /// Returns the largest growth that the quotas, the pauses and the tombstones allow.
    fn state_growth_max(&self, now: Duration) -> u64 {
        let [of_memory, of_disk] =
            self.usages().map(|usage| growth_max(usage, self.sizes.compacted));
        let of_tombstones = match self.tombstones(now) {
            Tombstones::Few | Tombstones::Many => u64::MAX,
            Tombstones::Awaited => SMALL_BYTES_MAX,
        };

        self.pauses.growth_max(now).min(of_memory).min(of_disk).min(of_tombstones)
    }

    /// Returns whether this member refuses new data, because it is close to its memory limit.
    #[must_use]
    pub fn is_memory_full(&self) -> bool {
        // An alarm already stops all new data, and must not cost the cluster its members too.
        self.resident.is_full() && self.alarms.is_empty()
    }

    /// Returns whether this member must stop applying while its background work frees memory.
    #[must_use]
    pub fn must_stop_applying(&self) -> bool {
        // During an alarm, no entry adds data, so the reads would wait for nothing.
        if !self.alarms.is_empty() {
            return false;
        }

        // The present capacity also falls for waste, which no wait would free.
        let Self { sizes, .. } = self;
        let memory = sizes.usage(Resource::Memory, self.capacity_max(Resource::Memory));
        let has_excess = 0 < excess(sizes.backlog);
        let can_free = has_excess || sizes.freed < sizes.compacted;

        // The tombstones count only against the backlog. A compaction may have to wait for a long
        // read, and a member within its quota must keep applying meanwhile.
        let is_backlog_too_large =
            has_excess && self.with_tombstones(memory).margin() <= excess(sizes.backlog);
        let is_usage_too_large = can_free && memory.margin() == 0;

        // The other members may still admit writes that this one has no memory for.
        let is_resident_too_large =
            (can_free || 0 < sizes.compacted_tombstones) && self.resident_margin() == Some(0);

        is_backlog_too_large || is_usage_too_large || is_resident_too_large
    }

    /// Returns the memory that responses may hold in compacted values. They may use their share,
    /// and the unused part of the capacity.
    #[must_use]
    pub fn retained_bytes_max(&self) -> u64 {
        let memory = self.own();
        memory.quota.saturating_sub(memory.used()).saturating_add(self.host.memory.retained_share())
    }

    /// Returns whether the writes wait for the history that a view retains from `compacted` onward.
    #[must_use]
    pub fn awaits_view(&self, compacted: i64) -> bool {
        compacted < self.sizes.compacted && self.usages().into_iter().any(Usage::is_exceeded)
    }

    /// Returns whether a view that retains the history from `compacted` onward must end at once.
    ///
    /// Apply never waits for a view, so the writes that other members have admitted keep adding to
    /// that history. Without memory for them, the system would kill this member and its reader.
    #[must_use]
    pub fn must_drop_view(&self, compacted: i64) -> bool {
        // During an alarm, no entry adds data, and the operator may need a backup most.
        if !self.alarms.is_empty() {
            return false;
        }

        compacted < self.sizes.compacted && self.resident_margin() == Some(0)
    }

    /// Returns the amount of the compacted tombstones.
    #[must_use]
    pub fn tombstones(&self, now: Duration) -> Tombstones {
        if self.crowded_since.is_some_and(|since| now < since + TOMBSTONES_WAIT_MAX) {
            Tombstones::Awaited
        } else if self.has_many_tombstones() {
            Tombstones::Many
        } else {
            Tombstones::Few
        }
    }

    /// Returns whether the compacted tombstones exceed their share. A member that is short of
    /// memory cannot afford that share, which would lower its capacity below that of its peers.
    fn has_many_tombstones(&self) -> bool {
        let share_if_short = self.host.memory.bytes() / SHORT_TOMBSTONES_DIVISOR;
        let exceeds_low_share = share_if_short < self.sizes.compacted_tombstones;
        0 < self.tombstones_excess() || (self.resident.is_short() && exceeds_low_share)
    }

    /// Records whether the data needs the memory of compacted tombstones. Otherwise a member could
    /// be filled and emptied again, and would then hold the tombstones of both rounds.
    pub(super) fn track_tombstones(&mut self, now: Duration) {
        let memory = self.own();
        let is_crowded = memory.quota.saturating_sub(memory.used()) < self.tombstones_excess();
        self.crowded_since = is_crowded.then_some(self.crowded_since.unwrap_or(now));
    }

    /// Returns the memory of the tombstones for which writes wait instead of raising an alarm.
    pub(super) fn expiring_tombstones(&self, now: Duration) -> u64 {
        let is_overdue = self.crowded_since.is_some_and(|since| since + TOMBSTONES_WAIT_MAX <= now);
        if is_overdue { 0 } else { self.tombstones_excess() }
    }

    /// Returns the memory by which the compacted tombstones exceed their share.
    fn tombstones_excess(&self) -> u64 {
        let share = self.capacity(Resource::Memory) / TOMBSTONES_DIVISOR;
        self.sizes.compacted_tombstones.saturating_sub(share)
    }

    /// Returns the usage of the memory, with this member's capacity in the role of the quota. It
    /// must decide nothing that affects another member.
    fn own(&self) -> Usage {
        self.sizes.usage(Resource::Memory, self.capacity(Resource::Memory))
    }

    /// Adds the tombstones to the usage of the `memory`, which yields the space for the backlog.
    ///
    /// After a huge delete, the tombstones fill the memory that the usage has left, and they also
    /// slow down the eviction. Without them, the backlog could exceed the memory limit.
    fn with_tombstones(&self, memory: Usage) -> Usage {
        Usage { data: memory.data + self.sizes.tombstones, ..memory }
    }

    /// Returns the resident memory that small writes may still add, if the reserve is in use.
    fn resident_margin(&self) -> Option<u64> {
        self.resident.margin(self.sample())
    }
}

/// Returns the largest growth that a write may have under one quota. `compacted` is the store's
/// compacted revision.
pub(crate) fn growth_max(usage: Usage, compacted: i64) -> u64 {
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
fn large_values_max(backlog: FlushBacklog, memory: Usage) -> u64 {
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

/// Returns whether the backlog has reached the size at which a member must stop applying.
pub(crate) fn is_backlog_full(backlog: FlushBacklog) -> bool {
    backlog.flush_bytes.saturating_mul(APPLIED_FLUSHES_MAX) <= backlog.bytes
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
