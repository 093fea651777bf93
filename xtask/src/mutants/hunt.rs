//! Builds and runs the program `quorate-sim`, which searches for a failing seed.
//!
//! The program prints its summary as one JSON object. Its status is 1 if a seed failed.

use std::fmt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use serde_json::Value;

use super::BATCH_PROGRAM;
use super::process::{Build, MEMORY_KIB_MAX, Runner, limited};
use super::switches::ACTIVE_VARIABLE;

/// The minimum timeout for one mutant. A mutant can hang the simulator.
const HUNT_MAX: Duration = Duration::from_secs(300);

/// The timeout for one mutant, as a multiple of the duration without the mutant.
const SLOWNESS_MAX: u32 = 10;

/// The timeout for a rarely visible mutant, for which all seeds run.
const COUNT_MAX: Duration = Duration::from_secs(3600);

/// The number of seeds with which a script runs.
pub(super) const SCRIPT_SEEDS: u64 = 10;

/// The additional address space for each thread of the simulator, in KiB.
const THREAD_MEMORY_KIB: usize = 512 << 10;

/// The switch value that selects no mutant.
pub(super) const NO_SWITCH: usize = 0;

/// The result of a search for a failing seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Found {
    Caught {
        seed: String,
        seeds: u64,
        simulated: String,
        checker: String,
        message: String,
    },
    Survived {
        seeds: u64,
    },
    /// The process crashed.
    Died {
        how: String,
    },
    Exceeded(Limit),
}

/// A limit on the simulator's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Time,
    Memory,
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Time => "the time limit",
            Self::Memory => "the memory limit",
        })
    }
}

/// The number of failed seeds, out of all seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Share {
    pub(super) failed: u64,
    pub(super) seeds: u64,
}

/// The failure of one seed of a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Violation {
    pub(super) checker: String,
    pub(super) message: String,
}

/// The builder and runner of the simulator and the tests in the copy.
#[derive(Debug)]
pub(super) struct Hunter {
    tree: PathBuf,
    /// The saved simulator with switches.
    batch_program: PathBuf,
    pub(super) runner: Runner,
    /// The duration of one seed on this machine.
    pace: Duration,
}

impl Hunter {
    pub(super) fn new(tree: &Path, root: &Path) -> Self {
        let runner = Runner { folder: root.join("target/mutants") };
        let batch_program = root.join(BATCH_PROGRAM);
        Self { tree: tree.to_owned(), batch_program, runner, pace: Duration::ZERO }
    }

    /// Builds the tests of a package, or the simulator if there is no package.
    pub(super) fn build(&self, package: Option<&str>) -> anyhow::Result<Build> {
        self.runner.build(&mut match package {
            Some(package) => self.cargo(&["test", "--package", package, "--no-run"]),
            None => self.cargo(&["build", "--profile=mutants", "-pquorate-sim", "--bins"]),
        })
    }

    /// Runs the tests of a package, which were built.
    pub(super) fn tests_pass(&self, package: &str, switch: usize) -> anyhow::Result<bool> {
        let mut command = self.cargo(&["test", "--quiet", "--package", package]);
        let status = self.runner.run(command.env(ACTIVE_VARIABLE, switch.to_string()), None)?;
        Ok(status.is_some_and(|status| status.success()))
    }

    pub(super) fn cargo(&self, arguments: &[&str]) -> Command {
        let mut command = crate::cargo();
        command.args(arguments).current_dir(&self.tree).env("CARGO_PROFILE_DEV_DEBUG", "0");
        command.env("CARGO_TARGET_DIR", self.runner.folder.join("target"));
        command
    }

    /// Returns the path of the simulator's latest build.
    pub(super) fn program(&self) -> PathBuf {
        self.runner.folder.join("target/mutants/quorate-sim")
    }

    /// Runs some seeds without a mutant, to check that they pass and to measure their duration.
    pub(super) fn warm_up(&mut self, profile: &str, seeds: u32) -> anyhow::Result<Found> {
        let began = Instant::now();
        let found = self.hunt(profile, u64::from(seeds), NO_SWITCH)?;
        self.pace = self.pace.max(began.elapsed() / seeds);
        Ok(found)
    }

