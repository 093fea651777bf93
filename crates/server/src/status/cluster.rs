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
use crate::member::{Call, LocalMember};
use crate::rest::error::ApiError;
use crate::rest::response;

/// The peer call that requests a status. No protobuf message begins with a zero byte.
pub(crate) const STATUS_CALL: Bytes = Bytes::from_static(b"\0status");

/// The timeout for fetching another member's status.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

/// The lifetime of a cached response.
const AGE_MAX: Duration = Duration::from_millis(100);

/// The cache of the last response.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    /// The lock is held during a refresh, so concurrent requests share the result.
    latest: Mutex<Option<CachedBody>>,
}

#[derive(Debug)]
struct CachedBody {
    bytes: Bytes,
    created_at: Instant,
}

/// The response body.
#[derive(Serialize)]
struct Body {
    cluster: String,
    /// The id of the member that collected the statuses.
    #[serde(rename = "asked")]
    collected_by: String,
    members: Vec<Row>,
}

/// One member, with its status or the reason why that is missing.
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
pub(crate) async fn show(
    State(shared): State<Arc<Shared>>,
    call: Call,
) -> Result<Response, ApiError> {
    super::respond(&call, &shared.cluster_bytes, || cached(&shared)).await
}

/// Returns the cached body, and refreshes it first if it is older than [`AGE_MAX`].
async fn cached(shared: &Shared) -> Result<Bytes, ApiError> {
    let mut latest = shared.cluster.latest.lock().await;
    if let Some(cached) = &*latest
        && cached.created_at.elapsed() < AGE_MAX
    {
        return Ok(cached.bytes.clone());
    }

    let body = gather(&shared.member).await?;
    let bytes = Bytes::from(response::line_of(&body));

    *latest = Some(CachedBody { bytes: bytes.clone(), created_at: Instant::now() });
    Ok(bytes)
}

/// Collects the statuses of all members. Fails only if the membership cannot be read.
async fn gather(member: &Arc<LocalMember>) -> Result<Body, ApiError> {
    let records = member
        .members()
        .await
        .map_err(|error| ApiError::unavailable(format!("cannot read the membership: {error}")))?;

    // The fetches run concurrently, so that the timeouts of unreachable members do not add up.
    let mut fetches = JoinSet::new();
    for record in records {
        let member = member.clone();
        fetches.spawn(async move {
            let status = if record.id == member.identity.id {
                own_status(&member).await
            } else {
                fetch_status(&member, record.id).await
            };
            row(record, status)
        });
    }

    // The rows arrive in the order of their completion.
    let mut members = fetches.join_all().await;
    members.sort_unstable_by(|one, other| (&one.name, &one.id).cmp(&(&other.name, &other.id)));

    Ok(Body {
        cluster: hex_id(member.identity.cluster),
        collected_by: hex_id(member.identity.id),
        members,
    })
}

/// Returns this member's unredacted status as JSON, or the text of the error.
pub(crate) async fn own_status(member: &LocalMember) -> Result<Box<RawValue>, String> {
    let body = super::body(member).await.map_err(ApiError::text)?;
    Ok(to_raw_value(&body).expect("a status can be written as JSON"))
}

/// Requests the status of another member. Fails after [`FETCH_TIMEOUT`].
async fn fetch_status(member: &LocalMember, id: u64) -> Result<Box<RawValue>, String> {
    let body = match timeout(FETCH_TIMEOUT, member.node.call_large(id, STATUS_CALL)).await {
        Ok(Ok(body)) => body,
        Ok(Err(error)) => return Err(error.to_string()),
        Err(_) => return Err(format!("no response within {FETCH_TIMEOUT:?}")),
    };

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
