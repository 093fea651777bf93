//! JSON responses. Those with data of any size are encoded in pieces, as fast as the client reads.

use std::convert::Infallible;
use std::iter::from_fn;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::future::OptionFuture;
use futures_util::{FutureExt, stream};
use quorate_http::delivery::{FLIGHT_BYTES, PIECE_BYTES, PREPAID_BYTES};
use serde::Serialize;

use super::error::ApiError;
use super::json::Json;
use crate::member::Call;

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

/// Returns a response whose body is already encoded as JSON.
pub(crate) fn of_bytes(status: StatusCode, bytes: impl Into<Body>) -> Response {
    let content_type = HeaderValue::from_static("application/json");
    (status, [(header::CONTENT_TYPE, content_type)], bytes.into()).into_response()
}

/// Begins a response of any size. Its body has the field `success`, followed by those of `write`.
pub(crate) fn fields(status: StatusCode, write: impl FnOnce(&mut Json)) -> Fields {
    let mut json = Json::default();
    json.object(|json| {
        json.field("success", status.is_success());
        write(json);
    });

    Fields { status, json }
}

/// A response whose long values and lists are not encoded yet.
pub(crate) struct Fields {
    status: StatusCode,
    json: Json,
}

impl Fields {
    /// Returns the response with a trailing newline, like [`with_status`].
    pub(crate) fn line(mut self, call: &Call) -> Response {
        self.json.raw("\n");
        self.exact(call)
    }

    /// Returns the response without a newline, like [`exact`].
    pub(crate) fn exact(self, call: &Call) -> Response {
        let Self { status, mut json } = self;

        // A short response needs no charge, and is sent as one piece.
        let length = json.length(PREPAID_BYTES);
        if length.is_some_and(|length| length <= PREPAID_BYTES) {
            let text = json.next_piece(PREPAID_BYTES).unwrap_or_default();
            return of_bytes(status, text);
        }

        let mut response = of_bytes(status, streamed_body(call, json, length));
        if let Some(length) = length {
            response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
        }
        response
    }
}

/// Returns a body that waits for the memory of its pieces, and then encodes them one at a time.
fn streamed_body(call: &Call, mut json: Json, length: Option<usize>) -> Body {
    // Only a few pieces exist at a time, however long the text is.
    let bytes = length.unwrap_or(usize::MAX).min(FLIGHT_BYTES);

    // Waiting releases the call's charge, so a call that has reserved its list must not wait.
    let delivery = call.delivery();
    let is_reserved = delivery.try_reserve(bytes);
    let must_wait = !is_reserved && delivery.held() == 0;
    let reservation = if must_wait { Some(delivery.reserve(bytes)) } else { None };

    let pieces = from_fn(move || json.next_piece(PIECE_BYTES)).map(Ok::<_, Infallible>);
    let pieces_once_reserved = OptionFuture::from(reservation).map(|_| stream::iter(pieces));
    Body::from_stream(pieces_once_reserved.flatten_stream())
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
            let body = axum::body::to_bytes(response.into_body(), 100).await.unwrap();
            assert_eq!(body, expected);
        }
    }
}
