//! Tests of a store between the discard of its versions and the next restore.

use std::task::Waker;

use quorate_proto::etcdserverpb::TxnRequest;
use quorate_store::{Error, RangeCursor, WatchStep};

use super::{bytes, restore};
use crate::fixture::{Fixture, op, range, read_events, txn, watcher};

#[test]
fn no_read_sees_a_discarded_store_until_a_restore_succeeds() {
    let snapshot = bytes(&Fixture::with(&[("a", "1"), ("a", "2")]).store);
    let mut fixture = Fixture::with(&[("a", "1")]);

    // The first restore fails, because its snapshot is truncated.
    fixture.store.discard();
    restore(&mut fixture.store, &snapshot[..snapshot.len() - 1]).unwrap_err();

    let reader = &fixture.reader;
    let view = fixture.reader.view();

    let errors = [
        reader.range(&range("a", "")).err(),
        reader.range(&range("a", "z")).err(),
        reader.txn(&txn(vec![op(range("a", ""))])).err(),
        reader.txn(&TxnRequest::default()).err(),
        RangeCursor::new(reader, range("a", "z")).read(reader, 100).err(),
        view.content_hash(0).err(),
        view.hashed_records(0).err(),
    ];
    assert_eq!(errors, [Some(Error::Discarded); 7]);
    assert_eq!(reader.revision(), 2);

    restore(&mut fixture.store, &snapshot).unwrap();
    assert_eq!(fixture.get("a").unwrap().value, "2");
    assert_eq!(view.range(&range("a", "")), Err(Error::Discarded));
}

#[test]
fn only_an_older_view_retains_the_discarded_versions() {
    let mut fixture = Fixture::with(&[("a", "1")]);
    let older = fixture.reader.view();

    fixture.store.discard();

    let _newer = fixture.reader.view();
    assert_eq!(older.range(&range("a", "z")).unwrap().count, 1);
    assert!(fixture.store.has_replaced_versions());

    drop(older);
    assert!(!fixture.store.has_replaced_versions());
}

#[test]
fn watchers_wait_for_the_restore_and_miss_nothing() {
    let snapshot = bytes(&Fixture::with(&[("a", "1"), ("a", "2"), ("a", "3")]).store);

    // The first watcher replays the history, and the second one starts with the next change.
    for (start, expected) in [(2, &[2, 3, 4][..]), (0, &[3, 4])] {
        let mut fixture = Fixture::with(&[("a", "1")]);
        let mut stream = fixture.reader.watch();
        stream.create(&watcher("a", "", start)).unwrap();
        fixture.put("a", "2");

        // The stream sends nothing, however often it is polled.
        fixture.store.discard();
        for _ in 0..10 {
            fixture.reader.dispatch();
            match stream.step(Waker::noop()) {
                WatchStep::Send(notification) => panic!("{notification:?}"),
                WatchStep::Again | WatchStep::Idle => {}
            }
        }

        restore(&mut fixture.store, &snapshot).unwrap();
        let dispatch = fixture.reader.dispatch();
        assert_eq!(dispatch.woken, 1);

        let events = read_events(&fixture.reader, &mut stream);
        let revisions = events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision);
        assert_eq!(revisions.collect::<Vec<_>>(), expected);
    }
}
