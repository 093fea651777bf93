//! Measures the end-to-end cost of sessions (docs/using/guarantees.md#safe-retries) for puts to
//! three local members.
//!
//!     cargo bench -p quorate-e2e --bench puts_in_sessions
//!
//! The benchmark measures pairs of short runs, one with sessions and one without, and alternates
//! which comes first. Background load and data growth therefore affect both kinds equally. Each
//! pair yields a ratio, and the output shows the median and quartiles of these ratios.
//! `BENCH_PAIRS` (default 20) sets the number of pairs, and `BENCH_CLIENTS` selects one client
//! count. Snapshots are disabled.

mod support;

use std::time::Duration;

use support::load::{Figure, Work, load, measure};
use support::statistics::spread;
use support::{Cluster, Outcome, Server, number, print_line};

/// The warm-up time and the measured time of each run.
const TURN: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(1));

fn main() -> Outcome<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run())
}

async fn run() -> Outcome<()> {
    let pairs = number("BENCH_PAIRS", 20)?;
    let only = number("BENCH_CLIENTS", 0)?;
    print_line("with sessions / without: the median of the pairs, and the quartiles\n")?;
    print_line("| clients | ops/s | p50 | CPU |\n|---|---|---|---|")?;
    for clients in [1, 256, 1000] {
        if only != 0 && only != clients {
            continue;
        }
        let cluster = Cluster::start(&Server::Quorate, &["--snapshot-log-bytes", NEVER]).await?;
        load(&cluster).await?;
        let clients = usize::try_from(clients)?;
        let mut ratios: [Vec<f64>; 3] = Default::default();
        for pair in 0..pairs {
            let mut order = [Work::Put, Work::SessionPut];
            order.rotate_left(usize::from(pair % 2 == 1));
            let first = measure(&cluster, order[0], clients, TURN).await?;
            let second = measure(&cluster, order[1], clients, TURN).await?;
            let (without, with) =
                if order[0] == Work::Put { (first, second) } else { (second, first) };
            for (ratios, part) in ratios.iter_mut().zip(PARTS) {
                ratios.push(part(&with) / part(&without));
            }
        }
        let columns = ratios.map(|ratios| spread(&ratios)).join(" | ");
        print_line(&format!("| {clients} | {columns} |"))?;
    }
    Ok(())
}

/// A snapshot threshold that this benchmark never reaches.
const NEVER: &str = "1000000000000";

/// The figures to compare.
const PARTS: [fn(&Figure) -> f64; 3] = [|f| f.ops, |f| f.p50, |f| f.cpu];
