//! What is demanded of a quorum once its faults are over.

use quorate_sim::{Fault, Profile, Schedule, What, run};

const SECOND: u64 = 1_000_000;

/// Thousands of entries are replicated one at a time. That lasts longer than a minute, but is not a
/// liveness failure.
#[test]
fn who_is_thousands_of_entries_behind_has_the_time_that_they_take() {
    let mut longest = 0;
    for seed in 1..=3 {
        let mut schedule = Schedule::draw(&Profile::Calm, seed, Some(150 * SECOND));
        let settings = &mut schedule.settings;
        (settings.members, settings.snapshot_bytes) = (3, 0);
        (settings.append_entries, settings.inflight, settings.proposals) = (1, 1, 10);
        (settings.latency, settings.jitter, settings.disk) = (4_000, 500, 2_000);
        let what = What::Restart { member: 3, down: 148 * SECOND };
        schedule.faults = vec![Fault { at: 2 * SECOND, what }];
        let outcome = run(&schedule);
        assert_eq!(outcome.failure, None, "seed {seed}");
        longest = longest.max(outcome.simulated - 150 * SECOND);
    }
    assert!(longest > 65 * SECOND, "{longest} us were enough");
}
