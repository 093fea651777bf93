//! Tests of the limits on the work and the reply size of one command.

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_store::{CommandLimits, Error, Reader, ReplyMode, is_short_txn};

use crate::command::{Command, Reply};
use crate::fixture::{Fixture, compare, delete, keys, op, put, range, read_events, txn, watcher};

/// Small limits: a command may examine 250 keys, and return five pairs with a three-byte key and a
/// ten-byte value.
const LIMITS: CommandLimits =
    CommandLimits { keys_max: 250, reply_bytes_max: 5 * (3 + 10 + Reader::PAIR_BYTES) };

/// Returns a store with the keys 000 to 099.
fn hundred() -> Fixture {
    let mut fixture = Fixture::with_limits(LIMITS);
    for number in 0..100 {
        fixture.put(&format!("{number:03}"), "0123456789");
    }
    fixture
}

fn all() -> RangeRequest {
    range("\0", "\0")
}

/// Returns a read that examines all keys but returns no pairs.
fn count() -> RequestOp {
    op(RangeRequest { count_only: true, ..all() })
}

/// Returns a comparison on all keys.
fn all_exist() -> Compare {
    let exists = compare("\0", CompareTarget::Version, CompareResult::Greater, version(0));
    Compare { range_end: "\0".into(), ..exists }
}

fn version(version: i64) -> TargetUnion {
    TargetUnion::Version(version)
}

/// Applies a transaction in both reply modes, and checks that it fails without changing the store.
fn fails(fixture: &mut Fixture, request: TxnRequest, error: Error) {
    let before = (fixture.store.status(), fixture.store.state_hash(), written(fixture));
    let command = Command::Txn(request);
    assert_eq!(command.apply(&mut fixture.store, ReplyMode::Reply), Some(Reply::Txn(Err(error))));
    assert!((fixture.store.status(), fixture.store.state_hash(), written(fixture)) == before);
    assert_eq!(command.apply(&mut fixture.store, ReplyMode::NoReply), None);
    assert!((fixture.store.status(), fixture.store.state_hash(), written(fixture)) == before);
    assert_eq!(error.code().number(), 8);
}

fn written(fixture: &Fixture) -> Vec<u8> {
    let mut bytes = Vec::new();
    fixture.store.snapshot().write_to(&mut bytes).unwrap();
    bytes
}

#[test]
fn all_conditions_and_operations_share_the_keys() {
    let mut fixture = hundred();
    let two = TxnRequest { compare: vec![all_exist()], ..txn(vec![op(put("a", "1")), count()]) };
    assert!(fixture.txn(two.clone()).unwrap().succeeded);
    for third in [count(), op(txn(vec![count()])), op(delete("000", "099"))] {
        let mut three = two.clone();
        three.success.push(third);
        fails(&mut fixture, three, Error::TooManyKeys);
    }
    let inner = TxnRequest { compare: vec![all_exist()], ..txn(vec![]) };
    fails(&mut fixture, txn(vec![op(inner); 3]), Error::TooManyKeys);
    // The branch that does not run is charged too, so that members can check the limit before
    // evaluating the conditions.
    let other = TxnRequest { failure: vec![count()], ..two };
    fails(&mut fixture, other, Error::TooManyKeys);
}

#[test]
fn a_transaction_that_reads_has_the_same_limit() {
    let fixture = hundred();
    assert!(fixture.reader.txn(&txn(vec![count(), count()])).is_ok());
    assert_eq!(fixture.reader.txn(&txn(vec![count(), count(), count()])), Err(Error::TooManyKeys));
}

#[test]
fn a_read_examines_all_keys_of_its_range_whatever_it_returns() {
    let mut fixture = hundred();
    let reads = [
        RangeRequest { limit: 1, ..all() },
        RangeRequest { max_mod_revision: 1, ..all() },
        RangeRequest { limit: 1, sort_order: SortOrder::Descend.into(), ..all() },
        RangeRequest { revision: 2, ..all() },
    ];
    for read in reads {
        let mut ops = vec![op(put("000", "0123456789")), op(read.clone()), op(read.clone())];
        assert!(fixture.txn(txn(ops.clone())).is_ok());
        ops.push(op(read));
        fails(&mut fixture, txn(ops), Error::TooManyKeys);
    }
}

