//! The costs of replays, compactions and the dispatch.

use std::task::Waker;

use quorate_store::{Notification, WatchStep, WatchStream};

use super::{at_most_doubles, cost};
use crate::fixture::{Fixture, next, watcher};

const SIZES: [usize; 2] = [2_000, 20_000];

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
    const ROUNDS: usize = 50;

    let [small, large] = SIZES.map(|size| {
        // Many changes of other keys separate the few changes of `hot`, and those under `old/`.
        let mut fixture = Fixture::new();
        fill(&mut fixture, "old/", size);
        let start = fixture.reader.revision() + 1;
        for round in 0..ROUNDS {
            fixture.put("hot", "");
            fixture.put(&format!("old/{round:07}"), "");
            fill(&mut fixture, &format!("other/{round}/"), size / ROUNDS);
        }
        let revision = fixture.reader.revision();
        let changes = 2 * size + 2 * ROUNDS;

        [
            ("one key", replay(&mut fixture, ("hot", ""), 1, ROUNDS)),
            ("a quiet prefix", replay(&mut fixture, ("old/", "old0"), start, ROUNDS)),
            ("the last changes", replay(&mut fixture, ("", "\0"), revision - 1_499, 1_500)),
            (
                "100 of all changes",
                100 * replay(&mut fixture, ("", "\0"), 1, changes) / changes as u64,
            ),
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

        // Take a checkpoint before the deletion. The next delta then needs the tombstones, so the
        // compactions must keep them.
        drop(fixture.store.checkpoint(0));
        fixture.delete("gone/", "gone0");
        let revision = fixture.put("hot", "");
        fixture.compact(revision).unwrap();

        // The measured compaction covers only the first of these puts.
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

        // These watchers match no change: their keys are lower or higher, or they start later.
        for number in 0..size {
            let lower = format!("app/a{number}");
            let upper = format!("app/z{number}");
            for (key, end) in [(&*lower, "app/c"), (&upper, "\0"), (&upper, ""), ("", "app/c")] {
                stream.create(&watcher(key, end, 0)).unwrap();
            }
            stream.create(&watcher("app/", "app0", 1 << 40)).unwrap();
        }

        // Only this watcher matches.
        stream.create(&watcher("app/", "app0", 0)).unwrap();
        fill(&mut fixture, "app/k", 100);
        cost(&mut fixture, |fixture| assert_eq!(count_events(fixture, &mut stream), 100))
    });

    at_most_doubles("a dispatch", costs);
}

#[test]
fn each_step_of_a_large_dispatch_is_bounded() {
    const SIZE: usize = 6_000;
    const STEPS_MAX: u64 = 4_096;

    // One deletion concerns many watchers of one key, and one watcher of many keys.
    let mut fixture = Fixture::new();
    fill(&mut fixture, "k", SIZE);
    let mut narrow = fixture.reader.watch();
    for _ in 0..SIZE {
        narrow.create(&watcher("k0000000", "", 0)).unwrap();
    }
    let mut wide = fixture.reader.watch();
    wide.create(&watcher("k", "l", 0)).unwrap();
    fixture.delete("k", "l");

    let mut has_more = true;
    while has_more {
        let steps = cost(&mut fixture, |fixture| has_more = fixture.reader.dispatch().has_more);
        assert!(steps <= STEPS_MAX, "{steps}");
    }

    let mut step = WatchStep::Again;
    while matches!(step, WatchStep::Again) {
        let steps = cost(&mut fixture, |_| step = wide.step(Waker::noop()));
        assert!(steps <= STEPS_MAX, "{steps}");
    }

    let WatchStep::Send(Notification::Events { events, .. }) = step else { panic!("{step:?}") };
    assert_eq!(events.len(), SIZE);
    assert_eq!(count_events(&fixture, &mut narrow), SIZE);
}
