//! Tests of overload and full disks.
//!
//! A member with a full disk reports that every 12.5 ms. A report expires after 200 ms.

use std::collections::BTreeMap;

use quorate_log::{DiskSpace, Options};
use quorate_raft::{Index, MembershipChange, NodeId};
use quorate_replica::{Append, Body, ChangeRejected, EnqueueError, RejectReason, Setup};

use super::{
    DISK_FULL, Member, PEER_INCARNATION, TIMEOUT_MILLIS, batch, commands, millis, node,
    three_voters,
};

/// Returns settings that preallocate little disk space.
pub(super) fn little_preallocation() -> Setup {
    let log = Options { ahead_bytes: 4096, reserve_bytes: 2048, ..Options::default() };
    Setup { log, ..three_voters() }
}

impl Member {
    /// Writes commands until the disk is full. A leader receives acknowledgements from `peers`.
    pub(super) fn fill_disk(&mut self, peers: &[u64]) {
        self.disk.limit_space(Some(0));
        let body = "x".repeat(100);
        for _ in 0..100 {
            if self.replica.log().disk_space() == DiskSpace::Full {
                return;
            }
            self.messages.clear();
            if peers.is_empty() { self.commit(&body) } else { self.write(&body, peers) }
        }
        panic!("the disk never fills up");
    }

    fn full_members(&self) -> Vec<u64> {
        self.replica.members_with_full_disk(self.now).map(NodeId::value).collect()
    }
}

/// The number of entries that a leader holds under each of [`limits_of_three_proposals`].
const LEADER_ENTRIES_MAX: u64 = 6;

/// Returns two settings that limit one member to three proposals: by count, and by size.
fn limits_of_three_proposals() -> [Setup; 2] {
    let proposal_bytes_max = commands(PEER_INCARNATION, 1, &["a"; 3]).bytes_len();
    [Setup { proposals_max: 3, ..three_voters() }, Setup { proposal_bytes_max, ..three_voters() }]
}

/// Stalls the leader's disk, and lets member 2 forward one proposal more than the leader may hold.
fn overload(leader: &mut Member) {
    let no_op_entries = 1;
    let accepted_before = leader.last() - no_op_entries;

    leader.is_stalled = true;
    for previous in accepted_before..=accepted_before + LEADER_ENTRIES_MAX {
        leader.receive(2, Body::Proposals(batch(previous, &["a"])));
    }
}

/// Lets the leader commit all its entries and make them durable.
fn end_overload(leader: &mut Member) {
    leader.is_stalled = false;
    leader.acknowledge(&[2, 3]);
}

#[test]
fn a_leader_accepts_twice_the_limit_of_one_member() {
    for setup in limits_of_three_proposals() {
        let mut member = Member::leader(setup);

        // The limit is the same in each round, so a finished entry no longer counts against it.
        for round in 1..=3 {
            overload(&mut member);
            assert_eq!(member.rejections(), [(2, RejectReason::Overloaded)]);
            assert_eq!(member.last(), 1 + round * LEADER_ENTRIES_MAX, "entry 1 is the no-op");

            end_overload(&mut member);
        }

        let proposed = member.propose(&["a"]);
        assert_eq!(proposed, Ok(1));
    }
}

#[test]
fn a_committed_entry_counts_against_the_limit_until_it_is_durable() {
    for setup in limits_of_three_proposals() {
        let mut member = Member::leader(setup);
        overload(&mut member);

        // The followers commit the entries, while the leader's own disk is still stalled.
        member.acknowledge(&[2, 3]);

        let proposed = member.propose(&["a"]);
        assert_eq!(proposed, Err(EnqueueError::Overloaded));
    }
}

#[test]
fn a_durable_entry_counts_against_the_limit_until_it_is_committed() {
    for setup in limits_of_three_proposals() {
        let mut member = Member::leader(setup);

        for _ in 0..3 {
            overload(&mut member);

            // The first write has the first entry, and the second write has all the others.
            member.sync();
            member.sync();

            let proposed = member.propose(&["a"]);
            assert_eq!(proposed, Err(EnqueueError::Overloaded));

            end_overload(&mut member);
        }
    }
}

#[test]
fn a_leader_needs_disk_space_on_a_majority() {
    // Each case is a number of voters, and the most full disks with which writes continue.
    for (voters, full_max) in [(2, 0), (3, 1), (4, 1), (5, 2), (6, 2)] {
        let mut member = Member::leader(crate::setup(1..=voters));

        // Member 7 is not in the cluster, so its report is ignored.
        member.receive(7, DISK_FULL);

        for peer in 2..=voters {
            member.receive(peer, DISK_FULL);
            assert_eq!(member.full_members(), Vec::from_iter(2..=peer));

            let full = peer - 1;
            let is_accepted = member.propose(&["a"]).is_ok();
            assert_eq!(is_accepted, full <= full_max, "{full} of {voters} are full");
        }
    }
}

#[test]
fn a_leader_reports_a_full_majority_until_the_reports_expire() {
    let mut member = Member::leader(three_voters());

    member.receive(2, DISK_FULL);
    assert_eq!(member.rejections(), []);

    // Now a majority is full. The leader pauses both followers, although it has space itself.
    member.receive(3, DISK_FULL);
    let reason = RejectReason::DiskFull { is_full: false };
    assert_eq!(member.rejections(), [(2, reason), (3, reason)]);

    // The leader also rejects forwarded proposals and membership changes.
    member.receive(2, Body::Proposals(batch(0, &["a"])));
    assert_eq!(member.rejections(), [(2, reason)]);

    let voters = [1, 2, 3].map(node).into();
    let change = MembershipChange { voters, learners: [node(4)].into(), expected: None };
    let changed = member.replica.change_membership(member.now, &change, BTreeMap::new());
    assert_eq!(changed, Err(ChangeRejected::DiskFull));

    // The leader repeats its rejection every 12.5 ms. It continues until the followers' reports
    // expire, 200 ms after their arrival.
    let times = member.times_when(40, |member| !member.rejections().is_empty());
    assert_eq!(times, [13, 26, 39]);
    assert_eq!(member.replica.raft().transferring(), None, "its own disk has space");

    let delay = member.time_until(|member| member.full_members().is_empty());
    assert_eq!(delay, Some(200 - 40));

    let proposed = member.propose(&["a"]);
    assert_eq!(proposed, Ok(1));
}

