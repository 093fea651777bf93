//! Tests of the path of a proposal from a follower into the leader's log.

use quorate_log::EntryKind;
use quorate_raft::{Index, Term};
use quorate_replica::{Body, EnqueueError, Fatal, Limits, Proposals, RejectReason, Setup};

use super::{Member, batch, commands, internal, node, three};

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

    fn resend_times(&mut self, milliseconds: u64) -> Vec<u64> {
        self.times(milliseconds, |member| !member.batches().is_empty())
    }

    /// Delivers this member's command as a committed entry.
    fn commit_own(&mut self, sequence: u64) {
        self.append(&commands(self.setup.incarnation, sequence, &["a"]));
    }
}

/// Returns a follower that has forwarded `count` batches of one command.
fn forwarding(count: u64) -> Member {
    let mut member = Member::follower(three());
    for sequence in 1..=count {
        assert_eq!(member.propose(&["a"]), Ok(sequence));
        assert_eq!(member.batches(), [(sequence - 1, sequence)]);
    }
    member
}

fn rejection(reason: RejectReason) -> Body {
    Body::ProposalsRejected { reason }
}

#[test]
fn proposals_accumulate_while_eight_batches_are_in_flight() {
    let mut member = forwarding(8);
    for _ in 0..3 {
        member.propose(&["a"]).unwrap();
    }
    assert_eq!((member.batches(), member.replica.pending_proposals()), (vec![], 11));
    member.commit_own(1);
    assert_eq!(member.batches(), [(8, 11)]);
    assert_eq!((&member.replies[..], member.replica.pending_proposals()), (&[(1, 1)][..], 10));
}

#[test]
fn a_batch_is_closed_at_either_limit() {
    let batch_bytes_max = commands(1, 1, &["a"; 2]).bytes_len();
    for limits in [
        Limits { batch_entries_max: 2, ..Limits::default() },
        Limits { batch_bytes_max, ..Limits::default() },
    ] {
        let mut member = Member::follower(Setup { limits, ..three() });
        member.propose(&["a"; 5]).unwrap();
        assert_eq!(member.batches(), [(0, 2), (2, 4), (4, 5)]);
    }
}

#[test]
fn pending_proposals_are_bounded_in_number_and_bytes() {
    let proposal_bytes_max = commands(1, 1, &["a"; 3]).bytes_len();
    for setup in [Setup { proposals_max: 3, ..three() }, Setup { proposal_bytes_max, ..three() }] {
        let mut member = Member::follower(setup);
        member.propose(&["a"]).unwrap();
        // These two stay in the open batch, because no poll follows them.
        for _ in 0..2 {
            member.replica.enqueue(member.now, ["a".into()]).unwrap();
        }
        assert_eq!(member.propose(&["a"]), Err(EnqueueError::Overloaded));
        member.commit_own(1);
        assert_eq!(member.propose(&["a"]), Ok(4));
        assert_eq!(member.propose(&["a"]), Err(EnqueueError::Overloaded));
    }
}

#[test]
fn resends_back_off_until_a_proposal_is_applied() {
    let mut member = forwarding(2);
    assert_eq!(member.resend_times(2400), [100, 300, 700, 1500, 2300]);
    member.commit_own(1);
    assert_eq!(member.resend_times(310), [100, 300]);
    member.commit_own(2);
    assert_eq!(member.resend_times(500), []);
    assert_eq!(member.backlog(), []);
}

#[test]
fn a_new_connection_to_the_leader_causes_a_resend() {
    let mut member = forwarding(2);
    for (peer, expected) in [(3, &[][..]), (2, &[(0, 1), (1, 2)])] {
        member.replica.connected(member.now, node(peer));
        member.settle();
        assert_eq!(member.batches(), expected);
    }
}

