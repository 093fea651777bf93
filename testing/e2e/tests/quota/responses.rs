//! The resident memory of a member whose watchers leave their responses unread.

use quorate_client::PutOptions;
use quorate_harness::Cluster;
use quorate_harness::clients::rest::{call, connect, read};
use quorate_harness::process::WAIT_MAX;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use tokio::net::TcpStream;

use crate::memory::checked_peak;

static VALUE: [u8; 1_400_000] = [7; _];

#[tokio::test]
async fn paused_watchers_share_a_large_event_and_resume() {
    let mut cluster = Cluster::new(1).with_memory_limit(128 << 20);
    cluster.members[0].flags.push("--quota-backend-bytes=-1".into());
    cluster.start_all();
    let member = &cluster.members[0];

    let socket = TcpStream::connect(("127.0.0.1", member.client_port)).await.unwrap();
    let client = connect(socket, 20_000).await;
    let mut streams = Vec::new();
    let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    for _ in 0..50 {
        let mut stream = call(&client, "Watch/Watch", request.clone()).await;
        assert!(read::<WatchResponse>(&mut stream).await.unwrap().created);
        streams.push(stream);
    }
    let before = checked_peak(member);
    member.client(WAIT_MAX).put("k", &VALUE[..], PutOptions::new()).await.unwrap();
    for stream in &mut streams[2..] {
        stream.data().await.unwrap().unwrap();
    }
    for stream in &mut streams[..2] {
        let events = read::<WatchResponse>(stream).await.unwrap().events;
        assert!(events[0].kv.as_ref().unwrap().value == VALUE[..]);
    }
    let growth = checked_peak(member).saturating_sub(before);
    assert!(growth < 35, "the member grew by {growth} MiB");
}
