//! The bound on the values that a transaction loads, in apply and in its prefetch.

use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest,
};
use quorate_store::{Error, Interrupt, ReplyMode, ValueLimits, WorkLimit, Write};

use super::{Member, VALUE_BYTES, key, value};
use crate::fixture::{Fixture, compare, delete, op, put, range, txn};

/// The steps for loading one test value.
const LOAD_STEPS: u64 = 67;

impl Member {
    fn prefetch(&self, request: &TxnRequest, limit: WorkLimit) -> Result<(), Error> {
        self.fixture.reader.prefetch(Write::Txn(request), ReplyMode::Reply, limit)
    }

    fn apply(&mut self, request: &TxnRequest, limit: WorkLimit) -> Result<(), Error> {
        self.fixture.store.txn_within(request, usize::MAX, limit).map(drop)
    }

    fn read_steps(&self) -> u64 {
        self.fixture.reader.activity().read_steps.value()
    }
}

/// Returns a transaction that checks `count` times that no value of a range equals `operand`.
fn comparisons(key: &str, range_end: &'static str, operand: &str, count: usize) -> TxnRequest {
    let operand = TargetUnion::Value(operand.to_owned().into());
    let differs = compare(key, CompareTarget::Value, CompareResult::NotEqual, operand);
    let compare = vec![Compare { range_end: range_end.into(), ..differs }; count];
    TxnRequest { compare, ..txn(vec![]) }
}

/// Returns a read of the one pair that sorts first by `target`.
fn first(target: SortTarget) -> RangeRequest {
    let sort_order = SortOrder::Ascend.into();
    RangeRequest { sort_target: target.into(), sort_order, limit: 1, ..range("j", "l") }
}

/// Returns a member with the small key `j` and ten large values, of which `flushed` are in files.
fn with_flushed(flushed: usize) -> Member {
    let mut member = Member::with_keys(flushed);
    for number in flushed..10 {
        member.fixture.put(&key(number), &value(number));
    }
    member.fixture.put("j", "small");
    member
}

#[test]
fn each_loaded_value_counts_wherever_it_is() {
    let only = |read: RangeRequest| txn(vec![op(read)]);
    for request in [
        comparisons(&key(0), "", "", 3),
        comparisons("j", "l", "", 3),
        comparisons("j", "l", &value(6), 1),
        only(range(&key(0), "")),
        only(range("j", "l")),
        only(RangeRequest { revision: 8, ..range("j", "l") }),
        only(first(SortTarget::Mod)),
        only(RangeRequest { keys_only: true, ..first(SortTarget::Value) }),
        only(RangeRequest { max_mod_revision: 3, ..first(SortTarget::Key) }),
        txn(vec![op(delete("j", "")), op(first(SortTarget::Key))]),
        txn(vec![op(PutRequest { ignore_value: true, ..put(&key(0), "") })]),
    ] {
        // Find the count on a member without files. A rejected attempt changes nothing, so the test
        // can raise the reservation until it suffices.
        let mut in_memory = with_flushed(0);
        let suffices = |steps: &u64| in_memory.apply(&request, WorkLimit::Reserved(*steps)).is_ok();
        let count = (0..10_000).find(suffices).unwrap();

        // Members with files have the same count, and it covers the values that they read.
        for mut member in [with_flushed(5), with_flushed(10)] {
            let refusal = member.apply(&request, WorkLimit::Reserved(count - 1));
            assert_eq!(refusal, Err(Error::Underestimated), "{request:?}");

            let before = member.file_reads();
            let result = member.apply(&request, WorkLimit::Reserved(count));
            let loads = member.file_reads() - before;
            assert_eq!(result, Ok(()), "{request:?}");
            assert!(0 < loads, "{loads}, {count}: {request:?}");
            assert!(loads * LOAD_STEPS <= count, "{loads}, {count}: {request:?}");
        }
    }
}

#[test]
fn a_deletion_cannot_hide_the_values_that_a_limited_read_selects() {
    const LIMIT: WorkLimit = WorkLimit::Reserved(1_000);
    let mut member = with_flushed(10);
    let reads = txn(vec![op(first(SortTarget::Key)); 10]);

    // The first key is `j`, whose value is small.
    let before_deletion = member.apply(&reads, LIMIT);
    assert_eq!(before_deletion, Ok(()));

    // After the deletion of `j`, each read selects a large value.
    let after_deletion = member.apply(&txn(vec![op(delete("j", "k")), op(reads)]), LIMIT);
    assert_eq!(after_deletion, Err(Error::Underestimated));
}

