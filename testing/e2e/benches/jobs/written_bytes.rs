//! Compares the bytes that three members write for each put, with and without a backlog.
//!
//! A measurement begins and ends just after a checkpoint, so it excludes the first write of the
//! backlog. The puts per checkpoint show whether a backlog only makes checkpoints less frequent.

use std::time::{Duration, Instant};

use crate::support::fill::Fill;
use crate::support::load::{KEYS, Work, measure_until};
use crate::support::metrics::{snapshots, snapshots_taken};
use crate::support::{Outcome, print_line};
use crate::topic::{self, Backlog};

/// A backlog of 500 MB.
const BACKLOG: Backlog = Backlog { messages: 500_000, message_bytes: 1000, delay_ms: 0 };

const CLIENTS: usize = 256;

/// The number of checkpoints that each member takes during a measurement.
const CHECKPOINTS_MIN: f64 = 4.0;

/// The result of one measurement.
struct Written {
    bytes_per_put: f64,
    puts_per_second: f64,
    /// The mean over the members.
    checkpoints: f64,
    puts_per_checkpoint: f64,
}

pub(crate) async fn run() -> Outcome<()> {
    let without = measure(Backlog::default()).await?;
    let with = measure(BACKLOG).await?;

    print_line("The target for the ratio of the bytes is at most 2.\n")?;
    print_line("| figure | no backlog | 500 MB | ratio |\n|---|--:|--:|--:|")?;
    for (name, without, with) in [
        ("bytes written per put", without.bytes_per_put, with.bytes_per_put),
        ("puts per second", without.puts_per_second, with.puts_per_second),
        ("checkpoints of a member", without.checkpoints, with.checkpoints),
        ("puts per checkpoint", without.puts_per_checkpoint, with.puts_per_checkpoint),
    ] {
        print_line(&format!("| {name} | {without:.1} | {with:.1} | {:.2} |", with / without))?;
    }
    Ok(())
}

async fn measure(backlog: Backlog) -> Outcome<Written> {
    let cluster = topic::start(backlog).await?;
    Fill::ascending(KEYS).run(&cluster, &[0, 1, 2]).await?;
    let until = |count| {
        measure_until(&cluster, Work::Put, CLIENTS, Duration::ZERO, snapshots(&cluster, count))
    };

    // The first checkpoint may have begun before the end of the backlog.
    until(2.0).await?;

    let before = snapshots_taken(&cluster).await?;
    let begun = Instant::now();
    let figure = until(CHECKPOINTS_MIN).await?;
    let puts = figure.ops * begun.elapsed().as_secs_f64();
    let after = snapshots_taken(&cluster).await?;

    let taken = after.iter().sum::<f64>() - before.iter().sum::<f64>();
    let checkpoints = taken / after.len() as f64;
    Ok(Written {
        bytes_per_put: figure.written_bytes,
        puts_per_second: figure.ops,
        checkpoints,
        puts_per_checkpoint: puts / checkpoints,
    })
}
