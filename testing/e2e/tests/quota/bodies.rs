//! Large requests on a member with little memory.

use bytes::Bytes;
use quorate_harness::Cluster;
use quorate_harness::process::Process;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{MemberAddRequest, RequestOp, TxnRequest};
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{AppendRequest, TransactRequest};
use tonic::Code;

use crate::memory::checked_peak;

/// Starts a member with a budget of 8 MiB for bodies.
fn start() -> Cluster {
    let mut cluster = Cluster::new(1);
    let member = &mut cluster.members[0];
    let mut command = member.command();
    command.arg("--quota-backend-bytes=-1").env("QUORATE_MEMORY_LIMIT", (128 << 20).to_string());
    member.process = Some(Process::spawn(&mut command));
    member.wait_until_ready();
    cluster
}

#[tokio::test]
async fn long_lists_are_rejected_before_they_are_decoded() {
    let cluster = start();
    let member = &cluster.members[0];
    let before = checked_peak(member);
    let txn = TxnRequest { success: vec![RequestOp::default(); 500_000], ..Default::default() };
    let status = KvClient::new(member.channel()).txn(txn).await.unwrap_err();
    assert_eq!(status.message(), "etcdserver: too many operations in txn request");
    let messages = vec![Bytes::new(); 1_000_000];
    let append = AppendRequest { topic: "t".into(), messages, delay_ms: 0 };
    let status = QueueClient::new(member.channel()).append(append).await.unwrap_err();
    assert!(status.message().contains("too many messages"), "{status}");
    let appends = vec![AppendRequest::default(); 1_000_000];
    let transact = TransactRequest { appends, ..Default::default() };
    let status = QueueClient::new(member.channel()).transact(transact).await.unwrap_err();
    assert!(status.message().contains("too many operations on topics"), "{status}");
    let add = MemberAddRequest { peer_ur_ls: vec![String::new(); 100_000], is_learner: true };
    let status = ClusterClient::new(member.channel()).member_add(add).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted);
    let growth = checked_peak(member).saturating_sub(before);
    assert!(growth < 30, "the member grew by {growth} MiB");
}
