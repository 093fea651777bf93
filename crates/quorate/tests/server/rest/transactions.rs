//! `POST /txn`, and past reads.

use quorate_client::CompactOptions;
use quorate_harness::clients::http::Request;
use quorate_harness::process::WAIT_MAX;
use quorate_servers::{Cluster, Member};
use serde_json::{Value, json};

use super::client::{assert_fails, fields_of, send_line};

async fn transact(member: &Member, txn: Value) -> Value {
    fields_of(member, &format!("POST /txn {txn}")).await
}

#[tokio::test(start_paused = true)]
async fn each_comparison_selects_its_branch() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    fields_of(member, r#"PUT /kv {"k":"a"}"#).await;
    fields_of(member, r#"PUT /kv {"k":"b"}"#).await;

    for (comparison, holds) in [
        (json!({"key": "k", "revision": 3}), true),
        (json!({"key": "k", "revision": 3, "is": "!="}), false),
        (json!({"key": "none", "revision": 0}), true),
        (json!({"key": "k", "create_revision": 3, "is": "<"}), true),
        (json!({"key": "k", "version": 2, "is": ">"}), false),
        (json!({"key": "k", "value": "b"}), true),
        (json!({"key_base64": "aw==", "value_base64": "YQ==", "is": ">"}), true),
        (json!({"key": "k", "exists": true}), true),
        (json!({"key": "k", "exists": false}), false),
        (json!({"key": "none", "exists": true, "is": "!="}), true),
        (json!({"key": "none", "exists": false, "is": "!="}), false),
    ] {
        let reply = transact(member, json!({"if": [comparison]})).await;
        assert_eq!(reply["succeeded"], holds, "{comparison}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_operation_has_a_result() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    fields_of(member, r#"PUT /kv {"old/1":1,"old/2":2,"other":3}"#).await;
    let lease = fields_of(member, r#"POST /lease {"ttl":600}"#).await["lease"].take();

    let then = json!([
        {"put": {"key": "new", "value_base64": "AP8=", "lease": lease}},
        {"delete": {"prefix": "old/"}},
        {"get": {"prefix": ""}},
        {"get": {"key": "ne"}},
    ]);
    let pairs = json!([
        {"key": "new", "value_base64": "AP8=", "revision": 3, "lease": lease},
        {"key": "other", "value": 3, "revision": 2},
    ]);
    let results = json!([{}, {"deleted": 2}, {"pairs": pairs}, {"pairs": []}]);

    let expected = json!({"succeeded": true, "revision": 3, "results": results, "ids": []});
    assert_eq!(transact(member, json!({"then": then})).await, expected);
}

#[tokio::test(start_paused = true)]
async fn a_job_is_stored_acknowledged_and_continued_once_or_not_at_all() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    fields_of(member, r#"PUT /topic?details=true {"topic":"t"}"#).await;
    fields_of(member, r#"PUT /messages {"topic":"t","messages":["job"]}"#).await;
    fields_of(member, r#"POST /take {"topic":"t","ack_within_ms":600000}"#).await;

    let finish = |exists: bool| {
        json!({
            "if": [{"key": "result", "exists": exists}],
            "then": [{"put": {"key": "result", "value": 7}}],
            "ack": [{"topic": "t", "delivery": 1}],
            "send": [
                {"topic": "t", "message": 1},
                {"topic": "t", "message": 2},
                {"topic": "t", "message": 3, "delay_ms": 3_600_000},
            ],
        })
    };

    // A failed comparison leaves the delivery valid.
    let failed = json!({"succeeded": false, "revision": 1, "results": [], "ids": []});
    assert_eq!(transact(member, finish(true)).await, failed);

    let once = Request::new("POST", "/txn").header("idempotency-key", "once");
    let once = once.body(finish(false).to_string());
    for _retry in 0..2 {
        assert_eq!(member.send(&once).await.json()["ids"], json!([2, 3, 4]));
    }

    assert_fails(member, &format!("POST /txn {}", finish(true)), 409, Some("DeliveryLost")).await;
    assert_eq!(transact(member, json!({})).await["revision"], 2);
    let topic = fields_of(member, "GET /topic/t?details=true").await;
    assert!(topic["waiting"] == 2 && topic["delayed"] == 1 && topic["running"] == 0, "{topic}");
}

#[tokio::test(start_paused = true)]
async fn a_stale_fencing_token_runs_neither_branch() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    fields_of(member, r#"PUT /topic?details=true {"topic":"t"}"#).await;
    fields_of(member, r#"PUT /kv {"holder":1}"#).await;

    let fenced = |token: i64, exists: bool| {
        let txn = json!({
            "if": [{"key": "holder", "exists": exists}],
            "then": [{"put": {"key": "k", "value": 1}}],
            "else": [{"delete": {"key": "holder"}}],
            "send": [{"topic": "t", "message": 1}],
        });
        format!("POST /txn?fence_key=holder&fence_token={token} {txn}")
    };

    for exists in [true, false] {
        assert_fails(member, &fenced(9, exists), 423, None).await;
    }

    let reply = fields_of(member, &fenced(2, true)).await;
    assert_eq!(reply, json!({"succeeded": true, "revision": 3, "results": [{}], "ids": [1]}));

    // The token was valid when the transaction began, although its branch deletes the holder.
    let reply = fields_of(member, &fenced(2, false)).await;
    assert!(reply["succeeded"] == false && reply["results"] == json!([{"deleted": 1}]), "{reply}");
}

#[tokio::test(start_paused = true)]
async fn keys_are_read_at_a_past_revision() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    fields_of(member, r#"PUT /kv {"a":1,"b":1}"#).await;
    fields_of(member, r#"PUT /kv {"a":2,"b":2,"c":2}"#).await;

    assert_eq!(fields_of(member, "GET /kv/a?revision=2").await["value"], 1);
    assert_fails(member, "GET /kv/c?revision=2", 404, None).await;
    assert_fails(member, "GET /kv/a?revision=4", 400, Some("FutureRevision")).await;

    let first = fields_of(member, "GET /kv?revision=2&limit=1").await;
    assert!(first["revision"] == 2 && first["count"] == 2, "{first}");

    let next = format!("GET /kv?page={}", first["next"].as_str().unwrap());
    for call in [next.clone(), format!("{next}&revision=2")] {
        let pairs = json!([{"key": "b", "value": 1, "revision": 2}]);
        assert_eq!(fields_of(member, &call).await["pairs"], pairs);
    }
    assert_fails(member, &format!("{next}&revision=3"), 400, None).await;

    member.client(WAIT_MAX).compact(3, CompactOptions::new()).await.unwrap();
    for call in ["GET /kv/a?revision=2", "GET /kv?revision=2"] {
        let answer = send_line(member, call).await;
        assert!(answer.status == 410 && answer.json()["compacted"] == 3, "{call}: {answer:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sale_is_one_request_that_counts_stores_and_sends() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    fields_of(member, r#"PUT /topic?details=true {"topic":"t"}"#).await;
    fields_of(member, r#"PUT /kv {"stock":11,"name":"tea"}"#).await;

    let sale = |key| {
        json!({
            "if": [{"key": "stock", "is": ">=", "value": 6}],
            "then": [{"put": {"key": "order", "value": 1}}, {"increment": {"key": key, "by": -6}}],
            "send": [{"topic": "t", "message": "ship"}],
        })
    };
    let refusal = send_line(member, &format!("POST /txn {}", sale("name"))).await;
    assert!(refusal.status == 409 && refusal.body.contains("not a decimal"), "{refusal:?}");

    let results = json!([{}, {"value": 5}]);
    let expected = json!({"succeeded": true, "revision": 3, "results": results, "ids": [1]});
    assert_eq!(transact(member, sale("stock")).await, expected);
    assert_eq!(transact(member, sale("stock")).await["succeeded"], false);
}

#[tokio::test(start_paused = true)]
async fn the_ttl_of_the_query_is_refused_if_it_can_only_mean_a_counter() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];

    let call = r#"POST /txn?ttl=1 {"then":[{"increment":{"key":"calls"}}]}"#;
    assert_fails(member, call, 400, None).await;

    assert_fails(member, "GET /kv/calls", 404, None).await;
}

#[tokio::test(start_paused = true)]
async fn the_ttl_of_the_query_reaches_only_the_puts_without_their_own() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let otherwise = json!([
        {"put": {"key": "common", "value": 1}},
        {"put": {"key": "own", "value": 1, "ttl": 70}},
        {"increment": {"key": "limit", "ttl": 80}},
        {"increment": {"key": "stock"}},
    ]);
    let txn = json!({"if": [{"key": "none", "exists": true}], "else": otherwise});

    for _ in 0..3 {
        fields_of(member, &format!("POST /txn?ttl=60 {txn}")).await;
    }
    assert_eq!(fields_of(member, "GET /lease").await["leases"].as_array().unwrap().len(), 3);
    assert_eq!(fields_of(member, "GET /kv/stock").await.get("lease"), None);

    for (key, ttl) in [("common", 60), ("own", 70), ("limit", 80)] {
        let lease = fields_of(member, &format!("GET /kv/{key}")).await["lease"].take();
        let shown = fields_of(member, &format!("GET /lease/{}", lease.as_str().unwrap())).await;
        assert_eq!(shown["granted_ttl"], ttl, "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_get_can_read_a_past_revision() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    fields_of(member, r#"PUT /kv {"k":"old"}"#).await;
    fields_of(member, "DELETE /kv/k").await;

    let found = transact(member, json!({"then": [{"get": {"key": "k", "revision": 2}}]})).await;
    assert_eq!(found["results"][0]["pairs"][0]["value"], "old");
}
