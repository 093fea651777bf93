//! The requests of a run that changes the members: etcd's `member` commands, and the *ballast*.
//!
//! The ballast is a set of large values that never change. It lengthens each download, and reaches
//! later members only through value files.

use anyhow::{Result, ensure};
use fastrand::Rng;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
};
use quorate_proto::v1::TransactRequest;
use tokio::time::timeout;

use super::transfers::Attempt;
use super::{Load, REQUEST_TIMEOUT};

/// The number of values in the ballast, and the size of each.
pub(crate) const BALLAST_VALUES: u64 = 8;
const BALLAST_VALUE_BYTES: usize = 256 << 10;

/// A request that changes the membership.
#[derive(Clone, Debug)]
pub(crate) enum MemberCommand {
    Add { peer_url: String, is_learner: bool },
    Promote { id: u64 },
    Update { id: u64, peer_url: String },
    Remove { id: u64 },
}

impl MemberCommand {
    /// Returns true if a list of the members shows the effect of this command.
    pub(crate) fn is_applied(&self, members: &[Member]) -> bool {
        let mut members = members.iter();
        match self {
            Self::Add { peer_url, .. } | Self::Update { peer_url, .. } => {
                members.any(|member| member.peer_ur_ls.contains(peer_url))
            }
            Self::Promote { id } => members.any(|member| member.id == *id && !member.is_learner),
            Self::Remove { id } => members.all(|member| member.id != *id),
        }
    }
}

impl Load {
    /// Sends a command to `member` once.
    pub(crate) async fn send_command(&self, member: usize, command: &MemberCommand) -> Result<()> {
        let mut client = ClusterClient::new(self.connections[member].clone());
        let call = async {
            match command.clone() {
                MemberCommand::Add { peer_url, is_learner } => {
                    let request = MemberAddRequest { peer_ur_ls: vec![peer_url], is_learner };
                    client.member_add(request).await.map(drop)
                }
                MemberCommand::Promote { id } => {
                    client.member_promote(MemberPromoteRequest { id }).await.map(drop)
                }
                MemberCommand::Update { id, peer_url } => {
                    let request = MemberUpdateRequest { id, peer_ur_ls: vec![peer_url] };
                    client.member_update(request).await.map(drop)
                }
                MemberCommand::Remove { id } => {
                    client.member_remove(MemberRemoveRequest { id }).await.map(drop)
                }
            }
        };
        Ok(timeout(REQUEST_TIMEOUT, call).await??)
    }

    /// Returns the members after a linearizable read, if `member` answers.
    pub(crate) async fn list_members(&self, member: usize) -> Option<Vec<Member>> {
        let mut client = ClusterClient::new(self.connections[member].clone());
        let call = client.member_list(MemberListRequest { linearizable: true });
        let Ok(Ok(response)) = timeout(REQUEST_TIMEOUT, call).await else { return None };
        Some(response.into_inner().members)
    }

    /// Tries to write one value of the ballast, and returns true if a member has acknowledged it.
    pub(crate) async fn write_ballast(&self, number: u64) -> bool {
        let put = request_op::Request::RequestPut(ballast(number));
        let success = vec![RequestOp { request: Some(put) }];
        let txn = TxnRequest { success, ..TxnRequest::default() };

        // A plain put would create a revision that the history cannot explain.
        let request = TransactRequest { txn: Some(txn), ..TransactRequest::default() };
        self.transact(request).await == Attempt::Applied
    }

    /// Returns true if `member` serves the whole ballast from its own state. Fails if a value is
    /// wrong.
    pub(crate) async fn has_ballast(&self, member: usize) -> Result<bool> {
        let mut client = KvClient::new(self.connections[member].clone());
        for number in 0..BALLAST_VALUES {
            let key = ballast_key(number).into();
            let request = RangeRequest { key, serializable: true, ..RangeRequest::default() };
            let call = timeout(REQUEST_TIMEOUT, client.range(request));
            let Ok(Ok(response)) = call.await else { return Ok(false) };
            let Some(pair) = response.into_inner().kvs.pop() else { return Ok(false) };

            let is_intact = pair.value == ballast(number).value;
            ensure!(is_intact, "{} has a wrong value", ballast_key(number));
        }
        Ok(true)
    }
}

fn ballast_key(number: u64) -> String {
    format!("ballast/{number}")
}

/// Returns the put of one value. Its bytes are random, because value files are compressed.
fn ballast(number: u64) -> PutRequest {
    let mut value = vec![0; BALLAST_VALUE_BYTES];
    Rng::with_seed(number).fill(&mut value);
    PutRequest { key: ballast_key(number).into(), value: value.into(), ..PutRequest::default() }
}
