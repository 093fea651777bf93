//! The valid ranges of numeric settings, and the constraints between them.

use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Result, ensure};
use quorate_node::{COMMAND_BYTES_MAX, LeaseConfig, SnapshotPolicy, Timing, UpgradePolicy};
use quorate_server::ServerConfig;

/// The valid range of `--election-timeout`.
const ELECTION_TIMEOUT_MS: RangeInclusive<u64> = 10..=50_000;

/// The default of `--clock-drift-max`, in thousandths, so 10 %. Real clocks drift far less, even
/// while NTP adjusts them. The resulting margin on a lease is still too small to delay an election.
const CLOCK_DRIFT_DEFAULT: u32 = 100;

/// The valid range of `--max-request-bytes`. The proposed command is slightly larger than its
/// request, so the range leaves a margin.
pub(super) const REQUEST_BYTES: RangeInclusive<usize> = 1..=COMMAND_BYTES_MAX - 1024 * 1024;

/// The minimum of `--snapshot-log-bytes`.
const SNAPSHOT_LOG_BYTES_MIN: u64 = 4096;

/// The valid range of `--client-timeout`. A value outside it was probably written in the wrong
/// unit.
const CLIENT_TIMEOUT_MS: RangeInclusive<u64> = 10..=3_600_000;

pub(super) fn request_bytes(given: Option<usize>) -> Result<usize> {
    let bytes = given.unwrap_or(ServerConfig::REQUEST_BYTES_MAX);
    ensure!(
        REQUEST_BYTES.contains(&bytes),
        "--max-request-bytes is {bytes}; it must be between {} and {}",
        REQUEST_BYTES.start(),
        REQUEST_BYTES.end(),
    );
    Ok(bytes)
}

/// Returns the timeout of client requests. The default covers an election plus the request itself.
pub(super) fn client_timeout(given: Option<u64>, timing: Timing) -> Result<Duration> {
    let Some(given) = given else {
        return Ok(Duration::from_secs(5) + timing.election_timeout_max);
    };
    ensure!(
        CLIENT_TIMEOUT_MS.contains(&given),
        "--client-timeout is {given} ms; it must be between {} and {} ms",
        CLIENT_TIMEOUT_MS.start(),
        CLIENT_TIMEOUT_MS.end(),
    );
    Ok(Duration::from_millis(given))
}

/// Returns the quota. As in etcd, 0 selects the default, and a negative number disables the quota.
pub(super) fn quota(given: Option<i64>) -> Option<u64> {
    given.filter(|bytes| *bytes != 0).map(|bytes| u64::try_from(bytes).unwrap_or(u64::MAX))
}

/// Returns the threshold for slow requests. As in etcd, 0 selects the default.
pub(super) fn slow_threshold(given: Option<Duration>) -> Duration {
    given.filter(|given| !given.is_zero()).unwrap_or(ServerConfig::SLOW_REQUEST_THRESHOLD)
}

/// Returns the Raft timers. The arguments are in milliseconds.
pub(super) fn timing(
    heartbeat: Option<u64>,
    election: Option<u64>,
    election_max: Option<u64>,
) -> Result<Timing> {
    let heartbeat = heartbeat.unwrap_or(100);
    let election = election.unwrap_or(1000);
    ensure!(
        ELECTION_TIMEOUT_MS.contains(&election),
        "--election-timeout is {election} ms; it must be between {} and {} ms",
        ELECTION_TIMEOUT_MS.start(),
        ELECTION_TIMEOUT_MS.end(),
    );
    ensure!(heartbeat > 0, "--heartbeat-interval is 0; it must be at least 1 ms");
    ensure!(
        heartbeat.saturating_mul(3) <= election,
        "--election-timeout is {election} ms, less than three times --heartbeat-interval of \
         {heartbeat} ms; raise one or lower the other; otherwise healthy leaders lose their \
         leadership",
    );
    let timing = Timing::new(Duration::from_millis(heartbeat), Duration::from_millis(election));
    let Some(max) = election_max else { return Ok(timing) };
    ensure!(
        election < max,
        "--election-timeout-max is {max} ms, not above --election-timeout of {election} ms; set it \
         to twice that; otherwise all members start elections at once and split the votes",
    );
    let max_limit = 2 * ELECTION_TIMEOUT_MS.end();
    ensure!(
        max <= max_limit,
        "--election-timeout-max is {max} ms; it must be at most {max_limit} ms",
    );
    Ok(Timing { election_timeout_max: Duration::from_millis(max), ..timing })
}

pub(super) fn snapshots(
    log_bytes: Option<u64>,
    trailing_bytes: Option<u64>,
) -> Result<SnapshotPolicy> {
    let default = SnapshotPolicy::default();
    let log_bytes = log_bytes.unwrap_or(default.log_bytes);
    ensure!(
        log_bytes >= SNAPSHOT_LOG_BYTES_MIN,
        "--snapshot-log-bytes is {log_bytes}; it must be at least {SNAPSHOT_LOG_BYTES_MIN}, or the \
         member would create snapshots continuously",
    );
    Ok(SnapshotPolicy {
        log_bytes,
        trailing_bytes: trailing_bytes.unwrap_or(default.trailing_bytes),
        ..default
    })
}