    /// Runs seeds until one fails.
    pub(super) fn hunt(&self, profile: &str, seeds: u64, switch: usize) -> anyhow::Result<Found> {
        // The timeout scales with the speed of the machine.
        let count = u32::try_from(seeds).unwrap_or(u32::MAX);
        let usual = self.pace.saturating_mul(count);
        let at_most = HUNT_MAX.max(usual.saturating_mul(SLOWNESS_MAX));
        match self.run(&["run", "--no-shrink", "--profile", profile], seeds, switch, at_most)? {
            End::Exceeded(limit) => Ok(Found::Exceeded(limit)),
            End::Died(how) => Ok(Found::Died { how }),
            End::Ended { status, line } => read(status, &line, found),
        }
    }

    /// Returns whether one seed passes without a mutant.
    pub(super) fn passes_unchanged(&self, profile: &str, seed: &str) -> anyhow::Result<bool> {
        let arguments = ["run", "--no-shrink", "--profile", profile, "--first", seed];
        let end = self.run_program(&self.batch_program, &arguments, 1, NO_SWITCH, HUNT_MAX)?;
        Ok(end.summary(share)?.failed == 0)
    }

    /// Runs all seeds and returns the number of failures.
    pub(super) fn count(&self, profile: &str, seeds: u64, switch: usize) -> anyhow::Result<Share> {
        let arguments = ["run", "--no-shrink", "--profile", profile, "--keep-going"];
        self.run(&arguments, seeds, switch, COUNT_MAX)?.summary(share)
    }

    /// Runs a script with [`SCRIPT_SEEDS`] seeds, and returns their failures.
    pub(super) fn run_script(&self, path: &str, switch: usize) -> anyhow::Result<Vec<Violation>> {
        self.run(&["script", path], SCRIPT_SEEDS, switch, HUNT_MAX)?.summary(violations)
    }

    /// Runs the simulator's latest build.
    fn run(
        &self,
        arguments: &[&str],
        seeds: u64,
        switch: usize,
        at_most: Duration,
    ) -> anyhow::Result<End> {
        self.run_program(&self.program(), arguments, seeds, switch, at_most)
    }

    fn run_program(
        &self,
        program: &Path,
        arguments: &[&str],
        seeds: u64,
        switch: usize,
        at_most: Duration,
    ) -> anyhow::Result<End> {
        // The simulator starts one thread for each core.
        let jobs = thread::available_parallelism().map_or(1, usize::from);
        let memory_kib = MEMORY_KIB_MAX + jobs * THREAD_MEMORY_KIB;
        let mut command = limited(program, "unlimited", memory_kib);
        command.args(arguments).args(["--json", "--seeds", &seeds.to_string()]);
        command.env(ACTIVE_VARIABLE, switch.to_string()).current_dir(&self.tree);
        let status = self.runner.run(&mut command, Some(at_most))?;
        end(status, &self.runner.stdout()?, &self.runner.stderr()?)
    }
}

/// The exit of the simulator process.
#[derive(Clone, Debug, PartialEq, Eq)]
enum End {
    /// A normal exit, with the last line of output.
    Ended {
        status: i32,
        line: String,
    },
    Died(String),
    Exceeded(Limit),
}

impl End {
    /// Extracts a result from the summary. Fails unless the process has exited normally.
    fn summary<T>(self, extract: fn(&Value) -> Option<T>) -> anyhow::Result<T> {
        match self {
            Self::Exceeded(limit) => bail!("the simulator exceeded {limit}"),
            Self::Died(how) => bail!("the simulator {how}"),
            Self::Ended { status, line } => read(status, &line, extract),
        }
    }
}

/// The status of a program whose main thread panicked.
const PANICKED: i32 = 101;

const SIGKILL: i32 = 9;

/// Interprets the status of the simulator, which is `None` after a timeout.
fn end(status: Option<ExitStatus>, output: &str, errors: &str) -> anyhow::Result<End> {
    let Some(status) = status else { return Ok(End::Exceeded(Limit::Time)) };
    let error = last_line(errors);
    Ok(match status.code() {
        Some(PANICKED) => End::Died(format!("panicked: {error}")),
        Some(status @ (0 | 1)) => End::Ended { status, line: last_line(output) },
        Some(status) => End::Ended { status, line: error },
        None if errors.contains("memory allocation of") => End::Exceeded(Limit::Memory),
        None if status.signal() == Some(SIGKILL) => {
            bail!("the simulator was killed; check the free memory, and run this again")
        }
        // The process overflowed its stack or aborted.
        None => End::Died(format!("died ({status}): {error}")),
    })
}

