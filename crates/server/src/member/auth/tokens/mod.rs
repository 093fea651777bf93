//! The tokens that replace a password after a login (docs/reference/configuration.md#tokens).
//!
//! A member stores and replicates only the hash of a token.

pub(super) mod jwt;
mod keys;
pub(crate) mod simple;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_auth::{Command, Error as Denial, Identity, Observer, TokenHash};
use quorate_http::budget::Owner;
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use self::jwt::Jwt;
use super::config::{AuthConfig, Provider};
use crate::common::Error;
use crate::common::endpoints::{Endpoint, Rule};
use crate::limits::workers::Workers;
use crate::member::{Call, LocalMember};

const INVALID: Error = Error::Auth(Denial::InvalidToken);

/// The services whose calls accept a JWT from before the last change to users and roles.
const ADMINISTRATIVE_SERVICES: [&str; 3] =
    ["/etcdserverpb.Auth/", "/etcdserverpb.Lease/", "/etcdserverpb.Maintenance/"];

/// The tokens of a member.
#[derive(Debug)]
pub(crate) struct Tokens {
    provider: Provider,
    table: Arc<simple::Table>,
    /// The thread for signatures, each of which can need milliseconds.
    signatures: Workers,
}

impl Tokens {
    pub(crate) fn new(config: &AuthConfig) -> Self {
        let ttl = if config.token_ttl.is_zero() { AuthConfig::TOKEN_TTL } else { config.token_ttl };
        Self {
            provider: config.token_provider.0.clone(),
            table: Arc::new(simple::Table::new(ttl)),
            signatures: Workers::single(),
        }
    }

    /// Returns the receiver of the state machine's events.
    pub(crate) fn observer(&self) -> Arc<dyn Observer> {
        self.table.clone()
    }

    /// Returns false if only certificates identify users.
    pub(super) fn has_provider(&self) -> bool {
        !matches!(self.provider, Provider::None)
    }

    /// Returns a token for a verified identity. Fails if the password has changed since.
    pub(super) async fn issue(&self, call: &Call, login: Identity) -> Result<String, Error> {
        match &self.provider {
            Provider::Simple => self.issue_simple(call, login).await,
            Provider::Jwt(jwt) => self.issue_jwt(&call.member, jwt.clone(), login).await,
            Provider::None => Err(Denial::AuthFailed.into()),
        }
    }

    /// Creates a simple token, and replicates its hash unless the member is stalled.
    async fn issue_simple(&self, call: &Call, login: Identity) -> Result<String, Error> {
        let user = login.user.to_string();
        let revision = login.revision;
        let issued_ms = unix_time(SystemTime::now()).as_secs().saturating_mul(1000);

        let token = simple::generate();
        let token_hash = hash(&token);

        // A stalled member cannot rely on the log, so only its own table receives the token.
        if call.member.is_stalled() {
            // The check follows the insertion, so no change of the password is missed.
            self.table.on_token(&user, token_hash, issued_ms);
            if !call.member.access.auth.view().is_current(&user, revision) {
                return Err(Denial::OldRevision.into());
            }
            return Ok(token);
        }

        let command = Command::Authenticate { user, revision, token_hash, issued_ms };
        call.propose(None, command).await?;
        Ok(token)
    }

    /// Signs a JWT for the current revision of the users and roles.
    async fn issue_jwt(
        &self,
        member: &LocalMember,
        jwt: Arc<Jwt>,
        login: Identity,
    ) -> Result<String, Error> {
        let now = SystemTime::now();
        let view = member.access.auth.view();
        if !view.is_current(&login.user, login.revision) {
            return Err(Denial::OldRevision.into());
        }

        let sign = move || jwt.issue(&login.user, view.revision(), now);
        self.run(member, sign).await?.ok_or(Error::CannotSign)
    }

