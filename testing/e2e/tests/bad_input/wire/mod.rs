//! Malformed bytes on the client port or the peer port close the connection, and the member keeps
//! serving.

pub(crate) mod http2;

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use procfs::process::Process;
use quorate_client::{PutOptions, RangeOptions};
use quorate_cluster::Cluster;
use quorate_cluster::clients::http::Request;
use quorate_cluster::clients::metrics::Page;
use quorate_cluster::process::WAIT_MAX;

use self::http2::PREFACE;

/// The member's timeout for the start of a request, plus a margin for a busy machine.
const BEGIN_MAX: Duration = Duration::from_secs(25);

/// Runs an attack against both ports of a member, and asserts that it still serves.
fn survives(attack: impl Fn(u16)) {
    let mut cluster = Cluster::start(1);
    let member = &cluster.members[0];
    for port in [member.client_port, member.peer_port] {
        attack(port);
        serves(&cluster);
    }
    assert!(cluster.members[0].stop().success());
}

/// Asserts that a write and a read succeed.
fn serves(cluster: &Cluster) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = cluster.members[0].client(WAIT_MAX);
        client.put("after", "all", PutOptions::new()).await.expect("it serves");
        let answer = client.get("after", RangeOptions::new()).await.expect("it serves");
        assert_eq!(answer.kvs[0].value, "all");
    });
}

fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(BEGIN_MAX)).unwrap();
    stream
}

/// Sends bytes, and returns everything received until the connection closes.
fn exchange(port: u16, bytes: &[u8]) -> Vec<u8> {
    let mut stream = connect(port);
    // The server may close the connection early.
    let sent = stream.write_all(bytes);
    let mut answer = Vec::new();
    match stream.read_to_end(&mut answer) {
        Ok(_) => {}
        Err(error) => assert_ne!(error.kind(), ErrorKind::WouldBlock, "still open; sent: {sent:?}"),
    }
    answer
}

#[test]
fn noise() {
    survives(|port| {
        for seed in 1..20_u32 {
            let mut state = seed;
            let noise = std::iter::repeat_with(|| {
                state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                state.to_be_bytes()[0]
            });
            let mut noise: Vec<u8> = noise.take(65_536).collect();
            // End with a blank line, so that an HTTP/1 parser does not wait for one.
            noise.extend(b"\r\n\r\n");
            exchange(port, &noise);
        }
    });
}

#[test]
fn http1_to_a_wrong_path() {
    let cluster = Cluster::start(1);
    let request = b"GET /no/such/path HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    let answer = exchange(cluster.members[0].client_port, request);
    assert!(answer.starts_with(b"HTTP/1.1 404 "), "{}", String::from_utf8_lossy(&answer));
    exchange(cluster.members[0].peer_port, request);
    serves(&cluster);
}

#[test]
fn a_preface_and_then_noise() {
    survives(|port| {
        let mut bytes = PREFACE.to_vec();
        bytes.extend([0xff; 4096]);
        exchange(port, &bytes);
        // Send a valid preface and then an oversized frame.
        let mut bytes = http2::opening();
        bytes.extend([0xff, 0xff, 0xff, 0x0, 0x0, 0, 0, 0, 1]);
        bytes.extend([0; 4096]);
        exchange(port, &bytes);
    });
}

#[test]
fn endless_headers() {
    survives(|port| {
        let mut bytes = b"GET / HTTP/1.1\r\nhost: x\r\nlong: ".to_vec();
        bytes.extend(vec![b'a'; 4 * 1024 * 1024]);
        exchange(port, &bytes);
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
        exchange(port, &bytes);
    });
}

/// Asserts that the server ends a connection with ENHANCE_YOUR_CALM after these frames.
fn ends_the_connection(frames: impl Iterator<Item = u8>) {
    let cluster = Cluster::start(1);
    let bytes: Vec<_> = http2::opening().into_iter().chain(frames).collect();
    let answer = exchange(cluster.members[0].client_port, &bytes);
    let has_reason = answer.windows(13).any(|part| part == b"\0\0\0\x0btoo_many_");
    assert!(has_reason, "{}", answer.escape_ascii());
    serves(&cluster);
}

