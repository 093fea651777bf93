//! The reader of the files that `export` writes. It holds only one pair at a time.

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufReader, Read};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::{Deserializer as _, Error as _, SeqAccess, Visitor};

use crate::cli::input::REQUEST_BYTES_MAX;
use crate::cli::kv::bulk::change::Change;

/// The size limit of one pair's text. JSON needs up to six bytes for each byte of a value.
const PAIR_TEXT_BYTES_MAX: usize = 6 * REQUEST_BYTES_MAX;

/// The size of each read from the file.
const BUFFER_BYTES: usize = 1 << 16;

/// Passes the put of each pair to `visit`, in the order of the file and with `prefix` before its
/// key. An error describes the first problem of the file, or is that of `visit`.
pub(super) fn read(
    file: impl Read,
    prefix: &[u8],
    visit: impl FnMut(Change) -> Result<(), String>,
) -> Result<(), String> {
    let pair_bytes = Cell::new(0);
    let reader = BufReader::with_capacity(BUFFER_BYTES, Metered { file, pair_bytes: &pair_bytes });

    let mut json = serde_json::Deserializer::from_reader(reader);
    let array = Array { prefix, visit, pair_bytes: &pair_bytes };
    json.deserialize_seq(array).and_then(|()| json.end()).map_err(|error| error.to_string())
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

/// The visitor of the file's array.
struct Array<'a, V> {
    prefix: &'a [u8],
    visit: V,
    pair_bytes: &'a Cell<usize>,
}

impl<'de, V: FnMut(Change) -> Result<(), String>> Visitor<'de> for Array<'_, V> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(r#"an array such as [{"key": "colour", "value": "blue"}]"#)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<(), A::Error> {
        let mut number = 0_u64;
        while let Some(pair) = elements.next_element::<Pair>()? {
            number += 1;
            self.pair_bytes.set(0);

            let put = pair.into_put(self.prefix).map_err(|cause| format!("pair {number} {cause}"));
            put.and_then(&mut self.visit).map_err(A::Error::custom)?;
        }

        Ok(())
    }
}

/// One element of the file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a key and a value")]
struct Pair {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
}

impl Pair {
    /// Returns the put of this pair below `prefix`. An error is a sentence without its subject.
    fn into_put(self, prefix: &[u8]) -> Result<Change, String> {
        let suffix = decode_field("key", self.key, self.key_base64)?;
        let key = [prefix, &suffix[..]].concat();
        if key.is_empty() {
            return Err("has an empty key, which needs --prefix".to_owned());
        }

        let value = decode_field("value", self.value, self.value_base64)?;
        if key.len() + value.len() > REQUEST_BYTES_MAX {
            return Err(format!("exceeds the limit of {REQUEST_BYTES_MAX} bytes"));
        }

        Ok(Change::Put { key: key.into(), value, lease: 0 })
    }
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
