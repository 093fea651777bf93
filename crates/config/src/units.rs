//! Sizes and whole numbers in settings. Each error states the form that the setting needs.

use std::num::{IntErrorKind, ParseIntError};
use std::str::FromStr;

use bytesize::ByteSize;

const SIZE_FORM: &str = "use a whole number of bytes, or a size such as 64MiB or 2GiB";
const SIZE_TOO_LARGE: &str = "use a size below 8EiB";

/// Parses a number of bytes with an optional decimal or binary unit, such as `600MB` or `8GiB`.
pub fn parse_size<T: TryFrom<u64>>(text: &str) -> Result<T, &'static str> {
    let bytes = match text.parse::<u64>() {
        Ok(bytes) => bytes,
        Err(_) => parse_size_with_unit(text)?,
    };
    T::try_from(bytes).map_err(|_| SIZE_TOO_LARGE)
}

fn parse_size_with_unit(text: &str) -> Result<u64, &'static str> {
    // The library would read `1.5` as one byte, although the unit was probably forgotten.
    if !text.contains(char::is_alphabetic) {
        return Err(SIZE_FORM);
    }

    // The library saturates if the size overflows.
    let bytes = text.parse::<ByteSize>().map_err(|_| SIZE_FORM)?.as_u64();
    if i64::try_from(bytes).is_ok() { Ok(bytes) } else { Err(SIZE_TOO_LARGE) }
}

/// Parses a size, or the negative number that disables the quota.
pub(crate) fn parse_quota(text: &str) -> Result<i64, &'static str> {
    text.parse().or_else(|_| parse_size(text))
}

/// Parses the cost of password hashes. As in etcd, the default replaces a cost outside the range.
pub(crate) fn parse_cost(text: &str) -> Result<u32, &'static str> {
    text.parse().map_err(|_| "use a whole number from 4 to 31")
}

/// Parses a leader priority.
pub(crate) fn parse_priority(text: &str) -> Result<u32, &'static str> {
    text.parse().map_err(|_| "use a whole number from 0 to 4294967295")
}

/// Returns a parser for a whole number of `things`, such as seconds.
pub(crate) fn number_of<T: FromStr<Err = ParseIntError>>(
    things: &'static str,
) -> impl Fn(&str) -> Result<T, String> + Clone {
    move |text| {
        text.parse().map_err(|error: ParseIntError| {
            if *error.kind() == IntErrorKind::PosOverflow {
                format!("use a smaller number of {things}")
            } else {
                format!("use a whole number of {things}, without a sign or a unit")
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_decimal_or_binary_units() {
        for (text, bytes) in [
            ("4096", 4096),
            ("600M", 600_000_000),
            ("600MB", 600_000_000),
            ("8Gi", 8 << 30),
            ("1.5 KiB", 1536),
        ] {
            assert_eq!(parse_size::<u64>(text), Ok(bytes), "{text}");
        }

        for bad in ["", "-1", "MiB", "5 parsecs", "1.5", "99999999TiB"] {
            assert!(parse_size::<u64>(bad).is_err(), "'{bad}' was accepted");
        }
    }

    #[test]
    fn the_quota_is_a_size_or_negative() {
        assert_eq!(parse_quota("2GiB"), Ok(2 << 30));
        assert_eq!(parse_quota("-1"), Ok(-1));
        assert_eq!(parse_quota("9223372036854775807"), Ok(i64::MAX));
        assert_eq!(parse_quota("9223372036854775808"), Err(SIZE_TOO_LARGE));
    }
}
