//! The rule that one sick member of three does not limit the other two.

use std::fs;
use std::time::Duration;

use quorate_backup::{Backup, HashCheck};
use quorate_client::{
    Client, Condition, DeleteOptions, Error, LeaseOptions, Operation, PutOptions, RangeOptions,
    SnapshotFormat, TopicOptions, Txn,
};
use quorate_harness::process::WAIT_MAX;
use quorate_harness::quota::{RETAIN, delete_and_compact, fill, put, wait_for_alarm};
use quorate_harness::wait_for;
use quorate_node::internal::Impairment;
use quorate_proto::etcdserverpb::HashKvRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_server::Volume;
use quorate_servers::capacity::{CROWDED, SMALL, status, wait_for_impairment};
use quorate_servers::values::value;
use quorate_servers::{Cluster, Member, logs};
use tokio::sync::OnceCell;
use tokio::time::sleep;

/// The number of large values. They fit into [`SMALL`], but their history does not.
const VALUES: u64 = 25;

/// The time in which all members measure and publish their capacities, and act on them.
const REACTION_TIME: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Full,
    Crowded,
    SmallVolume,
    SmallMemory,
    Slow,
    Damaged,
    /// The member has published a small capacity, and has then stopped.
    Dead,
}

impl Fault {
    async fn begin(self, cluster: &mut Cluster, sick: usize) {
        let other = cluster.members[(sick + 1) % 3].client(WAIT_MAX);
        let checkpoints = cluster.checkpoints();
        let member = &mut cluster.members[sick];

        match self {
            Self::Full => fill_disk(member, &other).await,
            Self::Crowded => member.volume = CROWDED,
            Self::SmallVolume | Self::Dead => member.volume = SMALL,
            Self::SmallMemory => member.memory_limit = 128 << 20,
            Self::Slow => checkpoints[sick].hang_next(),
            Self::Damaged => member.rot(&member.value_files()[0].0, 50_000),
        }
        member.resize();
        sleep(REACTION_TIME).await;

        if matches!(self, Self::Dead) {
            member.stop().await;
        }
    }

    /// Checks that the workload has met the fault.
    async fn assert_effect(self, cluster: &Cluster, sick: usize) {
        let member = &cluster.members[sick];
        match self {
            Self::Full => drop(wait_for_impairment(member, Some(Impairment::DiskFull)).await),
            Self::Crowded | Self::SmallVolume | Self::SmallMemory => {
                let status = wait_for_impairment(member, Some(Impairment::LacksSpace)).await;
                assert!(status.problems[0].contains(", and needs "), "{status:?}");

                // The continuous backup needs space at the leader.
                let has_yielded = async || (cluster.leader().await != sick).then_some(());
                wait_for("another leader", has_yielded).await;
            }
            Self::Slow => assert!(cluster.checkpoints()[sick].is_hanging()),
            Self::Damaged => assert!(logs::text().contains("damaged")),
            Self::Dead => {}
        }
    }
}

/// Takes all free space, and uses up the space that the log has allocated. This adds no revision.
async fn fill_disk(member: &mut Member, other: &Client) {
    member.volume.free_bytes = 0;
    member.limit_space(Some(0));

    let put = Operation::put("unused", vec![0; 1_000_000], PutOptions::new());
    while !status(member).await.rejects_writes {
        // A leader rejects the write that finds its disk full.
        other.txn(Txn::new().or_else([put.clone()])).await.ok();
    }
}

/// Ends any fault. Only a member that has stopped is started.
async fn cure(cluster: &mut Cluster, sick: usize) {
    cluster.checkpoints()[sick].resume();

    let member = &mut cluster.members[sick];
    member.limit_space(None);
    member.volume = Volume::UNLIMITED;
    member.memory_limit = 8 << 30;
    member.resize();
    if !member.is_running() {
        member.start().await;
    }
}

/// Starts three members whose first values are in files.
async fn start() -> Cluster {
    let cluster = Cluster::start_with(3, &["--snapshot-log-bytes=2000000"]).await;
    let client = cluster.client(0);
    client.create_topic("jobs", TopicOptions::new()).await.unwrap();
    for number in 0..VALUES {
        client.put(format!("k{number}"), value(number), PutOptions::new()).await.unwrap();
    }

    for member in &cluster.members {
        member.metrics_where("a file", |page| 0.0 < page.value("quorate_value_files")).await;
    }
    cluster
}

/// Uses keys, topics and leases at one member, and returns its answers.
async fn use_each_feature(client: &Client) -> Result<Vec<String>, Error> {
    let lease = client.lease_grant(600, LeaseOptions::new().id(600)).await?.id;
    let put = client.put("leased", "1", PutOptions::new().lease(lease)).await?;
    let leased_keys = client.lease_time_to_live(lease, true).await?.keys;
    client.lease_revoke(lease).await?;

    let sent = client.append("jobs", ["first", "second"]).await?;
    let taken = client.pop("jobs", 1, Some(Duration::ZERO)).await?.remove(0);

    let current = client.get("k", RangeOptions::new().prefix().keys_only()).await?;
    let oldest = client.get("k0", RangeOptions::new().revision(2)).await?;
    Ok(vec![
        format!("lease: {leased_keys:?} at {}", put.header.unwrap().revision),
        format!("topic: {sent}, {} {:?}", taken.id, taken.body),
        format!("keys: {:?}", current.kvs),
        format!("history: {}", oldest.kvs[0].value == value(0)),
    ])
}

