//! What is demanded of a quorum once its faults are over.

use quorate_sim::{Action, Fault, Profile, Schedule, run};

const SECOND: u64 = 1_000_000;

/// Thousands of entries are replicated one at a time. That lasts longer than a minute, but is not a
/// liveness failure.
#[test]
fn a_lagging_member_has_time_to_catch_up() {
    let mut longest = 0;
    for seed in 1..=3 {
        let mut schedule = Schedule::generate(&Profile::Calm, seed, Some(150 * SECOND));
        let settings = &mut schedule.settings;
        (settings.members, settings.snapshot_bytes) = (3, 0);
        (settings.append_entries, settings.inflight, settings.proposals) = (1, 1, 10);
        (settings.latency, settings.jitter, settings.disk) = (4_000, 500, 2_000);
        let action = Action::Restart { member: 3, down: 148 * SECOND };
        schedule.faults = vec![Fault { at: 2 * SECOND, action }];
        let outcome = run(&schedule);
        assert_eq!(outcome.failure, None, "seed {seed}");
        longest = longest.max(outcome.simulated - 150 * SECOND);
    }
    assert!(longest > 65 * SECOND, "{longest} us were enough");
}
