//! The task that supplies the body of `GET /members` at the peer URL, in etcd's format.

use std::sync::Arc;

use quorate_proto::etcdserverpb::Member as MemberRecord;
use serde::Serialize;

use crate::member::LocalMember;
use crate::rest::response;

/// One member. As in etcd, empty fields are omitted.
#[derive(Serialize)]
struct Row {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(rename = "clientURLs", skip_serializing_if = "Vec::is_empty")]
    client_urls: Vec<String>,
}

impl From<MemberRecord> for Row {
    fn from(record: MemberRecord) -> Self {
        Self {
            id: record.id,
            peer_urls: record.peer_ur_ls,
            is_learner: record.is_learner,
            name: record.name,
            client_urls: record.client_ur_ls,
        }
    }
}

/// Answers one request at a time, until the node stops. The answers need no leader.
pub(crate) async fn run(member: Arc<LocalMember>) {
    let mut requests = member.node.accept_member_requests();
    while let Some(request) = requests.recv().await {
        let Ok(records) = member.members().await else { return };
        let rows: Vec<_> = records.into_iter().map(Row::from).collect();
        request.send(response::line_of(&rows).into()).ok();
    }
}
