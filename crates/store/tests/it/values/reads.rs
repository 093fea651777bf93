//! The operations that read value files, and those that must not.

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, WatchCreateRequest,
};
use quorate_store::{Error, Notification, WorkLimit, Write};

use super::{Member, VALUE_BYTES, key, value};
use crate::fixture::{compare, delete, next, op, put, range, txn, watcher};

/// Returns the transaction with which Kubernetes updates an object that it knows at `revision`.
fn update(key: &str, revision: i64) -> TxnRequest {
    let operand = TargetUnion::ModRevision(revision);
    TxnRequest {
        compare: vec![compare(key, CompareTarget::Mod, CompareResult::Equal, operand)],
        success: vec![op(put(key, &value(99)))],
        failure: vec![op(range(key, ""))],
    }
}

#[test]
fn keys_counts_and_plain_writes_read_no_file() {
    let mut member = Member::with_keys(20);
    let fixture = &mut member.fixture;

    fixture.range(RangeRequest { keys_only: true, ..range("k", "l") });
    fixture.range(RangeRequest { count_only: true, ..range("k", "l") });
    assert_eq!(fixture.reader.view().first(b"k", b"l").unwrap().value_bytes, VALUE_BYTES);

    let response = fixture.txn(update(&key(0), 2)).unwrap();
    assert!(response.succeeded);
    fixture.put(&key(1), "small");
    fixture.delete(&key(2), &key(9));
    member.compact();

    assert_eq!(member.file_reads(), 0);
}

#[test]
fn only_a_write_that_needs_a_stored_value_may_read_files() {
    let mut member = Member::with_keys(3);
    member.fixture.put(&key(2), &value(2));
    let may_read = |write| member.fixture.reader.may_read_files(write);

    // Only an update that fails reads its key. Key 0 has revision 2, and key 2 is in memory again.
    let successful = update(&key(0), 2);
    let outdated = update(&key(0), 1);
    let recent = update(&key(2), 1);
    assert!(!may_read(Write::Txn(&successful)));
    assert!(may_read(Write::Txn(&outdated)));
    assert!(!may_read(Write::Txn(&recent)));

    // This transaction's failure branch reads key 1 from its file. That branch may run, because an
    // earlier write of the same batch could change key 0.
    let other = TxnRequest { failure: vec![op(range(&key(1), ""))], ..successful.clone() };
    assert!(may_read(Write::Txn(&other)));

    let plain = put(&key(0), "");
    let previous = PutRequest { prev_kv: true, ..plain.clone() };
    assert!(!may_read(Write::Put(&plain)));
    assert!(may_read(Write::Put(&previous)));
}

#[test]
fn a_reply_that_is_too_large_to_be_saved_stops_reading() {
    let mut member = Member::with_keys(100);
    // Eight bytes from a file are charged as one pair, so this limit allows ten values.
    let pairs_max = 10 * VALUE_BYTES / 8;

    let request = txn(vec![op(range("k", "l")), op(range("k", "l"))]);
    member.fixture.store.txn_within(&request, pairs_max, WorkLimit::Bounded).unwrap();
    assert_eq!(member.file_reads(), 10);

    let request = DeleteRangeRequest { prev_kv: true, ..delete("k", "l") };
    let response = member.fixture.store.delete_range_within(&request, pairs_max);
    assert_eq!(response.deleted, 100);
    assert_eq!(member.file_reads(), 20);
}

#[test]
fn a_read_is_measured_before_it_loads_a_value() {
    let member = Member::with_keys(20);
    let reader = &member.fixture.reader;

    let found = reader.range_unloaded(&range("k", "l")).unwrap();
    assert_eq!(found.bytes() / VALUE_BYTES, 20);

    let bytes_max = 10 * VALUE_BYTES;
    let limited = reader.clone().with_read_bytes_max(bytes_max);
    let by_version =
        RangeRequest { sort_target: SortTarget::Version.into(), limit: 15, ..range("k", "l") };
    for request in [range("k", "l"), by_version] {
        assert_eq!(limited.range(&request), Err(Error::ReadTooLarge { bytes_max }));
    }
    assert_eq!(member.file_reads(), 0);
}

