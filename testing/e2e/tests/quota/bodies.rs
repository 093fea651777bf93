//! Large requests and responses on a member with little memory.

use bytes::Bytes;
use quorate_client::PutOptions;
use quorate_cluster::Cluster;
use quorate_cluster::clients::http::Request;
use quorate_cluster::process::{Process, WAIT_MAX};
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{MemberAddRequest, RangeRequest, RequestOp, TxnRequest};
use quorate_proto::v1::AppendRequest;
use quorate_proto::v1::queue_client::QueueClient;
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
    let add = MemberAddRequest { peer_ur_ls: vec![String::new(); 100_000], is_learner: true };
    let status = ClusterClient::new(member.channel()).member_add(add).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted);
    let growth = checked_peak(member).saturating_sub(before);
    assert!(growth < 30, "the member grew by {growth} MB");
}

#[tokio::test]
async fn a_range_may_exceed_the_budget() {
    let cluster = start();
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);
    for key in 0..9 {
        client.put(format!("k{key}"), vec![7; 1 << 20], PutOptions::new()).await.unwrap();
    }
    let request = Request::new("POST", "/v3/kv/range").body(r#"{"key":"aw==","range_end":"bA=="}"#);
    assert_eq!(request.send(member.client_port).unwrap().json()["count"], "9");
    let range = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let mut kv = KvClient::new(member.channel()).max_decoding_message_size(usize::MAX);
    assert_eq!(kv.range(range).await.unwrap().into_inner().kvs.len(), 9);
}

/// Kubernetes fills its caches in pages of 10,000 objects, whatever their size.
#[tokio::test]
async fn the_default_limit_allows_consecutive_ranges_above_64_mib() {
    let cluster = start();
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);
    for key in 0..80 {
        client.put(format!("k{key}"), vec![7; 900_000], PutOptions::new()).await.unwrap();
    }
    let key = "k".into();
    let range_end = "l".into();
    let range = RangeRequest { key, range_end, limit: 10_000, ..Default::default() };
    let mut kv = KvClient::new(member.channel()).max_decoding_message_size(usize::MAX);
    for _ in 0..3 {
        assert_eq!(kv.range(range.clone()).await.unwrap().into_inner().kvs.len(), 80);
    }
}
