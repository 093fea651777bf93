//! `GET /cluster`: the statuses of all members, collected by this member.
//!
//! A dashboard therefore needs to reach only one member. Members that this member cannot reach
//! appear as down. The response is cached briefly, so the load on the other members does not grow
//! with the number of dashboards.

use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use quorate_proto::etcdserverpb::Member as MemberRecord;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::fetch;
use crate::http::Web;
use crate::http::error::ApiError;
use crate::http::response::Retryable;
use crate::server::initial_cluster::hex_id;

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
pub(crate) async fn show(State(web): State<Web>) -> Result<Response, ApiError> {
    let mut last = web.cluster_cache.0.lock().await;
    let bytes = match &*last {
        Some((made_at, bytes)) if made_at.elapsed() < AGE_MAX => bytes.clone(),
        Some(_) | None => {
            let body = gather(&web).await?;
            let mut bytes = serde_json::to_vec(&body).expect("a response serializes to JSON");
            bytes.push(b'\n');
            let bytes = Bytes::from(bytes);
            *last = Some((Instant::now(), bytes.clone()));
            bytes
        }
    };
    drop(last);
    let json = HeaderValue::from_static("application/json");
    let mut response = (StatusCode::OK, [(header::CONTENT_TYPE, json)], bytes).into_response();
    response.extensions_mut().insert(Retryable);
    Ok(response)
}

async fn gather(web: &Web) -> Result<Body, ApiError> {
    let member = &web.member;
    let members = member.members().await.map_err(|status| {
        ApiError::unavailable(format!("cannot read the membership: {}", status.message()))
    })?;
    let mut fetches = JoinSet::new();
    for record in members {
        let own = (record.id == member.id).then(|| web.clone());
        fetches.spawn(async move {
            let status = match own {
                Some(web) => own_status(&web).await,
                None => fetch_status(&record).await,
            };
            row(record, status)
        });
    }
    let mut members = fetches.join_all().await;
    members.sort_unstable_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    Ok(Body { cluster: hex_id(member.cluster), collected_by: hex_id(member.id), members })
}

async fn own_status(web: &Web) -> Result<Box<RawValue>, String> {
    let body = super::body(web).await.map_err(|failure| failure.text())?;
    Ok(to_raw_value(&body).expect("a status can be written as JSON"))
}

/// Fetches another member's status, trying each of its client URLs in turn.
async fn fetch_status(record: &MemberRecord) -> Result<Box<RawValue>, String> {
    let mut causes = Vec::new();
    for url in &record.client_ur_ls {
        let url = format!("{}/status", url.trim_end_matches('/'));
        match fetch(&url, FETCH_TIMEOUT).await {
            Ok(body) => match status_of(record.id, &body) {
                Ok(status) => return Ok(status),
                Err(cause) => causes.push(format!("{url}: {cause}")),
            },
            Err(error) => causes.push(error.to_string()),
        }
    }
    match causes.is_empty() {
        true => Err("the member has not published its client URLs yet".to_owned()),
        false => Err(causes.join(", ")),
    }
}

/// Parses a status and checks that it belongs to member `id`. An advertised `localhost` URL may
/// lead to a different member.
fn status_of(id: u64, body: &[u8]) -> Result<Box<RawValue>, String> {
    #[derive(Deserialize)]
    struct IdOnly {
        id: String,
    }
    let IdOnly { id: found } = serde_json::from_slice(body)
        .map_err(|error| format!("the response is not a member status: {error}"))?;
    if found != hex_id(id) {
        return Err(format!("this URL belongs to member {found}; check --advertise-client-urls"));
    }
    serde_json::from_slice(body).map_err(|error| format!("the response is not JSON: {error}"))
}

fn row(record: MemberRecord, status: Result<Box<RawValue>, String>) -> Row {
    let (status, error) = match status {
        Ok(status) => (Some(status), None),
        Err(error) => (None, Some(error)),
    };
    Row {
        id: hex_id(record.id),
        name: record.name,
        client_urls: record.client_ur_ls,
        peer_urls: record.peer_ur_ls,
        is_learner: record.is_learner,
        status,
        error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_must_belong_to_the_expected_member() {
        let status = br#"{"role":"Leader","id":"1f","term":2.0}"#;
        let kept = status_of(0x1f, status).unwrap();
        assert_eq!(kept.get().as_bytes(), status, "the status is unchanged");
        let other = status_of(0x2f, status).unwrap_err();
        assert!(other.contains("this URL belongs to member 1f"), "{other}");
        for noise in [&b"{}"[..], b"[1]", b"{\"id\":\"1f\"} x", b"<html>"] {
            assert!(status_of(0x1f, noise).unwrap_err().contains("not a member status"));
        }
    }

    #[tokio::test]
    async fn an_unreachable_member_is_reported_with_the_cause() {
        let mut record = MemberRecord { id: 1, ..MemberRecord::default() };
        assert!(fetch_status(&record).await.unwrap_err().contains("not published"));
        record.client_ur_ls = vec!["http://127.0.0.1:1/".into(), "nonsense".into()];
        let cause = fetch_status(&record).await.unwrap_err();
        assert!(cause.contains("127.0.0.1:1: Connection refused"), "{cause}");
        assert!(cause.contains(", \"nonsense/status\" is not a valid URL"), "{cause}");
    }
}
