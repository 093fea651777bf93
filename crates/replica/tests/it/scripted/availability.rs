//! Tests of the decision whether a member can serve, and whether its clients must move.

use std::time::Duration;

use quorate_log::{EntryKind, MemDisk};
use quorate_raft::{Index, Membership, Message, RoleName, Term, TransferError, VoteResult};
use quorate_replica::Availability::{self, Draining, Impaired, Serving};
use quorate_replica::Impairment::{
    AwaitingVote, CannotCommit, CatchingUp, DiskFull, DiskSlow, NoLeader, Stalled, Stopping,
};
use quorate_replica::{Append, Body, Members};

use super::admission::tight;
use super::{Journal, Member, PEER_INCARNATION, commands, internal, millis, node, three};

const UNBOUNDED: Duration = Duration::from_nanos(u64::MAX);

/// The lags of two peers that can serve.
const FAST: &[(u64, Duration)] = &[(2, Duration::ZERO), (3, Duration::ZERO)];

impl Member {
    /// Waits while peers report these lags. Returns each change of the availability with its time.
    fn changes(&mut self, time: u64, lags: &[(u64, Duration)]) -> Vec<(u64, Availability)> {
        let mut changes = Vec::new();
        let mut before = self.replica.availability();
        for elapsed in 1..=time {
            self.report(lags);
            self.wait(1);
            if before != self.replica.availability() {
                before = self.replica.availability();
                changes.push((elapsed, before));
            }
        }
        changes
    }

    fn report(&mut self, lags: &[(u64, Duration)]) {
        for &(peer, lag) in lags {
            self.receive(peer, Body::Lag { lag, wants_reply: false });
        }
    }

    /// Stalls the disk until the leader's window is full, so that a committed entry is missing.
    fn hang(&mut self) {
        self.is_stalled = true;
        let append = self.append_of(&commands(PEER_INCARNATION, self.last(), &["a"]));
        self.receive(
            2,
            Body::Append(Append { commit_index: append.commit_index.next(), ..append }),
        );
    }

    fn resume(&mut self) {
        self.is_stalled = false;
        self.settle();
        self.commit("b");
    }

    fn lags_sent(&mut self) -> Vec<(u64, (Duration, bool))> {
        self.sent(|body| {
            if let Body::Lag { lag, wants_reply } = body { Some((lag, wants_reply)) } else { None }
        })
    }
}

/// Returns a follower that has just started, and whose state machine is busy.
fn replaying() -> Member {
    let mut member = Member::open(three(), MemDisk::new(), Journal::default());
    member.holds_apply_job = true;
    member.follow(2, 1);
    member.append(&internal(EntryKind::NoOp, &[]));
    member
}

#[test]
fn a_hung_disk_drains_the_member_and_each_relapse_doubles_its_recovery() {
    let mut member = Member::follower(three());
    for recovery in [100, 200, 400, 800, 800] {
        member.hang();
        assert_eq!(member.changes(300, FAST), [(200, Draining(DiskSlow))]);
        member.resume();
        assert_eq!(member.changes(1000, FAST), [(recovery, Serving)]);
    }
    member.wait(6000);
    member.hang();
    member.changes(300, FAST);
    member.resume();
    assert_eq!(member.changes(1000, FAST), [(100, Serving)]);
}

