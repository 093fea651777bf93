//! The calls that change with the cluster version 0.6, before and after an upgrade is finalized.

use quorate_client::{
    Client, Condition, IncrementOptions, Operation, PutOptions, RangeOptions, Txn,
};
use quorate_harness::clients::http::Request;
use quorate_node::Release;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request::RequestIncrement;
use quorate_proto::etcdserverpb::{RequestOp, TxnIncrement, TxnRequest};
use quorate_proto::v1::counter_client::CounterClient;
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{IncrementRequest, TransactRequest};
use quorate_servers::Cluster;
use tonic::Code;

/// Starts a member of this release in a cluster whose version is still 0.5.
async fn start_unfinalized() -> Cluster {
    let mut cluster = Cluster::new(1);
    cluster.members[0].configure = |config| config.node.upgrades.release = Release::V0_5;
    cluster.start_all().await;

    cluster.members[0].configure = |config| config.node.upgrades.delay = None;
    cluster.restart_all().await;
    cluster
}

async fn lease_of(client: &Client, key: &'static str) -> i64 {
    client.get(key, RangeOptions::new()).await.unwrap().kvs[0].lease
}

#[tokio::test(start_paused = true)]
async fn counters_in_a_transaction_wait_for_the_finalization() {
    let cluster = start_unfinalized().await;
    let client = cluster.client(0);
    let compares = Txn::new().when([Condition::at_least("n", 0)]);
    let adds = Txn::new().and_then([Operation::increment("n", 1, IncrementOptions::new())]);

    for txn in [&compares, &adds] {
        let error = client.txn(txn.clone()).await.unwrap_err();
        assert!(error.to_string().contains("finalize") && !error.is_outcome_unknown(), "{error}");
    }

    client.finalize_upgrade().await.unwrap();
    for txn in [compares, adds] {
        assert!(client.txn(txn).await.unwrap().succeeded);
    }
}

#[tokio::test(start_paused = true)]
async fn rest_compares_rightly_or_asks_for_the_finalization() {
    let cluster = start_unfinalized().await;
    cluster.client(0).put("stock", "5", PutOptions::new()).await.unwrap();

    for (number, status) in [(0, 200), (30, 409)] {
        let body = format!(
            r#"{{"if":[{{"key":"stock","is":">","value":{number}}}],
                 "then":[{{"put":{{"key":"order","value":1}}}}]}}"#
        );
        let answer = cluster.members[0].send(&Request::new("POST", "/txn").body(body)).await;
        assert_eq!(answer.status, status, "{answer:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_put_with_a_ttl_always_works_and_leaves_no_lease_after_the_finalization() {
    let cluster = start_unfinalized().await;
    let client = cluster.client(0);
    let rewrite = async || {
        for _ in 0..3 {
            client.put("k", "v", PutOptions::new().ttl(600)).await.unwrap();
            assert_ne!(lease_of(&client, "k").await, 0);
        }
        client.lease_list().await.unwrap().leases.len()
    };
    assert_eq!(rewrite().await, 3);

    client.finalize_upgrade().await.unwrap();
    assert_eq!(rewrite().await, 4);

    let quota = client.usage("", 1, 1).await.unwrap().quota.unwrap();
    assert_eq!(quota.empty_leases, 3);
}

#[tokio::test(start_paused = true)]
async fn an_increment_keeps_its_rule_in_a_replay_and_is_retried_across_the_finalization() {
    let mut cluster = start_unfinalized().await;
    cluster.client(0).put("n", "0", PutOptions::new()).await.unwrap();

    let repeat = async |cluster: &Cluster| {
        let mut request = tonic::Request::new(IncrementRequest { key: "n".into(), by: 1, ttl: 1 });
        request.metadata_mut().insert("quorate-request", "00c0ffee-1".parse().unwrap());

        let mut counters = CounterClient::new(cluster.members[0].channel());
        assert_eq!(counters.increment(request).await.unwrap().into_inner().value, 1);
        assert_eq!(lease_of(&cluster.client(0), "n").await, 0);
    };
    repeat(&cluster).await;
    cluster.client(0).finalize_upgrade().await.unwrap();
    cluster.restart_all().await;
    repeat(&cluster).await;

    assert_ne!(
        cluster.client(0).increment("n", 1, IncrementOptions::new().ttl(600)).await.unwrap().lease,
        0
    );
}

#[tokio::test(start_paused = true)]
async fn the_methods_of_older_members_refuse_what_those_would_ignore() {
    let cluster = Cluster::start(1).await;
    let channel = cluster.members[0].channel();

    let increment = RequestIncrement(TxnIncrement { key: "n".into(), by: 1, ttl: 0 });
    let success = vec![RequestOp { request: Some(increment) }];
    let txn = TxnRequest { success, ..TxnRequest::default() };
    let transact = TransactRequest { txn: Some(txn.clone()), ..TransactRequest::default() };

    let of_etcd = KvClient::new(channel.clone()).txn(txn).await.unwrap_err();
    let of_queue = QueueClient::new(channel).transact(transact).await.unwrap_err();
    assert_eq!([of_etcd.code(), of_queue.code()], [Code::InvalidArgument; 2]);
}
