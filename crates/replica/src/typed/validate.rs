//! The check that a value survives MessagePack, for the two cases that decoding cannot reveal.
//!
//! `Some(None)` is written like `None`, so a restored member would silently differ. Deep nesting
//! would overflow the stack of every member that decodes it, at every start.

use std::cell::Cell;

use serde::Serialize;
use serde::ser::{self, Error as _, Serializer};

type Error = serde::de::value::Error;

/// The maximum nesting of collections, structs, enums and options.
pub(super) const DEPTH_MAX: u32 = 256;

/// The reason why a value does not survive MessagePack.
#[derive(Debug, thiserror::Error)]
pub(super) enum Invalid {
    /// The value of an option is written as nil.
    #[error("Some(None) and Some(()) are stored like None; use an enum or a bool")]
    NestedNil,
    /// The value is nested too deeply, or its own serialization has failed.
    #[error(transparent)]
    Other(Error),
}

pub(super) fn validate(value: &impl Serialize) -> Result<(), Invalid> {
    let has_nested_nil = Cell::new(false);
    let validator = Validator { depth: 0, has_nested_nil: &has_nested_nil };

    match validator.child(value) {
        Ok(_) => Ok(()),
        Err(_) if has_nested_nil.get() => Err(Invalid::NestedNil),
        Err(error) => Err(Invalid::Other(error)),
    }
}

/// A serializer whose result is true if the value is written as nil.
#[derive(Clone, Copy)]
struct Validator<'a> {
    depth: u32,
    /// True after a nested nil. The error cannot carry this fact, because a `Serialize`
    /// implementation may replace an error by its text.
    has_nested_nil: &'a Cell<bool>,
}

impl Validator<'_> {
    fn child<T: Serialize + ?Sized>(self, value: &T) -> Result<bool, Error> {
        if DEPTH_MAX < self.depth {
            let text = format!("it has over {DEPTH_MAX} levels of nesting; flatten it");
            return Err(Error::custom(text));
        }
        value.serialize(Self { depth: self.depth + 1, ..self })
    }
}

/// Defines methods that ignore their arguments.
macro_rules! methods {
    ($result:ty, |$this:ident| $value:expr; $($name:ident($($argument:ty),*))*) => {$(
        fn $name($this $(, _: $argument)*) -> Result<$result, Error> {
            Ok($value)
        }
    )*};
}

type Name = &'static str;

impl Serializer for Validator<'_> {
    type Ok = bool;
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    methods! { bool, |self| true; serialize_none() serialize_unit() }

    methods! { bool, |self| false;
        serialize_bool(bool) serialize_char(char) serialize_f32(f32) serialize_f64(f64)
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_i128(i128) serialize_u128(u128) serialize_str(&str) serialize_bytes(&[u8])
        serialize_unit_struct(Name) serialize_unit_variant(Name, u32, Name)
    }

    methods! { Self, |self| self;
        serialize_seq(Option<usize>) serialize_tuple(usize) serialize_map(Option<usize>)
        serialize_tuple_struct(Name, usize) serialize_tuple_variant(Name, u32, Name, usize)
        serialize_struct(Name, usize) serialize_struct_variant(Name, u32, Name, usize)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<bool, Error> {
        if self.child(value)? {
            self.has_nested_nil.set(true);
            return Err(Error::custom(Invalid::NestedNil));
        }
        Ok(false)
    }

    fn serialize_newtype_struct<T>(self, _: Name, value: &T) -> Result<bool, Error>
    where
        T: Serialize + ?Sized,
    {
        self.child(value)
    }

    fn serialize_newtype_variant<T>(self, _: Name, _: u32, _: Name, it: &T) -> Result<bool, Error>
    where
        T: Serialize + ?Sized,
    {
        self.child(it).map(|_| false)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Implements the traits for compound values, whose methods each receive one child.
macro_rules! compounds {
    ($($kind:ident: $($name:ident($($key:ty)?))*;)*) => {$(
        impl ser::$kind for Validator<'_> {
            type Ok = bool;
            type Error = Error;

            $(fn $name<T>(&mut self, $(_: $key,)? value: &T) -> Result<(), Error>
            where
                T: Serialize + ?Sized,
            {
                self.child(value).map(drop)
            })*

            methods! { bool, |self| false; end() }
        }
    )*};
}

compounds! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key() serialize_value();
    SerializeStruct: serialize_field(Name);
    SerializeStructVariant: serialize_field(Name);
}
