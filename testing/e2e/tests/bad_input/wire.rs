//! Malformed bytes on the client port or the peer port close the connection, and the member keeps
//! serving.

use std::thread;
use std::time::Duration;

use procfs::process::Process;
use quorate_client::PutOptions;
use quorate_harness::Cluster;
use quorate_harness::clients::http2::{self, PREFACE};
use quorate_harness::clients::metrics::Page;
use quorate_harness::clients::wire::{assert_serves, exchange};
use quorate_harness::process::WAIT_MAX;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Runs an attack against both ports of a member, and asserts that it still serves.
async fn survives(attack: impl AsyncFn(u16)) {
    let mut cluster = Cluster::start(1);
    let member = &cluster.members[0];
    for port in [member.client_port, member.peer_port] {
        attack(port).await;
        assert_serves(&cluster.members[0].client(WAIT_MAX)).await;
    }
    assert!(cluster.members[0].stop().success());
}

async fn connect(port: u16) -> TcpStream {
    TcpStream::connect(("127.0.0.1", port)).await.unwrap()
}

#[tokio::test]
async fn noise() {
    survives(async |port| {
        for seed in 1..20_u32 {
            let mut state = seed;
            let noise = std::iter::repeat_with(|| {
                state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                state.to_be_bytes()[0]
            });
            let mut noise: Vec<u8> = noise.take(65_536).collect();
            // End with a blank line, so that an HTTP/1 parser does not wait for one.
            noise.extend(b"\r\n\r\n");
            exchange(connect(port).await, &noise).await;
        }
    })
    .await;
}

#[tokio::test]
async fn http1_to_a_wrong_path() {
    let cluster = Cluster::start(1);
    let request = b"GET /no/such/path HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    let answer = exchange(connect(cluster.members[0].client_port).await, request).await;
    assert!(answer.starts_with(b"HTTP/1.1 404 "), "{}", String::from_utf8_lossy(&answer));
    exchange(connect(cluster.members[0].peer_port).await, request).await;
    assert_serves(&cluster.members[0].client(WAIT_MAX)).await;
}

#[tokio::test]
async fn a_preface_and_then_noise() {
    survives(async |port| {
        let mut bytes = PREFACE.to_vec();
        bytes.extend([0xff; 4096]);
        exchange(connect(port).await, &bytes).await;
        // Send a valid preface and then an oversized frame.
        let mut bytes = http2::opening();
        bytes.extend([0xff, 0xff, 0xff, 0x0, 0x0, 0, 0, 0, 1]);
        bytes.extend([0; 4096]);
        exchange(connect(port).await, &bytes).await;
    })
    .await;
}

#[tokio::test]
async fn endless_headers() {
    survives(async |port| {
        let mut bytes = b"GET / HTTP/1.1\r\nhost: x\r\nlong: ".to_vec();
        bytes.extend(vec![b'a'; 4 * 1024 * 1024]);
        exchange(connect(port).await, &bytes).await;
        let mut bytes = http2::opening();
        bytes.extend(http2::head(1, "/etcdserverpb.KV/Put", &[("long", &"a".repeat(15_000))]));
        for _ in 0..200 {
            // No frame has the END_HEADERS flag.
            bytes.extend(http2::frame(
                http2::CONTINUATION,
                0,
                1,
                &http2::field("more", &"a".repeat(15_000)),
            ));
        }
        exchange(connect(port).await, &bytes).await;
    })
    .await;
}

#[tokio::test]
async fn a_message_of_four_gigabytes() {
    for path in ["/etcdserverpb.KV/Put", "/quorate.peer.v2.Raft/AppendEntries"] {
        ends_the_call(path, &[0, 0xff, 0xff, 0xff, 0xff, 1, 2, 3]).await;
    }
}

#[tokio::test]
async fn an_undecodable_message() {
    for path in ["/etcdserverpb.KV/Put", "/etcdserverpb.KV/Txn", "/etcdserverpb.KV/Range"] {
        ends_the_call(path, &[0, 0, 0, 0, 4, 0xff, 0xff, 0xff, 0xff]).await;
    }
    // The message is marked as compressed, but no compression was negotiated.
    ends_the_call("/etcdserverpb.KV/Put", &[1, 0, 0, 0, 4, 1, 2, 3, 4]).await;
}

/// Asserts that the server ends a call that carries this message.
async fn ends_the_call(path: &str, message: &[u8]) {
    survives(async |port| {
        let mut stream = connect(port).await;
        let mut bytes = http2::opening();
        bytes.extend(http2::whole_head(1, path));
        bytes.extend(http2::frame(http2::DATA, http2::END_STREAM, 1, message));
        stream.write_all(&bytes).await.unwrap();
        http2::wait_for_end_of_stream(&mut stream, 1).await;
    })
    .await;
}

