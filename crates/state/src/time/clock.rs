//! A member's view of the cluster's time.
//!
//! The member compares its wall clock with those of the voters every few seconds, and adopts their
//! median. In between, its monotonic clock carries that time forward. A jump of one wall clock
//! therefore changes the time of no entry, unless the cluster has only one voter.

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
    /// The member's [`Clock::confirmed`].
    pub shared: Option<Duration>,
}

/// The voters at a comparison, which ignores the wall clocks of learners.
#[derive(Clone, Copy, Debug)]
pub struct Voters {
    /// Their number, including those that have not answered.
    pub count: usize,
    /// False if the comparing member is a learner.
    pub includes_self: bool,
}

/// The cluster's time, as one member knows it. It begins unknown.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    shared: Option<Offset>,
    /// True if that time rests only on the clock of a sole voter.
    is_unconfirmed: bool,
    /// The earliest wall clock of the last comparison that a peer has answered.
    earliest: Option<Offset>,
    /// True once another voter has answered.
    has_answer: bool,
    deviation_ms: i64,
}

impl Clock {
    /// Returns the cluster's time since 1970, at the local monotonic time `at`. Returns `None`
    /// until a comparison has given this member a time.
    #[must_use]
    pub fn now(&self, at: Duration) -> Option<Duration> {
        self.shared.map(|shared| shared.time(at))
    }

    /// Works like [`Self::now`], but returns only a time that several wall clocks have confirmed.
    /// A peer without a time may adopt it.
    #[must_use]
    pub fn confirmed(&self, at: Duration) -> Option<Duration> {
        if self.is_unconfirmed { None } else { self.now(at) }
    }

    /// Returns the time for takes, retries and expiries, or `None` before any comparison.
    ///
    /// Two voters whose clocks differ have no common time, but must still retry their jobs. Both
    /// then use the earlier clock, by which no existing message is due early. A new message would
    /// be, so its delay or maximum age needs [`Self::now`].
    #[must_use]
    pub fn estimate(&self, at: Duration) -> Option<Duration> {
        self.shared.or(self.earliest).map(|offset| offset.time(at))
    }

    /// Returns whether a comparison has given this member a time, or another voter's clock.
    #[must_use]
    pub fn has_compared(&self) -> bool {
        self.shared.is_some() || self.has_answer
    }

    /// Returns the milliseconds by which this member's wall clock was ahead of its peers at the
    /// last comparison. The number is negative if it was behind.
    #[must_use]
    pub fn deviation_ms(&self) -> i64 {
        self.deviation_ms
    }

    /// Compares this member's clock with `peers`, which are the other voters that have answered.
    pub fn compare(&mut self, own: Reading, peers: &[Reading], voters: Voters) {
        let wall = Offset::of(own.wall, own.at);
        self.has_answer |= !peers.is_empty();

        let mut walls = Vec::from_iter(voters.includes_self.then_some(wall));
        walls.extend(peers.iter().map(|peer| Offset::of(peer.wall, peer.at)));
        let agreed = agreed_time(&walls, voters.count);

        // A sole voter's clock may be wrong, so its time ends once another voter contradicts it.
        if self.is_unconfirmed && 1 < walls.len() {
            self.shared = None;
        }
        if agreed.is_some() || self.shared.is_none() {
            self.is_unconfirmed = agreed.is_some() && walls.len() == 1;
        }

        // Without a majority, a peer that knew the time before its clock differed is still right.
        let inherited = peers.iter().find_map(|peer| Some(Offset::of(peer.shared?, peer.at)));
        self.shared = agreed.or(self.shared).or(inherited);

        // Without answers, an earlier comparison is better than the own clock, which may be wrong.
        if !peers.is_empty() || self.earliest.is_none() {
            self.earliest = walls.iter().copied().min().or(Some(wall));
        }

        // If the cluster's time is still unknown, the deviation is measured against a peer's clock.
        let only_peer = peers.first().map(|peer| Offset::of(peer.wall, peer.at));
        let reference = self.shared.or(only_peer).unwrap_or(wall);
        self.deviation_ms = wall.0.saturating_sub(reference.0);
    }
}