fn is_transferring(member: &Member) -> bool {
    member.replica.raft().transferring().is_some()
}

#[test]
fn a_full_leader_transfers_to_the_most_advanced_peer_with_its_second_report() {
    for peer in [2, 3] {
        let mut member = Member::leader(little_preallocation());

        // Only `peer` acknowledges the entries that fill the leader's disk.
        member.fill_disk(&[peer]);
        let reason = RejectReason::DiskFull { is_full: true };
        assert_eq!(member.rejections(), [(2, reason), (3, reason)]);

        member.receive(2, Body::Proposals(batch(0, &["a"])));
        assert_eq!(member.rejections(), [(2, reason)]);
        assert_eq!(member.full_members(), [1]);

        // The second report is due after 12.5 ms.
        let delay = member.time_until(|member| is_transferring(member));
        assert_eq!(delay, Some(13));
        assert_eq!(member.replica.raft().transferring(), Some(node(peer)));
    }
}

#[test]
fn a_full_leader_stays_if_a_peer_is_full() {
    let mut member = Member::leader(little_preallocation());
    member.receive(3, DISK_FULL);

    member.fill_disk(&[2]);

    let times = member.times_when(TIMEOUT_MILLIS, |member| is_transferring(member));
    assert_eq!(times, []);
}

#[test]
fn a_full_leader_stays_if_a_peer_is_silent() {
    let mut member = Member::leader(little_preallocation());

    // A full leader would transfer with its second report, 13 ms after its disk has filled. By
    // then, member 3 has been silent for exactly one election timeout.
    let second_report_millis = 13;
    member.responsive = vec![2];
    member.wait(TIMEOUT_MILLIS - second_report_millis);

    member.fill_disk(&[2]);

    let times = member.times_when(TIMEOUT_MILLIS, |member| is_transferring(member));
    assert_eq!(times, []);
}

/// Returns a follower whose disk was full and has space again, which it has not noticed yet.
fn follower_with_unnoticed_space() -> Member {
    let mut member = Member::follower(little_preallocation());
    member.fill_disk(&[]);
    let next_report = member.now.after(millis(TIMEOUT_MILLIS) / 8);
    assert_eq!(member.replica.deadline(), next_report);

    member.disk.limit_space(None);
    member.wait(1);
    assert_eq!(member.full_members(), [1]);
    member
}

#[test]
fn a_full_follower_looks_for_space_with_each_report() {
    let mut member = follower_with_unnoticed_space();

    member.expire();
    assert_eq!(member.full_members(), []);

    let proposed = member.propose(&["a"]);
    assert_eq!(proposed, Ok(1));
}

#[test]
fn a_full_follower_looks_for_space_with_each_rejected_proposal() {
    let mut member = follower_with_unnoticed_space();

    let first_attempt = member.propose(&["a"]);
    assert_eq!(first_attempt, Err(EnqueueError::DiskFull));
    assert_eq!(member.full_members(), []);

    let second_attempt = member.propose(&["a"]);
    assert_eq!(second_attempt, Ok(1));
}

#[test]
fn a_full_follower_drops_all_new_entries_after_the_first_that_does_not_fit() {
    let mut member = Member::follower(little_preallocation());
    member.fill_disk(&[]);
    let last = member.last();

    // The second of these entries is stored, but not committed yet.
    member.commit("a");
    let known = member.append_of(&commands(PEER_INCARNATION, 100, &["b"]));
    member.receive(2, Body::Append(Append { commit_index: Index::ZERO, ..known.clone() }));
    assert_eq!(member.last(), last + 2, "small entries fit into the reserve");

    // The large entry does not fit. After it, even a small one is dropped.
    for body in [&"x".repeat(2000), "c"] {
        member.commit(body);
        assert_eq!(member.last(), last + 2);
    }

    // The leader repeats the stored entry, and this time commits it.
    member.receive(2, Body::Append(known));
    assert_eq!(member.replica.applied().index.value(), last + 2, "a known entry needs no space");

    member.disk.limit_space(None);
    member.expire();
    member.commit("c");
    assert_eq!(member.last(), last + 3);
}

#[test]
fn a_silent_voter_does_not_count_as_having_disk_space() {
    let mut member = Member::leader(three_voters());
    member.responsive = vec![2];
    let lacks_space = |member: &mut Member| {
        member.receive(2, DISK_FULL);
        !member.replica.has_disk_space(member.now)
    };

    // Member 2 is full. After two election timeouts of silence, member 3 stops counting too.
    let delay = member.time_until(lacks_space);
    assert_eq!(delay, Some(200));

    let proposed = member.propose(&["a"]);
    assert_eq!(proposed, Err(EnqueueError::DiskFull));

    // Once member 3 responds again, it forms a majority with the leader.
    member.responsive = vec![2, 3];
    let times = member.times_when(300, lacks_space);
    assert_eq!(times, []);

    let proposed = member.propose(&["a"]);
    assert_eq!(proposed, Ok(1));
}
