//! The key-value commands.

pub(super) mod bulk;
pub(super) mod compact;
pub(super) mod delete;
pub(super) mod get;
pub(super) mod history;
pub(super) mod moment;
pub(super) mod put;
pub(super) mod repl;
pub(super) mod txn;
pub(super) mod watch;

use std::ffi::OsString;

use bytes::Bytes;

/// Returns the end of a range. The empty end selects a single key.
fn range_end(argument: Option<OsString>) -> Bytes {
    argument.map(bytes).unwrap_or_default()
}

/// Returns the raw bytes of an argument. Keys and values need not be UTF-8.
pub(super) fn bytes(argument: OsString) -> Bytes {
    argument.into_encoded_bytes().into()
}
