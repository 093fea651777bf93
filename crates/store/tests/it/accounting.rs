//! Tests of the memory estimate for the quota (`docs/reference/limits.md#quota`), and of the
//! counters for metrics.

use quorate_store::{LeaseDefragmentation, Usage};

use crate::fixture::{Fixture, delete, op, put, range, txn};
use crate::snapshot::{bytes, restored};

/// The quota's charge for a lease, in bytes.
const LEASE_BYTES: u64 = 448;

/// The quota's charge for attaching a key to a lease, without the length of the key.
const ATTACHMENT_BYTES: u64 = 64;

/// Returns the estimate for an uncompacted version whose numbers each need one byte.
fn version_bytes(key: &str, value: &str) -> u64 {
    (145 + 56 + 3 * key.len() + value.len()) as u64
}

#[test]
fn each_put_raises_the_usage_until_it_is_compacted() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.store.usage(), 0);

    fixture.put("first", "value");
    assert_eq!(fixture.store.usage(), version_bytes("first", "value"));

    let revision = fixture.put("first", "");
    assert_eq!(fixture.store.usage(), version_bytes("first", "value") + version_bytes("first", ""));

    fixture.compact(revision).unwrap();
    assert_eq!(fixture.store.usage(), version_bytes("first", ""));
}

#[test]
fn a_value_counts_with_its_size_class() {
    let usage = |bytes| Fixture::with(&[("k", &"v".repeat(bytes))]).store.usage();

    // With its header, a value of 4,096 bytes is already in the allocator's next size class, which
    // is 1 KiB larger.
    assert_eq!(usage(4096), usage(5000));
    assert_eq!(usage(4096) - usage(4000), 1024);
    assert_eq!(usage(1_100_000) - usage(1_000_000), 64 << 10);
}

#[test]
fn a_delete_never_raises_the_usage() {
    let mut fixture = Fixture::with(&[("first", "value"), ("key", "")]);
    fixture.delete("a", "z");

    // The tombstones are counted apart, so that a full store can still delete keys.
    let values = version_bytes("first", "value") + version_bytes("key", "");

    let usage = Usage { values, tombstones: version_bytes("first", "") + version_bytes("key", "") };
    assert_eq!(fixture.store.usage(), values);
    assert_eq!(fixture.store.status().usage, usage);
    assert_eq!(restored(&bytes(&fixture.store)).unwrap().status().usage, usage);

    let revision = fixture.put("z", "");
    fixture.compact(revision).unwrap();
    assert_eq!(
        fixture.store.status().usage,
        Usage { values: version_bytes("z", ""), tombstones: 0 }
    );
}

#[test]
fn compacted_tombstones_are_counted_until_two_checkpoints_have_passed() {
    let mut fixture = Fixture::with(&[("key", "value")]);
    let mut stored = fixture.reader.revision();
    drop(fixture.store.checkpoint(0));

    fixture.delete("key", "");
    let revision = fixture.put("z", "");
    assert_eq!(fixture.store.compacted_tombstone_bytes(), 0);

    fixture.compact(revision).unwrap();
    for _ in 0..2 {
        let bytes = fixture.store.compacted_tombstone_bytes();
        assert!(0 < bytes && bytes == fixture.store.status().usage.tombstones, "{bytes}");

        drop(fixture.store.checkpoint(stored));
        stored = revision;
        while fixture.store.free_step() {}
    }
    assert_eq!(fixture.store.compacted_tombstone_bytes(), 0);
    assert_eq!(fixture.store.status().usage.tombstones, 0);
}

/// Returns the usage of the leases. Checks that a restored copy has the same usage.
fn lease_usage(fixture: &Fixture) -> u64 {
    let usage = fixture.store.usage();
    assert_eq!(restored(&bytes(&fixture.store)).unwrap().usage(), usage);
    usage - fixture.store.status().usage.values
}

#[test]
fn leases_and_their_keys_are_a_part_of_the_usage() {
    const NO_LEASE: i64 = 0;
    let attached =
        |keys: &[&str]| -> u64 { keys.iter().map(|key| ATTACHMENT_BYTES + key.len() as u64).sum() };
    let mut fixture = Fixture::new();
    for id in 1..=3 {
        fixture.grant(id, 10).unwrap();
    }

    // A key that is attached twice counts once.
    for key in ["a", "bb", "ccc", "ccc", "dddd"] {
        fixture.attach(key, 1);
    }
    assert_eq!(lease_usage(&fixture), 3 * LEASE_BYTES + attached(&["a", "bb", "ccc", "dddd"]));

    fixture.attach("bb", 2);
    fixture.attach("ccc", NO_LEASE);
    fixture.delete("a", "");
    assert_eq!(lease_usage(&fixture), 3 * LEASE_BYTES + attached(&["bb", "dddd"]));

    fixture.revoke(1).unwrap();
    assert_eq!(lease_usage(&fixture), 2 * LEASE_BYTES + attached(&["bb"]));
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

    assert_eq!(activity.puts.value(), 3);
    assert_eq!(activity.put_bytes.value(), 13, "the keys and values of all puts");
    assert_eq!(activity.ranges.value(), 4);
    assert_eq!(activity.deletes.value(), 2);
    assert_eq!(activity.txns.value(), 2);
    assert_eq!(activity.freed.value(), 2, "the overwritten versions of `key` and `a`");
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
    const KEYS: usize = 300;
    let mut fixture = Fixture::new();
    for key in 0..KEYS {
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
    // This response shares the memory of the first value, so a defragmentation must not move that
    // value.
    let _response = fixture.get("k0");

    let mut steps = 0;
    let mut next_key = Some(Box::<[u8]>::default());
    while let Some(key) = next_key {
        next_key = fixture.reader.defragment(&key);
        steps += 1;
    }

    let after = addresses();
    let unmoved: Vec<_> = (0..KEYS).filter(|key| before[*key] == after[*key]).collect();
    assert_eq!(unmoved, [0]);
    assert_eq!(steps, 3, "each step moves about one of the three megabytes");
    assert_eq!(bytes(&fixture.store), content);
    assert_eq!(fixture.store.status(), status);
}

#[test]
fn a_defragmentation_moves_the_keys_of_each_lease_in_bounded_steps() {
    // Each of the first two leases has more keys than one step moves.
    const LEASES: [(i64, usize); 3] = [(-1, 150), (1, 150), (2, 1)];
    let mut fixture = Fixture::new();
    for (id, keys) in LEASES {
        fixture.grant(id, 60).unwrap();
        for key in 0..keys {
            fixture.attach(&format!("{id}/{key:010000}"), id);
        }
    }

    let addresses = || -> Vec<_> {
        let keys = LEASES.iter().flat_map(|(id, _)| fixture.reader.lease_keys(*id).unwrap());
        keys.map(|key| key.as_ptr()).collect()
    };
    let before = addresses();
    let content = bytes(&fixture.store);
    let status = fixture.store.status();

    let mut steps = 0;
    let mut next = Some(LeaseDefragmentation::default());
    while let Some(progress) = next {
        next = fixture.reader.defragment_leases(progress);
        steps += 1;
    }

    let after = addresses();
    assert_eq!(after.len(), before.len());
    assert!(before.iter().zip(&after).all(|(old, new)| old != new));
    assert_eq!(steps, 3);
    assert_eq!(bytes(&fixture.store), content);
    assert_eq!(fixture.store.status(), status);
}
