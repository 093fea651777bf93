//! Tests of revisions, key metadata and views.

use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_proto::mvccpb::KeyValue;
use quorate_store::{Error, ReplyMode};

use crate::command::Command;
use crate::fixture::{Fixture, keys, op, put, range, revision, txn};

#[test]
fn a_fresh_store_is_at_revision_one_and_the_first_write_makes_two() {
    let mut fixture = Fixture::new();
    assert_eq!((fixture.reader.revision(), fixture.reader.compacted()), (1, -1));
    assert_eq!(revision(&fixture.range(range("a", "")).header), 1);
    assert_eq!(fixture.put("a", "1"), 2);
    assert_eq!(fixture.reader.revision(), 2);
}

#[test]
fn a_key_keeps_its_creation_and_counts_its_changes() {
    let mut fixture = Fixture::with(&[("a", "1"), ("b", "1"), ("a", "2")]);
    let expected = KeyValue {
        key: "a".into(),
        create_revision: 2,
        mod_revision: 4,
        version: 2,
        value: "2".into(),
        lease: 0,
    };
    assert_eq!(fixture.get("a"), Some(expected.clone()));
    // A key that is deleted and set again gets a new creation revision and restarts at version 1.
    fixture.delete("a", "");
    assert_eq!(fixture.get("a"), None);
    fixture.put("a", "2");
    let recreated = KeyValue { create_revision: 6, mod_revision: 6, version: 1, ..expected };
    assert_eq!(fixture.get("a"), Some(recreated));
}

#[test]
fn a_no_op_keeps_the_revision() {
    let mut fixture = Fixture::with(&[("a", "1")]);
    assert_eq!(revision(&fixture.delete("b", "").header), 2);
    assert_eq!(revision(&fixture.txn(txn(vec![])).unwrap().header), 2);
    assert_eq!(revision(&fixture.txn(txn(vec![op(range("a", ""))])).unwrap().header), 2);
    let failing = put("a", "2");
    let failing = PutRequest { lease: 5, ..failing };
    assert_eq!(fixture.try_put(failing), Err(Error::LeaseNotFound));
    assert_eq!(fixture.compact(2), Ok(2));
    assert_eq!(fixture.reader.revision(), 2);
}

#[test]
fn all_changes_of_a_transaction_share_one_revision() {
    let mut fixture = Fixture::with(&[("a", "1")]);
    let response = fixture.txn(txn(vec![op(put("b", "1")), op(put("c", "1"))])).unwrap();
    assert_eq!(revision(&response.header), 3);
    assert_eq!(fixture.get("b").unwrap().mod_revision, 3);
    assert_eq!(fixture.get("c").unwrap().mod_revision, 3);
    assert_eq!(fixture.put("d", "1"), 4);
}

#[test]
fn a_historical_read_reports_the_current_revision() {
    let fixture = Fixture::with(&[("a", "1"), ("a", "2")]);
    let request = RangeRequest { revision: 2, ..range("a", "") };
    let response = fixture.range(request);
    assert_eq!(revision(&response.header), 3);
    assert_eq!(response.kvs[0].value, "1");
}

#[test]
fn a_reply_that_nobody_wants_is_not_built_and_the_change_is_the_same() {
    let mut leader = Fixture::new();
    let mut peer = Fixture::new();
    for command in [
        Command::Put(put("a", "1")),
        Command::Txn(txn(vec![op(range("a", "")), op(put("a", "2"))])),
        Command::DeleteRange(crate::fixture::delete("a", "")),
    ] {
        leader.apply(&command);
        assert_eq!(command.apply(&mut peer.store, ReplyMode::NoReply), None);
    }
    assert_eq!(leader.store.state_hash(), peer.store.state_hash());
    assert_eq!(leader.store.status(), peer.store.status());
}

#[test]
fn a_view_stays_at_its_revision() {
    let mut fixture = Fixture::with(&[("a", "1"), ("b", "1")]);
    let view = fixture.reader.view();
    fixture.put("a", "2");
    fixture.put("c", "1");
    fixture.delete("b", "");
    let response = view.range(&range("\0", "\0")).unwrap();
    assert_eq!(keys(&response), ["a", "b"]);
    assert_eq!(response.kvs[0].value, "1");
    assert_eq!((view.revision(), revision(&response.header)), (3, 3));
    let future = RangeRequest { revision: 4, ..range("a", "") };
    assert_eq!(view.range(&future), Err(Error::FutureRevision));
}

#[test]
fn a_compaction_does_not_affect_a_view() {
    let mut fixture = Fixture::with(&[("a", "1"), ("a", "2"), ("b", "1")]);
    fixture.delete("b", "");
    let view = fixture.reader.view();
    fixture.put("a", "3");
    fixture.compact(6).unwrap();
    let at = |revision| RangeRequest { revision, ..range("\0", "\0") };
    assert_eq!(fixture.reader.range(&at(5)), Err(Error::Compacted));
    assert_eq!(keys(&view.range(&at(5)).unwrap()), ["a"]);
    assert_eq!(keys(&view.range(&at(4)).unwrap()), ["a", "b"], "its history is there as well");
    assert_eq!(view.range(&at(2)).unwrap().kvs[0].value, "1");
    // The next command frees the versions that the view retained.
    drop(view);
    fixture.put("a", "4");
    assert_eq!(fixture.reader.status().versions, 2, "a at 6 and 7");
}

#[test]
fn a_view_outlives_its_store() {
    let fixture = Fixture::with(&[("a", "1")]);
    let view = fixture.reader.view();
    drop(fixture);
    assert_eq!(view.range(&range("a", "")).unwrap().count, 1);
}
