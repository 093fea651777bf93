//! The wall clocks of the members, from which the production [`Clock`] derives the cluster's time.
//!
//! In a cluster of at least three, one member's wall clock is wrong, and jumps. Between two
//! comparisons, a correct monotonic clock carries the time forward. The timers of leases use the
//! member's faulty monotonic clock instead, for which a [`Stopwatch`] accounts.

use std::time::Duration;

use quorate_state::time::{CLOCK_TOLERANCE, Clock, Reading, Voters};

use super::{Cluster, Moment, Server};
use crate::runner::Mark;
use crate::schedule::{Random, Settings};
use crate::world::{SECOND, Time};

/// The true time at the start of a run, in milliseconds since 1970.
const START_MS: u64 = 1_800_000_000_000;

/// The largest error of a clock, and the longest outage.
const YEAR_MS: u64 = 365 * 24 * 3600 * 1000;

/// The time between two comparisons, and that while the cluster's time is unknown.
const INTERVAL_MS: u64 = 5000;
const RETRY_INTERVAL_MS: u64 = 1000;

/// The true time, and each member's view of it.
pub(super) struct WallClocks {
    random: Random,
    members: Vec<MemberClock>,
    /// The true time, in milliseconds since 1970.
    now_ms: u64,
    /// The time that has passed during outages, in addition to the simulated time.
    skipped_ms: u64,
    /// True while no member runs.
    is_down: bool,
    wrong_member: Option<usize>,
    /// The time by which that member's clock is ahead.
    error_ms: i64,
    /// The largest error so far that was too small for a comparison to detect.
    tolerated_ms: u64,
    /// Each member's stopwatch, which continues across restarts, and the moment of their readings.
    stopwatches: Vec<Stopwatch>,
    ticked: Moment,
}

/// The time in an entry, in milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timestamp {
    pub(super) ms: u64,
    /// True if the proposer claims that the voters agree on it.
    pub(super) is_agreed: bool,
    /// Its distance from the true time, beyond the error that no comparison can detect.
    pub(super) error_ms: u64,
    /// The lowest value that the product's promise allows. It follows from the true time.
    pub(super) min_ms: u64,
    /// The highest such value.
    pub(super) max_ms: u64,
}

/// The bounds of the time that a member can have measured since the start of the run. It may read
/// the cluster's time at any moment, and count on its monotonic clock from then on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stopwatch {
    /// A time that always follows the slower of the true time and the monotonic clock.
    pub(super) slow: Time,
    /// A time that always follows the faster one.
    pub(super) fast: Time,
    /// The largest error that the cluster's time can have had so far.
    pub(super) error: Time,
}

/// The start of a lease with a deadline.
#[derive(Clone, Debug)]
pub(super) struct Start {
    /// The proposer's time, in milliseconds since 1970.
    pub(super) ms: u64,
    /// The true time, in microseconds since 1970.
    pub(super) true_time: Time,
    pub(super) stopwatches: Vec<Stopwatch>,
}

#[derive(Clone, Copy, Default)]
struct MemberClock {
    clock: Clock,
    /// The true time of the next comparison.
    compare_at_ms: u64,
}

impl Timestamp {
    pub(super) fn exact(ms: u64) -> Self {
        Self { ms, is_agreed: true, error_ms: 0, min_ms: ms, max_ms: ms }
    }
}

impl Start {
    /// Returns whether the clocks of a member can show that `ttl` seconds have passed.
    pub(super) fn may_be_over(&self, ttl: i64, member: usize, now: Stopwatch) -> bool {
        let elapsed = now.fast - self.stopwatches[member].fast;
        self.deadline(ttl) <= self.true_time + elapsed + now.error
    }

    /// Returns the longest part of `ttl` seconds that can remain by the clocks of a member.
    pub(super) fn remaining_max(&self, ttl: i64, member: usize, now: Stopwatch) -> Time {
        let elapsed = now.slow - self.stopwatches[member].slow;
        (self.deadline(ttl) + now.error).saturating_sub(self.true_time + elapsed)
    }

