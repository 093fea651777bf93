//! The checks of an HTTP request that need only its head.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::Version;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::parameters;
use crate::common::methods::{self, Rule};
use crate::limits::budget::{Budget, Charge};
use crate::limits::metered_body::{Metered, ReceiveLimits};
use crate::member::auth::Source;
use crate::net::gate::Gate;
use crate::rest::error::ApiError;
use crate::rest::{Web, response};

/// Runs a request's handler as its caller, if the route's rule and parameters allow it.
pub(crate) async fn serve(web: &Web, request: Request, next: Next) -> Response {
    let row @ (route, rule) = methods::of_http(request.method(), request.uri().path());
    let gate = Gate::new(&web.member, || row, request.headers(), Source::current());
    let admitted = match &gate {
        Some(gate) => Box::pin(gate.admit(&web.member)).await.map_err(ApiError::from),
        None => Ok(()),
    };
    let finish = |response| match &gate {
        Some(gate) => gate.finish(response),
        None => response,
    };
    if let Err(error) = admitted.and_then(|()| parameters::check(route, request.uri())) {
        let response = finish(error.into_response());
        skip_body(web, request).await;
        return response;
    }
    // A public route reads no body, and its response is small or shared.
    if rule == Rule::Public {
        return next.run(request).await;
    }
    let budget = Gate::budget(gate.as_ref(), &web.member);
    finish(match &gate {
        Some(gate) => gate.caller.scope(run_metered(budget, request, next)).await,
        None => run_metered(budget, request, next).await,
    })
}

/// Runs a handler, and charges its request and its response to `budget`.
async fn run_metered(budget: &Arc<Budget>, request: Request, next: Next) -> Response {
    let charge = Charge::new(budget);
    let meter = |body| Metered::request(body, charge.clone(), ReceiveLimits::DEFAULT, None);
    let response = next.run(request.map(|body| Body::new(meter(body)))).await;
    response::metered(response, charge).map(Body::new)
}

/// Discards the body of a rejected request. In HTTP/1, the client could otherwise miss the error.
pub(crate) async fn skip_body(web: &Web, request: Request) {
    if request.version() < Version::HTTP_2 {
        super::discard(&mut request.into_body(), web.body_max).await;
    }
}
