//! Invalid requests are rejected with the right status and a reason. They change nothing and do not
//! affect other clients.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_harness::clients::http::{Request, receive_answer};
use quorate_harness::in_time;
use quorate_servers::{Cluster, Member};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::Instant;

use super::client::{DONE, ask, check};

/// Invalid requests, each as call, body, expected status and a fragment of the error.
const CASES: &[(&str, &str, u16, &str)] = &[
    ("GET /nowhere", "", 404, "/openapi.json"),
    ("GET /no/such/path", "", 404, "not found; see"),
    ("GET /kv/", "", 404, "not found; see"),
    ("GET /topics", "", 404, "not found; see"),
    ("POST /topic", r#"{"topic":"t"}"#, 405, "Allow"),
    ("DELETE /topic", "", 405, "Allow"),
    ("PATCH /kv/k", "{}", 405, "Allow"),
    ("GET /executeCommand", "", 405, "Allow"),
    ("POST /message/t", "", 405, "Allow"),
    ("BREW /kv", "{}", 405, "Allow"),
    ("PUT /topic", "", 400, "EOF while parsing a value"),
    ("PUT /topic", "topic", 400, r#"send {"topic":"jobs"}"#),
    ("PUT /topic", "{\"topic\":\"t\"", 400, "EOF while parsing an object"),
    ("PUT /topic", "{\"topic\":\"t\"} and more", 400, "trailing"),
    ("PUT /topic", "{}", 400, "missing field `topic`"),
    ("PUT /topic", r#"{"topic":7}"#, 400, "expected a string"),
    ("PUT /topic", r#"{"topic":null}"#, 400, "expected a string"),
    ("PUT /topic", r#"{"topic":"a","topic":"b"}"#, 400, "duplicate field"),
    ("PUT /topic", r#""t""#, 400, "string, expected an object"),
    ("PUT /topic", r#"["t"]"#, 400, "expected an object"),
    ("PUT /topic", r#"{"topic":""}"#, 400, "1 to 255 bytes"),
    ("PUT /topic", LONG_TOPIC, 400, "1 to 255 bytes"),
    ("PUT /topic", "{\"topic\":\"\\ud800\"}", 400, "hex escape"),
    ("PUT /message", r#"{"topic":"t"}"#, 400, "missing field `message`"),
    ("PUT /message", r#"{"message":"m"}"#, 400, "missing field `topic`"),
    ("PUT /message", r#"{"topic":["t"],"message":"m"}"#, 400, "expected a string"),
    ("PUT /message", r#"{"topic":"","message":"m"}"#, 400, "1 to 255 bytes"),
    ("GET /message/%FF", "", 400, "UTF-8"),
    ("PUT /topic?details=1", "", 400, "details: provided string was not `true` or `false`"),
    ("PUT /topic", r#"{"topic":"t","settings":{"max_size":1}}"#, 400, "unknown field `max_size`"),
    ("PATCH /topic/t", "[1]", 400, "expected an object"),
    ("PUT /message?encoding=text", r#"{"topic":"t","message":7}"#, 400, "must be a string"),
    ("PUT /topic", r#"{"topic":"t","max_bytes":1}"#, 400, "unknown field `max_bytes`"),
    ("PUT /message", r#"{"delay":1}"#, 400, "unknown field `delay`"),
    ("PUT /messages", r#"{"topic":"t","messages":"m"}"#, 400, "expected an array"),
    ("PUT /messages", r#"{"topic":"t","messages":[1],"delay":1}"#, 400, "unknown field `delay`"),
    ("GET /messages/t?after_id=1", "", 400, "use all_states=true"),
    ("GET /messages/t?id=1&state=waiting", "", 400, "omit state"),
    ("GET /messages/t?state=gone", "", 400, "expected one of `waiting`, `delayed`"),
    ("GET /messages/t?state=dead&all_states=true", "", 400, "one of the two"),
    ("POST /purge", r#"{"topic":"t"}"#, 400, "purge"),
    ("POST /purge", r#"{"topic":"t","all":true,"ids":[]}"#, 400, "purge"),
    ("POST /purge", r#"{"topic":"t","state":"dead","ids":null}"#, 400, "expected an array"),
    ("POST /redrive", r#"{"topic":"t","ids":null}"#, 400, "expected an array"),
    ("POST /take", r#"{"topic":"t","ack_within":1}"#, 400, "unknown field `ack_within`"),
    ("POST /take", r#"{"topic":"t","wait_ms":60001}"#, 400, "maximum is 60000"),
    ("POST /take", r#"{"topic":"t","ack_within_ms":null}"#, 400, "invalid type: null"),
    ("POST /wait", r#"{"topic":"t"}"#, 400, "missing field `wait_ms`"),
    ("POST /wait", r#"{"topic":"t","wait_ms":1,"max":1}"#, 400, "unknown field `max`"),
    ("POST /wait", r#"{"topic":"t","wait_ms":60001}"#, 400, "maximum is 60000"),
    ("POST /ack", r#"{"topic":"t","delivery":1,"deliveries":[1]}"#, 400, "one of the two"),
    ("POST /ack", r#"{"topic":"t","deliveries":[]}"#, 400, "1 to 10000"),
    ("POST /extend", r#"{"topic":"t","delivery":1}"#, 400, "missing field `ack_within_ms`"),
    ("POST /nack", r#"{"topic":"t"}"#, 400, "missing field `delivery`"),
    ("POST /txn", r#"{"iff":[],"then":[{"delete":{"prefix":""}}]}"#, 400, "unknown field `iff`"),
    ("POST /txn", r#"{"then":[{"delete":{"prefix":""}}]}"#, 400, "to delete everything"),
    ("POST /txn", r#"{"else":[{"delete":{"prefix_base64":""}}]}"#, 400, "to delete everything"),
    ("DELETE /kv?prefix=", "", 400, "add all=true"),
    ("GET /kv/k?revision=0", "", 400, "revision: the revision must be at least 1"),
    ("GET /kv?revision=99", "", 400, "future revision"),
    ("PUT /kv", "{}", 400, "no pairs"),
    ("PUT /kv", "[1]", 400, "expected an object"),
    ("PUT /kv", r#"{"a":1,"a":2}"#, 400, "twice"),
    ("PUT /kv", r#"{"":1}"#, 400, "a key is empty"),
    ("PUT /kv", "NaN", 400, "send an object"),
    ("PUT /kv/k", "7", 400, r#"send {"value":7}"#),
    ("PUT /kv/k", " [7]", 400, "expected an object"),
    ("POST /executeCommand", r#"["SET x 1"]"#, 400, "expected an object"),
    ("PUT /kv/k", r#"{"Value":7}"#, 400, "unknown field `Value`"),
    ("PUT /kv/k?encoding=base64", r#"{"value":"*"}"#, 400, "invalid base64"),
    ("PUT /kv/k?encoding=text", r#"{"value":7}"#, 400, "must be a string"),
    ("PUT /kv/k?encoding=hex", r#"{"value":7}"#, 400, "expected one of `json`"),
    ("GET /kv?limit=0", "", 400, "from 1 to 10000"),
    ("PUT /kv/k?ttl=30s", r#"{"value":7}"#, 400, "ttl: invalid digit"),
    ("PUT /kv/k?lease=x", r#"{"value":7}"#, 400, "use the hexadecimal id"),
    ("POST /lock/l", "", 400, "missing field `lease`; see /openapi.json"),
    ("GET /kv?limit=-1", "", 400, "limit: invalid digit"),
    ("GET /kv?keys_only=1", "", 400, "keys_only: provided string was not"),
    ("GET /message/t?wait_ms=1s", "", 400, "wait_ms: invalid digit"),
    ("GET /kv?page=x", "", 400, "page: invalid token"),
    ("DELETE /kv", "", 400, "a prefix is required"),
    ("GET /watch?heartbeat_ms=1", "", 400, "from 100 to 60000"),
    ("GET /message/t?wait_ms=60001", "", 400, "maximum is 60000"),
    ("GET /topic/none", "", 404, "not found; create it"),
    ("PUT /kv/%ff", r#"{"value":7}"#, 400, "UTF-8"),
    ("POST /executeCommand", r#"{"command":["SET","x","1"]}"#, 400, "expected a string"),
    ("POST /executeCommand", r#"{"command":""}"#, 400, "type HELP"),
    ("POST /executeCommand", r#"{"command":"SET x 'a"}"#, 400, "not closed"),
];

const LONG_TOPIC: &str = concat!(
    r#"{"topic":""#,
    "0123456789012345678901234567890123456789012345678901234567890123",
    "0123456789012345678901234567890123456789012345678901234567890123",
    "0123456789012345678901234567890123456789012345678901234567890123",
    "0123456789012345678901234567890123456789012345678901234567890123",
    r#""}"#
);

/// Returns the topics and the revision, for detecting changes.
async fn content(member: &Member) -> (u16, String, serde_json::Value) {
    // This read is linearizable, so the status that follows is at least as recent.
    let topics = ask(member, "GET", "/topic", None).await;
    let revision = ask(member, "GET", "/status", None).await.json()["revision"].clone();
    (topics.status, topics.body, revision)
}

#[tokio::test(start_paused = true)]
async fn invalid_requests() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    for index in [leader, (leader + 1) % 3] {
        let member = &cluster.members[index];
        let before = content(member).await;
        for &(call, body, status, reason) in CASES {
            let (method, path) = call.split_once(' ').unwrap();
            let answer = ask(member, method, path, (!body.is_empty()).then_some(body)).await;
            assert_eq!(answer.status, status, "{call} {body}: {answer:?}");

            let output = answer.json();
            assert_eq!(output["success"], false, "{call} {body}");
            let error = output["error"].as_str().expect("a reason");
            assert!(error.contains(reason), "{call} {body}: {error}");
            assert_eq!(answer.header("allow").is_some(), status == 405, "{call}");
        }

        assert_eq!(content(member).await, before, "nothing was applied");
        check(member, "PUT /kv/after", Some(r#"{"value":1}"#), DONE).await;
    }
}

#[tokio::test(start_paused = true)]
async fn requests_that_are_too_large() {
    let cluster = Cluster::start_with(1, &["--max-request-bytes=10000"]).await;
    let member = &cluster.members[0];
    let put = |bytes: usize| format!(r#"{{"value":"{}"}}"#, "v".repeat(bytes));
    check(member, "PUT /kv/k", Some(&put(9_900)), DONE).await;

    let rejected = async |body: String| {
        let answer = member.send(&Request::new("PUT", "/kv/k").body(body)).await;
        assert_eq!(answer.status, 413, "{answer:?}");
        assert_eq!(answer.json()["success"], false);
    };

    // The first value exceeds `--max-request-bytes`. The second also exceeds the larger limit on
    // the size of an HTTP body.
    rejected(put(10_100)).await;
    rejected(put(100_000)).await;

    // The limit also applies to a chunked body.
    let mut stream = member.connect().await;
    stream
        .write_all(b"PUT /kv/k HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n")
        .await
        .unwrap();
    let chunk = format!("{:x}\r\n{}\r\n", 10_000, "v".repeat(10_000));
    for _ in 0..12 {
        // The server may close the connection early.
        if stream.write_all(chunk.as_bytes()).await.is_err() {
            break;
        }
    }

    assert_eq!(in_time(receive_answer(&mut stream, false)).await.unwrap().status, 413);

    let message = |bytes: usize| format!(r#"{{"topic":"t","message":"{}"}}"#, "m".repeat(bytes));
    check(member, "PUT /topic", Some(r#"{"topic":"t"}"#), DONE).await;
    let answer = ask(member, "PUT", "/message", Some(&message(10_100))).await;
    assert_eq!(answer.status, 413, "{answer:?}");
    check(member, "PUT /message", Some(&message(9_900)), DONE).await;

    let many = (0..129).map(|key| format!(r#""k{key}":{key}"#)).collect::<Vec<_>>().join(",");
    let answer = ask(member, "PUT", "/kv", Some(&format!("{{{many}}}"))).await;
    assert_eq!(answer.status, 400, "{answer:?}");
    assert!(answer.body.contains("128 is the limit"), "{answer:?}");
    assert_eq!(ask(member, "GET", "/kv/k0", None).await.status, 404);
}

/// Sends raw bytes, closes the sending side, and returns the response.
async fn answer_to(member: &Member, bytes: &[u8]) -> Vec<u8> {
    let mut stream = member.connect().await;
    stream.write_all(bytes).await.unwrap();
    stream.shutdown().await.unwrap();
    read_to_end(stream).await
}

async fn read_to_end(mut stream: UnixStream) -> Vec<u8> {
    let mut answer = Vec::new();

    // A connection reset also ends the response.
    drop(in_time(stream.read_to_end(&mut answer)).await);
    answer
}

#[tokio::test(start_paused = true)]
async fn wrong_content_lengths() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let head = "PUT /kv/lie HTTP/1.1\r\nhost: x\r\ncontent-length: ";
    let text = |answer: Vec<u8>| String::from_utf8_lossy(&answer).into_owned();

    // The body is shorter than its content length.
    let answer =
        text(answer_to(member, format!("{head}100\r\n\r\n{{\"value\":1}}").as_bytes()).await);
    assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 400 "), "{answer}");

    // The body is longer than its content length, so it is truncated.
    let answer =
        text(answer_to(member, format!("{head}5\r\n\r\n{{\"value\":1}}").as_bytes()).await);
    assert!(answer.starts_with("HTTP/1.1 400 "), "{answer}");

    for length in ["99999999999", "-1", "one", "18446744073709551616"] {
        let request = format!("{head}{length}\r\n\r\n{{\"value\":1}}");
        let answer = text(answer_to(member, request.as_bytes()).await);
        let is_rejected =
            ["HTTP/1.1 400 ", "HTTP/1.1 413 "].iter().any(|line| answer.starts_with(line));
        assert!(is_rejected, "{length}: {answer}");
    }

    assert_eq!(ask(member, "GET", "/kv/lie", None).await.status, 404, "nothing was applied");
}

/// Only one of these bodies fits at a time.
#[tokio::test(start_paused = true)]
async fn a_stalled_body_ends_while_another_waits() {
    let mut cluster = Cluster::new(1).with_memory_limit(128 << 20);
    cluster.start_all().await;
    let member = &cluster.members[0];

    let begun = Instant::now();
    let mut answers = FuturesUnordered::new();
    for call in ["PUT /kv", "PUT /topic", "PUT /message", "POST /executeCommand"] {
        let head = format!("{call} HTTP/1.1\r\nhost: x\r\ncontent-length: 3000000\r\n\r\n");
        let mut stream = member.connect().await;
        stream.write_all(format!("{head}{:2000}", "{").as_bytes()).await.unwrap();
        answers.push(read_to_end(stream));
    }

    // Meanwhile others are served.
    check(member, "PUT /kv/meanwhile", Some(r#"{"value":1}"#), DONE).await;
    assert_eq!(begun.elapsed().as_secs(), 0);

    let answer = String::from_utf8(answers.next().await.unwrap()).unwrap();
    assert_eq!(begun.elapsed().as_secs(), 5);
    assert!(answer.starts_with("HTTP/1.1 408 "), "{answer}");
    assert!(answer.contains(r#"{"success":false,"error":"#), "{answer}");
}