#[test]
fn the_batches_after_a_gap_are_resent_once() {
    let mut member = forwarding(3);
    let gap = |through| rejection(RejectReason::Gap { through });
    member.receive(3, gap(1));
    member.deliver(2, Term::ZERO, gap(1));
    member.settle();
    assert_eq!(member.batches(), [], "only the current leader knows of gaps");
    member.receive(2, gap(1));
    assert_eq!(member.batches(), [(1, 2), (2, 3)]);
    let resends = |member: &mut Member| {
        member.receive(2, gap(1));
        !member.batches().is_empty()
    };
    assert_eq!(member.times(30, resends), [13, 26]);
    member.receive(2, gap(2));
    assert_eq!(member.batches(), [(2, 3)], "another gap does not wait");
}

/// The old leader may have appended the batch, so an earlier resend could apply it twice.
#[test]
fn a_new_leader_receives_a_batch_only_after_an_entry_of_its_term_is_applied() {
    let mut member = forwarding(1);
    member.follow(3, 2);
    member.replica.connected(member.now, node(3));
    assert_eq!(member.resend_times(150), []);
    member.append(&internal(EntryKind::NoOp, &[]));
    assert_eq!(member.batches(), [(0, 1)]);
}

#[test]
fn an_overloaded_leader_pauses_a_follower_for_half_an_election_timeout() {
    let mut member = forwarding(1);
    member.receive(2, rejection(RejectReason::Overloaded));
    assert_eq!(member.resend_times(49), []);
    assert_eq!(member.propose(&["a"]), Err(EnqueueError::Overloaded));
    assert_eq!(member.resend_times(1), [1]);
    assert_eq!(member.propose(&["a"]), Ok(2));
}

#[test]
fn a_leader_without_space_pauses_a_follower_until_the_report_expires() {
    let mut member = forwarding(0);
    let report = || rejection(RejectReason::DiskFull { is_full: false });
    member.receive(2, report());
    assert_eq!(member.propose(&["a"]), Err(EnqueueError::DiskFull));
    assert_eq!(member.replica.members_with_full_disk(member.now).count(), 0);
    assert_eq!(member.time_until(|member| member.propose(&["a"]).is_ok()), Some(200));
}

#[test]
fn a_pause_ends_with_the_leader_that_caused_it() {
    for reason in [RejectReason::Overloaded, RejectReason::DiskFull { is_full: true }] {
        let mut member = forwarding(0);
        member.now = member.replica.deadline();
        member.receive(2, rejection(reason));
        member.propose(&["a"]).unwrap_err();
        member.expire();
        assert_eq!((member.replica.raft().leader(), member.propose(&["a"])), (None, Ok(1)));
    }
}

#[test]
fn progress_reports_the_sent_and_the_committed_proposals() {
    let mut member = forwarding(5);
    let mut append = member.append_of(&commands(1, 1, &["a"; 3]));
    append.commit_index = Index::new(1);
    member.receive(2, Body::Append(append));
    let progress = member.replica.request_progress();
    assert_eq!((progress.sent, progress.committed), ((Term::new(1), 5), 0));
    let mut append = member.append_of(&commands(1, 4, &["a"; 2]));
    append.commit_index = Index::new(4);
    member.receive(2, Body::Append(append));
    assert_eq!(member.replica.request_progress().committed, 3);
    let bytes = usize::try_from(commands(1, 4, &["a"; 2]).bytes_len()).unwrap();
    assert_eq!(member.backlog(), [("bytes of proposals", bytes), ("positions of proposals", 2)]);
}

#[test]
fn a_proposal_that_is_committed_out_of_order_stops_the_member() {
    let mut member = forwarding(2);
    member.commit_own(2);
    assert!(
        matches!(member.fatal, Some(Fatal::UnexpectedProposal { index }) if index.value() == 2)
    );
}

