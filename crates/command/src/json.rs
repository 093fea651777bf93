//! Conversion between JSON and stored bytes.
//!
//! One rule reads both values and messages ([`shown`]): valid JSON is returned unchanged, and any
//! other text as a string. The Python package has the same rule. Every JSON value survives a round
//! trip.
//!
//! **Values of keys** are also read by etcd clients, which expect plain text. A string is therefore
//! stored without its quotes, unless it would then be read as JSON, like `"7"` ([`stored`]).
//!
//! **Messages** always keep their JSON text, so that a consumer can use any JSON parser.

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

/// Returns the text to store in a key: the JSON text, or the content of a string that is not JSON.
///
/// # Errors
/// Fails if a string contains an unpaired surrogate.
pub fn stored(raw: &RawValue) -> Result<String, JsonError> {
    let text = raw.get();
    if !text.starts_with('"') {
        return Ok(text.to_owned());
    }

    // Transactions compare bytes, so the client's choice of escapes must not matter.
    let content: String = serde_json::from_str(text)?;
    if parse(&content).is_some() { Ok(serde_json::to_string(&content)?) } else { Ok(content) }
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

/// Returns the JSON representation of a value or a message. Valid JSON is returned unchanged.
#[must_use]
pub fn shown(bytes: &[u8]) -> Shown<'_> {
    let Ok(text) = std::str::from_utf8(bytes) else { return Shown::Binary };
    parse(text).map_or(Shown::Text(text), Shown::Value)
}

/// Encodes text as a message that holds a JSON string.
#[must_use]
pub fn message_of_text(text: &str) -> Bytes {
    let json = serde_json::to_vec(text).expect("a string serializes to JSON");
    json.into()
}

/// Returns the text of a command's argument if it is valid JSON: the content of a string, or else
/// the JSON text itself.
pub(crate) fn text_of_argument(argument: &str) -> Option<String> {
    if argument.starts_with('"') {
        return serde_json::from_str(argument).ok();
    }

    parse(argument).map(|_| argument.to_owned())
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

/// Parses `text` if it is one JSON value. Whitespace may surround it, as at the end of a file.
fn parse(text: &str) -> Option<&RawValue> {
    serde_json::from_str(text).ok()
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

    #[test]
    fn a_string_keeps_its_quotes_only_if_its_content_is_json() {
        for value in [r#""7""#, r#""null""#, r#""[1]\n""#, r#""\"a\"""#] {
            assert_eq!(stored(&raw(value)).unwrap(), value);
        }
        assert_eq!(stored(&raw(r#""\u0037""#)).unwrap(), r#""7""#);
        assert_eq!(stored(&raw(r#""NaN""#)).unwrap(), "NaN");
    }

    #[test]
    fn only_non_json_bytes_are_shown_as_text_or_binary() {
        assert_eq!(json(shown(b"plain text")), "\"plain text\"");
        assert_eq!(json(shown(b"\"quoted\"")), "\"quoted\"");
        assert_eq!(json(shown(b"{}\n")), "{}");
        assert_eq!(json(shown(b"\xff")), "binary");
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
            let json = json(shown(&bytes));
            if json != "binary" {
                prop_assert!(serde_json::from_str::<&RawValue>(&json).is_ok(), "{}", json);
            }
        }
    }
}
