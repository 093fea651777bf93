//! The steps of ranges, deletions and transactions, and their estimates.

use prost::Message;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest,
};
use quorate_store::{RangeCursor, WorkLimit};

use super::{at_most_doubles, steps};
use crate::fixture::{Fixture, compare, delete, op, put, range, txn};

/// The number of runs of each call. They use different keys, so that no position in a node matters.
const RUNS: usize = 16;

/// A call, which receives a random suffix for its keys.
type Call = fn(&mut Fixture, &str);

fn suffix(number: usize) -> String {
    format!("{:05}", number * 48_271 % 99_991)
}

/// Returns a store with `size` live keys under `k/`, and as many deleted ones each under `j/` and
/// `l/`. Three waiters remain under `l/`.
fn store(size: usize) -> Fixture {
    let mut fixture = Fixture::new();
    for prefix in ["j/", "k/", "l/"] {
        let puts = (0..size).map(|number| op(put(&format!("{prefix}{}", suffix(number)), "v")));
        fixture.txn(txn(puts.collect())).unwrap();
    }
    fixture.delete("j/", "j0");
    fixture.delete("l/", "l0");
    for waiter in ["l/2", "l/5", "l/8"] {
        fixture.put(waiter, "");
    }
    fixture
}

/// Returns a read from inside the deleted keys before the live ones, to inside those after them.
fn wide(at: &str, limit: i64) -> RangeRequest {
    RangeRequest { limit, ..range(&format!("j/{at}"), &format!("l/{at}")) }
}

fn sorted(target: SortTarget, order: SortOrder, read: RangeRequest) -> RangeRequest {
    RangeRequest { sort_target: target.into(), sort_order: order.into(), ..read }
}

fn created(key: &str, result: CompareResult) -> Compare {
    compare(key, CompareTarget::Create, result, TargetUnion::CreateRevision(0))
}

/// Runs the requests with which Go's `Mutex` waits for a lock, and then gives up.
fn mutex(fixture: &mut Fixture, at: &str) {
    let key = format!("l/{at}x");
    let one = RangeRequest { limit: 1, ..range("l/", "l0") };
    let owner = op(sorted(SortTarget::Create, SortOrder::Ascend, one.clone()));
    let claim = TxnRequest {
        compare: vec![created(&key, CompareResult::Equal)],
        success: vec![op(put(&key, "")), owner.clone()],
        failure: vec![op(range(&key, "")), owner],
    };
    let max_create_revision = fixture.txn(claim).unwrap().header.unwrap().revision - 1;
    let earlier = RangeRequest { max_create_revision, ..one };
    let predecessor = fixture.range(sorted(SortTarget::Create, SortOrder::Descend, earlier));
    assert_eq!(predecessor.kvs[0].key, "l/8");
    fixture.delete(&key, "");
}

const CALLS: [(&str, Call); 11] = [
    ("count", |fixture, at| drop(fixture.range(RangeRequest { count_only: true, ..wide(at, 0) }))),
    ("first", |fixture, at| assert!(fixture.range(wide(at, 1)).more)),
    ("page", |fixture, at| assert_eq!(fixture.range(wide(at, 500)).kvs.len(), 500)),
    ("last", |fixture, at| {
        assert!(fixture.range(sorted(SortTarget::Key, SortOrder::Descend, wide(at, 10))).more);
    }),
    ("deleted keys", |fixture, at| {
        assert_eq!(fixture.range(range(&format!("j/{at}"), "j0")).count, 0)
    }),
    ("stream", |fixture, at| {
        drop(RangeCursor::new(&fixture.reader, wide(at, 5)).read(&fixture.reader, 1 << 20))
    }),
    ("view during writes", |fixture, at| {
        let view = fixture.reader.view();
        fixture.put(&format!("k/{at}"), "later");
        assert!(view.range(&wide(at, 1)).unwrap().more);
    }),
    ("read after a write", |fixture, at| {
        fixture.txn(txn(vec![op(put(&format!("k/{at}"), "")), op(wide(at, 1))])).unwrap();
    }),
    ("deletion", |fixture, at| {
        fixture.put(&format!("j/{at}"), "");
        assert_eq!(fixture.delete("j/", "j0").deleted, 1);
    }),
    ("comparison", |fixture, _| {
        let all = Compare { range_end: "l0".into(), ..created("l/", CompareResult::Greater) };
        assert!(fixture.txn(TxnRequest { compare: vec![all], ..txn(vec![]) }).unwrap().succeeded);
    }),
    ("mutex", mutex),
];

