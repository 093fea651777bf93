//! Tests of leader priorities.
//!
//! A leader transfers to a voter with a higher priority only after the stable time, which is 1,000
//! ms. It must have led for that long, and the voter must have been healthy for that long.

use std::time::Duration;

use quorate_raft::{Membership, Term, TransferError};
use quorate_replica::{Body, PriorityReport, Setup, Suspension};

use super::{Member, millis, node, three_voters};

/// A time that exceeds every limit in these tests.
const LONG: Duration = Duration::from_hours(1);

fn with_priority(leader_priority: u32) -> Setup {
    Setup { leader_priority, ..three_voters() }
}

/// Returns the report of a peer that reaches all members.
fn report(priority: u32, healthy_for: Duration) -> Body {
    report_reaching(priority, healthy_for, vec![1, 2, 3])
}

fn report_reaching(priority: u32, healthy_for: Duration, reached: Vec<u64>) -> Body {
    let suspension = Suspension::default();
    Body::Priority(PriorityReport { priority, healthy_for, reached, suspension })
}

/// Returns a report that the priorities are suspended. A higher `number` means a newer suspension.
fn suspension(number: u64, remaining: Duration) -> Body {
    let suspension = Suspension { term: Term::new(1), number, remaining };
    Body::Priority(PriorityReport {
        priority: 0,
        healthy_for: Duration::ZERO,
        reached: Vec::new(),
        suspension,
    })
}

fn leader_with_priority(priority: u32) -> Member {
    let mut member = Member::leader(with_priority(priority));
    member.acknowledge(&[2, 3]);
    member
}

/// A leadership transfer that the member has begun.
#[derive(Debug, PartialEq, Eq)]
struct Transfer {
    target: u64,
    after_millis: u64,
}

impl Member {
    /// Delivers each peer's report every 50 ms, until a transfer begins. Returns `None` if none has
    /// begun after `milliseconds`.
    fn await_transfer_with(
        &mut self,
        milliseconds: u64,
        reports: &[(u64, Body)],
    ) -> Option<Transfer> {
        (0..=milliseconds).step_by(50).find_map(|elapsed| {
            for (peer, body) in reports {
                self.deliver(*peer, self.replica.raft().term(), body.clone());
            }
            self.settle();

            let target = self.replica.raft().transferring();
            self.wait(50);
            Some(Transfer { target: target?.value(), after_millis: elapsed })
        })
    }

    fn reports(&mut self) -> Vec<(u64, PriorityReport)> {
        self.sent(|body| if let Body::Priority(report) = body { Some(report) } else { None })
    }

    /// Lets `peers` answer this member's probes for `milliseconds`. Returns the time for which the
    /// member then reports that it has been healthy.
    fn health_after(&mut self, milliseconds: u64, peers: &[u64]) -> Duration {
        for _ in 0..milliseconds / 50 {
            for peer in peers {
                self.receive(*peer, Body::Lag { lag: Duration::ZERO, wants_reply: false });
            }
            self.wait(50);
        }
        let (_, report) = self.reports().pop().expect("the member reports");
        report.healthy_for
    }
}

#[test]
fn a_stable_leader_chooses_the_highest_priority() {
    let mut member = leader_with_priority(1);
    let reports = [(2, report(3, LONG)), (3, report(2, LONG))];

    let transfer = member.await_transfer_with(2000, &reports);
    assert_eq!(transfer, Some(Transfer { target: 2, after_millis: 1000 }));
}

#[test]
fn a_leader_stays_if_its_peers_have_an_equal_priority_or_were_healthy_only_briefly() {
    let mut member = leader_with_priority(1);

    // Member 2 has the leader's priority, and member 3 lacks 1 ms of the stable time.
    let reports = [(2, report(1, LONG)), (3, report(9, millis(999)))];
    let transfer = member.await_transfer_with(2000, &reports);
    assert_eq!(transfer, None);

    let transfer = member.await_transfer_with(0, &[(3, report(9, millis(1000)))]);
    assert_eq!(transfer, Some(Transfer { target: 3, after_millis: 0 }));
}

#[test]
fn a_preferred_member_must_have_caught_up() {
    let mut member = leader_with_priority(0);

    // Member 2 lacks this entry.
    member.write("a", &[3]);
    let transfer = member.await_transfer_with(2000, &[(2, report(1, LONG))]);
    assert_eq!(transfer, None);

    member.acknowledge(&[2]);
    let transfer = member.await_transfer_with(0, &[(2, report(1, LONG))]);
    assert_eq!(transfer, Some(Transfer { target: 2, after_millis: 0 }));
}

