//! Tests of the limit on a transaction's reply, and of which reads count as short.

use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
};
use quorate_store::{Error, WorkLimit, is_short_txn};

use crate::fixture::{Fixture, compare, delete, op, put, range, txn};

/// Returns a store with the keys 0000, 0001 and so on.
fn numbered(keys: usize) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.txn(txn((0..keys).map(|key| op(put(&format!("{key:04}"), "v"))).collect())).unwrap();
    fixture
}

fn all() -> RangeRequest {
    range("\0", "\0")
}

/// Returns a read of the number of keys.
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

/// The size of the store in the tests of the reply's limit.
const KEYS: usize = 4_096;

/// The number of times that one transaction may read all [`KEYS`], about four million pairs.
const READS_MAX: usize = 1_025;

/// Returns a read of the keys of [`numbered`], which omits keys that begin with a letter.
fn digits() -> RangeRequest {
    range("0", "a")
}

/// Returns a transaction that sets `key`, and then repeats a read.
fn put_and_reads(key: &str, read: RangeRequest, count: usize) -> TxnRequest {
    txn(vec![op(put(key, "")), op(txn(vec![op(read); count]))])
}

/// Applies a transaction without a limit on its work, as a member that builds no reply.
fn apply(fixture: &mut Fixture, request: &TxnRequest) -> Result<(), Error> {
    fixture.store.txn_within(request, 0, WorkLimit::Unlimited).map(drop)
}

#[test]
fn reads_that_repeat_millions_of_pairs_are_rejected() {
    let mut fixture = numbered(KEYS);
    let status = fixture.store.status();
    let hash = fixture.store.state_hash();
    let one_read_too_many = put_and_reads("x", digits(), READS_MAX + 1);
    let one_key_too_many = put_and_reads("9", digits(), READS_MAX);

    // All members must reject the transaction, whether or not they build its reply.
    for request in [one_read_too_many, one_key_too_many] {
        for pairs_max in [0, usize::MAX] {
            let result = fixture.store.txn_within(&request, pairs_max, WorkLimit::Unlimited);
            assert_eq!(result, Err(Error::ReplyTooLarge));
        }
    }
    let read_only = txn(vec![op(all()); READS_MAX + 1]);
    assert_eq!(fixture.reader.txn(&read_only), Err(Error::ReplyTooLarge));

    assert_eq!(fixture.store.status(), status);
    assert_eq!(fixture.store.state_hash(), hash);
}

#[test]
fn only_returned_pairs_count_against_the_limit_of_a_reply() {
    const MANY: usize = 4_000;
    let mut fixture = numbered(KEYS);
    let limited = RangeRequest { limit: 1_000, ..all() };
    let counted = RangeRequest { count_only: true, ..all() };
    let deletion = txn(vec![op(delete("0", "a"))]);

    // The last case reads the keys that the case before it has deleted.
    for (case, request) in [
        ("at the limit", put_and_reads("x", digits(), READS_MAX)),
        ("limited reads", put_and_reads("x", limited, MANY)),
        ("counts", put_and_reads("x", counted, MANY)),
        ("the other branch", TxnRequest { failure: vec![op(all()); MANY], ..deletion }),
        ("deleted keys", put_and_reads("x", digits(), MANY)),
    ] {
        let result = apply(&mut fixture, &request);
        assert_eq!(result, Ok(()), "{case}");
    }
}

#[test]
fn the_limit_of_a_reply_also_covers_reads_of_an_earlier_revision() {
    let mut fixture = numbered(KEYS);
    let earlier = RangeRequest { revision: fixture.reader.revision(), ..digits() };
    fixture.delete("0", "a");

    let at_limit = apply(&mut fixture, &put_and_reads("x", earlier.clone(), READS_MAX));
    let above_limit = apply(&mut fixture, &put_and_reads("x", earlier, READS_MAX + 1));

    assert_eq!(at_limit, Ok(()));
    assert_eq!(above_limit, Err(Error::ReplyTooLarge));
}

#[test]
fn a_write_returns_pairs_of_any_size() {
    const READS: usize = 127;
    let mut fixture = Fixture::with(&[("k", &"v".repeat(1 << 20))]);
    let operations = [vec![op(put("a", ""))], vec![op(all()); READS]].concat();

    let response = fixture.txn(txn(operations)).unwrap();

    assert_eq!(pairs(&response), 2 * READS, "each read returns both keys");
}

