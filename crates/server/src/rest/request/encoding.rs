//! The representation of values in JSON: `?encoding=json` (the default), `text` or `base64`.

use axum::http::{StatusCode, Uri};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_command::json::{self, Shown};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::parameters::query;
use crate::rest::error::ApiError;

/// The `encoding` query parameter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Encoding {
    /// Any JSON; see [`json`].
    #[default]
    Json,
    /// A string that holds the exact value.
    Text,
    /// A base64 string (RFC 4648 §4), for binary values.
    Base64,
}

#[derive(Deserialize)]
struct Params {
    #[serde(default)]
    encoding: Encoding,
}

/// A value in a response.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum Value<'a> {
    Json(&'a RawValue),
    Text(&'a str),
    Base64(String),
}

impl Encoding {
    /// Parses the encoding from the query string.
    pub(crate) fn of(uri: &Uri) -> Result<Self, ApiError> {
        query(uri).map(|Params { encoding }| encoding)
    }

    /// Decodes a request value into the bytes to store.
    pub(crate) fn bytes(self, raw: &RawValue) -> Result<Bytes, ApiError> {
        let text = json::stored(raw).map_err(|error| ApiError::bad_request(error.to_string()))?;
        let is_string = raw.get().starts_with('"');
        match self {
            Self::Json => Ok(text.into()),
            Self::Text if is_string => Ok(text.into()),
            Self::Base64 if is_string => match STANDARD.decode(&text) {
                Ok(bytes) => Ok(bytes.into()),
                Err(error) => Err(ApiError::bad_request(format!("invalid base64: {error}"))),
            },
            Self::Text | Self::Base64 => {
                let error = format!("the value {} must be a string", raw.get());
                Err(ApiError::bad_request(error))
            }
        }
    }

    /// Encodes stored bytes for a response.
    pub(crate) fn shown(self, bytes: &[u8]) -> Result<Value<'_>, ApiError> {
        if self == Self::Base64 {
            return Ok(Value::Base64(STANDARD.encode(bytes)));
        }
        match json::shown(bytes) {
            Shown::Value(raw) if self == Self::Json => Ok(Value::Json(raw)),
            // `raw` is exactly the stored text, because `json::shown` returns `Value` only if there
            // is no surrounding whitespace.
            Shown::Value(raw) => Ok(Value::Text(raw.get())),
            Shown::Text(text) => Ok(Value::Text(text)),
            Shown::Binary => {
                let error = "the value is not UTF-8; request it with ?encoding=base64";
                Err(ApiError::new(StatusCode::NOT_ACCEPTABLE, error))
            }
        }
    }
}

/// Encodes bytes as base64.
pub(crate) fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Encodes a message for a response. Binary messages use base64. The message was already removed
/// from its topic, so returning an error would lose it.
pub(crate) fn shown_message(bytes: &[u8]) -> Value<'_> {
    match json::shown_message(bytes) {
        Shown::Value(raw) => Value::Json(raw),
        Shown::Text(text) => Value::Text(text),
        Shown::Binary => Value::Base64(STANDARD.encode(bytes)),
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;

    use super::*;

    fn of(query: &str) -> Result<Encoding, StatusCode> {
        let uri = format!("/kv/k{query}").parse().unwrap();
        Encoding::of(&uri).map_err(|failure| failure.into_response().status())
    }

    fn bytes(encoding: Encoding, json: &str) -> Option<Bytes> {
        encoding.bytes(&serde_json::from_str::<Box<RawValue>>(json).unwrap()).ok()
    }

    fn shown(encoding: Encoding, bytes: &[u8]) -> Option<String> {
        encoding.shown(bytes).ok().map(|value| serde_json::to_string(&value).unwrap())
    }

    #[test]
    fn the_query_selects_the_encoding() {
        assert_eq!(of(""), Ok(Encoding::Json));
        assert_eq!(of("?other=1"), Ok(Encoding::Json));
        assert_eq!(of("?encoding=text"), Ok(Encoding::Text));
        assert_eq!(of("?encoding=base64"), Ok(Encoding::Base64));
        for bad in ["?encoding=", "?encoding=hex", "?encoding", "?encoding=text&encoding=json"] {
            assert_eq!(of(bad), Err(StatusCode::BAD_REQUEST), "{bad}");
        }
    }

    #[test]
    fn request_values_are_decoded() {
        assert_eq!(bytes(Encoding::Json, "{\"a\": 1}").unwrap(), "{\"a\": 1}");
        assert_eq!(bytes(Encoding::Json, "\"a\"").unwrap(), "a");
        assert_eq!(bytes(Encoding::Text, "\"7\"").unwrap(), "7");
        assert_eq!(bytes(Encoding::Text, "7"), None);
        assert_eq!(bytes(Encoding::Base64, "\"AP8=\"").unwrap(), &b"\x00\xff"[..]);
        assert_eq!(bytes(Encoding::Base64, "\"AP8\""), None, "without padding");
        assert_eq!(bytes(Encoding::Base64, "1234"), None, "a number is not a string");
        assert_eq!(bytes(Encoding::Json, r#""\ud800""#), None, "an unpaired surrogate");
    }

    #[test]
    fn response_values_are_encoded() {
        assert_eq!(shown(Encoding::Json, b"7").unwrap(), "7");
        assert_eq!(shown(Encoding::Json, b"blue").unwrap(), "\"blue\"");
        assert_eq!(shown(Encoding::Text, b"7").unwrap(), "\"7\"");
        assert_eq!(shown(Encoding::Base64, b"\x00\xff").unwrap(), "\"AP8=\"");
        assert_eq!(shown(Encoding::Json, b"\xff"), None);
        assert_eq!(shown(Encoding::Text, b"\xff"), None);
        let message = serde_json::to_string(&shown_message(b"\x00\xff")).unwrap();
        assert_eq!(message, "\"AP8=\"");
    }
}
