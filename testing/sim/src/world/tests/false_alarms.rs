//! Tests of connections that break while the leader is alive.
//!
//! A follower that loses its connection to the leader requests pre-votes immediately. If the leader
//! is alive, neither the term nor the leader may change. With leases, the follower has promised not
//! to elect another leader for some time. It must wait until that promise expires.

use super::world_of;
use crate::runner::Mark;
use crate::schedule::{Action, Fault, Kind, Profile, Schedule};
use crate::workloads::server::ServerWorkload;
use crate::world::{SECOND, World};

/// The time by which a leader is certainly elected.
const SETTLED: u64 = 5 * SECOND;

/// The length of the period during which connections break.
const DURATION: u64 = 60 * SECOND;

/// Returns a schedule whose connections break. More requests would only slow the run down.
fn resets(seed: u64) -> Schedule {
    let mut schedule = Schedule::generate(&Profile::Only(Kind::Reset), seed, Some(DURATION));
    schedule.settings.operations = 2;
    schedule
}

fn terms(world: &World<ServerWorkload>) -> Vec<u64> {
    let replicas = world.members.iter().filter_map(|member| member.replica.as_ref());
    replicas.map(|replica| replica.raft().term().value()).collect()
}

/// Returns whether a member serves a read without contacting its peers.
fn reads_by_lease(world: &mut World<ServerWorkload>, member: usize) -> bool {
    // A read also waits for the committed entries to be applied.
    while world.members[member].apply.is_some() {
        world.on_applied(member, world.members[member].incarnation);
    }

    let now = world.local(member);
    let replica = world.members[member].replica.as_mut().expect("it runs");
    let ticket = replica.read(now);
    let effects = replica.poll(now).expect("the disk is healthy");
    effects.reads.is_some_and(|through| ticket <= through)
}

#[test]
fn a_false_alarm_ends_neither_lease_nor_term() {
    for seed in 1..=5 {
        let mut schedule = resets(seed);
        lease(&mut schedule);
        let mut world = world_of(schedule);

        world.run_until(SETTLED);
        let leader = world.leader();
        let before = terms(&world);
        assert!(leader.is_some(), "seed {seed}: there is no leader");

        world.run_until(DURATION - 1);
        assert_eq!((world.leader(), terms(&world)), (leader, before), "seed {seed}");
        assert!(0 < world.marks.count(Mark::ReadByLease), "seed {seed}");
    }
}

/// Enables leases that last for half an election timeout.
fn lease(schedule: &mut Schedule) {
    let settings = &mut schedule.settings;
    settings.lease = settings.election_timeout / 2;
    settings.clock_drift = 100;
}

#[test]
fn a_disconnected_leader_is_not_replaced_before_its_lease_expires() {
    let mut early_elections = 0;
    for seed in 1..=8 {
        let mut schedule = Schedule::generate(&Profile::Calm, seed, Some(DURATION));
        lease(&mut schedule);
        schedule.settings.cut_is_noticed = true;
        let lease = schedule.settings.lease;
        let longest = 2 * schedule.settings.election_timeout;

        let inbound = true;
        let outbound = true;
        let late = false;
        let stopped = false;
        let action = Action::CutLeader { inbound, outbound, late, stopped, lasting: DURATION };
        schedule.faults.push(Fault { at: SETTLED, action });

        let mut world = world_of(schedule);
        world.run_until(SETTLED - 1);
        let leader = world.leader().expect("a leader has been elected");

        world.run_until(SETTLED + lease / 4);
        assert!(reads_by_lease(&mut world, leader), "seed {seed}: the lease expired too early");

        while world.leader() == Some(leader) {
            assert!(world.now < SETTLED + 3 * longest, "seed {seed}: the leader was not replaced");
            let next = world.now + 200;
            world.run_until(next);
        }

        assert!(SETTLED + lease / 2 < world.now, "seed {seed}: replaced in {lease} us");
        let has_leader = world.members[leader].is_leader();
        assert!(
            !has_leader || !reads_by_lease(&mut world, leader),
            "seed {seed}: two leaders serve reads"
        );

        // Record the elections that ended before any election timer could expire. Only the broken
        // connection can have caused them.
        early_elections += u64::from(world.now < SETTLED + longest / 2);
    }

    assert!(0 < early_elections, "no election started before the timeout");
}

#[test]
fn a_connection_that_breaks_without_a_death_costs_a_pre_vote_and_no_term() {
    let mut pre_votes = 0;
    for seed in 1..=5 {
        let schedule = resets(seed);
        let mut world = world_of(schedule);

        world.run_until(SETTLED);
        let leader = world.leader();
        let before = terms(&world);
        assert!(leader.is_some(), "seed {seed}: there is no leader");

        world.run_until(DURATION - 1);
        assert_eq!((world.leader(), terms(&world)), (leader, before), "seed {seed}");
        pre_votes += world.marks.count(Mark::PreVoteDisconnected);
    }

    assert!(0 < pre_votes, "no broken connection caused a pre-vote");
}
