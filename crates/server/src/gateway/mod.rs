//! etcd's JSON gateway (docs/reference/etcd.md). It converts each HTTP request to a gRPC call,
//! and passes that call to the router, which applies all limits and records all metrics.
//!
//! Invariants:
//! - The conversion builds no tree of values, because a tree is many times larger than its text.
//! - A large request is converted on a blocking thread, and a large response in pieces.
//! - Dropping the response cancels the call.
//!
//! The header `Grpc-Metadata-NAME` becomes the metadata `NAME`, and `Grpc-Timeout` limits the call.
//! The JSON of a request may be twice as large as its gRPC message. A larger one fails with 429.

mod error;
pub(crate) mod from_json;
mod requests;
mod responses;
mod routes;
pub(crate) mod to_json;

use std::future::pending;

use axum::extract::Request;
use axum::response::Response;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Version, header};
use tokio::time::sleep;
use tonic::Status;
use tonic::body::Body;

use self::responses::Responses;
pub(crate) use self::routes::{Route, is_etcd_path, is_gateway_path};
use quorate_http::budget::Owner;
use quorate_http::deadline;
use quorate_http::listen::ResponseFuture;
use quorate_http::upload::PREFIX_BYTES;

use crate::common::endpoints;
use crate::limits::inline::spend_bytes;
use crate::limits::workers::Workers;
use crate::member::Call;

/// The time for converting a byte of JSON, as a multiple of that for decoding a byte of protobuf.
const CONVERSION_FACTOR: usize = 8;

/// The prefix of the HTTP headers that carry gRPC metadata.
const METADATA_PREFIX: &str = "grpc-metadata-";

/// The limits that all gateway calls of a member share.
#[derive(Clone)]
pub(crate) struct Gateway {
    decoders: Workers,
    /// The maximum size of one request's JSON.
    json_bytes_max: usize,
}

impl Gateway {
    pub(crate) fn new(decoders: Workers, json_bytes_max: usize) -> Self {
        Self { decoders, json_bytes_max }
    }

    /// Returns the gateway for a method whose JSON may have at most `json_bytes_max` bytes.
    pub(crate) fn with_limit(self, json_bytes_max: usize) -> Self {
        Self { json_bytes_max, ..self }
    }

    /// Serves a request with the gRPC services behind `dispatch`.
    pub(crate) async fn respond(
        &self,
        call: &Call,
        route: Option<&'static Route>,
        request: Request,
        dispatch: impl FnOnce(&'static endpoints::Method, Request<Body>) -> ResponseFuture,
    ) -> Response {
        if request.method() != Method::POST {
            return error::method_not_allowed();
        }

        match self.run(call, route, request, dispatch).await {
            Ok(response) => response,
            Err(status) => error::unary(&status),
        }
    }

    /// Converts the request, runs its gRPC call, and converts the responses. A failed stream is
    /// not an error here, because it has a format of its own.
    async fn run(
        &self,
        call: &Call,
        route: Option<&'static Route>,
        request: Request,
        dispatch: impl FnOnce(&'static endpoints::Method, Request<Body>) -> ResponseFuture,
    ) -> Result<Response, Status> {
        let account = call.account();
        let delivery = call.delivery();

        let (mut head, body) = request.into_parts();
        let mut deadline = start_deadline(&head.headers)?;

        let Some(Route { method, uri, descriptor }) = route else {
            // An unread body would close the connection.
            requests::read(self, account, body).await?;
            return Err(Status::not_found("Not Found"));
        };

        // The gRPC request reuses the head, and thus keeps its extensions.
        let is_http1 = head.version < Version::HTTP_2;
        head.uri = uri.clone();
        head.headers = metadata(&head.headers);

        // The client's timeout also covers the upload and the conversion of its request.
        let start_call = async {
            let body = if descriptor.is_client_streaming() {
                requests::stream(self.clone(), account.clone(), body, descriptor.input()).await?
            } else {
                requests::single(self, account, body, descriptor.input()).await?
            };

            let Ok(response) = dispatch(method, Request::from_parts(head, body)).await;
            Ok::<_, Status>(Responses::new(descriptor, delivery, is_http1, response))
        };
        let responses = before(&mut deadline, start_call).await?;

        if descriptor.is_server_streaming() {
            Ok(responses.into_stream(deadline).await)
        } else {
            before(&mut deadline, responses.into_single()).await
        }
    }

    /// Runs the conversion of a request with `bytes`. A large one waits for its owner's turn.
    async fn convert<T: Send + 'static>(
        &self,
        owner: Owner,
        bytes: usize,
        conversion: impl FnOnce() -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let work = bytes.saturating_mul(CONVERSION_FACTOR);
        let converted = self.decoders.decode(owner, work, conversion).await?;

        // A stream must yield between its requests.
        spend_bytes(work);
        converted
    }
}

/// Returns the error for a request that was rejected before its body was read.
pub(crate) fn rejection(route: Option<&Route>, status: &Status) -> Response {
    let is_stream = route.is_some_and(|route| route.descriptor.is_server_streaming());
    if is_stream { error::stream(status) } else { error::unary(status) }
}

/// Returns the metadata of a request if it has credentials. Otherwise avoids the allocation.
pub(crate) fn credentials(headers: &HeaderMap) -> HeaderMap {
    let names = ["authorization", "grpc-metadata-authorization", "grpc-metadata-token"];
    let has_any = names.into_iter().any(|name| headers.contains_key(name));
    if has_any { metadata(headers) } else { HeaderMap::new() }
}

/// Returns the headers of the gRPC call. A client cannot set those that control the protocol.
fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        if let Some(name) = metadata_name(name) {
            metadata.append(name, value.clone());
        }
    }

    metadata.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    metadata
}

