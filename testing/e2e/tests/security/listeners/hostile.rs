//! Clients that stall, vanish or break their handshakes. `benches/tls.rs` measures large floods.

use std::sync::Arc;
use std::time::Duration;

use quorate_harness::clients::flood::{Attack, Attacker, OPENING};
use quorate_harness::clients::metrics::Page;
use quorate_harness::process::WAIT_MAX;
use quorate_harness::{Cluster, Member, wait_for};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{HOST, get, metrics, range, start};

/// A memory limit that allows about 340 connections.
const MEMORY_BYTES: u64 = 128 << 20;

const SETTINGS_ACK: &[u8] = b"\0\0\0\x04\x01\0\0\0\0";
const DISPLACED: &str = "quorate_client_connections_displaced_total";
const FAILED: &str = "quorate_client_handshakes_failed_total";

async fn wait_for_metric(member: &Member, name: &str, min: f64) {
    wait_for(name, async || (min <= metrics(member).await.value(name)).then_some(())).await;
}

async fn wait_for_watchers(member: &Member, count: u64) {
    let has_count =
        async || (get(member, "/status").await.json()["watchers"] == count).then_some(());
    wait_for("the number of watchers", has_count).await;
}

fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
}

#[tokio::test]
async fn slow_clients_displace_only_each_other() {
    raise_file_limit();
    let mut cluster = Cluster::new_tls(1).with_memory_limit(MEMORY_BYTES);
    cluster.start_all();
    let pki = cluster.pki();
    let member = &cluster.members[0];
    let port = member.client_port;
    let socket = TcpStream::connect((HOST, port)).await.unwrap();
    let mut watch = pki.root.connect_http1(HOST, socket).await.unwrap();
    watch.write_all(b"GET /watch HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
    wait_for_watchers(member, 1).await;
    let socket = TcpStream::connect((HOST, port)).await.unwrap();
    let mut idle = pki.root.connect(HOST, socket).await.unwrap();
    idle.write_all(OPENING).await.unwrap();
    read_until(&mut idle, SETTINGS_ACK).await;
    idle.write_all(SETTINGS_ACK).await.unwrap();

    let attacker = Arc::new(Attacker::new(pki.root.clone()).await.unwrap());
    let mut attacks = JoinSet::new();
    // Only both kinds of slow bodies together exceed the limit on connections.
    let bodies = [Attack::SlowHttp1Body, Attack::SlowHttp2Body].repeat(220);
    let stalled =
        [Attack::Silence, Attack::PartialHello, Attack::MaximalHello, Attack::CompleteHello];
    let heads =
        [Attack::SlowHello, Attack::SlowHttp1Head, Attack::SlowHttp2Head, Attack::SlowEstablished];
    for attack in bodies.into_iter().chain(stalled).chain(heads) {
        let attacker = attacker.clone();
        attacks.spawn(async move { attacker.attack(attack, port).await });
        tokio::task::yield_now().await;
    }
    for _ in 0..100 {
        attacks.join_next().await;
    }
    wait_for_metric(member, DISPLACED, 50.0).await;
    KvClient::new(member.channel()).range(range()).await.unwrap();
    assert_eq!(get(member, "/status").await.json()["watchers"], 1);
    // A gRPC channel without calls still answers a PING.
    idle.write_all(b"\0\0\x08\x06\0\0\0\0\0pingpong").await.unwrap();
    read_until(&mut idle, b"pingpong").await;
}

async fn read_until(stream: &mut (impl AsyncReadExt + Unpin), end: &[u8]) {
    let mut bytes = Vec::new();
    while !bytes.ends_with(end) {
        bytes.push(timeout(WAIT_MAX, stream.read_u8()).await.unwrap().unwrap());
    }
}

#[tokio::test]
async fn slow_clients_do_not_displace_a_long_upload() {
    raise_file_limit();
    let mut cluster = Cluster::new(1).with_memory_limit(MEMORY_BYTES);
    cluster.start_all();
    let member = &cluster.members[0];
    let begin = async |text: &str| {
        let mut socket = TcpStream::connect((HOST, member.client_port)).await.unwrap();
        socket.write_all(text.as_bytes()).await.unwrap();
        socket
    };
    let head = "PUT /kv/a HTTP/1.1\r\nhost: a\r\ncontent-length: 2001\r\n\r\n";
    let mut upload = begin(&format!("{head}{:2000}", r#"{"value":7"#)).await;
    // This call gives the member time to read the start of the upload.
    Page::of(member);
    let mut slow = Vec::new();
    for _ in 0..440 {
        slow.push(begin("GET /").await);
    }
    wait_for(DISPLACED, async || (50.0 < Page::of(member).value(DISPLACED)).then_some(())).await;
    upload.write_all(b"}").await.unwrap();
    read_until(&mut upload, b"HTTP/1.1 20").await;
}

/// After the extra byte, hyper no longer reads the socket.
#[tokio::test]
async fn an_http1_watch_ends_when_its_client_disconnects() {
    let cluster = start("");
    let member = &cluster.members[0];
    let socket = TcpStream::connect((HOST, member.client_port)).await.unwrap();
    let mut watch = cluster.pki().root.connect_http1(HOST, socket).await.unwrap();
    watch.write_all(b"GET /watch HTTP/1.1\r\nhost: a\r\n\r\nG").await.unwrap();
    wait_for_watchers(member, 1).await;
    drop(watch);
    wait_for_watchers(member, 0).await;
}

#[tokio::test]
async fn rustsec_2024_0336_close_notify_in_a_handshake_blocks_no_thread() {
    let cluster = start("");
    let member = &cluster.members[0];
    let hello = Attacker::new(cluster.pki().root.clone()).await.unwrap().hello;
    for port in [member.client_port, member.peer_port] {
        let mut socket = TcpStream::connect((HOST, port)).await.unwrap();
        socket.write_all(&[&hello[..], &[21, 3, 3, 0, 2, 1, 0]].concat()).await.unwrap();
        socket.shutdown().await.unwrap();
        let mut answer = Vec::new();
        let closed = timeout(WAIT_MAX, socket.read_to_end(&mut answer));
        closed.await.unwrap().unwrap();
    }
    wait_for_metric(member, FAILED, 1.0).await;
}

#[tokio::test]
async fn rustsec_2024_0376_failed_handshakes_neither_end_the_listener_nor_flood_the_log() {
    let mut cluster = start("");
    let hello = Attacker::new(cluster.pki().root.clone()).await.unwrap().hello;
    let member = &mut cluster.members[0];
    for bytes in [&hello[..], b"GET / HTTP/1.1\r\n\r\n", &[22, 3, 1, 0xff, 0xff]].repeat(10) {
        let mut socket = TcpStream::connect((HOST, member.client_port)).await.unwrap();
        socket.write_all(bytes).await.unwrap();
        drop(socket.read_u8().await);
        // The drop then resets the connection.
        SockRef::from(&socket).set_linger(Some(Duration::ZERO)).unwrap();
    }
    wait_for_metric(member, FAILED, 30.0).await;
    let log = member.process().stderr.clone();
    assert!(member.stop().success());
    assert_eq!(log.text().matches("TLS handshake failed").count(), 10, "{}", log.text());
}
