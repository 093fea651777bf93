//! Tests of the generator, and of the profiles for which `.ci/run` has no seeds.

use quorate_sim::{Action, Kind, Profile, Rates, Schedule};

use crate::SECOND;
use crate::membership::run_all;

#[test]
fn every_kind_has_schedules_with_faults() {
    for kind in Kind::ALL {
        let has_faults = |seed| {
            let schedule = Schedule::generate(&Profile::Only(*kind), seed, None);
            !schedule.faults.is_empty() || schedule.rates != Rates::default()
        };
        assert!((1..=20).any(has_faults), "{kind}");
    }
}

#[test]
fn many_standard_runs_have_users_or_locks() {
    let draw = |seed| Schedule::generate(&Profile::Standard, seed, Some(SECOND)).settings;
    let all: Vec<_> = (1..=500).map(draw).collect();
    assert!(all.iter().filter(|settings| settings.users).count() >= 50);
    assert!(all.iter().filter(|settings| settings.coordination).count() >= 50);
}

#[test]
fn all_clients_survive_all_faults_together_and_clusters_of_any_size() {
    for profile in [Profile::Storm, Profile::Mixed] {
        let draw = |seed| Schedule::generate(&profile, seed, Some(12 * SECOND));
        let [usual, mut with_locks, mut with_jobs] = [1, 2, 3].map(draw);
        with_locks.settings.coordination = true;
        with_jobs.settings.coordination = true;
        with_jobs.settings.jobs = true;

        run_all([usual, with_locks, with_jobs].into_iter());
    }
}

#[test]
fn many_standard_runs_have_upgrades() {
    let draw = |seed| Schedule::generate(&Profile::Standard, seed, Some(10 * SECOND));
    let has_upgrades = |schedule: &Schedule| {
        schedule.faults.iter().any(|fault| matches!(fault.action, Action::Upgrade { .. }))
    };
    assert!((1..=500).map(draw).filter(has_upgrades).count() >= 50);
}
