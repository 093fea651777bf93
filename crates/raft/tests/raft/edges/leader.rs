//! The leader.

use quorate_raft::ReplicationState::{Probing, Replicating, Snapshot};
use quorate_raft::{ChangeError, LeaseConfig, Misbehaviour};

use super::*;
use crate::rig::{entry, target};

/// The read round in a leader's heartbeats before its first read.
const NO_ROUND: u64 = 0;

impl Solo {
    fn change(&mut self, voters: &[u64], learners: &[u64]) {
        let target = target(voters, learners);
        self.act(|raft, now| raft.change_membership(now, &target)).expect("the change is allowed");
    }

    /// Delivers a heartbeat reply of term 2, which promises support for 880 ms.
    fn reply_to_heartbeat(&mut self, from: NodeId, round: u64, sent_at: Instant) {
        let reply = Message::HeartbeatReply { round, sent_at, support: ms(880) };
        self.receive(from, term(2), reply);
    }

    /// Delivers a heartbeat reply that only shows that the peer is alive.
    fn report_alive(&mut self, from: NodeId) {
        self.reply_to_heartbeat(from, NO_ROUND, Instant::default());
    }
}

#[test]
fn only_a_reply_to_the_probe_ends_the_probing() {
    let mut solo = Solo::new(log_with_entries(voters(3), 3)).elected();
    solo.pull(node(2));

    // The probe follows entry 3, so an acknowledgement of entry 1 does not answer it.
    solo.accept(node(2), index(1));
    assert_eq!(solo.state_of(node(2)), Some(Probing));
    assert_eq!(solo.raft.match_index(node(2)), Some(index(1)));

    // A rejection whose hint names the rejected entry itself does not answer the probe either. The
    // leader reports it as a protocol violation.
    let rejection = Message::AppendRejected { rejected: index(3), hint: entry(3, 1) };
    solo.receive(node(2), term(2), rejection);
    assert_eq!(solo.misbehaviour(), Some(Misbehaviour::HintImpossible));

    solo.accept(node(2), index(3));
    assert_eq!(solo.state_of(node(2)), Some(Replicating));
}

#[test]
fn a_rejection_with_a_hint_below_the_match_index_is_stale() {
    // The match index of peer 2 is 4. The leader ignores a rejection with the hint 3, but starts
    // probing after a rejection with the hint 4.
    for (hint, state) in [(entry(3, 1), Replicating), (entry(4, 2), Probing)] {
        let mut solo = Solo::new(log_with_entries(voters(3), 3)).elected().replicated();
        for _ in 0..2 {
            solo.propose(1);
            solo.pull(node(2));
        }

        solo.receive(node(2), term(2), Message::AppendRejected { rejected: index(5), hint });

        assert_eq!(solo.state_of(node(2)), Some(state));
    }
}

#[test]
fn a_peer_needs_a_snapshot_until_it_acknowledges_more() {
    let mut solo = Solo::new(empty_log(voters(3))).elected();
    solo.replicate(node(2));
    solo.raft.compact(entry(1, 2));

    // Peer 3 needs the compacted entry 1. An acknowledgement without that entry changes nothing.
    solo.pull(node(3));
    solo.accept(node(3), index(0));
    assert_eq!(solo.state_of(node(3)), Some(Snapshot));

    solo.accept(node(3), index(1));
    assert_eq!(solo.state_of(node(3)), Some(Replicating), "the peer has the whole log");
}

#[test]
fn a_stalled_peer_is_probed_after_at_least_two_heartbeat_intervals() {
    let config = Config { heartbeat_interval: ms(400), ..default_config() };
    let mut solo = Solo::with_config(config, empty_log(voters(3))).elected().replicated();
    solo.propose(1);
    solo.pull(node(2));

    // The first pause ends 1 ms short of two heartbeat intervals, and the second one completes
    // them.
    for (pause, state) in [(2 * 400 - 1, Replicating), (1, Probing)] {
        solo.pass(ms(pause));
        solo.report_alive(node(2));

        assert_eq!(solo.state_of(node(2)), Some(state));
    }
}

