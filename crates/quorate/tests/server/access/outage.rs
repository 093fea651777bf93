//! The diagnosis and backup of a cluster that has lost its quorum.

use quorate_harness::clients::caller::Caller;
use quorate_harness::clients::http::Request;
use quorate_harness::tenants::{ANONYMOUS, BAD_TOKEN};
use quorate_servers::Cluster;
use serde_json::json;
use tonic::Code;

use super::World;

#[tokio::test(start_paused = true)]
async fn a_password_allows_a_status_and_a_backup_without_a_quorum() {
    let World { cluster, nobody, root, .. } = World::of(Cluster::start(2).await).await;

    cluster.partition(&[0]);
    let wrong = nobody.call("Authenticate", json!({"name": "root", "password": "wrong"})).await;
    assert_eq!(wrong.unwrap_err().code(), Code::Unavailable);
    let alice = nobody.login("alice").await;
    alice.ok("Status", json!({})).await;
    nobody.fails("Snapshot", json!({}), ANONYMOUS).await;
    nobody.with("token", &"0".repeat(48)).fails("Status", json!({}), BAD_TOKEN).await;

    let mut backup = nobody.login("root").await.open("Snapshot", vec![json!({})]).await;
    backup.message().await.unwrap();
    assert_eq!(backup.end().await.code(), Code::Ok);

    cluster.heal();
    cluster.members[0].wait_until_ready().await;
    root.ok("UserChangePassword", json!({"name": "alice", "password": "new"})).await;
    alice.fails("Status", json!({}), BAD_TOKEN).await;
    let channel = cluster.members[1].channel();
    Caller { channel, ..nobody.login("root").await }.ok("Status", json!({})).await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_member_without_users_shows_its_log_without_a_quorum() {
    let mut cluster = Cluster::start(2).await;
    Caller::new(cluster.members[0].channel()).ok("Put", json!({"key": "last-key"})).await;

    for member in &mut cluster.members {
        member.stop().await;
    }
    cluster.members[0].start().await;

    let status = cluster.members[0].send(&Request::new("GET", "/status")).await.json();
    assert!(status["log"].to_string().contains("last-key"), "{status}");
}
