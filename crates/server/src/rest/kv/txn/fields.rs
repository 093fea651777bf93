//! The parsing that all elements in the body of `POST /txn` share.

use bytes::Bytes;

use crate::rest::error::ApiError;
use crate::rest::request::bad_json;
use crate::rest::request::encoding::decode_base64;

/// Returns the bytes of the field `name`, or of its twin in base64. Fails if both are present.
pub(super) fn either(
    name: &str,
    plain: Option<Bytes>,
    base64: Option<String>,
) -> Result<Option<Bytes>, ApiError> {
    match (plain, base64) {
        (plain, None) => Ok(plain),
        (None, Some(text)) => {
            let decoded = decode_base64(&text);
            decoded.map(Some).map_err(|error| error.within(format!("{name}_base64")))
        }
        (Some(_), Some(_)) => {
            Err(ApiError::bad_request(format!("{name} and {name}_base64: send one of the two")))
        }
    }
}

pub(super) fn missing(name: &str, example: &str) -> ApiError {
    bad_json(&format!("missing field `{name}`"), example)
}
