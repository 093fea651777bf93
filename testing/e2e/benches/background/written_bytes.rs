//! Measures the bytes that three members write per operation, including their snapshots.
//!
//! Each workload has a new cluster. The measurement begins and ends just after a snapshot, so its
//! snapshots contain the measured operations and not the initial data.

use std::time::{Duration, Instant};

use crate::Scale;
use crate::report::{print_at_most, print_header};
use crate::support::fill::Fill;
use crate::support::load::{KEYS, Work, measure_until};
use crate::support::metrics::Metrics;
use crate::support::{Cluster, Outcome, Server};

/// The workloads, each with its limit in bytes per operation.
const WORKLOADS: [(Work, f64); 2] = [(Work::Put, 2000.0), (Work::Txn, 2600.0)];
const CLIENTS: usize = 256;
const SNAPSHOTS_MIN: f64 = 4.0;
const POLL_PAUSE: Duration = Duration::from_millis(250);
const DURATION_MAX: Duration = Duration::from_secs(900);

pub(crate) async fn run(scale: Scale) -> Outcome<()> {
    print_header("workload | seconds | ops/s | fewest snapshots | bytes/op")?;
    for (work, limit) in WORKLOADS {
        let cluster = scale.start_cluster(&Server::Quorate, 3).await?;
        Fill::ascending(scale.of(KEYS)).run(&cluster, &[0, 1, 2]).await?;
        let until = |count| {
            measure_until(&cluster, work, CLIENTS, Duration::ZERO, snapshots(&cluster, count))
        };
        until(1.0).await?;
        let begun = Instant::now();
        let figure = until(SNAPSHOTS_MIN).await?;
        let seconds = begun.elapsed().as_secs_f64();
        let cells = format!("{} | {seconds:.1} | {:.0} | {SNAPSHOTS_MIN}", work.name(), figure.ops);
        print_at_most(&cells, Some(figure.written_bytes), limit)?;
    }
    Ok(())
}

/// Waits until each member has taken `count` more snapshots.
async fn snapshots(cluster: &Cluster, count: f64) -> Outcome<()> {
    let before = snapshots_taken(cluster).await?;
    let begun = Instant::now();
    while begun.elapsed() < DURATION_MAX {
        tokio::time::sleep(POLL_PAUSE).await;
        let taken = snapshots_taken(cluster).await?;
        if taken.iter().zip(&before).all(|(now, before)| count <= now - before) {
            return Ok(());
        }
    }
    Err(format!("a member did not take {count} snapshots in time").into())
}

async fn snapshots_taken(cluster: &Cluster) -> Outcome<Vec<f64>> {
    let mut counts = Vec::new();
    for member in 0..cluster.urls.len() {
        let metrics = Metrics::fetch(cluster, member).await?;
        counts.push(metrics.require("quorate_snapshots_taken_total")?);
    }
    Ok(counts)
}
