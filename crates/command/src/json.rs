//! Conversion between JSON and stored bytes.
//!
//! **Values of keys** are also read by etcd clients, so the stored bytes cannot include a type
//! marker. A JSON string is stored without its quotes, and any other value as its unchanged JSON
//! text ([`stored`]). On reading ([`shown`]), the bytes are returned as JSON if they are a number,
//! boolean, null, array or object. Any other text is returned as a string.
//!
//! So `7`, `[1, 2.50]` and `"blue"` survive a round trip. But `"7"` and `7` are stored as the same
//! bytes, and both are returned as `7`. To receive the string `"7"`, an HTTP client reads with
//! `?encoding=text`.
//!
//! **Messages** are not part of etcd's API. Their JSON text is stored and returned byte for byte,
//! including quotes. A message that is not JSON, such as one appended over gRPC, is shown as text.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

/// An error for JSON that cannot be stored.
#[derive(Debug, thiserror::Error)]
pub enum JsonError {
    /// The input is not JSON, or has the wrong type.
    #[error(transparent)]
    Syntax(#[from] serde_json::Error),
    /// The object is empty.
    #[error("the object has no pairs")]
    NoPairs,
    /// A key is the empty string.
    #[error("a key is empty")]
    EmptyKey,
    /// A key appears more than once.
    #[error("the key {0:?} appears twice")]
    DuplicateKey(String),
}

/// Returns the key-value pairs of a JSON object in order. Pass each value to [`stored`].
///
/// # Errors
/// Fails if the input is not an object, is empty, or has an empty or duplicate key.
pub fn pairs(json: &[u8]) -> Result<Vec<(String, Box<RawValue>)>, JsonError> {
    let Object::<String, _>(pairs) = serde_json::from_slice(json)?;
    if pairs.is_empty() {
        return Err(JsonError::NoPairs);
    }

    let mut seen = BTreeSet::new();
    for (key, _) in &pairs {
        if key.is_empty() {
            return Err(JsonError::EmptyKey);
        }
        if !seen.insert(key) {
            return Err(JsonError::DuplicateKey(key.clone()));
        }
    }

    Ok(pairs)
}

/// Returns the number of pairs in a JSON object. Unlike [`pairs`], it needs no memory for them.
///
/// # Errors
/// Fails if the input is not an object.
pub fn count_pairs(json: &[u8]) -> Result<usize, JsonError> {
    Ok(serde_json::from_slice::<Object<IgnoredAny, IgnoredAny>>(json)?.0.len())
}

/// Returns the text to store: the content of a string, or the JSON text of any other value.
///
/// # Errors
/// Fails if a string contains an unpaired surrogate.
pub fn stored(raw: &RawValue) -> Result<String, JsonError> {
    let text = raw.get();
    match text.starts_with('"') {
        true => Ok(serde_json::from_str(text)?),
        false => Ok(text.to_owned()),
    }
}

/// The JSON representation of stored bytes.
#[derive(Clone, Copy, Debug)]
pub enum Shown<'a> {
    /// A JSON value, to be output unchanged.
    Value(&'a RawValue),
    /// A string.
    Text(&'a str),
    /// Bytes that are not UTF-8, which JSON cannot represent directly.
    Binary,
}

/// Returns the JSON representation of a key's value.
#[must_use]
pub fn shown(bytes: &[u8]) -> Shown<'_> {
    let Ok(text) = std::str::from_utf8(bytes) else { return Shown::Binary };
    match parse_exact(text) {
        Some(raw) if !text.starts_with('"') => Shown::Value(raw),
        Some(_) | None => Shown::Text(text),
    }
}

/// Returns the JSON representation of a message. Valid JSON is returned unchanged.
#[must_use]
pub fn shown_message(bytes: &[u8]) -> Shown<'_> {
    let Ok(text) = std::str::from_utf8(bytes) else { return Shown::Binary };
    parse_exact(text).map_or(Shown::Text(text), Shown::Value)
}

/// Encodes text as a message that holds a JSON string.
#[must_use]
pub fn message_of_text(text: &str) -> Bytes {
    let json = serde_json::to_vec(text).expect("a string serializes to JSON");
    json.into()
}

/// Returns a message as text: the content of a JSON string, or else the raw bytes. Invalid UTF-8
/// becomes U+FFFD. The message was already removed from its topic, so returning an error would lose
/// it.
#[must_use]
pub fn text_of_message(message: &[u8]) -> String {
    match serde_json::from_slice(message) {
        Ok(text) => text,
        Err(_) => String::from_utf8_lossy(message).into_owned(),
    }
}

/// Parses `text` if it is exactly one JSON value, without surrounding whitespace.
fn parse_exact(text: &str) -> Option<&RawValue> {
    let raw: &RawValue = serde_json::from_str(text).ok()?;
    (raw.get().len() == text.len()).then_some(raw)
}