#[test]
fn a_sort_by_value_reads_each_value_once() {
    let member = Member::with_keys(100);
    let request = RangeRequest {
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Value.into(),
        keys_only: true,
        ..range("k", "l")
    };
    assert!(!member.fixture.reader.is_short(&request));

    let keys = member.fixture.range(request).kvs.into_iter().map(|pair| pair.key);
    assert!(keys.eq((0..100).rev().map(key).map(Bytes::from)));
    assert_eq!(member.file_reads(), 100);
}

#[test]
fn the_cost_of_a_read_covers_the_values_that_it_sorts() {
    let mut member = Member::with_keys(20);
    let revision = member.fixture.reader.revision();
    let sorted = RangeRequest {
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Value.into(),
        keys_only: true,
        limit: 1,
        ..range("k", "l")
    };
    let copied_values = |member: &Member, read: RangeRequest| {
        let reader = &member.fixture.reader;
        let bytes = reader.cost_of_range(&read).copied_bytes;
        assert_eq!(reader.cost_of_read_txn(&txn(vec![op(read)])).copied_bytes, bytes);
        usize::try_from(bytes).unwrap() / VALUE_BYTES
    };

    for (read, values) in [
        (sorted.clone(), 20),
        (RangeRequest { count_only: true, ..sorted.clone() }, 0),
        (RangeRequest { sort_target: SortTarget::Mod.into(), ..sorted.clone() }, 0),
        // Without an order, only one key more than the limit is sorted.
        (RangeRequest { sort_order: SortOrder::None.into(), ..sorted.clone() }, 2),
    ] {
        assert_eq!(copied_values(&member, read), values);
    }

    member.fixture.delete("k", "l");
    assert_eq!(copied_values(&member, RangeRequest { revision, ..sorted }), 20);
}

#[test]
fn an_event_whose_previous_value_has_left_the_files_is_compacted() {
    let mut member = Member::with_keys(10);
    let reader = member.fixture.reader.clone();
    let mut stream = reader.watch();
    stream.create(&WatchCreateRequest { prev_kv: true, ..watcher("k", "l", 0) }).unwrap();

    member.fixture.delete("k", "l");
    let Some(Notification::Events { events, .. }) = next(&reader, &mut stream) else {
        panic!("the deletion has events");
    };
    assert_eq!(events.unloaded_bytes() / VALUE_BYTES, 10);

    // A compaction alone does not end a watcher that keeps up.
    member.compact();
    let loaded = reader.load_events(events.clone()).unwrap();
    assert_eq!(loaded.bytes() / VALUE_BYTES, 10, "the list accounts for its values");

    // The next checkpoint removes the compacted values from the files.
    member.flush();
    assert_eq!(reader.load_events(events).unwrap_err(), Error::Compacted);
    assert_eq!(reader.files_status().damaged_files, 0);
}

#[test]
fn the_cost_of_a_write_covers_all_values_that_its_reply_may_load() {
    let mut member = Member::with_keys(20);
    for number in 0..500 {
        member.fixture.put(&format!("j{number}"), "small");
    }
    let revision = member.fixture.reader.revision();
    let copied_bytes = |member: &Member, read: RangeRequest| {
        let request = txn(vec![op(put("other", "")), op(read)]);
        usize::try_from(member.fixture.reader.cost_of_txn(&request).copied_bytes).unwrap()
    };

    // The first ten keys are small. The estimate still assumes ten large values, because a sort or
    // a deletion in the same transaction could make the read select those.
    let ten = copied_bytes(&member, RangeRequest { limit: 10, ..range("j", "l") });
    assert!((10 * VALUE_BYTES..11 * VALUE_BYTES).contains(&ten), "{ten}");

    // A read of an earlier revision loads the values of keys that are deleted by now.
    member.fixture.delete("k", "l");
    let old = copied_bytes(&member, RangeRequest { revision, ..range("k", "l") });
    assert!((20 * VALUE_BYTES..22 * VALUE_BYTES).contains(&old), "{old}");
}
