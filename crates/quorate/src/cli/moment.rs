//! A point in the past, as a revision or as a time.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use quorate_backup::continuous::{self, Point, format_time};
use quorate_client::Client;
use quorate_client::internal::TimesResponse;
use quorate_config::duration;
use quorate_server::CLOCK_TOLERANCE;
use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::failure::Failure;
use crate::output::note;

/// The error for a text that is no moment.
const FORM: &str = "use a revision such as 41, an age such as '10m ago' or '2d ago', or a time \
                    with its zone, such as 2027-01-15T08:00:00Z or 2027-01-15T09:00:00+01:00";

/// The number of seconds by which a time may be in the future, because clocks differ.
const SKEW_MAX: u64 = 60;

/// A point in the history of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    Revision(i64),
    /// The start of a second since 1970.
    Time(u64),
}

/// A revision with its recorded time. Commands print it, so that a user can notice a wrong clock.
#[derive(Clone, Debug, Serialize)]
pub(super) struct DatedRevision {
    revision: i64,
    time: Option<String>,
}

impl DatedRevision {
    /// Asks a running cluster for the time of a revision.
    async fn read(client: &Client, revision: i64) -> Result<Self, Failure> {
        let found = client.times(vec![revision], 0).await?;
        let unix_ms = found.unix_ms.first().filter(|unix_ms| **unix_ms != 0);
        Ok(Self { revision, time: unix_ms.map(|unix_ms| format_time(unix_ms / 1000)) })
    }
}

impl From<Point> for DatedRevision {
    fn from(point: Point) -> Self {
        Self { revision: point.revision, time: point.time.map(format_time) }
    }
}

impl fmt::Display for DatedRevision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} ({})", self.revision, self.time.as_deref().unwrap_or("time unknown"))
    }
}

/// The revision of a moment in a running cluster.
#[derive(Debug, Default)]
pub(super) struct Selected {
    pub(super) revision: i64,
    /// The same revision with its time, if the moment is a time.
    pub(super) point: Option<DatedRevision>,
}

impl FromStr for Moment {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text, unix_seconds())
    }
}

impl Moment {
    /// Parses a revision, an age or a time. `now` is in seconds since 1970.
    fn parse(text: &str, now: u64) -> Result<Self, &'static str> {
        if let Ok(revision @ 1..) = text.parse() {
            return Ok(Self::Revision(revision));
        }

        match parse_time(text, now) {
            // In a request, the time 0 would mean no time.
            None | Some(0) => Err(FORM),
            Some(time) if time > now + SKEW_MAX => Err("the time is in the future; check its zone"),
            Some(time) => Ok(Self::Time(time)),
        }
    }

    /// Returns the revision of this moment in a running cluster, and prints the choice for a time.
    /// Fails if a time is ambiguous, or lies before the cluster's history.
    pub(super) async fn select(self, client: &Client) -> Result<Selected, Failure> {
        let time = match self {
            Self::Revision(revision) => return Ok(Selected { revision, point: None }),
            Self::Time(time) => time,
        };

        let requested_at = unix_seconds();
        let found = client.times(Vec::new(), time * 1000).await?;
        if let [lowest, highest] = found.candidates[..] {
            let cause = "the recorded time has gone back or is too coarse there";
            return Err(ambiguous(client, time, cause, lowest..=highest).await?);
        }

        // If this host and the cluster disagree about the time, either of them may be right.
        let call = requested_at..=unix_seconds();
        if let Some(skew) = skew(found.now_unix_ms / 1000, call) {
            check_skewed_time(client, time, skew, &found).await?;
        }

        match found.revision {
            0 => Err(Failure::new(format!(
                "the history does not reach back to {}: it is compacted, or older than a \
                 restore; use a later time, a revision, or a backup ('revert --from')",
                format_time(time)
            ))),
            1 => Err(Failure::new(format!(
                "the cluster had no write before {}; use a later time, or revision 1 for the empty \
                 store",
                format_time(time)
            ))),
            revision => {
                let point = DatedRevision::read(client, revision).await?;
                note(&format!("That time selects {point}."));
                Ok(Selected { revision, point: Some(point) })
            }
        }
    }

    pub(crate) fn in_archive(self) -> continuous::Moment {
        match self {
            Self::Revision(revision) => continuous::Moment::Revision(revision),
            Self::Time(time) => continuous::Moment::Time(time),
        }
    }
}

