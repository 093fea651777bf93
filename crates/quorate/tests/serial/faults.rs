//! Fault tests: members are killed, paused and restarted under load.
//!
//! Sixteen writers, four readers and four counter clients use all three members throughout. No
//! acknowledged write may be lost, no read may be stale, and all members must converge.
//! [`crate::support::history`] describes the check.
//!
//! `QUORATE_FAULT_ROUNDS` (20) sets the number of leader kills. Leadership transfers happen twice
//! as often, and other faults half as often. `--nocapture` shows a summary of each test.

use std::time::{Duration, Instant};

use quorate_client::RangeOptions;
use quorate_cluster::process::WAIT_MAX;
use rustix::process::Signal;
use tokio::task::JoinSet;

use crate::support::history::Outcome;
use crate::support::load;
use crate::support::scenario::{ACKS_BETWEEN, Failovers, Scenario, rounds};

/// Repeatedly kills the leader, waits for the failover, and restarts the member.
#[test]
fn killed_leaders() {
    let mut scenario = Scenario::begin(1);
    let mut failovers = Vec::new();
    for round in 0..rounds(1) {
        let leader = scenario.leader();
        scenario.cluster.members[leader].kill();
        failovers.push(scenario.failover(leader, round));
        scenario.cluster.members[leader].start();
        scenario.cluster.members[leader].wait_until_ready();
        scenario.work(ACKS_BETWEEN);
    }
    scenario.end(&format!("{} leaders killed; {}", failovers.len(), Failovers::of(&failovers)));
    Failovers::of(&failovers).are_in_time();
}

/// Pauses the leader until another is elected. After it resumes, the old leader must not serve
/// queued reads from its stale state.
#[test]
fn paused_leaders() {
    pause_leaders(Scenario::begin(2));
}

/// The same test with leases. The lease expires long before the old leader resumes.
#[test]
fn paused_leaders_with_leases() {
    pause_leaders(Scenario::begin_with(7, &["--lease-duration", "200"]));
}

fn pause_leaders(mut scenario: Scenario) {
    let mut failovers = Vec::new();
    for round in 0..rounds(2) {
        let old = scenario.leader();
        // Connect now, so that later reads queue in the socket of the paused leader.
        let asker = scenario.cluster.members[old].client(WAIT_MAX);
        let ask = |key: String| {
            let (asker, history) = (asker.clone(), scenario.history.clone());
            async move { load::get(&history, &asker, old, &key).await }
        };
        scenario.runtime.block_on(ask("before".into()));
        scenario.cluster.members[old].process().signal(Signal::STOP);
        failovers.push(scenario.failover(old, round));
        // Even these few writes need several election timeouts, because many clients are blocked on
        // the paused member.
        scenario.work(ACKS_BETWEEN / 8);
        let (key, survivor) = (format!("while/{round}"), (old + 1) % 3);
        let write = load::put(&scenario.history, &scenario.clients[survivor], survivor, &key, 1);
        let written = scenario.runtime.block_on(write);
        assert!(matches!(written, Outcome::Acked(_)), "the survivors serve: {written:?}");
        let mut questions = JoinSet::new();
        for _ in 0..8 {
            questions.spawn_on(ask(key.clone()), scenario.runtime.handle());
        }
        // Let the reads reach the socket of the paused leader.
        scenario.runtime.block_on(async { tokio::time::sleep(Duration::from_millis(20)).await });
        scenario.cluster.members[old].process().signal(Signal::CONT);
        let answers = scenario.runtime.block_on(questions.join_all());
        for answer in answers.into_iter().flatten() {
            assert_eq!(answer.map(|(value, _)| value), Some(1), "stale read");
        }
        scenario.work(ACKS_BETWEEN);
    }
    scenario.end(&format!("{} leaders paused; {}", failovers.len(), Failovers::of(&failovers)));
    Failovers::of(&failovers).are_in_time();
}

/// Kills all members at once and restarts them.
#[test]
fn all_killed_at_once() {
    let mut scenario = Scenario::begin(3);
    let mut outages = Vec::new();
    for _ in 0..rounds(2) {
        for member in &mut scenario.cluster.members {
            member.kill();
        }
        let begun = Instant::now();
        scenario.cluster.start_all();
        scenario.runtime.block_on(scenario.history.more_acks(1));
        outages.push(begun.elapsed());
        scenario.work(ACKS_BETWEEN);
    }
    let worst = outages.iter().max().unwrap();
    scenario.end(&format!("{} times all killed; back after {worst:.0?} at worst", outages.len()));
}

/// The cluster keeps serving without a follower, which catches up after its restart.
#[test]
fn killed_followers() {
    let mut scenario = Scenario::begin(4);
    for round in 0..rounds(2) {
        let leader = scenario.leader();
        let follower = (leader + 1 + round % 2) % 3;
        scenario.cluster.members[follower].kill();
        scenario.work(ACKS_BETWEEN);
        let (key, value) = (format!("missed/{round}"), 1);
        let write = load::put(&scenario.history, &scenario.clients[leader], leader, &key, value);
        scenario.runtime.block_on(write);
        let goal = scenario.runtime.block_on(scenario.cluster.members[leader].status()).unwrap();
        scenario.cluster.members[follower].start();
        scenario.cluster.members[follower].wait_until_ready();
        let state = scenario.runtime.block_on(scenario.cluster.members[follower].status()).unwrap();
        assert!(
            state.raft_applied_index >= goal.raft_applied_index,
            "ready, but behind: {} of {}",
            state.raft_applied_index,
            goal.raft_applied_index
        );
        let client = scenario.cluster.members[follower].client(WAIT_MAX);
        let own =
            scenario.runtime.block_on(client.get(key.clone(), RangeOptions::new().serializable()));
        assert_eq!(load::content(&own.unwrap()).remove(&key).map(|(value, _)| value), Some(value));
    }
    scenario.end("followers killed");
}

