//! Requests that are too large for a client thread.

use quorate_harness::clients::caller::PASSWORD;
use quorate_harness::tenants::DENIED;
use quorate_server::{INLINE_BYTES_MAX, ThreadWork};
use serde_json::{Value, json};

use super::World;

/// Returns a transaction that puts the same key twice, which is invalid. It is nested, because a
/// flat one is cheap to decode at any size.
fn invalid_txn(value_bytes: usize) -> Value {
    let put = json!({"request_put": {"key": "shop/k", "value": "v".repeat(value_bytes)}});
    json!({"success": [put, {"request_txn": {"success": [put]}}]})
}

#[tokio::test(start_paused = true)]
async fn a_user_without_a_role_is_denied_before_a_large_transaction_is_decoded() {
    const DUPLICATE: &str = "etcdserver: duplicate key given in txn request";

    let world = World::start().await;
    world.root.ok("UserAdd", json!({"name": "bob", "password": PASSWORD})).await;
    let bob = world.nobody.login("bob").await;

    bob.fails("Txn", invalid_txn(1), DUPLICATE).await;
    bob.fails("Txn", invalid_txn(INLINE_BYTES_MAX), DENIED).await;
    world.alice.fails("Txn", invalid_txn(INLINE_BYTES_MAX), DUPLICATE).await;
}

#[tokio::test(start_paused = true)]
async fn no_protocol_decodes_a_large_request_on_the_client_thread() {
    let World { alice, cluster: _cluster, .. } = World::start().await;
    let long = format!("shop/{}", "k".repeat(INLINE_BYTES_MAX));
    let txn = json!({"success": [{"request_put": {"key": "shop/k", "value": long}}]});

    alice.ok("Txn", txn.clone()).await;
    assert_eq!(alice.gateway("Txn", "kv/txn", txn).await.status, 200);
    assert_eq!(alice.http("PUT /kv/shop/k", json!({"value": long}).to_string()).await.status, 200);
    alice.watch(&[&long, "shop/k"]).await;

    let largest = ThreadWork::take().bytes;
    assert!(0 < largest && largest <= INLINE_BYTES_MAX, "{largest}");
}
