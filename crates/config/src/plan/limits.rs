//! The valid ranges of single numeric settings.

use std::ops::RangeInclusive;
use std::time::Duration;

use quorate_node::COMMAND_BYTES_MAX;
use quorate_node::internal::SnapshotPolicy;

use crate::{Problem, Settings, duration};

/// The valid range of `--max-request-bytes`. The proposed command is slightly larger than its
/// request, so the range leaves a margin.
pub const REQUEST_BYTES: RangeInclusive<usize> = 1..=COMMAND_BYTES_MAX - 1024 * 1024;

/// The minimum of `--snapshot-log-bytes`.
const SNAPSHOT_LOG_BYTES_MIN: u64 = 4096;

/// Returns the maximum size of a request, if it is in its range.
pub(super) fn request_bytes(bytes: usize) -> Result<usize, Problem> {
    if REQUEST_BYTES.contains(&bytes) {
        return Ok(bytes);
    }

    Err(Problem::new(
        "max-request-bytes",
        format!("--max-request-bytes is {bytes}"),
        format!("it must be between {} and {}", REQUEST_BYTES.start(), REQUEST_BYTES.end()),
    ))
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
pub(super) fn upgrade_delay(text: &str) -> Result<Option<Duration>, Problem> {
    match text {
        "never" => Ok(None),
        "0" | "0s" => Ok(Some(Duration::ZERO)),
        _ => duration::parse_with_unit(text).map(Some).map_err(|_| {
            let cause = format!("--upgrade-delay is '{text}'");
            Problem::new("upgrade-delay", cause, "use 0, 'never', or a duration such as 168h")
        }),
    }
}
