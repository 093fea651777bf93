//! A member that has missed many writes, and whose volume is nearly full.

use std::ops::Range;

use quorate_client::{Client, CompactOptions, DeleteOptions, PutOptions, RangeOptions};
use quorate_harness::process::WAIT_MAX;
use quorate_harness::wait_for;
use quorate_servers::values::{KEYS, VALUE_BYTES, key, start_filled, value};
use quorate_servers::{Cluster, Member, logs};

/// The number of times that each key is overwritten. That is more than the log keeps.
const ROUNDS: u64 = 20;

/// The space that the returning member has. It is less than a file.
const FREE_BYTES: u64 = 5 * VALUE_BYTES as u64;

/// Starts three members, stops the last one, and overwrites all keys many times.
async fn start_with_outdated_member() -> (Cluster, Client) {
    let (mut cluster, client) = start_filled(3).await;
    cluster.members[2].stop().await;

    for number in KEYS..=ROUNDS * KEYS {
        client.put(key(number % KEYS), value(number), PutOptions::new()).await.unwrap();
    }
    (cluster, client)
}

/// Waits until the value files of each running member have a total size in this range.
async fn wait_for_peers(cluster: &Cluster, bytes: Range<u64>) {
    for peer in &cluster.members[..2] {
        let file_bytes = || peer.value_files().iter().map(|(_, bytes)| bytes).sum::<u64>();
        wait_for("the files", async || bytes.contains(&file_bytes()).then_some(())).await;
    }
}

/// Starts the last member. It meets the others only once its space is limited, because it could
/// otherwise receive the snapshot during its start.
async fn return_with_little_space(cluster: &mut Cluster) -> &mut Member {
    cluster.partition(&[2]);
    cluster.members[2].start().await;
    cluster.members[2].limit_space(Some(FREE_BYTES));
    cluster.heal();

    &mut cluster.members[2]
}

async fn check_caught_up(member: &Member) {
    member.wait_until_ready().await;
    let found = member.client(WAIT_MAX).get(key(0), RangeOptions::new()).await.unwrap();
    assert!(found.kvs[0].value == value(ROUNDS * KEYS));
}

#[tokio::test(start_paused = true)]
async fn outdated_values_give_way_to_a_snapshot_that_does_not_fit_beside_them() {
    let (mut cluster, client) = start_with_outdated_member().await;
    let old_files = cluster.members[2].value_files();

    let deleted = client.delete("k", DeleteOptions::new().prefix()).await.unwrap();
    client.compact(deleted.header.unwrap().revision, CompactOptions::new()).await.unwrap();
    wait_for_peers(&cluster, 0..FREE_BYTES).await;

    // The snapshot needs more than the free space, but less than the outdated files have.
    for number in 0..KEYS / 2 {
        client.put(key(number), value(ROUNDS * KEYS), PutOptions::new()).await.unwrap();
    }
    wait_for_peers(&cluster, FREE_BYTES..u64::MAX).await;

    let member = return_with_little_space(&mut cluster).await;
    logs::wait_for("removed this member's outdated data").await;
    let is_removed = || !member.value_files().contains(&old_files[0]);
    wait_for("the removal", async || is_removed().then_some(())).await;

    // The member must also start without those files.
    member.stop().await;
    member.limit_space(None);
    member.start().await;
    check_caught_up(member).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_keeps_its_values_if_their_removal_would_free_too_little() {
    let (mut cluster, _) = start_with_outdated_member().await;

    // The snapshot has the whole history, and so includes the member's own values.
    let member = return_with_little_space(&mut cluster).await;
    logs::wait_for("failed to receive a peer's checkpoint").await;

    member.limit_space(None);
    check_caught_up(member).await;
    assert!(!logs::text().contains("outdated data"));
}
