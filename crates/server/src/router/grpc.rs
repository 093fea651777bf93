//! The steps of a gRPC call, which may come from the gateway. The method's row controls each step.

use std::convert::Infallible;
use std::pin::pin;

use bytes::Bytes;
use http::{Request, Response};
use quorate_http::account::Lifetime;
use quorate_http::gzip::{Decompression, Encoding};
use quorate_http::upload::{Message, PREFIX_BYTES, read_message};
use tonic::Status;
use tonic::body::Body;

use super::authenticate;
use crate::common::endpoints::{Class, Method, Rule};
use crate::common::{Error, status_of};
use crate::grpc::{self, Adapter, Framing, methods};
use crate::limits::metered_body::Metered;
use crate::limits::sizes;
use crate::member::Call;
use crate::member::availability::Needs;

/// Serves a call, and records it in the metrics, the audit log and the log of slow requests.
pub(super) fn serve(
    call: Call,
    method: &'static Method,
    request: Request<Body>,
) -> impl Future<Output = Result<Response<Body>, Infallible>> {
    // The measurements begin now, so they include a call that is dropped before its first poll.
    let telemetry = &call.member.telemetry;
    let metrics = telemetry.calls.begin(method, request.headers());
    let client = call.account().connection().address;
    let trace = call.measurements.begin_trace(&telemetry.slow_log, &request, client);

    async move {
        let response = match run(&call, method, request).await {
            Ok(response) => response,
            Err(status) => with_cause(&call, status).into_http(),
        };
        authenticate::audit(&call, &response);

        let traffic = call.member.telemetry.metrics.clone();
        let response = Metered::grpc_response(trace.attach(response), metrics, traffic);
        Ok(response.map(Body::new))
    }
}

/// Adds the details of a denial for quorate's own clients. etcd's clients compare the text.
fn with_cause(call: &Call, mut status: Status) -> Status {
    if let Some(cause) = call.caller.denial_cause()
        && let Ok(cause) = cause.parse()
    {
        status.metadata_mut().insert("quorate-cause", cause);
    }
    status
}

/// Admits a call, reads its request and calls its adapter, while the member can serve it.
async fn run(
    call: &Call,
    method: &'static Method,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let member = &call.member;
    let needs = Needs::of(method, request.headers());

    // The future is pinned here, so that `serve` holds no second copy of it.
    let admitted_call = pin!(async {
        // The caller is checked before the body is read, so that its memory is charged to the user.
        admit(call, method).await?;
        let encoding = Encoding::of(request.headers())?;

        let bytes_max = sizes::message(method.size, member.settings.request_bytes_max);
        let response = match methods::adapter(method) {
            Adapter::Stream(serve) => serve(call, method, request, Framing { bytes_max, encoding }),
            Adapter::Single(adapter) => {
                let (head, body) = request.into_parts();
                let message = read_message(body, call.account(), bytes_max, encoding).await;
                let Message { mut bytes, decompression } = message.map_err(status_of)?;
                member.telemetry.metrics.received_bytes.add((PREFIX_BYTES + bytes.len()) as u64);

                if let Some(decompression) = decompression {
                    // The box keeps the future of every plain request small.
                    bytes = Box::pin(decompress(call, decompression, bytes)).await?;
                }
                adapter.serve(call, Request::from_parts(head, bytes))
            }
        };
        response.await
    });

    member.serve(needs, admitted_call).await?
}

/// Decompresses a request. A large one waits for its owner's turn on the threads of the decoders.
async fn decompress(
    call: &Call,
    decompression: Decompression,
    message: Bytes,
) -> Result<Bytes, Status> {
    let decoders = &call.member.resources.decoders;
    let work = move || decompression.run(&message);
    let plain = decoders.decode(call.owner(), decompression.work_bytes(), work).await??;
    Ok(plain.into())
}

/// Checks the caller of a call, and charges the call to that caller.
pub(super) async fn admit(call: &Call, method: &Method) -> Result<(), Status> {
    authenticate::check(call).await.map_err(|error| denial(method, error))?;

    if call.account().settle(call.owner(), lifetime(method)).is_err() {
        call.member.telemetry.metrics.refused_calls.increment();
        return Err(overload(method).into());
    }
    Ok(())
}

/// Returns the expected duration of a method's calls.
fn lifetime(method: &Method) -> Lifetime {
    let waits_for_clients = method.class == Class::Waiting || method.rule == Rule::Watchers;
    if waits_for_clients {
        Lifetime::Lasting
    } else if method.is_unary() {
        Lifetime::Short
    } else {
        Lifetime::Essential
    }
}

/// Returns the error for a call that does not fit. etcd's clients reopen a stream after it.
pub(super) fn overload(method: &Method) -> Error {
    if method.has_request_stream() { Error::StreamOverloaded } else { Error::TooManyRequests }
}

/// Returns a failed check in the form that the method's service uses.
fn denial(method: &Method, error: Error) -> Status {
    match method.schema.service {
        "v3lockpb.Lock" | "v3electionpb.Election" => grpc::without_code(error),
        _ => error.into(),
    }
}
