//! A test cluster fails the test of a state machine that would diverge, and passes a deterministic
//! one.

use std::collections::{HashMap, HashSet};
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use quorate_node::StateMachine;
use quorate_node::testing::Cluster;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

/// Proposes the numbers below 30 in a test cluster. Ends early if a proposal fails, which happens
/// once a divergence has stopped the members.
async fn exercise<M: StateMachine<Command = u64> + Default>() {
    let cluster = Cluster::start(3, M::default).await;
    let client = cluster.client();
    for number in 0..30 {
        let result = timeout(Duration::from_secs(5), client.propose(number)).await;
        if !matches!(result, Ok(Ok(_))) {
            break;
        }
    }
}

/// Returns the message with which [`exercise`] fails its test.
async fn failure_of<M: StateMachine<Command = u64> + Default>() -> String {
    let outcome = AssertUnwindSafe(exercise::<M>()).catch_unwind().await;
    *outcome.expect_err("the test fails").downcast().expect("the panic has a text")
}

/// Hands out slots. Its snapshot omits the list of free slots, like a slab.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Slots {
    count: u64,
    #[serde(skip)]
    free: Vec<u64>,
}

impl StateMachine for Slots {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, number: u64) -> u64 {
        if number % 3 == 2 {
            self.free.push(self.count);
            return 0;
        }
        self.free.pop().unwrap_or_else(|| {
            self.count += 1;
            self.count
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_that_behaves_differently_after_a_snapshot_fails_the_test() {
    let failure = failure_of::<Slots>().await;
    assert!(failure.contains("restored from a snapshot has a different reply"), "{failure}");
}

/// Stores a value from outside, and never shows it in a reply.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Stamped(u64);

impl StateMachine for Stamped {
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, _: u64) {
        static CLOCK: AtomicU64 = AtomicU64::new(0);
        self.0 = CLOCK.fetch_add(1, Ordering::Relaxed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_that_reads_a_clock_fails_the_test() {
    let failure = failure_of::<Stamped>().await;
    assert!(failure.contains("the members would diverge"), "{failure}");
}

/// A deterministic state whose encoding differs between members.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Groups(HashMap<u64, HashSet<u64>>);

impl StateMachine for Groups {
    type Command = u64;
    type Reply = HashSet<u64>;

    fn apply(&mut self, number: u64) -> HashSet<u64> {
        let group = self.0.entry(number % 4).or_default();
        group.insert(number);
        group.clone()
    }
}

#[tokio::test(start_paused = true)]
async fn equal_states_with_different_encodings_pass() {
    exercise::<Groups>().await;
}

/// Returns its jobs in the order of a hash set.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Jobs(HashSet<u64>);

impl StateMachine for Jobs {
    type Command = u64;
    type Reply = Vec<u64>;

    fn apply(&mut self, number: u64) -> Vec<u64> {
        self.0.insert(number);
        self.0.iter().copied().collect()
    }
}

#[tokio::test(start_paused = true)]
async fn replies_that_differ_only_in_their_order_fail_the_test() {
    let failure = failure_of::<Jobs>().await;
    assert!(failure.contains("different repl"), "{failure}");
}
