//! The deserializer of 0.6, for the format in `write.rs`.

use std::hint::select_unpredictable;

use rmp::Marker;
use serde::de::value::{BorrowedStrDeserializer, MapAccessDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor,
};
use serde::forward_to_deserialize_any;

use super::write::{BYTE_LIST, FIX_POS_MAX, I128, U128};
use super::{Blobs, Error, TRAILING_BYTES, UnknownFields, byte_lists};

/// Decodes a value that fills `bytes`.
pub(super) fn read<T: DeserializeOwned>(
    bytes: &[u8],
    blobs: Blobs,
    unknown_fields: UnknownFields,
) -> Result<T, Error> {
    let mut reader = Reader { rest: bytes, blobs, unknown_fields, last_name: "" };
    let value = T::deserialize(&mut reader)?;
    if reader.rest.is_empty() { Ok(value) } else { Err(Error::custom(TRAILING_BYTES)) }
}

struct Reader<'de> {
    rest: &'de [u8],
    blobs: Blobs,
    unknown_fields: UnknownFields,
    /// The name of the last field or variant, for the error about an unknown field.
    last_name: &'de str,
}

/// A whole value, or the beginning of a compound one.
enum Token<'de> {
    Nil,
    Some,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    WideUnsigned(u128),
    WideSigned(i128),
    Single(f32),
    Double(f64),
    Text(&'de str),
    Blob(&'de [u8]),
    ByteList(&'de [u8]),
    List(usize),
    Map(usize),
}

impl<'de> Reader<'de> {
    #[inline]
    fn token(&mut self) -> Result<Token<'de>, Error> {
        let [marker] = self.array()?;

        Ok(match Marker::from_u8(marker) {
            Marker::Null => Token::Nil,
            Marker::Reserved => Token::Some,
            Marker::False => Token::Bool(false),
            Marker::True => Token::Bool(true),

            Marker::FixPos(value) => Token::Unsigned(value.into()),
            Marker::U8 => Token::Unsigned(u8::from_be_bytes(self.array()?).into()),
            Marker::U16 => Token::Unsigned(u16::from_be_bytes(self.array()?).into()),
            Marker::U32 => Token::Unsigned(u32::from_be_bytes(self.array()?).into()),
            Marker::U64 => Token::Unsigned(u64::from_be_bytes(self.array()?)),
            Marker::FixNeg(value) => Token::Signed(value.into()),
            Marker::I8 => Token::Signed(i8::from_be_bytes(self.array()?).into()),
            Marker::I16 => Token::Signed(i16::from_be_bytes(self.array()?).into()),
            Marker::I32 => Token::Signed(i32::from_be_bytes(self.array()?).into()),
            Marker::I64 => Token::Signed(i64::from_be_bytes(self.array()?)),
            Marker::F32 => Token::Single(f32::from_be_bytes(self.array()?)),
            Marker::F64 => Token::Double(f64::from_be_bytes(self.array()?)),

            Marker::FixStr(length) => self.text(length.into())?,
            Marker::Str8 => self.length::<1>().and_then(|length| self.text(length))?,
            Marker::Str16 => self.length::<2>().and_then(|length| self.text(length))?,
            Marker::Str32 => self.length::<4>().and_then(|length| self.text(length))?,
            Marker::Bin8 => Token::Blob(self.length::<1>().and_then(|length| self.take(length))?),
            Marker::Bin16 => Token::Blob(self.length::<2>().and_then(|length| self.take(length))?),
            Marker::Bin32 => Token::Blob(self.length::<4>().and_then(|length| self.take(length))?),

            Marker::FixArray(length) => Token::List(length.into()),
            Marker::Array16 => Token::List(self.length::<2>()?),
            Marker::Array32 => Token::List(self.length::<4>()?),
            Marker::FixMap(length) => Token::Map(length.into()),
            Marker::Map16 => Token::Map(self.length::<2>()?),
            Marker::Map32 => Token::Map(self.length::<4>()?),

            Marker::FixExt1 => self.extension(1)?,
            Marker::FixExt2 => self.extension(2)?,
            Marker::FixExt4 => self.extension(4)?,
            Marker::FixExt8 => self.extension(8)?,
            Marker::FixExt16 => self.extension(16)?,
            Marker::Ext8 => self.length::<1>().and_then(|length| self.extension(length))?,
            Marker::Ext16 => self.length::<2>().and_then(|length| self.extension(length))?,
            Marker::Ext32 => self.length::<4>().and_then(|length| self.extension(length))?,
        })
    }

    #[inline]
    fn text(&mut self, length: usize) -> Result<Token<'de>, Error> {
        str::from_utf8(self.take(length)?).map(Token::Text).map_err(Error::custom)
    }

    #[inline]
    fn extension(&mut self, length: usize) -> Result<Token<'de>, Error> {
        match (i8::from_be_bytes(self.array()?), length) {
            (BYTE_LIST, _) => Ok(Token::ByteList(self.take(length)?)),
            (U128, 16) => Ok(Token::WideUnsigned(u128::from_be_bytes(self.array()?))),
            (I128, 16) => Ok(Token::WideSigned(i128::from_be_bytes(self.array()?))),
            (kind, _) => Err(Error::custom(format_args!("unknown extension {kind}"))),
        }
    }

    /// Reads a big-endian length of `N` bytes.
    fn length<const N: usize>(&mut self) -> Result<usize, Error> {
        let bytes: [u8; N] = self.array()?;
        Ok(bytes.into_iter().fold(0, |length, byte| length << 8 | usize::from(byte)))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or_else(truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }

    #[inline]
    fn take(&mut self, length: usize) -> Result<&'de [u8], Error> {
        self.rest.split_off(..length).ok_or_else(truncated)
    }

    /// Passes the value that begins with `token` to `visitor`.
    fn visit<V: Visitor<'de>>(&mut self, token: Token<'de>, visitor: V) -> Result<V::Value, Error> {
        match token {
            Token::Nil => visitor.visit_unit(),
            Token::Some => visitor.visit_some(self),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Signed(value) => visitor.visit_i64(value),
            Token::WideUnsigned(value) => visitor.visit_u128(value),
            Token::WideSigned(value) => visitor.visit_i128(value),
            Token::Single(value) => visitor.visit_f32(value),
            Token::Double(value) => visitor.visit_f64(value),
            Token::Text(text) => visitor.visit_borrowed_str(text),
            Token::Blob(bytes) if self.blobs == Blobs::Whole => visitor.visit_borrowed_bytes(bytes),
            Token::Blob(bytes) | Token::ByteList(bytes) => byte_lists::visit(bytes, visitor),
            Token::List(length) => self.elements(length, |elements| visitor.visit_seq(elements)),
            Token::Map(length) => self.elements(length, |entries| visitor.visit_map(entries)),
        }
    }

    /// Reads any value, outside of the code of a fast path.
    #[cold]
    fn deserialize_other<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }

    /// Lets `visit` read the content of a list or a map. Fails unless it reads all of it.
    fn elements<T>(
        &mut self,
        length: usize,
        visit: impl FnOnce(&mut Elements<'_, 'de>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut elements = Elements { reader: self, remaining: length };
        let value = visit(&mut elements)?;

        if elements.remaining != 0 {
            return Err(Error::invalid_length(length, &"fewer elements"));
        }
        Ok(value)
    }
}