fn last_line(output: &str) -> String {
    output.lines().rfind(|line| !line.trim().is_empty()).unwrap_or_default().to_owned()
}

/// Extracts a result from the summary in `line`, which must agree with the exit status.
fn read<T>(status: i32, line: &str, extract: fn(&Value) -> Option<T>) -> anyhow::Result<T> {
    let summary = serde_json::from_str::<Value>(line).ok();
    let summary = summary.filter(|summary| status == i32::from(summary["failed"] != 0));
    let result = summary.as_ref().and_then(extract);
    result.ok_or_else(|| anyhow!("the simulator exited with status {status}, and printed {line:?}"))
}

fn found(summary: &Value) -> Option<Found> {
    let Some(failure) = summary["failures"].as_array()?.first() else {
        return Some(Found::Survived { seeds: summary["seeds"].as_u64()? });
    };
    let seed = failure["seed"].as_u64()?;
    Some(Found::Caught {
        seed: seed.to_string(),
        seeds: seed.checked_sub(summary["first"].as_u64()?)? + 1,
        simulated: (summary["simulated_us"].as_u64()? / 1_000_000).to_string(),
        checker: failure["checker"].as_str()?.to_owned(),
        message: failure["message"].as_str()?.replace('\n', " "),
    })
}

fn share(summary: &Value) -> Option<Share> {
    Some(Share { failed: summary["failed"].as_u64()?, seeds: summary["seeds"].as_u64()? })
}

fn violations(summary: &Value) -> Option<Vec<Violation>> {
    let violation = |failure: &Value| {
        Some(Violation {
            checker: failure["checker"].as_str()?.to_owned(),
            message: failure["message"].as_str()?.replace('\n', " "),
        })
    };

    summary["failures"].as_array()?.iter().map(violation).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSED: &str = r#"{"first": 1, "seeds": 200, "failed": 0, "failures": []}"#;
    const FAILED: &str = r#"{"first": 20, "seeds": 13, "failed": 1, "simulated_us": 720500000,
        "failures": [{"seed": 31, "checker": "one vote", "message": "member 2:\nvotes twice"}]}"#;

    #[test]
    fn summaries_are_parsed() {
        let expected = Found::Caught {
            seed: "31".to_owned(),
            seeds: 12,
            simulated: "720".to_owned(),
            checker: "one vote".to_owned(),
            message: "member 2: votes twice".to_owned(),
        };
        assert_eq!(read(1, FAILED, found).ok(), Some(expected));
        assert_eq!(read(0, PASSED, found).ok(), Some(Found::Survived { seeds: 200 }));
        assert_eq!(read(1, FAILED, share).ok(), Some(Share { failed: 1, seeds: 13 }));
    }

    #[test]
    fn a_line_that_contradicts_the_status_is_an_error() {
        for (status, line) in [(0, FAILED), (1, PASSED), (2, "no such profile"), (0, ""), (1, "{}")]
        {
            assert!(read(status, line, found).is_err(), "{status}: {line}");
        }
    }

    #[test]
    fn a_killed_run_catches_nothing() {
        assert_eq!(end(None, "", "").ok(), Some(End::Exceeded(Limit::Time)));
        let end = |status, output, errors| end(Some(ExitStatus::from_raw(status)), output, errors);
        assert!(end(SIGKILL, "", "").is_err());
        let died = end(6, "", "stack overflow").expect("it died by itself");
        assert!(matches!(died, End::Died(how) if how.ends_with("stack overflow")));
        let panicked = end(PANICKED << 8, "", "").expect("it panicked");
        assert!(matches!(panicked, End::Died(_)));
        let ended = end(0, "seed 1\n{}\n", "").expect("it ended");
        assert_eq!(ended, End::Ended { status: 0, line: "{}".to_owned() });
    }
}
