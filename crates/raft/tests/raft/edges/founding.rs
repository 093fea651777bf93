//! The founding of a cluster by one member, and on a restored state.

use quorate_raft::RoleName;

use super::*;
use crate::rig::entry;

/// The time for which a sole founder waits for members of an existing cluster: 1.25 times the
/// minimum election timeout.
const WAIT_MS: u64 = 1250;

/// Returns a blank founder whose log starts after `base`.
fn founder(founders: u64, base: EntryId) -> Solo {
    Solo::new(Restored {
        base,
        memberships: vec![(base.index, Membership::default())],
        founders: voters(founders),
        commit_index: base.index,
        ..empty_log(Membership::default())
    })
}

#[test]
fn an_empty_sole_founder_waits_longer_than_an_election_timeout() {
    let mut solo = founder(1, EntryId::ZERO);
    solo.input(Input::Connected(node(2)));

    solo.pass(ms(WAIT_MS - 1));
    solo.input(Input::Timeout);
    assert_eq!(solo.raft.role(), RoleName::Follower);

    solo.pass(ms(1));
    solo.input(Input::Timeout);
    assert!(solo.raft.is_leader());
    assert!(!solo.raft.is_blank());
}

#[test]
fn a_sole_founder_does_not_campaign_after_meeting_a_founded_cluster() {
    let mut solo = founder(1, EntryId::ZERO);

    solo.act(|raft, _| raft.on_founded_peer(node(2)));
    solo.pass(ms(60_000));
    solo.input(Input::Timeout);

    assert_eq!(solo.raft.role(), RoleName::Follower);
    assert_eq!(solo.raft.election_timer(), None);
}

#[test]
fn a_restored_sole_founder_waits_too() {
    let mut solo = founder(1, entry(1, 1));

    solo.input(Input::Timeout);
    assert_eq!(solo.raft.role(), RoleName::Follower);

    // The founding entry and the first entry of the term follow the restored entry.
    solo.pass(ms(WAIT_MS));
    solo.input(Input::Timeout);
    assert_eq!(solo.raft.commit_index(), index(3));
}

#[test]
fn the_founding_entry_follows_a_restored_state_and_needs_all_founders() {
    let mut solo = founder(3, entry(1, 1)).elected();
    assert_eq!(solo.raft.membership_index(), index(2));

    for peer in [2, 3] {
        assert!(solo.raft.is_blank());

        let append = solo.pull(node(peer)).expect("the founding entry");
        assert_eq!(append.previous, entry(1, 1));
        assert_eq!(append.last(), index(2));
        solo.accept(node(peer), index(2));
    }

    // All founders have the founding entry, so the leader appends the first entry of its term.
    assert_eq!(solo.raft.last(), entry(3, 2));
}

#[test]
fn a_silent_leader_is_not_active() {
    let mut solo = Solo::new(log_with_entries(voters(3), 1));
    solo.receive(node(2), term(1), heartbeat(index(0)));

    let timeout = default_config().election_timeout_min;
    assert_eq!(solo.raft.active_leader(solo.now.after(timeout - ms(1))), Some(node(2)));
    assert_eq!(solo.raft.active_leader(solo.now.after(timeout)), None);
}