#[test]
fn a_slow_disk_that_delays_no_client_sends_nobody_away() {
    for (sync_time, expected) in [(60, vec![]), (250, vec![Impaired(DiskSlow)])] {
        let mut member = Member::follower(three());
        member.is_stalled = true;
        member.commit("a");

        let mut changes = Vec::new();
        for _ in 0..10 {
            member.commit("a");
            changes.extend(member.changes(sync_time, FAST));
            member.sync();
        }
        assert_eq!(changes.into_iter().map(|(_, it)| it).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn the_last_replies_of_a_failed_peer_do_not_drain_a_member() {
    let mut member = Member::follower(tight());
    member.fill(&[]);
    assert_eq!(member.changes(20, FAST), []);
    assert_eq!(member.changes(300, &FAST[..1]), []);
}

#[test]
fn clients_stay_if_the_others_are_overloaded_full_or_too_few() {
    let cases: [&[_]; 4] = [
        &[(2, millis(190)), (3, millis(190))],
        &[(2, UNBOUNDED), (3, UNBOUNDED)],
        &[(2, Duration::ZERO)],
        &[(2, Duration::ZERO), (7, Duration::ZERO)],
    ];
    for lags in cases {
        let mut member = Member::follower(three());
        member.hang();
        assert_eq!(member.changes(700, lags), [(200, Impaired(DiskSlow))], "{lags:?}");
    }
}

#[test]
fn clients_stay_if_the_others_finish_a_long_command_a_little_earlier() {
    let mut member = replaying();
    member.release_apply_job();
    member.holds_apply_job = true;
    member.append(&internal(EntryKind::NoOp, &[]));
    let busy = [(2, millis(300)), (3, millis(300))];
    assert_eq!(member.changes(300, &busy), [(200, Impaired(CatchingUp))]);
    assert_eq!(member.changes(90, FAST), []);
    member.release_apply_job();
    assert_eq!(member.replica.availability(), Serving);
}

#[test]
fn a_full_member_drains_only_while_the_others_can_serve() {
    let mut member = Member::follower(tight());
    member.fill(&[]);
    assert_eq!(member.replica.availability(), Impaired(DiskFull));
    assert_eq!(member.changes(200, FAST), [(100, Draining(DiskFull))]);
    assert_eq!(member.changes(500, &[(3, UNBOUNDED)]), [(300, Impaired(DiskFull))]);
}

#[test]
fn a_member_is_behind_if_the_leader_has_committed_entries_that_it_lacks() {
    let mut member = Member::follower(three());
    let append = member.append_of(&commands(PEER_INCARNATION, 1, &["a"]));
    member.receive(2, Body::Append(Append { commit_index: Index::new(3), ..append }));
    assert_eq!(member.changes(300, FAST), [(200, Draining(CatchingUp))]);
    member.commit("b");
    assert_eq!(member.changes(300, FAST), [(100, Serving)]);
}

#[test]
fn a_replaying_member_drains_to_one_peer_and_serves_once_it_has_caught_up() {
    let mut member = replaying();
    assert_eq!(member.replica.availability(), Impaired(CatchingUp));
    assert_eq!(member.changes(300, &FAST[..1]), [(100, Draining(CatchingUp))]);
    member.release_apply_job();
    assert_eq!(member.replica.availability(), Serving);
}

#[test]
fn a_new_member_drains_while_it_waits_for_the_data_although_it_knows_no_peer() {
    let mut member = Member::open(crate::setup([]), MemDisk::new(), Journal::default());
    assert_eq!(member.changes(150, &[]), []);

    member.follow(2, 1);
    assert_eq!(member.changes(300, &[]), [(100, Draining(CatchingUp))]);

    // The leader may need a voter that has restarted, so that one waits for the peers' reports.
    assert_eq!(replaying().changes(300, &[]), []);
}

#[test]
fn a_member_without_a_leader_keeps_its_clients() {
    let mut member = Member::follower(three());
    member.responsive.clear();
    member.time_until(|member| member.replica.raft().leader().is_none());
    assert_eq!(member.changes(600, FAST), [(300, Impaired(NoLeader))]);
    member.follow(2, 1);
    assert_eq!(member.replica.availability(), Serving);
}

#[test]
fn only_a_lagging_member_reports_and_its_peers_reply() {
    let mut member = Member::follower(three());
    member.commit("a");
    assert_eq!(member.times(300, |member| !member.lags_sent().is_empty()), []);
    member.receive(3, Body::Lag { lag: UNBOUNDED, wants_reply: true });
    assert_eq!(member.lags_sent(), [(3, (Duration::ZERO, false))]);
    member.hang();
    assert_eq!(member.replica.deadline(), member.now.after(millis(50)));
    assert_eq!(member.times(80, |member| !member.lags_sent().is_empty()), [50, 63, 76]);
    member.resume();
    assert_eq!(member.lags_sent(), [2, 3].map(|peer| (peer, (Duration::ZERO, false))));
}

#[test]
fn an_impaired_member_takes_over_only_from_an_impaired_leader() {
    let mut member = replaying();
    member.receive(2, Body::Raft(Message::TimeoutNow));
    assert_eq!(member.replica.status().role, RoleName::Follower);
    member.report(&[(2, UNBOUNDED)]);
    member.receive(2, Body::Raft(Message::TimeoutNow));
    assert_eq!(member.replica.status().role, RoleName::Candidate);
}

#[test]
fn a_leader_chooses_an_impaired_successor_only_as_a_last_resort() {
    for (impaired, successor) in [(2, 3), (3, 2)] {
        let mut member = Member::leader(three());
        member.write("a", &[impaired]);
        member.report(&[(impaired, UNBOUNDED)]);
        let requested = member.replica.transfer(member.now, Some(node(impaired)));
        assert_eq!(requested, Err(TransferError::Impaired));
        assert_eq!(member.replica.transfer(member.now, None), Ok(node(successor)));
    }
    let mut member = Member::leader(three());
    member.report(&[(2, UNBOUNDED), (3, UNBOUNDED)]);
    member.replica.impair(Stopping);
    member.settle();
    assert_eq!(member.replica.availability(), Draining(Stopping));
    assert!(member.replica.transfer(member.now, None).is_ok());
}

#[test]
fn a_leader_that_does_not_apply_transfers_to_a_peer_that_does() {
    let mut member = Member::leader(three());
    member.holds_apply_job = true;
    member.propose(&["a"; 300]).expect("the leader accepts the commands");
    member.acknowledge(&[2, 3]);
    let lags = [(2, UNBOUNDED), (3, Duration::ZERO)];
    assert_eq!(member.changes(200, &lags), [(200, Draining(CatchingUp))]);
    assert_eq!(member.replica.raft().transferring(), Some(node(3)));
}

/// Proposals wait during each transfer, so constant attempts would stop all writes.
#[test]
fn a_draining_leader_pauses_between_two_attempts_to_transfer() {
    const PAUSE_MILLIS: u64 = 800;
    let is_transferring = |member: &mut Member| {
        member.report(FAST);
        member.replica.raft().transferring().is_some()
    };

    let mut member = Member::leader(three());
    member.holds_apply_job = true;
    member.write("long", &[2, 3]);
    member.time_until(is_transferring).expect("the first attempt begins");
    let first_attempt = member.now;

    // The successor never campaigns.
    member.time_until(|member| !is_transferring(member)).expect("the first attempt ends");
    member.time_until(is_transferring).expect("the second attempt begins");

    assert_eq!(member.now.since(first_attempt), millis(PAUSE_MILLIS));
}

/// Such a leader commits the writes of others, but it cannot answer reads or renew leases.
#[test]
fn a_member_that_is_elected_during_its_replay_transfers_to_a_peer_that_is_up_to_date() {
    let mut member = Member::follower(three());
    member.commit("long");
    let mut member = member.restarted(Journal::default());
    member.holds_apply_job = true;
    member.expire();
    let next_term = Term::new(2);
    let granted = VoteResult::Granted;
    for reply in [Message::PreVoteReply { next_term, granted }, Message::VoteReply { granted }] {
        member.receive(3, Body::Raft(reply));
    }
    assert!(member.replica.raft().is_leader());
    // The former leader has failed, so the successor needs this member for its quorum.
    member.responsive = vec![3];
    member.acknowledge(&[3]);
    assert_eq!(member.changes(100, &FAST[1..]), [(100, Draining(CatchingUp))]);
    assert_eq!(member.replica.raft().transferring(), Some(node(3)));
}

/// The checkpoint has the current term, and the first message has no commit index.
#[test]
fn a_member_with_unapplied_entries_from_before_its_start_rejects_the_leadership() {
    let mut member = Member::follower(three());
    member.checkpoint("a");
    member.commit("long");
    let mut member = member.restarted(Journal::default());
    member.holds_apply_job = true;
    member.follow(2, 1);
    member.commit("b");
    member.receive(2, Body::Raft(Message::TimeoutNow));
    assert_eq!(member.replica.status().role, RoleName::Follower);
    member.release_apply_job();
    assert_eq!(member.replica.availability(), Serving);
}

#[test]
fn a_draining_member_campaigns_only_after_the_others_had_their_chance() {
    let mut member = replaying();
    member.changes(200, FAST);
    member.responsive.clear();
    member.replica.disconnected(member.now, node(2));
    member.time_until(|member| member.replica.raft().leader().is_none());
    let is_campaigning = |member: &mut Member| {
        let pre_vote = |body| matches!(body, Body::Raft(Message::PreVote { .. })).then_some(());
        !member.sent(pre_vote).is_empty()
    };
    assert!(member.time_until(is_campaigning).is_some_and(|delay| 100 <= delay));
}

#[test]
fn a_leader_that_cannot_commit_is_impaired_and_keeps_its_clients() {
    let mut member = Member::leader(three());
    member.responsive = vec![2];
    assert_eq!(member.changes(300, FAST), [], "no entry waits");
    member.propose(&["a"]).expect("the leader accepts the command");
    assert_eq!(member.changes(700, FAST), [(200, Impaired(CannotCommit))]);
    assert_eq!((member.lags_sent(), member.replica.raft().transferring()), (vec![], None));
    member.acknowledge(&[2]);
    assert_eq!(member.replica.availability(), Serving);
}

#[test]
fn a_follower_is_impaired_only_while_the_commit_index_stands_still() {
    let mut member = Member::follower(three());
    let receive = |member: &mut Member, bodies: &[&str], committed| {
        let append = member.append_of(&commands(PEER_INCARNATION, member.last(), bodies));
        member.receive(2, Body::Append(Append { commit_index: Index::new(committed), ..append }));
    };
    for committed in 1..5 {
        receive(&mut member, &["a"; 5], committed);
        assert_eq!(member.replica.availability(), Serving);
        assert_eq!(member.changes(150, FAST), []);
    }
    assert_eq!(member.changes(500, FAST), [(50, Impaired(CannotCommit))]);
    receive(&mut member, &["a"], 5);
    assert_eq!(member.replica.availability(), Serving);

    // The leader may be the cause, so this member must remain a possible successor.
    assert_eq!(member.changes(200, FAST), [(200, Impaired(CannotCommit))]);
    member.receive(2, Body::Raft(Message::TimeoutNow));
    assert_eq!(member.replica.status().role, RoleName::Candidate);
}

#[test]
fn a_member_whose_requests_do_not_reach_the_leader_sends_its_clients_away() {
    let requests: [fn(&mut Member); 2] =
        [|member| _ = member.propose(&["a"]), |member| _ = member.replica.read(member.now)];
    for request in requests {
        let mut member = Member::follower(three());
        request(&mut member);
        member.settle();
        assert_eq!(member.changes(400, FAST), [(200, Draining(Stalled))]);
    }
}

#[test]
fn impatient_clients_do_not_hide_a_stall() {
    let mut member = Member::follower(three());
    for _ in 0..10 {
        let sequence = member.propose(&["a"]).unwrap();
        member.wait(30);
        member.replica.abandon(sequence);
    }
    assert_eq!(member.replica.availability(), Impaired(Stalled));

    // Without requests, nothing shows that the fault has ended, so the member must try again.
    assert!(member.time_until(|member| member.replica.availability() == Serving).is_some());
}

#[test]
fn a_voter_with_a_new_disk_serves_only_once_its_vote_counts() {
    let lost = node(1).in_directory(9);
    let own = node(1);
    let mut member = Member::follower(three());
    let mut commit = |incoming, outgoing: Option<_>, learner: Option<_>| {
        let with_peers = |voter| [voter, node(2), node(3)];
        let mut membership = Membership::of_voters(with_peers(incoming));
        membership.outgoing = outgoing.into_iter().flat_map(with_peers).collect();
        membership.learners = learner.into_iter().collect();

        let members = Members { membership, ..member.replica.members().clone() };
        member.append(&internal(EntryKind::Membership, &members.encode()));
        member.replica.availability()
    };

    assert_eq!(commit(lost, None, Some(own)), Impaired(AwaitingVote));
    assert_eq!(commit(own, Some(lost), None), Impaired(AwaitingVote));
    assert_eq!(commit(own, None, None), Serving);
}

#[test]
fn a_recovered_member_serves_at_once_if_a_peer_is_impaired() {
    let mut member = Member::follower(three());
    member.hang();
    assert_eq!(member.changes(400, FAST).last().map(|it| it.1), Some(Draining(DiskSlow)));

    member.resume();
    member.report(&[(2, UNBOUNDED)]);
    assert_eq!(member.replica.availability(), Serving);
}
