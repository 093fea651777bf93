//! The user of one topic cannot harm its other users, or the users of other topics.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use prost::Message;
use quorate_harness::clients::caller::Caller;
use quorate_harness::tenants::DENIED;
use quorate_proto::ErrorKind;
use quorate_proto::authpb::permission::Type;
use quorate_proto::v1::{MessageState, TakeResponse};
use quorate_servers::Cluster;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::World;

const DAY_MS: u64 = 86_400_000;

/// The calls that need the permission to take. All others on topics only read or only send.
const TAKING: &str = r#"
Take {"topic":"shop"}
TakeWait {"topic":"shop"}
Transact {"acks":[{"topic":"shop","deliveries":[1]}]}
Ack {"topic":"shop","deliveries":[1]}
Extend {"topic":"shop","deliveries":[1],"ack_within_ms":1}
Nack {"topic":"shop","deliveries":[1]}
Redrive {"topic":"shop"}
Purge {"topic":"shop","all":true}
UpdateTopic {"topic":"shop","settings":{"max_age_ms":1000}}
UpdateTopic {"topic":"shop","settings":{"max_bytes":1}}
DeleteTopic {"topic":"shop"}
CreateTopic {"topic":"shop","settings":{"discard_dead":true}}"#;

/// Returns the kind of a call's error, or `None` if the call succeeds.
async fn error_of(caller: &Caller, name: &str, request: Value) -> Option<ErrorKind> {
    let status = caller.call(name, request).await.err()?;
    Some(ErrorKind::of(status.message()).unwrap_or_else(|| panic!("{name}: {status}")))
}

#[tokio::test(start_paused = true)]
async fn a_producer_or_a_reader_cannot_take_or_end_a_job() {
    let world = World::start().await;
    let World { alice, root, .. } = &world;
    root.ok("Append", json!({"topic": "shop", "messages": ["running", "waiting"]})).await;
    root.ok("Take", json!({"topic": "shop", "ack_within_ms": DAY_MS})).await;
    let before = world.messages("shop").await;
    let calls = || TAKING.trim().lines().map(|line| line.split_once(' ').unwrap());

    for kind in [Type::Write, Type::Read] {
        world.permit(kind, "shop").await;
        for (name, request) in calls() {
            alice.fails(name, request.parse().unwrap(), DENIED).await;
        }

        for (line, body) in [
            ("GET /message/shop", ""),
            ("GET /message/shop?ack_within_ms=1000&wait_ms=1", ""),
            ("POST /executeCommand", r#"{"command":"POP shop"}"#),
            ("POST /wait", r#"{"topic":"shop","wait_ms":1}"#),
            ("POST /txn", r#"{"ack":[{"topic":"shop","delivery":1}]}"#),
            ("POST /purge", r#"{"topic":"shop","ids":[]}"#),
        ] {
            let text = alice.http(line, body).await.text().await;
            assert!(text.contains("to read and write the topic 'shop'"), "{line}: {text}");
        }
    }
    assert_eq!(world.messages("shop").await, before);

    world.permit(Type::Readwrite, "shop").await;
    for (name, request) in calls() {
        alice.ok(name, request.parse().unwrap()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_root_lifts_a_limit_on_size() {
    let World { alice, root, cluster: _cluster, .. } = World::start().await;
    let limit = |bytes: u64| json!({"topic": "shop", "settings": {"max_bytes": bytes}});
    root.ok("UpdateTopic", limit(1000)).await;
    alice.ok("UpdateTopic", limit(999)).await;

    // After a deletion, alice could create the topic again without its limit.
    for (line, body) in [
        ("PATCH /topic/shop", r#"{"max_bytes":1001}"#),
        ("PATCH /topic/shop", r#"{"max_bytes":0}"#),
        ("DELETE /topic/shop", ""),
    ] {
        let mut reply = alice.http(line, body).await;
        let text = reply.line().await;
        assert!(reply.status == 403 && text.contains("root"), "{line} {body}: {text}");
    }
    root.ok("UpdateTopic", limit(1001)).await;
}

#[tokio::test(start_paused = true)]
async fn a_topic_with_a_huge_limit_leaves_space_for_other_producers() {
    let cluster = Cluster::start_with(1, &["--quota-backend-bytes=1000000"]).await;
    let World { alice, root, cluster: _cluster, .. } = World::of(cluster).await;
    alice.ok("UpdateTopic", json!({"topic": "shop", "settings": {"max_bytes": 1_u64 << 60}})).await;

    let send = |topic| json!({"topic": topic, "messages": ["m".repeat(10_000)]});
    while alice.call("Append", send("shop")).await.is_ok() {}
    assert_eq!(error_of(&alice, "Append", send("shop")).await, Some(ErrorKind::TopicsFull));
    root.ok("Append", send("bank")).await;
}

#[tokio::test(start_paused = true)]
async fn a_consumer_that_hoards_deliveries_does_not_stop_other_workers() {
    let World { alice, root, cluster: _cluster, .. } = World::start().await;
    let hold = async |caller: &Caller, topic, count: usize| {
        caller.ok("Append", json!({"topic": topic, "messages": vec![""; count]})).await;
        let take = json!({"topic": topic, "max": count, "ack_within_ms": DAY_MS});
        TakeResponse::decode(caller.ok("Take", take).await).unwrap().messages.len()
    };

    let mut held = 0;
    while held < 100_000 {
        held += hold(&alice, "shop", 10_000).await;
    }
    assert_eq!(hold(&root, "bank", 1).await, 1);
}

#[tokio::test(start_paused = true)]
async fn dead_messages_cause_no_further_work() {
    let world = World::start().await;
    let World { alice, cluster, .. } = &world;
    alice.ok("UpdateTopic", json!({"topic": "shop", "settings": {"max_age_ms": 1000}})).await;
    alice.ok("Append", json!({"topic": "shop", "messages": ["m"]})).await;

    let index_after = async |seconds| {
        sleep(Duration::from_secs(seconds)).await;
        cluster.members[0].metrics().await.value("etcd_server_proposals_committed_total")
    };
    assert_eq!(index_after(5).await, index_after(10).await);
    assert_eq!(world.messages("shop").await[0].state(), MessageState::Dead);
}

#[tokio::test(start_paused = true)]
async fn root_creates_a_topic_after_a_user_has_reached_the_limit() {
    let World { alice, root, cluster: _cluster, .. } = World::start().await;
    let perm = json!({"permType": 1, "key": "/quorate/topics/a", "range_end": "/quorate/topics/b"});
    root.ok("RoleGrantPermission", json!({"name": "shop", "perm": perm})).await;

    // The tenants already have two topics.
    let topic = |number: usize| json!({"topic": format!("a{number}")});
    let creations = stream::iter(2..10_000).map(|number| alice.ok("CreateTopic", topic(number)));
    creations.buffer_unordered(100).count().await;

    assert_eq!(error_of(&alice, "CreateTopic", topic(0)).await, Some(ErrorKind::TooManyTopics));
    root.ok("CreateTopic", topic(0)).await;
}
