//! The serializer of 0.6.
//!
//! It gives each value the shape that it has in JSON, and asks for the human-readable forms. serde
//! expects both wherever it buffers a value, as it does for `untagged`, `tag` and `flatten`. These
//! values go beyond plain MessagePack:
//!
//! | value | encoding |
//! |---|---|
//! | `Some` of a value that is written as nil, such as `Some(None)` | [`MARK`], and the value |
//! | a list of `u8`, or a long array of them | the extension [`BYTE_LIST`] |
//! | an integer beyond 64 bits | the extension [`U128`] or [`I128`], big-endian |

use std::hint::select_unpredictable;
use std::ops::Range;

use rmp::Marker;
use rmp::encode::{
    write_array_len, write_bin_len, write_bool, write_ext_meta, write_f32, write_f64,
    write_map_len, write_sint, write_str_len, write_uint,
};
use serde::Serialize;
use serde::ser::{self, Error as _, Serializer};

use super::{Error, MARK, byte_lists};

/// The types of the extensions.
pub(super) const BYTE_LIST: i8 = 0;
pub(super) const U128: i8 = 1;
pub(super) const I128: i8 = 2;

/// The largest number that is its own marker.
pub(super) const FIX_POS_MAX: u8 = 0x7f;

/// The length from which an array of bytes is a [`BYTE_LIST`]. Shorter ones are mostly tuples.
const BYTE_ARRAY_MIN: usize = 8;

type Name = &'static str;

/// Appends `value` to `out`.
pub(super) fn write(value: &impl Serialize, out: &mut Vec<u8>) -> Result<(), Error> {
    value.serialize(Writer { out })
}

struct Writer<'a> {
    out: &'a mut Vec<u8>,
}

impl<'a> Writer<'a> {
    /// Begins the map with one entry that holds a variant. Its content must follow.
    #[inline]
    fn variant(self, name: Name) -> Result<Self, Error> {
        written(write_map_len(self.out, 1))?;
        Writer { out: self.out }.serialize_str(name)?;
        Ok(self)
    }

    /// Continues a list or a map after its header.
    #[inline]
    fn elements(self, length: Option<usize>) -> Elements<'a> {
        let header_end = length.is_none().then_some(self.out.len());
        Elements { out: self.out, count: 0, header_end }
    }

    fn extension(self, kind: i8, bytes: [u8; 16]) -> Result<(), Error> {
        written(write_ext_meta(self.out, 16, kind))?;
        self.out.extend_from_slice(&bytes);
        Ok(())
    }
}

/// Defines the methods for values that one function of `rmp` writes.
macro_rules! scalars {
    ($($write:ident: $($name:ident($type:ty))*;)*) => {$($(
        #[inline]
        fn $name(self, value: $type) -> Result<(), Error> {
            written($write(self.out, value.into()))
        }
    )*)*};
}

impl<'a> Serializer for Writer<'a> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Elements<'a>;
    type SerializeTuple = Tuple<'a>;
    type SerializeTupleStruct = Elements<'a>;
    type SerializeTupleVariant = Elements<'a>;
    type SerializeMap = Elements<'a>;
    type SerializeStruct = Elements<'a>;
    type SerializeStructVariant = Elements<'a>;

    scalars! {
        write_bool: serialize_bool(bool);
        write_sint: serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64);
        write_uint: serialize_u16(u16) serialize_u32(u32) serialize_u64(u64);
        write_f32: serialize_f32(f32);
        write_f64: serialize_f64(f64);
    }

    /// Writes what `write_uint` would. The bytes of a hash or an id are random, so the processor
    /// would mispredict a branch on their size.
    #[inline]
    fn serialize_u8(self, value: u8) -> Result<(), Error> {
        let is_short = value <= FIX_POS_MAX;
        let first = select_unpredictable(is_short, value, Marker::U8.to_u8());

        self.out.extend_from_slice(&[first, value]);
        self.out.truncate(self.out.len() - usize::from(is_short));
        Ok(())
    }

    fn serialize_i128(self, value: i128) -> Result<(), Error> {
        match i64::try_from(value) {
            Ok(value) => self.serialize_i64(value),
            Err(_) => self.extension(I128, value.to_be_bytes()),
        }
    }

    fn serialize_u128(self, value: u128) -> Result<(), Error> {
        match u64::try_from(value) {
            Ok(value) => self.serialize_u64(value),
            Err(_) => self.extension(U128, value.to_be_bytes()),
        }
    }

    fn serialize_char(self, value: char) -> Result<(), Error> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    #[inline]
    fn serialize_str(self, value: &str) -> Result<(), Error> {
        written(write_str_len(self.out, checked_length(value.len())?))?;
        self.out.extend_from_slice(value.as_bytes());
        Ok(())
    }

    #[inline]
    fn serialize_bytes(self, value: &[u8]) -> Result<(), Error> {
        written(write_bin_len(self.out, checked_length(value.len())?))?;
        self.out.extend_from_slice(value);
        Ok(())
    }

    #[inline]
    fn serialize_unit(self) -> Result<(), Error> {
        self.out.push(Marker::Null.to_u8());
        Ok(())
    }

    #[inline]
    fn serialize_none(self) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        let start = self.out.len();
        value.serialize(Writer { out: self.out })?;

        // Only marks and nil follow `start` then, so the insertion moves few bytes.
        if matches!(Marker::from_u8(self.out[start]), Marker::Null | Marker::Reserved) {
            self.out.insert(start, MARK);
        }
        Ok(())
    }

    fn serialize_unit_struct(self, _: Name) -> Result<(), Error> {
        self.serialize_unit()
    }

    #[inline]
    fn serialize_unit_variant(self, _: Name, _: u32, variant: Name) -> Result<(), Error> {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T>(self, _: Name, value: &T) -> Result<(), Error>
    where
        T: Serialize + ?Sized,
    {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T>(self, _: Name, _: u32, name: Name, it: &T) -> Result<(), Error>
    where
        T: Serialize + ?Sized,
    {
        it.serialize(self.variant(name)?)
    }

    #[inline]
    fn serialize_seq(self, length: Option<usize>) -> Result<Elements<'a>, Error> {
        written(write_array_len(self.out, length.map_or(Ok(u32::MAX), checked_length)?))?;
        Ok(self.elements(length))
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Result<(), Error> {
        let elements = elements.into_iter();
        let (length, length_max) = elements.size_hint();

        if byte_lists::iterates_bytes(&elements) {
            written(write_ext_meta(self.out, checked_length(length)?, BYTE_LIST))?;
            byte_lists::copy(elements, self.out);
            return Ok(());
        }

        let mut list = self.serialize_seq(length_max.filter(|max| *max == length))?;
        for element in elements {
            list.add(&element)?;
        }
        list.finish()
    }

    #[inline]
    fn serialize_tuple(self, length: usize) -> Result<Tuple<'a>, Error> {
        let start = self.out.len();
        if length < BYTE_ARRAY_MIN {
            return Ok(Tuple { elements: self.serialize_seq(Some(length))?, bytes: None });
        }

        written(write_ext_meta(self.out, checked_length(length)?, BYTE_LIST))?;
        let bytes = ByteArray { header: start..self.out.len(), length };
        Ok(Tuple { elements: self.elements(Some(length)), bytes: Some(bytes) })
    }

    #[inline]
    fn serialize_tuple_struct(self, _: Name, length: usize) -> Result<Elements<'a>, Error> {
        self.serialize_seq(Some(length))
    }

    #[inline]
    fn serialize_tuple_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        length: usize,
    ) -> Result<Elements<'a>, Error> {
        self.variant(variant)?.serialize_seq(Some(length))
    }

    #[inline]
    fn serialize_map(self, length: Option<usize>) -> Result<Elements<'a>, Error> {
        written(write_map_len(self.out, length.map_or(Ok(u32::MAX), checked_length)?))?;
        Ok(self.elements(length))
    }

    #[inline]
    fn serialize_struct(self, _: Name, length: usize) -> Result<Elements<'a>, Error> {
        self.serialize_map(Some(length))
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        length: usize,
    ) -> Result<Elements<'a>, Error> {
        self.variant(variant)?.serialize_map(Some(length))
    }
}

