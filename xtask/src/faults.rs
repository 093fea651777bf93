//! `cargo xtask faults`: builds and runs the crate `quorate-faults`, which has the options.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

/// Replaces this process, so that signals and the exit status pass through.
pub(crate) fn run(root: &Path, arguments: &[&str]) -> Result<()> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["run", "--package=quorate-faults", "--manifest-path"]).arg(root.join("Cargo.toml"));
    Err(cargo.arg("--").args(arguments).exec()).context("cannot start cargo")
}
