//! The steps of a gRPC call, which may come from the gateway. The method's row controls each step.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use futures_util::TryFutureExt;
use http::{HeaderMap, Request, Response};
use tonic::Status;
use tonic::body::Body;

use super::authenticate::Authentication;
use crate::common::Error;
use crate::common::methods::{Class, Method, Rule};
use crate::grpc;
use crate::limits::account::{Account, Lifetime};
use crate::limits::connections::Call;
use crate::limits::metered_body::Metered;
use crate::limits::sizes;
use crate::limits::upload::{PREFIX_BYTES, read_message};
use crate::member::LocalMember;
use crate::member::availability::Needs;
use crate::metrics::slow::traced;

/// Serves a call, and records it in the metrics, the audit log and the log of slow requests.
pub(super) fn serve(
    member: &Arc<LocalMember>,
    method: &'static Method,
    request: Request<Body>,
    call: &Call,
    authentication: Authentication,
) -> impl Future<Output = Result<Response<Body>, Infallible>> + use<> {
    let metrics = member.calls.begin(method, request.headers());
    let client = Some(call.connection.address);
    let trace = method.is_prompt().then(|| member.slow_log.begin(&request, client));
    let (traffic, member) = (member.metrics.clone(), member.clone());
    let response = async move {
        let response = run(&member, method, request, &authentication).await;
        Ok(authentication.finish(response.unwrap_or_else(Status::into_http)))
    };
    traced(trace, call.outgoing.scope(response))
        .map_ok(move |response| Metered::grpc_response(response, metrics, traffic).map(Body::new))
}

/// Admits a call, reads its request, and calls its adapter.
async fn run(
    member: &Arc<LocalMember>,
    method: &'static Method,
    request: Request<Body>,
    authentication: &Authentication,
) -> Result<Response<Body>, Status> {
    let (needs, account) = (Needs::of(method, request.headers()), Account::current());
    let admitted_call = pin!(async {
        admit(member, method, &account, authentication).await?;
        check_encoding(request.headers())?;
        let bytes_max = sizes::message(method.size, member.request_bytes_max);
        let response = if method.has_request_stream() {
            let serve = || grpc::serve_stream(member.clone(), request, account, bytes_max);
            authentication.caller.enter(serve)
        } else {
            let (head, body) = request.into_parts();
            let message = read_message(body, &account, bytes_max).await?;
            member.metrics.received_bytes.add((PREFIX_BYTES + message.len()) as u64);
            grpc::serve(member.clone(), Request::from_parts(head, message), &account)
        };
        let Ok(response) = authentication.caller.scope(response).await;
        Ok::<_, Status>(response)
    });
    member.serve(needs, admitted_call).await?
}

/// Checks the caller of a call, and charges the call to that caller.
pub(super) async fn admit(
    member: &LocalMember,
    method: &Method,
    account: &Account,
    authentication: &Authentication,
) -> Result<(), Status> {
    authentication.check(member).await.map_err(|error| denial(method, error))?;
    let lifetime = match (method.class, method.rule) {
        (Class::Waiting, _) | (_, Rule::Watchers) => Lifetime::Lasting,
        _ if method.is_unary() => Lifetime::Short,
        _ => Lifetime::Essential,
    };
    account.settle(authentication.owner(), lifetime).map_err(|_| {
        member.metrics.refused_calls.increment();
        overload(method).into()
    })
}

/// Returns the error for a call that does not fit. etcd's clients reopen a stream after it.
pub(super) fn overload(method: &Method) -> Error {
    if method.has_request_stream() { Error::StreamOverloaded } else { Error::TooManyRequests }
}

fn check_encoding(headers: &HeaderMap) -> Result<(), Status> {
    match headers.get("grpc-encoding").filter(|encoding| *encoding != "identity") {
        Some(_) => Err(Status::unimplemented("requests cannot be compressed; disable compression")),
        None => Ok(()),
    }
}

/// Returns a failed check in the form that the method's service uses.
fn denial(method: &Method, error: Error) -> Status {
    match method.schema.service {
        "v3lockpb.Lock" | "v3electionpb.Election" => grpc::without_code(error),
        _ => error.into(),
    }
}
