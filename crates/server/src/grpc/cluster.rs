//! etcd's Cluster service, which lists and changes the membership. Any member accepts changes, and
//! its node forwards them to the leader.
//!
//! A new voter starts as a learner and is promoted automatically once it has caught up. Until then
//! it cannot delay commits.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use quorate_auth::Access;
use quorate_node::{Change, NodeId};
use quorate_proto::etcdserverpb::cluster_server::Cluster;
use quorate_proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, ResponseHeader,
};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::error;
use crate::common::initial_cluster::{check_url, hex_id};
use crate::member::LocalMember;
use crate::member::auth::audit;
use crate::metrics::slow::{Part, Span};

#[derive(Clone, Debug)]
pub(crate) struct ClusterService {
    member: Arc<LocalMember>,
}

impl ClusterService {
    pub(crate) fn new(member: Arc<LocalMember>) -> Self {
        Self { member }
    }

    /// Requests a membership change and waits until it completes.
    async fn change(&self, id: NodeId, change: Change) -> Result<(), Status> {
        audit::record_target("member", &hex_id(id.value()));
        // The change does not pass the state machine, so this check needs the current state.
        self.member.await_permissions().await?;
        self.member.authorize_read(Access::Admin).await?;
        let _span = Span::of(Part::Log);
        let is_removal = matches!(change, Change::Remove { .. });
        match timeout(self.member.request_timeout, self.member.node.change(change)).await {
            Ok(changed) => changed.map_err(|error| error::of_change(&error, is_removal)),
            Err(_) => Err(error::timed_out()),
        }
    }

    /// Returns a response header. As in etcd, membership responses carry no revision.
    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: 0, ..self.member.header(0) })
    }
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn member_add(
        &self,
        request: Request<MemberAddRequest>,
    ) -> Result<Response<MemberAddResponse>, Status> {
        let MemberAddRequest { peer_ur_ls, is_learner } = request.into_inner();
        let urls = peer_urls(peer_ur_ls)?;
        let id = random_id(&urls);
        let (node_id, promote) = (NodeId::new(id), !is_learner);
        self.change(node_id, Change::Add { id: node_id, urls, promote }).await?;
        let members = self.member.members().await?;
        let member = members.iter().find(|member| member.id == id).cloned();
        Ok(Response::new(MemberAddResponse { header: self.header(), member, members }))
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        let id = NodeId::new(request.into_inner().id);
        self.change(id, Change::Remove { id }).await?;
        let members = self.member.members().await?;
        Ok(Response::new(MemberRemoveResponse { header: self.header(), members }))
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Result<Response<MemberUpdateResponse>, Status> {
        let MemberUpdateRequest { id, peer_ur_ls } = request.into_inner();
        let urls = peer_urls(peer_ur_ls)?;
        self.change(NodeId::new(id), Change::Update { id: NodeId::new(id), urls }).await?;
        let members = self.member.members().await?;
        Ok(Response::new(MemberUpdateResponse { header: self.header(), members }))
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        let id = NodeId::new(request.into_inner().id);
        self.change(id, Change::Promote { id }).await?;
        let members = self.member.members().await?;
        Ok(Response::new(MemberPromoteResponse { header: self.header(), members }))
    }

    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        if request.into_inner().linearizable {
            self.member.linearize().await?;
        }
        let members = self.member.members().await?;
        self.member.authorize_read(Access::AnyUser).await?;
        Ok(Response::new(MemberListResponse { header: self.header(), members }))
    }
}

/// Validates, sorts and deduplicates a member's peer URLs.
fn peer_urls(urls: Vec<String>) -> Result<Vec<String>, Status> {
    let mut urls: Vec<_> = urls.iter().map(|url| url.trim_end_matches('/').to_owned()).collect();
    urls.sort();
    urls.dedup();
    if urls.is_empty() || urls.iter().any(|url| check_url(url).is_err()) {
        return Err(error::bad_urls());
    }
    Ok(urls)
}

/// Returns a random non-zero id for a new member.
fn random_id(urls: &[String]) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    // The keys of the standard library's hasher come from the operating system.
    RandomState::new().hash_one((now, std::process::id(), urls)).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_sorted_deduplicated_and_validated() {
        let urls = |urls: &[&str]| peer_urls(urls.iter().map(|&url| url.to_owned()).collect());
        let kept = urls(&["http://h:2/", "http://h:1", "http://h:2"]).unwrap();
        assert_eq!(kept, ["http://h:1", "http://h:2"]);
        for bad in [&[][..], &["h:1"], &["http://h:1", "http://h"]] {
            let status = urls(bad).unwrap_err();
            assert_eq!(status.message(), "etcdserver: given member URLs are invalid");
        }
    }
}