#[test]
fn rustsec_2024_0332_a_flood_of_continuations_ends_the_connection() {
    let empty = http2::frame(http2::CONTINUATION, 0, 1, &[]).repeat(1000);
    let last = http2::frame(http2::CONTINUATION, http2::END_HEADERS, 1, &[]);
    let frames = [http2::head(1, "/etcdserverpb.KV/Put", &[]), empty, last];
    ends_the_connection(frames.into_iter().flatten());
}

/// Returns the frames of many calls, each followed by a frame of this kind.
fn calls_followed_by(kind: u8, payload: [u8; 4]) -> impl Iterator<Item = u8> {
    (1..4000).step_by(2).flat_map(move |stream| {
        let head = http2::whole_head(stream, "/etcdserverpb.KV/Put");
        [head, http2::frame(kind, 0, stream, &payload)].concat()
    })
}

/// Returns the frames of a serializable read of a key with one byte.
fn get(stream: u32, key: u8) -> Vec<u8> {
    let message = [0, 0, 0, 0, 5, 0x0a, 1, key, 0x38, 1];
    let data = http2::frame(http2::DATA, http2::END_STREAM, stream, &message);
    [http2::whole_head(stream, "/etcdserverpb.KV/Range"), data].concat()
}

/// If the cancelled calls were queued, they would reach a limit that ends the connection.
#[test]
fn rustsec_2023_0034_rapid_resets_are_not_queued() {
    let cluster = Cluster::start(1);
    let mut connection = connect(cluster.members[0].client_port);
    http2::open(&mut connection);
    let cancelled = calls_followed_by(http2::RST_STREAM, [0, 0, 0, 8]);
    let bytes: Vec<u8> = cancelled.chain(get(4001, b'k')).collect();
    connection.write_all(&bytes).unwrap();
    assert!(http2::has_answer(&mut connection, 4001));
}

/// Each window overflows, which forces the server to queue a reset.
#[test]
fn rustsec_2024_0003_provoked_resets_end_the_connection() {
    ends_the_connection(calls_followed_by(http2::WINDOW_UPDATE, i32::MAX.to_be_bytes()));
}

#[test]
fn a_message_of_four_gigabytes() {
    for path in ["/etcdserverpb.KV/Put", "/quorate.peer.v1.Raft/AppendEntries"] {
        ends_the_call(path, &[0, 0xff, 0xff, 0xff, 0xff, 1, 2, 3]);
    }
}

#[test]
fn an_undecodable_message() {
    for path in ["/etcdserverpb.KV/Put", "/etcdserverpb.KV/Txn", "/etcdserverpb.KV/Range"] {
        ends_the_call(path, &[0, 0, 0, 0, 4, 0xff, 0xff, 0xff, 0xff]);
    }
    // The message is marked as compressed, but no compression was negotiated.
    ends_the_call("/etcdserverpb.KV/Put", &[1, 0, 0, 0, 4, 1, 2, 3, 4]);
}

/// Asserts that the server ends a call that carries this message.
fn ends_the_call(path: &str, message: &[u8]) {
    survives(|port| {
        let mut stream = connect(port);
        let mut bytes = http2::opening();
        bytes.extend(http2::whole_head(1, path));
        bytes.extend(http2::frame(http2::DATA, http2::END_STREAM, 1, message));
        stream.write_all(&bytes).unwrap();
        assert!(http2::wait_for_end_of_stream(&mut stream, 1), "{path} is not answered");
    });
}

/// The requests do not fit together, so the first ones must give way.
#[test]
fn stalled_requests_block_no_other_client_and_end_while_others_wait() {
    let mut cluster = Cluster::new(1).with_memory_limit(128 << 20);
    cluster.start_all();
    let mut connection = connect(cluster.members[0].client_port);
    http2::open(&mut connection);
    for stream in (1..40).step_by(2) {
        connection.write_all(&start_of_a_put(stream)).unwrap();
    }
    serves(&cluster);
    assert!(http2::wait_for_end_of_stream(&mut connection, 1), "the call is still open");
    drop(connection);
    assert!(cluster.members[0].stop().success());
}

