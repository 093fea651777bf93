//! Users, alarms and acknowledgements under faults.

use quorate_sim::{Mark, Profile, Schedule};

use crate::SECOND;
use crate::membership::run_all;

#[test]
fn standard_runs_reach_denials_alarms_and_redeliveries() {
    let schedules =
        (1..).map(|seed| Schedule::generate(&Profile::Standard, seed, Some(20 * SECOND)));
    let marks = run_all(schedules.filter(|schedule| schedule.settings.users).take(4));
    for mark in [
        Mark::WriteDenied,
        Mark::OldIdentity,
        Mark::ReadDenied,
        Mark::RejectedByAlarm,
        Mark::Acknowledged,
        Mark::AckTooLate,
        Mark::DeliveredAgain,
    ] {
        assert!(marks.count(mark) > 0, "never: {}", mark.name());
    }
}

#[test]
fn many_standard_runs_have_users_or_locks() {
    let draw = |seed| Schedule::generate(&Profile::Standard, seed, Some(SECOND)).settings;
    let all: Vec<_> = (1..=500).map(draw).collect();
    assert!(all.iter().filter(|settings| settings.users).count() >= 50);
    assert!(all.iter().filter(|settings| settings.coordination).count() >= 50);
}
