//! A member's view of the cluster's time.
//!
//! The member compares its wall clock with those of its peers every few seconds, and adopts the
//! median. In between, its monotonic clock carries that time forward. A jump of one wall clock
//! therefore changes the time of no entry, unless the cluster has only one member.

use std::time::Duration;

/// The difference up to which two clocks agree.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(2);

/// The clocks of one member, at one moment of the local monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// The local monotonic time. For a peer, it lies within the round trip.
    pub at: Duration,
    /// The member's wall clock, since 1970.
    pub wall: Duration,
    /// The member's [`Clock::now`].
    pub shared: Option<Duration>,
}

/// The cluster's time, as one member knows it. It begins unknown.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    shared: Option<Offset>,
    /// The earliest wall clock of the last comparison that a peer has answered.
    earliest: Option<Offset>,
    deviation_ms: i64,
}

impl Clock {
    /// Returns the cluster's time since 1970, at the local monotonic time `at`. Returns `None`
    /// until a comparison has given this member a time.
    #[must_use]
    pub fn now(&self, at: Duration) -> Option<Duration> {
        self.shared.map(|shared| shared.time(at))
    }

    /// Returns the time for the delays and the ages of messages, or `None` before any comparison.
    ///
    /// Two members whose clocks differ have no common time, but must still retry their jobs. Both
    /// then use the earlier clock, by which no existing message is due early.
    #[must_use]
    pub fn estimate(&self, at: Duration) -> Option<Duration> {
        self.shared.or(self.earliest).map(|offset| offset.time(at))
    }

    /// Returns the milliseconds by which this member's wall clock was ahead of its peers at the
    /// last comparison. The number is negative if it was behind.
    #[must_use]
    pub fn deviation_ms(&self) -> i64 {
        self.deviation_ms
    }

    /// Compares this member's clock with those of the peers that have answered. `members` is the
    /// size of the cluster.
    pub fn compare(&mut self, own: Reading, peers: &[Reading], members: usize) {
        let wall = Offset::of(own.wall, own.at);
        let agreed = agreed_time(wall, peers, members);

        // Without a majority, a peer that knew the time before its clock differed is still right.
        let inherited = peers.iter().find_map(|peer| Some(Offset::of(peer.shared?, peer.at)));
        self.shared = agreed.or(self.shared).or(inherited);

        // Without answers, an earlier comparison is better than the own clock, which may be wrong.
        if !peers.is_empty() || self.earliest.is_none() {
            let peer_walls = peers.iter().map(|peer| Offset::of(peer.wall, peer.at));
            self.earliest = peer_walls.chain([wall]).min();
        }

        // If the cluster's time is still unknown, the deviation is measured against a peer's clock.
        let only_peer = peers.first().map(|peer| Offset::of(peer.wall, peer.at));
        let reference = self.shared.or(only_peer).unwrap_or(wall);
        self.deviation_ms = wall.0.saturating_sub(reference.0);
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

    fn wall(seconds: u64) -> Reading {
        Reading { at: Duration::ZERO, wall: Duration::from_secs(seconds), shared: None }
    }

    fn now(clock: &Clock) -> Option<u64> {
        clock.now(Duration::ZERO).map(|time| time.as_secs())
    }

    #[test]
    fn one_wrong_clock_is_outvoted_and_reported() {
        let mut clock = Clock::default();
        clock.compare(wall(8000), &[wall(1000), wall(1000)], 3);
        assert_eq!(now(&clock), Some(1000));
        assert_eq!(clock.deviation_ms(), 7_000_000);
    }

    #[test]
    fn two_clocks_that_differ_give_no_time_unless_one_member_knew_it() {
        let mut clock = Clock::default();
        clock.compare(wall(8000), &[wall(1000)], 3);
        assert_eq!(now(&clock), None);

        let shared = Some(Duration::from_secs(1000));
        clock.compare(wall(8000), &[Reading { shared, ..wall(1000) }], 3);
        assert_eq!(now(&clock), Some(1000));

        clock.compare(wall(9000), &[], 3);
        assert_eq!(now(&clock), Some(1000));
    }

    #[test]
    fn two_members_without_a_time_have_the_same_estimate() {
        for (own, peer) in [(1000, 8000), (8000, 1000)] {
            let mut clock = Clock::default();
            assert_eq!(clock.estimate(Duration::ZERO), None);

            // The second comparison has no answer.
            for peers in [&[wall(peer)][..], &[]] {
                clock.compare(wall(own), peers, 2);
                assert_eq!(clock.estimate(Duration::ZERO), Some(Duration::from_secs(1000)));
            }
        }
    }

    #[test]
    fn a_single_member_follows_its_own_clock() {
        let mut clock = Clock::default();
        for time in [1000, 8000, 500] {
            clock.compare(wall(time), &[], 1);
            assert_eq!(now(&clock), Some(time));
        }
    }
}
