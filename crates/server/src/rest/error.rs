//! HTTP error responses.

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate_node::Error as NodeError;
use quorate_proto::Code;
use quorate_replica::EnqueueError;
use quorate_replica::sessions::SessionError;
use serde::Serialize;
use tonic::{Code as GrpcCode, Status};

use super::response::{exact, json};
use crate::common::session;
use crate::grpc::{self};
use crate::member::RequestError;

/// The error response to a request.
#[derive(Debug)]
pub(crate) struct ApiError {
    status: StatusCode,
    /// The cause and the suggested fix. It is `None` for the queue errors whose bodies clients
    /// compare byte for byte.
    error: Option<String>,
    /// An additional response header.
    header: Option<(HeaderName, HeaderValue)>,
}

#[derive(Serialize)]
struct Body<'a> {
    success: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, error: impl Into<String>) -> Self {
        Self { status, error: Some(error.into()), header: None }
    }

    /// Creates an error without a message.
    pub(crate) fn bare(status: StatusCode) -> Self {
        Self { status, error: None, header: None }
    }

    pub(crate) fn bad_request(error: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error)
    }

    pub(crate) fn unauthorized(text: impl Into<String>) -> Self {
        // With `Basic`, a browser would store the password and send it on behalf of any page.
        let header = Some((header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")));
        Self { header, ..Self::new(StatusCode::UNAUTHORIZED, text) }
    }

    pub(crate) fn not_found(error: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, error)
    }

    pub(crate) fn too_large(error: impl Into<String>) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, error)
    }

    /// Returns a 405 error. The router adds the `Allow` header.
    pub(crate) fn method_not_allowed() -> Self {
        let error = "method not allowed; see the Allow header for the supported methods";
        Self::new(StatusCode::METHOD_NOT_ALLOWED, error)
    }

    pub(crate) fn too_many_requests() -> Self {
        let error = "too many requests; retry after a short delay";
        Self::new(StatusCode::TOO_MANY_REQUESTS, error)
    }

    pub(crate) fn unavailable(error: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, error)
    }

    /// Returns the error for a reply whose type does not match its command, which indicates a bug.
    pub(crate) fn mismatch() -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, grpc::error::mismatch().message())
    }

    /// Returns a 405 error that allows only `GET`. It is used where `HEAD` would consume a message
    /// without delivering it.
    pub(crate) fn get_only() -> Self {
        let allow = (header::ALLOW, HeaderValue::from_static("GET"));
        Self { header: Some(allow), ..Self::method_not_allowed() }
    }

    /// Returns the error message.
    pub(crate) fn text(self) -> String {
        self.error.unwrap_or_else(|| self.status.to_string())
    }

    /// Closes the connection after the response, because the rest of the request was not read.
    pub(crate) fn and_close(self) -> Self {
        let close = (header::CONNECTION, HeaderValue::from_static("close"));
        Self { header: Some(close), ..self }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let body = Body { success: false, error: self.error.as_deref() };
        let mut response = match body.error {
            Some(_) => json(self.status, &body),
            None => exact(self.status, &body),
        };
        response.headers_mut().extend(self.header);
        response
    }
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::TooLarge | RequestError::Node(NodeError::TooLarge { .. }) => {
                Self::too_large("the request is too large; --max-request-bytes is the limit")
            }
            RequestError::TimedOut | RequestError::Node(NodeError::Unknown) => Self::unavailable(
                "timed out: the cluster may have no leader. The change may still be applied. Retry \
                 with an Idempotency-Key header to avoid applying it twice.",
            ),
            RequestError::Node(NodeError::Rejected(EnqueueError::Overloaded)) => {
                Self::too_many_requests()
            }
            RequestError::Node(NodeError::Rejected(EnqueueError::DiskFull)) => {
                Self::unavailable("the disk is full: nothing was changed; free some space")
            }
            RequestError::Node(NodeError::Stopped) => {
                Self::unavailable("this member has stopped; try another one")
            }
            RequestError::Denied(error) => error.into(),
            RequestError::Session(error) => Self::of_session(error),
            RequestError::NoSpace { .. } => Self::quota_exceeded(),
        }
    }
}

impl ApiError {
    fn quota_exceeded() -> Self {
        let fix = "nothing was changed; delete data and compact the history, or raise the quota";
        Self::new(StatusCode::INSUFFICIENT_STORAGE, format!("{}: {fix}", grpc::error::NO_SPACE))
    }

