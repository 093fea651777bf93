//! Members that return on other data directories, and repeated forced starts.

use std::time::Duration;

use quorate_client::{MemberAddOptions, MemberListOptions, PutOptions, RangeOptions};
use quorate_harness::clients::http::Request;
use quorate_harness::process::WAIT_MAX;
use quorate_harness::wait_for;
use quorate_server::report::{ClusterStatus, Health, Severity, Verdict};
use quorate_servers::{Cluster, Member, logs};
use tokio::time::timeout;

async fn verdict(member: &Member) -> Verdict {
    let body = member.send(&Request::new("GET", "/cluster")).await.json();
    Verdict::of(&serde_json::from_value::<ClusterStatus>(body).unwrap())
}

/// Waits for a verdict with this health, in which the cause of a finding contains `text`.
async fn wait_for_finding(member: &Member, health: Health, text: &str) -> Verdict {
    let find = async || {
        let verdict = verdict(member).await;
        let has_text = verdict.findings.iter().any(|finding| finding.cause.contains(text));
        (has_text && verdict.health == health).then_some(verdict)
    };
    wait_for(text, find).await
}

async fn restart_empty(member: &mut Member) {
    member.lose_disk().await;
    member.start().await;
    member.wait_until_ready().await;
}

#[tokio::test(start_paused = true)]
async fn only_a_member_that_returns_empty_gets_advice_about_its_mounts() {
    let mut cluster = Cluster::start(3).await;

    restart_empty(&mut cluster.members[2]).await;

    let verdict = wait_for_finding(&cluster.members[0], Health::Healthy, "n3 lost its data").await;
    let [finding] = &verdict.findings[..] else { panic!("{verdict:?}") };
    assert_eq!(finding.severity, Severity::Advice);
    assert!(finding.remedy.contains("check its mounts"), "{finding}");
}

#[tokio::test(start_paused = true)]
async fn members_on_replaced_directories_are_named_and_their_newer_ones_have_all_keys() {
    let mut cluster = Cluster::start(3).await;
    let mut other_disks = Vec::new();
    for member in &mut cluster.members {
        member.stop().await;
        other_disks.push(member.platform.root.clone());
        restart_empty(member).await;
    }
    cluster.client(0).put("later", "", PutOptions::new()).await.unwrap();

    for (member, disk) in cluster.members.iter_mut().zip(&mut other_disks) {
        member.stop().await;
        std::mem::swap(&mut member.platform.root, disk);
    }
    for member in &mut cluster.members {
        member.start().await;
    }

    wait_for_finding(&cluster.members[2], Health::NoLeader, "is in use at n1, n2,").await;
    logs::wait_for("a replaced data directory is in use at").await;

    for (member, disk) in cluster.members.iter_mut().zip(other_disks) {
        member.stop().await;
        member.platform.root = disk;
    }
    cluster.start_all().await;
    assert_eq!(cluster.client(0).get("later", RangeOptions::new()).await.unwrap().count, 1);
}

/// Forces a new cluster on the first member, keeps its flag, and adds all others again.
async fn forced_and_regrown(size: usize) -> Cluster {
    let mut cluster = Cluster::start_with(size, &["--strict-reconfig-check=false"]).await;
    for member in &mut cluster.members[1..] {
        member.lose_disk().await;
        member.flags.push("--initial-cluster-state=existing".to_owned());
    }

    let [first, others @ ..] = &mut cluster.members[..] else { unreachable!() };
    first.configure = |config| config.node.force_new_cluster = true;
    restart(first).await;
    first.wait_until_ready().await;

    for member in others {
        let urls = member.config().node.urls;
        first.client(WAIT_MAX).member_add(&urls, MemberAddOptions::new()).await.unwrap();
        member.start().await;
        member.wait_until_ready().await;
    }
    cluster
}

async fn restart(member: &mut Member) {
    member.stop().await;
    member.start().await;
}

async fn count_members(member: &Member) -> usize {
    member.wait_until_ready().await;
    member.client(WAIT_MAX).member_list(MemberListOptions::new()).await.unwrap().members.len()
}

#[tokio::test(start_paused = true)]
async fn one_of_two_voters_forces_again_only_once_the_other_is_down() {
    let mut cluster = forced_and_regrown(2).await;
    let [first, second] = &mut cluster.members[..] else { unreachable!() };

    restart(first).await;
    assert_eq!(count_members(first).await, 2);
    let events = first.send(&Request::new("GET", "/events")).await.body;
    assert!(!events.contains("has removed all other members"), "{events}");

    second.stop().await;
    restart(first).await;
    assert_eq!(count_members(first).await, 1);
}

#[tokio::test(start_paused = true)]
async fn one_of_three_voters_forces_again_only_after_a_start_without_the_flag() {
    let mut cluster = forced_and_regrown(3).await;
    let [first, second, third] = &mut cluster.members[..] else { unreachable!() };
    second.stop().await;
    third.stop().await;

    first.flags.push("--accept-data-loss".to_owned());
    restart(first).await;
    logs::wait_for("start this member once without the setting").await;
    assert!(timeout(Duration::from_secs(10), first.server().ready()).await.is_err());

    first.configure = |_| {};
    restart(first).await;
    first.configure = |config| config.node.force_new_cluster = true;
    restart(first).await;
    assert_eq!(count_members(first).await, 1);
}
