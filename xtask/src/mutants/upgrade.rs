//! The mutants that only an upgrade of real members reveals.
//!
//! They ignore the cluster version. The old binary is the last release with a lower one, which
//! the fault tests build themselves.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use super::SourceCopy;
use super::hunt::Hunter;
use super::patch::Mutant;
use super::process::Build;
use super::report::{Outcome, Verdict};
use crate::print;

/// The test that all of these mutants share.
#[derive(Debug)]
pub(super) struct Upgrade<'a> {
    hunter: &'a Hunter,
    faults: PathBuf,
}

/// The reported failures of a run, and the logs of its members.
struct Failed {
    failures: String,
    logs: String,
}

impl<'a> Upgrade<'a> {
    /// Builds the binaries, and checks that the upgrade passes without a mutant.
    pub(super) fn new(root: &Path, hunter: &'a Hunter) -> Result<Self> {
        print("building the test of an upgrade\n")?;
        let began = Instant::now();

        // The program looks for the old release in the repository of its sources, and the copy is
        // not a repository.
        let faults = build(hunter, crate::cargo().current_dir(root), "quorate-faults")?;
        let upgrade = Self { hunter, faults };
        let new = upgrade.build_new()?;
        print(&format!("built in {:.1} s\n", began.elapsed().as_secs_f32()))?;

        if let Some(Failed { failures, .. }) = upgrade.run(&new)? {
            bail!("the unchanged tree fails the upgrade: {failures}");
        }
        print("unchanged: the upgrade passed\n")?;
        Ok(upgrade)
    }

    /// Tests a mutant, with which the upgrade must fail, and a member must log `expected`.
    pub(super) fn hunt(&self, copy: &SourceCopy, mutant: &Mutant, expected: &str) -> Outcome {
        let began = Instant::now();
        let new = copy.apply(mutant).and_then(|_patched| self.build_new());
        let building = began.elapsed();
        let verdict = match new.and_then(|new| self.run(&new)) {
            Ok(Some(Failed { logs, .. })) if logs.contains(expected) => Verdict::SeenByUpgrade,
            Ok(Some(Failed { failures, .. })) => {
                Verdict::Error(format!("another failure occurred: {failures}"))
            }
            Ok(None) => Verdict::Survived { seeds: 1 },
            Err(error) => Verdict::Error(format!("{error:#}")),
        };
        Outcome {
            name: mutant.name.clone(),
            verdict,
            building,
            hunting: began.elapsed() - building,
        }
    }

    fn build_new(&self) -> Result<PathBuf> {
        build(self.hunter, &mut self.hunter.cargo(&[]), "quorate")
    }

    /// Runs an upgrade without faults. Returns its failures, if it has any.
    fn run(&self, new: &Path) -> Result<Option<Failed>> {
        let mut faults = Command::new(&self.faults);
        faults.args(["--upgrade", "--faults=0", "--members=3", "--json"]);
        let runner = &self.hunter.runner;
        // A failed run keeps its files, which belong in the target directory.
        faults.arg("--upgrade-to").arg(new).env("TMPDIR", &runner.folder);
        runner.run(&mut faults, None)?;
        let Ok(report) = serde_json::from_str::<Value>(&runner.stdout()?) else {
            bail!("the upgrade did not run: {}", runner.stderr()?.trim());
        };
        let directory = Path::new(report["directory"].as_str().unwrap_or_default());
        let read = |log| std::fs::read_to_string(directory.join(log)).unwrap_or_default();
        let logs = ["n1.log", "n2.log", "n3.log"].map(read).concat();
        let failures = report["failures"].to_string();
        Ok((report["verdict"] != "passed").then_some(Failed { failures, logs }))
    }
}

fn build(hunter: &Hunter, cargo: &mut Command, program: &str) -> Result<PathBuf> {
    // With the features of the whole workspace, the programs share their dependencies.
    cargo.args(["build", "--workspace", "--bin", program]);
    match hunter.runner.build(cargo)? {
        Build::Programs(mut programs) => programs.pop().context("cargo reported no executable"),
        Build::Errors(errors) => {
            let first = errors.first().and_then(|error| error["rendered"].as_str());
            bail!("the sources do not compile: {}", first.unwrap_or_default())
        }
    }
}
