//! JSON output, with the same field names and field order as etcdctl.
//!
//! Fields that are zero, empty or false are omitted. Bytes are encoded as base64.

use quorate_client::message::{self as api, KeyValue};
use serde::{Serialize, Serializer};

use super::Style;

/// etcd's `ResponseHeader`.
#[derive(Serialize)]
pub(in crate::cli) struct Header {
    #[serde(skip_serializing_if = "is_zero")]
    cluster_id: Id,
    #[serde(skip_serializing_if = "is_zero")]
    member_id: Id,
    #[serde(skip_serializing_if = "is_zero")]
    revision: i64,
    #[serde(skip_serializing_if = "is_zero")]
    raft_term: u64,
}

impl Header {
    /// Converts a response header. etcd omits the header from some responses.
    pub(in crate::cli) fn of(header: Option<&api::ResponseHeader>, style: Style) -> Option<Self> {
        header.map(|header| Self {
            cluster_id: Id::of(header.cluster_id, style),
            member_id: Id::of(header.member_id, style),
            revision: header.revision,
            raft_term: header.raft_term,
        })
    }
}

/// etcd's `KeyValue`.
#[derive(Serialize)]
pub(in crate::cli) struct Pair {
    #[serde(skip_serializing_if = "str::is_empty")]
    key: String,
    #[serde(skip_serializing_if = "is_zero")]
    create_revision: i64,
    #[serde(skip_serializing_if = "is_zero")]
    mod_revision: i64,
    #[serde(skip_serializing_if = "is_zero")]
    version: i64,
    #[serde(skip_serializing_if = "str::is_empty")]
    value: String,
    #[serde(skip_serializing_if = "is_zero")]
    lease: i64,
}

impl Pair {
    pub(in crate::cli) fn of(kv: &KeyValue) -> Self {
        Self {
            key: base64(&kv.key),
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            value: base64(&kv.value),
            lease: kv.lease,
        }
    }

    pub(in crate::cli) fn all(kvs: &[KeyValue]) -> Vec<Self> {
        kvs.iter().map(Self::of).collect()
    }
}

/// An id, serialized as a number or, with `--hex`, as a hexadecimal string.
#[derive(Clone, Copy)]
pub(in crate::cli) enum Id {
    Number(u64),
    Hex(u64),
}

impl Id {
    pub(in crate::cli) fn of(id: u64, style: Style) -> Self {
        match style {
            Style::Plain => Self::Number(id),
            Style::Hex => Self::Hex(id),
        }
    }
}

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Number(id) => serializer.serialize_u64(*id),
            Self::Hex(id) => serializer.serialize_str(&format!("{id:x}")),
        }
    }
}

/// A type whose zero value is omitted from JSON.
pub(in crate::cli) trait Zero {
    fn is_zero(&self) -> bool;
}

impl Zero for Id {
    fn is_zero(&self) -> bool {
        matches!(self, Self::Number(0) | Self::Hex(0))
    }
}

impl Zero for u64 {
    fn is_zero(&self) -> bool {
        *self == 0
    }
}

impl Zero for i64 {
    fn is_zero(&self) -> bool {
        *self == 0
    }
}

impl Zero for bool {
    fn is_zero(&self) -> bool {
        !*self
    }
}

/// Returns true for a zero value. Used with `skip_serializing_if`.
pub(in crate::cli) fn is_zero(value: &impl Zero) -> bool {
    value.is_zero()
}

const BASE64_ALPHABET: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// Encodes bytes as base64 with padding (RFC 4648 §4).
pub(in crate::cli) fn base64(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len().div_ceil(3) * 4);
    for chunk in bytes.chunks(3) {
        let byte = |at: usize| usize::from(chunk.get(at).copied().unwrap_or(0));
        let group = byte(0) << 16 | byte(1) << 8 | byte(2);
        for position in 0..4 {
            if position <= chunk.len() {
                let letter = group >> (18 - 6 * position) & 0x3f;
                text.push(char::from(BASE64_ALPHABET[letter]));
            } else {
                text.push('=');
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::base64;

    #[test]
    fn base64_matches_the_rfc_vectors() {
        let vectors = [
            ("", ""),
            ("f", "Zg=="),
            ("fo", "Zm8="),
            ("foo", "Zm9v"),
            ("foob", "Zm9vYg=="),
            ("fooba", "Zm9vYmE="),
            ("foobar", "Zm9vYmFy"),
        ];
        for (plain, encoded) in vectors {
            assert_eq!(base64(plain.as_bytes()), encoded);
        }
        assert_eq!(base64(&[0xfb, 0xff, 0xfe]), "+//+");
    }
}
