//! Parsing of requests. This module reads the JSON body and limits its size, and the submodules
//! parse that body, the headers and the parameters. [`quorate_http::upload`] charges its memory.

mod body;
pub(super) mod encoding;
pub(crate) mod idempotency;
pub(crate) mod parameters;

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{StatusCode, Uri};
use bytes::Bytes;
use hyper::body::Body as _;
use quorate_http::account::{Account, Cover};
use quorate_http::upload::read_json;
use serde::Deserialize;
use tonic::Code;

pub(super) use self::body::{bad_json, each, json, list, object, present};
use self::parameters::query;
use super::error::ApiError;
use crate::common::json::without_byte_order_mark;
use crate::common::status_of;
use crate::limits::sizes;
use crate::member::Call;

/// The maximum `wait_ms`. It is short, so that clients notice a failed member.
const WAIT_MS_MAX: u64 = 60_000;

/// The only body that a route without fields accepts.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoFields {}

/// The query parameter of a long poll.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Wait {
    wait_ms: u64,
}

/// Parses the maximum duration of a long poll from the query string.
pub(super) fn wait(call: &Call, uri: &Uri) -> Result<Duration, ApiError> {
    let Wait { wait_ms } = query(uri)?;
    wait_of(call, wait_ms)
}

/// Checks the maximum duration of a long poll.
pub(super) fn wait_of(call: &Call, wait_ms: u64) -> Result<Duration, ApiError> {
    if wait_ms > WAIT_MS_MAX {
        let error =
            format!("wait_ms={wait_ms}: the maximum is {WAIT_MS_MAX}; retry to wait longer");
        return Err(ApiError::bad_request(error));
    }

    // A long poll is slow on purpose, so it does not belong in the log of slow requests.
    if wait_ms > 0 {
        call.measurements.on_waiting();
    }

    Ok(Duration::from_millis(wait_ms))
}

/// Returns true if the request may wait for another client.
pub(crate) fn is_long_poll(uri: &Uri) -> bool {
    if uri.query().is_none() {
        return false;
    }

    query(uri).is_ok_and(|Wait { wait_ms }| wait_ms > 0)
}

/// Reads the whole body, and fails if it exceeds the size in its route's row.
pub(super) async fn read(call: &Call, request: Request) -> Result<Bytes, ApiError> {
    let size =
        *request.extensions().get().expect("each route that is not public receives its size");
    let bytes_max = sizes::rest_body(size, call.member.settings.request_bytes_max);

    read_at_most(call.account(), request.into_body(), bytes_max).await
}

async fn read_at_most(
    account: &Arc<Account>,
    body: Body,
    bytes_max: usize,
) -> Result<Bytes, ApiError> {
    let read = read_json(body, account, bytes_max).await;
    let body = Bytes::from(read.map_err(|error| read_error(error).and_close())?);

    // Every body is JSON, so a mark at its start is never a part of a value.
    Ok(body.slice_ref(without_byte_order_mark(&body)))
}

/// Rejects a body with fields on a route that would ignore them, such as `DELETE /topic/T`.
pub(crate) async fn check_unused_body(call: &Call, request: &mut Request) -> Result<(), ApiError> {
    if request.body().is_end_stream() {
        return Ok(());
    }

    // The box keeps the future of every other request small.
    let unused = take(request.body_mut());
    let body = Box::pin(read_at_most(call.account(), unused, sizes::EMPTY_BYTES_MAX)).await?;
    if !body.is_empty() {
        json::<NoFields>(&body, "this request without a body")?;
    }
    Ok(())
}

/// Converts an error from reading a body.
fn read_error(error: quorate_http::Error) -> ApiError {
    if let quorate_http::Error::TooLarge { limit, .. } = error {
        return ApiError::too_large(format!("the body exceeds the limit of {limit} bytes"));
    }

    // A body that fails has a status too, so that one form covers all remaining causes.
    let status = status_of(error);
    if status.code() == Code::DeadlineExceeded {
        ApiError::new(StatusCode::REQUEST_TIMEOUT, status.message())
    } else if matches!(status.code(), Code::ResourceExhausted | Code::Unavailable) {
        ApiError::too_many_requests()
    } else {
        ApiError::bad_request(status.message())
    }
}

/// Charges the call for the parsed lists of its request, which may be larger than their JSON.
pub(super) fn charge_lists(call: &Call, bytes: usize) -> Result<Cover, ApiError> {
    let mut cover = call.account().cover();
    let is_covered = cover.try_resize(bytes);
    if is_covered { Ok(cover) } else { Err(ApiError::too_many_requests()) }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use axum::response::IntoResponse;
    use hyper::body::Frame;
    use quorate_http::account::Accounts;
    use quorate_http::budget::Owner;
    use tonic::Status;

    use super::*;

    async fn outcome(body: Body, bytes_max: usize) -> Result<Bytes, StatusCode> {
        let account = Accounts::for_test(0).open_only(Owner::User(1));
        let result = read_at_most(&account, body, bytes_max).await;
        result.map_err(|failure| failure.into_response().status())
    }

    #[tokio::test]
    async fn the_size_limit_applies_with_or_without_content_length() {
        let of = |bytes| outcome(Body::from("x".repeat(bytes)), 10);
        assert_eq!(of(10).await, Ok("x".repeat(10).into()));
        for bytes in [11, 20, 21, 1000] {
            assert_eq!(of(bytes).await, Err(StatusCode::PAYLOAD_TOO_LARGE));
        }

        for bytes in [11, 1000] {
            let chunked = outcome(Body::new(Letters(bytes)), 10).await;
            assert_eq!(chunked, Err(StatusCode::PAYLOAD_TOO_LARGE));
        }
    }

    /// A body of the given length that yields one byte at a time.
    struct Letters(usize);

    impl hyper::body::Body for Letters {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            let Some(left) = self.0.checked_sub(1) else { return Poll::Ready(None) };
            self.0 = left;
            Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b"x")))))
        }
    }

    #[tokio::test]
    async fn overload_and_timeout_are_not_bad_requests() {
        let cases: [(Box<dyn std::error::Error + Send + Sync>, _); 3] = [
            (
                Status::from(crate::common::Error::TooManyRequests).into(),
                StatusCode::TOO_MANY_REQUESTS,
            ),
            (
                Status::from(crate::common::Error::TooSlow { received: 7 }).into(),
                StatusCode::REQUEST_TIMEOUT,
            ),
            (std::io::Error::other("gone").into(), StatusCode::BAD_REQUEST),
        ];

        for (error, status) in cases {
            let body = http_body_util::StreamBody::new(Once(Some(error)));
            assert_eq!(outcome(Body::new(body), 10).await, Err(status));
        }
    }

    /// A stream with one error.
    struct Once(Option<Box<dyn std::error::Error + Send + Sync>>);

    impl futures_util::Stream for Once {
        type Item = Result<Frame<Bytes>, Box<dyn std::error::Error + Send + Sync>>;

        fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Self::Item>> {
            Poll::Ready(self.0.take().map(Err))
        }
    }
}