#[test]
fn one_plain_request_may_examine_all_keys() {
    let mut fixture = Fixture::with_limits(CommandLimits { keys_max: 10, ..LIMITS });
    for number in 0..100 {
        fixture.put(&format!("{number:03}"), "");
    }
    assert_eq!(fixture.range(all()).count, 100);
    assert_eq!(fixture.delete("\0", "\0").deleted, 100);
}

/// Members free compacted keys at different times, but must charge a transaction equally.
#[test]
fn removed_keys_are_examined_until_they_are_compacted() {
    let mut fixture = hundred();
    fixture.delete("\0", "\0");
    fails(&mut fixture, txn(vec![count(); 3]), Error::TooManyKeys);
    let view = fixture.reader.view();
    fixture.compact(102).unwrap();
    fails(&mut fixture, txn(vec![count(); 3]), Error::TooManyKeys);
    fixture.put("a", "1");
    fixture.compact(103).unwrap();
    assert!(100 < fixture.store.status().versions, "the view keeps all of them");
    assert!(fixture.txn(txn(vec![count(); 100])).is_ok());
    drop(view);
}

#[test]
fn long_values_cost_more_if_they_are_compared_or_sorted() {
    let mut fixture = hundred();
    let long = "v".repeat(100 * 256);
    fixture.put("long", &long);
    let is_long = |text: &str| {
        let value = TargetUnion::Value(Bytes::copy_from_slice(text.as_bytes()));
        let compare = compare("long", CompareTarget::Value, CompareResult::Equal, value);
        TxnRequest { compare: vec![compare; 3], ..txn(vec![op(put("a", ""))]) }
    };
    assert!(fixture.txn(is_long("v")).is_ok());
    fails(&mut fixture, is_long(&long), Error::TooManyKeys);
    let sorted = |target: SortTarget| {
        let read = RangeRequest { sort_target: target.into(), keys_only: true, ..range("l", "m") };
        txn(vec![op(put("a", "")), op(read.clone()), op(read.clone()), op(read)])
    };
    assert!(fixture.txn(sorted(SortTarget::Mod)).is_ok());
    fails(&mut fixture, sorted(SortTarget::Value), Error::TooManyKeys);
}

#[test]
fn an_oversized_reply_rolls_back_all_changes() {
    let mut fixture = hundred();
    let five = || op(range("000", "005"));
    assert!(fixture.txn(txn(vec![op(put("000", "9876543210")), five()])).is_ok());
    // The rollback must undo both new keys, which split leaves of the tree, and new versions of
    // existing keys.
    let mut ops: Vec<_> = (0..60).map(|at| op(put(&format!("n{at:02}"), "new"))).collect();
    ops.extend([op(put("000", "changed")), op(delete("001", "090")), op(put("002", "again"))]);
    assert!(fixture.txn(txn(ops[..3].to_vec())).is_ok());
    ops.extend([op(range("09", "1")), five()]);
    fails(&mut fixture, txn(ops), Error::ReplyTooLarge);
    assert_eq!(fixture.get("000").unwrap().value, "9876543210");
    assert_eq!(keys(&fixture.range(range("n", "o"))), ["n00", "n01", "n02"]);
    assert_eq!(fixture.put("b", "1"), 104, "the revision is used by the next command");
}

#[test]
fn previous_pairs_are_a_part_of_the_reply() {
    let mut fixture = hundred();
    let with_pairs = |end| DeleteRangeRequest { prev_kv: true, ..delete("000", end) };
    let put = |key| op(PutRequest { prev_kv: true, ..put(key, "0123456789") });
    let puts = |count| txn(["000", "001", "002", "003", "004", "005"].map(put)[..count].to_vec());
    assert!(fixture.txn(puts(5)).is_ok());
    fails(&mut fixture, puts(6), Error::ReplyTooLarge);
    fails(&mut fixture, txn(vec![op(with_pairs("006"))]), Error::ReplyTooLarge);
    for reply_mode in [ReplyMode::NoReply, ReplyMode::Reply] {
        let command = Command::DeleteRange(with_pairs("006"));
        let reply = command.apply(&mut fixture.store, reply_mode);
        let expected = Reply::DeleteRange(Err(Error::ReplyTooLarge));
        assert_eq!(reply, Some(expected).filter(|_| reply_mode == ReplyMode::Reply));
        assert_eq!(fixture.store.status().keys, 100);
    }
    let Reply::DeleteRange(Ok(response)) = fixture.apply(&Command::DeleteRange(with_pairs("005")))
    else {
        panic!("it removes five keys")
    };
    assert_eq!(response.prev_kvs.len(), 5);
    assert_eq!(fixture.delete("\0", "\0").deleted, 95, "without the pairs there is no limit");
}