/// On SIGTERM, as in a rolling upgrade, the leader transfers leadership and shuts down cleanly.
#[test]
fn stopped_leaders() {
    let mut scenario = Scenario::begin(5);
    let mut failovers = Vec::new();
    for round in 0..rounds(2) {
        let leader = scenario.leader();
        let process = scenario.cluster.members[leader].process();
        process.signal(Signal::TERM);
        let stderr = process.stderr.clone();
        failovers.push(scenario.failover(leader, round));
        let status = scenario.cluster.members[leader].ended();
        assert!(status.success(), "unclean shutdown: {}", stderr.text());
        let output = stderr.text();
        assert!(output.contains("transferred the leadership to"), "{output}");
        scenario.cluster.members[leader].start();
        scenario.cluster.members[leader].wait_until_ready();
        scenario.work(ACKS_BETWEEN);
    }
    scenario.end(&format!("{} leaders stopped; {}", failovers.len(), Failovers::of(&failovers)));
}

/// Leadership transfers under load may delay requests, but must not fail them.
#[test]
fn moved_leaders() {
    // A transfer is aborted after an election timeout, so that must suit a busy machine.
    let mut scenario = Scenario::begin_slow(6);
    for _ in 0..2 * rounds(1) {
        let leader = scenario.leader();
        let next = &scenario.cluster.members[(leader + 1) % 3];
        let status = scenario.runtime.block_on(next.status()).expect("the member runs");
        let target = status.header.expect("a response has a header").member_id;
        let member = &scenario.cluster.members[leader];
        let moved = member.client(WAIT_MAX);
        let moved = scenario.runtime.block_on(moved.move_leader(&member.endpoint(), target));
        moved.expect("the next one takes over");
        assert_eq!(scenario.leader(), (leader + 1) % 3);
        scenario.work(ACKS_BETWEEN / 4);
    }
    let summary = scenario.history.summary();
    scenario.end("leadership transferred repeatedly");
    assert_eq!((summary.unknown, summary.unanswered), (0, 0));
    // Ignore the counter keys: their writes also fail when two clients race on a compare-and-set.
    let failed = scenario.history.failed_writes(|key| !load::is_counter(key));
    assert_eq!(failed, Vec::<String>::new());
}

/// Tests that the history checker detects violations.
mod checker {
    use std::panic::catch_unwind;

    use super::{Duration, Instant};
    use crate::support::history::{Action, History, Outcome};

    /// An action with its start and end times.
    type Timed = (u64, u64, Action);

    fn write(begun: u64, ended: u64, value: u64, revision: i64) -> Timed {
        let outcome = Outcome::Acked(revision);
        (begun, ended, Action::Write { key: "k".into(), value, outcome })
    }

    fn read(begun: u64, ended: u64, seen: Option<(u64, i64)>, revision: i64) -> Timed {
        (begun, ended, Action::Read { key: "k".into(), seen, revision })
    }

    /// Returns the checker's message, or an empty string for a valid history.
    fn violation(actions: &[Timed]) -> String {
        let start = Instant::now();
        let at = |time| start + Duration::from_millis(time);
        let history = History::new();
        for (begun, ended, action) in actions {
            history.record_at(0, at(*begun), at(*ended), action.clone());
        }
        let judged = catch_unwind(std::panic::AssertUnwindSafe(|| history.check()));
        judged.map_or_else(|panic| panic.downcast_ref::<String>().unwrap().clone(), |()| "".into())
    }

    #[test]
    fn a_valid_history() {
        let unknown = Action::Write { key: "k".into(), value: 9, outcome: Outcome::Unknown };
        let story = [
            write(0, 10, 1, 2),
            read(5, 15, None, 1),
            (20, 30, unknown),
            write(40, 50, 2, 3),
            // The write of 9 has an unknown outcome, so it may be applied after the later write of
            // 2.
            read(60, 70, Some((9, 4)), 4),
        ];
        assert_eq!(violation(&story), "");
    }

    #[test]
    fn a_lost_write() {
        let story = [write(0, 10, 1, 2), write(20, 30, 2, 3), read(40, 50, Some((1, 2)), 4)];
        assert!(violation(&story).contains("revision 3 is lost"));
        let story = [write(0, 10, 1, 2), read(20, 30, None, 2)];
        assert!(violation(&story).contains("revision 2 is lost"));
    }

    #[test]
    fn a_stale_read() {
        let story = [write(0, 10, 1, 2), write(20, 30, 2, 3), read(40, 50, Some((1, 2)), 2)];
        assert!(violation(&story).contains("but is ordered before it"));
        let story = [write(0, 90, 1, 2), read(10, 20, Some((1, 2)), 2), read(30, 40, None, 1)];
        assert!(violation(&story).contains("but is ordered before it"));
    }

    #[test]
    fn writes_out_of_thin_air() {
        let story = [write(0, 10, 1, 2), read(20, 30, Some((7, 3)), 3)];
        assert!(violation(&story).contains("was never written"));
        let failed = Action::Write { key: "k".into(), value: 7, outcome: Outcome::Failed };
        let story = [(0, 10, failed), read(20, 30, Some((7, 3)), 3)];
        assert!(violation(&story).contains("was never written"));
        let story = [write(0, 10, 1, 2), write(5, 15, 2, 2)];
        assert!(violation(&story).contains("two writes at revision 2"));
    }
}
