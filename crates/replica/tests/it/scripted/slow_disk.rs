//! Tests of a member whose disk is slower than its peers' disks.

use quorate_replica::{Body, Notice, Setup};

use super::{FULL, Member, node, three};

/// Returns a stalled leader whose peers stored one command after `latency` milliseconds.
fn stalled(setup: Setup, latency: u64) -> Member {
    let mut member = Member::leader(setup);
    member.is_stalled = true;
    member.replicate(latency);
    member
}

impl Member {
    fn replicate(&mut self, latency: u64) {
        self.propose(&["a"]).expect("the leader accepts the command");
        // The measurement starts with the poll after the append.
        self.settle();
        self.wait(latency);
        self.acknowledge(&[2, 3]);
    }

    /// Waits for a transfer. Returns the reported latencies of the leader and of its peers.
    fn await_transfer(&mut self) -> Option<(u128, u128)> {
        self.time_until(|member| !member.notices.is_empty())?;
        assert!(self.replica.raft().transferring().is_some());
        let Some(Notice::SlowDisk { own, others }) = self.notices.pop() else {
            panic!("the notice has another kind")
        };
        Some((own.as_millis(), others.as_millis()))
    }
}

#[test]
fn a_disk_is_slow_after_an_election_timeout_and_four_times_the_latency_of_the_peers() {
    assert_eq!(stalled(three(), 5).await_transfer(), Some((100, 5)));
    assert_eq!(stalled(three(), 40).await_transfer(), Some((160, 40)));
}

#[test]
fn a_backlog_lowers_the_threshold() {
    let setup = Setup { proposals_max: 1, ..three() };
    assert_eq!(stalled(setup, 5).await_transfer(), Some((25, 5)));
}

#[test]
fn a_failed_transfer_is_retried_after_eight_election_timeouts() {
    let mut member = stalled(three(), 5);
    member.await_transfer();
    assert_eq!(member.await_transfer(), Some((900, 5)));
}

#[test]
fn the_oldest_unwritten_entry_is_measured_from_its_append() {
    for (is_first_written, expected) in [(false, (100, 5)), (true, (100, 7))] {
        let mut member = stalled(three(), 5);
        member.replicate(7);
        member.wait(30);
        if is_first_written {
            member.sync();
        }
        assert_eq!(member.await_transfer(), Some(expected));
    }
}

#[test]
fn a_leader_stays_if_its_disk_catches_up() {
    let mut member = stalled(three(), 5);
    member.wait(94);
    member.sync();
    assert_eq!(member.await_transfer(), None);
}

#[test]
fn a_leader_stays_if_no_quorum_could_replace_it() {
    let mut member = stalled(three(), 5);
    member.receive(3, FULL);
    member.wait(150);
    assert!(member.notices.is_empty() && member.replica.raft().transferring().is_none());

    let mut member = Member::leader(three());
    member.is_stalled = true;
    member.write("a", &[2]);
    assert_eq!(member.await_transfer(), None, "member 3 is as slow as the leader");
}

#[test]
fn a_follower_with_a_slow_disk_reports_nothing() {
    let mut member = Member::follower(three());
    member.is_stalled = true;
    member.commit("a");
    assert_eq!(member.await_transfer(), None);
}

#[test]
fn a_report_of_unsynced_entries_opens_the_window_but_commits_nothing() {
    let mut member = Member::leader(three());
    let committed = member.replica.raft().commit_index();
    let send_one = |member: &mut Member| {
        member.propose(&["a"]).unwrap();
        member.replica.pull_blocking(member.now, node(2)).unwrap().is_some()
    };
    while send_one(&mut member) {}

    for _ in 0..20 {
        let index = member.replica.raft().last().index;
        member.receive(2, Body::Received { index });
        assert!(send_one(&mut member));
    }
    assert_eq!(member.replica.raft().commit_index(), committed);
}
