//! Tests of puts and deletes.

use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use quorate_store::Error;

use crate::command::{Command, Reply};
use crate::fixture::{Fixture, delete, op, put, range, revision, txn};

#[test]
fn a_put_can_return_the_previous_pair() {
    let mut fixture = Fixture::new();
    let request = || PutRequest { prev_kv: true, ..put("a", "1") };

    let created = fixture.try_put(request()).unwrap();
    assert_eq!(created.prev_kv, None);

    let before = fixture.get("a");
    let updated = fixture.try_put(request()).unwrap();
    assert_eq!(updated.prev_kv, before);

    fixture.delete("a", "");
    let recreated = fixture.try_put(request()).unwrap();
    assert_eq!(recreated.prev_kv, None);
}

#[test]
fn a_put_can_keep_the_value_of_a_key_that_exists() {
    let mut fixture = Fixture::new();

    let keep = || PutRequest { ignore_value: true, ..put("a", "") };

    let before_creation = fixture.try_put(keep());
    assert_eq!(before_creation, Err(Error::KeyNotFound));

    fixture.put("a", "1");
    fixture.try_put(keep()).unwrap();
    let pair = fixture.get("a").unwrap();
    assert_eq!(pair.value, "1");
    assert_eq!(pair.version, 2);

    fixture.delete("a", "");
    let after_deletion = fixture.try_put(keep());
    assert_eq!(after_deletion, Err(Error::KeyNotFound));
}

#[test]
fn a_put_can_keep_the_lease_of_a_key_that_exists() {
    let mut fixture = Fixture::new();

    let keep = || PutRequest { ignore_lease: true, ..put("a", "2") };

    let before_creation = fixture.try_put(keep());
    assert_eq!(before_creation, Err(Error::KeyNotFound));

    fixture.put("a", "1");
    fixture.try_put(keep()).unwrap();
    assert_eq!(fixture.get("a").unwrap().value, "2");
}

#[test]
fn a_missing_lease_is_reported_before_a_missing_key() {
    let mut fixture = Fixture::new();
    let lacks_both = PutRequest { lease: 5, ignore_value: true, ..put("a", "") };

    let result = fixture.try_put(lacks_both);

    assert_eq!(result, Err(Error::LeaseNotFound));
}

/// etcd checks the puts of a transaction in the opposite order than a single put.
#[test]
fn in_a_transaction_a_missing_key_is_reported_before_a_missing_lease() {
    let mut fixture = Fixture::new();
    let lacks_lease = PutRequest { lease: 5, ..put("a", "") };
    let lacks_both = PutRequest { ignore_value: true, ..lacks_lease.clone() };

    for (request, error) in [(lacks_both, Error::KeyNotFound), (lacks_lease, Error::LeaseNotFound)]
    {
        let result = fixture.txn(txn(vec![op(request)]));
        assert_eq!(result, Err(error));
    }
}

#[test]
fn a_delete_returns_its_count_and_optionally_the_pairs() {
    let mut fixture = Fixture::with(&[("a", "1"), ("b", "2"), ("c", "3")]);
    let pairs = fixture.range(range("a", "c")).kvs;

    let request = DeleteRangeRequest { prev_kv: true, ..delete("a", "c") };
    let reply = fixture.apply(&Command::DeleteRange(request));
    let Reply::DeleteRange(Ok(with_pairs)) = reply else { panic!("{reply:?}") };
    assert_eq!(with_pairs.deleted, 2);
    assert_eq!(with_pairs.prev_kvs, pairs);
    assert_eq!(revision(&with_pairs.header), 5);

    let without_pairs = fixture.delete("\0", "\0");
    assert_eq!(without_pairs.deleted, 1);
    assert_eq!(without_pairs.prev_kvs, []);
    assert_eq!(fixture.range(range("\0", "\0")).count, 0);
    assert_eq!(fixture.reader.status().keys, 0);
}

#[test]
fn a_delete_of_many_keys_removes_exactly_its_range() {
    let mut fixture = Fixture::new();

    for number in 0..1_000 {
        fixture.put(&format!("{number:05}"), "");
    }

    let response = fixture.delete("00100", "00900");

    assert_eq!(response.deleted, 800);
    assert_eq!(fixture.range(range("\0", "\0")).count, 200);
}

#[test]
fn different_writes_lead_to_different_hashes() {
    let pairs = [("a", "1"), ("b", "1")];
    let hash_after = |change: fn(&mut Fixture)| {
        let mut fixture = Fixture::with(&pairs);
        change(&mut fixture);
        fixture.store.state_hash()
    };

    let hashes = std::collections::BTreeSet::from([
        hash_after(|_| ()),
        hash_after(|fixture| assert_eq!(fixture.delete("a", "").deleted, 1)),
        hash_after(|fixture| assert_eq!(fixture.delete("b", "").deleted, 1)),
        hash_after(|fixture| assert_eq!(fixture.delete("a", "\0").deleted, 2)),
        hash_after(|fixture| assert_eq!(fixture.put("a", ""), 4)),
        hash_after(|fixture| assert_eq!(fixture.put("b", ""), 4)),
    ]);
    assert_eq!(hashes.len(), 6, "no two hashes are equal");

    let nothing = hash_after(|fixture| assert_eq!(fixture.delete("c", "").deleted, 0));
    assert!(hashes.contains(&nothing), "a no-op leaves the hash unchanged");
}
