//! The changes to values with which etcd starts, but which `quorate serve` rejects.
//!
//! They apply only to a member that is started as etcd. Each may return a warning. A value that is
//! invalid for etcd too stays as it is, so that the validation reports it.

use crate::plan::{
    ELECTION_TIMEOUT_MS, PROGRESS_INTERVAL_MS_MAX, REQUEST_BYTES, SELF_SIGNED_YEARS_MAX, web_access,
};
use crate::sources::setting::Setting;
use crate::units::parse_size;
use crate::{Retention, duration};

/// Rewrites an integer in Go's syntax, such as `8_000_000` or `0x1000`, as a plain one.
pub(super) fn normalize_number(setting: &mut Setting) {
    let text = setting.value.to_string_lossy().replace('_', "").to_ascii_lowercase();
    let (radix, digits) = match text.split_at_checked(2) {
        Some(("0x", digits)) => (16, digits),
        Some(("0o", digits)) => (8, digits),
        Some(("0b", digits)) => (2, digits),
        Some(_) | None => (10, text.as_str()),
    };

    if let Ok(number) = i128::from_str_radix(digits, radix) {
        setting.value = number.to_string().into();
    }
}

/// Restricts the level `debug`, which etcd's sample file selects, to quorate's own events. The
/// libraries would log every HTTP/2 frame. etcd also accepts each level in upper case.
pub(super) fn adapt_log_level(setting: &mut Setting) -> Option<String> {
    let level = setting.value.to_str()?.to_ascii_lowercase();
    if level == "debug" {
        setting.value = "info,quorate=debug".into();
    } else if matches!(level.as_str(), "warning" | "dpanic" | "panic" | "fatal") {
        setting.value = level.into();
    }
    None
}

/// Replaces each `file:` URL among the outputs of the log with its path.
pub(super) fn adapt_log_outputs(setting: &mut Setting) -> Option<String> {
    let outputs = setting.value.to_str()?.split(',').map(|output| {
        let path = output.strip_prefix("file://").filter(|path| path.starts_with('/'));
        path.unwrap_or(output)
    });
    setting.value = Vec::from_iter(outputs).join(",").into();
    None
}

/// Lowers a limit on requests that a member would refuse. Many deployments of etcd set a generous
/// limit that their requests never reach.
pub(super) fn lower_request_limit(setting: &mut Setting) -> Option<String> {
    let bytes: usize = parse_size(setting.value.to_str()?).ok()?;
    let bytes_max = *REQUEST_BYTES.end();
    if bytes <= bytes_max {
        return None;
    }

    setting.value = bytes_max.to_string().into();
    Some(format!("{} is lowered to {bytes_max}: larger requests are rejected", setting.origin))
}

/// Lowers a number that needs more than 32 bits, such as a lifetime that is meant to be endless.
pub(super) fn lower_to_32_bits(setting: &mut Setting) -> Option<String> {
    lower_to(setting, u32::MAX)
}

fn lower_to(setting: &mut Setting, max: u32) -> Option<String> {
    let number: u64 = setting.value.to_str()?.parse().ok()?;
    if number <= u64::from(max) {
        return None;
    }

    setting.value = max.to_string().into();
    Some(format!("{} is lowered to {max}", setting.origin))
}

/// Raises an election timeout that is below the minimum.
pub(super) fn raise_election_timeout(setting: &mut Setting) -> Option<String> {
    /// The minimum of etcd, which is five heartbeats of a millisecond.
    const ETCD_MILLIS_MIN: u64 = 5;

    let millis = setting.value.to_str()?.parse().ok()?;
    let millis_min = *ELECTION_TIMEOUT_MS.start();
    if !(ETCD_MILLIS_MIN..millis_min).contains(&millis) {
        return None;
    }

    setting.value = millis_min.to_string().into();
    Some(format!("{} is raised to {millis_min} ms", setting.origin))
}

/// Lowers an interval of progress notifications that is above the maximum.
pub(super) fn adapt_progress_interval(setting: &mut Setting) -> Option<String> {
    let Ok(millis) = duration::parse_go_millis(setting.value.to_str()?) else {
        return ignore_negative_duration(setting);
    };
    if millis <= PROGRESS_INTERVAL_MS_MAX {
        return None;
    }

    setting.value = PROGRESS_INTERVAL_MS_MAX.to_string().into();
    Some(format!("{} is lowered to {PROGRESS_INTERVAL_MS_MAX} ms", setting.origin))
}

/// Replaces a negative duration with 0, which selects etcd's default.
pub(super) fn ignore_negative_duration(setting: &mut Setting) -> Option<String> {
    let magnitude = setting.value.to_str()?.strip_prefix('-')?;
    duration::with_go_units(magnitude)?;

    setting.value = "0".into();
    Some(format!("{} is ignored: it is negative", setting.origin))
}

/// Replaces a lifetime of 0 years in etcd's file with the default, as etcd does, and lowers one
/// that is above the maximum.
pub(super) fn adapt_certificate_years(setting: &mut Setting) -> Option<String> {
    if setting.value == "0" && setting.origin.is_in_file() {
        setting.value = "1".into();
    }
    lower_to(setting, SELF_SIGNED_YEARS_MAX)
}

/// Removes the items of `--host-whitelist` that no request has as its host, so that they allow
/// nothing in etcd either.
pub(super) fn remove_invalid_hosts(setting: &mut Setting) -> Option<String> {
    let hosts = web_access::items(Some(setting.value.to_str()?));
    let (valid, invalid): (Vec<_>, Vec<_>) =
        hosts.into_iter().partition(|host| web_access::checked_host(host.clone()).is_ok());
    if invalid.is_empty() {
        return None;
    }

    setting.value = valid.join(",").into();
    Some(format!("the items of {} that have a scheme or a port are ignored", setting.origin))
}

/// Reads a retention with a unit in the mode `revision` as etcd does: one revision per nanosecond.
pub(super) fn count_revisions(settings: &mut [Setting]) -> Option<String> {
    let mode = settings.iter().find(|setting| setting.name == "auto-compaction-mode")?;
    if mode.value != "revision" {
        return None;
    }

    let setting =
        settings.iter_mut().find(|setting| setting.name == "auto-compaction-retention")?;
    let Retention::Period(period) = setting.value.to_str()?.parse().ok()? else { return None };

    let count = period.as_nanos();
    setting.value = count.to_string().into();
    Some(format!(
        "{} has a unit, so the mode revision retains {count} revisions, as in etcd; use a number \
         of revisions, or the mode periodic",
        setting.origin
    ))
}
