//! `GET /kv` and `DELETE /kv`, which list or delete the keys under a prefix.
//!
//! All pages of a listing are read at the same revision. The page token holds that revision and the
//! last key returned, so concurrent writes cause neither gaps nor duplicates. If the revision is
//! compacted in the meantime, the next request fails with 410.

use axum::extract::Request;
use axum::http::{StatusCode, Uri};
use bytes::Bytes;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest, RangeResponse};
use quorate_proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};

use super::cursor::Cursor;
use super::etag::with_etag;
use super::fence::FencingToken;
use super::past::{self, Revision};
use super::watch;
use crate::api::kv;
use crate::common::{Error, KeyRange, prefix_range};
use crate::member::Call;
use crate::rest::error::ApiError;
use crate::rest::json::{Form, Json, Value};
use crate::rest::lease::LeaseId;
use crate::rest::request::encoding::Encoding;
use crate::rest::request::idempotency;
use crate::rest::request::parameters::query;
use crate::rest::{Reply, response};

/// The default number of pairs on a page.
const LIMIT_DEFAULT: usize = 1_000;

/// The maximum number of pairs on a page.
const LIMIT_MAX: usize = 10_000;

/// The size above which a page is shortened, so that it is served quickly and delays no other
/// client.
const PAGE_BYTES: usize = 4 << 20;

/// The query parameters of `GET /kv`.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Params {
    prefix: String,
    /// The key after which the listing starts.
    after: Option<String>,
    /// The token from the previous page.
    page: Option<String>,
    /// The revision to read, if it is not the current one.
    revision: Option<Revision>,
    limit: Option<usize>,
    keys_only: bool,
    count_only: bool,
}

/// Handles `GET /kv`, and returns one page of the keys with a prefix.
pub(crate) async fn list(call: Call, uri: Uri) -> Reply {
    let params: Params = query(&uri)?;
    let encoding = Encoding::of(&uri)?;
    let cursor = match &params.page {
        Some(token) => Some(Cursor::of_token(token)?),
        None => None,
    };

    let request = range(&params, cursor.as_ref())?;
    let past_revision = request.revision;
    let remaining = cursor.and_then(|cursor| cursor.remaining(&params.prefix));
    let page = match kv::page(&call, request, PAGE_BYTES, remaining).await {
        Ok(page) => page,
        Err(Error::Store(quorate_store::Error::Compacted)) if params.revision.is_some() => {
            return Ok(past::compacted(&call));
        }
        Err(Error::Store(quorate_store::Error::Compacted)) => return Ok(watch::compacted(&call)),
        Err(error) => return Err(error.into()),
    };

    // The header has the store's current revision, even if the page was read at an earlier one.
    let revision = if past_revision > 0 { past_revision } else { super::revision(&page.header) };

    let next = page.kvs.last().filter(|_| page.more).map(|last| {
        let cursor = Cursor { revision, position: last.key.clone() };
        let listed = i64::try_from(page.kvs.len()).expect("the limit was checked");
        cursor.with_remaining(&call.member.data.reader, &params.prefix, page.count - listed)
    });

    let body = response::fields(StatusCode::OK, |json| {
        json.field("revision", revision);
        write_page(json, page, next, &params, encoding);
    });
    Ok(with_etag(body.line(&call), revision))
}

/// Writes the fields of a page, apart from its revision.
fn write_page(
    json: &mut Json,
    page: RangeResponse,
    next: Option<Cursor>,
    params: &Params,
    encoding: Encoding,
) {
    json.field("count", page.count);
    json.field("more", next.is_some());
    if let Some(next) = next {
        next.write_token(json.name("next"));
    }

    if !params.count_only {
        let keys_only = params.keys_only;
        json.name("pairs").array(page.kvs, move |json, pair| {
            write_listed_pair(json, pair, keys_only, encoding);
        });
    }
}

/// Writes one element of a page.
pub(super) fn write_listed_pair(
    json: &mut Json,
    pair: KeyValue,
    keys_only: bool,
    encoding: Encoding,
) {
    let value = if keys_only { None } else { Some(pair.value) };

    json.object(|json| {
        write_pair(json, pair.key, value, encoding)
            .field("revision", pair.mod_revision)
            .optional("lease", LeaseId::of(pair.lease));
    });
}

/// The query parameters of `DELETE /kv`.
#[derive(Debug, Deserialize)]
struct DeleteParams {
    prefix: Option<String>,
    #[serde(default)]
    all: bool,
}

/// The response to `DELETE /kv`.
#[derive(Serialize)]
struct Removed {
    deleted: i64,
}

/// Handles `DELETE /kv`, which deletes atomically. An empty prefix needs `all`, because an unset
/// variable in a script gives one too.
pub(crate) async fn remove(call: Call, request: Request) -> Reply {
    let session = idempotency::session(request.headers())?;
    let fence = FencingToken::of(request.uri())?;

    let DeleteParams { prefix: Some(prefix), all } = query(request.uri())? else {
        let hint = "a prefix is required: use ?prefix=P, or ?prefix=&all=true for all keys";
        return Err(ApiError::bad_request(hint));
    };
    if prefix.is_empty() && !all {
        return Err(ApiError::bad_request(
            "the prefix is empty, which selects all keys, so nothing was deleted; add all=true to \
             delete everything",
        ));
    }

    let KeyRange { start, end } = prefix_range(prefix.as_bytes());
    let delete = DeleteRangeRequest { key: start, range_end: end, prev_kv: false };
    let reply = super::delete_range(&call, session, fence, delete).await?;

    let removed = Removed { deleted: reply.deleted };
    Ok(with_etag(response::ok(&removed), super::revision(&reply.header)))
}

