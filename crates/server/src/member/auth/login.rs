//! Logins, and the credentials in headers.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use quorate_auth::{Error as Denial, Identity, PasswordHash};

use super::passwords::Guess;
use super::{AccessControl, audit};
use crate::common::Error;
use crate::common::endpoints::Endpoint;
use crate::member::{Call, LocalMember};

/// The maximum size of a header's credentials. It is small, because any client can make them wait.
const LOGIN_BYTES_MAX: usize = 8 * 1024;

/// The error for a failed login at a member whose state may be old.
const UNCONFIRMED: &str = "quorate: this member does not know the password, and has no leader or a \
                           full disk; check the password, or use another member";

/// The credentials in a request's headers.
pub(crate) enum Credentials<'h> {
    Token(&'h str),
    /// A name, a colon and a password, in base64.
    Basic(&'h str),
}

impl<'h> Credentials<'h> {
    /// Returns the credentials. An unreadable header is treated as an invalid token.
    pub(crate) fn of(headers: &'h HeaderMap) -> Option<Self> {
        let value = headers.get("token").or_else(|| headers.get(AUTHORIZATION))?;

        let text = match value.to_str() {
            Ok(text) if text.len() <= LOGIN_BYTES_MAX => text,
            Ok(_) | Err(_) => "",
        };

        // etcd's clients send the token without a scheme.
        Some(match text.split_once(' ') {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => Self::Token(token),
            Some((scheme, pair)) if scheme.eq_ignore_ascii_case("basic") => Self::Basic(pair),
            Some(_) | None => Self::Token(text),
        })
    }
}

/// Verifies the credentials of a call, if it has any.
pub(crate) async fn identify(
    call: &Call,
    headers: &HeaderMap,
    endpoint: Endpoint,
) -> Result<Option<Identity>, Error> {
    let identity = match Credentials::of(headers) {
        None => return Ok(None),
        Some(Credentials::Token(token)) => {
            call.member.access.tokens.identify(call, token, endpoint).await?
        }
        Some(Credentials::Basic(encoded)) => {
            let decoded = BASE64.decode(encoded).unwrap_or_default();
            let text = str::from_utf8(&decoded).unwrap_or_default();
            let (user, password) = text.split_once(':').ok_or(Denial::AuthFailed)?;
            verify(call, user, password).await?
        }
    };
    Ok(Some(identity))
}

/// Exchanges a password for a token.
pub(crate) async fn log_in(call: &Call, user: &str, password: &str) -> Result<String, Error> {
    loop {
        let identity = verify(call, user, password).await?;
        call.caller.on_login(user);

        match call.member.access.tokens.issue(call, identity).await {
            // An administrator changed the password meanwhile, possibly to the same one.
            Err(Error::Auth(Denial::OldRevision)) => {}
            token => return token,
        }
    }
}

/// Checks a user's password, and returns the identity at the revision of the check.
async fn verify(call: &Call, user: &str, password: &str) -> Result<Identity, Error> {
    let is_current = call.linearize_unless_stalled().await?;
    let StoredPassword { hash, revision, failure } = StoredPassword::of(&call.member, user)?;

    // An unknown name may be a password that was typed into the wrong field.
    if hash.is_some() {
        audit::record_user(&call.caller, user);
    }

    // A login is slow by design.
    call.measurements.discard_trace();

    let client = call.caller.address();
    let guess = Guess { user: user.into(), password: password.into(), hash, client };
    let AccessControl { tokens, passwords, .. } = &call.member.access;
    if tokens.has_provider() {
        let is_correct = passwords.verify(guess).await?;
        if is_correct {
            return Ok(Identity { user: user.into(), revision });
        }
    }

    // The audit log records the denial, even if the client receives another error.
    let denial = call.caller.denial(failure);
    if !is_current {
        // The password may be newer than the local state, so the client should try another member.
        return Err(Error::Unavailable(UNCONFIRMED.into()));
    }
    Err(denial)
}

/// The part of the local state against which a login is checked.
struct StoredPassword {
    /// The hash, if the user exists. It matches nothing if the user has no password.
    hash: Option<PasswordHash>,
    /// The revision of the users and roles.
    revision: u64,
    /// The denial for a password that does not match.
    failure: Denial,
}

impl StoredPassword {
    /// Looks up a user's password. Fails if users are disabled.
    ///
    /// An unknown name is no error yet, because it must cost one hash, like a wrong password.
    fn of(member: &LocalMember, user: &str) -> Result<Self, Denial> {
        let view = member.access.auth.view();
        let revision = view.revision();

        match view.password_hash(user) {
            Ok(hash) => {
                Ok(Self { hash: Some(hash.clone()), revision, failure: Denial::AuthFailed })
            }
            Err(failure @ Denial::AuthFailed) => Ok(Self { hash: None, revision, failure }),
            Err(failure @ Denial::NoPasswordUser) => {
                Ok(Self { hash: Some(PasswordHash::default()), revision, failure })
            }
            Err(error) => Err(error),
        }
    }
}
