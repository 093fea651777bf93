//! Tests that watchers return every change once, in order.

use bytes::Bytes;
use quorate_store::{Error, Event, Watcher};

use crate::fixture::{Fixture, delete, op, put, txn};

fn watch(fixture: &Fixture, key: &'static str, range_end: &'static str, revision: i64) -> Watcher {
    let bytes = |text: &'static str| Bytes::from_static(text.as_bytes());
    fixture.reader.watch(bytes(key), bytes(range_end), revision)
}

/// Reads all events in batches of `limit`, formatted as `3 a=1` or `4 a gone`.
fn all(watcher: &mut Watcher, limit: usize) -> Vec<String> {
    let mut lines = Vec::new();
    loop {
        let changes = watcher.next(limit).unwrap();
        assert!(changes.events.len() <= limit);
        lines.extend(changes.events.iter().map(line));
        if changes.through.is_some() {
            return lines;
        }
    }
}

fn line(event: &Event) -> String {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    match event {
        Event::Put(pair) => {
            format!("{} {}={}", pair.mod_revision, text(&pair.key), text(&pair.value))
        }
        Event::Delete { key, revision } => format!("{revision} {} gone", text(key)),
    }
}

#[test]
fn changes_come_in_order_once_and_as_they_happen() {
    let mut fixture = Fixture::with(&[("b", "1"), ("a", "1"), ("b", "2")]);
    let mut watcher = watch(&fixture, "\0", "\0", 1);
    assert_eq!(all(&mut watcher, 10), ["2 b=1", "3 a=1", "4 b=2"]);
    assert_eq!(watcher.next(10).unwrap().through, Some(4));
    fixture.delete("b", "");
    fixture.put("c", "1");
    assert_eq!(all(&mut watcher, 10), ["5 b gone", "6 c=1"]);
    assert_eq!(all(&mut watcher, 10), [""; 0]);
}

/// The order is the same from the tree and from the journal, for any batch size.
#[test]
fn the_changes_of_one_transaction_keep_their_order() {
    let script = |fixture: &mut Fixture| {
        fixture.put("b", "0");
        let ops = vec![op(put("c", "1")), op(delete("b", "")), op(put("a", "1"))];
        fixture.txn(txn(ops)).unwrap();
        fixture.delete("\0", "\0");
    };
    let expected = ["2 b=0", "3 c=1", "3 b gone", "3 a=1", "4 a gone", "4 c gone"];
    for limit in 1..8 {
        let mut fixture = Fixture::new();
        script(&mut fixture);
        assert_eq!(all(&mut watch(&fixture, "\0", "\0", 1), limit), expected);
        let mut fixture = Fixture::with(&[]);
        let mut watcher = watch(&fixture, "\0", "\0", 2);
        script(&mut fixture);
        assert_eq!(all(&mut watcher, limit), expected);
    }
}

#[test]
fn only_the_keys_of_the_range_are_shown() {
    let mut fixture = Fixture::with(&[("a", "1"), ("b/1", "1"), ("b/2", "1"), ("c", "1")]);
    let mut prefix = watch(&fixture, "b/", "b0", 1);
    let mut one = watch(&fixture, "b/2", "", 1);
    let mut none = watch(&fixture, "c", "b", 1);
    assert_eq!(all(&mut prefix, 1), ["3 b/1=1", "4 b/2=1"]);
    fixture.delete("a", "c");
    assert_eq!(all(&mut prefix, 1), ["6 b/1 gone", "6 b/2 gone"]);
    assert_eq!(all(&mut one, 1), ["4 b/2=1", "6 b/2 gone"]);
    assert_eq!(all(&mut none, 1), [""; 0]);
}

#[test]
fn a_watcher_may_start_at_a_future_revision() {
    let mut fixture = Fixture::with(&[("a", "1")]);
    let mut watcher = watch(&fixture, "a", "", 4);
    assert_eq!(all(&mut watcher, 10), [""; 0]);
    fixture.put("a", "2");
    assert_eq!(all(&mut watcher, 10), [""; 0]);
    fixture.put("a", "3");
    assert_eq!(all(&mut watcher, 10), ["4 a=3"]);
}

#[test]
fn a_watcher_behind_a_compaction_fails() {
    let mut fixture = Fixture::with(&[("a", "1"), ("a", "2"), ("b", "1")]);
    fixture.delete("b", "");
    let mut slow = watch(&fixture, "\0", "\0", 2);
    assert_eq!(slow.next(1).unwrap().events.len(), 1);
    let mut keen = watch(&fixture, "\0", "\0", 5);
    fixture.compact(5).unwrap();
    assert_eq!(slow.next(1), Err(Error::Compacted));
    assert_eq!(all(&mut keen, 10), ["5 b gone"], "changes at the compacted revision remain");
    assert_eq!(watch(&fixture, "\0", "\0", 4).next(1), Err(Error::Compacted));
    fixture.put("a", "3");
    assert_eq!(all(&mut keen, 10), ["6 a=3"]);
}

/// A search releases the lock periodically, and must be able to resume within a key's history.
#[test]
fn long_histories_are_shown_whole() {
    let mut fixture = Fixture::new();
    for number in 0..1_000 {
        fixture.put(&format!("k{:03}", number % 300), "v");
        fixture.put("hot", "v");
    }
    for limit in [1, 7, 128, 5_000] {
        let mut watcher = watch(&fixture, "\0", "\0", 1);
        let lines = all(&mut watcher, limit);
        let revisions: Vec<i64> =
            lines.iter().map(|line| line.split(' ').next().unwrap().parse().unwrap()).collect();
        assert_eq!(revisions, (2..=2_001).collect::<Vec<_>>(), "{limit} at a time");
    }
}
