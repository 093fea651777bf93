//! The request metadata for reads with bounded staleness.
//!
//! etcd has linearizable reads, and serializable reads of any age. With the metadata [`NAME`], a
//! client sets a maximum staleness, such as 250 ms. The member then reads its local state if that
//! state includes every write acknowledged more than 250 ms ago. Otherwise the member contacts the
//! leader, as for a linearizable read. If a request also sets `serializable`, the maximum staleness
//! applies, because it is the stronger guarantee.

use std::time::Duration;

use tonic::Status;
use tonic::metadata::MetadataMap;

/// The metadata key. Its value is an integer with a unit, such as `250ms`.
pub(crate) const NAME: &str = "quorate-max-staleness";

/// Returns the maximum staleness, if the request specifies one.
pub(crate) fn of(metadata: &MetadataMap) -> Result<Option<Duration>, Status> {
    let Some(value) = metadata.get(NAME) else { return Ok(None) };
    match value.to_str().ok().and_then(parse) {
        Some(staleness) => Ok(Some(staleness)),
        None => Err(Status::invalid_argument(format!(
            "invalid {NAME} {value:?}; use a whole number and a unit (ms, s, m or h), such as 250ms"
        ))),
    }
}

fn parse(text: &str) -> Option<Duration> {
    let digits = text.find(|c: char| !c.is_ascii_digit())?;
    let (number, unit) = text.split_at(digits);
    let number: u64 = number.parse().ok()?;
    let milliseconds = match unit {
        "ms" => 1,
        "s" => 1000,
        "m" => 60 * 1000,
        "h" => 60 * 60 * 1000,
        _ => return None,
    };
    Some(Duration::from_millis(number.checked_mul(milliseconds)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_header(value: &'static str) -> Result<Option<Duration>, Status> {
        let mut metadata = MetadataMap::new();
        metadata.insert(NAME, value.parse().unwrap());
        of(&metadata)
    }

    #[test]
    fn a_number_and_a_unit_are_an_age() {
        let ms = |count| Some(Duration::from_millis(count));
        for (text, age) in [("250ms", 250), ("0ms", 0), ("2s", 2000), ("1m", 60_000)] {
            assert_eq!(parse_header(text).unwrap(), ms(age), "{text}");
        }
        assert_eq!(of(&MetadataMap::new()).unwrap(), None);
    }

    #[test]
    fn invalid_values_are_rejected_with_an_example() {
        for bad in ["", "250", "ms", "-1s", "1.5s", "2 s", "250MS", "99999999999999999999h"] {
            let status = parse_header(bad).unwrap_err();
            assert_eq!(status.code(), tonic::Code::InvalidArgument, "{bad}");
            assert!(status.message().contains("such as 250ms"), "{}", status.message());
        }
    }
}
