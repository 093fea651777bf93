//! JSON responses, and the accounting of their size in the server's memory budget.

use std::sync::Arc;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::body::Body;
use serde::Serialize;

use super::error::ApiError;
use crate::limits::metered_body::Metered;
use crate::limits::old_budget::Charge;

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
    bytes
}

fn bytes_of(body: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(body).expect("a response serializes to JSON")
}

pub(crate) fn of_bytes(status: StatusCode, bytes: Vec<u8>) -> Response {
    let json = HeaderValue::from_static("application/json");
    (status, [(header::CONTENT_TYPE, json)], bytes).into_response()
}

/// Returns a retryable JSON response to a read.
pub(crate) fn of_read(fields: &impl Serialize) -> Response {
    retryable(ok(fields))
}

/// Marks a response as [`Retryable`].
pub(crate) fn retryable(mut response: Response) -> Response {
    response.extensions_mut().insert(Retryable);
    response
}

/// A marker for a response that may be replaced with a 429 error if it exceeds the memory budget.
/// Its request changed nothing, so the client can retry. If a request wrote data or consumed a
/// message, its response is always delivered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retryable;

/// Charges the size of a response to the memory budget, by adding it to the request's `charge`.
pub(crate) fn metered(
    response: Response,
    charge: Arc<Charge>,
) -> Response<Metered<axum::body::Body>> {
    let length = |response: &Response| {
        let exact = response.body().size_hint().exact();
        exact.and_then(|length| usize::try_from(length).ok()).unwrap_or(0)
    };
    let is_retryable = response.extensions().get::<Retryable>().is_some();
    let response = if is_retryable && !charge.try_add(length(&response)) {
        ApiError::too_many_requests().into_response()
    } else {
        if !is_retryable {
            charge.add(length(&response));
        }
        response
    };
    response.map(|body| Metered::http_response(body, charge))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::old_budget::Budget;

    fn answer(bytes: usize, is_retryable: bool) -> Response {
        let mut response = "x".repeat(bytes).into_response();
        if is_retryable {
            response.extensions_mut().insert(Retryable);
        }
        response
    }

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

    #[test]
    fn a_retryable_response_over_budget_is_rejected() {
        let budget = Budget::new(10);
        let read = |bytes| metered(answer(bytes, true), Charge::new(&budget));
        let first = read(8);
        assert_eq!(first.status(), StatusCode::OK);
        assert_eq!(read(8).status(), StatusCode::TOO_MANY_REQUESTS);
        drop(first);
        assert_eq!(read(8).status(), StatusCode::OK);
    }

    /// The message was already removed from its topic, so rejecting the response would lose it.
    #[test]
    fn a_consumed_message_is_delivered_over_budget() {
        let budget = Budget::new(10);
        let take = |bytes| metered(answer(bytes, false), Charge::new(&budget));
        let (first, second) = (take(8), take(8));
        assert_eq!((first.status(), second.status()), (StatusCode::OK, StatusCode::OK));
        assert!(!budget.has_capacity(), "both responses are still charged");
        drop((first, second));
        assert!(budget.has_capacity());
    }
}
