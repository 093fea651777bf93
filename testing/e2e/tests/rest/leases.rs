//! Expiring keys, leases, locks and fenced writes.

use std::thread;
use std::time::{Duration, Instant};

use quorate_cluster::Cluster;
use quorate_cluster::clients::http::{Request, retry};
use quorate_cluster::process::WAIT_MAX;
use serde_json::{Value, json};

use crate::client::{DONE, ask, check, leader, ports};

const VALUE: Option<&str> = Some(r#"{"value":1}"#);

/// Asserts the status of a response, and returns its body.
#[track_caller]
fn expect(port: u16, call: &str, body: Option<&str>, status: u16) -> Value {
    let (method, path) = call.split_once(' ').unwrap();
    let answer = ask(port, method, path, body);
    assert_eq!(answer.status, status, "{call}: {answer:?}");
    answer.json()
}

fn lease_of(body: &Value) -> String {
    body["lease"].as_str().unwrap_or_else(|| panic!("no lease: {body}")).to_owned()
}

fn grant(port: u16) -> String {
    lease_of(&expect(port, "POST /lease", Some(r#"{"ttl":600}"#), 200))
}

fn wait_for_status(port: u16, path: &str, status: u16) {
    let begun = Instant::now();
    while ask(port, "GET", path, None).status != status {
        assert!(begun.elapsed() < WAIT_MAX, "{path} never returned {status}");
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn keys_end_with_their_lease() {
    let cluster = Cluster::start(1);
    let port = cluster.members[0].client_port;
    let id = grant(port);
    let lease = format!("/lease/{id}");
    expect(port, &format!("PUT /kv?lease={id}"), Some(r#"{"a":1,"b":2,"kept":3}"#), 200);
    check(port, "PUT /kv/kept", VALUE, DONE);
    let conflict = Request::new("PUT", &format!("/kv/a?lease={id}")).header("if-none-match", "*");
    assert_eq!(conflict.body(r#"{"value":2}"#).send(port).unwrap().status, 412);
    assert_eq!(expect(port, "GET /kv/a", None, 200)["lease"], id);
    assert_eq!(expect(port, "GET /kv", None, 200)["pairs"][1]["lease"], id);
    let shown = expect(port, &format!("GET {lease}?keys=true"), None, 200);
    assert_eq!(shown["keys"], json!([{"key": "a"}, {"key": "b"}]));
    assert_eq!(shown["granted_ttl"], 600);
    assert_eq!(expect(port, &format!("POST {lease}/keep-alive"), None, 200)["ttl"], 600);

    check(port, &format!("DELETE {lease}"), None, DONE);
    expect(port, &format!("GET {lease}"), None, 404);
    expect(port, &format!("DELETE {lease}"), None, 404);
    expect(port, &format!("POST {lease}/keep-alive"), None, 404);
    expect(port, &format!("PUT /kv/a?lease={id}"), VALUE, 404);
    expect(port, &format!("POST /lock/l?lease={id}"), None, 404);

    let begun = Instant::now();
    expect(port, "PUT /kv?ttl=1", Some(r#"{"c":1,"d":2}"#), 200);
    wait_for_status(port, "/kv/c", 404);
    assert!(begun.elapsed() >= Duration::from_secs(1));
    assert_eq!(expect(port, "GET /kv", None, 200)["count"], 1);
}

#[test]
fn invalid_requests_change_nothing() {
    let cluster = Cluster::start(1);
    let port = cluster.members[0].client_port;
    let ttls = ["ttl=0", "ttl=-1", "ttl=1.5", "ttl=9000000001", "ttl=5&lease=1"];
    let leases = ["lease=", "lease=0", "lease=%2b1", "lease=x", "lease=10000000000000000"];
    let fences = ["fence_key=k", "fence_token=1", "fence_key=k&fence_token=0"];
    for query in ttls.iter().chain(&leases).chain(&fences) {
        expect(port, &format!("PUT /kv/a?{query}"), VALUE, 400);
    }
    expect(port, "PUT /kv/a", Some(r#"{"value":1,"ttl":5}"#), 400);
    expect(port, "PUT /kv?ttl=600", Some(r#"{"":1}"#), 400);
    expect(port, "POST /lease", Some(r#"{"ttl":0}"#), 400);
    for call in ["GET /lease/x", "POST /lock/l", "POST /lock/l?lease=1&wait_ms=60001"] {
        expect(port, call, None, 400);
    }
    assert_eq!(expect(port, "GET /kv", None, 200)["count"], 0);
    assert_eq!(expect(port, "GET /lease", None, 200)["leases"], json!([]));
}

#[test]
fn a_retried_put_with_a_ttl_has_one_lease() {
    let cluster = Cluster::start(1);
    let port = cluster.members[0].client_port;
    for header in ["idempotency-key", "quorate-request"] {
        let put = |request_id| {
            let request = Request::new("PUT", "/kv/a?ttl=600").body(r#"{"value":1}"#);
            request.header("if-none-match", "*").header(header, request_id).send(port).unwrap()
        };
        let id = lease_of(&put("a-1").json());
        assert_eq!(lease_of(&put("a-1").json()), id);
        assert_eq!([put("a-2").status, put("a-2").status], [412, 412]);
        assert_eq!(expect(port, "GET /lease", None, 200)["leases"], json!([id]));

        check(port, &format!("DELETE /lease/{id}"), None, DONE);
        assert_eq!(lease_of(&put("a-1").json()), id);
        expect(port, "GET /kv/a", None, 404);
        assert_eq!(expect(port, "GET /lease", None, 200)["leases"], json!([]));
    }
}

#[test]
fn a_key_with_a_ttl_leaves_no_lease_behind() {
    let cluster = Cluster::start(1);
    let port = cluster.members[0].client_port;
    let leases = || expect(port, "GET /lease", None, 200)["leases"].clone();
    for _ in 0..3 {
        let id = lease_of(&expect(port, "PUT /kv/a?ttl=600", VALUE, 200));
        assert_eq!(leases(), json!([id]));
    }
    let both = lease_of(&expect(port, "PUT /kv?ttl=600", Some(r#"{"a":1,"b":2}"#), 200));
    expect(port, "PUT /kv/a", VALUE, 200);
    assert_eq!(leases(), json!([both]));
    expect(port, "DELETE /kv/b", None, 200);
    assert_eq!(leases(), json!([]));
}

#[test]
fn a_generated_id_follows_from_neither_earlier_ids_nor_the_request() {
    let clusters = [(); 2].map(|()| Cluster::start(1));
    let mut ids = Vec::new();
    for port in clusters.iter().map(|cluster| cluster.members[0].client_port) {
        for (method, path, body) in
            [("POST", "/lease", r#"{"ttl":600}"#), ("PUT", "/kv/a?ttl=600", r#"{"value":1}"#)]
        {
            let plain = Request::new(method, path).body(body);
            let keyed = Request::new(method, path).body(body).header("idempotency-key", method);
            let send = |request: &Request| lease_of(&request.send(port).unwrap().json());
            ids.extend([&plain, &plain, &keyed].map(send));
            assert_eq!(ids.last(), Some(&send(&keyed)), "a retry receives the same lease");
        }
    }
    let mut ids: Vec<_> = ids.iter().map(|id| u64::from_str_radix(id, 16).unwrap()).collect();
    ids.sort_unstable();
    assert!(ids.is_sorted_by(|one, next| 1 << 20 < next - one), "{ids:?}");
}

#[test]
fn a_stale_token_rejects_every_write() {
    let cluster = Cluster::start(1);
    let port = cluster.members[0].client_port;
    let lock = format!("/lock/l?lease={}", grant(port));
    let held = expect(port, &format!("POST {lock}"), None, 200);
    let (key, token) = (held["key"].as_str().unwrap(), &held["token"]);
    let writes = [
        ("PUT", "/kv/value?", None),
        ("PUT", "/kv/value?", Some("if-none-match")),
        ("DELETE", "/kv/value?", Some("if-match")),
        ("PUT", "/kv/value?", Some("if-none-match")),
        ("DELETE", "/kv/value?", None),
        ("DELETE", "/kv?prefix=v&", None),
        ("PUT", "/kv?", None),
    ];
    let send = |(method, path, condition): (&str, &str, Option<&str>)| {
        let mut write = Request::new(method, &format!("{path}fence_key={key}&fence_token={token}"));
        if let Some(condition) = condition {
            write = write.header(condition, "*");
        }
        write.body(r#"{"value":1}"#).send(port).unwrap().status
    };
    assert_eq!(writes.map(send), [200, 412, 200, 200, 200, 200, 200]);
    // The second acquisition has the same key and a new token.
    for method in ["DELETE", "POST"] {
        expect(port, &format!("{method} {lock}"), None, 200);
        let before = expect(port, "GET /kv", None, 200);
        assert_eq!(writes.map(send), [423; 7]);
        assert_eq!(expect(port, "GET /kv", None, 200), before);
    }
    let leases = expect(port, "GET /lease", None, 200);
    let (one, all) = ("/kv/a?ttl=600&", "/kv?ttl=600&");
    let puts = [("PUT", one, None), ("PUT", one, Some("if-none-match")), ("PUT", all, None)];
    assert_eq!(puts.map(send), [423; 3]);
    assert_eq!(expect(port, "GET /lease", None, 200), leases);
}

#[test]
fn a_waiter_keeps_its_position_across_timeouts_and_a_leader_failure() {
    let mut cluster = Cluster::start(3);
    let leader = leader(&cluster);
    let port = cluster.members[leader].client_port;
    let [first, second, third, fourth] = [(); 4].map(|()| grant(port));
    let lock = |lease: &str, wait_ms: u32| format!("POST /lock/l?lease={lease}&wait_ms={wait_ms}");
    let release = |lease: &str| format!("DELETE /lock/l?lease={lease}");
    expect(port, "GET /lock/l", None, 404);
    let held = expect(port, &lock(&first, 0), None, 200);
    expect(port, &lock(&second, 20), VALUE, 423);
    expect(port, &lock(&third, 0), None, 423);

    cluster.members[leader].kill();
    let ports = ports(&cluster);
    let before = retry(&ports, 0, &Request::new("GET", "/lock/l")).json();
    assert_eq!(before["token"], held["token"]);
    expect(ports[0], &lock(&second, 20), VALUE, 423);
    assert_eq!(expect(ports[1], &lock(&first, 0), None, 200), before, "polls write nothing");
    thread::scope(|scope| {
        let next = scope.spawn(|| expect(ports[0], &lock(&second, 50_000), VALUE, 200));
        scope.spawn(|| expect(ports[0], &lock(&fourth, 50_000), None, 404));
        wait_for_status(ports[1], &format!("/kv/l/{fourth}"), 200);
        check(ports[1], &release(&fourth), None, DONE);
        check(ports[1], &release(&first), None, DONE);
        let next = next.join().unwrap();
        assert_eq!((&next["lease"], &next["value"]), (&json!(second), &json!(1)));
        assert!(next["token"].as_i64() > held["token"].as_i64());
    });
    expect(ports[0], &release(&first), None, 404);
    check(ports[0], &format!("DELETE /lease/{second}"), None, DONE);
    assert_eq!(expect(ports[1], "GET /lock/l", None, 200)["lease"], third);
}
