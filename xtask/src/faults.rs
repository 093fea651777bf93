//! `cargo xtask faults`: builds and runs the crate `quorate-faults`, which has the options.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// Replaces this process, so that signals and the exit status pass through.
pub(crate) fn run(root: &Path, arguments: &[&str]) -> Result<()> {
    // `cargo run --package` would select other features than the tests, and so build tokio and
    // most other dependencies again.
    let mut build = crate::cargo();
    build.args(["build", "--workspace", "--bin=quorate-faults"]).current_dir(root);
    let status = build.status().context("cannot start cargo")?;
    ensure!(status.success(), "cannot build quorate-faults; fix the errors above");

    // Both programs have the same profile, so they share a folder.
    let xtask = std::env::current_exe().context("cannot find the folder of xtask")?;
    let program = xtask.with_file_name("quorate-faults");
    let error = Command::new(&program).args(arguments).exec();
    Err(error).with_context(|| format!("cannot start {}", program.display()))
}