/// Returns a time that one wrong wall clock cannot have chosen, unless it is the only one.
fn agreed_time(walls: &[Offset], voter_count: usize) -> Option<Offset> {
    match *walls {
        [] => None,
        [only] => (voter_count == 1).then_some(only),
        [first, second] => first.agrees_with(second).then_some(first),
        _ => {
            let mut sorted = walls.to_vec();
            sorted.sort_unstable();
            Some(sorted[sorted.len() / 2])
        }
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

    fn voters(count: usize) -> Voters {
        Voters { count, includes_self: true }
    }

    fn now(clock: &Clock) -> Option<u64> {
        clock.now(Duration::ZERO).map(|time| time.as_secs())
    }

    #[test]
    fn one_wrong_clock_is_outvoted_and_reported() {
        let mut clock = Clock::default();
        clock.compare(wall(8000), &[wall(1000), wall(1000)], voters(3));
        assert_eq!(now(&clock), Some(1000));
        assert_eq!(clock.deviation_ms(), 7_000_000);
    }

    #[test]
    fn two_clocks_that_differ_give_no_time_unless_one_member_knew_it() {
        let mut clock = Clock::default();
        clock.compare(wall(8000), &[wall(1000)], voters(3));
        assert_eq!(now(&clock), None);

        let shared = Some(Duration::from_secs(1000));
        clock.compare(wall(8000), &[Reading { shared, ..wall(1000) }], voters(3));
        assert_eq!(now(&clock), Some(1000));

        clock.compare(wall(9000), &[], voters(3));
        assert_eq!(now(&clock), Some(1000));
    }

    #[test]
    fn two_members_without_a_time_have_the_same_estimate() {
        for (own, peer) in [(1000, 8000), (8000, 1000)] {
            let mut clock = Clock::default();
            assert_eq!(clock.estimate(Duration::ZERO), None);

            // The second comparison has no answer.
            for peers in [&[wall(peer)][..], &[]] {
                clock.compare(wall(own), peers, voters(2));
                assert_eq!(clock.estimate(Duration::ZERO), Some(Duration::from_secs(1000)));
            }
        }
    }

    #[test]
    fn the_time_of_a_sole_voter_ends_if_a_second_voter_contradicts_it() {
        for (second_wall, expected) in [(1000, Some(1000)), (8000, None)] {
            let mut clock = Clock::default();
            clock.compare(wall(1000), &[], voters(1));

            // Until the new voter answers, the time stays, but no peer inherits it.
            clock.compare(wall(1000), &[], voters(2));
            assert_eq!(now(&clock), Some(1000));
            assert_eq!(clock.confirmed(Duration::ZERO), None);

            clock.compare(wall(1000), &[wall(second_wall)], voters(2));
            assert_eq!(now(&clock), expected);
            assert_eq!(clock.confirmed(Duration::ZERO), expected.map(Duration::from_secs));
        }
    }

    #[test]
    fn a_learner_takes_the_time_of_the_voters() {
        let knowing = Reading { shared: Some(Duration::from_secs(1000)), ..wall(5000) };
        for (peers, count, expected) in [
            (&[][..], 1, None),
            (&[wall(1000)], 1, Some(1000)),
            (&[wall(1000), wall(1001)], 3, Some(1000)),
            (&[knowing], 3, Some(1000)),
            // The learner's own clock would confirm that of one voter.
            (&[wall(8000)], 3, None),
            (&[wall(8000), wall(1000)], 3, None),
        ] {
            let mut clock = Clock::default();
            clock.compare(wall(8000), peers, Voters { count, includes_self: false });
            assert_eq!(now(&clock), expected, "{peers:?} of {count}");
        }
    }

    #[test]
    fn a_comparison_without_answers_has_no_result_except_for_a_sole_voter() {
        for (peers, count, expected) in [(&[][..], 1, true), (&[], 3, false), (&[wall(9)], 3, true)]
        {
            let mut clock = Clock::default();
            clock.compare(wall(1000), peers, voters(count));
            assert_eq!(clock.has_compared(), expected, "{peers:?} of {count}");
        }
    }

    #[test]
    fn a_single_member_follows_its_own_clock() {
        let mut clock = Clock::default();
        for time in [1000, 8000, 500] {
            clock.compare(wall(time), &[], voters(1));
            assert_eq!(now(&clock), Some(time));
        }
    }
}
