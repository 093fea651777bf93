//! The default timeouts, with their real durations.

use std::time::Duration;

use quorate_harness::clients::http::Request;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest};
use quorate_servers::Cluster;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

#[tokio::test(start_paused = true)]
async fn a_read_without_a_quorum_times_out() {
    let cluster = Cluster::start(3).await;
    cluster.partition(&[0]);

    let begun = Instant::now();
    let answer = cluster.members[0].send(&Request::new("GET", "/kv/k")).await;
    assert_eq!(answer.status, 503);
    assert_eq!(begun.elapsed().as_secs(), 7);
}

#[tokio::test(start_paused = true)]
async fn a_put_without_a_quorum_times_out_after_seven_seconds() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let mut client = KvClient::new(cluster.members[leader].channel());
    let put = PutRequest { key: "k".into(), ..PutRequest::default() };

    cluster.partition(&[leader]);
    let begun = Instant::now();
    let status = client.put(put.clone()).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    assert_eq!(begun.elapsed().as_secs(), 7);

    cluster.heal();
    cluster.members[leader].wait_until_ready().await;
    client.put(put).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_a_restarted_follower_renews_expires_on_time() {
    let mut cluster = Cluster::start(3).await;
    let follower = (cluster.leader().await + 1) % 3;
    let follower = &mut cluster.members[follower];
    let grant = LeaseGrantRequest { id: 1, ttl: 10 };
    LeaseClient::new(follower.channel()).lease_grant(grant).await.unwrap();
    let put = PutRequest { key: "k".into(), lease: 1, ..PutRequest::default() };
    KvClient::new(follower.channel()).put(put).await.unwrap();

    follower.stop().await;
    sleep(Duration::from_secs(5)).await;
    follower.start().await;
    follower.wait_until_ready().await;

    let renewals = futures_util::stream::iter([LeaseKeepAliveRequest { id: 1 }]);
    let replies = LeaseClient::new(follower.channel()).lease_keep_alive(renewals).await.unwrap();
    assert_eq!(replies.into_inner().message().await.unwrap().unwrap().ttl, 10);

    let get = Request::new("GET", "/kv/k");
    sleep(Duration::from_millis(9_900)).await;
    assert_eq!(follower.send(&get).await.status, 200);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(follower.send(&get).await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn a_renewal_takes_effect_on_arrival_at_the_leader_even_if_it_never_gets_its_turn() {
    let cluster = Cluster::start(3).await;
    let index = cluster.leader().await;
    let leader = &cluster.members[index];
    let grant = LeaseGrantRequest { id: 1, ttl: 10 };
    LeaseClient::new(leader.channel()).lease_grant(grant).await.unwrap();
    let put = PutRequest { key: "k".into(), lease: 1, ..PutRequest::default() };
    KvClient::new(leader.channel()).put(put).await.unwrap();
    sleep(Duration::from_secs(5)).await;

    // The batch of the first renewal gets no confirmation, so the second one stays in the queue.
    cluster.partition(&[index]);
    for id in [2, 1] {
        let renewals = futures_util::stream::iter([LeaseKeepAliveRequest { id }]);
        let mut client = LeaseClient::new(leader.channel());
        let mut replies = client.lease_keep_alive(renewals).await.unwrap().into_inner();
        timeout(Duration::from_millis(50), replies.message()).await.unwrap_err();
    }
    sleep(Duration::from_millis(50)).await;
    cluster.heal();

    // An election would also save the lease, but for longer.
    let get = Request::new("GET", "/kv/k");
    sleep(Duration::from_millis(9_500)).await;
    assert_eq!(leader.send(&get).await.status, 200);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(leader.send(&get).await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn the_only_member_leads_without_waiting_for_an_election() {
    let begun = Instant::now();
    Cluster::start_with(1, &["--election-timeout=50s"]).await;
    assert!(begun.elapsed() < Duration::from_secs(2), "{:?}", begun.elapsed());
}
