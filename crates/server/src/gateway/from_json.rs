//! The conversion of a JSON request to protobuf, in one pass. serde_json limits the nesting.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost::encoding::{bytes, int32, int64, string, uint32, uint64};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::from_str;
use serde_json::value::RawValue;

const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_allow_trailing_bits(true)
    .with_decode_padding_mode(DecodePaddingMode::Indifferent);
static BASE64: [GeneralPurpose; 2] =
    [GeneralPurpose::new(&STANDARD, LENIENT), GeneralPurpose::new(&URL_SAFE, LENIENT)];

/// The magnitude from which a floating-point number no longer identifies one integer.
const FLOAT_EXACT_MAX: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;

/// Converts the first value in `json`, and ignores the rest, as etcd does.
pub(crate) fn message(descriptor: &MessageDescriptor, json: &[u8]) -> serde_json::Result<Vec<u8>> {
    if json.trim_ascii_start().is_empty() {
        return Ok(Vec::new());
    }
    let mut parser = serde_json::Deserializer::from_slice(json);
    Ok(parser.deserialize_any(Object(descriptor))?.unwrap_or_default())
}

/// A visitor that returns an encoded message, or `None` for `null`.
struct Object<'d>(&'d MessageDescriptor);

impl<'de> Visitor<'de> for Object<'_> {
    type Value = Option<Vec<u8>>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "an object with the fields of {}", self.0.name())
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<Self::Value, E> {
        // The default error quotes the string, which may contain a password.
        Err(E::invalid_type(Unexpected::Other("string"), &self))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = BTreeMap::new();
        while let Some(name) = map.next_key::<String>()? {
            let field = self.0.get_field_by_name(&name);
            let Some(field) = field.or_else(|| self.0.get_field_by_json_name(&name)) else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            let encoded = match field.is_list() {
                true => map.next_value_seed(List(&field))?,
                false => map.next_value_seed(Single(&field))?,
            };
            fields.insert(field.number(), encoded);
        }
        fields.retain(|_, encoded| !encoded.is_empty());
        for oneof in self.0.oneofs() {
            let mut set = oneof.fields().filter(|field| fields.contains_key(&field.number()));
            if let (Some(first), Some(second)) = (set.next(), set.next()) {
                let (first, second) = (first.name(), second.name());
                return Err(Error::custom(format!("set only one of {first} and {second}")));
            }
        }
        Ok(Some(Vec::from_iter(fields.into_values()).concat()))
    }
}

/// A visitor that returns an encoded repeated field.
struct List<'d>(&'d FieldDescriptor);

impl<'de> DeserializeSeed<'de> for List<'_> {
    type Value = Vec<u8>;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Vec<u8>, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for List<'_> {
    type Value = Vec<u8>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "an array for {}", self.0.name())
    }

    fn visit_unit<E>(self) -> Result<Vec<u8>, E> {
        Ok(Vec::new())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Vec<u8>, A::Error> {
        let mut encoded = Vec::new();
        while let Some(element) = elements.next_element_seed(Single(self.0))? {
            if element.is_empty() {
                return Err(Error::custom(format!("{} must not contain null", self.0.name())));
            }
            encoded.extend(element);
        }
        Ok(encoded)
    }
}

/// A seed that returns one encoded value with its tag, or no bytes for `null`.
struct Single<'d>(&'d FieldDescriptor);

impl<'de> DeserializeSeed<'de> for Single<'_> {
    type Value = Vec<u8>;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Vec<u8>, D::Error> {
        let mut encoded = Vec::new();
        if let Kind::Message(descriptor) = self.0.kind() {
            if let Some(message) = parser.deserialize_any(Object(&descriptor))? {
                bytes::encode(self.0.number(), &message, &mut encoded);
            }
        } else if let Some(json) = Option::<&RawValue>::deserialize(parser)? {
            scalar(self.0, json.get(), &mut encoded)
                .map_err(|form| Error::custom(format!("{} must be {form}", self.0.name())))?;
        }
        Ok(encoded)
    }
}

/// Encodes a scalar. If it is invalid, returns a description of the valid values.
#[expect(clippy::wildcard_enum_match_arm, reason = "a test checks that no other type is used")]
fn scalar(field: &FieldDescriptor, json: &str, out: &mut Vec<u8>) -> Result<(), String> {
    let tag = field.number();
    match field.kind() {
        Kind::Bool => {
            prost::encoding::bool::encode(tag, &json.parse().or(Err("true or false"))?, out);
        }
        Kind::Int64 => int64::encode(tag, &integer(json).ok_or("a 64-bit integer")?, out),
        Kind::Uint64 => uint64::encode(tag, &integer(json).ok_or("an unsigned integer")?, out),
        Kind::Uint32 => uint32::encode(tag, &integer(json).ok_or("an unsigned integer")?, out),
        Kind::String => string::encode(tag, &from_str(json).or(Err("a string"))?, out),
        Kind::Bytes => bytes::encode(tag, &binary(json).ok_or("a string in base64")?, out),
        Kind::Enum(known) => {
            let number = match from_str::<String>(json) {
                Ok(name) => known.get_value_by_name(&name).map(|value| value.number()),
                Err(_) => integer(json),
            };
            let names = || Vec::from_iter(known.values().map(|value| value.name().to_owned()));
            int32::encode(tag, &number.ok_or_else(|| names().join(" or "))?, out);
        }
        _ => return Err("omitted".to_owned()),
    }
    Ok(())
}

/// Parses an integer, which may be quoted, and may have a form such as `1.0` or `1e3`.
fn integer<T: TryFrom<i128>>(json: &str) -> Option<T> {
    let text = json.trim_matches('"');
    let number = from_str::<i128>(text).ok().or_else(|| {
        let float = from_str::<f64>(text).ok().filter(|float| float.abs() < FLOAT_EXACT_MAX)?;
        float.to_string().parse().ok()
    });
    number?.try_into().ok()
}

/// Parses base64. Like etcd 3.5, also accepts line breaks, or an array of numbers.
fn binary(json: &str) -> Option<Vec<u8>> {
    let Ok(text) = from_str::<String>(json) else { return from_str(json).ok() };
    let decode = |text: &str| {
        let is_padded_wrongly = text.ends_with('=') && !text.len().is_multiple_of(4);
        BASE64.iter().find_map(|engine| engine.decode(text).ok()).filter(|_| !is_padded_wrongly)
    };
    decode(&text).or_else(|| decode(&text.replace(['\r', '\n'], "")))
}
