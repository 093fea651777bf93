//! Measures put latency and driver turns during sorts, a compaction, a backup and a restore.
//!
//! The four jobs start together, and the leader serves all of them. The puts and the sorts continue
//! until the other jobs have finished.

use std::cell::Cell;
use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{CompactionRequest, RangeRequest, SnapshotRequest};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use crate::Scale;
use crate::report::{cell, print_at_most, print_check, print_header, print_row};
use crate::support::fill::Fill;
use crate::support::metrics::Metrics;
use crate::support::paced::{PacedPuts, Samples};
use crate::support::statistics::latency_ms;
use crate::support::{Cluster, Outcome, Server, key_bytes, print_line, range, range_all, servers};

const KEYS: u64 = 1_000_000;
/// The shortest run. At the default rate, 20 samples are above the 99.9th percentile.
const DURATION_MIN_SECONDS: u64 = 20;
/// The time for which the puts run before the jobs start.
const JOB_DELAY: Duration = Duration::from_millis(200);
const JOB_TIMEOUT: Duration = Duration::from_secs(900);
const SORT_RETRY_PAUSE: Duration = Duration::from_millis(100);
const COMPACTION_POLL_PAUSE: Duration = Duration::from_millis(500);
const TURN_MAX_MS: f64 = 20.0;
const LATENCY_RATIO_MAX: f64 = 0.1;

/// The measurements of one server.
struct Run {
    puts: Samples,
    failed_jobs: u64,
    /// The longest driver turns in milliseconds, each with the name of its row.
    turns: Vec<(String, Option<f64>)>,
}

pub(crate) async fn run(scale: Scale) -> Outcome<()> {
    let mut runs = Vec::new();
    for server in servers()? {
        runs.push(measure(&server, scale).await?);
    }
    let quorate = runs.pop().ok_or("quorate was not measured")?;
    report(&quorate, runs.first())
}

async fn measure(server: &Server, scale: Scale) -> Outcome<Run> {
    let keys = scale.of(KEYS);
    let mut cluster = scale.start_cluster(server, 3).await?;
    let (running, stopped) = prepare(&mut cluster, keys).await?;
    let leader = cluster.leader().await?;
    let reply = KvClient::new(cluster.lazy(leader)?).range(range(key_bytes(0))).await?;
    let revision = reply.into_inner().header.ok_or("the response has no header")?.revision;
    print_line(&format!("{}: {keys} keys; n{leader} leads, n{stopped} restores", server.name()))?;
    let mut turns = longest_turns(&cluster, &running, "after loading").await?;

    let puts = PacedPuts::start(running.map(|member| cluster.urls[member].clone()).into(), keys);
    sleep(JOB_DELAY).await;
    cluster.start_again(stopped)?;
    let is_finished = Cell::new(false);
    let single_jobs = async {
        let (compaction, backup, restore, ()) = tokio::join!(
            job("compaction", compact(server, &cluster, leader, revision, keys)),
            job("backup", back_up(cluster.lazy(leader)?)),
            job("restore", wait_for_restore(server, &cluster, stopped)),
            sleep(Duration::from_secs(scale.of(DURATION_MIN_SECONDS))),
        );
        is_finished.set(true);
        Ok(compaction? + backup? + restore?)
    };
    let sorts = job("sorts", sort_until(cluster.lazy(leader)?, &is_finished));
    let failures = tokio::try_join!(single_jobs, sorts)?;
    let puts = puts.finish().await?;

    turns.extend(longest_turns(&cluster, &[0, 1, 2], "at the end").await?);
    Ok(Run { puts, failed_jobs: failures.0 + failures.1, turns })
}

/// Stops a follower and writes every key twice. Returns the running members and the stopped one.
async fn prepare(cluster: &mut Cluster, keys: u64) -> Outcome<([usize; 2], usize)> {
    for member in 0..3 {
        cluster.wait_for_put(&[member]).await?;
    }
    let leader = cluster.leader().await?;
    let follower = (leader + 1) % 3;
    let stopped = (leader + 2) % 3;
    cluster.kill(stopped);
    Fill::ascending(keys).run(cluster, &[leader]).await?;
    Fill::scattered(keys).with_revision_per_key().run(cluster, &[leader]).await?;
    cluster.wait_for_read(follower, JOB_TIMEOUT).await?;
    Ok(([leader, follower], stopped))
}

/// Runs a job and prints its outcome. Returns 1 if it failed, and otherwise 0.
async fn job(name: &str, work: impl Future<Output = Outcome<String>>) -> Outcome<u64> {
    let begun = Instant::now();
    let outcome = timeout(JOB_TIMEOUT, work).await.unwrap_or_else(|error| Err(error.into()));
    let failures = u64::from(outcome.is_err());
    let summary = outcome.unwrap_or_else(|error| format!("FAILED: {error}"));
    print_line(&format!("- {name}, {:.1} s: {summary}", begun.elapsed().as_secs_f64()))?;
    Ok(failures)
}

