//! HTTP error responses.

use std::fmt::Display;

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate_proto::{Code, ErrorKind};
use quorate_replica::sessions::SessionError;
use quorate_store::LEASE_TTL_MAX;
use serde::Serialize;

use super::response::{exact, with_status};
use crate::common::{ERROR_KIND, Error, session};
use crate::member::Call;

/// The length of the start and of the end that remain of a long message.
const KEPT_BYTES: usize = 500;

/// The length above which a path or a parser's reason quotes too much of the request.
const QUOTING_BYTES_MAX: usize = 200;

/// The length of the start and of the end that remain of such a text.
const QUOTING_KEPT_BYTES: usize = 60;

/// The error response to a request.
#[derive(Debug)]
pub(crate) struct ApiError {
    status: StatusCode,
    /// The cause and the suggested fix. It is `None` for the queue errors whose bodies clients
    /// compare byte for byte.
    error: Option<String>,
    /// The path of the body's field that is wrong, such as `then[2].put.ttl`.
    path: Option<Box<str>>,
    /// The cause, for programs. It is sent in a header, so that the body stays the same.
    kind: Option<ErrorKind>,
    /// An additional response header.
    header: Option<(HeaderName, HeaderValue)>,
}

#[derive(Serialize)]
struct Body {
    error: String,
}

