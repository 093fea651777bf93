//! Definitions that all layers share.

pub(crate) mod advice;
pub mod diagnostics;
pub(crate) mod duration;
pub(crate) mod endpoints;
mod error;
mod grpc_status;
pub(crate) mod json;
pub(crate) mod security;
pub(crate) mod session;

use bytes::Bytes;
use http::{HeaderName, HeaderValue};

pub(crate) use self::error::Error;
pub(crate) use self::grpc_status::status_of;

/// The supported version of etcd's API. Clients parse it, so it has only digits and dots.
pub const API_VERSION: &str = "3.7.5";

/// [`API_VERSION`] with patch level 0, which etcd reports as its cluster and storage version.
pub(crate) const CLUSTER_VERSION: &str = "3.7.0";

/// The HTTP header with the name of an error's [`quorate_proto::ErrorKind`]. The console and the
/// Python package react to it, so that they need no copy of the texts.
pub(crate) const ERROR_KIND: &str = "quorate-error-kind";

/// The header of each HTTP stream. Without it, nginx holds the lines back until its buffer is full.
pub(crate) const UNBUFFERED: (HeaderName, HeaderValue) =
    (HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));

/// Formats a member or cluster id in hexadecimal, as etcd does. JSON responses use this form too,
/// because some parsers cannot represent 64-bit integers.
pub(crate) fn hex_id(id: u64) -> String {
    format!("{id:x}")
}

/// A half-open range of keys.
pub(crate) struct KeyRange {
    pub(crate) start: Bytes,
    /// The first key after the range, or [`NO_END`].
    pub(crate) end: Bytes,
}

impl KeyRange {
    pub(crate) fn is_empty(&self) -> bool {
        self.end != NO_END && self.start >= self.end
    }
}

/// The end of a range that includes all keys from its start.
pub(crate) const NO_END: &[u8] = b"\0";

/// Returns the range of the keys with this prefix.
///
/// As in etcd, a zero byte is the lowest key, and as the end of a range it means no end.
pub(crate) fn prefix_range(prefix: &[u8]) -> KeyRange {
    let unbounded = Bytes::from_static(NO_END);
    let start = if prefix.is_empty() { unbounded.clone() } else { Bytes::copy_from_slice(prefix) };

    // Increment the last byte that is below 0xff, and drop the bytes after it.
    let Some(last) = prefix.iter().rposition(|byte| *byte < u8::MAX) else {
        return KeyRange { start, end: unbounded };
    };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;

    KeyRange { start, end: end.into() }
}
