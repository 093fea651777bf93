//! Tests of membership changes, and of replacing lost or damaged data directories.

use quorate_sim::{Action, Mark, Marks, Profile, Rates, Schedule, run};

const SECOND: u64 = 1_000_000;

fn changes(schedule: &Schedule) -> usize {
    schedule.faults.iter().filter(|fault| matches!(fault.action, Action::Change { .. })).count()
}

/// Runs schedules that must all pass, and returns their marks.
fn met(schedules: impl Iterator<Item = Schedule>) -> Marks {
    let mut marks = Marks::default();
    for schedule in schedules {
        let outcome = run(&schedule);
        assert_eq!(outcome.failure, None, "{} {}", schedule.profile, schedule.seed);
        marks.merge(&outcome.marks);
    }
    marks
}

fn ensure(marks: &Marks, wanted: &[Mark]) {
    let missing: Vec<_> = wanted.iter().filter(|mark| marks.count(**mark) == 0).collect();
    assert!(missing.is_empty(), "never: {missing:?}");
}

#[test]
fn four_in_ten_standard_schedules_change_the_members() {
    for duration in [None, Some(10 * SECOND)] {
        let draw = |seed| Schedule::generate(&Profile::Standard, seed, duration);
        let with = (1..=1000).map(draw).filter(|schedule| changes(schedule) > 0);
        let (mut count, mut beside) = (0, 0);
        for schedule in with {
            count += 1;
            let has_more = changes(&schedule) < schedule.faults.len();
            beside += usize::from(has_more || schedule.rates != Rates::default());
            assert!((2..=6).contains(&schedule.settings.spares), "{}", schedule.seed);
        }
        assert!((350..500).contains(&count), "{count} of 1000");
        assert!(beside * 10 > count * 9, "{beside} of {count} have other faults as well");
    }
}

#[test]
fn a_cluster_without_other_faults_takes_the_usual_changes() {
    let profile: Profile = "membership".parse().expect("a profile");
    let marks = met((21..=30).map(|seed| Schedule::generate(&profile, seed, Some(10 * SECOND))));
    ensure(
        &marks,
        &[
            Mark::MemberAdded,
            Mark::Promoted,
            Mark::Replaced,
            Mark::Removed,
            Mark::LeaderRemoved,
            Mark::RemovedLearned,
            Mark::ChangeInProgress,
        ],
    );
}

#[test]
fn members_change_under_all_other_faults() {
    let draw = |seed| Schedule::generate(&Profile::Standard, seed, Some(6 * SECOND));
    let marks = met((1..).map(draw).filter(|schedule| changes(schedule) > 1).take(10));
    ensure(&marks, &[Mark::MemberAdded, Mark::Promoted, Mark::ChangeInProgress]);
}