impl ApiError {
    /// Creates an error with a message. A long message loses its middle.
    pub(crate) fn new(status: StatusCode, error: impl Into<String>) -> Self {
        let error = Some(shortened(error.into()));
        Self { status, error, path: None, kind: None, header: None }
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

    /// Returns the error for a missing permission, with its cause if that is known.
    fn denied(cause: Option<&str>) -> Self {
        let kind = ErrorKind::PermissionDenied;
        let problem = cause.map_or_else(|| kind.to_string(), |cause| format!("{kind}: {cause}"));
        let fix = "ask an administrator for a role that allows this request \
             (docs/operating/security.md#users)";
        Self::new(StatusCode::FORBIDDEN, format!("{problem}; {fix}")).with_kind(kind)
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

    /// Returns the 404 error for a path that no route serves.
    pub(crate) fn unknown_path() -> Self {
        Self::not_found("not found; see /openapi.json for the available paths")
    }

    /// Returns a 405 error that allows only `GET`. It is used where `HEAD` would consume a message
    /// without delivering it.
    pub(crate) fn get_only() -> Self {
        let allow = (header::ALLOW, HeaderValue::from_static("GET"));
        Self { header: Some(allow), ..Self::method_not_allowed() }
    }

    /// Returns the error message.
    pub(crate) fn text(self) -> String {
        self.message().unwrap_or_else(|| self.status.to_string())
    }

    /// Returns the path and the cause, unless the error has no text.
    fn message(&self) -> Option<String> {
        let error = self.error.as_ref()?;
        Some(self.path.as_ref().map_or_else(|| error.clone(), |path| format!("{path}: {error}")))
    }

    /// Places the error inside the field `outer`, which thereby becomes the start of its path.
    pub(crate) fn within(self, outer: impl Display) -> Self {
        let path = match &self.path {
            None => outer.to_string(),
            Some(index) if index.starts_with('[') => format!("{outer}{index}"),
            Some(field) => format!("{outer}.{field}"),
        };
        Self { path: Some(abridged(path).into()), ..self }
    }

    pub(crate) fn kind(&self) -> Option<ErrorKind> {
        self.kind
    }

    pub(crate) fn with_kind(self, kind: ErrorKind) -> Self {
        Self { kind: Some(kind), ..self }
    }

    /// Removes the message, so that the body is exactly `{"success":false}`.
    pub(crate) fn without_text(self) -> Self {
        Self { error: None, ..self }
    }

    /// Closes the connection after the response, because the rest of the request was not read.
    pub(crate) fn and_close(self) -> Self {
        let close = (header::CONNECTION, HeaderValue::from_static("close"));
        Self { header: Some(close), ..self }
    }
}

/// Adds the user and the missing permission to a denial. Any other response is unchanged.
pub(crate) fn with_denial_cause(response: Response, call: &Call) -> Response {
    let Some(cause) = call.caller.denial_cause() else { return response };

    let kind = response.headers().get(ERROR_KIND);
    let is_denial = kind.is_some_and(|kind| kind == ErrorKind::PermissionDenied.name());
    if is_denial { ApiError::denied(Some(cause)).into_response() } else { response }
}

/// Removes the middle of a message that quotes a long input.
fn shortened(text: String) -> String {
    if text.len() <= 2 * KEPT_BYTES { text } else { ends_of(&text, KEPT_BYTES) }
}

/// Removes most of a path or a parser's reason that quotes a long name or value.
pub(super) fn abridged(text: String) -> String {
    if text.len() <= QUOTING_BYTES_MAX { text } else { ends_of(&text, QUOTING_KEPT_BYTES) }
}

/// Returns the start and the end of a text, each with at most `bytes_max` bytes.
fn ends_of(text: &str, bytes_max: usize) -> String {
    let start = &text[..text.floor_char_boundary(bytes_max)];
    let end = &text[text.ceil_char_boundary(text.len() - bytes_max)..];
    format!("{start}…{end}")
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = match self.message() {
            Some(error) => with_status(self.status, &Body { error }),
            None => exact(self.status, &()),
        };

        if let Some(kind) = self.kind {
            response.headers_mut().insert(ERROR_KIND, HeaderValue::from_static(kind.name()));
        }

        response.headers_mut().extend(self.header);
        response
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        match error {
            Error::Store(error) => error.into(),
            Error::Queue(error) => error.into(),
            Error::Auth(error) => error.into(),
            Error::Session(error) => Self::of_session(error),
            Error::Saved(cause) => (*cause).into(),

            // These errors get a text for REST clients, which also names the fix.
            Error::QuotaExceeded => {
                let text = format!(
                    "{error}: nothing was changed; delete data and compact the history, take \
                     or purge messages, or add space; 'quorate doctor' shows what is short"
                );
                Self::new(StatusCode::INSUFFICIENT_STORAGE, text).with_kind(ErrorKind::NoSpace)
            }
            Error::DiskFull => {
                Self::unavailable("the disk is full: nothing was changed; free some space")
            }
            Error::MemoryFull => Self::unavailable(
                "this member's memory is full, so this attempt changed nothing; retry at another \
                 member, and run 'quorate doctor'",
            ),
            Error::TooLarge | Error::MessageTooLarge { .. } => {
                Self::too_large("the request is too large; --max-request-bytes is the limit")
            }
            Error::TooManyRequests | Error::StreamOverloaded => Self::too_many_requests(),
            Error::TimedOut => Self::unavailable(
                "timed out: the cluster may have no leader. If this was a write, it may still be \
                 applied. Send writes with an Idempotency-Key header, so that a retry is safe.",
            ),
            Error::Stopped => Self::unavailable("this member has stopped; try another one"),
            Error::CannotSign => {
                let text = "this member cannot sign tokens; add priv-key to --auth-token";
                Self::new(StatusCode::CONFLICT, text)
            }

            // The remaining errors keep their own text.
            Error::Kind(kind) => Self::new(http_status(kind.code()), kind.text()),
            Error::NoLeader
            | Error::CannotServe(_)
            | Error::Draining(_)
            | Error::SnapshotAborted
            | Error::SnapshotUnreadable(_)
            | Error::Unavailable(_) => Self::unavailable(error.to_string()),
            Error::TooSlow { .. } => Self::new(StatusCode::REQUEST_TIMEOUT, error.to_string()),
            Error::Invalid(_) => Self::bad_request(error.to_string()),
            Error::NotFound(_) => Self::not_found(error.to_string()),
            Error::Conflict(_) => Self::new(StatusCode::CONFLICT, error.to_string()),
            Error::Exhausted(_) => Self::new(StatusCode::TOO_MANY_REQUESTS, error.to_string()),
            Error::Mismatch | Error::Unsupported(_) | Error::Other(_) => {
                Self::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
            }
        }
    }
}

impl ApiError {
    /// Converts an error of a lease, a lock, an acknowledgement, a waiting take or a login.
    /// These report the same texts as gRPC, except for the quota and for denials.
    pub(crate) fn with_grpc_text(error: Error) -> Self {
        use Error::{DiskFull, Session, Stopped, TimedOut, TooManyRequests};

        let text = error.to_string();
        if matches!(error, Error::TooLarge) {
            return Self::bad_request(text);
        }

        // The usual conversion supplies the status and the header, but rewords these errors.
        let is_reworded =
            matches!(error, DiskFull | Session(_) | Stopped | TimedOut | TooManyRequests);
        let converted = Self::from(error);
        if is_reworded { Self { error: Some(text), ..converted } } else { converted }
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

        let header = (HeaderName::from_static(session::OUTCOME), outcome);
        Self { header: Some(header), ..failure }
    }
}

impl From<quorate_auth::Error> for ApiError {
    fn from(error: quorate_auth::Error) -> Self {
        use quorate_auth::Error::{
            AuthFailed, InvalidToken, NoPasswordUser, OldRevision, PermissionDenied, UserEmpty,
        };

        if error == PermissionDenied {
            return Self::denied(None);
        }

        let credential_errors = [AuthFailed, InvalidToken, NoPasswordUser, OldRevision, UserEmpty];
        if credential_errors.contains(&error) {
            let text = format!("{error}; send a valid password, or a new token from POST /login");
            return Self::unauthorized(text);
        }

        Self::new(StatusCode::CONFLICT, error.to_string())
    }
}

impl From<quorate_store::Error> for ApiError {
    fn from(error: quorate_store::Error) -> Self {
        // The gRPC codes of the first two would blame the request, but the stored data causes them.
        let failure = if error == quorate_store::Error::KeyNotFound {
            Self::not_found(
                "key not found, so nothing was changed; keep_ttl only updates existing keys, so \
                 create the key with ttl instead",
            )
        } else if error == quorate_store::Error::Overflow {
            Self::new(StatusCode::CONFLICT, error.to_string())
        } else if error == quorate_store::Error::LeaseTtlTooLarge {
            Self::bad_request(format!("{error}; use a ttl of at most {LEASE_TTL_MAX} seconds"))
        } else {
            Self::new(http_status(error.code()), error.to_string())
        };

        failure.with_kind(error.kind())
    }
}

/// Returns the HTTP status for an error that needs no special treatment.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::FailedPrecondition | Code::AlreadyExists => StatusCode::CONFLICT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::PAYLOAD_TOO_LARGE,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::Internal | Code::Unknown => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

impl From<quorate_queue::Error> for ApiError {
    fn from(error: quorate_queue::Error) -> Self {
        use quorate_queue::Error;

        let status = match (error, error.code()) {
            (Error::MessageTooLarge, _) => StatusCode::PAYLOAD_TOO_LARGE,
            (Error::TopicFull | Error::TopicsFull, _) => StatusCode::INSUFFICIENT_STORAGE,
            // The status is not 429, because retrying does not help until a topic is deleted.
            (_, Code::ResourceExhausted) => StatusCode::FORBIDDEN,
            (_, code) => http_status(code),
        };

        // The text is that of gRPC, which cannot name the fields of JSON.
        let text = if error.kind() == ErrorKind::InvalidPurge {
            format!(r#"{error}: "all":true, "state":"dead" or "ids":[7]"#)
        } else {
            error.to_string()
        };

        Self::new(status, text).with_kind(error.kind())
    }
}

impl From<quorate_command::ParseError> for ApiError {
    fn from(error: quorate_command::ParseError) -> Self {
        Self::bad_request(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_and_locks_report_the_texts_of_grpc() {
        for (error, status, text) in [
            (Error::TimedOut, StatusCode::SERVICE_UNAVAILABLE, "etcdserver: request timed out"),
            (Error::TooLarge, StatusCode::BAD_REQUEST, "etcdserver: request is too large"),
        ] {
            let error = ApiError::with_grpc_text(error);
            assert_eq!(error.status, status);
            assert_eq!(error.text(), text);
        }
    }

    #[test]
    fn each_error_of_the_queue_has_its_kind_and_is_no_internal_error() {
        for cause in quorate_queue::Error::ALL {
            let response = ApiError::from(cause).into_response();
            assert_eq!(response.headers()[ERROR_KIND], cause.kind().name());
            assert_ne!(response.status(), StatusCode::INTERNAL_SERVER_ERROR, "{cause}");
        }
    }

    /// After 429 or 503, a client would retry, and would receive the saved error again.
    #[test]
    fn a_saved_error_has_the_status_of_its_cause() {
        for (cause, status) in [
            (quorate_queue::Error::TooManyTopics.into(), StatusCode::FORBIDDEN),
            (quorate_store::Error::ReplyTooLarge.into(), StatusCode::PAYLOAD_TOO_LARGE),
            (Error::QuotaExceeded, StatusCode::INSUFFICIENT_STORAGE),
        ] {
            let error = ApiError::from(Error::Saved(Box::new(cause)));
            assert_eq!(error.status, status);
            assert_eq!(error.header, None);
        }
    }
}
