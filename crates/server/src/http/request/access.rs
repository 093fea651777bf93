//! The first check of an HTTP request.

use axum::extract::Request;
use axum::http::Version;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::auth::{Gate, Source, rules};
use crate::http::Web;
use crate::http::error::ApiError;

/// Runs a request's handler as its caller, if the route's rule allows it.
pub(crate) async fn serve(web: &Web, request: Request, next: Next) -> Response {
    let row = || rules::of_http(request.method(), request.uri().path());
    let Some(gate) = Gate::new(&web.member, row, request.headers(), Source::current()) else {
        return next.run(request).await;
    };
    match Box::pin(gate.admit(&web.member)).await {
        Ok(()) => gate.finish(gate.caller.scope(next.run(request)).await),
        Err(status) => {
            let response = gate.finish(ApiError::from(status).into_response());
            skip_body(web, request).await;
            response
        }
    }
}

/// Discards the body of a rejected request. In HTTP/1, the client could otherwise miss the error.
pub(crate) async fn skip_body(web: &Web, request: Request) {
    if request.version() < Version::HTTP_2 {
        super::discard(&mut request.into_body(), web.body_max).await;
    }
}
