//! The timers of Raft and of client requests, and the constraints between them.
//!
//! The checks repeat those of the Raft core, so that the problems can name the settings.

use std::ops::RangeInclusive;
use std::time::Duration;

use quorate_node::Timing;
use quorate_node::internal::LeaseConfig;
use quorate_server::MemberSettings;

use crate::{Problem, Problems, Settings};

/// The valid range of `--election-timeout`.
pub(crate) const ELECTION_TIMEOUT_MS: RangeInclusive<u64> = 10..=50_000;

/// The highest `--election-timeout-max`, which is the default for the highest `--election-timeout`.
const ELECTION_TIMEOUT_MAX_MS_MAX: u64 = 2 * *ELECTION_TIMEOUT_MS.end();

/// The maximum of `--clock-drift-max`, in thousandths.
const CLOCK_DRIFT_MAX: u32 = 1000;

/// The valid range of `--client-timeout`. A value outside it was probably written in the wrong
/// unit.
const CLIENT_TIMEOUT_MS: RangeInclusive<u64> = 10..=3_600_000;

/// The timers as they were given. The durations are in milliseconds.
#[derive(Clone, Copy, Default)]
pub(super) struct Timers {
    heartbeat_interval: Option<u64>,
    election_timeout: Option<u64>,
    election_timeout_max: Option<u64>,
    lease_duration: Option<u64>,
    clock_drift_max: Option<u32>,
    client_timeout: Option<u64>,
}

/// The timers after their check.
#[derive(Debug)]
pub(super) struct ValidTimers {
    pub(super) timing: Timing,
    pub(super) lease: Option<LeaseConfig>,
    pub(super) client_timeout: Duration,
}

impl Timers {
    pub(super) fn of(settings: &Settings) -> Self {
        Self {
            heartbeat_interval: settings.heartbeat_interval,
            election_timeout: settings.election_timeout,
            election_timeout_max: settings.election_timeout_max,
            lease_duration: settings.lease_duration,
            clock_drift_max: settings.clock_drift_max,
            client_timeout: settings.client_timeout,
        }
    }

    /// Checks the timers, and replaces faulty ones with their defaults.
    pub(super) fn check(&self, problems: &mut Problems) -> ValidTimers {
        let timing = self.timing(problems);

        // The bounds of a lease follow from the other timers.
        let mut lease = problems.check(self.lease()).flatten();
        if let (Some(config), Some(timing)) = (lease, timing) {
            lease = problems.check(self.fit_lease(config, timing));
        }

        let timing = timing.unwrap_or_default();
        let client_timeout = problems.check(self.client_timeout()).flatten();
        let client_timeout =
            client_timeout.unwrap_or(MemberSettings::REQUEST_TIME + timing.election_timeout_max);

        ValidTimers { timing, lease, client_timeout }
    }

    /// Returns the Raft timers, unless one of them is faulty.
    fn timing(&self, problems: &mut Problems) -> Option<Timing> {
        let election =
            self.election_timeout.unwrap_or(in_millis(Timing::default().election_timeout));
        let election = problems.check(within("election-timeout", election, ELECTION_TIMEOUT_MS))?;

        let heartbeat = problems.check(self.heartbeat_interval(election));
        let election_max = problems.check(self.election_timeout_max(election));

        let mut timing = Timing::new(heartbeat?, Duration::from_millis(election));
        if let Some(election_max) = election_max? {
            timing.election_timeout_max = election_max;
        }
        Some(timing)
    }

    /// Returns the heartbeat interval for an election timeout of `election` milliseconds.
    fn heartbeat_interval(&self, election: u64) -> Result<Duration, Problem> {
        let default = in_millis(Timing::default().heartbeat_interval);
        let heartbeat = self.heartbeat_interval.unwrap_or(default);

        if heartbeat == 0 {
            let cause = "--heartbeat-interval is 0";
            return Err(Problem::new("heartbeat-interval", cause, "it must be at least 1 ms"));
        }

        if heartbeat.saturating_mul(3) > election {
            return Err(Problem::new(
                "heartbeat-interval",
                format!(
                    "--election-timeout is {election} ms, less than three times \
                     --heartbeat-interval of {heartbeat} ms"
                ),
                "raise one or lower the other; otherwise healthy leaders lose their leadership",
            )
            .involving("election-timeout"));
        }

        Ok(Duration::from_millis(heartbeat))
    }

    /// Validates and returns the upper bound, if one is set, for an election timeout of `election`
    /// milliseconds.
    fn election_timeout_max(&self, election: u64) -> Result<Option<Duration>, Problem> {
        let Some(max) = self.election_timeout_max else { return Ok(None) };

        if max <= election {
            return Err(Problem::new(
                "election-timeout-max",
                format!(
                    "--election-timeout-max is {max} ms, not above --election-timeout \
                     of {election} ms"
                ),
                "set it to twice that; otherwise all members start elections at once and split \
                 the votes",
            )
            .involving("election-timeout"));
        }

        if max > ELECTION_TIMEOUT_MAX_MS_MAX {
            return Err(Problem::new(
                "election-timeout-max",
                format!("--election-timeout-max is {max} ms"),
                format!("it must be at most {ELECTION_TIMEOUT_MAX_MS_MAX} ms"),
            ));
        }

        Ok(Some(Duration::from_millis(max)))
    }

