//! The reaction to a member's resident memory.
//!
//! The usage is only an estimate, and omits the holes that deletes leave in the allocator's pages.
//! The member takes three steps against such *waste*:
//!
//! 1. If the waste grows, it defragments its state.
//! 2. If memory is still short, it lowers its capacity, with the effects in `capacity.rs`.
//! 3. If memory stays short, because a small state is not its cause, it admits no new data.

use std::time::Duration;

/// The time in which the allocator returns free pages to the system.
pub const PURGE_TIME: Duration = Duration::from_secs(2);

/// The time for which writes wait for memory before they are refused. It lets an alarm, a
/// checkpoint or the allocator act first.
const REFUSAL_DELAY: Duration = Duration::from_secs(5);

/// The change of the resident memory between two samples that even an idle member may have.
const STEADY_CHANGE_BYTES: u64 = 1 << 20;

/// The growth of the waste that justifies the defragmentation of a small store.
const WASTE_BYTES_MIN: u64 = 32 << 20;

/// The pause after a defragmentation, in multiples of its duration.
const PAUSE_FACTOR: u32 = 8;

/// The time for which an exceeded capacity stays, so that changing buffers cause no flapping alarm.
const HOLD_TIME: Duration = Duration::from_secs(5);

/// The memory that the deletion of a key needs until a checkpoint frees its tombstone.
const DELETE_BYTES: u64 = 160;

/// The memory that a deletion needs for each key while it is applied.
const DELETE_PEAK_BYTES: u64 = 216;

/// The divisor of the limit that yields the memory of the writes which pass before an alarm.
const OVERSHOOT_DIVISOR: u64 = 32;

/// The divisor of the limit that yields the memory which must stay free.
const RESERVE_DIVISOR: u64 = 8;

/// The divisor of the limit that yields the lowest capacity.
const CAPACITY_MIN_DIVISOR: u64 = 8;

/// The divisor of the limit that yields the memory which a large response may always use.
const RESPONSE_MIN_DIVISOR: u64 = 16;

/// A measurement of a member's memory, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    /// The resident memory that the system cannot reclaim.
    pub(super) resident: u64,
    /// The result of [`Usage::used`](super::Usage::used).
    pub(super) used: u64,
    /// The estimated memory of the tombstones.
    pub(super) tombstones: u64,
    /// The part of `tombstones` that is about to be freed. Writes wait for it if they need it.
    pub(super) expiring: u64,
    /// The memory of the large values that wait for a checkpoint.
    pub(super) unflushed: u64,
    /// The memory of the cached values.
    pub(super) cached: u64,
    /// The number of live keys.
    pub(super) keys: u64,
}

impl Sample {
    /// Returns the resident memory that the estimates do not explain.
    fn waste(self) -> u64 {
        self.resident.saturating_sub(self.state_bytes() + self.cached)
    }

    /// Returns the memory that the deletion of all keys would add.
    fn deletion_bytes(self) -> u64 {
        self.keys * DELETE_PEAK_BYTES
    }

    /// Returns the estimated memory of all that entries add.
    fn state_bytes(self) -> u64 {
        self.used + self.tombstones + self.unflushed
    }
}

/// The decisions that depend on the resident memory. The caller passes a sample several times a
/// second, and defragments the state while [`Self::is_defragmenting`] is true.
#[derive(Clone, Debug)]
pub(super) struct Resident {
    /// The memory limit of the member.
    limit: u64,
    capacity: u64,
    /// The time before which the capacity does not change.
    held_until: Duration,
    /// The lowest waste since the last defragmentation. Another one could not remove it.
    waste_min: u64,
    /// The previous sample.
    last: Sample,
    /// The bytes freed since the defragmentation began. It may have missed their holes.
    freed: u64,
    phase: Phase,
    reserve: Reserve,
    /// True if the last two samples were nearly equal.
    is_unchanged: bool,
}

/// The state of the memory that must stay free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reserve {
    Free,
    /// Large writes wait, because the memory may still be freed.
    InUse {
        since: Duration,
    },
    /// Large writes are refused.
    Exhausted,
}

