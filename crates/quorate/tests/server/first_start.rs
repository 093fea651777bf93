//! An empty member whose backup URL already has an archive.

use std::fs;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::{PutOptions, RangeOptions};
use quorate_harness::process::WAIT_MAX;
use quorate_servers::{Cluster, Member, logs};
use tempfile::TempDir;
use tokio::time::timeout;

/// Starts a cluster with one key. Its later starts have a backup URL with an archive.
async fn start_beside_archive(size: usize) -> (Cluster, TempDir) {
    let cluster = Cluster::start(size).await;
    cluster.client(0).put("key", "value", PutOptions::new()).await.unwrap();

    let target = tempfile::tempdir().unwrap();
    fs::create_dir(target.path().join("00000000000000aa-plain")).unwrap();
    (cluster.with_flags(&[&format!("--backup-url={}", target.path().display())]), target)
}

#[tokio::test(start_paused = true)]
async fn empty_founders_refuse_until_they_may_begin_a_new_archive() {
    for size in [1, 3] {
        let (mut cluster, _target) = start_beside_archive(size).await;
        join_all(cluster.members.iter_mut().map(Member::lose_disk)).await;

        for result in join_all(cluster.members.iter_mut().map(|member| member.try_start())).await {
            let refusal = result.unwrap_err().to_string();
            for way in ["--initial-restore", "another --backup-url", "--backup-new-archive"] {
                assert!(refusal.contains(way), "{refusal}");
            }
        }
        assert!(cluster.members.iter().all(|member| member.platform.root.files().is_empty()));

        cluster.with_flags(&["--backup-new-archive"]).start_all().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_founder_without_its_disk_waits_for_a_peer_with_data() {
    let (mut cluster, _target) = start_beside_archive(3).await;
    let [lost, second, third] = &mut cluster.members[..] else { unreachable!() };
    lost.lose_disk().await;
    second.stop().await;
    third.stop().await;

    assert!(timeout(Duration::from_secs(10), lost.try_start()).await.is_err());
    assert!(logs::text().contains("waiting for the other initial members"));

    // One peer is no quorum, but it proves that the cluster exists.
    second.start().await;
    lost.start().await;
    third.start().await;
    lost.wait_until_ready().await;
    assert_eq!(lost.client(WAIT_MAX).get("key", RangeOptions::new()).await.unwrap().count, 1);
}
