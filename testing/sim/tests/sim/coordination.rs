//! Watchers, leases, locks and jobs under faults.

use std::iter::once;

use quorate_sim::{Action, Limits, Marks, Profile, Schedule};

use crate::SECOND;
use crate::membership::run_all;

#[test]
fn watchers_leases_and_locks_reach_all_their_situations() {
    let mut marks = Marks::default();

    // Few runs fill a quota with history. Beginning with one that does only shortens the search.
    let mut seeds = once(59).chain(1..=80);
    loop {
        let Some(missing) = marks.missing().find(|mark| mark.needs_coordination()) else { break };
        let seed = seeds.next().unwrap_or_else(|| panic!("never: {}", missing.name()));
        marks.merge(&run_all(once(Schedule::generate(&Profile::Coordination, seed, None))));
    }
}

#[test]
fn jobs_reach_all_their_situations() {
    let mut marks = Marks::default();
    let mut seeds = 1..=20;
    loop {
        let Some(missing) = marks.missing().find(|mark| mark.needs_jobs()) else { break };
        let seed = seeds.next().unwrap_or_else(|| panic!("never: {}", missing.name()));
        marks.merge(&run_all(once(Schedule::generate(&Profile::Jobs, seed, None))));
    }
}

#[test]
fn jobs_survive_an_upgrade_among_all_other_faults() {
    run_all((1..=3).map(|seed| {
        let mut schedule = Schedule::generate(&Profile::Storm, seed, Some(12 * SECOND));
        schedule.settings.coordination = true;
        schedule.settings.jobs = true;
        schedule
    }));
}

#[test]
fn they_survive_all_faults_together_and_clusters_of_any_size() {
    for profile in [Profile::Storm, Profile::Mixed] {
        run_all((1..=3).map(|seed| {
            let mut schedule = Schedule::generate(&profile, seed, Some(12 * SECOND));
            schedule.settings.coordination = true;
            schedule
        }));
    }
}

/// Returns the schedule of a seed that found a bug, without the faults and limits added since.
fn original(seed: u64) -> Schedule {
    let mut schedule = Schedule::generate(&Profile::Coordination, seed, None);
    schedule.faults.retain(|fault| {
        !matches!(
            fault.action,
            Action::Snapshot { .. }
                | Action::CrashInstalling { .. }
                | Action::CrashStarting { .. }
                | Action::LoseFile { .. }
        )
    });
    let settings = &mut schedule.settings;
    settings.limits = Limits::STANDARD;
    settings.one_read = false;
    settings.slow_jobs = 0;
    schedule
}

#[test]
fn a_transfer_during_the_founding_does_not_spin() {
    run_all(once(original(296)));
}

#[test]
fn a_leader_that_missed_a_disk_loss_keeps_the_new_directory() {
    run_all(once(original(378)));
}