/// The progress towards the next defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The waste is low, or the pause after a defragmentation is not over.
    Idle { paused_until: Duration },
    /// The waste is high, but the allocator may still return it to the system.
    Purging { since: Duration },
    /// The caller defragments the state.
    Defragmenting { since: Duration },
}

impl Resident {
    /// Returns the state of a member with this memory limit, before its first sample.
    pub(super) fn new(limit: u64) -> Self {
        Self {
            limit,
            capacity: u64::MAX,
            held_until: Duration::ZERO,
            waste_min: 0,
            last: Sample::default(),
            freed: 0,
            phase: Phase::Idle { paused_until: Duration::ZERO },
            reserve: Reserve::Free,
            is_unchanged: false,
        }
    }

    /// Follows a change of the member's memory limit.
    pub(super) fn set_limit(&mut self, limit: u64) {
        self.limit = limit;
    }

    /// Returns whether nothing is urgent, so that an idle member may take its samples less often.
    pub(super) fn is_steady(&self) -> bool {
        let is_idle = matches!(self.phase, Phase::Idle { .. });
        let has_space = self.last.used <= self.capacity && self.reserve == Reserve::Free;
        is_idle && has_space && self.is_unchanged
    }

    /// Returns the resident memory of the last sample.
    pub(super) fn bytes(&self) -> u64 {
        self.last.resident
    }

    /// Returns the memory that the deletion of all keys would add to the last sample.
    pub(super) fn deletion_bytes(&self) -> u64 {
        self.last.deletion_bytes()
    }

    /// Returns the memory that remains until half of the reserve is used, or `None` while the
    /// reserve is untouched. Only the sizes of the state matter in the `current` sample.
    pub(super) fn margin(&self, current: Sample) -> Option<u64> {
        // A burst can add much between two samples, so its growth is assumed to be resident too.
        let growth = current.state_bytes().saturating_sub(self.last.state_bytes());
        let needed = self.last.resident + growth + current.deletion_bytes();
        let free = self.limit.saturating_sub(needed);

        let reserve = self.limit / RESERVE_DIVISOR;
        (self.last.resident != 0 && free < reserve).then(|| free.saturating_sub(reserve / 2))
    }

    /// Returns whether the reserve is in use, and nothing remains that writes could wait for.
    pub(super) fn is_full(&self) -> bool {
        self.reserve == Reserve::Exhausted
    }

    /// Returns the usage at which the resident memory would reach seven eighths of the limit,
    /// even after the deletion of all keys.
    ///
    /// It is at least an eighth of the limit. A smaller state is not why memory is short, and
    /// deletes could not end its alarm.
    pub(super) fn capacity(&self) -> u64 {
        self.capacity
    }

    /// Returns the memory that one large response may add to the resident memory.
    ///
    /// The response must leave the reserve free. If all keys are deleted while it is sent, a
    /// quarter of the reserve must still remain. That is enough, because the response soon ends.
    pub(super) fn response_bytes_max(&self) -> u64 {
        let reserve = self.limit / RESERVE_DIVISOR;
        let tombstones_of_all_keys = self.last.keys * DELETE_BYTES;
        let kept_free = reserve.max(tombstones_of_all_keys + reserve / 4);

        let available = self.limit.saturating_sub(self.last.resident + kept_free);
        available.max(self.limit / RESPONSE_MIN_DIVISOR)
    }

    /// Returns the memory that must stay free for new data to be stored.
    fn reserve_bytes(&self) -> u64 {
        let whole = self.limit / RESERVE_DIVISOR;

        // Deletes are never refused, so even that of all keys must leave the whole reserve.
        let deletion = self.last.deletion_bytes();
        let overshoot = deletion.min(self.limit / OVERSHOOT_DIVISOR);

        // A defragmentation may make the alarm unnecessary, so it gets up to half of the reserve.
        let lent = if self.is_defragmenting() { (whole / 2).saturating_sub(deletion) } else { 0 };
        whole + deletion + overshoot - lent
    }

    /// Returns whether the caller must defragment the state.
    pub(super) fn is_defragmenting(&self) -> bool {
        matches!(self.phase, Phase::Defragmenting { .. })
    }

