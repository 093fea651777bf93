//! Tests of the requests, reports and outcomes of consistency checks.

use quorate_log::{EntryKind, Fault, OperationKind};
use quorate_raft::{Index, Membership, MembershipChange, Message, NodeId};
use quorate_replica::{
    Body, ChangeRejected, CheckOutcome, CheckPolicy, Fatal, HistoryId, Notice, PeerMessage, Setup,
};

use super::{FULL, Journal, Member, internal, millis, node, three};

const REQUEST: &[u8] = &[1, 0];

fn every(entries: u64) -> Setup {
    Setup { checks: CheckPolicy { entries, bytes: u64::MAX }, ..three() }
}

impl Member {
    /// Returns the indexes of the check requests in the log.
    fn requests(&self) -> Vec<u64> {
        let blocks = self.replica.log().read(Index::new(1), Index::new(self.last() + 1), u64::MAX);
        let blocks = blocks.expect("the log can be read");
        let entries = blocks.iter().flat_map(|block| block.entries());
        let requests =
            entries.filter(|entry| entry.kind == EntryKind::Check && entry.body == REQUEST);
        requests.map(|entry| entry.id.index.value()).collect()
    }

    fn digests(&mut self) -> Vec<(u64, (u64, u64))> {
        self.sent(|body| {
            if let Body::Digest { index, digest } = body {
                Some((index.value(), digest))
            } else {
                None
            }
        })
    }

    /// Delivers a committed report for the request at index 3.
    fn commit_report(&mut self, member: u64, digest: u64) {
        let numbers = [member, 0, 3, digest].map(u64::to_le_bytes);
        self.append(&internal(EntryKind::Check, &[&[1, 2], numbers.as_flattened()].concat()));
    }
}

/// Returns a follower that has recorded digest 1 for the request at index 3.
fn checked(setup: Setup) -> Member {
    let mut member = Member::follower(setup);
    member.commit("a");
    member.append(&internal(EntryKind::Check, REQUEST));
    member
}

#[test]
fn a_check_starts_when_either_limit_is_reached() {
    let by_bytes = Setup { checks: CheckPolicy { entries: u64::MAX, bytes: 12 }, ..three() };
    for (setup, expected) in [(every(3), &[5, 10][..]), (by_bytes, &[5, 10]), (three(), &[])] {
        let mut member = Member::leader(setup);
        for _ in 0..8 {
            member.write("four", &[2, 3]);
            member.acknowledge(&[2, 3]);
            member.wait(10);
        }
        assert_eq!(member.requests(), expected);
    }
}

#[test]
fn a_check_waits_for_the_previous_one_and_for_a_heartbeat_interval() {
    let mut member = Member::leader(every(1));
    member.write("a", &[2]);
    member.wait(50);
    assert_eq!(member.requests(), [3], "the first request is not applied yet");
    member.write("b", &[2]);
    member.write("c", &[2]);
    assert_eq!(member.requests().len(), 2);
    assert_eq!(member.time_until(|member| member.requests().len() == 3), Some(20));
}

#[test]
fn a_single_member_and_a_leader_without_space_start_no_check() {
    let mut member = Member::leader(Setup { checks: every(1).checks, ..crate::setup([1]) });
    member.write("a", &[]);
    assert_eq!((member.journal().revision, member.requests()), (1, vec![]));

    let mut member = Member::leader(every(1));
    member.propose(&["a"]).unwrap();
    member.receive(2, FULL);
    member.receive(3, FULL);
    member.acknowledge(&[2]);
    assert_eq!(member.time_until(|member| !member.requests().is_empty()), Some(200));
}

#[test]
fn a_leader_appends_one_report_for_each_voter() {
    let mut member = Member::leader(every(1));
    member.write("a", &[2]);
    member.acknowledge(&[2]);
    assert_eq!(member.last(), 4, "its own report follows the request");
    for (from, index, digest, last) in
        [(2, 3, 0, 4), (7, 3, 1, 4), (2, 2, 1, 4), (2, 3, 1, 5), (2, 3, 1, 5), (3, 3, 1, 6)]
    {
        member.receive(from, Body::Digest { index: Index::new(index), digest });
        assert_eq!(member.last(), last, "member {from} reports {digest} for entry {index}");
    }
}

