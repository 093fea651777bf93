//! Checks that a client with all endpoints recovers in time from a member with a faulty disk.
//!
//! A call is *disturbed* if it fails, or if it needs more than half of the time limit. The rule is
//! that no disturbed call lasts past the limit. Afterwards, each activity must still succeed.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use anyhow::{Result, bail};

/// The minimum time for which the client is observed after the limit.
const OBSERVATION: Duration = Duration::from_secs(3);

/// The successful calls that each activity needs after the limit. They reach every member in turn.
const SUCCESSES_MIN: usize = 10;

/// A part of the client's work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    Write,
    Read,
    /// A wait until all watchers have received an acknowledged write.
    Watch,
    /// An acquisition or a release of a lock.
    Lock,
    /// A renewal of a lease.
    Renew,
}

impl Activity {
    const ALL: [Self; 5] = [Self::Write, Self::Read, Self::Watch, Self::Lock, Self::Renew];
}

/// A call of the application, including the client's own retries. Times are relative to the start
/// of the client.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) activity: Activity,
    pub(crate) invoked: Duration,
    /// The time of the result, or `None` while the call waits.
    pub(crate) returned: Option<Duration>,
    pub(crate) error: Option<String>,
}

/// The rule for one fault.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rule {
    /// The time at which the fault first affected the member.
    pub(crate) fault: Duration,
    /// The time after the fault from which the client must work again.
    pub(crate) limit: Duration,
}

impl Rule {
    /// Returns the time that the client needed to recover, or `None` if the observation must
    /// continue. The fault must have lasted until `now`.
    pub(crate) fn check(self, calls: &[Call], now: Duration) -> Result<Option<Duration>> {
        let deadline = self.fault + self.limit;
        let latency_max = self.limit / 2;
        let end = |call: &Call| call.returned.unwrap_or(now);
        let is_disturbed =
            |call: &&Call| call.error.is_some() || call.invoked + latency_max < end(call);
        let disturbed = || calls.iter().filter(is_disturbed);
        let mut late: BTreeMap<Activity, Vec<&Call>> = BTreeMap::new();
        for call in disturbed().filter(|call| deadline < end(call)) {
            late.entry(call.activity).or_default().push(call);
        }
        // The whole observation is awaited, so that the error names every affected activity.
        if now < deadline + OBSERVATION {
            return Ok(None);
        }
        if !late.is_empty() {
            let lines: String = late.values().map(|calls| self.describe(calls)).collect();
            bail!("{:?} after the fault, the client had not recovered:{lines}", self.limit);
        }
        // A call of the observation that still waits may be stuck.
        let is_open =
            |call: &Call| call.returned.is_none() && call.invoked < deadline + OBSERVATION;
        let has_successes = |activity: &Activity| {
            let own = calls.iter().filter(|call| call.activity == *activity);
            let later = own.filter(|call| deadline < call.invoked && call.returned.is_some());
            SUCCESSES_MIN <= later.count()
        };
        if calls.iter().any(is_open) || !Activity::ALL.iter().all(has_successes) {
            return Ok(None);
        }
        Ok(Some(disturbed().map(end).max().unwrap_or_default().saturating_sub(self.fault)))
    }

    /// Returns a line about the disturbed calls of one activity.
    fn describe(self, calls: &[&Call]) -> String {
        let Call { activity, invoked, returned, error } = calls[0];
        let begun = invoked.as_secs_f32() - self.fault.as_secs_f32();
        let result = match (error, returned) {
            (Some(error), _) => format!("failed: {error}"),
            (None, Some(returned)) => format!("needed {:.1?}", returned.saturating_sub(*invoked)),
            (None, None) => "still waits".to_owned(),
        };
        let count = calls.len();
        format!(
            "\n{activity}: {count} failed or slow; the first began at {begun:.1} s and {result}"
        )
    }
}

impl fmt::Display for Activity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Write => "writes",
            Self::Read => "reads",
            Self::Watch => "watches",
            Self::Lock => "locks",
            Self::Renew => "renewals",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    /// The deadline is at 7 s, and the observation ends at 10 s.
    const RULE: Rule = Rule { fault: ms(2_000), limit: ms(5_000) };
    const NOW: Duration = ms(14_000);

    fn call(activity: Activity, invoked: u64, returned: Option<u64>, error: Option<&str>) -> Call {
        let invoked = ms(invoked);
        let returned = returned.map(ms);
        let error = error.map(str::to_owned);
        Call { activity, invoked, returned, error }
    }

    /// Returns quick, successful calls of all activities, and the `others`.
    fn sample(others: &[Call]) -> Vec<Call> {
        let quick = |at| Activity::ALL.map(|activity| call(activity, at, Some(at + 10), None));
        (0..10_000).step_by(100).flat_map(quick).chain(others.iter().cloned()).collect()
    }

    #[test]
    fn the_last_disturbed_call_within_the_limit_ends_the_recovery() {
        assert_eq!(RULE.check(&sample(&[]), NOW).unwrap(), Some(ms(0)));
        let failed = call(Activity::Write, 3_000, Some(3_500), Some("no space"));
        assert_eq!(RULE.check(&sample(&[failed]), NOW).unwrap(), Some(ms(1_500)));
        let slow = call(Activity::Lock, 1_000, Some(7_000), None);
        let tolerated = call(Activity::Read, 6_000, Some(8_500), None);
        assert_eq!(RULE.check(&sample(&[slow, tolerated]), NOW).unwrap(), Some(ms(5_000)));
    }

    #[test]
    fn one_disturbed_call_after_the_limit_is_refused() {
        for activity in Activity::ALL {
            for (bad, text) in [
                (
                    call(activity, 9_000, Some(9_010), Some("no space")),
                    "7.0 s and failed: no space",
                ),
                (call(activity, 6_990, Some(7_010), Some("timed out")), "failed: timed out"),
                (call(activity, 2_000, Some(7_010), None), "needed 5.0s"),
                (call(activity, 7_100, Some(9_700), None), "needed 2.6s"),
                (call(activity, 1_000, None, None), "-1.0 s and still waits"),
                (call(activity, 9_900, None, None), "still waits"),
            ] {
                let error = RULE.check(&sample(&[bad]), NOW).unwrap_err().to_string();
                let line = error.lines().nth(1).unwrap();
                assert!(line.starts_with(&format!("{activity}: 1 ")), "{error}");
                assert!(line.ends_with(text) && error.lines().count() == 2, "{error}");
            }
        }
    }

    #[test]
    fn a_sample_without_enough_evidence_does_not_pass() {
        assert_eq!(RULE.check(&[], NOW).unwrap(), None);
        assert_eq!(RULE.check(&sample(&[]), ms(9_999)).unwrap(), None);
        let waiting = call(Activity::Read, 9_000, None, None);
        assert_eq!(RULE.check(&sample(&[waiting]), ms(10_500)).unwrap(), None);
        for activity in Activity::ALL {
            let mut calls = sample(&[]);
            calls.retain(|call| call.activity != activity || call.invoked < ms(7_500));
            assert_eq!(RULE.check(&calls, NOW).unwrap(), None, "{activity}");
        }
    }
}
