//! `/kv`: keys and their values.

pub(crate) mod counter;
mod cursor;
mod etag;
mod expiry;
mod fence;
pub(crate) mod listing;
mod past;
pub(crate) mod txn;
pub(crate) mod watch;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use quorate_command::json::{self, JsonError};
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
use self::expiry::{Expiry, keep_leases};
use self::fence::FencingToken;
use self::listing::write_pair;
use self::past::Revision;
use super::error::ApiError;
use super::json::{Form, Value};
use super::lease::{LeaseId, Ttl};
use super::request::encoding::Encoding;
use super::request::{self, bad_json};
use super::{Parsed, PathTail, Reply, parse, response};
use crate::api::{kv, leases};
use crate::common::Error;
use crate::member::Call;
use crate::rest::request::parameters::query;

const OBJECT_EXAMPLE: &str = r#"an object, such as {"y":7,"name":"Ada"}"#;
const VALUE_EXAMPLE: &str =
    r#"{"value":7}, or any other JSON as the value; ttl and lease are query parameters"#;

/// Handles `PUT /kv`, which sets all pairs of an object atomically.
pub(crate) async fn put_all(call: Call, request: Request) -> Reply {
    let expiry = Expiry::of(request.uri())?;
    let fence = FencingToken::of(request.uri())?;
    let Parsed { session, encoding, body } = Parsed::of(&call, request).await?;

    let pairs_max = call.member.settings.limits.txn_ops_max;
    let puts = parse(&call, body, move |body| parse_puts(body, encoding, pairs_max)).await?;
    let txn = TxnRequest { success: puts, ..TxnRequest::default() };

    let Transacted { lease, reply } = transact(&call, session, fence, expiry, txn).await?;
    Ok(written(lease, revision(&reply.header)))
}

/// Parses a JSON object into one put for each pair. Fails if it has more than `pairs_max` pairs.
fn parse_puts(
    body: &[u8],
    encoding: Encoding,
    pairs_max: usize,
) -> Result<Vec<RequestOp>, ApiError> {
    // Short pairs need many times their size once they are parsed, so count them first.
    let count = json::count_pairs(body).map_err(|error| bad_pairs(body, &error))?;
    if count > pairs_max {
        let error = format!(
            "the object has {count} pairs, and {pairs_max} is the limit (--max-txn-ops); split \
             the request"
        );
        return Err(ApiError::bad_request(error));
    }

    let pairs = json::pairs(body).map_err(|error| bad_pairs(body, &error))?;

    let mut puts = Vec::with_capacity(pairs.len());
    for (key, raw_value) in pairs {
        let value = encoding.bytes(&raw_value).map_err(|error| error.within(&key))?;
        let put = PutRequest { key: key.into(), value, ..PutRequest::default() };
        puts.push(op(request_op::Request::RequestPut(put)));
    }
    Ok(puts)
}

/// Returns the error for a body that is not an object of pairs.
fn bad_pairs(body: &[u8], error: &JsonError) -> ApiError {
    // An error of the syntax also gets its path.
    let syntax_error = request::json::<IgnoredAny>(body, OBJECT_EXAMPLE).err();
    syntax_error.unwrap_or_else(|| bad_json(error, OBJECT_EXAMPLE))
}

/// The response to a put.
#[derive(Serialize)]
struct Written {
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<LeaseId>,
}

/// Returns the response to a put that was applied at `revision`.
fn written(lease: Option<LeaseId>, revision: i64) -> Response {
    with_etag(response::ok(&Written { lease }), revision)
}

/// The body of `PUT /kv/K`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PutBody {
    value: Box<RawValue>,
}

/// Parses a body of the form `{"value":V}`, and returns the bytes to store.
pub(super) fn value_of(body: &[u8], encoding: Encoding) -> Result<Bytes, ApiError> {
    let PutBody { value } = request::json(body, VALUE_EXAMPLE)?;
    encoding.bytes(&value).map_err(|error| error.within("value"))
}