#[test]
fn a_leader_appends_each_batch_once_and_in_order() {
    let mut member = Member::leader(three());
    for _ in 0..2 {
        member.receive(2, Body::Proposals(batch(0, &["a", "b"])));
        assert_eq!((member.last(), member.rejections()), (3, vec![]));
    }
    member.receive(2, Body::Proposals(batch(3, &["d"])));
    assert_eq!(member.rejections(), [(2, RejectReason::Gap { through: 2 })]);
    member.receive(2, Body::Proposals(batch(2, &["c"])));
    assert_eq!(member.last(), 4);
}

#[test]
fn a_leader_drops_foreign_and_malformed_batches() {
    let mut member = Member::leader(three());
    member.receive(2, Body::Proposals(batch(0, &["a"])));
    let next = || batch(1, &["b"]);
    let entries = commands(1, 1, &["b"]).bytes().clone();
    let own = Proposals { incarnation: 1, entries, ..batch(0, &["b"]) };
    for (from, term, batch, what) in [
        (3, 1, next(), "the incarnation belongs to member 2"),
        (2, 0, next(), "the term is over"),
        (2, 1, own, "the incarnation is the leader's"),
        (2, 1, Proposals { last: 3, ..next() }, "the sequence numbers differ"),
        (2, 1, Proposals { count: 2, ..next() }, "an entry is missing"),
    ] {
        member.deliver(from, Term::new(term), Body::Proposals(batch));
        member.settle();
        assert_eq!((member.last(), member.rejections()), (2, vec![]), "{what}");
    }
}

#[test]
fn proposals_wait_until_a_leadership_transfer_has_failed() {
    let mut member = Member::leader(three());
    assert_eq!(member.replica.transfer(member.now, Some(node(3))), Ok(node(3)));
    member.propose(&["a"]).unwrap();
    member.receive(2, Body::Proposals(batch(0, &["b"])));
    assert_eq!(member.last(), 1);
    member.time_until(|member| member.replica.raft().transferring().is_none()).unwrap();
    member.acknowledge(&[2]);
    assert_eq!((member.last(), &member.replies[..]), (2, &[(1, 1)][..]));
}

#[test]
fn an_abandoned_proposal_is_never_sent_to_a_later_leader() {
    let mut member = forwarding(1);
    member.responsive.clear();
    member.time_until(|member| member.replica.raft().leader().is_none());
    member.propose(&["a"; 3]).unwrap();
    for sequence in [1, 3] {
        member.replica.abandon(sequence);
    }

    member.messages.clear();
    member.follow(3, 2);
    member.append(&internal(EntryKind::NoOp, &[]));
    assert_eq!(member.batches(), [(0, 2), (2, 4)]);
}

#[test]
fn an_abandoned_proposal_is_not_resent_and_does_not_block_its_successor() {
    let mut member = forwarding(2);
    member.replica.abandon(1);
    member.wait(100);
    assert_eq!(member.batches(), [(1, 2)]);

    // The leader has never received the first proposal.
    member.receive(2, rejection(RejectReason::Gap { through: 0 }));
    assert_eq!(member.batches(), [(0, 2)]);
    member.commit_own(2);
    assert_eq!((&member.replies[..], member.replica.pending_proposals()), (&[(2, 1)][..], 0));
}

#[test]
fn a_late_copy_of_a_dropped_proposal_is_applied_like_any_command() {
    let mut member = forwarding(2);
    member.replica.abandon(1);
    member.wait(100);

    member.commit_own(1);
    member.commit_own(2);
    assert_eq!((member.replies.last(), member.replica.pending_proposals()), (Some(&(2, 2)), 0));
}

#[test]
fn a_late_report_of_a_gap_does_not_change_the_next_batch() {
    // The last report was meant for an earlier incarnation.
    for through in [0, 1, 50] {
        let mut member = forwarding(2);
        member.commit_own(1);
        member.commit_own(2);

        member.receive(2, rejection(RejectReason::Gap { through }));
        member.propose(&["a"]).unwrap();
        assert_eq!(member.batches(), [(2, 3)]);
    }
}
