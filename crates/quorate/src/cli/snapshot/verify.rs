//! The verification of a continuous backup, for `snapshot status`.

use std::time::{Duration, UNIX_EPOCH};

use quorate_backup::continuous::{self, Point, Verified};

use crate::cli::backup::archive::KeyFile;
use crate::cli::failure::Failure;
use crate::cli::moment::DatedRevision;
use crate::cli::output::json::Object;
use crate::cli::output::{Outcome, Printer};

/// Replays the archive at `url`, and prints the periods that it can restore. Fails if it is
/// damaged, or if its last point is older than `max_age`.
pub(super) async fn verify(
    url: &str,
    key: &KeyFile,
    max_age: Option<Duration>,
    printer: Printer,
) -> Result<(), Failure> {
    // The verification may take long, but only sees the points that existed at its start. The
    // age of the last point is therefore measured at the start.
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let mut verified = key.read(url, continuous::verify).await?;

    if let Some(max_age) = max_age
        && let Some([_, last]) = verified.periods.last()
        && let Err(error) = check_age(last, now, max_age)
    {
        verified.errors.push(error);
    }

    printer.print(&outcome(&verified))?;
    if verified.errors.is_empty() { Ok(()) } else { Err(Failure::silent(1)) }
}

/// Describes the periods and the faults that a verification has found.
fn outcome(verified: &Verified) -> Outcome {
    let Verified { url, periods, digests, errors, warnings } = verified;

    let mut lines = vec![format!("Archive {url}")];
    lines.extend(periods.iter().map(|[from, to]| format!("Restorable from {from} to {to}")));
    lines.extend(warnings.iter().map(|warning| format!("Warning: {warning}")));
    lines.extend(errors.iter().map(|error| format!("Error: {error}")));
    lines.push(format!("Matching digests: {digests}; errors: {}", errors.len()));

    let periods: Vec<Object> = periods
        .iter()
        .map(|period| period.map(DatedRevision::from))
        .map(|[from, to]| Object::new().field("from", from).field("to", to))
        .collect();

    Outcome::new(None, lines)
        .field("url", url)
        .field("periods", periods)
        .field("digests", digests)
        .field("warnings", warnings)
        .field("errors", errors)
}

/// Fails unless the last point of an archive is recent. `now` is in seconds since 1970.
fn check_age(last: &Point, now: u64, max_age: Duration) -> Result<(), String> {
    let limit = humantime::format_duration(max_age);

    match last.time {
        Some(time) if time.abs_diff(now) <= max_age.as_secs() => Ok(()),
        Some(time) if time < now => Err(format!(
            "the last point is {last}, which is over {limit} old; check the cluster with \
             'quorate doctor'"
        )),
        // A time far in the future must fail, or it would hide a stopped backup until then.
        Some(_) | None => Err(format!("the age of {last} is unknown; check the members' clocks")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_point_passes_the_maximum_age() {
        let passes = |time| {
            let point = Point { index: 1, revision: 1, time };
            check_age(&point, 1000, Duration::from_mins(1)).is_ok()
        };

        let times = [Some(939), Some(940), Some(1001), Some(9000), None];
        assert_eq!(times.map(passes), [false, true, true, false, false]);
    }
}