#[test]
fn a_commit_index_is_not_sent_separately_if_the_next_append_carries_it() {
    let mut solo = Solo::new(empty_log(voters(2))).elected().replicated();
    solo.propose(1);
    solo.pull(node(2));
    solo.propose(1);

    // The acknowledgement commits entry 2 while entry 3 waits to be sent.
    solo.accept(node(2), index(2));

    assert_eq!(solo.messages, []);
    let next = solo.pull(node(2)).expect("entry 3 waits");
    assert_eq!(next.commit_index, index(2));
}

#[test]
fn appends_postpone_only_the_heartbeats_that_no_read_waits_for() {
    let mut solo = Solo::new(empty_log(voters(5))).elected().replicated();

    // Only peer 2 replies to the first read round, which needs two replies.
    let round = 1;
    solo.act(Raft::read);
    solo.reply_to_heartbeat(node(2), round, solo.now);

    // After half a heartbeat interval, each peer receives an append and shows that it is alive.
    solo.pass(ms(50));
    solo.propose(1);
    for peer in 2..=5 {
        solo.pull(node(peer));
        solo.accept(node(peer), index(1));
    }

    // After the whole interval, only the peers that the round waits for receive a heartbeat.
    solo.pass(ms(50));
    solo.input(Input::Timeout);
    assert_eq!(solo.receivers(), [3, 4, 5]);
}

#[test]
fn a_clock_that_jumps_back_ends_the_lease() {
    let lease = Some(LeaseConfig { duration: ms(800), clock_drift_max: 100 });
    let config = Config { lease, ..default_config() };
    let mut solo = Solo::with_config(config, empty_log(voters(3))).elected().replicated();
    let sent_at = solo.now;
    solo.reply_to_heartbeat(node(2), NO_ROUND, sent_at);

    solo.pass(ms(10));
    solo.act(Raft::read);
    assert_eq!(solo.reads.len(), 1, "the lease confirms the read");

    solo.now = sent_at;
    solo.act(Raft::read);
    assert_eq!(solo.reads, [], "the read needs a round");
}

#[test]
fn the_commit_of_an_earlier_entry_does_not_end_a_joint_membership() {
    let mut solo = Solo::new(empty_log(voters(3))).elected().replicated();

    // Entry 2 is a proposal, and entry 3 is the joint membership.
    solo.propose(1);
    solo.change(&[1, 2], &[]);

    solo.pull(node(2));
    solo.accept(node(2), index(2));

    assert_eq!(solo.raft.commit_index(), index(2));
    assert_eq!(solo.raft.membership_index(), index(3), "no final membership was appended");
}

#[test]
fn the_check_of_a_change_returns_its_error_and_appends_nothing() {
    let target = target(&[1, 2, 3], &[4]);
    let check = |solo: &mut Solo| solo.act(|raft, now| raft.can_change_membership(now, &target));

    let mut solo = Solo::new(empty_log(voters(3)));
    assert_eq!(check(&mut solo), Err(ChangeError::NotLeader { leader: None }));

    let mut solo = solo.elected();
    assert_eq!(check(&mut solo), Err(ChangeError::TermNotCommitted));

    let mut solo = solo.replicated();
    let last = solo.raft.last();
    assert_eq!(check(&mut solo), Ok(()));
    assert_eq!(solo.raft.last(), last);
}

/// Returns a leader that has just committed the removal of learner 4, which never replies.
fn leader_after_removal_of_silent_learner() -> Solo {
    let mut solo = Solo::new(empty_log(voters_and_learners(3, &[4]))).elected().replicated();
    solo.change(&[1, 2, 3], &[]);
    solo.replicate(node(2));
    solo
}

/// Advances the time, and delivers a message from peer 2. Each message makes the leader drop the
/// removed peers that have timed out.
fn pass_and_check_removed_peers(solo: &mut Solo, duration: Duration) {
    solo.pass(duration);
    solo.accept(node(2), index(2));
}