    fn deadline(&self, ttl: i64) -> Time {
        self.ms * 1000 + ttl.cast_unsigned() * SECOND
    }
}

/// Advances the time, injects its faults, and runs the comparisons that are due.
pub(super) fn tick(cluster: &mut Cluster) {
    if cluster.every(5 * SECOND) {
        cluster.wall_clocks.jump();
    }

    let Cluster { wall_clocks: clocks, servers, model, marks, now, is_closing, .. } = cluster;
    let is_down = servers.iter().all(|server| server.process.is_none());
    if is_down && !clocks.is_down {
        model.jobs.on_outage();
        clocks.pass_outage();
    }
    clocks.is_down = is_down;
    clocks.now_ms = START_MS + clocks.skipped_ms + now.at / 1000;
    clocks.advance_stopwatches(now);

    for member in 0..servers.len() {
        if !is_active(&servers[member]) || clocks.now_ms < clocks.members[member].compare_at_ms {
            continue;
        }

        // At the end of a run, no reading is lost any more, but the wrong clock stays wrong.
        let mut peers = Vec::from_iter((0..servers.len()).filter(|peer| *peer != member));
        if !*is_closing {
            peers.retain(|peer| is_active(&servers[*peer]) && clocks.random.below(8) > 0);
        }
        clocks.compare(member, &peers);

        let deviation_ms = clocks.members[member].clock.deviation_ms().unsigned_abs();
        if CLOCK_TOLERANCE < Duration::from_millis(deviation_ms) {
            marks.hit(Mark::WallClockDiffered);
        }
    }
}

impl WallClocks {
    pub(super) fn new(settings: &Settings, seed: u64) -> Self {
        let mut random = Random::new(seed, 55);
        let wrong_member = (settings.members >= 3).then(|| random.index(settings.members));

        let mut clocks = Self {
            random,
            members: vec![MemberClock::default(); settings.all()],
            now_ms: START_MS,
            skipped_ms: 0,
            is_down: true,
            wrong_member,
            error_ms: 0,
            tolerated_ms: 0,
            stopwatches: vec![Stopwatch::default(); settings.all()],
            ticked: Moment { at: 0, clocks: vec![0; settings.all()] },
        };
        clocks.jump();
        clocks
    }

    pub(super) fn on_start(&mut self, member: usize) {
        self.members[member] = MemberClock::default();
    }

    /// Returns the time of a call that needs no comparison of the clocks.
    pub(super) fn true_time(&self) -> Timestamp {
        Timestamp { is_agreed: false, ..Timestamp::exact(self.now_ms) }
    }

    /// Returns a member's time for topics, once it has compared the clocks.
    pub(super) fn estimate(&self, member: usize) -> Option<Duration> {
        self.members[member].clock.estimate(self.uptime())
    }

    /// Returns a member's time, if the voters agree on it.
    pub(super) fn agreed(&self, member: usize) -> Option<Duration> {
        self.members[member].clock.now(self.uptime())
    }

    /// Returns the start that a member gives a lease, if the voters agree on the time.
    pub(super) fn start(&self, member: usize) -> Option<Start> {
        Some(Start {
            ms: u64::try_from(self.agreed(member)?.as_millis()).expect("a time fits"),
            true_time: (START_MS + self.skipped_ms) * 1000 + self.ticked.at,
            stopwatches: self.stopwatches.clone(),
        })
    }

    pub(super) fn stopwatch(&self, member: usize) -> Stopwatch {
        Stopwatch { error: self.tolerated_ms * 1000, ..self.stopwatches[member] }
    }

