//! Members lose their data directories one at a time. The first loss happens while the cluster is
//! still forming. Each member restarts with the same flags, and no operator intervenes.
//!
//! A majority of the voters always has its data. No acknowledged write may be lost, and every
//! member must regain its vote.
//!
//! `QUORATE_FAULT_ROUNDS=400 cargo test -p quorate --test serial lost_disks -- --nocapture` runs
//! twenty clusters instead of one.

use std::time::Duration;

use crate::support::load::Random;
use crate::support::scenario::{ACKS_BETWEEN, Scenario, rounds};

/// The number of data directories lost after the founding.
const LOSSES: usize = 4;

/// Kills a member, deletes its data directory, and restarts it after `down` milliseconds.
fn lose(scenario: &mut Scenario, index: usize, down: usize) {
    let member = &mut scenario.cluster.members[index];
    member.kill();
    // The member may not have created the directory yet.
    std::fs::remove_dir_all(&member.data_dir).ok();
    pause(scenario, down);
    scenario.cluster.members[index].start();
}

/// Sleeps to randomize the time of a fault, not to wait for a condition.
fn pause(scenario: &Scenario, millis: usize) {
    let millis = u64::try_from(millis).expect("it is short");
    scenario.runtime.block_on(async { tokio::time::sleep(Duration::from_millis(millis)).await });
}

/// Runs a cluster of three, one of which starts up to two seconds late.
fn run(seed: u64) {
    let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let mut scenario = Scenario::before_founding(seed);
    let late = random.below(3);
    for index in (0..3).filter(|index| *index != late) {
        scenario.cluster.members[index].start();
    }
    pause(&scenario, random.below(1000));
    let down = random.below(500);
    lose(&mut scenario, (late + 1 + random.below(2)) % 3, down);
    pause(&scenario, random.below(1000));
    scenario.cluster.members[late].start();
    for _ in 0..LOSSES {
        for member in &scenario.cluster.members {
            scenario.runtime.block_on(member.votes());
        }
        let acks = u64::try_from(random.below(20)).expect("it is small");
        scenario.work(acks);
        let (index, down) = (random.below(3), random.below(1000));
        lose(&mut scenario, index, down);
    }
    for member in &scenario.cluster.members {
        scenario.runtime.block_on(member.votes());
    }
    scenario.work(ACKS_BETWEEN);
    scenario.end(&format!("seed {seed}: {} data directories lost", LOSSES + 1));
}

#[test]
fn nothing_is_lost_with_a_data_directory() {
    let clusters = u64::try_from(rounds(20)).expect("they are few");
    (1..=clusters).for_each(run);
}
