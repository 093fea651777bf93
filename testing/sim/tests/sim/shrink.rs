//! Tests shrinking. To obtain failing runs, the schedules isolate the leader and stop its clock, so
//! that it serves stale reads from its lease.

use quorate_sim::{
    Action, Checker, Failure, Fault, Profile, Progress, Rates, Schedule, run, shrink,
};

use crate::SECOND;

/// The budget for shrinking, deliberately lower than the default.
const BUDGET: u32 = 120;

/// Returns a short schedule with many faults, one of which causes stale reads.
fn stale(seed: u64) -> Schedule {
    let mut schedule = Schedule::generate(&Profile::LeaseDrift, seed, Some(10 * SECOND));
    schedule.rates = Rates::default();
    let fault = |number: u64| {
        let member = |number: u64| usize::try_from(number % 5).expect("small") + 1;
        let one = member(number);
        let other = member(number / 5 * 2);
        let action = match number % 5 {
            0 => Action::Reset { from: one, to: other },
            1 => Action::Pause { member: other, lasting: SECOND / 5 },
            2 => Action::Restart { member: other, down: SECOND / 10 },
            3 => Action::Cut { links: vec![(other, one)], lasting: SECOND / 2 },
            _ => Action::SyncError { member: other, salt: 1 },
        };
        Fault { at: SECOND + number * SECOND / 4, action }
    };
    schedule.faults = (0..32).map(fault).collect();
    let inbound = true;
    let outbound = true;
    let late = false;
    let stopped = true;
    let action = Action::CutLeader { inbound, outbound, late, stopped, lasting: 10 * SECOND };
    schedule.faults.push(Fault { at: 4 * SECOND, action });
    schedule.faults.sort_by_key(|fault| fault.at);
    schedule
}

/// Returns schedules that fail with a stale read.
fn failing() -> impl Iterator<Item = (Schedule, Failure)> {
    (1..).map(stale).filter_map(|schedule| {
        let failure = run(&schedule).failure?;
        (failure.checker == Checker::Linearizability).then_some((schedule, failure))
    })
}

#[test]
fn a_shrunk_schedule_is_small_and_fails_in_the_same_way() {
    for (schedule, failure) in failing().take(2) {
        let mut last = None;
        let shrunk = shrink(&schedule, &failure, BUDGET, &mut |at| last = Some(*at));
        let smallest = &shrunk.schedule;
        let left = shrunk.failure.as_ref().expect("it still fails");
        assert_eq!(left.checker, failure.checker);
        assert!(smallest.faults.len() <= schedule.faults.len() / 3, "{smallest:?}");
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
}

#[test]
fn the_search_is_deterministic_and_keeps_to_its_budget() {
    let (schedule, failure) = failing().next().expect("the iterator is infinite");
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
    let mut schedule = stale(1);
    schedule.faults.clear();
    let (_, failure) = failing().next().expect("the iterator is infinite");
    let shrunk = shrink(&schedule, &failure, 5, &mut |_| ());
    assert_eq!(shrunk.failure, None);
    assert_eq!(shrunk.schedule.seed, schedule.seed);
}
