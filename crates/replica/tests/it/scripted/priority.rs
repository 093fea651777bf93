//! Tests of leader priorities. The stable time is 1,000 ms.

use std::time::Duration;

use quorate_raft::{Membership, Term, TransferError};
use quorate_replica::{Body, PriorityReport, Setup, Suspension};

use super::{Member, millis, node, three};

const LONG: Duration = Duration::from_hours(1);

fn with(leader_priority: u32) -> Setup {
    Setup { leader_priority, ..three() }
}

fn report(priority: u32, healthy_for: Duration) -> Body {
    report_reaching(priority, healthy_for, vec![1, 2, 3])
}

fn report_reaching(priority: u32, healthy_for: Duration, reached: Vec<u64>) -> Body {
    let suspension = Suspension::default();
    Body::Priority(PriorityReport { priority, healthy_for, reached, suspension })
}

fn suspension(number: u64, remaining: Duration) -> Body {
    let suspension = Suspension { term: Term::new(1), number, remaining };
    Body::Priority(PriorityReport {
        priority: 0,
        healthy_for: Duration::ZERO,
        reached: Vec::new(),
        suspension,
    })
}

fn leader(priority: u32) -> Member {
    let mut member = Member::leader(with(priority));
    member.acknowledge(&[2, 3]);
    member
}

impl Member {
    /// Delivers these reports every 50 ms. Returns the target of a transfer and the time until it,
    /// or `None` after `milliseconds`.
    fn until_transfer(&mut self, milliseconds: u64, reports: &[(u64, Body)]) -> Option<(u64, u64)> {
        (0..=milliseconds).step_by(50).find_map(|elapsed| {
            for (peer, body) in reports {
                self.deliver(*peer, self.replica.raft().term(), body.clone());
            }
            self.settle();

            let target = self.replica.raft().transferring();
            self.wait(50);
            Some((target?.value(), elapsed))
        })
    }

    fn reports(&mut self) -> Vec<(u64, PriorityReport)> {
        self.sent(|body| if let Body::Priority(report) = body { Some(report) } else { None })
    }

    /// Lets these peers answer the probes for a time. Returns the last reported health.
    fn health_after(&mut self, milliseconds: u64, peers: &[u64]) -> Duration {
        for _ in 0..milliseconds / 50 {
            for peer in peers {
                self.receive(*peer, Body::Lag { lag: Duration::ZERO, wants_reply: false });
            }
            self.wait(50);
        }
        self.reports().pop().expect("the member reports").1.healthy_for
    }
}

#[test]
fn a_stable_leader_chooses_the_highest_priority() {
    let mut member = leader(1);
    let reports = [(2, report(3, LONG)), (3, report(2, LONG))];
    assert_eq!(member.until_transfer(2000, &reports), Some((2, 1000)));
}

#[test]
fn an_equal_priority_and_a_brief_health_move_nothing() {
    let mut member = leader(1);
    let reports = [(2, report(1, LONG)), (3, report(9, millis(999)))];
    assert_eq!(member.until_transfer(2000, &reports), None);
    assert_eq!(member.until_transfer(0, &[(3, report(9, millis(1000)))]), Some((3, 0)));
}

#[test]
fn a_preferred_member_must_have_caught_up() {
    let mut member = leader(0);
    member.write("a", &[3]);
    assert_eq!(member.until_transfer(2000, &[(2, report(1, LONG))]), None);

    member.acknowledge(&[2]);
    assert_eq!(member.until_transfer(0, &[(2, report(1, LONG))]), Some((2, 0)));
}

#[test]
fn a_preferred_member_must_reach_each_voter_that_the_leader_reaches() {
    let mut member = leader(0);
    let partial = (2, report_reaching(9, LONG, vec![1]));
    assert_eq!(member.until_transfer(3000, std::slice::from_ref(&partial)), None);

    // The highest priority does not block a lower one.
    assert_eq!(member.until_transfer(0, &[partial, (3, report(1, LONG))]), Some((3, 0)));
}

#[test]
fn a_voter_that_is_down_delays_a_transfer_only_for_the_stable_time() {
    let mut member = leader(0);
    let reports = [(2, report_reaching(1, LONG, vec![1]))];
    assert_eq!(member.until_transfer(2000, &reports), None);

    member.responsive = vec![2];
    assert_eq!(member.until_transfer(900, &reports), None);
    assert!(matches!(member.until_transfer(100, &reports), Some((2, _))));
}

#[test]
fn a_follower_reaches_only_the_peers_that_keep_answering_it() {
    let mut member = Member::follower(with(1));
    let mut reached_after = |rounds, lag, wants_reply| {
        for _ in 0..rounds {
            member.receive(3, Body::Lag { lag, wants_reply });
            member.wait(50);
        }
        member.reports().pop().expect("the member reports").1.reached
    };

    // A peer that receives nothing still announces its lag, and the end of that lag.
    assert!(reached_after(5, LONG, true).is_empty());
    assert!(reached_after(1, Duration::ZERO, false).is_empty());

    assert_eq!(reached_after(5, LONG, false), [3], "a lagging peer needs a leader too");
    assert!(reached_after(5, LONG, true).is_empty());
}

