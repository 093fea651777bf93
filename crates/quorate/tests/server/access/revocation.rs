//! The effect of changed permissions on open calls, and on members that are behind.

use std::time::Duration;

use quorate_harness::clients::caller::{Caller, PASSWORD, silence};
use quorate_harness::tenants::{ANONYMOUS, DENIED, close_shop};
use quorate_servers::Cluster;
use serde_json::json;
use tokio::time::sleep;

use super::World;

#[tokio::test(start_paused = true)]
async fn a_revocation_ends_only_the_streams_that_need_the_permission() {
    let world = World::start().await;
    let World { root, alice, .. } = &world;
    let mut watch = alice.watch(&["read/k", "shop/k"]).await;
    let mut observer = alice.open("Observe", vec![json!({"name": "shop"})]).await;
    observer.message().await.unwrap();
    let mut lines = alice.http("GET /watch?prefix=shop/&heartbeat_ms=60000", "").await;
    assert!(lines.line().await.contains("progress"));
    assert_eq!(alice.http("POST /logout", "").await.status, 200);

    close_shop(&world.root).await;
    let response = watch.watched().await;
    assert!(response.watch_id == 1 && response.cancel_reason.ends_with(DENIED), "{response:?}");
    assert_eq!(observer.message().await.unwrap_err().message(), DENIED);
    assert!(lines.text().await.contains(DENIED));

    for key in ["shop/k", "read/k"] {
        root.ok("Put", json!({"key": key})).await;
    }
    let response = watch.watched().await;
    assert_eq!((response.watch_id, response.events.len()), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn a_new_password_a_deletion_and_enabling_end_all_streams() {
    let world = World::start().await;
    let World { root, nobody, .. } = &world;
    let ends = async |caller: &Caller, name, request, error| {
        let mut watch = caller.watch(&["shop/k"]).await;
        let grpc = caller.with("content-type", "application/grpc");
        let mut renewals = grpc.send("POST /etcdserverpb.Lease/LeaseKeepAlive", silence()).await;

        root.ok(name, request).await;
        assert!(watch.watched().await.cancel_reason.ends_with(error), "{name}");
        assert_eq!(renewals.message().await.unwrap_err().message(), error);
    };

    let change = json!({"name": "alice", "password": PASSWORD});
    ends(&world.alice, "UserChangePassword", change, "etcdserver: revision of auth store is old")
        .await;
    ends(&nobody.login("alice").await, "UserDelete", json!({"name": "alice"}), DENIED).await;

    root.ok("AuthDisable", json!({})).await;
    ends(nobody, "AuthEnable", json!({}), ANONYMOUS).await;
}

#[tokio::test(start_paused = true)]
async fn a_revocation_ends_waiting_calls_and_withdraws_their_claims() {
    let world = World::start().await;
    let World { root, alice, .. } = &world;
    let mut claim = root.watch(&["shop/1"]).await;
    tokio::join!(alice.fails("Lock", json!({"name": "shop", "lease": 1}), DENIED), async {
        claim.watched().await;
        let perm = json!({"permType": 0, "key": "shop/", "range_end": "shop0"});
        root.ok("RoleGrantPermission", json!({"name": "shop", "perm": perm})).await;
    });
    assert_eq!(claim.watched().await.events[0].kv.as_ref().unwrap().version, 0);

    let take = json!({"topic": "shop", "wait_ms": 600_000});
    let wait = alice.http("POST /wait", r#"{"topic":"shop","wait_ms":60000}"#);
    let (_, waited, ()) = tokio::join!(alice.fails("TakeWait", take, DENIED), wait, async {
        // The paused clock advances only once both calls are waiting.
        sleep(Duration::from_secs(1)).await;
        root.ok("RoleDelete", json!({"role": "shop"})).await;
    });
    assert_eq!(waited.status, 403);
}

#[tokio::test(start_paused = true)]
async fn a_revocation_ends_downloads() {
    let world = World::start().await;
    let World { root, alice, .. } = &world;
    // The data exceeds the flow-control window, so each download pauses.
    for key in 0..8 {
        root.ok("Put", json!({"key": format!("bank/{key}"), "value": "v".repeat(1 << 20)})).await;
    }

    let range = json!({"key": "bank/", "range_end": "bank0"});
    for (name, request) in [("RangeStream", range), ("Snapshot", json!({}))] {
        root.ok("UserGrantRole", json!({"user": "alice", "role": "root"})).await;
        let mut download = alice.open(name, vec![request]).await;
        download.message().await.unwrap();

        root.ok("UserRevokeRole", json!({"name": "alice", "role": "root"})).await;
        assert_eq!(download.end().await.message(), DENIED, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_is_behind_uses_the_current_permissions() {
    let mut world = World::of(Cluster::start(3).await).await;
    let leader = world.cluster.leader().await;
    let follower = (leader + 1) % 3;
    world.root.channel = world.cluster.members[leader].channel();
    world.alice.channel = world.cluster.members[follower].channel();
    let mut watch = world.alice.watch(&["shop/k"]).await;

    world.cluster.partition(&[follower]);
    close_shop(&world.root).await;
    world.root.ok("Put", json!({"key": "shop/k"})).await;
    let perm = json!({"permType": 2, "key": "new"});
    world.root.ok("RoleGrantPermission", json!({"name": "shop", "perm": perm})).await;

    tokio::join!(
        world.alice.fails("Range", json!({"key": "shop/k"}), DENIED),
        world.alice.fails("Put", json!({"key": "shop/k"}), DENIED),
        world.alice.ok("Range", json!({"key": "new"})),
        world.alice.ok("Put", json!({"key": "new"})),
        world.alice.watch(&["new"]),
        async {
            // Meanwhile, the requests reach the follower, which still has the old permissions.
            sleep(Duration::from_millis(100)).await;
            world.cluster.heal();
        }
    );
    let response = watch.watched().await;
    assert!(response.canceled && response.events.is_empty(), "{response:?}");
}
