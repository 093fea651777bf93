//! The conversion of an encoded request to the JSON of the gateway.
//!
//! It builds no tree of values, which would need seconds for a large request in a debug build.

use base64::prelude::{BASE64_STANDARD, Engine};
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{Kind, MessageDescriptor};

/// Converts a message as prost encodes it, with the elements of each list next to each other.
pub(super) fn convert(descriptor: &MessageDescriptor, message: &[u8]) -> String {
    let fields = fields(message);
    let mut members = Vec::new();

    for occurrences in fields.chunk_by(|left, right| left.number == right.number) {
        let field = descriptor.get_field(occurrences[0].number).unwrap();
        let kind = field.kind();

        // Most long lists repeat one element, which is then converted only once.
        let mut elements = Vec::new();
        for equal in occurrences.chunk_by(|left, right| left.value == right.value) {
            let element = convert_value(&kind, equal[0].value);
            elements.push(vec![element.as_str(); equal.len()].join(","));
        }

        let name = field.name();
        let value = elements.join(",");
        if field.is_list() {
            members.push(format!(r#""{name}":[{value}]"#));
        } else {
            members.push(format!(r#""{name}":{value}"#));
        }
    }

    format!("{{{}}}", members.join(","))
}

/// Converts one value, or all numbers of a packed list. No string of a request needs escapes.
fn convert_value(kind: &Kind, mut value: &[u8]) -> String {
    if let Kind::Message(descriptor) = kind {
        return convert(descriptor, value);
    }
    if *kind == Kind::Bytes {
        return format!(r#""{}""#, BASE64_STANDARD.encode(value));
    }
    if *kind == Kind::String {
        return format!(r#""{}""#, str::from_utf8(value).unwrap());
    }
    if *kind == Kind::Bool {
        return (value != [0]).to_string();
    }

    let mut numbers = Vec::new();
    while !value.is_empty() {
        numbers.push(decode_varint(&mut value).unwrap().cast_signed().to_string());
    }
    numbers.join(",")
}

/// A field of an encoded message.
struct Field<'m> {
    number: u32,
    /// The encoded value, without a key or a length.
    value: &'m [u8],
}

/// Splits a message. Requests have only varints and values with a length.
fn fields(mut message: &[u8]) -> Vec<Field<'_>> {
    let mut fields = Vec::new();
    while !message.is_empty() {
        let (number, wire_type) = decode_key(&mut message).unwrap();

        let start = message;
        let varint = decode_varint(&mut message).unwrap();
        let value = if wire_type == WireType::LengthDelimited {
            message.split_off(..usize::try_from(varint).unwrap()).unwrap()
        } else {
            &start[..start.len() - message.len()]
        };

        fields.push(Field { number, value });
    }
    fields
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::clients::caller::{framed, gateway_body, method};

    #[test]
    fn the_conversion_equals_that_of_the_reflection() {
        let read = json!({"request_range": {"key": "k", "keys_only": true, "sort_target": 4}});
        let nested = json!({"request_txn": {"compare": [{"key": "k", "version": 0}]}});

        for (name, request) in [
            ("Txn", json!({"success": [read, read, nested, read], "failure": [{}]})),
            ("Watch", json!({"create_request": {"start_revision": -1, "filters": [0, 1, 1]}})),
            ("MemberAdd", json!({"peerURLs": ["a", "a", "b"]})),
        ] {
            let converted = convert(&method(name).input(), &framed(name, request.clone())[5..]);
            let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap();
            assert_eq!(parse(&converted), parse(&gateway_body(name, request)), "{name}");
        }
    }
}
