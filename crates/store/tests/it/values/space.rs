//! The memory and the disk space of large values.

use quorate_store::{Store, ValueLimits};

use super::checkpoints::Checkpoints;
use super::{LIMITS, Member, VALUE_BYTES, key, value};
use crate::fixture::{Fixture, range};

#[test]
fn flushed_values_leave_the_tree_and_the_history() {
    let mut member = Member::with_keys(0);
    for number in [0, 1, 2, 0, 1] {
        member.fixture.put(&key(number), &value(number));
    }
    let held = member.fixture.get(&key(2)).unwrap();

    member.flush();
    let status = member.fixture.store.status();
    assert_eq!(status.large.bytes, 5 * VALUE_BYTES as u64);
    assert_eq!(status.large.memory, 0);
    assert!(status.usage.values < 2 * VALUE_BYTES as u64, "{status:?}");

    // The retained bytes are those of evicted values that something still refers to. If the
    // history had kept its references, they would be included.
    let retained = member.fixture.reader.retained_bytes();
    assert_eq!(retained / VALUE_BYTES as u64, 1, "only the response holds a value");

    drop(held);
    member.fixture.reader.free_retained();
    assert_eq!(member.fixture.reader.retained_bytes(), 0);
}

#[test]
fn a_restart_reads_no_value_and_has_the_same_sizes() {
    let mut member = Member::with_keys(25);
    let before = member.fixture.store.status();

    member.restart();
    let after = member.fixture.store.status();
    assert_eq!(member.file_reads(), 0);
    assert_eq!(after.usage, before.usage);
    assert_eq!(after.bytes, before.bytes);
    assert_eq!(after.large, before.large);
    member.assert_readable(0..25);
}

#[test]
fn each_readable_large_value_counts_in_the_range_of_its_revision() {
    // The first value is compacted, the next two are in a file, and the others are in memory.
    let mut member = Member::with_keys(2);
    let first_end = member.fixture.put(&key(0), &value(0));
    member.compact();
    member.flush();
    member.fixture.put("small", "value");
    let second_end = member.fixture.put(&key(2), &value(2));
    member.fixture.put(&key(3), &value(3));

    let sums = member.fixture.reader.view().large_bytes_by_range(&[first_end, second_end]);

    assert_eq!(sums, [2 * VALUE_BYTES as u64, VALUE_BYTES as u64]);
}

#[test]
fn a_deletion_empties_the_files_without_a_read() {
    let mut member = Member::with_keys(50);
    member.fixture.delete("k", "l");
    member.compact();
    assert_eq!(member.fixture.reader.files_status().reclaimable_bytes, 50 * VALUE_BYTES as u64);

    // Empty one file. The checkpoint must replace all files without reading them, and a read of
    // this one would fail.
    member.checkpoints.files[2].body.bytes.lock().unwrap().clear();
    member.flush();

    let files = member.fixture.reader.files_status();
    assert_eq!(files.files, 1);
    assert_eq!(files.value_bytes, 0);
    assert_eq!(files.reclaimable_bytes, 0);
}

#[test]
fn a_view_keeps_its_values_through_a_compaction_and_a_rewrite() {
    let mut member = Member::with_keys(20);
    let view = member.fixture.reader.view();

    member.fixture.delete("k", "l");
    member.compact();
    member.flush();
    assert_eq!(view.range(&range(&key(7), "")).unwrap().kvs[0].value, value(7));

    drop(view);
    while member.fixture.store.free_compacted() {}
    member.flush();
    assert_eq!(member.fixture.reader.files_status().value_bytes, 0);
}

#[test]
fn a_found_pair_keeps_its_value_through_a_compaction_and_a_rewrite() {
    let mut member = Member::with_keys(20);
    let found = member.fixture.reader.range_unloaded(&range(&key(7), "")).unwrap();

    member.fixture.delete("k", "l");
    member.compact();
    member.flush();
    assert_eq!(member.fixture.reader.files_status().value_bytes, 0);
    assert_eq!(found.load().unwrap().kvs[0].value, value(7));
}