/// Returns the name under which an HTTP header reaches the gRPC call, or `None` if it must not.
fn metadata_name(name: &HeaderName) -> Option<HeaderName> {
    if name == header::AUTHORIZATION {
        return Some(name.clone());
    }

    // The names that begin with `grpc-` control the protocol.
    let name = name.as_str().strip_prefix(METADATA_PREFIX)?;
    if name.starts_with("grpc-") {
        return None;
    }

    HeaderName::try_from(name).ok()
}

/// A future that completes once the client's timeout has expired.
type Deadline = BoxFuture<'static, ()>;

/// Starts the timer for the `Grpc-Timeout` header. Without that header, it never expires.
fn start_deadline(headers: &HeaderMap) -> Result<Deadline, Status> {
    match deadline::timeout_of(headers) {
        Ok(Some(timeout)) => Ok(sleep(timeout).boxed()),
        Ok(None) => Ok(pending().boxed()),
        Err(value) => {
            let text = String::from_utf8_lossy(value.as_bytes());
            Err(Status::invalid_argument(format!("invalid grpc-timeout: {text}")))
        }
    }
}

/// Awaits `work`, and cancels it at the deadline.
async fn before<T>(
    deadline: &mut Deadline,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    tokio::select! {
        result = work => result,
        () = deadline => Err(deadline::exceeded()),
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;
    use crate::limits::inline::INLINE_BYTES_MAX;

    #[test]
    fn only_credentials_and_metadata_reach_the_services() {
        let names =
            ["authorization", "grpc-metadata-token", "grpc-metadata-grpc-encoding", "cookie"];
        let headers = names.map(|name| (HeaderName::from_static(name), HeaderValue::from(1)));

        let passed = metadata(&HeaderMap::from_iter(headers));
        let passed_names: Vec<_> = passed.keys().collect();
        assert_eq!(passed_names, ["authorization", "token", "content-type"]);
    }

    #[tokio::test]
    async fn only_large_requests_are_converted_on_another_thread() {
        let gateway = Gateway::new(Workers::single(), 0);
        let bytes_max = INLINE_BYTES_MAX / CONVERSION_FACTOR;

        for (bytes, is_inline) in [(bytes_max, true), (bytes_max + 1, false)] {
            let used =
                gateway.convert(Owner::Anonymous, bytes, || Ok(thread::current().id())).await;
            assert_eq!(used.unwrap() == thread::current().id(), is_inline);
        }
    }
}
