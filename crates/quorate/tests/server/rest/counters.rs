//! `POST /increment/K`, the command `INCR`, and `keep_ttl`.

use quorate_harness::clients::http::Request;
use quorate_servers::{Cluster, Member};
use serde_json::{Value, json};

use super::client::{DONE, assert_fails, check, fields_of, send_line};

/// Returns all pairs and leases, with the store's revision.
async fn state(member: &Member) -> [Value; 2] {
    [fields_of(member, "GET /kv").await, fields_of(member, "GET /lease").await]
}

#[tokio::test(start_paused = true)]
async fn an_increment_returns_the_sum_and_the_tag_of_its_put() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];

    for (body, sum) in [
        (None, 1),
        (Some("{}"), 2),
        (Some(r#"{"by":-7}"#), -5),
        (Some(r#"{"by":0}"#), -5),
        (Some(r#"{"by":9223372036854775807}"#), i64::MAX - 5),
    ] {
        let expected = format!(r#"{{"success":true,"value":{sum}}}"#);
        check(member, "POST /increment/app/hits", body, (200, &expected)).await;
    }

    let added = send_line(member, "POST /increment/app/hits").await;
    let read = send_line(member, "GET /kv/app/hits").await;
    assert_eq!(read.json()["value"], added.json()["value"]);
    assert_eq!([added.header("etag"), read.header("etag")], [Some("\"7\""); 2]);
}

#[tokio::test(start_paused = true)]
async fn a_ttl_applies_only_to_a_counter_without_an_expiry() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];

    let lease = fields_of(member, "POST /increment/new?ttl=600").await["lease"].take();
    for (query, sum) in [("?ttl=5", 2), ("", 3)] {
        let added = fields_of(member, &format!("POST /increment/new{query}")).await;
        assert_eq!(added, json!({"value": sum, "lease": lease}));
    }

    let shown = fields_of(member, &format!("GET /lease/{}", lease.as_str().unwrap())).await;
    assert_eq!(shown["granted_ttl"], 600);
    assert_eq!(fields_of(member, "GET /lease").await["leases"], json!([lease]));

    fields_of(member, r#"PUT /kv/permanent {"value":1}"#).await;
    assert!(fields_of(member, "POST /increment/permanent?ttl=5").await["lease"].is_string());
}

#[tokio::test(start_paused = true)]
async fn a_failed_increment_changes_nothing() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    fields_of(member, r#"PUT /kv {"name":"Ada","code":"007","max":9223372036854775807}"#).await;
    let before = state(member).await;

    for (call, status, kind) in [
        ("POST /increment/name?ttl=600", 409, Some("NotAnInteger")),
        ("POST /increment/code", 409, Some("NotAnInteger")),
        ("POST /increment/max", 409, Some("Overflow")),
        (r#"POST /executeCommand {"command":"INCR name"}"#, 409, Some("NotAnInteger")),
        (r#"POST /executeCommand {"command":"INCR max"}"#, 409, Some("Overflow")),
        (r#"POST /executeCommand {"command":"INCR n x"}"#, 400, None),
        (r#"POST /increment/n {"by":1.5}"#, 400, None),
        (r#"POST /increment/n {"by":"1"}"#, 400, None),
        (r#"POST /increment/n {"by":null}"#, 400, None),
        (r#"POST /increment/n {"by":9223372036854775808}"#, 400, None),
        (r#"POST /increment/n {"ttl":5}"#, 400, None),
        ("POST /increment/n 5", 400, None),
        ("POST /increment/n [5]", 400, None),
        ("POST /increment/n?by=5", 400, None),
        ("POST /increment/n?ttl=0", 400, None),
        ("POST /increment/n?ttl=9000000001", 400, Some("LeaseTtlTooLarge")),
    ] {
        assert_fails(member, call, status, kind).await;
    }

    let conditional = Request::new("POST", "/increment/n").header("if-match", "*");
    assert_eq!(member.send(&conditional).await.status, 400);

    assert_eq!(state(member).await, before);
}

#[tokio::test(start_paused = true)]
async fn a_retried_increment_counts_once_at_any_member() {
    let cluster = Cluster::start(3).await;

    for (header, sum) in [("idempotency-key", 1), ("quorate-request", 2)] {
        let request = Request::new("POST", "/increment/n?ttl=600").header(header, "a-1");
        let first = cluster.members[0].send(&request).await;
        assert_eq!(first.json()["value"], sum);

        for member in &cluster.members {
            let retry = member.send(&request).await;
            assert_eq!(retry.parts(), first.parts());
            assert_eq!(retry.header("etag"), first.header("etag"));
        }
    }

    let command = Request::new("POST", "/executeCommand").body(r#"{"command":"INCR n -10"}"#);
    let command = command.header("idempotency-key", "b");
    for member in &cluster.members {
        assert_eq!(member.send(&command).await.json()["result"], "-8");
    }

    assert_eq!(fields_of(&cluster.members[0], "GET /kv/n").await["value"], -8);
}

#[tokio::test(start_paused = true)]
async fn an_increment_before_the_end_of_an_upgrade_names_the_missing_step() {
    let mut cluster = Cluster::new(1);
    cluster.members[0].configure =
        |config| config.node.upgrades.release = quorate_node::Release::FIRST;
    cluster.start_all().await;

    let answer = send_line(&cluster.members[0], "POST /increment/n").await;
    assert!(answer.status == 409 && answer.body.contains("upgrade finalize"), "{answer:?}");
}

#[tokio::test(start_paused = true)]
async fn keep_ttl_changes_values_but_no_lease() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let lease = fields_of(member, r#"PUT /kv/a?ttl=600 {"value":0}"#).await["lease"].take();
    fields_of(member, r#"PUT /kv/permanent {"value":0}"#).await;

    let failing = r#""if":[{"key":"a","exists":false}],"else":[{"put":{"key":"a","value":4}}]"#;
    let fenced = failing.replace('4', "5");
    for (value, call) in (1..).zip([
        r#"PUT /kv/a?keep_ttl=true {"value":1}"#,
        r#"PUT /kv?keep_ttl=true {"a":2,"permanent":2}"#,
        r#"POST /txn?keep_ttl=true {"then":[{"put":{"key":"a","value":3}}]}"#,
        &format!("POST /txn?keep_ttl=true {{{failing}}}"),
        &format!("POST /txn?keep_ttl=true&fence_key=a&fence_token=2 {{{fenced}}}"),
    ]) {
        fields_of(member, call).await;
        let pair = fields_of(member, "GET /kv/a").await;
        assert_eq!(pair, json!({"key": "a", "value": value, "lease": lease}), "{call}");
    }
    assert_eq!(
        fields_of(member, "GET /kv/permanent").await,
        json!({"key": "permanent", "value": 2})
    );

    check(member, "PUT /kv/a?keep_ttl=false", Some(r#"{"value":6}"#), DONE).await;
    assert_eq!(fields_of(member, "GET /kv/a").await, json!({"key": "a", "value": 6}));
}

#[tokio::test(start_paused = true)]
async fn keep_ttl_stores_nothing_if_a_key_is_missing_or_gets_another_expiry() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    fields_of(member, r#"PUT /kv/a?ttl=600 {"value":0}"#).await;
    let before = state(member).await;

    for call in [
        r#"PUT /kv/missing?keep_ttl=true {"value":1}"#,
        r#"PUT /kv?keep_ttl=true {"a":1,"missing":1}"#,
        r#"POST /txn?keep_ttl=true {"then":[{"put":{"key":"missing","value":1}}]}"#,
    ] {
        assert_fails(member, call, 404, Some("KeyNotFound")).await;
    }

    for call in [
        r#"PUT /kv/a?keep_ttl=true&ttl=5 {"value":1}"#,
        r#"PUT /kv?keep_ttl=true&lease=1 {"a":1}"#,
        r#"PUT /kv/a?keep_ttl=1 {"value":1}"#,
        r#"POST /txn?keep_ttl=true {"else":[{"put":{"key":"a","value":1,"lease":"1"}}]}"#,
        r#"POST /txn?keep_ttl=true {"then":[{"put":{"key":"a","value":1,"ttl":5}}]}"#,
        r#"POST /txn?ttl=5 {"then":[{"put":{"key":"a","value":1,"lease":"1"}}]}"#,
    ] {
        assert_fails(member, call, 400, None).await;
    }

    // A failed precondition keeps its own status, so that a client's loop reads the key again.
    let stale = Request::new("PUT", "/kv/missing?keep_ttl=true").header("if-match", "\"2\"");
    assert_eq!(member.send(&stale.body(r#"{"value":1}"#)).await.status, 412);

    assert_eq!(state(member).await, before);
}
