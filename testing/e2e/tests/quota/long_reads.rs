//! A read whose view retains more history than the quota allows.

use bytes::Bytes;
use quorate_harness::{Cluster, in_time};
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};

/// The number of keys, and of the comparisons of all of them. That read would need minutes.
const KEYS: usize = 60_000;

/// The number of keys that one transaction stores.
const BATCH: usize = 5_000;

#[tokio::test]
async fn a_long_read_ends_before_it_stops_the_writes() {
    let mut cluster = Cluster::new(1);
    cluster.members[0].flags =
        vec!["--quota-backend-bytes=32000000".into(), format!("--max-txn-ops={KEYS}")];
    cluster.start_all_slow();

    let mut kv = KvClient::new(cluster.members[0].channel());
    for first in (0..KEYS).step_by(BATCH) {
        let success = (first..first + BATCH).map(put_numbered).collect();
        kv.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();
    }

    let all_exist = Compare {
        key: "k".into(),
        range_end: "l".into(),
        target: CompareTarget::Version.into(),
        result: CompareResult::Greater.into(),
        target_union: Some(TargetUnion::Version(0)),
    };
    let read = TxnRequest { compare: vec![all_exist; KEYS], ..TxnRequest::default() };
    let mut reader = kv.clone();
    let reading = tokio::spawn(async move { reader.txn(read).await });

    let value = Bytes::from(vec![7; 500_000]);
    let overwrite = PutRequest { key: "other".into(), value, ..PutRequest::default() };
    in_time(async {
        while !reading.is_finished() {
            kv.put(overwrite.clone()).await.unwrap();
        }
    })
    .await;

    let status = reading.await.unwrap().unwrap_err();
    assert!(status.message().contains("the history that it retains"), "{status}");
    kv.put(overwrite).await.unwrap();
}

fn put_numbered(number: usize) -> RequestOp {
    let put = PutRequest { key: format!("k{number}").into(), ..PutRequest::default() };
    RequestOp { request: Some(Request::RequestPut(put)) }
}
