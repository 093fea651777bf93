//! Tests of the *count* of a transaction: the steps that are charged against its limit.
//!
//! The count decides whether a transaction is rejected, so it must be equal on all members. The
//! real steps depend on the shape of each member's tree, and must stay close to the count.

use proptest::prelude::*;
use quorate_proto::entry::LeasedTxn;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_store::{Error, ReplyMode, Store, TXN_STEPS_MAX, WorkLimit};

use crate::command::Command;
use crate::fixture::{Fixture, compare, delete, op, put, range, txn};
use crate::requests::{self, Step};
use crate::snapshot::through_backup;

const MB: usize = 1_000_000;

fn apply(store: &mut Store, request: &TxnRequest, limit: WorkLimit) -> Result<(), Error> {
    store.txn_within(request, usize::MAX, limit).map(drop)
}

/// Returns the count of a transaction. A binary search finds the smallest reservation of steps
/// with which a copy of the store accepts it.
fn count(store: &Store, request: &TxnRequest) -> u64 {
    let mut copy = through_backup(store);
    let mut suffices = |steps| {
        let result = copy.txn_within(request, 0, WorkLimit::Reserved(steps));
        if copy.state_hash() != store.state_hash() {
            copy = through_backup(store);
        }
        result != Err(Error::Underestimated)
    };

    let mut low = 0;
    let mut high = 1 << 26;
    while low < high {
        let middle = u64::midpoint(low, high);
        if suffices(middle) { high = middle } else { low = middle + 1 }
    }
    low
}

/// Applies a transaction and builds its whole reply. Returns the real steps, and the result.
fn measure(store: &mut Store, request: &TxnRequest, limit: WorkLimit) -> (u64, Result<(), Error>) {
    let before = store.steps();
    let result = apply(store, request, limit);
    (store.steps() - before, result)
}

fn prefix(prefix: &str) -> RangeRequest {
    range(prefix, &format!("{prefix}\u{7f}"))
}

fn sorted(target: SortTarget, limit: i64, read: RangeRequest) -> RangeRequest {
    let sort_order = SortOrder::Descend.into();
    RangeRequest { sort_target: target.into(), sort_order, limit, ..read }
}

/// Returns a comparison that holds for all keys with a prefix.
fn all_exist(key: &str) -> Compare {
    let zero = TargetUnion::Version(0);
    let exists = compare(key, CompareTarget::Version, CompareResult::Greater, zero);
    Compare { range_end: prefix(key).range_end, ..exists }
}

fn repeated(read: RangeRequest, count: usize) -> TxnRequest {
    txn(vec![op(read); count])
}

fn comparing(comparison: Compare, count: usize) -> TxnRequest {
    TxnRequest { compare: vec![comparison; count], ..txn(vec![]) }
}

/// Returns puts whose keys and values both ascend.
fn puts(prefix: &str, count: usize) -> Vec<RequestOp> {
    let numbers = (0..count).map(|number| format!("{number:06}"));
    numbers.map(|number| op(put(&format!("{prefix}{number}"), &number))).collect()
}

fn filled(count: usize) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.txn(txn(puts("k", count))).unwrap();
    fixture
}

/// Returns a command with the same effect. If it is a transaction of independent puts, their order
/// is reversed, which gives the tree another shape.
fn reversed(command: &Command) -> Command {
    use quorate_proto::etcdserverpb::request_op::Request::RequestPut;

    let Command::Txn(request) = command else { return command.clone() };
    let mut request = request.clone();
    let keys = request.success.iter().filter_map(|op| match &op.request {
        Some(RequestPut(put)) if put.lease == 0 && !put.ignore_value && !put.ignore_lease => {
            Some(&put.key)
        }
        Some(_) | None => None,
    });

    if keys.collect::<std::collections::BTreeSet<_>>().len() == request.success.len() {
        request.success.reverse();
    }
    Command::Txn(request)
}

