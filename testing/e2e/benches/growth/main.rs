//! Checks that the costs of each feature grow no faster than its work. `docs/benchmarks.md`
//! describes the method, and the folder `rows` has the features.
//!
//!     cargo bench -p quorate-e2e --bench growth
//!     cargo bench -p quorate-e2e --bench growth -- jobs: REST
//!
//! The arguments select the rows whose names contain one of them.
//!
//! - `QUORATE_BINARY`: the binary under test. The default is the binary of this tree.

mod lab;
mod meter;
mod rows;
mod series;
#[path = "../support/mod.rs"]
mod support;
mod verdict;

use std::env;
use std::io::{self, Write};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::series::{Row, Series};
use self::support::{Outcome, print_line};
use self::verdict::{Figure, Round, Work};

/// The larger size, as a multiple of the usual one.
const SCALE: u64 = 10;

/// The number of rounds whose median decides, if the first one exceeds a limit.
const ROUNDS_MAX: usize = 3;

fn main() -> Outcome<()> {
    // Some rows open 10,000 connections.
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;

    // One thread leaves the other processors to the member.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run())
}

async fn run() -> Outcome<()> {
    // Cargo adds the flag `--bench`.
    let texts = Vec::from_iter(env::args().skip(1).filter(|argument| argument != "--bench"));
    let selected = Vec::from_iter(rows::all().into_iter().filter_map(|all| all.select(&texts)));
    if selected.is_empty() {
        return Err("the arguments match no row; use a part of a name, such as 'keys:'".into());
    }

    let costs = "member, s | member, MiB | command, s | command, MiB";
    print_line(&format!("| row | size | repetitions | rounds | limit | {costs} |"))?;
    print_line("|---|--:|--:|--:|--:|--:|--:|--:|--:|")?;

    let mut failed = Vec::new();
    for series in &selected {
        failed.extend(compare(series).await?);
    }

    if !failed.is_empty() {
        return Err(format!("these rows grow too fast: {}", failed.join("; ")).into());
    }
    Ok(())
}

/// Runs a series at both sizes, and prints its rows. Returns the names of those that have failed.
async fn compare(series: &Series) -> Outcome<Vec<String>> {
    let mut results = Vec::from_iter(series.reported_rows().map(Results::new));

    run_round(series, &mut results).await?;
    if let Some(result) = results.iter().find(|result| result.is_excessive()) {
        writeln!(io::stderr(), "repeating the series, because of {}", result.line(series.size))?;
        for _ in 1..ROUNDS_MAX {
            run_round(series, &mut results).await?;
        }
    }

    for result in &results {
        print_line(&result.line(series.size))?;
    }

    let failed = results.iter().filter(|result| result.is_excessive());
    Ok(failed.map(|result| result.row.name.clone()).collect())
}

async fn run_round(series: &Series, results: &mut [Results<'_>]) -> Outcome<()> {
    let usual = series.measure(series.size).await?;
    let large = series.measure(series.size * SCALE).await?;

    for ((result, usual), large) in results.iter_mut().zip(usual).zip(large) {
        result.rounds.push(Round { usual, large });
    }
    Ok(())
}

/// The measurements of one row.
struct Results<'a> {
    row: &'a Row,
    rounds: Vec<Round>,
}

impl<'a> Results<'a> {
    fn new(row: &'a Row) -> Self {
        Self { row, rounds: Vec::new() }
    }

    fn is_excessive(&self) -> bool {
        verdict::figures(&self.rounds).iter().any(|figure| figure.is_excessive(self.row.work))
    }

    /// Returns the row's line in the table.
    fn line(&self, size: u64) -> String {
        let Row { name, work, repetitions, .. } = self.row;
        let repetitions = repetitions.get().unwrap_or(1);
        let rounds = self.rounds.len();
        let limit = work.growth_max().map_or("none".into(), |factor| format!("{factor}×"));

        let figures = verdict::figures(&self.rounds);
        let mut cells = Vec::from_iter(figures.iter().map(|figure| cell(figure, *work)));
        cells.resize(4, String::new());
        format!("| {name} | {size} | {repetitions} | {rounds} | {limit} | {} |", cells.join(" | "))
    }
}

fn cell(figure: &Figure, work: Work) -> String {
    let mark = if figure.is_excessive(work) { " FAILED" } else { "" };
    let digits = if figure.usual < 1.0 { 3 } else { 1 };
    let Figure { usual, large, .. } = figure;
    format!("{usual:.digits$} → {large:.digits$} ({:.1}×){mark}", figure.growth())
}