/// The elements of a list, or the entries of a map.
struct Elements<'a> {
    out: &'a mut Vec<u8>,
    count: usize,
    /// The end of the header, if the length was unknown. Its last four bytes then await the count.
    header_end: Option<usize>,
}

impl Elements<'_> {
    #[inline]
    fn add<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.count += 1;
        value.serialize(Writer { out: self.out })
    }

    #[inline]
    fn finish(self) -> Result<(), Error> {
        if let Some(end) = self.header_end {
            let count = checked_length(self.count)?.to_be_bytes();
            self.out[end - count.len()..end].copy_from_slice(&count);
        }
        Ok(())
    }
}

/// The elements of a tuple or an array, which look the same to a serializer.
struct Tuple<'a> {
    elements: Elements<'a>,
    /// The extension that holds the elements, as long as all of them are bytes.
    bytes: Option<ByteArray>,
}

struct ByteArray {
    header: Range<usize>,
    length: usize,
}

impl Tuple<'_> {
    /// Replaces the extension with a list of the same elements.
    fn rewrite_as_list(&mut self, ByteArray { header, length }: ByteArray) -> Result<(), Error> {
        let out = &mut *self.elements.out;
        let bytes = out.split_off(header.end);
        out.truncate(header.start);

        let mut list = Writer { out }.serialize_seq(Some(length))?;
        bytes.iter().try_for_each(|byte| list.add(byte))
    }
}

impl ser::SerializeTuple for Tuple<'_> {
    type Ok = ();
    type Error = Error;

    #[inline]
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        if self.bytes.is_some()
            && let Some(byte) = byte_lists::to_byte(value)
        {
            self.elements.out.push(byte);
            return Ok(());
        }

        if let Some(bytes) = self.bytes.take() {
            self.rewrite_as_list(bytes)?;
        }
        self.elements.add(value)
    }

    #[inline]
    fn end(self) -> Result<(), Error> {
        self.elements.finish()
    }
}

/// Implements the traits for compound values, whose methods receive a value and maybe its name.
macro_rules! compounds {
    ($($kind:ident: $method:ident($($name:ident)?);)*) => {$(
        impl ser::$kind for Elements<'_> {
            type Ok = ();
            type Error = Error;

            #[inline]
            fn $method<T>(&mut self, $($name: Name,)? value: &T) -> Result<(), Error>
            where
                T: Serialize + ?Sized,
            {
                $(Writer { out: self.out }.serialize_str($name)?;)?
                self.add(value)
            }

            #[inline]
            fn end(self) -> Result<(), Error> {
                self.finish()
            }
        }
    )*};
}

compounds! {
    SerializeSeq: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeStruct: serialize_field(name);
    SerializeStructVariant: serialize_field(name);
}

impl ser::SerializeMap for Elements<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        key.serialize(Writer { out: self.out })
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(value)
    }

    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}

#[inline]
fn written<T>(result: Result<T, impl std::fmt::Display>) -> Result<(), Error> {
    result.map(drop).map_err(Error::custom)
}

#[inline]
fn checked_length(length: usize) -> Result<u32, Error> {
    let too_long = |_| Error::custom("a text or a collection has over 2^32 elements; split it");
    u32::try_from(length).map_err(too_long)
}
