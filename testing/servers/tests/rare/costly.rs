//! No request takes a long turn on a client thread, or in apply.
//!
//! The tests compare the member's counters with its bounds, so the speed of the host is irrelevant.
//! The member's client thread is the thread of the test.

use std::time::Duration;

use quorate_harness::clients::caller::Caller;
use quorate_harness::costly::{self, Attacker, DataSet, Outcome, Request, Scale, Sender};
use quorate_server::{INLINE_BYTES_MAX, INLINE_STEPS_MAX, ThreadWork};
use quorate_servers::{Cluster, Member};
use quorate_store::TXN_STEPS_MAX;

const SEED: u64 = 1;

/// A size that a client thread decodes itself, in every interface.
const SMALL: usize = 3000;
/// A size above the inline limit. Its transactions also exceed the limit of apply several times.
const LARGE: usize = INLINE_BYTES_MAX * 5 / 4;

/// The steps of the exempt parts of an entry: one comparison, and one sorted read of all keys.
const EXEMPT_STEPS: u64 = 32 * Scale::SMALL.keys as u64;

/// The silence after which a watch or a wait is left. The clock advances only if the member idles.
const IDLE_MAX: Duration = Duration::from_millis(50);

/// A large transaction that is within all limits.
const VALID: &str = "gRPC Txn: deep puts";
/// Large transactions that only the limit of apply rejects.
const TOO_COSTLY: [&str; 4] = [
    "gRPC Txn: compared keys, and a put",
    "gRPC Txn: compared stored values, and a put",
    "gRPC Transact: compared keys, and a send",
    "gRPC Transact: compared stored values, and a send",
];

#[tokio::test(start_paused = true)]
async fn a_caller_without_a_login_takes_no_long_turn() {
    attack(Attacker::Anonymous).await.assert_rejected(VALID, "user name is empty");
}

#[tokio::test(start_paused = true)]
async fn a_user_without_a_role_takes_no_long_turn() {
    attack(Attacker::NoRole).await.assert_rejected(VALID, "permission denied");
}

#[tokio::test(start_paused = true)]
async fn a_user_with_one_prefix_takes_no_long_turn() {
    attack(Attacker::OnePrefix).await.assert_limited_only_by_work();
}

#[tokio::test(start_paused = true)]
async fn a_user_with_many_ranges_takes_no_long_turn() {
    attack(Attacker::ManyRanges).await.assert_limited_only_by_work();
}

/// Sends all costly requests, and checks the counters after each one.
async fn attack(attacker: Attacker) -> Calls {
    let data = DataSet::new(Scale::SMALL, SEED);
    let cluster = start_with_value_files(&data).await;
    let member = &cluster.members[0];

    let caller = attacker.login(&Caller::new(member.channel())).await;
    let sender = Sender::new("http://localhost", member.connector(), &caller, IDLE_MAX);

    let mut calls = Vec::new();
    for request in costly::requests(&data, &[SMALL, LARGE]) {
        let outcome = sender.send(&request).await;

        let inline = ThreadWork::take();
        let is_short = inline.bytes <= INLINE_BYTES_MAX && inline.steps <= INLINE_STEPS_MAX;
        assert!(is_short, "{request} has blocked the client thread with {inline:?}");

        // A scrape is slow, and the gauge keeps its maximum. The last check covers the rest.
        if request.name.contains(", and a ") && outcome == Outcome::Served {
            assert_entries_bounded(member, &request.to_string()).await;
        }

        calls.push(Call { request, outcome, inline });
    }

    assert_entries_bounded(member, "the last request").await;
    Calls(calls)
}

/// Starts a member that has the data, with its first large values in a file.
async fn start_with_value_files(data: &DataSet) -> Cluster {
    let cluster = Cluster::start_with(1, &["--snapshot-log-bytes=500000"]).await;
    let member = &cluster.members[0];
    data.load(member.channel()).await;
    member.metrics_where("a value file", |page| 0.0 < page.value("quorate_value_files")).await;

    // Further checkpoints would only slow the test.
    let mut cluster = cluster.with_flags(&["--snapshot-log-bytes=64MiB"]);
    cluster.restart_all().await;
    cluster
}

async fn assert_entries_bounded(member: &Member, request: &str) {
    let steps = member.metrics().await.value("quorate_store_entry_steps_max");
    let steps_max = (TXN_STEPS_MAX + EXEMPT_STEPS) as f64;
    assert!(steps <= steps_max, "an entry has needed {steps} steps, up to {request}");
}

struct Call {
    request: Request,
    outcome: Outcome,
    /// The largest work on the client thread during the call.
    inline: ThreadWork,
}

/// The calls of an attack. Their checks prove that the requests have reached the costly code.
struct Calls(Vec<Call>);

impl Calls {
    fn assert_limited_only_by_work(&self) {
        assert_eq!(*self.outcome_of_large(VALID), Outcome::Served);
        for name in TOO_COSTLY {
            self.assert_rejected(name, "the transaction needs more than");
        }

        // A counter that never changes would be below every bound.
        assert!(self.0.iter().any(|call| call.inline.bytes > 0));
        assert!(self.0.iter().any(|call| call.inline.steps > 0));
    }

    fn assert_rejected(&self, name: &str, reason: &str) {
        let outcome = self.outcome_of_large(name);
        let is_rejected = matches!(outcome, Outcome::Rejected(text) if text.contains(reason));
        assert!(is_rejected, "{name}: {outcome:?}");
    }

    fn outcome_of_large(&self, name: &str) -> &Outcome {
        let is_wanted = |call: &&Call| call.request.name == name && call.request.size == LARGE;
        &self.0.iter().find(is_wanted).expect(name).outcome
    }
}
