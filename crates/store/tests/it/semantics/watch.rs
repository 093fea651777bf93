//! Tests that watchers return every change once, in order.

use std::task::Waker;

use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_store::{
    Event, Notification, Search, Store, WatchError, WatchLimits, WatchStep, WatchStream,
};

use crate::fixture::{Fixture, delete, next, op, put, read_events, txn, watcher};

const NOTHING: [&str; 0] = [];

/// Returns a store that sends one revision at a time.
fn limited(recent_bytes_max: usize, search_events_max: usize) -> Fixture {
    let limits = WatchLimits {
        batch_bytes_max: 1,
        watchers_bytes_max: 5000,
        recent_bytes_max,
        search_events_max,
    };
    Fixture::of(Store::new().with_watch_limits(limits))
}

fn open(fixture: &Fixture, requests: &[WatchCreateRequest]) -> WatchStream {
    let mut stream = fixture.reader.watch();
    for request in requests {
        stream.create(request).unwrap();
    }
    stream
}

fn all(fixture: &Fixture, stream: &mut WatchStream) -> Vec<String> {
    std::iter::from_fn(|| next(&fixture.reader, stream)).map(line).collect()
}

/// Formats events as `0: +a3 -b3`, with the watcher's id, and each key and revision.
fn line(notification: Notification) -> String {
    let word = |event: &Event| {
        let sign = if event.is_delete() { '-' } else { '+' };
        format!(" {sign}{}{}", event.key().escape_ascii(), event.revision())
    };
    match notification {
        Notification::Events { id, events, .. } => {
            format!("{id}:{}", events.iter().map(word).collect::<String>())
        }
        Notification::Progress { id, revision } => format!("{}: at {revision}", id.unwrap_or(-1)),
        Notification::Compacted { id, compacted } => format!("{id}: compacted {compacted}"),
    }
}

fn begin_search(stream: &mut WatchStream) -> Search {
    assert!(matches!(stream.step(Waker::noop()), WatchStep::Again));
    let WatchStep::Search(search) = stream.step(Waker::noop()) else { panic!("a search") };
    search
}

#[test]
fn revisions_are_whole_and_ordered_under_any_limits() {
    for limit in 1..8 {
        let mut fixture = limited(limit * limit * 10, limit);
        let mut live = open(&fixture, &[watcher("", "\0", 0)]);
        fixture.put("b", "0");
        fixture.txn(txn(vec![op(put("c", "1")), op(delete("b", "")), op(put("a", "1"))])).unwrap();
        fixture.delete("\0", "\0");
        let expected = ["0: +b2", "0: +c3 -b3 +a3", "0: -a4 -c4"];
        assert_eq!(all(&fixture, &mut live), expected);
        assert_eq!(all(&fixture, &mut open(&fixture, &[watcher("", "\0", 1)])), expected);
    }
}

#[test]
fn a_change_wakes_only_its_watchers() {
    let mut fixture = Fixture::new();
    let mut streams = [("b/", "b0"), ("b/2", ""), ("b", ""), ("c", "e")]
        .map(|(key, end)| open(&fixture, &[watcher(key, end, 0)]));
    for (key, woken) in [("a", 0), ("b/1", 1), ("b/2", 2), ("d", 1), ("e", 0)] {
        streams.iter_mut().for_each(|stream| drop(all(&fixture, stream)));
        fixture.put(key, "");
        assert_eq!(fixture.reader.dispatch(), woken, "{key}");
    }
    drop(streams);
    assert!(!fixture.store.is_watched());
}

#[test]
fn a_future_watcher_is_silent_until_its_revision() {
    let mut fixture = Fixture::new();
    let request = WatchCreateRequest { progress_notify: true, ..watcher("a", "", 4) };
    let mut stream = open(&fixture, &[request]);
    fixture.put("a", "");
    stream.request_progress();
    assert!(stream.periodic_progress().is_empty());
    assert_eq!(all(&fixture, &mut stream), NOTHING);
    fixture.put("a", "");
    fixture.put("a", "");
    assert!(stream.periodic_progress().is_empty(), "the event comes first");
    assert_eq!(all(&fixture, &mut stream), ["0: +a4"]);
    assert!(stream.periodic_progress().is_empty(), "the watcher was not idle");
    assert_eq!(line(stream.periodic_progress().remove(0)), "0: at 4");
}

#[test]
fn a_dropped_progress_request_does_not_drop_a_later_one() {
    let mut fixture = Fixture::new();
    let mut stream = open(&fixture, &[watcher("a", "", 0), watcher("b", "", 3)]);
    fixture.put("a", "");
    stream.request_progress();
    assert_eq!(line(next(&fixture.reader, &mut stream).unwrap()), "0: +a2");
    fixture.put("c", "");
    stream.request_progress();
    assert_eq!(all(&fixture, &mut stream), ["-1: at 3"]);
}

#[test]
fn progress_separates_earlier_and_later_events() {
    let mut fixture = limited(10_000, 10);
    let mut stream = open(&fixture, &[watcher("a", "", 0), watcher("b", "", 0)]);
    for key in ["a", "a", "b"] {
        fixture.put(key, "");
    }
    stream.request_progress();
    assert_eq!(line(next(&fixture.reader, &mut stream).unwrap()), "0: +a2");
    fixture.put("a", "");
    assert_eq!(all(&fixture, &mut stream), ["0: +a3", "1: +b4", "-1: at 4", "0: +a5"]);
}

