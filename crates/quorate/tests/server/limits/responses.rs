//! Large and unread responses at a member with little memory.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::join_all;
use h2::Reason;
use quorate_client::{CompactOptions, PutOptions, TopicOptions};
use quorate_harness::clients::http::Request;
use quorate_harness::clients::rest::{call, connect, read};
use quorate_harness::process::WAIT_MAX;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request::{RequestRange, RequestTxn};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, RequestOp, TxnRequest};
use quorate_proto::v1::TakeRequest;
use quorate_proto::v1::queue_client::QueueClient;
use quorate_servers::Cluster;
use tokio::time::timeout;

/// Starts a member with 8 MiB for responses, and 4 MiB for compacted values.
async fn start(quota: &str) -> Cluster {
    let flag = format!("--quota-backend-bytes={quota}");
    let mut cluster = Cluster::new(1).with_flags(&[&flag]).with_memory_limit(128 << 20);
    cluster.start_all().await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_range_may_exceed_the_budget() {
    let cluster = start("-1").await;
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);
    for key in 0..9 {
        client.put(format!("k{key}"), vec![7; 1 << 20], PutOptions::new()).await.unwrap();
    }
    let request = Request::new("POST", "/v3/kv/range").body(r#"{"key":"aw==","range_end":"bA=="}"#);
    assert_eq!(member.send(&request).await.json()["count"], "9");
    let range = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let mut kv = KvClient::new(member.channel()).max_decoding_message_size(usize::MAX);
    assert_eq!(kv.range(range).await.unwrap().into_inner().kvs.len(), 9);
}

/// Kubernetes fills its caches in pages of 10,000 objects, whatever their size.
#[tokio::test(start_paused = true)]
async fn the_default_limit_allows_consecutive_ranges_above_64_mib() {
    let cluster = start("-1").await;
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

#[tokio::test(start_paused = true)]
async fn unread_responses_cannot_retain_compacted_values_without_a_limit() {
    let cluster = start("8000000").await;
    let member = &cluster.members[0];
    let client = connect(member.connect().await, 20_000).await;
    let writer = member.client(WAIT_MAX);
    let get = RangeRequest { key: "k".into(), ..Default::default() };
    let mut unread = Vec::new();
    for _ in 0..12 {
        let put = writer.put("k", vec![7; 1_400_000], PutOptions::new()).await.unwrap();
        let revision = put.header.unwrap().revision;
        writer.compact(revision, CompactOptions::new().physical()).await.unwrap();
        unread.push(call(&client, "KV/Range", get.clone()).await);
    }
    // The client opens no window, so the oldest stream ends only with its reset.
    let reset = async {
        loop {
            if let Err(error) = unread[0].data().await.unwrap() {
                return error.reason();
            }
        }
    };
    assert_eq!(timeout(WAIT_MAX, reset).await, Ok(Some(Reason::INTERNAL_ERROR)));
    drop(unread);
    let mut body = call(&client, "KV/Range", get).await;
    assert_eq!(read::<RangeResponse>(&mut body).await.unwrap().count, 1, "the connection stays");
}

#[tokio::test(start_paused = true)]
async fn a_small_take_does_not_wait_behind_unread_responses() {
    let cluster = start("-1").await;
    let member = &cluster.members[0];
    let worker = member.client(WAIT_MAX);
    let put = async |key| worker.put(format!("k{key}"), "", PutOptions::new()).await.unwrap();
    join_all((0..3000).map(put)).await;
    worker.create_topic("small", TopicOptions::new()).await.unwrap();
    worker.append("small", ["m"]).await.unwrap();

    // These responses exceed the budget, so some of the calls wait for memory.
    let slow = connect(member.connect().await, 0).await;
    let list = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let mut lists = pin!(join_all((0..40).map(|_| call(&slow, "KV/Range", list.clone()))));
    assert!(timeout(Duration::from_millis(100), &mut lists).await.is_err());

    let take = TakeRequest { topic: "small".into(), ..Default::default() };
    let mut queue = QueueClient::new(member.channel());
    let taken = timeout(Duration::from_millis(100), queue.take(take)).await.unwrap().unwrap();
    assert_eq!(taken.into_inner().messages.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn lists_above_the_budget_take_turns_unless_they_can_never_fit() {
    let cluster = start("-1").await;
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);
    let put = async |key| client.put(format!("k{key}"), "", PutOptions::new()).await.unwrap();
    join_all((0..300).map(put)).await;
    let range = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let op = |request| RequestOp { request: Some(request) };
    let reads = vec![op(RequestRange(range)); 100];
    let txn = TxnRequest { success: reads, ..Default::default() };
    let kv = KvClient::new(member.channel());
    let read = async |txn: TxnRequest| kv.clone().txn(txn).await;
    for response in join_all((0..3).map(|_| read(txn.clone()))).await {
        assert_eq!(response.unwrap().into_inner().responses.len(), 100);
    }
    let nested = op(RequestTxn(txn));
    let status = read(TxnRequest { success: vec![nested; 20], ..Default::default() }).await;
    assert!(status.unwrap_err().message().contains("exceeds this member's memory"));
}
