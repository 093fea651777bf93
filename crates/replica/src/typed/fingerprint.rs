//! A hash of everything that a value shows to serde, by which two values are compared.
//!
//! It covers more than any encoding: the width of each number, the name of each type, the type
//! of each collection, and each `Some`. It therefore notices if an `untagged` enum comes back as
//! another variant. No fingerprint is stored, so the hash may change.

use std::cell::Cell;
use std::hash::{BuildHasher, Hash};

use foldhash::quality::FixedState;
use serde::Serialize;
use serde::ser::{self, Error as _, Serializer};

use super::encoding::{Error, byte_lists};

/// The maximum nesting of collections, structs, enums and options. Deeper nesting could overflow
/// the stack of every member that decodes the value, at every start.
pub(super) const DEPTH_MAX: u32 = 256;

/// The hash of `None` and of `()`. Each is written as nil.
const NONE: u64 = 0;
const UNIT: u64 = 1;

const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// Returns whether serde sees two equal values, whatever the order of their elements.
#[must_use]
pub fn are_equivalent<T: Serialize>(one: &T, other: &T) -> bool {
    Fingerprint::of(one) == Fingerprint::of(other)
}

/// The hash of one value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint {
    pub(super) hash: u64,
    /// True if the value contains `Some(None)` or `Some(())`, which plain MessagePack loses.
    pub(super) has_nested_nil: bool,
}

/// The treatment of the order in a list or a map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Order {
    /// The order does not count. serde writes a hash set like a list, in an order that differs
    /// between equal sets.
    Ignored,
    /// The order counts.
    Kept,
}

impl Fingerprint {
    /// Hashes a value, whatever the order of its elements.
    pub(super) fn of(value: &impl Serialize) -> Result<Self, Error> {
        Self::with_order(value, Order::Ignored)
    }

    /// Hashes a value. Fails if it is nested too deeply, or if its own serialization fails.
    pub(super) fn with_order(value: &impl Serialize, order: Order) -> Result<Self, Error> {
        let has_nested_nil = Cell::new(false);
        let hash = Hasher { depth: 0, order, has_nested_nil: &has_nested_nil }.child(value)?;
        Ok(Self { hash, has_nested_nil: has_nested_nil.get() })
    }
}

/// The kinds of values, which keep their hashes apart.
#[derive(Clone, Copy, Hash)]
enum Kind {
    Bool,
    Char,
    Signed,
    Unsigned,
    Float,
    Text,
    Blob,
    Some,
    List,
    Tuple,
    Map,
}

fn hash(parts: impl Hash) -> u64 {
    FixedState::default().hash_one(parts)
}

#[cold]
fn too_deep() -> Error {
    Error::custom(format_args!("it has over {DEPTH_MAX} levels of nesting; flatten it"))
}

/// A serializer whose result is the hash of the value.
#[derive(Clone, Copy)]
struct Hasher<'a> {
    depth: u32,
    order: Order,
    has_nested_nil: &'a Cell<bool>,
}

impl<'a> Hasher<'a> {
    #[inline]
    fn child<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        if DEPTH_MAX < self.depth {
            return Err(too_deep());
        }
        value.serialize(Self { depth: self.depth + 1, ..self })
    }

    fn compound(self, name: impl Hash, order: Order) -> Compound<'a> {
        Compound { hasher: self, order, sum: hash(name), key: 0 }
    }
}

/// Defines the methods for values without children.
macro_rules! leaves {
    ($($kind:ident: $($name:ident($type:ty))*;)*) => {$($(
        #[inline]
        fn $name(self, value: $type) -> Result<u64, Error> {
            Ok(hash((Kind::$kind, size_of::<$type>(), value)))
        }
    )*)*};
}

type Name = &'static str;

impl<'a> Serializer for Hasher<'a> {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Compound<'a>;
    type SerializeTuple = Compound<'a>;
    type SerializeTupleStruct = Compound<'a>;
    type SerializeTupleVariant = Compound<'a>;
    type SerializeMap = Compound<'a>;
    type SerializeStruct = Compound<'a>;
    type SerializeStructVariant = Compound<'a>;

    leaves! {
        Bool: serialize_bool(bool);
        Char: serialize_char(char);
        Signed: serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
            serialize_i128(i128);
        Unsigned: serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
            serialize_u128(u128);
        Text: serialize_str(&str);
        Blob: serialize_bytes(&[u8]);
    }

    fn serialize_f32(self, value: f32) -> Result<u64, Error> {
        Ok(hash((Kind::Float, size_of::<f32>(), value.to_bits())))
    }

    fn serialize_f64(self, value: f64) -> Result<u64, Error> {
        Ok(hash((Kind::Float, size_of::<f64>(), value.to_bits())))
    }

    #[inline]
    fn serialize_none(self) -> Result<u64, Error> {
        Ok(NONE)
    }

