//! The comparison of the members' clocks. `quorate_state::time::Clock` makes the decisions.

use std::time::{Duration, UNIX_EPOCH};

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::RwLock;
use quorate_state::time::{CLOCK_TOLERANCE, Clock, Reading, Voters};
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::SetOnce;
use tokio::time::{sleep, timeout};

use super::LocalMember;

/// The peer call that requests a member's clocks. No protobuf message begins with a zero byte.
pub(crate) const CLOCK_CALL: Bytes = Bytes::from_static(b"\0clock");

/// The time between two comparisons, and that while the cluster's time is unknown.
const INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The longest round trip of a reading. The reading is wrong by at most that much.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// The unit to which a peer rounds its clocks down.
const RESOLUTION: Duration = Duration::from_millis(1);

/// The monotonic clock that also runs while the host sleeps. With `Instant`, the first writes
/// after a laptop wakes up would have the time at which it fell asleep.
#[cfg(target_os = "linux")]
const MONOTONIC_CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const MONOTONIC_CLOCK: ClockId = ClockId::Monotonic;

/// The cluster's time, as this member knows it. It begins unknown.
#[derive(Debug)]
pub(crate) struct SharedClock {
    clock: RwLock<Clock>,
    host: HostClock,
    /// The signal for [`Clock::has_compared`].
    pub(super) compared: SetOnce<()>,
}

/// The source of a member's wall clock and monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HostClock {
    System,
    /// The clock of the runtime, which a test can pause.
    #[cfg(feature = "testing")]
    Runtime,
}

impl SharedClock {
    pub(crate) fn new(host: HostClock) -> Self {
        Self { clock: RwLock::default(), host, compared: SetOnce::new() }
    }

    /// Returns the time since 1970, if this member knows it.
    pub(crate) fn now(&self) -> Option<Duration> {
        self.clock.read().now(self.host.uptime())
    }

    /// Returns the time for takes, retries and expiries. See [`Clock::estimate`].
    pub(crate) fn estimate(&self) -> Option<Duration> {
        self.clock.read().estimate(self.host.uptime())
    }

    /// Returns the cluster's time, or else that of this host. It never selects a past state.
    pub(crate) fn best_time(&self) -> Duration {
        self.now().unwrap_or_else(|| self.host.wall())
    }

    /// Returns the milliseconds by which the cluster's time is ahead of this host, if it is known.
    pub(crate) fn offset_ms(&self) -> Option<i64> {
        let signed_millis = |time: Duration| i64::try_from(time.as_millis()).ok();
        Some(signed_millis(self.now()?)? - signed_millis(self.host.wall())?)
    }

    /// Returns the later one of this host's clock and that of its only peer.
    pub(crate) fn latest_wall(&self) -> Duration {
        let behind_ms = self.deviation_ms().min(0).unsigned_abs();
        self.read().wall + Duration::from_millis(behind_ms)
    }

    /// Returns the milliseconds by which this host's clock is ahead of the cluster's time.
    pub(crate) fn deviation_ms(&self) -> i64 {
        self.clock.read().deviation_ms()
    }

    /// Describes the difference between this host's clock and the others, if it is too large.
    pub(crate) fn warning(&self) -> Option<String> {
        let deviation_ms = self.deviation_ms();
        let difference = Duration::from_millis(deviation_ms.unsigned_abs());
        if difference <= CLOCK_TOLERANCE {
            return None;
        }

        let seconds = difference.as_secs();
        let direction = if deviation_ms < 0 { "behind" } else { "ahead of" };
        let reference = if self.now().is_some() {
            "the cluster's time; synchronize it"
        } else {
            "another member's, and they have no agreed time; synchronize the wrong one"
        };
        Some(format!("the clock is {seconds} s {direction} {reference}"))
    }

    /// Answers [`CLOCK_CALL`] with the wall clock and the cluster's time or 0, in milliseconds.
    pub(crate) fn answer(&self) -> Bytes {
        let Reading { wall, shared, .. } = self.read();
        [encode_millis(wall), encode_millis(shared.unwrap_or_default())].concat().into()
    }

    /// Reads this host's clocks, and the cluster's time if a peer may adopt it.
    fn read(&self) -> Reading {
        let wall = self.host.wall();
        let at = self.host.uptime();
        Reading { at, wall, shared: self.clock.read().confirmed(at) }
    }

    /// Returns true if these readings would give a time to a member that has none.
    fn can_know_time(&self, peers: &[Reading], voters: Voters) -> bool {
        let mut trial = Clock::default();
        trial.compare(self.read(), peers, voters);
        trial.now(self.host.uptime()).is_some()
    }

