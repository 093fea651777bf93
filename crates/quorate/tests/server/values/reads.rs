//! Every kind of request finds the values in files.

use std::io::Cursor;
use std::path::Path;

use quorate_backup::{Backup, HashCheck, Scratch, hash_kv};
use quorate_client::{
    CompactOptions, Condition, DeleteOptions, Operation, PutOptions, RangeOptions, SnapshotFormat,
    SortBy, SortOrder, Txn, WatchOptions,
};
use quorate_harness::clients::http::Request;
use quorate_harness::process::WAIT_MAX;
use quorate_harness::wait_for;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_servers::values::{KEYS, VALUE_BYTES, key, start_filled, value};
use quorate_servers::{Cluster, Member};

#[tokio::test(start_paused = true)]
async fn ranges_return_values_from_files_also_after_a_restart() {
    let (mut cluster, _) = start_filled(1).await;
    cluster.members[0].stop().await;
    cluster.start_all().await;
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);

    let keys = client.get("k", RangeOptions::new().prefix().keys_only()).await.unwrap();
    assert_eq!((keys.count.unsigned_abs(), file_reads(member).await), (KEYS, 0.0));

    for _ in 0..2 {
        let found = client.get(key(1), RangeOptions::new()).await.unwrap();
        assert!(found.kvs[0].value == value(1));
        assert_eq!(file_reads(member).await, 1.0, "the second read uses the cache");
    }

    let all = client.get("k", RangeOptions::new().prefix()).await.unwrap();
    assert!(all.kvs.into_iter().map(|pair| pair.value).eq((0..KEYS).map(value)));

    let lowest = RangeOptions::new().prefix().sort(SortBy::Value, SortOrder::Ascending).limit(1);
    let found = client.get("k", lowest).await.unwrap();
    assert!(Some(&found.kvs[0].value) == (0..KEYS).map(value).min().as_ref());
}

#[tokio::test(start_paused = true)]
async fn a_streamed_range_loads_each_chunk() {
    let (cluster, _) = start_filled(1).await;
    let request = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let mut kv = KvClient::new(cluster.members[0].channel());
    let mut chunks = kv.range_stream(request).await.unwrap().into_inner();

    let mut values = Vec::new();
    while let Some(chunk) = chunks.message().await.unwrap() {
        values.extend(chunk.range_response.unwrap().kvs.into_iter().map(|pair| pair.value));
    }
    assert!(values.into_iter().eq((0..KEYS).map(value)));
}

#[tokio::test(start_paused = true)]
async fn writes_compare_and_return_values_from_files_on_all_members() {
    let (cluster, client) = start_filled(3).await;

    let replaced = client.put(key(0), "new", PutOptions::new().prev_kv()).await.unwrap();
    assert!(replaced.prev_kv.unwrap().value == value(0));
    let deleted = client.delete(key(1), DeleteOptions::new().prev_kv()).await.unwrap();
    assert!(deleted.prev_kvs[0].value == value(1));

    for (expected, is_equal) in [(value(3), false), (value(2), true)] {
        let swap = Txn::new().when([Condition::value_is(key(2), expected)]);
        let swap = swap.and_then([Operation::put(key(2), "swapped", PutOptions::new())]);
        assert_eq!(client.txn(swap).await.unwrap().succeeded, is_equal);
    }

    for other in cluster.clients(WAIT_MAX) {
        assert_eq!(other.get(key(2), RangeOptions::new()).await.unwrap().kvs[0].value, "swapped");
    }
}

#[tokio::test(start_paused = true)]
async fn an_update_by_revision_reads_no_file() {
    let (cluster, client) = start_filled(1).await;

    let update = Txn::new().when([Condition::mod_revision_is(key(0), 2)]);
    let update = update.and_then([Operation::put(key(0), "new", PutOptions::new())]);
    let update = update.or_else([Operation::get(key(0), RangeOptions::new())]);
    assert!(client.txn(update).await.unwrap().succeeded);
    assert_eq!(file_reads(&cluster.members[0]).await, 0.0);
}

#[tokio::test(start_paused = true)]
async fn a_watch_from_an_old_revision_receives_all_values_in_order() {
    let (cluster, client) = start_filled(1).await;
    client.delete("k", DeleteOptions::new().prefix()).await.unwrap();

    let options = WatchOptions::new().prefix().start_revision(2).prev_kv();
    let mut watch = client.watch("k", options).await.unwrap();
    for number in 0..KEYS {
        let event = watch.next().await.unwrap().events.remove(0);
        assert!(event.kv.unwrap().value == value(number), "{number}");
    }

    let deletions = watch.next().await.unwrap().events;
    let previous = deletions.into_iter().map(|event| event.prev_kv.unwrap().value);
    assert!(previous.eq((0..KEYS).map(value)));
    assert!(30.0 <= file_reads(&cluster.members[0]).await);
}

#[tokio::test(start_paused = true)]
async fn reports_count_values_in_files_without_reading_them() {
    let (cluster, _) = start_filled(1).await;
    let member = &cluster.members[0];
    let stored_bytes = KEYS * VALUE_BYTES as u64;

    let usage = member.client(WAIT_MAX).usage("", 1, 10).await.unwrap();
    assert_eq!(usage.total.unwrap().live_bytes, stored_bytes + 4 * KEYS);
    assert!(stored_bytes < member.status().await.unwrap().db_size.unsigned_abs());

    let page = member.metrics().await;
    assert!(page.value("quorate_memory_used_bytes") < VALUE_BYTES as f64);
    assert_eq!(page.value("quorate_value_file_reads_total"), 0.0);

    let answer = member.send(&Request::new("GET", "/kv/k000?encoding=base64")).await;
    assert!(answer.status == 200 && VALUE_BYTES < answer.body.len());
}

#[tokio::test(start_paused = true)]
async fn backups_in_both_formats_have_all_values() {
    let (cluster, _) = start_filled(1).await;
    let mut hashes = Vec::new();

    for format in [SnapshotFormat::Native, SnapshotFormat::Etcd] {
        let file = cluster.members[0].backup(format).await;

        let scratch = Scratch::default();
        let backup =
            Backup::read(Path::new("backup"), Cursor::new(file), HashCheck::Verify, &scratch);
        let view = backup.unwrap().store.reader().view();
        assert!(view.records().map(|record| record.unwrap().pair.value).eq((0..KEYS).map(value)));
        assert_eq!(view.status().large.memory, 0, "{format:?}");
        hashes.push(hash_kv(&view, 0).unwrap());
    }
    assert_eq!(hashes[0], hashes[1]);
}

#[tokio::test(start_paused = true)]
async fn an_idle_member_removes_the_files_of_compacted_values() {
    let mut cluster = Cluster::new(1);
    cluster.members[0].volume.bytes = 256 << 20;
    cluster.start_all().await;
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);
    let file_bytes = || member.value_files().iter().map(|(_, bytes)| bytes).sum::<u64>();

    for number in 0..200 {
        client.put(key(number), value(number), PutOptions::new()).await.unwrap();
    }
    wait_for("two files", async || (14_000_000 < file_bytes()).then_some(())).await;

    let deleted = client.delete("k", DeleteOptions::new().prefix()).await.unwrap();
    client.compact(deleted.header.unwrap().revision, CompactOptions::new()).await.unwrap();
    wait_for("empty files", async || (file_bytes() < 10_000).then_some(())).await;
}

/// Returns the number of values that a member has read from files.
async fn file_reads(member: &Member) -> f64 {
    member.metrics().await.value("quorate_value_file_reads_total")
}
