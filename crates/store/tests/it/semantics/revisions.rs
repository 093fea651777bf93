//! Tests of revisions, key metadata and views.

use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_proto::mvccpb::KeyValue;
use quorate_store::{Error, ReplyMode};

use crate::command::Command;
use crate::fixture::{Fixture, NEVER_COMPACTED, delete, keys, op, put, range, revision, txn};

#[test]
fn a_fresh_store_is_at_revision_one_and_the_first_write_makes_two() {
    let mut fixture = Fixture::new();

    assert_eq!(fixture.reader.revision(), 1);
    assert_eq!(fixture.reader.compacted(), NEVER_COMPACTED);
    assert_eq!(revision(&fixture.range(range("a", "")).header), 1);

    let written = fixture.put("a", "1");
    assert_eq!(written, 2);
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
    const REVISION: i64 = 2;
    let mut fixture = Fixture::with(&[("a", "1")]);

    let deletion = fixture.delete("b", "");
    let empty = fixture.txn(txn(vec![])).unwrap();
    let read = fixture.txn(txn(vec![op(range("a", ""))])).unwrap();
    let failed_put = fixture.try_put(PutRequest { lease: 5, ..put("a", "2") });
    let compaction = fixture.compact(REVISION);

    assert_eq!(revision(&deletion.header), REVISION);
    assert_eq!(revision(&empty.header), REVISION);
    assert_eq!(revision(&read.header), REVISION);
    assert_eq!(failed_put, Err(Error::LeaseNotFound));
    assert_eq!(compaction, Ok(REVISION));
    assert_eq!(fixture.reader.revision(), REVISION);
}

#[test]
fn all_changes_of_a_transaction_share_one_revision() {
    let mut fixture = Fixture::with(&[("a", "1")]);

    let response = fixture.txn(txn(vec![op(put("b", "1")), op(put("c", "1"))])).unwrap();

    assert_eq!(revision(&response.header), 3);
    assert_eq!(fixture.get("b").unwrap().mod_revision, 3);
    assert_eq!(fixture.get("c").unwrap().mod_revision, 3);

    let next_revision = fixture.put("d", "1");
    assert_eq!(next_revision, 4);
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
fn a_member_that_builds_no_reply_makes_the_same_change() {
    let mut leader = Fixture::new();
    let mut peer = Fixture::new();

    for command in [
        Command::Put(put("a", "1")),
        Command::Txn(txn(vec![op(range("a", "")), op(put("a", "2"))])),
        Command::DeleteRange(delete("a", "")),
    ] {
        leader.apply(&command);
        let reply = command.apply(&mut peer.store, ReplyMode::NoReply);
        assert_eq!(reply, None);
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
    assert_eq!(view.revision(), 3);
    assert_eq!(revision(&response.header), 3);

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
    assert_eq!(keys(&view.range(&at(4)).unwrap()), ["a", "b"], "the view keeps its history");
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
