//! Credentials, and the token that all requests of a client share.
//!
//! Concurrent requests to one member share one login. Logins at different members are independent,
//! so a frozen member cannot delay a failover.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_proto::ErrorKind;
use quorate_proto::etcdserverpb::AuthenticateRequest;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tokio::time::Instant;
use tonic::codegen::http::HeaderValue;
use tonic::{Code, Status};

use crate::channel::{Channel, Token, status_request};
use crate::denial::has_kind;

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
    let status = MaintenanceClient::new(channel).status(status_request()).await;
    status.is_ok_and(|status| matches!(status.get_ref().version.get(..4), Some("3.4." | "3.5.")))
}
