//! Damaged value files, with and without a peer that has an intact copy.

use std::time::Duration;

use quorate_client::{
    Client, CompactOptions, Condition, DeleteOptions, Error, Operand, Operation, PutOptions,
    RangeOptions, Relation, SnapshotFormat, Txn, WatchOptions,
};
use quorate_harness::process::WAIT_MAX;
use quorate_harness::wait_for;
use quorate_log::{Disk, DiskFile};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, SnapshotRequest};
use quorate_servers::values::{KEYS, VALUE_BYTES, key, start_filled, value};
use quorate_servers::{Cluster, Member, logs};
use tokio::time::Instant;
use tonic::{Code, Status};

/// The key before which the log loses its first segment, which has 32 MiB.
const LAST_KEY: u64 = 400;

/// Damages the value of one of the first few keys, which lie in the first file.
fn rot_value(member: &Member, number: u64) {
    let (name, _) = &member.value_files()[0];
    member.rot(name, number * VALUE_BYTES as u64 + VALUE_BYTES as u64 / 2);
}

/// Damages the first value of a file, and returns the number of its key.
fn rot_file(member: &Member, position: usize) -> u64 {
    let files = member.value_files();
    member.rot(&files[position].0, VALUE_BYTES as u64 / 2);
    files[..position].iter().map(|(_, bytes)| bytes / VALUE_BYTES as u64).sum()
}

/// Starts members that have all keys up to [`LAST_KEY`]. Their logs lack the first values.
async fn start_compacted(size: usize) -> (Cluster, Client) {
    let (cluster, client) = start_filled(size).await;
    for number in KEYS..=LAST_KEY {
        client.put(key(number), value(number), PutOptions::new()).await.unwrap();
    }
    (cluster, client)
}

/// Commits a write at a sole member, and restarts it with damage in the first value.
async fn replay_over_damage(cluster: &mut Cluster, write: Txn) {
    // A stop after many writes takes a checkpoint, so the next one has no reason for it.
    cluster.restart_all().await;

    let member = &mut cluster.members[0];
    assert!(member.client(WAIT_MAX).txn(write).await.unwrap().succeeded);
    member.stop().await;
    rot_value(member, 0);
    member.start().await;
}

/// Returns a write that needs the first value itself, and not only its checksum.
fn order_first_value() -> Txn {
    let is_greater = Condition::new(key(0), Relation::Greater, Operand::Value("".into()));
    Txn::new().when([is_greater]).and_then([Operation::put("done", "", PutOptions::new())])
}

async fn wait_for_repair(member: &Member, number: u64) {
    wait_for("a repair", async || get(member, number).await.ok()).await;
    member
        .metrics_where("no damage", |page| page.value("quorate_value_files_damaged") == 0.0)
        .await;
}

