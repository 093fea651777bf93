//! The requests with which a run prepares its cluster, and examines it between the faults.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, MemberAddRequest, MemberListRequest,
    MemberRemoveRequest, PutRequest, RangeRequest, StatusRequest,
};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::clients::{KEYS, KEYS_END, LEASE};
use super::host::peer_url;
use crate::load::ROOT_PASSWORD;

const TIMEOUT: Duration = Duration::from_secs(10);

/// The size and the number of the values in one megabyte of `--data`.
const VALUE_BYTES: usize = 100_000;
const VALUES_PER_MB: u32 = 10;

/// A connection to one member, as `root`. A call may be repeated after any error.
#[derive(Clone, Debug)]
pub(super) struct Admin(pub(super) Channel);

impl Admin {
    /// Enables users, and grants the lease that the clients renew.
    pub(super) async fn prepare(&self) -> Result<()> {
        let mut auth = AuthClient::new(self.0.clone());
        let root = || "root".to_owned();
        let password = ROOT_PASSWORD.to_owned();
        let user = AuthUserAddRequest { name: root(), password, ..AuthUserAddRequest::default() };
        once(auth.user_add(user)).await?;
        once(auth.role_add(AuthRoleAddRequest { name: root() })).await?;
        once(auth.user_grant_role(AuthUserGrantRoleRequest { user: root(), role: root() })).await?;
        once(auth.auth_enable(AuthEnableRequest {})).await?;

        let lease = LeaseGrantRequest { ttl: 3600, id: LEASE };
        once(LeaseClient::new(self.0.clone()).lease_grant(lease)).await
    }

    /// Stores one megabyte that cannot be compressed.
    pub(super) async fn store_megabyte(&self, megabyte: u16) -> Result<()> {
        for number in 0..VALUES_PER_MB {
            let mut value = vec![0; VALUE_BYTES];
            fastrand::Rng::new().fill(&mut value);
            let key = format!("data/{megabyte}/{number}").into();
            let put = PutRequest { key, value: value.into(), ..PutRequest::default() };
            call(KvClient::new(self.0.clone()).put(put)).await?;
        }
        Ok(())
    }

    /// Returns the number of complete megabytes that [`Self::store_megabyte`] has stored.
    pub(super) async fn megabytes(&self) -> Result<i64> {
        let key = "data/".into();
        let range_end = "data0".into();
        let range = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        let count = call(KvClient::new(self.0.clone()).range(range)).await?.count;
        Ok(count / i64::from(VALUES_PER_MB))
    }

    pub(super) async fn is_leader(&self) -> Result<bool> {
        let status = call(MaintenanceClient::new(self.0.clone()).status(StatusRequest {})).await?;
        Ok(status.header.is_some_and(|header| header.member_id == status.leader))
    }

    /// Returns the keys that the clients have written.
    pub(super) async fn keys(&self) -> Result<BTreeSet<Bytes>> {
        let key = KEYS.into();
        let range_end = KEYS_END.into();
        let range = RangeRequest { key, range_end, keys_only: true, ..RangeRequest::default() };
        let found = call(KvClient::new(self.0.clone()).range(range)).await?;
        Ok(found.kvs.into_iter().map(|pair| pair.key).collect())
    }

    /// Deletes the clients' keys before `end`, and the history before `revision`.
    pub(super) async fn free_space(&self, end: Bytes, revision: i64) -> Result<()> {
        let mut client = KvClient::new(self.0.clone());
        let delete = DeleteRangeRequest { key: KEYS.into(), range_end: end, prev_kv: false };
        call(client.delete_range(delete)).await?;
        once(client.compact(CompactionRequest { revision, physical: false })).await
    }

    /// Removes a member, and adds it again. etcd needs this before a member gets an empty disk.
    pub(super) async fn register_again(&self, member: usize) -> Result<()> {
        let mut client = ClusterClient::new(self.0.clone());
        let urls = vec![peer_url(member)];
        let list = call(client.member_list(MemberListRequest { linearizable: true })).await?;

        match list.members.iter().find(|listed| listed.peer_ur_ls == urls) {
            // A member has no name until it has started.
            Some(listed) if listed.name.is_empty() => return Ok(()),
            Some(listed) => {
                call(client.member_remove(MemberRemoveRequest { id: listed.id })).await?;
            }
            None => {}
        }
        call(client.member_add(MemberAddRequest { peer_ur_ls: urls, is_learner: false })).await?;
        Ok(())
    }
}

async fn call<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T> {
    Ok(timeout(TIMEOUT, call).await.context("the call timed out")??.into_inner())
}

/// Makes a call, and accepts the error of a repeated call whose first attempt was applied.
async fn once<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<()> {
    match timeout(TIMEOUT, call).await.context("the call timed out")? {
        Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::OutOfRange) => {
            Ok(())
        }
        result => Ok(result.map(drop)?),
    }
}
