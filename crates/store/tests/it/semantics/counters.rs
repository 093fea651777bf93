//! Tests of increments.

use bytes::Bytes;
use quorate_proto::entry::Increment;
use quorate_proto::v1::{IncrementRequest, IncrementResponse};
use quorate_store::{Error, TtlTarget};

use crate::fixture::Fixture;
use crate::snapshot::bytes;

fn increment(fixture: &mut Fixture, by: i64, ttl: i64) -> Result<IncrementResponse, Error> {
    let request = IncrementRequest { key: "n".into(), by, ttl };
    fixture.store.increment(Increment { request, random: 7 }, None, TtlTarget::KeyWithoutLease)
}

fn value(fixture: &Fixture) -> Bytes {
    fixture.get("n").unwrap().value
}

#[test]
fn an_increment_equals_a_put_of_the_sum() {
    let mut counted = Fixture::new();
    let mut written = Fixture::new();

    for (by, sum) in [(5, 5), (-7, -2), (0, -2), (2, 0), (i64::MIN, i64::MIN), (i64::MAX, -1)] {
        let response = increment(&mut counted, by, 0).unwrap();
        let revision = written.put("n", &sum.to_string());

        assert_eq!(response.value, sum);
        assert_eq!(response.header.unwrap().revision, revision);
        assert_eq!(bytes(&counted.store), bytes(&written.store));
    }
}

#[test]
fn any_other_value_and_an_overflow_change_nothing() {
    let long = "1".repeat(1000);
    let texts = ["", "x", "1.0", "1e3", "+1", "-", "-0", "007", " 1", "1\n", "\"1\"", "١", &long];
    let mut cases = Vec::from_iter(texts.map(|text| (text, 1, Error::NotAnInteger)));
    cases.extend([
        ("9223372036854775808", -1, Error::NotAnInteger),
        ("9223372036854775807", 1, Error::Overflow),
        ("-9223372036854775808", -1, Error::Overflow),
        ("-1", i64::MIN, Error::Overflow),
    ]);

    for (text, by, error) in cases {
        let mut fixture = Fixture::with(&[("n", text)]);
        let before = bytes(&fixture.store);

        assert_eq!(increment(&mut fixture, by, 60), Err(error), "{text:?}");
        assert_eq!(bytes(&fixture.store), before, "{text:?}");
    }
}

#[test]
fn a_counter_keeps_its_first_lease_and_that_lease_ends_with_it() {
    let mut fixture = Fixture::new();
    let lease = increment(&mut fixture, 1, 60).unwrap().lease;
    assert_eq!(fixture.reader.leases(), [lease]);

    for ttl in [0, 5] {
        assert_eq!(increment(&mut fixture, 1, ttl).unwrap().lease, lease);
        assert_eq!(fixture.get("n").unwrap().lease, lease);
        assert_eq!(fixture.reader.leases(), [lease]);
    }
    assert_eq!(value(&fixture), "3");

    fixture.delete("n", "");
    assert_eq!(fixture.reader.leases(), [0; 0]);
}

#[test]
fn a_permanent_counter_gets_a_lease_unless_the_entry_has_the_older_rule() {
    for (target, leases) in [(TtlTarget::NewKey, &[][..]), (TtlTarget::KeyWithoutLease, &[7])] {
        let mut fixture = Fixture::with(&[("n", "41")]);
        let request = IncrementRequest { key: "n".into(), by: 1, ttl: 60 };
        fixture.store.increment(Increment { request, random: 7 }, None, target).unwrap();

        assert_eq!(value(&fixture), "42");
        assert_eq!(fixture.reader.leases(), leases);
    }
}