/// Large responses keep the socket full. The member has room for each round, but not for all.
#[test]
fn answered_calls_on_a_saturated_link_hold_no_memory() {
    const LARGE: u32 = 200;
    const ROUND: u32 = 1500;
    let mut cluster = Cluster::new(1).with_memory_limit(512 << 20);
    cluster.start_all();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = cluster.members[0].client(WAIT_MAX);
        client.put("b", "x".repeat(1 << 20), PutOptions::new()).await.unwrap();
    });
    let mut connection = connect(cluster.members[0].client_port);
    http2::open(&mut connection);
    let mut bytes = http2::frame(http2::SETTINGS, 0, 0, &[0, 4, 0x40, 0, 0, 0]);
    bytes.extend(http2::frame(http2::WINDOW_UPDATE, 0, 0, &[0x40, 0, 0, 0]));
    bytes.extend((0..LARGE).flat_map(|call| get(2 * call + 1, b'b')));
    connection.write_all(&bytes).unwrap();
    for first in (0..4).map(|round| LARGE + round * ROUND) {
        let calls = (first..first + ROUND).flat_map(|call| get(2 * call + 1, b'k'));
        connection.write_all(&calls.collect::<Vec<u8>>()).unwrap();
        let (mut ended, mut answered) = (0, 0);
        while ended < ROUND {
            let mut head = [0; 9];
            connection.read_exact(&mut head).unwrap();
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            connection.read_exact(&mut vec![0; usize::try_from(length).unwrap()]).unwrap();
            if 2 * LARGE < u32::from_be_bytes([head[5], head[6], head[7], head[8]]) {
                ended += u32::from(head[4] & http2::END_STREAM != 0);
                answered += u32::from(head[3] == http2::DATA);
            } else {
                // This pause is the slow link.
                thread::sleep(Duration::from_micros(u64::from(length) / 16));
            }
        }
        assert_eq!(answered, ROUND, "calls were rejected");
    }
}

/// A watch reads no request while its response is unread. Each frame arrives in its own buffer.
#[test]
fn unread_frames_do_not_keep_the_buffers_in_which_they_arrived() {
    const UNKNOWN: u8 = 0xfe;
    let cluster = Cluster::start(1);
    let member = &cluster.members[0];
    let process = Process::new(member.process.as_ref().unwrap().id().cast_signed()).unwrap();
    let peak_mib = || process.status().unwrap().vmhwm.unwrap() / 1024;
    let (mut connection, before) = (connect(member.client_port), peak_mib());
    http2::open(&mut connection);
    let no_window = http2::frame(http2::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]);
    let create = http2::frame(http2::DATA, 0, 1, &[0, 0, 0, 0, 5, 0x0a, 3, 0x0a, 1, b'k']);
    let watch = http2::whole_head(1, "/etcdserverpb.Watch/Watch");
    connection.write_all(&[no_window, watch, create].concat()).unwrap();
    let padded = [http2::frame(http2::DATA, 0, 1, &[0]), http2::frame(UNKNOWN, 0, 0, &[0; 16_000])];
    for _ in 0..5000 {
        connection.write_all(&padded.concat()).unwrap();
    }
    connection.write_all(&http2::whole_head(3, "/unknown/method")).unwrap();
    assert!(!http2::has_answer(&mut connection, 3));
    assert!(peak_mib() < before + 30, "from {before} to {} MiB", peak_mib());
}

/// etcd clients send invalid values in the HTTP/2 `:authority` header. Like etcd, the member must
/// still answer.
#[test]
fn a_client_that_misses_the_shutdown_learns_which_calls_it_may_repeat() {
    let mut cluster = Cluster::start(1);
    let mut connection = connect(cluster.members[0].client_port);
    http2::open(&mut connection);
    connection.write_all(&get(1, b'k')).unwrap();
    assert!(http2::has_answer(&mut connection, 1));
    assert!(cluster.members[0].stop().success());
    let mut received = Vec::new();
    connection.read_to_end(&mut received).unwrap();
    // The payload has the last accepted stream, and the code for no error.
    let last = http2::frame(http2::GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 0]);
    assert!(received.ends_with(&last), "{received:?}");
}

