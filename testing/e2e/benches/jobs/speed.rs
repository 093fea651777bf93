//! Compares the jobs per second with those of NATS JetStream.
//!
//! The servers take turns on the same disk, each time with fresh data.

use crate::contender::Contender;
use crate::nats::{Nats, Syncs};
use crate::support::statistics::{median, spread};
use crate::support::{Outcome, print_line};
use crate::topic::{self, Backlog};
use crate::workers::{Figure, Target, measure};

const MESSAGE_BYTES: usize = 1000;

/// The numbers of workers, each with the lowest ratio to JetStream with a sync for each write.
const TARGETS: [(usize, f64); 2] = [(1, 1.0), (64, 2.0)];

impl Contender {
    async fn run(&self, workers: usize) -> Outcome<Figure> {
        match self {
            Self::Quorate => {
                let cluster = topic::start(Backlog::default()).await?;
                measure(Target::Quorate(&cluster), workers, MESSAGE_BYTES).await
            }
            Self::Nats(program, syncs) => {
                let nats = Nats::start(program, *syncs).await?;
                measure(Target::Nats(&nats), workers, MESSAGE_BYTES).await
            }
        }
    }
}

pub(crate) async fn run(rounds: u64) -> Outcome<()> {
    let contenders = Contender::all()?;

    print_line(
        "| workers | server | jobs/s | p99 ms | send ms | take ms | ack ms | CPU µs | \
         quorate's jobs / these | target |",
    )?;
    print_line("|--:|---|--:|--:|--:|--:|--:|--:|--:|--:|")?;

    for (workers, ratio_min) in TARGETS {
        let mut figures = vec![Vec::new(); contenders.len()];
        for _ in 0..rounds {
            for (contender, figures) in contenders.iter().zip(&mut figures) {
                figures.push(contender.run(workers).await?);
            }
        }

        for (contender, own) in contenders.iter().zip(&figures) {
            let has_target = matches!(contender, Contender::Nats(_, Syncs::Always));
            let target = if has_target { format!("at least {ratio_min}") } else { String::new() };
            let cells = cells(own, &figures[0]);
            print_line(&format!("| {workers} | {} | {cells} | {target} |", contender.name()))?;
        }
    }
    Ok(())
}

/// Formats a server's medians, and the ratios to quorate's figures of the same rounds.
fn cells(own: &[Figure], quorate: &[Figure]) -> String {
    let of = |part: fn(&Figure) -> f64| median(&Vec::from_iter(own.iter().map(part)));
    let pairs = quorate.iter().zip(own);
    let ratios: Vec<_> =
        pairs.map(|(quorate, own)| quorate.jobs_per_second / own.jobs_per_second).collect();

    format!(
        "{:.0} | {:.1} | {:.2} | {:.2} | {:.2} | {:.0} | {}",
        of(|figure| figure.jobs_per_second),
        of(|figure| figure.p99_ms),
        of(|figure| figure.send_ms),
        of(|figure| figure.take_ms),
        of(|figure| figure.ack_ms),
        of(|figure| figure.cpu),
        spread(&ratios),
    )
}
