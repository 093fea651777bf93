//! Tests of the decision whether a member can serve, and whether its clients must move.
//!
//! A member is impaired once it lags by two election timeouts. It drains, which means that it sends
//! its clients away, only if its peers have reported for one election timeout that they can serve.

use std::time::Duration;

use quorate_log::{EntryKind, MemDisk};
use quorate_raft::{Membership, Message, RoleName, Term, TransferError};
use quorate_replica::Availability::{self, Draining, Impaired, Serving};
use quorate_replica::Impairment::{
    AwaitingVote, CannotCommit, CatchingUp, DiskFull, DiskSlow, NoLeader, Stalled, Stopping,
};
use quorate_replica::{Body, Members};

use super::admission::little_preallocation;
use super::{
    Journal, Member, PEER_INCARNATION, TIMEOUT_MILLIS, commands, internal, millis, node,
    three_voters,
};

/// The lag that a member reports if it cannot serve at all.
const UNBOUNDED: Duration = Duration::from_nanos(u64::MAX);

/// The lags of two peers that can serve.
const FAST_PEERS: &[(u64, Duration)] = &[(2, Duration::ZERO), (3, Duration::ZERO)];

/// A lag report that the member has sent to a peer.
#[derive(Debug, PartialEq, Eq)]
struct SentLag {
    to: u64,
    lag: Duration,
    wants_reply: bool,
}

