//! The resident memory of a member whose clients do not read their JSON responses.

use futures_util::future::join_all;
use quorate_client::PutOptions;
use quorate_harness::Cluster;
use quorate_harness::clients::http::Request;
use quorate_harness::clients::rest::{connect, open};
use quorate_harness::process::WAIT_MAX;
use tokio::net::TcpStream;

/// The JSON of each response has at least 1.3 MB, so each kind would need more than 130 MB.
#[tokio::test]
async fn unread_responses_are_not_encoded() {
    let cluster = Cluster::start(1);
    let member = &cluster.members[0];

    member.client(WAIT_MAX).put("k", vec![1; 1_000_000], PutOptions::new()).await.unwrap();

    let process =
        procfs::process::Process::new(member.process.as_ref().unwrap().id().cast_signed());
    let peak_kib = || process.as_ref().unwrap().status().unwrap().vmhwm.unwrap();
    let before = peak_kib();

    let socket = TcpStream::connect(("127.0.0.1", member.client_port)).await.unwrap();
    socket.set_nodelay(true).unwrap();
    let http2 = connect(socket, 100).await;
    let mut unread = Vec::new();
    for (call, expected) in [
        ("DELETE /kv/k?encoding=base64", 412),
        ("GET /kv?encoding=text", 200),
        ("GET /watch?revision=2&encoding=text", 200),
        (r#"POST /v3/kv/range {"key":"aw=="}"#, 200),
        (r#"POST /v3/watch {"create_request":{"key":"aw==","start_revision":2}}"#, 200),
    ] {
        for (status, body) in join_all((0..100).map(|_| open(&http2, call))).await {
            assert_eq!(status, expected, "{call}");
            unread.push(body);
        }
    }

    let put = Request::new("PUT", "/kv/other").body(r#"{"value":1}"#);
    assert_eq!(put.send(member.client_port).unwrap().status, 200);
    let growth = peak_kib() - before;
    assert!(growth < 80_000, "the member grew by {growth} KiB");
}
