//! A member that has missed many writes.

use quorate_client::{PutOptions, RangeOptions};
use quorate_cluster::process::WAIT_MAX;
use quorate_cluster::wait_for;

use super::{KEYS, key, start_filled, value};
use crate::cluster::logs;

/// The number of times that each key is overwritten. That is more than the log keeps.
const ROUNDS: u64 = 20;

#[tokio::test(start_paused = true)]
async fn outdated_values_give_way_to_a_snapshot_that_does_not_fit_beside_them() {
    let (mut cluster, client) = start_filled(3).await;
    cluster.members[2].stop().await;
    let old_files = cluster.members[2].value_files();

    for number in KEYS..=ROUNDS * KEYS {
        client.put(key(number % KEYS), value(number), PutOptions::new()).await.unwrap();
    }

    let member = &mut cluster.members[2];
    member.start().await;
    member.limit_space(Some(2 << 20));
    logs::wait_for("removed this member's outdated data").await;
    let is_removed = || !member.value_files().contains(&old_files[0]);
    wait_for("the removal", async || is_removed().then_some(())).await;

    // The member must also start without those files.
    member.stop().await;
    member.limit_space(None);
    member.start().await;
    member.wait_until_ready().await;

    let found = member.client(WAIT_MAX).get(key(0), RangeOptions::new()).await.unwrap();
    assert!(found.kvs[0].value == value(ROUNDS * KEYS));
}