#[test]
fn overwrites_keep_the_dead_bytes_and_the_number_of_files_bounded() {
    const KEYS: usize = 100;
    let mut member = Member::with_keys(KEYS);

    for round in 0..300_usize {
        // Each round has another stride, so that the files lose their values unevenly.
        for step in 0..5 {
            let number = (round * round + step * (round % 7 + 11)) % KEYS;
            member.fixture.put(&key(number), &value(number));
        }
        member.compact();
        member.flush();

        let files = member.fixture.reader.files_status();
        assert!(files.value_bytes <= (KEYS * VALUE_BYTES * 3 / 2) as u64, "{files:?}");
        assert!(files.files <= KEYS as u64, "{files:?}");
    }

    member.restart();
    member.assert_readable(0..KEYS);
}

#[test]
fn a_flush_is_wanted_once_for_each_full_batch() {
    let mut member = Member::with_keys(0);
    let mut wanted = 0;

    for number in 0..100 {
        member.fixture.put(&key(number), &value(number));
        member.fixture.put("small", "value");
        if member.fixture.store.wants_flush() {
            wanted += 1;

            // Let the checkpoint fail. The store must then wait for another full batch, instead of
            // asking again after each command.
            drop(member.checkpoints.capture(&mut member.fixture.store));
        }
    }

    // A batch has about ten of the hundred values.
    assert!((10..=13).contains(&wanted), "{wanted}");
}

/// The eviction removes flushed values from memory in the order of their revisions, so a huge
/// deletion delays it. Meanwhile the backlog, which throttles writes, must include those values.
#[test]
fn the_backlog_has_the_flushed_values_while_the_eviction_visits_a_huge_delete() {
    let Member { mut fixture, mut checkpoints } = Member::with_keys(0);
    for number in 0..10_000 {
        fixture.put(&format!("small{number}"), "");
    }
    fixture.delete("small", "t");

    for number in 0..100 {
        fixture.put(&key(number), &value(number));
        fixture.store.free_step();

        let memory = fixture.store.status().large.memory;
        let backlog = fixture.store.flush_backlog();
        assert!(memory <= backlog.bytes + backlog.flush_bytes, "{memory} bytes, but {backlog:?}");
        if fixture.store.wants_flush() {
            checkpoints.take(&mut fixture.store);
        }
    }

    // The backlog is still large, which shows that no checkpoint has waited for the eviction.
    assert!(4 * LIMITS.unflushed_bytes_max < fixture.store.flush_backlog().bytes);

    while fixture.store.free_step() {}
    assert!(fixture.store.flush_backlog().bytes < LIMITS.unflushed_bytes_max);

    Member { fixture, checkpoints }.assert_readable(0..100);
}

#[test]
fn the_cache_serves_repeated_reads_within_its_capacity() {
    let member = Member::with_keys(100);
    let reader = &member.fixture.reader;
    let cache_bytes = 20 * VALUE_BYTES as u64;
    reader.set_value_limits(ValueLimits { cache_bytes, ..LIMITS });

    member.assert_readable([3, 3, 3]);
    assert_eq!(member.file_reads(), 1);

    member.assert_readable(0..100);
    assert!((cache_bytes / 2..=cache_bytes).contains(&reader.cached_bytes()));
}

#[test]
fn a_store_outside_a_member_spills_its_values() {
    let spool = std::sync::Arc::new(quorate_store::MemorySpool);
    let mut fixture = Fixture::of(Store::with_value_limits(LIMITS).with_spool(spool));

    for number in 0..100 {
        fixture.put(&key(number), &value(number));
        fixture.store.spill().unwrap();
        assert!(fixture.store.status().large.memory < LIMITS.unflushed_bytes_max);
    }

    // A member's first checkpoint must copy the spooled values, which are not durable.
    let mut member = Member { fixture, checkpoints: Checkpoints::default() };
    member.flush();
    member.assert_readable(0..100);

    member.fixture.delete(&key(0), &key(50));
    member.compact();
    member.flush();
    member.restart();
    member.assert_readable(50..100);
    assert!(member.fixture.reader.files_status().value_bytes <= 75 * VALUE_BYTES as u64);
}
