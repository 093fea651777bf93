//! `Idempotency-Key`: once, whatever happens in between.

use crate::ask::{DONE, ask, leader, ports, says};
use crate::support::cluster::Cluster;
use crate::support::http::{Answer, Request, insist};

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
    let all_say = |request: &Request, status: u16, body: &str| {
        for port in &ports {
            assert_eq!(send(*port, request).said(), (status, body), "{request:?}");
        }
    };
    let (done, refused) = (DONE.1, r#"{"success":false}"#);
    all_say(&with_key("PUT", "/topic", "k1", r#"{"topic":"t"}"#), 200, done);
    // A refusal is an answer, too: it stays, though the topic is there now.
    let early = with_key("PUT", "/message", "k2", r#"{"topic":"later","message":1}"#);
    all_say(&early, 404, refused);
    says(ports[0], "PUT /topic", Some(r#"{"topic":"later"}"#), DONE);
    all_say(&early, 404, refused);
    for (key, message) in [("k3", "1"), ("k4", "1"), ("k5", "2")] {
        let body = format!(r#"{{"topic":"t","message":{message}}}"#);
        all_say(&with_key("PUT", "/message", key, &body), 200, done);
    }
    let first = r#"{"success":true,"message":1}"#;
    all_say(&with_key("GET", "/message/t", "k6", ""), 200, first);
    let pop = with_key("POST", "/executeCommand", "k7", r#"{"command":"POP t"}"#);
    all_say(&pop, 200, r#"{"success":true,"result":"1"}"#);
    all_say(&with_key("PUT", "/kv", "k8", r#"{"a":1,"b":2}"#), 200, done);
    all_say(&with_key("DELETE", "/kv/a", "k9", ""), 200, done);
    // Once each: what is left is the one message that nobody took.
    says(ports[1], "GET /message/t", None, (200, r#"{"success":true,"message":2}"#));
    says(ports[2], "GET /message/t", None, (404, refused));

    // The same key, another request: refused, and nothing is done.
    let other = with_key("PUT", "/kv", "k8", r#"{"a":1,"b":3}"#);
    for port in &ports {
        let answer = send(*port, &other);
        assert_eq!(answer.status, 422, "{answer:?}");
        assert!(answer.body.contains("Idempotency-Key was used for a different"), "{answer:?}");
    }
    says(ports[0], "GET /kv/b", None, (200, r#"{"success":true,"key":"b","value":2}"#));

    // It outlives all of them.
    for member in &mut cluster.members {
        member.kill();
    }
    cluster.start_all();
    all_say(&with_key("GET", "/message/t", "k6", ""), 200, first);
    all_say(&early, 404, refused);
    assert_eq!(send(ports[0], &other).status, 422);
}

#[test]
fn what_is_no_key_is_refused_before_anything_is_done() {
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

/// Leaders die with requests in their hands, so that nobody knows what became of those; each is
/// sent again with its key, to another member.
#[test]
fn requests_that_die_with_a_leader_are_done_once_and_in_order() {
    const MESSAGES: usize = 20;
    let mut cluster = Cluster::start(5);
    says(cluster.members[0].client_port, "PUT /topic", Some(r#"{"topic":"t"}"#), DONE);
    for number in 0..MESSAGES {
        let body = format!(r#"{{"topic":"t","message":{number}}}"#);
        let append = with_key("PUT", "/message", &format!("append-{number}"), &body);
        let answer = twice(&mut cluster, number, number == MESSAGES / 2, &append);
        assert_eq!(answer.said(), DONE, "message {number}");
    }
    for number in 0..MESSAGES {
        let take = with_key("GET", "/message/t", &format!("take-{number}"), "");
        let answer = twice(&mut cluster, number, number == MESSAGES / 2, &take);
        let expected = format!(r#"{{"success":true,"message":{number}}}"#);
        assert_eq!(answer.said(), (200, expected.as_str()));
    }
    let left = ports(&cluster);
    assert_eq!(left.len(), 3);
    says(left[0], "GET /message/t", None, (404, r#"{"success":false}"#));
}

/// The answer to a request, which comes again when it is asked for again. Before that, perhaps, a
/// leader gets the request, and dies.
fn twice(cluster: &mut Cluster, number: usize, leader_dies: bool, request: &Request) -> Answer {
    if leader_dies {
        let leader = leader(cluster);
        request.abandon(cluster.members[leader].client_port).expect("it takes it");
        cluster.members[leader].kill();
    }
    let ports = ports(cluster);
    let answer = insist(&ports, number, request);
    assert_eq!(insist(&ports, number + 1, request).said(), answer.said());
    answer
}
