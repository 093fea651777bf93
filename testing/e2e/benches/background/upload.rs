//! Measures the time from a put's reply until the continuous backup has that put.
//!
//! If all disks are lost, so are the writes of that time.

use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb::kv_client::KvClient;

use crate::Scale;
use crate::report::{cell, print_at_most, print_header};
use crate::support::metrics::Metrics;
use crate::support::statistics::median;
use crate::support::{Cluster, Outcome, Server, put, random, temporary_directory};

const SAMPLES: u64 = 60;
const DELAY_MAX_SECONDS: f64 = 5.0;
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn run(scale: Scale) -> Outcome<()> {
    let directory = temporary_directory()?;
    let url = std::env::var("BENCH_BACKUP_URL");
    let url = url.unwrap_or_else(|_| directory.path().display().to_string());
    let cluster = Cluster::start(&Server::Quorate, &["--backup-url", &url]).await?;

    // The first delay includes the creation of the archive.
    measure_delay(&cluster).await?;

    // Each put directly follows an upload, so it has the longest wait for the next one.
    let mut delays = Vec::new();
    for _ in 0..scale.of(SAMPLES) {
        let delay = measure_delay(&cluster).await?;
        delays.push(delay.as_secs_f64());
    }

    let cells = format!("{} | {}", delays.len(), cell(Some(median(&delays))));
    let longest = delays.into_iter().reduce(f64::max);
    print_header("uploads | median delay, s | longest delay, s")?;
    print_at_most(&cells, longest, DELAY_MAX_SECONDS)
}

/// Sends a put, and returns the time until the leader reports that the archive has its revision.
async fn measure_delay(cluster: &Cluster) -> Outcome<Duration> {
    let leader = cluster.leader().await?;
    let mut kv = KvClient::new(cluster.lazy(leader)?);

    let reply = kv.put(put(0)).await?.into_inner();
    let revision = reply.header.ok_or("a reply has no header")?.revision;
    let begun = Instant::now();

    while begun.elapsed() < UPLOAD_TIMEOUT {
        // The writes continue, because an idle cluster would hide uploads that wait for a pause.
        kv.put(put(random())).await?;

        let metrics = Metrics::fetch(cluster, leader).await?;
        let uploaded = metrics.find("quorate_backup_revision").unwrap_or(0.0);
        if revision as f64 <= uploaded {
            return Ok(begun.elapsed());
        }
    }
    Err(format!("the archive still lacks revision {revision}; check the leader's log").into())
}
