//! Compares what quorate and etcd need of their host: memory and time to restart with a large
//! store, and processor time and writes while little happens.
//!
//!     QUORATE_TEST_ETCD=/path/to/etcd cargo bench -p quorate-e2e --bench footprint
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `BENCH_KEYS` | 300000 | the keys of the large store, each with a random value of 10 KB |
//! | `BENCH_SECONDS` | 60 | the time of each measurement of a quiet cluster |
//! | `BENCH_ONLY` | both | `large` or `quiet` |

mod support;

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_harness::pki::Pki;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use rustix::fs::{Advice, fadvise};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

use support::fill::Fill;
use support::load::connect;
use support::table::Table;
use support::{
    CLIENT_TLS, Cluster, GIB, MIB, Outcome, Server, key_bytes, noise, number, put, random, range,
    servers,
};

const LARGE_VALUE_BYTES: usize = 10_000;

/// The number of clients that read the large store, and the time for which they do so.
const READERS: usize = 64;
const READ_TIME: Duration = Duration::from_secs(10);

/// The time in which a member finishes its background work, and returns free memory.
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// The load of a small cluster at rest, which renews the leases of a few controllers.
const QUIET_PUTS_PER_SECOND: u32 = 10;
const QUIET_VALUE_BYTES: usize = 400;
const QUIET_KEYS: u64 = 20;

const SECONDS_PER_DAY: f64 = 86_400.0;

fn main() -> Outcome<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run())
}

async fn run() -> Outcome<()> {
    let servers = servers()?;
    let only = std::env::var("BENCH_ONLY").unwrap_or_default();
    let is_wanted = |part: &str| only.is_empty() || only == part;
    let mut table = Table::new(&servers);

    let pki = Arc::new(Pki::new(3));
    CLIENT_TLS.get_or_init(|| pki.root.clone());

    for server in &servers {
        if is_wanted("large") {
            measure_large_store(server, &mut table).await?;
        }
        if is_wanted("quiet") {
            measure_quiet_cluster(server, &pki, &mut table).await?;
        }
    }
    table.print()
}

/// Fills one member, reads from it, and restarts it.
async fn measure_large_store(server: &Server, table: &mut Table) -> Outcome<()> {
    let keys = number("BENCH_KEYS", 300_000)?;
    let mut cluster = Cluster::start_members(server, 1, &[]).await?;
    let mut add = |what: &str, figure: f64| table.add(what, server, &[figure]);

    // etcd keeps thousands of entries in memory. With large transactions, that would be all data.
    let fill = Fill::ascending(keys).with_revision_per_key().with_value_bytes(LARGE_VALUE_BYTES);
    fill.run(&cluster, &[0]).await?;
    sleep(SETTLE_TIME).await;
    add("anonymous memory after the puts, MiB", cluster.anonymous_memory()? as f64 / MIB);
    add("data directory, MiB", cluster.disk()? as f64 / MIB);

    add("random gets per second", read_randomly(&cluster, keys).await?);
    sleep(SETTLE_TIME).await;
    add("anonymous memory after the gets, MiB", cluster.anonymous_memory()? as f64 / MIB);

    add("restart after kill -9, s", cluster.restart().await?.as_secs_f64());

    cluster.kill(0);
    evict_from_page_cache(&cluster.members()[0].data_dir)?;
    add("the same with a cold page cache, s", cluster.restart().await?.as_secs_f64());
    Ok(())
}

/// Returns the number of gets of random keys per second.
async fn read_randomly(cluster: &Cluster, keys: u64) -> Outcome<f64> {
    let begun = Instant::now();
    let mut readers = JoinSet::new();

    for channel in connect(&cluster.urls, READERS).await?.into_iter().cycle().take(READERS) {
        readers.spawn(async move {
            let mut client = KvClient::new(channel);
            let mut gets = 0_u32;
            while begun.elapsed() < READ_TIME {
                client.range(range(key_bytes(random() % keys))).await?;
                gets += 1;
            }
            Outcome::Ok(gets)
        });
    }

    let gets = readers.join_all().await.into_iter().sum::<Outcome<u32>>()?;
    Ok(f64::from(gets) / begun.elapsed().as_secs_f64())
}

/// Removes all files below a directory from the kernel's cache. That needs no privilege.
fn evict_from_page_cache(directory: &Path) -> Outcome<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            evict_from_page_cache(&path)?;
            continue;
        }

        // The kernel evicts only clean pages.
        let file = File::open(path)?;
        file.sync_all()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    Ok(())
}

/// Measures three members under mutual TLS, first without requests and then with a few puts.
async fn measure_quiet_cluster(server: &Server, pki: &Arc<Pki>, table: &mut Table) -> Outcome<()> {
    let time = Duration::from_secs(number("BENCH_SECONDS", 60)?);
    let cluster = Cluster::launch(server, 3, &[], Some(pki)).await?;
    let leader = cluster.leader().await?;
    let mut add = |what: &str, figure: f64| table.add(what, server, &[figure]);

    let members = cluster.urls.len() as f64;
    let seconds = time.as_secs_f64();
    sleep(SETTLE_TIME).await;

    let cpu_before: f64 = cluster.thread_seconds()?.iter().sum();
    let wake_ups_before = cluster.wake_ups()?;
    sleep(time).await;
    let cpu = cluster.thread_seconds()?.iter().sum::<f64>() - cpu_before;

    let counts = cluster.wake_ups()?.into_iter().zip(wake_ups_before);
    let rates: Vec<_> = counts.map(|(now, before)| (now - before) / seconds).collect();
    let of_followers = (rates.iter().sum::<f64>() - rates[leader]) / (members - 1.0);

    add("idle: anonymous memory, MiB", cluster.anonymous_memory()? as f64 / MIB);
    add("idle: CPU ms per second", cpu * 1e3 / seconds / members);
    add("idle: wake-ups per second, follower", of_followers);
    add("idle: wake-ups per second, leader", rates[leader]);

    let written_before = cluster.written_bytes()?;
    put_slowly(&cluster, time).await?;
    let bytes_per_second = (cluster.written_bytes()? - written_before) as f64 / seconds / members;
    add("10 puts per second: GiB written in a day", bytes_per_second * SECONDS_PER_DAY / GIB);
    Ok(())
}

async fn put_slowly(cluster: &Cluster, time: Duration) -> Outcome<()> {
    let mut client = KvClient::new(cluster.lazy(0)?);
    let mut ticks = interval(Duration::from_secs(1) / QUIET_PUTS_PER_SECOND);
    let begun = Instant::now();

    while begun.elapsed() < time {
        ticks.tick().await;
        let value = noise(QUIET_VALUE_BYTES);
        client.put(PutRequest { value, ..put(random() % QUIET_KEYS) }).await?;
    }
    Ok(())
}
