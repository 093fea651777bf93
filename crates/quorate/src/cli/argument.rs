//! The parsers of the arguments that commands of several subjects take.

use std::ffi::OsString;

use bytes::Bytes;
use quorate_config::duration;

/// Returns the raw bytes of an argument. Keys and values need not be UTF-8.
pub(super) fn bytes(argument: OsString) -> Bytes {
    argument.into_encoded_bytes().into()
}

/// Parses a hexadecimal lease id.
pub(super) fn parse_lease_id(text: &str) -> Result<i64, String> {
    let form = "a lease id has up to 16 hexadecimal digits; see 'quorate lease list'";
    u64::from_str_radix(text, 16).map(u64::cast_signed).map_err(|_| form.to_owned())
}

/// Parses a time to live into seconds. As in etcdctl, a plain number means seconds.
pub(super) fn parse_ttl(text: &str) -> Result<i64, String> {
    let seconds = text.parse().ok().or_else(|| parse_whole_seconds(text));
    match seconds {
        Some(seconds) if seconds > 0 => Ok(seconds),
        Some(_) | None => {
            Err("use a positive number of whole seconds, such as 30, 30s or 5m".into())
        }
    }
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