/// A JSON object that preserves key order, duplicate keys and the raw text of values.
struct Object<K, V>(Vec<(K, V)>);

impl<'de, K: Deserialize<'de>, V: Deserialize<'de>> Deserialize<'de> for Object<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de, K: Deserialize<'de>, V: Deserialize<'de>> Visitor<'de> for Object<K, V> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(pair) = map.next_entry()? {
            self.0.push(pair);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn json(shown: Shown<'_>) -> String {
        match shown {
            Shown::Value(raw) => raw.get().to_owned(),
            Shown::Text(text) => serde_json::to_string(text).unwrap(),
            Shown::Binary => "binary".to_owned(),
        }
    }

    fn raw(text: &str) -> Box<RawValue> {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn values_keep_their_json_text() {
        let json =
            r#"{"n": 7, "s": "a\nb", "b": true, "o": {"x": [1, 2.50]}, "z": null, "e": 1e400}"#;
        let pairs = pairs(json.as_bytes()).unwrap();
        let pairs: Vec<_> = pairs.iter().map(|(k, v)| (k.as_str(), stored(v).unwrap())).collect();

        assert_eq!(
            pairs,
            [
                ("n", "7".to_owned()),
                ("s", "a\nb".to_owned()),
                ("b", "true".to_owned()),
                ("o", "{\"x\": [1, 2.50]}".to_owned()),
                ("z", "null".to_owned()),
                ("e", "1e400".to_owned()),
            ]
        );
    }

    #[test]
    fn invalid_objects_are_rejected() {
        let cause = |json: &str| pairs(json.as_bytes()).unwrap_err().to_string();
        assert!(cause("{}").contains("has no pairs"));
        assert!(cause("[1]").contains("expected a JSON object"));
        assert!(cause("{\"a\": }").contains("line 1 column 7"));
        assert!(cause("{\"a\": 1, \"a\": 2}").contains("\"a\" appears twice"));
        assert!(cause("{\"\": 1}").contains("a key is empty"));

        let half = stored(&raw(r#""\ud800""#)).unwrap_err().to_string();
        assert!(half.contains("hex escape"), "{half}");
    }

    #[test]
    fn values_round_trip() {
        let values = [
            "7",
            "-0.50",
            "1e400",
            "true",
            "null",
            "[]",
            "{\"a\": [1,  2]}",
            "\"blue\"",
            "\"\"",
            "\" 7\"",
            "\"7 \"",
            "\"007\"",
            "\"\\\"7\\\"\"",
            "\"{\"",
        ];
        for value in values {
            let stored = stored(&raw(value)).unwrap();
            assert_eq!(json(shown(stored.as_bytes())), value, "stored as {stored}");
        }
    }

    /// The string `"7"` is read back as the number `7`. Only such strings change in a round trip.
    #[test]
    fn a_string_that_reads_like_a_value_comes_back_as_the_value() {
        for (value, back) in [("\"7\"", "7"), ("\"null\"", "null"), ("\"[1]\"", "[1]")] {
            assert_eq!(json(shown(stored(&raw(value)).unwrap().as_bytes())), back);
        }
    }

    #[test]
    fn non_json_bytes_are_shown_as_text_or_binary() {
        assert_eq!(json(shown(b"\"quoted\"")), r#""\"quoted\"""#);
        assert_eq!(json(shown(b"\xff")), "binary");
        assert_eq!(json(shown_message(b"plain text")), "\"plain text\"");
        assert_eq!(json(shown_message(b"\"quoted\"")), "\"quoted\"");
        assert_eq!(json(shown_message(b"\xff")), "binary");
    }

    #[test]
    fn messages_and_texts() {
        assert_eq!(message_of_text("hello \"you\""), r#""hello \"you\"""#);
        assert_eq!(text_of_message(br#""hello \"you\"""#), "hello \"you\"");
        assert_eq!(text_of_message(b"{\"a\": 1}"), "{\"a\": 1}");
        assert_eq!(text_of_message(b"plain"), "plain");
        assert_eq!(text_of_message(b"a\xff"), "a\u{fffd}");
    }

    /// Raw values are parsed without recursion.
    #[test]
    fn deep_nesting_does_not_overflow_the_stack() {
        let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
        assert_eq!(json(shown(deep.as_bytes())), deep);
    }

    proptest! {
        #[test]
        fn text_round_trips_as_a_message(text: String) {
            prop_assert_eq!(text_of_message(&message_of_text(&text)), text);
        }

        #[test]
        fn any_bytes_are_shown(bytes: Vec<u8>) {
            let value = json(shown(&bytes));
            let message = json(shown_message(&bytes));
            for json in [value, message].iter().filter(|json| *json != "binary") {
                prop_assert!(serde_json::from_str::<&RawValue>(json).is_ok(), "{}", json);
            }
        }
    }
}
