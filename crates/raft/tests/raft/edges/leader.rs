//! The leader.

use quorate_raft::ReplicationState::{Probing, Replicating, Snapshot};
use quorate_raft::{ChangeError, LeaseConfig, Misbehaviour};

use super::*;
use crate::rig::{entry, target};

impl Solo {
    fn change(&mut self, voters: &[u64], learners: &[u64]) {
        let target = target(voters, learners);
        self.act(|raft, now| raft.change_membership(now, &target)).expect("the change is allowed");
    }

    fn reply_to_heartbeat(&mut self, from: u64, round: u64, sent_at: Instant) {
        self.hear(from, 2, Message::HeartbeatReply { round, sent_at, support: ms(880) });
    }
}

#[test]
fn only_a_reply_to_the_probe_ends_the_probing() {
    let mut solo = Solo::new(disk(members(3, &[]), 3)).elected();
    solo.pull(2, 1);
    solo.accept(2, 1);
    assert_eq!((solo.state_of(2), solo.raft.match_index(node(2))), (Some(Probing), Some(index(1))));
    solo.hear(2, 2, Message::AppendRejected { rejected: index(3), hint: entry(3, 1) });
    assert_eq!(solo.misbehaviour(), Some(Misbehaviour::HintImpossible));
    solo.accept(2, 3);
    assert_eq!(solo.state_of(2), Some(Replicating));
}

#[test]
fn a_rejection_with_a_hint_below_the_match_index_is_stale() {
    for (hint, state) in [(entry(3, 1), Replicating), (entry(4, 2), Probing)] {
        let mut solo = Solo::new(disk(members(3, &[]), 3)).elected().replicated();
        for _ in 0..2 {
            solo.propose(1);
            solo.pull(2, 1);
        }
        solo.hear(2, 2, Message::AppendRejected { rejected: index(5), hint });
        assert_eq!(solo.state_of(2), Some(state));
    }
}

#[test]
fn a_peer_needs_a_snapshot_until_it_acknowledges_more() {
    let mut solo = Solo::new(disk(members(3, &[]), 0)).elected();
    solo.replicate(2);
    solo.raft.compact(entry(1, 2));
    solo.pull(3, 1);
    solo.accept(3, 0);
    assert_eq!(solo.state_of(3), Some(Snapshot));
    solo.accept(3, 1);
    assert_eq!(solo.state_of(3), Some(Replicating), "the peer has the whole log");
}

#[test]
fn a_stalled_peer_is_probed_after_at_least_two_heartbeat_intervals() {
    let config = Config { heartbeat_interval: ms(400), ..config(node(1), 7) };
    let mut solo = Solo::with_config(config, disk(members(3, &[]), 0)).elected().replicated();
    solo.propose(1);
    solo.pull(2, 1);
    for (pause, state) in [(799, Replicating), (1, Probing)] {
        solo.pass(pause);
        solo.reply_to_heartbeat(2, 0, Instant::default());
        assert_eq!(solo.state_of(2), Some(state));
    }
}

#[test]
fn no_heartbeat_carries_a_commit_that_the_next_append_carries() {
    let mut solo = Solo::new(disk(members(2, &[]), 0)).elected().replicated();
    solo.propose(1);
    solo.pull(2, 1);
    solo.propose(1);
    solo.accept(2, 2);
    assert_eq!(solo.messages, []);
    assert_eq!(solo.pull(2, 1).map(|append| append.commit_index), Some(index(2)));
}

#[test]
fn appends_postpone_only_the_heartbeats_that_no_read_waits_for() {
    let mut solo = Solo::new(disk(members(5, &[]), 0)).elected().replicated();
    solo.act(Raft::read);
    solo.reply_to_heartbeat(2, 1, solo.now);
    solo.pass(50);
    solo.propose(1);
    for peer in 2..=5 {
        solo.pull(peer, 1);
        solo.accept(peer, 1);
    }
    solo.pass(50);
    solo.input(Input::Timeout);
    assert_eq!(solo.receivers(), [3, 4, 5]);
}

#[test]
fn a_clock_that_jumps_back_ends_the_lease() {
    let lease = Some(LeaseConfig { duration: ms(800), clock_drift_max: 100 });
    let config = Config { lease, ..config(node(1), 7) };
    let mut solo = Solo::with_config(config, disk(members(3, &[]), 0)).elected().replicated();
    let sent_at = solo.now;
    solo.reply_to_heartbeat(2, 0, sent_at);
    solo.pass(10);
    solo.act(Raft::read);
    assert_eq!(solo.reads.len(), 1);
    solo.now = sent_at;
    solo.act(Raft::read);
    assert_eq!(solo.reads, []);
}

