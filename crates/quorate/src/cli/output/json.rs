//! JSON output, with the same field names and field order as etcdctl.

use std::borrow::Cow;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use quorate_client::message::{KeyValue, ResponseHeader};
use serde::{Serialize, Serializer};
use serde_json::Value;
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

    /// Adds all fields of another object.
    pub(super) fn extend(mut self, other: Self) -> Self {
        self.fields.extend(other.fields);
        self
    }
}

impl Serialize for Object {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.fields.iter().map(|field| (&field.name, &field.value)))
    }
}

/// Returns etcd's `ResponseHeader`.
pub(in crate::cli) fn header(header: ResponseHeader, style: Style) -> Object {
    Object::new()
        .id("cluster_id", header.cluster_id, style)
        .id("member_id", header.member_id, style)
        .optional("revision", header.revision)
        .optional("raft_term", header.raft_term)
}

/// Returns etcd's `KeyValue`.
pub(in crate::cli) fn pair(kv: &KeyValue) -> Object {
    Object::new()
        .optional("key", base64(&kv.key))
        .optional("create_revision", kv.create_revision)
        .optional("mod_revision", kv.mod_revision)
        .optional("version", kv.version)
        .optional("value", base64(&kv.value))
        .optional("lease", kv.lease)
}

pub(in crate::cli) fn pairs(kvs: &[KeyValue]) -> Vec<Object> {
    kvs.iter().map(pair).collect()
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
            .optional("list", pairs(&[]))
            .optional("none", None::<u8>)
            .id("id", 0, Style::Hex)
            .optional("b", "0")
            .optional("a", base64(&[0xfb, 0xff, 0xfe, 0]));

        let text = serde_json::to_string(&object).unwrap();
        assert_eq!(text, r#"{"header":{},"z":0,"b":"0","a":"+//+AA=="}"#);
    }
}
