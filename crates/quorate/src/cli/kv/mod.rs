//! The key-value commands.

pub(super) mod bulk;
pub(super) mod compact;
pub(super) mod delete;
pub(super) mod get;
pub(super) mod history;
pub(super) mod increment;
pub(super) mod put;
pub(super) mod repl;
pub(super) mod txn;
pub(super) mod watch;

use std::ffi::OsString;

use bytes::Bytes;

use super::argument;

/// Returns the end of a range. The empty end selects a single key.
fn range_end(end: Option<OsString>) -> Bytes {
    end.map(argument::bytes).unwrap_or_default()
}
