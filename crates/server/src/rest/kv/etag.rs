//! Conditional writes with `If-Match` and `If-None-Match` (RFC 9110 §13).
//!
//! The ETag of a key is its modification revision in quotes, and is a strong validator. Only a
//! single tag or `*` is supported. Other forms are rejected, because ignoring a condition could
//! cause an unwanted write.

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use quorate_proto::etcdserverpb::Compare;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};

use crate::rest::error::ApiError;

/// The precondition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// The key does not exist: `If-None-Match: *`.
    Absent,
    /// The key exists: `If-Match: *`.
    Present,
    /// The key was last modified at this revision: `If-Match: "7"`.
    Unchanged(i64),
}

impl Condition {
    /// Parses the precondition from the request headers, if present.
    pub(super) fn of(headers: &HeaderMap) -> Result<Option<Self>, ApiError> {
        let if_match = single_header(headers, &header::IF_MATCH)?;
        let if_none_match = single_header(headers, &header::IF_NONE_MATCH)?;

        match (if_match, if_none_match) {
            (None, None) => Ok(None),
            (Some("*"), None) => Ok(Some(Self::Present)),
            (Some(tag), None) => Ok(Some(Self::Unchanged(parse_tag(tag)?))),
            (None, Some("*")) => Ok(Some(Self::Absent)),
            (None, Some(_)) => Err(ApiError::bad_request("If-None-Match: only * is supported")),
            (Some(_), Some(_)) => {
                Err(ApiError::bad_request("If-Match and If-None-Match: send one of the two"))
            }
        }
    }

    /// Converts the precondition to a transaction comparison.
    pub(super) fn compare(self, key: Bytes) -> Compare {
        // The creation revision of a missing key is 0.
        let (target, result, operand) = match self {
            Self::Absent => {
                (CompareTarget::Create, CompareResult::Equal, TargetUnion::CreateRevision(0))
            }
            Self::Present => {
                (CompareTarget::Create, CompareResult::Greater, TargetUnion::CreateRevision(0))
            }
            Self::Unchanged(revision) => {
                (CompareTarget::Mod, CompareResult::Equal, TargetUnion::ModRevision(revision))
            }
        };

        Compare {
            result: result.into(),
            target: target.into(),
            key,
            target_union: Some(operand),
            ..Compare::default()
        }
    }

    /// Returns the error message for a failed precondition.
    pub(super) fn precondition_failed(self) -> &'static str {
        match self {
            Self::Absent => "the key already exists; nothing was changed",
            Self::Present => "the key does not exist; nothing was changed",
            Self::Unchanged(_) => {
                "the key's revision does not match, so nothing was changed; read the key again"
            }
        }
    }
}

/// Sets the `ETag` header to `revision`.
pub(super) fn with_etag(mut response: Response, revision: i64) -> Response {
    let tag = HeaderValue::try_from(format!("\"{revision}\"")).expect("digits are ASCII");
    response.headers_mut().insert(header::ETAG, tag);
    response
}

/// Returns the value of a header. Fails if the header is repeated, or is not ASCII.
fn single_header<'h>(
    headers: &'h HeaderMap,
    name: &HeaderName,
) -> Result<Option<&'h str>, ApiError> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };
    let is_repeated = values.next().is_some();

    match value.to_str() {
        Ok(text) if !is_repeated => Ok(Some(text.trim())),
        Ok(_) | Err(_) => {
            Err(ApiError::bad_request(format!("{name}: send the header once, in ASCII")))
        }
    }
}

/// Parses the ETag in `If-Match`, and returns its revision.
fn parse_tag(tag: &str) -> Result<i64, ApiError> {
    let hint = "If-Match: use one quoted revision, as in the ETag header, or *";
    quoted_revision(tag).ok_or_else(|| ApiError::bad_request(hint))
}

/// Parses a positive number in quotes.
fn quoted_revision(tag: &str) -> Option<i64> {
    let digits = tag.strip_prefix('"')?.strip_suffix('"')?;

    // The parser would accept a sign.
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    let revision: i64 = digits.parse().ok()?;
    if revision > 0 { Some(revision) } else { None }
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use axum::response::IntoResponse;

    use super::*;

    fn of(pairs: &[(&'static str, &'static str)]) -> Result<Option<Condition>, StatusCode> {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(*name, HeaderValue::from_static(value));
        }
        Condition::of(&headers).map_err(|failure| failure.into_response().status())
    }

    #[test]
    fn conditions_are_read() {
        assert_eq!(of(&[]), Ok(None));
        assert_eq!(of(&[("if-match", "*")]), Ok(Some(Condition::Present)));
        assert_eq!(of(&[("if-none-match", "*")]), Ok(Some(Condition::Absent)));
        assert_eq!(of(&[("if-match", "\"7\"")]), Ok(Some(Condition::Unchanged(7))));
    }

    #[test]
    fn unsupported_conditions_are_rejected() {
        let wrong: [&[(&str, &str)]; 12] = [
            &[("if-match", "")],
            &[("if-match", "7")],
            &[("if-match", "\"7")],
            &[("if-match", "\"-7\"")],
            &[("if-match", "\"+7\"")],
            &[("if-match", "\"0\"")],
            &[("if-match", "\"\"")],
            &[("if-match", "W/\"7\"")],
            &[("if-match", "\"7\", \"8\"")],
            &[("if-match", "\"7\""), ("if-match", "\"8\"")],
            &[("if-none-match", "\"7\"")],
            &[("if-match", "*"), ("if-none-match", "*")],
        ];

        for pairs in wrong {
            assert_eq!(of(pairs), Err(StatusCode::BAD_REQUEST), "{pairs:?}");
        }

        assert_eq!(of(&[("if-match", "\"99999999999999999999\"")]), Err(StatusCode::BAD_REQUEST));
    }
}
