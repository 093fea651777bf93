//! Measures the restart time and the memory of one member with a large data set.
//!
//! The member is killed directly after loading. Its files remain in the page cache.

use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;

use crate::Scale;
use crate::report::{print_at_most, print_check, print_header, print_row};
use crate::support::fill::Fill;
use crate::support::{Cluster, Outcome, Server, VALUE_BYTES, key_bytes, range_all};

const VALUE_BYTES_TOTAL: u64 = 4_000_000_000;
const RESTART_MAX_SECONDS: f64 = 10.0;
const RESTART_TIMEOUT: Duration = Duration::from_secs(600);
const MEMORY_RATIO_MAX: f64 = 1.5;

pub(crate) async fn run(scale: Scale) -> Outcome<()> {
    let keys = scale.of(VALUE_BYTES_TOTAL / VALUE_BYTES as u64);
    let data_bytes = keys as f64 * (key_bytes(0).len() + VALUE_BYTES) as f64;
    let mut cluster = scale.start_cluster(&Server::Quorate, 1).await?;
    let begun = Instant::now();
    Fill::scattered(keys).run(&cluster, &[0]).await?;
    print_header("figure | value")?;
    print_row(&format!("loading, s | {:.1}", begun.elapsed().as_secs_f64()))?;
    print_row(&format!("data (keys and values), MB | {:.0}", data_bytes / 1e6))?;
    print_memory(&cluster, "before", data_bytes)?;

    cluster.kill(0);
    print_row(&format!("data directory, MB | {:.0}", cluster.disk()? as f64 / 1e6))?;
    let begun = Instant::now();
    cluster.start_again(0)?;
    cluster.wait_for_read(0, RESTART_TIMEOUT).await?;
    let seconds = begun.elapsed().as_secs_f64();
    print_at_most("start to the first linearizable read, s", Some(seconds), RESTART_MAX_SECONDS)?;

    let request = RangeRequest { count_only: true, ..range_all() };
    let count = KvClient::new(cluster.lazy(0)?).range(request).await?.into_inner().count;
    let is_complete = u64::try_from(count)? == keys;
    print_check(&format!("keys | {count}"), &keys.to_string(), Some(is_complete))?;
    print_memory(&cluster, "after", data_bytes)
}

fn print_memory(cluster: &Cluster, phase: &str, data_bytes: f64) -> Outcome<()> {
    for (kind, bytes) in [("resident", cluster.memory()?), ("peak", cluster.memory_peak()?)] {
        let name = format!("{kind} memory {phase} the restart ({} MB) / data", bytes / 1_000_000);
        print_at_most(&name, Some(bytes as f64 / data_bytes), MEMORY_RATIO_MAX)?;
    }
    Ok(())
}