#[test]
fn a_replay_delays_the_progress_but_no_other_watcher() {
    let mut fixture = Fixture::with(&[("a", "")]);
    let mut stream = open(&fixture, &[watcher("a", "", 2), watcher("b", "", 0)]);
    stream.request_progress();
    let search = begin_search(&mut stream);
    fixture.put("b", "");
    assert_eq!(all(&fixture, &mut stream), ["1: +b3"]);
    let status = fixture.reader.watch_status();
    assert_eq!((status.watchers, status.slow_watchers, status.revisions_behind), (2, 1, 2));
    stream.on_searched(search.run());
    assert_eq!(all(&fixture, &mut stream), ["0: +a2", "-1: at 3"]);
}

#[test]
fn a_reused_id_does_not_receive_the_search_of_its_predecessor() {
    let fixture = Fixture::with(&[("a", ""), ("b", "")]);
    let request = |key| WatchCreateRequest { watch_id: 7, ..watcher(key, "", 1) };
    let mut stream = open(&fixture, &[request("a")]);
    let search = begin_search(&mut stream);
    assert_eq!(stream.create(&request("b")), Err(WatchError::DuplicateId));
    assert!(stream.cancel(7) && !stream.cancel(7));
    stream.create(&request("b")).unwrap();
    assert_eq!(all(&fixture, &mut stream), NOTHING);
    stream.on_searched(search.run());
    assert_eq!(all(&fixture, &mut stream), ["7: +b3"]);
}

#[test]
fn a_compaction_ends_only_the_watchers_that_need_its_history() {
    let mut fixture = Fixture::with(&[("a", "1"), ("a", "2")]);
    fixture.delete("a", "");
    let with_previous = WatchCreateRequest { prev_kv: true, ..watcher("a", "", 4) };
    let mut slow = open(&fixture, &[watcher("a", "", 3), watcher("a", "", 4), with_previous]);
    fixture.compact(4).unwrap();
    assert_eq!(all(&fixture, &mut slow), ["0: compacted 4", "1: -a4", "2: compacted 4"]);
    fixture.put("a", "3");
    fixture.put("a", "4");
    fixture.compact(6).unwrap();
    assert_eq!(all(&fixture, &mut slow), ["1: +a5 +a6"]);
    assert_eq!(all(&fixture, &mut open(&fixture, &[watcher("a", "", 5)])), ["0: compacted 6"]);
}

#[test]
fn a_watcher_receives_the_changes_in_a_snapshot() {
    let mut bytes = Vec::new();
    Fixture::with(&[("a", ""), ("b", "")]).store.snapshot().write_to(&mut bytes).unwrap();
    let mut fixture = Fixture::new();
    let mut stream = open(&fixture, &[watcher("", "\0", 0)]);
    fixture.put("a", "");
    fixture.store.restore(&mut &bytes[..]).unwrap();
    fixture.put("c", "");
    assert_eq!(all(&fixture, &mut stream), ["0: +a2 +b3 +c4"]);
}

#[test]
fn the_memory_of_watchers_is_limited() {
    let fixture = limited(1, 1);
    let request = watcher(&"k".repeat(2000), "", 0);
    let first = open(&fixture, std::slice::from_ref(&request));
    let mut second = fixture.reader.watch();
    assert_eq!(second.create(&request), Err(WatchError::TooManyWatchers));
    drop(first);
    assert_eq!(second.create(&request), Ok((0, 1)));
}

/// A search releases the lock periodically, and must be able to resume within a key's history.
#[test]
fn long_histories_are_shown_whole() {
    for limit in [1, 7, 128, 5_000] {
        let mut fixture = limited(1, limit);
        for number in 0..1_000 {
            fixture.put(&format!("k{:03}", number % 300), "v");
            fixture.put("hot", "v");
        }
        let events = read_events(&fixture.reader, &mut open(&fixture, &[watcher("", "\0", 1)]));
        assert!(events.into_iter().map(|event| event.kv.unwrap().mod_revision).eq(2..=2_001));
    }
}

#[test]
fn automatic_ids_skip_those_of_cancelled_and_existing_watchers() {
    let mut stream = Fixture::new().reader.watch();
    for expected in 0..3 {
        assert_eq!(stream.create(&watcher("a", "", 0)).unwrap().0, expected);
        assert!(stream.cancel(expected));
    }
    stream.create(&WatchCreateRequest { watch_id: 3, ..watcher("a", "", 0) }).unwrap();
    assert_eq!(stream.create(&watcher("a", "", 0)).unwrap().0, 4);
}

#[test]
fn large_values_evict_the_recent_events_and_cause_a_replay() {
    let mut fixture = limited(1000, 10);
    let mut stream = open(&fixture, &[watcher("", "\0", 0)]);
    assert!(!stream.is_replaying());
    for key in ["a", "b"] {
        fixture.put(key, &"x".repeat(600));
        fixture.reader.dispatch();
    }
    let search = begin_search(&mut stream);
    assert!(stream.is_replaying());
    stream.on_searched(search.run());
    assert_eq!(all(&fixture, &mut stream), ["0: +a2", "0: +b3"]);
    assert!(!stream.is_replaying());
}
