//! Measures the bytes that three members write per operation, including their snapshots.
//!
//! Each workload has a new cluster. Snapshots that finish during loading do not count.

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
        let before = snapshots_taken(&cluster).await?;
        let begun = Instant::now();
        let mut fewest = 0.0;
        let finished = async {
            while fewest < SNAPSHOTS_MIN {
                if DURATION_MAX < begun.elapsed() {
                    return Err(format!("a member took only {fewest} snapshots in time").into());
                }
                tokio::time::sleep(POLL_PAUSE).await;
                let counts = snapshots_taken(&cluster).await?.into_iter().zip(&before);
                fewest = counts.map(|(now, before)| now - before).fold(f64::INFINITY, f64::min);
            }
            Ok(())
        };
        let figure = measure_until(&cluster, work, CLIENTS, Duration::ZERO, finished).await?;
        let seconds = begun.elapsed().as_secs_f64();
        let cells = format!("{} | {seconds:.1} | {:.0} | {fewest}", work.name(), figure.ops);
        print_at_most(&cells, Some(figure.written_bytes), limit)?;
    }
    Ok(())
}

async fn snapshots_taken(cluster: &Cluster) -> Outcome<Vec<f64>> {
    let mut counts = Vec::new();
    for member in 0..cluster.members.len() {
        let metrics = Metrics::fetch(cluster, member).await?;
        counts.push(metrics.require("quorate_snapshots_taken_total")?);
    }
    Ok(counts)
}
