//! The parsers of the arguments that commands of several subjects take.

use std::env;
use std::ffi::{OsStr, OsString};

use bytes::Bytes;
use quorate_config::duration;

/// The advice for two keys that select nothing, because they are in the wrong order.
pub(super) const RANGE_ADVICE: &str = "a second key is the end of a range, and must sort after \
    the first; for one key, omit it";

/// The advice for a key that looks like a pattern or a folder.
pub(super) const PREFIX_ADVICE: &str = "a key is matched exactly, and * is no wildcard; for all \
    keys that begin with app/, use --prefix app/";

/// Returns the raw bytes of an argument. Keys and values need not be UTF-8.
pub(super) fn bytes(argument: OsString) -> Bytes {
    argument.into_encoded_bytes().into()
}

/// Returns whether a key ends with `*`, which Redis and shells take for a wildcard.
pub(super) fn is_pattern(key: &OsStr) -> bool {
    key.as_encoded_bytes().ends_with(b"*")
}

/// Returns whether the command line has `--`. clap does not say where that was.
pub(super) fn has_escape() -> bool {
    env::args_os().any(|argument| argument == "--")
}

/// Returns whether an argument stands for standard input. After `--`, a dash is ordinary text.
pub(super) fn names_input(argument: &OsStr) -> bool {
    argument == "-" && !has_escape()
}

/// Parses a hexadecimal lease id.
pub(super) fn parse_lease_id(text: &str) -> Result<i64, String> {
    let parse = |digits| u64::from_str_radix(digits, 16).ok();
    if let Some(id) = parse(text) {
        return Ok(id.cast_signed());
    }

    // JSON has the ids as decimal numbers, which nearly always have more than 16 digits.
    let advice = if let Ok(id) = text.parse::<u64>() {
        format!("if this is the decimal id from JSON, use {id:016x}")
    } else if let Some(id) = text.strip_prefix("0x").and_then(parse) {
        format!("use {id:x}, without 0x")
    } else {
        "see 'quorate lease list'".to_owned()
    };
    Err(format!("a lease id has up to 16 hexadecimal digits; {advice}"))
}

/// Parses a time to live into seconds. As in etcdctl, a plain number means seconds.
pub(super) fn parse_ttl(text: &str) -> Result<i64, String> {
    let seconds = text.parse().ok().or_else(|| parse_whole_seconds(text));
    match seconds {
        Some(seconds) if seconds > 0 => Ok(seconds),
        None if is_too_long(text) => {
            Err("a time with a unit is at most 366 days; write a longer one in seconds".into())
        }
        Some(_) | None => {
            Err("use a positive number of whole seconds, such as 30, 30s or 5m".into())
        }
    }
}

/// Returns whether a text is a duration, but exceeds the longest one that an option accepts.
fn is_too_long(text: &str) -> bool {
    let is_positive = duration::with_units(text).is_some_and(|duration| !duration.is_zero());
    is_positive && duration::parse(text).is_err()
}

/// Parses a duration with a unit into seconds, unless it has a fraction of a second.
fn parse_whole_seconds(text: &str) -> Option<i64> {
    let ttl = duration::parse(text).ok()?;
    if ttl.subsec_nanos() != 0 {
        return None;
    }

    i64::try_from(ttl.as_secs()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_is_a_positive_number_of_whole_seconds() {
        assert_eq!(["5000", "2m", "3000ms"].map(parse_ttl), [Ok(5000), Ok(120), Ok(3)]);
        for bad in ["", "0", "-1", "1500ms", "soon", "9223372036854776000"] {
            assert!(parse_ttl(bad).is_err(), "'{bad}' was accepted");
        }
    }
}
