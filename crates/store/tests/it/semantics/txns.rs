//! Tests of transactions: comparisons, ordering, visibility and atomicity.

use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
};
use quorate_store::{Error, is_read_only};

use crate::fixture::{Fixture, compare, delete, op, put, range, revision, revisions, txn};

/// Returns whether a comparison holds.
fn holds(fixture: &Fixture, compare: Compare) -> bool {
    let request = TxnRequest { compare: vec![compare], ..Default::default() };
    fixture.reader.txn(&request).unwrap().succeeded
}

/// Returns the values that the read at position `at` of a transaction has returned.
fn values(response: &TxnResponse, at: usize) -> Vec<String> {
    let Some(Response::ResponseRange(range)) = &response.responses[at].response else {
        panic!("a range")
    };
    range.kvs.iter().map(|pair| String::from_utf8_lossy(&pair.value).into_owned()).collect()
}

#[test]
fn every_number_of_a_key_can_be_compared() {
    let fixture = Fixture::with(&[("x", ""), ("a", "m"), ("a", "m")]);
    // Each row has a target, the constructor of its operand, and the actual number of key `a`.
    let numbers = [
        (CompareTarget::Version, TargetUnion::Version as fn(i64) -> TargetUnion, 2),
        (CompareTarget::Create, TargetUnion::CreateRevision, 3),
        (CompareTarget::Mod, TargetUnion::ModRevision, 4),
        (CompareTarget::Lease, TargetUnion::Lease, 0),
    ];

    for (target, operand, actual) in numbers {
        let is = |result, number| holds(&fixture, compare("a", target, result, operand(number)));

        assert!(is(CompareResult::Equal, actual));
        assert!(is(CompareResult::NotEqual, actual + 1));
        assert!(is(CompareResult::Greater, actual - 1));
        assert!(is(CompareResult::Less, actual + 1));

        assert!(!is(CompareResult::Equal, actual + 1));
        assert!(!is(CompareResult::NotEqual, actual));
        assert!(!is(CompareResult::Greater, actual));
        assert!(!is(CompareResult::Less, actual));
    }
}

#[test]
fn values_are_compared_in_lexicographic_order() {
    let fixture = Fixture::with(&[("x", ""), ("a", "m"), ("a", "m")]);
    let value_is = |result, operand: &'static str| {
        let operand = TargetUnion::Value(operand.into());
        holds(&fixture, compare("a", CompareTarget::Value, result, operand))
    };

    assert!(value_is(CompareResult::Equal, "m"));
    assert!(value_is(CompareResult::NotEqual, "n"));
    assert!(value_is(CompareResult::Greater, "l"));
    assert!(value_is(CompareResult::Less, "mm"));
}

#[test]
fn a_missing_key_compares_as_zero_except_for_its_value() {
    let fixture = Fixture::new();

    for (target, zero) in [
        (CompareTarget::Version, TargetUnion::Version(0)),
        (CompareTarget::Create, TargetUnion::CreateRevision(0)),
        (CompareTarget::Mod, TargetUnion::ModRevision(0)),
        (CompareTarget::Lease, TargetUnion::Lease(0)),
    ] {
        assert!(holds(&fixture, compare("a", target, CompareResult::Equal, zero)));
    }

    // As in etcd, each comparison with the value of a missing key fails.
    for result in [CompareResult::Equal, CompareResult::NotEqual, CompareResult::Less] {
        let union = TargetUnion::Value("x".into());
        assert!(!holds(&fixture, compare("a", CompareTarget::Value, result, union)));
    }
}

#[test]
fn a_range_holds_if_each_of_its_keys_does_and_an_empty_one_is_a_missing_key() {
    let fixture = Fixture::with(&[("a", "1"), ("b", "1"), ("b", "1")]);
    let all_have_version = |key, range_end: &'static str, version| {
        let union = TargetUnion::Version(version);
        let compare = compare(key, CompareTarget::Version, CompareResult::Equal, union);
        holds(&fixture, Compare { range_end: range_end.into(), ..compare })
    };

    assert!(all_have_version("a", "b", 1));
    assert!(!all_have_version("a", "c", 1));
    assert!(!all_have_version("a", "\0", 2));
    assert!(all_have_version("b", "\0", 2));

    // These ranges are empty, and a missing key has version 0.
    assert!(all_have_version("c", "d", 0));
    assert!(all_have_version("c", "a", 0));
}

