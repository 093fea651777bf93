//! Keys and values on the command line: any bytes, not only UTF-8.

use std::ffi::OsString;

use bytes::Bytes;

/// Returns the raw bytes of an argument. Keys and values need not be UTF-8.
pub(super) fn bytes(argument: OsString) -> Bytes {
    argument.into_encoded_bytes().into()
}
