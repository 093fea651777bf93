//! The valid ranges and the defaults of single numeric settings.

use std::ops::RangeInclusive;
use std::time::Duration;

use quorate_node::internal::UpgradePolicy;
use quorate_node::{COMMAND_BYTES_MAX, SnapshotPolicy};
use quorate_server::ServerConfig;

use crate::{Problem, Settings, duration};

/// The valid range of `--max-request-bytes`. The proposed command is slightly larger than its
/// request, so the range leaves a margin.
pub const REQUEST_BYTES: RangeInclusive<usize> = 1..=COMMAND_BYTES_MAX - 1024 * 1024;

/// The minimum of `--snapshot-log-bytes`.
const SNAPSHOT_LOG_BYTES_MIN: u64 = 4096;

/// Returns the maximum size of a request.
pub(super) fn request_bytes(given: Option<usize>) -> Result<usize, Problem> {
    let bytes = given.unwrap_or(ServerConfig::REQUEST_BYTES_MAX);
    if REQUEST_BYTES.contains(&bytes) {
        return Ok(bytes);
    }

    Err(Problem::new(
        "max-request-bytes",
        format!("--max-request-bytes is {bytes}"),
        format!("it must be between {} and {}", REQUEST_BYTES.start(), REQUEST_BYTES.end()),
    ))
}

/// Returns the maximum number of calls on one connection. As in etcd, 0 means no limit.
pub(super) fn streams(given: Option<u32>) -> u32 {
    match given {
        None | Some(0) => u32::MAX,
        Some(count) => count,
    }
}

/// Returns the quota. As in etcd, 0 selects the default, and a negative number disables the quota.
pub(super) fn quota(given: Option<i64>) -> Option<u64> {
    match given? {
        ..0 => Some(u64::MAX),
        0 => None,
        bytes => Some(bytes.unsigned_abs()),
    }
}

/// Returns the threshold for slow requests. As in etcd, 0 selects the default.
pub(super) fn slow_threshold(given: Option<Duration>) -> Duration {
    given.filter(|given| !given.is_zero()).unwrap_or(ServerConfig::SLOW_REQUEST_THRESHOLD)
}

/// Returns the sizes of the log that trigger a snapshot and that remain after it.
pub(super) fn snapshots(settings: &Settings) -> Result<SnapshotPolicy, Problem> {
    let default = SnapshotPolicy::default();
    let log_bytes = settings.snapshot_log_bytes.unwrap_or(default.log_bytes);
    let trailing_bytes = settings.snapshot_trailing_bytes.unwrap_or(default.trailing_bytes);

    if log_bytes < SNAPSHOT_LOG_BYTES_MIN {
        return Err(Problem::new(
            "snapshot-log-bytes",
            format!("--snapshot-log-bytes is {log_bytes}"),
            format!(
                "it must be at least {SNAPSHOT_LOG_BYTES_MIN}, or the member would write \
                 checkpoints continuously"
            ),
        ));
    }

    Ok(SnapshotPolicy { log_bytes, trailing_bytes, ..default })
}

/// Returns the delay before an upgrade is finalized, or `None` if the operator finalizes it.
pub(super) fn upgrade_delay(text: Option<&str>) -> Result<Option<Duration>, Problem> {
    match text {
        None => Ok(UpgradePolicy::default().delay),
        Some("never") => Ok(None),
        Some("0" | "0s") => Ok(Some(Duration::ZERO)),
        Some(text) => duration::parse_with_unit(text).map(Some).map_err(|_| {
            let cause = format!("--upgrade-delay is '{text}'");
            Problem::new("upgrade-delay", cause, "use 0, 'never', or a duration such as 168h")
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_and_negative_numbers_have_the_meanings_of_etcd() {
        assert_eq!([0, -1, 5].map(Some).map(quota), [None, Some(u64::MAX), Some(5)]);

        let thresholds = [0, 5].map(Duration::from_millis).map(Some).map(slow_threshold);
        assert_eq!(thresholds, [300, 5].map(Duration::from_millis));
    }
}
