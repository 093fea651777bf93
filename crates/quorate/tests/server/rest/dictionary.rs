//! The calls that a client needs to present the store as a dictionary: consistent listings,
//! conditional writes, sessions and watches.

use std::time::Duration;

use quorate_client::CompactOptions;
use quorate_harness::clients::http::{Answer, Request};
use quorate_harness::in_time;
use quorate_harness::process::WAIT_MAX;
use quorate_servers::{Cluster, Member};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep};

use super::client::{DONE, ask, check};

fn tag(answer: &Answer) -> String {
    answer.header("etag").unwrap_or_else(|| panic!("no ETag: {answer:?}")).to_owned()
}

#[tokio::test(start_paused = true)]
async fn all_pages_of_a_listing_have_the_same_revision() {
    let cluster = Cluster::start(3).await;
    let members = &cluster.members;
    let pairs = r#"{"a":1,"b/1":"one","b/2":{"x":2},"b/3":"","c":4}"#;
    check(&members[0], "PUT /kv", Some(pairs), DONE).await;
    let first = ask(&members[1], "GET", "/kv?prefix=b/&limit=2", None).await;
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
    check(&members[2], "PUT /kv", Some(r#"{"b/3":"new","b/4":"new"}"#), DONE).await;
    let next = listed["next"].as_str().expect("there is more");
    let last =
        ask(&members[2], "GET", &format!("/kv?prefix=b/&limit=2&page={next}"), None).await.json();
    let expected = json!({
        "success": true, "revision": revision, "count": 1, "more": false,
        "pairs": [{"key": "b/3", "value": "", "revision": revision}],
    });
    assert_eq!(last, expected);

    let bare = ask(&members[0], "GET", "/kv?after=b/3&keys_only=true", None).await.json();
    let keys: Vec<_> = bare["pairs"].as_array().unwrap().iter().map(|pair| &pair["key"]).collect();
    assert_eq!(keys, ["b/4", "c"]);
    assert!(bare["pairs"].as_array().unwrap().iter().all(|pair| pair.get("value").is_none()));
    let counted = ask(&members[0], "GET", "/kv?prefix=b/&count_only=true", None).await.json();
    assert_eq!((&counted["count"], counted.get("pairs")), (&json!(4), None));

    let removed = ask(&members[1], "DELETE", "/kv?prefix=b/", None).await;
    assert_eq!(removed.parts(), (200, r#"{"success":true,"deleted":4}"#));
    assert_eq!(ask(&members[1], "GET", "/kv", None).await.json()["count"], 2);
    assert_eq!(ask(&members[1], "DELETE", "/kv", None).await.status, 400, "a prefix is required");
    let emptied = ask(&members[1], "DELETE", "/kv?prefix=&all=true", None).await;
    assert_eq!(emptied.json()["deleted"], 2);

    for bad in ["limit=0", "limit=x", "page=%25", "after=a&page=AAAAAAAAAAE", "keys_only=7"] {
        assert_eq!(ask(&members[0], "GET", &format!("/kv?{bad}"), None).await.status, 400, "{bad}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_is_made_only_under_its_condition() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let put = async |value: &str, name: &str, condition: &str| {
        let body = format!(r#"{{"value":{value}}}"#);
        member.send(&Request::new("PUT", "/kv/k").header(name, condition).body(body)).await
    };

    assert_eq!(put("1", "if-match", "*").await.status, 412, "the key does not exist");
    let first = put("1", "if-none-match", "*").await;
    assert_eq!(first.parts(), DONE);

    let rejected = put("2", "if-none-match", "*").await;
    assert_eq!((rejected.status, tag(&rejected)), (412, tag(&first)));
    let reason = "the key already exists; nothing was changed";
    let expected = json!({"success": false, "error": reason, "key": "k", "value": 1});
    assert_eq!(rejected.json(), expected, "the error includes the current value");

    let second = put("2", "if-match", &tag(&first)).await;
    assert_eq!(second.parts(), DONE);
    assert_eq!(put("3", "if-match", &tag(&first)).await.status, 412);
    let read = ask(member, "GET", "/kv/k", None).await;
    assert_eq!((read.json()["value"].clone(), tag(&read)), (json!(2), tag(&second)));
    assert_eq!(put("3", "if-match", "2").await.status, 400, "no tag");

    let delete = async |path: &str, condition: Option<&str>| {
        let request = Request::new("DELETE", path);
        let request = condition.iter().fold(request, |request, c| request.header("if-match", c));
        member.send(&request).await
    };

    assert_eq!(delete("/kv/k", Some(&tag(&first))).await.status, 412);
    let gone = delete("/kv/k?previous=true", Some(&tag(&second))).await;
    assert_eq!(gone.parts(), (200, r#"{"success":true,"key":"k","value":2}"#));
    assert_eq!(delete("/kv/k?previous=true", None).await.status, 404);
    check(member, "PUT /kv/k?encoding=base64", Some(r#"{"value":"AP8="}"#), DONE).await;
    let binary = delete("/kv/k?previous=true&encoding=text", None).await;
    assert_eq!(binary.parts(), (200, r#"{"success":true,"key":"k","value_base64":"AP8="}"#));
}

/// Session headers work as they do over gRPC.
#[tokio::test(start_paused = true)]
async fn a_numbered_request_is_done_once() {
    let cluster = Cluster::start(3).await;
    let members = &cluster.members;
    let index =
        ask(&members[0], "GET", "/status", None).await.header("quorate-index").unwrap().to_owned();
    let numbered = |method: &str, path: &str, sequence: u64, acknowledged: u64| {
        let number = format!("c0ffee-{sequence}-{acknowledged}-{index}");
        Request::new(method, path).header("quorate-request", &number)
    };

    let put = numbered("PUT", "/kv/k", 1, 0).header("if-none-match", "*").body(r#"{"value":1}"#);
    let first = members[0].send(&put).await;
    assert_eq!(first.parts(), DONE);
    let again = members[1].send(&put).await;
    assert_eq!((again.parts(), tag(&again)), (DONE, tag(&first)), "the first answer again");

    let other = numbered("PUT", "/kv/k", 1, 0).body(r#"{"value":2}"#);
    assert_eq!(members[2].send(&other).await.header("quorate-session"), Some("reused"));
    assert_eq!(members[2].send(&numbered("DELETE", "/kv/k", 2, 1)).await.parts(), DONE);
    let late = members[0].send(&put).await;
    assert_eq!((late.status, late.header("quorate-session")), (409, Some("went-back")));

    let both = numbered("DELETE", "/kv/k", 3, 1).header("idempotency-key", "k");
    assert_eq!(members[0].send(&both).await.status, 400);
    let half = Request::new("DELETE", "/kv/k").header("quorate-request", "c0ffee");
    assert_eq!(members[0].send(&half).await.status, 400);
}

/// A stream of lines.
struct Watch(BufReader<UnixStream>);

impl Watch {
    async fn begin(member: &Member, query: &str) -> Self {
        let request = Request::new("GET", &format!("/watch?{query}"));
        let mut stream = member.connect().await;
        stream.write_all(&request.bytes()).await.unwrap();
        Self(BufReader::new(stream))
    }

    /// Returns the next JSON line, or `None` at the end of the stream. Skips the chunk framing.
    async fn next(&mut self) -> Option<Value> {
        let mut line = String::new();
        loop {
            line.clear();
            match in_time(self.0.read_line(&mut line)).await {
                Ok(0) | Err(_) => return None,
                Ok(_) if line.starts_with('{') => {
                    return Some(serde_json::from_str(&line).unwrap());
                }
                Ok(_) => {}
            }
        }
    }

    /// Returns the next line that is not a progress notification.
    async fn change(&mut self) -> Value {
        let begun = Instant::now();
        loop {
            let line = self.next().await.expect("the stream is open");
            if line["type"] != "progress" {
                return line;
            }
            assert!(begun.elapsed() < WAIT_MAX, "no change arrives");
        }
    }

    /// Waits for the end of the stream, and returns its last line.
    async fn end(mut self) -> Value {
        let mut last = Value::Null;
        in_time(async {
            while let Some(line) = self.next().await {
                last = line;
            }
        })
        .await;
        last
    }
}

/// Returns the expected event for a put.
fn put(key: &str, value: i64, revision: i64) -> Value {
    json!({"type": "put", "key": key, "value": value, "revision": revision})
}

#[tokio::test(start_paused = true)]
async fn a_watch_sees_every_change_in_order() {
    let cluster = Cluster::start(3).await;
    let members = &cluster.members;
    let set = ask(&members[0], "PUT", "/kv", Some(r#"{"a/1":1,"a/2":2}"#)).await;
    let revision: i64 = tag(&set).trim_matches('"').parse().unwrap();

    for member in members {
        let mut now = Watch::begin(member, "prefix=a/&heartbeat_ms=100").await;
        let progress = now.next().await.unwrap();
        assert_eq!(progress["type"], "progress");
        assert!(progress["revision"].as_i64() >= Some(revision), "{progress}");

        let mut then = Watch::begin(member, &format!("prefix=a/&revision={revision}")).await;
        assert_eq!(then.change().await, put("a/1", 1, revision));
        assert_eq!(then.change().await, put("a/2", 2, revision));

        let new = ask(&members[0], "PUT", "/kv/a%2F3?encoding=json", Some(r#"{"value":3}"#)).await;
        ask(&members[1], "PUT", "/kv/b", Some(r#"{"value":0}"#)).await;
        let gone = ask(&members[2], "DELETE", "/kv/a/3", None).await;
        let of = |answer: &Answer| tag(answer).trim_matches('"').parse::<i64>().unwrap();
        let expected = [
            put("a/3", 3, of(&new)),
            json!({"type": "delete", "key": "a/3", "revision": of(&gone)}),
        ];
        assert_eq!([now.change().await, now.change().await], expected);

        // A heartbeat reports the revision that the stream has reached.
        let beat = now.next().await.unwrap();
        assert_eq!(beat["type"], "progress");
        assert!(beat["revision"].as_i64() >= Some(of(&gone)), "{beat}");
    }

    // An event is one line, even if its value contains newlines.
    let mut now = Watch::begin(&members[0], "prefix=c&heartbeat_ms=100").await;
    now.next().await.expect("it has begun");
    ask(&members[0], "PUT", "/kv/c", Some("{\"value\":{\n\"x\":\r\n1}}")).await;
    assert_eq!(now.change().await["value"], json!({"x": 1}));

    for bad in ["revision=x", "heartbeat_ms=1", "encoding=hex"] {
        let answer = ask(&members[0], "GET", &format!("/watch?{bad}"), None).await;
        assert_eq!(answer.status, 400, "{bad}");
    }
}

/// A client that resumes from its last seen revision misses no event.
#[tokio::test(start_paused = true)]
async fn a_watch_resumes_at_another_member() {
    let mut cluster = Cluster::start(3).await;
    let index = cluster.leader().await;
    let mut watch = Watch::begin(&cluster.members[index], "heartbeat_ms=100").await;
    watch.next().await.expect("it has begun");
    let other = (index + 1) % 3;
    let set = ask(&cluster.members[other], "PUT", "/kv/k", Some(r#"{"value":1}"#)).await;
    assert_eq!(watch.change().await["value"], 1);

    cluster.members[index].stop().await;
    watch.end().await;

    let from = tag(&set).trim_matches('"').to_owned();
    ask(&cluster.members[other], "PUT", "/kv/k", Some(r#"{"value":2}"#)).await;
    let mut watch = Watch::begin(&cluster.members[other], &format!("revision={from}")).await;
    assert_eq!(
        [watch.change().await["value"].clone(), watch.change().await["value"].clone()],
        [1, 2]
    );
}

/// An isolated member receives no more changes, so it must end the stream.
#[tokio::test(start_paused = true)]
async fn a_watch_ends_without_a_quorum() {
    let mut cluster = Cluster::start(3).await;
    let mut watch = Watch::begin(&cluster.members[0], "heartbeat_ms=100").await;
    watch.next().await.expect("it has begun");

    cluster.members[1].stop().await;
    cluster.members[2].stop().await;
    let last = watch.end().await;
    assert_eq!(last["type"], "error", "{last}");
    let late = Request::new("GET", "/watch").timeout(Duration::from_secs(30));
    assert_eq!(cluster.members[0].send(&late).await.status, 503);
}

#[tokio::test(start_paused = true)]
async fn a_watch_of_a_compacted_revision_is_rejected() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];

    for value in 1..=3 {
        ask(member, "PUT", "/kv/k", Some(&format!(r#"{{"value":{value}}}"#))).await;
    }

    let page = ask(member, "GET", "/kv?limit=1", None).await;
    let revision: i64 = tag(&page).trim_matches('"').parse().unwrap();
    member.client(WAIT_MAX).compact(revision, CompactOptions::new()).await.unwrap();

    let answer = ask(member, "GET", &format!("/watch?revision={}", revision - 1), None).await;
    assert_eq!((answer.status, &answer.json()["compacted"]), (410, &json!(revision)));
    let mut watch = Watch::begin(member, &format!("revision={revision}")).await;
    assert_eq!(
        watch.change().await["value"],
        3,
        "what happened at the compacted revision is there"
    );
}

#[tokio::test(start_paused = true)]
async fn a_take_waits_for_a_message() {
    let cluster = Cluster::start(3).await;
    let members = &cluster.members;

    check(&members[0], "PUT /topic", Some(r#"{"topic":"t"}"#), DONE).await;
    let empty = r#"{"success":true,"topic":"t","length":0}"#;
    check(&members[1], "GET /topic/t", None, (200, empty)).await;
    assert_eq!(ask(&members[1], "GET", "/topic/none", None).await.status, 404);

    for member in members {
        let take = ask(member, "GET", "/message/t?wait_ms=60000", None);
        let append = async {
            sleep(Duration::from_millis(100)).await;
            check(&members[0], "PUT /message", Some(r#"{"topic":"t","message":[1]}"#), DONE).await;
        };
        let (taken, ()) = tokio::join!(take, append);
        assert_eq!(taken.parts(), (200, r#"{"success":true,"message":[1]}"#));
    }

    check(&members[2], "GET /message/t?wait_ms=1", None, (404, r#"{"success":false}"#)).await;
    check(&members[2], "GET /message/none?wait_ms=60000", None, (404, r#"{"success":false}"#))
        .await;

    for bad in ["wait_ms=60001", "wait_ms=-1", "wait_ms=x"] {
        let answer = ask(&members[0], "GET", &format!("/message/t?{bad}"), None).await;
        assert_eq!(answer.status, 400, "{bad}");
    }
}
