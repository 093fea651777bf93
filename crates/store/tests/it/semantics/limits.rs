//! Tests of the limit on a transaction's reply, and of the distinction of short requests.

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

#[test]
fn only_reads_that_repeat_millions_of_pairs_are_rejected() {
    let mut fixture = numbered(4_096);
    let reads = |count, read: RangeRequest, key| {
        txn([vec![op(put(key, ""))], vec![op(txn(vec![op(read); count]))]].concat())
    };
    let digits = range("0", "a");
    let before = (fixture.store.status(), fixture.store.state_hash());
    for request in [reads(1_026, digits.clone(), "x"), reads(1_025, digits.clone(), "9")] {
        for pairs_max in [0, usize::MAX] {
            let result = fixture.store.txn_within(&request, pairs_max, WorkLimit::Unlimited);
            assert_eq!(result, Err(Error::ReplyTooLarge));
        }
    }
    assert_eq!(fixture.reader.txn(&txn(vec![op(all()); 1_026])), Err(Error::ReplyTooLarge));
    assert_eq!((fixture.store.status(), fixture.store.state_hash()), before);
    let mut result =
        |request| fixture.store.txn_within(&request, 0, WorkLimit::Unlimited).map(drop);
    assert_eq!(result(reads(1_025, digits.clone(), "x")), Ok(()));
    assert_eq!(result(reads(4_000, RangeRequest { limit: 1_000, ..all() }, "x")), Ok(()));
    assert_eq!(result(reads(4_000, RangeRequest { count_only: true, ..all() }, "x")), Ok(()));
    let other = TxnRequest { failure: vec![op(all()); 4_000], ..txn(vec![op(delete("0", "a"))]) };
    assert_eq!(result(other), Ok(()), "the other branch is ignored");
    assert_eq!(result(reads(4_000, digits.clone(), "x")), Ok(()), "deleted keys are ignored");
    let earlier = RangeRequest { revision: 2, ..digits };
    assert_eq!(result(reads(1_025, earlier.clone(), "x")), Ok(()));
    assert_eq!(result(reads(1_026, earlier, "x")), Err(Error::ReplyTooLarge));
}

#[test]
fn a_write_returns_pairs_of_any_size() {
    let mut fixture = Fixture::with(&[("k", &"v".repeat(1 << 20))]);
    let response = fixture.txn(txn([vec![op(put("a", ""))], vec![op(all()); 127]].concat()));
    assert_eq!(pairs(&response.unwrap()), 254);
}

fn pairs(response: &TxnResponse) -> usize {
    let of = |response: &Response| match response {
        Response::ResponseRange(response) => response.kvs.len(),
        Response::ResponseDeleteRange(response) => response.prev_kvs.len(),
        Response::ResponsePut(_) | Response::ResponseTxn(_) => 0,
    };
    response.responses.iter().flat_map(|op| &op.response).map(of).sum()
}

#[test]
fn a_bounded_reply_is_complete_or_reaches_its_bound() {
    let sorted = RangeRequest { sort_target: SortTarget::Mod.into(), ..range("0000", "0005") };
    let removal = DeleteRangeRequest { prev_kv: true, ..delete("0003", "0007") };
    let request = txn(vec![op(sorted), op(removal), op(RangeRequest { limit: 2, ..all() })]);
    let mut whole = numbered(10);
    let expected = whole.store.txn(&request).unwrap();
    for pairs_max in 0..14 {
        let mut store = numbered(10).store;
        let response = store.txn_within(&request, pairs_max, WorkLimit::Bounded).unwrap();
        assert_eq!(pairs(&response), pairs_max.min(11));
        assert!(pairs_max <= 11 || response == expected);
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
    assert!(!fixture.reader.is_short_txn(&txn(vec![op(range("0000", "1000")); 2])));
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