    /// Converts a session error, and names its kind in a header for session clients.
    fn of_session(error: SessionError) -> Self {
        let outcome = HeaderValue::from_static(session::outcome(&error));
        let failure = match error {
            SessionError::Reused { .. } => Self::new(
                StatusCode::UNPROCESSABLE_ENTITY,
                "this Idempotency-Key was used for a different request; use a new key each time",
            ),
            SessionError::ReplyTooLarge { .. } => Self::new(
                StatusCode::GONE,
                "the request with this Idempotency-Key was applied once, but its response was not \
                 kept; read the data to see the result",
            ),
            SessionError::Malformed
            | SessionError::WentBack { .. }
            | SessionError::Expired { .. }
            | SessionError::Full => Self::new(StatusCode::CONFLICT, error.to_string()),
        };
        let outcome = (HeaderName::from_static(session::OUTCOME), outcome);
        Self { header: Some(outcome), ..failure }
    }
}

impl ApiError {
    /// Converts a gRPC status.
    pub(crate) fn of_status(status: &Status) -> Self {
        if grpc::error::is_quota_exceeded(status) {
            return Self::quota_exceeded();
        }
        if let Some(error) = crate::member::auth::error_of(status) {
            return error.into();
        }
        let metadata: &HeaderMap = status.metadata().as_ref();
        let outcome = metadata.get(session::OUTCOME);
        let code = match status.code() {
            GrpcCode::FailedPrecondition if outcome.is_some_and(|outcome| outcome == "reused") => {
                StatusCode::UNPROCESSABLE_ENTITY
            }
            GrpcCode::FailedPrecondition
                if outcome.is_some_and(|outcome| outcome == "reply-too-large") =>
            {
                StatusCode::GONE
            }
            GrpcCode::FailedPrecondition | GrpcCode::AlreadyExists => StatusCode::CONFLICT,
            GrpcCode::InvalidArgument | GrpcCode::OutOfRange => StatusCode::BAD_REQUEST,
            GrpcCode::NotFound => StatusCode::NOT_FOUND,
            GrpcCode::ResourceExhausted if outcome.is_some_and(|outcome| outcome == "full") => {
                StatusCode::CONFLICT
            }
            GrpcCode::ResourceExhausted if status.message() == grpc::error::NO_SPACE => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            GrpcCode::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            GrpcCode::Unavailable
            | GrpcCode::DeadlineExceeded
            | GrpcCode::Cancelled
            | GrpcCode::Aborted => StatusCode::SERVICE_UNAVAILABLE,
            GrpcCode::Ok
            | GrpcCode::Unknown
            | GrpcCode::PermissionDenied
            | GrpcCode::Unimplemented
            | GrpcCode::Internal
            | GrpcCode::DataLoss
            | GrpcCode::Unauthenticated => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let outcome = outcome.filter(|outcome| *outcome != "decided").cloned();
        let header = outcome.map(|outcome| (HeaderName::from_static(session::OUTCOME), outcome));
        Self { header, ..Self::new(code, status.message()) }
    }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        Self::of_status(&status)
    }
}

impl From<quorate_auth::Error> for ApiError {
    fn from(error: quorate_auth::Error) -> Self {
        use quorate_auth::Error::{
            AuthFailed, InvalidToken, NoPasswordUser, OldRevision, PermissionDenied, UserEmpty,
        };
        if error == PermissionDenied {
            let fix = "ask an administrator for a role that allows this request \
                       (docs/operating/users.md)";
            return Self::new(StatusCode::FORBIDDEN, format!("{error}; {fix}"));
        }
        if ![AuthFailed, InvalidToken, NoPasswordUser, OldRevision, UserEmpty].contains(&error) {
            return Self::new(StatusCode::CONFLICT, error.to_string());
        }
        let text = format!("{error}; send a valid password, or a new token from POST /login");
        Self::unauthorized(text)
    }
}

impl From<quorate_store::Error> for ApiError {
    fn from(error: quorate_store::Error) -> Self {
        let status = match error.code() {
            Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
            Code::FailedPrecondition | Code::AlreadyExists => StatusCode::CONFLICT,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::ResourceExhausted => StatusCode::PAYLOAD_TOO_LARGE,
            Code::Internal | Code::Unknown | Code::PermissionDenied | Code::Unauthenticated => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
        };
        Self::new(status, error.to_string())
    }
}

impl From<quorate_queue::Error> for ApiError {
    fn from(error: quorate_queue::Error) -> Self {
        use quorate_queue::Error;
        let status = match (error, error.code()) {
            (Error::MessageTooLarge, _) => StatusCode::PAYLOAD_TOO_LARGE,
            (_, Code::InvalidArgument) => StatusCode::BAD_REQUEST,
            (_, Code::NotFound) => StatusCode::NOT_FOUND,
            (_, Code::AlreadyExists) => StatusCode::CONFLICT,
            // A limit is reached. The status is not 429, because retrying does not help
            // until a topic is deleted or a delivery ends.
            (_, Code::ResourceExhausted) => StatusCode::FORBIDDEN,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.to_string())
    }
}

impl From<quorate_command::ParseError> for ApiError {
    fn from(error: quorate_command::ParseError) -> Self {
        Self::bad_request(error.to_string())
    }
}
