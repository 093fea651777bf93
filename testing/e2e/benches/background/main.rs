//! Measures the cost of background work and checkpoints, and compares each figure with its target.
//!
//!     cargo bench -p quorate-e2e --bench background
//!
//! The data is stored in the target directory, which must be on a real disk.
//!
//! - `BENCH_ONLY`: a comma-separated list of `stalls`, `bytes`, `upload`, `restart`, `speed` and
//!   `build`. The default is all six.
//! - `BENCH_SCALE` (1): a factor of at most 1 for sizes and snapshot intervals, for quick trials.
//!   Below 0.2, the member in `stalls` may catch up from the log, which fails its job.
//! - `BENCH_RATE` (1,000): the puts per second in `stalls`.
//! - `BENCH_BACKUP_URL`: the `--backup-url` in `upload`. The default is a temporary directory.
//! - `BENCH_PAIRS` (5): the pairs of runs for each workload in `speed`.
//! - `QUORATE_BINARY`: the binary under test. The default is the binary of this tree.
//! - `QUORATE_TEST_ETCD`: the etcd binary for `stalls`. Without it, only quorate is measured.
//! - `QUORATE_BENCH_BASELINE`: an older binary. Without it, `speed` is skipped.
//! - `QUORATE_BENCH_BASELINE_REV`: an older git revision. Without it, `build` is skipped.

mod cold_build;
mod report;
mod restart;
mod speed;
mod stalls;
#[path = "../support/mod.rs"]
mod support;
mod upload;
mod written_bytes;

use support::{Cluster, Outcome, Server, print_line};

const PARTS: &str = "stalls,bytes,upload,restart,speed,build";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let scale = Scale::from_environment()?;
    let only = std::env::var("BENCH_ONLY").ok().filter(|only| !only.is_empty());
    for part in only.as_deref().unwrap_or(PARTS).split(',').map(str::trim) {
        print_line(&format!("\n## {part}\n"))?;
        match part {
            "stalls" => stalls::run(scale).await?,
            "bytes" => written_bytes::run(scale).await?,
            "upload" => upload::run(scale).await?,
            "restart" => restart::run(scale).await?,
            "speed" => speed::run(scale).await?,
            "build" => cold_build::run()?,
            other => return Err(format!("BENCH_ONLY: '{other}' is unknown; use {PARTS}").into()),
        }
    }
    Ok(())
}

/// The factor by which a trial is smaller than the full benchmark.
#[derive(Clone, Copy)]
struct Scale(f64);

impl Scale {
    fn from_environment() -> Outcome<Self> {
        let text = std::env::var("BENCH_SCALE").unwrap_or_else(|_| "1".into());
        let factor = text.parse().ok().filter(|factor| 0.0 < *factor && *factor <= 1.0);
        let factor = factor.ok_or("BENCH_SCALE is invalid; use a number above 0 and at most 1")?;
        if factor < 1.0 {
            print_line(&format!("This trial has scale {factor}. The targets apply to scale 1."))?;
        }
        Ok(Self(factor))
    }

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the factor is between 0 and 1"
    )]
    fn of(self, size: u64) -> u64 {
        (size as f64 * self.0).ceil() as u64
    }

    /// Starts a cluster with default settings. A trial also scales the snapshot interval.
    async fn start_cluster(self, server: &Server, members: usize) -> Outcome<Cluster> {
        let (flag, default) = match server {
            Server::Quorate | Server::Baseline(_) => ("--snapshot-log-bytes", 64 << 20),
            Server::Etcd(_) => ("--snapshot-count", 100_000),
        };
        let interval = self.of(default).to_string();
        let flags: &[&str] = if self.0 < 1.0 { &[flag, &interval] } else { &[] };
        Cluster::start_members(server, members, flags).await
    }
}
