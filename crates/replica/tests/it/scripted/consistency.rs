//! Tests of the requests, reports and outcomes of consistency checks.
//!
//! The leader begins a check by appending a request. Each member that applies the request sends its
//! digest to the leader, which appends it as a report. A journal's digest is the number of
//! its commands.

use quorate_log::{EntryKind, Fault, OperationKind};
use quorate_raft::{EntryId, Index, Membership, MembershipChange, Message, NodeId};
use quorate_replica::{Body, ChangeRejected, CheckOutcome, CheckPolicy, Fatal, Notice, Setup};

use super::{DISK_FULL, Journal, Member, internal, millis, node, three_voters};

/// The body of a check entry that requests the digests: the format version and the tag.
const REQUEST: &[u8] = &[1, 0];

/// The start of a check entry that reports a digest.
const REPORT_PREFIX: &[u8] = &[1, 2];

/// The digest of a journal with one command, and two digests that differ from it.
const RIGHT: u64 = 1;
const WRONG: u64 = 7;
const ALSO_WRONG: u64 = 8;

/// The value with which a member asks for a new check instead of reporting a digest.
const NO_DIGEST: u64 = 0;

/// A digest that the member has sent to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SentDigest {
    to: u64,
    index: u64,
    digest: u64,
}

fn check_every(entries: u64) -> Setup {
    Setup { checks: CheckPolicy { entries, bytes: u64::MAX }, ..three_voters() }
}

impl Member {
    /// Returns the indexes of the check requests in the log.
    fn check_requests(&self) -> Vec<u64> {
        let blocks = self.replica.log().read(Index::new(1), Index::new(self.last() + 1), u64::MAX);
        let blocks = blocks.expect("the log can be read");
        let entries = blocks.iter().flat_map(|block| block.entries());
        let requests =
            entries.filter(|entry| entry.kind == EntryKind::Check && entry.body == REQUEST);
        requests.map(|entry| entry.id.index.value()).collect()
    }

    /// Removes all sent messages, and returns the digests among them.
    fn digests(&mut self) -> Vec<SentDigest> {
        let sent = self.sent(|body| {
            if let Body::Digest { index, digest } = body {
                Some((index.value(), digest))
            } else {
                None
            }
        });
        sent.into_iter().map(|(to, (index, digest))| SentDigest { to, index, digest }).collect()
    }

    /// Delivers a committed report for the request at index 3.
    fn commit_report(&mut self, member: u64, digest: u64) {
        let directory = 0;
        let request_index = 3;
        let numbers = [member, directory, request_index, digest].map(u64::to_le_bytes);
        self.append(&internal(EntryKind::Check, &[REPORT_PREFIX, numbers.as_flattened()].concat()));
    }
}

/// Returns a follower that has recorded the digest [`RIGHT`] for the request at index 3.
fn follower_after_request(setup: Setup) -> Member {
    let mut member = Member::follower(setup);
    member.commit("a");
    member.append(&internal(EntryKind::Check, REQUEST));
    member
}

#[test]
fn a_check_starts_when_either_limit_is_reached() {
    let by_bytes = Setup { checks: CheckPolicy { entries: u64::MAX, bytes: 12 }, ..three_voters() };

    // Three commands of four bytes reach either limit. The requests are then the entries 5 and 10.
    // The default limits are never reached.
    for (setup, expected) in
        [(check_every(3), &[5, 10][..]), (by_bytes, &[5, 10]), (three_voters(), &[])]
    {
        let mut member = Member::leader(setup);

        for _ in 0..8 {
            member.write("four", &[2, 3]);
            member.acknowledge(&[2, 3]);
            member.wait(10);
        }

        assert_eq!(member.check_requests(), expected);
    }
}

#[test]
fn a_check_waits_for_the_previous_one_and_for_a_heartbeat_interval() {
    let mut member = Member::leader(check_every(1));
    member.write("a", &[2]);
    member.wait(50);
    assert_eq!(member.check_requests(), [3], "the first request is not applied yet");

    // The first check is applied, so the second begins.
    member.write("b", &[2]);
    member.write("c", &[2]);
    assert_eq!(member.check_requests().len(), 2);

    // The third begins only after the heartbeat interval of 20 ms.
    let delay = member.time_until(|member| member.check_requests().len() == 3);
    assert_eq!(delay, Some(20));
}

