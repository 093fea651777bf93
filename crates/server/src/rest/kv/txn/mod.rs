//! `POST /txn`: comparisons, operations on keys, acknowledgements and sends, all or nothing.

mod body;
mod conditions;
mod fields;

use std::ops::Range;

use axum::extract::Request;
use axum::http::StatusCode;
use bytes::Bytes;
use quorate_proto::etcdserverpb::{ResponseOp, TxnResponse, response_op};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::v1::{TransactRequest, TransactResponse};
use quorate_replica::Release;
use quorate_replica::sessions::RequestHeader;

use self::conditions::Dialect;
use super::expiry::{Expiry, expire_puts, keep_leases};
use super::fence::FencingToken;
use super::listing::write_listed_pair;
use crate::api::transactions;
use crate::common::Error;
use crate::member::Call;
use crate::rest::json::Json;
use crate::rest::queue::messages::write_ids;
use crate::rest::request::encoding::Encoding;
use crate::rest::{Parsed, Reply, parse, request, response};

/// Handles `POST /txn`. A failed comparison is a result, and not an error.
pub(crate) async fn run(call: Call, request: Request) -> Reply {
    let expiry = Expiry::of(request.uri())?;
    let fence = FencingToken::of(request.uri())?;
    let Parsed { session, encoding, body: text } = Parsed::of(&call, request).await?;

    let ops_max = call.member.settings.limits.txn_ops_max;
    let dialect = Dialect { encoding, has_counters: call.has_release(Release::V0_6).await? };
    let mut request = parse(&call, text, move |text| body::parse(text, dialect, ops_max)).await?;
    let _charge = request::charge_lists(&call, list_bytes(&request))?;

    // This comes first, because a fence moves the failure branch into a nested transaction.
    let keys = request.txn.get_or_insert_default();
    match expiry {
        // The router has rejected `lease`, which this route lacks.
        Expiry::Never | Expiry::With(_) => {}
        Expiry::Kept => keep_leases(keys)?,
        Expiry::After(ttl) => {
            // An empty transaction is checked too, so that a client can learn the cluster version.
            call.member.require_release(Release::V0_6).await?;
            expire_puts(keys, ttl)?;
        }
    }
    if let Some(fence) = &fence {
        fence.guard_branches(keys);
    }

    let Executed { mut txn, ids } = execute(&call, session, request).await?;
    if fence.is_some() {
        FencingToken::check_branches(&mut txn)?;
    }

    let outcomes: Vec<_> = txn.responses.into_iter().map(Outcome::of).collect::<Result<_, _>>()?;
    let body = response::fields(StatusCode::OK, |json| {
        json.field("succeeded", txn.succeeded);
        json.field("revision", super::revision(&txn.header));
        json.name("results").array(outcomes, move |json, outcome| {
            json.object(|json| outcome.write(json, encoding));
        });
        write_ids(json, ids);
    });
    Ok(body.line(&call))
}

/// Returns the memory for the lists of deliveries and messages.
fn list_bytes(request: &TransactRequest) -> usize {
    let deliveries: usize = request.acks.iter().map(|ack| ack.deliveries.len()).sum();
    let messages: usize = request.appends.iter().map(|append| append.messages.len()).sum();
    deliveries * size_of::<u64>() + messages * size_of::<Bytes>()
}

/// The result of [`execute`].
struct Executed {
    txn: TxnResponse,
    /// The ids of the messages of each append.
    ids: Vec<Range<u64>>,
}

async fn execute(
    call: &Call,
    session: Option<RequestHeader>,
    request: TransactRequest,
) -> Result<Executed, Error> {
    let counts: Vec<_> = request.appends.iter().map(|append| append.messages.len()).collect();
    let TransactResponse { txn, appends } = transactions::run(call, session, request).await?;

    let mut ids = Vec::with_capacity(appends.len());
    for (append, count) in appends.into_iter().zip(counts) {
        ids.push(append.first_id..append.first_id + count as u64);
    }
    Ok(Executed { txn: txn.ok_or(Error::Mismatch)?, ids })
}

/// The result of one operation on keys.
enum Outcome {
    Put,
    Deleted(i64),
    Sum(i64),
    Pairs(Vec<KeyValue>),
}

impl Outcome {
    fn of(operation: ResponseOp) -> Result<Self, Error> {
        use response_op::Response::{
            ResponseDeleteRange, ResponseIncrement, ResponsePut, ResponseRange, ResponseTxn,
        };

        match operation.response {
            Some(ResponsePut(_)) => Ok(Self::Put),
            Some(ResponseDeleteRange(removed)) => Ok(Self::Deleted(removed.deleted)),
            Some(ResponseIncrement(sum)) => Ok(Self::Sum(sum.value)),
            Some(ResponseRange(found)) => Ok(Self::Pairs(found.kvs)),
            Some(ResponseTxn(_)) | None => Err(Error::Mismatch),
        }
    }

    /// Writes the fields of the result. That of a put has none.
    fn write(self, json: &mut Json, encoding: Encoding) {
        match self {
            Self::Put => json,
            Self::Deleted(count) => json.field("deleted", count),
            Self::Sum(value) => json.field("value", value),
            Self::Pairs(pairs) => json.name("pairs").array(pairs, move |json, pair| {
                write_listed_pair(json, pair, false, encoding);
            }),
        };
    }
}
