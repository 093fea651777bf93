//! Tests of overload and full disks.

use std::collections::BTreeMap;

use quorate_log::{DiskSpace, Options};
use quorate_raft::{Index, MembershipChange, NodeId};
use quorate_replica::{Append, Body, ChangeRejected, EnqueueError, RejectReason, Setup};

use super::{FULL, Member, PEER_INCARNATION, batch, commands, millis, node, three};

/// Returns settings that preallocate little disk space.
pub(super) fn tight() -> Setup {
    let log = Options { ahead_bytes: 4096, reserve_bytes: 2048, ..Options::default() };
    Setup { log, ..three() }
}

impl Member {
    /// Writes commands until the disk is full. A leader receives acknowledgements from `peers`.
    pub(super) fn fill(&mut self, peers: &[u64]) {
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
    let proposal_bytes_max = commands(PEER_INCARNATION, 1, &["a"; 3]).bytes_len();
    for setup in [Setup { proposals_max: 3, ..three() }, Setup { proposal_bytes_max, ..three() }] {
        let mut member = Member::leader(setup);
        for first in [0, 6, 12] {
            member.is_stalled = true;
            for previous in first..first + 7 {
                member.receive(2, Body::Proposals(batch(previous, &["a"])));
            }
            assert_eq!(member.rejections(), [(2, RejectReason::Overloaded)]);
            assert_eq!(member.last(), 1 + first + 6);
            // An entry stays in memory until it is both committed and durable.
            if first == 0 {
                member.acknowledge(&[2, 3]);
            } else {
                member.sync();
                member.sync();
            }
            assert_eq!(member.propose(&["a"]), Err(EnqueueError::Overloaded));
            member.is_stalled = false;
            member.acknowledge(&[2, 3]);
        }
        assert_eq!(member.propose(&["a"]), Ok(1));
    }
}

#[test]
fn a_leader_needs_disk_space_on_a_majority() {
    for (voters, full_max) in [(2, 0), (3, 1), (4, 1), (5, 2), (6, 2)] {
        let mut member = Member::leader(crate::setup(1..=voters));
        member.receive(7, FULL);
        for peer in 2..=voters {
            member.receive(peer, FULL);
            assert_eq!(member.full_members(), Vec::from_iter(2..=peer));
            let is_accepted = member.propose(&["a"]).is_ok();
            assert_eq!(is_accepted, peer - 1 <= full_max, "{} of {voters} are full", peer - 1);
        }
    }
}

#[test]
fn a_leader_reports_a_full_majority_until_the_reports_expire() {
    let mut member = Member::leader(three());
    member.receive(2, FULL);
    assert_eq!(member.rejections(), []);
    member.receive(3, FULL);
    let reason = RejectReason::DiskFull { is_full: false };
    assert_eq!(member.rejections(), [(2, reason), (3, reason)]);
    member.receive(2, Body::Proposals(batch(0, &["a"])));
    assert_eq!(member.rejections(), [(2, reason)]);
    let voters = [1, 2, 3].map(node).into();
    let change = MembershipChange { voters, learners: [node(4)].into(), expected: None };
    let changed = member.replica.change_membership(member.now, &change, BTreeMap::new());
    assert_eq!(changed, Err(ChangeRejected::DiskFull));
    assert_eq!(member.times(40, |member| !member.rejections().is_empty()), [13, 26, 39]);
    assert_eq!(member.replica.raft().transferring(), None, "its own disk has space");
    assert_eq!(member.time_until(|member| member.full_members().is_empty()), Some(160));
    assert_eq!(member.propose(&["a"]), Ok(1));
}

#[test]
fn a_full_leader_transfers_to_the_most_advanced_peer_with_its_second_report() {
    for peer in [2, 3] {
        let mut member = Member::leader(tight());
        member.fill(&[peer]);
        let reason = RejectReason::DiskFull { is_full: true };
        assert_eq!(member.rejections(), [(2, reason), (3, reason)]);
        member.receive(2, Body::Proposals(batch(0, &["a"])));
        assert_eq!((member.rejections(), member.full_members()), (vec![(2, reason)], vec![1]));
        let transferring = |member: &mut Member| member.replica.raft().transferring();
        assert_eq!(member.time_until(|member| transferring(member).is_some()), Some(13));
        assert_eq!(transferring(&mut member), Some(node(peer)));
    }
}

#[test]
fn a_full_leader_stays_if_a_peer_is_full_or_silent() {
    for is_silent in [false, true] {
        let mut member = Member::leader(tight());
        if is_silent {
            // The second report is due when the peer has been silent for one election timeout.
            member.responsive = vec![2];
            member.wait(87);
        } else {
            member.receive(3, FULL);
        }
        member.fill(&[2]);
        assert_eq!(member.times(100, |member| member.replica.raft().transferring().is_some()), []);
    }
}

#[test]
fn a_full_follower_looks_for_space_with_each_report_and_each_rejected_proposal() {
    for is_proposing in [false, true] {
        let mut member = Member::follower(tight());
        member.fill(&[]);
        assert_eq!(member.replica.deadline(), member.now.after(millis(100) / 8));
        member.disk.limit_space(None);
        member.wait(1);
        assert_eq!(member.full_members(), [1]);
        if is_proposing {
            assert_eq!(member.propose(&["a"]), Err(EnqueueError::DiskFull));
        } else {
            member.expire();
        }
        assert_eq!((member.full_members(), member.propose(&["a"])), (vec![], Ok(1)));
    }
}

#[test]
fn a_full_follower_drops_all_new_entries_after_the_first_that_does_not_fit() {
    let mut member = Member::follower(tight());
    member.fill(&[]);
    let last = member.last();
    member.commit("a");
    let known = member.append_of(&commands(PEER_INCARNATION, 100, &["b"]));
    member.receive(2, Body::Append(Append { commit_index: Index::ZERO, ..known.clone() }));
    assert_eq!(member.last(), last + 2, "small entries fit into the reserve");
    for body in [&"x".repeat(2000), "c"] {
        member.commit(body);
        assert_eq!(member.last(), last + 2);
    }
    member.receive(2, Body::Append(known));
    assert_eq!(member.replica.applied().index.value(), last + 2, "a known entry needs no space");
    member.disk.limit_space(None);
    member.expire();
    member.commit("c");
    assert_eq!(member.last(), last + 3);
}

#[test]
fn a_silent_voter_does_not_count_as_having_disk_space() {
    let mut member = Member::leader(three());
    member.responsive = vec![2];
    let lacks_space = |member: &mut Member| {
        member.receive(2, FULL);
        !member.replica.has_disk_space(member.now)
    };
    assert_eq!(member.time_until(lacks_space), Some(200));
    assert_eq!(member.propose(&["a"]), Err(EnqueueError::DiskFull));
    member.responsive = vec![2, 3];
    assert!(member.times(300, lacks_space).is_empty());
    assert_eq!(member.propose(&["a"]), Ok(1));
}
