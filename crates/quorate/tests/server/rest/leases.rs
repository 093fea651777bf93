//! Expiring keys, leases, locks and fenced writes.

use std::time::Duration;

use quorate_harness::clients::http::Request;
use quorate_harness::wait_for;
use quorate_servers::{Cluster, Member};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::client::{DONE, ask, check, retry};

const VALUE: Option<&str> = Some(r#"{"value":1}"#);

/// Asserts the status of a response, and returns its body.
async fn expect(member: &Member, call: &str, body: Option<&str>, status: u16) -> Value {
    let (method, path) = call.split_once(' ').unwrap();
    let answer = ask(member, method, path, body).await;
    assert_eq!(answer.status, status, "{call}: {answer:?}");
    answer.json()
}

fn lease_of(body: &Value) -> String {
    body["lease"].as_str().unwrap_or_else(|| panic!("no lease: {body}")).to_owned()
}

async fn grant(member: &Member) -> String {
    lease_of(&expect(member, "POST /lease", Some(r#"{"ttl":600}"#), 200).await)
}

#[tokio::test(start_paused = true)]
async fn keys_end_with_their_lease() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let id = grant(member).await;
    let lease = format!("/lease/{id}");
    expect(member, &format!("PUT /kv?lease={id}"), Some(r#"{"a":1,"b":2,"kept":3}"#), 200).await;
    check(member, "PUT /kv/kept", VALUE, DONE).await;
    let conflict = Request::new("PUT", &format!("/kv/a?lease={id}")).header("if-none-match", "*");
    assert_eq!(member.send(&conflict.body(r#"{"value":2}"#)).await.status, 412);
    assert_eq!(expect(member, "GET /kv/a", None, 200).await["lease"], id);
    assert_eq!(expect(member, "GET /kv", None, 200).await["pairs"][1]["lease"], id);

    let shown = expect(member, &format!("GET {lease}?keys=true"), None, 200).await;
    assert_eq!(shown["keys"], json!([{"key": "a"}, {"key": "b"}]));
    assert_eq!(shown["granted_ttl"], 600);
    assert_eq!(expect(member, &format!("POST {lease}/keep-alive"), None, 200).await["ttl"], 600);

    check(member, &format!("DELETE {lease}"), None, DONE).await;
    expect(member, &format!("GET {lease}"), None, 404).await;
    expect(member, &format!("DELETE {lease}"), None, 404).await;
    expect(member, &format!("POST {lease}/keep-alive"), None, 404).await;
    expect(member, &format!("PUT /kv/a?lease={id}"), VALUE, 404).await;
    expect(member, &format!("POST /lock/l?lease={id}"), None, 404).await;

    expect(member, "PUT /kv?ttl=1", Some(r#"{"c":1,"d":2}"#), 200).await;
    sleep(Duration::from_millis(900)).await;
    expect(member, "GET /kv/c", None, 200).await;
    sleep(Duration::from_millis(300)).await;
    expect(member, "GET /kv/c", None, 404).await;
    assert_eq!(expect(member, "GET /kv", None, 200).await["count"], 1);
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_change_nothing() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let ttls = ["ttl=0", "ttl=-1", "ttl=1.5", "ttl=9000000001", "ttl=5&lease=1"];
    let leases = ["lease=", "lease=0", "lease=%2b1", "lease=x", "lease=10000000000000000"];
    let fences = ["fence_key=k", "fence_token=1", "fence_key=k&fence_token=0"];
    for query in ttls.iter().chain(&leases).chain(&fences) {
        expect(member, &format!("PUT /kv/a?{query}"), VALUE, 400).await;
    }

    expect(member, "PUT /kv/a", Some(r#"{"value":1,"ttl":5}"#), 400).await;
    expect(member, "PUT /kv?ttl=600", Some(r#"{"":1}"#), 400).await;
    expect(member, "POST /lease", Some(r#"{"ttl":0}"#), 400).await;
    for call in ["GET /lease/x", "POST /lock/l", "POST /lock/l?lease=1&wait_ms=60001"] {
        expect(member, call, None, 400).await;
    }

    assert_eq!(expect(member, "GET /kv", None, 200).await["count"], 0);
    assert_eq!(expect(member, "GET /lease", None, 200).await["leases"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn a_retried_put_with_a_ttl_has_one_lease() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];

    for header in ["idempotency-key", "quorate-request"] {
        let put = async |request_id| {
            let request = Request::new("PUT", "/kv/a?ttl=600").body(r#"{"value":1}"#);
            member.send(&request.header("if-none-match", "*").header(header, request_id)).await
        };
        let id = lease_of(&put("a-1").await.json());
        assert_eq!(lease_of(&put("a-1").await.json()), id);
        assert_eq!([put("a-2").await.status, put("a-2").await.status], [412, 412]);
        assert_eq!(expect(member, "GET /lease", None, 200).await["leases"], json!([id]));

        check(member, &format!("DELETE /lease/{id}"), None, DONE).await;
        assert_eq!(lease_of(&put("a-1").await.json()), id);
        expect(member, "GET /kv/a", None, 404).await;
        assert_eq!(expect(member, "GET /lease", None, 200).await["leases"], json!([]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_with_a_ttl_leaves_no_lease_behind() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let leases = async || expect(member, "GET /lease", None, 200).await["leases"].clone();
    for _ in 0..3 {
        let id = lease_of(&expect(member, "PUT /kv/a?ttl=600", VALUE, 200).await);
        assert_eq!(leases().await, json!([id]));
    }

    let both = lease_of(&expect(member, "PUT /kv?ttl=600", Some(r#"{"a":1,"b":2}"#), 200).await);
    expect(member, "PUT /kv/a", VALUE, 200).await;
    assert_eq!(leases().await, json!([both]));
    expect(member, "DELETE /kv/b", None, 200).await;
    assert_eq!(leases().await, json!([]));
}

#[tokio::test(start_paused = true)]
async fn a_generated_id_follows_from_neither_earlier_ids_nor_the_request() {
    let mut ids = Vec::new();
    for _ in 0..2 {
        let cluster = Cluster::start(1).await;
        let member = &cluster.members[0];
        for (method, path, body) in
            [("POST", "/lease", r#"{"ttl":600}"#), ("PUT", "/kv/a?ttl=600", r#"{"value":1}"#)]
        {
            let plain = Request::new(method, path).body(body);
            let keyed = Request::new(method, path).body(body).header("idempotency-key", method);
            let send = async |request: &Request| lease_of(&member.send(request).await.json());
            for request in [&plain, &plain, &keyed] {
                ids.push(send(request).await);
            }
            assert_eq!(ids.last(), Some(&send(&keyed).await), "a retry receives the same lease");
        }
    }

    let mut ids: Vec<_> = ids.iter().map(|id| u64::from_str_radix(id, 16).unwrap()).collect();
    ids.sort_unstable();
    assert!(ids.is_sorted_by(|one, next| 1 << 20 < next - one), "{ids:?}");
}

#[tokio::test(start_paused = true)]
async fn a_stale_token_rejects_every_write() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let lock = format!("/lock/l?lease={}", grant(member).await);
    let held = expect(member, &format!("POST {lock}"), None, 200).await;
    let key = held["key"].as_str().unwrap();
    let token = &held["token"];

    let writes = [
        ("PUT", "/kv/value?", None),
        ("PUT", "/kv/value?", Some("if-none-match")),
        ("DELETE", "/kv/value?", Some("if-match")),
        ("PUT", "/kv/value?", Some("if-none-match")),
        ("DELETE", "/kv/value?", None),
        ("DELETE", "/kv?prefix=v&", None),
        ("PUT", "/kv?", None),
    ];
    let send = async |writes: &[(&str, &str, Option<&str>)]| {
        let mut statuses = Vec::new();
        for (method, path, condition) in writes {
            let mut write =
                Request::new(method, &format!("{path}fence_key={key}&fence_token={token}"));
            if let Some(condition) = condition {
                write = write.header(condition, "*");
            }
            if *method == "PUT" {
                write = write.body(r#"{"value":1}"#);
            }
            statuses.push(member.send(&write).await.status);
        }
        statuses
    };

    assert_eq!(send(&writes).await, [200, 412, 200, 200, 200, 200, 200]);

    // The second acquisition has the same key and a new token.
    for method in ["DELETE", "POST"] {
        expect(member, &format!("{method} {lock}"), None, 200).await;
        let before = expect(member, "GET /kv", None, 200).await;
        assert_eq!(send(&writes).await, [423; 7]);
        assert_eq!(expect(member, "GET /kv", None, 200).await, before);
    }

    let leases = expect(member, "GET /lease", None, 200).await;
    let one = "/kv/a?ttl=600&";
    let all = "/kv?ttl=600&";
    let puts = [("PUT", one, None), ("PUT", one, Some("if-none-match")), ("PUT", all, None)];
    assert_eq!(send(&puts).await, [423; 3]);
    assert_eq!(expect(member, "GET /lease", None, 200).await, leases);
}

#[tokio::test(start_paused = true)]
async fn a_waiter_keeps_its_position_across_timeouts_and_a_leader_failure() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let member = &cluster.members[leader];
    let first = grant(member).await;
    let second = grant(member).await;
    let third = grant(member).await;
    let fourth = grant(member).await;

    let lock = |lease: &str, wait_ms: u32| format!("POST /lock/l?lease={lease}&wait_ms={wait_ms}");
    let release = |lease: &str| format!("DELETE /lock/l?lease={lease}");
    expect(member, "GET /lock/l", None, 404).await;
    let held = expect(member, &lock(&first, 0), None, 200).await;
    expect(member, &lock(&second, 20), VALUE, 423).await;
    expect(member, &lock(&third, 0), None, 423).await;

    cluster.members[leader].stop().await;
    let left = Vec::from_iter(cluster.running());
    let before = retry(&cluster, 0, &Request::new("GET", "/lock/l")).await.json();
    assert_eq!(before["token"], held["token"]);
    expect(left[0], &lock(&second, 20), VALUE, 423).await;
    assert_eq!(expect(left[1], &lock(&first, 0), None, 200).await, before, "polls write nothing");

    let acquires = async { expect(left[0], &lock(&second, 50_000), VALUE, 200).await };
    let is_removed = async { expect(left[0], &lock(&fourth, 50_000), None, 404).await };
    let releases = async {
        let path = format!("/kv/l/{fourth}");
        let has_key = async || (ask(left[1], "GET", &path, None).await.status == 200).then_some(());
        wait_for("the fourth lease waits", has_key).await;
        check(left[1], &release(&fourth), None, DONE).await;
        check(left[1], &release(&first), None, DONE).await;
    };
    let (next, _, ()) = tokio::join!(acquires, is_removed, releases);
    assert_eq!((&next["lease"], &next["value"]), (&json!(second), &json!(1)));
    assert!(next["token"].as_i64() > held["token"].as_i64());

    expect(left[0], &release(&first), None, 404).await;
    check(left[0], &format!("DELETE /lease/{second}"), None, DONE).await;
    assert_eq!(expect(left[1], "GET /lock/l", None, 200).await["lease"], third);
}
