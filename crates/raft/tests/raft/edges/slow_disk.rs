//! A follower with a slow disk reports the entries that it has received, but not synced.

use quorate_raft::ReplicationState::{Probing, Replicating};

use super::*;
use crate::rig::entry;

/// The size of an entry that fills an append. Two such entries fill the window.
const HALF_WINDOW_BYTES: u64 = 1000;

/// Returns a leader of three voters. Both peers have acknowledged entry 1.
fn leader() -> Solo {
    Solo::new(empty_log(voters(3))).elected().replicated()
}

/// Returns a leader whose peer 2 holds entries 2 and 3, a full window, unsynced. Entry 4 waits.
fn leader_with_full_peer() -> Solo {
    let mut solo = leader();
    solo.propose(3);
    for last in [2, 3] {
        assert_eq!(solo.pull_last(node(2), HALF_WINDOW_BYTES), Some(last));
        solo.report_received(node(2), index(last));
    }
    solo
}

impl Solo {
    fn report_received(&mut self, from: NodeId, last: Index) {
        self.act(|raft, now| raft.on_received(now, from, last));
    }

    /// Returns the last index of the next append for a peer, if each entry has `bytes` bytes.
    fn pull_last(&mut self, to: NodeId, bytes: u64) -> Option<u64> {
        self.pull_sized(to, bytes).map(|append| append.last().value())
    }
}

#[test]
fn a_follower_reports_an_entry_from_the_sync_of_its_term_until_the_sync_of_the_entry() {
    let mut solo = Solo::new(empty_log(voters(3))).with_slow_disk();

    solo.receive(node(2), term(2), heartbeat(index(0)));
    solo.receive(node(2), term(2), Message::Append(append(EntryId::ZERO, term(2), 3)));
    assert_eq!(solo.raft.unsynced_index(), None, "the term is not durable");

    solo.sync_oldest_write();
    assert_eq!(solo.raft.unsynced_index(), Some(index(3)));

    solo.sync_oldest_write();
    assert_eq!(solo.raft.unsynced_index(), None, "the entries are durable");
}

#[test]
fn replies_are_held_until_their_term_is_durable() {
    let mut solo = Solo::new(empty_log(voters(3))).with_slow_disk();

    solo.receive(node(2), term(2), heartbeat(index(0)));
    solo.receive(node(2), term(2), heartbeat(index(0)));
    assert_eq!(solo.messages, []);
    assert_eq!(solo.raft.held_count(), 2);

    solo.sync_oldest_write();
    assert_eq!(solo.receivers(), [2, 2]);
    assert_eq!(solo.raft.held_count(), 0);
}

#[test]
fn a_report_commits_nothing() {
    let solo = leader_with_full_peer();

    assert_eq!(solo.raft.match_index(node(2)), Some(index(1)));
    assert_eq!(solo.raft.commit_index(), index(1));
}

#[test]
fn a_peer_learns_that_a_reported_entry_is_committed_before_its_own_sync() {
    let mut solo = leader();
    solo.propose(1);
    solo.pull(node(2));
    solo.replicate(node(3));

    solo.report_received(node(2), index(2));

    assert_eq!(solo.receivers(), [2]);
    assert_eq!(solo.messages[0].message, Message::Commit { last: entry(2, 2) });
}

#[test]
fn reported_bytes_count_towards_the_limit_until_they_are_durable() {
    let mut solo = leader();
    solo.propose(3);
    solo.pull_sized(node(2), HALF_WINDOW_BYTES);

    solo.report_received(node(2), index(2));
    assert_eq!(solo.pull_last(node(2), HALF_WINDOW_BYTES), Some(3));
    assert_eq!(solo.pull_last(node(2), HALF_WINDOW_BYTES), None, "entry 3 is in flight");

    solo.report_received(node(2), index(3));
    assert_eq!(solo.pull_last(node(2), HALF_WINDOW_BYTES), None, "neither entry is durable");

    solo.accept(node(2), index(2));
    assert_eq!(solo.pull_last(node(2), HALF_WINDOW_BYTES), Some(4));
}

/// Each append needs a record in the peer's log, however small its entries are.
#[test]
fn a_peer_may_report_512_windows_of_appends_without_a_sync() {
    let reported_max = 512;
    let config = Config { inflight_appends_max: 1, append_entries_max: 1, ..default_config() };
    let mut solo = Solo::with_config(config, empty_log(voters(3))).elected().replicated();
    solo.propose(2 * reported_max);

    let mut sent_count = 0;
    while let Some(last) = solo.pull_last(node(2), TINY_ENTRY_BYTES) {
        sent_count += 1;
        solo.report_received(node(2), index(last));
    }

    assert_eq!(sent_count, reported_max + 1, "the last append stays in the window");
}

#[test]
fn only_a_report_of_the_whole_probe_ends_the_probing() {
    let mut solo = Solo::new(empty_log(voters(3))).elected();
    solo.propose(1);
    assert_eq!(solo.pull_last(node(2), TINY_ENTRY_BYTES), Some(2));

    solo.report_received(node(2), index(1));
    assert_eq!(solo.state_of(node(2)), Some(Probing));

    solo.report_received(node(2), index(2));
    assert_eq!(solo.state_of(node(2)), Some(Replicating));
}

/// A probe may exceed the limit on bytes. If its report ended the probing, each stall would let the
/// leader send more data that the peer has no space for.
#[test]
fn a_report_does_not_end_the_probing_of_a_peer_that_holds_a_full_window() {
    let stall_ms = 500;
    let mut solo = leader_with_full_peer();
    solo.pass(ms(stall_ms));
    let reply = Message::HeartbeatReply { round: 0, sent_at: Instant::default(), support: ms(0) };
    solo.receive(node(2), term(2), reply);

    assert_eq!(solo.pull_last(node(2), HALF_WINDOW_BYTES), Some(4));

    solo.report_received(node(2), index(4));

    assert_eq!(solo.state_of(node(2)), Some(Probing));
}

/// The peer may have restarted, and lost the entries that it had not synced.
#[test]
fn the_reports_of_an_earlier_connection_do_not_count_towards_the_limit() {
    let mut solo = leader_with_full_peer();

    solo.input(Input::Connected(node(2)));
    assert_eq!(solo.pull_last(node(2), HALF_WINDOW_BYTES), Some(2));

    solo.report_received(node(2), index(2));
    assert_eq!(solo.pull_last(node(2), HALF_WINDOW_BYTES), Some(3));
}

/// An entry that exceeds the window is sent only while the peer has nothing to sync.
#[test]
fn the_report_of_an_empty_probe_does_not_delay_an_oversized_entry() {
    let oversized_bytes = 3 * HALF_WINDOW_BYTES;
    let mut solo = leader();
    solo.input(Input::Connected(node(2)));
    assert_eq!(solo.pull_last(node(2), TINY_ENTRY_BYTES), Some(1), "the probe has no entries");

    solo.report_received(node(2), index(1));
    solo.propose(1);

    assert_eq!(solo.pull_last(node(2), oversized_bytes), Some(2));
}