#[test]
fn a_report_is_resent_until_it_is_in_the_log() {
    let mut member = checked(three());
    assert_eq!(member.digests(), [(2, (3, 1))]);
    member.wait(60);
    assert_eq!(member.replica.deadline(), member.now.after(millis(40)));
    assert_eq!(member.times(150, |member| !member.digests().is_empty()), [40, 140]);
    member.follow(3, 2);
    assert_eq!(member.digests(), [(3, (3, 1))], "a new leader receives it immediately");
    member.commit_report(1, 1);
    assert_eq!(member.times(250, |member| !member.digests().is_empty()), []);
}

#[test]
fn a_learner_reports_even_after_the_outcome_and_stops_if_it_differs() {
    let learners = [node(1)].into();
    let membership = Membership { learners, ..Membership::of_voters([node(2)]) };
    let setup = Setup { bootstrap: membership.into(), ..three() };
    let mut member = checked(setup.clone());
    member.commit_report(2, 1);
    member.wait(100);
    assert_eq!(member.digests(), [(2, (3, 1)); 2]);
    let mut member = checked(setup);
    member.commit_report(2, 7);
    assert!(matches!(member.fatal, Some(Fatal::Diverged { own: 1, majority: 7, .. })));
}

#[test]
fn a_full_member_reports_only_as_a_voter() {
    let learner = Membership { learners: [node(1)].into(), ..Membership::of_voters([node(2)]) };
    for (setup, reports) in [(Setup { bootstrap: learner.into(), ..three() }, 0), (three(), 1)] {
        let mut journal = Journal::default();
        journal.is_full = true;
        let mut member = Member::follower_with(setup, journal);
        member.commit("a");
        member.append(&internal(EntryKind::Check, REQUEST));
        assert_eq!(member.digests().len(), reports);
    }
}

#[test]
fn only_differing_reports_cause_notices() {
    use CheckOutcome::{Agreed, NoMajority, Open};
    for (digests, expected) in [
        ([1, 1, 1], &[][..]),
        ([1, 1, 7], &[Agreed(1)]),
        ([1, 7, 1], &[Open, Agreed(1)]),
        ([1, 7, 8], &[Open, NoMajority]),
    ] {
        let mut member = checked(three());
        (1..).zip(digests).for_each(|(from, digest)| member.commit_report(from, digest));
        let outcomes = member.notices.iter().map(|notice| {
            let Notice::StatesDiffer { outcome, .. } = notice else { panic!("{notice}") };
            assert!(notice.is_warning());
            *outcome
        });
        assert_eq!(Vec::from_iter(outcomes), expected);
        assert!(member.fatal.is_none());
    }
}

#[test]
fn a_diverged_member_stops_even_if_it_cannot_write_the_marker() {
    let mut member = checked(three());
    member.commit_report(2, 7);
    member.disk.fail_always(OperationKind::Create, Fault::Io);
    member.commit_report(3, 7);
    assert!(matches!(member.fatal, Some(Fatal::Unmarked { .. })), "{:?}", member.fatal);
}

#[test]
fn a_cleared_marker_excuses_only_the_checks_from_before_the_start() {
    for is_old in [true, false] {
        let mut member = Member::follower(three());
        member.commit("a");
        if is_old {
            member.append(&internal(EntryKind::Check, REQUEST));
        }
        member.disk.set_content("diverged-cleared", Vec::new());
        let mut member = member.restarted(Default::default());
        member.follow(2, 1);
        if !is_old {
            member.append(&internal(EntryKind::Check, REQUEST));
        }
        member.commit_report(2, 7);
        member.commit_report(3, 7);
        assert_eq!(member.fatal.is_none(), is_old);
    }
}

#[test]
fn only_the_last_eight_checks_are_tracked() {
    let mut member = Member::follower(three());
    for count in 1..=10 {
        member.append(&internal(EntryKind::Check, REQUEST));
        let expected = ("consistency checks", count.min(8), 8);
        assert!(member.replica.idle_lengths().contains(&expected), "{expected:?}");
    }
}

#[test]
fn a_member_asks_for_a_check_after_its_start_until_one_follows() {
    let mut member = checked(three()).restarted(Default::default());
    member.follow(2, 1);
    assert_eq!(member.digests(), [], "it has not caught up");
    member.commit("b");
    assert_eq!(member.digests(), [(2, (4, 0))]);
    assert_eq!(member.times(250, |member| !member.digests().is_empty()), [100, 200]);
    member.append(&internal(EntryKind::Check, REQUEST));
    member.wait(150);
    assert_eq!(member.digests(), [(2, (5, 2)); 2]);
}

