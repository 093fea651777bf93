//! A request with an `Idempotency-Key` is applied exactly once.

use quorate_cluster::Cluster;
use quorate_cluster::clients::http::{Answer, Request, retry};

use crate::client::{DONE, ask, check, leader, ports};

fn with_key(method: &str, path: &str, key: &str, body: &str) -> Request {
    let request = Request::new(method, path).header("idempotency-key", key);
    if body.is_empty() { request } else { request.body(body) }
}

fn send(port: u16, request: &Request) -> Answer {
    request.send(port).expect("the member runs")
}

#[test]
fn a_key_repeats_the_first_answer_at_any_member() {
    let mut cluster = Cluster::start(3);
    let ports = ports(&cluster);
    let check_all = |request: &Request, status: u16, body: &str| {
        for port in &ports {
            assert_eq!(send(*port, request).parts(), (status, body), "{request:?}");
        }
    };
    let (done, rejected) = (DONE.1, r#"{"success":false}"#);
    check_all(&with_key("PUT", "/topic", "k1", r#"{"topic":"t"}"#), 200, done);
    // The 404 for a missing topic is stored too. A retry with the same key receives it even after
    // the topic is created.
    let early = with_key("PUT", "/message", "k2", r#"{"topic":"later","message":1}"#);
    check_all(&early, 404, rejected);
    check(ports[0], "PUT /topic", Some(r#"{"topic":"later"}"#), DONE);
    check_all(&early, 404, rejected);
    for (key, message) in [("k3", "1"), ("k4", "1"), ("k5", "2")] {
        let body = format!(r#"{{"topic":"t","message":{message}}}"#);
        check_all(&with_key("PUT", "/message", key, &body), 200, done);
    }
    let first = r#"{"success":true,"message":1}"#;
    check_all(&with_key("GET", "/message/t", "k6", ""), 200, first);
    let pop = with_key("POST", "/executeCommand", "k7", r#"{"command":"POP t"}"#);
    check_all(&pop, 200, r#"{"success":true,"result":"1"}"#);
    check_all(&with_key("PUT", "/kv", "k8", r#"{"a":1,"b":2}"#), 200, done);
    check_all(&with_key("DELETE", "/kv/a", "k9", ""), 200, done);
    // Each request was applied once, so exactly one message remains.
    check(ports[1], "GET /message/t", None, (200, r#"{"success":true,"message":2}"#));
    check(ports[2], "GET /message/t", None, (404, rejected));

    // A different request with the same key is rejected and has no effect.
    let other = with_key("PUT", "/kv", "k8", r#"{"a":1,"b":3}"#);
    for port in &ports {
        let answer = send(*port, &other);
        assert_eq!(answer.status, 422, "{answer:?}");
        assert!(answer.body.contains("Idempotency-Key was used for a different"), "{answer:?}");
    }
    check(ports[0], "GET /kv/b", None, (200, r#"{"success":true,"key":"b","value":2}"#));

    // The stored replies survive a restart of all members.
    for member in &mut cluster.members {
        member.kill();
    }
    cluster.start_all();
    check_all(&with_key("GET", "/message/t", "k6", ""), 200, first);
    check_all(&early, 404, rejected);
    assert_eq!(send(ports[0], &other).status, 422);
}

#[test]
fn an_invalid_idempotency_key_is_rejected() {
    let cluster = Cluster::start(1);
    let port = cluster.members[0].client_port;
    let long = "k".repeat(256);
    for key in ["", "two words", "caf\u{e9}", long.as_str()] {
        let answer = send(port, &with_key("PUT", "/kv/k", key, r#"{"value":1}"#));
        assert_eq!(answer.status, 400, "{key:?}: {answer:?}");
        assert!(answer.body.contains("Idempotency-Key"), "{answer:?}");
    }
    let twice = with_key("PUT", "/kv/k", "a", r#"{"value":1}"#).header("idempotency-key", "a");
    assert_eq!(send(port, &twice).status, 400);
    assert_eq!(ask(port, "GET", "/kv/k", None).status, 404);
}

/// Leaders are killed with requests in flight. Each request is retried with its key at another
/// member.
#[test]
fn requests_that_die_with_a_leader_are_done_once_and_in_order() {
    const MESSAGES: usize = 20;
    let mut cluster = Cluster::start(5);
    check(cluster.members[0].client_port, "PUT /topic", Some(r#"{"topic":"t"}"#), DONE);
    for number in 0..MESSAGES {
        let body = format!(r#"{{"topic":"t","message":{number}}}"#);
        let append = with_key("PUT", "/message", &format!("append-{number}"), &body);
        let answer = twice(&mut cluster, number, number == MESSAGES / 2, &append);
        assert_eq!(answer.parts(), DONE, "message {number}");
    }
    for number in 0..MESSAGES {
        let take = with_key("GET", "/message/t", &format!("take-{number}"), "");
        let answer = twice(&mut cluster, number, number == MESSAGES / 2, &take);
        let expected = format!(r#"{{"success":true,"message":{number}}}"#);
        assert_eq!(answer.parts(), (200, expected.as_str()));
    }
    let left = ports(&cluster);
    assert_eq!(left.len(), 3);
    check(left[0], "GET /message/t", None, (404, r#"{"success":false}"#));
}

/// Sends a request twice and asserts equal responses. If `leader_dies` is set, first sends it to
/// the leader and kills the leader.
fn twice(cluster: &mut Cluster, number: usize, leader_dies: bool, request: &Request) -> Answer {
    if leader_dies {
        let leader = leader(cluster);
        request.abandon(cluster.members[leader].client_port).expect("the request is sent");
        cluster.members[leader].kill();
    }
    let ports = ports(cluster);
    let answer = retry(&ports, number, request);
    assert_eq!(retry(&ports, number + 1, request).parts(), answer.parts());
    answer
}