/// Runs the workload at the members beside `sick`, and returns their answers.
async fn run_workload(cluster: &Cluster, sick: usize) -> Result<Vec<String>, Error> {
    let members = [1, 2].map(|offset| &cluster.members[(sick + offset) % 3]);
    let clients = members.map(|member| member.client(WAIT_MAX));
    let mut answers = use_each_feature(&clients[0]).await?;

    // Each member must read the first value to apply this comparison.
    let is_first = Condition::value_is("k0", value(0));
    let delete = Operation::delete("k0", DeleteOptions::new());
    let txn = clients[0].txn(Txn::new().when([is_first]).and_then([delete])).await?;
    answers.push(format!("comparison: {}", txn.succeeded));

    // First, only the history outgrows a small volume.
    for number in 0..VALUES {
        clients[0].put("k1", value(number), PutOptions::new()).await?;
    }
    sleep(REACTION_TIME).await;

    // The live data then outgrows a small memory as well, because keys stay in the memory.
    for number in 0..50 {
        clients[1].put(format!("m{number:0>60000}"), "", PutOptions::new()).await?;
    }
    sleep(REACTION_TIME).await;

    for client in &clients {
        answers.extend(use_each_feature(client).await?);
    }
    answers.push(format!("hash: {:?}", hash(members[0]).await.unwrap()));
    answers.push(describe_backup(members[1]).await);
    Ok(answers)
}

/// Returns the hash of the keys and of their history.
async fn hash(member: &Member) -> Option<u32> {
    let response = MaintenanceClient::new(member.channel()).hash_kv(HashKvRequest::default()).await;
    Some(response.ok()?.into_inner().hash)
}

async fn describe_backup(member: &Member) -> String {
    let path = member.data_dir.with_extension("backup");
    fs::write(&path, member.backup(SnapshotFormat::Native).await).unwrap();

    let backup = Backup::load(&path, HashCheck::Verify).unwrap();
    let store = backup.store.status();
    format!("backup: {} keys from {} to {}", store.keys, store.compacted, store.revision)
}

/// Returns the answers of a healthy cluster. Call this while no other cluster's clock can run.
async fn healthy_answers() -> &'static [String] {
    static ANSWERS: OnceCell<Vec<String>> = OnceCell::const_new();
    ANSWERS.get_or_init(async || run_workload(&start().await, 0).await.unwrap()).await
}

async fn assert_harmless(fault: Fault) {
    let expected = healthy_answers().await;

    for (role, offset) in [("leader", 0), ("follower", 1)] {
        let mut cluster = start().await;
        let sick = (cluster.leader().await + offset) % 3;
        fault.begin(&mut cluster, sick).await;

        assert_eq!(run_workload(&cluster, sick).await.expect(role), expected, "{role}");
        fault.assert_effect(&cluster, sick).await;

        cure(&mut cluster, sick).await;
        wait_for_impairment(&cluster.members[sick], None).await;
        let healthy_hash = hash(&cluster.members[(sick + 1) % 3]).await.unwrap();
        let is_equal =
            async || hash(&cluster.members[sick]).await.filter(|own| *own == healthy_hash);
        wait_for("the member has all data", is_equal).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_limits_no_other_member() {
    assert_harmless(Fault::Full).await;
}

#[tokio::test(start_paused = true)]
async fn a_crowded_volume_limits_no_other_member() {
    assert_harmless(Fault::Crowded).await;
}

#[tokio::test(start_paused = true)]
async fn a_small_volume_limits_no_other_member() {
    assert_harmless(Fault::SmallVolume).await;
}

#[tokio::test(start_paused = true)]
async fn a_small_memory_limits_no_other_member() {
    assert_harmless(Fault::SmallMemory).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_member_limits_no_other_member() {
    assert_harmless(Fault::Slow).await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_file_limits_no_other_member() {
    assert_harmless(Fault::Damaged).await;
}

#[tokio::test(start_paused = true)]
async fn a_dead_member_limits_no_other_member() {
    assert_harmless(Fault::Dead).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_member_sustains_no_alarm_after_a_delete() {
    for offset in [0, 1] {
        let flags = ["--quota-backend-bytes=30000", "--snapshot-log-bytes=2000000", RETAIN];
        let cluster = Cluster::start_with(3, &flags).await;
        let slow = (cluster.leader().await + offset) % 3;
        let other = &cluster.members[(slow + 1) % 3];
        let client = other.client(WAIT_MAX);

        fill(async |_| put(&client).await).await;
        sleep(REACTION_TIME).await;

        // The checkpoint retains all of that data. These deletes only lengthen the log.
        cluster.checkpoints()[slow].hang_next();
        while !cluster.checkpoints()[slow].is_hanging() {
            client.delete(vec![b'x'; 500_000], DeleteOptions::new()).await.unwrap();
            sleep(Duration::from_millis(100)).await;
        }

        delete_and_compact(&client).await;
        wait_for_alarm(&other.client_url(), false).await;
        put(&client).await.unwrap();

        sleep(REACTION_TIME).await;
        put(&client).await.unwrap();
        cluster.checkpoints()[slow].resume();
    }
}
