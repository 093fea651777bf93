//! Backups that retain memory while the quota is nearly used.

use quorate_client::{Client, CompactOptions, PutOptions};
use quorate_harness::process::WAIT_MAX;
use quorate_harness::quota::{RETAIN, is_no_space, wait_for_alarm};
use quorate_harness::{Cluster, Member, wait_for};
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use tonic::{Code, Status, Streaming};

const VALUE_BYTES: usize = 1_000_000;

/// Starts members with a quota of 24 values, and stores more than the sockets can buffer.
async fn start(count: usize) -> (Cluster, Client) {
    let mut cluster = Cluster::new(count);
    for member in &mut cluster.members {
        member.flags.push(format!("--quota-backend-bytes={}", 24 * VALUE_BYTES));
        member.flags.push(RETAIN.into());
    }
    cluster.start_all();
    let client = cluster.members[0].client(WAIT_MAX);
    for key in 0..16 {
        client.put(format!("k{key}"), vec![7; VALUE_BYTES], PutOptions::new()).await.unwrap();
    }
    (cluster, client)
}

async fn begin_backup(member: &Member) -> Streaming<SnapshotResponse> {
    member.client(WAIT_MAX).linearize(&member.endpoint()).await.unwrap();
    let mut client = MaintenanceClient::new(member.channel());
    client.snapshot(SnapshotRequest {}).await.unwrap().into_inner()
}

async fn finish(mut backup: Streaming<SnapshotResponse>) -> Result<(), Status> {
    while backup.message().await?.is_some() {}
    Ok(())
}

/// One member admits the writes, and the other only applies them.
#[tokio::test]
async fn a_slow_backup_is_aborted_before_it_raises_the_alarm() {
    let (mut cluster, client) = start(2).await;
    let backups =
        [begin_backup(&cluster.members[0]).await, begin_backup(&cluster.members[1]).await];
    for _ in 0..16 {
        let put = client.put("hot", vec![7; VALUE_BYTES], PutOptions::new()).await.unwrap();
        client.compact(put.header.unwrap().revision, CompactOptions::new()).await.unwrap();
    }
    for (member, backup) in cluster.members.iter_mut().zip(backups) {
        let log = &member.process().stderr;
        log.wait_for("snapshot download aborted: the history that it retains exceeds the quota");
        assert_eq!(finish(backup).await.unwrap_err().code(), Code::Aborted);
        assert!(!log.text().contains("NOSPACE"), "{}", log.text());
    }
}

#[tokio::test]
async fn writes_at_another_member_wait_for_a_backup_that_makes_progress() {
    let (cluster, client) = start(2).await;
    let source = &cluster.members[1];
    let backup = begin_backup(source).await;
    let write = async {
        for _ in 0..40 {
            let put = client.put("hot", vec![7; VALUE_BYTES], PutOptions::new()).await.unwrap();
            client.compact(put.header.unwrap().revision, CompactOptions::new()).await.unwrap();
        }
    };
    let read = async {
        let is_full =
            async || source.status().await.ok().filter(|it| it.db_size_quota < it.db_size);
        wait_for("the backup retains more than the quota", is_full).await;
        finish(backup).await.unwrap();
    };
    tokio::join!(write, read);
}

#[tokio::test]
async fn a_backup_that_delays_no_compaction_continues_during_the_alarm() {
    let (cluster, client) = start(1).await;
    let backup = begin_backup(&cluster.members[0]).await;
    loop {
        let put = client.put("hot", vec![7; VALUE_BYTES], PutOptions::new()).await;
        if is_no_space(&put) {
            break;
        }
        put.unwrap();
    }
    wait_for_alarm(&cluster.members[0].client_url(), true).await;
    finish(backup).await.unwrap();
}

#[tokio::test]
async fn a_fifth_backup_waits_and_displaces_the_stalled_ones() {
    let (mut cluster, _client) = start(1).await;
    let mut stalled = Vec::new();
    for _ in 0..4 {
        stalled.push(begin_backup(&cluster.members[0]).await);
    }
    finish(begin_backup(&cluster.members[0]).await).await.unwrap();
    cluster.members[0].process().stderr.wait_for("the client stopped reading");
}
