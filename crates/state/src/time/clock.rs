//! A member's view of the cluster's time.
//!
//! The member compares its wall clock with those of its peers every few seconds, and adopts the
//! median. In between, its monotonic clock carries that time forward. A jump of one wall clock
//! therefore changes the time of no entry.

use std::time::Duration;

use quorate_proto::entry::ClockJump;

use super::ClockSteps;

/// The difference up to which two clocks agree. A larger change of the cluster's time is a jump.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(2);

/// The clocks of one member, at one moment of the local monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// The local monotonic time. For a peer, it is the middle of the round trip.
    pub at: Duration,
    /// The member's wall clock, since 1970.
    pub wall: Duration,
    /// The member's [`Clock::now`].
    pub shared: Option<Duration>,
}

/// The link between a host's monotonic clock and the cluster's time. It outlives a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BootTime {
    /// The cluster's time at which the monotonic clock was 0, in milliseconds since 1970.
    pub time_ms: i64,
    /// The index of the last jump that this time includes, or 0.
    pub last_jump: u64,
}

impl BootTime {
    /// Returns this time with the jumps that the log has recorded since it was saved.
    fn after(self, steps: &ClockSteps) -> Offset {
        let shift_ms = steps.shift_after(self.last_jump).saturating_mul(1000);
        Offset(self.time_ms.saturating_add(shift_ms))
    }
}

/// The cluster's time, as one member knows it. It begins unknown.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    shared: Option<Offset>,
    /// The time from which a jump is measured. For a single member, only a jump moves it, because
    /// many small steps could otherwise add up unrecorded.
    baseline: Option<Offset>,
    /// The time after a jump that this member is recording.
    pending: Option<Offset>,
    deviation_ms: i64,
}

impl Clock {
    /// Continues the time of an earlier process, whose monotonic clock was the same as this one's.
    ///
    /// With this time, the first comparison measures a change of the wall clocks during the
    /// restart, like any other jump.
    #[must_use]
    pub fn resume(saved: BootTime, steps: &ClockSteps) -> Self {
        let time = Some(saved.after(steps));
        Self { shared: time, baseline: time, ..Self::default() }
    }

    /// Returns the value that should replace `saved`, for the next [`Self::resume`].
    #[must_use]
    pub fn boot_time(&self, saved: Option<BootTime>, steps: &ClockSteps) -> Option<BootTime> {
        let time = self.baseline?;

        // A follower may adopt a new time before the log has its jump. If it saved that time, the
        // next start would add the jump once more.
        if saved.is_some_and(|saved| !saved.after(steps).agrees_with(time)) {
            return None;
        }
        Some(BootTime { time_ms: time.0, last_jump: steps.last_index() })
    }

    /// Returns true if this member has a time, even if [`Self::now`] withholds it during a jump.
    #[must_use]
    pub fn has_time(&self) -> bool {
        self.shared.is_some()
    }

    /// Returns the cluster's time since 1970, at the local monotonic time `at`. Returns `None`
    /// before the first comparison, and while a jump is being recorded.
    #[must_use]
    pub fn now(&self, at: Duration) -> Option<Duration> {
        let shared = self.shared.filter(|_| self.pending.is_none())?;
        Some(shared.time(at))
    }

    /// Returns the milliseconds by which this member's wall clock was ahead of its peers at the
    /// last comparison. The number is negative if it was behind.
    #[must_use]
    pub fn deviation_ms(&self) -> i64 {
        self.deviation_ms
    }

    /// Compares this member's clock with those of the peers that have answered. `members` is the
    /// size of the cluster.
    ///
    /// If the cluster's time jumps, a leader receives that jump. It must propose it, and then call
    /// [`Self::on_recorded`].
    pub fn compare(
        &mut self,
        own: Reading,
        peers: &[Reading],
        members: usize,
        is_leader: bool,
    ) -> Option<ClockJump> {
        let wall = Offset::of(own.wall, own.at);
        let agreed = agreed_time(wall, peers, members);

        // Without a majority, a peer that knew the time before its clock differed is still right.
        let inherited = peers.iter().find_map(|peer| Some(Offset::of(peer.shared?, peer.at)));
        let next = agreed.or(self.shared).or(inherited);

        // If the cluster's time is still unknown, the deviation is measured against a peer's clock.
        let only_peer = peers.first().map(|peer| Offset::of(peer.wall, peer.at));
        let reference = next.or(only_peer).unwrap_or(wall);
        self.deviation_ms = wall.0.saturating_sub(reference.0);

        // A leader adopts a jump only after the log has recorded it.
        if let (Some(old), Some(new)) = (self.baseline, next)
            && is_leader
            && !old.agrees_with(new)
        {
            self.pending = Some(new);
            let from = old.time(own.at).as_secs();
            return Some(ClockJump { from, to: new.time(own.at).as_secs() });
        }

        self.shared = next;

        // A single member keeps its baseline, because many small steps could otherwise add up
        // unrecorded.
        if 1 < members || self.baseline.is_none() {
            self.baseline = next;
        }
        None
    }

    /// Ends the proposal of a jump. If it failed, the old time stays until the next comparison.
    pub fn on_recorded(&mut self, is_applied: bool) {
        if let Some(new) = self.pending.take()
            && is_applied
        {
            self.shared = Some(new);
            self.baseline = Some(new);
        }
    }
}

