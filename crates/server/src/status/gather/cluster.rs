//! `GET /cluster`: the statuses of all members, collected by this member, and their verdict.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::join_all;
use quorate_node::internal::NodeId;
use quorate_proto::etcdserverpb::Member as MemberRecord;
use serde::Serialize;

use crate::common::hex_id;
use crate::member::{Call, LocalMember};
use crate::rest::error::ApiError;
use crate::rest::response;
use crate::status::collect::Extent;
use crate::status::model::{ClusterStatus, Member};
use crate::status::verdict::Verdict;
use crate::status::{Shared, build_in_budget, collect, redaction};

/// The peer call that requests a status. No protobuf message begins with a zero byte.
pub(crate) const STATUS_CALL: Bytes = Bytes::from_static(b"\0status");

/// The response body.
#[derive(Serialize)]
struct Body<'a> {
    #[serde(flatten)]
    cluster: &'a ClusterStatus,
    verdict: Verdict,
}

/// Handles `GET /cluster`, which needs no leader.
pub(crate) async fn show(
    State(shared): State<Arc<Shared>>,
    call: Call,
) -> Result<Response, ApiError> {
    let build = || async {
        let body = shared.cluster.get(0, collect_all(&shared.member)).await?;
        Ok(Bytes::clone(&body))
    };

    let body = build_in_budget(&call, &shared.cluster_bytes, build).await?;
    redaction::redact(&call, body).await
}

/// Answers [`STATUS_CALL`] with this member's unredacted status.
pub(crate) async fn answer(member: &LocalMember) -> Option<Bytes> {
    let status = collect::status(member, Extent::Bounded).await.ok()?;
    Some(response::line_of(&status).into())
}

/// Returns the body with the statuses of all members. Fails only if the membership is unknown.
async fn collect_all(member: &LocalMember) -> Result<Bytes, ApiError> {
    let records = member
        .members()
        .await
        .map_err(|error| ApiError::unavailable(format!("cannot read the membership: {error}")))?;

    // The calls run concurrently, so that the timeouts of unreachable members do not add up.
    let mut members = join_all(records.into_iter().map(|record| row(member, record))).await;
    complete_names(&mut members);
    members.sort_unstable_by(|one, other| (&one.name, &one.id).cmp(&(&other.name, &other.id)));

    let cluster = ClusterStatus {
        cluster: hex_id(member.identity.cluster),
        collected_by: hex_id(member.identity.id),
        members,
    };
    Ok(response::line_of(&Body { verdict: Verdict::of(&cluster), cluster: &cluster }).into())
}

/// Names the members that this one knows only by their ids. A member that responds knows its own
/// name. Before its first start, only the member that has added it does.
fn complete_names(members: &mut [Member]) {
    let mut names = BTreeMap::new();
    for status in members.iter().filter_map(Member::status) {
        names.extend(status.added_names.clone());
    }

    for member in members.iter_mut().filter(|member| member.name == member.id) {
        let own_name = member.status().map(|status| status.name.clone());
        if let Some(name) = own_name.or_else(|| names.remove(&member.id)) {
            member.name = name;
        }
    }
}

/// Requests the status of one member, which may be this one.
async fn row(member: &LocalMember, record: MemberRecord) -> Member {
    let status = if record.id == member.identity.id {
        collect::status(member, Extent::Bounded).await.map_err(ApiError::text)
    } else {
        super::ask(member, record.id, STATUS_CALL).await
    };

    Member {
        id: hex_id(record.id),
        // Before the cluster is founded, only the settings have the names.
        name: member.data.names.of(NodeId::new(record.id)),
        client_urls: record.client_ur_ls,
        peer_urls: record.peer_ur_ls,
        is_learner: record.is_learner,
        awaits_promotion: member.awaits_promotion(record.id).await,
        is_unlisted: false,
        error: status.as_ref().err().cloned(),
        status: status.ok(),
    }
}
