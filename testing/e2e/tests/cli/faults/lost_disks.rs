//! Members lose their data directories one at a time. The first loss happens while the cluster is
//! still forming. Each member restarts with the same flags, and no operator intervenes.
//!
//! A majority of the voters always has its data. No acknowledged write may be lost, and every
//! member must regain its vote.
//!
//! `QUORATE_FAULT_ROUNDS=400 cargo test --workspace --test cli lost_disks -- --nocapture` runs
//! twenty clusters instead of one.

use std::thread::sleep;
use std::time::Duration;

use fastrand::Rng;
use quorate_faults::scenario::Scenario;

use super::rounds;

/// The number of data directories lost after the founding.
const LOSSES: usize = 4;

/// Kills a member, deletes its data directory, and restarts it after `down` milliseconds.
fn lose(scenario: &mut Scenario, index: usize, down: u64) {
    let member = &mut scenario.cluster.members[index];
    member.kill();
    // The member may not have created the directory yet.
    std::fs::remove_dir_all(&member.data_dir).ok();
    pause(down);
    scenario.cluster.members[index].start();
}

/// Sleeps to randomize the time of a fault, not to wait for a condition.
fn pause(millis: u64) {
    sleep(Duration::from_millis(millis));
}

/// Runs a cluster of three, one of which starts up to two seconds late.
fn run(seed: u64) {
    let mut random = Rng::with_seed(seed);
    let mut scenario = Scenario::begin_with(seed, |_| {});
    let late = random.usize(..3);
    for index in (0..3).filter(|index| *index != late) {
        scenario.cluster.members[index].start();
    }
    pause(random.u64(..1000));
    let down = random.u64(..500);
    lose(&mut scenario, (late + 1 + random.usize(..2)) % 3, down);
    pause(random.u64(..1000));
    scenario.cluster.members[late].start();
    for _ in 0..LOSSES {
        for member in &scenario.cluster.members {
            scenario.runtime.block_on(member.votes());
        }
        scenario.clients.wait_for_writes(random.usize(..20));
        let index = random.usize(..3);
        let down = random.u64(..1000);
        lose(&mut scenario, index, down);
    }
    for member in &scenario.cluster.members {
        scenario.runtime.block_on(member.votes());
    }
    scenario.work();
    scenario.end();
}

#[test]
fn nothing_is_lost_with_a_data_directory() {
    let clusters = u64::try_from(rounds(20)).expect("they are few");
    (1..=clusters).for_each(run);
}