    /// Returns the time that a member puts into an entry.
    pub(super) fn timestamp(&self, member: usize) -> Timestamp {
        let Reading { at, wall, .. } = self.read(member);
        let shared = self.members[member].clock.now(at);
        let estimate = self.estimate(member);
        let ms = u64::try_from(estimate.unwrap_or(wall).as_millis()).expect("a time fits");

        // Without a majority's time, a member uses the earliest clock, which may be far behind.
        // Before its first comparison, it has only its own.
        Timestamp {
            ms,
            is_agreed: shared.is_some(),
            error_ms: ms.abs_diff(self.now_ms).saturating_sub(self.tolerated_ms),
            min_ms: if shared.is_some() { self.now_ms - self.tolerated_ms } else { 0 },
            max_ms: if estimate.is_some() { self.now_ms + self.tolerated_ms } else { u64::MAX },
        }
    }

    /// Returns the timestamp of a random member that serves clients, if there is one.
    pub(super) fn any_timestamp(&mut self, servers: &[Server]) -> Option<Timestamp> {
        let member = self.any_member(servers)?;
        Some(self.timestamp(member))
    }

    /// Returns a random member that serves clients, if there is one.
    pub(super) fn any_member(&mut self, servers: &[Server]) -> Option<usize> {
        let is_serving =
            |member: &usize| is_active(&servers[*member]) && self.estimate(*member).is_some();
        let serving = Vec::from_iter((0..servers.len()).filter(is_serving));

        serving.get(self.random.index(serving.len())).copied()
    }

    fn advance_stopwatches(&mut self, now: &Moment) {
        let passed = now.at - self.ticked.at;
        for (member, stopwatch) in self.stopwatches.iter_mut().enumerate() {
            let measured = now.since(&self.ticked, member);
            stopwatch.slow += passed.min(measured);
            stopwatch.fast += passed.max(measured);
        }
        self.ticked.advance(now.at, now.clocks.iter().copied());
    }

    /// Lets the time of an outage pass. The wrong clock usually stands still meanwhile, as it does
    /// with an empty battery.
    fn pass_outage(&mut self) {
        let outage_ms = self.random.magnitude(1, YEAR_MS);
        self.skipped_ms += outage_ms;
        for stopwatch in &mut self.stopwatches {
            stopwatch.slow += outage_ms * 1000;
            stopwatch.fast += outage_ms * 1000;
        }

        let is_detectable = CLOCK_TOLERANCE < Duration::from_millis(outage_ms);
        if is_detectable && self.random.below(4) > 0 {
            self.error_ms = -outage_ms.cast_signed();
        }
    }

    /// Gives the wrong clock a new error. Few are within the tolerance, as those weaken the checks.
    fn jump(&mut self) {
        let size_ms = self.random.magnitude(1000, YEAR_MS);
        if self.wrong_member.is_some() && Duration::from_millis(size_ms) <= CLOCK_TOLERANCE {
            self.tolerated_ms = self.tolerated_ms.max(size_ms);
        }
        self.error_ms = size_ms.cast_signed() * [-1, 0, 1][self.random.index(3)];
    }

    fn compare(&mut self, member: usize, peers: &[usize]) {
        // A member has just reached a majority when it first compares, so some peer answers.
        let is_first = self.estimate(member).is_none();
        if is_first && peers.is_empty() && self.wrong_member == Some(member) {
            return;
        }

        let own = self.read(member);
        let readings = Vec::from_iter(peers.iter().map(|peer| self.read(*peer)));
        let voters = Voters { count: self.members.len(), includes_self: true };

        let MemberClock { clock, compare_at_ms } = &mut self.members[member];
        clock.compare(own, &readings, voters);
        let interval_ms = if clock.now(own.at).is_some() { INTERVAL_MS } else { RETRY_INTERVAL_MS };
        *compare_at_ms = self.now_ms + interval_ms;
    }

    fn read(&self, member: usize) -> Reading {
        let error_ms = if self.wrong_member == Some(member) { self.error_ms } else { 0 };
        let wall = Duration::from_millis(self.now_ms.saturating_add_signed(error_ms));

        let at = self.uptime();
        Reading { at, wall, shared: self.members[member].clock.confirmed(at) }
    }

    fn uptime(&self) -> Duration {
        Duration::from_millis(self.now_ms - START_MS)
    }
}

fn is_active(server: &Server) -> bool {
    server.process.is_some_and(|process| !process.is_paused)
}
