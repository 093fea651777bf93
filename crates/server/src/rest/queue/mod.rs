//! The queue endpoints.
//!
//! Clients compare the responses of `/topic` and `/message` byte for byte, so those routes have two
//! [styles](Style). All other routes have only the usual one. In both styles, a header names the
//! kind of an error.

pub(super) mod deliveries;
pub(super) mod messages;
pub(super) mod topics;

use std::fmt;

use axum::http::Uri;
use axum::response::Response;
use quorate_proto::ErrorKind;
use serde::de::{self, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::error::ApiError;
use super::request::bad_json;
use super::request::parameters::query;
use super::response::Fields;
use crate::member::Call;

/// The form of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Style {
    /// The body never gains a field, and has no newline. If a topic already exists, is missing or
    /// is empty, it is exactly `{"success":false}`.
    Exact,
    /// The body has all fields, and each error has a text: `?details=true`.
    Detailed,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Params {
    details: bool,
}

impl Style {
    /// Parses the style from the query string.
    fn of(uri: &Uri) -> Result<Self, ApiError> {
        let Params { details } = query(uri)?;
        Ok(if details { Self::Detailed } else { Self::Exact })
    }

    /// Rejects a body with other fields than `known`. Only the exact style must ignore them.
    fn check_fields(self, body: &[u8], known: &[&str], example: &str) -> Result<(), ApiError> {
        if self == Self::Exact {
            return Ok(());
        }

        let mut deserializer = serde_json::Deserializer::from_slice(body);
        let checked = deserializer.deserialize_map(KnownFields(known));
        checked.map_err(|error| bad_json(&error, example))
    }

    /// Completes a response.
    fn response(self, call: &Call, body: Fields) -> Response {
        match self {
            Self::Exact => body.exact(call),
            Self::Detailed => body.line(call),
        }
    }

    /// Converts an error. In the exact style, an existing or a missing topic has no text.
    fn error(self, error: impl Into<ApiError>) -> ApiError {
        let error = error.into();
        let concerns_existence =
            matches!(error.kind(), Some(ErrorKind::TopicExists | ErrorKind::TopicNotFound));

        if self == Self::Exact && concerns_existence { error.without_text() } else { error }
    }
}

/// A visitor that accepts only an object with these fields. It stores nothing of a large body.
struct KnownFields<'a>(&'a [&'a str]);

impl<'de> Visitor<'de> for KnownFields<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        while let Some((name, IgnoredAny)) = object.next_entry::<String, _>()? {
            if !self.0.contains(&name.as_str()) {
                let known = self.0.join(", ");
                return Err(de::Error::custom(format!("unknown field `{name}`; use {known}")));
            }
        }
        Ok(())
    }
}
