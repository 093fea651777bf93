//! Runs the scripts in `tests/scripts`. The comment of each file explains its situation.

use std::fs;
use std::ops::RangeInclusive;

use quorate_sim::{Checker, Mark, Outcome, Script, run};

use crate::SECOND;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts");

/// The seeds of each script. Nine seeds in ten reach each mark, so these hardly ever all miss it.
const SEEDS: RangeInclusive<u64> = 1..=3;

pub(crate) fn load(name: &str) -> Script {
    let text = fs::read_to_string(format!("{DIRECTORY}/{name}.toml")).expect("the script exists");
    Script::parse(&text).expect("the script is valid")
}

/// Runs a script. All seeds must pass, and together they must reach its marks.
fn play(name: &str) -> Vec<Outcome> {
    let script = load(name);
    assert!(!script.reaches.is_empty(), "{name} must name its situation in 'reaches'");
    let command = format!("cargo sim script {DIRECTORY}/{name}.toml");

    let mut missing = script.reaches.clone();
    let mut outcomes = Vec::new();
    for seed in SEEDS {
        let outcome = run(&script.schedule(seed));
        assert_eq!(outcome.failure, None, "seed {seed} of '{command}'");
        missing.retain(|mark| outcome.marks.count(*mark) == 0);
        outcomes.push(outcome);
    }

    assert!(
        missing.is_empty(),
        "'{command}' no longer reaches {missing:?}; see testing/sim/README.md#renew-a-script"
    );
    outcomes
}

/// Defines a test for each script that needs no further assertion.
macro_rules! scripts {
    ($($test:ident = $name:literal,)*) => {
        const NAMES: &[&str] = &[$($name,)*];

        $(
            #[test]
            fn $test() {
                play($name);
            }
        )*
    };
}

scripts! {
    watchers_survive_compactions_and_snapshots = "watchers",
    leases_survive_changes_of_the_leader = "client-leases",
    no_election_extends_a_deadline = "deadlines",
    increments_begin_after_the_upgrade = "counters",
    a_lock_has_one_holder = "locks",
    a_full_quota_compacts_the_history_and_its_alarm_ends = "quota",
    jobs_reach_all_their_situations = "jobs",
    users_and_alarms_reject_requests = "users",
    retried_requests_are_applied_once = "retries",
    a_member_retries_the_commands_that_its_snapshot_covers = "shared-sessions",
    a_small_table_of_sessions_rejects_requests = "few-sessions",
    bounded_drift_causes_no_stale_read = "leader-leases",
    a_cluster_takes_the_usual_changes = "membership",
    members_are_upgraded_and_rolled_back = "rollback",
    the_leader_finalizes_after_the_delay = "upgrade-delay",
    the_preferred_member_leads_after_the_faults = "priorities",
    a_priority_cuts_off_no_voter = "priority-with-cut-link",
    a_healthy_leader_keeps_its_leadership_on_slow_links = "slow-links",
    a_member_whose_clock_stops_may_hold_its_snapshot_longer = "held-snapshot",
    a_repair_on_a_slow_disk_may_take_minutes = "slow-repair",
}

/// Few random runs have these clients, so a short batch would not notice the loss of a situation.
#[test]
fn each_mark_of_a_special_profile_has_a_script() {
    let reached = Vec::from_iter(NAMES.iter().flat_map(|name| load(name).reaches));
    for mark in Mark::ALL {
        let is_special = mark.needs_coordination() || mark.needs_jobs() || mark.needs_priorities();
        assert!(!is_special || reached.contains(mark), "no script reaches {mark:?}");
    }
}

#[test]
fn a_lagging_member_has_time_to_catch_up() {
    let healed_at = load("lagging-member").schedule(1).settings.duration;
    let ended_at = play("lagging-member").iter().map(|outcome| outcome.simulated).max();

    // The usual limit is a minute, and the steady phase needs less than the rest.
    assert!(Some(healed_at + 90 * SECOND) < ended_at, "all runs ended by {ended_at:?} us");
}

#[test]
fn excessive_drift_causes_a_stale_read() {
    for seed in SEEDS {
        let failure = run(&load("stale-read").schedule(seed)).failure;
        let failure = failure.expect("a read is stale, or the bound would not be needed");
        assert_eq!(failure.checker, Checker::Linearizability, "{}", failure.message);
    }
}

#[test]
fn a_run_without_sessions_has_no_retries() {
    let script = load("retries");
    let mut schedule = script.schedule(1);
    schedule.settings.sessions = 0;

    let outcome = run(&schedule);
    assert_eq!(outcome.failure, None);
    for mark in script.reaches {
        assert_eq!(outcome.marks.count(mark), 0, "{}", mark.name());
    }
}
