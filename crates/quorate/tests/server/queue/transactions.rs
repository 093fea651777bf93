//! Transactions over keys and topics.

use quorate_client::RangeOptions;
use quorate_proto::ErrorKind;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request::RequestPut;
use quorate_proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};
use quorate_proto::v1::{AckRequest, AppendRequest, Message, TopicSettings, TransactRequest};
use quorate_servers::Cluster;
use tokio::time::sleep;

use super::calls::{Calls, NEVER_MS, failure, stamped};
use super::waits::ARRIVAL;

/// A cluster with one job in the topic `in`, and the empty topic `out`.
struct Pipeline {
    cluster: Cluster,
    input: Calls,
    output: Calls,
}

impl Pipeline {
    async fn start(size: usize) -> Self {
        let cluster = Cluster::start(size).await;
        let small = TopicSettings { max_bytes: Some(10), ..TopicSettings::default() };
        let input = Calls::create(&cluster.members[0], "in", TopicSettings::default()).await;
        let output = Calls::create(&cluster.members[size - 1], "out", small).await;

        input.send("job", 0).await.unwrap();
        Self { cluster, input, output }
    }

    /// Returns the number of writes to the key `result`.
    async fn results(&self) -> i64 {
        let range = self.cluster.client(0).get("result", RangeOptions::new()).await.unwrap();
        range.kvs.first().map_or(0, |pair| pair.version)
    }
}

fn store_result() -> RequestOp {
    let put = PutRequest { key: "result".into(), ..PutRequest::default() };
    RequestOp { request: Some(RequestPut(put)) }
}

/// Returns the transaction that stores a result, acknowledges its job, and sends the next one.
fn finish(job: &Message, next: &'static str) -> TransactRequest {
    let ack = AckRequest { topic: "in".into(), deliveries: vec![job.delivery] };
    let append = AppendRequest { topic: "out".into(), messages: vec![next.into()], delay_ms: 0 };
    let txn = TxnRequest { success: vec![store_result()], ..TxnRequest::default() };
    TransactRequest { txn: Some(txn), acks: vec![ack], appends: vec![append] }
}

#[tokio::test(start_paused = true)]
async fn only_the_consumer_with_the_valid_delivery_stores_its_result() {
    let pipeline = Pipeline::start(3).await;
    let output = pipeline.output.clone();
    let next_worker = tokio::spawn(async move { output.take(0).await });
    sleep(ARRIVAL).await;

    let lost = pipeline.input.take(100).await;
    let valid = pipeline.input.take(NEVER_MS).await;
    let mut queue = pipeline.input.client();
    assert_eq!(
        failure(&queue.transact(finish(&lost, "lost")).await),
        Some(ErrorKind::DeliveryLost)
    );

    let response = queue.transact(finish(&valid, "next")).await.unwrap().into_inner();
    let header = response.txn.unwrap().header.unwrap();
    assert_eq!((header.revision, header.member_id), (2, pipeline.cluster.members[0].id));
    assert_eq!(response.appends[0].first_id, 1);

    assert_eq!(next_worker.await.unwrap().body, "next");
    assert_eq!(pipeline.results().await, 1);
    assert_eq!(pipeline.input.show().await.total_bytes, 0);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_that_fails_in_one_part_changes_nothing() {
    let pipeline = Pipeline::start(1).await;
    let job = pipeline.input.take(NEVER_MS).await;
    let mut queue = pipeline.input.client();

    let too_large = finish(&job, "more than ten bytes");
    assert_eq!(failure(&queue.transact(too_large).await), Some(ErrorKind::TopicFull));

    let mut invalid = finish(&job, "next");
    invalid.txn.as_mut().unwrap().success.push(store_result());
    assert_eq!(failure(&queue.transact(invalid).await), Some(ErrorKind::DuplicateKey));

    let target_union = Some(TargetUnion::Version(7));
    let compare = Compare { key: "result".into(), target_union, ..Compare::default() };
    let mut conditional = finish(&job, "next");
    conditional.txn.as_mut().unwrap().compare.push(compare);
    let response = queue.transact(conditional).await.unwrap().into_inner();
    assert!(!response.txn.unwrap().succeeded && response.appends.is_empty());

    assert_eq!(pipeline.results().await, 0);
    assert_eq!(pipeline.input.show().await.in_flight, 1);
    assert_eq!(pipeline.output.show().await.length, 0);
}

#[tokio::test(start_paused = true)]
async fn a_retry_in_a_session_receives_the_first_reply_at_another_member() {
    let pipeline = Pipeline::start(3).await;
    let request = finish(&pipeline.input.take(NEVER_MS).await, "next");

    for calls in [&pipeline.input, &pipeline.output] {
        let response = calls.client().transact(stamped(request.clone(), "ab-1")).await.unwrap();
        assert_eq!(response.get_ref().appends[0].first_id, 1);
    }

    assert_eq!(pipeline.results().await, 1);
    assert_eq!(pipeline.output.show().await.length, 1);
}
