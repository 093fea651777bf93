//! The resident memory of real members, during an install and after deletes.

use std::fs;
use std::time::{Duration, Instant};

use quorate_client::{Client, CompactOptions, Error, Operation, PutOptions, Txn};
use quorate_harness::process::{Process, WAIT_MAX};
use quorate_harness::quota::{RETAIN, delete_and_compact, is_no_space, wait_for_alarm};
use quorate_harness::{Cluster, Member, Timing, wait_for};
use quorate_proto::etcdserverpb::SnapshotRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use rustix::process::Signal;

const MIB: usize = 1 << 20;

/// The number of puts in one transaction.
const PUTS: usize = 720;

fn start(member: &mut Member, limit: usize) {
    member.timing = Some(Timing::SLOW);
    let mut command = member.command();
    command.arg(format!("--max-txn-ops={PUTS}"));
    command.env("QUORATE_MEMORY_LIMIT", limit.to_string());
    member.process = Some(Process::spawn(&mut command));
}

/// Returns a field of the process's status in MiB.
fn memory(member: &Member, field: &str) -> usize {
    let id = member.process.as_ref().unwrap().id();
    let status = fs::read_to_string(format!("/proc/{id}/status")).unwrap();
    let (_, rest) = status.split_once(field).expect("the member runs");
    rest.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() / 1024
}

/// Fills half a MiB with values that stay in memory. One in 16 is outside the prefix `k`.
async fn write(client: &Client, number: usize) -> Result<(), Error> {
    static VALUE: [u8; 500] = [7; _];
    let key = |at| format!("{}{number}/{at}", if at % 16 == 0 { 's' } else { 'k' });
    let puts = (0..PUTS).map(|at| Operation::put(key(at), &VALUE[..], PutOptions::new()));
    client.txn(Txn::new().and_then(puts)).await.map(drop)
}

#[tokio::test]
async fn an_install_holds_one_state_even_if_a_backup_uses_the_old_one() {
    const STATE_MIB: usize = 80;
    let mut cluster = Cluster::new(3);
    for member in &mut cluster.members {
        let flags = ["--snapshot-log-bytes=8000000", "--snapshot-trailing-bytes=0"];
        member.flags.extend(flags.map(Into::into));
        start(member, 512 * MIB);
    }
    cluster.members.iter().for_each(Member::wait_until_ready);
    let leader = cluster.leader().await;
    let client = cluster.members[leader].client(WAIT_MAX);
    for number in 0..2 * STATE_MIB {
        write(&client, number).await.unwrap();
    }
    let [leader, follower] = cluster.members.get_disjoint_mut([leader, (leader + 1) % 3]).unwrap();
    follower.client(WAIT_MAX).linearize(&follower.endpoint()).await.unwrap();
    let mut backups = MaintenanceClient::new(follower.channel());
    let mut backup = backups.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    let before = memory(follower, "VmHWM");

    // The leader's log loses the entries that the paused follower needs.
    follower.process().pause();
    let snapshots =
        |it: &mut Member| it.process().stderr.text().matches("wrote a checkpoint").count();
    let paused_at = Instant::now();
    let mut written = 0;
    let mut enough = usize::MAX;
    while snapshots(leader) < enough {
        let put = client.put("hot", vec![7; MIB], PutOptions::new()).await.unwrap();
        client.compact(put.header.unwrap().revision, CompactOptions::new()).await.unwrap();
        written += 1;

        // For one election timeout, the leader still keeps its log for the follower.
        let is_given_up = Duration::from_millis(Timing::SLOW.election_ms) < paused_at.elapsed();
        if enough == usize::MAX && 48 <= written && is_given_up {
            enough = snapshots(leader) + 3;
        }
    }
    follower.process().signal(Signal::CONT);
    follower.process().stderr.wait_for("installed a peer's checkpoint");
    let peak = memory(follower, "VmHWM");
    assert!(peak < before + STATE_MIB * 2 / 3, "the peak rose from {before} to {peak} MiB");
    let end = async {
        while backup.message().await?.is_some() {}
        Ok::<_, tonic::Status>(())
    };
    end.await.expect_err("the backup of the old state is incomplete");
}

#[tokio::test]
async fn without_a_quota_the_alarm_precedes_the_limit_and_sparse_deletes_free_memory() {
    let mut cluster = Cluster::new(1);
    let member = &mut cluster.members[0];
    member.flags.extend(["--quota-backend-bytes=-1", RETAIN].map(Into::into));
    start(member, 320 * MIB);
    member.wait_until_ready();
    let client = member.client(WAIT_MAX);
    for number in 0.. {
        if is_no_space(&write(&client, number).await) {
            break;
        }
        assert!(number < 256, "the data alone exceeds the limit");
    }
    member.process().stderr.wait_for("exceeds its quota of memory");
    delete_and_compact(&client).await;
    wait_for_alarm(&member.client_url(), false).await;
    wait_for("free memory", async || (memory(member, "RssAnon") < 56).then_some(())).await;
}
