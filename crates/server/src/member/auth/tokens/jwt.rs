//! JSON Web Tokens (RFC 7519) with etcd's options and claims.
//!
//! The settings select the algorithm, and a token never does. No JSON is parsed before the
//! signature has been verified.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use parking_lot::RwLock;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::keys::Keys;
use super::{TokenHash, hash, unix_time};
use crate::{AuthConfig, parse_duration};

/// The names of the options in `--auth-token`.
const OPTIONS: [&str; 4] = ["sign-method", "priv-key", "pub-key", "ttl"];

/// The maximum number of tokens whose verified claims are cached.
const VERIFIED_MAX: usize = 16_384;

/// The signer and verifier of tokens.
pub(crate) struct Jwt {
    method: String,
    keys: Keys,
    ttl: Duration,
    verified: RwLock<HashMap<TokenHash, Claims>>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
}

/// The content of a token.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Claims {
    pub(super) username: String,
    /// The revision of the users and roles at the login.
    pub(super) revision: u64,
    /// The expiry, in seconds since 1970.
    exp: Option<f64>,
    /// The start of the validity ("not before"), in seconds since 1970.
    nbf: Option<f64>,
}

impl Claims {
    /// Returns whether `now` is within the token's lifetime.
    pub(super) fn is_current(&self, now: SystemTime) -> bool {
        let now = unix_time(now).as_secs_f64();
        self.nbf.is_none_or(|start| start <= now) && self.exp.is_none_or(|end| now < end)
    }
}

impl Jwt {
    /// Parses options such as `sign-method=ES256,priv-key=FILE`, and reads the keys.
    pub(crate) fn load(text: &str) -> Result<Self, String> {
        let options = parse_options(text)?;

        let Some(&method) = options.get("sign-method") else {
            return Err("sign-method is missing; add one, such as sign-method=ES256".into());
        };
        let ttl = match options.get("ttl") {
            Some(&ttl) => parse_duration(ttl)
                .filter(|ttl| !ttl.is_zero())
                .ok_or("ttl is invalid; use a positive number and a unit, such as 10m")?,
            None => AuthConfig::TOKEN_TTL,
        };

        let public_path = options.get("pub-key").copied();
        let private_path = options.get("priv-key").copied();
        let keys = Keys::load(method, public_path, private_path)?;
        Ok(Self { method: method.to_owned(), keys, ttl, verified: RwLock::default() })
    }

    /// Returns a new token, or `None` without a private key.
    pub(super) fn issue(&self, user: &str, revision: u64, now: SystemTime) -> Option<String> {
        let expiry = unix_time(now).saturating_add(self.ttl).as_secs();
        let header = json!({ "alg": self.method, "typ": "JWT" });
        let claims = json!({ "exp": expiry, "revision": revision, "username": user });
        self.sign(&header, &claims)
    }

    /// Returns the token for a header and its claims, or `None` without a private key.
    fn sign(&self, header: &serde_json::Value, claims: &serde_json::Value) -> Option<String> {
        let header = BASE64.encode(header.to_string());
        let claims = BASE64.encode(claims.to_string());
        let message = format!("{header}.{claims}");

        let signature = BASE64.encode(self.keys.sign(message.as_bytes())?);
        Some(format!("{message}.{signature}"))
    }

    /// Returns the claims of a token that was verified earlier. It may have expired since.
    pub(super) fn cached(&self, token: &str) -> Option<Claims> {
        self.verified.read().get(&hash(token)).cloned()
    }

    /// Returns the claims of a valid token, and caches them. Returns `None` if the token is
    /// malformed, forged or not current, or if it names another signing method.
    pub(crate) fn verify(&self, token: &str, now: SystemTime) -> Option<Claims> {
        let (message, signature) = token.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;

        // The signature comes first, so that no JSON from an unknown sender is parsed.
        let signature = BASE64.decode(signature).ok()?;
        if !self.keys.is_valid(message.as_bytes(), &signature) {
            return None;
        }

        let header: Header = decode(header)?;
        if header.alg != self.method {
            return None;
        }

        let claims: Claims = decode(claims)?;
        if !claims.is_current(now) {
            return None;
        }

        // Clearing a full cache is safe, because its tokens can be verified again.
        let mut verified = self.verified.write();
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(hash(token), claims.clone());
        Some(claims)
    }
}

