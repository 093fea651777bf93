//! Callers without credentials spend neither the memory nor the connections that users need.

use std::path::{Path, PathBuf};

use futures_util::future::join_all;
use quorate_harness::clients::http::{Request, receive_answer};
use quorate_harness::clients::http2::{self, DATA, END_HEADERS, END_STREAM, HEADERS, SETTINGS};
use quorate_harness::clients::wire::exchange;
use quorate_harness::process::WAIT_MAX;
use quorate_servers::{Cluster, reserve_sockets};
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout};

use super::{CROWD, FEW_DESCRIPTORS};

/// The credentials `root:secret`.
const ROOT: &str = "Basic cm9vdDpzZWNyZXQ=";

/// A member with users, 8 MiB for bodies and few file descriptors.
struct Target {
    cluster: Cluster,
    client_socket: PathBuf,
    metrics_socket: PathBuf,
    audit_log: PathBuf,
}

impl Target {
    async fn start() -> Self {
        let mut cluster = Cluster::new(1).with_memory_limit(128 << 20);
        let member = &mut cluster.members[0];
        let client_socket = member.socket.clone();
        let metrics_socket = member.socket.with_extension("metrics");
        let audit_log = member.socket.with_extension("audit");
        member.descriptors = FEW_DESCRIPTORS;
        member.flags.push(format!("--listen-metrics-urls=unix://{}", metrics_socket.display()));
        member.flags.push(format!("--audit-log={}", audit_log.display()));
        cluster.start_all().await;

        let client = cluster.members[0].client(WAIT_MAX);
        client.user_add("root", Some("secret")).await.unwrap();
        client.role_add("root").await.unwrap();
        client.user_grant_role("root", "root").await.unwrap();
        client.auth_enable().await.unwrap();

        Self { cluster, client_socket, metrics_socket, audit_log }
    }

    /// Asserts that a user can write a large value, and that probes and scrapes succeed, at once.
    async fn assert_serves(&self) {
        let begun = Instant::now();
        let value = format!(r#"{{"value":"{}"}}"#, "x".repeat(1_000_000));
        let put = Request::new("PUT", "/kv/large").header("authorization", ROOT).body(value);
        assert_eq!(status(&self.client_socket, &put).await, 200);

        for socket in [&self.client_socket, &self.metrics_socket] {
            for path in ["/livez", "/readyz", "/metrics"] {
                assert_eq!(status(socket, &Request::new("GET", path)).await, 200, "{path}");
            }
        }
        assert_eq!(begun.elapsed().as_secs(), 0);
    }
}

async fn connect(socket: &Path) -> UnixStream {
    UnixStream::connect(socket).await.unwrap()
}

async fn status(socket: &Path, request: &Request) -> u16 {
    request.send_over(connect(socket).await).await.unwrap().status
}

/// Sends the last bytes of an HTTP/1 request, and returns the status of the response.
async fn finish(connection: &mut UnixStream, bytes: &[u8]) -> u16 {
    connection.write_all(bytes).await.unwrap();
    let answer = timeout(WAIT_MAX, receive_answer(connection, false)).await;
    answer.unwrap().unwrap().status
}

/// Opens a connection that accepts no byte of any response body.
async fn connect_without_window(socket: &Path) -> UnixStream {
    let mut connection = connect(socket).await;
    let initial_window_size = http2::frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]);
    connection.write_all(&[http2::opening(), initial_window_size].concat()).await.unwrap();
    connection
}

fn head(stream: u32, method: &str, path: &str, flags: u8) -> Vec<u8> {
    let call = [(":method", method), (":scheme", "http"), (":path", path), (":authority", "a")];
    let fields: Vec<u8> = call.iter().flat_map(|(name, value)| http2::field(name, value)).collect();
    http2::frame(HEADERS, END_HEADERS | flags, stream, &fields)
}

/// Sends `count` requests on a new connection, and reads only the heads of the responses.
async fn leave_unread(socket: &Path, path: &str, count: u32) -> UnixStream {
    let mut connection = connect_without_window(socket).await;
    let heads = (0..count).flat_map(|number| head(2 * number + 1, "GET", path, END_STREAM));
    connection.write_all(&heads.collect::<Vec<_>>()).await.unwrap();

    let mut answered = 0;
    while answered < count {
        let header = http2::read_frame(&mut connection).await.unwrap();
        answered += u32::from(header.kind == HEADERS);
    }
    connection
}

#[tokio::test(start_paused = true)]
async fn unread_public_responses_block_no_user_and_are_closed() {
    let target = Target::start().await;
    let begun = Instant::now();
    let mut attackers = vec![
        leave_unread(&target.client_socket, "/metrics", 200).await,
        leave_unread(&target.client_socket, "/openapi.json", 200).await,
    ];
    for _ in 0..8 {
        attackers.push(leave_unread(&target.metrics_socket, "/metrics", 16).await);
    }
    target.assert_serves().await;

    let closings = attackers.into_iter().map(async |attacker| {
        exchange(attacker, &[]).await;
        assert_eq!(begun.elapsed().as_secs(), 10);
    });
    join_all(closings).await;
}

#[tokio::test(start_paused = true)]
async fn stalled_connections_displace_no_user_and_no_probe() {
    let _sockets = reserve_sockets().await;
    let target = Target::start().await;
    let mut idle = connect(&target.client_socket).await;
    let get = format!("GET /kv HTTP/1.1\r\nhost: a\r\nauthorization: {ROOT}\r\n\r\n");
    assert_eq!(finish(&mut idle, get.as_bytes()).await, 200);

    let mut attackers = Vec::new();
    for path in ["/livez", "/kv/denied"] {
        for socket in [&target.client_socket, &target.metrics_socket] {
            for _ in 0..CROWD {
                attackers.push(leave_unread(socket, path, 1).await);
            }
        }
        target.assert_serves().await;
    }

    assert_eq!(finish(&mut idle, get.as_bytes()).await, 200);
}

