//! Tests of full disks, consistency checks, bounded reads and snapshots in a small cluster.
//!
//! General testing under random faults belongs in `quorate-sim`. The few randomized tests here
//! target specific rules of this crate.

#[path = "cluster/membership.rs"]
mod membership;
#[path = "world/overload.rs"]
mod overload;
#[path = "cluster/transfer.rs"]
mod transfer;
mod world;

use quorate_replica::{CheckPolicy, SnapshotPolicy};
use world::{Kindness, World, Written};

/// A policy with frequent snapshots and a short trailing log.
const OFTEN: SnapshotPolicy =
    SnapshotPolicy { log_bytes: 3000, trailing_bytes: 200, part_bytes: 500 };

/// Runs random requests under `faults`, then heals the cluster and checks the result.
fn run(seed: u64, kindness: Kindness) -> World {
    run_with(seed, kindness, SnapshotPolicy::default())
}

fn run_with(seed: u64, kindness: Kindness, policy: SnapshotPolicy) -> World {
    let mut world = World::new(3, seed, kindness, policy);
    for _ in 0..1200 {
        world.step();
    }
    world.heal();
    world
}

#[test]
fn in_a_kind_world_every_proposal_is_answered() {
    let world = run(1, Kindness::KIND);
    assert!(world.answered() > 300, "only {} were answered", world.answered());
}

#[test]
fn lost_doubled_and_reordered_messages_do_no_harm() {
    for seed in 0..60 {
        let world = run(seed, Kindness { loss: 15, doubling: 10, ..Kindness::KIND });
        assert!(world.answered() > 0, "seed {seed}: nobody was answered");
    }
}

#[test]
fn crashes_lose_no_answered_command_and_repeat_none() {
    let mut resent = 0;
    for seed in 0..80 {
        let world = run(seed, Kindness { loss: 5, doubling: 5, crashes: 8, ..Kindness::KIND });
        resent += world.terms();
    }
    assert!(
        resent > 160,
        "leaders were lost too rarely for this test to mean much: {resent} terms"
    );
}

#[test]
fn what_waits_while_a_member_is_cut_off_is_answered_when_it_is_back() {
    for seed in 0..80 {
        let world = run(seed, Kindness { cuts: 4, ..Kindness::KIND });
        assert!(world.answered() > 0, "seed {seed}: nobody was answered");
    }
}

/// A partitioned member must not consider its state fresh. Connected members serve many reads
/// without a message.
#[test]
fn reads_of_a_bounded_age_are_no_older() {
    let mut fresh = 0;
    for seed in 0..80 {
        let world = run(seed, Kindness { loss: 5, doubling: 5, crashes: 3, cuts: 4 });
        fresh += world.fresh();
    }
    assert!(fresh > 2_000, "only {fresh} reads were served without a message");
}

#[test]
fn members_that_were_away_for_long_come_back_through_a_snapshot() {
    let (mut taken, mut installed) = (0, 0);
    for seed in 0..40 {
        let kindness = Kindness { loss: 5, doubling: 5, crashes: 4, cuts: 6 };
        // Every second seed keeps no trailing log.
        let policy = SnapshotPolicy { trailing_bytes: 200 * (seed % 2), ..OFTEN };
        let world = run_with(seed, kindness, policy);
        taken += world.taken;
        installed += world.installed;
    }
    assert!(taken > 300 && installed > 10, "{taken} taken, {installed} installed");
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let hostile = Kindness { loss: 10, doubling: 10, crashes: 10, cuts: 3 };
    let trace = |seed| run_with(seed, hostile, OFTEN).trace();
    assert_eq!(trace(7), trace(7));
    assert_ne!(trace(7), trace(8));
}