#[test]
fn a_prefetch_ends_at_the_limit_of_apply_and_at_an_interrupt() {
    const STEPS: u64 = 5_000;
    let mut by_version = comparisons("k", "l", "", 1_000);
    for comparison in &mut by_version.compare {
        comparison.set_target(CompareTarget::Version);
    }
    let by_value = comparisons("k", "l", "", 1_000);
    let reads = txn(vec![op(range("k", "l")); 100]);

    for request in [by_version, by_value, reads] {
        let member = Member::with_keys(100);
        let before = member.read_steps();

        member.prefetch(&request, WorkLimit::Reserved(STEPS)).unwrap();
        assert!(member.read_steps() - before <= STEPS);

        let interrupt = Interrupt::after(STEPS);
        let finished = member.fixture.reader.until(&interrupt, |reader| {
            reader.prefetch(Write::Txn(&request), ReplyMode::Reply, WorkLimit::Bounded)
        });
        assert_eq!(finished, None);
        assert!(interrupt.steps() < STEPS + 200, "{}", interrupt.steps());
    }
}

#[test]
fn known_damage_does_not_multiply_the_work_of_a_prefetch() {
    let member = Member::with_keys(500);
    member.damage(0);
    member.fixture.get_at(&key(0), 0).unwrap_err();

    // These operations begin after the damaged block, which has the values 0 and 1.
    let deletion = |start| op(DeleteRangeRequest { prev_kv: true, ..delete(&key(start), "l") });
    let read = op(RangeRequest { limit: 1, ..range(&key(2), "l") });
    for operation in [deletion(2), read] {
        let before = member.read_steps();
        let mut request = txn(vec![operation; 1_000]);
        assert_eq!(member.prefetch(&request, WorkLimit::Bounded), Ok(()));
        assert!(member.read_steps() - before < 100_000);

        // The prefetch still notices an operation that needs the damaged block.
        request.success.push(deletion(0));
        assert_eq!(member.prefetch(&request, WorkLimit::Bounded), Err(Error::Unreadable));
    }
}

#[test]
fn known_damage_adds_no_read_of_an_intact_file_to_a_prefetch() {
    const KEYS_PER_FILE: usize = 10;
    let member = Member::with_keys(3 * KEYS_PER_FILE);
    member.damage(0);
    member.try_get(0).unwrap_err();

    // The sort may select any key of the two intact files.
    let read = RangeRequest { key: key(KEYS_PER_FILE).into(), ..first(SortTarget::Mod) };
    let before = member.file_reads();
    member.prefetch(&txn(vec![op(read)]), WorkLimit::Bounded).unwrap();

    assert_eq!(member.file_reads() - before, 1, "only the first value is loaded");
}

#[test]
fn only_the_values_of_a_reply_are_exempt_from_the_bound() {
    const KEYS: usize = 16_000;
    let mut fixture = Fixture::new();
    let large = "v".repeat(ValueLimits::STANDARD.inline_bytes_max + 1);
    fixture.txn(txn((0..KEYS).map(|number| op(put(&key(number), &large))).collect())).unwrap();

    let mut apply = |request| fixture.store.txn_within(&request, 0, WorkLimit::Bounded).map(drop);

    // A comparison, a sort and a repeated read each load too many values.
    assert_eq!(apply(comparisons("k", "l", "", 1)), Err(Error::TooCostly));
    assert_eq!(apply(txn(vec![op(first(SortTarget::Value))])), Err(Error::TooCostly));
    assert_eq!(apply(txn(vec![op(range("k", "l")); 2])), Err(Error::TooCostly));

    // Reads of one value are cheap, and one read or deletion may return all values.
    assert_eq!(apply(txn(vec![op(first(SortTarget::Key)); 128])), Ok(()));
    let deletion = DeleteRangeRequest { prev_kv: true, ..delete("k", "l") };
    assert_eq!(apply(txn(vec![op(range("k", "l")), op(deletion)])), Ok(()));
}

#[test]
fn the_bound_allows_the_largest_value_in_each_operation() {
    // These are the default limits of a request, which etcd has too.
    const REQUEST_BYTES_MAX: usize = 1536 * 1024;
    const OPERATIONS_MAX: usize = 128;
    let mut fixture = Fixture::with(&[("k", &"v".repeat(REQUEST_BYTES_MAX))]);
    let reads = txn(vec![op(range("k", "")); OPERATIONS_MAX]);

    for request in [comparisons("k", "", "", OPERATIONS_MAX), reads] {
        let estimate = fixture.reader.cost_of_txn(&request).counted_steps;
        let result = fixture.store.txn_within(&request, 0, WorkLimit::Reserved(estimate));

        assert_eq!(result.map(drop), Ok(()));
    }
}

#[test]
fn a_huge_value_shares_no_block_with_a_smaller_one() {
    let mut member = Member::with_keys(0);
    member.fixture.put("a", &value(0));
    member.fixture.put("b", &"v".repeat(5 * VALUE_BYTES));
    member.flush();

    // Damage the block of `a`. If `b` were in that block, it would be unreadable too.
    member.damage(member.checkpoints.files.len() - 1);
    assert_eq!(member.fixture.get_at("a", 0), Err(Error::Unreadable));
    assert!(member.fixture.get("b").is_some());
}
