//! Runs each kind of fault separately and all kinds together, and tests slow replication.

use std::num::NonZero;
use std::sync::Mutex;
use std::thread;

use quorate_sim::{Kind, Profile, Rates, Schedule, run};

const SECOND: u64 = 1_000_000;

/// The duration of the fault phase, in seconds.
const SECONDS: u64 = 12;

/// The number of runs for each profile.
const RUNS: usize = 2;

/// Returns the first seeds of a profile whose schedules contain a fault.
fn seeds(profile: Profile) -> impl Iterator<Item = (u64, Schedule)> {
    let draw = move |seed| (seed, Schedule::generate(&profile, seed, Some(SECONDS * SECOND)));
    let has_faults =
        |schedule: &Schedule| !schedule.faults.is_empty() || schedule.rates != Rates::default();
    (1..1000).map(draw).filter(move |(_, schedule)| has_faults(schedule)).take(RUNS)
}

/// Runs a schedule and returns a report if it fails.
fn failure(profile: Profile, seed: u64, schedule: &Schedule) -> Option<String> {
    let outcome = run(schedule);
    let failure = outcome.failure?;
    let (seconds, micros) = (failure.at / SECOND, failure.at % SECOND);
    let name = profile.name();
    Some(format!(
        "{name}, seed {seed}: {} at {seconds}.{micros:06} s, event {}: {}\n  again: cargo run \
         --profile mutants -p quorate-sim --example hunt -- --profile {name} --first {seed} \
         --seeds 1 --seconds {SECONDS}",
        failure.checker, failure.event, failure.message
    ))
}

#[test]
fn every_kind_has_schedules_with_faults() {
    for kind in Kind::ALL {
        assert_eq!(seeds(Profile::Only(*kind)).count(), RUNS, "{kind}");
    }
}

#[test]
fn the_cluster_survives_each_kind_and_all_together() {
    let profiles = Kind::ALL.iter().map(|kind| Profile::Only(*kind)).chain([Profile::Storm]);
    let runs =
        Mutex::new(profiles.flat_map(|profile| {
            seeds(profile).map(move |(seed, schedule)| (profile, seed, schedule))
        }));
    let failures = Mutex::new(Vec::new());
    let work = || {
        loop {
            let next = runs.lock().expect("the lock is not poisoned").next();
            let Some((profile, seed, schedule)) = next else { return };
            if let Some(failure) = failure(profile, seed, &schedule) {
                failures.lock().expect("the lock is not poisoned").push(failure);
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(work);
        }
    });
    let mut failures = failures.into_inner().expect("the lock is not poisoned");
    failures.sort();
    assert!(failures.is_empty(), "{} runs failed:\n{}", failures.len(), failures.join("\n"));
}
