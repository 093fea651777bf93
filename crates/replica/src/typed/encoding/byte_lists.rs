//! The fast path for `Vec<u8>` and `[u8; N]`, which serde passes byte by byte.
//!
//! Stable Rust has no specialization, so these functions compare the ids of types. The compiler
//! knows each result, and keeps only one path.

use std::any::TypeId;
use std::slice;

use serde::de::value::SeqDeserializer;
use serde::de::{self, Deserialize, Deserializer, Visitor};
use serde::ser::{self, Impossible, Serialize, Serializer};

use super::Error;

/// The size of the parts in [`fold`].
const PART_BYTES: usize = 512;

/// Returns whether an iterator is that of a slice or a vector of bytes.
pub(in crate::typed) fn iterates_bytes<I>(_: &I) -> bool {
    typeid::of::<I>() == typeid::of::<slice::Iter<'_, u8>>()
}

/// Appends the elements of an iterator that [iterates bytes](iterates_bytes). The compiler turns
/// this into one copy.
pub(in crate::typed) fn copy(bytes: impl Iterator<Item: Serialize>, out: &mut Vec<u8>) {
    out.extend(bytes.map(as_byte));
}

/// Passes the elements of such an iterator to `add` in parts, without an allocation.
pub(in crate::typed) fn fold<T>(
    mut bytes: impl Iterator<Item: Serialize>,
    mut sum: T,
    add: impl Fn(T, &[u8]) -> T,
) -> T {
    let mut buffer = [0; PART_BYTES];

    while let length @ 1.. = bytes.size_hint().0.min(PART_BYTES) {
        let part = &mut buffer[..length];
        part.fill_with(|| as_byte(bytes.next().expect("the hint of a slice is exact")));
        sum = add(sum, part);
    }
    sum
}

/// Returns `element` if it is a `u8`.
#[inline]
pub(in crate::typed) fn to_byte<T: Serialize + ?Sized>(element: &T) -> Option<u8> {
    (typeid::of::<T>() == typeid::of::<u8>()).then(|| as_byte(element))
}

#[inline]
fn as_byte(element: impl Serialize) -> u8 {
    element.serialize(OnlyByte).expect("the elements are bytes")
}

/// Passes `bytes` to `visitor` as a list.
pub(super) fn visit<'de, V: Visitor<'de>>(bytes: &[u8], visitor: V) -> Result<V::Value, Error> {
    let list = |bytes| SeqDeserializer::new(<[u8]>::iter(bytes).copied());
    if typeid::of::<V>() != visitor_of_vector() {
        return list(bytes).deserialize_any(visitor);
    }

    let mut value = list(&[]).deserialize_any(visitor)?;
    let Ok(vector) = castaway::cast!(&mut value, &mut Vec<u8>) else {
        unreachable!("the visitor of a vector returns a vector");
    };
    vector.extend_from_slice(bytes);
    Ok(value)
}

/// Returns the type of the visitor of `Vec<u8>`, which serde does not export. Another visitor may
/// also return a `Vec<u8>`, but change its bytes.
#[inline]
fn visitor_of_vector() -> TypeId {
    let mut found = None;
    Vec::<u8>::deserialize(VisitorProbe { found: &mut found }).ok();
    found.expect("a vector has a visitor")
}

/// The error of the probes below, which costs nothing.
#[derive(Debug, thiserror::Error)]
#[error("the value is not what the probe looks for")]
struct Refused;

impl de::Error for Refused {
    fn custom<T>(_: T) -> Self {
        Self
    }
}

impl ser::Error for Refused {
    fn custom<T>(_: T) -> Self {
        Self
    }
}

/// A deserializer that only records the type of its visitor.
struct VisitorProbe<'a> {
    found: &'a mut Option<TypeId>,
}

impl<'de> Deserializer<'de> for VisitorProbe<'_> {
    type Error = Refused;

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Refused> {
        *self.found = Some(typeid::of::<V>());
        Err(Refused)
    }
}

/// A serializer that returns a byte, and refuses every other value.
struct OnlyByte;

/// Defines methods that refuse their value.
macro_rules! refuse {
    ($result:ty: $($name:ident$(<$value:ident>)?($($argument:ty),*))*) => {$(
        fn $name$(<$value: ?Sized>)?(self $(, _: $argument)*) -> Result<$result, Refused> {
            Err(Refused)
        }
    )*};
}

type Name = &'static str;
type NoCompound = Impossible<u8, Refused>;

impl Serializer for OnlyByte {
    type Ok = u8;
    type Error = Refused;
    type SerializeSeq = NoCompound;
    type SerializeTuple = NoCompound;
    type SerializeTupleStruct = NoCompound;
    type SerializeTupleVariant = NoCompound;
    type SerializeMap = NoCompound;
    type SerializeStruct = NoCompound;
    type SerializeStructVariant = NoCompound;

    #[inline]
    fn serialize_u8(self, byte: u8) -> Result<u8, Refused> {
        Ok(byte)
    }

    refuse! { u8:
        serialize_bool(bool) serialize_char(char) serialize_f32(f32) serialize_f64(f64)
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_str(&str) serialize_bytes(&[u8]) serialize_none() serialize_some<T>(&T)
        serialize_unit() serialize_unit_struct(Name) serialize_unit_variant(Name, u32, Name)
        serialize_newtype_struct<T>(Name, &T) serialize_newtype_variant<T>(Name, u32, Name, &T)
    }

    refuse! { NoCompound:
        serialize_seq(Option<usize>) serialize_tuple(usize) serialize_map(Option<usize>)
        serialize_tuple_struct(Name, usize) serialize_tuple_variant(Name, u32, Name, usize)
        serialize_struct(Name, usize) serialize_struct_variant(Name, u32, Name, usize)
    }
}
