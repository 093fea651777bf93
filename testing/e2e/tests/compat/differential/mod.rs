//! Differential tests: quorate and a real etcd must send the same response to each request.
//!
//! The comparison covers the gRPC code, the error text and all fields except cluster id, member id
//! and term. [`comparison::Exception`] lists the other exceptions. Each request is sent to one etcd
//! member and one quorate member, and most also to a cluster of three. Its members are used in
//! turn, which also tests forwarding.
//!
//! The tests use the etcd in `QUORATE_TEST_ETCD`, in `target/etcd` or on the path.

pub(crate) mod build;
pub(crate) mod calls;
mod cases;
mod comparison;
mod random;
mod session;
mod streams;
mod summary;
mod target;
mod users;

use std::path::Path;
use std::thread;

use quorate_harness::print_line;
use quorate_harness::programs::require_etcd;

use self::random::Generator;
use self::session::Session;
use self::summary::Summary;

#[tokio::test]
#[ignore = "needs etcd"]
async fn hand_written_requests_match_etcd() {
    let etcd = require_etcd();
    let mut session = Session::start(&etcd, true).await;
    cases::run(&mut session).await;
    let summary = session.finish("The hand-written cases differ.").await;
    print_line(&format!("hand-written requests: {summary}"));
}

/// Only the store evaluates these options, so a cluster would add nothing but time.
#[tokio::test]
#[ignore = "needs etcd"]
async fn all_combinations_of_options_match_etcd() {
    let mut session = Session::start(&require_etcd(), false).await;
    cases::run_combinations(&mut session).await;
    let summary = session.finish("The combinations of options differ.").await;
    print_line(&format!("combinations of options: {summary}"));
}

/// Sends `QUORATE_DIFF_CALLS` random requests in total. `QUORATE_DIFF_JOBS` sessions share them and
/// run in parallel, with consecutive seeds from `QUORATE_DIFF_SEED`. `QUORATE_DIFF_CLUSTERS` limits
/// the number of sessions with a three-member cluster, which needs the most processor time.
#[test]
#[ignore = "needs etcd"]
fn random_requests_match_etcd() {
    let first = number("QUORATE_DIFF_SEED", 1);
    let jobs = number("QUORATE_DIFF_JOBS", 1);
    let calls = number("QUORATE_DIFF_CALLS", 1500).div_ceil(jobs);
    let clusters = number("QUORATE_DIFF_CLUSTERS", jobs);
    let etcd = &require_etcd();
    let summary = thread::scope(|scope| {
        let spawn =
            |seed| scope.spawn(move || run_seed(etcd, seed, calls, seed - first < clusters));
        let jobs: Vec<_> = (first..first + jobs).map(spawn).collect();
        jobs.into_iter().map(|job| job.join().unwrap()).fold(Summary::default(), Summary::merge)
    });
    print_line(&format!("random requests: {summary}"));
}

#[tokio::main(flavor = "current_thread")]
async fn run_seed(etcd: &Path, seed: u64, calls: u64, has_cluster: bool) -> Summary {
    let mut session = Session::start(etcd, has_cluster).await;
    let mut generator = Generator::new(seed);
    while !session.is_over(calls) {
        generator.step(&mut session).await;
    }
    let hint = format!("To repeat this run: QUORATE_DIFF_SEED={seed} QUORATE_DIFF_CALLS={calls}");
    session.finish(&hint).await
}

fn number(variable: &str, default: u64) -> u64 {
    match std::env::var(variable) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{variable} is not a number: {text}")),
        Err(_) => default,
    }
}