    /// Returns the lease configuration, if leases are enabled. Fails if the clock drift is too
    /// large, or is set without leases.
    fn lease(&self) -> Result<Option<LeaseConfig>, Problem> {
        let Some(millis) = self.lease_duration else {
            if self.clock_drift_max.is_none() {
                return Ok(None);
            }
            return Err(Problem::new(
                "lease-duration",
                "--clock-drift-max applies only to leases",
                "set --lease-duration too, or remove it",
            )
            .involving("clock-drift-max"));
        };

        let clock_drift_max = self.clock_drift_max.unwrap_or(Settings::CLOCK_DRIFT_DEFAULT);
        if clock_drift_max > CLOCK_DRIFT_MAX {
            return Err(Problem::new(
                "clock-drift-max",
                format!("--clock-drift-max is {clock_drift_max} thousandths"),
                format!(
                    "it must be at most {CLOCK_DRIFT_MAX}; do not use leases with clocks that \
                     drift more"
                ),
            ));
        }

        Ok(Some(LeaseConfig { duration: Duration::from_millis(millis), clock_drift_max }))
    }

    /// Returns `lease` if it outlasts a heartbeat interval, and ends before an election can begin.
    fn fit_lease(&self, lease: LeaseConfig, timing: Timing) -> Result<LeaseConfig, Problem> {
        let Timing { heartbeat_interval, election_timeout, .. } = timing;
        let millis = lease.duration.as_millis();

        if lease.duration <= heartbeat_interval {
            let cause = format!(
                "--lease-duration is {millis} ms, not above --heartbeat-interval of \
                 {heartbeat_interval:?}, so the lease would expire before it is renewed"
            );
            let remedy = "raise it to several heartbeat intervals";
            return Err(
                Problem::new("lease-duration", cause, remedy).involving("heartbeat-interval")
            );
        }

        if lease.support() >= election_timeout {
            let cause = format!(
                "--lease-duration is {millis} ms; with a clock drift of {} thousandths that \
                 is {:?}, which must be below --election-timeout of {election_timeout:?}",
                lease.clock_drift_max,
                lease.support(),
            );
            let problem = Problem::new("lease-duration", cause, "lower one or raise the other");
            return Err(problem.involving("election-timeout").involving("clock-drift-max"));
        }

        Ok(lease)
    }

    /// Returns the given timeout of client requests.
    fn client_timeout(&self) -> Result<Option<Duration>, Problem> {
        let Some(millis) = self.client_timeout else { return Ok(None) };

        let millis = within("client-timeout", millis, CLIENT_TIMEOUT_MS)?;
        Ok(Some(Duration::from_millis(millis)))
    }
}

/// Returns a default in the unit of the flags.
fn in_millis(default: Duration) -> u64 {
    u64::try_from(default.as_millis()).expect("a default timer is short")
}

/// Returns `millis` if it is in the valid `range` of the setting.
fn within(name: &str, millis: u64, range: RangeInclusive<u64>) -> Result<u64, Problem> {
    if range.contains(&millis) {
        return Ok(millis);
    }

    Err(Problem::new(
        name,
        format!("--{name} is {millis} ms"),
        format!("it must be between {} and {} ms", range.start(), range.end()),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sources::tests::run;

    fn timers(flags: &str) -> Result<ValidTimers, Problems> {
        let settings = run(&format!("quorate serve {flags}"))?.flags.settings;

        let mut problems = Problems::default();
        let timers = Timers::of(&settings).check(&mut problems);
        problems.into_result(timers)
    }

    fn assert_rejected(flags: &str, reason: &str) {
        let error = timers(flags).unwrap_err().to_string();
        assert!(error.contains(reason) && error.lines().count() == 1, "{flags}: {error}");
    }

    #[test]
    fn timers_that_contradict_each_other_are_rejected() {
        assert_eq!(timers("").unwrap().timing, Timing::default());

        assert_rejected("--heartbeat-interval 400", "less than three times --heartbeat-interval");
        assert_rejected("--heartbeat-interval 0", "at least 1 ms");
        assert_rejected("--election-timeout 9", "between 10 and 50000");
        assert_rejected("--election-timeout 60000", "between 10 and 50000");
        assert_rejected("--election-timeout-max 1000", "split the votes");
        assert_rejected("--election-timeout-max 100001", "at most 100000");
    }

    #[test]
    fn elections_from_100_ms_to_30_s_can_be_configured() {
        for (heartbeat, min, max) in [(30, 100, 200), (1000, 15_000, 30_000)] {
            let flags = format!(
                "--heartbeat-interval {heartbeat} --election-timeout {min} \
                 --election-timeout-max {max}"
            );
            let timing = timers(&flags).unwrap().timing;

            assert_eq!(timing.election_timeout, Duration::from_millis(min));
            assert_eq!(timing.election_timeout_max, Duration::from_millis(max));
            assert_eq!(timing.check(), Ok(()));
        }
    }

    #[test]
    fn the_client_timeout_covers_an_election_unless_it_is_given() {
        assert_eq!(timers("").unwrap().client_timeout, Duration::from_secs(7));
        assert_eq!(timers("--client-timeout 800").unwrap().client_timeout.as_millis(), 800);
        assert_rejected("--client-timeout 1", "between 10 and 3600000");
    }

    #[test]
    fn leases_are_off_by_default_and_bounded_by_the_election_timeout() {
        assert_eq!(timers("").unwrap().lease, None);

        let expected = LeaseConfig { duration: Duration::from_millis(800), clock_drift_max: 100 };
        assert_eq!(timers("--lease-duration 800").unwrap().lease, Some(expected));

        assert_rejected("--clock-drift-max 10", "set --lease-duration too");
        assert_rejected("--lease-duration 800 --clock-drift-max 1001", "at most 1000");
        assert_rejected("--lease-duration 100", "not above --heartbeat-interval");
        assert_rejected("--lease-duration 910", "1.001s, which must be below --election-timeout");
    }
}
