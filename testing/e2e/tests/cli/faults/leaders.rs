//! Members that pause, stop or transfer their leadership under load.
//!
//! The load and the final checks are those of the fault tests. No acknowledged write may be lost,
//! no read may be stale, no watcher may miss an event, and all members must converge.

use std::thread::sleep;
use std::time::Duration;

use quorate_client::{MoveLeaderOptions, RangeOptions};
use quorate_faults::scenario::{Scenario, WRITES_BETWEEN};
use quorate_harness::Cluster;
use quorate_harness::process::WAIT_MAX;
use rustix::process::Signal;

use super::rounds;

fn restart(scenario: &mut Scenario, member: usize) {
    scenario.cluster.members[member].start();
    scenario.cluster.members[member].wait_until_ready();
}

/// Pauses the leader until another is elected. After it resumes, the old leader must not trust its
/// lease, and serve the queued reads from its stale state.
#[test]
fn paused_leaders_with_leases() {
    let mut scenario = Scenario::begin_with(7, |cluster| {
        for member in &mut cluster.members {
            member.flags.push("--lease-duration=800".to_owned());
        }
        cluster.start_all();
    });
    for _ in 0..rounds(2) {
        scenario.work();
        let old = scenario.leader();
        scenario.cluster.members[old].process().pause();
        scenario.clients.wait_for_failover(old);
        scenario.clients.begin_reads(old, 8);
        // Let the reads reach the socket of the paused leader.
        sleep(Duration::from_millis(20));
        scenario.cluster.members[old].process().signal(Signal::CONT);
    }
    scenario.work();
    scenario.end();
}

/// A restarted follower reports that it is ready only after it has caught up.
#[test]
fn killed_followers() {
    let mut scenario = Scenario::begin(4);
    for round in 0..rounds(2) {
        let follower = (scenario.leader() + 1 + round % 2) % 3;
        scenario.cluster.members[follower].kill();
        let written = scenario.work();
        restart(&mut scenario, follower);
        let client = scenario.cluster.members[follower].client(WAIT_MAX);
        let own = scenario.runtime.block_on(client.get("any", RangeOptions::new().serializable()));
        let own = own.unwrap().header.unwrap().revision;
        assert!(written <= own, "ready, but at revision {own} of {written}");
    }
    scenario.end();
}

/// On SIGTERM, as in a rolling upgrade, the leader transfers leadership and shuts down cleanly.
#[test]
fn stopped_leaders() {
    let mut scenario = Scenario::begin(5);
    for _ in 0..rounds(2) {
        scenario.work();
        let leader = scenario.leader();
        let stderr = scenario.cluster.members[leader].process().stderr.clone();
        let status = scenario.cluster.members[leader].stop();
        let output = stderr.text();
        assert!(status.success(), "unclean shutdown: {output}");
        assert!(output.contains("transferring the leadership to"), "{output}");
        scenario.clients.wait_for_failover(leader);
        restart(&mut scenario, leader);
    }
    scenario.end();
}

/// Leadership transfers under load may delay requests, but must not fail them.
#[test]
fn moved_leaders() {
    // A transfer is aborted after an election timeout, so that must suit a busy machine.
    let scenario = Scenario::begin_with(6, Cluster::start_all_slow);
    for _ in 0..2 * rounds(1) {
        let leader = scenario.leader();
        let next = &scenario.cluster.members[(leader + 1) % 3];
        let status = scenario.runtime.block_on(next.status()).expect("the member runs");
        let target = status.header.expect("a response has a header").member_id;
        let member = &scenario.cluster.members[leader];
        let moved = member.client(WAIT_MAX);
        let moved = scenario.runtime.block_on(
            moved.move_leader(&member.endpoint(), MoveLeaderOptions::new().target(target)),
        );
        moved.expect("the next one takes over");
        assert_eq!(scenario.leader(), (leader + 1) % 3);
        scenario.clients.wait_for_writes(WRITES_BETWEEN / 2);
    }
    let errors = scenario.clients.errors();
    scenario.end();
    assert_eq!(errors, [""; 0]);
}