/// Large responses keep the socket full. The member has room for each round, but not for all.
#[tokio::test]
async fn answered_calls_on_a_saturated_link_hold_no_memory() {
    const LARGE: u32 = 200;
    const ROUND: u32 = 1500;
    let mut cluster = Cluster::new(1).with_memory_limit(512 << 20);
    cluster.start_all();
    let client = cluster.members[0].client(WAIT_MAX);
    client.put("b", "x".repeat(1 << 20), PutOptions::new()).await.unwrap();
    let mut connection = connect(cluster.members[0].client_port).await;
    http2::open(&mut connection).await;
    let mut bytes = http2::frame(http2::SETTINGS, 0, 0, &[0, 4, 0x40, 0, 0, 0]);
    bytes.extend(http2::frame(http2::WINDOW_UPDATE, 0, 0, &[0x40, 0, 0, 0]));
    bytes.extend((0..LARGE).flat_map(|call| http2::get(2 * call + 1, b'b')));
    connection.write_all(&bytes).await.unwrap();
    for first in (0..4).map(|round| LARGE + round * ROUND) {
        let calls = (first..first + ROUND).flat_map(|call| http2::get(2 * call + 1, b'k'));
        connection.write_all(&calls.collect::<Vec<u8>>()).await.unwrap();
        let mut ended = 0;
        let mut answered = 0;
        while ended < ROUND {
            let header = http2::read_frame(&mut connection).await.unwrap();
            if 2 * LARGE < header.stream {
                ended += u32::from(header.flags & http2::END_STREAM != 0);
                answered += u32::from(header.kind == http2::DATA);
            } else {
                // This pause is the slow link. The timers of tokio are too coarse for it.
                thread::sleep(Duration::from_micros(u64::from(header.length) / 16));
            }
        }
        assert_eq!(answered, ROUND, "calls were rejected");
    }
}

/// A watch reads no request while its response is unread. Each frame arrives in its own buffer.
#[tokio::test]
async fn unread_frames_do_not_keep_the_buffers_in_which_they_arrived() {
    const UNKNOWN: u8 = 0xfe;
    let cluster = Cluster::start(1);
    let member = &cluster.members[0];
    let process = Process::new(member.process.as_ref().unwrap().id().cast_signed()).unwrap();
    let peak_mib = || process.status().unwrap().vmhwm.unwrap() / 1024;
    let mut connection = connect(member.client_port).await;
    let before = peak_mib();
    http2::open(&mut connection).await;
    let no_window = http2::frame(http2::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]);
    let create = http2::frame(http2::DATA, 0, 1, &[0, 0, 0, 0, 5, 0x0a, 3, 0x0a, 1, b'k']);
    let watch = http2::whole_head(1, "/etcdserverpb.Watch/Watch");
    connection.write_all(&[no_window, watch, create].concat()).await.unwrap();
    let padded = [http2::frame(http2::DATA, 0, 1, &[0]), http2::frame(UNKNOWN, 0, 0, &[0; 16_000])];
    for _ in 0..5000 {
        connection.write_all(&padded.concat()).await.unwrap();
    }
    connection.write_all(&http2::whole_head(3, "/unknown/method")).await.unwrap();
    assert!(!http2::has_answer(&mut connection, 3).await);
    assert!(peak_mib() < before + 30, "from {before} to {} MiB", peak_mib());
}

#[tokio::test]
async fn a_client_that_misses_the_shutdown_learns_which_calls_it_may_repeat() {
    let mut cluster = Cluster::start(1);
    let mut connection = connect(cluster.members[0].client_port).await;
    http2::open(&mut connection).await;
    connection.write_all(&http2::get(1, b'k')).await.unwrap();
    assert!(http2::has_answer(&mut connection, 1).await);
    assert!(cluster.members[0].stop().success());
    let mut received = Vec::new();
    connection.read_to_end(&mut received).await.unwrap();
    // The payload has the last accepted stream, and the code for no error.
    let last = http2::frame(http2::GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 0]);
    assert!(received.ends_with(&last), "{received:?}");
}

/// The file descriptors would suffice for all these connections.
#[tokio::test]
async fn the_memory_limit_bounds_the_number_of_connections() {
    assert_displaces_silent_connections(Cluster::new(1).with_memory_limit(128 << 20)).await;
}

#[tokio::test]
async fn the_limit_on_file_descriptors_bounds_the_number_of_connections() {
    let mut cluster = Cluster::new(1);
    let wrapper = ["sh", "-c", "ulimit -n 300; exec \"$@\"", "sh"];
    cluster.members[0].wrapper = wrapper.map(str::to_owned).to_vec();
    assert_displaces_silent_connections(cluster).await;
}

/// Asserts that a member closes some of 400 silent connections, and so can serve a new client.
async fn assert_displaces_silent_connections(mut cluster: Cluster) {
    cluster.start_all();
    let member = &cluster.members[0];

    let mut silent = Vec::new();
    for _ in 0..400 {
        silent.push(connect(member.client_port).await);
    }

    assert_serves(&cluster.members[0].client(WAIT_MAX)).await;
    assert!(50.0 < Page::of(member).value("quorate_client_connections_displaced_total"));
    let log = cluster.members[0].process().stderr.text();
    assert!(!log.contains("Too many open files"), "{log}");
}
