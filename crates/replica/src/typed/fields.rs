//! A wrapper that passes each named field of a value to a visitor, while serde encodes that value.

use serde::ser::{self, Serialize, Serializer};

type Name = &'static str;

/// A named field of a struct, or of an enum's variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Field {
    /// The name of the type, and that of the variant or an empty one.
    owner: [Name; 2],
    pub(super) name: Name,
}

/// The receiver of the fields.
pub(super) trait FieldVisitor {
    /// Receives one instance of a field, and returns the name under which it is encoded.
    fn visit<T: Serialize + ?Sized>(&self, field: Field, value: &T) -> Name;
}

/// A value whose fields are visited, at any depth.
pub(super) struct Visited<'a, T: ?Sized, V> {
    pub(super) value: &'a T,
    pub(super) visitor: &'a V,
}

impl<T: Serialize + ?Sized, V: FieldVisitor> Serialize for Visited<'_, T, V> {
    fn serialize<S: Serializer>(&self, inner: S) -> Result<S::Ok, S::Error> {
        self.value.serialize(Wrapper { inner, visitor: self.visitor, owner: ["", ""] })
    }
}

/// A serializer, or its state for a compound value, that wraps each child in [`Visited`].
struct Wrapper<'a, S, V> {
    inner: S,
    visitor: &'a V,
    /// The owner of the fields, if the compound value has any.
    owner: [Name; 2],
}

/// Defines methods that only call the inner serializer.
macro_rules! leaves {
    ($($name:ident($($argument:ident: $kind:ty),*))*) => {$(
        fn $name(self $(, $argument: $kind)*) -> Result<S::Ok, S::Error> {
            self.inner.$name($($argument),*)
        }
    )*};
}

/// Defines methods whose last argument is a child.
macro_rules! parents {
    ($($name:ident($($argument:ident: $kind:ty),*))*) => {$(
        fn $name<T>(self, $($argument: $kind,)* value: &T) -> Result<S::Ok, S::Error>
        where
            T: Serialize + ?Sized,
        {
            self.inner.$name($($argument,)* &Visited { value, visitor: self.visitor })
        }
    )*};
}

/// Defines methods that begin a compound value, together with their types.
macro_rules! beginnings {
    ($($state:ident: $name:ident($($argument:ident: $kind:ty),*) => $owner:expr;)*) => {$(
        type $state = Wrapper<'a, S::$state, V>;

        fn $name(self $(, $argument: $kind)*) -> Result<Self::$state, S::Error> {
            let inner = self.inner.$name($($argument),*)?;
            Ok(Wrapper { inner, visitor: self.visitor, owner: $owner })
        }
    )*};
}

impl<'a, S: Serializer, V: FieldVisitor> Serializer for Wrapper<'a, S, V> {
    type Ok = S::Ok;
    type Error = S::Error;

    leaves! {
        serialize_bool(value: bool) serialize_char(value: char)
        serialize_f32(value: f32) serialize_f64(value: f64)
        serialize_i8(value: i8) serialize_i16(value: i16) serialize_i32(value: i32)
        serialize_u8(value: u8) serialize_u16(value: u16) serialize_u32(value: u32)
        serialize_i64(value: i64) serialize_i128(value: i128)
        serialize_u64(value: u64) serialize_u128(value: u128)
        serialize_str(value: &str) serialize_bytes(value: &[u8])
        serialize_none() serialize_unit() serialize_unit_struct(name: Name)
        serialize_unit_variant(name: Name, number: u32, variant: Name)
    }

    parents! {
        serialize_some()
        serialize_newtype_struct(name: Name)
        serialize_newtype_variant(name: Name, number: u32, variant: Name)
    }

    beginnings! {
        SerializeSeq: serialize_seq(length: Option<usize>) => ["", ""];
        SerializeMap: serialize_map(length: Option<usize>) => ["", ""];
        SerializeTuple: serialize_tuple(length: usize) => ["", ""];
        SerializeTupleStruct: serialize_tuple_struct(name: Name, length: usize) => [name, ""];
        SerializeStruct: serialize_struct(name: Name, length: usize) => [name, ""];
        SerializeTupleVariant: serialize_tuple_variant(
            name: Name, number: u32, variant: Name, length: usize
        ) => [name, variant];
        SerializeStructVariant: serialize_struct_variant(
            name: Name, number: u32, variant: Name, length: usize
        ) => [name, variant];
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

/// Implements the traits for compound values whose children have no names.
macro_rules! lists {
    ($($kind:ident: $($name:ident)*;)*) => {$(
        impl<S: ser::$kind, V: FieldVisitor> ser::$kind for Wrapper<'_, S, V> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(fn $name<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), S::Error> {
                self.inner.$name(&Visited { value, visitor: self.visitor })
            })*

            leaves! { end() }
        }
    )*};
}

lists! {
    SerializeSeq: serialize_element;
    SerializeTuple: serialize_element;
    SerializeTupleStruct: serialize_field;
    SerializeTupleVariant: serialize_field;
    SerializeMap: serialize_key serialize_value;
}

/// Implements the traits for compound values with named fields.
macro_rules! structs {
    ($($kind:ident)*) => {$(
        impl<S: ser::$kind, V: FieldVisitor> ser::$kind for Wrapper<'_, S, V> {
            type Ok = S::Ok;
            type Error = S::Error;

            fn serialize_field<T>(&mut self, name: Name, value: &T) -> Result<(), S::Error>
            where
                T: Serialize + ?Sized,
            {
                let name = self.visitor.visit(Field { owner: self.owner, name }, value);
                self.inner.serialize_field(name, &Visited { value, visitor: self.visitor })
            }

            leaves! { end() }
        }
    )*};
}

structs! { SerializeStruct SerializeStructVariant }
