//! Tests of puts and deletes.

use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use quorate_store::Error;

use crate::command::{Command, Reply};
use crate::fixture::{Fixture, delete, op, put, range, revision, txn};

#[test]
fn a_put_can_return_the_previous_pair() {
    let mut fixture = Fixture::new();
    let request = || PutRequest { prev_kv: true, ..put("a", "1") };
    assert_eq!(fixture.try_put(request()).unwrap().prev_kv, None);
    let before = fixture.get("a");
    assert_eq!(fixture.try_put(request()).unwrap().prev_kv, before);
    fixture.delete("a", "");
    assert_eq!(fixture.try_put(request()).unwrap().prev_kv, None);
}

#[test]
fn a_put_can_keep_the_value_of_a_key_that_exists() {
    let mut fixture = Fixture::new();
    let keep = || PutRequest { ignore_value: true, ..put("a", "") };
    assert_eq!(fixture.try_put(keep()), Err(Error::KeyNotFound));
    fixture.put("a", "1");
    fixture.try_put(keep()).unwrap();
    let pair = fixture.get("a").unwrap();
    assert_eq!((&pair.value[..], pair.version), (&b"1"[..], 2));
    fixture.delete("a", "");
    assert_eq!(fixture.try_put(keep()), Err(Error::KeyNotFound));
}

#[test]
fn a_put_can_keep_the_lease_of_a_key_that_exists() {
    let mut fixture = Fixture::new();
    let keep = || PutRequest { ignore_lease: true, ..put("a", "2") };
    assert_eq!(fixture.try_put(keep()), Err(Error::KeyNotFound));
    fixture.put("a", "1");
    fixture.try_put(keep()).unwrap();
    assert_eq!(fixture.get("a").unwrap().value, "2");
}

#[test]
fn a_missing_lease_is_reported_before_a_missing_key() {
    let mut fixture = Fixture::new();
    let request = || PutRequest { lease: 5, ignore_value: true, ..put("a", "") };
    assert_eq!(fixture.try_put(request()), Err(Error::LeaseNotFound));
    // Inside a transaction, the order of the checks is reversed.
    assert_eq!(fixture.txn(txn(vec![op(request())])), Err(Error::KeyNotFound));
    let request = PutRequest { lease: 5, ..put("a", "") };
    assert_eq!(fixture.txn(txn(vec![op(request)])), Err(Error::LeaseNotFound));
}

#[test]
fn a_delete_returns_its_count_and_optionally_the_pairs() {
    let mut fixture = Fixture::with(&[("a", "1"), ("b", "2"), ("c", "3")]);
    let request = DeleteRangeRequest { prev_kv: true, ..delete("a", "c") };
    let pairs = fixture.range(range("a", "c")).kvs;
    let Reply::DeleteRange(Ok(response)) = fixture.apply(&Command::DeleteRange(request)) else {
        panic!("it removes")
    };
    assert_eq!((response.deleted, response.prev_kvs), (2, pairs));
    assert_eq!(revision(&response.header), 5);
    let response = fixture.delete("\0", "\0");
    assert_eq!((response.deleted, response.prev_kvs.len()), (1, 0));
    assert_eq!(fixture.range(range("\0", "\0")).count, 0);
    assert_eq!(fixture.reader.status().keys, 0);
}

#[test]
fn a_removal_of_many_keys_takes_them_all() {
    let mut fixture = Fixture::new();
    for number in 0..1_000 {
        fixture.put(&format!("{number:05}"), "");
    }
    assert_eq!(fixture.delete("00100", "00900").deleted, 800);
    assert_eq!(fixture.range(range("\0", "\0")).count, 200);
}

#[test]
fn stores_that_did_different_things_have_different_hashes() {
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
    assert_eq!(hashes.len(), 6);
    let nothing = hash_after(|fixture| assert_eq!(fixture.delete("c", "").deleted, 0));
    assert!(hashes.contains(&nothing), "a no-op leaves the hash unchanged");
}
