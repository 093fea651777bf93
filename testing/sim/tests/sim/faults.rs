//! Runs each kind of fault separately and all kinds together, and tests slow replication.

use std::num::NonZero;
use std::sync::Mutex;
use std::thread;

use quorate_sim::{Action, Fault, Kind, Mark, Profile, Rates, Schedule, run};

use crate::SECOND;
use crate::membership::run_all;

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
    let seconds = failure.at / SECOND;
    let micros = failure.at % SECOND;
    let name = profile.name();
    Some(format!(
        "{name}, seed {seed}: {} at {seconds}.{micros:06} s, event {}: {}\n  again: cargo sim run \
         --profile {name} --seed {seed} --seconds {SECONDS}",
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

/// A member misses thousands of entries and then receives them one at a time. Catching up lasts
/// longer than the usual limit of a minute, but must not fail the liveness check.
#[test]
fn a_lagging_member_has_time_to_catch_up() {
    let mut longest = 0;
    for seed in 1..=3 {
        let mut schedule = Schedule::generate(&Profile::Calm, seed, Some(150 * SECOND));
        let settings = &mut schedule.settings;
        settings.members = 3;
        settings.snapshot_bytes = 0;
        settings.append_entries = 1;
        settings.inflight = 1;
        settings.proposals = 10;
        settings.latency = 4_000;
        settings.jitter = 500;
        settings.disk = 2_000;
        let action = Action::Restart { member: 3, down: 148 * SECOND };
        schedule.faults = vec![Fault { at: 2 * SECOND, action }];
        let outcome = run(&schedule);
        assert_eq!(outcome.failure, None, "seed {seed}");
        longest = longest.max(outcome.simulated - 150 * SECOND);
    }
    assert!(longest > 65 * SECOND, "{longest} us were enough");
}

/// The links are so slow that sending large entries lasts longer than an election timeout.
/// Heartbeats must bypass the entries, so that no election starts.
#[test]
fn a_healthy_leader_keeps_its_leadership_on_slow_links() {
    let profile = Profile::Only(Kind::SlowLink);
    let marks = run_all((1..=8).map(|seed| Schedule::generate(&profile, seed, Some(20 * SECOND))));
    assert!(0 < marks.count(Mark::Queued), "no link was so busy that entries waited");
}

/// In this run's steady phase, the leader compacts the entries that a slow follower needs next. Its
/// probe after the offer of a snapshot repairs no lost message.
#[test]
fn a_probe_after_the_offer_of_a_snapshot_is_expected() {
    assert_eq!(run(&Schedule::generate(&Profile::Standard, 858, None)).failure, None);
}

/// In this run, the only founder has stored a founding entry and crashed. It campaigns again, and
/// is stopped while its slow disk syncs the vote. That sync elects it, so it replaces the entry.
#[test]
fn a_founder_may_stop_during_its_second_election() {
    assert_eq!(run(&Schedule::generate(&Profile::Standard, 208_160_319, None)).failure, None);
}
