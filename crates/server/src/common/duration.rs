//! Durations, as etcd's settings and the reports write them.

use std::time::Duration;

/// Returns a duration in whole milliseconds.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Parses a duration in Go's syntax, such as `1m30s`.
#[must_use]
pub fn parse_duration(text: &str) -> Option<Duration> {
    if text.is_empty() {
        return None;
    }

    // Go requires a unit for every number but this one.
    if text == "0" {
        return Some(Duration::ZERO);
    }

    let mut total = Duration::ZERO;
    let mut rest = text;
    while !rest.is_empty() {
        // Every number needs a unit, so the text must not end with a number.
        let number_len = rest.find(|character| !is_numeric(character))?;
        let (number, tail) = rest.split_at(number_len);

        let unit_len = tail.find(is_numeric).unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(unit_len);

        total = total.checked_add(duration_of(number, unit)?)?;
        rest = tail;
    }

    Some(total)
}

/// Converts one number with its unit. Returns `None` if either is invalid, or after an overflow.
fn duration_of(number: &str, unit: &str) -> Option<Duration> {
    let number: f64 = number.parse().ok()?;
    let seconds = match unit {
        "ns" => number / 1e9,
        // The micro sign and the Greek letter mu look alike.
        "us" | "\u{b5}s" | "\u{3bc}s" => number / 1e6,
        "ms" => number / 1e3,
        "s" => number,
        "m" => number * 60.0,
        "h" => number * 3600.0,
        _ => return None,
    };

    Duration::try_from_secs_f64(seconds).ok()
}

fn is_numeric(character: char) -> bool {
    character.is_ascii_digit() || character == '.'
}
