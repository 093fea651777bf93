//! The conversion of a JSON request to protobuf, in one pass. serde_json limits the nesting.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost::encoding::{bytes, int32, int64, string, uint32, uint64};
use prost_reflect::{EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor};
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::from_str;
use serde_json::value::RawValue;

use crate::common::json::without_byte_order_mark;

/// The settings that accept base64 with or without padding.
const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_allow_trailing_bits(true)
    .with_decode_padding_mode(DecodePaddingMode::Indifferent);

/// The decoders for both alphabets of base64, in the order in which they are tried.
static BASE64: [GeneralPurpose; 2] =
    [GeneralPurpose::new(&STANDARD, LENIENT), GeneralPurpose::new(&URL_SAFE, LENIENT)];

/// The magnitude from which a floating-point number no longer identifies one integer.
const FLOAT_EXACT_MAX: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;

/// Converts the first value in `json`, and ignores the rest, as etcd does.
pub(crate) fn message(descriptor: &MessageDescriptor, json: &[u8]) -> serde_json::Result<Vec<u8>> {
    let json = without_byte_order_mark(json);
    if json.trim_ascii_start().is_empty() {
        return Ok(Vec::new());
    }

    let mut parser = serde_json::Deserializer::from_slice(json);
    let encoded = parser.deserialize_any(Object { descriptor })?;
    Ok(encoded.unwrap_or_default())
}

/// A visitor that returns an encoded message, or `None` for `null`.
struct Object<'d> {
    descriptor: &'d MessageDescriptor,
}

impl Object<'_> {
    /// Finds a field by its name in the `.proto` file, or else by its name in camel case.
    fn find_field(&self, name: &str) -> Option<FieldDescriptor> {
        let field = self.descriptor.get_field_by_name(name);
        field.or_else(|| self.descriptor.get_field_by_json_name(name))
    }

    /// Fails if the encoded `fields` include two alternatives of a `oneof`.
    fn check_oneofs<E: Error>(&self, fields: &BTreeMap<u32, Vec<u8>>) -> Result<(), E> {
        for oneof in self.descriptor.oneofs() {
            let mut present = oneof.fields().filter(|field| fields.contains_key(&field.number()));
            if let Some(first) = present.next()
                && let Some(second) = present.next()
            {
                let error = format!("set only one of {} and {}", first.name(), second.name());
                return Err(E::custom(error));
            }
        }

        Ok(())
    }
}

impl<'de> Visitor<'de> for Object<'_> {
    type Value = Option<Vec<u8>>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "an object with the fields of {}", self.descriptor.name())
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<Self::Value, E> {
        // The default error quotes the string, which may contain a password.
        Err(E::invalid_type(Unexpected::Other("string"), &self))
    }

    /// Encodes a JSON object as the fields of a message. Fails if it sets two fields of a `oneof`.
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        // The fields are kept by number, so the last value of a repeated name wins.
        let mut fields = BTreeMap::new();
        while let Some(name) = map.next_key::<String>()? {
            // Unknown fields are ignored, as in etcd.
            let Some(field) = self.find_field(&name) else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };

            let encoded = if field.is_list() {
                map.next_value_seed(List { field: &field })?
            } else {
                map.next_value_seed(Single { field: &field })?
            };
            fields.insert(field.number(), encoded);
        }

        // A `null` has no bytes, and does not select an alternative of a `oneof`.
        fields.retain(|_, encoded| !encoded.is_empty());
        self.check_oneofs::<A::Error>(&fields)?;

        let encoded_fields: Vec<Vec<u8>> = fields.into_values().collect();
        Ok(Some(encoded_fields.concat()))
    }
}

/// A visitor that returns an encoded repeated field.
struct List<'d> {
    field: &'d FieldDescriptor,
}

impl<'de> DeserializeSeed<'de> for List<'_> {
    type Value = Vec<u8>;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Vec<u8>, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for List<'_> {
    type Value = Vec<u8>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "an array for {}", self.field.name())
    }

    fn visit_unit<E>(self) -> Result<Vec<u8>, E> {
        Ok(Vec::new())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Vec<u8>, A::Error> {
        let field = self.field;

        let mut encoded = Vec::new();
        while let Some(element) = elements.next_element_seed(Single { field })? {
            // Any other value has at least its tag.
            let is_null = element.is_empty();
            if is_null {
                return Err(Error::custom(format!("{} must not contain null", field.name())));
            }
            encoded.extend(element);
        }

        Ok(encoded)
    }
}

