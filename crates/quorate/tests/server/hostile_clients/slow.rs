//! Clients that are slow, stalled, idle or silent.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_harness::clients::flood;
use quorate_harness::clients::http::{Request, receive_answer};
use quorate_harness::clients::http2::{self, PREFACE};
use quorate_harness::clients::wire::{SILENCE_MAX, assert_serves};
use quorate_harness::process::WAIT_MAX;
use quorate_servers::{Cluster, Member, reserve_sockets};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};

use super::{CROWD, FEW_DESCRIPTORS};

async fn start_with_few_descriptors() -> Cluster {
    let mut cluster = Cluster::new(1);
    cluster.members[0].descriptors = FEW_DESCRIPTORS;
    cluster.start_all().await;
    cluster
}

/// Opens `count` connections that send these bytes, and nothing after them.
async fn fall_silent(member: &Member, count: u32, bytes: &[u8]) -> Vec<UnixStream> {
    let mut connections = Vec::new();
    for _ in 0..count {
        let mut connection = member.connect().await;
        connection.write_all(bytes).await.unwrap();
        connections.push(connection);
    }
    connections
}

/// Asserts that a new client is served without waiting for the timeout of another.
async fn assert_serves_at_once(member: &Member) {
    let begun = Instant::now();
    assert_serves(&member.client(WAIT_MAX)).await;
    assert!(begun.elapsed() < Duration::from_millis(200), "it took {:?}", begun.elapsed());
}

/// Returns the headers of a put and the first frame of its 500 kB message.
fn start_of_a_put(stream: u32) -> Vec<u8> {
    let message = [&[0][..], &500_000_u32.to_be_bytes(), &[b'x'; 16_000]].concat();
    let head = http2::whole_head(stream, "/etcdserverpb.KV/Put");
    [head, http2::frame(http2::DATA, 0, stream, &message)].concat()
}

/// The requests do not fit together, so the first ones must give way.
#[tokio::test(start_paused = true)]
async fn stalled_requests_block_no_other_client_and_end_while_others_wait() {
    let mut cluster = Cluster::new(1).with_memory_limit(128 << 20);
    cluster.start_all().await;
    let member = &mut cluster.members[0];
    let mut connection = member.connect().await;
    http2::open(&mut connection).await;

    let begun = Instant::now();
    for stream in (1..40).step_by(2) {
        connection.write_all(&start_of_a_put(stream)).await.unwrap();
    }
    assert_serves_at_once(member).await;

    http2::wait_for_end_of_stream(&mut connection, 1).await;
    assert_eq!(begun.elapsed().as_secs(), 5);

    drop(connection);
    member.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_http1_connection_ends_with_its_member() {
    for is_ready_first in [false, true] {
        let mut cluster = Cluster::new(1);
        let member = &mut cluster.members[0];
        member.start().await;
        if is_ready_first {
            member.wait_until_ready().await;
        }

        let mut connection = member.connect().await;
        connection.write_all(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
        receive_answer(&mut connection, false).await.unwrap();

        member.stop().await;
        timeout(WAIT_MAX, connection.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_http1_connection_stays_open_until_it_leaves_a_head_unfinished() {
    let cluster = Cluster::start(1).await;
    let mut connection = cluster.members[0].connect().await;

    let requests = [
        "GET /health HTTP/1.1\r\nhost: localhost\r\n\r\n",
        "PUT /kv/k HTTP/1.1\r\nhost: localhost\r\ncontent-length: 11\r\n\r\n{\"value\":1}",
    ];
    for request in requests {
        connection.write_all(request.as_bytes()).await.unwrap();
        assert_eq!(receive_answer(&mut connection, false).await.unwrap().status, 200);
        sleep(Duration::from_secs(25)).await;
    }

    // Further bytes do not extend the time.
    let begun = Instant::now();
    for piece in ["GET /health", " HTTP/1.1\r\n", "host: localhost\r\n"] {
        connection.write_all(piece.as_bytes()).await.unwrap();
        sleep(Duration::from_secs(3)).await;
    }
    timeout(WAIT_MAX, connection.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
    assert_eq!(begun.elapsed().as_secs(), 10);
}

/// At the connection limit, idle connections are closed to admit clients and probes.
#[tokio::test(start_paused = true)]
async fn idle_connections_above_the_limit() {
    let _sockets = reserve_sockets().await;
    let cluster = start_with_few_descriptors().await;
    let member = &cluster.members[0];
    let probe = Request::new("GET", "/livez").timeout(Duration::from_millis(200));

    let mut idle = Vec::new();
    for _ in 0..4 {
        idle.extend(fall_silent(member, CROWD / 2, &http2::opening()).await);
        assert_eq!(member.send(&probe).await.status, 200);
        assert_serves_at_once(member).await;
    }
}

/// The oldest silent connections make room, long before their deadline.
#[tokio::test(start_paused = true)]
async fn silent_connections_never_make_a_new_client_wait() {
    let _sockets = reserve_sockets().await;
    let cluster = start_with_few_descriptors().await;
    let member = &cluster.members[0];

    let mut displaced = 0.0;
    for bytes in [&[][..], PREFACE, &http2::opening(), b"GET / HTTP/1.1\r\nhost"] {
        let _silent = fall_silent(member, 2 * CROWD, bytes).await;
        assert_serves_at_once(member).await;

        let total = member.metrics().await.value("quorate_client_connections_displaced_total");
        assert!(displaced + f64::from(CROWD) < total, "{}", bytes.escape_ascii());
        displaced = total;
    }
}

/// Connections that never complete a request are closed, because their number is limited.
#[tokio::test(start_paused = true)]
async fn slow_clients_are_disconnected() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];

    // Each client sends its first bytes at once, and then one byte per second.
    let opening = http2::opening();
    let cases: [(&str, &[u8], &[u8], u64); 4] = [
        ("nothing at all", b"", b"", 10),
        ("a third of a preface", b"", &PREFACE[..8], 10),
        ("an incomplete HTTP/2 handshake", &opening, b"", 10),
        // The time starts again when the fourth byte reveals the protocol.
        ("an HTTP/1 head", b"G", b"ET /version HTTP/1.1\r\nhost: aaaaaaaaaaaaaaaaaaa", 13),
    ];
    let clients = cases.map(async |(name, first, rest, seconds)| {
        let begun = Instant::now();
        let sending = flood::send(member.connect().await, first, rest);
        assert!(timeout(SILENCE_MAX, sending).await.is_ok(), "{name}: still open");
        assert_eq!(begun.elapsed().as_secs(), seconds, "{name}");
    });
    join_all(clients).await;

    assert_serves_at_once(member).await;
}
