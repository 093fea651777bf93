//! The formats that `import` reads. Only one pair is in memory at a time.
//!
//! In an object and in JSON Lines, a value follows [the rule of REST](json::stored), which keeps
//! the string `"7"` apart from the number. In the array of `export`, a string is the exact value.

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufReader, Read};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use quorate_command::json;
use quorate_config::text_file;
use serde::de::{Error as _, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::cli::input::{BUFFER_BYTES, Lines, REQUEST_BYTES_MAX};
use crate::cli::kv::bulk::change::Change;

/// The size limit of one pair's text. JSON needs up to six bytes for each byte of a value.
const PAIR_TEXT_BYTES_MAX: usize = 6 * REQUEST_BYTES_MAX;

/// The fields of one element of an export, or of one line.
const PAIR_FIELDS: [&str; 4] = ["key", "key_base64", "value", "value_base64"];

const PAIR_EXAMPLE: &str = r#"{"key": "colour", "value": "blue"}"#;

const INVALID_STRING: &str = r"has a string with half of a surrogate pair, such as \ud800";

/// The way in which a file is turned into keys.
#[derive(Clone)]
pub(super) struct Layout {
    pub(super) format: Format,
    /// The text before each key.
    pub(super) prefix: Bytes,
}

#[derive(Clone, Copy)]
pub(super) enum Format {
    /// One object, or the array of `export`.
    Document,
    /// One pair on each line.
    Lines,
}

/// Passes the put of each pair to `visit`, in the order of the file. An error describes the first
/// problem of the file, or is that of `visit`. Either way, it names its line.
pub(super) fn read(
    file: impl Read + Send,
    layout: &Layout,
    visit: impl FnMut(Change) -> Result<(), String>,
) -> Result<(), String> {
    match layout.format {
        Format::Document => read_document(file, &layout.prefix, visit),
        Format::Lines => read_lines(file, &layout.prefix, visit),
    }
}

fn read_document(
    file: impl Read,
    prefix: &[u8],
    visit: impl FnMut(Change) -> Result<(), String>,
) -> Result<(), String> {
    let pair_bytes = Cell::new(0);
    let metered = Metered { file: text_file::decode(file), pair_bytes: &pair_bytes };
    let reader = BufReader::with_capacity(BUFFER_BYTES, metered);

    let mut json = serde_json::Deserializer::from_reader(reader);
    let document = Document { prefix, visit, pair_bytes: &pair_bytes };
    json.deserialize_any(document).map_err(|error| describe(&error))?;

    json.end().map_err(|error| {
        if error.is_io() {
            error.to_string()
        } else {
            format!("{error}; for JSON Lines, add --lines")
        }
    })
}

fn read_lines(
    file: impl Read + Send,
    prefix: &[u8],
    mut visit: impl FnMut(Change) -> Result<(), String>,
) -> Result<(), String> {
    let mut lines = Lines::new(file, PAIR_TEXT_BYTES_MAX);
    loop {
        let visited = match lines.next_line() {
            Ok(None) => return Ok(()),
            Ok(Some(line)) if line.trim_ascii().is_empty() => Ok(()),
            Ok(Some(line)) => parse_line(&line, prefix).and_then(&mut visit),
            Err(error) => Err(error.to_string()),
        };
        visited.map_err(|cause| format!("line {}: {cause}", lines.number()))?;
    }
}

fn parse_line(line: &[u8], prefix: &[u8]) -> Result<Change, String> {
    // serde would read the elements of an array as the fields of a pair.
    let shape = format_args!("each line must be an object such as {PAIR_EXAMPLE}");
    if !line.trim_ascii_start().starts_with(b"{") {
        return Err(format!("{shape}; for an export, omit --lines"));
    }

    let pair: Pair = serde_json::from_slice(line).map_err(|error| {
        format!("{}; {shape}", describe(&error).replace(" at line 1 column ", " at column "))
    })?;
    pair.into_put(prefix, value_of_rest).map_err(|cause| format!("the pair {cause}"))
}

/// Words the parser's error for a person who has not written the JSON by hand.
fn describe(error: &serde_json::Error) -> String {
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

/// A reader that fails once a single pair is too long, because the parser holds a whole string.
struct Metered<'a, R> {
    file: R,
    /// The number of bytes that were read since the end of the last pair.
    pair_bytes: &'a Cell<usize>,
}

impl<R: Read> Read for Metered<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.pair_bytes.get() > PAIR_TEXT_BYTES_MAX {
            return Err(io::Error::other(format!(
                "a pair exceeds the limit of {REQUEST_BYTES_MAX} bytes"
            )));
        }

        let length = self.file.read(buffer)?;
        self.pair_bytes.update(|bytes| bytes + length);
        Ok(length)
    }
}

