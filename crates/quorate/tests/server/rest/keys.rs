//! A request with an `Idempotency-Key` is applied exactly once.

use std::time::Duration;

use quorate_harness::clients::http::{Answer, Request};
use quorate_servers::{Cluster, Member};
use tokio::io::AsyncWriteExt;
use tokio::time::sleep;

use super::client::{DONE, ask, check, retry};

fn with_key(method: &str, path: &str, key: &str, body: &str) -> Request {
    let request = Request::new(method, path).header("idempotency-key", key);
    if body.is_empty() { request } else { request.body(body) }
}

/// Asserts the response of each member to a request.
async fn check_all(members: &[Member], request: &Request, status: u16, body: &str) {
    for member in members {
        assert_eq!(member.send(request).await.parts(), (status, body), "{request:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_repeats_the_first_answer_at_any_member() {
    let mut cluster = Cluster::start(3).await;
    let members = &cluster.members;
    let done = DONE.1;
    let rejected = r#"{"success":false}"#;
    check_all(members, &with_key("PUT", "/topic", "k1", r#"{"topic":"t"}"#), 200, done).await;

    // The 404 for a missing topic is stored too. A retry with the same key receives it even after
    // the topic is created.
    let early = with_key("PUT", "/message", "k2", r#"{"topic":"later","message":1}"#);
    check_all(members, &early, 404, rejected).await;
    check(&members[0], "PUT /topic", Some(r#"{"topic":"later"}"#), DONE).await;
    check_all(members, &early, 404, rejected).await;

    for (key, message) in [("k3", "1"), ("k4", "1"), ("k5", "2")] {
        let body = format!(r#"{{"topic":"t","message":{message}}}"#);
        check_all(members, &with_key("PUT", "/message", key, &body), 200, done).await;
    }

    let first = r#"{"success":true,"message":1}"#;
    check_all(members, &with_key("GET", "/message/t", "k6", ""), 200, first).await;
    let pop = with_key("POST", "/executeCommand", "k7", r#"{"command":"POP t"}"#);
    check_all(members, &pop, 200, r#"{"success":true,"result":"1"}"#).await;
    check_all(members, &with_key("PUT", "/kv", "k8", r#"{"a":1,"b":2}"#), 200, done).await;
    check_all(members, &with_key("DELETE", "/kv/a", "k9", ""), 200, done).await;

    // Each request was applied once, so exactly one message remains.
    check(&members[1], "GET /message/t", None, (200, r#"{"success":true,"message":2}"#)).await;
    check(&members[2], "GET /message/t", None, (404, rejected)).await;

    // A different request with the same key is rejected and has no effect.
    let other = with_key("PUT", "/kv", "k8", r#"{"a":1,"b":3}"#);
    for member in members {
        let answer = member.send(&other).await;
        assert_eq!(answer.status, 422, "{answer:?}");
        assert!(answer.body.contains("Idempotency-Key was used for a different"), "{answer:?}");
    }

    check(&members[0], "GET /kv/b", None, (200, r#"{"success":true,"key":"b","value":2}"#)).await;

    // The stored replies survive a restart of all members.
    cluster.restart_all().await;
    let members = &cluster.members;
    check_all(members, &with_key("GET", "/message/t", "k6", ""), 200, first).await;
    check_all(members, &early, 404, rejected).await;
    assert_eq!(members[0].send(&other).await.status, 422);
}

#[tokio::test(start_paused = true)]
async fn an_invalid_idempotency_key_is_rejected() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let long = "k".repeat(256);
    for key in ["", "two words", "caf\u{e9}", long.as_str()] {
        let answer = member.send(&with_key("PUT", "/kv/k", key, r#"{"value":1}"#)).await;
        assert_eq!(answer.status, 400, "{key:?}: {answer:?}");
        assert!(answer.body.contains("Idempotency-Key"), "{answer:?}");
    }

    let twice = with_key("PUT", "/kv/k", "a", r#"{"value":1}"#).header("idempotency-key", "a");
    assert_eq!(member.send(&twice).await.status, 400);
    assert_eq!(ask(member, "GET", "/kv/k", None).await.status, 404);
}

/// Leaders stop with requests in flight. Each request is retried with its key at another
/// member.
#[tokio::test(start_paused = true)]
async fn requests_that_die_with_a_leader_are_done_once_and_in_order() {
    const MESSAGES: usize = 20;
    let mut cluster = Cluster::start(5).await;
    check(&cluster.members[0], "PUT /topic", Some(r#"{"topic":"t"}"#), DONE).await;

    for number in 0..MESSAGES {
        let body = format!(r#"{{"topic":"t","message":{number}}}"#);
        let append = with_key("PUT", "/message", &format!("append-{number}"), &body);
        if number == MESSAGES / 2 {
            // This leader cannot commit the request.
            let leader = cluster.leader().await;
            cluster.partition(&[leader]);
            stop_with_request(&mut cluster.members[leader], &append).await;
        }
        let answer = twice(&cluster, number, &append).await;
        assert_eq!(answer.parts(), DONE, "message {number}");
    }

    for number in 0..MESSAGES {
        let take = with_key("GET", "/message/t", &format!("take-{number}"), "");
        if number == MESSAGES / 2 {
            // This leader commits the request, but the response is lost.
            let leader = cluster.leader().await;
            stop_with_request(&mut cluster.members[leader], &take).await;
        }
        let answer = twice(&cluster, number, &take).await;
        let expected = format!(r#"{{"success":true,"message":{number}}}"#);
        assert_eq!(answer.parts(), (200, expected.as_str()));
    }

    let left = Vec::from_iter(cluster.running());
    assert_eq!(left.len(), 3);
    check(left[0], "GET /message/t", None, (404, r#"{"success":false}"#)).await;
}

/// Sends a request to a member, and stops the member without reading its response.
async fn stop_with_request(member: &mut Member, request: &Request) {
    let mut stream = member.connect().await;
    stream.write_all(&request.bytes()).await.unwrap();
    sleep(Duration::from_millis(20)).await;
    member.stop().await;
}

/// Sends a request twice and asserts equal responses.
async fn twice(cluster: &Cluster, number: usize, request: &Request) -> Answer {
    let answer = retry(cluster, number, request).await;
    assert_eq!(retry(cluster, number + 1, request).await.parts(), answer.parts());
    answer
}
