//! Tests of a member whose disk is slower than its peers' disks.

use quorate_replica::{Body, Notice, Setup};

use super::{DISK_FULL, Member, node, three_voters};

/// The write latencies that a leader reports when it transfers, in milliseconds.
#[derive(Debug, PartialEq, Eq)]
struct Latencies {
    own: u128,
    others: u128,
}

/// Returns a stalled leader whose peers stored one command after `latency` milliseconds.
fn stalled_leader(setup: Setup, latency: u64) -> Member {
    let mut member = Member::leader(setup);
    member.is_stalled = true;
    member.replicate(latency);
    member
}

impl Member {
    /// Proposes a command, which both peers acknowledge after `latency` milliseconds.
    fn replicate(&mut self, latency: u64) {
        self.propose(&["a"]).expect("the leader accepts the command");
        // The measurement starts with the poll after the append.
        self.settle();
        self.wait(latency);
        self.acknowledge(&[2, 3]);
    }

    /// Waits for a transfer. Returns the reported latencies of the leader and of its peers.
    fn await_transfer(&mut self) -> Option<Latencies> {
        self.time_until(|member| !member.notices.is_empty())?;
        assert!(self.replica.raft().transferring().is_some());

        let Some(Notice::SlowDisk { own, others }) = self.notices.pop() else {
            panic!("the notice has another kind")
        };
        Some(Latencies { own: own.as_millis(), others: others.as_millis() })
    }
}

#[test]
fn a_disk_is_slow_after_an_election_timeout_and_four_times_the_latency_of_the_peers() {
    let latencies = stalled_leader(three_voters(), 5).await_transfer();
    assert_eq!(latencies, Some(Latencies { own: 100, others: 5 }));

    let latencies = stalled_leader(three_voters(), 40).await_transfer();
    assert_eq!(latencies, Some(Latencies { own: 160, others: 40 }));
}

#[test]
fn a_backlog_lowers_the_threshold() {
    // With this limit, one unwritten entry already counts as a backlog. The disk is then slow after
    // a quarter of an election timeout.
    let setup = Setup { proposals_max: 1, ..three_voters() };

    let latencies = stalled_leader(setup, 5).await_transfer();

    assert_eq!(latencies, Some(Latencies { own: 25, others: 5 }));
}

#[test]
fn a_failed_transfer_is_retried_after_eight_election_timeouts() {
    let mut member = stalled_leader(three_voters(), 5);
    member.await_transfer();

    // The write has now waited for 100 ms until the first attempt, and for 800 ms since then.
    let latencies = member.await_transfer();
    assert_eq!(latencies, Some(Latencies { own: 900, others: 5 }));
}

/// Returns a stalled leader with two unwritten entries. Its peers have needed 5 ms for the first
/// and 7 ms for the second, so the reported latency shows which entry the leader measures.
fn leader_with_two_unwritten_entries() -> Member {
    let mut member = stalled_leader(three_voters(), 5);
    member.replicate(7);
    member.wait(30);
    member
}

#[test]
fn the_oldest_unwritten_entry_is_measured() {
    let mut member = leader_with_two_unwritten_entries();

    let latencies = member.await_transfer();
    assert_eq!(latencies, Some(Latencies { own: 100, others: 5 }));
}

#[test]
fn after_a_write_the_next_entry_is_measured_from_its_append() {
    let mut member = leader_with_two_unwritten_entries();

    member.sync();

    let latencies = member.await_transfer();
    assert_eq!(latencies, Some(Latencies { own: 100, others: 7 }));
}

#[test]
fn a_leader_stays_if_its_disk_catches_up() {
    let mut member = stalled_leader(three_voters(), 5);

    // The write completes after 5 + 94 ms, just before an election timeout.
    member.wait(94);
    member.sync();

    let latencies = member.await_transfer();
    assert_eq!(latencies, None);
}

#[test]
fn a_slow_leader_stays_if_one_of_its_two_peers_is_full() {
    let mut member = stalled_leader(three_voters(), 5);

    // Member 3 is fast, but its disk is full.
    member.receive(3, DISK_FULL);
    member.wait(150);

    assert!(member.notices.is_empty());
    assert!(member.replica.raft().transferring().is_none());
}

#[test]
fn a_slow_leader_stays_if_one_of_its_two_peers_is_slow_too() {
    let mut member = Member::leader(three_voters());
    member.is_stalled = true;

    // Member 3 never acknowledges the entry.
    member.write("a", &[2]);

    let latencies = member.await_transfer();
    assert_eq!(latencies, None);
}

#[test]
fn a_follower_with_a_slow_disk_reports_nothing() {
    let mut member = Member::follower(three_voters());

    member.is_stalled = true;
    member.commit("a");

    let latencies = member.await_transfer();
    assert_eq!(latencies, None);
}

#[test]
fn a_report_of_unsynced_entries_opens_the_window_but_commits_nothing() {
    let mut member = Member::leader(three_voters());
    let committed = member.replica.raft().commit_index();
    let send_one = |member: &mut Member| {
        member.propose(&["a"]).unwrap();
        member.replica.pull_blocking(member.now, node(2)).unwrap().is_some()
    };

    // Fill the window of appends in flight to member 2.
    while send_one(&mut member) {}

    for _ in 0..20 {
        let index = member.replica.raft().last().index;
        member.receive(2, Body::Received { index });
        let is_sent = send_one(&mut member);
        assert!(is_sent);
    }
    assert_eq!(member.replica.raft().commit_index(), committed);
}