/// Returns a time that one wrong wall clock cannot have chosen, unless it is the only one.
fn agreed_time(own: Offset, peers: &[Reading], members: usize) -> Option<Offset> {
    let mut walls = Vec::from_iter(peers.iter().map(|peer| Offset::of(peer.wall, peer.at)));
    walls.push(own);
    walls.sort_unstable();

    match walls[..] {
        [_] => (members == 1).then_some(own),
        [one, other] => one.agrees_with(other).then_some(own),
        _ => Some(walls[walls.len() / 2]),
    }
}

/// A clock, as the milliseconds by which it is ahead of the local monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Offset(i64);

impl Offset {
    fn of(time: Duration, at: Duration) -> Self {
        Self(millis(time) - millis(at))
    }

    fn time(self, at: Duration) -> Duration {
        let since_1970 = millis(at).saturating_add(self.0);
        Duration::from_millis(u64::try_from(since_1970).unwrap_or(0))
    }

    fn agrees_with(self, other: Self) -> bool {
        Duration::from_millis(self.0.abs_diff(other.0)) <= CLOCK_TOLERANCE
    }
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::search::Jump;

    fn wall(seconds: u64) -> Reading {
        Reading { at: Duration::ZERO, wall: Duration::from_secs(seconds), shared: None }
    }

    fn now(clock: &Clock) -> Option<u64> {
        clock.now(Duration::ZERO).map(|time| time.as_secs())
    }

    #[test]
    fn one_wrong_clock_is_outvoted_and_reported() {
        let mut clock = Clock::default();
        assert_eq!(clock.compare(wall(8000), &[wall(1000), wall(1000)], 3, true), None);
        assert_eq!(now(&clock), Some(1000));
        assert_eq!(clock.deviation_ms(), 7_000_000);
    }

    #[test]
    fn two_clocks_that_differ_give_no_time_unless_one_member_knew_it() {
        let mut clock = Clock::default();
        clock.compare(wall(8000), &[wall(1000)], 3, false);
        assert_eq!(now(&clock), None);

        let shared = Some(Duration::from_secs(1000));
        clock.compare(wall(8000), &[Reading { shared, ..wall(1000) }], 3, false);
        assert_eq!(now(&clock), Some(1000));

        clock.compare(wall(9000), &[], 3, false);
        assert_eq!(now(&clock), Some(1000));
    }

    #[test]
    fn a_change_of_the_clock_during_a_restart_is_a_jump() {
        let mut earlier = Clock::default();
        earlier.compare(wall(1000), &[], 1, true);
        let steps = ClockSteps::default();
        let saved = earlier.boot_time(None, &steps).unwrap();

        for (seconds, expected) in [(1001, None), (1025, Some(ClockJump { from: 1000, to: 1025 }))]
        {
            let mut clock = Clock::resume(saved, &steps);
            assert_eq!(clock.compare(wall(seconds), &[], 1, true), expected);
        }
    }

    #[test]
    fn a_restart_continues_after_a_jump_that_was_not_saved() {
        let mut steps = ClockSteps::default();
        steps.push(Jump { index: 5, revision: 1, from: 500, to: 1000, is_measured: true });
        steps.push(Jump { index: 9, revision: 1, from: 1000, to: 992, is_measured: true });

        let saved = BootTime { time_ms: 1_000_000, last_jump: 5 };
        assert_eq!(now(&Clock::resume(saved, &steps)), Some(992));
    }

    #[test]
    fn small_steps_of_a_single_member_add_up_to_a_jump() {
        let mut clock = Clock::default();
        for time in [1000, 1001, 1002] {
            assert_eq!(clock.compare(wall(time), &[], 1, true), None);
            assert_eq!(now(&clock), Some(time));
        }
        assert_eq!(
            clock.compare(wall(1003), &[], 1, true),
            Some(ClockJump { from: 1000, to: 1003 })
        );
    }

    #[test]
    fn a_follower_saves_a_new_time_only_together_with_its_jump() {
        let mut steps = ClockSteps::default();
        let saved = BootTime { time_ms: 1_000_000, last_jump: 0 };
        let mut clock = Clock::resume(saved, &steps);

        clock.compare(wall(1020), &[wall(1020)], 2, false);
        assert_eq!(clock.boot_time(Some(saved), &steps), None);

        steps.push(Jump { index: 5, revision: 1, from: 1000, to: 1020, is_measured: true });
        let expected = BootTime { time_ms: 1_020_000, last_jump: 5 };
        assert_eq!(clock.boot_time(Some(saved), &steps), Some(expected));
    }

    #[test]
    fn a_single_member_follows_a_jump_only_once_it_is_recorded() {
        let mut clock = Clock::default();
        clock.compare(wall(1000), &[], 1, true);

        for (is_applied, expected) in [(false, 1000), (true, 8000)] {
            let jump = clock.compare(wall(8000), &[], 1, true);
            assert_eq!(jump, Some(ClockJump { from: 1000, to: 8000 }));
            assert_eq!(now(&clock), None);

            clock.on_recorded(is_applied);
            assert_eq!(now(&clock), Some(expected));
        }
    }
}