#[test]
fn a_leader_appends_one_request_for_a_member_that_has_started() {
    let mut member = Member::leader(three());
    member.write("a", &[2, 3]);
    for (from, index, requests) in [(7, 2, &[][..]), (2, 2, &[3]), (3, 2, &[3]), (3, 4, &[3, 5])] {
        member.receive(from, Body::Digest { index: Index::new(index), digest: 0 });
        member.acknowledge(&[2, 3]);
        member.wait(30);
        assert_eq!(member.requests(), requests);
    }
}

impl Member {
    fn receive_from(&mut self, from: NodeId, body: Body) {
        let term = self.replica.raft().term();
        let history = HistoryId::EMPTY;
        self.replica.receive(self.now, PeerMessage { from, to: node(1), term, history, body });
        self.settle();
    }

    /// Lets time pass while voter 2 and `learner` store all entries.
    fn replicate_with(&mut self, learner: NodeId, milliseconds: u64) {
        for _ in 0..milliseconds {
            self.acknowledge(&[2]);
            while self.replica.pull_blocking(self.now, learner).expect("it reads").is_some() {}
            let match_index = self.replica.raft().last().index;
            self.receive_from(learner, Body::Raft(Message::AppendAccepted { match_index }));
            self.wait(1);
        }
    }

    /// Delivers and commits the digests of voter 2 and of `learner` for the latest request.
    fn report_with(&mut self, learner: NodeId, digests: [u64; 2]) {
        let index = Index::new(self.requests().pop().expect("a check has begun"));
        for (from, digest) in [node(2), learner].into_iter().zip(digests) {
            self.receive_from(from, Body::Digest { index, digest });
        }
        self.replicate_with(learner, 30);
    }
}

/// Returns a leader whose digest is 1, and whose learner has caught up. Voter 3 is silent.
fn leader_with(learner: NodeId, setup: Setup) -> Member {
    let membership = Membership { learners: [learner].into(), ..three().bootstrap.membership };
    let mut member = Member::leader(Setup { bootstrap: membership.into(), ..setup });
    member.responsive = vec![2];
    member.write("a", &[2]);
    member.replicate_with(learner, 30);
    member
}

#[test]
fn a_promotion_needs_a_new_check_in_which_the_learner_agrees_with_a_majority() {
    let learner = node(4);
    let target = MembershipChange { voters: (1..=4).map(node).collect(), ..Default::default() };
    let promote = |it: &mut Member| it.replica.change_membership(it.now, &target, [].into());
    for digests in [[1, 1], [1, 7], [7, 1], [7, 7]] {
        let mut member = leader_with(learner, every(1));
        member.report_with(learner, [1, 1]);
        assert_eq!(promote(&mut member), Err(ChangeRejected::Comparing { member: learner }));
        member.replicate_with(learner, 30);
        member.report_with(learner, digests);
        assert_eq!(member.requests().len(), 2);
        assert_eq!(promote(&mut member).is_ok(), digests == [1, 1], "{digests:?}");
        if digests != [1, 1] {
            member.replicate_with(learner, 300);
            assert_eq!(promote(&mut member), Err(ChangeRejected::Unconfirmed { member: learner }));
            member.replicate_with(learner, 30);
            assert_eq!(member.requests().len(), 3, "a member may have skipped the check");
        }
    }
}

/// No check could ever confirm such a learner.
#[test]
fn a_promotion_needs_no_check_if_the_state_has_no_digest() {
    // A journal has no digest before its first command.
    let learner = node(4);
    let membership = Membership { learners: [learner].into(), ..three().bootstrap.membership };
    let mut member = Member::leader(Setup { bootstrap: membership.into(), ..every(1) });
    member.replicate_with(learner, 30);

    let target = MembershipChange { voters: (1..=4).map(node).collect(), ..Default::default() };
    let promoted = member.replica.change_membership(member.now, &target, [].into());

    assert!(promoted.is_ok(), "{promoted:?}");
}

#[test]
fn a_new_data_directory_gets_the_vote_only_if_its_state_is_equal() {
    let next = node(3).in_directory(2);
    for (digest, is_voter) in [(1, true), (7, false)] {
        let mut member = leader_with(next, three());
        member.replica.connected(member.now, next);
        member.replicate_with(next, 120);
        assert!(!member.replica.raft().membership().is_voter(next));
        member.report_with(next, [1, digest]);
        assert_eq!(member.replica.raft().membership().is_voter(next), is_voter);
    }
}
