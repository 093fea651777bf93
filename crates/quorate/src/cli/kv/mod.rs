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

use std::ffi::{OsStr, OsString};

use bytes::Bytes;

use super::argument;
use super::session::Session;

/// Warns of the likely mistake in the arguments of a command that has selected no key.
/// `is_open_ended` is true with `--prefix` or `--from-key`.
fn explain_no_keys(session: &Session, key: &OsStr, end: Option<&OsStr>, is_open_ended: bool) {
    let is_folder = !is_open_ended && key.as_encoded_bytes().ends_with(b"/");

    let advice = match end {
        Some(end) if !end.is_empty() && end <= key => argument::RANGE_ADVICE,
        None if is_folder || argument::is_pattern(key) => argument::PREFIX_ADVICE,
        Some(_) | None => return,
    };
    session.warn(&format!("no key matches: {advice}"));
}

/// Returns the end of a range. The empty end selects a single key.
fn range_end(end: Option<OsString>) -> Bytes {
    end.map(argument::bytes).unwrap_or_default()
}