    #[inline]
    fn serialize_unit(self) -> Result<u64, Error> {
        Ok(UNIT)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        let inner = self.child(value)?;
        if matches!(inner, NONE | UNIT) {
            self.has_nested_nil.set(true);
        }
        Ok(hash((Kind::Some, inner)))
    }

    fn serialize_unit_struct(self, name: Name) -> Result<u64, Error> {
        Ok(hash(name))
    }

    #[inline]
    fn serialize_unit_variant(self, name: Name, _: u32, variant: Name) -> Result<u64, Error> {
        Ok(hash((name, variant)))
    }

    fn serialize_newtype_struct<T>(self, name: Name, value: &T) -> Result<u64, Error>
    where
        T: Serialize + ?Sized,
    {
        // A wrapper around nil is written as nil too, and an option around it must see that.
        let inner = self.child(value)?;
        Ok(if matches!(inner, NONE | UNIT) { inner } else { hash((name, inner)) })
    }

    fn serialize_newtype_variant<T>(
        self,
        name: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Result<u64, Error>
    where
        T: Serialize + ?Sized,
    {
        Ok(hash((name, variant, self.child(value)?)))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Compound<'a>, Error> {
        Ok(self.compound(Kind::List, self.order))
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Result<u64, Error> {
        let elements = elements.into_iter();
        if byte_lists::iterates_bytes(&elements) {
            return Ok(byte_lists::fold(elements, hash(Kind::List), |sum, part| hash((sum, part))));
        }

        let mut list = self.compound((Kind::List, typeid::of::<I>()), self.order);
        for element in elements {
            list.add((), &element)?;
        }
        Ok(list.finish())
    }

    fn collect_map<K, V, I>(self, entries: I) -> Result<u64, Error>
    where
        K: Serialize,
        V: Serialize,
        I: IntoIterator<Item = (K, V)>,
    {
        let mut map = self.compound((Kind::Map, typeid::of::<I>()), self.order);
        for (key, value) in entries {
            map.add(self.child(&key)?, &value)?;
        }
        Ok(map.finish())
    }

    #[inline]
    fn serialize_tuple(self, _: usize) -> Result<Compound<'a>, Error> {
        Ok(self.compound(Kind::Tuple, Order::Kept))
    }

    #[inline]
    fn serialize_tuple_struct(self, name: Name, _: usize) -> Result<Compound<'a>, Error> {
        Ok(self.compound(name, Order::Kept))
    }

    #[inline]
    fn serialize_tuple_variant(
        self,
        name: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Compound<'a>, Error> {
        Ok(self.compound((name, variant), Order::Kept))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Compound<'a>, Error> {
        Ok(self.compound(Kind::Map, self.order))
    }

    #[inline]
    fn serialize_struct(self, name: Name, _: usize) -> Result<Compound<'a>, Error> {
        Ok(self.compound(name, Order::Ignored))
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        name: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Compound<'a>, Error> {
        Ok(self.compound((name, variant), Order::Ignored))
    }

    /// Asks for the compact forms, which are cheaper to hash.
    fn is_human_readable(&self) -> bool {
        false
    }
}

/// The hash of the children of one value, as far as they have arrived.
struct Compound<'a> {
    hasher: Hasher<'a>,
    order: Order,
    sum: u64,
    /// The hash of the key whose value comes next, in a map.
    key: u64,
}

impl Compound<'_> {
    #[inline]
    fn add<T: Serialize + ?Sized>(&mut self, key: impl Hash, value: &T) -> Result<(), Error> {
        // Mix in the byte of an array with one step of FNV, because a key or an id has many.
        if self.order == Order::Kept
            && size_of_val(&key) == 0
            && let Some(byte) = byte_lists::to_byte(value)
        {
            self.sum = (self.sum ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
            return Ok(());
        }

        let child = self.hasher.child(value)?;
        self.sum = match self.order {
            Order::Ignored => self.sum.wrapping_add(hash((key, child))),
            Order::Kept => hash((self.sum, key, child)),
        };
        Ok(())
    }

    #[inline]
    fn finish(self) -> u64 {
        hash(self.sum)
    }
}

/// Implements the traits for compound values, whose methods receive a value and maybe its name.
macro_rules! compounds {
    ($($kind:ident: $method:ident($($name:ident)?);)*) => {$(
        impl ser::$kind for Compound<'_> {
            type Ok = u64;
            type Error = Error;

            #[inline]
            fn $method<T>(&mut self, $($name: Name,)? value: &T) -> Result<(), Error>
            where
                T: Serialize + ?Sized,
            {
                self.add(($($name,)?), value)
            }

            #[inline]
            fn end(self) -> Result<u64, Error> {
                Ok(self.finish())
            }
        }
    )*};
}

compounds! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeStruct: serialize_field(name);
    SerializeStructVariant: serialize_field(name);
}

impl ser::SerializeMap for Compound<'_> {
    type Ok = u64;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = self.hasher.child(key)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(self.key, value)
    }

    fn end(self) -> Result<u64, Error> {
        Ok(self.finish())
    }
}
