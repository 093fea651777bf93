//! Sizes, and the values of a file that are either a plain number or a text with a unit.

use std::fmt;

use bytesize::ByteSize;
use serde::de::{self, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};

use crate::duration;

/// Parses a number of bytes with an optional decimal or binary unit, such as `600MB` or `8GiB`.
pub(crate) fn parse_size(text: &str) -> Result<u64, String> {
    match text.parse::<ByteSize>() {
        Ok(size) => Ok(size.as_u64()),
        Err(_) => Err("use a number of bytes, or a size such as 64MiB or 600MB".to_owned()),
    }
}

/// A duration in a file, in milliseconds.
#[derive(Clone, Copy)]
pub(crate) struct Millis(u64);

impl Millis {
    pub(crate) fn get(self) -> u64 {
        self.0
    }
}

impl<'de> Deserialize<'de> for Millis {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let expected = "milliseconds, or a duration such as \"5s\"";
        from.deserialize_any(Quantity { parse: duration::parse_millis, expected }).map(Self)
    }
}

/// Reads an optional duration from a file, in milliseconds.
pub(crate) fn millis<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    Ok(Some(Millis::deserialize(from)?.get()))
}

/// Reads an optional size from a file, in bytes.
pub(crate) fn size<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    let expected = "bytes, or a size such as \"64MiB\"";
    from.deserialize_any(Quantity { parse: parse_size, expected }).map(Some)
}

/// The visitor of a plain number, or of a text that `parse` converts to one.
struct Quantity {
    parse: fn(&str) -> Result<u64, String>,
    expected: &'static str,
}

impl Visitor<'_> for Quantity {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<u64, E> {
        Ok(number)
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<u64, E> {
        u64::try_from(number).map_err(|_| E::invalid_value(Unexpected::Signed(number), &self))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<u64, E> {
        (self.parse)(text).map_err(|_| E::invalid_type(Unexpected::Str(text), &self))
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
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }

        for bad in ["", "-1", "MiB", "5 parsecs"] {
            assert!(parse_size(bad).is_err(), "'{bad}' was accepted");
        }
    }
}
