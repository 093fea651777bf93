//! Credentials, and the token that all requests of a client share.
//!
//! Concurrent requests to one member share one login. Logins at different members are independent,
//! so a frozen member cannot delay a failover.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use quorate_proto::ErrorKind;
use quorate_proto::etcdserverpb::AuthenticateRequest;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::{Code, Status, transport};

use crate::session;

/// The errors for a missing, invalid or outdated token.
const TOKEN_ERRORS: [ErrorKind; 3] =
    [ErrorKind::UserEmpty, ErrorKind::InvalidToken, ErrorKind::OldAuthRevision];

/// The errors for a wrong user name or password.
const LOGIN_ERRORS: [ErrorKind; 2] = [ErrorKind::AuthFailed, ErrorKind::NoPasswordUser];

/// The token while users are disabled. Once they are enabled, its rejection triggers a login.
/// Without it, the client would then act as the user that its certificate names.
const PLACEHOLDER: &str = "none";

/// The proof of a user's identity.
#[derive(Clone)]
pub(crate) enum Credentials {
    Password { name: String, password: String },
    Token(String),
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Password { name, .. } => write!(f, "Password({name:?}, ..)"),
            Self::Token(_) => f.write_str("Token(..)"),
        }
    }
}

/// The result of one login. Two logins can yield equal text, so tokens are compared by address.
type Token = Arc<Option<HeaderValue>>;

/// The lock for logins at one member, with the time and cause of the last failure.
pub(crate) type LoginLock = tokio::sync::Mutex<Option<(Instant, Status)>>;

/// The credentials of a client, and its current token.
#[derive(Debug)]
pub(crate) struct Login {
    credentials: Credentials,
    token: Mutex<Option<Token>>,
}

impl Login {
    pub(crate) fn new(credentials: Credentials) -> Self {
        Self { credentials, token: Mutex::new(None) }
    }

    /// Attaches the token to a channel. If there is no token, it first logs in on that channel.
    pub(crate) async fn attach(
        &self,
        channel: &mut Channel,
        lock: &LoginLock,
    ) -> Result<(), Status> {
        channel.token = self.token.lock().clone();
        if channel.token.is_some() {
            return Ok(());
        }

        let started_at = Instant::now();
        let mut failed = lock.lock().await;
        channel.token = self.token.lock().clone();
        if channel.token.is_some() {
            return Ok(());
        }
        if let Some((_, status)) = failed.as_ref().filter(|(when, _)| *when > started_at) {
            return Err(status.clone());
        }

        // The box keeps the futures of all requests small.
        let token = Box::pin(self.request_token(channel.clone())).await;
        let token = token.inspect_err(|status| *failed = Some((Instant::now(), status.clone())))?;
        channel.token = Some(token);
        self.token.lock().clone_from(&channel.token);
        Ok(())
    }

    /// Discards the token of a channel. Returns false if no login can replace it.
    pub(crate) fn discard(&self, channel: &Channel) -> bool {
        let is_same =
            |now: &mut Token| channel.token.as_ref().is_some_and(|it| Arc::ptr_eq(it, now));
        self.token.lock().take_if(is_same);
        matches!(self.credentials, Credentials::Password { .. })
    }

    async fn request_token(&self, channel: Channel) -> Result<Token, Status> {
        let text = match self.credentials.clone() {
            Credentials::Token(token) => token,
            Credentials::Password { name, password } => {
                let request = AuthenticateRequest { name, password };
                match AuthClient::new(channel.clone()).authenticate(request).await {
                    Ok(response) => response.into_inner().token,
                    Err(status) if has_kind(&status, ErrorKind::AuthNotEnabled) => {
                        if is_old_etcd(channel).await {
                            return Ok(Arc::new(None));
                        }
                        PLACEHOLDER.to_owned()
                    }
                    // The member has too many pending logins, so a later attempt may succeed.
                    Err(status) if status.code() == Code::ResourceExhausted => {
                        return Err(Status::unavailable(status.message()));
                    }
                    Err(status) => return Err(status),
                }
            }
        };

        let mut token = HeaderValue::try_from(text.trim()).map_err(|_| {
            Status::unauthenticated("the token contains a control character; copy it again")
        })?;
        // This also hides the token from `Debug`.
        token.set_sensitive(true);
        Ok(Arc::new(Some(token)))
    }
}

/// Returns whether the server's version may reject [`PLACEHOLDER`] even while users are disabled.
async fn is_old_etcd(channel: Channel) -> bool {
    let status = MaintenanceClient::new(channel).status(crate::client::status_request()).await;
    status.is_ok_and(|status| matches!(status.get_ref().version.get(..4), Some("3.4." | "3.5.")))
}

/// A connection that adds a token and a session header to each request.
#[derive(Clone, Debug)]
pub(crate) struct Channel {
    transport: transport::Channel,
    token: Option<Token>,
    session: Option<HeaderValue>,
}

impl Channel {
    /// Returns a channel for one attempt of a request, with its session header if it has one.
    pub(crate) fn for_attempt(&self, session: Option<HeaderValue>) -> Self {
        Self { session, ..self.clone() }
    }
}

impl From<transport::Channel> for Channel {
    fn from(transport: transport::Channel) -> Self {
        Self { transport, token: None, session: None }
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = transport::Error;
    type Future = transport::channel::ResponseFuture;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.transport.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(Some(token)) = self.token.as_deref() {
            request.headers_mut().insert("token", token.clone());
        }
        if let Some(header) = &self.session {
            request.headers_mut().insert(session::REQUEST, header.clone());
        }

        self.transport.call(request)
    }
}

/// Returns whether a status reports an error of this kind.
pub(crate) fn has_kind(status: &Status, kind: ErrorKind) -> bool {
    ErrorKind::of(status.message()) == Some(kind)
}

/// Returns whether an error reports a missing, invalid or outdated token.
pub(crate) fn is_token_error(message: &str) -> bool {
    ErrorKind::of(message).is_some_and(|kind| TOKEN_ERRORS.contains(&kind))
}

/// Returns whether an error rejects the credentials or reports a missing permission.
pub(crate) fn is_denial(code: Code, message: &str) -> bool {
    if matches!(code, Code::PermissionDenied | Code::Unauthenticated) {
        return true;
    }

    let Some(kind) = ErrorKind::of(message) else { return false };
    TOKEN_ERRORS.contains(&kind) || LOGIN_ERRORS.contains(&kind)
}

/// Converts the reason for a rejected watch into the status that a unary call would return.
pub(crate) fn cancel_status(reason: &str) -> Status {
    // The protocol has only a text for the reason. For a denial, that text is a status as Go prints
    // it: `rpc error: code = CODE desc = MESSAGE`.
    let message = reason.split_once(" desc = ").map_or(reason, |(_, message)| message);

    match ErrorKind::of(message) {
        Some(ErrorKind::PermissionDenied) => Status::permission_denied(message),
        Some(ErrorKind::InvalidToken) => Status::unauthenticated(message),
        Some(_) | None => Status::invalid_argument(message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_for_a_rejected_watch_is_recognised() {
        let status = |text| cancel_status(&format!("rpc error: code = Any desc = {text}"));
        assert_eq!(status(ErrorKind::PermissionDenied).code(), Code::PermissionDenied);
        assert!(is_token_error(status(ErrorKind::OldAuthRevision).message()));

        let other = cancel_status("mvcc: watcher range is empty");
        assert!(!is_denial(other.code(), other.message()));
    }
}