    /// Updates the cluster's time from the readings of `peers`.
    fn compare(&self, peers: &[Reading], voters: Voters) {
        let own = self.read();
        let mut clock = self.clock.write();
        clock.compare(own, peers, voters);

        if clock.has_compared() {
            self.compared.set(()).ok();
        }
    }
}

impl LocalMember {
    /// Compares the clocks until the member stops, and logs a difference when it begins.
    pub(crate) async fn follow_clocks(&self) {
        self.lifecycle.caught_up.wait().await;

        let mut was_wrong = false;
        loop {
            let warning = self.clock.warning();
            if !was_wrong && let Some(warning) = &warning {
                tracing::warn!("{warning}");
            }
            was_wrong = warning.is_some();

            let interval = if self.clock.now().is_some() { INTERVAL } else { RETRY_INTERVAL };
            sleep(interval).await;
            self.compare_clocks().await;
        }
    }

    /// Asks the voters for their clocks, and adopts the time on which they agree.
    pub(crate) async fn compare_clocks(&self) {
        let Ok(mut members) = self.node.members().await else { return };
        members.retain(|member| member.is_voter);

        let mut peers = Vec::from_iter(members.iter().map(|member| member.id));
        let includes_self = peers.contains(&self.identity.id);
        let voters = Voters { count: peers.len(), includes_self };
        peers.retain(|peer| *peer != self.identity.id);

        let readings = self.read_peer_clocks(&peers, voters).await;
        self.clock.compare(&readings, voters);
    }

    /// Returns the clocks of the `peers` that answer in time.
    async fn read_peer_clocks(&self, peers: &[u64], voters: Voters) -> Vec<Reading> {
        let is_first = self.clock.now().is_none();
        let mut calls: FuturesUnordered<_> =
            peers.iter().map(|peer| self.read_clock(*peer)).collect();

        let mut readings = Vec::new();
        while let Some(reading) = calls.next().await {
            readings.extend(reading);

            // Clients wait for the first comparison, so it must not wait for a peer that is down.
            if is_first && self.clock.can_know_time(&readings, voters) {
                break;
            }
        }
        readings
    }

    /// Requests a peer's clocks. Returns `None` unless a valid answer arrives in time.
    async fn read_clock(&self, peer: u64) -> Option<Reading> {
        let sent = self.clock.read();
        let call = self.node.call(peer, CLOCK_CALL);
        let Ok(Ok(mut answer)) = timeout(ROUND_TRIP_MAX, call).await else { return None };

        // A pause of this process can delay the answer without a timeout.
        let round_trip = self.clock.host.uptime() - sent.at;
        if round_trip > ROUND_TRIP_MAX {
            return None;
        }

        let wall = Duration::from_millis(answer.try_get_u64().ok()?);
        let shared = Duration::from_millis(answer.try_get_u64().ok()?);
        let shared = if shared.is_zero() { None } else { Some(shared) };

        // If the own clock has shown the same time during the round trip, no difference can be
        // measured. Assuming the middle would let a slow answer shift the time of equal clocks.
        let until_equal = (wall + RESOLUTION).checked_sub(sent.wall);
        let until_equal = until_equal.filter(|elapsed| *elapsed <= round_trip + RESOLUTION);
        let at = match until_equal {
            Some(elapsed) => (sent.at + elapsed).saturating_sub(RESOLUTION),
            None => sent.at + round_trip / 2,
        };
        Some(Reading { at, wall, shared })
    }
}

impl HostClock {
    /// Returns the time since 1970.
    fn wall(self) -> Duration {
        match self {
            Self::System => UNIX_EPOCH.elapsed().unwrap_or_default(),
            #[cfg(feature = "testing")]
            Self::Runtime => runtime_wall(),
        }
    }

    /// Returns the time since the host has booted.
    fn uptime(self) -> Duration {
        match self {
            Self::System => Duration::try_from(clock_gettime(MONOTONIC_CLOCK)).unwrap_or_default(),
            #[cfg(feature = "testing")]
            Self::Runtime => runtime_wall(),
        }
    }
}

/// Returns the time since 1970 that corresponds to the clock of the current runtime.
#[cfg(feature = "testing")]
fn runtime_wall() -> Duration {
    use std::sync::LazyLock;
    use std::time::Instant;

    static ORIGIN: LazyLock<(Instant, Duration)> =
        LazyLock::new(|| (Instant::now(), HostClock::System.wall()));
    let (origin, origin_wall) = *ORIGIN;

    // A runtime may have been paused before the origin. One of the two differences is zero.
    let now = tokio::time::Instant::now().into_std();
    (origin_wall + now.duration_since(origin)).saturating_sub(origin.duration_since(now))
}

/// Encodes a time for the answer to [`CLOCK_CALL`].
fn encode_millis(time: Duration) -> [u8; 8] {
    u64::try_from(time.as_millis()).unwrap_or(0).to_be_bytes()
}
