//! The steps of ranges, deletions and transactions, and their estimates.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use prost::Message;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest,
};
use quorate_store::{RangeCursor, WorkLimit};

use super::{at_most_doubles, cost};
use crate::fixture::{Fixture, compare, delete, op, put, range, txn};

/// The number of runs of each call. Each run uses other keys, because the steps of a single run
/// depend on the position of its key in a node of the tree.
const RUNS: usize = 16;

/// A call, which receives a random suffix for its keys.
type Call = fn(&mut Fixture, &str);

fn suffix(number: usize) -> String {
    format!("{:05}", number * 48_271 % 99_991)
}

/// Returns a store with `size` live keys under `k/`, and as many deleted ones each under `j/` and
/// `l/`. Three live keys under `l/` represent clients that wait for a lock.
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

/// Returns a read of all keys under `k/`. It begins and ends among the deleted keys around them.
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

    // The client then looks for the waiter before it.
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
        let all_runs =
            |fixture: &mut Fixture| (1..=RUNS).for_each(|run| call(fixture, &suffix(run)));
        let costs = stores.each_mut().map(|fixture| cost(fixture, all_runs));
        at_most_doubles(name, costs);
    }

    // As a control, the steps do grow for a sort, which must visit every key.
    let sort = sorted(SortTarget::Mod, SortOrder::Ascend, wide("0", 1));
    let [small, large] =
        stores.each_mut().map(|fixture| cost(fixture, |fixture| drop(fixture.range(sort.clone()))));
    assert!(5 * small < large, "{small} and {large}");
}

/// Returns the key of a claim, which ends with the random id of a lease.
fn claim_key(number: usize) -> String {
    format!("l/{:x}", BuildHasherDefault::<DefaultHasher>::new().hash_one(number))
}

/// Queues claims for a lock, and releases the older half. The first claim has the revision 2.
fn lock_queue(claims: usize) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.grant(1, 60).unwrap();

    for number in 0..claims {
        fixture.attach(&claim_key(number), 1);
    }
    for number in 0..claims / 2 {
        fixture.delete(&claim_key(number), "");
    }
    fixture
}

/// Returns the steps in which the next claims look for their predecessors, at their turn and just
/// before it.
fn steps_of_turns(claims: usize) -> u64 {
    let predecessor = |fixture: &Fixture, number: usize| {
        let max_create_revision = i64::try_from(number).unwrap() + 1;
        let earlier = RangeRequest { max_create_revision, limit: 1, ..range("l/", "l0") };
        fixture.range(sorted(SortTarget::Create, SortOrder::Descend, earlier))
    };

    cost(&mut lock_queue(claims), |fixture| {
        for holder in (claims / 2..).take(RUNS) {
            let response = predecessor(fixture, holder);
            assert_eq!(response.kvs, []);
            assert_eq!(response.count, i64::try_from(claims - holder).unwrap());

            assert_eq!(predecessor(fixture, holder + 1).kvs[0].key, claim_key(holder));
            fixture.delete(&claim_key(holder), "");
        }
    })
}

#[test]
fn a_waiter_at_the_front_of_a_lock_does_not_visit_the_waiters_behind_it() {
    at_most_doubles("turns", [1_000, 10_000].map(steps_of_turns));
}

/// Returns the steps in which new claims find the oldest and the newest one, while the holders
/// change.
fn steps_of_new_claims(claims: usize) -> u64 {
    let first_key = |fixture: &Fixture, order| {
        let one = RangeRequest { limit: 1, ..range("l/", "l0") };
        fixture.range(sorted(SortTarget::Create, order, one)).kvs.remove(0).key
    };

    cost(&mut lock_queue(claims), |fixture| {
        for (holder, newest) in (claims / 2..).zip(claims..).take(RUNS) {
            fixture.attach(&claim_key(newest), 1);
            assert_eq!(first_key(fixture, SortOrder::Descend), claim_key(newest));
            assert_eq!(first_key(fixture, SortOrder::Ascend), claim_key(holder));
            fixture.delete(&claim_key(holder), "");
        }
    })
}

