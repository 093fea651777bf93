//! The steps of a gRPC call, which may come from the gateway. The method's row controls each step.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use futures_util::TryFutureExt;
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;

use super::authenticate::Authentication;
use crate::common::Error;
use crate::common::methods::{Class, Method, Rule};
use crate::grpc;
use crate::limits::connections::{Call, WAITING_CALLS_MAX};
use crate::limits::metered_body::Metered;
use crate::limits::old_budget::{Budget, Charge};
use crate::limits::sizes;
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
    let traffic = member.metrics.clone();
    let (member, concurrent) = (member.clone(), call.concurrent());
    let response = async move {
        let response = run(&member, method, request, concurrent, &authentication).await;
        Ok(authentication.finish(response.unwrap_or_else(Status::into_http)))
    };
    traced(trace, call.outgoing.scope(response))
        .map_ok(move |response| Metered::grpc_response(response, metrics, traffic).map(Body::new))
}

/// Admits a call, meters its request, checks its caller, and calls its adapter.
async fn run(
    member: &Arc<LocalMember>,
    method: &'static Method,
    request: Request<Body>,
    concurrent: usize,
    authentication: &Authentication,
) -> Result<Response<Body>, Status> {
    // Admit. Streams have their own limits, and keep-alives must work under any load.
    let (budget, is_waiting) = (budget(member, method), method.class == Class::Waiting);
    let is_crowded = is_waiting && WAITING_CALLS_MAX < concurrent;
    if !method.has_request_stream() && (!budget.has_capacity() || is_crowded) {
        return Err(Error::TooManyRequests.into());
    }

    // Meter. The charge lasts until the response, or for a waiting call until it is decoded.
    let charge = Charge::new(budget);
    let _held = (!is_waiting).then(|| charge.clone());
    let meter = move |body| Metered::request(body, charge, Some(member.metrics.clone()));
    let bytes_max = sizes::message(method.size, member.request_bytes_max);

    let needs = Needs::of(method, request.headers());
    let checked_call = pin!(async {
        // Check.
        authentication.check(member).await.map_err(|error| denial(method, error))?;

        // Call.
        let response = match method.has_request_stream() {
            true => grpc::serve_stream(member.clone(), request, bytes_max),
            false => grpc::serve(member.clone(), request.map(meter), bytes_max),
        };
        let Ok(response) = authentication.caller.scope(response).await;
        Ok::<_, Status>(response)
    });
    member.serve(needs, checked_call).await?
}

/// Returns the budget of a method. Logins need no user, so they cannot exhaust that of the users.
fn budget<'m>(member: &'m LocalMember, method: &Method) -> &'m Arc<Budget> {
    let is_login = matches!(method.rule, Rule::Login | Rule::Optional);
    if is_login { &member.anonymous_budget } else { &member.budget }
}

/// Returns a failed check in the form that the method's service uses.
pub(super) fn denial(method: &Method, error: Error) -> Status {
    match method.schema.service {
        "v3lockpb.Lock" | "v3electionpb.Election" => grpc::without_code(error),
        _ => error.into(),
    }
}