/// Returns the lease configuration, if leases are enabled. Repeats the checks of the Raft core, so
/// that the errors can name the flags.
pub(super) fn lease(
    duration: Option<u64>,
    drift: Option<u32>,
    timing: Timing,
) -> Result<Option<LeaseConfig>> {
    let Some(milliseconds) = duration else {
        ensure!(
            drift.is_none(),
            "--clock-drift-max applies only to leases; set --lease-duration too, or remove it"
        );
        return Ok(None);
    };
    let duration = Duration::from_millis(milliseconds);
    let clock_drift_max = drift.unwrap_or(CLOCK_DRIFT_DEFAULT);
    let lease = LeaseConfig { duration, clock_drift_max };
    ensure!(
        clock_drift_max <= 1000,
        "--clock-drift-max is {clock_drift_max} thousandths; it must be at most 1000; do not use \
         leases with clocks that drift more",
    );
    ensure!(
        timing.heartbeat_interval < duration,
        "--lease-duration is {milliseconds} ms, not above --heartbeat-interval of {:?}, so the \
         lease would expire before it is renewed; raise it to several heartbeat intervals",
        timing.heartbeat_interval,
    );
    ensure!(
        lease.support() < timing.election_timeout,
        "--lease-duration is {milliseconds} ms; with a clock drift of {clock_drift_max} \
         thousandths that is {:?}, which must be below --election-timeout of {:?}; lower one or \
         raise the other",
        lease.support(),
        timing.election_timeout,
    );
    Ok(Some(lease))
}

/// Returns the delay before an upgrade is finalized, or `None` if the operator finalizes it.
pub(super) fn upgrade_delay(text: Option<&str>) -> Result<Option<Duration>> {
    match text {
        None => Ok(UpgradePolicy::default().delay),
        Some("never") => Ok(None),
        Some("0" | "0s") => Ok(Some(Duration::ZERO)),
        Some(text) => crate::duration::parse_with_unit(text).map(Some).map_err(|_| {
            anyhow::anyhow!(
                "--upgrade-delay is '{text}'; use 0, 'never', or a duration such as 168h"
            )
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_and_negative_numbers_have_the_meanings_of_etcd() {
        assert_eq!([0, -1, 5].map(Some).map(quota), [None, Some(u64::MAX), Some(5)]);
        let given = [0, 5].map(Duration::from_millis).map(Some);
        assert_eq!(given.map(|it| slow_threshold(it).as_millis()), [300, 5]);
    }

    #[test]
    fn timers_that_contradict_each_other_are_rejected() {
        assert_eq!(timing(None, None, None).unwrap(), Timing::default());
        let reason =
            |heartbeat, election, max| timing(heartbeat, election, max).unwrap_err().to_string();
        assert!(reason(Some(400), None, None).contains("less than three times"));
        assert!(reason(Some(0), None, None).contains("at least 1 ms"));
        assert!(reason(None, Some(60_000), None).contains("between 10 and 50000"));
        assert!(reason(None, None, Some(1000)).contains("split the votes"));
        assert!(reason(None, None, Some(100_001)).contains("at most 100000"));
    }

    #[test]
    fn elections_from_100_ms_to_30_s_can_be_configured() {
        for (heartbeat, min, max) in [(30, 100, 200), (1000, 15_000, 30_000)] {
            let timing = timing(Some(heartbeat), Some(min), Some(max)).unwrap();
            assert_eq!(timing.election_timeout, Duration::from_millis(min));
            assert_eq!(timing.election_timeout_max, Duration::from_millis(max));
            assert_eq!(timing.check(), Ok(()));
        }
    }

    #[test]
    fn the_client_timeout_covers_an_election_unless_it_is_given() {
        let timing = Timing::default();
        assert_eq!(client_timeout(None, timing).unwrap(), Duration::from_secs(7));
        assert_eq!(client_timeout(Some(800), timing).unwrap(), Duration::from_millis(800));
        let reason = client_timeout(Some(1), timing).unwrap_err().to_string();
        assert!(reason.contains("between 10 and 3600000"), "{reason}");
    }

    #[test]
    fn leases_are_off_by_default_and_bounded_by_the_election_timeout() {
        let lease = |duration, drift| lease(duration, drift, Timing::default());
        assert_eq!(lease(None, None).unwrap(), None);
        let expected = LeaseConfig { duration: Duration::from_millis(800), clock_drift_max: 100 };
        assert_eq!(lease(Some(800), None).unwrap(), Some(expected));
        let reason = |duration, drift| lease(duration, drift).unwrap_err().to_string();
        assert!(reason(None, Some(10)).contains("set --lease-duration too"));
        assert!(reason(Some(800), Some(1001)).contains("at most 1000"));
        assert!(reason(Some(100), None).contains("not above --heartbeat-interval"));
        assert!(reason(Some(910), None).contains("1.001s, which must be below --election-timeout"));
    }
}