async fn sort_until(channel: Channel, is_finished: &Cell<bool>) -> Outcome<String> {
    let mut client = KvClient::new(channel);
    let request = RangeRequest {
        limit: 100,
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Mod.into(),
        ..range_all()
    };
    let mut successes = 0;
    let mut failures = 0;
    while !is_finished.get() {
        if client.range(request.clone()).await.is_ok() {
            successes += 1;
        } else {
            failures += 1;
            sleep(SORT_RETRY_PAUSE).await;
        }
    }
    let summary = format!("{successes} succeeded, {failures} failed");
    if failures == 0 { Ok(summary) } else { Err(summary.into()) }
}

/// Compacts, and waits until the member has removed at least `versions` versions. The reply can
/// arrive earlier, because the sorts and the backup pin old versions.
async fn compact(
    server: &Server,
    cluster: &Cluster,
    member: usize,
    revision: i64,
    versions: u64,
) -> Outcome<String> {
    let before = removed_versions(server, cluster, member).await?;
    let request = CompactionRequest { revision, physical: true };
    KvClient::new(cluster.lazy(member)?).compact(request).await?;
    loop {
        let removed = removed_versions(server, cluster, member).await? - before;
        if removed >= versions as f64 {
            return Ok(format!("{revision} revisions, {removed} versions removed"));
        }
        sleep(COMPACTION_POLL_PAUSE).await;
    }
}

async fn back_up(channel: Channel) -> Outcome<String> {
    let mut chunks = MaintenanceClient::new(channel).snapshot(SnapshotRequest {}).await?;
    let mut bytes = 0;
    while let Some(chunk) = chunks.get_mut().message().await? {
        bytes += chunk.blob.len();
    }
    Ok(format!("{:.1} MB", bytes as f64 / 1e6))
}

/// Waits until a member has caught up, and verifies that it used a snapshot.
async fn wait_for_restore(server: &Server, cluster: &Cluster, member: usize) -> Outcome<String> {
    cluster.wait_for_read(member, JOB_TIMEOUT).await?;
    let name = match server {
        Server::Quorate | Server::Baseline(_) => "quorate_snapshots_installed_total",
        Server::Etcd(_) => "etcd_network_snapshot_receive_success",
    };
    let count = Metrics::fetch(cluster, member).await?.find(name).filter(|count| *count > 0.0);
    Ok(format!("{name} is {}", count.ok_or("the member caught up without a snapshot")?))
}

/// Returns a number that increases by one for each version that a compaction removes.
async fn removed_versions(server: &Server, cluster: &Cluster, member: usize) -> Outcome<f64> {
    let metrics = Metrics::fetch(cluster, member).await?;
    match server {
        Server::Quorate | Server::Baseline(_) => {
            // A put adds one revision and one version, so it does not change the difference.
            let revision = metrics.require("etcd_debugging_mvcc_current_revision")?;
            Ok(revision - metrics.require("quorate_store_versions")?)
        }
        Server::Etcd(_) => metrics.require("etcd_debugging_mvcc_db_compaction_keys_total"),
    }
}

async fn longest_turns(
    cluster: &Cluster,
    members: &[usize],
    phase: &str,
) -> Outcome<Vec<(String, Option<f64>)>> {
    let mut turns = Vec::new();
    for member in members {
        let metrics = Metrics::fetch(cluster, *member).await?;
        let seconds = metrics.find("quorate_driver_turn_cpu_seconds_max");
        turns.push((format!("n{member}, {phase}"), seconds.map(|seconds| seconds * 1e3)));
    }
    Ok(turns)
}

fn report(quorate: &Run, etcd: Option<&Run>) -> Outcome<()> {
    print_header("figure | quorate | etcd | ratio")?;
    let counts = |name: &str, count: fn(&Run) -> u64| {
        let etcd = etcd.map_or_else(|| cell(None), |etcd| count(etcd).to_string());
        format!("{name} | {} | {etcd} |", count(quorate))
    };
    print_row(&counts("puts", |run| run.puts.latencies.len() as u64))?;
    let check_zero = |name, count: fn(&Run) -> u64| {
        print_check(&counts(name, count), "0 for quorate", Some(count(quorate) == 0))
    };
    check_zero("failed puts", |run| run.puts.failures)?;
    check_zero("failed jobs", |run| run.failed_jobs)?;
    for (name, per_mille, limit) in [
        ("p50", 500, None),
        ("p99", 990, None),
        ("p99.9", 999, Some(LATENCY_RATIO_MAX)),
        ("max", 1000, None),
    ] {
        let latency = |run: &Run| latency_ms(&run.puts.latencies, per_mille);
        let quorate = latency(quorate);
        let etcd = etcd.map(latency);
        let cells = format!("put {name}, ms | {} | {}", cell(Some(quorate)), cell(etcd));
        let ratio = etcd.map(|etcd| quorate / etcd);
        match limit {
            Some(limit) => print_at_most(&cells, ratio, limit)?,
            None => print_row(&format!("{cells} | {}", cell(ratio)))?,
        }
    }
    print_header("longest driver turn | CPU ms")?;
    quorate.turns.iter().try_for_each(|(name, turn)| print_at_most(name, *turn, TURN_MAX_MS))
}
