//! `/lock`: locks and elections, which share their queues with the gRPC services.
//!
//! A claim belongs to its lease, not to a request. It outlives a long poll, so a client keeps its
//! position in the queue across timeouts and failovers.

use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use quorate_proto::etcdserverpb::DeleteRangeRequest;
use quorate_proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::error::ApiError;
use super::kv::listing::{Key, PairValue};
use super::lease::LeaseId;
use super::request::encoding::Encoding;
use super::request::parameters::query;
use super::request::{self, idempotency};
use super::{Parsed, PathTail, Web, kv, response};
use crate::api::{self, locks};

/// The query parameter that identifies a claim.
#[derive(Deserialize)]
struct Params {
    lease: LeaseId,
}

#[derive(Serialize)]
struct Holder<'a> {
    success: bool,
    #[serde(flatten)]
    key: Key<'a>,
    #[serde(flatten)]
    value: PairValue<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<LeaseId>,
    token: i64,
    /// A revision at which the key held the lock.
    revision: i64,
}

impl<'a> Holder<'a> {
    fn of(pair: &'a KeyValue, revision: i64, encoding: Encoding) -> Self {
        let (key, value) = (Key::of(&pair.key), PairValue::of(&pair.value, encoding));
        let (lease, token) = (LeaseId::of(pair.lease), pair.create_revision);
        Self { success: true, key, value, lease, token, revision }
    }
}

/// Handles `POST /lock/NAME`.
pub(super) async fn acquire(
    State(web): State<Web>,
    PathTail(name): PathTail,
    request: Request,
) -> Result<Response, ApiError> {
    let Params { lease } = query(request.uri())?;
    let wait = request::wait(request.uri())?;
    let Parsed { encoding, body, .. } = Parsed::of(&web, request).await?;
    let value = if body.is_empty() { body } else { kv::value_of(&body, encoding)? };
    let (member, name) = (&web.member, name.as_bytes());
    let claim = match locks::find(member, name, lease.0).await? {
        Some(claim) => claim,
        None => locks::enqueue(member, name, lease.0, value).await?,
    };
    let held = async {
        tokio::select! {
            held = locks::wait(member, &claim) => held,
            error = member.drained() => Err(error),
        }
    };
    if wait > Duration::ZERO
        && let Ok(held) = timeout(wait, held).await
        && held?.is_none()
    {
        let error = "the lease ended or left the queue during the wait; retry with a new lease";
        return Err(ApiError::not_found(error));
    }
    // This read is linearizable, so a partitioned member fails instead of reporting a busy lock.
    match locks::holder(member, name).await? {
        (revision, Some(pair)) if pair.key == claim.key => {
            Ok(response::json(StatusCode::OK, &Holder::of(&pair, revision, encoding)))
        }
        (_, Some(_) | None) => Err(ApiError::new(
            StatusCode::LOCKED,
            "another lease holds the lock; repeat the request, or leave the queue with DELETE",
        )),
    }
}

/// Handles `GET /lock/NAME`.
pub(super) async fn show(
    State(web): State<Web>,
    PathTail(name): PathTail,
    uri: Uri,
) -> Result<Response, ApiError> {
    let encoding = Encoding::of(&uri)?;
    let (revision, pair) = locks::holder(&web.member, name.as_bytes()).await?;
    let pair = pair.ok_or_else(|| ApiError::not_found("the lock has no holder"))?;
    Ok(response::of_read(&Holder::of(&pair, revision, encoding)))
}

/// Handles `DELETE /lock/NAME`.
pub(super) async fn release(
    State(web): State<Web>,
    PathTail(name): PathTail,
    request: Request,
) -> Result<Response, ApiError> {
    let session = idempotency::session(request.headers())?;
    let Params { lease } = query(request.uri())?;
    let key = locks::key(name.as_bytes(), lease.0);
    let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    match api::kv::delete_range(&web.member, session, delete).await?.deleted {
        0 => Err(ApiError::not_found("the lease neither holds the lock nor waits for it")),
        _ => Ok(response::done()),
    }
}