#[test]
fn a_single_member_starts_no_check() {
    let mut member = Member::leader(Setup { checks: check_every(1).checks, ..crate::setup([1]) });

    member.write("a", &[]);

    assert_eq!(member.journal().revision, 1);
    assert_eq!(member.check_requests(), []);
}

#[test]
fn a_leader_starts_no_check_while_a_majority_has_no_disk_space() {
    let mut member = Member::leader(check_every(1));
    member.propose(&["a"]).unwrap();

    member.receive(2, DISK_FULL);
    member.receive(3, DISK_FULL);
    member.acknowledge(&[2]);

    // The reports of the full disks expire after two election timeouts.
    let delay = member.time_until(|member| !member.check_requests().is_empty());
    assert_eq!(delay, Some(200));
}

#[test]
fn a_leader_appends_one_report_for_each_voter() {
    let mut member = Member::leader(check_every(1));
    member.write("a", &[2]);
    member.acknowledge(&[2]);
    assert_eq!(member.last(), 4, "its own report follows the request");

    // Each step is the sender, the index and the digest of a message, and the leader's last index
    // afterwards.
    let steps = [
        (2, 3, NO_DIGEST, 4, "the message has no digest"),
        (7, 3, RIGHT, 4, "the sender is not a member"),
        (2, 2, RIGHT, 4, "entry 2 is no request"),
        (2, 3, RIGHT, 5, "the first report of member 2"),
        (2, 3, RIGHT, 5, "a duplicate"),
        (3, 3, RIGHT, 6, "the first report of member 3"),
    ];
    for (from, index, digest, last, reason) in steps {
        member.receive(from, Body::Digest { index: Index::new(index), digest });
        assert_eq!(member.last(), last, "{reason}");
    }
}

#[test]
fn a_report_is_resent_until_it_is_in_the_log() {
    let mut member = follower_after_request(three_voters());
    assert_eq!(member.digests(), [SentDigest { to: 2, index: 3, digest: RIGHT }]);

    // The digest is resent once in each election timeout.
    member.wait(60);
    assert_eq!(member.replica.deadline(), member.now.after(millis(40)));

    let times = member.times_when(150, |member| !member.digests().is_empty());
    assert_eq!(times, [40, 140]);

    member.follow(3, 2);
    assert_eq!(
        member.digests(),
        [SentDigest { to: 3, index: 3, digest: RIGHT }],
        "a new leader receives it immediately"
    );

    member.commit_report(1, RIGHT);
    let times = member.times_when(250, |member| !member.digests().is_empty());
    assert_eq!(times, []);
}

/// Returns the settings of a learner whose leader is the only voter.
fn as_learner() -> Setup {
    let membership = Membership { learners: [node(1)].into(), ..Membership::of_voters([node(2)]) };
    Setup { bootstrap: membership.into(), ..three_voters() }
}

#[test]
fn a_learner_reports_even_after_the_outcome() {
    let mut member = follower_after_request(as_learner());

    // The report of the only voter decides the check.
    member.commit_report(2, RIGHT);
    member.wait(100);

    let report = SentDigest { to: 2, index: 3, digest: RIGHT };
    assert_eq!(member.digests(), [report, report]);
}

#[test]
fn a_learner_stops_if_it_differs_from_the_voters() {
    let mut member = follower_after_request(as_learner());

    member.commit_report(2, WRONG);

    assert!(matches!(member.fatal, Some(Fatal::Diverged { own: RIGHT, majority: WRONG, .. })));
}

