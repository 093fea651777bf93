//! Tests that watchers return every change once, in order.
//!
//! The tests compare notifications as text. `0: +a3 -b3` means that watcher 0 receives a put of `a`
//! and a deletion of `b`, both at revision 3. `-1: at 3` is the progress of the whole stream.

use std::task::Waker;

use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{self, KeyValue};
use quorate_store::{
    Event, Notification, Store, WatchError, WatchLimits, WatchStatus, WatchStep, WatchStream,
};

use crate::fixture::{Fixture, delete, next, op, put, read_events, txn, watcher};

const NOTHING: [&str; 0] = [];

/// The start revision of a watcher that receives only later changes.
const FROM_NOW: i64 = 0;

/// A size of the buffer of recent changes that is too small for a single change. Watchers must then
/// replay the changes from the history.
const NO_BUFFER: usize = 1;

/// A size of that buffer that suffices for all changes of a test.
const LARGE_BUFFER: usize = 10_000;

/// A limit on the changes in one turn of a watcher that is high enough for any whole revision in
/// these tests.
const LONG_TURN: usize = 10;

/// Returns a store that sends one revision at a time.
fn limited(recent_bytes_max: usize, turn_events_max: usize) -> Fixture {
    let limits = WatchLimits { batch_bytes_max: 1, recent_bytes_max, turn_events_max };
    Fixture::of(Store::new().with_watch_limits(limits))
}

/// Returns a stream with these watchers. Unless they have ids, they are numbered from 0.
fn open(fixture: &Fixture, requests: &[WatchCreateRequest]) -> WatchStream {
    let mut stream = fixture.reader.watch();
    for request in requests {
        stream.create(request).unwrap();
    }
    stream
}

/// Reads notifications until the stream is idle.
fn drain(fixture: &Fixture, stream: &mut WatchStream) -> Vec<String> {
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
        let mut live = open(&fixture, &[watcher("", "\0", FROM_NOW)]);

        fixture.put("b", "0");
        fixture.txn(txn(vec![op(put("c", "1")), op(delete("b", "")), op(put("a", "1"))])).unwrap();
        fixture.delete("\0", "\0");

        let expected = ["0: +b2", "0: +c3 -b3 +a3", "0: -a4 -c4"];
        assert_eq!(drain(&fixture, &mut live), expected);
        let mut replay = open(&fixture, &[watcher("", "\0", 1)]);
        assert_eq!(drain(&fixture, &mut replay), expected);
    }
}

#[test]
fn a_change_wakes_only_its_watchers() {
    let mut fixture = Fixture::new();
    let mut streams = [("b/", "b0"), ("b/2", ""), ("b", ""), ("c", "e"), ("f", "\0")]
        .map(|(key, end)| open(&fixture, &[watcher(key, end, FROM_NOW)]));

    for (key, woken) in [("a", 0), ("b/1", 1), ("b/2", 2), ("d", 1), ("e", 0), ("z", 1)] {
        // Only an idle stream waits to be woken.
        for stream in &mut streams {
            drain(&fixture, stream);
        }

        fixture.put(key, "");
        let dispatch = fixture.reader.dispatch();

        assert_eq!(dispatch.woken, woken, "{key}");
    }

    drop(streams);
    assert!(!fixture.store.is_watched());
}

#[test]
fn a_future_watcher_is_silent_until_its_revision() {
    let mut fixture = Fixture::new();
    let request = WatchCreateRequest { progress_notify: true, ..watcher("a", "", 4) };
    let mut stream = open(&fixture, &[request]);

    // At revision 2, the stream reports neither the event nor any progress.
    fixture.put("a", "");
    stream.request_progress();
    assert!(stream.periodic_progress().is_empty());
    assert_eq!(drain(&fixture, &mut stream), NOTHING);

    fixture.put("a", "");
    fixture.put("a", "");
    assert!(stream.periodic_progress().is_empty(), "the event comes first");
    assert_eq!(drain(&fixture, &mut stream), ["0: +a4"]);
    assert!(stream.periodic_progress().is_empty(), "the watcher was not idle");
    assert_eq!(line(stream.periodic_progress().remove(0)), "0: at 4");
}

