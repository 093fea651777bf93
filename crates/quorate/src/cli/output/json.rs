//! JSON output, with the same field names and field order as etcdctl.
//!
//! An [`Object`] holds its fields as text, which suits a small result. A result that can be large
//! is a struct with a [`List`], whose elements are serialized one at a time.

use std::borrow::Cow;
use std::io::{self, Write};

use base64::Engine;
use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use quorate_client::message::{KeyValue, ResponseHeader};
use quorate_config::escape;
use serde::{Serialize, Serializer};
use serde_json::Value;
use serde_json::ser::Formatter;
use serde_json::value::{RawValue, to_raw_value};

use super::Style;

/// The values that etcdctl omits, as Go's `omitempty` does.
const EMPTY: [&str; 5] = ["0", "false", "\"\"", "[]", "null"];

/// A JSON object whose fields keep their order.
#[derive(Clone, Debug, Default)]
pub(in crate::cli) struct Object {
    fields: Vec<Field>,
}

/// A field whose value is already serialized.
#[derive(Clone, Debug)]
struct Field {
    name: Cow<'static, str>,
    value: Box<RawValue>,
}

impl Object {
    pub(in crate::cli) fn new() -> Self {
        Self::default()
    }

    /// Begins a response with its header. etcd omits the header from some responses.
    pub(in crate::cli) fn response(header: Option<ResponseHeader>, style: Style) -> Self {
        Self::new().optional("header", header.map(|header| self::header(header, style)))
    }

    /// Adds a field.
    pub(in crate::cli) fn field(
        mut self,
        name: impl Into<Cow<'static, str>>,
        value: impl Serialize,
    ) -> Self {
        let value = to_raw_value(&value).expect("all keys in the output are strings");
        self.fields.push(Field { name: name.into(), value });
        self
    }

    /// Adds a field, unless it is zero, false, empty or `None`.
    pub(in crate::cli) fn optional(self, name: &'static str, value: impl Serialize) -> Self {
        // Only the serialized form shows whether a value of any type is empty.
        let mut object = self.field(name, value);
        object.fields.pop_if(|field| EMPTY.contains(&field.value.get()));
        object
    }

    /// Adds bytes as text. If they are not UTF-8, the field is `NAME_base64` instead.
    pub(in crate::cli) fn bytes(self, name: &'static str, bytes: &[u8]) -> Self {
        match str::from_utf8(bytes) {
            Ok(text) => self.field(name, text),
            Err(_) => self.field(format!("{name}_base64"), base64(bytes)),
        }
    }

    /// Adds an id, unless it is zero.
    pub(in crate::cli) fn id(self, name: &'static str, number: u64, style: Style) -> Self {
        if number == 0 { self } else { self.field(name, id(number, style)) }
    }
}

impl Serialize for Object {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.fields.iter().map(|field| (&field.name, &field.value)))
    }
}

/// A response: its header if it has one, and then the fields of a struct.
#[derive(Serialize)]
pub(in crate::cli) struct Response<T> {
    #[serde(skip_serializing_if = "Option::is_none")]
    header: Option<Object>,
    #[serde(flatten)]
    fields: T,
}

impl<T> Response<T> {
    pub(in crate::cli) fn new(header: Option<ResponseHeader>, style: Style, fields: T) -> Self {
        Self { header: header.map(|header| self::header(header, style)), fields }
    }
}

/// An array whose elements an iterator produces while the array is serialized.
pub(in crate::cli) struct List<I>(pub(in crate::cli) I);

impl<I: Iterator<Item: Serialize> + Clone> Serialize for List<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.clone())
    }
}

/// An array of etcd's `KeyValue`.
pub(in crate::cli) struct Pairs<'a>(pub(in crate::cli) &'a [KeyValue]);

impl Pairs<'_> {
    pub(in crate::cli) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Serialize for Pairs<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(pair))
    }
}

