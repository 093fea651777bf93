//! A retried request has one effect and one reply, and the runs reach the rare cases of sessions.

use quorate_sim::{Mark, Marks, Profile, Schedule, run};

use crate::SECOND;

#[test]
fn retried_requests_are_applied_once() {
    let mut marks = Marks::default();
    for seed in 1..=40 {
        let schedule = Schedule::generate(&Profile::Standard, seed, Some(6 * SECOND));
        assert!(0 < schedule.settings.sessions, "clients have sessions");
        let outcome = run(&schedule);
        assert_eq!(outcome.failure, None, "seed {seed}");
        marks.merge(&outcome.marks);
    }
    let met = [
        Mark::RetryAnswered,
        Mark::RetryAfterLeader,
        Mark::RetryFromSnapshot,
        Mark::RetryLong,
        Mark::DuplicateFiltered,
        Mark::SentTwice,
        Mark::SessionExpired,
        Mark::ExpiredRejected,
        Mark::WentBack,
        Mark::NumberReused,
        Mark::SessionFull,
    ];
    for mark in met {
        assert!(0 < marks.count(mark), "never: {}", mark.name());
    }
}

#[test]
fn a_run_without_sessions_has_no_retries() {
    let mut schedule = Schedule::generate(&Profile::Standard, 3, Some(6 * SECOND));
    schedule.settings.sessions = 0;
    let outcome = run(&schedule);
    assert_eq!(outcome.failure, None);
    for mark in [Mark::SentTwice, Mark::RetryAnswered, Mark::DuplicateFiltered] {
        assert_eq!(outcome.marks.count(mark), 0, "{}", mark.name());
    }
}
