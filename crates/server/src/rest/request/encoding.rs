//! The representation of values and messages: `?encoding=json` (the default), `text` or `base64`.

use axum::http::{StatusCode, Uri};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_command::json::{self, Shown};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::parameters::query;
use crate::rest::error::ApiError;
use crate::rest::json::{Form, Value};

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

impl Encoding {
    /// Parses the encoding from the query string.
    pub(crate) fn of(uri: &Uri) -> Result<Self, ApiError> {
        let Params { encoding } = query(uri)?;
        Ok(encoding)
    }

    /// Decodes a request value into the bytes to store.
    pub(crate) fn bytes(self, raw: &RawValue) -> Result<Bytes, ApiError> {
        let is_string = raw.get().starts_with('"');
        if self != Self::Json && !is_string {
            let error = "with this encoding, it must be a string; put it in double quotes";
            return Err(ApiError::bad_request(error));
        }

        let text = match self {
            Self::Json => json::stored(raw),
            Self::Text | Self::Base64 => serde_json::from_str(raw.get()).map_err(Into::into),
        };
        let text = text.map_err(|error| ApiError::bad_request(error.to_string()))?;

        match self {
            Self::Json | Self::Text => Ok(text.into()),
            Self::Base64 => decode_base64(&text),
        }
    }

    /// Decodes a message. Unlike in a value, a JSON string always keeps its quotes.
    pub(crate) fn message_bytes(self, raw: &RawValue) -> Result<Bytes, ApiError> {
        match self {
            Self::Json => Ok(Bytes::copy_from_slice(raw.get().as_bytes())),
            Self::Text | Self::Base64 => self.bytes(raw),
        }
    }

    /// Chooses the form of a value or a message in a response. Binary data has only base64.
    pub(crate) fn form(self, bytes: &[u8]) -> Option<Form> {
        match self {
            Self::Json => form_of(json::shown(bytes)),
            Self::Text => str::from_utf8(bytes).is_ok().then_some(Form::Text),
            Self::Base64 => Some(Form::Base64),
        }
    }

    /// Returns [`Self::form`], or the error for a binary value.
    pub(crate) fn shown(self, bytes: &[u8]) -> Result<Form, ApiError> {
        let error = "the value is not UTF-8; request it with ?encoding=base64";
        self.form(bytes).ok_or_else(|| ApiError::new(StatusCode::NOT_ACCEPTABLE, error))
    }
}

/// Decodes a string of a request.
pub(crate) fn decode_base64(text: &str) -> Result<Bytes, ApiError> {
    match STANDARD.decode(text) {
        Ok(bytes) => Ok(bytes.into()),
        Err(error) => Err(ApiError::bad_request(format!("invalid base64: {error}"))),
    }
}

/// Encodes a message for a client that wants neither details nor an encoding. Binary messages use
/// base64. The message was already removed from its topic, so returning an error would lose it.
pub(crate) fn shown_message(bytes: Bytes) -> Value {
    let form = Encoding::Json.form(&bytes).unwrap_or(Form::Base64);
    Value::new(form, bytes)
}

/// Returns the form that shows bytes as they are, or `None` if they are binary.
fn form_of(shown: Shown<'_>) -> Option<Form> {
    match shown {
        Shown::Value(_) => Some(Form::Json),
        Shown::Text(_) => Some(Form::Text),
        Shown::Binary => None,
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;

    use super::*;
    use crate::rest::json::Json;

    fn of(query: &str) -> Result<Encoding, StatusCode> {
        let uri = format!("/kv/k{query}").parse().unwrap();
        Encoding::of(&uri).map_err(|failure| failure.into_response().status())
    }

    fn bytes(encoding: Encoding, json: &str) -> Option<Bytes> {
        encoding.bytes(&serde_json::from_str::<Box<RawValue>>(json).unwrap()).ok()
    }

    fn shown(encoding: Encoding, bytes: &'static [u8]) -> Option<String> {
        let form = encoding.shown(bytes).ok()?;
        let value = Value::new(form, bytes.into());
        Some(Json::text_of(|json| json.value(value)))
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

        let message = Json::text_of(|json| json.value(shown_message(vec![0, 255].into())));
        assert_eq!(message, "\"AP8=\"");
    }
}
