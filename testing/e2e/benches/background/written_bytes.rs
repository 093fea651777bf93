//! Measures the bytes that three members write per operation, including their snapshots.
//!
//! Each workload has a new cluster. The measurement begins and ends just after a snapshot, so its
//! snapshots contain the measured operations and not the initial data.

use std::time::{Duration, Instant};

use crate::Scale;
use crate::report::{print_at_most, print_header};
use crate::support::fill::Fill;
use crate::support::load::{KEYS, Work, measure_until};
use crate::support::metrics::snapshots;
use crate::support::{Outcome, Server};

/// The workloads, each with its limit in bytes per operation.
const WORKLOADS: [(Work, f64); 2] = [(Work::Put, 2000.0), (Work::Txn, 2600.0)];
const CLIENTS: usize = 256;
const SNAPSHOTS_MIN: f64 = 4.0;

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
