//! The `Idempotency-Key` header: a request and its retries are applied once if they carry the same
//! key. Clients can instead send the same session header as over gRPC ([`crate::common::session`]).
//!
//! The log identifies the request by the hash of its key (docs/using/guarantees.md#safe-retries).
//! The cluster remembers the last million keys, separately from sessions. It also stores a
//! fingerprint of each command, and rejects a key that is reused for a different request.

use axum::http::HeaderMap;
use quorate_replica::sessions::{ClientId, RequestHeader};
use sha2::{Digest, Sha256};

use crate::common::session;
use crate::rest::error::ApiError;

/// The header's name.
const NAME: &str = "idempotency-key";

/// The maximum length of a key.
const LENGTH_MAX: usize = 255;

/// The domain separator that is hashed before the key. Changing it would invalidate all remembered
/// keys.
const DOMAIN: &[u8] = b"quorate idempotency key\n";

/// Returns true if a request has an idempotency key or a session header.
pub(crate) fn has_request_id(headers: &HeaderMap) -> bool {
    headers.contains_key(NAME) || headers.contains_key(session::REQUEST)
}

/// Returns the request's identity from its idempotency key or session header, if it has either.
pub(crate) fn session(headers: &HeaderMap) -> Result<Option<RequestHeader>, ApiError> {
    let session_header = session::of(headers)?;

    let mut keys = headers.get_all(NAME).iter();
    let Some(key) = keys.next() else { return Ok(session_header) };

    if session_header.is_some() {
        return Err(bad_key("the request also has a quorate-request header; send one of the two"));
    }
    if keys.next().is_some() {
        return Err(bad_key("the header is repeated; send it once"));
    }

    let key = key.as_bytes();
    let has_valid_length = (1..=LENGTH_MAX).contains(&key.len());
    if !has_valid_length || !key.iter().all(u8::is_ascii_graphic) {
        return Err(bad_key("use 1 to 255 visible ASCII characters, without spaces"));
    }

    Ok(Some(RequestHeader::of_key(client_id(key))))
}

/// Returns the id under which the log remembers a key: the first half of its hash.
fn client_id(key: &[u8]) -> ClientId {
    let hash = Sha256::new().chain_update(DOMAIN).chain_update(key).finalize();
    let (half, _) = hash.split_first_chunk::<16>().expect("it has 32 bytes");
    ClientId::new(u128::from_be_bytes(*half))
}

fn bad_key(problem: &str) -> ApiError {
    ApiError::bad_request(format!("Idempotency-Key: {problem}"))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn of(keys: &[&[u8]]) -> Result<Option<RequestHeader>, ApiError> {
        let mut headers = HeaderMap::new();
        for key in keys {
            headers.append(NAME, HeaderValue::from_bytes(key).unwrap());
        }
        session(&headers)
    }

    #[test]
    fn a_key_names_one_request() {
        assert_eq!(of(&[]).unwrap(), None);

        let first = of(&[b"8e03978e-40d5-43e8-bc93-6894a57f9324"]).unwrap().unwrap();
        assert!(first.is_key());

        let again = of(&[b"8e03978e-40d5-43e8-bc93-6894a57f9324"]).unwrap().unwrap();
        assert_eq!(first, again);

        let other = of(&[b"8e03978e-40d5-43e8-bc93-6894a57f9325"]).unwrap().unwrap();
        assert_ne!(first.client, other.client);
    }

    /// The hash must never change. Otherwise, a retry after an upgrade would not match the hash in
    /// the log, and would be applied again.
    #[test]
    fn the_hash_of_a_key_is_stable() {
        let session = of(&[b"key"]).unwrap().unwrap();
        assert_eq!(format!("{:032x}", session.client.value()), KEY_HASHED);
    }

    const KEY_HASHED: &str = "48ad3ee2e062a93e1efc3c1435a5c5cf";

    #[test]
    fn invalid_keys_are_rejected() {
        let long = [b'k'; 256];
        let cases: [&[&[u8]]; 6] =
            [&[b""], &[b"a b"], &[b"a\xe9"], &[b"a", b"a"], &[&long], &[b"\ta"]];
        for case in cases {
            assert!(of(case).is_err(), "{case:?}");
        }

        assert!(of(&[&long[..255]]).is_ok());
    }
}