impl Member {
    /// Waits for `time` milliseconds, while each peer in `lags` keeps reporting its lag. Returns
    /// each new availability, with the milliseconds until it began.
    fn changes_during(&mut self, time: u64, lags: &[(u64, Duration)]) -> Vec<(u64, Availability)> {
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

    /// Stalls the disk with one unwritten entry. The leader has also committed the next entry, but
    /// does not send it, as if its window for this member were full.
    fn hang_disk(&mut self) {
        self.is_stalled = true;
        let block = commands(PEER_INCARNATION, self.last(), &["a"]);
        self.append_with_commit_index(&block, self.last() + 2);
    }

    /// Ends [`Self::hang_disk`], and delivers the missing entry.
    fn resume_disk(&mut self) {
        self.is_stalled = false;
        self.settle();
        self.commit("b");
    }

    /// Removes all sent messages, and returns the lag reports among them.
    fn lags_sent(&mut self) -> Vec<SentLag> {
        let reports = self.sent(|body| {
            if let Body::Lag { lag, wants_reply } = body { Some((lag, wants_reply)) } else { None }
        });
        reports
            .into_iter()
            .map(|(to, (lag, wants_reply))| SentLag { to, lag, wants_reply })
            .collect()
    }
}

/// Returns a follower that has just started, and whose state machine is busy.
fn replaying_follower() -> Member {
    let mut member = Member::open(three_voters(), MemDisk::new(), Journal::default());
    member.holds_apply_job = true;
    member.follow(2, 1);
    member.append(&internal(EntryKind::NoOp, &[]));
    member
}

#[test]
fn a_hung_disk_drains_the_member_and_each_relapse_doubles_its_recovery() {
    let mut member = Member::follower(three_voters());

    // The time until the member serves again doubles, up to eight election timeouts.
    for recovery in [100, 200, 400, 800, 800] {
        member.hang_disk();
        let changes = member.changes_during(300, FAST_PEERS);
        assert_eq!(changes, [(200, Draining(DiskSlow))]);

        member.resume_disk();
        let changes = member.changes_during(1000, FAST_PEERS);
        assert_eq!(changes, [(recovery, Serving)]);
    }

    // After 60 election timeouts without a fault, the recovery time is back at its initial value.
    member.wait(60 * TIMEOUT_MILLIS);
    member.hang_disk();
    member.changes_during(300, FAST_PEERS);
    member.resume_disk();
    let changes = member.changes_during(1000, FAST_PEERS);
    assert_eq!(changes, [(100, Serving)]);
}

#[test]
fn a_slow_disk_that_delays_no_client_does_not_drain_the_member() {
    // The disk always has a write in progress, but each command is committed and applied at once.
    // Only a write of more than two election timeouts impairs the member, and even then it keeps
    // its clients.
    for (sync_time, expected) in [(60, vec![]), (250, vec![Impaired(DiskSlow)])] {
        let mut member = Member::follower(three_voters());
        member.is_stalled = true;
        member.commit("a");

        let mut changes = Vec::new();
        for _ in 0..10 {
            member.commit("a");
            changes.extend(member.changes_during(sync_time, FAST_PEERS));
            member.sync();
        }

        let states = Vec::from_iter(changes.into_iter().map(|(_, availability)| availability));
        assert_eq!(states, expected);
    }
}

#[test]
fn the_last_replies_of_a_failed_peer_do_not_drain_a_member() {
    let mut member = Member::follower(little_preallocation());
    member.fill_disk(&[]);

    // Member 3 reports for 20 ms and then fails. Member 2 alone is no quorum.
    let changes = member.changes_during(20, FAST_PEERS);
    assert_eq!(changes, []);

    let changes = member.changes_during(300, &FAST_PEERS[..1]);
    assert_eq!(changes, []);
}

#[test]
fn clients_stay_if_the_others_are_overloaded_full_or_too_few() {
    let cases: [&[_]; 4] = [
        // The peers lag almost as much as this member.
        &[(2, millis(190)), (3, millis(190))],
        // The peers cannot serve.
        &[(2, UNBOUNDED), (3, UNBOUNDED)],
        // One peer is no quorum.
        &[(2, Duration::ZERO)],
        // Member 7 is not in the cluster.
        &[(2, Duration::ZERO), (7, Duration::ZERO)],
    ];

    for lags in cases {
        let mut member = Member::follower(three_voters());
        member.hang_disk();

        let changes = member.changes_during(700, lags);
        assert_eq!(changes, [(200, Impaired(DiskSlow))], "{lags:?}");
    }
}

#[test]
fn clients_stay_if_the_others_finish_a_long_command_a_little_earlier() {
    let mut member = replaying_follower();
    member.release_apply_job();

    // All three members are busy with a long job.
    member.holds_apply_job = true;
    member.append(&internal(EntryKind::NoOp, &[]));
    let busy = [(2, millis(300)), (3, millis(300))];
    let changes = member.changes_during(300, &busy);
    assert_eq!(changes, [(200, Impaired(CatchingUp))]);

    // The peers finish less than one election timeout before this member.
    let changes = member.changes_during(90, FAST_PEERS);
    assert_eq!(changes, []);

    member.release_apply_job();
    assert_eq!(member.replica.availability(), Serving);
}

#[test]
fn a_full_member_drains_only_while_the_others_can_serve() {
    let mut member = Member::follower(little_preallocation());
    member.fill_disk(&[]);
    assert_eq!(member.replica.availability(), Impaired(DiskFull));

    let changes = member.changes_during(200, FAST_PEERS);
    assert_eq!(changes, [(100, Draining(DiskFull))]);

    // Now no peer can serve. After three election timeouts, the member keeps its clients again.
    let changes = member.changes_during(500, &[(3, UNBOUNDED)]);
    assert_eq!(changes, [(300, Impaired(DiskFull))]);
}

#[test]
fn a_member_is_behind_if_the_leader_has_committed_entries_that_it_lacks() {
    let mut member = Member::follower(three_voters());

    // The member receives entry 2, but the leader has already committed entry 3.
    member.append_with_commit_index(&commands(PEER_INCARNATION, 1, &["a"]), 3);
    let changes = member.changes_during(300, FAST_PEERS);
    assert_eq!(changes, [(200, Draining(CatchingUp))]);

    member.commit("b");
    let changes = member.changes_during(300, FAST_PEERS);
    assert_eq!(changes, [(100, Serving)]);
}

#[test]
fn a_replaying_member_drains_to_one_peer_and_serves_once_it_has_caught_up() {
    let mut member = replaying_follower();
    assert_eq!(member.replica.availability(), Impaired(CatchingUp));

    // During a replay, a single peer that can serve is enough.
    let changes = member.changes_during(300, &FAST_PEERS[..1]);
    assert_eq!(changes, [(100, Draining(CatchingUp))]);

    member.release_apply_job();
    assert_eq!(member.replica.availability(), Serving);
}

#[test]
fn a_new_member_drains_while_it_waits_for_the_data_although_it_knows_no_peer() {
    let mut member = Member::open(crate::setup([]), MemDisk::new(), Journal::default());
    let changes = member.changes_during(150, &[]);
    assert_eq!(changes, []);

    member.follow(2, 1);
    let changes = member.changes_during(300, &[]);
    assert_eq!(changes, [(100, Draining(CatchingUp))]);

    // In contrast, a restarted voter knows its peers. It drains only after they have reported.
    let changes = replaying_follower().changes_during(300, &[]);
    assert_eq!(changes, []);
}

#[test]
fn a_member_without_a_leader_keeps_its_clients() {
    let mut member = Member::follower(three_voters());
    member.responsive.clear();
    member.time_until(|member| member.replica.raft().leader().is_none());

    // Three election timeouts are longer than an ordinary election.
    let changes = member.changes_during(600, FAST_PEERS);
    assert_eq!(changes, [(300, Impaired(NoLeader))]);

    member.follow(2, 1);
    assert_eq!(member.replica.availability(), Serving);
}

#[test]
fn a_member_without_a_lag_reports_only_if_a_peer_asks() {
    let mut member = Member::follower(three_voters());
    member.commit("a");
    let times = member.times_when(300, |member| !member.lags_sent().is_empty());
    assert_eq!(times, []);

    member.receive(3, Body::Lag { lag: UNBOUNDED, wants_reply: true });
    assert_eq!(member.lags_sent(), [SentLag { to: 3, lag: Duration::ZERO, wants_reply: false }]);
}

#[test]
fn a_lagging_member_reports_to_all_peers_until_it_has_recovered() {
    let mut member = Member::follower(three_voters());
    member.commit("a");
    member.wait(300);

    // The reports begin after half an election timeout, and repeat every 12.5 ms.
    member.hang_disk();
    assert_eq!(member.replica.deadline(), member.now.after(millis(50)));

    let times = member.times_when(80, |member| !member.lags_sent().is_empty());
    assert_eq!(times, [50, 63, 76]);

    member.resume_disk();
    let recovered = |to| SentLag { to, lag: Duration::ZERO, wants_reply: false };
    assert_eq!(member.lags_sent(), [recovered(2), recovered(3)]);
}

#[test]
fn an_impaired_member_takes_over_only_from_an_impaired_leader() {
    let mut member = replaying_follower();

    member.receive(2, Body::Raft(Message::TimeoutNow));
    assert_eq!(member.replica.status().role, RoleName::Follower);

    // The leader reports that it cannot serve either.
    member.report(&[(2, UNBOUNDED)]);
    member.receive(2, Body::Raft(Message::TimeoutNow));
    assert_eq!(member.replica.status().role, RoleName::Candidate);
}

#[test]
fn a_leader_rejects_an_impaired_successor_even_if_it_has_the_longest_log() {
    for (impaired, healthy) in [(2, 3), (3, 2)] {
        let mut member = Member::leader(three_voters());
        member.write("a", &[impaired]);
        member.report(&[(impaired, UNBOUNDED)]);

        let requested = member.replica.transfer(member.now, Some(node(impaired)));
        assert_eq!(requested, Err(TransferError::Impaired));

        let chosen = member.replica.transfer(member.now, None);
        assert_eq!(chosen, Ok(node(healthy)));
    }
}

#[test]
fn a_leader_chooses_an_impaired_successor_as_a_last_resort() {
    let mut member = Member::leader(three_voters());
    member.report(&[(2, UNBOUNDED), (3, UNBOUNDED)]);
    member.replica.impair(Stopping);
    member.settle();
    assert_eq!(member.replica.availability(), Draining(Stopping));

    let chosen = member.replica.transfer(member.now, None);
    assert!(chosen.is_ok(), "{chosen:?}");
}

#[test]
fn a_leader_that_does_not_apply_transfers_to_a_peer_that_does() {
    let mut member = Member::leader(three_voters());

    // A batch of more than 256 commands is applied in a job, which the test holds back.
    member.holds_apply_job = true;
    member.propose(&["a"; 300]).expect("the leader accepts the commands");
    member.acknowledge(&[2, 3]);

    let lags = [(2, UNBOUNDED), (3, Duration::ZERO)];
    let changes = member.changes_during(200, &lags);
    assert_eq!(changes, [(200, Draining(CatchingUp))]);
    assert_eq!(member.replica.raft().transferring(), Some(node(3)));
}

/// Proposals wait during each transfer, so constant attempts would stop all writes.
#[test]
fn a_draining_leader_pauses_between_two_attempts_to_transfer() {
    const PAUSE_MILLIS: u64 = 800;
    let is_transferring = |member: &mut Member| {
        member.report(FAST_PEERS);
        member.replica.raft().transferring().is_some()
    };

    let mut member = Member::leader(three_voters());
    member.holds_apply_job = true;
    member.write("long", &[2, 3]);
    member.time_until(is_transferring).expect("the first attempt begins");
    let first_attempt = member.now;

    // The successor never campaigns.
    member.time_until(|member| !is_transferring(member)).expect("the first attempt ends");
    member.time_until(is_transferring).expect("the second attempt begins");

    assert_eq!(member.now.since(first_attempt), millis(PAUSE_MILLIS));
}

/// A leader that is still replaying its log commits the writes of others, but it cannot answer
/// reads or renew leases.
#[test]
fn a_member_that_is_elected_during_its_replay_transfers_to_a_peer_that_is_up_to_date() {
    let mut member = Member::follower(three_voters());
    member.commit("long");
    let mut member = member.restarted(Journal::default());
    member.holds_apply_job = true;

    member.expire();
    member.grant_votes(&[3], Term::new(2));

    // Member 2, the old leader, is down. Member 3 therefore needs this member for a quorum after
    // the transfer.
    member.responsive = vec![3];
    member.acknowledge(&[3]);

    let changes = member.changes_during(100, &FAST_PEERS[1..]);
    assert_eq!(changes, [(100, Draining(CatchingUp))]);
    assert_eq!(member.replica.raft().transferring(), Some(node(3)));
}

/// The checkpoint has the current term, and the first heartbeat has no commit index. Only the
/// entries in its own log show the member that it is behind.
#[test]
fn a_member_with_unapplied_entries_from_before_its_start_rejects_the_leadership() {
    let mut member = Member::follower(three_voters());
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
    let mut member = replaying_follower();
    member.changes_during(200, FAST_PEERS);

    // The leader fails.
    member.responsive.clear();
    member.replica.disconnected(member.now, node(2));
    member.time_until(|member| member.replica.raft().leader().is_none());

    let is_campaigning = |member: &mut Member| {
        let pre_vote = |body| matches!(body, Body::Raft(Message::PreVote { .. })).then_some(());
        !member.sent(pre_vote).is_empty()
    };
    let delay = member.time_until(is_campaigning).expect("the member campaigns in the end");
    assert!(TIMEOUT_MILLIS <= delay, "it campaigns after {delay} ms");
}

#[test]
fn a_leader_that_cannot_commit_is_impaired_and_keeps_its_clients() {
    let mut member = Member::leader(three_voters());
    member.responsive = vec![2];
    let changes = member.changes_during(300, FAST_PEERS);
    assert_eq!(changes, [], "no entry waits");

    // Member 2 responds to heartbeats, but does not acknowledge this entry.
    member.propose(&["a"]).expect("the leader accepts the command");
    let changes = member.changes_during(700, FAST_PEERS);
    assert_eq!(changes, [(200, Impaired(CannotCommit))]);
    assert_eq!(member.lags_sent(), []);
    assert_eq!(member.replica.raft().transferring(), None);

    member.acknowledge(&[2]);
    assert_eq!(member.replica.availability(), Serving);
}

#[test]
fn a_follower_is_impaired_only_while_the_commit_index_stands_still() {
    let mut member = Member::follower(three_voters());
    let receive = |member: &mut Member, bodies: &[&str], commit_index| {
        let block = commands(PEER_INCARNATION, member.last(), bodies);
        member.append_with_commit_index(&block, commit_index);
    };

    // The uncommitted entries pile up, but the commit index advances every 150 ms.
    for committed in 1..5 {
        receive(&mut member, &["a"; 5], committed);
        assert_eq!(member.replica.availability(), Serving);

        let changes = member.changes_during(150, FAST_PEERS);
        assert_eq!(changes, []);
    }

    // After 50 ms more, the commit index has not advanced for two election timeouts.
    let changes = member.changes_during(500, FAST_PEERS);
    assert_eq!(changes, [(50, Impaired(CannotCommit))]);

    receive(&mut member, &["a"], 5);
    assert_eq!(member.replica.availability(), Serving);

    // The commit index stops again. The leader may be the cause, so the impaired member must still
    // accept the leadership.
    let changes = member.changes_during(200, FAST_PEERS);
    assert_eq!(changes, [(200, Impaired(CannotCommit))]);

    member.receive(2, Body::Raft(Message::TimeoutNow));
    assert_eq!(member.replica.status().role, RoleName::Candidate);
}

#[test]
fn a_member_whose_requests_do_not_reach_the_leader_sends_its_clients_away() {
    let propose: fn(&mut Member) = |member| _ = member.propose(&["a"]);
    let read: fn(&mut Member) = |member| _ = member.replica.read(member.now);

    for request in [propose, read] {
        let mut member = Member::follower(three_voters());

        // The leader keeps sending heartbeats, but never responds to the request.
        request(&mut member);
        member.settle();

        let changes = member.changes_during(400, FAST_PEERS);
        assert_eq!(changes, [(200, Draining(Stalled))]);
    }
}

#[test]
fn impatient_clients_do_not_hide_a_stall() {
    let mut member = Member::follower(three_voters());

    // No single request waits for long, because each client gives up after 30 ms.
    for _ in 0..10 {
        let sequence = member.propose(&["a"]).unwrap();
        member.wait(30);
        member.replica.abandon(sequence);
    }
    assert_eq!(member.replica.availability(), Impaired(Stalled));

    // Once no request waits, the member must serve again. Otherwise it would receive no new
    // requests, and could never learn that the fault has ended.
    let recovery = member.time_until(|member| member.replica.availability() == Serving);
    assert!(recovery.is_some());
}

#[test]
fn a_voter_with_a_new_disk_serves_only_once_its_vote_counts() {
    let old_directory = node(1).in_directory(9);
    let new_directory = node(1);
    let mut member = Member::follower(three_voters());

    // Commits a membership, and returns the availability. The arguments are the roles of member 1,
    // whose old and new data directories have different ids. Members 2 and 3 are always voters.
    let mut commit = |incoming, outgoing: Option<_>, learner: Option<_>| {
        let with_peers = |voter| [voter, node(2), node(3)];
        let mut membership = Membership::of_voters(with_peers(incoming));
        membership.outgoing = outgoing.into_iter().flat_map(with_peers).collect();
        membership.learners = learner.into_iter().collect();

        let members = Members { membership, ..member.replica.members().clone() };
        member.append(&internal(EntryKind::Membership, &members.encode()));
        member.replica.availability()
    };

    let as_learner = commit(old_directory, None, Some(new_directory));
    assert_eq!(as_learner, Impaired(AwaitingVote));

    let in_joint_membership = commit(new_directory, Some(old_directory), None);
    assert_eq!(in_joint_membership, Impaired(AwaitingVote));

    let as_voter = commit(new_directory, None, None);
    assert_eq!(as_voter, Serving);
}

#[test]
fn a_recovered_member_serves_at_once_if_a_peer_is_impaired() {
    let mut member = Member::follower(three_voters());
    member.hang_disk();
    let (_, availability) = member.changes_during(400, FAST_PEERS).pop().unwrap();
    assert_eq!(availability, Draining(DiskSlow));

    member.resume_disk();
    member.report(&[(2, UNBOUNDED)]);
    assert_eq!(member.replica.availability(), Serving);
}
