//! Tests of membership changes, and of replacing lost or damaged data directories.

use quorate_sim::{Action, Fault, Mark, Marks, Profile, Rates, Schedule, run};

use crate::SECOND;

fn changes(schedule: &Schedule) -> usize {
    schedule.faults.iter().filter(|fault| matches!(fault.action, Action::Change { .. })).count()
}

/// Runs schedules that must all pass, and returns their marks.
pub(crate) fn run_all(schedules: impl Iterator<Item = Schedule>) -> Marks {
    let mut marks = Marks::default();
    for schedule in schedules {
        let outcome = run(&schedule);
        assert_eq!(outcome.failure, None, "{} {}", schedule.profile, schedule.seed);
        marks.merge(&outcome.marks);
    }
    marks
}

pub(crate) fn ensure(marks: &Marks, wanted: &[Mark]) {
    let missing: Vec<_> = wanted.iter().filter(|mark| marks.count(**mark) == 0).collect();
    assert!(missing.is_empty(), "never: {missing:?}");
}

#[test]
fn half_of_the_standard_schedules_change_the_members() {
    for duration in [None, Some(10 * SECOND)] {
        let draw = |seed| Schedule::generate(&Profile::Standard, seed, duration);
        let with = (1..=1000).map(draw).filter(|schedule| changes(schedule) > 0);
        let mut count = 0;
        let mut beside = 0;
        for schedule in with {
            count += 1;
            let has_more = changes(&schedule) < schedule.faults.len();
            beside += usize::from(has_more || schedule.rates != Rates::default());
            assert!((2..=6).contains(&schedule.settings.spares), "{}", schedule.seed);
        }
        assert!((450..600).contains(&count), "{count} of 1000");
        assert!(beside * 10 > count * 9, "{beside} of {count} have other faults as well");
    }
}

/// Returns a schedule with restarts, in which three members lose their data in turn. There is time
/// to replace each data directory before the next loss.
fn one_after_the_other(seed: u64, lose: impl Fn(usize) -> Vec<Action>) -> Schedule {
    let mut schedule = Schedule::generate(&Profile::Calm, seed, Some(20 * SECOND));
    let members = schedule.settings.members;
    let member = |number: u64| usize::try_from(number).expect("small") % members + 1;
    let losses = (0..3).flat_map(|number| {
        let action = lose(member(seed + number)).into_iter();
        action.map(move |action| Fault { at: (3 + 5 * number) * SECOND, action })
    });
    let restarts = (0..6).map(|number| {
        let action = Action::Restart { member: member(seed / 3 + number), down: SECOND / 5 };
        Fault { at: (2 + 3 * number) * SECOND, action }
    });
    schedule.faults = losses.chain(restarts).collect();
    schedule.faults.sort_by_key(|fault| fault.at);
    schedule
}

#[test]
fn lost_disks_are_replaced_one_after_the_other() {
    let wipe = |member| vec![Action::Wipe { member, down: SECOND / 10 }];
    let marks = run_all((1..=4).map(|seed| one_after_the_other(seed, wipe)));
    assert_eq!(marks.count(Mark::Wiped), 12);
    assert!(8 <= marks.count(Mark::DirectoryReplaced), "the others are replaced in the healing");
}

#[test]
fn damaged_logs_are_quarantined_and_replaced() {
    let damage = |member| {
        let rot = (0..8).map(|salt| Action::Rot { member, salt });
        rot.chain([Action::Restart { member, down: SECOND / 10 }]).collect()
    };
    let marks = run_all((1..=8).map(|seed| one_after_the_other(seed, damage)));
    assert!(5 < marks.count(Mark::Quarantined), "{} logs", marks.count(Mark::Quarantined));
}

#[test]
fn old_copies_stop_and_return_with_empty_directories() {
    let copy = |member| vec![Action::OldCopy { member, lasting: SECOND / 2, salt: 1 }];
    let marks = run_all((1..=4).map(|seed| one_after_the_other(seed, copy)));
    let stopped = marks.count(Mark::OldCopyStopped);
    assert!(3 < stopped, "{stopped} copies stopped");
    ensure(&marks, &[Mark::DirectoryReplaced]);
}

/// Four founders lose their disks while they wait for the fifth to start. The cluster must still be
/// founded.
#[test]
fn a_cluster_is_founded_after_all_disks_were_lost() {
    let late = |seed: u64| {
        let mut schedule = Schedule::generate(&Profile::Calm, seed, Some(20 * SECOND));
        let late = Action::Late { member: 5, down: 10 * SECOND };
        let wipe = |member| Fault { at: 5 * SECOND, action: Action::Wipe { member, down: SECOND } };
        schedule.faults = vec![Fault { at: 0, action: late }];
        schedule.faults.extend((1..=4).map(wipe));
        schedule
    };
    let marks = run_all((1..=4).map(late));
    assert_eq!(marks.count(Mark::WipedEarly), 16);
}