/// The first request is dropped, because the watcher of `b` starts at a future revision.
#[test]
fn a_dropped_progress_request_does_not_drop_a_later_one() {
    let mut fixture = Fixture::new();
    let mut stream = open(&fixture, &[watcher("a", "", FROM_NOW), watcher("b", "", 3)]);
    fixture.put("a", "");

    stream.request_progress();
    assert_eq!(line(next(&fixture.reader, &mut stream).unwrap()), "0: +a2");

    fixture.put("c", "");
    stream.request_progress();
    assert_eq!(drain(&fixture, &mut stream), ["-1: at 3"]);
}

#[test]
fn progress_separates_earlier_and_later_events() {
    let mut fixture = limited(LARGE_BUFFER, LONG_TURN);
    let mut stream = open(&fixture, &[watcher("a", "", FROM_NOW), watcher("b", "", FROM_NOW)]);
    for key in ["a", "a", "b"] {
        fixture.put(key, "");
    }

    stream.request_progress();
    assert_eq!(line(next(&fixture.reader, &mut stream).unwrap()), "0: +a2");

    // This change follows the request, so its event follows the progress.
    fixture.put("a", "");
    assert_eq!(drain(&fixture, &mut stream), ["0: +a3", "1: +b4", "-1: at 4", "0: +a5"]);
}

#[test]
fn a_replay_delays_the_progress_but_no_other_watcher() {
    let mut fixture = limited(NO_BUFFER, LONG_TURN);
    for _ in 0..3 {
        fixture.put("a", "");
    }
    let mut stream = open(&fixture, &[watcher("a", "", 2), watcher("b", "", FROM_NOW)]);

    stream.request_progress();
    assert_eq!(line(next(&fixture.reader, &mut stream).unwrap()), "0: +a2");

    let status = fixture.reader.watch_status();
    assert_eq!(status.watchers, 2);
    assert_eq!(status.slow_watchers, 1);
    assert_eq!(status.revisions_behind, 2);

    // The second watcher gets its event in the middle of the replay.
    fixture.put("b", "");
    assert_eq!(drain(&fixture, &mut stream), ["0: +a3", "1: +b5", "0: +a4", "-1: at 5"]);
}

#[test]
fn a_reused_id_receives_nothing_that_its_predecessor_has_read() {
    const ID: i64 = 7;

    for steps in 1..20 {
        let mut fixture = limited(NO_BUFFER, 2);
        for keys in [["a", "a1", "c", "a2", "a3"], ["b", "c", "a", "c1", "c2"]] {
            fixture.txn(txn(keys.map(|key| op(put(key, ""))).to_vec())).unwrap();
        }
        let request = |key, end| WatchCreateRequest { watch_id: ID, ..watcher(key, end, 1) };

        // The first watcher stops at each possible point of its replay.
        let mut stream = open(&fixture, &[request("a", "b")]);
        for _ in 0..steps {
            drop(stream.step(Waker::noop()));
        }
        let duplicate = stream.create(&request("b", ""));
        assert_eq!(duplicate, Err(WatchError::DuplicateId));

        let was_active = stream.cancel(ID);
        let is_still_active = stream.cancel(ID);
        assert!(was_active);
        assert!(!is_still_active);

        stream.create(&request("b", "")).unwrap();
        assert_eq!(drain(&fixture, &mut stream), [format!("{ID}: +b3")]);
    }
}

