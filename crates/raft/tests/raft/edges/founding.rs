//! The founding of a cluster by one member, and on a restored state.

use quorate_raft::RoleName;

use super::*;
use crate::rig::entry;

/// Returns a blank founder whose log starts after `base`.
fn founder(founders: u64, base: EntryId) -> Solo {
    Solo::new(Restored {
        base,
        memberships: vec![(base.index, Membership::default())],
        founders: members(founders, &[]),
        commit_index: base.index,
        ..disk(Membership::default(), 0)
    })
}

#[test]
fn an_empty_sole_founder_waits_longer_than_an_election_timeout() {
    let mut solo = founder(1, EntryId::ZERO);
    solo.input(Input::Connected(node(2)));
    solo.pass(1249);
    solo.input(Input::Timeout);
    assert_eq!(solo.raft.role(), RoleName::Follower);
    solo.pass(1);
    solo.input(Input::Timeout);
    assert!(solo.raft.is_leader() && !solo.raft.is_blank());
}

#[test]
fn a_peer_of_a_founded_cluster_ends_the_wait_without_a_founding() {
    let mut solo = founder(1, EntryId::ZERO);
    solo.act(|raft, _| raft.on_founded_peer(node(2)));
    solo.pass(60_000);
    solo.input(Input::Timeout);
    assert_eq!((solo.raft.role(), solo.raft.election_timer()), (RoleName::Follower, None));
}

#[test]
fn a_restored_sole_founder_waits_too() {
    let mut solo = founder(1, entry(1, 1));
    solo.input(Input::Timeout);
    assert_eq!(solo.raft.role(), RoleName::Follower);
    solo.pass(1250);
    solo.input(Input::Timeout);
    assert_eq!(solo.raft.commit_index(), index(3));
}

#[test]
fn the_founding_entry_follows_a_restored_state_and_needs_all_founders() {
    let mut solo = founder(3, entry(1, 1)).elected();
    assert_eq!(solo.raft.membership_index(), index(2));
    for peer in [2, 3] {
        assert!(solo.raft.is_blank());
        let append = solo.pull(peer, 1).expect("the founding entry");
        assert_eq!((append.previous, append.last()), (entry(1, 1), index(2)));
        solo.accept(peer, 2);
    }
    assert_eq!(solo.raft.last(), entry(3, 2));
}

#[test]
fn a_silent_leader_is_not_active() {
    let mut solo = Solo::new(disk(members(3, &[]), 1));
    solo.hear(2, 1, heartbeat(0));
    let active = [999, 1000].map(|after| solo.raft.active_leader(solo.now.after(ms(after))));
    assert_eq!(active, [Some(node(2)), None]);
}
