//! A hash of an encoded value that ignores the order of elements.
//!
//! serde writes a hash set like a list, in an order that differs between equal sets. Equal values
//! must never be reported as different, so the hash cannot depend on any order.

use std::fmt;

use quorate_codec::fnv1a;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::encoding::ron_text;

/// Returns whether two encoded replies or states are equal, whatever the order of their elements.
#[must_use]
pub fn are_equivalent(one: &[u8], other: &[u8]) -> bool {
    Fingerprint::of(one) == Fingerprint::of(other)
}

/// The hash of one value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint(pub(super) u64);

impl Fingerprint {
    /// Hashes a value in MessagePack, or a state in RON. Returns `None` if it is malformed.
    pub(super) fn of(encoded: &[u8]) -> Option<Self> {
        let Some(text) = ron_text(encoded) else { return rmp_serde::from_slice(encoded).ok() };
        // For RON, add up the hashes of the single bytes. Reordering the elements only reorders the
        // bytes of the text, so the sum stays the same.
        let bytes = text.iter().map(|byte| Self::leaf(Kind::Bytes, &[*byte]).0);
        Some(Self(bytes.fold(0, u64::wrapping_add)))
    }

    fn leaf(kind: Kind, bytes: &[u8]) -> Self {
        let hash = fnv1a([kind as u8].into_iter().chain(bytes.iter().copied()));
        // Mix the bits further. The hashes are added up later, and the differences between similar
        // values would otherwise cancel out.
        Self((hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29))
    }
}

/// The kinds of values, which keep their hashes apart.
#[derive(Clone, Copy)]
enum Kind {
    Nil,
    Bool,
    Integer,
    Float,
    Bytes,
    List,
    Pair,
    Map,
}

impl<'de> Deserialize<'de> for Fingerprint {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Hasher)
    }
}

struct Hasher;

impl<'de> Visitor<'de> for Hasher {
    type Value = Fingerprint;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E: Error>(self) -> Result<Fingerprint, E> {
        Ok(Fingerprint::leaf(Kind::Nil, &[]))
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Fingerprint, E> {
        Ok(Fingerprint::leaf(Kind::Bool, &[value.into()]))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Fingerprint, E> {
        Ok(Fingerprint::leaf(Kind::Integer, &value.to_le_bytes()))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Fingerprint, E> {
        Ok(Fingerprint::leaf(Kind::Integer, &value.to_le_bytes()))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Fingerprint, E> {
        Ok(Fingerprint::leaf(Kind::Float, &value.to_le_bytes()))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Fingerprint, E> {
        self.visit_bytes(value.as_bytes())
    }

    fn visit_bytes<E: Error>(self, value: &[u8]) -> Result<Fingerprint, E> {
        Ok(Fingerprint::leaf(Kind::Bytes, value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Fingerprint, A::Error> {
        let mut sum = 0_u64;
        while let Some(Fingerprint(element)) = elements.next_element()? {
            sum = sum.wrapping_add(element);
        }
        Ok(Fingerprint::leaf(Kind::List, &sum.to_le_bytes()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Fingerprint, A::Error> {
        let mut sum = 0_u64;
        while let Some((Fingerprint(key), Fingerprint(value))) = entries.next_entry()? {
            let pair = [key, value].map(u64::to_le_bytes);
            sum = sum.wrapping_add(Fingerprint::leaf(Kind::Pair, pair.as_flattened()).0);
        }
        Ok(Fingerprint::leaf(Kind::Map, &sum.to_le_bytes()))
    }
}