/// A seed that returns one encoded value with its tag, or no bytes for `null`.
struct Single<'d> {
    field: &'d FieldDescriptor,
}

impl<'de> DeserializeSeed<'de> for Single<'_> {
    type Value = Vec<u8>;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Vec<u8>, D::Error> {
        let field = self.field;
        let mut encoded = Vec::new();

        if let Kind::Message(descriptor) = field.kind() {
            let message = parser.deserialize_any(Object { descriptor: &descriptor })?;
            if let Some(message) = message {
                bytes::encode(field.number(), &message, &mut encoded);
            }
            return Ok(encoded);
        }

        // A scalar has several valid forms, so it is parsed from its raw text.
        if let Some(json) = Option::<&RawValue>::deserialize(parser)? {
            encode_scalar(field, json.get(), &mut encoded)
                .map_err(|form| Error::custom(format!("{} must be {form}", field.name())))?;
        }

        Ok(encoded)
    }
}

/// Encodes a scalar. If it is invalid, returns a description of the valid values.
#[expect(clippy::wildcard_enum_match_arm, reason = "a test checks that no other type is used")]
fn encode_scalar(field: &FieldDescriptor, json: &str, out: &mut Vec<u8>) -> Result<(), String> {
    let tag = field.number();

    match field.kind() {
        Kind::Bool => {
            let value: bool = json.parse().map_err(|_| "true or false")?;
            prost::encoding::bool::encode(tag, &value, out);
        }
        Kind::Int64 => {
            let value: i64 = parse_integer(json).ok_or("a 64-bit integer")?;
            int64::encode(tag, &value, out);
        }
        Kind::Uint64 => {
            let value: u64 = parse_integer(json).ok_or("an unsigned integer")?;
            uint64::encode(tag, &value, out);
        }
        Kind::Uint32 => {
            let value: u32 = parse_integer(json).ok_or("an unsigned integer")?;
            uint32::encode(tag, &value, out);
        }
        Kind::String => {
            let value: String = from_str(json).map_err(|_| "a string")?;
            string::encode(tag, &value, out);
        }
        Kind::Bytes => {
            let value = parse_bytes(json).ok_or("a string in base64")?;
            bytes::encode(tag, &value, out);
        }
        Kind::Enum(descriptor) => {
            let value = parse_enum(&descriptor, json).ok_or_else(|| enum_names(&descriptor))?;
            int32::encode(tag, &value, out);
        }
        // The caller turns this into "FIELD must be omitted".
        _ => return Err("omitted".to_owned()),
    }

    Ok(())
}

/// Parses the name or the number of an enum's value. Only a name must be known.
fn parse_enum(descriptor: &EnumDescriptor, json: &str) -> Option<i32> {
    match from_str::<String>(json) {
        Ok(name) => descriptor.get_value_by_name(&name).map(|value| value.number()),
        Err(_) => parse_integer(json),
    }
}

/// Lists the names of an enum's values for an error message.
fn enum_names(descriptor: &EnumDescriptor) -> String {
    let names: Vec<String> = descriptor.values().map(|value| value.name().to_owned()).collect();
    names.join(" or ")
}

/// Parses an integer, which may be quoted, and may have a form such as `1.0` or `1e3`.
fn parse_integer<T: TryFrom<i128>>(json: &str) -> Option<T> {
    let text = json.trim_matches('"');
    let number = match from_str::<i128>(text) {
        Ok(number) => number,
        Err(_) => parse_whole_float(text)?,
    };

    number.try_into().ok()
}

/// Parses a floating-point number that identifies exactly one integer.
fn parse_whole_float(text: &str) -> Option<i128> {
    let float = from_str::<f64>(text).ok()?;
    if float.abs() >= FLOAT_EXACT_MAX {
        return None;
    }

    // A whole number is printed without a fraction or an exponent. Any other one fails to parse.
    float.to_string().parse().ok()
}

/// Parses base64. Like etcd 3.5, also accepts line breaks, or an array of numbers.
fn parse_bytes(json: &str) -> Option<Vec<u8>> {
    let Ok(text) = from_str::<String>(json) else { return from_str::<Vec<u8>>(json).ok() };

    // Removing the line breaks copies the text, so it is only the second attempt.
    decode_base64(&text).or_else(|| decode_base64(&text.replace(['\r', '\n'], "")))
}

/// Decodes base64 in either alphabet. The padding must be complete or absent.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let is_padded_wrongly = text.ends_with('=') && !text.len().is_multiple_of(4);
    if is_padded_wrongly {
        return None;
    }

    BASE64.iter().find_map(|engine| engine.decode(text).ok())
}
