//! The development commands of `cargo xtask`, which [`USAGE`] lists.

mod ci;
mod docs;
mod explore;
mod faults;
mod features;
mod fuzz;
mod mutants;
mod playground;
mod tidy;

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

const USAGE: &str = "\
Usage: cargo xtask <COMMAND>

Commands:
  ci       the lints: fmt, clippy, doc, tidy, features and package; stops at the first failure
  tidy     checks layers, determinism, dependencies and links
  features checks that the tests reuse the build, and the libraries as their users build them
  site     checks the links, and builds the documentation site in target/site/html; needs mdbook
  pictures renews the screenshots in docs/images; needs Chromium
  explore  checks all runs of the Raft core within small bounds; see --help
  faults   injects faults into real members under load, and checks the history; see --help
  fuzz     searches for inputs that break a decoder; see --help
  mutants  plants known bugs in a copy and checks that each is caught; see --help
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let result = match arguments[..] {
        ["ci"] => ci::run(&root()),
        ["tidy"] => tidy::run(&root()),
        ["features"] => features::run(&root()),
        ["site"] => docs::site::run(&root()),
        ["pictures"] => docs::pictures::run(&root()),
        ["faults", ref rest @ ..] => faults::run(&root(), rest),
        ["explore", ref rest @ ..] => explore::run(&root(), rest),
        ["fuzz", "help" | "--help" | "-h"] => print(fuzz::USAGE),
        ["fuzz", ref rest @ ..] => fuzz::run(&root(), rest),
        ["mutants", "help" | "--help" | "-h"] => print(mutants::USAGE),
        ["mutants", ref rest @ ..] => mutants::run(&root(), rest),
        ["playground", ref rest @ ..] => playground::run(&root(), rest),
        ["help" | "--help" | "-h"] => print(USAGE),
        [] | [..] => {
            drop(write!(std::io::stderr().lock(), "{USAGE}"));
            return ExitCode::from(2);
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // If standard error is closed, the exit status still reports the failure.
            drop(writeln!(std::io::stderr().lock(), "Error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Returns the root of the repository.
fn root() -> PathBuf {
    let package = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    package.parent().map_or(package.clone(), PathBuf::from)
}

/// Returns a command for the cargo that started this program, which may differ from the one on the
/// path.
fn cargo() -> Command {
    Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// Writes `text` to standard output and flushes it.
fn print(text: &str) -> anyhow::Result<()> {
    let mut stdout = std::io::stdout().lock();
    stdout.write_all(text.as_bytes())?;
    Ok(stdout.flush()?)
}