/// Fills the selected disks with sequential writes, then frees the space. At most `unknown_max`
/// writes may get no reply. Consistency checks are disabled, because their entries could use the
/// space that an accepted write needs.
fn fill_up(is_full: impl Fn(usize) -> bool, writer: impl Fn(usize) -> usize, unknown_max: usize) {
    for seed in 0..25 {
        let never = CheckPolicy { entries: u64::MAX, bytes: u64::MAX };
        let policy = SnapshotPolicy::default();
        let mut world = World::with_checks(3, seed, Kindness::KIND, policy, never);
        let leader = world.leader();
        // Wait until all writes from startup have finished.
        for _ in 0..50 {
            world.pass_time();
        }
        let places = [leader, (leader + 1) % 3, (leader + 2) % 3];
        for (role, &at) in places.iter().enumerate() {
            if is_full(role) {
                // Each disk gets a different limit.
                world.limit_space(at, Some((seed * 997 + role as u64 * 1211) % 5000));
            }
        }
        let (mut answered, mut unknown) = (0, 0);
        let mut refused_at = [false; 3];
        for round in 0..600 {
            match world.write(places[writer(round)]) {
                Written::Answered => answered += 1,
                Written::Refused => refused_at[writer(round)] = true,
                Written::Unknown => unknown += 1,
            }
        }
        assert!(unknown <= unknown_max, "seed {seed}: {unknown} writes hang");
        assert!(answered > 0 && answered < 600, "seed {seed}: {answered} were answered");
        for (role, refused) in refused_at.into_iter().enumerate() {
            assert_eq!(refused, (0..600).any(|round| writer(round) == role), "seed {seed}, {role}");
        }
        for at in places {
            world.limit_space(at, None);
        }
        world.heal();
        for at in places {
            assert_eq!(world.write(at), Written::Answered, "seed {seed}: there is space again");
        }
        world.heal();
    }
}

/// Fills the disk of the leader or of one follower. The other members must keep serving.
fn fill_one(does_lead: bool) {
    for seed in 0..25 {
        let mut world = World::new(3, seed, Kindness::KIND, SnapshotPolicy::default());
        let leader = world.leader();
        let full = if does_lead { leader } else { (leader + 1) % 3 };
        let writer = (leader + 2) % 3;
        world.limit_space(full, Some(seed * 997 % 5000));
        let mut refused = 0;
        for _ in 0..600 {
            match world.write(writer) {
                Written::Answered => {}
                Written::Refused => {
                    refused += 1;
                    world.pass_time();
                }
                Written::Unknown => panic!("seed {seed}: a write hangs"),
            }
        }
        assert!(refused < 50, "seed {seed}: {refused} were rejected");
        assert_eq!(world.write(full), Written::Refused, "seed {seed}: its own disk is full");
        world.limit_space(full, None);
        world.heal();
        assert_eq!(world.write(full), Written::Answered, "seed {seed}: there is space again");
        world.heal();
    }
}

#[test]
fn a_leader_without_space_hands_over_to_one_that_has_some() {
    fill_one(true);
}

/// A new leader would be unable to commit as well.
#[test]
fn a_leader_without_space_stays_while_no_others_could_commit() {
    for seed in 0..25 {
        let mut world = World::new(3, seed, Kindness::KIND, SnapshotPolicy::default());
        let leader = world.leader();
        world.cut_off((leader + 1) % 3);
        for _ in 0..100 {
            world.pass_time();
        }
        world.limit_space(leader, Some(seed * 997 % 5000));
        let mut refused = 0;
        for _ in 0..300 {
            match world.write((leader + 2) % 3) {
                Written::Answered => {}
                Written::Refused => {
                    refused += 1;
                    world.pass_time();
                }
                // The write may have been in flight when the disk filled up.
                Written::Unknown => assert_eq!(refused, 0, "seed {seed}: a write hangs"),
            }
        }
        assert!(refused > 100, "seed {seed}: {refused} were rejected");
        world.limit_space(leader, None);
        world.heal();
    }
}

#[test]
fn a_follower_without_space_is_in_nobodys_way() {
    fill_one(false);
}

/// The full member must keep space for its vote, no matter how much the others write.
#[test]
fn a_follower_without_space_can_vote() {
    for seed in 0..25 {
        let mut world = World::new(3, seed, Kindness::KIND, SnapshotPolicy::default());
        let leader = world.leader();
        let (full, healthy) = ((leader + 1) % 3, (leader + 2) % 3);
        world.limit_space(full, Some(seed * 997 % 5000));
        let answered = (0..400).filter(|_| world.write(healthy) == Written::Answered).count();
        assert!(answered > 350, "seed {seed}: only {answered} were answered");
        world.stop_for_a_while(leader);
        let successor = world.elect_among(&[full, healthy]);
        assert!(successor.is_some(), "seed {seed}: two of three are up, and nobody leads");
        world.limit_space(full, None);
        assert_eq!(world.write_again(full), Written::Answered, "seed {seed}: there is space again");
        world.heal();
    }
}

