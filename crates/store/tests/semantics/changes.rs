//! Tests that watchers return every change once, in order.

use bytes::Bytes;
use quorate_store::{Error, Event, Follower};

use super::bench::{Bench, delete, op, put, txn};

fn follow(bench: &Bench, key: &'static str, range_end: &'static str, revision: i64) -> Follower {
    let bytes = |text: &'static str| Bytes::from_static(text.as_bytes());
    bench.reader.follow(bytes(key), bytes(range_end), revision)
}

/// Reads all events in batches of `limit`, formatted as `3 a=1` or `4 a gone`.
fn all(follower: &mut Follower, most: usize) -> Vec<String> {
    let mut lines = Vec::new();
    loop {
        let changes = follower.next(most).unwrap();
        assert!(changes.events.len() <= most);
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
    let mut bench = Bench::with(&[("b", "1"), ("a", "1"), ("b", "2")]);
    let mut follower = follow(&bench, "\0", "\0", 1);
    assert_eq!(all(&mut follower, 10), ["2 b=1", "3 a=1", "4 b=2"]);
    assert_eq!(follower.next(10).unwrap().through, Some(4));
    bench.delete("b", "");
    bench.put("c", "1");
    assert_eq!(all(&mut follower, 10), ["5 b gone", "6 c=1"]);
    assert_eq!(all(&mut follower, 10), [""; 0]);
}

/// The order is the same from the tree and from the journal, for any batch size.
#[test]
fn the_changes_of_one_transaction_keep_their_order() {
    let script = |bench: &mut Bench| {
        bench.put("b", "0");
        let ops = vec![op(put("c", "1")), op(delete("b", "")), op(put("a", "1"))];
        bench.txn(txn(ops)).unwrap();
        bench.delete("\0", "\0");
    };
    let expected = ["2 b=0", "3 c=1", "3 b gone", "3 a=1", "4 a gone", "4 c gone"];
    for most in 1..8 {
        let mut bench = Bench::new();
        script(&mut bench);
        assert_eq!(all(&mut follow(&bench, "\0", "\0", 1), most), expected);
        let mut bench = Bench::with(&[]);
        let mut follower = follow(&bench, "\0", "\0", 2);
        script(&mut bench);
        assert_eq!(all(&mut follower, most), expected);
    }
}

#[test]
fn only_the_keys_of_the_range_are_shown() {
    let mut bench = Bench::with(&[("a", "1"), ("b/1", "1"), ("b/2", "1"), ("c", "1")]);
    let mut prefix = follow(&bench, "b/", "b0", 1);
    let mut one = follow(&bench, "b/2", "", 1);
    let mut none = follow(&bench, "c", "b", 1);
    assert_eq!(all(&mut prefix, 1), ["3 b/1=1", "4 b/2=1"]);
    bench.delete("a", "c");
    assert_eq!(all(&mut prefix, 1), ["6 b/1 gone", "6 b/2 gone"]);
    assert_eq!(all(&mut one, 1), ["4 b/2=1", "6 b/2 gone"]);
    assert_eq!(all(&mut none, 1), [""; 0]);
}

#[test]
fn a_follower_may_begin_later_than_now() {
    let mut bench = Bench::with(&[("a", "1")]);
    let mut follower = follow(&bench, "a", "", 4);
    assert_eq!(all(&mut follower, 10), [""; 0]);
    bench.put("a", "2");
    assert_eq!(all(&mut follower, 10), [""; 0]);
    bench.put("a", "3");
    assert_eq!(all(&mut follower, 10), ["4 a=3"]);
}

#[test]
fn what_is_compacted_is_missed_and_that_is_said() {
    let mut bench = Bench::with(&[("a", "1"), ("a", "2"), ("b", "1")]);
    bench.delete("b", "");
    let mut slow = follow(&bench, "\0", "\0", 2);
    assert_eq!(slow.next(1).unwrap().events.len(), 1);
    let mut keen = follow(&bench, "\0", "\0", 5);
    bench.compact(5).unwrap();
    assert_eq!(slow.next(1), Err(Error::Compacted));
    assert_eq!(all(&mut keen, 10), ["5 b gone"], "changes at the compacted revision remain");
    assert_eq!(follow(&bench, "\0", "\0", 4).next(1), Err(Error::Compacted));
    bench.put("a", "3");
    assert_eq!(all(&mut keen, 10), ["6 a=3"]);
}

/// A search releases the lock periodically, and must be able to resume within a key's history.
#[test]
fn long_histories_are_shown_whole() {
    let mut bench = Bench::new();
    for number in 0..1_000 {
        bench.put(&format!("k{:03}", number % 300), "v");
        bench.put("hot", "v");
    }
    for most in [1, 7, 128, 5_000] {
        let mut follower = follow(&bench, "\0", "\0", 1);
        let lines = all(&mut follower, most);
        let revisions: Vec<i64> =
            lines.iter().map(|line| line.split(' ').next().unwrap().parse().unwrap()).collect();
        assert_eq!(revisions, (2..=2_001).collect::<Vec<_>>(), "{most} at a time");
    }
}