/// The changes of other keys are compacted before the first dispatch, and no buffer has them. The
/// watcher has missed nothing, so it must not be cancelled.
#[test]
fn an_idle_watcher_survives_any_burst_and_compaction() {
    let mut fixture = limited(NO_BUFFER, LONG_TURN);
    let mut stream = open(&fixture, &[watcher("a", "", FROM_NOW)]);
    for _ in 0..100 {
        let revision = fixture.put("b", "");
        fixture.compact(revision).unwrap();
    }

    fixture.put("a", "");

    assert_eq!(drain(&fixture, &mut stream), ["0: +a102"]);
}

#[test]
fn a_watcher_that_is_created_during_a_dispatch_misses_nothing() {
    for steps in 0..12 {
        let mut fixture = limited(LARGE_BUFFER, 1);
        let mut first = open(&fixture, &vec![watcher("a", "z", FROM_NOW); 5]);
        fixture.txn(txn(["a", "b", "c"].map(|key| op(put(key, ""))).to_vec())).unwrap();
        fixture.put("a", "");

        // The second stream begins at each possible point of the dispatch.
        for _ in 0..steps {
            fixture.reader.dispatch();
        }
        let mut second = open(&fixture, &[watcher("a", "", 2), watcher("a", "", FROM_NOW)]);
        second.request_progress();

        // Read the stream without `drain`, which would complete the dispatch first.
        let mut lines = Vec::new();
        loop {
            match second.step(Waker::noop()) {
                WatchStep::Send(notification) => lines.push(line(notification)),
                WatchStep::Again => {}
                WatchStep::Idle => break,
            }
        }

        assert_eq!(lines, ["0: +a2", "0: +a3", "-1: at 3"]);
        assert_eq!(drain(&fixture, &mut first).len(), 10, "five watchers, two revisions");
    }
}

#[test]
fn a_compaction_ends_only_the_watchers_that_need_its_history() {
    let mut fixture = Fixture::with(&[("a", "1"), ("a", "2")]);
    fixture.delete("a", "");
    let with_previous = WatchCreateRequest { prev_kv: true, ..watcher("a", "", 4) };
    let mut slow = open(&fixture, &[watcher("a", "", 3), watcher("a", "", 4), with_previous]);

    // The compaction ends watcher 0, which starts at revision 3. It also ends watcher 2, which
    // needs the pair of revision 3 as the previous pair of its event.
    fixture.compact(4).unwrap();
    assert_eq!(drain(&fixture, &mut slow), ["0: compacted 4", "1: -a4", "2: compacted 4"]);

    // Watcher 1 keeps up, so it gets these changes despite the compaction.
    fixture.put("a", "3");
    fixture.put("a", "4");
    fixture.compact(6).unwrap();
    assert_eq!(drain(&fixture, &mut slow), ["1: +a5 +a6"]);

    let mut late = open(&fixture, &[watcher("a", "", 5)]);
    assert_eq!(drain(&fixture, &mut late), ["0: compacted 6"]);
}

#[test]
fn a_watcher_receives_the_changes_in_a_snapshot() {
    let mut bytes = Vec::new();
    Fixture::with(&[("a", ""), ("b", "")]).store.snapshot().write_to(&mut bytes).unwrap();
    let mut fixture = Fixture::new();
    let mut stream = open(&fixture, &[watcher("", "\0", FROM_NOW)]);

    // The snapshot repeats revision 2, and adds revision 3.
    fixture.put("a", "");
    fixture.store.restore(&mut &bytes[..]).unwrap();
    fixture.put("c", "");

    assert_eq!(drain(&fixture, &mut stream), ["0: +a2 +b3 +c4"]);
}