type Name = &'static str;

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u16 u32 u64 u128 f32 f64 char str string unit unit_struct tuple
        tuple_struct map struct
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let token = self.token()?;
        self.visit(token, visitor)
    }

    /// Reads the two forms that the writer uses without a branch between them.
    #[inline]
    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let &[first, second, ..] = self.rest else { return self.deserialize_other(visitor) };
        let is_long = first == Marker::U8.to_u8();
        if FIX_POS_MAX < select_unpredictable(is_long, 0, first) {
            return self.deserialize_other(visitor);
        }

        self.rest = &self.rest[1 + usize::from(is_long)..];
        visitor.visit_u64(select_unpredictable(is_long, second, first).into())
    }

    /// Accepts a list of bytes too, so that a field may change from `Vec<u8>` to `Bytes`.
    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let token = self.token()?;
        if let Token::Blob(bytes) | Token::ByteList(bytes) = token {
            return visitor.visit_borrowed_bytes(bytes);
        }
        self.visit(token, visitor)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    /// Accepts a blob too, so that a field may change from `Bytes` to `Vec<u8>`.
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let token = self.token()?;
        if let Token::Blob(bytes) = token {
            return byte_lists::visit(bytes, visitor);
        }
        self.visit(token, visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let marker = Marker::from_u8(*self.rest.first().ok_or_else(truncated)?);
        if matches!(marker, Marker::Null | Marker::Reserved) {
            self.take(1)?;
        }

        if marker == Marker::Null { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: Name,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: Name,
        _: &'static [Name],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let token = self.token()?;
        if let Token::Text(variant) = token {
            return visitor.visit_enum(BorrowedStrDeserializer::new(variant));
        }

        let Token::Map(1) = token else {
            return Err(Error::custom(format_args!("expected a variant of `{name}`")));
        };
        self.elements(1, |entry| visitor.visit_enum(MapAccessDeserializer::new(entry)))
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let token = self.token()?;
        if let Token::Text(name) = token {
            self.last_name = name;
        }
        self.visit(token, visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.unknown_fields {
            UnknownFields::Rejected => {
                Err(Error::custom(format_args!("unknown field `{}`", self.last_name)))
            }
            UnknownFields::Ignored => self.deserialize_any(visitor),
        }
    }
}

/// The unread elements of a list, or entries of a map.
struct Elements<'a, 'de> {
    reader: &'a mut Reader<'de>,
    remaining: usize,
}

impl<'de> SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    #[inline]
    fn next_element_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, Error>
    where
        S: DeserializeSeed<'de>,
    {
        let Some(remaining) = self.remaining.checked_sub(1) else { return Ok(None) };
        self.remaining = remaining;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining)
    }
}

impl<'de> MapAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, Error>
    where
        S: DeserializeSeed<'de>,
    {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.reader)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining)
    }
}

#[cold]
fn truncated() -> Error {
    Error::custom("the value is truncated")
}
