//! Requests that a browser sends for a page, and those of load balancers and probes.

use std::io::Write;

use quorate_cluster::Cluster;
use quorate_cluster::clients::http::{Answer, Request, connect, read_answer};
use quorate_cluster::process::WAIT_MAX;

use crate::client::{DONE, ask, check};

/// Returns a cross-site request that a browser sends without a preflight.
fn of_a_page(method: &str, path: &str, host: &str) -> Request {
    Request::to(host, method, path)
        .header("origin", "http://evil.example")
        .header("sec-fetch-site", "cross-site")
        .header("content-type", "text/plain")
}

fn command(port: u16, request: Request, line: &str) -> Answer {
    request.body(format!(r#"{{"command":"{line}"}}"#)).send(port).unwrap()
}

#[test]
fn cross_site_requests_are_rejected() {
    let cluster = Cluster::start(1);
    let port = cluster.members[0].client_port;
    let host = format!("localhost:{port}");
    check(port, "PUT /kv/k", Some(r#"{"value":1}"#), DONE);
    check(port, "PUT /topic", Some(r#"{"topic":"jobs"}"#), DONE);
    check(port, "PUT /message", Some(r#"{"topic":"jobs","message":"first"}"#), DONE);

    // A web page can POST to a gRPC path over HTTP/1.1. The member must not execute that request as
    // a gRPC call.
    let put = b"\0\0\0\0\x0c\n\x05owned\x12\x03yes";
    for kind in ["text/plain", "application/grpc"] {
        let request = Request::to(&host, "POST", "/etcdserverpb.KV/Put");
        let rejected = request.header("content-type", kind).body(*put).send(port).unwrap();
        assert_eq!(rejected.status, 404, "{rejected:?}");
    }
    let rejected = command(port, of_a_page("POST", "/executeCommand", &host), "SET owned yes");
    assert_eq!(rejected.status, 403, "{rejected:?}");
    assert!(rejected.body.contains("http://evil.example") && rejected.body.contains("--cors"));
    assert_eq!(of_a_page("GET", "/message/jobs", &host).send(port).unwrap().status, 403);
    // DNS rebinding: the attacker's host name now resolves to this member.
    let rebound = format!("evil.example:{port}");
    for (method, path) in [("GET", "/kv/k"), ("DELETE", "/kv?prefix="), ("GET", "/status")] {
        let rejected = Request::to(&rebound, method, path).send(port).unwrap();
        assert_eq!(rejected.status, 421, "{rejected:?}");
        assert!(rejected.body.contains("--host-whitelist=evil.example"), "{rejected:?}");
    }

    assert_eq!(ask(port, "GET", "/kv/owned", None).status, 404);
    assert_eq!(ask(port, "GET", "/kv/k", None).status, 200);
    check(port, "GET /message/jobs", None, (200, r#"{"success":true,"message":"first"}"#));
}

/// The browser checks must not reject plain curl requests, such as those in the tour.
#[test]
fn curl_needs_no_headers() {
    let cluster = Cluster::start(1);
    let port = cluster.members[0].client_port;
    let form = "application/x-www-form-urlencoded";
    for host in ["localhost", "127.0.0.1", "[::1]", "n1", "host.docker.internal"] {
        let request = Request::to(&format!("{host}:{port}"), "POST", "/executeCommand");
        let done = command(port, request.header("content-type", form), "SET x 1");
        assert_eq!(done.parts(), (200, r#"{"success":true,"result":"OK"}"#), "{host}");
    }
}

#[test]
fn names_and_pages_can_be_allowed() {
    let mut cluster = Cluster::new(1);
    let flags = ["--host-whitelist=q.example.com", "--cors=https://app.example.com"];
    cluster.members[0].flags = flags.map(str::to_owned).to_vec();
    cluster.start_all();
    let port = cluster.members[0].client_port;
    let of = |host: &str, origin: &str| {
        let request = Request::to(host, "PUT", "/kv/k").header("origin", origin);
        request.body(r#"{"value":1}"#).send(port).unwrap()
    };
    assert_eq!(of("q.example.com", "http://q.example.com").status, 200);
    assert_eq!(of("other.example.com", "http://other.example.com").status, 421);
    assert_eq!(of("localhost", "https://other.example.com").status, 403);
    let allowed = of("localhost", "https://app.example.com");
    let reader = Some("https://app.example.com");
    assert_eq!((allowed.status, allowed.header("access-control-allow-origin")), (200, reader));
    let asks = |origin: &str| {
        let request = Request::new("OPTIONS", "/kv/k").header("origin", origin);
        request.header("access-control-request-method", "PUT").send(port).unwrap()
    };
    let permission = asks("https://app.example.com");
    assert!(permission.header("access-control-allow-methods").unwrap().contains("PUT"));
    assert_eq!(asks("https://other.example.com").header("access-control-allow-origin"), None);
}

#[test]
fn load_balancers_may_ask_with_options() {
    let cluster = Cluster::start(1);
    let port = cluster.members[0].client_port;
    for path in ["/", "/health", "/nowhere", "*"] {
        let mut stream = connect(port, WAIT_MAX).unwrap();
        write!(stream, "OPTIONS {path} HTTP/1.0\r\n\r\n").unwrap();
        assert_eq!(read_answer(&mut stream, false).unwrap().status, 200, "{path}");
    }
}

/// A member without a leader must pass the liveness probes. Otherwise an orchestrator would keep
/// restarting the members, and could prevent an election.
#[test]
fn a_member_without_the_others_is_healthy_by_itself() {
    let mut cluster = Cluster::new(3);
    let member = &mut cluster.members[0];
    member.start();
    member.process().stderr.wait_for("member started");
    let port = member.client_port;
    let status = |path: &str| ask(port, "GET", path, None).status;
    assert_eq!(status("/health"), 503);
    for path in ["/health?serializable=true", "/health?exclude=NOSPACE&serializable=true", "/livez"]
    {
        assert_eq!(status(path), 200, "{path}");
    }
    assert_eq!(status("/health?exclude=NOSPACE"), 503);
    assert_eq!(status("/readyz"), 503);
}