    /// Handles a measurement.
    pub(super) fn on_sample(&mut self, now: Duration, sample: Sample) {
        if self.is_defragmenting() {
            self.freed += self.last.state_bytes().saturating_sub(sample.state_bytes());
        } else {
            self.freed = 0;
        }

        let has_moved = STEADY_CHANGE_BYTES < self.last.resident.abs_diff(sample.resident);
        self.is_unchanged = self.last.used == sample.used && !has_moved;
        self.last = sample;
        self.waste_min = self.waste_min.min(sample.waste());
        self.phase = self.next_phase(now);
        self.reserve = self.next_reserve(now);

        if self.held_until <= now {
            self.update_capacity(now);
        }
    }

    /// Returns the state of the reserve that follows from the last sample.
    fn next_reserve(&self, now: Duration) -> Reserve {
        if self.margin(self.last).is_none() {
            return Reserve::Free;
        }

        match self.reserve {
            Reserve::Free => Reserve::InUse { since: now },
            Reserve::InUse { since }
                if since + REFUSAL_DELAY <= now && !self.is_defragmenting() =>
            {
                Reserve::Exhausted
            }
            // A further defragmentation must not look like a recovery.
            Reserve::InUse { .. } | Reserve::Exhausted => self.reserve,
        }
    }

    /// Returns the phase that follows from the last sample.
    fn next_phase(&self, now: Duration) -> Phase {
        let is_wasteful = self.is_wasteful();
        match self.phase {
            // A member that is short of memory waits neither for the pause nor for the allocator.
            Phase::Idle { .. } | Phase::Purging { .. } if is_wasteful && self.is_short() => {
                Phase::Defragmenting { since: now }
            }
            Phase::Idle { paused_until } if is_wasteful && paused_until <= now => {
                Phase::Purging { since: now }
            }
            Phase::Purging { .. } if !is_wasteful => Phase::Idle { paused_until: now },
            Phase::Purging { since } if since + PURGE_TIME <= now => {
                Phase::Defragmenting { since: now }
            }
            Phase::Idle { .. } | Phase::Purging { .. } | Phase::Defragmenting { .. } => self.phase,
        }
    }

    /// Returns whether more than three quarters of the limit would be resident after the deletion
    /// of all keys. Waste then soon lowers the capacity.
    pub(super) fn is_short(&self) -> bool {
        self.limit / 4 * 3 < self.last.resident + self.last.deletion_bytes()
    }

    /// Returns whether the waste has grown enough to justify a defragmentation. That is a quarter
    /// of the usage, or a 32nd of the limit while memory is short.
    fn is_wasteful(&self) -> bool {
        let growth = self.last.waste() - self.waste_min;
        let growth_max =
            if self.is_short() { self.limit / 32 } else { WASTE_BYTES_MIN.max(self.last.used / 4) };
        growth_max < growth
    }

    /// Derives the capacity from the last sample, and holds it if the usage exceeds it.
    fn update_capacity(&mut self, now: Duration) {
        let Sample { resident, used, expiring, .. } = self.last;
        let resident_max = self.limit.saturating_sub(self.reserve_bytes());

        // The usage may grow by as much as the resident memory may, or must shrink by its excess.
        let used_max = (used + expiring).saturating_add(resident_max).saturating_sub(resident);
        self.capacity = used_max.max(self.limit / CAPACITY_MIN_DIVISOR);

        if self.capacity < used {
            self.held_until = now + HOLD_TIME;
        }
    }

