//! An exhaustive check of the Raft core within small bounds. See
//! `testing/explore/README.md`.

mod bounds;
mod clock;
mod frontier;
mod history;
mod member;
mod report;
mod search;
mod space;
#[cfg(test)]
mod tests;
mod witness;

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use bounds::{BOUNDS, Bound};
use search::{Failure, Search, Start};
use space::Space;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

const USAGE: &str = "\
Usage: cargo xtask explore [BOUND]...
       cargo xtask explore --mutants [MUTANT]... [--bounds BOUND...]
       cargo xtask explore --mutants --list

Explores all runs of three Raft cores within each bound, or within all bounds. Stops at the first
violation and prints a run that shows it.

With --mutants, plants each bug in a copy of the sources, and fails unless a bound finds it. The
default is every bug that testing/explore/README.md lists as found, with its bound.

Examples:
  cargo xtask explore elections lease
  cargo xtask explore --mutants vote-not-durable --bounds elections

The exit status is 0 only if all bounds pass.

Bounds:
";

fn main() -> io::Result<ExitCode> {
    let names: Vec<String> = std::env::args().skip(1).collect();
    let mut stdout = io::stdout().lock();
    if names.iter().any(|name| ["help", "--help", "-h"].contains(&name.as_str())) {
        write!(stdout, "{USAGE}")?;
        for bound in BOUNDS {
            writeln!(stdout, "  {:<15} {}", bound.name, bound.summary)?;
        }
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(name) = names.iter().find(|name| BOUNDS.iter().all(|bound| bound.name != *name)) {
        writeln!(io::stderr(), "Error: {name:?} is not a bound; --help lists the bounds")?;
        return Ok(ExitCode::from(2));
    }
    // A panic of the core is a finding, and appears in the report.
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if panic.location().is_none_or(|at| !at.file().contains("raft/src")) {
            print_panic(panic);
        }
    }));
    for bound in BOUNDS {
        let is_chosen = names.is_empty() || names.iter().any(|name| name == bound.name);
        if is_chosen && !check(*bound, &mut stdout)? {
            return Ok(ExitCode::FAILURE);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Explores one bound, prints the result, and returns whether the bound passed.
fn check(bound: Bound, stdout: &mut impl Write) -> io::Result<bool> {
    let name = bound.name;
    let began = Instant::now();
    let result = explore(bound);
    match &result {
        Ok(counts) => {
            let seconds = began.elapsed().as_secs_f64();
            writeln!(stdout, "{name}: complete in {seconds:.1} s: {counts}")?;
            writeln!(stdout, "  reached: {:?}", bound.situations)?;
        }
        Err(failure) => writeln!(stdout, "{name}: {}", report::failure(failure))?,
    }
    Ok(result.is_ok())
}

/// Explores one bound with progress reports, and returns the numbers of states.
fn explore(bound: Bound) -> Result<String, Failure> {
    let mut space = Space::new(bound);
    let start = Start::new(&mut space)?;
    let mut search = Search::new(space, start);
    let mut reported = Instant::now();
    search.run(|search, _| {
        if PROGRESS_INTERVAL <= reported.elapsed() {
            reported = Instant::now();
            let counts = report::counts(search);
            let queued = search.frontier.len();
            // Progress is optional, so a closed stream does not end the search.
            _ = writeln!(io::stderr(), "  {}: {counts}; {queued} histories queued", bound.name);
        }
    })?;
    Ok(report::counts(&search))
}
