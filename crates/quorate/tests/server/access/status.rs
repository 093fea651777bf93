//! The parts of the status and the metrics that each caller sees.

use quorate_harness::clients::caller::Caller;
use quorate_harness::clients::http::Request;
use quorate_servers::Cluster;
use serde_json::{Value, json};

use super::World;

async fn fetch(caller: &Caller, line: &str) -> Value {
    serde_json::from_str(&caller.http(line, "").await.text().await).unwrap()
}

fn field_names(object: &Value) -> Vec<&String> {
    object.as_object().unwrap().keys().collect()
}

#[tokio::test(start_paused = true)]
async fn a_user_sees_the_state_of_the_members_but_no_foreign_name() {
    let World { cluster: _cluster, root, alice, .. } = World::of(Cluster::start(2).await).await;
    root.ok("Put", json!({"key": "bank/recent"})).await;

    for (line, pointer) in [("GET /status", ""), ("GET /cluster", "/members/0/status")] {
        let whole = fetch(&root, line).await;
        let reduced = fetch(&alice, line).await;
        assert!(whole.to_string().contains("bank/recent"), "{whole}");
        assert!(!reduced.to_string().contains("bank"), "{reduced}");

        // The dashboard and the live display need these fields.
        assert_eq!(field_names(&reduced), field_names(&whole));
        let status = reduced.pointer(pointer).unwrap();
        assert_eq!(field_names(status), field_names(whole.pointer(pointer).unwrap()));
    }

    let status = fetch(&alice, "GET /status").await;
    assert_eq!(status["topics"], json!([{"topic": "shop", "length": 0}]));
}

#[tokio::test(start_paused = true)]
async fn metrics_name_no_topic_key_or_user() {
    let world = World::start().await;
    world.alice.ok("Put", json!({"key": "shop/recent"})).await;

    let page = world.cluster.members[0].send(&Request::new("GET", "/metrics")).await.body;
    assert!(page.contains("quorate_queue_topics 2"), "{page}");
    for name in ["shop", "bank", "alice"] {
        assert!(!page.contains(name), "{name}: {page}");
    }
}