#[test]
fn unknown_comparison_options_behave_as_in_etcd() {
    const UNKNOWN: i32 = 9;
    let fixture = Fixture::with(&[("a", "1")]);
    let base = compare("a", CompareTarget::Version, CompareResult::Equal, TargetUnion::Lease(9));

    // An unknown target equals any operand.
    let with_unknown_target =
        |result: CompareResult| Compare { target: UNKNOWN, result: result.into(), ..base.clone() };
    assert!(holds(&fixture, with_unknown_target(CompareResult::Equal)));
    for result in [CompareResult::Greater, CompareResult::Less, CompareResult::NotEqual] {
        assert!(!holds(&fixture, with_unknown_target(result)), "{result:?}");
    }

    let unknown_relation = Compare { result: UNKNOWN, ..base.clone() };
    assert!(holds(&fixture, unknown_relation), "an unknown relation always holds");

    let mismatched = Compare { result: CompareResult::Greater.into(), ..base };
    assert!(holds(&fixture, mismatched), "an operand of another kind counts as zero");
}

#[test]
fn exactly_one_branch_runs() {
    let mut fixture = Fixture::new();
    let version = TargetUnion::Version(0);
    let create = TxnRequest {
        compare: vec![compare("a", CompareTarget::Version, CompareResult::Equal, version)],
        success: vec![op(put("a", "created"))],
        failure: vec![op(range("a", ""))],
    };

    let first = fixture.txn(create.clone()).unwrap();
    assert!(first.succeeded);

    let second = fixture.txn(create).unwrap();
    assert!(!second.succeeded);
    assert_eq!(values(&second, 0), ["created"]);
    assert_eq!(revision(&second.header), 2, "a branch that only reads changes nothing");
}

#[test]
fn a_transaction_sees_its_own_changes_but_compares_without_them() {
    let mut fixture = Fixture::with(&[("a", "old")]);
    let is_new =
        compare("a", CompareTarget::Value, CompareResult::Equal, TargetUnion::Value("new".into()));
    let inner = TxnRequest {
        compare: vec![is_new],
        success: vec![op(put("b", "compared after"))],
        failure: vec![op(put("b", "compared before"))],
    };

    let response = fixture
        .txn(txn(vec![
            op(range("a", "")),
            op(put("a", "new")),
            op(range("a", "")),
            op(inner),
            op(delete("a", "")),
            op(range("a", "c")),
        ]))
        .unwrap();
    assert_eq!(values(&response, 0), ["old"]);

    assert_eq!(values(&response, 2), ["new"]);
    assert_eq!(values(&response, 5), ["compared before"]);
}

/// Each operation reports the revision that it saw. A nested transaction has an empty header.
#[test]
fn operation_headers_report_the_revision_that_they_saw() {
    let mut fixture = Fixture::with(&[("a", "1")]);

    let response = fixture
        .txn(txn(vec![
            op(range("a", "")),
            op(delete("nothing", "")),
            op(put("b", "1")),
            op(delete("nothing", "")),
            op(range("a", "")),
            op(txn(vec![op(put("c", "1"))])),
        ]))
        .unwrap();
    assert_eq!(revisions(&response), [2, 2, 3, 3, 3, 0]);
    assert_eq!(revision(&response.header), 3);

    let Some(Response::ResponseTxn(inner)) = &response.responses[5].response else {
        panic!("a txn")
    };
    assert_eq!(revisions(inner), [3]);
}

/// Returns a store at revision 4 that is compacted at revision 3.
fn compacted() -> Fixture {
    let mut fixture = Fixture::with(&[("a", "1"), ("a", "2"), ("a", "3")]);
    fixture.compact(3).unwrap();
    fixture
}

fn read_at(revision: i64) -> RequestOp {
    op(RangeRequest { revision, ..range("a", "") })
}

