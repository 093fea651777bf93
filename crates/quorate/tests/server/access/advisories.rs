//! One test for each of etcd's security advisories about permissions.

use prost::Message;
use quorate_harness::tenants::{ANONYMOUS, BANK, DENIED, SHOP};
use quorate_proto::etcdserverpb::LeaseTimeToLiveResponse;
use serde_json::json;

use super::World;

#[tokio::test(start_paused = true)]
async fn ghsa_q8m4_xhhv_38mg_members_alarms_and_leases_need_a_user() {
    let world = World::start().await;
    for (name, request) in [
        ("MemberList", json!({})),
        ("Alarm", json!({})),
        ("Compact", json!({"revision": 1})),
        ("LeaseGrant", json!({"ID": 9, "TTL": 600})),
        ("LeaseKeepAlive", json!({"ID": 9})),
        ("LeaseTimeToLive", json!({"ID": 9})),
        ("LeaseLeases", json!({})),
        ("LeaseRevoke", json!({"ID": 9})),
    ] {
        world.nobody.fails(name, request.clone(), ANONYMOUS).await;
        world.root.ok(name, request).await;
    }
}

#[tokio::test(start_paused = true)]
async fn ghsa_rfx7_8w68_q57q_nested_transactions_are_checked() {
    let world = World::start().await;
    for branch in ["success", "failure"] {
        let nest = |txn| json!({branch: [{"request_txn": txn}]});
        for operation in ["request_range", "request_put", "request_delete_range", "compare"] {
            let txn = |key| match operation {
                "compare" => nest(nest(json!({"compare": [{"key": key}]}))),
                _ => nest(nest(json!({branch: [{operation: {"key": key}}]}))),
            };
            world.alice.fails("Txn", txn("bank/k"), DENIED).await;
            world.alice.ok("Txn", txn("shop/k")).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn ghsa_x35m_3gp4_4fh5_prev_kv_and_leases_are_checked_in_transactions() {
    let world = World::start().await;
    for (operation, field, denied, allowed) in [
        ("request_put", "prev_kv", json!(true), json!(false)),
        ("request_delete_range", "prev_kv", json!(true), json!(false)),
        ("request_put", "lease", json!(BANK.1), json!(SHOP.1)),
    ] {
        let txn = |value| json!({"success": [{operation: {"key": "write/k", field: value}}]});
        world.alice.fails("Txn", txn(denied), DENIED).await;
        world.alice.ok("Txn", txn(allowed)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn ghsa_xg4h_6gfc_h4m8_an_open_ended_watch_needs_the_whole_range() {
    let world = World::start().await;
    let ranges = [("shop/k", "\0"), ("", "\0"), ("read/", "shop0"), ("shop/k", "")];
    let watcher = |(key, end)| json!({"create_request": {"key": key, "range_end": end}});
    let mut stream = world.alice.open("Watch", ranges.map(watcher).into()).await;

    let denied = format!("rpc error: code = PermissionDenied desc = {DENIED}");
    for expected in [(-1, &*denied), (-1, &denied), (-1, &denied), (0, "")] {
        let response = stream.watched().await;
        assert_eq!((response.watch_id, &*response.cancel_reason), expected);
    }

    for key in ["vault", "shop/k"] {
        world.root.ok("Put", json!({"key": key})).await;
    }
    assert_eq!(stream.watched().await.events[0].kv.as_ref().unwrap().key, "shop/k");
}

#[tokio::test(start_paused = true)]
async fn cve_2023_32082_a_lease_hides_unreadable_keys() {
    let world = World::start().await;
    let request = json!({"ID": SHOP.1, "keys": true});
    let reply = world.alice.ok("LeaseTimeToLive", request.clone()).await;
    assert_eq!(LeaseTimeToLiveResponse::decode(reply).unwrap().keys, ["shop/k"]);

    world.root.ok("Put", json!({"key": "write/k", "lease": SHOP.1})).await;
    world.alice.fails("LeaseTimeToLive", request, DENIED).await;
}
