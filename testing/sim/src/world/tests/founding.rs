//! Tests of faults at exact steps of a founding, which a script would hit only by luck.

use quorate_raft::{Index, Raft, RoleName};

use super::world_of;
use crate::Script;
use crate::workloads::server::ServerWorkload;
use crate::world::{SECOND, World};

/// Runs until the first member fulfils a condition, which must last for a write to its disk.
#[track_caller]
fn wait_for(world: &mut World<ServerWorkload>, holds: impl Fn(&Raft) -> bool) {
    while !world.members[0].replica.as_ref().is_some_and(|replica| holds(replica.raft())) {
        assert!(world.now < world.schedule.settings.duration, "the situation was not reached");
        world.run_until(world.now + world.schedule.settings.disk / 4);
    }
}

/// A clean stop completes the sync of the founder's vote. That would elect the founder, which would
/// replace its founding entry unseen by the checkers.
#[test]
fn a_founder_may_stop_during_its_second_election() {
    let script = Script::parse("settings.members = 1").expect("the script is valid");
    let mut world = world_of(script.schedule(1));
    let founding_index = Index::new(1);

    wait_for(&mut world, |raft| raft.durable_index() == founding_index);
    world.cut_power(0, SECOND / 10);

    wait_for(&mut world, |raft| {
        let has_only_founding_entry = raft.is_blank() && raft.last().index == founding_index;
        has_only_founding_entry && raft.status().role == RoleName::Candidate
    });
    assert!(world.members[0].job.is_some(), "the vote waits for its sync");
    world.stop(0, SECOND / 10);

    world.run();
}