/// Handles `PUT /kv/K`. A precondition, an expiry or a fencing token turns it into a transaction.
pub(crate) async fn write(call: Call, PathTail(key): PathTail, request: Request) -> Reply {
    // Parsing the body consumes the request, so the options are read first.
    let condition = Condition::of(request.headers())?;
    let expiry = Expiry::of(request.uri())?;
    let fence = FencingToken::of(request.uri())?;
    let Parsed { session, encoding, body } = Parsed::of(&call, request).await?;

    let key = Bytes::from(key);
    let value = parse(&call, body, move |body| value_of(body, encoding)).await?;
    let put = PutRequest { key: key.clone(), value, ..PutRequest::default() };

    // A put without any option needs no transaction.
    let is_plain = condition.is_none() && fence.is_none() && matches!(expiry, Expiry::Never);
    if is_plain {
        let response = kv::put(&call, session, put).await?;
        return Ok(written(None, revision(&response.header)));
    }

    let change = request_op::Request::RequestPut(put);
    let txn = match condition {
        Some(condition) => change_if(condition, key.clone(), change),
        None => txn_of(change),
    };

    let Transacted { lease, reply } = transact(&call, session, fence, expiry, txn).await?;
    if let Some(condition) = condition
        && !reply.succeeded
    {
        return precondition_failed(&call, condition, key, &reply, encoding);
    }

    Ok(written(lease, revision(&reply.header)))
}

/// The query parameter of `GET /kv/K`.
#[derive(Deserialize)]
struct ReadParams {
    revision: Option<Revision>,
}

/// Handles `GET /kv/K`.
pub(crate) async fn read(call: Call, PathTail(key): PathTail, request: Request) -> Reply {
    let encoding = Encoding::of(request.uri())?;
    let ReadParams { revision } = query(request.uri())?;

    let pair = match find_at(&call, &key, revision).await {
        Ok(Some(pair)) => pair,
        Ok(None) => return Err(no_key(&key)),
        Err(Error::Store(quorate_store::Error::Compacted)) => return Ok(past::compacted(&call)),
        Err(error) => return Err(error.into()),
    };
    let form = encoding.shown(&pair.value)?;

    let body = response::fields(StatusCode::OK, |json| {
        json.name("key").value(Value::new(Form::Text, pair.key));
        json.name("value").value(Value::new(form, pair.value));
        json.optional("lease", LeaseId::of(pair.lease));
    });
    Ok(with_etag(body.line(&call), pair.mod_revision))
}

/// Handles `DELETE /kv/K`. Fails if the key is missing, or a precondition or fencing token fails.
pub(crate) async fn delete(call: Call, PathTail(key): PathTail, request: Request) -> Reply {
    let session = request::idempotency::session(request.headers())?;
    let condition = Condition::of(request.headers())?;
    let encoding = Encoding::of(request.uri())?;
    let fence = FencingToken::of(request.uri())?;
    let Params { previous } = query(request.uri())?;

    let delete = DeleteRangeRequest { prev_kv: previous, ..delete_one(&key) };
    let removed = match condition {
        None => delete_range(&call, session, fence, delete).await?,
        Some(condition) => {
            // One transaction checks the precondition and deletes, so no write can come between.
            let key = delete.key.clone();
            let change = request_op::Request::RequestDeleteRange(delete);
            let txn = change_if(condition, key.clone(), change);

            let reply = transact(&call, session, fence, Expiry::Never, txn).await?.reply;
            if !reply.succeeded {
                return precondition_failed(&call, condition, key, &reply, encoding);
            }
            removed_by(reply)?
        }
    };

    if removed.deleted == 0 {
        return Err(no_key(&key));
    }

    Ok(deleted(&call, removed, encoding))
}

/// Returns the response to the deletion of one key, with its last value if the client wants it.
fn deleted(call: &Call, removed: DeleteRangeResponse, encoding: Encoding) -> Response {
    let previous = removed.prev_kvs.into_iter().next();

    let body = response::fields(StatusCode::OK, |json| {
        // Binary data falls back to base64 instead of an error, because the key is already deleted.
        if let Some(pair) = previous {
            write_pair(json, pair.key, Some(pair.value), encoding);
        }
    });
    with_etag(body.line(call), revision(&removed.header))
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
    call: &Call,
    condition: Condition,
    key: Bytes,
    reply: &TxnResponse,
    encoding: Encoding,
) -> Reply {
    // The transaction of `change_if` reads the key if the condition fails.
    let first = reply.responses.first().and_then(|op| op.response.as_ref());
    let Some(response_op::Response::ResponseRange(found)) = first else {
        return Err(Error::Mismatch.into());
    };
    let current = found.kvs.first();

    let body = response::fields(StatusCode::PRECONDITION_FAILED, |json| {
        json.field("error", condition.precondition_failed());
        write_pair(json, key, current.map(|pair| pair.value.clone()), encoding);
    });
    let response = body.line(call);

    // The ETag lets the client retry without reading the key again.
    match current {
        Some(pair) => Ok(with_etag(response, pair.mod_revision)),
        None => Ok(response),
    }
}

