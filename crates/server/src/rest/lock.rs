//! `/lock`: locks and elections, which share their queues with the gRPC services.
//!
//! A claim belongs to its lease, not to a request. It outlives a long poll, so a client keeps its
//! position in the queue across timeouts and failovers.

use axum::extract::Request;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use quorate_proto::etcdserverpb::DeleteRangeRequest;
use quorate_proto::mvccpb::KeyValue;
use quorate_state::locks::key as claim_key;
use serde::Deserialize;

use super::error::ApiError;
use super::kv::listing::write_pair;
use super::lease::LeaseId;
use super::request::encoding::Encoding;
use super::request::parameters::query;
use super::request::{self, idempotency};
use super::{Parsed, PathTail, Reply, kv, parse, response};
use crate::api::locks::{self, LockState, Observation};
use crate::api::{self, elections};
use crate::member::Call;

/// The query parameter that identifies a claim.
#[derive(Deserialize)]
struct Params {
    lease: LeaseId,
}

/// Returns the response with a key that held the lock at `revision`.
fn holder_response(call: &Call, pair: KeyValue, revision: i64, encoding: Encoding) -> Response {
    let body = response::fields(StatusCode::OK, |json| {
        write_pair(json, pair.key, Some(pair.value), encoding)
            .optional("lease", LeaseId::of(pair.lease))
            .field("token", pair.create_revision)
            .field("revision", revision);
    });
    body.line(call)
}

/// Handles `POST /lock/NAME`.
pub(crate) async fn acquire(call: Call, PathTail(name): PathTail, request: Request) -> Reply {
    let Params { lease: LeaseId(lease) } = query(request.uri())?;
    let wait = request::wait(&call, request.uri())?;
    let Parsed { encoding, body, .. } = Parsed::of(&call, request).await?;

    // The body is optional. Without it, the claim has an empty value.
    let value = if body.is_empty() {
        body
    } else {
        parse(&call, body, move |body| kv::value_of(body, encoding)).await?
    };

    let held = elections::try_lock(&call, name.as_bytes(), lease, value, wait)
        .await
        .map_err(ApiError::with_grpc_text)?;
    let Some(Observation { revision, holder }) = held else {
        return Err(ApiError::new(
            StatusCode::LOCKED,
            "another lease holds the lock; repeat the request, or leave the queue with DELETE",
        ));
    };

    Ok(holder_response(&call, holder, revision, encoding))
}

/// Handles `GET /lock/NAME`.
pub(crate) async fn show(call: Call, PathTail(name): PathTail, uri: Uri) -> Reply {
    let encoding = Encoding::of(&uri)?;

    let LockState { revision, holder } =
        locks::holder(&call, name.as_bytes()).await.map_err(ApiError::with_grpc_text)?;
    let pair = holder.ok_or_else(|| ApiError::not_found("the lock has no holder"))?;

    Ok(holder_response(&call, pair, revision, encoding))
}

/// Handles `DELETE /lock/NAME`.
pub(crate) async fn release(call: Call, PathTail(name): PathTail, request: Request) -> Reply {
    let session = idempotency::session(request.headers())?;
    let Params { lease: LeaseId(lease) } = query(request.uri())?;

    let key = claim_key(name.as_bytes(), lease);
    let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    let removed = api::kv::delete_range(&call, session, delete).await?;
    if removed.deleted == 0 {
        return Err(ApiError::not_found("the lease neither holds the lock nor waits for it"));
    }

    Ok(response::ok(&()))
}
