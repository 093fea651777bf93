//! The adapter of `LeaseKeepAlive`.

use std::future::ready;

use futures_util::TryStreamExt;
use http::Request;
use tonic::body::Body;

use super::requests::{Framing, Requests};
use super::{Responding, encode};
use crate::api::keep_alive;
use crate::common::endpoints::Method;
use crate::member::Call;

/// Opens a stream of renewals.
pub(super) fn open<'c>(
    call: &'c Call,
    method: &'static Method,
    request: Request<Body>,
    framing: Framing,
) -> Responding<'c> {
    let member = call.member.clone();
    let interruption = member.renewal_interruption(request.headers());

    let requests = Requests::new(call, request.into_body(), framing)
        .inspect_ok(move |_| member.telemetry.calls.on_streamed(method));

    let responses = keep_alive::stream(call, requests, interruption);
    Box::pin(ready(Ok(encode::streaming(call.delivery(), responses))))
}
