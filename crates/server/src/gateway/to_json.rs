//! The conversion of a protobuf response to JSON, in one pass.
//!
//! The input comes from this server's encoders. They omit default values, and write the elements of
//! a repeated field consecutively.

use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{Kind, MessageDescriptor};

/// Appends a message as a JSON object. Returns `None` if it does not match its descriptor.
pub(crate) fn message(
    descriptor: &MessageDescriptor,
    mut input: &[u8],
    json: &mut String,
) -> Option<()> {
    json.push('{');
    let mut separator = "";
    while !input.is_empty() {
        let key @ (number, wire_type) = decode_key(&mut input).ok()?;
        let field = descriptor.get_field(number)?;
        let kind = Some(field.kind()).filter(|kind| kind.wire_type() == wire_type)?;
        let (open, close) = if field.is_list() { ("[", "]") } else { ("", "") };
        json.extend([separator, "\"", field.name(), "\":", open]);
        value(&kind, &mut input, json)?;
        while field.is_list() && skip_key(key, &mut input) {
            json.push(',');
            value(&kind, &mut input, json)?;
        }
        json.push_str(close);
        separator = ",";
    }
    json.push('}');
    Some(())
}

/// Skips `key` and returns true if the input begins with it.
fn skip_key(key: (u32, WireType), input: &mut &[u8]) -> bool {
    let mut rest = *input;
    let is_next = !rest.is_empty() && decode_key(&mut rest) == Ok(key);
    if is_next {
        *input = rest;
    }
    is_next
}

#[expect(clippy::wildcard_enum_match_arm, reason = "a test checks that no other type is used")]
fn value(kind: &Kind, input: &mut &[u8], json: &mut String) -> Option<()> {
    // This number is either the value or its length.
    let number = decode_varint(input).ok()?;
    let mut content = || input.split_off(..usize::try_from(number).ok()?);
    let written = match kind {
        Kind::Message(descriptor) => return message(descriptor, content()?, json),
        Kind::Bool => write!(json, "{}", number != 0),
        Kind::Uint32 => write!(json, "{number}"),
        Kind::Uint64 => write!(json, "\"{number}\""),
        Kind::Int64 => write!(json, "\"{}\"", number.cast_signed()),
        Kind::Enum(known) => match known.get_value(number.cast_signed().try_into().ok()?) {
            Some(value) => write!(json, "\"{}\"", value.name()),
            None => write!(json, "{}", number.cast_signed()),
        },
        Kind::String => write!(json, "{}", serde_json::json!(str::from_utf8(content()?).ok()?)),
        Kind::Bytes => {
            json.push('"');
            STANDARD.encode_string(content()?, json);
            json.write_char('"')
        }
        _ => return None,
    };
    written.ok()
}
