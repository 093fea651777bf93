//! One pair in JSON, and the bytes that it stands for.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::foreign::{self, Container};
use crate::cli::input::REQUEST_BYTES_MAX;

/// The size limit of one pair's text. JSON needs up to six bytes for each byte of a value.
pub(super) const TEXT_BYTES_MAX: usize = 6 * REQUEST_BYTES_MAX;

/// The fields of a [`Pair`].
pub(super) const FIELDS: [&str; 4] = ["key", "key_base64", "value", "value_base64"];

pub(super) const EXAMPLE: &str = r#"{"key": "colour", "value": "blue"}"#;

/// One element of an export, or one line.
#[derive(Deserialize)]
#[serde(expecting = "an object with a key and a value, as jq 'map({key: .[0], value: .[1]})' \
                     makes of a list")]
pub(super) struct Pair {
    key: Option<String>,
    key_base64: Option<String>,
    #[serde(default, deserialize_with = "present")]
    value: Option<Box<RawValue>>,
    value_base64: Option<String>,
    #[serde(flatten)]
    unknown: BTreeMap<String, IgnoredAny>,
}

/// A key without its prefix, and its value.
pub(super) struct Decoded {
    pub(super) key: Bytes,
    pub(super) value: Value,
}

pub(super) enum Value {
    /// The content of a JSON string, which may be stored with or without its quotes.
    String(String),
    Exact(Bytes),
}

impl Pair {
    /// Fails if the pair has a field of another format, in which the value may mean something else.
    pub(super) fn check_fields(&self, container: Container) -> Result<(), String> {
        let unknown = Vec::from_iter(self.unknown.keys().map(String::as_str));
        foreign::check_pair(&unknown, container)
    }

    /// Returns the key and the value. An error is a sentence without its subject.
    pub(super) fn decode(self) -> Result<Decoded, String> {
        let key = match (self.key, self.key_base64) {
            (Some(text), None) => text.into(),
            (None, Some(encoded)) => decode_base64("key_base64", &encoded)?,
            (None, None) | (Some(_), Some(_)) => return Err(needs_either("key")),
        };

        let value = match (self.value, self.value_base64) {
            (Some(json), None) => Value::of(&json)?,
            (None, Some(encoded)) => Value::Exact(decode_base64("value_base64", &encoded)?),
            (None, None) | (Some(_), Some(_)) => return Err(needs_either("value")),
        };

        Ok(Decoded { key, value })
    }
}

impl Value {
    /// Returns the content of a string, and the JSON text of any other value. An error is a
    /// sentence without its subject.
    pub(super) fn of(json: &RawValue) -> Result<Self, String> {
        // An object or an array keeps its layout, which must not depend on the file's line ends.
        if !json.get().starts_with('"') {
            return Ok(Self::Exact(json.get().replace("\r\n", "\n").into()));
        }

        let invalid = |_| r"has a string with half of a surrogate pair, such as \ud800".to_owned();
        serde_json::from_str(json.get()).map(Self::String).map_err(invalid)
    }
}

/// Decodes the field `name`. An error is a sentence without its subject.
pub(super) fn decode_base64(name: &str, encoded: &str) -> Result<Bytes, String> {
    let decoded = BASE64_STANDARD.decode(encoded);
    decoded.map(Bytes::from).map_err(|error| format!("has an invalid {name} ({error})"))
}

/// Words the parser's error for a person who has not written the JSON by hand.
pub(super) fn describe(error: &serde_json::Error) -> String {
    let text = error.to_string();
    if error.is_eof() {
        format!("it is empty, or ends too early ({text})")
    } else if text.starts_with("invalid unicode code point") {
        format!("it is not UTF-8 ({text}); save it as UTF-8")
    } else if error.is_syntax() {
        format!("it is not valid JSON ({text})")
    } else {
        text
    }
}

fn needs_either(name: &str) -> String {
    format!("needs either {name} or {name}_base64")
}

/// Reads a field whose `null` is a value, and not its absence.
fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::deserialize(field).map(Some)
}