#[test]
fn a_preferred_member_must_reach_each_voter_that_the_leader_reaches() {
    let mut member = leader_with_priority(0);

    // Member 2 has the highest priority, but does not reach member 3.
    let partial = (2, report_reaching(9, LONG, vec![1]));
    let transfer = member.await_transfer_with(3000, std::slice::from_ref(&partial));
    assert_eq!(transfer, None);

    // The leader chooses member 3 instead, although its priority is lower.
    let transfer = member.await_transfer_with(0, &[partial, (3, report(1, LONG))]);
    assert_eq!(transfer, Some(Transfer { target: 3, after_millis: 0 }));
}

#[test]
fn a_voter_that_is_down_delays_a_transfer_only_for_the_stable_time() {
    let mut member = leader_with_priority(0);

    // Member 2 does not reach member 3, which still responds to the leader.
    let reports = [(2, report_reaching(1, LONG, vec![1]))];
    let transfer = member.await_transfer_with(2000, &reports);
    assert_eq!(transfer, None);

    // Member 3 fails. Once it has been silent for the stable time, member 2 no longer needs to
    // reach it.
    member.responsive = vec![2];
    let transfer = member.await_transfer_with(900, &reports);
    assert_eq!(transfer, None);

    let transfer = member.await_transfer_with(100, &reports).expect("the stable time has passed");
    assert_eq!(transfer.target, 2);
}

#[test]
fn a_follower_reaches_only_the_peers_that_keep_answering_it() {
    let mut member = Member::follower(with_priority(1));
    // Delivers a message of member 3 every 50 ms. Returns the peers that the member then reaches.
    let mut reached_after = |rounds, message: &Body| {
        for _ in 0..rounds {
            member.receive(3, message.clone());
            member.wait(50);
        }
        let (_, report) = member.reports().pop().expect("the member reports");
        report.reached
    };
    let lag_announcement = Body::Lag { lag: LONG, wants_reply: true };
    let recovery_announcement = Body::Lag { lag: Duration::ZERO, wants_reply: false };
    let answer = Body::Lag { lag: LONG, wants_reply: false };

    // A peer sends these announcements even if it receives nothing. They therefore do not prove
    // that this member's messages reach it.
    let reached = reached_after(5, &lag_announcement);
    assert_eq!(reached, []);

    let reached = reached_after(1, &recovery_announcement);
    assert_eq!(reached, []);

    let reached = reached_after(5, &answer);
    assert_eq!(reached, [3], "a lagging peer needs a leader too");

    let reached = reached_after(5, &lag_announcement);
    assert_eq!(reached, []);
}

#[test]
fn each_failed_transfer_doubles_the_wait() {
    let mut member = leader_with_priority(0);
    let reports = [(2, report(1, LONG))];
    member.await_transfer_with(2000, &reports).expect("the first attempt");

    for wait in [1000, 2000, 4000] {
        // The target never campaigns, so the transfer expires after one election timeout.
        // `await_transfer_with` has already waited for the first 50 ms.
        member.wait(50);
        let transfer = member.await_transfer_with(5000, &reports);
        assert_eq!(transfer, Some(Transfer { target: 2, after_millis: wait }));
    }
}

#[test]
fn a_member_that_keeps_losing_the_leadership_must_stay_healthy_for_longer() {
    let mut member = Member::follower(with_priority(0));

    // The leadership alternates between the members 2 and 3.
    for (leader, term) in [(3, 2), (2, 3), (3, 4), (2, 5)] {
        member.follow(leader, term);
    }

    // This member takes over, so member 2 loses the leadership for the third time.
    member.responsive = vec![2, 3];
    member.receive(2, Body::Raft(quorate_raft::Message::TimeoutNow));
    let granted = quorate_raft::VoteResult::Granted;
    member.receive(2, Body::Raft(quorate_raft::Message::VoteReply { granted }));
    member.acknowledge(&[2, 3]);
    assert!(member.replica.raft().is_leader());

    // The second and the third loss have each doubled the stable time for member 2.
    let transfer = member.await_transfer_with(6000, &[(2, report(1, millis(3999)))]);
    assert_eq!(transfer, None);

    let transfer = member.await_transfer_with(0, &[(2, report(1, millis(4000)))]);
    assert_eq!(transfer, Some(Transfer { target: 2, after_millis: 0 }));
}