/// The visitor of the file's object or array.
struct Document<'a, V> {
    prefix: &'a [u8],
    visit: V,
    pair_bytes: &'a Cell<usize>,
}

impl<'de, V: FnMut(Change) -> Result<(), String>> Visitor<'de> for Document<'_, V> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, r#"an object such as {{"colour": "blue"}}, or [{PAIR_EXAMPLE}]"#)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<(), A::Error> {
        let mut number = 0_u64;
        while let Some(pair) = elements.next_element::<Pair>()? {
            number += 1;
            self.pair_bytes.set(0);

            let put = pair.into_put(self.prefix, value_of_export);
            let put = put.map_err(|cause| format!("pair {number} {cause}"));
            put.and_then(&mut self.visit).map_err(A::Error::custom)?;
        }

        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<(), A::Error> {
        let mut count = 0_u64;
        let mut has_only_pair_fields = true;
        while let Some((key, value)) = entries.next_entry::<String, Box<RawValue>>()? {
            count += 1;
            has_only_pair_fields &= PAIR_FIELDS.contains(&key.as_str());
            self.pair_bytes.set(0);

            let value = value_of_rest(&value);
            let put = value.and_then(|value| put(self.prefix, key.as_bytes(), value.into()));
            let put = put.map_err(|cause| format!("pair {count} {cause}"));
            put.and_then(&mut self.visit).map_err(A::Error::custom)?;
        }

        // A single line of JSON Lines is also an object, which would create the keys key and value.
        if count == 2 && has_only_pair_fields {
            return Err(A::Error::custom("JSON Lines need --lines, and a line of them ends"));
        }
        Ok(())
    }
}

/// One element of an export, or one line.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a key and a value")]
struct Pair {
    key: Option<String>,
    key_base64: Option<String>,
    #[serde(default, deserialize_with = "present")]
    value: Option<Box<RawValue>>,
    value_base64: Option<String>,
}

/// Reads a field whose `null` is a value, and not its absence.
fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::deserialize(field).map(Some)
}

impl Pair {
    /// Returns the put of this pair below `prefix`. An error is a sentence without its subject.
    fn into_put(
        self,
        prefix: &[u8],
        value_of: fn(&RawValue) -> Result<String, String>,
    ) -> Result<Change, String> {
        let suffix = decode_field("key", self.key, self.key_base64)?;
        let text = self.value.as_deref().map(value_of).transpose()?;
        put(prefix, &suffix, decode_field("value", text, self.value_base64)?)
    }
}

/// Returns the put of a key below `prefix`. An error is a sentence without its subject.
fn put(prefix: &[u8], suffix: &[u8], value: Bytes) -> Result<Change, String> {
    let key = [prefix, suffix].concat();
    if key.is_empty() {
        return Err("has an empty key, which needs --prefix".to_owned());
    }
    if key.len() + value.len() > REQUEST_BYTES_MAX {
        return Err(format!("exceeds the limit of {REQUEST_BYTES_MAX} bytes"));
    }

    Ok(Change::Put { key: key.into(), value, lease: 0 })
}

/// Returns the text that REST would store for a value.
fn value_of_rest(value: &RawValue) -> Result<String, String> {
    let text = json::stored(value).map_err(|_| INVALID_STRING.to_owned())?;

    // An object or an array keeps its layout, which must not depend on the file's line ends.
    if value.get().starts_with('"') { Ok(text) } else { Ok(text.replace("\r\n", "\n")) }
}

/// Returns the content of a string, and the JSON text of any other value.
fn value_of_export(value: &RawValue) -> Result<String, String> {
    if !value.get().starts_with('"') {
        return value_of_rest(value);
    }
    serde_json::from_str(value.get()).map_err(|_| INVALID_STRING.to_owned())
}

/// Returns the bytes of the field `name`, which must be present either as text or as base64.
fn decode_field(
    name: &str,
    text: Option<String>,
    encoded: Option<String>,
) -> Result<Bytes, String> {
    match (text, encoded) {
        (Some(text), None) => Ok(Bytes::from(text)),
        (None, Some(encoded)) => match BASE64_STANDARD.decode(encoded) {
            Ok(bytes) => Ok(Bytes::from(bytes)),
            Err(error) => Err(format!("has an invalid {name}_base64 ({error})")),
        },
        (None, None) | (Some(_), Some(_)) => Err(format!("needs either {name} or {name}_base64")),
    }
}
