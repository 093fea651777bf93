//! `GET /cluster`: the statuses of all members, collected by this member.
//!
//! A dashboard therefore needs to reach only one member. Members that this member cannot reach
//! appear as down. The response is cached briefly, so the load on the other members does not grow
//! with the number of dashboards.
//!
//! The statuses travel over the peer connections, so a member needs no client credentials.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use quorate_proto::etcdserverpb::Member as MemberRecord;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::Shared;
use crate::common::initial_cluster::hex_id;
use crate::member::LocalMember;
use crate::rest::error::ApiError;
use crate::rest::response;

/// The peer call that requests a status. No protobuf message begins with a zero byte.
pub(crate) const STATUS_CALL: Bytes = Bytes::from_static(b"\0status");

/// The timeout for fetching another member's status.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

/// The lifetime of a cached response.
const AGE_MAX: Duration = Duration::from_millis(100);

/// The last response and its creation time. The lock is held during a refresh, so concurrent
/// requests share the result.
#[derive(Debug, Default)]
pub(crate) struct Cache(Mutex<Option<(Instant, Bytes)>>);

/// The response body.
#[derive(Serialize)]
struct Body {
    cluster: String,
    /// The id of the member that collected the statuses.
    #[serde(rename = "asked")]
    collected_by: String,
    members: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    id: String,
    name: String,
    client_urls: Vec<String>,
    peer_urls: Vec<String>,
    is_learner: bool,
    /// The member's unmodified `/status` response.
    status: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Handles `GET /cluster`, which needs no leader.
pub(crate) async fn show(State(shared): State<Arc<Shared>>) -> Result<Response, ApiError> {
    super::respond(&shared.member, &shared.cluster_bytes, || cached(&shared)).await
}

async fn cached(shared: &Shared) -> Result<Bytes, ApiError> {
    let mut last = shared.cluster.0.lock().await;
    Ok(match &*last {
        Some((made_at, bytes)) if made_at.elapsed() < AGE_MAX => bytes.clone(),
        Some(_) | None => {
            let bytes = Bytes::from(response::line_of(&gather(&shared.member).await?));
            *last = Some((Instant::now(), bytes.clone()));
            bytes
        }
    })
}

async fn gather(member: &Arc<LocalMember>) -> Result<Body, ApiError> {
    let members = member
        .members()
        .await
        .map_err(|error| ApiError::unavailable(format!("cannot read the membership: {error}")))?;
    let mut fetches = JoinSet::new();
    for record in members {
        let member = member.clone();
        fetches.spawn(async move {
            let status = match record.id == member.id {
                true => own_status(&member).await,
                false => fetch_status(&member, record.id).await,
            };
            row(record, status)
        });
    }
    let mut members = fetches.join_all().await;
    members.sort_unstable_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    Ok(Body { cluster: hex_id(member.cluster), collected_by: hex_id(member.id), members })
}

pub(crate) async fn own_status(member: &LocalMember) -> Result<Box<RawValue>, String> {
    let body = super::body(member).await.map_err(|failure| failure.text())?;
    Ok(to_raw_value(&body).expect("a status can be written as JSON"))
}

async fn fetch_status(member: &LocalMember, id: u64) -> Result<Box<RawValue>, String> {
    let reply = timeout(FETCH_TIMEOUT, member.node.call_large(id, STATUS_CALL)).await;
    let reply = reply.map_err(|_| format!("no response within {FETCH_TIMEOUT:?}"))?;
    let body = reply.map_err(|error| error.to_string())?;
    serde_json::from_slice(&body).map_err(|error| format!("the response is not JSON: {error}"))
}

fn row(record: MemberRecord, status: Result<Box<RawValue>, String>) -> Row {
    Row {
        id: hex_id(record.id),
        name: record.name,
        client_urls: record.client_ur_ls,
        peer_urls: record.peer_ur_ls,
        is_learner: record.is_learner,
        error: status.as_ref().err().cloned(),
        status: status.ok(),
    }
}
