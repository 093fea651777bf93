//! No request needs more memory on more data, unless it also reserves more.
//!
//! The allocator measures the memory, so the test does not depend on the member's own accounts.
//! It covers the whole process. This program must therefore have only one test.
#![cfg(test)]

use std::time::Duration;

use peak_alloc::PeakAlloc;
use quorate_harness::costly::{
    Attacker, Comparison, DataSet, Finding, Meter, Outcome, Price, Results, Rule, Scale, Subject,
};
use quorate_server::{INLINE_BYTES_MAX, INLINE_STEPS_MAX, ThreadWork};
use quorate_servers::Cluster;
use quorate_store::TXN_STEPS_MAX;
use tokio::time::sleep;

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

const SEED: u64 = 1;

/// The size of the smaller requests. The larger ones exceed the limit of a client thread.
const SIZE: usize = INLINE_BYTES_MAX * 5 / 16;

/// A reserved byte may stand for several, because a message is briefly held in several forms.
const RULE: Rule = Rule { name: "bytes at the peak", noise: 32_768.0, price: Price::Bytes(4.0) };

/// The requests whose memory may grow without a reservation, each with its reason.
const EXCEPTIONS: &[&str] = &[
    // The limit on the headers bounds a query, and a thread parses only one at a time.
    "GET /kv: many parameters",
];

/// The time in which the ticks and the redeliveries of a request occur.
const AFTERMATH: Duration = Duration::from_millis(10);

/// The steps of the exempt parts of an entry: one comparison, and one sorted read of all keys.
const EXEMPT_STEPS: u64 = 32 * 4 * Scale::SMALL.keys as u64;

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
async fn no_request_needs_more_memory_without_reserving_more() {
    let (_small_cluster, small) = start(Scale::SMALL).await;
    let (large_cluster, large) = start(Scale::SMALL.grown()).await;
    let comparison = Comparison::new([small, large], vec![RULE]);

    // The load has its own large requests.
    ThreadWork::take();

    let bystander = comparison.of_bystander().await;
    let anonymous = comparison.of_attacker(Attacker::Anonymous, SIZE, "").await;
    let no_role = comparison.of_attacker(Attacker::NoRole, SIZE, "").await;
    let tenant = comparison.of_attacker(Attacker::ManyRanges, SIZE, "").await;

    // These outcomes prove that the requests have reached the costly code.
    assert!(bystander.outcomes.iter().all(|(_, outcome)| *outcome == Outcome::Served));
    assert!(outcome_of(&anonymous, VALID).is_denied());
    assert!(outcome_of(&no_role, VALID).is_denied());
    assert_eq!(*outcome_of(&tenant, VALID), Outcome::Served);
    for name in TOO_COSTLY {
        let outcome = format!("{:?}", outcome_of(&tenant, name));
        assert!(outcome.contains("the transaction needs more than"), "{name}: {outcome}");
    }

    let all = [bystander, anonymous, no_role, tenant];
    assert_only_exceptions(all.into_iter().flat_map(|results| results.findings).collect());
    assert_turns_were_short(&large_cluster).await;
}

/// Starts a member that has the data, with its first large values in a file.
async fn start(scale: Scale) -> (Cluster, Subject<Peak>) {
    let data = DataSet::new(scale, SEED);
    let cluster = Cluster::start_with(1, &["--snapshot-log-bytes=500000"]).await;
    let member = &cluster.members[0];
    data.load(member.channel()).await;
    member.metrics_where("a value file", |page| 0.0 < page.value("quorate_value_files")).await;

    // The memory of a further checkpoint would be attributed to some request.
    let mut cluster = cluster.with_flags(&["--snapshot-log-bytes=1GiB"]);
    cluster.restart_all().await;

    let connector = cluster.members[0].connector();
    (cluster, Subject { data, url: "http://localhost".into(), connector, meter: Peak })
}

/// The meter of the most memory that a request holds. The memory that stays is left to the quota.
struct Peak;

impl Meter for Peak {
    async fn measure(&self, work: impl Future<Output = ()>) -> Vec<f64> {
        ALLOCATOR.reset_peak_usage();
        let before = ALLOCATOR.current_usage();

        work.await;
        sleep(AFTERMATH).await;

        let lasting = before.max(ALLOCATOR.current_usage());
        vec![ALLOCATOR.peak_usage().saturating_sub(lasting) as f64]
    }
}

fn outcome_of<'a>(results: &'a Results, name: &str) -> &'a Outcome {
    let (_, outcome) = results.outcomes.iter().find(|(other, _)| other == name).expect(name);
    outcome
}

/// Also fails if an exception is no longer needed.
fn assert_only_exceptions(mut findings: Vec<Finding>) {
    for exception in EXCEPTIONS {
        let count = findings.len();
        findings.retain(|finding| !finding.case.contains(exception));
        assert!(findings.len() < count, "'{exception}' needs no exception; remove it");
    }

    let lines: Vec<_> = findings.iter().map(Finding::to_string).collect();
    assert!(lines.is_empty(), "these costs grow without their price:\n{}", lines.join("\n"));
}

/// Checks the fixed limits of a client thread, which is that of the test, and of apply.
async fn assert_turns_were_short(cluster: &Cluster) {
    let inline = ThreadWork::take();
    assert!((1..=INLINE_BYTES_MAX).contains(&inline.bytes), "{inline:?}");
    assert!((1..=INLINE_STEPS_MAX).contains(&inline.steps), "{inline:?}");

    let steps = cluster.members[0].metrics().await.value("quorate_store_entry_steps_max");
    assert!(steps <= (TXN_STEPS_MAX + EXEMPT_STEPS) as f64, "an entry has needed {steps} steps");
}