#[test]
fn a_full_member_reports_only_as_a_voter() {
    for (setup, reports) in [(as_learner(), 0), (three_voters(), 1)] {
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
    // Each case has the digests of the members 1 to 3, and the outcomes in the notices.
    let cases = [
        ([RIGHT, RIGHT, RIGHT], &[][..]),
        ([RIGHT, RIGHT, WRONG], &[Agreed(RIGHT)]),
        ([RIGHT, WRONG, RIGHT], &[Open, Agreed(RIGHT)]),
        ([RIGHT, WRONG, ALSO_WRONG], &[Open, NoMajority]),
    ];

    for (digests, expected) in cases {
        let mut member = follower_after_request(three_voters());

        for (from, digest) in (1..).zip(digests) {
            member.commit_report(from, digest);
        }

        let mut outcomes = Vec::new();
        for notice in &member.notices {
            let Notice::StatesDiffer { outcome, .. } = notice else { panic!("{notice}") };
            outcomes.push(*outcome);
        }
        assert_eq!(outcomes, expected);
        assert!(member.notices.iter().all(Notice::is_warning));
        assert!(member.fatal.is_none());
    }
}

#[test]
fn a_diverged_member_stops_even_if_it_cannot_write_the_marker() {
    let mut member = follower_after_request(three_voters());
    member.commit_report(2, WRONG);

    // With the second report, a majority disagrees with this member.
    member.disk.fail_always(OperationKind::Create, Fault::Io);
    member.commit_report(3, WRONG);

    assert!(matches!(member.fatal, Some(Fatal::Unmarked { .. })), "{:?}", member.fatal);
}

/// Clears the `diverged` marker as an operator would, and returns the restarted follower.
fn restarted_with_cleared_marker(member: &Member) -> Member {
    member.disk.set_content("diverged-cleared", Vec::new());

    let mut restarted = member.restarted(Journal::default());
    restarted.follow(2, 1);
    restarted
}

#[test]
fn a_cleared_marker_excuses_a_check_from_before_the_start() {
    let mut member = restarted_with_cleared_marker(&follower_after_request(three_voters()));

    member.commit_report(2, WRONG);
    member.commit_report(3, WRONG);

    assert!(member.fatal.is_none(), "{:?}", member.fatal);
}

#[test]
fn a_cleared_marker_does_not_excuse_a_check_after_the_start() {
    let mut member = Member::follower(three_voters());
    member.commit("a");
    let mut member = restarted_with_cleared_marker(&member);

    member.append(&internal(EntryKind::Check, REQUEST));
    member.commit_report(2, WRONG);
    member.commit_report(3, WRONG);

    assert!(member.fatal.is_some());
}

#[test]
fn only_the_last_eight_checks_are_tracked() {
    const TRACKED_MAX: usize = 8;
    let mut member = Member::follower(three_voters());

    for count in 1..=10 {
        member.append(&internal(EntryKind::Check, REQUEST));

        // The entry has the name, the length and the limit of the queue.
        let expected = ("consistency checks", count.min(TRACKED_MAX), TRACKED_MAX);
        assert!(member.replica.idle_lengths().contains(&expected), "{expected:?}");
    }
}

#[test]
fn a_member_asks_for_a_check_after_its_start_until_one_follows() {
    let mut member = follower_after_request(three_voters()).restarted(Default::default());
    member.follow(2, 1);
    assert_eq!(member.digests(), [], "it has not caught up");

    // Once it has caught up, the member asks in each election timeout.
    member.commit("b");
    assert_eq!(member.digests(), [SentDigest { to: 2, index: 4, digest: NO_DIGEST }]);

    let times = member.times_when(250, |member| !member.digests().is_empty());
    assert_eq!(times, [100, 200]);

    // After the request, it sends and resends only its digest.
    member.append(&internal(EntryKind::Check, REQUEST));
    member.wait(150);
    assert_eq!(member.digests(), [SentDigest { to: 2, index: 5, digest: 2 }; 2]);
}

#[test]
fn a_leader_appends_one_request_for_a_member_that_has_started() {
    let mut member = Member::leader(three_voters());
    member.write("a", &[2, 3]);

    // Each step is a member that asks at an index, and the requests that are in the log afterwards.
    let steps = [
        (7, 2, &[][..], "the sender is not a member"),
        (2, 2, &[3], "no request follows entry 2 yet"),
        (3, 2, &[3], "the request at index 3 serves member 3 too"),
        (3, 4, &[3, 5], "no request follows entry 4 yet"),
    ];
    for (from, index, requests, reason) in steps {
        member.receive(from, Body::Digest { index: Index::new(index), digest: NO_DIGEST });
        member.acknowledge(&[2, 3]);
        member.wait(30);

        assert_eq!(member.check_requests(), requests, "{reason}");
    }
}

impl Member {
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
        let index = Index::new(self.check_requests().pop().expect("a check has begun"));
        for (from, digest) in [node(2), learner].into_iter().zip(digests) {
            self.receive_from(from, Body::Digest { index, digest });
        }
        self.replicate_with(learner, 30);
    }
}