#[test]
fn a_leader_that_must_leave_prefers_a_high_priority_among_the_peers_that_have_caught_up() {
    // Member 2 has the higher priority of the peers, but is chosen only if it has the last entry.
    for (acknowledging, successor) in [(&[2, 3][..], 2), (&[3], 3)] {
        let mut member = leader_with_priority(5);
        member.receive(2, report(1, Duration::ZERO));
        member.write("a", acknowledging);

        let chosen = member.replica.transfer(member.now, None);

        assert_eq!(chosen, Ok(node(successor)));
        assert!(member.replica.priority_status().suspended_until <= member.now);
    }
}

#[test]
fn a_follower_reports_any_priority_above_zero_until_it_knows_that_of_its_leader() {
    for (priority, is_reported) in [(0, false), (2, true)] {
        let mut member = Member::follower(with_priority(priority));

        member.wait(50);

        assert_eq!(!member.reports().is_empty(), is_reported, "priority {priority}");
    }
}

#[test]
fn a_follower_reports_only_while_it_outranks_its_leader() {
    // A follower that outranks its leader reports every 50 ms, and so four times in 200 ms.
    for (own_priority, leader_priority, reports) in [(0, 0, 0), (2, 2, 0), (2, 1, 4)] {
        let mut member = Member::follower(with_priority(own_priority));
        member.wait(50);
        member.messages.clear();

        member.receive(2, report(leader_priority, Duration::ZERO));
        member.wait(200);

        assert_eq!(member.reports().len(), reports, "{own_priority} against {leader_priority}");
    }
}

#[test]
fn a_follower_is_healthy_only_while_it_serves_and_reaches_a_quorum() {
    let five = Membership::of_voters((1..=5).map(node));
    let mut member = Member::follower(Setup { bootstrap: five.into(), ..with_priority(1) });

    // Two of five members are no quorum, but three are.
    let health = member.health_after(500, &[2]);
    assert_eq!(health, Duration::ZERO);

    let health = member.health_after(500, &[2, 3]);
    assert_eq!(health, millis(1000));

    // A hung disk makes the member unhealthy. Its time of health starts over with the recovery.
    member.is_stalled = true;
    member.commit("a");
    let health = member.health_after(100, &[2, 3]);
    assert_eq!(health, Duration::ZERO);

    member.is_stalled = false;
    member.settle();
    let health = member.health_after(200, &[2, 3]);
    assert_eq!(health, millis(200));
}

#[test]
fn a_rejected_move_does_not_suspend_the_priorities() {
    let mut member = leader_with_priority(0);

    let non_member = node(9);
    let rejected = member.replica.move_leadership(member.now, Some(non_member), LONG);

    assert_eq!(rejected, Err(TransferError::NotAVoter));
    assert!(member.replica.priority_status().suspended_until <= member.now);
}

#[test]
fn a_move_suspends_the_priorities() {
    let mut member = leader_with_priority(0);
    member.replica.move_leadership(member.now, Some(node(1)), millis(3000)).unwrap();

    // The leader keeps reporting the suspension, so that a restarted follower learns of it.
    member.wait(1000);
    let (peer, sent) = member.reports().pop().expect("the leader reports");
    assert_eq!(peer, 3);
    assert_eq!(sent.suspension.remaining, millis(2000));

    let transfer = member.await_transfer_with(3000, &[(2, report(1, LONG))]);
    assert_eq!(transfer, Some(Transfer { target: 2, after_millis: 2000 }));
}

#[test]
fn only_a_newer_suspension_replaces_the_known_one() {
    let mut member = Member::follower(with_priority(0));
    member.receive(2, suspension(2, millis(500)));
    let end = member.now.after(millis(500));

    // Neither a repeated nor an older suspension changes the end.
    member.wait(100);
    member.receive(2, suspension(2, millis(500)));
    member.receive(3, suspension(1, LONG));
    assert_eq!(member.replica.priority_status().suspended_until, end);

    // The member reports the suspension to a new leader, which may have missed it.
    member.messages.clear();
    member.follow(3, 2);
    let (peer, sent) = member.reports().pop().expect("the member reports");
    assert_eq!(peer, 3);
    assert_eq!(sent.suspension.remaining, millis(400));

    // A newer suspension replaces the known one, even if it ends sooner.
    member.receive(3, suspension(3, Duration::ZERO));
    assert_eq!(member.replica.priority_status().suspended_until, member.now);
}