/// Returns stores that have applied the same steps, but whose trees differ.
fn members(steps: &[Step]) -> [Store; 4] {
    let [mut freed, mut unfreed, mut restarted, mut reordered] = [(); 4].map(|()| Store::new());
    let _view = unfreed.reader().view();

    // Begin with long keys and many deleted keys. The members free the deleted keys at different
    // times, which must not affect the count.
    let long = |name: &str| format!("{name}{}", "x".repeat(2_000));
    let setup = [
        Command::Txn(txn(["b", "k0070", "k0150"].map(|name| op(put(&long(name), "v"))).into())),
        Command::Txn(txn(puts("k0", 200))),
        Command::DeleteRange(delete("k0", "k01")),
    ];
    let commands = steps.iter().filter_map(|step| {
        let Step::Apply(command) = step else { return None };
        Some(command)
    });

    for (number, command) in setup.iter().chain(commands).enumerate() {
        command.apply(&mut freed, ReplyMode::Reply);
        while freed.free_compacted() {}
        command.apply(&mut unfreed, ReplyMode::NoReply);
        reversed(command).apply(&mut reordered, ReplyMode::Reply);

        command.apply(&mut restarted, ReplyMode::Reply);
        if number % 4 == 0 {
            restarted = through_backup(&restarted);
        }
    }
    [freed, unfreed, restarted, reordered]
}

proptest! {
    #[test]
    fn the_count_is_equal_on_all_members(
        steps in requests::steps(),
        request in prop_oneof![requests::txn(2), requests::read_txn()],
        pairs_max in prop::array::uniform4(prop_oneof![Just(0), Just(3), Just(usize::MAX)]),
    ) {
        let members = members(&steps);
        let count = count(&members[0], &request);

        // Each member rejects the transaction if one step less than the count is reserved,
        // regardless of the size of its reply.
        let mut results = Vec::new();
        for (mut member, pairs_max) in members.into_iter().zip(pairs_max) {
            let mut run = |steps| {
                member.txn_within(&request, pairs_max, WorkLimit::Reserved(steps)).map(drop)
            };
            if let Some(too_few) = count.checked_sub(1) {
                prop_assert_eq!(run(too_few), Err(Error::Underestimated));
            }
            results.push(run(count));
        }
        prop_assert_eq!(&results, &[results[0]; 4]);
    }
}

/// A change of these counts needs a new cluster version. Otherwise members of different releases
/// would reject different transactions, and diverge.
#[test]
fn the_count_is_frozen() {
    let mut fixture = filled(1_000);
    fixture.put("large", &"v".repeat(25_600));
    fixture.put(&"m".repeat(1_024), "");
    fixture.put(&"n".repeat(1_025), "");
    fixture.delete("k000900", "l");

    let keys = || prefix("k");
    let read = |request: RangeRequest| txn(vec![op(request)]);
    let value = TargetUnion::Value(vec![0; 512].into());
    let differs = compare("k", CompareTarget::Value, CompareResult::NotEqual, value);

    for (request, expected) in [
        (txn(vec![op(put("a", "v")), op(range("k000001", "")), op(delete("b", ""))]), 0),
        (read(range("large", "")), 164),
        (read(prefix("l")), 232),
        (comparing(Compare { key: "large".into(), ..differs.clone() }, 1), 164),
        (txn(vec![op(delete("k", "l"))]), 64),
        (txn(vec![op(PutRequest { ignore_value: true, ..put("large", "") })]), 166),
        (comparing(all_exist("k"), 1), 1_864),
        (comparing(Compare { range_end: "l".into(), ..differs }, 1), 3_664),
        (read(keys()), 3_664),
        (txn(vec![op(keys()), op(put("ka", "")), op(put("z", ""))]), 3_668),
        (read(RangeRequest { limit: 9, ..keys() }), 104),
        (read(RangeRequest { limit: 9, min_mod_revision: 9, ..keys() }), 1_884),
        (read(RangeRequest { count_only: true, ..keys() }), 64),
        (read(RangeRequest { count_only: true, revision: 2, ..keys() }), 5_264),
        (read(sorted(SortTarget::Mod, 1, keys())), 5_014),
        // Above a limit of 16, the sort needs one more round.
        (read(sorted(SortTarget::Mod, 16, keys())), 5_014),
        (read(sorted(SortTarget::Mod, 17, keys())), 5_239),
        (read(sorted(SortTarget::Mod, 0, keys())), 5_914),
        (read(sorted(SortTarget::Value, 0, range("k", "m"))), 7_622),
        (read(prefix("m")), 68),
        (read(prefix("n")), 84),
    ] {
        assert_eq!(count(&fixture.store, &request), expected, "{request:?}");
    }
}