#[test]
fn a_new_claim_finds_both_ends_of_a_lock_without_visiting_all_waiters() {
    // A scan finds an older claim in a logarithmic number of leaves, and passes some more nodes.
    let [small, large] = [1_000, 10_000].map(steps_of_new_claims);
    assert!(large <= 3 * small, "{small} steps became {large}");
}

#[test]
fn a_member_that_owes_no_reply_skips_the_reads() {
    const NO_PAIRS: usize = 0;
    let mut store = store(1_000).store;
    let put_and_read_all = txn(vec![op(put("a", "")), op(wide("0", 0))]);
    let before = store.steps();

    store.txn_within(&put_and_read_all, NO_PAIRS, WorkLimit::Bounded).unwrap();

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
        let real = cost(&mut fixture, |fixture| drop(fixture.txn(request.clone()).unwrap()));

        assert!(real <= 3 * estimate, "{estimate}, {real}: {request:?}");
        assert!(estimate <= 3 * real, "{estimate}, {real}: {request:?}");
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
    let real = cost(&mut fixture, |fixture| drop(fixture.txn(request).unwrap()));

    assert!(real <= 2 * estimate, "{estimate}, {real}");
    assert!(estimate <= 2 * real, "{estimate}, {real}");
}

const LARGE_BYTES: usize = 100_000;

/// Returns a store with 1,001 keys under `k/`, of which the first has a large value.
fn with_large_value() -> Fixture {
    let mut fixture = store(1_000);
    fixture.put("k/", &"v".repeat(LARGE_BYTES));
    fixture
}

#[test]
fn the_estimated_size_of_a_read_is_that_of_the_returned_pairs() {
    const EXCESS_PER_PAIR_MAX: u64 = 40;
    let fixture = with_large_value();
    let first = RangeRequest { limit: 3, ..range("k/", "k0") };
    let last = sorted(SortTarget::Key, SortOrder::Descend, first.clone());
    let names = RangeRequest { keys_only: true, ..first.clone() };

    for request in [first, last, names, wide("5", 0), range("k/", "")] {
        let estimate = fixture.reader.cost_of_range(&request);
        let response = fixture.range(request);

        assert_eq!(estimate.pairs, response.kvs.len() as u64);
        let real = response.encoded_len() as u64;
        let allowed = real..real + EXCESS_PER_PAIR_MAX * estimate.pairs;
        assert!(allowed.contains(&estimate.bytes), "{estimate:?}, {real}");
    }
}

#[test]
fn the_estimate_of_a_put_covers_the_value_that_it_keeps_and_returns() {
    let fixture = with_large_value();
    let copy = PutRequest { ignore_value: true, prev_kv: true, ..put("k/", "") };

    let estimate = fixture.reader.cost_of_put(&copy);

    let one_value = LARGE_BYTES as u64..LARGE_BYTES as u64 + 100;
    assert!(one_value.contains(&estimate.growth), "{estimate:?}");
    assert!(one_value.contains(&estimate.bytes), "{estimate:?}");
    assert_eq!(estimate.pairs, 1);
}

#[test]
fn the_estimate_of_a_deletion_has_pairs_only_if_they_are_requested() {
    let fixture = with_large_value();
    let plain = delete("j", "l");
    let with_pairs = DeleteRangeRequest { prev_kv: true, ..plain.clone() };

    assert_eq!(fixture.reader.cost_of_delete_range(&plain).pairs, 0);
    assert_eq!(fixture.reader.cost_of_delete_range(&with_pairs).pairs, 1_001);
}

#[test]
fn a_page_with_a_partial_count_ignores_the_changes_after_it() {
    let steps = [1_000, 10_000].map(|size| {
        let mut fixture = store(size);
        let revision = fixture.reader.revision();
        let request = RangeRequest { revision, limit: 10, ..range("k/", "k0") };
        let expected = fixture.range(request.clone());
        fixture.delete("k/", "k0");

        cost(&mut fixture, |fixture| {
            let page = fixture.reader.clone().with_partial_counts().range(&request).unwrap();
            assert_eq!((page.kvs, page.more, page.count), (expected.kvs, true, 11));
        })
    });
    at_most_doubles("a page", steps);
}
