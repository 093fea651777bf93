//! The listing of the service `Inspect` covers exactly the keys that its caller may read.

use prost::Message;
use quorate_harness::clients::caller::Caller;
use quorate_proto::v1::{ListResponse, UsageResponse};
use serde_json::json;

use super::World;

/// Returns the children of a prefix with their numbers of keys, from pages of two.
async fn pages(caller: &Caller, prefix: &str) -> String {
    let mut children = Vec::new();
    let mut after = String::new();
    loop {
        let request = json!({"prefix": prefix, "after": after, "limit": 2});
        let page = ListResponse::decode(caller.ok("List", request).await).unwrap();
        for child in page.children {
            after = child.name.escape_ascii().to_string();
            children.push(format!("{after}={}", child.keys));
        }

        if !page.more {
            return children.join(" ");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_user_lists_only_the_own_keys() {
    let world = World::start().await;
    let keys =
        ["/", "/x/y", "bank/l/2", "read", "read/", "read/a/1", "read/a/2", "shop/l/1", "write/a"];
    for key in keys.into_iter().chain(["read/a/2"]) {
        world.root.ok("Put", json!({"key": key})).await;
    }
    world.root.ok("DeleteRange", json!({"key": "read/a/1"})).await;

    assert_eq!(pages(&world.root, "").await, "/=0 /x/=1 bank/=2 read=0 read/=2 shop/=2 write/=1");
    assert_eq!(pages(&world.alice, "").await, "read/=2 shop/=2");
    assert_eq!(pages(&world.alice, "read/").await, "read/=0 read/a/=1");
}

#[tokio::test(start_paused = true)]
async fn the_usage_names_only_the_own_topics() {
    let world = World::start().await;
    for topic in ["shop", "bank"] {
        world.root.ok("Append", json!({"topic": topic, "messages": ["m"]})).await;
    }

    let usage = UsageResponse::decode(world.alice.ok("Usage", json!({})).await).unwrap();
    let [own] = &usage.topics[..] else { panic!("{usage:?}") };
    assert_eq!(own.name, "shop");
    assert_eq!(usage.topics_total.as_ref().unwrap().usage, own.usage);
}
