//! Durations on the command line: `5s`, `500ms`, `1m30s`, or a plain number of milliseconds.

use std::time::Duration;

pub(crate) use quorate_server::parse_duration as with_units;
use serde::{Deserialize, Deserializer};

const FORM: &str = "use a positive number and a unit, such as 500ms, 5s or 1m30s";

/// The longest accepted duration. A longer one is probably a typo and could overflow a deadline.
const LONGEST: Duration = Duration::from_secs(366 * 24 * 3600);

/// Parses a positive duration.
pub fn parse(text: &str) -> Result<Duration, String> {
    let duration = match text.parse() {
        Ok(millis) if is_number(text) => Duration::from_millis(millis),
        Ok(_) | Err(_) => with_units(text).ok_or_else(|| FORM.to_owned())?,
    };
    if duration.is_zero() || duration > LONGEST { Err(FORM.to_owned()) } else { Ok(duration) }
}

/// Parses a positive duration for a flag whose plain number would be mistaken for seconds.
pub fn parse_with_unit(text: &str) -> Result<Duration, String> {
    if is_number(text) { Err(FORM.to_owned()) } else { parse(text) }
}

/// Parses a duration into milliseconds. The caller checks the range.
pub fn parse_millis(text: &str) -> Result<u64, String> {
    if is_number(text) {
        return text.parse().map_err(|_| "the number is too large".to_owned());
    }
    let duration = with_units(text).ok_or_else(|| FORM.to_owned())?;
    // A very short duration must not become 0, which often selects a default.
    let millis = duration.as_millis().max((!duration.is_zero()).into());
    u64::try_from(millis).map_err(|_| FORM.to_owned())
}

/// Parses a duration like [`parse_millis`], but keeps fractions of a millisecond.
pub(crate) fn parse_exact(text: &str) -> Result<Duration, String> {
    with_units(text).map_or_else(|| parse_millis(text).map(Duration::from_millis), Ok)
}

/// Reads a number of milliseconds from a configuration file.
pub(crate) fn deserialize_millis<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Duration>, D::Error> {
    u64::deserialize(from).map(Duration::from_millis).map(Some)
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
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
            assert_eq!(parse_millis(text), Ok(millis), "{text}");
        }
        for bad in ["", "s", "5 s", "-1s", "+5", "1.5", "1.2.3s", ".s", "5sec", "soon", "5s7"] {
            assert!(parse(bad).is_err(), "'{bad}' was accepted");
            assert!(parse_millis(bad).is_err(), "'{bad}' was accepted");
        }
        for bad in ["0", "0s", "9999999h", "18446744073709551615"] {
            assert!(parse(bad).is_err(), "'{bad}' was accepted");
        }
    }

    #[test]
    fn parse_millis_does_not_check_the_range() {
        assert_eq!(parse_millis("0"), Ok(0));
        assert_eq!(parse_millis("1ns"), Ok(1));
        assert_eq!(parse_millis("18446744073709551615"), Ok(u64::MAX));
        assert!(parse_millis("18446744073709551616").is_err());
    }
}
