//! Compares the slowest requests of quorate and etcd under steady loads. Each run includes
//! checkpoints, compactions and a backup.
//!
//!     QUORATE_TEST_ETCD=/path/to/etcd cargo bench -p quorate-e2e --bench steady
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `BENCH_ONLY` | both | `puts` or `gets` |
//! | `BENCH_SECONDS` | 120 | the time of each run |
//! | `BENCH_ROUNDS` | 5 | the runs of each load on each server |
//! | `BENCH_KEYS` | 300000 | the keys for the gets, each with a random value of 10 KB |
//! | `BENCH_STALL_MS` | 100 | the time of a bare sync above which a run is disturbed |
//! | `BENCH_REPEATS` | 2 | the disturbed runs that are repeated, for each load and server |
//! | `QUORATE_BINARY` | this tree's | the binary under test. With it, `--profile dev` suffices |

mod connection;
mod load;
mod run;
#[path = "../support/mod.rs"]
mod support;

use std::collections::BTreeMap;
use std::iter;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use self::load::{Load, Operation};
use self::run::{QUANTILES, Run};
use self::support::statistics::latency_ms;
use self::support::table::Table;
use self::support::{Cluster, Outcome, Server, number, print_line, random, servers};

const PUTS: Load =
    Load { operation: Operation::Put { value_bytes: 5_000 }, keys: 10_000, per_second: 800 };

/// The time in which the members finish the background work that their first data has caused.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The ratio of a run's time to the time in which the highest rate of gets is measured.
const SATURATION_DIVISOR: u32 = 12;

fn main() -> Outcome<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(compare())
}

async fn compare() -> Outcome<()> {
    let servers = servers()?;
    let only = std::env::var("BENCH_ONLY").unwrap_or_default();
    let is_wanted = |part: &str| only.is_empty() || only == part;

    let mut comparison = Comparison {
        time: Duration::from_secs(number("BENCH_SECONDS", 120)?),
        rounds: number("BENCH_ROUNDS", 5)?,
        sync_max: Duration::from_millis(number("BENCH_STALL_MS", 100)?),
        repeats_max: number("BENCH_REPEATS", 2)?,
        discarded: BTreeMap::new(),
        table: Table::new(&servers),
    };

    print_line("The times of each run are p50 / p99 / p99.9 / max.")?;
    if is_wanted("puts") {
        comparison.measure_puts(&servers).await?;
    }
    if is_wanted("gets") {
        comparison.measure_gets(&servers).await?;
    }
    comparison.print()
}

/// The settings and the results.
struct Comparison {
    time: Duration,
    rounds: u64,
    sync_max: Duration,
    repeats_max: u64,
    /// The number of discarded runs for each load and server.
    discarded: BTreeMap<String, u64>,
    table: Table,
}

impl Comparison {
    /// Measures puts on three members. Each run has a new cluster.
    async fn measure_puts(&mut self, servers: &[Server]) -> Outcome<()> {
        let time = self.time;
        for _ in 0..self.rounds {
            for server in servers {
                let measure = async || {
                    let cluster = start_filled(server, 3, PUTS).await?;
                    Run::measure(&cluster, PUTS, time).await
                };
                self.add_run("puts", server, measure).await?;
            }
        }
        Ok(())
    }

    /// Measures gets on one member, whose data far exceeds quorate's cache.
    async fn measure_gets(&mut self, servers: &[Server]) -> Outcome<()> {
        let time = self.time;
        let keys = number("BENCH_KEYS", 300_000)?;
        let gets = Load { operation: Operation::Get, keys, per_second: 2_000 };

        // Without any puts, the checkpoints and the compactions would have no work.
        let puts =
            Load { operation: Operation::Put { value_bytes: 10_000 }, keys, per_second: 100 };

        let mut clusters = Vec::new();
        for server in servers {
            clusters.push(start_filled(server, 1, puts).await?);
        }

        for _ in 0..self.rounds {
            for (server, cluster) in servers.iter().zip(&clusters) {
                let measure = async || {
                    let reading = Run::measure(cluster, gets, time);
                    let (run, _) = tokio::try_join!(reading, puts.run(&cluster.urls, time))?;
                    Ok(run)
                };
                self.add_run("gets", server, measure).await?;

                let end = Instant::now() + time / SATURATION_DIVISOR;
                let random_keys = iter::repeat_with(move || random() % keys);
                let until_end = random_keys.take_while(move |_| Instant::now() < end);
                let rate = Operation::Get.saturate(&cluster.urls[0], until_end).await?;
                self.table.add("gets per second, 64 clients", server, &[rate]);
            }
        }
        Ok(())
    }

    /// Adds one run to the table, and repeats it first if the disk has stalled.
    ///
    /// The server itself may have caused the stall. The repeats are therefore limited, and each
    /// discarded run is printed too.
    async fn add_run(
        &mut self,
        load: &str,
        server: &Server,
        measure: impl AsyncFn() -> Outcome<Run>,
    ) -> Outcome<()> {
        let name = format!("{load} on {}", server.name());
        let discarded = self.discarded.entry(name.clone()).or_default();
        let is_disturbed = |run: &Run| run.syncs.iter().any(|sync| self.sync_max < *sync);

        let mut run = measure().await?;
        while is_disturbed(&run) && *discarded < self.repeats_max {
            print_line(&format!("{name}: {run} (disturbed, and discarded)"))?;
            *discarded += 1;
            run = measure().await?;
        }

        let remark = if is_disturbed(&run) { " (disturbed, but kept)" } else { "" };
        print_line(&format!("{name}: {run}{remark}"))?;
        for (quantile, rank) in QUANTILES {
            let what = format!("{load}: {quantile}, ms");
            self.table.add(&what, server, &[latency_ms(&run.latencies, rank)]);
        }
        Ok(())
    }

    fn print(&self) -> Outcome<()> {
        for (name, count) in &self.discarded {
            print_line(&format!("discarded runs of {name}: {count}"))?;
        }
        self.table.print()
    }
}

/// Starts a cluster, and writes each key of `puts` once.
async fn start_filled(server: &Server, members: usize, puts: Load) -> Outcome<Cluster> {
    let cluster = Cluster::start_members(server, members, &[]).await?;
    puts.operation.saturate(&cluster.urls[0], 0..puts.keys).await?;
    sleep(SETTLE_TIME).await;
    Ok(cluster)
}