    /// Handles the end of the defragmentation. Call this [`PURGE_TIME`] after its last step.
    pub(super) fn on_defragmented(&mut self, now: Duration) {
        let Phase::Defragmenting { since } = self.phase else { return };

        let duration = now.saturating_sub(since + PURGE_TIME);
        self.phase = Phase::Idle { paused_until: now + duration * PAUSE_FACTOR };

        // The holes of concurrent deletes may remain, and another defragmentation can remove them.
        self.waste_min = self.last.waste().saturating_sub(self.freed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Passes a sample in MiB to the check of a member with 1000 MiB. Returns its decisions.
    fn sample(check: &mut Resident, second: u64, resident: u64, used: u64) -> (bool, u64) {
        let sample = Sample { resident: resident << 20, used: used << 20, ..Default::default() };
        check.on_sample(Duration::from_secs(second), sample);
        (check.is_defragmenting(), check.capacity() >> 20)
    }

    #[test]
    fn only_lasting_and_new_waste_starts_a_defragmentation() {
        let mut check = Resident::new(1000 << 20);
        let defragments = |check: &mut _, second, resident| sample(check, second, resident, 200).0;
        for (second, resident) in [(0, 250), (3, 250), (4, 400), (5, 250), (6, 400), (7, 400)] {
            assert!(!defragments(&mut check, second, resident), "{second}");
        }
        assert!(defragments(&mut check, 8, 400));
        assert!(defragments(&mut check, 10, 300));

        check.on_defragmented(Duration::from_secs(11));
        for (second, resident) in [(11, 300), (12, 400), (18, 400), (19, 350), (30, 350)] {
            assert!(!defragments(&mut check, second, resident), "{second}");
        }
        assert!(!defragments(&mut check, 31, 351));
        assert!(defragments(&mut check, 33, 351));
    }

    #[test]
    fn deletes_during_a_defragmentation_cause_another_one() {
        let mut check = Resident::new(1000 << 20);
        assert!(sample(&mut check, 0, 800, 700).0);
        assert!(sample(&mut check, 1, 800, 100).0);

        check.on_defragmented(Duration::from_secs(3));
        assert!(sample(&mut check, 3, 800, 100).0);
    }

    #[test]
    fn a_defragmentation_precedes_the_alarm() {
        let mut check = Resident::new(1000 << 20);
        assert_eq!(sample(&mut check, 0, 920, 400), (true, 417));
        check.on_defragmented(Duration::from_secs(3));
        assert_eq!(sample(&mut check, 3, 920, 400), (false, 355));
    }

    #[test]
    fn an_exceeded_capacity_is_held_and_then_rises_by_itself() {
        let mut check = Resident::new(1000 << 20);
        assert_eq!(sample(&mut check, 0, 910, 900).1, 865);
        assert_eq!(sample(&mut check, 4, 410, 410).1, 865);
        assert_eq!(sample(&mut check, 5, 410, 410).1, 875);
    }

    #[test]
    fn writes_and_responses_leave_memory_for_deleting_all_keys() {
        let mut check = Resident::new(1000 << 20);
        let sample = Sample {
            resident: 500 << 20,
            used: 400 << 20,
            keys: (300 << 20) / DELETE_BYTES,
            ..Sample::default()
        };
        check.on_sample(Duration::ZERO, sample);
        assert_eq!([check.capacity() >> 20, check.response_bytes_max() >> 20], [338, 168]);
    }

    #[test]
    fn the_deletion_of_all_keys_at_the_capacity_stays_under_nine_tenths_of_the_limit() {
        // A tiny key has these sizes in a real member. Its deletion needs as much as it does.
        const USAGE_BYTES: u64 = 220;
        const RESIDENT_BYTES: u64 = 195;
        const DELETION_BYTES: u64 = 211;

        for limit in [512 << 20, 2 << 30, 8 << 30] {
            for earlier_tombstones in [0, limit / 4, limit / 2] {
                let mut check = Resident::new(limit);
                let mut sample = Sample::default();
                while sample.used <= check.capacity() {
                    sample.keys += limit / 50_000;
                    sample.used = sample.keys * USAGE_BYTES;
                    sample.tombstones = earlier_tombstones;
                    sample.resident = earlier_tombstones + sample.keys * RESIDENT_BYTES;
                    check.on_sample(Duration::ZERO, sample);
                }

                let peak = sample.resident + sample.keys * DELETION_BYTES;
                assert!(peak < limit / 10 * 9, "{sample:?}");
            }
        }
    }

    #[test]
    fn a_small_state_is_never_blamed() {
        assert_eq!(sample(&mut Resident::new(1000 << 20), 0, 2000, 100).1, 125);
    }
}
