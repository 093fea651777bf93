//! Members whose disks are lost, or whose logs are damaged, come back with other data directories
//! and get their places again.

use quorate_sim::{Action, Fault, Mark, Marks, Outcome, Profile, Schedule, run};

const SECOND: u64 = 1_000_000;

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

/// Returns the marks of runs none of which may fail.
fn met(schedules: impl Iterator<Item = Schedule>) -> Marks {
    let mut marks = Marks::default();
    for schedule in schedules {
        let Outcome { failure, marks: more, .. } = run(&schedule);
        assert_eq!(failure, None, "seed {}", schedule.seed);
        marks.merge(&more);
    }
    marks
}

#[test]
fn lost_disks_are_replaced_one_after_the_other() {
    let wipe = |member| vec![Action::Wipe { member, down: SECOND / 10 }];
    let marks = met((1..=4).map(|seed| one_after_the_other(seed, wipe)));
    assert_eq!(marks.count(Mark::Wiped), 12);
    assert!(8 <= marks.count(Mark::DirectoryReplaced), "the others are replaced in the healing");
}

#[test]
fn damaged_logs_are_quarantined_and_replaced() {
    let damage = |member| {
        let rot = (0..8).map(|salt| Action::Rot { member, salt });
        rot.chain([Action::Restart { member, down: SECOND / 10 }]).collect()
    };
    let marks = met((1..=8).map(|seed| one_after_the_other(seed, damage)));
    assert!(5 < marks.count(Mark::Quarantined), "{} logs", marks.count(Mark::Quarantined));
}

/// All disks are lost while the founders wait for a late member.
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
    let marks = met((1..=4).map(late));
    assert_eq!(marks.count(Mark::WipedEarly), 16);
}
