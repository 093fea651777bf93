//! JSON responses, and their charge to the memory budget.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;

use super::counted::Retryable;

/// Returns a JSON response with a trailing newline, for readability in a terminal.
pub(super) fn json(status: StatusCode, body: &impl Serialize) -> Response {
    let mut bytes = bytes_of(body);
    bytes.push(b'\n');
    of_bytes(status, bytes)
}

/// Returns a JSON response without a newline. Queue clients compare these bodies byte for byte.
pub(super) fn exact(status: StatusCode, body: &impl Serialize) -> Response {
    of_bytes(status, bytes_of(body))
}

fn bytes_of(body: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(body).expect("a response serializes to JSON")
}

fn of_bytes(status: StatusCode, bytes: Vec<u8>) -> Response {
    let json = HeaderValue::from_static("application/json");
    (status, [(header::CONTENT_TYPE, json)], bytes).into_response()
}

/// Returns a retryable JSON response to a read.
pub(super) fn of_read(body: &impl Serialize) -> Response {
    retryable(json(StatusCode::OK, body))
}

/// Marks a response as [`Retryable`].
pub(super) fn retryable(mut response: Response) -> Response {
    response.extensions_mut().insert(Retryable);
    response
}

/// The response to a successful write without a result.
#[derive(Serialize)]
pub(super) struct Done {
    success: bool,
}

impl Done {
    pub(super) const BODY: Self = Self { success: true };
}

/// Returns `{"success":true}`.
pub(super) fn done() -> Response {
    json(StatusCode::OK, &Done::BODY)
}
