//! Lease reads are correct only while clock drift stays within the configured bound.

use quorate_sim::{Checker, Mark, Marks, Outcome, Profile, Schedule, run};

use crate::SECOND;

/// The number of runs with bounded drift.
const BOUND_SEEDS: u64 = 8;

/// The number of runs within which unbounded drift must cause a stale read.
const DRIFT_SEEDS: u64 = 30;

fn outcomes(profile: Profile, seeds: u64) -> impl Iterator<Item = (u64, Outcome)> {
    (1..=seeds).map(move |seed| {
        let schedule = Schedule::generate(&profile, seed, Some(20 * SECOND));
        assert!(0 < schedule.settings.lease, "leaders have leases");
        (seed, run(&schedule))
    })
}

#[test]
fn bounded_drift_causes_no_stale_read() {
    let mut marks = Marks::default();
    for (seed, outcome) in outcomes(Profile::Leases, BOUND_SEEDS) {
        assert_eq!(outcome.failure, None, "seed {seed}");
        marks.merge(&outcome.marks);
    }
    // Check the coverage: the runs must have replaced leaders, served lease reads and let leases
    // expire.
    for mark in [Mark::ReadByLease, Mark::LeaseRanOut, Mark::Promised, Mark::TwoLeaders] {
        assert!(0 < marks.count(mark), "never: {}", mark.name());
    }
}

#[test]
fn excessive_drift_causes_a_stale_read() {
    let failure = outcomes(Profile::LeaseDrift, DRIFT_SEEDS)
        .find_map(|(_, outcome)| outcome.failure)
        .expect("a read was stale, or the bound would not be needed");
    assert_eq!(failure.checker, Checker::Linearizability, "{}", failure.message);
}