/// Builds the range request for a page.
fn range(params: &Params, cursor: Option<&Cursor>) -> Result<RangeRequest, ApiError> {
    let limit = params.limit.unwrap_or(LIMIT_DEFAULT);
    if !(1..=LIMIT_MAX).contains(&limit) {
        let error = format!("limit={limit}: use a number from 1 to {LIMIT_MAX}");
        return Err(ApiError::bad_request(error));
    }

    let after = match (cursor, &params.after) {
        (None, None) => None,
        (Some(cursor), None) => Some(cursor.position.to_vec()),
        (None, Some(after)) => Some(after.clone().into_bytes()),
        (Some(_), Some(_)) => {
            return Err(ApiError::bad_request("after and page: send one of the two"));
        }
    };

    let KeyRange { start: mut key, end: range_end } = prefix_range(params.prefix.as_bytes());
    if let Some(mut after) = after {
        // Appending a zero byte yields the smallest greater key. The page still may not begin
        // before the prefix.
        after.push(0);
        key = key.max(after.into());
    }

    Ok(RangeRequest {
        key,
        range_end,
        limit: i64::try_from(limit).expect("the limit was checked"),
        revision: revision_of(params, cursor)?,
        keys_only: params.keys_only,
        count_only: params.count_only,
        ..RangeRequest::default()
    })
}

/// Returns the revision at which a page is read. The revision 0 selects the current one.
fn revision_of(params: &Params, cursor: Option<&Cursor>) -> Result<i64, ApiError> {
    match (params.revision, cursor) {
        (None, None) => Ok(0),
        (Some(Revision(revision)), None) => Ok(revision),
        (Some(Revision(revision)), Some(cursor)) if revision != cursor.revision => {
            let error = "revision and page: the token is from another revision; omit revision";
            Err(ApiError::bad_request(error))
        }
        (Some(_) | None, Some(cursor)) => Ok(cursor.revision),
    }
}

/// Writes the fields for a key and its value. They use base64 if the key is binary, as gRPC clients
/// allow, or if the requested encoding cannot represent the value.
pub(crate) fn write_pair(
    json: &mut Json,
    key: Bytes,
    value: Option<Bytes>,
    encoding: Encoding,
) -> &mut Json {
    if str::from_utf8(&key).is_ok() {
        json.name("key").value(Value::new(Form::Text, key));
    } else {
        json.name("key_base64").value(Value::new(Form::Base64, key));
    }

    let Some(value) = value else { return json };
    match encoding.shown(&value) {
        Ok(form) => json.name("value").value(Value::new(form, value)),
        Err(_) => json.name("value_base64").value(Value::new(Form::Base64, value)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_the_next_one() {
        let of = |prefix: &'static [u8]| {
            let KeyRange { start, end } = prefix_range(prefix);
            (start.to_vec(), end.to_vec())
        };

        assert_eq!(of(b"a/"), (b"a/".to_vec(), b"a0".to_vec()));
        assert_eq!(of(b"a\xff\xff"), (b"a\xff\xff".to_vec(), b"b".to_vec()));
        assert_eq!(of(b"\xff"), (b"\xff".to_vec(), b"\0".to_vec()));
        assert_eq!(of(b""), (b"\0".to_vec(), b"\0".to_vec()));
    }

    #[test]
    fn a_page_begins_behind_a_key_and_within_the_prefix() {
        let params = |after: &str| Params {
            prefix: "b".into(),
            after: Some(after.into()),
            ..Params::default()
        };

        let begin = |after: &str| range(&params(after), None).unwrap().key;
        assert_eq!(begin("b1"), "b1\0");
        assert_eq!(begin("a"), "b");
        assert_eq!(begin("c"), "c\0", "the range is empty");

        let both = Cursor { revision: 2, position: "b".into() };
        assert!(range(&params("b"), Some(&both)).is_err());

        for limit in [0, LIMIT_MAX + 1] {
            assert!(range(&Params { limit: Some(limit), ..Params::default() }, None).is_err());
        }
    }

    #[test]
    fn binary_data_uses_base64() {
        let json = |value: &'static [u8], encoding| {
            Json::text_of(|json| write_pair(json, vec![255].into(), Some(value.into()), encoding))
        };
        assert_eq!(json(b"\0\xff", Encoding::Text), r#""key_base64":"/w==","value_base64":"AP8=""#);
        assert_eq!(json(b"\0\xff", Encoding::Base64), r#""key_base64":"/w==","value":"AP8=""#);

        let key = Json::text_of(|json| write_pair(json, "k".into(), None, Encoding::Json));
        assert_eq!(key, r#""key":"k""#);
    }
}
