//! The settings for tokens and passwords.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::passwords::PASSWORD_BYTES_MAX;
use super::tokens::jwt::Jwt;
use super::tokens::simple;

/// The settings for tokens and passwords. They should be the same on all members.
#[derive(Clone, Debug)]
pub struct AuthConfig {
    /// The kind of tokens that this member issues and accepts.
    pub token_provider: TokenProvider,
    /// The time after which an unused simple token expires. Zero selects the default, as in etcd.
    pub token_ttl: Duration,
    /// The cost of new password hashes, within [`Self::BCRYPT_COSTS`].
    pub bcrypt_cost: u32,
    /// The password with which a cluster that never had users creates root and enables users.
    pub root_password: Option<Password>,
}

impl AuthConfig {
    /// The default lifetime of a token, as in etcd.
    pub const TOKEN_TTL: Duration = Duration::from_mins(5);
    /// The default cost of a password hash, as in etcd.
    pub const BCRYPT_COST: u32 = 10;
    /// The costs that bcrypt supports.
    pub const BCRYPT_COSTS: RangeInclusive<u32> = 4..=31;

    /// Returns false for a root password that bcrypt would truncate, or that protects nothing.
    pub(crate) fn has_valid_root_password(&self) -> bool {
        let Some(Password(password)) = &self.root_password else { return true };
        (1..=PASSWORD_BYTES_MAX).contains(&password.len())
    }
}

impl Default for AuthConfig {
    fn default() -> Self {
        Self {
            token_provider: TokenProvider::default(),
            token_ttl: Self::TOKEN_TTL,
            bcrypt_cost: Self::BCRYPT_COST,
            root_password: None,
        }
    }
}

/// A password in clear text, which `Debug` does not print.
#[derive(Clone)]
pub struct Password(pub(super) String);

impl Password {
    /// Returns the password in clear text.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl From<String> for Password {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Password(..)")
    }
}

/// A kind of tokens with its keys: the value of `--auth-token`. Parsing reads the key files.
#[derive(Clone, Debug, Default)]
pub struct TokenProvider(pub(super) Provider);

#[derive(Clone, Debug, Default)]
pub(super) enum Provider {
    #[default]
    Simple,
    Jwt(Arc<Jwt>),
    /// No tokens and no passwords, so that only certificates identify users.
    None,
}

impl TokenProvider {
    /// Returns true if `token` passes the checks that need no cluster: those of its form, and of
    /// the signature and lifetime of a JWT.
    #[must_use]
    pub fn is_plausible(&self, token: &str) -> bool {
        match &self.0 {
            Provider::Simple => simple::parse(token).is_some(),
            Provider::Jwt(jwt) => jwt.verify(token, SystemTime::now()).is_some(),
            Provider::None => false,
        }
    }
}

impl FromStr for TokenProvider {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, options) = text.split_once(',').unwrap_or((text, ""));
        let provider = match kind {
            "simple" => Provider::Simple,
            "jwt" => Provider::Jwt(Arc::new(Jwt::load(options)?)),
            "" if options.is_empty() => Provider::None,
            _ => {
                let problem =
                    "the type is unknown; use simple, or jwt,sign-method=ES256,priv-key=FILE";
                return Err(problem.into());
            }
        };
        Ok(Self(provider))
    }
}
