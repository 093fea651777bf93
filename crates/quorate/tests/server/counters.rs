//! Increments and expiring keys, through gRPC and the Rust client.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::message::EventType;
use quorate_client::{
    ErrorKind, IncrementOptions, LeaseOptions, PutOptions, RangeOptions, WatchOptions,
};
use quorate_proto::v1::IncrementRequest;
use quorate_proto::v1::counter_client::CounterClient;
use quorate_servers::Cluster;
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn concurrent_increments_receive_each_sum_once() {
    let cluster = Cluster::start(3).await;
    let clients = [0, 1, 2].map(|first| cluster.client(first));

    let increments = clients
        .iter()
        .cycle()
        .take(60)
        .map(|client| client.increment("n", 1, IncrementOptions::new()));
    let responses = join_all(increments).await;

    let mut sums = Vec::from_iter(responses.into_iter().map(|response| response.unwrap().value));
    sums.sort_unstable();
    assert_eq!(sums, Vec::from_iter(1..=60));
}

#[tokio::test(start_paused = true)]
async fn a_watcher_sees_an_ordinary_put() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let mut watch = client.watch("n", WatchOptions::new()).await.unwrap();

    for (by, value) in [(5, "5"), (-7, "-2")] {
        let response = client.increment("n", by, IncrementOptions::new().ttl(600)).await.unwrap();
        assert_ne!(response.lease, 0);

        let [event] = watch.next().await.unwrap().events.try_into().unwrap();
        assert_eq!(event.r#type(), EventType::Put);

        let pair = event.kv.unwrap();
        assert_eq!(pair.value, value);
        assert_eq!(pair.lease, response.lease);
        assert_eq!(pair.mod_revision, response.header.unwrap().revision);
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_counts_once_at_any_member_and_after_a_restart() {
    let mut cluster = Cluster::start(3).await;

    let repeat = async |cluster: &Cluster| {
        for member in &cluster.members {
            let mut request =
                tonic::Request::new(IncrementRequest { key: "n".into(), by: 5, ttl: 600 });
            request.metadata_mut().insert("quorate-request", "00c0ffee-1".parse().unwrap());

            let response = CounterClient::new(member.channel()).increment(request).await.unwrap();
            assert_eq!(response.into_inner().value, 5);
        }
    };
    repeat(&cluster).await;
    cluster.restart_all().await;
    repeat(&cluster).await;

    assert_eq!(
        cluster.client(0).increment("n", 1, IncrementOptions::new()).await.unwrap().value,
        6
    );
}

#[tokio::test(start_paused = true)]
async fn each_error_has_its_kind_and_changes_nothing() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    client.put("name", "Ada", PutOptions::new()).await.unwrap();
    client.increment("min", i64::MIN, IncrementOptions::new()).await.unwrap();
    let all = async || client.get("", RangeOptions::new().prefix()).await.unwrap().kvs;
    let before = all().await;

    for (key, ttl, kind) in [
        ("name", 600, Some(ErrorKind::NotAnInteger)),
        ("min", 600, Some(ErrorKind::Overflow)),
        ("", 0, Some(ErrorKind::EmptyKey)),
        ("n", i64::MAX, Some(ErrorKind::LeaseTtlTooLarge)),
        ("n", -1, None),
    ] {
        let error = client.increment(key, -1, IncrementOptions::new().ttl(ttl)).await.unwrap_err();
        assert!(error.kind() == kind && !error.is_outcome_unknown(), "{key}: {error}");
    }

    let error = client.put("missing", "v", PutOptions::new().keep_ttl()).await.unwrap_err();
    assert_eq!(error.kind(), Some(ErrorKind::KeyNotFound));

    assert_eq!(all().await, before);
    assert_eq!(client.lease_list().await.unwrap().leases, []);
}

#[tokio::test(start_paused = true)]
async fn an_updated_key_keeps_the_deadline_that_the_client_has_asked_for() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let with_deadline = client.lease_grant(30, LeaseOptions::new().deadline()).await.unwrap().id;
    let ordinary = client.lease_grant(30, LeaseOptions::new()).await.unwrap().id;

    for (key, lease) in [("code", with_deadline), ("service", ordinary)] {
        client.put(key, "old", PutOptions::new().lease(lease)).await.unwrap();
        client.put(key, "new", PutOptions::new().keep_ttl()).await.unwrap();
    }

    cluster.members[0].stop().await;
    sleep(Duration::from_secs(100)).await;
    cluster.start_all().await;
    sleep(Duration::from_secs(1)).await;

    let found = cluster.client(0).get("", RangeOptions::new().prefix()).await.unwrap();
    let [pair] = found.kvs.try_into().unwrap();
    assert_eq!(pair.key, "service");
    assert_eq!(pair.value, "new");
    assert_eq!(pair.lease, ordinary);
}