impl fmt::Debug for Jwt {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Jwt").field("method", &self.method).finish_non_exhaustive()
    }
}

/// Parses a list of `name=value` pairs. An option with an empty value is treated as absent.
fn parse_options(text: &str) -> Result<BTreeMap<&str, &str>, String> {
    let mut options = BTreeMap::new();
    for option in text.split_terminator(',') {
        let known = option.split_once('=').filter(|(name, _)| OPTIONS.contains(name));
        let Some((name, value)) = known else {
            let names = OPTIONS.join("=…, ");
            return Err(format!("the option '{option}' is unknown; use {names}=…"));
        };

        if options.insert(name, value).is_some() {
            return Err(format!("{name} appears twice; remove one"));
        }
    }

    options.retain(|_, value| !value.is_empty());
    Ok(options)
}

/// Decodes the header or the claims of a token.
fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
    let json = BASE64.decode(part).ok()?;
    serde_json::from_slice(&json).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(options: &str, secret: &str) -> Result<Jwt, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, secret.repeat(8)).unwrap();
        Jwt::load(&format!("priv-key={},{options}", file.path().display()))
    }

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn a_token_expires_even_if_it_is_cached() {
        let jwt = load("sign-method=HS256,ttl=1m30s", "secret").unwrap();
        let token = jwt.issue("ann", 7, at(10)).unwrap();
        let claims = jwt.verify(&token, at(99)).unwrap();
        assert_eq!((claims.username.as_str(), claims.revision), ("ann", 7));

        assert!(jwt.verify(&token, at(100)).is_none());
        assert!(!jwt.cached(&token).unwrap().is_current(at(100)));
    }

    #[test]
    fn a_token_of_another_issuer_may_have_more_fields_and_no_expiry() {
        let jwt = load("sign-method=HS256", "secret").unwrap();
        let claims = json!({ "username": "ann", "revision": 1, "aud": ["etcd"], "iss": "other" });
        let token = jwt.sign(&json!({ "alg": "HS256", "kid": "1" }), &claims).unwrap();
        assert_eq!(jwt.verify(&token, at(1 << 40)).unwrap().username.as_str(), "ann");
    }

    #[test]
    fn forged_and_incomplete_tokens_are_rejected() {
        let jwt = load("sign-method=HS256", "secret").unwrap();
        let sign = |method, claims| jwt.sign(&json!({ "alg": method }), &claims).unwrap();
        let root = || json!({ "username": "root", "revision": 1 });
        assert!(jwt.verify(&sign("HS256", root()), at(0)).is_some());

        let strip_signature =
            |token: String| token.trim_end_matches(|character| character != '.').to_owned();
        for token in [
            sign("none", root()),
            strip_signature(sign("none", root())),
            strip_signature(sign("HS256", root())),
            sign("HS256", json!({ "username": "root" })),
            sign("HS256", json!({ "username": 1, "revision": 1 })),
            sign("HS256", json!({ "username": "root", "revision": 1, "nbf": 1 })),
            sign("HS256", json!({ "username": "root", "revision": 1, "exp": "never" })),
            load("sign-method=HS512", "secret").unwrap().issue("root", 1, at(0)).unwrap(),
            load("sign-method=HS256", "other").unwrap().issue("root", 1, at(0)).unwrap(),
        ] {
            assert!(jwt.verify(&token, at(0)).or(jwt.cached(&token)).is_none(), "{token}");
        }
    }

    #[test]
    fn invalid_options_name_their_cause() {
        for (options, secret, cause) in [
            ("", "x", "sign-method is missing"),
            ("sign-method=none", "x", "'none' is unknown"),
            ("sign-method=HS256", "", "the secret is missing"),
            ("sign-method=HS256", "abc", "too short"),
            ("sign-method=HS256,ttl=5", "x", "ttl is invalid"),
            ("sign-method=HS256,tll=5s", "x", "'tll=5s' is unknown"),
            ("sign-method=HS256,priv-key=b", "x", "appears twice"),
            ("sign-method=RS256", "x", "has no private key"),
        ] {
            let error = load(options, secret).unwrap_err();
            assert!(error.contains(cause), "{options}: {error}");
        }
    }
}
