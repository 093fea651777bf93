//! The diagnosis and backup of a cluster that has lost its quorum.

use quorate_cluster::clients::http::Request;
use quorate_cluster::process::run;
use quorate_cluster::{Cluster, Member, wait_for};
use rustix::process::Signal;
use serde_json::json;
use tonic::Code;

use super::wire::Caller;
use super::{ANONYMOUS, BAD_TOKEN, PASSWORD, World};

fn signal(members: &mut [Member], signal: Signal) {
    members.iter_mut().for_each(|member| member.process().signal(signal));
}

#[tokio::test]
async fn a_password_allows_a_status_and_a_backup_without_a_quorum() {
    let World { mut cluster, nobody, root, .. } = World::start_with(Cluster::new(2), &[]).await;
    signal(&mut cluster.members[1..], Signal::STOP);
    let wrong = nobody.call("Authenticate", json!({"name": "root", "password": "wrong"})).await;
    assert_eq!(wrong.unwrap_err().code(), Code::Unavailable);
    let alice = nobody.login("alice").await;
    alice.ok("Status", json!({})).await;
    nobody.fails("Snapshot", json!({}), ANONYMOUS).await;
    nobody.with("token", &"0".repeat(48)).fails("Status", json!({}), BAD_TOKEN).await;

    let directory = tempfile::tempdir().unwrap();
    let (url, user) = (cluster.members[0].client_url(), format!("root:{PASSWORD}"));
    let as_root = |words: &[&str]| run(&[&["--endpoints", &url, "--user", &user], words].concat());
    let file = directory.path().join("db");
    let saved = as_root(&["snapshot", "save", "--allow-stale", file.to_str().unwrap()]);
    assert_eq!(saved.code, Some(0), "{saved:?}");

    signal(&mut cluster.members[1..], Signal::CONT);
    root.ok("UserChangePassword", json!({"name": "alice", "password": "new"})).await;
    alice.fails("Status", json!({}), BAD_TOKEN).await;
    let channel = cluster.members[1].channel();
    Caller { channel, ..nobody.login("root").await }.ok("Status", json!({})).await;
}

#[tokio::test]
async fn a_restarted_member_without_users_shows_its_log_without_a_quorum() {
    let mut cluster = Cluster::start(2);
    Caller::new(cluster.members[0].channel()).ok("Put", json!({"key": "last-key"})).await;
    cluster.members.iter_mut().for_each(Member::kill);
    cluster.members[0].start();
    let (request, port) = (Request::new("GET", "/status"), cluster.members[0].client_port);
    let status = wait_for("the listener", async || request.send(port).ok()).await.json();
    assert!(status["log"].to_string().contains("last-key"), "{status}");
}