/// Returns a leader whose digest is [`RIGHT`], and whose learner has caught up. Voter 3 is silent.
fn leader_with(learner: NodeId, setup: Setup) -> Member {
    let membership =
        Membership { learners: [learner].into(), ..three_voters().bootstrap.membership };
    let mut member = Member::leader(Setup { bootstrap: membership.into(), ..setup });
    member.responsive = vec![2];
    member.write("a", &[2]);
    member.replicate_with(learner, 30);
    member
}

impl Member {
    /// Tries to make learner 4 a voter.
    fn promote_learner(&mut self) -> Result<EntryId, ChangeRejected> {
        let target = MembershipChange { voters: (1..=4).map(node).collect(), ..Default::default() };
        self.replica.change_membership(self.now, &target, [].into())
    }
}

/// Returns a leader that has tried to promote `learner`, and has then received these digests of
/// voter 2 and of the learner.
fn leader_after_promotion_check(learner: NodeId, digests: [u64; 2]) -> Member {
    let mut member = leader_with(learner, check_every(1));
    member.report_with(learner, [RIGHT, RIGHT]);

    // The leader ignores a check from before the attempt, and begins a second one.
    let first_attempt = member.promote_learner();
    assert_eq!(first_attempt, Err(ChangeRejected::Comparing { member: learner }));

    member.replicate_with(learner, 30);
    member.report_with(learner, digests);
    assert_eq!(member.check_requests().len(), 2);
    member
}

#[test]
fn a_promotion_needs_a_new_check_in_which_the_learner_agrees_with_a_majority() {
    let mut member = leader_after_promotion_check(node(4), [RIGHT, RIGHT]);

    let promoted = member.promote_learner();

    assert!(promoted.is_ok(), "{promoted:?}");
}

#[test]
fn a_promotion_is_rejected_and_checked_again_if_the_digests_differ() {
    let learner = node(4);
    for digests in [[RIGHT, WRONG], [WRONG, RIGHT], [WRONG, WRONG]] {
        let mut member = leader_after_promotion_check(learner, digests);
        member.promote_learner().expect_err("no majority confirms the learner");

        // After three election timeouts, the check is overdue.
        member.replicate_with(learner, 300);
        let rejected = member.promote_learner();
        assert_eq!(rejected, Err(ChangeRejected::Unconfirmed { member: learner }), "{digests:?}");

        member.replicate_with(learner, 30);
        assert_eq!(member.check_requests().len(), 3, "a member may have skipped the check");
    }
}

/// Without digests, no check could ever confirm the learner, so it would never be promoted.
#[test]
fn a_promotion_needs_no_check_if_the_state_has_no_digest() {
    // A journal has no digest before its first command.
    let learner = node(4);
    let membership =
        Membership { learners: [learner].into(), ..three_voters().bootstrap.membership };
    let mut member = Member::leader(Setup { bootstrap: membership.into(), ..check_every(1) });
    member.replicate_with(learner, 30);

    let promoted = member.promote_learner();

    assert!(promoted.is_ok(), "{promoted:?}");
}

/// The new data directory of voter 3.
const NEW_DIRECTORY: NodeId = NodeId::new(3).in_directory(2);

/// Returns a leader at which [`NEW_DIRECTORY`] has caught up as a learner, and waits for a check.
fn leader_checking_new_directory() -> Member {
    let mut member = leader_with(NEW_DIRECTORY, three_voters());
    member.replica.connected(member.now, NEW_DIRECTORY);

    // The old directory must first be silent for an election timeout.
    member.replicate_with(NEW_DIRECTORY, 120);
    assert!(!member.replica.raft().membership().is_voter(NEW_DIRECTORY));
    member
}

#[test]
fn a_new_data_directory_gets_the_vote_if_its_state_is_equal() {
    let mut member = leader_checking_new_directory();

    member.report_with(NEW_DIRECTORY, [RIGHT, RIGHT]);

    assert!(member.replica.raft().membership().is_voter(NEW_DIRECTORY));
}

#[test]
fn a_new_data_directory_gets_no_vote_if_its_state_differs() {
    let mut member = leader_checking_new_directory();

    member.report_with(NEW_DIRECTORY, [RIGHT, WRONG]);

    assert!(!member.replica.raft().membership().is_voter(NEW_DIRECTORY));
}
