//! Tests of the path of a proposal from a follower into the leader's log.
//!
//! A batch is written as `(previous, last)`. It continues after the sequence number `previous`, and
//! ends with the sequence number `last`.

use quorate_log::EntryKind;
use quorate_raft::Term;
use quorate_replica::{Body, EnqueueError, Fatal, Limits, Proposals, RejectReason, Setup};

use super::{Member, TIMEOUT_MILLIS, batch, commands, internal, node, three_voters};

impl Member {
    /// Returns the predecessor and the last sequence number of each batch sent to the leader.
    fn batches(&mut self) -> Vec<(u64, u64)> {
        let leader = self.replica.raft().leader();
        let sent = self.sent(|body| {
            if let Body::Proposals(batch) = body {
                Some((batch.previous, batch.last))
            } else {
                None
            }
        });
        assert!(sent.iter().all(|(to, _)| Some(node(*to)) == leader), "{sent:?}");
        sent.into_iter().map(|(_, batch)| batch).collect()
    }

    /// Waits for `milliseconds`, and returns the times at which the member sent a batch.
    fn resend_times(&mut self, milliseconds: u64) -> Vec<u64> {
        self.times_when(milliseconds, |member| !member.batches().is_empty())
    }

    /// Delivers this member's command as a committed entry.
    fn commit_own(&mut self, sequence: u64) {
        self.append(&commands(self.setup.incarnation, sequence, &["a"]));
    }
}

/// Returns a follower that has forwarded `count` batches of one command.
fn follower_with_batches(count: u64) -> Member {
    let mut member = Member::follower(three_voters());
    for sequence in 1..=count {
        let proposed = member.propose(&["a"]);
        assert_eq!(proposed, Ok(sequence));
        assert_eq!(member.batches(), [(sequence - 1, sequence)]);
    }
    member
}

fn rejection(reason: RejectReason) -> Body {
    Body::ProposalsRejected { reason }
}

#[test]
fn proposals_accumulate_while_eight_batches_are_in_flight() {
    let mut member = follower_with_batches(8);

    for _ in 0..3 {
        member.propose(&["a"]).unwrap();
    }
    assert_eq!(member.batches(), []);
    assert_eq!(member.replica.pending_proposals(), 11);

    // The first batch is no longer in flight, so the three waiting proposals leave as one batch.
    member.commit_own(1);
    assert_eq!(member.batches(), [(8, 11)]);
    assert_eq!(member.replies, [(1, 1)]);
    assert_eq!(member.replica.pending_proposals(), 10);
}

#[test]
fn a_batch_is_closed_at_either_limit() {
    let batch_bytes_max = commands(1, 1, &["a"; 2]).bytes_len();
    for limits in [
        Limits { batch_entries_max: 2, ..Limits::default() },
        Limits { batch_bytes_max, ..Limits::default() },
    ] {
        let mut member = Member::follower(Setup { limits, ..three_voters() });

        member.propose(&["a"; 5]).unwrap();

        assert_eq!(member.batches(), [(0, 2), (2, 4), (4, 5)]);
    }
}

#[test]
fn pending_proposals_are_bounded_in_number_and_bytes() {
    let proposal_bytes_max = commands(1, 1, &["a"; 3]).bytes_len();
    for setup in [
        Setup { proposals_max: 3, ..three_voters() },
        Setup { proposal_bytes_max, ..three_voters() },
    ] {
        let mut member = Member::follower(setup);
        member.propose(&["a"]).unwrap();
        // These two stay in the open batch, because no poll follows them.
        for _ in 0..2 {
            member.replica.enqueue(member.now, [bytes::Bytes::from("a")]).unwrap();
        }

        let proposed = member.propose(&["a"]);
        assert_eq!(proposed, Err(EnqueueError::Overloaded));

        // One applied proposal makes room for exactly one more.
        member.commit_own(1);
        let proposed = member.propose(&["a"]);
        assert_eq!(proposed, Ok(4));

        let proposed = member.propose(&["a"]);
        assert_eq!(proposed, Err(EnqueueError::Overloaded));
    }
}

#[test]
fn resends_back_off_until_a_proposal_is_applied() {
    let mut member = follower_with_batches(2);

    // The interval doubles from one election timeout up to eight.
    let resends = member.resend_times(2400);
    assert_eq!(resends, [100, 300, 700, 1500, 2300]);

    // Progress resets the interval.
    member.commit_own(1);
    let resends = member.resend_times(310);
    assert_eq!(resends, [100, 300]);

    member.commit_own(2);
    let resends = member.resend_times(500);
    assert_eq!(resends, []);
    assert_eq!(member.backlog(), []);
}

#[test]
fn a_new_connection_to_the_leader_causes_a_resend() {
    let mut member = follower_with_batches(2);

    // Member 3 is another follower, and member 2 is the leader.
    for (peer, expected) in [(3, &[][..]), (2, &[(0, 1), (1, 2)])] {
        member.replica.connected(member.now, node(peer));
        member.settle();
        assert_eq!(member.batches(), expected);
    }
}

