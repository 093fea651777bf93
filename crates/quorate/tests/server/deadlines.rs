//! Keys with a TTL end at their deadline, despite elections and restarts.

use std::time::Duration;

use quorate_harness::clients::http::Request;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, PutRequest};
use quorate_proto::v1::IncrementRequest;
use quorate_proto::v1::counter_client::CounterClient;
use quorate_servers::Cluster;
use tokio::time::{Instant, sleep, sleep_until};

const TTL: i64 = 30;

/// The keys that [`write_keys`] gives a deadline.
const WITH_DEADLINE: [&str; 3] = ["rest", "grpc", "counter"];

/// Attaches a key to a new lease, and returns the lease's id.
async fn put_leased(cluster: &Cluster, key: &'static str, has_deadline: bool) -> i64 {
    let mut grant = tonic::Request::new(LeaseGrantRequest { id: 0, ttl: TTL });
    grant.metadata_mut().insert("quorate-deadline", has_deadline.to_string().parse().unwrap());

    let channel = cluster.members[0].channel();
    let lease = LeaseClient::new(channel.clone()).lease_grant(grant).await.unwrap().into_inner().id;
    let put = PutRequest { key: key.into(), lease, ..PutRequest::default() };
    KvClient::new(channel).put(put).await.unwrap();
    lease
}

/// Writes a key in each way that has a deadline, a key with etcd's grant, and a renewed one.
async fn write_keys(cluster: &Cluster) {
    let member = &cluster.members[0];
    let put = Request::new("PUT", &format!("/kv/rest?ttl={TTL}")).body(r#"{"value":1}"#);
    assert_eq!(member.send(&put).await.status, 200);

    let increment = IncrementRequest { key: "counter".into(), by: 1, ttl: TTL };
    CounterClient::new(member.channel()).increment(increment).await.unwrap();

    put_leased(cluster, "grpc", true).await;
    put_leased(cluster, "etcd", false).await;

    let lease = put_leased(cluster, "renewed", true).await;
    let renewal = Request::new("POST", &format!("/lease/{lease:x}/keep-alive"));
    assert_eq!(member.send(&renewal).await.status, 200);
}

/// Checks whether the keys with a deadline exist. The other two must always exist.
async fn check_keys(cluster: &Cluster, are_alive: bool) {
    let leader = &cluster.members[cluster.leader().await];
    let status = async |key| leader.send(&Request::new("GET", &format!("/kv/{key}"))).await.status;

    for key in WITH_DEADLINE {
        assert_eq!(status(key).await, if are_alive { 200 } else { 404 }, "{key}");
    }
    for key in ["etcd", "renewed"] {
        assert_eq!(status(key).await, 200, "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_election_neither_extends_nor_shortens_a_ttl() {
    let mut cluster = Cluster::start(3).await;
    let begun = Instant::now();
    write_keys(&cluster).await;

    sleep(Duration::from_secs(15)).await;
    let leader = cluster.leader().await;
    cluster.members[leader].stop().await;

    sleep_until(begun + Duration::from_millis(29_900)).await;
    check_keys(&cluster, true).await;

    sleep_until(begun + Duration::from_secs(31)).await;
    check_keys(&cluster, false).await;
}

#[tokio::test(start_paused = true)]
async fn no_client_sees_an_overdue_key_after_an_outage() {
    for size in [1, 3] {
        let mut cluster = Cluster::start(size).await;
        write_keys(&cluster).await;

        for member in &mut cluster.members {
            member.stop().await;
        }
        sleep(Duration::from_secs(100)).await;
        cluster.start_all().await;

        check_keys(&cluster, false).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_of_0_4_refuses_an_increment_and_gives_no_deadline() {
    let mut cluster = Cluster::new(1);
    cluster.members[0].configure =
        |config| config.node.upgrades.release = quorate_node::Release::FIRST;
    cluster.start_all().await;

    let increment = IncrementRequest { key: "counter".into(), by: 1, ttl: 0 };
    let mut counters = CounterClient::new(cluster.members[0].channel());
    let refusal = counters.increment(increment).await.unwrap_err();
    assert_eq!(refusal.code(), tonic::Code::FailedPrecondition);
    assert!(refusal.message().contains("quorate upgrade finalize"), "{refusal}");

    put_leased(&cluster, "grpc", true).await;
    cluster.members[0].stop().await;
    sleep(Duration::from_secs(100)).await;
    cluster.start_all().await;

    sleep(Duration::from_secs(5)).await;
    assert_eq!(cluster.members[0].send(&Request::new("GET", "/kv/grpc")).await.status, 200);
}
