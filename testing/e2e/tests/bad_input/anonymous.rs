//! Callers without credentials spend neither the memory nor the connections that users need.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use quorate_cluster::clients::http::{Request, connect, read_answer};
use quorate_cluster::process::{Process, WAIT_MAX, run};
use quorate_cluster::{Cluster, ports};

use crate::wire::http2::{self, DATA, END_HEADERS, END_STREAM, HEADERS, SETTINGS};

/// The credentials `root:secret`.
const ROOT: &str = "Basic cm9vdDpzZWNyZXQ=";

/// A member with users, 8 MiB for bodies and 300 file descriptors.
struct Target {
    cluster: Cluster,
    client_port: u16,
    metrics_port: u16,
}

impl Target {
    fn start() -> Self {
        let (mut cluster, metrics_port) = (Cluster::new(1), ports::free());
        let member = &mut cluster.members[0];
        member.wrapper =
            ["sh", "-c", "ulimit -n 300; exec \"$@\"", "sh"].map(str::to_owned).to_vec();
        let mut command = member.command();
        command.env("QUORATE_MEMORY_LIMIT", (128 << 20).to_string()).arg("--bcrypt-cost=4");
        command.arg(format!("--listen-metrics-urls=http://127.0.0.1:{metrics_port}"));
        command.arg("--audit-log").arg(member.data_dir.with_extension("audit"));
        member.process = Some(Process::spawn(&mut command));
        member.wait_until_ready();
        let (client_port, url) = (member.client_port, member.client_url());
        for arguments in [&["user", "add", "root:secret"][..], &["auth", "enable"]] {
            let outcome = run(&[arguments, &["--endpoints", &url]].concat());
            assert_eq!(outcome.code, Some(0), "{outcome:?}");
        }
        Self { cluster, client_port, metrics_port }
    }

    /// Asserts that a user can write a large value, and that probes and scrapes succeed.
    #[track_caller]
    fn assert_serves(&self) {
        let value = format!(r#"{{"value":"{}"}}"#, "x".repeat(1_000_000));
        let put = Request::new("PUT", "/kv/large").header("authorization", ROOT).body(value);
        assert_eq!(put.send(self.client_port).unwrap().parts().0, 200);
        for port in [self.client_port, self.metrics_port] {
            for path in ["/livez", "/readyz", "/metrics"] {
                assert_eq!(Request::new("GET", path).send(port).unwrap().status, 200, "{path}");
            }
        }
    }
}

/// Opens a connection that accepts no byte of any response body.
fn connect_without_window(port: u16) -> TcpStream {
    let mut connection = connect(port, WAIT_MAX).unwrap();
    let initial_window_size = http2::frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]);
    connection.write_all(&[http2::opening(), initial_window_size].concat()).unwrap();
    connection
}

fn head(stream: u32, method: &str, path: &str, flags: u8) -> Vec<u8> {
    let call = [(":method", method), (":scheme", "http"), (":path", path), (":authority", "a")];
    let fields: Vec<u8> = call.iter().flat_map(|(name, value)| http2::field(name, value)).collect();
    http2::frame(HEADERS, END_HEADERS | flags, stream, &fields)
}

/// Sends `count` requests on a new connection, and reads only the heads of the responses.
fn leave_unread(port: u16, path: &str, count: u32) -> TcpStream {
    let mut connection = connect_without_window(port);
    let heads = (0..count).flat_map(|number| head(2 * number + 1, "GET", path, END_STREAM));
    connection.write_all(&heads.collect::<Vec<_>>()).unwrap();
    let mut answered = 0;
    while answered < count {
        let mut frame = [0; 9];
        connection.read_exact(&mut frame).unwrap();
        let length = u32::from_be_bytes([0, frame[0], frame[1], frame[2]]);
        connection.read_exact(&mut vec![0; length.try_into().unwrap()]).unwrap();
        answered += u32::from(frame[3] == HEADERS);
    }
    connection
}

#[test]
fn unread_public_responses_block_no_user_and_are_closed() {
    let target = Target::start();
    let mut attackers = vec![
        leave_unread(target.client_port, "/metrics", 200),
        leave_unread(target.client_port, "/openapi.json", 200),
    ];
    attackers.extend((0..8).map(|_| leave_unread(target.metrics_port, "/metrics", 16)));
    target.assert_serves();
    for mut attacker in attackers {
        let closed = attacker.read_to_end(&mut Vec::new());
        assert!(!closed.is_err_and(|error| error.kind() == ErrorKind::WouldBlock));
    }
}

#[test]
fn stalled_connections_displace_no_user_and_no_probe() {
    let target = Target::start();
    let mut idle = connect(target.client_port, WAIT_MAX).unwrap();
    let mut call_as_user = || {
        write!(idle, "GET /kv HTTP/1.1\r\nhost: a\r\nauthorization: {ROOT}\r\n\r\n").unwrap();
        assert_eq!(read_answer(&mut idle, false).unwrap().status, 200);
    };
    call_as_user();
    let mut attackers = Vec::new();
    for path in ["/livez", "/kv/denied"] {
        for port in [target.client_port, target.metrics_port] {
            attackers.extend((0..180).map(|_| leave_unread(port, path, 1)));
        }
        target.assert_serves();
    }
    call_as_user();
}

#[test]
fn anonymous_uploads_end_no_upload_of_a_user() {
    /// The connections for each kind of upload. The user sends a byte after each, to stay active.
    const ATTACKERS: usize = 10;
    let target = Target::start();
    let (mut upload, value) = (connect(target.client_port, WAIT_MAX).unwrap(), vec![b' '; 3 << 20]);
    let end = br#"{"k":1}"#;
    let length = value.len() + ATTACKERS * 3 + end.len();
    let user = format!("host: a\r\nauthorization: {ROOT}\r\ncontent-length: {length}");
    write!(upload, "PUT /kv HTTP/1.1\r\n{user}\r\n\r\n").unwrap();
    upload.write_all(&value).unwrap();
    let mut attackers = Vec::new();
    for path in ["/v3/auth/authenticate", "/v3/watch"] {
        for _ in 0..ATTACKERS {
            let mut attacker = connect(target.client_port, WAIT_MAX).unwrap();
            http2::open(&mut attacker);
            let data = http2::frame(DATA, 0, 1, &[b'{'; 16_000]).repeat(4);
            // The member may close the connection.
            attacker.write_all(&[head(1, "POST", path, 0), data].concat()).ok();
            attackers.push(attacker);
            upload.write_all(b" ").unwrap();
        }
    }
    // The member discards the body of a denied request.
    for _ in 0..ATTACKERS {
        let mut attacker = connect(target.client_port, WAIT_MAX).unwrap();
        write!(attacker, "PUT /kv HTTP/1.1\r\nhost: a\r\ncontent-length: {length}\r\n\r\n")
            .unwrap();
        attacker.write_all(&value).ok();
        attackers.push(attacker);
        upload.write_all(b" ").unwrap();
    }
    upload.write_all(end).unwrap();
    assert_eq!(read_answer(&mut upload, false).unwrap().parts().0, 200);
}

#[test]
fn the_metrics_port_checks_no_password_and_writes_no_audit_line() {
    let mut target = Target::start();
    for (method, path, status) in [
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
            assert_eq!(
                request.send(target.metrics_port).unwrap().status,
                status,
                "{method} {path}"
            );
        }
    }
    let member = &mut target.cluster.members[0];
    assert!(member.stop().success());
    let audit = std::fs::read_to_string(member.data_dir.with_extension("audit")).unwrap();
    let last = audit.lines().last().unwrap();
    assert!(last.contains("AuthEnable"), "{audit}");
}