/// Returns a store in which each prefix has the worst case for one kind of request. Also returns
/// a revision at which the deleted keys below `old/` were large and numerous.
fn skewed() -> (Store, i64) {
    let mut fixture = Fixture::new();
    let _view = fixture.reader.view();

    // A few large values that differ only at their end, before many small ones that sort lower.
    for number in 0..8 {
        fixture.put(&format!("sort/{number}"), &format!("{}{}", "v".repeat(MB), number * 5 % 8));
    }
    fixture.txn(txn(puts("sort/small", 6_000))).unwrap();

    // One live key in each leaf. One leaf begins with a long key that is deleted.
    fixture.txn(txn(puts("sparse/", 6_400))).unwrap();
    fixture.txn(txn(puts("edge/", 192))).unwrap();
    fixture.put(&format!("edge/1{}", "x".repeat(MB)), "");
    fixture.put("edge/2", "");
    for key in (0..6_400).step_by(64) {
        fixture.delete(&format!("sparse/{:06}", key + 1), &format!("sparse/{:06}", key + 64));
    }

    // A key with so many versions that a scan must read its leaf under the lock, beside a long key.
    for _ in 0..1_100 {
        fixture.put("hot/a", "");
    }
    fixture.put(&format!("hot/b{}", "x".repeat(60_000)), "");

    let revision = fixture.delete("edge/1", "edge/2").header.unwrap().revision + 1;
    fixture.txn(txn(puts("old/", 3_000))).unwrap();
    fixture.store.compact(CompactionRequest { revision, physical: false }).unwrap();

    fixture.put("old/a", &"v".repeat(MB));
    let revision = fixture.put("old/b", &"v".repeat(MB));
    fixture.delete("old/", "old0");

    // One key in each sparse leaf changes after that revision.
    for key in (0..6_400).step_by(64) {
        fixture.put(&format!("sparse/{key:06}"), "");
    }
    (fixture.store, revision)
}

#[test]
fn the_steps_of_a_member_stay_within_a_factor_of_the_count() {
    let (mut store, revision) = skewed();
    let old = || RangeRequest { revision, ..prefix("old/") };
    let operand = TargetUnion::Value("v".repeat(MB).into());
    let differs = compare("sort/", CompareTarget::Value, CompareResult::NotEqual, operand);
    let copy = PutRequest { ignore_value: true, ..put("sort/0", "") };

    for (name, request) in [
        ("kept values", repeated(sorted(SortTarget::Value, 15, prefix("sort/")), 1)),
        ("all values", repeated(sorted(SortTarget::Value, 0, prefix("sort/")), 1)),
        ("old values", repeated(sorted(SortTarget::Value, 1, old()), 3)),
        ("old count", repeated(RangeRequest { count_only: true, ..old() }, 3)),
        ("filter", repeated(RangeRequest { limit: 1, max_mod_revision: 1, ..prefix("so") }, 3)),
        ("operand", comparing(Compare { range_end: "sort/9".into(), ..differs }, 3)),
        ("deleted long key", repeated(prefix("edge/"), 3)),
        ("long neighbour", repeated(sorted(SortTarget::Value, 0, range("hot/a", "hot/b")), 3)),
        ("deleted keys", comparing(all_exist("sparse/"), 3)),
        ("changed sparse keys", repeated(RangeRequest { revision, ..prefix("sparse/") }, 3)),
        ("copy", txn(vec![op(copy)])),
    ] {
        let count = count(&store, &request);
        let (steps, result) = measure(&mut store, &request, WorkLimit::Bounded);
        assert_eq!(result, Ok(()), "{name}");
        assert!(0 < steps, "{name}: {steps} steps, {count} counted");
        assert!(steps <= 4 * count, "{name}: {steps} steps, {count} counted");
    }
}

#[test]
fn a_costly_transaction_changes_nothing_and_its_refusal_is_cheap() {
    let (mut store, revision) = skewed();
    let old_sort = sorted(SortTarget::Value, 1, RangeRequest { revision, ..prefix("old/") });
    let own_keys = txn([puts("new/", 5_000), vec![op(prefix("new/")); 100]].concat());
    let copies = txn(vec![op(PutRequest { ignore_value: true, ..put("sort/0", "") }); 300]);
    let nested = txn(vec![op(comparing(all_exist("sort/"), 64)); 500]);

    let status = store.status();
    let hash = store.state_hash();
    for costly in [repeated(old_sort, 50_000), own_keys, copies, nested] {
        let request = txn(vec![op(put("a", "")), op(delete("sparse/", "sparse0")), op(costly)]);
        let (steps, result) = measure(&mut store, &request, WorkLimit::Bounded);
        assert_eq!(result, Err(Error::TooCostly));
        assert!(steps < TXN_STEPS_MAX, "{steps}");

        let (steps, result) = measure(&mut store, &request, WorkLimit::Reserved(1_000));
        assert_eq!(result, Err(Error::Underestimated));
        assert!(steps < 1_000, "{steps}");
        assert_eq!(store.status(), status);
        assert_eq!(store.state_hash(), hash);

        let leased = LeasedTxn { ttl: 9, txn: request, random: 1 };
        let mut copy = through_backup(&store);
        assert_eq!(copy.leased_txn(leased, None, WorkLimit::Bounded), Err(Error::TooCostly));
        assert!(copy.reader().leases().is_empty());
    }
}

