//! The parsing of a JSON body, and of the parts that it keeps unparsed at first.
//!
//! An error has the field's path, serde's reason and an example. Tracking the path costs time, so
//! only JSON that has already failed is parsed with it.

use std::fmt::{self, Display};
use std::marker::PhantomData;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use serde_path_to_error::{Segment, Track};

use crate::rest::error::{ApiError, abridged};

/// An error of the parser, with the path at which it occurred.
type Mistake = serde_path_to_error::Error<serde_json::Error>;

/// Parses a body that must be an object.
pub(in crate::rest) fn json<'a, T: Deserialize<'a>>(
    body: &'a [u8],
    example: &str,
) -> Result<T, ApiError> {
    if let Ok(Object(value)) = serde_json::from_slice(body) {
        return Ok(value);
    }

    let tracked = parse_with_path(body).map(|Object(value)| value);
    tracked.map_err(|mistake| located(&mistake, bad_json(mistake.inner(), example)))
}

/// Parses a part of a body that must be an object. The caller adds the part's path to an error,
/// with [`ApiError::within`].
pub(in crate::rest) fn object<'a, T: Deserialize<'a>>(
    raw: &'a RawValue,
    example: &str,
) -> Result<T, ApiError> {
    let Object(value) = part(raw, example)?;
    Ok(value)
}

/// Parses a part of a body that must be an array, like [`object`]. Fails with `too_long` if it has
/// more than `length_max` elements.
pub(in crate::rest) fn list<'a, T: Deserialize<'a>>(
    raw: &'a RawValue,
    length_max: usize,
    too_long: impl Into<ApiError>,
    example: &str,
) -> Result<Vec<T>, ApiError> {
    // Short elements need many times their size once they are parsed, so they are counted first.
    let Length(length) = part(raw, example)?;
    if length > length_max {
        return Err(too_long.into());
    }

    part(raw, example)
}

/// Converts the elements of the array in the field `name`. An error names its element.
pub(in crate::rest) fn each<'a, T>(
    name: &str,
    elements: Vec<&'a RawValue>,
    mut convert: impl FnMut(&'a RawValue) -> Result<T, ApiError>,
) -> Result<Vec<T>, ApiError> {
    let mut converted = Vec::with_capacity(elements.len());
    for (index, raw) in elements.into_iter().enumerate() {
        let element = convert(raw).map_err(|error| error.within(format!("{name}[{index}]")))?;
        converted.push(element);
    }
    Ok(converted)
}

/// Parses an optional field. Unlike a plain `Option`, it does not treat `null` as absent.
pub(in crate::rest) fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

/// Returns the error for an invalid JSON body, with an example of a valid one.
pub(in crate::rest) fn bad_json(reason: &impl Display, example: &str) -> ApiError {
    let reason = abridged(reason.to_string());
    ApiError::bad_request(format!("invalid JSON: {reason}; send {example}"))
}

/// Parses a part of a body.
fn part<'a, T: Deserialize<'a>>(raw: &'a RawValue, example: &str) -> Result<T, ApiError> {
    if let Ok(value) = serde_json::from_str(raw.get()) {
        return Ok(value);
    }

    parse_with_path(raw.get().as_bytes()).map_err(|mistake| {
        // The reason ends with a line and a column, which count from the start of the part.
        let reason = format_args!("{} of the nested value", mistake.inner());
        located(&mistake, bad_json(&reason, example))
    })
}

fn parse_with_path<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<T, Mistake> {
    let mut parser = serde_json::Deserializer::from_slice(json);
    let value = serde_path_to_error::deserialize(&mut parser)?;

    // Text after the value belongs to no field.
    parser.end().map_err(|error| Mistake::new(Track::new().path(), error))?;
    Ok(value)
}

/// Adds the path of a `mistake` to its `error`, unless the mistake concerns no field.
fn located(mistake: &Mistake, error: ApiError) -> ApiError {
    let path = mistake.path();
    let has_field = path.iter().any(|segment| !matches!(segment, Segment::Unknown));
    if has_field { error.within(path) } else { error }
}

/// Returns the error for a string in the place of an object or an array. serde's own error would
/// quote the string, which is then likely to be the client's data, or a body that is encoded twice.
fn misplaced_string<'de, E: Error>(expected: &impl Visitor<'de>) -> E {
    E::invalid_type(Unexpected::Other("string"), expected)
}

/// A value that must be an object. A struct alone would also accept an array, and assign the
/// elements to its fields by position.
struct Object<T>(T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(parser: D) -> Result<Self, D::Error> {
        parser.deserialize_any(ObjectVisitor(PhantomData))
    }
}

struct ObjectVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ObjectVisitor<T> {
    type Value = Object<T>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<Object<T>, E> {
        Err(misplaced_string(&self))
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Object<T>, A::Error> {
        T::deserialize(MapAccessDeserializer::new(fields)).map(Object)
    }
}

/// The number of elements in an array. Counting them needs no memory.
struct Length(usize);

impl<'de> Deserialize<'de> for Length {
    fn deserialize<D: Deserializer<'de>>(parser: D) -> Result<Self, D::Error> {
        parser.deserialize_any(Self(0))
    }
}

impl<'de> Visitor<'de> for Length {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an array")
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<Self, E> {
        Err(misplaced_string(&self))
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<Self, A::Error> {
        while let Some(IgnoredAny) = elements.next_element()? {
            self.0 += 1;
        }
        Ok(self)
    }
}