#[test]
fn a_watcher_never_sees_reverted_changes() {
    let mut fixture = hundred();
    let before = fixture.reader.revision();
    let mut stream = fixture.reader.watch();
    stream.create(&watcher("\0", "\0", 0)).unwrap();
    let request = txn(vec![op(put("a", "1")), op(put("b", "1")), op(range("000", "006"))]);
    for revision in before + 1..before + 4 {
        fails(&mut fixture, request.clone(), Error::ReplyTooLarge);
        assert!(read_events(&fixture.reader, &mut stream).is_empty());
        fixture.put("c", "1");
        let events = read_events(&fixture.reader, &mut stream);
        assert_eq!((events.len(), events[0].kv.as_ref().unwrap().mod_revision), (1, revision));
    }
}

#[test]
fn a_reader_distinguishes_short_reads_from_long_ones() {
    let mut fixture = Fixture::new();
    for number in 0..3_000 {
        fixture.put(&format!("{number:04}"), "");
    }
    let by_value = RangeRequest { sort_target: SortTarget::Value.into(), ..range("0", "00") };
    let (short, long) = (range("0000", "1000"), range("0000", "2500"));
    assert!(fixture.reader.is_short(&short) && fixture.reader.is_short(&range("0000", "")));
    assert!(!fixture.reader.is_short(&long) && !fixture.reader.is_short(&by_value));
    assert!(!fixture.reader.is_short(&RangeRequest { limit: 1, ..long.clone() }));
    let is_short = |reads: Vec<RangeRequest>| {
        fixture.reader.is_short_txn(&txn(reads.into_iter().map(op).collect()))
    };
    assert!(is_short(vec![short.clone()]));
    assert!(!is_short(vec![short.clone(); 2]) && !is_short(vec![by_value]));
}

#[test]
fn a_nested_sort_by_value_makes_a_transaction_long() {
    let reader = Fixture::new().reader;
    let by_value = RangeRequest { sort_target: SortTarget::Value.into(), ..all() };
    let nested = |read| TxnRequest { failure: vec![op(txn(vec![op(read)]))], ..txn(vec![]) };
    assert!(reader.is_short_txn(&nested(all())) && !reader.is_short_txn(&nested(by_value)));
}

#[test]
fn a_short_transaction_accesses_only_single_keys() {
    let one = compare("a", CompareTarget::Version, CompareResult::Equal, version(0));
    let of = |compare, success, failure| TxnRequest { compare, success, failure };
    let set = || op(put("a", ""));
    for (request, expected) in [
        (of(vec![one.clone()], vec![set()], vec![op(range("a", ""))]), true),
        (of(vec![], vec![op(delete("a", ""))], vec![]), true),
        (of(vec![one; 2], vec![], vec![]), false),
        (of(vec![all_exist()], vec![], vec![]), false),
        (of(vec![], vec![set(), set()], vec![]), false),
        (of(vec![], vec![], vec![count()]), false),
        (of(vec![], vec![op(delete("a", "b"))], vec![]), false),
        (of(vec![], vec![op(txn(vec![]))], vec![]), false),
    ] {
        assert_eq!(is_short_txn(&request), expected, "{request:?}");
    }
}

#[test]
fn a_comparison_costs_one_more_key_for_each_256_bytes_of_its_value() {
    let reader = Fixture::with_limits(LIMITS).reader;
    let read = |length| {
        let value = TargetUnion::Value(vec![0; length].into());
        let compare = vec![compare("a", CompareTarget::Value, CompareResult::Equal, value)];
        reader.txn(&TxnRequest { compare, ..txn(vec![]) }).err()
    };
    assert_eq!([250 * 256 - 1, 250 * 256].map(read), [None, Some(Error::TooManyKeys)]);
}
