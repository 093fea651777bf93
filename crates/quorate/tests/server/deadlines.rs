//! Keys with a TTL end at their deadline, despite elections and restarts.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::{IncrementOptions, LeaseOptions, PutOptions, RangeOptions};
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
const WITH_DEADLINE: [&str; 4] = ["rest", "grpc", "counter", "txn"];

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

    cluster.client(0).put("txn", "", PutOptions::new().ttl(TTL)).await.unwrap();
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

#[tokio::test(start_paused = true)]
async fn a_short_ttl_does_not_depend_on_the_election_timeout() {
    let cluster = Cluster::start_with(1, &["--election-timeout=5s"]).await;
    let client = cluster.client(0);

    let put = Request::new("PUT", "/kv/rest?ttl=1").body(r#"{"value":1}"#);
    assert_eq!(cluster.members[0].send(&put).await.status, 200);
    client.increment("counter", 1, IncrementOptions::new().ttl(1)).await.unwrap();
    client.put("txn", "", PutOptions::new().ttl(1)).await.unwrap();

    // A renewal needs the minimum, which would otherwise have to survive an election.
    let lease = client.lease_grant(1, LeaseOptions::new().deadline()).await.unwrap().id;
    client.put("renewed", "", PutOptions::new().lease(lease)).await.unwrap();
    let renewal = Request::new("POST", &format!("/lease/{lease:x}/keep-alive"));
    assert_eq!(cluster.members[0].send(&renewal).await.json()["ttl"], 8);

    for (pause_ms, count) in [(800, 4), (400, 1), (6000, 1), (2000, 0)] {
        sleep(Duration::from_millis(pause_ms)).await;
        assert_eq!(client.get("", RangeOptions::new().prefix()).await.unwrap().count, count);
    }
}

#[tokio::test(start_paused = true)]
async fn no_request_that_has_waited_for_an_election_sees_an_overdue_key() {
    let cluster = Cluster::start(3).await;
    write_keys(&cluster).await;

    let leader = cluster.leader().await;
    let set_isolated = |is_isolated| {
        for member in &cluster.members {
            member.server().set_isolated(is_isolated);
        }
    };
    set_isolated(true);
    sleep(Duration::from_secs(40)).await;

    let member = &cluster.members[(leader + 1) % 3];
    let requests = [
        Request::new("GET", "/kv/rest"),
        Request::new("GET", "/kv?prefix=g&count_only=true"),
        Request::new("POST", "/txn").body(r#"{"if":[{"key":"txn","exists":true}]}"#),
        Request::new("DELETE", "/kv/txn"),
        Request::new("POST", "/increment/counter"),
    ];
    let heal = async {
        sleep(Duration::from_secs(1)).await;
        set_isolated(false);
    };
    let (answers, ()) = tokio::join!(join_all(requests.iter().map(|it| member.send(it))), heal);

    let [get, count, txn, delete, increment] = answers.try_into().unwrap();
    assert_eq!([get.status, delete.status], [404, 404]);
    assert_eq!(count.json()["count"], 0);
    assert_eq!(txn.json()["succeeded"], false);
    assert_eq!(increment.json()["value"], 1);
}

#[tokio::test(start_paused = true)]
async fn no_write_that_has_waited_for_a_start_sees_an_overdue_key() {
    let mut cluster = Cluster::start(3).await;
    write_keys(&cluster).await;
    for member in &mut cluster.members {
        member.stop().await;
    }
    sleep(Duration::from_secs(100)).await;

    let (member, others) = cluster.members.split_first_mut().unwrap();
    member.start().await;
    let requests = [Request::new("DELETE", "/kv/txn"), Request::new("POST", "/increment/counter")];
    let start_others = async {
        sleep(Duration::from_secs(1)).await;
        for other in others {
            other.start().await;
        }
    };
    let answers = join_all(requests.iter().map(|it| member.send(it)));
    let (answers, ()) = tokio::join!(answers, start_others);

    let [delete, increment] = answers.try_into().unwrap();
    assert_eq!(delete.status, 404);
    assert_eq!(increment.json()["value"], 1);
}

#[tokio::test(start_paused = true)]
async fn the_remaining_time_does_not_start_again_after_a_restart() {
    let mut cluster = Cluster::start(1).await;
    let lease = put_leased(&cluster, "grpc", true).await;

    cluster.members[0].stop().await;
    sleep(Duration::from_secs(20)).await;
    cluster.members[0].start().await;

    let shown = cluster.members[0].send(&Request::new("GET", &format!("/lease/{lease:x}"))).await;
    assert!(shown.json()["ttl"].as_i64().unwrap() <= TTL - 20, "{shown:?}");
}