#[test]
fn a_leader_refuses_what_no_majority_has_space_for() {
    fill_up(|role| role != 0, |_| 0, 0);
}

/// A write that is being forwarded when the disks fill up waits for space.
#[test]
fn followers_refuse_what_nobody_has_space_for() {
    fill_up(|_| true, |round| round % 3, 2);
}

/// Corrupts the state of the leader or of one follower.
fn go_wrong(seed: u64, does_lead: bool) {
    let kindness = Kindness { loss: 5, doubling: 5, ..Kindness::KIND };
    let mut world = World::new(3, seed, kindness, SnapshotPolicy::default());
    for _ in 0..300 {
        world.step();
    }
    let leader = world.leader();
    let wrong = if does_lead { leader } else { (leader + 1) % 3 };
    world.make_wrong(wrong, None);
    let before = world.answered();
    for _ in 0..800 {
        world.step();
    }
    world.heal();
    for at in 0..3 {
        assert_eq!(world.stopped(at).is_some(), at == wrong, "seed {seed}: member {at}");
    }
    let reason = world.stopped(wrong).expect("it has stopped");
    assert!(reason.contains("differs from that of a majority"), "{reason}");
    assert!(reason.contains("with an empty data directory"), "{reason}");
    assert!(world.answered() > before + 50, "seed {seed}: the others keep serving");
    assert_eq!(world.undecided, 0);
}

#[test]
fn a_follower_whose_state_differs_stops_and_the_others_go_on() {
    for seed in 0..20 {
        go_wrong(seed, false);
    }
}

#[test]
fn a_leader_whose_state_differs_stops_and_another_takes_over() {
    for seed in 0..20 {
        go_wrong(seed, true);
    }
}

/// The cluster checks continuously that no correct member stops. Snapshots are not used, because
/// they could spread the wrong state to a majority.
#[test]
fn in_a_hostile_world_only_who_is_wrong_stops() {
    let (mut stopped, mut asked) = (0, 0);
    for seed in 0..30 {
        let kindness = Kindness { loss: 5, doubling: 5, crashes: 4, cuts: 4 };
        let mut world = World::new(3, seed, kindness, SnapshotPolicy::default());
        for _ in 0..400 {
            world.step();
        }
        world.make_wrong(2, None);
        for _ in 0..1200 {
            world.step();
        }
        world.heal();
        stopped += u64::from(world.stopped(2).is_some());
        asked += 1;
    }
    assert!(stopped * 2 > asked, "only {stopped} of {asked} were found");
}

/// The digests are split two against two, so the correct state is unknown.
#[test]
fn without_a_majority_all_say_so_and_nobody_stops() {
    let mut world = World::new(4, 3, Kindness::KIND, SnapshotPolicy::default());
    world.make_wrong(1, Some(5));
    world.make_wrong(2, Some(5));
    for _ in 0..600 {
        world.step();
    }
    world.heal();
    assert!((0..4).all(|at| world.stopped(at).is_none()));
    assert!(world.undecided >= 4, "{} warnings", world.undecided);
}

#[test]
fn an_idle_cluster_compares_nothing_and_a_replay_answers_nothing() {
    let mut world = run(5, Kindness::KIND);
    let (checks, entries) = world.check_entries(0);
    let commands = entries - u64::try_from(checks).expect("few");
    assert!(u64::try_from(checks / 5).expect("few") > commands / 40, "{checks} of {entries}");
    world.heal();
    assert_eq!(world.check_entries(0), (checks, entries), "an idle log does not grow");
    let terms = world.terms();
    world.restart_all();
    let (checks_after, entries_after) = world.check_entries(0);
    assert_eq!(checks_after, checks, "old requests get no new reports");
    assert!(entries_after <= entries + (world.terms() - terms), "only no-op entries were added");
}

/// The reports from before the restart are compared with the recomputed digests.
#[test]
fn a_replay_that_comes_to_another_state_is_noticed() {
    let mut world = run(6, Kindness::KIND);
    world.stop_for_a_while(0);
    world.make_wrong(0, Some(10));
    world.heal();
    assert!(world.stopped(0).is_some(), "the old reports reveal the divergence");
}
