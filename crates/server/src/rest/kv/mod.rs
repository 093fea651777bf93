//! `/kv`: keys and their values.

mod etag;
mod expiry;
mod fence;
pub(super) mod listing;
pub(super) mod watch;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use quorate_command::json;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, RangeRequest, RequestOp, ResponseHeader,
    TxnRequest, TxnResponse, request_op, response_op,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_replica::sessions::RequestHeader;
use quorate_store::set_lease;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use self::etag::{Condition, with_etag};
use self::expiry::Expiry;
use self::fence::FencingToken;
use self::listing::write_pair;
use super::error::ApiError;
use super::json::{Form, Value};
use super::lease::{LeaseId, Ttl};
use super::request::encoding::Encoding;
use super::request::{self, bad_json};
use super::{Parsed, PathTail, Reply, Web, response};
use crate::api::{kv, leases};
use crate::common::Error;
use crate::rest::request::parameters::query;

const OBJECT_EXAMPLE: &str = r#"an object, such as {"y":7,"name":"Ada"}"#;
const VALUE_EXAMPLE: &str = r#"{"value":7}, or any other JSON as the value"#;

/// Handles `PUT /kv`, which sets all pairs of an object atomically.
pub(super) async fn put_all(web: Web, request: Request) -> Reply {
    let (expiry, fence) = (Expiry::of(request.uri())?, FencingToken::of(request.uri())?);
    let Parsed { session, encoding, body } = Parsed::of(&web, request).await?;
    let invalid = |error| bad_json(&error, OBJECT_EXAMPLE);
    // Short pairs need many times their size once they are parsed, so count them first.
    let (count, most) = (json::count_pairs(&body).map_err(invalid)?, web.member.limits.txn_ops_max);
    if count > most {
        let error = format!(
            "the object has {count} pairs, and {most} is the limit (--max-txn-ops); split the \
             request"
        );
        return Err(ApiError::bad_request(error));
    }
    let pairs = json::pairs(&body).map_err(invalid)?;
    let put = |(key, raw): (String, Box<RawValue>)| {
        let (key, value) = (key.into(), encoding.bytes(&raw)?);
        let put = PutRequest { key, value, ..PutRequest::default() };
        Ok(op(request_op::Request::RequestPut(put)))
    };
    let success = pairs.into_iter().map(put).collect::<Result<_, ApiError>>()?;
    let txn = TxnRequest { success, ..TxnRequest::default() };
    let (lease, reply) = transact(&web, session, fence, expiry, txn).await?;
    Ok(written(lease, revision(&reply.header)))
}

/// The response to a put.
#[derive(Serialize)]
struct Written {
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<LeaseId>,
}

fn written(lease: i64, revision: i64) -> Response {
    let body = Written { lease: LeaseId::of(lease) };
    with_etag(response::ok(&body), revision)
}

/// The body of `PUT /kv/K`.
#[derive(Deserialize)]
struct PutBody {
    value: Box<RawValue>,
    /// A misplaced query parameter. If it were ignored, the key would never expire.
    #[serde(alias = "lease")]
    ttl: Option<IgnoredAny>,
}

/// Parses a body of the form `{"value":V}`, and returns the bytes to store.
pub(super) fn value_of(body: &[u8], encoding: Encoding) -> Result<Bytes, ApiError> {
    let PutBody { value, ttl: None } = request::json(body, VALUE_EXAMPLE)? else {
        let error = "ttl and lease are query parameters; remove them from the body";
        return Err(ApiError::bad_request(error));
    };
    encoding.bytes(&value)
}

/// Handles `PUT /kv/K`.
pub(super) async fn write(web: Web, PathTail(key): PathTail, request: Request) -> Reply {
    let condition = Condition::of(request.headers())?;
    let (expiry, fence) = (Expiry::of(request.uri())?, FencingToken::of(request.uri())?);
    let Parsed { session, encoding, body } = Parsed::of(&web, request).await?;
    let (key, value) = (Bytes::from(key), value_of(&body, encoding)?);
    let put = PutRequest { key: key.clone(), value, ..PutRequest::default() };
    let txn = match (condition, expiry, &fence) {
        (None, Expiry::Never, None) => {
            let response = kv::put(&web.member, session, put).await?;
            return Ok(written(0, revision(&response.header)));
        }
        (None, _, _) => txn_of(request_op::Request::RequestPut(put)),
        (Some(condition), _, _) => {
            change_if(condition, key.clone(), request_op::Request::RequestPut(put))
        }
    };
    let (lease, reply) = transact(&web, session, fence, expiry, txn).await?;
    match condition.filter(|_| !reply.succeeded) {
        Some(condition) => precondition_failed(&web, condition, key, &reply, encoding),
        None => Ok(written(lease, revision(&reply.header))),
    }
}

/// Handles `GET /kv/K`.
pub(super) async fn read(web: Web, PathTail(key): PathTail, request: Request) -> Reply {
    let encoding = Encoding::of(request.uri())?;
    let Some(pair) = find(&web, &key).await? else { return Err(no_key(&key)) };
    let value = Value(encoding.shown(&pair.value)?, pair.value);
    let body = response::fields(StatusCode::OK, |json| {
        json.name("key").value(Value(Form::Text, pair.key));
        json.name("value").value(value).optional("lease", LeaseId::of(pair.lease));
    });
    Ok(with_etag(body.line(&web.member), pair.mod_revision))
}