#[test]
fn each_failed_transfer_doubles_the_wait() {
    let mut member = leader(0);
    let reports = [(2, report(1, LONG))];
    member.until_transfer(2000, &reports).expect("the first attempt");

    for wait in [1000, 2000, 4000] {
        // The transfer expires after one election timeout.
        member.wait(50);
        assert_eq!(member.until_transfer(5000, &reports), Some((2, wait)));
    }
}

#[test]
fn a_member_that_keeps_losing_the_leadership_must_stay_healthy_for_longer() {
    let mut member = Member::follower(with(0));
    for (leader, term) in [(3, 2), (2, 3), (3, 4), (2, 5)] {
        member.follow(leader, term);
    }

    // This election is the third setback of member 2, and member 3 has had two.
    member.responsive = vec![2, 3];
    member.receive(2, Body::Raft(quorate_raft::Message::TimeoutNow));
    let granted = quorate_raft::VoteResult::Granted;
    member.receive(2, Body::Raft(quorate_raft::Message::VoteReply { granted }));
    member.acknowledge(&[2, 3]);
    assert!(member.replica.raft().is_leader());

    assert_eq!(member.until_transfer(6000, &[(2, report(1, millis(3999)))]), None);
    assert_eq!(member.until_transfer(0, &[(2, report(1, millis(4000)))]), Some((2, 0)));
}

#[test]
fn a_leader_that_must_leave_prefers_a_high_priority_that_delays_nothing() {
    for (acknowledging, successor) in [(&[2, 3][..], 2), (&[3], 3)] {
        let mut member = leader(5);
        member.receive(2, report(1, Duration::ZERO));
        member.write("a", acknowledging);

        assert_eq!(member.replica.transfer(member.now, None), Ok(node(successor)));
        assert!(member.replica.priority_status().suspended_until <= member.now);
    }
}

#[test]
fn a_follower_reports_only_while_it_outranks_its_leader() {
    for (own, leader_priority, is_reporting) in [(0, 0, false), (2, 2, false), (2, 1, true)] {
        let mut member = Member::follower(with(own));
        member.wait(50);
        assert_eq!(member.reports().is_empty(), own == 0);

        member.receive(2, report(leader_priority, Duration::ZERO));
        member.wait(200);
        assert_eq!(member.reports().len(), if is_reporting { 4 } else { 0 });
    }
}

#[test]
fn a_follower_is_healthy_only_while_it_serves_and_reaches_a_quorum() {
    let five = Membership::of_voters((1..=5).map(node));
    let mut member = Member::follower(Setup { bootstrap: five.into(), ..with(1) });
    assert_eq!(member.health_after(500, &[2]), Duration::ZERO);
    assert_eq!(member.health_after(500, &[2, 3]), millis(1000));

    // The disk hangs for a while.
    member.is_stalled = true;
    member.commit("a");
    assert_eq!(member.health_after(100, &[2, 3]), Duration::ZERO);
    member.is_stalled = false;
    member.settle();
    assert_eq!(member.health_after(200, &[2, 3]), millis(200));
}

#[test]
fn a_move_suspends_the_priorities_unless_it_is_rejected() {
    let mut member = leader(0);
    let rejected = member.replica.move_leadership(member.now, Some(node(9)), LONG);
    assert_eq!(rejected, Err(TransferError::NotAVoter));
    assert!(member.replica.priority_status().suspended_until <= member.now);

    member.replica.move_leadership(member.now, Some(node(1)), millis(3000)).unwrap();
    member.wait(1000);
    let reported = member.reports().pop().map(|(peer, report)| (peer, report.suspension.remaining));
    assert_eq!(reported, Some((3, millis(2000))), "a restarted follower would learn of it");
    assert_eq!(member.until_transfer(3000, &[(2, report(1, LONG))]), Some((2, 2000)));
}

#[test]
fn only_a_newer_suspension_replaces_the_known_one() {
    let mut member = Member::follower(with(0));
    member.receive(2, suspension(2, millis(500)));
    let end = member.now.after(millis(500));

    member.wait(100);
    member.receive(2, suspension(2, millis(500)));
    member.receive(3, suspension(1, LONG));
    assert_eq!(member.replica.priority_status().suspended_until, end);

    // The next leader may have missed it.
    member.messages.clear();
    member.follow(3, 2);
    let reported = member.reports().pop().map(|(peer, report)| (peer, report.suspension.remaining));
    assert_eq!(reported, Some((3, millis(400))));

    member.receive(3, suspension(3, Duration::ZERO));
    assert_eq!(member.replica.priority_status().suspended_until, member.now);
}
