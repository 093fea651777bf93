//! Compares the cost of a job behind a million messages with its cost behind a thousand.
//!
//! Each job adds one message and removes one, so a backlog keeps its size. The two clusters take
//! turns. The figures are means of the rounds, so that they include the occasional checkpoint.

use crate::support::{Outcome, print_line};
use crate::topic::{self, Backlog};
use crate::workers::{Figure, Target, measure};

/// The messages are small, so that three members with a million of them fit into one machine.
const MESSAGE_BYTES: usize = 100;

const FEW: usize = 1000;
const MANY: usize = 1_000_000;

/// The states of a backlog, each with its delay. A day outlasts the benchmark.
const STATES: [(&str, u64); 2] = [("waiting", 0), ("delayed", 24 * 60 * 60 * 1000)];

const WORKERS: [usize; 2] = [1, 64];

/// A cost, and the function that selects it.
type Cost = (&'static str, fn(&Figure) -> f64);

const COSTS: [Cost; 5] = [
    ("send, ms", |figure| figure.send_ms),
    ("take, ms", |figure| figure.take_ms),
    ("ack, ms", |figure| figure.ack_ms),
    ("time per job, µs", |figure| 1e6 / figure.jobs_per_second),
    ("CPU per job, µs", |figure| figure.cpu),
];

pub(crate) async fn run(rounds: u64) -> Outcome<()> {
    print_line("The target for each ratio is at most 2.\n")?;
    print_line("| backlog | workers | cost | a thousand | a million | ratio |")?;
    print_line("|---|--:|---|--:|--:|--:|")?;

    for (state, delay_ms) in STATES {
        let backlog = |messages| Backlog { messages, message_bytes: MESSAGE_BYTES, delay_ms };
        let small = topic::start(backlog(FEW)).await?;
        let large = topic::start(backlog(MANY)).await?;

        for workers in WORKERS {
            let mut with_few = Vec::new();
            let mut with_many = Vec::new();
            for _ in 0..rounds {
                with_few.push(measure(Target::Quorate(&small), workers, MESSAGE_BYTES).await?);
                with_many.push(measure(Target::Quorate(&large), workers, MESSAGE_BYTES).await?);
            }

            for (name, cost) in COSTS {
                let few = mean(&with_few, cost);
                let many = mean(&with_many, cost);
                let cells = format!("{few:.2} | {many:.2} | {:.2}", many / few);
                print_line(&format!("| {state} | {workers} | {name} | {cells} |"))?;
            }
        }
    }
    Ok(())
}

fn mean(figures: &[Figure], cost: fn(&Figure) -> f64) -> f64 {
    figures.iter().map(cost).sum::<f64>() / figures.len() as f64
}