#[test]
fn the_batches_after_a_gap_are_resent_once() {
    let mut member = follower_with_batches(3);
    let gap = |through| rejection(RejectReason::Gap { through });

    // The first report comes from member 3, which is a follower. The second has an earlier term.
    member.receive(3, gap(1));
    member.deliver(2, Term::ZERO, gap(1));
    member.settle();
    assert_eq!(member.batches(), [], "only the current leader knows of gaps");

    member.receive(2, gap(1));
    assert_eq!(member.batches(), [(1, 2), (2, 3)]);

    // A repeated report of the same gap causes at most one resend in 12.5 ms.
    let resends = |member: &mut Member| {
        member.receive(2, gap(1));
        !member.batches().is_empty()
    };
    let times = member.times_when(30, resends);
    assert_eq!(times, [13, 26]);

    member.receive(2, gap(2));
    assert_eq!(member.batches(), [(2, 3)], "another gap does not wait");
}

/// The old leader may have appended the batch. Only after the follower has applied an entry of the
/// new term does it know whether the batch has survived. An earlier resend could apply the batch
/// twice.
#[test]
fn a_new_leader_receives_a_batch_only_after_an_entry_of_its_term_is_applied() {
    let mut member = follower_with_batches(1);

    member.follow(3, 2);
    member.replica.connected(member.now, node(3));
    let resends = member.resend_times(150);
    assert_eq!(resends, []);

    member.append(&internal(EntryKind::NoOp, &[]));
    assert_eq!(member.batches(), [(0, 1)]);
}

#[test]
fn an_overloaded_leader_pauses_a_follower_for_half_an_election_timeout() {
    let mut member = follower_with_batches(1);

    member.receive(2, rejection(RejectReason::Overloaded));
    let resends = member.resend_times(TIMEOUT_MILLIS / 2 - 1);
    assert_eq!(resends, []);

    let proposed = member.propose(&["a"]);
    assert_eq!(proposed, Err(EnqueueError::Overloaded));

    // One millisecond later, the follower resends its batch and accepts proposals again.
    let resends = member.resend_times(1);
    assert_eq!(resends, [1]);

    let proposed = member.propose(&["a"]);
    assert_eq!(proposed, Ok(2));
}

#[test]
fn a_leader_without_space_pauses_a_follower_until_the_report_expires() {
    let mut member = follower_with_batches(0);

    // The leader's own disk has space, but too many other disks are full.
    member.receive(2, rejection(RejectReason::DiskFull { is_full: false }));
    let proposed = member.propose(&["a"]);
    assert_eq!(proposed, Err(EnqueueError::DiskFull));
    assert_eq!(member.replica.members_with_full_disk(member.now).count(), 0);

    let pause = member.time_until(|member| member.propose(&["a"]).is_ok());
    assert_eq!(pause, Some(2 * TIMEOUT_MILLIS));
}

#[test]
fn a_pause_ends_with_the_leader_that_caused_it() {
    for reason in [RejectReason::Overloaded, RejectReason::DiskFull { is_full: true }] {
        let mut member = follower_with_batches(0);

        // The rejection arrives just when the election timer is due.
        member.now = member.replica.deadline();
        member.receive(2, rejection(reason));
        member.propose(&["a"]).unwrap_err();

        member.expire();
        assert_eq!(member.replica.raft().leader(), None);

        let proposed = member.propose(&["a"]);
        assert_eq!(proposed, Ok(1));
    }
}

#[test]
fn progress_reports_the_sent_and_the_committed_proposals() {
    let mut member = follower_with_batches(5);
    let own_incarnation = member.setup.incarnation;

    // The proposals 1 to 3 are in the log as the entries 2 to 4, but are not committed.
    member.append_with_commit_index(&commands(own_incarnation, 1, &["a"; 3]), 1);
    let progress = member.replica.request_progress();
    assert_eq!(progress.sent, (Term::new(1), 5));
    assert_eq!(progress.committed, 0);

    // The next append commits those three, and adds the last two.
    let uncommitted = commands(own_incarnation, 4, &["a"; 2]);
    member.append_with_commit_index(&uncommitted, 4);
    assert_eq!(member.replica.request_progress().committed, 3);

    let bytes = usize::try_from(uncommitted.bytes_len()).unwrap();
    assert_eq!(member.backlog(), [("bytes of proposals", bytes), ("positions of proposals", 2)]);
}

#[test]
fn a_proposal_that_is_committed_out_of_order_stops_the_member() {
    let mut member = follower_with_batches(2);

    // Proposal 2 is committed as entry 2, although proposal 1 is still pending.
    member.commit_own(2);

    assert!(
        matches!(member.fatal, Some(Fatal::UnexpectedProposal { index }) if index.value() == 2)
    );
}