/// etcd's `KeyValue`.
#[derive(Serialize)]
pub(in crate::cli) struct Pair<'a> {
    #[serde(skip_serializing_if = "is_default")]
    key: Base64<'a>,
    #[serde(skip_serializing_if = "is_default")]
    create_revision: i64,
    #[serde(skip_serializing_if = "is_default")]
    mod_revision: i64,
    #[serde(skip_serializing_if = "is_default")]
    version: i64,
    #[serde(skip_serializing_if = "is_default")]
    value: Base64<'a>,
    #[serde(skip_serializing_if = "is_default")]
    lease: i64,
}

/// Bytes that are encoded while they are serialized.
#[derive(Default, PartialEq)]
struct Base64<'a>(&'a [u8]);

impl Serialize for Base64<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&Base64Display::new(self.0, &BASE64_STANDARD))
    }
}

/// Writes a value as compact JSON, in which no character can control a terminal.
pub(in crate::cli) fn write(out: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    let mut serializer = serde_json::Serializer::with_formatter(out, Escaping);
    Ok(value.serialize(&mut serializer)?)
}

/// The compact format, with the escapes of [`escape::json`].
struct Escaping;

impl Formatter for Escaping {
    fn write_string_fragment<W: Write + ?Sized>(
        &mut self,
        out: &mut W,
        text: &str,
    ) -> io::Result<()> {
        // Most text is printable ASCII. This test has no early exit, so it examines many bytes at
        // once, which the search for characters cannot.
        let is_plain = text.bytes().fold(true, |all, byte| all & matches!(byte, b' '..=b'~'));
        let escaped = if is_plain { Cow::Borrowed(text) } else { escape::json(text) };
        out.write_all(escaped.as_bytes())
    }

    fn write_raw_fragment<W: Write + ?Sized>(&mut self, out: &mut W, json: &str) -> io::Result<()> {
        self.write_string_fragment(out, json)
    }
}

/// Returns whether etcdctl omits the field of a struct with this value.
pub(in crate::cli) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Returns etcd's `ResponseHeader`.
pub(in crate::cli) fn header(header: ResponseHeader, style: Style) -> Object {
    Object::new()
        .id("cluster_id", header.cluster_id, style)
        .id("member_id", header.member_id, style)
        .optional("revision", header.revision)
        .optional("raft_term", header.raft_term)
}

pub(in crate::cli) fn pair(kv: &KeyValue) -> Pair<'_> {
    Pair {
        key: Base64(&kv.key),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: Base64(&kv.value),
        lease: kv.lease,
    }
}

/// Returns an id as a number or, with `--hex`, as a hexadecimal string.
pub(in crate::cli) fn id(id: u64, style: Style) -> Value {
    match style {
        Style::Plain => id.into(),
        Style::Hex => format!("{id:x}").into(),
    }
}

pub(in crate::cli) fn base64(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_keep_their_order_and_only_optional_ones_are_omitted() {
        let object = Object::response(Some(ResponseHeader::default()), Style::Hex)
            .field("z", 0)
            .optional("zero", 0)
            .optional("false", false)
            .optional("text", "")
            .optional("list", Pairs(&[]))
            .optional("none", None::<u8>)
            .id("id", 0, Style::Hex)
            .optional("b", "0")
            .optional("a", base64(&[0xfb, 0xff, 0xfe, 0]));

        let text = serde_json::to_string(&object).unwrap();
        assert_eq!(text, r#"{"header":{},"z":0,"b":"0","a":"+//+AA=="}"#);
    }

    #[test]
    fn a_pair_omits_its_empty_fields() {
        let leased = KeyValue { value: vec![0; 3000].into(), lease: -1, ..KeyValue::default() };
        let text = serde_json::to_string(&Pairs(&[KeyValue::default(), leased])).unwrap();
        assert_eq!(text, format!(r#"[{{}},{{"value":"{}","lease":-1}}]"#, "A".repeat(4000)));
    }

    #[test]
    fn written_text_is_escaped_like_the_whole_document() {
        for character in ('\0'..='\u{ff}').chain('\u{2029}'..='\u{206a}') {
            let text = format!("a{character}\"b");
            let value = (&text, Object::new().field(text.clone(), &text));

            let mut written = Vec::new();
            write(&mut written, &value).unwrap();
            assert_eq!(written, escape::json(&serde_json::to_string(&value).unwrap()).as_bytes());
        }
    }
}