/// A search releases the lock periodically, and must be able to resume within a key's history.
#[test]
fn a_replay_of_long_histories_has_every_event() {
    let replayed_revisions = |fixture: &Fixture, key, range_end| -> Vec<i64> {
        let mut stream = open(fixture, &[watcher(key, range_end, 1)]);
        let events = read_events(&fixture.reader, &mut stream);
        events.into_iter().map(|event| event.kv.unwrap().mod_revision).collect()
    };

    for turn_events_max in [1, 7, 128, 5_000] {
        let mut fixture = limited(NO_BUFFER, turn_events_max);
        let mut below_k020 = Vec::new();
        for number in 0..1_000 {
            let revision = fixture.put(&format!("k{:03}", number % 300), "v");
            if number % 300 < 20 {
                below_k020.push(revision);
            }
            fixture.put("hot", "v");
        }

        assert_eq!(replayed_revisions(&fixture, "", "\0"), Vec::from_iter(2..=2_001));
        assert_eq!(replayed_revisions(&fixture, "k", "k02"), below_k020);
    }
}

#[test]
fn automatic_ids_skip_those_of_cancelled_and_existing_watchers() {
    let mut stream = Fixture::new().reader.watch();
    let request = watcher("a", "", FROM_NOW);

    for expected in 0..3 {
        let (id, _) = stream.create(&request).unwrap();
        assert_eq!(id, expected);

        let was_active = stream.cancel(id);
        assert!(was_active);
    }

    stream.create(&WatchCreateRequest { watch_id: 3, ..request.clone() }).unwrap();
    let (id, _) = stream.create(&request).unwrap();
    assert_eq!(id, 4);
}

#[test]
fn large_values_evict_the_recent_events_and_cause_a_replay() {
    let mut fixture = limited(1000, LONG_TURN);
    let mut stream = open(&fixture, &[watcher("", "\0", FROM_NOW)]);

    // The buffer has room for only one of these values.
    for (key, slow_watchers) in [("a", 0), ("b", 1)] {
        fixture.put(key, &"x".repeat(600));
        fixture.reader.dispatch();
        assert_eq!(fixture.reader.watch_status().slow_watchers, slow_watchers);
    }

    assert_eq!(drain(&fixture, &mut stream), ["0: +a2", "0: +b3"]);
    assert_eq!(fixture.reader.watch_status().slow_watchers, 0);
}

#[test]
fn an_empty_range_and_a_negative_revision_are_rejected() {
    let fixture = Fixture::new();

    let mut stream = open(&fixture, &[watcher("a", "b", FROM_NOW), watcher("c", "", FROM_NOW)]);
    assert_eq!(stream.create(&watcher("b", "b", FROM_NOW)), Err(WatchError::EmptyRange));
    assert_eq!(stream.create(&watcher("b", "a", FROM_NOW)), Err(WatchError::EmptyRange));
    assert_eq!(stream.create(&watcher("a", "", -1)), Err(WatchError::NegativeRevision));

    // The rejections leave the existing watchers as they were.
    let ranges = stream.select(|(id, key, end)| Some((id, [key, end].join(&b'-'))));
    assert_eq!(ranges, [(0, b"a-b".to_vec()), (1, b"c-".to_vec())]);
    assert!(fixture.store.is_watched());
}

#[test]
fn filters_omit_puts_or_deletes() {
    let mut fixture = Fixture::new();
    let requests = [FilterType::Noput, FilterType::Nodelete].map(|filter| WatchCreateRequest {
        filters: vec![filter.into()],
        ..watcher("a", "", FROM_NOW)
    });
    let mut stream = open(&fixture, &requests);
    fixture.put("a", "");

    fixture.delete("a", "");

    assert_eq!(drain(&fixture, &mut stream), ["0: -a3", "1: +a2"]);
}