/// Parses an age or a time with its zone into seconds since 1970.
fn parse_time(text: &str, now: u64) -> Option<u64> {
    if let Some(age) = text.strip_suffix("ago") {
        let age = duration::with_units(age)?;
        return now.checked_sub(age.as_secs());
    }

    let time = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    time.unix_timestamp().try_into().ok()
}

fn unix_seconds() -> u64 {
    OffsetDateTime::now_utc().unix_timestamp().unsigned_abs()
}

/// Returns the seconds by which the cluster's time is ahead of this host's, unless the two agree.
///
/// The cluster read its time while this host's clock ran through `call`. That time is 0 if the
/// cluster does not know it.
fn skew(cluster: u64, call: RangeInclusive<u64>) -> Option<i64> {
    if cluster == 0 {
        return None;
    }

    let nearest = cluster.max(*call.start()).min(*call.end());
    let skew = cluster.checked_signed_diff(nearest)?;
    let is_tolerated = skew.unsigned_abs() <= CLOCK_TOLERANCE.as_secs();
    if is_tolerated { None } else { Some(skew) }
}

/// Fails if `time`, shifted by `skew` seconds, has another revision than the one that was `found`.
async fn check_skewed_time(
    client: &Client,
    time: u64,
    skew: i64,
    found: &TimesResponse,
) -> Result<(), Failure> {
    // The time is at least 1, because a request with 0 asks for no revision.
    let shifted_time = time.saturating_add_signed(skew).max(1);
    let shifted_ms = shifted_time * 1000;
    let shifted = client.times(Vec::new(), shifted_ms).await?;
    if shifted.revision == found.revision {
        return Ok(());
    }

    // The error names the range of possible revisions. A response has 0 if it found no revision.
    let mut known = vec![found.revision, shifted.revision];
    known.extend(shifted.candidates);
    known.retain(|revision| *revision != 0);
    known.sort_unstable();

    // A time without a revision may precede the history, so the oldest revision stands in for it.
    let oldest = found.compact_revision.max(1);
    let candidates = match known[..] {
        [] => oldest..=oldest,
        [highest] => oldest..=highest,
        [lowest, .., highest] => lowest..=highest,
    };

    let cause = format!("this host's clock and the cluster's differ by {} s", skew.abs());
    Err(ambiguous(client, time, &cause, candidates).await?)
}

/// Returns the failure for a time at which the store may have had any of these revisions.
async fn ambiguous(
    client: &Client,
    time: u64,
    cause: &str,
    candidates: RangeInclusive<i64>,
) -> Result<Failure, Failure> {
    let lowest = DatedRevision::read(client, *candidates.start()).await?;
    let highest = DatedRevision::read(client, *candidates.end()).await?;

    Ok(Failure::new(format!(
        "the state at {} is ambiguous, because {cause}. It lies between {lowest} and {highest}; \
         pass a revision instead. 'quorate history KEY' lists those of a key",
        format_time(time)
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_call_is_no_difference_between_the_clocks() {
        let found = [0, 70, 98, 105, 112, 7310].map(|cluster| skew(cluster, 100..=110));
        assert_eq!(found, [None, Some(-30), None, None, None, Some(7200)]);
    }

    #[test]
    fn a_moment_is_a_revision_an_age_or_a_time_with_its_zone() {
        let now = 1_800_000_000;
        let parse = |text| Moment::parse(text, now);

        assert_eq!(parse("41"), Ok(Moment::Revision(41)));
        assert_eq!(parse("1h 10m ago"), Ok(Moment::Time(now - 4200)));
        assert_eq!(parse("2 days ago"), Ok(Moment::Time(now - 172_800)));
        for text in ["2027-01-15T08:00:00Z", "2027-01-15 09:00:00.9+01:00"] {
            assert_eq!(parse(text), Ok(Moment::Time(now)), "{text}");
        }

        for text in
            ["0", "-1", "10m", "ago", "99y ago", "2027-01-15T08:00:00", "2027-01-15T09:00:00Z"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
