//! Tests of readers that run concurrently with the writer.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use bytes::Bytes;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
    TxnRequest,
};
use quorate_store::{Reader, ReplyMode, Store};

use crate::command::Command;

/// Each command sets all keys to one value or deletes them all, and compactions follow closely. A
/// view must show either no keys or all keys with the same value, on every read.
#[test]
fn a_view_never_shows_half_a_transaction() {
    let mut store = Store::new();
    let done = AtomicBool::new(false);

    thread::scope(|scope| {
        let readers = [store.reader(), store.reader()].map(|reader| {
            let done = &done;
            scope.spawn(move || check_views_until(&reader, done))
        });

        for round in 0..ROUNDS {
            for command in commands(round) {
                command.apply(&mut store, ReplyMode::NoReply);
                store.free_compacted();
            }
            thread::yield_now();
        }
        done.store(true, Ordering::Relaxed);

        for reader in readers {
            let reads = reader.join().unwrap();
            assert!(reads > 0);
        }
    });

    // All views are dropped, so a compaction now frees every old version.
    let revision = store.status().revision;
    let compact = CompactionRequest { revision, physical: true };
    Command::Compact(compact).apply(&mut store, ReplyMode::NoReply);
    while store.free_compacted() {}
    assert_eq!(store.status().versions, store.status().keys);
}

/// A reader's revision never decreases, and the reported revision is always readable.
#[test]
fn the_reported_revision_is_readable() {
    let mut store = Store::new();
    let done = AtomicBool::new(false);

    thread::scope(|scope| {
        let reader = store.reader();
        let done_too = &done;
        let watching = scope.spawn(move || {
            let mut last = 0;
            while !done_too.load(Ordering::Relaxed) {
                let revision = reader.revision();
                assert!(last <= revision);
                last = revision;

                // Each revision sets the key, except for revision 1, at which the store is empty.
                let request = RangeRequest { key: "k".into(), revision, ..Default::default() };
                let response = reader.range(&request).unwrap();
                assert!(revision <= response.header.unwrap().revision);
                assert_eq!(response.kvs.first().map_or(1, |pair| pair.mod_revision), revision);
            }
        });

        for _ in 0..3_000 {
            let put = PutRequest { key: "k".into(), ..Default::default() };
            Command::Put(put).apply(&mut store, ReplyMode::NoReply);
        }
        done.store(true, Ordering::Relaxed);
        watching.join().unwrap();
    });
}

/// Opens and checks one view after another until `done` is set. Returns the number of reads.
fn check_views_until(reader: &Reader, done: &AtomicBool) -> usize {
    let mut reads = 0;
    let mut last = 0;

    // Read at least once, in case the writer finished before this thread started.
    while reads == 0 || !done.load(Ordering::Relaxed) {
        let view = reader.view();
        assert!(last <= view.revision(), "revisions do not fall");
        last = view.revision();

        let first = view.range(&all(0)).unwrap();
        assert_uniform(&first, view.revision());
        thread::yield_now();
        assert_eq!(view.range(&all(0)).unwrap(), first, "a view does not change");

        let oldest = view.status().compacted.max(1);
        assert!(view.range(&all(oldest)).is_ok(), "history stays while a view needs it");
        reads += 1;
    }
    reads
}

/// Checks that a response has either no keys, or all keys as one transaction has set them.
fn assert_uniform(response: &RangeResponse, revision: i64) {
    assert_eq!(response.header.as_ref().unwrap().revision, revision);
    assert_eq!(response.count, i64::try_from(response.kvs.len()).unwrap());

    if let Some(first) = response.kvs.first() {
        assert_eq!(response.kvs.len(), KEYS);
        assert!(response.kvs.iter().all(|pair| pair.value == first.value));
        assert!(response.kvs.iter().all(|pair| pair.mod_revision == first.mod_revision));
        assert!(first.mod_revision <= revision);
    }
}

/// Returns a write of all keys. In some rounds, a deletion of all keys or a compaction follows.
fn commands(round: usize) -> Vec<Command> {
    let value = Bytes::from(round.to_string());
    let put = |number: usize| {
        let key = Bytes::from(format!("{number:04}"));
        let put = PutRequest { key, value: value.clone(), ..Default::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    let puts = TxnRequest { success: (0..KEYS).map(put).collect(), ..Default::default() };
    let mut commands = vec![Command::Txn(puts)];

    if round.is_multiple_of(3) {
        let key = Bytes::from_static(b"\0");
        let range_end = Bytes::from_static(b"\0");
        commands.push(Command::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }));
    }

    if round.is_multiple_of(2) {
        let revision = i64::try_from(round).unwrap();
        commands.push(Command::Compact(CompactionRequest {
            revision,
            physical: round.is_multiple_of(8),
        }));
    }
    commands
}

fn all(revision: i64) -> RangeRequest {
    let key = Bytes::from_static(b"\0");
    let range_end = Bytes::from_static(b"\0");
    RangeRequest { key, range_end, revision, ..Default::default() }
}

const KEYS: usize = 500;
const ROUNDS: usize = 60;
