//! The transfer of a checkpoint, and the repair of its files.

use std::io::Cursor;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use quorate_backup::{Backup, HashCheck, Scratch};
use quorate_client::{
    Client, CompactOptions, PeekOptions, PutOptions, RangeOptions, SnapshotFormat, TopicOptions,
};
use quorate_harness::process::WAIT_MAX;
use quorate_servers::values::value;
use quorate_servers::{Cluster, Member, logs};

const FLAGS: [&str; 2] = ["--snapshot-log-bytes=1000000", "--snapshot-trailing-bytes=0"];

#[tokio::test(start_paused = true)]
async fn a_member_that_was_down_receives_values_and_topics_and_restarts_with_them() {
    let mut cluster = Cluster::start_with(3, &FLAGS).await;
    let client = cluster.client(0);
    client.create_topic("t", TopicOptions::new()).await.unwrap();
    cluster.members[2].stop().await;
    client.append("t", ["taken", "waiting"]).await.unwrap();
    client.pop("t", 1, Some(Duration::ZERO)).await.unwrap();

    // The log is compacted only in whole segments of 32 MiB.
    let large = value(0).repeat(10);
    for number in 0..40 {
        client.put(format!("k{number}"), large.clone(), PutOptions::new()).await.unwrap();
    }
    cluster.members[2].start().await;
    logs::wait_for("installed a peer's checkpoint").await;

    let check = async |member: &Member, next_id: u64| {
        let client = member.client(WAIT_MAX);
        assert!(client.get("k0", RangeOptions::new()).await.unwrap().kvs[0].value == large);
        assert_eq!(client.peek("t", PeekOptions::new()).await.unwrap()[0].body, "waiting");
        assert_eq!(client.append("t", ["later"]).await.unwrap(), next_id);
    };
    check(&cluster.members[2], 3).await;
    cluster.restart_all().await;
    check(&cluster.members[2], 4).await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_delta_is_not_backed_up_and_is_written_again() {
    let mut cluster = Cluster::start_with(1, &FLAGS).await;
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);
    overwrite(&client, 0..12).await;
    logs::wait_for("wrote a checkpoint").await;
    assert!(has_copied_delta(&verified_backup(member, 0..12).await));

    let (name, bytes) = member.checkpoint_files("delta-").remove(0);
    member.rot(&name, bytes / 2);
    assert!(!has_copied_delta(&verified_backup(member, 0..12).await));

    overwrite(&client, 12..24).await;
    logs::wait_for("has replaced an unusable delta").await;

    // The deltas now have compacted versions. The put of value 11 has revision 13.
    client.compact(13, CompactOptions::new()).await.unwrap();
    assert!(!has_copied_delta(&verified_backup(member, 11..24).await));

    cluster.restart_all().await;
    let found = cluster.client(0).get("k", RangeOptions::new()).await.unwrap();
    assert!(found.kvs[0].value == value(23));
}

async fn overwrite(client: &Client, numbers: Range<u64>) {
    for number in numbers {
        client.put("k", value(number), PutOptions::new()).await.unwrap();
    }
}

/// Returns a native backup, whose history must consist of the values with these numbers.
async fn verified_backup(member: &Member, numbers: Range<u64>) -> Vec<u8> {
    let file = member.backup(SnapshotFormat::Native).await;

    let scratch = Scratch::default();
    let source = Cursor::new(file.clone());
    let backup = Backup::read(Path::new("backup"), source, HashCheck::Verify, &scratch).unwrap();
    let view = backup.store.reader().view();
    assert!(view.records().map(|record| record.unwrap().pair.value).eq(numbers.map(value)));
    file
}

fn has_copied_delta(backup: &[u8]) -> bool {
    backup.windows(5).any(|name| name == b"delta")
}
