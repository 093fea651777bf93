//! The calls of clients during an election and during a shutdown.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use prost::Message;
use quorate_harness::{in_time, wait_for};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest,
};
use quorate_proto::v3lockpb::LockRequest;
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_servers::{Cluster, Member};
use tokio::time::{Instant, sleep, timeout};
use tonic::codegen::http;
use tonic::{Request, Status};

/// Reads the local state, which needs a leader only because of the metadata.
async fn read(mut kv: KvClient<tonic::transport::Channel>, has_leader: &str) -> Result<(), Status> {
    let range = RangeRequest { key: "a".into(), serializable: true, ..RangeRequest::default() };
    let mut request = Request::new(range);
    request.metadata_mut().insert("hasleader", has_leader.parse().unwrap());
    in_time(kv.range(request)).await.map(drop)
}

async fn lose_leader(member: &Member) {
    let is_lost = async || member.status().await.ok().filter(|status| status.leader == 0);
    wait_for("the leader is lost", is_lost).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_that_requires_a_leader_waits_for_the_election() {
    let mut cluster = Cluster::start(2).await;
    let leader = cluster.leader().await;
    let kv = KvClient::new(cluster.members[1 - leader].channel());
    cluster.members[leader].stop().await;
    lose_leader(&cluster.members[1 - leader]).await;

    let (result, ()) = tokio::join!(biased; read(kv.clone(), "true"), async {
        // This call follows the first on the same connection.
        read(kv.clone(), "false").await.unwrap();
        cluster.members[leader].start().await;
    });
    result.unwrap();
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_only_calls_that_require_a_leader_fail() {
    let mut cluster = Cluster::start(2).await;
    let kv = KvClient::new(cluster.members[0].channel());
    cluster.members[1].stop().await;
    lose_leader(&cluster.members[0]).await;

    // The call waits until the member has had no leader for three election timeouts.
    let lost = Instant::now();
    assert_eq!(read(kv.clone(), "true").await.unwrap_err().message(), "etcdserver: no leader");
    assert!((2_900..3_100).contains(&lost.elapsed().as_millis()), "{:?}", lost.elapsed());
    read(kv, "false").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_stopping_member_sends_its_clients_away_and_finishes_their_calls() {
    for (size, is_leader) in [(3, false), (3, true), (1, true)] {
        let mut cluster = Cluster::start(size).await;
        let index = (cluster.leader().await + usize::from(!is_leader)) % size;
        let member = &mut cluster.members[index];
        let socket = member.connect().await;
        let (mut sender, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);

        let head = |method: &str| {
            let request = http::Request::post(format!("http://n/etcdserverpb.KV/{method}"));
            request.header("content-type", "application/grpc").body(()).unwrap()
        };
        let (response, mut body) = sender.send_request(head("Put"), false).unwrap();

        // The reply to a later call proves that the member has accepted the put.
        sender.send_request(head("None"), true).unwrap().0.await.unwrap();
        let watch = WatchClient::new(member.channel()).watch(stream::pending()).await.unwrap();

        // The program takes these steps when it receives SIGTERM.
        let shutdown = async {
            member.server().prepare_stop().await;
            member.stop().await;
        };
        let client = async {
            let ended = watch.into_inner().next().await.unwrap().unwrap_err();
            assert_eq!(ended.message(), "etcdserver: server stopped");
            let is_gone = async || sender.clone().ready().await.err().filter(h2::Error::is_go_away);
            wait_for("the client receives GOAWAY", is_gone).await;
            if size == 1 {
                // A call may take longer than an election.
                sleep(Duration::from_millis(2500)).await;
            }

            let put = PutRequest { key: "a".into(), ..PutRequest::default() }.encode_to_vec();
            let frame = [&[0, 0, 0, 0, u8::try_from(put.len()).unwrap()], &put[..]].concat();
            body.send_data(Bytes::from(frame), true).unwrap();
            let mut reply = response.await.unwrap().into_body();
            reply.data().await.expect("the put succeeds").unwrap();
            assert_eq!(reply.trailers().await.unwrap().unwrap()["grpc-status"], "0");
        };
        in_time(async { tokio::join!(shutdown, client) }).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_deletion_or_a_lock_does_not_outlive_its_caller() {
    for is_leader in [false, true] {
        let cluster = Cluster::start(3).await;
        let index = (cluster.leader().await + usize::from(!is_leader)) % 3;
        let channel = cluster.members[index].channel();
        let mut kv = KvClient::new(channel.clone());
        let lease = LeaseGrantRequest { ttl: 600, id: 1 };
        LeaseClient::new(channel.clone()).lease_grant(lease).await.unwrap();

        cluster.partition(&[index]);
        let key = Bytes::from("a");
        let range_end = Bytes::from("b");
        let delete =
            DeleteRangeRequest { key: key.clone(), range_end: range_end.clone(), prev_kv: false };
        timeout(Duration::from_secs(2), kv.delete_range(delete)).await.unwrap_err();
        let lock = LockRequest { name: "a/lock".into(), lease: 1 };
        timeout(Duration::from_secs(2), LockClient::new(channel).lock(lock)).await.unwrap_err();

        let put = |key: &'static str| PutRequest { key: key.into(), ..PutRequest::default() };
        let other = &cluster.members[cluster.leader().await];
        let newer = KvClient::new(other.channel()).put(put("a/newer")).await.unwrap().into_inner();
        cluster.heal();

        // A member's writes are applied in order, so this one would follow the abandoned ones.
        let last = wait_for("a put", async || kv.put(put("a/last")).await.ok()).await.into_inner();
        assert_eq!(last.header.unwrap().revision, newer.header.unwrap().revision + 1);
        let range = RangeRequest { key, range_end, ..RangeRequest::default() };
        assert_eq!(kv.range(range).await.unwrap().into_inner().count, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_fails_its_probe_and_serves_before_it_removes_itself() {
    let cluster = Cluster::start_with(3, &["--removal-delay=20s"]).await;
    let member = &cluster.members[2];
    let client = member.client(Duration::from_mins(1));
    let probe = quorate_harness::clients::http::Request::new("GET", "/readyz");
    assert_eq!(member.send(&probe).await.status, 200);

    // A caller that leaves cancels the removal.
    assert!(timeout(Duration::from_secs(5), client.member_remove(member.id)).await.is_err());
    let is_ready = async || (member.send(&probe).await.status == 200).then_some(());
    wait_for("the member is ready again", is_ready).await;

    let requested = Instant::now();
    let (removed, ()) = tokio::join!(client.member_remove(member.id), async {
        sleep(Duration::from_secs(19)).await;
        assert_eq!(member.send(&probe).await.status, 503);
        client.put("key", "value", quorate_client::PutOptions::new()).await.unwrap();
    });
    assert_eq!(removed.unwrap().members.len(), 2);
    assert!(requested.elapsed() >= Duration::from_secs(20));
}
