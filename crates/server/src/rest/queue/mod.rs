//! The queue endpoints.
//!
//! Clients compare the responses of `/topic` and `/message` byte for byte, so those routes have two
//! [styles](Style). All other routes have only the usual one. In both styles, a header names the
//! kind of an error.

pub(crate) mod cleanup;
pub(crate) mod deliveries;
pub(crate) mod messages;
pub(crate) mod topics;

use axum::http::Uri;
use axum::response::Response;
use quorate_proto::ErrorKind;
use quorate_proto::v1::MessageState;
use serde::Deserialize;

use super::error::ApiError;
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

/// The JSON form of [`MessageState`].
#[derive(Clone, Copy, Deserialize)]
#[serde(variant_identifier, rename_all = "lowercase", expecting = "the name of a state")]
enum State {
    Waiting,
    Delayed,
    Running,
    Dead,
}

impl From<State> for MessageState {
    fn from(state: State) -> Self {
        match state {
            State::Waiting => Self::Waiting,
            State::Delayed => Self::Delayed,
            State::Running => Self::Running,
            State::Dead => Self::Dead,
        }
    }
}
