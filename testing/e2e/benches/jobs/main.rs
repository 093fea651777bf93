//! Measures the queue: beside NATS JetStream, and with large backlogs.
//!
//!     cargo bench -p quorate-e2e --bench jobs
//!
//! The data is stored in the target directory, which must be on a real disk.
//!
//! - `BENCH_ONLY`: a comma-separated list of `speed`, `worker`, `backlog` and `bytes`, or all.
//! - `BENCH_ROUNDS` (3): the rounds of each comparison in `speed`, `worker` and `backlog`.
//! - `BENCH_SECONDS` (10): the measured time of each run in `speed` and `backlog`.
//! - `QUORATE_BINARY`: the binary under test. The default is the binary of this tree.
//! - `QUORATE_TEST_NATS`: the binary `nats-server`. Without it, only quorate is measured.

mod backlog;
mod contender;
mod nats;
mod speed;
#[path = "../support/mod.rs"]
mod support;
mod topic;
mod worker;
mod workers;
mod written_bytes;

use support::{Outcome, print_line};

const PARTS: &str = "speed,worker,backlog,bytes";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let only = std::env::var("BENCH_ONLY").ok().filter(|only| !only.is_empty());
    let rounds = support::number("BENCH_ROUNDS", 3)?;

    for part in only.as_deref().unwrap_or(PARTS).split(',').map(str::trim) {
        print_line(&format!("\n## {part}\n"))?;
        match part {
            "speed" => speed::run(rounds).await?,
            "worker" => worker::run(rounds).await?,
            "backlog" => backlog::run(rounds).await?,
            "bytes" => written_bytes::run().await?,
            other => return Err(format!("BENCH_ONLY: '{other}' is unknown; use {PARTS}").into()),
        }
    }
    Ok(())
}
