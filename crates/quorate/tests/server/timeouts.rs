//! The default timeouts with their real durations, and the deadlines of clients.

use std::time::Duration;

use prost::Message;
use quorate_harness::clients::caller::{Caller, framed};
use quorate_harness::clients::http::Request;
use quorate_harness::clients::http2;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeResponse, WatchRequest,
};
use quorate_servers::Cluster;
use serde_json::json;
use tokio::io::AsyncWriteExt;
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

/// The test writes the frames itself, because a gRPC library would cancel each call.
#[tokio::test(start_paused = true)]
async fn a_call_ends_at_its_deadline_even_if_its_client_never_cancels_it() {
    let cluster = Cluster::start(1).await;
    let caller = Caller::new(cluster.members[0].channel());
    caller.ok("Lock", json!({"name": "lock"})).await;

    let mut connection = cluster.members[0].connect().await;
    http2::open(&mut connection).await;
    let calls = [
        (1, "/v3lockpb.Lock/Lock", framed("Lock", json!({"name": "lock"}))),
        (3, "/etcdserverpb.Watch/Watch", framed("Watch", json!({"create_request": {"key": "k"}}))),
        (5, "/grpc.health.v1.Health/Watch", vec![0; 5]),
    ];

    for (stream, path, message) in calls {
        let frames = [
            http2::head(stream, path, &[("grpc-timeout", "2500m")]),
            http2::frame(http2::CONTINUATION, http2::END_HEADERS, stream, &[]),
            http2::frame(http2::DATA, http2::END_STREAM, stream, &message),
        ];

        let begun = Instant::now();
        connection.write_all(&frames.concat()).await.unwrap();
        http2::wait_for_end_of_stream(&mut connection, stream).await;
        assert_eq!(begun.elapsed().as_millis() / 100, 25, "{path}");
    }

    // The waiter has left the queue of the lock.
    let claims = caller.ok("Range", json!({"key": "lock/", "range_end": "lock0"})).await;
    assert_eq!(RangeResponse::decode(claims).unwrap().count, 1);
}

#[tokio::test(start_paused = true)]
async fn a_stream_is_cancelled_at_its_deadline_as_in_etcd() {
    let cluster = Cluster::start(1).await;
    let mut request = tonic::Request::new(futures_util::stream::pending::<WatchRequest>());
    request.set_timeout(Duration::from_secs(1));

    // tonic's own timer ends with the headers of the response.
    let watch = WatchClient::new(cluster.members[0].channel()).watch(request).await.unwrap();
    let status = watch.into_inner().message().await.unwrap_err();
    assert_eq!(status.code(), Code::Cancelled, "{status}");
}

#[tokio::test(start_paused = true)]
async fn a_call_starts_only_with_a_valid_deadline_in_the_future() {
    let cluster = Cluster::start(1).await;
    let caller = Caller::new(cluster.members[0].channel());

    let cases = [("soon", Code::Internal), ("5", Code::Internal), ("99999999H", Code::Ok)];
    for (timeout, expected) in cases {
        let caller = caller.with("grpc-timeout", timeout);
        let status = caller.open("Put", vec![json!({"key": "k"})]).await.end().await;
        assert_eq!(status.code(), expected, "{timeout}: {status}");
    }
}
