//! Quotas that follow the memory limit and the volume of a running member.

use std::time::Duration;

use quorate_client::{Client, DeleteOptions, Error, PutOptions, RangeOptions};
use quorate_harness::clients::http::Request;
use quorate_harness::process::WAIT_MAX;
use quorate_harness::quota::{fill, is_no_space, wait_for_alarm};
use quorate_harness::wait_for;
use quorate_log::MemDisk;
use quorate_node::internal::Impairment;
use quorate_server::Volume;
use quorate_servers::capacity::{CROWDED, SMALL, status, wait_for_impairment};
use quorate_servers::values::value;
use quorate_servers::{Cluster, Member, logs};
use tokio::time::sleep;

async fn start_on(volumes: &[Volume]) -> (Cluster, Client) {
    let mut cluster = Cluster::new(volumes.len());
    for (member, volume) in cluster.members.iter_mut().zip(volumes) {
        member.volume = *volume;
    }

    cluster.start_all().await;
    let client = cluster.members[0].client(WAIT_MAX);
    (cluster, client)
}

async fn put(client: &Client, number: u32) -> Result<(), Error> {
    client.put(format!("k{number}"), value(0), PutOptions::new()).await.map(drop)
}

async fn wait_for_quota(member: &Member, metric: &str, holds: impl Fn(f64) -> bool) {
    member.metrics_where("another quota", |page| holds(page.value(metric))).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_volume_frees_itself_after_a_delete_and_after_its_growth() {
    let (mut cluster, client) = start_on(&[SMALL]).await;
    let url = cluster.members[0].client_url();
    assert!((40..44).contains(&fill(async |number| put(&client, number).await).await.len()));

    let status = cluster.members[0].status().await.unwrap();
    assert_eq!(status.db_size_quota, 4 << 20);
    assert!(status.errors[1].starts_with("disk space is short"), "{status:?}");

    client.delete("k", DeleteOptions::new().prefix()).await.unwrap();
    wait_for_alarm(&url, false).await;
    fill(async |number| put(&client, number).await).await;

    cluster.members[0].volume = Volume { bytes: 1 << 30, free_bytes: 1 << 30 };
    cluster.members[0].resize();
    wait_for_alarm(&url, false).await;
    put(&client, 0).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_quota_that_etcd_reports_is_used_up_whenever_writes_fail() {
    const LARGE_QUOTA: &[&str] = &["--quota-backend-bytes=8GiB"];

    for (memory_limit, volume, flags) in [
        (128 << 20, Volume::UNLIMITED, &[][..]),
        (128 << 20, Volume::UNLIMITED, LARGE_QUOTA),
        (8 << 30, SMALL, LARGE_QUOTA),
    ] {
        let mut cluster = Cluster::new(1).with_flags(flags);
        cluster.members[0].memory_limit = memory_limit;
        cluster.members[0].volume = volume;
        cluster.start_all().await;
        let member = &cluster.members[0];
        let client = member.client(WAIT_MAX);

        // The keys stay in memory, and the values do not.
        let key = |number| format!("k{number:0>60000}");
        fill(async |number| client.put(key(number), value(0), PutOptions::new()).await).await;

        let page = member.metrics().await;
        let ratio = page.value("etcd_mvcc_db_total_size_in_bytes")
            / page.value("etcd_server_quota_backend_bytes");
        assert!((1.0..1.1).contains(&ratio), "{ratio} with {volume:?} and {flags:?}");

        let direct = member.status().await.unwrap();
        assert!(direct.db_size_quota <= direct.db_size, "{direct:?}");
        let relayed = status(member).await.quotas.unwrap();
        assert_eq!(relayed.database_limit(), direct.db_size_quota.unsigned_abs());
    }
}

#[tokio::test(start_paused = true)]
async fn the_history_gives_way_before_the_volume_is_full() {
    let (cluster, client) = start_on(&[SMALL]).await;
    for _ in 0..100 {
        put(&client, 0).await.unwrap();
    }
    assert!(cluster.members[0].status().await.unwrap().db_size < 5 << 20);
    assert!(logs::wait_for("retention_seconds=").await.contains("early"));
}

#[tokio::test(start_paused = true)]
async fn new_data_is_rejected_once_no_majority_has_space_and_a_delete_frees_it() {
    for voters in [1, 2, 3, 5] {
        let minority = (voters - 1) / 2;
        let mut volumes = vec![Volume::UNLIMITED; voters - minority];
        volumes.resize(voters, CROWDED);
        let (mut cluster, client) = start_on(&volumes).await;
        for number in 0..30 {
            put(&client, number).await.unwrap();
        }

        // The members have measured and published several times by now.
        sleep(Duration::from_secs(5)).await;
        put(&client, 0).await.unwrap();

        let last_of_majority = &mut cluster.members[voters - minority - 1];
        last_of_majority.volume = CROWDED;
        last_of_majority.resize();
        for member in &cluster.members {
            let is_lowered = |quota| quota == f64::from(2 << 20);
            wait_for_quota(member, "quorate_quota_effective_bytes", is_lowered).await;
        }
        assert!(is_no_space(&put(&client, 0).await), "{voters}");

        cluster.restart_all().await;
        assert!(is_no_space(&put(&client, 0).await), "{voters}");

        client.delete("k", DeleteOptions::new().prefix()).await.unwrap();
        wait_for_alarm(&cluster.members[0].client_url(), false).await;
        put(&client, 0).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_disk_gets_its_vote_only_once_it_can_hold_the_data() {
    let (mut cluster, client) = start_on(&[Volume::UNLIMITED; 3]).await;
    for number in 0..30 {
        put(&client, number).await.unwrap();
    }

    let member = &mut cluster.members[2];
    member.stop().await;
    member.platform.root = MemDisk::unrecorded();
    member.volume = CROWDED;
    member.start().await;
    wait_for_impairment(member, Some(Impairment::LacksSpace)).await;
    put(&client, 0).await.unwrap();

    sleep(Duration::from_secs(10)).await;
    assert!(status(member).await.is_learner);
    logs::wait_for("has 32.0 MiB free, and needs").await;

    // No write follows, so the member must notice the space by itself.
    member.volume = Volume::UNLIMITED;
    member.resize();
    assert!(!wait_for_impairment(member, None).await.is_learner);
}

#[tokio::test(start_paused = true)]
async fn the_quota_of_memory_follows_the_limit() {
    const QUOTA: &str = "quorate_memory_quota_bytes";
    let (mut cluster, client) = start_on(&[Volume::UNLIMITED]).await;
    let member = &mut cluster.members[0];

    member.memory_limit = 128 << 20;
    member.resize();
    wait_for_quota(member, QUOTA, |quota| quota == f64::from(8 << 20)).await;

    // Large keys stay in memory.
    let put = async |number| client.put(format!("k{number:0>60000}"), "", PutOptions::new()).await;
    fill(put).await;
    assert!(member.status().await.unwrap().errors[1].starts_with("memory is short"));

    member.memory_limit = 512 << 20;
    member.resize();
    wait_for_alarm(&member.client_url(), false).await;
    wait_for_quota(member, QUOTA, |quota| quota == f64::from(160 << 20)).await;
}

/// Starts members with a tiny state, and waits until the first has no memory for new data.
async fn start_with_full_memory(count: usize) -> Cluster {
    let mut cluster = Cluster::new(count);
    cluster.members.iter_mut().for_each(|member| member.memory_limit = 512 << 20);
    cluster.start_all().await;
    put(&cluster.members[0].client(WAIT_MAX), 0).await.unwrap();

    cluster.members[0].set_resident_bytes(490 << 20);
    logs::wait_for("refuses new data, because it uses 490.0 MiB of its memory limit").await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_member_near_its_memory_limit_refuses_only_new_data_and_the_verdict_says_why() {
    let cluster = start_with_full_memory(1).await;
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);

    assert!(is_no_space(&put(&client, 1).await));
    let request = Request::new("PUT", "/kv/k1").body(r#"{"value":""}"#);
    assert_eq!(member.send(&request).await.status, 503);
    assert_eq!(member.send(&Request::new("GET", "/health")).await.status, 503);

    let report = member.send(&Request::new("GET", "/cluster")).await.json().to_string();
    assert!(report.contains("n1 refuses new data, because it uses 490.0 MiB"), "{report}");

    client.delete("k0", DeleteOptions::new()).await.unwrap();
    assert_eq!(client.get("k", RangeOptions::new().prefix()).await.unwrap().count, 0);

    member.set_resident_bytes(100 << 20);
    logs::wait_for("no longer refuses new data").await;
    put(&client, 1).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_member_near_its_memory_limit_sends_its_clients_to_its_peers() {
    let cluster = start_with_full_memory(3).await;
    let [full, other] = [0, 1].map(|at| &cluster.members[at]);

    let is_draining = async || (status(full).await.availability == "draining").then_some(());
    wait_for("the draining", is_draining).await;
    put(&other.client(WAIT_MAX), 1).await.unwrap();

    full.set_resident_bytes(100 << 20);
    wait_for_impairment(full, None).await;
    put(&full.client(WAIT_MAX), 2).await.unwrap();
}