fn no_key(key: &str) -> ApiError {
    ApiError::not_found(quorate_command::Failure::NoKey { key: key.to_owned() }.to_string())
}

/// Returns the pair with this key, if the key exists.
pub(super) async fn find(call: &Call, key: &str) -> Result<Option<KeyValue>, ApiError> {
    Ok(find_at(call, key, None).await?)
}

/// Returns the pair that had this key at a revision, which defaults to the current one.
async fn find_at(
    call: &Call,
    key: &str,
    revision: Option<Revision>,
) -> Result<Option<KeyValue>, Error> {
    let range = RangeRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        revision: revision.map_or(0, |Revision(revision)| revision),
        ..RangeRequest::default()
    };

    let found = kv::range(call, None, range).await?;
    Ok(found.kvs.into_iter().next())
}

/// Builds the request that deletes exactly this key.
pub(super) fn delete_one(key: &str) -> DeleteRangeRequest {
    let key = Bytes::copy_from_slice(key.as_bytes());
    DeleteRangeRequest { key, ..DeleteRangeRequest::default() }
}

/// Deletes a range of keys. Fails if the fencing token is stale.
async fn delete_range(
    call: &Call,
    session: Option<RequestHeader>,
    fence: Option<FencingToken>,
    delete: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, ApiError> {
    // Only a transaction can compare the token.
    if fence.is_some() {
        let txn = txn_of(request_op::Request::RequestDeleteRange(delete));
        let reply = transact(call, session, fence, Expiry::Never, txn).await?.reply;
        return removed_by(reply);
    }

    Ok(kv::delete_range(call, session, delete).await?)
}

fn op(request: request_op::Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Builds a transaction that applies a change without a condition.
fn txn_of(change: request_op::Request) -> TxnRequest {
    TxnRequest { success: vec![op(change)], ..TxnRequest::default() }
}

/// Builds a transaction that changes a key if `condition` holds, and reads the key otherwise.
fn change_if(condition: Condition, key: Bytes, change: request_op::Request) -> TxnRequest {
    let read = RangeRequest { key: key.clone(), ..RangeRequest::default() };

    TxnRequest {
        compare: vec![condition.compare(key)],
        success: vec![op(change)],
        failure: vec![op(request_op::Request::RequestRange(read))],
    }
}

/// The result of [`transact`].
struct Transacted {
    /// The lease that the transaction has given to its puts.
    lease: Option<LeaseId>,
    reply: TxnResponse,
}

/// Executes a transaction with an expiry for its puts. Fails if the fencing token is stale.
async fn transact(
    call: &Call,
    session: Option<RequestHeader>,
    fence: Option<FencingToken>,
    expiry: Expiry,
    mut txn: TxnRequest,
) -> Result<Transacted, ApiError> {
    // The token is compared inside the transaction, so the lock cannot be lost before the write.
    if let Some(fence) = &fence {
        fence.guard(&mut txn);
    }

    let transacted = match expiry {
        Expiry::Never => {
            let reply = kv::write_txn(call, session, txn).await?;
            Transacted { lease: None, reply }
        }
        Expiry::After(Ttl(ttl)) => {
            let leased = leases::grant_for_txn(call, session, ttl, txn).await?;
            Transacted { lease: LeaseId::of(leased.lease), reply: leased.txn }
        }
        Expiry::With(LeaseId(id)) => {
            set_lease(&mut txn, id);
            let reply = kv::write_txn(call, session, txn).await?;
            Transacted { lease: LeaseId::of(id), reply }
        }
        Expiry::Kept => {
            keep_leases(&mut txn)?;
            let reply = kv::write_txn(call, session, txn).await?;
            Transacted { lease: None, reply }
        }
    };

    // A stale token is an error. The caller handles a failure of its own conditions.
    if let Some(fence) = &fence {
        fence.check(&transacted.reply)?;
    }

    Ok(transacted)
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