#[test]
fn a_silent_removed_peer_is_dropped_after_an_election_timeout() {
    let mut solo = leader_after_removal_of_silent_learner();

    pass_and_check_removed_peers(&mut solo, default_config().election_timeout_min - ms(1));
    assert!(solo.state_of(node(4)).is_some());

    pass_and_check_removed_peers(&mut solo, ms(1));
    assert_eq!(solo.state_of(node(4)), None);
}

#[test]
fn a_silent_removed_peer_is_kept_if_it_is_added_again() {
    let mut solo = leader_after_removal_of_silent_learner();
    solo.change(&[1, 2, 3], &[4]);

    pass_and_check_removed_peers(&mut solo, default_config().election_timeout_min - ms(1));
    assert!(solo.state_of(node(4)).is_some());

    pass_and_check_removed_peers(&mut solo, ms(1));
    assert!(solo.state_of(node(4)).is_some());
}

#[test]
fn a_removed_leader_sends_its_commit_index_even_to_a_busy_peer() {
    let mut solo = Solo::new(empty_log(voters(2))).elected().replicated();

    // Commit the joint membership. The leader then appends its own removal as entry 3.
    solo.change(&[2], &[]);
    solo.pull(node(2));
    solo.accept(node(2), index(2));

    // Commit the removal while entry 4 is still in flight to the peer.
    solo.propose(1);
    solo.pull(node(2));
    solo.accept(node(2), index(3));

    let expected = Message::Heartbeat {
        commit_index: index(3),
        acknowledged: entry(3, 2),
        round: 0,
        sent_at: solo.now,
    };
    assert!(solo.has_sent(&expected), "{:?}", solo.messages);
}

#[test]
fn a_founder_that_appends_during_a_transfer_has_no_overdue_deadline() {
    let restored = Restored { founders: voters(3), ..empty_log(Membership::default()) };
    let mut solo = Solo::new(restored).elected();

    // The successor has the founding entry, and so the whole log.
    solo.replicate(node(2));
    solo.act(|raft, now| raft.transfer(now, Some(node(2)))).expect("member 2 is a voter");
    assert_eq!(solo.messages.last().map(|sent| &sent.message), Some(&Message::TimeoutNow));

    // The founding ends, and the leader appends an entry that the successor lacks. A heartbeat
    // interval later, `TimeoutNow` would be due again.
    solo.replicate(node(3));
    solo.pass(ms(100));
    solo.input(Input::Timeout);

    assert!(solo.now < solo.raft.deadline());
}

/// The peer writes the first append alone, and then all others together. Each write is so slow that
/// the leader suspects a loss and probes the peer in between.
#[test]
fn the_window_grows_although_each_write_of_the_peer_outlasts_an_election_timeout() {
    const ENTRY_KIB: u64 = 8;
    let config = Config {
        append_bytes_max: 1 << 20,
        append_entries_max: 1000,
        inflight_bytes_max: 1 << 20,
        inflight_appends_max: 16,
        ..default_config()
    };
    let mut solo = Solo::with_config(config, empty_log(voters(3))).elected().replicated();
    solo.propose(1000);
    let write_ms = 1500;

    for expected_kib in [64, 64, 128, 256, 512] {
        // Fill the window.
        let sent: Vec<Append> =
            std::iter::from_fn(|| solo.pull_sized(node(2), ENTRY_KIB << 10)).collect();
        let first = sent.first().unwrap();
        let last = sent.last().unwrap();
        assert_eq!(ENTRY_KIB * last.last().since(first.previous.index), expected_kib);

        // The peer acknowledges the window in two writes.
        for append in [first, last] {
            solo.pass(ms(write_ms));
            solo.report_alive(node(2));
            assert_eq!(solo.state_of(node(2)), Some(Probing));

            solo.pull_sized(node(2), ENTRY_KIB << 10);
            solo.accept(node(2), append.last());
        }
    }
}
