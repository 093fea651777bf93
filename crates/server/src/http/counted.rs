//! Answers, counted in the budget while clients read them.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};

use super::error::ApiError;
use crate::net::budget::Charge;

/// A marker for a response that may be rejected if it exceeds the memory budget. Its request
/// changed nothing, so the client can retry. Responses to writes and takes are always delivered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retryable;

/// Adds the size of a response to the charge of its request.
pub(crate) fn counted(response: Response, charge: Arc<Charge>) -> Response<Counted> {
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
    response.map(|body| Counted { body, _charge: charge })
}

/// A body that gives back what it has taken when nobody has it any more.
#[derive(Debug)]
pub(crate) struct Counted {
    body: axum::body::Body,
    _charge: Arc<Charge>,
}

impl Body for Counted {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::*;
    use crate::net::budget::Budget;

    fn answer(bytes: usize, is_retryable: bool) -> Response {
        let mut response = "x".repeat(bytes).into_response();
        if is_retryable {
            response.extensions_mut().insert(Retryable);
        }
        response
    }

    #[test]
    fn a_retryable_response_over_budget_is_rejected() {
        let budget = Budget::new(10);
        let read = |bytes| counted(answer(bytes, true), Charge::new(&budget));
        let first = read(8);
        assert_eq!(first.status(), StatusCode::OK);
        assert_eq!(read(8).status(), StatusCode::TOO_MANY_REQUESTS);
        drop(first);
        assert_eq!(read(8).status(), StatusCode::OK);
    }

    /// Rejecting the response would lose the message.
    #[test]
    fn a_consumed_message_is_delivered_over_budget() {
        let budget = Budget::new(10);
        let take = |bytes| counted(answer(bytes, false), Charge::new(&budget));
        let (first, second) = (take(8), take(8));
        assert_eq!((first.status(), second.status()), (StatusCode::OK, StatusCode::OK));
        assert!(!budget.has_capacity(), "both responses are still charged");
        drop((first, second));
        assert!(budget.has_capacity());
    }
}
