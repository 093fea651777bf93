//! The calls that a client needs to present the store as a dictionary: consistent listings,
//! conditional writes, sessions and watches.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use quorate_cluster::Cluster;
use quorate_cluster::clients::http::{Answer, Request, connect};
use quorate_cluster::process::WAIT_MAX;
use serde_json::{Value, json};

use crate::client::{DONE, ask, check, leader, ports};

fn tag(answer: &Answer) -> String {
    answer.header("etag").unwrap_or_else(|| panic!("no ETag: {answer:?}")).to_owned()
}

fn send(port: u16, request: &Request) -> Answer {
    request.send(port).expect("the member runs")
}

#[test]
fn all_pages_of_a_listing_have_the_same_revision() {
    let cluster = Cluster::start(3);
    let ports = ports(&cluster);
    let pairs = r#"{"a":1,"b/1":"one","b/2":{"x":2},"b/3":"","c":4}"#;
    check(ports[0], "PUT /kv", Some(pairs), DONE);
    let first = ask(ports[1], "GET", "/kv?prefix=b/&limit=2", None);
    let listed = first.json();
    let revision = listed["revision"].clone();
    assert_eq!(tag(&first), format!("\"{revision}\""));
    assert_eq!((&listed["count"], &listed["more"]), (&json!(3), &json!(true)));
    let expected = json!([
        {"key": "b/1", "value": "one", "revision": revision},
        {"key": "b/2", "value": {"x": 2}, "revision": revision},
    ]);
    assert_eq!(listed["pairs"], expected);

    // A write between two pages is not visible in the second page.
    check(ports[2], "PUT /kv", Some(r#"{"b/3":"new","b/4":"new"}"#), DONE);
    let next = listed["next"].as_str().expect("there is more");
    let last = ask(ports[2], "GET", &format!("/kv?prefix=b/&limit=2&page={next}"), None).json();
    let expected = json!({
        "success": true, "revision": revision, "count": 1, "more": false,
        "pairs": [{"key": "b/3", "value": "", "revision": revision}],
    });
    assert_eq!(last, expected);

    let bare = ask(ports[0], "GET", "/kv?after=b/3&keys_only=true", None).json();
    let keys: Vec<_> = bare["pairs"].as_array().unwrap().iter().map(|pair| &pair["key"]).collect();
    assert_eq!(keys, ["b/4", "c"]);
    assert!(bare["pairs"].as_array().unwrap().iter().all(|pair| pair.get("value").is_none()));
    let counted = ask(ports[0], "GET", "/kv?prefix=b/&count_only=true", None).json();
    assert_eq!((&counted["count"], counted.get("pairs")), (&json!(4), None));

    let removed = ask(ports[1], "DELETE", "/kv?prefix=b/", None);
    assert_eq!(removed.parts(), (200, r#"{"success":true,"deleted":4}"#));
    assert_eq!(ask(ports[1], "GET", "/kv", None).json()["count"], 2);
    assert_eq!(ask(ports[1], "DELETE", "/kv", None).status, 400, "a prefix is required");
    assert_eq!(ask(ports[1], "DELETE", "/kv?prefix=", None).json()["deleted"], 2);
    for bad in ["limit=0", "limit=x", "page=%25", "after=a&page=AAAAAAAAAAE", "keys_only=7"] {
        assert_eq!(ask(ports[0], "GET", &format!("/kv?{bad}"), None).status, 400, "{bad}");
    }
}

#[test]
fn a_change_is_made_only_under_its_condition() {
    let cluster = Cluster::start(1);
    let port = cluster.members[0].client_port;
    let put = |value: &str, name: &str, condition: &str| {
        let body = format!(r#"{{"value":{value}}}"#);
        send(port, &Request::new("PUT", "/kv/k").header(name, condition).body(body))
    };
    assert_eq!(put("1", "if-match", "*").status, 412, "the key does not exist");
    let first = put("1", "if-none-match", "*");
    assert_eq!(first.parts(), DONE);
    let rejected = put("2", "if-none-match", "*");
    assert_eq!((rejected.status, tag(&rejected)), (412, tag(&first)));
    let reason = "the key already exists; nothing was changed";
    let expected = json!({"success": false, "error": reason, "key": "k", "value": 1});
    assert_eq!(rejected.json(), expected, "the error includes the current value");
    let second = put("2", "if-match", &tag(&first));
    assert_eq!(second.parts(), DONE);
    assert_eq!(put("3", "if-match", &tag(&first)).status, 412);
    let read = ask(port, "GET", "/kv/k", None);
    assert_eq!((read.json()["value"].clone(), tag(&read)), (json!(2), tag(&second)));
    assert_eq!(put("3", "if-match", "2").status, 400, "no tag");

    let delete = |path: &str, condition: Option<&str>| {
        let request = Request::new("DELETE", path);
        let request = condition.iter().fold(request, |request, c| request.header("if-match", c));
        send(port, &request)
    };
    assert_eq!(delete("/kv/k", Some(&tag(&first))).status, 412);
    let gone = delete("/kv/k?previous=true", Some(&tag(&second)));
    assert_eq!(gone.parts(), (200, r#"{"success":true,"key":"k","value":2}"#));
    assert_eq!(delete("/kv/k?previous=true", None).status, 404);
    check(port, "PUT /kv/k?encoding=base64", Some(r#"{"value":"AP8="}"#), DONE);
    let binary = delete("/kv/k?previous=true&encoding=text", None);
    assert_eq!(binary.parts(), (200, r#"{"success":true,"key":"k","value_base64":"AP8="}"#));
}

/// Session headers work as they do over gRPC.
#[test]
fn a_numbered_request_is_done_once() {
    let cluster = Cluster::start(3);
    let ports = ports(&cluster);
    let index = ask(ports[0], "GET", "/status", None).header("quorate-index").unwrap().to_owned();
    let numbered = |method: &str, path: &str, sequence: u64, acknowledged: u64| {
        let number = format!("c0ffee-{sequence}-{acknowledged}-{index}");
        Request::new(method, path).header("quorate-request", &number)
    };
    let put = numbered("PUT", "/kv/k", 1, 0).header("if-none-match", "*").body(r#"{"value":1}"#);
    let first = send(ports[0], &put);
    assert_eq!(first.parts(), DONE);
    let again = send(ports[1], &put);
    assert_eq!((again.parts(), tag(&again)), (DONE, tag(&first)), "the first answer again");
    let other = numbered("PUT", "/kv/k", 1, 0).body(r#"{"value":2}"#);
    assert_eq!(send(ports[2], &other).header("quorate-session"), Some("reused"));
    assert_eq!(send(ports[2], &numbered("DELETE", "/kv/k", 2, 1)).parts(), DONE);
    let late = send(ports[0], &put);
    assert_eq!((late.status, late.header("quorate-session")), (409, Some("went-back")));
    let both = numbered("DELETE", "/kv/k", 3, 1).header("idempotency-key", "k");
    assert_eq!(send(ports[0], &both).status, 400);
    let half = Request::new("DELETE", "/kv/k").header("quorate-request", "c0ffee");
    assert_eq!(send(ports[0], &half).status, 400);
}

/// A stream of lines.
struct Watch(BufReader<TcpStream>);

impl Watch {
    fn begin(port: u16, query: &str) -> Self {
        let mut stream = connect(port, WAIT_MAX).expect("the member runs");
        let head =
            format!("GET /watch?{query} HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        Self(BufReader::new(stream))
    }

    /// Returns the next JSON line, or `None` at the end of the stream. Skips the chunk framing.
    fn next(&mut self) -> Option<Value> {
        let mut line = String::new();
        loop {
            line.clear();
            match self.0.read_line(&mut line) {
                Ok(0) | Err(_) => return None,
                Ok(_) if line.starts_with('{') => {
                    return Some(serde_json::from_str(&line).unwrap());
                }
                Ok(_) => {}
            }
        }
    }

    /// Returns the next line that is not a progress notification.
    fn change(&mut self) -> Value {
        loop {
            let line = self.next().expect("the stream is open");
            if line["type"] != "progress" {
                return line;
            }
        }
    }
}

/// Returns the expected event for a put.
fn put(key: &str, value: i64, revision: i64) -> Value {
    json!({"type": "put", "key": key, "value": value, "revision": revision})
}

#[test]
fn a_watch_sees_every_change_in_order() {
    let cluster = Cluster::start(3);
    let ports = ports(&cluster);
    let set = ask(ports[0], "PUT", "/kv", Some(r#"{"a/1":1,"a/2":2}"#));
    let revision: i64 = tag(&set).trim_matches('"').parse().unwrap();
    for port in &ports {
        let mut now = Watch::begin(*port, "prefix=a/&heartbeat_ms=100");
        let progress = now.next().unwrap();
        assert_eq!(progress["type"], "progress");
        assert!(progress["revision"].as_i64() >= Some(revision), "{progress}");
        let mut then = Watch::begin(*port, &format!("prefix=a/&revision={revision}"));
        assert_eq!(then.change(), put("a/1", 1, revision));
        assert_eq!(then.change(), put("a/2", 2, revision));
        let new = ask(ports[0], "PUT", "/kv/a%2F3?encoding=json", Some(r#"{"value":3}"#));
        ask(ports[1], "PUT", "/kv/b", Some(r#"{"value":0}"#));
        let gone = ask(ports[2], "DELETE", "/kv/a/3", None);
        let of = |answer: &Answer| tag(answer).trim_matches('"').parse::<i64>().unwrap();
        let expected = [
            put("a/3", 3, of(&new)),
            json!({"type": "delete", "key": "a/3", "revision": of(&gone)}),
        ];
        assert_eq!([now.change(), now.change()], expected);
        // A heartbeat reports the revision that the stream has reached.
        let beat = now.next().unwrap();
        assert_eq!(beat["type"], "progress");
        assert!(beat["revision"].as_i64() >= Some(of(&gone)), "{beat}");
    }
    // An event is one line, even if its value contains newlines.
    let mut now = Watch::begin(ports[0], "prefix=c&heartbeat_ms=100");
    now.next().expect("it has begun");
    ask(ports[0], "PUT", "/kv/c", Some("{\"value\":{\n\"x\":\r\n1}}"));
    assert_eq!(now.change()["value"], json!({"x": 1}));
    for bad in ["revision=x", "heartbeat_ms=1", "encoding=hex"] {
        assert_eq!(ask(ports[0], "GET", &format!("/watch?{bad}"), None).status, 400, "{bad}");
    }
}

/// A client that resumes from its last seen revision misses no event.
#[test]
fn a_watch_resumes_at_another_member() {
    let mut cluster = Cluster::start(3);
    let index = leader(&cluster);
    let mut watch = Watch::begin(cluster.members[index].client_port, "heartbeat_ms=100");
    watch.next().expect("it has begun");
    let other = cluster.members[(index + 1) % 3].client_port;
    let set = ask(other, "PUT", "/kv/k", Some(r#"{"value":1}"#));
    assert_eq!(watch.change()["value"], 1);
    cluster.members[index].kill();
    while watch.next().is_some() {}
    let from = tag(&set).trim_matches('"').to_owned();
    ask(other, "PUT", "/kv/k", Some(r#"{"value":2}"#));
    let mut watch = Watch::begin(other, &format!("revision={from}"));
    assert_eq!([watch.change()["value"].clone(), watch.change()["value"].clone()], [1, 2]);
}

/// An isolated member receives no more changes, so it must end the stream.
#[test]
fn a_watch_ends_without_a_quorum() {
    let mut cluster = Cluster::start(3);
    let port = cluster.members[0].client_port;
    let mut watch = Watch::begin(port, "heartbeat_ms=100");
    watch.next().expect("it has begun");
    cluster.members[1].kill();
    cluster.members[2].kill();
    let mut last = Value::Null;
    while let Some(line) = watch.next() {
        last = line;
    }
    assert_eq!(last["type"], "error", "{last}");
    let late = Request::new("GET", "/watch").timeout(Duration::from_secs(30));
    assert_eq!(send(port, &late).status, 503);
}

#[test]
fn a_watch_of_a_compacted_revision_is_rejected() {
    let cluster = Cluster::start(1);
    let port = cluster.members[0].client_port;
    for value in 1..=3 {
        ask(port, "PUT", "/kv/k", Some(&format!(r#"{{"value":{value}}}"#)));
    }
    let page = ask(port, "GET", "/kv?limit=1", None);
    let revision: i64 = tag(&page).trim_matches('"').parse().unwrap();
    compact(port, revision);
    let answer = ask(port, "GET", &format!("/watch?revision={}", revision - 1), None);
    assert_eq!((answer.status, &answer.json()["compacted"]), (410, &json!(revision)));
    let mut watch = Watch::begin(port, &format!("revision={revision}"));
    assert_eq!(watch.change()["value"], 3, "what happened at the compacted revision is there");
}

fn compact(port: u16, revision: i64) {
    let (revision, endpoint) = (revision.to_string(), format!("127.0.0.1:{port}"));
    let args = ["compact", &revision, "--endpoints", &endpoint];
    let done = quorate_cluster::process::quorate(&args).output().unwrap();
    assert!(done.status.success(), "{done:?}");
}

#[test]
fn a_take_waits_for_a_message() {
    let cluster = Cluster::start(3);
    let ports = ports(&cluster);
    check(ports[0], "PUT /topic", Some(r#"{"topic":"t"}"#), DONE);
    let empty = r#"{"success":true,"topic":"t","length":0}"#;
    check(ports[1], "GET /topic/t", None, (200, empty));
    assert_eq!(ask(ports[1], "GET", "/topic/none", None).status, 404);
    for port in &ports {
        std::thread::scope(|scope| {
            let taken = scope.spawn(|| ask(*port, "GET", "/message/t?wait_ms=60000", None));
            check(ports[0], "PUT /message", Some(r#"{"topic":"t","message":[1]}"#), DONE);
            assert_eq!(taken.join().unwrap().parts(), (200, r#"{"success":true,"message":[1]}"#));
        });
    }
    check(ports[2], "GET /message/t?wait_ms=1", None, (404, r#"{"success":false}"#));
    check(ports[2], "GET /message/none?wait_ms=60000", None, (404, r#"{"success":false}"#));
    for bad in ["wait_ms=60001", "wait_ms=-1", "wait_ms=x"] {
        assert_eq!(ask(ports[0], "GET", &format!("/message/t?{bad}"), None).status, 400, "{bad}");
    }
}
