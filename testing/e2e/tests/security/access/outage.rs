//! The diagnosis and backup of a cluster that has lost its quorum.

use quorate_harness::clients::caller::{Caller, PASSWORD};
use quorate_harness::clients::http::Request;
use quorate_harness::process::run;
use quorate_harness::{Cluster, wait_for};
use serde_json::json;

use super::World;

#[tokio::test]
async fn the_command_line_saves_a_backup_with_a_password_and_without_a_quorum() {
    let World { mut cluster, nobody, .. } = World::start_with(Cluster::new(2), &[]).await;
    cluster.members[1].process().pause();
    // A login returns once the member has noticed the outage.
    nobody.login("alice").await;

    let directory = tempfile::tempdir().unwrap();
    let url = cluster.members[0].client_url();
    let user = format!("root:{PASSWORD}");
    let as_root = |words: &[&str]| run(&[&["--endpoints", &url, "--user", &user], words].concat());
    let file = directory.path().join("db");
    let saved = as_root(&["snapshot", "save", "--allow-stale", file.to_str().unwrap()]);
    assert_eq!(saved.code, Some(0), "{saved:?}");
}

#[tokio::test]
async fn a_restarted_member_without_a_quorum_serves_no_anonymous_caller() {
    let mut world = World::start_with(Cluster::new(2), &[]).await;
    let marker = world.cluster.members[0].files().join("users-enabled");
    wait_for("the marker", async || marker.exists().then_some(())).await;
    world.cluster.members.iter_mut().for_each(|member| member.kill());
    let member = &mut world.cluster.members[0];
    member.flags.push("--client-timeout=100".to_owned());
    member.start();
    let probe = Request::new("GET", "/livez");
    wait_for("the listener", async || probe.send(member.client_port).ok()).await;
    let nobody = Caller::new(member.channel());
    for name in ["Status", "MemberList", "Snapshot", "Defragment"] {
        nobody.call(name, json!({})).await.expect_err(name);
    }
    nobody.call("Range", json!({"key": "bank/k", "serializable": true})).await.unwrap_err();
    for line in ["GET /status", "GET /cluster"] {
        assert!([401, 503].contains(&nobody.http(line, "").await.status), "{line}");
    }
}