#[tokio::test(start_paused = true)]
async fn anonymous_uploads_end_no_upload_of_a_user() {
    /// The connections for each kind of upload. The user sends a byte after each, to stay active.
    const ATTACKERS: usize = 10;
    let _sockets = reserve_sockets().await;
    let target = Target::start().await;

    let mut upload = connect(&target.client_socket).await;
    let value = vec![b' '; 3 << 20];
    let end = br#"{"k":1}"#;
    let length = value.len() + ATTACKERS * 3 + end.len();
    let user = format!("host: a\r\nauthorization: {ROOT}\r\ncontent-length: {length}");
    let start = format!("PUT /kv HTTP/1.1\r\n{user}\r\n\r\n");
    upload.write_all(start.as_bytes()).await.unwrap();
    upload.write_all(&value).await.unwrap();

    let mut attackers = Vec::new();
    for path in ["/v3/auth/authenticate", "/v3/watch"] {
        for _ in 0..ATTACKERS {
            let mut attacker = connect(&target.client_socket).await;
            http2::open(&mut attacker).await;
            let data = http2::frame(DATA, 0, 1, &[b'{'; 16_000]).repeat(4);
            // The member may close the connection.
            attacker.write_all(&[head(1, "POST", path, 0), data].concat()).await.ok();
            attackers.push(attacker);
            upload.write_all(b" ").await.unwrap();
        }
    }

    // The member discards the body of a denied request.
    for _ in 0..ATTACKERS {
        let mut attacker = connect(&target.client_socket).await;
        let start = format!("PUT /kv HTTP/1.1\r\nhost: a\r\ncontent-length: {length}\r\n\r\n");
        attacker.write_all(start.as_bytes()).await.unwrap();
        attacker.write_all(&value).await.ok();
        attackers.push(attacker);
        upload.write_all(b" ").await.unwrap();
    }

    assert_eq!(finish(&mut upload, end).await, 200);
}

#[tokio::test(start_paused = true)]
async fn the_gateway_rejects_a_large_login_before_its_body() {
    let target = Target::start().await;
    let mut login = connect(&target.client_socket).await;
    let head = "POST /v3/auth/authenticate HTTP/1.1\r\nhost: a\r\ncontent-length: 40000\r\n\r\n";
    assert_eq!(finish(&mut login, head.as_bytes()).await, 429);
}

#[tokio::test(start_paused = true)]
async fn unfinished_logins_refuse_no_call_on_a_new_connection() {
    const LOGINS: u32 = 1000;
    const CALLS: u32 = 20;
    let target = Target::start().await;

    let mut anonymous = connect(&target.client_socket).await;
    http2::open(&mut anonymous).await;
    let login = |number| http2::whole_head(2 * number + 1, "/etcdserverpb.Auth/Authenticate");
    anonymous.write_all(&(0..LOGINS).flat_map(login).collect::<Vec<_>>()).await.unwrap();

    // The answer to a later call shows that the member has received all logins.
    let last = 2 * LOGINS + 1;
    anonymous.write_all(&head(last, "GET", "/version", END_STREAM)).await.unwrap();
    http2::wait_for_end_of_stream(&mut anonymous, last).await;

    let fields = [
        (":method", "GET"),
        (":scheme", "http"),
        (":path", "/kv"),
        (":authority", "a"),
        ("authorization", ROOT),
    ];
    let fields: Vec<u8> =
        fields.iter().flat_map(|(name, value)| http2::field(name, value)).collect();
    let call = |number| http2::frame(HEADERS, END_HEADERS | END_STREAM, 2 * number + 1, &fields);

    let mut user = connect(&target.client_socket).await;
    http2::open(&mut user).await;
    user.write_all(&(0..CALLS).flat_map(call).collect::<Vec<_>>()).await.unwrap();

    // A refusal has no body, so its headers end the stream.
    let mut answered = 0;
    while answered < CALLS {
        let header = http2::read_frame(&mut user).await.unwrap();
        if header.kind == HEADERS {
            assert!(!header.is_end_of(header.stream), "stream {} was refused", header.stream);
            answered += 1;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_metrics_port_checks_no_password_and_writes_no_audit_line() {
    let mut target = Target::start().await;
    for (method, path, expected) in [
        ("POST", "/health", 405),
        ("DELETE", "/metrics", 405),
        ("PUT", "/readyz/space", 405),
        ("GET", "/livez/", 404),
        ("GET", "/readyz/a/b", 404),
        ("POST", "/login", 404),
        ("GET", "/health", 200),
        ("OPTIONS", "/health", 200),
    ] {
        for credentials in [ROOT, "Basic cm9vdDpndWVzcw=="] {
            let request = Request::new(method, path).header("authorization", credentials);
            assert_eq!(status(&target.metrics_socket, &request).await, expected, "{method} {path}");
        }
    }

    // The member waits for the thread that writes the audit log, which needs real time.
    tokio::time::resume();
    target.cluster.members[0].stop().await;
    let audit = std::fs::read_to_string(&target.audit_log).unwrap();
    let last = audit.lines().last().unwrap();
    assert!(last.contains("AuthEnable"), "{audit}");
}
