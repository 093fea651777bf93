//! Durations in settings and in the options of commands.
//!
//! Each of quorate's own durations accepts the units of [`with_units`]. The durations that etcd
//! defines accept only those of Go. Unless a function documents another unit, a plain number means
//! milliseconds.

use std::time::Duration;

pub(crate) use quorate_server::parse_duration as with_go_units;

/// The error for a text that is no valid duration.
const FORM: &str = "use a positive number and a unit, such as 500ms, 5s or 1m30s";

/// The longest accepted timeout. A longer one is probably a typo and could overflow a deadline.
const LONGEST: Duration = Duration::from_hours(366 * 24);

const NANOS_PER_MILLI: u32 = 1_000_000;

/// Parses a duration of any length that has units, such as `1m30s`, `1.5h`, `7d` or `2 weeks`.
pub fn with_units(text: &str) -> Option<Duration> {
    // The library reads `5M` as five months, but it is more likely a typo for five minutes.
    if text.contains('M') {
        return None;
    }

    // Neither grammar contains the other: only Go's has `.5s`, and only the other one has days.
    with_go_units(text).or_else(|| humantime::parse_duration(text).ok())
}

/// Parses the value of a flag like [`with_units`].
pub fn parse_period(text: &str) -> Result<Duration, String> {
    with_units(text).ok_or_else(|| FORM.to_owned())
}

/// Parses a positive duration of at most a year.
pub fn parse(text: &str) -> Result<Duration, String> {
    match parse_with(text, with_units) {
        Ok(duration) if !duration.is_zero() && duration <= LONGEST => Ok(duration),
        Ok(_) | Err(_) => Err(FORM.to_owned()),
    }
}

/// Parses like [`parse`], for a flag whose plain number would be mistaken for seconds.
pub fn parse_with_unit(text: &str) -> Result<Duration, String> {
    if is_number(text) { Err(FORM.to_owned()) } else { parse(text) }
}

/// Parses a duration of whole milliseconds. The caller checks the range.
pub fn parse_millis(text: &str) -> Result<u64, String> {
    let duration = parse_with(text, with_units)?;
    if !duration.subsec_nanos().is_multiple_of(NANOS_PER_MILLI) {
        return Err("use a whole number of milliseconds, such as 1ms or 1.5s".to_owned());
    }
    to_millis(duration)
}

/// Parses a duration of etcd into milliseconds. The caller checks the range.
pub fn parse_go_millis(text: &str) -> Result<u64, String> {
    to_millis(parse_go(text)?)
}

/// Parses a duration of etcd. The caller checks the range.
pub(crate) fn parse_go(text: &str) -> Result<Duration, String> {
    parse_with(text, with_go_units)
}

/// Parses a plain number of milliseconds, or else a text with the units of `grammar`.
fn parse_with(text: &str, grammar: fn(&str) -> Option<Duration>) -> Result<Duration, String> {
    if !is_number(text) {
        return grammar(text).ok_or_else(|| FORM.to_owned());
    }

    let millis = text.parse().map_err(|_| "use a smaller number".to_owned())?;
    Ok(Duration::from_millis(millis))
}

fn to_millis(duration: Duration) -> Result<u64, String> {
    if duration.is_zero() {
        return Ok(0);
    }

    // A very short duration must not become 0, which often selects a default.
    let millis = duration.as_millis().max(1);
    u64::try_from(millis).map_err(|_| FORM.to_owned())
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units_or_are_milliseconds() {
        for (text, millis) in [
            ("5s", 5_000),
            ("500ms", 500),
            ("1m30s", 90_000),
            ("2h", 7_200_000),
            ("250", 250),
            ("1.1h", 3_960_000),
            ("1s.3s", 1_300),
            ("7000us", 7),
            ("7000μs", 7),
            ("1d", 86_400_000),
            ("1h 10min", 4_200_000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
            assert_eq!(parse_millis(text), Ok(millis), "{text}");
        }

        for bad in ["", "s", "-1s", "+5", "1.5", "1.2.3s", ".s", "soon", "5s7"] {
            assert!(parse(bad).is_err(), "'{bad}' was accepted");
            assert!(parse_millis(bad).is_err(), "'{bad}' was accepted");
        }

        for bad in ["0", "0s", "9999999h", "18446744073709551615"] {
            assert!(parse(bad).is_err(), "'{bad}' was accepted");
        }
    }

    #[test]
    fn the_flags_of_etcd_accept_only_the_units_of_go() {
        assert_eq!(parse_go_millis("1m30s"), Ok(90_000));
        assert_eq!(parse_go("1500us"), Ok(Duration::from_micros(1500)));
        assert_eq!(parse_go("250"), Ok(Duration::from_millis(250)));
        assert_eq!(with_go_units("0"), Some(Duration::ZERO));

        for bad in ["1d", "5 s", "5sec"] {
            assert!(parse_go(bad).is_err(), "'{bad}' was accepted");
        }
    }

    #[test]
    fn parse_millis_does_not_check_the_range() {
        assert_eq!(parse_millis("0"), Ok(0));
        assert_eq!(parse_millis("18446744073709551615"), Ok(u64::MAX));
        assert!(parse_millis("18446744073709551616").is_err());
    }

    #[test]
    fn a_fraction_of_a_millisecond_is_rounded_only_for_etcd() {
        for text in ["500us", "1.5ms"] {
            assert!(parse_millis(text).unwrap_err().contains("whole number of milliseconds"));
            assert_eq!(parse_go_millis(text), Ok(1));
        }
    }
}
