//! Errors as JSON. Each one has both the fields of etcd 3.5 and those of etcd 3.6.

use axum::response::Response;
use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};
use quorate_proto::ErrorKind;
use serde_json::json;
use tonic::{Code, Status};

use super::responses::response;
use crate::common::ERROR_KIND;

/// Returns the response for a failed unary call, or for an invalid request.
pub(super) fn unary(status: &Status) -> Response {
    let code = i32::from(status.code());
    let message = status.message();
    let body = json!({ "error": message, "code": code, "message": message });

    let metadata = status.metadata().as_ref();
    let mut response = response(http_status(status.code()), metadata, body.to_string().into());
    if let Some(kind) = ErrorKind::of(message) {
        response.headers_mut().insert(ERROR_KIND, HeaderValue::from_static(kind.name()));
    }

    response
}

/// Returns the response for a stream that failed before its first message.
pub(super) fn stream(status: &Status) -> Response {
    response(http_status(status.code()), status.metadata().as_ref(), line(status).into())
}

/// Returns the last line of a failed stream.
pub(super) fn line(status: &Status) -> Bytes {
    let code = i32::from(status.code());
    let http = http_status(status.code());

    let body = json!({ "error": {
        "code": code,
        "message": status.message(),
        "grpc_code": code,
        "http_code": http.as_u16(),
        "http_status": http.canonical_reason(),
    }});
    format!("{body}\n").into()
}

/// Returns the response to a request with another method than `POST`.
pub(super) fn method_not_allowed() -> Response {
    let text = "the gateway accepts only POST, and WebSocket 13 over HTTP/1.1; send a POST request";
    let mut response = unary(&Status::unimplemented(text));

    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("POST"));
    response
}

/// Maps a gRPC code to its HTTP status, as etcd's gateway does.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_error_names_its_kind_for_the_console() {
        let denied = unary(&Status::permission_denied("etcdserver: permission denied"));
        assert_eq!(denied.headers()[ERROR_KIND], "PermissionDenied");

        assert!(!unary(&Status::unknown("something else")).headers().contains_key(ERROR_KIND));
    }

    #[test]
    fn the_console_uses_the_current_names() {
        let script = include_str!("../status/dashboard/assets/api.js");
        assert!(script.contains(ERROR_KIND));

        for kind in [
            ErrorKind::PermissionDenied,
            ErrorKind::LeaseNotFound,
            ErrorKind::UserEmpty,
            ErrorKind::Stopped,
            ErrorKind::OldAuthRevision,
        ] {
            assert!(script.contains(kind.name()), "{kind:?}");
        }
    }
}