#[test]
fn an_event_has_its_pair_and_on_request_the_previous_one() {
    const LEASE: i64 = 300;
    let mut fixture = Fixture::with(&[("a", "1")]);
    fixture.grant(LEASE, 10).unwrap();
    let request = WatchCreateRequest { prev_kv: true, ..watcher("a", "", 3) };
    let mut live = open(&fixture, std::slice::from_ref(&request));
    let mut plain = open(&fixture, &[watcher("a", "", 3)]);

    fixture.attach("a", LEASE);
    fixture.delete("a", "");
    fixture.put("a", &"large".repeat(1_000));

    let at = |revision| fixture.get_at("a", revision).unwrap();
    let event = |kind: EventType, kv, prev_kv| mvccpb::Event { r#type: kind.into(), kv, prev_kv };
    let tombstone = KeyValue { key: "a".into(), mod_revision: 4, ..KeyValue::default() };
    let expected = [
        event(EventType::Put, at(3), at(2)),
        event(EventType::Delete, Some(tombstone), at(3)),
        event(EventType::Put, at(5), None),
    ];
    assert_eq!(read_events(&fixture.reader, &mut live), expected);

    let without_previous = expected.clone().map(|event| mvccpb::Event { prev_kv: None, ..event });
    assert_eq!(read_events(&fixture.reader, &mut plain), without_previous);

    // A later watcher gets the same events from the history.
    drop((live, plain));
    let mut replay = open(&fixture, &[request]);
    assert_eq!(read_events(&fixture.reader, &mut replay), expected);
}

#[test]
fn only_a_watcher_that_loses_a_previous_pair_ends_at_the_compacted_revision() {
    let mut fixture = Fixture::with(&[("a", "1")]);
    fixture.txn(txn(vec![op(put("a", "2")), op(put("b", "1"))])).unwrap();
    fixture.put("b", "2");
    let request = |key| WatchCreateRequest { prev_kv: true, ..watcher(key, "", 3) };
    let mut stream = open(&fixture, &[request("a"), request("b")]);

    // The compaction removes the previous pair of `a`, which watcher 0 needs. `b` never had one. As
    // in etcd, watcher 2, which starts after the compaction, gets its event without that pair.
    fixture.compact(3).unwrap();

    stream.create(&request("a")).unwrap();

    assert_eq!(drain(&fixture, &mut stream), ["0: compacted 3", "1: +b3 +b4", "2: +a3"]);
}

#[test]
fn a_notification_has_as_many_revisions_as_fit() {
    let size = usize::try_from(Fixture::with(&[("a", "")]).store.status().bytes).unwrap();
    let limits = WatchLimits { batch_bytes_max: 3 * size, ..WatchLimits::STANDARD };
    let mut fixture = Fixture::of(Store::new().with_watch_limits(limits));
    let mut stream = open(&fixture, &[watcher("", "\0", FROM_NOW)]);

    for key in ["a", "b", "c", "d", "e"] {
        fixture.put(key, "");
    }

    fixture.delete("a", "c");

    assert_eq!(drain(&fixture, &mut stream), ["0: +a2 +b3 +c4", "0: +d5 +e6", "0: -a7 -b7"]);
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
    const KEYS: [&str; 3] = ["b", "c", "d"];
    let mut fixture = Fixture::new();
    let mut stream = open(&fixture, &[watcher("a", "z", FROM_NOW)]);
    for _ in 0..400 {
        fixture.txn(txn(KEYS.map(|key| op(put(key, ""))).to_vec())).unwrap();
    }

    let first = next(&fixture.reader, &mut stream);

    let Some(Notification::Events { revision, events, .. }) = first else { panic!("{first:?}") };
    let whole_revisions = WatchLimits::STANDARD.turn_events_max / KEYS.len();
    assert_eq!(events.len(), whole_revisions * KEYS.len());
    assert_eq!(revision, 1 + i64::try_from(whole_revisions).unwrap());
}

#[test]
fn the_watchers_of_a_large_revision_share_it() {
    const KEYS: usize = 8_000;
    let key = |number: usize| format!("k{number:05}");
    let mut fixture = Fixture::new();
    for number in 0..KEYS {
        fixture.put(&key(number), "value");
    }
    let start_revision = fixture.reader.revision() + 1;
    let request = |keys: &std::ops::Range<_>| WatchCreateRequest {
        prev_kv: true,
        ..watcher(&key(keys.start), &key(keys.end), start_revision)
    };
    let ranges = [0..KEYS, 1_000..7_001, 4_000..4_100, KEYS - 10..KEYS];
    let mut streams = ranges.each_ref().map(|keys| open(&fixture, &[request(keys)]));
    let mut first = open(&fixture, &[request(&ranges[0])]);

    // The notification needs far less memory than a copy of its events.
    fixture.delete("k", "l");
    let Some(Notification::Events { events, .. }) = next(&fixture.reader, &mut first) else {
        panic!("the deletion has events")
    };
    assert!(events.bytes() < 1_000 * size_of::<Event>(), "{} bytes", events.bytes());

    // Each other watcher gets exactly its own range, even after a compaction.
    let revision = fixture.put("z", "");
    fixture.compact(revision).unwrap();
    for (stream, keys) in streams.iter_mut().zip(ranges) {
        let received = read_events(&fixture.reader, stream);
        let previous_keys = received.into_iter().map(|event| event.prev_kv.unwrap().key);
        assert!(previous_keys.eq(keys.map(key)));
    }

    // The notification keeps its previous pairs after the store has freed them.
    drop((streams, first));
    while fixture.store.free_compacted() {}
    assert_eq!(events.filter(|event| event.to_proto().prev_kv.is_some()).count(), KEYS);
}

#[test]
fn each_progress_request_is_answered_unless_the_stream_had_no_watcher() {
    let fixture = Fixture::new();
    let mut stream = fixture.reader.watch();
    stream.request_progress();

    stream.create(&watcher("a", "", 1)).unwrap();
    assert_eq!(drain(&fixture, &mut stream), NOTHING);

    for _ in 0..3 {
        stream.request_progress();
    }
    assert_eq!(drain(&fixture, &mut stream), ["-1: at 1"; 3]);
    assert!(stream.periodic_progress().is_empty(), "the watcher did not request it");
}

#[test]
fn a_new_watcher_returns_its_events_before_a_queued_progress() {
    let mut fixture = limited(LARGE_BUFFER, LONG_TURN);
    let mut stream = open(&fixture, &[watcher("a", "", FROM_NOW)]);
    fixture.put("a", "");

    stream.request_progress();
    assert_eq!(line(next(&fixture.reader, &mut stream).unwrap()), "0: +a2");

    stream.create(&watcher("a", "", 2)).unwrap();
    assert_eq!(drain(&fixture, &mut stream), ["1: +a2", "-1: at 2"]);
}

#[test]
fn the_status_covers_all_streams() {
    let mut fixture = Fixture::new();
    let mut first = open(&fixture, &[watcher("a", "", FROM_NOW), watcher("b", "", FROM_NOW)]);
    let second = open(&fixture, &[watcher("a", "", FROM_NOW)]);
    for key in ["b", "a", "a", "b"] {
        fixture.put(key, "");
    }

    // Only the first stream reads. The second one still needs the revisions from 3 to 5.
    drain(&fixture, &mut first);
    let idle = WatchStatus { events_sent: 4, ..WatchStatus::default() };

    let status = WatchStatus { streams: 2, watchers: 3, revisions_behind: 3, ..idle };
    assert_eq!(fixture.reader.watch_status(), status);

    drop((first, second));
    assert_eq!(fixture.reader.watch_status(), idle);
}

#[test]
fn a_stream_reports_the_memory_of_its_watchers() {
    let requests =
        [watcher("a", "", FROM_NOW), watcher(&"k".repeat(1_000), &"z".repeat(500), FROM_NOW)];

    let [small, large] = requests.each_ref().map(WatchStream::watcher_bytes);
    assert_eq!(large - small, 1_499, "the difference of the lengths of their bounds");

    let mut stream = open(&Fixture::new(), &requests);
    assert_eq!(stream.bytes(), small + large);

    stream.cancel(0);
    assert_eq!(stream.bytes(), large);
}
