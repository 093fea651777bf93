//! Topics in a cluster whose upgrade is not finalized.

use quorate_cluster::clients::caller::Caller;
use serde_json::json;

use crate::cluster::Cluster;

#[tokio::test(start_paused = true)]
async fn new_requests_are_refused_until_the_upgrade_is_finalized() {
    let mut cluster = Cluster::new(1);
    cluster.members[0].is_first_release = true;
    cluster.start_all().await;
    cluster.members[0].stop().await;
    cluster.members[0].is_first_release = false;
    cluster.start_all().await;

    let caller = Caller::new(cluster.members[0].channel());
    caller.ok("CreateTopic", json!({"topic": "t", "settings": {}})).await;
    caller.ok("Append", json!({"topic": "t", "messages": ["m"]})).await;
    caller.ok("Take", json!({"topic": "t", "ack_within_ms": 600_000})).await;

    let requests = [
        ("CreateTopic", json!({"topic": "u", "settings": {"max_bytes": 9}})),
        ("UpdateTopic", json!({"topic": "t"})),
        ("Append", json!({"topic": "t", "messages": ["m"], "delay_ms": 1})),
        ("Extend", json!({"topic": "t", "deliveries": [1], "ack_within_ms": 600_000})),
        ("Transact", json!({"acks": [{"topic": "t", "deliveries": [1]}]})),
        ("Nack", json!({"topic": "t", "deliveries": [1]})),
        ("Redrive", json!({"topic": "t"})),
    ];
    for (method, request) in requests.clone() {
        let error = caller.call(method, request).await.unwrap_err();
        assert!(error.message().contains("needs cluster version 0.3"), "{method}: {error}");
    }

    // The delivery from before the upgrade is still valid.
    caller.ok("Finalize", json!({})).await;
    for (method, request) in requests {
        caller.ok(method, request).await;
    }
}
