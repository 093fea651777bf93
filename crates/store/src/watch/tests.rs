//! Which of the two ways leads to an answer; what is in it, `tests/model.rs` and
//! `tests/semantics/changes.rs` say.

use quorate_proto::etcdserverpb::PutRequest;

use super::*;
use crate::{Command, ReplyMode, Store};

fn put(store: &mut Store, key: &str) {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let put = PutRequest { key, value: "v".into(), ..PutRequest::default() };
    store.apply(&Command::Put(put).encode(), ReplyMode::NoReply);
}

fn watch_all(store: &Store, revision: i64) -> Watcher {
    let all = Bytes::from_static(b"\0");
    store.reader().watch(all.clone(), all, revision)
}

/// Returns whether the journal contains all changes at and after `revision`.
fn reaches(watcher: &Watcher, revision: i64) -> bool {
    let versions = watcher.shared.read();
    let end = Position::start_of(versions.status.revision + 1);
    let all = Span::new(b"\0", b"\0");
    versions.journal.find(&all, Position::start_of(revision)..end, 1).is_some()
}

fn length(watcher: &Watcher) -> usize {
    watcher.shared.read().journal.versions.len()
}

#[test]
fn the_journal_is_empty_without_watchers() {
    let mut store = Store::new();
    put(&mut store, "a");
    let one = watch_all(&store, 1);
    let other = watch_all(&store, 1);
    assert_eq!(length(&one), 0);
    put(&mut store, "b");
    put(&mut store, "c");
    drop(other);
    assert_eq!(length(&one), 2);
    drop(one);
    put(&mut store, "d");
    let late = watch_all(&store, 1);
    assert_eq!(length(&late), 0, "dropping the last watcher clears the journal");
}

/// A command may have written part of the next revision when a watcher is created.
#[test]
fn the_journal_reaches_back_to_the_revision_after_the_next() {
    let mut store = Store::new();
    put(&mut store, "a");
    let watcher = watch_all(&store, 1);
    put(&mut store, "b");
    put(&mut store, "c");
    let current = store.status().revision;
    assert!(!reaches(&watcher, current - 1));
    assert!(reaches(&watcher, current));
    assert!(reaches(&watcher, current + 5), "no future change can be missing");
}

#[test]
fn a_watcher_behind_the_bounded_journal_searches_the_tree() {
    let mut store = Store::new();
    let mut watcher = watch_all(&store, 1);
    let count = JOURNAL_LENGTH_MAX + 100;
    for number in 0..count {
        put(&mut store, &format!("{number:05}"));
    }
    assert_eq!(length(&watcher), JOURNAL_LENGTH_MAX);
    assert!(!reaches(&watcher, 50));
    let changes = watcher.next(usize::MAX).unwrap();
    let revisions: Vec<_> = changes.events.iter().map(Event::revision).collect();
    let last = 1 + i64::try_from(count).unwrap();
    assert_eq!(revisions, (2..=last).collect::<Vec<_>>());
    assert_eq!(changes.through, Some(last));
}

#[test]
fn the_bytes_of_the_journal_are_bounded() {
    let mut store = Store::new();
    let watcher = watch_all(&store, 1);
    let value = Bytes::from(vec![7; 1 << 20]);
    for number in 0..20_u8 {
        let key = Bytes::copy_from_slice(&[number]);
        let put = PutRequest { key, value: value.clone(), ..PutRequest::default() };
        store.apply(&Command::Put(put).encode(), ReplyMode::NoReply);
    }
    assert_eq!(length(&watcher), 7, "eight versions exceed the limit");
    assert!(watcher.shared.read().journal.bytes <= JOURNAL_BYTES_MAX);
}

#[test]
fn a_restore_begins_a_new_journal() {
    let mut other = Store::new();
    for key in ["a", "b", "c"] {
        put(&mut other, key);
    }
    let mut bytes = Vec::new();
    other.snapshot().write_to(&mut bytes).unwrap();
    let mut store = Store::new();
    let mut watcher = watch_all(&store, 1);
    put(&mut store, "x");
    store.restore(&mut &bytes[..]).unwrap();
    assert_eq!(length(&watcher), 0);
    let events = watcher.next(10).unwrap().events;
    let Some(Event::Put(first)) = events.first() else { panic!("there are changes") };
    assert_eq!((first.key.as_ref(), events.len()), (&b"a"[..], 3), "the restored history");
}
