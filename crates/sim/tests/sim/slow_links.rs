//! Slow links: large entries take longer than an election timeout, and no healthy leader is
//! deposed.

use quorate_sim::{Kind, Mark, Marks, Profile, Schedule, run};

const SECOND: u64 = 1_000_000;

#[test]
fn a_healthy_leader_keeps_its_leadership_on_slow_links() {
    let mut marks = Marks::default();
    for seed in 1..=8 {
        let schedule = Schedule::generate(&Profile::Only(Kind::SlowLink), seed, Some(20 * SECOND));
        let outcome = run(&schedule);
        assert_eq!(outcome.failure, None, "seed {seed}");
        marks.merge(&outcome.marks);
    }
    assert!(0 < marks.count(Mark::Queued), "no link was so busy that entries waited");
}
