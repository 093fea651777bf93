//! Tests that watchers return every change once, in order.

use std::task::Waker;

use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::mvccpb::KeyValue;
use quorate_store::{
    Event, Notification, Store, WatchError, WatchLimits, WatchStatus, WatchStep, WatchStream,
};

use crate::fixture::{Fixture, delete, next, op, put, read_events, txn, watcher};

const NOTHING: [&str; 0] = [];

/// Returns a store that sends one revision at a time.
fn limited(recent_bytes_max: usize, turn_events_max: usize) -> Fixture {
    let limits = WatchLimits { batch_bytes_max: 1, recent_bytes_max, turn_events_max };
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
    let word = |event: Event| {
        let sign = if event.is_delete() { '-' } else { '+' };
        format!(" {sign}{}{}", event.key().escape_ascii(), event.revision())
    };
    match notification {
        Notification::Events { id, events, .. } => {
            format!("{id}:{}", events.map(word).collect::<String>())
        }
        Notification::Progress { id, revision } => format!("{}: at {revision}", id.unwrap_or(-1)),
        Notification::Compacted { id, compacted } => format!("{id}: compacted {compacted}"),
    }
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
    let mut streams = [("b/", "b0"), ("b/2", ""), ("b", ""), ("c", "e"), ("f", "\0")]
        .map(|(key, end)| open(&fixture, &[watcher(key, end, 0)]));
    for (key, woken) in [("a", 0), ("b/1", 1), ("b/2", 2), ("d", 1), ("e", 0), ("z", 1)] {
        streams.iter_mut().for_each(|stream| drop(all(&fixture, stream)));
        fixture.put(key, "");
        assert_eq!(fixture.reader.dispatch().woken, woken, "{key}");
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
    let mut fixture = limited(1, 10);
    for _ in 0..3 {
        fixture.put("a", "");
    }
    let mut stream = open(&fixture, &[watcher("a", "", 2), watcher("b", "", 0)]);
    stream.request_progress();
    assert_eq!(line(next(&fixture.reader, &mut stream).unwrap()), "0: +a2");
    let status = fixture.reader.watch_status();
    assert_eq!((status.watchers, status.slow_watchers, status.revisions_behind), (2, 1, 2));
    fixture.put("b", "");
    assert_eq!(all(&fixture, &mut stream), ["0: +a3", "1: +b5", "0: +a4", "-1: at 5"]);
}

#[test]
fn a_reused_id_receives_nothing_that_its_predecessor_has_read() {
    for steps in 1..20 {
        let mut fixture = limited(1, 2);
        for keys in [["a", "a1", "c", "a2", "a3"], ["b", "c", "a", "c1", "c2"]] {
            fixture.txn(txn(keys.map(|key| op(put(key, ""))).to_vec())).unwrap();
        }
        let request = |key, end| WatchCreateRequest { watch_id: 7, ..watcher(key, end, 1) };
        let mut stream = open(&fixture, &[request("a", "b")]);
        (0..steps).for_each(|_| drop(stream.step(Waker::noop())));
        assert_eq!(stream.create(&request("b", "")), Err(WatchError::DuplicateId));
        assert!(stream.cancel(7) && !stream.cancel(7));
        stream.create(&request("b", "")).unwrap();
        assert_eq!(all(&fixture, &mut stream), ["7: +b3"]);
    }
}

/// The recent changes have no room here, and the dispatch follows the compaction.
#[test]
fn an_idle_watcher_survives_any_burst_and_compaction() {
    let mut fixture = limited(1, 10);
    let mut stream = open(&fixture, &[watcher("a", "", 0)]);
    for _ in 0..100 {
        let revision = fixture.put("b", "");
        fixture.compact(revision).unwrap();
    }
    fixture.put("a", "");
    assert_eq!(all(&fixture, &mut stream), ["0: +a102"]);
}

#[test]
fn a_watcher_that_is_created_during_a_dispatch_misses_nothing() {
    for steps in 0..12 {
        let mut fixture = limited(10_000, 1);
        let mut first = open(&fixture, &vec![watcher("a", "z", 0); 5]);
        fixture.txn(txn(["a", "b", "c"].map(|key| op(put(key, ""))).to_vec())).unwrap();
        fixture.put("a", "");
        (0..steps).for_each(|_| _ = fixture.reader.dispatch());
        let mut second = open(&fixture, &[watcher("a", "", 2), watcher("a", "", 0)]);
        second.request_progress();
        let mut lines = Vec::new();
        loop {
            match second.step(Waker::noop()) {
                WatchStep::Send(notification) => lines.push(line(notification)),
                WatchStep::Again => {}
                WatchStep::Idle => break,
            }
        }
        assert_eq!(lines, ["0: +a2", "0: +a3", "-1: at 3"]);
        assert_eq!(all(&fixture, &mut first).len(), 10);
    }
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
        let events = read_events(&fixture.reader, &mut open(&fixture, &[watcher("k", "k02", 1)]));
        let expected = (0..1_000).filter(|number| number % 300 < 20).map(|number| 2 + 2 * number);
        assert!(events.into_iter().map(|event| event.kv.unwrap().mod_revision).eq(expected));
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
    for (key, slow_watchers) in [("a", 0), ("b", 1)] {
        fixture.put(key, &"x".repeat(600));
        fixture.reader.dispatch();
        assert_eq!(fixture.reader.watch_status().slow_watchers, slow_watchers);
    }
    assert_eq!(all(&fixture, &mut stream), ["0: +a2", "0: +b3"]);
    assert_eq!(fixture.reader.watch_status().slow_watchers, 0);
}

#[test]
fn an_empty_range_and_a_negative_revision_are_rejected() {
    let fixture = Fixture::new();
    let mut stream = open(&fixture, &[watcher("a", "b", 0), watcher("c", "", 0)]);
    assert_eq!(stream.create(&watcher("b", "b", 0)), Err(WatchError::EmptyRange));
    assert_eq!(stream.create(&watcher("b", "a", 0)), Err(WatchError::EmptyRange));
    assert_eq!(stream.create(&watcher("a", "", -1)), Err(WatchError::NegativeRevision));
    let ranges = stream.select(|(id, key, end)| Some((id, [key, end].join(&b'-'))));
    assert_eq!(ranges, [(0, b"a-b".to_vec()), (1, b"c-".to_vec())]);
    assert!(fixture.store.is_watched());
}

#[test]
fn filters_omit_puts_or_deletes() {
    let mut fixture = Fixture::new();
    let requests = [FilterType::Noput, FilterType::Nodelete]
        .map(|filter| WatchCreateRequest { filters: vec![filter.into()], ..watcher("a", "", 0) });
    let mut stream = open(&fixture, &requests);
    fixture.put("a", "");
    fixture.delete("a", "");
    assert_eq!(all(&fixture, &mut stream), ["0: -a3", "1: +a2"]);
}

#[test]
fn an_event_has_its_pair_and_on_request_the_previous_one() {
    let mut fixture = Fixture::with(&[("a", "1")]);
    fixture.grant(300, 10).unwrap();
    let request = WatchCreateRequest { prev_kv: true, ..watcher("a", "", 3) };
    let mut live = open(&fixture, std::slice::from_ref(&request));
    let mut plain = open(&fixture, &[watcher("a", "", 3)]);
    fixture.attach("a", 300);
    fixture.delete("a", "");
    fixture.put("a", &"large".repeat(1_000));
    let mut events = read_events(&fixture.reader, &mut live);
    let at = |revision| fixture.get_at("a", revision).unwrap();
    let deleted = KeyValue { key: "a".into(), mod_revision: 4, ..KeyValue::default() };
    let pairs = events.iter().map(|event| (event.r#type, event.kv.clone(), event.prev_kv.clone()));
    assert_eq!(
        Vec::from_iter(pairs),
        [(0, at(3), at(2)), (1, Some(deleted), at(3)), (0, at(5), None)]
    );
    let without_previous = read_events(&fixture.reader, &mut plain);
    drop((live, plain));
    assert_eq!(read_events(&fixture.reader, &mut open(&fixture, &[request])), events);
    events.iter_mut().for_each(|event| event.prev_kv = None);
    assert_eq!(without_previous, events);
}

#[test]
fn only_a_watcher_that_loses_a_previous_pair_ends_at_the_compacted_revision() {
    let mut fixture = Fixture::with(&[("a", "1")]);
    fixture.txn(txn(vec![op(put("a", "2")), op(put("b", "1"))])).unwrap();
    fixture.put("b", "2");
    let request = |key| WatchCreateRequest { prev_kv: true, ..watcher(key, "", 3) };
    let mut stream = open(&fixture, &[request("a"), request("b")]);
    fixture.compact(3).unwrap();
    stream.create(&request("a")).unwrap();
    assert_eq!(all(&fixture, &mut stream), ["0: compacted 3", "1: +b3 +b4", "2: +a3"]);
}

#[test]
fn a_notification_has_as_many_revisions_as_fit() {
    let size = usize::try_from(Fixture::with(&[("a", "")]).store.status().bytes).unwrap();
    let limits = WatchLimits { batch_bytes_max: 3 * size, ..WatchLimits::STANDARD };
    let mut fixture = Fixture::of(Store::new().with_watch_limits(limits));
    let mut stream = open(&fixture, &[watcher("", "\0", 0)]);
    for key in ["a", "b", "c", "d", "e"] {
        fixture.put(key, "");
    }
    fixture.delete("a", "c");
    assert_eq!(all(&fixture, &mut stream), ["0: +a2 +b3 +c4", "0: +d5 +e6", "0: -a7 -b7"]);
}

#[test]
fn the_length_of_a_notification_counts_only_its_unread_events() {
    let fixture = Fixture::with(&[("a", "1"), ("a", "2"), ("a", "3")]);
    let mut stream = open(&fixture, &[watcher("a", "", 1)]);
    let Some(Notification::Events { mut events, .. }) = next(&fixture.reader, &mut stream) else {
        panic!("events")
    };

    for unread in [2, 1, 0] {
        events.next().unwrap();
        assert_eq!(events.len(), unread);
    }
}

#[test]
fn a_long_turn_ends_between_revisions() {
    let mut fixture = Fixture::new();
    let mut stream = open(&fixture, &[watcher("a", "z", 0)]);
    for _ in 0..400 {
        fixture.txn(txn(["b", "c", "d"].map(|key| op(put(key, ""))).to_vec())).unwrap();
    }
    let Some(Notification::Events { revision, events, .. }) = next(&fixture.reader, &mut stream)
    else {
        panic!("events")
    };
    assert_eq!((revision, events.len()), (1 + 1_023 / 3, 1_023));
}

#[test]
fn the_watchers_of_a_large_revision_share_it() {
    let mut fixture = Fixture::new();
    let key = |number: usize| format!("k{number:05}");
    for number in 0..8_000 {
        fixture.put(&key(number), "value");
    }
    let request = |keys: &std::ops::Range<_>| WatchCreateRequest {
        prev_kv: true,
        ..watcher(&key(keys.start), &key(keys.end), 8_002)
    };
    let ranges = [0..8_000, 1_000..7_001, 4_000..4_100, 7_990..8_000];
    let mut streams = ranges.each_ref().map(|keys| open(&fixture, &[request(keys)]));
    let mut sharing = open(&fixture, &[request(&ranges[0])]);
    fixture.delete("k", "l");
    let Some(Notification::Events { events, .. }) = next(&fixture.reader, &mut sharing) else {
        panic!("events")
    };
    assert!(events.bytes() < 1_000 * size_of::<Event>(), "{} bytes", events.bytes());
    let revision = fixture.put("z", "");
    fixture.compact(revision).unwrap();
    for (stream, keys) in streams.iter_mut().zip(ranges) {
        let pairs = read_events(&fixture.reader, stream).into_iter().map(|event| event.prev_kv);
        assert!(pairs.map(|pair| pair.unwrap().key).eq(keys.map(key)));
    }
    drop((streams, sharing));
    while fixture.store.free_compacted() {}
    assert_eq!(events.filter(|event| event.to_proto().prev_kv.is_some()).count(), 8_000);
}

#[test]
fn each_progress_request_is_answered_unless_the_stream_had_no_watcher() {
    let fixture = Fixture::new();
    let mut stream = fixture.reader.watch();
    stream.request_progress();
    stream.create(&watcher("a", "", 1)).unwrap();
    assert_eq!(all(&fixture, &mut stream), NOTHING);
    (0..3).for_each(|_| stream.request_progress());
    assert_eq!(all(&fixture, &mut stream), ["-1: at 1"; 3]);
    assert!(stream.periodic_progress().is_empty(), "the watcher did not request it");
}

#[test]
fn a_new_watcher_returns_its_events_before_a_queued_progress() {
    let mut fixture = limited(10_000, 10);
    let mut stream = open(&fixture, &[watcher("a", "", 0)]);
    fixture.put("a", "");
    stream.request_progress();
    assert_eq!(line(next(&fixture.reader, &mut stream).unwrap()), "0: +a2");
    stream.create(&watcher("a", "", 2)).unwrap();
    assert_eq!(all(&fixture, &mut stream), ["1: +a2", "-1: at 2"]);
}

#[test]
fn the_status_covers_all_streams() {
    let mut fixture = Fixture::new();
    let mut first = open(&fixture, &[watcher("a", "", 0), watcher("b", "", 0)]);
    let second = open(&fixture, &[watcher("a", "", 0)]);
    for key in ["b", "a", "a", "b"] {
        fixture.put(key, "");
    }
    all(&fixture, &mut first);
    let idle = WatchStatus { events_sent: 4, ..WatchStatus::default() };
    let status = WatchStatus { streams: 2, watchers: 3, revisions_behind: 3, ..idle };
    assert_eq!(fixture.reader.watch_status(), status);
    drop((first, second));
    assert_eq!(fixture.reader.watch_status(), idle);
}

#[test]
fn a_stream_reports_the_memory_of_its_watchers() {
    let requests = [watcher("a", "", 0), watcher(&"k".repeat(1_000), &"z".repeat(500), 0)];
    let [small, large] = requests.each_ref().map(WatchStream::watcher_bytes);
    assert_eq!(large - small, 1_499);
    let mut stream = open(&Fixture::new(), &requests);
    assert_eq!(stream.bytes(), small + large);
    stream.cancel(0);
    assert_eq!(stream.bytes(), large);
}