#[test]
fn the_commit_of_an_earlier_entry_does_not_end_a_joint_membership() {
    let mut solo = Solo::new(disk(members(3, &[]), 0)).elected().replicated();
    solo.propose(1);
    solo.change(&[1, 2], &[]);
    solo.pull(2, 1);
    solo.accept(2, 2);
    assert_eq!((solo.raft.commit_index(), solo.raft.membership_index()), (index(2), index(3)));
}

#[test]
fn the_check_of_a_change_returns_its_error_and_appends_nothing() {
    let target = target(&[1, 2, 3], &[4]);
    let check = |solo: &mut Solo| solo.act(|raft, now| raft.can_change_membership(now, &target));

    let mut solo = Solo::new(disk(members(3, &[]), 0));
    assert_eq!(check(&mut solo), Err(ChangeError::NotLeader { leader: None }));

    let mut solo = solo.elected();
    assert_eq!(check(&mut solo), Err(ChangeError::TermNotCommitted));

    let mut solo = solo.replicated();
    let last = solo.raft.last();
    assert_eq!(check(&mut solo), Ok(()));
    assert_eq!(solo.raft.last(), last);
}

#[test]
fn a_silent_removed_peer_is_dropped_unless_it_is_added_again() {
    for is_added in [false, true] {
        let mut solo = Solo::new(disk(members(3, &[4]), 0)).elected().replicated();
        solo.change(&[1, 2, 3], &[]);
        solo.replicate(2);
        if is_added {
            solo.change(&[1, 2, 3], &[4]);
        }
        for (pause, is_peer) in [(999, true), (1, is_added)] {
            solo.pass(pause);
            solo.accept(2, 2);
            assert_eq!(solo.state_of(4).is_some(), is_peer);
        }
    }
}

#[test]
fn a_removed_leader_sends_its_commit_index_even_to_a_busy_peer() {
    let mut solo = Solo::new(disk(members(2, &[]), 0)).elected().replicated();
    solo.change(&[2], &[]);
    solo.pull(2, 1);
    solo.accept(2, 2);
    solo.propose(1);
    solo.pull(2, 1);
    solo.accept(2, 3);
    let expected = Message::Heartbeat {
        commit_index: index(3),
        acknowledged: entry(3, 2),
        round: 0,
        sent_at: solo.now,
    };
    assert!(solo.messages.iter().any(|sent| sent.message == expected), "{:?}", solo.messages);
}

#[test]
fn a_founder_that_appends_during_a_transfer_has_no_overdue_deadline() {
    let restored = Restored { founders: members(3, &[]), ..disk(Membership::default(), 0) };
    let mut solo = Solo::new(restored).elected();
    solo.replicate(2);
    solo.act(|raft, now| raft.transfer(now, Some(node(2)))).expect("member 2 is a voter");
    assert_eq!(solo.messages.last().map(|sent| &sent.message), Some(&Message::TimeoutNow));
    solo.replicate(3);
    solo.pass(100);
    solo.input(Input::Timeout);
    assert!(solo.now < solo.raft.deadline());
}

/// The peer writes the first append alone, and then all others together. Each write outlasts the
/// leader's patience, so the leader probes in between.
#[test]
fn the_window_grows_although_each_write_of_the_peer_outlasts_an_election_timeout() {
    let append_bytes_max = 1 << 20;
    let inflight_bytes_max = 1 << 20;
    let config = Config { append_bytes_max, inflight_bytes_max, ..config(node(1), 7) };
    let config = Config { append_entries_max: 1000, inflight_appends_max: 16, ..config };
    let mut solo = Solo::with_config(config, disk(members(3, &[]), 0)).elected().replicated();
    solo.propose(1000);
    let mut round = || {
        let sent: Vec<Append> = std::iter::from_fn(|| solo.pull(2, 8 << 10)).collect();
        for append in [&sent[0], &sent[sent.len() - 1]] {
            solo.pass(1500);
            solo.reply_to_heartbeat(2, 0, Instant::default());
            assert_eq!(solo.state_of(2), Some(Probing));
            solo.pull(2, 8 << 10);
            solo.accept(2, append.last().value());
        }
        8 * sent[sent.len() - 1].last().since(sent[0].previous.index)
    };
    assert_eq!([round(), round(), round(), round(), round()], [64, 64, 128, 256, 512], "KiB");
}
