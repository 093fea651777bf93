//! Compares the throughput and the CPU time of this binary with those of an older binary.
//!
//! The two clusters run in short pairs of alternating order, so other load affects both equally.

use std::time::Duration;

use crate::Scale;
use crate::report::{print_check, print_header};
use crate::support::fill::Fill;
use crate::support::load::{Figure, KEYS, Work, measure};
use crate::support::statistics::{median, spread};
use crate::support::{Cluster, Outcome, Server, number, print_line};

/// The warm-up time and the measured time of each run.
const RUN: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(1));
const IDLE_POLL: Duration = Duration::from_millis(100);
const IDLE_POLLS_MAX: usize = 50;
/// The CPU time that an idle cluster may use during one poll.
const IDLE_CPU_SECONDS: f64 = 0.025;

pub(crate) async fn run(scale: Scale) -> Outcome<()> {
    let Some(baseline) = std::env::var_os("QUORATE_BENCH_BASELINE") else {
        return print_line("This part is skipped; set QUORATE_BENCH_BASELINE to an older binary.");
    };
    let pairs = number("BENCH_PAIRS", scale.of(5))?;
    let mut clusters = Vec::new();
    for server in [Server::Quorate, Server::Baseline(baseline.into())] {
        let cluster = Cluster::start(&server, &[]).await?;
        Fill::ascending(KEYS).run(&cluster, &[0, 1, 2]).await?;
        wait_until_idle(&cluster).await?;
        clusters.push(cluster);
    }
    print_line(&format!("Ratios are quorate / baseline: median and quartiles of {pairs} pairs."))?;
    print_header("workload | clients | ops/s | baseline ops/s | CPU/op ratio | ops/s ratio")?;
    for clients in [1, 256] {
        for work in [Work::Get, Work::Put, Work::Txn] {
            let mut figures = [Vec::new(), Vec::new()];
            for pair in 0..pairs {
                for side in if pair % 2 == 0 { [0, 1] } else { [1, 0] } {
                    figures[side].push(measure(&clusters[side], work, clients, RUN).await?);
                    wait_until_idle(&clusters[side]).await?;
                }
            }
            report(&format!("{} | {clients}", work.name()), &figures)?;
        }
    }
    Ok(())
}

/// Waits for the background work of a cluster, which would slow down the other cluster's run.
async fn wait_until_idle(cluster: &Cluster) -> Outcome<()> {
    for _ in 0..IDLE_POLLS_MAX {
        let before = cluster.cpu_seconds()?;
        tokio::time::sleep(IDLE_POLL).await;
        if cluster.cpu_seconds()? - before < IDLE_CPU_SECONDS {
            break;
        }
    }
    Ok(())
}

fn report(name: &str, [new, old]: &[Vec<Figure>; 2]) -> Outcome<()> {
    let ratios = |part: fn(&Figure) -> f64| -> Vec<f64> {
        new.iter().zip(old).map(|(new, old)| part(new) / part(old)).collect()
    };
    let cpu = ratios(|figure| figure.cpu);
    let ops = ratios(|figure| figure.ops);
    let [new, old] = [new, old].map(|figures| crate::support::load::median(figures).ops);
    let cells = format!("{name} | {new:.0} | {old:.0} | {} | {}", spread(&cpu), spread(&ops));
    print_check(&cells, "at least 1", Some(median(&ops) >= 1.0))
}
