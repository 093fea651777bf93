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

#[test]
fn a_leader_accepts_twice_the_limit_of_one_member() {
    // Both settings limit one member to three proposals, so the leader holds six entries.
    let proposal_bytes_max = commands(PEER_INCARNATION, 1, &["a"; 3]).bytes_len();
    for setup in [
        Setup { proposals_max: 3, ..three_voters() },
        Setup { proposal_bytes_max, ..three_voters() },
    ] {
        let mut member = Member::leader(setup);

        // `first` is the number of proposals that the leader has accepted in earlier rounds.
        for first in [0, 6, 12] {
            // The seventh proposal of each round is rejected.
            member.is_stalled = true;
            for previous in first..first + 7 {
                member.receive(2, Body::Proposals(batch(previous, &["a"])));
            }
            assert_eq!(member.rejections(), [(2, RejectReason::Overloaded)]);
            assert_eq!(member.last(), 1 + first + 6, "the no-op entry and the proposals");

            // The leader holds an entry until it is both committed and durable. The first round
            // only commits the entries, and the later rounds only make them durable.
            if first == 0 {
                member.acknowledge(&[2, 3]);
            } else {
                member.sync();
                member.sync();
            }
            let proposed = member.propose(&["a"]);
            assert_eq!(proposed, Err(EnqueueError::Overloaded));

            member.is_stalled = false;
            member.acknowledge(&[2, 3]);
        }

        let proposed = member.propose(&["a"]);
        assert_eq!(proposed, Ok(1));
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

    // It rejects forwarded proposals and membership changes.
    member.receive(2, Body::Proposals(batch(0, &["a"])));
    assert_eq!(member.rejections(), [(2, reason)]);

    let voters = [1, 2, 3].map(node).into();
    let change = MembershipChange { voters, learners: [node(4)].into(), expected: None };
    let changed = member.replica.change_membership(member.now, &change, BTreeMap::new());
    assert_eq!(changed, Err(ChangeRejected::DiskFull));

    // It repeats its report, until those of the followers expire 200 ms after their arrival.
    let times = member.times_when(40, |member| !member.rejections().is_empty());
    assert_eq!(times, [13, 26, 39]);
    assert_eq!(member.replica.raft().transferring(), None, "its own disk has space");

    let delay = member.time_until(|member| member.full_members().is_empty());
    assert_eq!(delay, Some(160));

    let proposed = member.propose(&["a"]);
    assert_eq!(proposed, Ok(1));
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
        let delay = member.time_until(|member| member.replica.raft().transferring().is_some());
        assert_eq!(delay, Some(13));
        assert_eq!(member.replica.raft().transferring(), Some(node(peer)));
    }
}

#[test]
fn a_full_leader_stays_if_a_peer_is_full_or_silent() {
    for is_silent in [false, true] {
        let mut member = Member::leader(little_preallocation());
        if is_silent {
            // The second report is due when the peer has been silent for one election timeout.
            member.responsive = vec![2];
            member.wait(87);
        } else {
            member.receive(3, DISK_FULL);
        }

        member.fill_disk(&[2]);
        let times = member.times_when(100, |member| member.replica.raft().transferring().is_some());
        assert_eq!(times, []);
    }
}

#[test]
fn a_full_follower_looks_for_space_with_each_report_and_each_rejected_proposal() {
    for is_proposing in [false, true] {
        let mut member = Member::follower(little_preallocation());
        member.fill_disk(&[]);
        assert_eq!(member.replica.deadline(), member.now.after(millis(TIMEOUT_MILLIS) / 8));

        // The member does not notice the free space by itself.
        member.disk.limit_space(None);
        member.wait(1);
        assert_eq!(member.full_members(), [1]);

        if is_proposing {
            let proposed = member.propose(&["a"]);
            assert_eq!(proposed, Err(EnqueueError::DiskFull));
        } else {
            member.expire();
        }

        assert_eq!(member.full_members(), []);

        let proposed = member.propose(&["a"]);
        assert_eq!(proposed, Ok(1));
    }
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
