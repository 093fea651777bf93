//! Tests of the memory estimate for the quota (`docs/reference/quota.md`), and of the counters for
//! metrics.

use quorate_store::Usage;

use crate::fixture::{Fixture, delete, op, put, range, txn};
use crate::snapshot::{bytes, restored};

/// Returns the estimate for an uncompacted version whose numbers each need one byte.
fn version(key: &str, value: &str) -> u64 {
    (145 + 56 + 3 * key.len() + value.len()) as u64
}

#[test]
fn each_put_raises_the_usage_until_it_is_compacted() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.store.usage(), 0);
    fixture.put("first", "value");
    assert_eq!(fixture.store.usage(), version("first", "value"));
    let revision = fixture.put("first", "");
    assert_eq!(fixture.store.usage(), version("first", "value") + version("first", ""));
    fixture.compact(revision).unwrap();
    assert_eq!(fixture.store.usage(), version("first", ""));
}

#[test]
fn a_value_counts_with_its_size_class() {
    let usage = |bytes| Fixture::with(&[("k", &"v".repeat(bytes))]).store.usage();
    assert_eq!(usage(4096), usage(5000));
    assert_eq!(usage(4096) - usage(4000), 1024);
    assert_eq!(usage(1_100_000) - usage(1_000_000), 64 << 10);
}

#[test]
fn a_delete_never_raises_the_usage() {
    let mut fixture = Fixture::with(&[("first", "value"), ("key", "")]);
    fixture.delete("a", "z");
    let values = version("first", "value") + version("key", "");
    let usage = Usage { values, tombstones: version("first", "") + version("key", "") };
    assert_eq!((fixture.store.usage(), fixture.store.status().usage), (values, usage));
    assert_eq!(restored(&bytes(&fixture.store)).unwrap().status().usage, usage);
    let revision = fixture.put("z", "");
    fixture.compact(revision).unwrap();
    assert_eq!(fixture.store.status().usage, Usage { values: version("z", ""), tombstones: 0 });
}

#[test]
fn leases_and_their_keys_are_a_part_of_the_usage() {
    let of_leases = |fixture: &Fixture| {
        let usage = fixture.store.usage();
        assert_eq!(restored(&bytes(&fixture.store)).unwrap().usage(), usage);
        usage - fixture.store.status().usage.values
    };
    let mut fixture = Fixture::new();
    for id in 1..=3 {
        fixture.grant(id, 10).unwrap();
    }
    for key in ["a", "bb", "ccc", "ccc", "dddd"] {
        fixture.attach(key, 1);
    }
    assert_eq!(of_leases(&fixture), 3 * 448 + 4 * 64 + 10);
    fixture.attach("bb", 2);
    fixture.attach("ccc", 0);
    fixture.delete("a", "");
    assert_eq!(of_leases(&fixture), 3 * 448 + 2 * 64 + 6);
    fixture.revoke(1).unwrap();
    assert_eq!(of_leases(&fixture), 2 * 448 + 64 + 2);
}

#[test]
fn operations_are_counted_also_inside_transactions() {
    let mut fixture = Fixture::with(&[("key", "value"), ("key", "")]);
    fixture.get("key");
    fixture.range(range("a", "z"));
    fixture.reader.txn(&txn(vec![op(range("a", ""))])).unwrap();
    fixture.txn(txn(vec![op(put("a", "1")), op(delete("b", "")), op(range("a", ""))])).unwrap();
    fixture.delete("a", "");
    fixture.compact(5).unwrap();
    let activity = fixture.reader.activity();
    assert_eq!((activity.puts.value(), activity.put_bytes.value()), (3, 13));
    assert_eq!((activity.ranges.value(), activity.deletes.value()), (4, 2));
    assert_eq!((activity.txns.value(), activity.freed.value()), (2, 2));
}

#[test]
fn views_and_snapshots_are_open_until_they_are_dropped() {
    let mut fixture = Fixture::with(&[("a", "")]);
    let views = [fixture.reader.view(), fixture.reader.view()];
    fixture.compact(2).unwrap();
    let snapshot = fixture.store.snapshot();
    assert_eq!(fixture.reader.open_views(), 3);
    drop(views);
    assert_eq!(fixture.reader.open_views(), 1);
    drop(snapshot);
    assert_eq!(fixture.reader.open_views(), 0);
}

#[test]
fn a_defragmentation_moves_each_unshared_value_in_bounded_steps() {
    let mut fixture = Fixture::new();
    for key in 0..300 {
        fixture.put(&format!("k{key}"), &"v".repeat(10_000));
    }
    let revision = fixture.put("z", "");
    fixture.compact(revision).unwrap();
    let addresses = || -> Vec<_> {
        fixture.range(range("k", "l")).kvs.iter().map(|pair| pair.value.as_ptr()).collect()
    };
    let before = addresses();
    let content = bytes(&fixture.store);
    let status = fixture.store.status();
    let _shared = fixture.get("k0");
    let steps =
        std::iter::successors(Some(Box::<[u8]>::default()), |from| fixture.reader.defragment(from));
    assert_eq!(steps.count(), 3);
    let unmoved = (0..300).zip(addresses()).filter(|(at, now)| before[*at] == *now);
    assert_eq!(unmoved.map(|(at, _)| at).collect::<Vec<_>>(), [0]);
    assert_eq!((bytes(&fixture.store), fixture.store.status()), (content, status));
}
