//! The tokens that replace a password after a login (docs/operating/users.md, *Tokens*).
//!
//! A member stores and replicates only the hash of a token.

pub(super) mod jwt;
mod keys;
pub(crate) mod simple;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_auth::{Command, Error as Denial, Identity, Observer, TokenHash};
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use self::jwt::Jwt;
use super::config::{AuthConfig, Provider};
use crate::common::Error;
use crate::common::methods::{Row, Rule};
use crate::limits::budget::Owner;
use crate::limits::reads::LongReads;
use crate::member::LocalMember;

const INVALID: Error = Error::Auth(Denial::InvalidToken);

/// The tokens of a member.
#[derive(Debug)]
pub(crate) struct Tokens {
    provider: Provider,
    table: Arc<simple::Table>,
    /// The thread for signatures, each of which can need milliseconds.
    signatures: LongReads,
}

impl Tokens {
    pub(crate) fn new(config: &AuthConfig) -> Self {
        let ttl = if config.token_ttl.is_zero() { AuthConfig::TOKEN_TTL } else { config.token_ttl };
        Self {
            provider: config.token_provider.0.clone(),
            table: Arc::new(simple::Table::new(ttl)),
            signatures: LongReads::new(1),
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
    pub(super) async fn issue(
        &self,
        member: &LocalMember,
        login: Identity,
    ) -> Result<String, Error> {
        let (user, revision, now) = (login.user.to_string(), login.revision, SystemTime::now());
        match self.provider.clone() {
            Provider::Simple => {
                let token = simple::generate();
                let issued_ms = unix_time(now).as_secs().saturating_mul(1000);
                if member.is_stalled() {
                    // The check follows the insertion, so no change of the password is missed.
                    self.table.on_token(&user, hash(&token), issued_ms);
                    let is_current = member.auth.view().is_current(&user, revision);
                    return is_current.then_some(token).ok_or(Denial::OldRevision.into());
                }
                let command =
                    Command::Authenticate { user, revision, token_hash: hash(&token), issued_ms };
                member.propose(None, command).await?;
                Ok(token)
            }
            Provider::Jwt(jwt) => {
                let view = member.auth.view();
                if !view.is_current(&user, revision) {
                    return Err(Denial::OldRevision.into());
                }
                let sign = move || jwt.issue(&user, view.revision(), now);
                self.run(member, sign).await?.ok_or(Error::CannotSign)
            }
            Provider::None => Err(Denial::AuthFailed.into()),
        }
    }

    /// Returns the user of a token, for one call.
    pub(super) async fn identify(
        &self,
        member: &LocalMember,
        token: &str,
        call: Row,
    ) -> Result<Identity, Error> {
        match &self.provider {
            Provider::Simple => self.identify_simple(member, token, call).await,
            Provider::Jwt(jwt) => {
                let identity = self.identify_jwt(member, jwt, token).await?;
                if identity.revision < member.auth.view().revision() && is_for_data(call) {
                    return Err(Denial::OldRevision.into());
                }
                Ok(identity)
            }
            Provider::None => Err(INVALID),
        }
    }

    async fn identify_simple(
        &self,
        member: &LocalMember,
        token: &str,
        (_, rule): Row,
    ) -> Result<Identity, Error> {
        let hash = simple::parse(token).ok_or(INVALID)?;
        let find = || {
            // The revision is read first, so it precedes any change that invalidates the token.
            let revision = member.auth.view().revision();
            let user = self.table.renew(&hash, Instant::now())?;
            Some(Identity { user, revision })
        };
        let is_current =
            |found: &Identity| member.auth.view().is_current(&found.user, found.revision);
        if let Some(identity) = find().filter(is_current) {
            return Ok(identity);
        }
        // This member may not have applied the login yet.
        if matches!(rule, Rule::Diagnostic | Rule::Admin) {
            // These calls may need this member, so a new login is better than a failover.
            member.linearize_unless_stalled().await?;
        } else {
            member.linearize().await?;
        }
        find().ok_or(INVALID)
    }

    async fn identify_jwt(
        &self,
        member: &LocalMember,
        jwt: &Arc<Jwt>,
        token: &str,
    ) -> Result<Identity, Error> {
        let mut claims = jwt.cached(token);
        if claims.is_none() {
            let (jwt, token) = (jwt.clone(), token.to_owned());
            let verify = move || jwt.verify(&token, SystemTime::now());
            claims = self.run(member, verify).await?;
        }
        let claims = claims.filter(|claims| claims.is_current(SystemTime::now()));
        let claims = claims.ok_or(INVALID)?;
        Ok(Identity { user: claims.username.into(), revision: claims.revision })
    }

    /// Signs or verifies a token on the thread for signatures.
    async fn run<T: Send + 'static>(
        &self,
        member: &LocalMember,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let work = self.signatures.run(Owner::Anonymous, work);
        member.in_time(work).await.or(Err(Error::TooManyRequests))?
    }
}

/// Returns true if every change to users and roles outdates a JWT for this call. As in etcd, an
/// administrator can make several changes with one token.
fn is_for_data((call, rule): Row) -> bool {
    let others = ["/etcdserverpb.Auth/", "/etcdserverpb.Lease/", "/etcdserverpb.Maintenance/"];
    matches!(rule, Rule::User | Rule::Watchers)
        && !others.iter().any(|service| call.starts_with(service))
}

fn hash(token: &str) -> TokenHash {
    Sha256::digest(token).into()
}

fn unix_time(time: SystemTime) -> Duration {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// Returns bytes that are random enough for a secret.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).expect("the operating system provides random bytes");
    bytes
}