#[test]
fn one_comparison_one_read_and_the_deleted_keys_are_exempt() {
    // With these values, a single sort or comparison of all keys already exceeds the bound.
    let mut fixture = filled(20_000);
    for number in 0..20 {
        fixture.put(&format!("k{number}"), &"v".repeat(MB));
    }
    let operand = TargetUnion::Value(vec![0; 20_000].into());
    let differs = compare("k", CompareTarget::Value, CompareResult::NotEqual, operand);
    let comparison = Compare { range_end: "l".into(), ..differs };
    let read = sorted(SortTarget::Value, 0, prefix("k"));

    let mut run = |request| apply(&mut fixture.store, &request, WorkLimit::Bounded);
    assert_eq!(run(comparing(comparison.clone(), 2)), Err(Error::TooCostly));
    assert_eq!(run(repeated(read.clone(), 2)), Err(Error::TooCostly));

    let unselected = TxnRequest { failure: vec![op(read.clone()); 128], ..txn(vec![]) };
    assert_eq!(run(unselected), Ok(()));

    // One such sort and one such comparison are allowed, because the costliest of each kind is
    // exempt. Deletions of all keys may accompany them.
    let deletions = vec![op(delete("k", "l")); 127];
    let success = [vec![op(read)], deletions].concat();
    assert_eq!(run(TxnRequest { success, ..comparing(comparison, 1) }), Ok(()));
}

#[test]
fn the_bound_allows_exactly_its_steps() {
    /// The number of deletions of an empty range that reach the bound. Each counts 64 steps.
    const DELETIONS_MAX: usize = 16_384;
    let mut store = Store::new();
    let at_bound = txn(vec![op(delete("a", "b")); DELETIONS_MAX]);
    let above_bound = txn(vec![op(delete("a", "b")); DELETIONS_MAX + 1]);

    for (request, limit, expected) in [
        (&at_bound, WorkLimit::Bounded, Ok(())),
        (&above_bound, WorkLimit::Bounded, Err(Error::TooCostly)),
        (&above_bound, WorkLimit::Reserved(u64::MAX), Err(Error::TooCostly)),
        (&above_bound, WorkLimit::Unlimited, Ok(())),
    ] {
        let result = apply(&mut store, request, limit);
        assert_eq!(result, expected, "{limit:?}");
    }
}

#[test]
fn the_estimate_of_the_count_suffices_while_the_store_is_unchanged() {
    let mut fixture = filled(3_000);

    for request in [
        txn(vec![op(put("k", "")), op(sorted(SortTarget::Create, 1, prefix("k")))]),
        repeated(sorted(SortTarget::Value, 0, prefix("k")), 2),
        TxnRequest { success: vec![op(delete("k", "k001"))], ..comparing(all_exist("k"), 2) },
        txn(vec![op(PutRequest { ignore_value: true, ..put("k002000", "") })]),
    ] {
        let estimate = fixture.reader.cost_of_txn(&request).counted_steps;
        assert!(estimate <= 2 * count(&fixture.store, &request), "{estimate}: {request:?}");

        let result = apply(&mut fixture.store, &request, WorkLimit::Reserved(estimate));
        assert_eq!(result, Ok(()));
    }
}

#[test]
fn small_keys_do_not_make_a_sort_of_old_values_seem_short() {
    let mut fixture = filled(20_000);
    fixture.put("old/a", &"v".repeat(MB));
    let revision = fixture.put("old/b", &"v".repeat(MB));
    fixture.delete("old/", "old0");

    let read = sorted(SortTarget::Value, 1, RangeRequest { revision, ..prefix("old/") });
    assert!(!fixture.reader.is_short(&read));
}

#[test]
fn the_key_of_a_lease_is_read_without_a_copy() {
    let mut fixture = Fixture::new();
    fixture.grant(7, 9).unwrap();
    fixture.attach("k", 7);

    let [first, second] = [(); 2].map(|()| fixture.reader.lease_key_from(7, b"").unwrap());
    assert_eq!(first.as_ptr(), second.as_ptr());
}