    /// Returns the owner for the user of a token, if this member has verified that token before.
    pub(super) fn known_owner(&self, token: &str) -> Option<Owner> {
        match &self.provider {
            Provider::Simple => {
                let user = self.table.renew(&simple::parse(token)?, Instant::now())?;
                Some(Owner::user(&user))
            }
            Provider::Jwt(jwt) => {
                let claims = jwt.cached(token)?;
                claims.is_current(SystemTime::now()).then(|| Owner::user(&claims.username))
            }
            Provider::None => None,
        }
    }

    /// Returns the user of a token, for one call.
    pub(super) async fn identify(
        &self,
        call: &Call,
        token: &str,
        endpoint: Endpoint,
    ) -> Result<Identity, Error> {
        match &self.provider {
            Provider::Simple => self.identify_simple(call, token, endpoint).await,
            Provider::Jwt(jwt) => {
                let identity = self.identify_jwt(&call.member, jwt, token).await?;
                let is_outdated = identity.revision < call.member.access.auth.view().revision();
                if is_outdated && is_for_data(endpoint) {
                    return Err(Denial::OldRevision.into());
                }
                Ok(identity)
            }
            Provider::None => Err(INVALID),
        }
    }

    /// Looks up a simple token. Before it rejects the token, waits for the current state.
    async fn identify_simple(
        &self,
        call: &Call,
        token: &str,
        endpoint: Endpoint,
    ) -> Result<Identity, Error> {
        let hash = simple::parse(token).ok_or(INVALID)?;
        if let Some(identity) = self.renew_simple(&call.member, &hash)
            && call.member.access.auth.view().is_current(&identity.user, identity.revision)
        {
            return Ok(identity);
        }

        // This member may not have applied the login yet.
        if matches!(endpoint.rule, Rule::Diagnostic | Rule::Admin) {
            // These calls may need this member, so a new login is better than a failover.
            call.linearize_unless_stalled().await?;
        } else {
            call.linearize().await?;
        }
        self.renew_simple(&call.member, &hash).ok_or(INVALID)
    }

    /// Returns the identity of a simple token in the local table, and restarts its time to live.
    fn renew_simple(&self, member: &LocalMember, hash: &TokenHash) -> Option<Identity> {
        // The revision is read first, so it precedes any change that invalidates the token.
        let revision = member.access.auth.view().revision();
        let user = self.table.renew(hash, Instant::now())?;
        Some(Identity { user, revision })
    }

    /// Verifies a JWT, unless its claims are cached.
    async fn identify_jwt(
        &self,
        member: &LocalMember,
        jwt: &Arc<Jwt>,
        token: &str,
    ) -> Result<Identity, Error> {
        let claims = match jwt.cached(token) {
            Some(claims) => claims,
            None => {
                let jwt = jwt.clone();
                let token = token.to_owned();
                let verify = move || jwt.verify(&token, SystemTime::now());
                self.run(member, verify).await?.ok_or(INVALID)?
            }
        };

        // A token stays in the cache after its expiry.
        if !claims.is_current(SystemTime::now()) {
            return Err(INVALID);
        }
        Ok(Identity { user: claims.username.into(), revision: claims.revision })
    }

    /// Signs or verifies a token on the thread for signatures.
    async fn run<T: Send + 'static>(
        &self,
        member: &LocalMember,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        // The caller is not known yet, so all signatures share one queue.
        let work = self.signatures.run(Owner::Member, work);
        member.in_time(work).await.map_err(|_| Error::TooManyRequests)?
    }
}

/// Returns true if every change to users and roles outdates a JWT for this call. As in etcd, an
/// administrator can make several changes with one token.
fn is_for_data(endpoint: Endpoint) -> bool {
    matches!(endpoint.rule, Rule::User | Rule::Watchers)
        && !ADMINISTRATIVE_SERVICES.iter().any(|service| endpoint.name.starts_with(service))
}

fn hash(token: &str) -> TokenHash {
    Sha256::digest(token).into()
}

fn unix_time(time: SystemTime) -> Duration {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}
