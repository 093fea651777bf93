//! Requests that a browser sends for a page, and those of load balancers and probes.

use quorate_harness::clients::http::{Answer, Request, receive_answer};
use quorate_harness::in_time;
use quorate_servers::Cluster;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::client::{DONE, ask, check};

/// Returns a cross-site request that a browser sends without a preflight.
fn of_a_page(method: &str, path: &str, host: &str) -> Request {
    Request::to(host, method, path)
        .header("origin", "http://evil.example")
        .header("sec-fetch-site", "cross-site")
        .header("content-type", "text/plain")
}

async fn send(port: u16, request: Request) -> Answer {
    let socket = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    request.send_over(socket).await.unwrap()
}

async fn command(port: u16, request: Request, line: &str) -> Answer {
    send(port, request.body(format!(r#"{{"command":"{line}"}}"#))).await
}

#[tokio::test(start_paused = true)]
async fn cross_site_requests_are_rejected() {
    let (cluster, port) = Cluster::start_on_loopback(&[]).await;
    let member = &cluster.members[0];
    let host = format!("localhost:{port}");
    check(member, "PUT /kv/k", Some(r#"{"value":1}"#), DONE).await;
    check(member, "PUT /topic", Some(r#"{"topic":"jobs"}"#), DONE).await;
    check(member, "PUT /message", Some(r#"{"topic":"jobs","message":"first"}"#), DONE).await;

    // A web page can POST to a gRPC path over HTTP/1.1. The member must not execute that request as
    // a gRPC call.
    let put = b"\0\0\0\0\x0c\n\x05owned\x12\x03yes";
    for kind in ["text/plain", "application/grpc"] {
        let request = Request::to(&host, "POST", "/etcdserverpb.KV/Put");
        let rejected = send(port, request.header("content-type", kind).body(*put)).await;
        assert_eq!(rejected.status, 404, "{rejected:?}");
    }

    let rejected =
        command(port, of_a_page("POST", "/executeCommand", &host), "SET owned yes").await;
    assert_eq!(rejected.status, 403, "{rejected:?}");
    assert!(rejected.body.contains("http://evil.example") && rejected.body.contains("--cors"));
    assert_eq!(send(port, of_a_page("GET", "/message/jobs", &host)).await.status, 403);

    // DNS rebinding: the attacker's host name now resolves to this member.
    let rebound = format!("evil.example:{port}");
    for (method, path) in [("GET", "/kv/k"), ("DELETE", "/kv?prefix="), ("GET", "/status")] {
        let rejected = send(port, Request::to(&rebound, method, path)).await;
        assert_eq!(rejected.status, 421, "{rejected:?}");
        assert!(rejected.body.contains("--host-whitelist=evil.example"), "{rejected:?}");
    }

    assert_eq!(ask(member, "GET", "/kv/owned", None).await.status, 404);
    assert_eq!(ask(member, "GET", "/kv/k", None).await.status, 200);
    check(member, "GET /message/jobs", None, (200, r#"{"success":true,"message":"first"}"#)).await;
}

#[tokio::test(start_paused = true)]
async fn metrics_name_no_topic_for_a_foreign_host() {
    let (cluster, port) = Cluster::start_on_loopback(&[]).await;
    check(&cluster.members[0], "PUT /topic", Some(r#"{"topic":"private-topic"}"#), DONE).await;

    for (host, has_name) in [("localhost", true), ("evil.example", false)] {
        let page = send(port, Request::to(host, "GET", "/metrics")).await;
        assert_eq!(page.status, 200, "{host}");
        assert_eq!(page.body.contains("private-topic"), has_name, "{host}");
    }
}

/// The browser checks must not reject plain curl requests, such as those in the tour.
#[tokio::test(start_paused = true)]
async fn curl_needs_no_headers() {
    let (_cluster, port) = Cluster::start_on_loopback(&[]).await;

    let form = "application/x-www-form-urlencoded";
    for host in ["localhost", "127.0.0.1", "[::1]", "n1", "host.docker.internal"] {
        let request = Request::to(&format!("{host}:{port}"), "POST", "/executeCommand");
        let done = command(port, request.header("content-type", form), "SET x 1").await;
        assert_eq!(done.parts(), (200, r#"{"success":true,"result":"OK"}"#), "{host}");
    }
}

#[tokio::test(start_paused = true)]
async fn names_and_pages_can_be_allowed() {
    let flags = ["--host-whitelist=q.example.com", "--cors=https://app.example.com"];
    let (_cluster, port) = Cluster::start_on_loopback(&flags).await;

    let of = async |host: &str, origin: &str| {
        let request = Request::to(host, "PUT", "/kv/k").header("origin", origin);
        send(port, request.body(r#"{"value":1}"#)).await
    };

    assert_eq!(of("q.example.com", "http://q.example.com").await.status, 200);
    assert_eq!(of("other.example.com", "http://other.example.com").await.status, 421);
    assert_eq!(of("localhost", "https://other.example.com").await.status, 403);

    let allowed = of("localhost", "https://app.example.com").await;
    let reader = Some("https://app.example.com");
    assert_eq!((allowed.status, allowed.header("access-control-allow-origin")), (200, reader));

    let asks = async |origin: &str| {
        let request = Request::new("OPTIONS", "/kv/k").header("origin", origin);
        send(port, request.header("access-control-request-method", "PUT")).await
    };

    let permission = asks("https://app.example.com").await;
    assert!(permission.header("access-control-allow-methods").unwrap().contains("PUT"));
    assert!(permission.header("access-control-allow-methods").unwrap().contains("PATCH"));
    assert_eq!(asks("https://other.example.com").await.header("access-control-allow-origin"), None);
}

#[tokio::test(start_paused = true)]
async fn load_balancers_may_ask_with_options() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];

    for path in ["/", "/health", "/nowhere", "*"] {
        let mut stream = member.connect().await;
        stream.write_all(format!("OPTIONS {path} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
        let answer = in_time(receive_answer(&mut stream, false)).await.unwrap();
        assert_eq!(answer.status, 200, "{path}");
    }
}

/// A member without a leader must pass the liveness probes. Otherwise an orchestrator would keep
/// restarting the members, and could prevent an election.
#[tokio::test(start_paused = true)]
async fn a_member_without_the_others_is_healthy_by_itself() {
    let mut cluster = Cluster::new(3);
    let member = &mut cluster.members[0];
    member.start().await;

    let status = async |path: &str| ask(member, "GET", path, None).await.status;
    assert_eq!(status("/health").await, 503);
    for path in ["/health?serializable=true", "/health?exclude=NOSPACE&serializable=true", "/livez"]
    {
        assert_eq!(status(path).await, 200, "{path}");
    }

    assert_eq!(status("/health?exclude=NOSPACE").await, 503);
    assert_eq!(status("/readyz").await, 503);
}