/// In etcd 3.5, members diverged when a read failed after a write in the same transaction.
#[test]
fn a_transaction_that_fails_has_changed_nothing() {
    let mut fixture = compacted();
    let status = fixture.store.status();
    let hash = fixture.store.state_hash();

    for (failing, error) in [
        (read_at(2), Error::Compacted),
        (read_at(-1), Error::Compacted),
        (read_at(5), Error::FutureRevision),
        (op(PutRequest { ignore_value: true, ..put("missing", "") }), Error::KeyNotFound),
        (op(PutRequest { lease: 1, ..put("b", "") }), Error::LeaseNotFound),
        (op(RangeRequest { sort_order: 9, ..range("a", "") }), Error::InvalidSortOption),
        (op(txn(vec![op(put("c", "")), read_at(2)])), Error::Compacted),
    ] {
        let result = fixture.txn(txn(vec![op(put("b", "1")), failing]));

        assert_eq!(result, Err(error));
        assert_eq!(fixture.store.status(), status);
        assert_eq!(fixture.store.state_hash(), hash);
        assert_eq!(fixture.get("b"), None);
    }
}

#[test]
fn a_branch_that_does_not_run_cannot_fail() {
    let mut fixture = compacted();
    let success = vec![op(put("b", "1")), read_at(3)];

    let result = fixture.txn(TxnRequest { failure: vec![read_at(2)], ..txn(success) });

    assert!(result.is_ok(), "{result:?}");
}

#[test]
fn one_transaction_may_set_and_then_remove_a_key() {
    let mut fixture = Fixture::new();
    let response = fixture
        .txn(txn(vec![
            op(txn(vec![op(put("a", "1"))])),
            op(txn(vec![op(delete("a", ""))])),
            op(range("a", "")),
        ]))
        .unwrap();
    assert_eq!(values(&response, 2), [""; 0]);

    assert_eq!(fixture.reader.status().versions, 2, "the put and the tombstone");
    assert_eq!(fixture.get("a"), None);

    // The next put creates the key again.
    let revision = fixture.put("a", "2");
    assert_eq!(revision, 3);
    assert_eq!(fixture.get("a").unwrap().version, 1);
    assert_eq!(fixture.get_at("a", 2), Ok(None));
}

/// The transaction deletes a key and then puts it with `ignore_value`. It passes validation both
/// here and in etcd, but crashes etcd.
#[test]
fn ignore_value_has_no_effect_on_a_key_deleted_by_the_same_transaction() {
    let mut fixture = Fixture::with(&[("b", "1")]);
    let keep = PutRequest { ignore_value: true, ..put("b", "") };
    fixture.txn(txn(vec![op(delete("a", "\0")), op(keep)])).unwrap();

    let pair = fixture.get("b").unwrap();

    assert_eq!(pair.value, "");
    assert_eq!(pair.version, 1);
}

#[test]
fn an_empty_operation_has_an_empty_response() {
    let mut fixture = Fixture::new();
    let response = fixture.txn(txn(vec![RequestOp { request: None }, op(put("a", "1"))])).unwrap();

    assert_eq!(response.responses[0].response, None);
    assert!(response.responses[1].response.is_some());
}

#[test]
fn a_reader_runs_a_read_only_transaction() {
    let fixture = Fixture::with(&[("a", "1")]);
    let reads = txn(vec![op(range("a", "")), op(txn(vec![op(range("a", ""))]))]);
    assert!(is_read_only(&reads));
    assert!(is_read_only(&TxnRequest::default()));

    let response = fixture.reader.txn(&reads).unwrap();

    assert_eq!(revision(&response.header), 2);
}

#[test]
fn a_reader_rejects_a_transaction_with_a_write_in_any_branch() {
    let fixture = Fixture::with(&[("a", "1")]);

    for writes in [
        txn(vec![op(put("a", "2"))]),
        TxnRequest { failure: vec![op(delete("a", ""))], ..Default::default() },
        txn(vec![op(txn(vec![op(put("a", "2"))]))]),
    ] {
        assert!(!is_read_only(&writes));
        assert_eq!(fixture.reader.txn(&writes), Err(Error::WritesInRead));
    }
}

#[test]
fn a_reader_rejects_a_transaction_that_reads_a_future_revision() {
    let fixture = Fixture::with(&[("a", "1")]);

    let result = fixture.reader.txn(&txn(vec![read_at(3)]));

    assert_eq!(result, Err(Error::FutureRevision));
}
