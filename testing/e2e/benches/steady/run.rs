//! One run: a load, the maintenance of a cluster in production, and a probe of the disk.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};
use std::{fmt, thread};

use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{CompactionRequest, SnapshotRequest};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::load::Load;
use crate::support::metrics::Metrics;
use crate::support::statistics::latency_ms;
use crate::support::{Cluster, Outcome, key_bytes, noise, range, temporary_directory};

const COMPACTION_INTERVAL: Duration = Duration::from_secs(15);

const PROBE_PAUSE: Duration = Duration::from_millis(20);
const PROBE_BYTES: usize = 4096;

/// The reported quantiles, in thousandths.
pub(crate) const QUANTILES: [(&str, usize); 4] =
    [("p50", 500), ("p99", 990), ("p99.9", 999), ("max", 1000)];

/// The measurements of one run.
pub(crate) struct Run {
    /// The sorted latencies of the load.
    pub(crate) latencies: Vec<Duration>,
    /// The sorted times of a bare write and sync.
    pub(crate) syncs: Vec<Duration>,
    backup_time: Duration,
    /// The checkpoints of the first member. etcd does not report any.
    checkpoints: Option<f64>,
}

impl Run {
    pub(crate) async fn measure(cluster: &Cluster, load: Load, time: Duration) -> Outcome<Self> {
        let checkpoints_before = count_checkpoints(cluster).await?;

        let probe = spawn_blocking(move || probe_disk(time));
        let (latencies, backup_time, ()) = tokio::try_join!(
            load.run(&cluster.urls, time),
            back_up(cluster, time / 2),
            compact(cluster, time),
        )?;
        let syncs = probe.await??;

        let counts = checkpoints_before.zip(count_checkpoints(cluster).await?);
        let checkpoints = counts.map(|(before, after)| after - before);
        Ok(Self { latencies, syncs, backup_time, checkpoints })
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (what, times) in [("calls", &self.latencies), ("bare syncs", &self.syncs)] {
            let figures = QUANTILES.map(|(_, rank)| format!("{:.1}", latency_ms(times, rank)));
            write!(f, "{what} {} ms; ", figures.join(" / "))?;
        }
        if let Some(checkpoints) = self.checkpoints {
            write!(f, "{checkpoints} checkpoints; ")?;
        }
        write!(f, "backup {:.1} s", self.backup_time.as_secs_f64())
    }
}

async fn count_checkpoints(cluster: &Cluster) -> Outcome<Option<f64>> {
    Ok(Metrics::fetch(cluster, 0).await?.find("quorate_snapshots_taken_total"))
}

/// Downloads a backup from the leader after `delay`. Returns the duration of the download.
async fn back_up(cluster: &Cluster, delay: Duration) -> Outcome<Duration> {
    sleep(delay).await;
    let mut client = MaintenanceClient::new(cluster.lazy(cluster.leader().await?)?);

    let begun = Instant::now();
    let mut chunks = client.snapshot(SnapshotRequest {}).await?.into_inner();
    while chunks.message().await?.is_some() {}
    Ok(begun.elapsed())
}

/// Compacts to the revision of one interval ago, as Kubernetes does.
async fn compact(cluster: &Cluster, time: Duration) -> Outcome<()> {
    let mut client = KvClient::new(cluster.lazy(0)?);
    let begun = Instant::now();

    while begun.elapsed() + COMPACTION_INTERVAL < time {
        let response = client.range(range(key_bytes(0))).await?.into_inner();
        let revision = response.header.ok_or("the response has no header")?.revision;

        sleep(COMPACTION_INTERVAL).await;
        client.compact(CompactionRequest { revision, physical: false }).await?;
    }
    Ok(())
}

/// Overwrites and syncs one page on the members' disk, again and again. Returns the sorted times.
fn probe_disk(time: Duration) -> Outcome<Vec<Duration>> {
    let directory = temporary_directory()?;
    let file = File::create(directory.path().join("probe"))?;
    let end = Instant::now() + time;

    let mut times = Vec::new();
    while Instant::now() < end {
        let begun = Instant::now();
        file.write_all_at(&noise(PROBE_BYTES), 0)?;
        file.sync_data()?;
        times.push(begun.elapsed());
        thread::sleep(PROBE_PAUSE);
    }

    times.sort_unstable();
    Ok(times)
}