/// Handles `DELETE /kv/K`.
pub(super) async fn delete(web: Web, PathTail(key): PathTail, request: Request) -> Reply {
    let session = request::idempotency::session(request.headers())?;
    let condition = Condition::of(request.headers())?;
    let encoding = Encoding::of(request.uri())?;
    let fence = FencingToken::of(request.uri())?;
    let Params { previous } = query(request.uri())?;
    let delete = DeleteRangeRequest { prev_kv: previous, ..delete_one(&key) };
    let removed = match condition {
        None => delete_range(&web, session, fence, delete).await?,
        Some(condition) => {
            let key = delete.key.clone();
            let change = request_op::Request::RequestDeleteRange(delete);
            let txn = change_if(condition, key.clone(), change);
            let (_, reply) = transact(&web, session, fence, Expiry::Never, txn).await?;
            if !reply.succeeded {
                return precondition_failed(&web, condition, key, &reply, encoding);
            }
            removed_by(reply)?
        }
    };
    if removed.deleted == 0 {
        return Err(no_key(&key));
    }
    let body = response::fields(StatusCode::OK, |json| {
        // Binary data falls back to base64 instead of an error, because the key is already deleted.
        if let Some(pair) = removed.prev_kvs.into_iter().next() {
            write_pair(json, pair.key, Some(pair.value), encoding);
        }
    });
    Ok(with_etag(body.line(&web.member), revision(&removed.header)))
}

/// The query parameters of `DELETE /kv/K`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Params {
    /// True to return the deleted value.
    previous: bool,
}

/// Returns the response to a write whose precondition failed, with the current value.
fn precondition_failed(
    web: &Web,
    condition: Condition,
    key: Bytes,
    reply: &TxnResponse,
    encoding: Encoding,
) -> Reply {
    let first = reply.responses.first().and_then(|op| op.response.as_ref());
    let Some(response_op::Response::ResponseRange(found)) = first else {
        return Err(Error::Mismatch.into());
    };
    let found = found.kvs.first();
    let body = response::fields(StatusCode::PRECONDITION_FAILED, |json| {
        json.field("error", condition.precondition_failed());
        write_pair(json, key, found.map(|pair| pair.value.clone()), encoding);
    });
    let response = body.line(&web.member);
    Ok(match found {
        Some(pair) => with_etag(response, pair.mod_revision),
        None => response,
    })
}

fn no_key(key: &str) -> ApiError {
    ApiError::not_found(quorate_command::Failure::NoKey { key: key.to_owned() }.to_string())
}

/// Returns the pair with this key, if the key exists.
pub(super) async fn find(web: &Web, key: &str) -> Result<Option<KeyValue>, ApiError> {
    let range = RangeRequest { key: Bytes::copy_from_slice(key.as_bytes()), ..Default::default() };
    Ok(kv::range(&web.member, None, range).await?.kvs.into_iter().next())
}

pub(super) fn delete_one(key: &str) -> DeleteRangeRequest {
    let key = Bytes::copy_from_slice(key.as_bytes());
    DeleteRangeRequest { key, ..DeleteRangeRequest::default() }
}

/// Deletes a range of keys. Fails if the fencing token is stale.
async fn delete_range(
    web: &Web,
    session: Option<RequestHeader>,
    fence: Option<FencingToken>,
    delete: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, ApiError> {
    if fence.is_some() {
        let txn = txn_of(request_op::Request::RequestDeleteRange(delete));
        let (_, reply) = transact(web, session, fence, Expiry::Never, txn).await?;
        return removed_by(reply);
    }
    Ok(kv::delete_range(&web.member, session, delete).await?)
}

fn op(request: request_op::Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn txn_of(change: request_op::Request) -> TxnRequest {
    TxnRequest { success: vec![op(change)], ..TxnRequest::default() }
}

/// Builds a transaction that changes a key if `condition` holds, and reads the key otherwise.
fn change_if(condition: Condition, key: Bytes, change: request_op::Request) -> TxnRequest {
    let look = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    TxnRequest {
        compare: vec![condition.compare(key)],
        success: vec![op(change)],
        failure: vec![op(request_op::Request::RequestRange(look))],
    }
}

/// Executes a transaction with an expiry for its puts, and also returns their lease. Fails if the
/// fencing token is stale.
async fn transact(
    web: &Web,
    session: Option<RequestHeader>,
    fence: Option<FencingToken>,
    expiry: Expiry,
    mut txn: TxnRequest,
) -> Result<(i64, TxnResponse), ApiError> {
    if let Some(fence) = &fence {
        fence.guard(&mut txn);
    }
    let (lease, reply) = match expiry {
        Expiry::Never => (0, kv::write_txn(&web.member, session, txn).await?),
        Expiry::After(Ttl(ttl)) => {
            let leased = leases::grant_for_txn(&web.member, session, ttl, txn).await?;
            (leased.lease, leased.txn)
        }
        Expiry::With(LeaseId(id)) => {
            set_lease(&mut txn, id);
            (id, kv::write_txn(&web.member, session, txn).await?)
        }
    };
    if let Some(fence) = &fence {
        fence.check(&reply)?;
    }
    Ok((lease, reply))
}

/// Extracts the result of a delete from a transaction response.
fn removed_by(reply: TxnResponse) -> Result<DeleteRangeResponse, ApiError> {
    let first = reply.responses.into_iter().next().and_then(|op| op.response);
    let Some(response_op::Response::ResponseDeleteRange(removed)) = first else {
        return Err(Error::Mismatch.into());
    };
    Ok(removed)
}

/// Returns the revision in a response header.
pub(super) fn revision(header: &Option<ResponseHeader>) -> i64 {
    header.as_ref().map_or(0, |header| header.revision)
}
