//! Tests of the counters and the times to live in transactions.

use std::ops::RangeBounds;

use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    Compare, CounterBounds, ExpiringPut, RequestOp, TxnIncrement, TxnIncrementResponse, TxnRequest,
};
use quorate_store::{Error, check};

use crate::fixture::{Fixture, delete, op, put, txn};
use crate::snapshot::bytes;

fn counter_in(key: &'static str, range: impl RangeBounds<i64>) -> Compare {
    let target_union = Some(TargetUnion::Counter(CounterBounds::of(range)));
    Compare { key: key.into(), target_union, ..Compare::default() }
}

fn increment(key: &'static str, by: i64, ttl: i64) -> RequestOp {
    let increment = TxnIncrement { key: key.into(), by, ttl };
    RequestOp { request: Some(Request::RequestIncrement(increment)) }
}

fn expiring(key: &'static str, ttl: i64) -> RequestOp {
    let put = ExpiringPut { key: key.into(), ttl, ..ExpiringPut::default() };
    RequestOp { request: Some(Request::RequestExpiringPut(put)) }
}

#[test]
fn a_condition_compares_numbers_and_takes_a_missing_key_for_zero() {
    let mut fixture = Fixture::with(&[("five", "5"), ("debt", "-20")]);

    for (condition, holds) in [
        (counter_in("five", 31..), false),
        (counter_in("five", ..30), true),
        (counter_in("five", 5..=5), true),
        (counter_in("debt", ..-3), true),
        (counter_in("missing", 0..), true),
        (counter_in("missing", 1..), false),
    ] {
        let request = TxnRequest { compare: vec![condition], ..TxnRequest::default() };
        assert_eq!(fixture.reader.txn(&request).unwrap().succeeded, holds, "{request:?}");
        assert_eq!(fixture.txn(request).unwrap().succeeded, holds);
    }
}

#[test]
fn a_stock_is_sold_until_it_is_empty() {
    let mut fixture = Fixture::with(&[("stock", "2")]);
    let success = vec![increment("stock", -1, 0), op(put("order", "tea"))];
    let sale = TxnRequest { compare: vec![counter_in("stock", 1..)], ..txn(success) };

    for value in [1, 0] {
        let response = fixture.txn(sale.clone()).unwrap();
        let sum = Response::ResponseIncrement(TxnIncrementResponse { value });
        assert_eq!(response.responses[0].response, Some(sum));

        let changed_at = |key| fixture.get(key).unwrap().mod_revision;
        assert_eq!(changed_at("stock"), changed_at("order"));
    }

    assert!(!fixture.txn(sale).unwrap().succeeded);
    assert_eq!(fixture.get("stock").unwrap().value, "0");
}

#[test]
fn a_failed_counter_undoes_the_whole_transaction() {
    let after_writes = |last| txn(vec![expiring("a", 60), increment("b", 1, 60), last]);
    let compared = TxnRequest {
        compare: vec![counter_in("text", 0..)],
        success: vec![expiring("a", 60)],
        failure: vec![expiring("a", 60)],
    };

    for (request, error) in [
        (after_writes(increment("text", 1, 0)), Error::NotAnInteger),
        (after_writes(increment("huge", 1, 0)), Error::Overflow),
        (after_writes(op(compared.clone())), Error::NotAnInteger),
        (after_writes(op(delete("b", "\0"))), Error::DuplicateKey),
        (compared, Error::NotAnInteger),
    ] {
        let mut fixture = Fixture::with(&[("text", "007"), ("huge", "9223372036854775807")]);
        let before = bytes(&fixture.store);

        assert_eq!(fixture.txn(request), Err(error));
        assert_eq!(bytes(&fixture.store), before);
    }
}

#[test]
fn keys_with_the_same_ttl_share_a_lease_and_none_is_left_empty() {
    let mut fixture = Fixture::new();
    let success = vec![expiring("a", 60), increment("b", 1, 60), expiring("c", 5)];
    let request = TxnRequest { failure: vec![expiring("d", 7)], ..txn(success) };

    fixture.txn(request.clone()).unwrap();
    let lease = |fixture: &Fixture, key| fixture.get(key).unwrap().lease;
    let first = lease(&fixture, "a");
    assert_eq!(lease(&fixture, "b"), first);
    assert_eq!(fixture.reader.leases(), [first, lease(&fixture, "c")]);

    // The counter keeps its expiry, and the puts get new ones.
    for _ in 0..3 {
        fixture.txn(request.clone()).unwrap();
        assert_eq!(lease(&fixture, "b"), first);
        assert_eq!(fixture.reader.leases().len(), 3);
    }

    fixture.txn(txn(vec![expiring("e", 9), op(delete("a", "\0"))])).unwrap();
    assert_eq!(fixture.reader.leases(), [0; 0]);
}

#[test]
fn an_invalid_request_is_rejected_before_it_is_proposed() {
    let range = Compare { range_end: "z".into(), ..counter_in("a", 0..) };

    for (request, error) in [
        (TxnRequest { compare: vec![range], ..TxnRequest::default() }, Error::CounterRange),
        (txn(vec![expiring("a", 0)]), Error::TtlTooSmall),
        (txn(vec![increment("a", 1, -1)]), Error::TtlTooSmall),
        (txn(vec![expiring("a", i64::MAX)]), Error::LeaseTtlTooLarge),
        (txn(vec![increment("", 1, 0)]), Error::EmptyKey),
        (txn(vec![increment("a", 1, 0), increment("a", 1, 0)]), Error::DuplicateKey),
        (txn(vec![expiring("a", 1), op(put("a", ""))]), Error::DuplicateKey),
    ] {
        assert_eq!(check::txn(&request, check::Limits::default()), Err(error), "{request:?}");
    }
}
