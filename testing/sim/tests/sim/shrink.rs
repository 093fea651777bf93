//! Tests shrinking. To obtain failing runs, the schedules isolate the leader and stop its clock, so
//! that it serves stale reads from its lease.

use quorate_sim::{Action, Failure, Fault, Progress, Schedule, run, shrink};

use crate::SECOND;
use crate::scripts::load;

/// The budget for shrinking, deliberately lower than the default.
const BUDGET: u32 = 40;

/// Returns a failing schedule with many faults, only one of which causes the stale read.
fn stale() -> (Schedule, Failure) {
    let mut schedule = load("stale-read").schedule(1);

    // These faults are too short to disturb the leader.
    for (number, member) in (0..32).zip((1..=3).cycle()) {
        let other = member % 3 + 1;
        let lasting = SECOND / 50;
        let action = match number % 4 {
            0 => Action::Reset { from: member, to: other },
            1 => Action::Pause { member, lasting },
            2 => Action::Cut { links: vec![(member, other)], lasting },
            _ => Action::SlowDisk { member, factor: 2, lasting },
        };
        schedule.faults.push(Fault { at: SECOND + number * SECOND / 20, action });
    }
    schedule.faults.sort_by_key(|fault| fault.at);

    let failure = run(&schedule).failure.expect("a read is stale");
    (schedule, failure)
}

#[test]
fn a_shrunk_schedule_is_small_and_fails_in_the_same_way() {
    let (schedule, failure) = stale();
    let mut last = None;
    let shrunk = shrink(&schedule, &failure, BUDGET, &mut |at| last = Some(*at));
    let smallest = &shrunk.schedule;
    let left = shrunk.failure.as_ref().expect("it still fails");
    assert_eq!(left.checker, failure.checker);
    assert_eq!(smallest.faults.len(), 1, "{smallest:?}");
    assert!(smallest.settings.duration < schedule.settings.duration, "{smallest:?}");
    assert!(left.event <= failure.event / 4 * 3, "{} of {} events", left.event, failure.event);
    assert!(shrunk.runs <= BUDGET);
    let faults = smallest.faults.len();
    let Progress { runs, events, .. } = last.expect("progress is reported for every run");
    assert_eq!((runs, events), (shrunk.runs, left.event));
    // The schedule reproduces the failure after it is written and parsed.
    let read = Schedule::parse(&smallest.to_text()).expect("it can be read");
    assert_eq!((&read, read.faults.len()), (smallest, faults));
    assert_eq!(run(&read).failure, shrunk.failure);
    let recording = smallest.recording.as_ref().expect("it is recorded");
    assert_eq!(recording.failure, format!("{}: {}", left.checker, left.message));
    assert_eq!(recording.events, left.event);
}

#[test]
fn the_search_is_deterministic_and_keeps_to_its_budget() {
    let (schedule, failure) = stale();
    let search = |budget| shrink(&schedule, &failure, budget, &mut |_| ());
    let one = search(12);
    let other = search(12);
    assert_eq!((one.runs, one.is_smallest), (12, false));
    assert_eq!(one.schedule, other.schedule);
    let none = search(0);
    assert_eq!((none.runs, none.failure), (0, Some(failure.clone())));
    assert_eq!(none.schedule.faults, schedule.faults);
}

#[test]
fn an_irreproducible_failure_is_not_shrunk() {
    let (mut schedule, failure) = stale();
    schedule.faults.clear();
    let shrunk = shrink(&schedule, &failure, 5, &mut |_| ());
    assert_eq!(shrunk.failure, None);
    assert_eq!(shrunk.schedule.seed, schedule.seed);
}