#[test]
fn a_leader_appends_each_batch_once_and_in_order() {
    let mut member = Member::leader(three_voters());

    // The second copy of the batch is ignored without a rejection.
    for _ in 0..2 {
        member.receive(2, Body::Proposals(batch(0, &["a", "b"])));
        assert_eq!(member.last(), 3);
        assert_eq!(member.rejections(), []);
    }

    // This batch skips proposal 3.
    member.receive(2, Body::Proposals(batch(3, &["d"])));
    assert_eq!(member.rejections(), [(2, RejectReason::Gap { through: 2 })]);

    member.receive(2, Body::Proposals(batch(2, &["c"])));
    assert_eq!(member.last(), 4);
}

#[test]
fn a_leader_drops_foreign_and_malformed_batches() {
    let mut member = Member::leader(three_voters());
    member.receive(2, Body::Proposals(batch(0, &["a"])));

    let next = || batch(1, &["b"]);
    let entries = commands(1, 1, &["b"]).bytes().clone();
    let in_leaders_name = Proposals { incarnation: 1, entries, ..batch(0, &["b"]) };

    // Each case is the sender, its term, its batch, and the reason to drop that batch.
    for (from, term, batch, reason) in [
        (3, 1, next(), "the incarnation belongs to member 2"),
        (2, 0, next(), "the term is over"),
        (2, 1, in_leaders_name, "the incarnation is the leader's"),
        (2, 1, Proposals { last: 3, ..next() }, "the sequence numbers differ"),
        (2, 1, Proposals { count: 2, ..next() }, "an entry is missing"),
    ] {
        member.deliver(from, Term::new(term), Body::Proposals(batch));
        member.settle();
        assert_eq!(member.last(), 2, "{reason}");
        assert_eq!(member.rejections(), [], "{reason}");
    }
}

#[test]
fn proposals_wait_until_a_leadership_transfer_has_failed() {
    let mut member = Member::leader(three_voters());
    let target = member.replica.transfer(member.now, Some(node(3)));
    assert_eq!(target, Ok(node(3)));

    member.propose(&["a"]).unwrap();
    member.receive(2, Body::Proposals(batch(0, &["b"])));
    assert_eq!(member.last(), 1, "nothing is appended during the transfer");

    // Member 3 never campaigns. Afterwards, the leader appends its own proposal.
    member.time_until(|member| member.replica.raft().transferring().is_none()).unwrap();
    member.acknowledge(&[2]);
    assert_eq!(member.last(), 2);
    assert_eq!(member.replies, [(1, 1)]);
}

#[test]
fn an_abandoned_proposal_is_never_sent_to_a_later_leader() {
    let mut member = follower_with_batches(1);
    member.responsive.clear();
    member.time_until(|member| member.replica.raft().leader().is_none());

    // Without a leader, the proposals 2 to 4 wait. The clients of 1 and 3 give up.
    member.propose(&["a"; 3]).unwrap();
    for sequence in [1, 3] {
        member.replica.abandon(sequence);
    }

    member.messages.clear();
    member.follow(3, 2);
    member.append(&internal(EntryKind::NoOp, &[]));

    // Only the proposals 2 and 4 are sent. Each batch skips an abandoned sequence number.
    assert_eq!(member.batches(), [(0, 2), (2, 4)]);
}

#[test]
fn an_abandoned_proposal_is_not_resent_and_does_not_block_its_successor() {
    let mut member = follower_with_batches(2);

    member.replica.abandon(1);
    member.wait(TIMEOUT_MILLIS);
    assert_eq!(member.batches(), [(1, 2)]);

    // The leader has never received the first proposal.
    member.receive(2, rejection(RejectReason::Gap { through: 0 }));
    assert_eq!(member.batches(), [(0, 2)]);

    member.commit_own(2);
    assert_eq!(member.replies, [(2, 1)]);
    assert_eq!(member.replica.pending_proposals(), 0);
}

#[test]
fn a_late_copy_of_a_dropped_proposal_is_applied_like_any_command() {
    let mut member = follower_with_batches(2);
    member.replica.abandon(1);
    member.wait(TIMEOUT_MILLIS);

    // The leader had received the abandoned proposal after all.
    member.commit_own(1);
    member.commit_own(2);

    // The reply to proposal 2 shows that the journal has applied two commands.
    assert_eq!(member.replies.last(), Some(&(2, 2)));
    assert_eq!(member.replica.pending_proposals(), 0);
}

#[test]
fn a_late_report_of_a_gap_does_not_change_the_next_batch() {
    // The proposals 1 and 2 are applied, so the gaps after 0 and 1 are closed. This incarnation
    // never sent proposal 50, so that report was meant for an earlier incarnation.
    for through in [0, 1, 50] {
        let mut member = follower_with_batches(2);
        member.commit_own(1);
        member.commit_own(2);

        member.receive(2, rejection(RejectReason::Gap { through }));
        member.propose(&["a"]).unwrap();
        assert_eq!(member.batches(), [(2, 3)]);
    }
}