#[test]
fn ten_times_the_keys_and_the_history_at_most_double_the_steps() {
    let mut stores = [2_500, 25_000].map(store);
    for (name, call) in CALLS {
        let counts = stores.each_mut().map(|fixture| {
            let before = steps(fixture);
            (1..=RUNS).for_each(|run| call(fixture, &suffix(run)));
            steps(fixture) - before
        });
        at_most_doubles(name, counts);
    }
    // The counter shows a call that does visit every key.
    let [small, large] = stores.each_ref().map(|fixture| {
        let before = steps(fixture);
        fixture.range(sorted(SortTarget::Mod, SortOrder::Ascend, wide("0", 1)));
        steps(fixture) - before
    });
    assert!(5 * small < large, "{small} and {large}");
}

#[test]
fn a_member_that_owes_no_reply_skips_the_reads() {
    let mut store = store(1_000).store;
    let before = store.steps();
    store
        .txn_within(&txn(vec![op(put("a", "")), op(wide("0", 0))]), 0, WorkLimit::Bounded)
        .unwrap();
    assert!(store.steps() - before < 100);
}

#[test]
fn the_estimated_steps_are_close_to_the_real_ones() {
    let mut fixture = store(3_000);
    let all = Compare { range_end: "k0".into(), ..created("k/", CompareResult::Greater) };
    for request in [
        txn(vec![op(put("a", ""))]),
        txn(vec![op(wide("5", 1))]),
        txn(vec![op(wide("5", 0))]),
        txn(vec![op(RangeRequest { revision: 4, ..wide("5", 1) })]),
        txn(vec![op(txn(vec![op(sorted(SortTarget::Mod, SortOrder::Ascend, wide("5", 1)))]))]),
        TxnRequest { compare: vec![all; 8], ..txn(vec![]) },
        txn(vec![op(delete("j", "m"))]),
    ] {
        let estimate = fixture.reader.cost_of_txn(&request).steps;
        let before = steps(&fixture);
        fixture.txn(request.clone()).unwrap();
        let real = steps(&fixture) - before;
        assert!(real <= 3 * estimate && estimate <= 3 * real, "{estimate}, {real}: {request:?}");
    }
}

#[test]
fn the_estimate_includes_reads_of_the_revision_before_a_deletion() {
    let mut fixture = store(3_000);
    let revision = fixture.reader.revision();
    let count = op(RangeRequest { revision, count_only: true, ..range("k/", "k0") });
    let mut ops = vec![op(delete("k/", "k0"))];
    ops.resize(120, count);
    let request = txn(ops);
    let estimate = fixture.reader.cost_of_txn(&request).steps;
    let before = steps(&fixture);
    fixture.txn(request).unwrap();
    let real = steps(&fixture) - before;
    assert!(real <= 2 * estimate && estimate <= 2 * real, "{estimate}, {real}");
}

#[test]
fn the_estimated_size_is_that_of_the_returned_pairs() {
    let mut fixture = store(1_000);
    let large = "v".repeat(100_000);
    fixture.put("k/", &large);
    let first = RangeRequest { limit: 3, ..range("k/", "k0") };
    let last = sorted(SortTarget::Key, SortOrder::Descend, first.clone());
    let names = RangeRequest { keys_only: true, ..first.clone() };
    for request in [first, last, names, wide("5", 0), range("k/", "")] {
        let cost = fixture.reader.cost_of_range(&request);
        let response = fixture.range(request);
        assert_eq!(cost.pairs, response.kvs.len() as u64);
        let real = response.encoded_len() as u64;
        assert!((real..real + 40 * cost.pairs).contains(&cost.bytes), "{cost:?}, {real}");
    }
    let copy = PutRequest { ignore_value: true, prev_kv: true, ..put("k/", "") };
    let cost = fixture.reader.cost_of_put(&copy);
    assert_eq!((cost.growth / 100, cost.pairs, cost.bytes / 100), (1_000, 1, 1_000));
    let removal = |prev_kv| DeleteRangeRequest { prev_kv, ..delete("j", "l") };
    let pairs = |prev_kv| fixture.reader.cost_of_delete_range(&removal(prev_kv)).pairs;
    assert_eq!([false, true].map(pairs), [0, 1_001]);
}