/// Returns the number of pairs that the reads and deletions of a transaction have returned.
fn pairs(response: &TxnResponse) -> usize {
    let of = |response: &Response| match response {
        Response::ResponseRange(response) => response.kvs.len(),
        Response::ResponseDeleteRange(response) => response.prev_kvs.len(),
        Response::ResponsePut(_) | Response::ResponseIncrement(_) | Response::ResponseTxn(_) => 0,
    };
    response.responses.iter().flat_map(|op| &op.response).map(of).sum()
}

#[test]
fn a_bounded_reply_is_complete_or_reaches_its_bound() {
    // The three operations return five, four and two pairs.
    const PAIRS: usize = 11;
    let sorted = RangeRequest { sort_target: SortTarget::Mod.into(), ..range("0000", "0005") };
    let removal = DeleteRangeRequest { prev_kv: true, ..delete("0003", "0007") };
    let request = txn(vec![op(sorted), op(removal), op(RangeRequest { limit: 2, ..all() })]);
    let mut whole = numbered(10);
    let expected = whole.store.txn(&request).unwrap();

    for pairs_max in 0..14 {
        let mut store = numbered(10).store;
        let response = store.txn_within(&request, pairs_max, WorkLimit::Bounded).unwrap();

        assert_eq!(pairs(&response), pairs_max.min(PAIRS));
        if pairs_max > PAIRS {
            assert_eq!(response, expected);
        }
        assert_eq!(store.state_hash(), whole.store.state_hash());
    }
}

#[test]
fn a_reader_distinguishes_short_reads_from_long_ones() {
    let mut fixture = numbered(5_000);
    fixture.put("long", &"v".repeat(1 << 20));
    let sorted = |target: SortTarget, read| RangeRequest {
        sort_target: target.into(),
        sort_order: SortOrder::Descend.into(),
        limit: 1,
        ..read
    };

    // A read is long if it visits thousands of keys, or compares a large value.
    for (read, is_short) in [
        (range("0000", "1000"), true),
        (range("0000", "2500"), false),
        (RangeRequest { count_only: true, ..all() }, true),
        (RangeRequest { limit: 1, revision: 2, ..all() }, false),
        (sorted(SortTarget::Key, all()), true),
        (sorted(SortTarget::Mod, all()), false),
        (sorted(SortTarget::Mod, range("l", "m")), true),
        (sorted(SortTarget::Value, range("l", "m")), false),
    ] {
        assert_eq!(fixture.reader.is_short(&read), is_short, "{read:?}");
        let nested = TxnRequest { failure: vec![op(txn(vec![op(read)]))], ..txn(vec![]) };
        assert_eq!(fixture.reader.is_short_txn(&nested), is_short, "{nested:?}");
    }

    // The holder of a lock with many waiters needs no other thread.
    let newest = sorted(SortTarget::Create, all());
    assert!(fixture.reader.is_short(&newest));
    assert!(!fixture.reader.is_short(&RangeRequest { revision: 2, ..newest.clone() }));
    assert!(!fixture.reader.is_short(&RangeRequest { limit: 100, ..newest }));

    // The reads of a transaction add up.
    assert!(!fixture.reader.is_short_txn(&txn(vec![op(range("0000", "1000")); 2])));
}

#[test]
fn a_short_transaction_accesses_only_single_keys() {
    let one_key = compare("a", CompareTarget::Version, CompareResult::Equal, version(0));
    let comparing = |compare| TxnRequest { compare, ..txn(vec![]) };
    let set = || op(put("a", ""));

    let put_or_get = TxnRequest {
        compare: vec![one_key.clone()],
        success: vec![set()],
        failure: vec![op(range("a", ""))],
    };
    assert!(is_short_txn(&put_or_get));
    assert!(is_short_txn(&txn(vec![op(delete("a", ""))])));

    for (case, request) in [
        ("two comparisons", comparing(vec![one_key; 2])),
        ("a comparison of a range", comparing(vec![all_exist()])),
        ("two puts", txn(vec![set(), set()])),
        ("a read of a range", TxnRequest { failure: vec![count()], ..txn(vec![]) }),
        ("a deletion of a range", txn(vec![op(delete("a", "b"))])),
        ("a nested transaction", txn(vec![op(txn(vec![]))])),
    ] {
        assert!(!is_short_txn(&request), "{case}");
    }
}
