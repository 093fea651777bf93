//! The costs of replays, compactions and the dispatch.

use std::task::Waker;

use quorate_store::{Notification, WatchStep, WatchStream};

use super::{at_most_doubles, steps};
use crate::fixture::{Fixture, next, watcher};

const SIZES: [usize; 2] = [2_000, 20_000];

/// Returns the steps of `call`.
fn cost(fixture: &mut Fixture, call: impl FnOnce(&mut Fixture)) -> u64 {
    let before = steps(fixture);
    call(fixture);
    steps(fixture) - before
}

/// Writes keys in a scattered order.
fn fill(fixture: &mut Fixture, prefix: &str, keys: usize) {
    for number in 0..keys {
        fixture.put(&format!("{prefix}{:07}", number * 7_919 % keys), "");
    }
}

fn count_events(fixture: &Fixture, stream: &mut WatchStream) -> usize {
    let count = |notification| match notification {
        Notification::Events { events, .. } => events.count(),
        Notification::Progress { .. } | Notification::Compacted { .. } => panic!("no events"),
    };
    std::iter::from_fn(|| next(&fixture.reader, stream)).map(count).sum()
}

/// Returns the steps of a replay that has `events` events.
fn replay(fixture: &mut Fixture, (key, end): (&str, &str), start: i64, events: usize) -> u64 {
    cost(fixture, |fixture| {
        let mut stream = fixture.reader.watch();
        stream.create(&watcher(key, end, start)).unwrap();
        assert_eq!(count_events(fixture, &mut stream), events);
    })
}

#[test]
fn a_replay_costs_its_events() {
    let [small, large] = SIZES.map(|size| {
        let mut fixture = Fixture::new();
        fill(&mut fixture, "old/", size);
        let start = fixture.reader.revision() + 1;
        for round in 0..50 {
            fixture.put("hot", "");
            fixture.put(&format!("old/{round:07}"), "");
            fill(&mut fixture, &format!("other/{round}/"), size / 50);
        }
        let revision = fixture.reader.revision();
        let all = 2 * size + 100;
        [
            ("one key", replay(&mut fixture, ("hot", ""), 1, 50)),
            ("a quiet prefix", replay(&mut fixture, ("old/", "old0"), start, 50)),
            ("the last changes", replay(&mut fixture, ("", "\0"), revision - 1_499, 1_500)),
            ("each event of all", 100 * replay(&mut fixture, ("", "\0"), 1, all) / all as u64),
        ]
    });
    for ((call, small), (_, large)) in small.into_iter().zip(large) {
        at_most_doubles(call, [small, large]);
    }
}

#[test]
fn a_compaction_costs_its_garbage() {
    let costs = SIZES.map(|size| {
        let mut fixture = Fixture::new();
        fill(&mut fixture, "live/", size / 2);
        fill(&mut fixture, "gone/", size / 2);
        // The next delta needs these tombstones, so they outlast the compactions.
        drop(fixture.store.checkpoint(0));
        fixture.delete("gone/", "gone0");
        let revision = fixture.put("hot", "");
        fixture.compact(revision).unwrap();
        for _ in 0..size / 2 {
            fixture.put("hot", "");
        }
        let versions = fixture.store.status().versions;
        let steps = cost(&mut fixture, |fixture| _ = fixture.compact(revision + 1).unwrap());
        assert_eq!(fixture.store.status().versions, versions - 1);
        steps
    });
    at_most_doubles("a compaction that frees one version", costs);
}

#[test]
fn a_dispatch_costs_the_matching_watchers() {
    let costs = [500, 5_000].map(|size| {
        let mut fixture = Fixture::new();
        let mut stream = fixture.reader.watch();
        for number in 0..size {
            let lower = format!("app/a{number}");
            let upper = format!("app/z{number}");
            for (key, end) in [(&*lower, "app/c"), (&upper, "\0"), (&upper, ""), ("", "app/c")] {
                stream.create(&watcher(key, end, 0)).unwrap();
            }
            stream.create(&watcher("app/", "app0", 1 << 40)).unwrap();
        }
        stream.create(&watcher("app/", "app0", 0)).unwrap();
        fill(&mut fixture, "app/k", 100);
        cost(&mut fixture, |fixture| assert_eq!(count_events(fixture, &mut stream), 100))
    });
    at_most_doubles("a dispatch", costs);
}

#[test]
fn each_step_of_a_large_dispatch_is_bounded() {
    let mut fixture = Fixture::new();
    fill(&mut fixture, "k", 6_000);
    let mut stream = fixture.reader.watch();
    for _ in 0..6_000 {
        stream.create(&watcher("k0000000", "", 0)).unwrap();
    }
    let mut wide = fixture.reader.watch();
    wide.create(&watcher("k", "l", 0)).unwrap();
    fixture.delete("k", "l");
    let mut has_more = true;
    while has_more {
        assert!(
            cost(&mut fixture, |fixture| has_more = fixture.reader.dispatch().has_more) <= 4_096
        );
    }
    let mut step = WatchStep::Again;
    while matches!(step, WatchStep::Again) {
        assert!(cost(&mut fixture, |_| step = wide.step(Waker::noop())) <= 4_096);
    }
    let WatchStep::Send(Notification::Events { events, .. }) = step else { panic!("{step:?}") };
    assert_eq!(events.len(), 6_000);
    assert_eq!(count_events(&fixture, &mut stream), 6_000);
}