/// Reads a key at one member, without a retry.
async fn get(member: &Member, number: u64) -> Result<(), Status> {
    let request = RangeRequest { key: key(number).into(), ..Default::default() };
    let response = KvClient::new(member.channel()).range(request).await?.into_inner();
    assert!(response.kvs[0].value == value(number));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn members_with_damage_in_different_files_heal_each_other() {
    let (cluster, _) = start_compacted(3).await;
    let members = cluster.members.iter().enumerate();
    let lost: Vec<_> = members.map(|(file, member)| (member, rot_file(member, file))).collect();

    for &(member, number) in &lost {
        assert_eq!(get(member, number).await.unwrap_err().code(), Code::Unavailable);
        get(member, number + 1).await.unwrap();
    }

    for (member, number) in lost {
        wait_for_repair(member, number).await;
    }
}

#[tokio::test(start_paused = true)]
async fn members_that_have_lost_different_values_of_the_same_file_heal_each_other() {
    let (cluster, _) = start_compacted(3).await;

    for (number, member) in (0..).step_by(2).zip(&cluster.members) {
        rot_value(member, number);
        assert_eq!(get(member, number).await.unwrap_err().code(), Code::Unavailable);
    }

    for (number, member) in (0..).step_by(2).zip(&cluster.members) {
        wait_for("a repair", async || get(member, number).await.ok()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_that_all_members_have_lost_is_fetched_ever_more_rarely() {
    let (cluster, _) = start_compacted(2).await;
    for member in &cluster.members {
        rot_value(member, 1);
        get(member, 1).await.unwrap_err();
    }

    // Each fetch is followed by a checkpoint.
    let member = &cluster.members[0];
    let checkpoints = async || member.metrics().await.value("quorate_snapshots_taken_total");
    let before = checkpoints().await;
    tokio::time::sleep(Duration::from_mins(2)).await;
    assert!((3.0..16.0).contains(&(checkpoints().await - before)));
}

#[tokio::test(start_paused = true)]
async fn a_member_that_cannot_apply_an_entry_continues_with_the_help_of_a_peer() {
    let (cluster, client) = start_compacted(3).await;
    rot_value(&cluster.members[1], 0);

    // The operand of an equality would itself be a copy of the value.
    let differs = Condition::new(key(0), Relation::NotEqual, Operand::Value("x".into()));
    let swap = Txn::new().when([differs]);
    let swap = swap.and_then([Operation::put("swapped", "yes", PutOptions::new())]);
    assert!(client.txn(swap).await.unwrap().succeeded);
    logs::wait_for("cannot apply entry").await;

    let damaged = cluster.members[1].client(WAIT_MAX);
    assert_eq!(damaged.get("swapped", RangeOptions::new()).await.unwrap().kvs[0].value, "yes");
    get(&cluster.members[1], 0).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn members_that_each_lack_another_value_of_a_committed_entry_heal_each_other() {
    let (mut cluster, client) = start_compacted(3).await;

    // A stop after many writes takes a checkpoint, so the next one has no reason for it.
    for member in &mut cluster.members {
        member.stop().await;
    }
    cluster.start_all().await;

    let differs =
        |number| Condition::new(key(number), Relation::NotEqual, Operand::Value("x".into()));
    let write = Txn::new().when([0, 2, 4].map(differs));
    let write = write.and_then([Operation::put("done", "", PutOptions::new())]);
    assert!(client.txn(write).await.unwrap().succeeded);

    for (number, member) in (0..).step_by(2).zip(&mut cluster.members) {
        member.stop().await;
        rot_value(member, number);
    }
    cluster.start_all().await;
    logs::wait_for("cannot apply entry").await;

    for member in &cluster.members {
        let found = member.client(WAIT_MAX).get("done", RangeOptions::new()).await.unwrap();
        assert_eq!(found.count, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_sole_member_replays_a_swap_whose_old_value_is_lost() {
    let (mut cluster, _) = start_compacted(1).await;
    let swap = Txn::new().when([Condition::value_is(key(0), value(0))]);
    let swap = swap.and_then([Operation::put(key(0), "new", PutOptions::new().prev_kv())]);
    replay_over_damage(&mut cluster, swap).await;

    let found = cluster.client(0).get(key(0), RangeOptions::new()).await.unwrap();
    assert_eq!(found.kvs[0].value, "new");
    assert!(!logs::text().contains("cannot apply"));
}

#[tokio::test(start_paused = true)]
async fn a_sole_member_survives_a_deletion_whose_reply_meets_unknown_damage() {
    let (cluster, client) = start_compacted(1).await;

    // The values that are loaded before the proposal end before this one.
    rot_value(&cluster.members[0], 50);
    let options = DeleteOptions::new().prefix().prev_kv();
    client.delete("k0", options).await.unwrap_err();

    assert_eq!(client.get("k0", RangeOptions::new().prefix()).await.unwrap().count, 0);
}

#[tokio::test(start_paused = true)]
async fn an_entry_of_a_sole_member_waits_for_the_copy_in_the_log() {
    let (mut cluster, _) = start_filled(1).await;
    replay_over_damage(&mut cluster, order_first_value()).await;

    logs::wait_for("cannot apply entry").await;
    wait_for_repair(&cluster.members[0], 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_sole_member_stops_at_a_committed_entry_that_needs_the_order_of_a_lost_value() {
    let (mut cluster, _) = start_compacted(1).await;
    replay_over_damage(&mut cluster, order_first_value()).await;

    logs::wait_for("cannot apply the committed entry").await;
    let reason = quorate_server::explain_halt(&cluster.members[0].server().stopped().await);
    assert!(reason.contains("quorate snapshot salvage"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn a_sole_member_ends_a_watcher_that_needs_a_lost_value() {
    let (cluster, client) = start_compacted(1).await;
    rot_value(&cluster.members[0], 1);

    let mut watcher = client.watch(key(1), WatchOptions::new().prev_kv()).await.unwrap();
    client.put(key(1), "new", PutOptions::new()).await.unwrap();
    assert!(matches!(watcher.next().await, Err(Error::Compacted { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_sole_member_takes_lost_values_from_its_log() {
    let (mut cluster, _) = start_filled(1).await;
    let member = &mut cluster.members[0];
    rot_value(member, 1);
    wait_for_repair(member, 1).await;

    member.stop().await;
    for (name, _) in member.value_files() {
        member.disk().remove(&name).unwrap();
    }
    cluster.start_all().await;

    for number in 0..KEYS {
        wait_for_repair(&cluster.members[0], number).await;
    }
    assert!(!logs::text().contains("has lost the values"));
}

#[tokio::test(start_paused = true)]
async fn damage_in_the_header_the_footer_or_the_table_of_a_file_loses_no_value() {
    let (mut cluster, _) = start_compacted(1).await;
    let member = &mut cluster.members[0];
    member.stop().await;

    let files = member.value_files();
    member.rot(&files[0].0, 0);
    member.rot(&files[1].0, files[1].1 - 1);
    member.rot(&files[2].0, files[2].1 - 100);
    cluster.start_all().await;

    for number in 0..KEYS {
        get(&cluster.members[0], number).await.unwrap();
    }
    wait_for_repair(&cluster.members[0], 0).await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_member_notices_the_end_of_a_read_error() {
    let (cluster, _) = start_compacted(1).await;
    let member = &cluster.members[0];
    let (name, _) = &member.value_files()[0];
    let file = member.disk().open(name).unwrap();
    let mut sector = [0; 512];
    file.read_at(&mut sector, 512).unwrap();

    member.disk().break_sector(name, 1);
    get(member, 0).await.unwrap_err();
    logs::wait_for("has lost the values").await;

    file.write_at(&sector, 512).unwrap();
    logs::wait_for("no lost values remain").await;
    wait_for_repair(member, 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_start_finds_damage_that_no_read_reaches() {
    let (mut cluster, _) = start_compacted(1).await;
    cluster.members[0].stop().await;
    rot_value(&cluster.members[0], 1);

    let begun = Instant::now();
    cluster.start_all().await;
    logs::wait_for("has lost the values").await;
    assert!(begun.elapsed() < Duration::from_mins(1));
}

#[tokio::test(start_paused = true)]
async fn a_sole_member_names_its_lost_key_and_serves_the_rest() {
    let (cluster, client) = start_compacted(1).await;
    let member = &cluster.members[0];
    rot_value(member, 1);

    // This write needs the lost value, so it never reaches the log.
    let keep = PutRequest { key: key(1).into(), ignore_value: true, ..Default::default() };
    let refusal = KvClient::new(member.channel()).put(keep).await.unwrap_err();
    assert_eq!(refusal.code(), Code::Unavailable);

    assert!(logs::wait_for("has lost the values").await.contains("k001@3"));
    assert!(member.status().await.unwrap().errors[0].contains("has lost 1 value"));
    for number in [0, 2, KEYS - 1] {
        get(member, number).await.unwrap();
    }

    let mut backups = MaintenanceClient::new(member.channel());
    let mut chunks = backups.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    let failure = chunks.message().await.unwrap_err();
    assert_eq!(failure.code(), Code::Aborted);
    assert!(failure.message().contains("k001@3") && failure.message().contains("--allow-partial"));

    let partial = member.backup(SnapshotFormat::NativePartial).await;
    assert!(LAST_KEY <= (partial.len() / VALUE_BYTES) as u64);

    let deleted = client.delete(key(1), DeleteOptions::new()).await.unwrap();
    client.compact(deleted.header.unwrap().revision, CompactOptions::new()).await.unwrap();
    member
        .metrics_where("no damage", |page| page.value("quorate_value_files_damaged") == 0.0)
        .await;
    assert_eq!(member.status().await.unwrap().errors, [""; 0]);
}
