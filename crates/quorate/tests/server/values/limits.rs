//! Requests that need more values from files than a member can afford.

use quorate_client::{DeleteOptions, Error, PutOptions, WatchOptions};
use quorate_harness::clients::http;
use quorate_harness::process::WAIT_MAX;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request::{RequestPut, RequestRange};
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{AppendRequest, CreateTopicRequest, TransactRequest};
use quorate_servers::Cluster;
use quorate_servers::values::{key, start_filled};

/// The lowest memory limit of a member.
const MEMORY_BYTES: u64 = 128 << 20;

/// Returns a transaction that repeats a read of all keys.
fn reads(count: usize, limit: i64) -> TransactRequest {
    let all = RangeRequest { key: "k".into(), range_end: "l".into(), limit, ..Default::default() };
    let success = vec![RequestOp { request: Some(RequestRange(all)) }; count];
    let txn = TxnRequest { success, ..TxnRequest::default() };
    TransactRequest { txn: Some(txn), ..TransactRequest::default() }
}

/// Only an entry can occupy apply, or add to the sessions and the backup.
#[tokio::test(start_paused = true)]
async fn a_transaction_without_a_change_needs_no_entry() {
    let (cluster, _) = start_filled(1).await;
    let member = &cluster.members[0];
    let before = member.status().await.unwrap().raft_index;

    for read in [reads(2, 1), TransactRequest::default()] {
        let mut request = tonic::Request::new(read);
        request.metadata_mut().insert("quorate-request", "1-1".parse().unwrap());
        let response = QueueClient::new(member.channel()).transact(request).await.unwrap();
        assert!(response.into_inner().txn.unwrap().succeeded);
    }

    let request = http::Request::new("POST", "/txn").header("Content-Type", "application/json");
    let request = request.body(r#"{"then":[{"get":{"prefix":"none"}}]}"#);
    assert_eq!(member.send(&request).await.status, 200);
    assert_eq!(member.status().await.unwrap().raft_index, before);
}

/// In etcd's `Txn`, a transaction with only comparisons is serializable.
#[tokio::test(start_paused = true)]
async fn a_transaction_without_a_change_needs_a_quorum() {
    let mut cluster = Cluster::start(2).await;
    cluster.members[1].stop().await;

    let mut queue = QueueClient::new(cluster.members[0].channel());
    let refusal = queue.transact(TransactRequest::default()).await.unwrap_err();
    assert_eq!(refusal.code(), tonic::Code::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn a_reply_above_the_memory_is_refused_whatever_its_transaction_changes() {
    let (cluster, _) = start_filled(1).await;
    let mut cluster = cluster.with_memory_limit(MEMORY_BYTES);
    cluster.restart_all().await;

    let mut queue = QueueClient::new(cluster.members[0].channel());
    queue.create_topic(CreateTopicRequest { topic: "t".into(), settings: None }).await.unwrap();

    // These 200 MB are within the limit on the steps.
    let read = reads(50, 0);
    let send = AppendRequest { topic: "t".into(), messages: vec!["m".into()], delay_ms: 0 };
    let with_send = TransactRequest { appends: vec![send], ..read.clone() };

    let put = RequestPut(PutRequest { key: "other".into(), ..PutRequest::default() });
    let mut with_put = read.clone();
    with_put.txn.as_mut().unwrap().success.push(RequestOp { request: Some(put) });

    for request in [read, with_send, with_put] {
        let refusal = queue.transact(request).await.map(drop).unwrap_err();
        assert!(refusal.message().contains("free memory"), "{refusal}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sort_by_value_is_refused_if_its_range_exceeds_the_memory() {
    let mut cluster = Cluster::new(1).with_memory_limit(MEMORY_BYTES);
    cluster.start_all().await;
    let client = cluster.members[0].client(WAIT_MAX);
    for number in 0..135 {
        client.put(key(number), vec![0; 1_000_000], PutOptions::new()).await.unwrap();
    }

    let all = RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Value.into(),
        keys_only: true,
        limit: 1,
        ..RangeRequest::default()
    };
    let success = vec![RequestOp { request: Some(RequestRange(all.clone())) }];
    let txn = TxnRequest { success, ..TxnRequest::default() };

    let mut kv = KvClient::new(cluster.members[0].channel());
    for refusal in [kv.range(all.clone()).await.unwrap_err(), kv.txn(txn).await.unwrap_err()] {
        assert!(refusal.message().contains("free memory"), "{refusal}");
    }

    // These values exceed the budget for responses, but fit into the memory.
    let part = RangeRequest { range_end: key(10).into(), ..all };
    assert_eq!(kv.range(part).await.unwrap().into_inner().count, 10);
}

#[tokio::test(start_paused = true)]
async fn a_watcher_ends_as_compacted_at_a_revision_above_the_memory() {
    let mut cluster = Cluster::new(1).with_memory_limit(MEMORY_BYTES);
    cluster.start_all().await;
    let client = cluster.members[0].client(WAIT_MAX);
    for number in 0..135 {
        client.put(key(number), vec![0; 1_000_000], PutOptions::new()).await.unwrap();
    }

    let mut watcher = client.watch("k", WatchOptions::new().prefix().prev_kv()).await.unwrap();
    client.delete("k", DeleteOptions::new().prefix()).await.unwrap();
    let outcome = watcher.next().await.map(drop);
    assert!(matches!(outcome, Err(Error::Compacted { .. })), "{outcome:?}");
}
