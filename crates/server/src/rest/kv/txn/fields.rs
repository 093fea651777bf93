//! The parsing that all elements in the body of `POST /txn` share.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::rest::error::ApiError;
use crate::rest::request::encoding::decode_base64;
use crate::rest::request::{self, bad_json};

pub(super) fn object<'a, T: Deserialize<'a>>(
    raw: &'a RawValue,
    example: &str,
) -> Result<T, ApiError> {
    request::json(raw.get().as_bytes(), example)
}

/// Returns the bytes of the field `name`, or of its twin in base64. Fails if both are present.
pub(super) fn either(
    name: &str,
    plain: Option<Bytes>,
    base64: Option<String>,
) -> Result<Option<Bytes>, ApiError> {
    match (plain, base64) {
        (plain, None) => Ok(plain),
        (None, Some(text)) => decode_base64(&text).map(Some),
        (Some(_), Some(_)) => {
            Err(ApiError::bad_request(format!("{name} and {name}_base64: send one of the two")))
        }
    }
}

pub(super) fn missing(name: &str, example: &str) -> ApiError {
    bad_json(&format!("missing field `{name}`"), example)
}