#[test]
fn an_invalid_authority_is_ignored() {
    let cluster = Cluster::start(1);
    let port = cluster.members[0].client_port;
    let authorities =
        ["#initially=[http://127.0.0.1:2379]", "127.0.0.1:2379,127.0.0.1:22379", "", "/run/q.sock"];
    let mut connection = connect(port);
    http2::open(&mut connection);
    for (authority, stream) in authorities.into_iter().zip([1, 3, 5, 7]) {
        let mut call = http2::head_to(stream, "/etcdserverpb.KV/Range", authority);
        call.extend(http2::frame(
            http2::DATA,
            http2::END_STREAM,
            stream,
            &[0, 0, 0, 0, 3, 0x0a, 1, b'k'],
        ));
        connection.write_all(&call).unwrap();
        assert!(http2::has_answer(&mut connection, stream), "{authority:?}");
    }
}

/// At the connection limit, idle connections are closed to admit clients and probes.
#[test]
fn idle_connections_above_the_limit() {
    let mut cluster = Cluster::new(1);
    // Allow only 300 file descriptors, so that the 400 connections below exceed the connection
    // limit.
    let few_files = ["sh", "-c", "ulimit -n 300; exec \"$@\"", "sh"];
    cluster.members[0].wrapper = few_files.map(str::to_owned).to_vec();
    cluster.start_all();
    let port = cluster.members[0].client_port;
    let mut silent = Vec::new();
    for _ in 0..4 {
        for _ in 0..100 {
            let mut connection = connect(port);
            connection.write_all(&http2::opening()).unwrap();
            silent.push(connection);
        }
        let probe = Request::new("GET", "/livez").timeout(Duration::from_secs(5)).send(port);
        assert_eq!(probe.expect("a probe is admitted").status, 200);
        serves(&cluster);
    }
}

/// The oldest silent connections make room, long before their deadline.
#[test]
fn silent_connections_never_make_a_new_client_wait() {
    /// More connections than the member has memory for.
    const SILENT: usize = 400;
    let mut cluster = Cluster::new(1).with_memory_limit(128 << 20);
    cluster.start_all();
    let (member, mut displaced) = (&cluster.members[0], 0.0);
    for bytes in [&[][..], PREFACE, &http2::opening(), b"GET / HTTP/1.1\r\nhost"] {
        let open = |_| {
            let mut connection = connect(member.client_port);
            connection.write_all(bytes).unwrap();
            connection
        };
        let _silent = Vec::from_iter((0..SILENT).map(open));
        serves(&cluster);
        let total = Page::of(member).value("quorate_client_connections_displaced_total");
        assert!(displaced + 50.0 < total, "{}", bytes.escape_ascii());
        displaced = total;
    }
}

/// Returns the headers of a put and the first frame of its 500 kB message.
fn start_of_a_put(stream: u32) -> Vec<u8> {
    let message = [&[0][..], &500_000_u32.to_be_bytes(), &[b'x'; 16_000]].concat();
    let head = http2::whole_head(stream, "/etcdserverpb.KV/Put");
    [head, http2::frame(http2::DATA, 0, stream, &message)].concat()
}

/// Connections that never complete a request are closed, because their number is limited.
#[test]
fn slow_clients_are_disconnected() {
    let cluster = Cluster::start(1);
    let port = cluster.members[0].client_port;
    let slow = |bytes: Vec<u8>| {
        thread::spawn(move || {
            let mut stream = connect(port);
            stream.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
            let begun = Instant::now();
            let mut bytes = bytes.into_iter();
            while begun.elapsed() < BEGIN_MAX {
                if let Some(byte) = bytes.next()
                    && stream.write_all(&[byte]).is_err()
                {
                    return true;
                }
                match stream.read(&mut [0; 64]) {
                    Ok(0) => return true,
                    Ok(_) => {}
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    Err(_) => return true,
                }
            }
            false
        })
    };
    let cases = [
        ("an HTTP/1 head", slow(b"GET /version HTTP/1.1\r\nhost: aaaaaaaaaaaaaaaaaaa".to_vec())),
        ("nothing at all", slow(Vec::new())),
        ("a third of a preface", slow(PREFACE[..8].to_vec())),
    ];
    // An HTTP/2 connection with an incomplete handshake is also closed.
    exchange(port, &http2::opening());
    let ends = cases.map(|(name, case)| (name, case.join().unwrap()));
    serves(&cluster);
    let open: Vec<_> = ends.iter().filter(|(_, ended)| !ended).map(|(name, _)| name).collect();
    assert!(open.is_empty(), "still open after {BEGIN_MAX:?}: those that send {open:?}");
}
