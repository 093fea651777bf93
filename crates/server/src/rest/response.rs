//! JSON responses. Those with data of any size are encoded in pieces, as fast as the client reads.

use std::convert::Infallible;
use std::iter::from_fn;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::future::OptionFuture;
use futures_util::{FutureExt, stream};
use serde::Serialize;

use super::error::ApiError;
use super::json::Json;
use crate::limits::delivery::{FLIGHT_BYTES, PIECE_BYTES, PREPAID_BYTES};
use crate::member::LocalMember;

/// The result of a handler.
pub(crate) type Reply = Result<Response, ApiError>;

/// A body that begins with the field `success`, followed by the fields of `T`.
#[derive(Serialize)]
struct Envelope<T> {
    success: bool,
    #[serde(flatten)]
    fields: T,
}

/// Returns a JSON response with a trailing newline, for readability in a terminal.
pub(crate) fn json(status: StatusCode, body: &impl Serialize) -> Response {
    of_bytes(status, line_of(body))
}

/// Returns a response like [`json`]. Its body has the field `success`, followed by `fields`.
pub(crate) fn with_status(status: StatusCode, fields: &impl Serialize) -> Response {
    json(status, &Envelope { success: status.is_success(), fields })
}

/// Returns a response like [`with_status`], without the newline. Queue clients compare these bodies
/// byte for byte.
pub(crate) fn exact(status: StatusCode, fields: &impl Serialize) -> Response {
    of_bytes(status, bytes_of(&Envelope { success: status.is_success(), fields }))
}

/// Returns the response to a successful request. `()` adds no fields.
pub(crate) fn ok(fields: &impl Serialize) -> Response {
    with_status(StatusCode::OK, fields)
}

/// Returns JSON with a trailing newline.
pub(crate) fn line_of(body: &impl Serialize) -> Vec<u8> {
    let mut bytes = bytes_of(body);
    bytes.push(b'\n');
    bytes.shrink_to_fit();
    bytes
}

fn bytes_of(body: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(body).expect("a response serializes to JSON")
}

pub(crate) fn of_bytes(status: StatusCode, bytes: impl Into<Body>) -> Response {
    let json = HeaderValue::from_static("application/json");
    (status, [(header::CONTENT_TYPE, json)], bytes.into()).into_response()
}

/// Begins a response of any size. Its body has the field `success`, followed by those of `write`.
pub(crate) fn fields(status: StatusCode, write: impl FnOnce(&mut Json)) -> Fields {
    let mut json = Json::default();
    json.object(|json| write(json.field("success", status.is_success())));
    Fields { status, json }
}

/// A response whose long values and lists are not encoded yet.
pub(crate) struct Fields {
    status: StatusCode,
    json: Json,
}

impl Fields {
    /// Returns the response with a trailing newline, like [`with_status`].
    pub(crate) fn line(mut self, member: &LocalMember) -> Response {
        self.json.raw("\n");
        self.exact(member)
    }

    /// Returns the response without a newline, like [`exact`].
    pub(crate) fn exact(self, member: &LocalMember) -> Response {
        let Self { status, mut json } = self;
        let length = json.length(PREPAID_BYTES);
        if length.is_some_and(|length| length <= PREPAID_BYTES) {
            return of_bytes(status, json.next_piece(PREPAID_BYTES).unwrap_or_default());
        }
        // A call that has reserved its list must not give it up to wait.
        let (delivery, bytes) = (member.delivery(), length.unwrap_or(usize::MAX).min(FLIGHT_BYTES));
        let fits = delivery.try_reserve(bytes) || 0 < delivery.held();
        let turn = OptionFuture::from((!fits).then(|| delivery.reserve(bytes)));
        let pieces = from_fn(move || json.next_piece(PIECE_BYTES)).map(Ok::<_, Infallible>);
        let pieces = turn.map(|_| stream::iter(pieces)).flatten_stream();
        let mut response = of_bytes(status, Body::from_stream(pieces));
        response.headers_mut().extend(length.map(|length| (header::CONTENT_LENGTH, length.into())));
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_field_success_comes_first() {
        #[derive(Serialize)]
        struct Fields {
            message: Box<serde_json::value::RawValue>,
        }
        let fields = Fields { message: serde_json::from_str("[1, 2]").unwrap() };
        for (response, expected) in [
            (ok(&()), "{\"success\":true}\n"),
            (exact(StatusCode::NOT_FOUND, &()), r#"{"success":false}"#),
            (exact(StatusCode::OK, &fields), r#"{"success":true,"message":[1, 2]}"#),
        ] {
            assert_eq!(axum::body::to_bytes(response.into_body(), 100).await.unwrap(), expected);
        }
    }
}
