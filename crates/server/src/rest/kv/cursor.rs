//! The page token of a listing.
//!
//! A token holds a revision, and a position after which the listing continues. Each page reports
//! the number of remaining keys, and counting them for each page would need quadratic time while
//! keys change. So the position is the last key with a *trailer*, which has that number.
//!
//! **Invariants:**
//! - No key lies between the last key and the position. A member of 0.4.0 takes the whole position
//!   for a key, and thus continues at the same pair.
//! - The trailer never decides which pairs a page has. A wrong one misleads only its sender.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_store::Reader;
use sha2::{Digest, Sha256};

use crate::rest::error::ApiError;
use crate::rest::json::{Form, Json, Value};

/// The size of a trailer: the number of remaining keys, and a checksum.
const TRAILER_BYTES: usize = 8 + CHECKSUM_BYTES;

const CHECKSUM_BYTES: usize = 8;

/// The size of the longest key that gets a trailer. The client thread copies and hashes that key.
const KEY_BYTES_MAX: usize = 4 << 10;

/// The place at which a listing resumes: after `position`, at `revision`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    pub(super) revision: i64,
    pub(super) position: Bytes,
}

impl Cursor {
    /// Parses the `page` parameter.
    pub(super) fn of_token(token: &str) -> Result<Self, ApiError> {
        let hint = "page: invalid token; use the `next` field of the previous page";
        Self::decode(token).ok_or_else(|| ApiError::bad_request(hint))
    }

    /// Adds the number of the keys with `prefix` that follow the position, which must be a key. If
    /// that could skip a key, the cursor stays as it is, and the next page counts again.
    pub(super) fn with_remaining(self, reader: &Reader, prefix: &str, remaining: i64) -> Self {
        if KEY_BYTES_MAX < self.position.len() {
            return self;
        }

        let trailer = trailer(self.revision, prefix, &self.position, remaining);
        let position = [&self.position[..], &trailer].concat();

        // A trailer begins with zeros, so only a binary key can sort before it.
        let skipped = RangeRequest {
            key: [&self.position[..], &[0]].concat().into(),
            range_end: [&position[..], &[0]].concat().into(),
            revision: self.revision,
            count_only: true,
            ..RangeRequest::default()
        };
        let skips_nothing =
            reader.is_short(&skipped) && reader.range(&skipped).is_ok_and(|found| found.count == 0);

        if skips_nothing { Self { position: position.into(), ..self } } else { self }
    }

    /// Returns the number of remaining keys, if the cursor has it for this prefix.
    pub(super) fn remaining(&self, prefix: &str) -> Option<i64> {
        let (key, found) = self.position.split_last_chunk::<TRAILER_BYTES>()?;
        let remaining = i64::from_be_bytes(*found.first_chunk()?);

        // The checksum distinguishes a trailer from the end of a key, and from one of another
        // listing.
        let is_valid = key.len() <= KEY_BYTES_MAX
            && prefix.len() <= key.len()
            && trailer(self.revision, prefix, key, remaining) == found;
        is_valid.then_some(remaining)
    }

    /// Writes the cursor as a URL-safe token: the revision and the position, in base64.
    pub(super) fn write_token(mut self, json: &mut Json) -> &mut Json {
        // The revision and one byte of the position are nine bytes, which end a group of base64.
        // The rest can thus be encoded separately, and a long key stays shared until then.
        let first_byte = self.position.split_to(self.position.len().min(1));
        let start = [&self.revision.to_be_bytes(), &first_byte[..]].concat();

        json.raw("\"");
        json.raw(&URL_SAFE_NO_PAD.encode(start));
        json.unquoted(Value::new(Form::Base64Url, self.position));
        json.raw("\"")
    }

    /// Reverses [`Self::write_token`]. Returns `None` if the token is malformed.
    fn decode(token: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(token).ok()?;
        let (revision, position) = bytes.split_first_chunk()?;

        let revision = i64::from_be_bytes(*revision);
        if revision <= 0 {
            return None;
        }

        Some(Self { revision, position: Bytes::copy_from_slice(position) })
    }
}

/// Returns the trailer which says that `remaining` keys of a listing follow `key`.
fn trailer(revision: i64, prefix: &str, key: &[u8], remaining: i64) -> Vec<u8> {
    let checksum = Sha256::new()
        .chain_update(revision.to_be_bytes())
        .chain_update(remaining.to_be_bytes())
        .chain_update((prefix.len() as u64).to_be_bytes())
        .chain_update(prefix)
        .chain_update(key)
        .finalize();

    [&remaining.to_be_bytes(), &checksum[..CHECKSUM_BYTES]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_tokens_round_trip() {
        for key in [&b""[..], b"key", b"\xff\0"] {
            let cursor = Cursor { revision: 1 << 40, position: Bytes::from_static(key) };
            let token = Json::text_of(|json| cursor.clone().write_token(json));
            assert_eq!(Cursor::of_token(token.trim_matches('"')).unwrap(), cursor);
        }

        for bad in ["", "AAAA", "====", "%", "AAAAAAAAAAA"] {
            assert!(Cursor::of_token(bad).is_err(), "{bad}");
        }
    }
}
