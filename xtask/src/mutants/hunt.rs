//! Builds and runs the simulator's example `hunt`, which searches for a failing seed.
//!
//! The last line of its output has the result:
//!
//! - `caught: seed 7 after 3 seeds and 180 simulated seconds by liveness: no leader`, status 1;
//! - `survived: 200 seeds`, status 0;
//! - with `--all`, `failed: 9 of 1000 seeds`, status 0 or 1.

use std::fmt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};

use super::process::{Build, MEMORY_KIB_MAX, Runner, cargo, limited};
use super::switches::ACTIVE_VARIABLE;

/// The minimum timeout for one mutant. A mutant can hang the simulator.
const HUNT_MAX: Duration = Duration::from_secs(300);

/// The timeout for one mutant, as a multiple of the duration without the mutant.
const SLOWNESS_MAX: u32 = 10;

/// The timeout for a rarely visible mutant, for which all seeds run.
const COUNT_MAX: Duration = Duration::from_secs(3600);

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

/// The builder and runner of the simulator and the tests in the copy.
#[derive(Debug)]
pub(super) struct Hunter {
    tree: PathBuf,
    runner: Runner,
    /// The duration of one seed on this machine.
    pace: Duration,
}

impl Hunter {
    pub(super) fn new(tree: &Path, root: &Path) -> Self {
        let runner = Runner { folder: root.join("target/mutants"), deadline: None };
        Self { tree: tree.to_owned(), runner, pace: Duration::ZERO }
    }

    /// Builds the tests of a package, or the simulator if there is no package.
    pub(super) fn build(&self, package: Option<&str>) -> anyhow::Result<Build> {
        self.runner.build(&mut match package {
            Some(package) => self.cargo(&["test", "--package", package, "--no-run"]),
            None => self.cargo(&["build", "--profile=mutants", "-pquorate-sim", "--example=hunt"]),
        })
    }

    /// Runs the tests of a package, which were built.
    pub(super) fn tests_pass(&self, package: &str, switch: usize) -> anyhow::Result<bool> {
        let mut command = self.cargo(&["test", "--quiet", "--package", package]);
        let status = self.runner.run(command.env(ACTIVE_VARIABLE, switch.to_string()), None)?;
        Ok(status.is_some_and(|status| status.success()))
    }

    fn cargo(&self, arguments: &[&str]) -> Command {
        let mut command = cargo();
        command.args(arguments).current_dir(&self.tree).env("CARGO_PROFILE_DEV_DEBUG", "0");
        command.env("CARGO_TARGET_DIR", self.runner.folder.join("target"));
        command
    }

    /// Returns the path of the simulator's latest build.
    pub(super) fn program(&self) -> PathBuf {
        self.runner.folder.join("target/mutants/examples/hunt")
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
        match self.run(&["--profile", profile], seeds, switch, at_most)? {
            End::Exceeded(limit) => Ok(Found::Exceeded(limit)),
            End::Died(how) => Ok(Found::Died { how }),
            End::Ended { status, line } => found(status, &line),
        }
    }

    /// Runs all seeds and returns the number of failures.
    pub(super) fn count(&self, profile: &str, seeds: u64, switch: usize) -> anyhow::Result<Share> {
        match self.run(&["--profile", profile, "--all"], seeds, switch, COUNT_MAX)? {
            End::Exceeded(limit) => bail!("the simulator exceeded {limit}"),
            End::Died(how) => bail!("the simulator {how}"),
            End::Ended { status: 0 | 1, line } => {
                share(&line).ok_or_else(|| anyhow!("unexpected simulator output: {line:?}"))
            }
            End::Ended { status, line } => {
                bail!("the simulator exited with status {status}: {line}")
            }
        }
    }

    fn run(
        &self,
        arguments: &[&str],
        seeds: u64,
        switch: usize,
        at_most: Duration,
    ) -> anyhow::Result<End> {
        let jobs = thread::available_parallelism().map_or(1, usize::from);
        let memory_kib = MEMORY_KIB_MAX + jobs * THREAD_MEMORY_KIB;
        let mut command = limited(&self.program(), "unlimited", memory_kib);
        command.args(arguments).args(["--seeds", &seeds.to_string(), "--jobs", &jobs.to_string()]);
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

fn found(status: i32, line: &str) -> anyhow::Result<Found> {
    let found = match status {
        0 => survived(line),
        1 => caught(line),
        _ => bail!("the simulator exited with status {status}: {line}"),
    };
    found.ok_or_else(|| anyhow!("the simulator exited with status {status}, but printed {line:?}"))
}

fn survived(line: &str) -> Option<Found> {
    let seeds = line.strip_prefix("survived: ")?.strip_suffix(" seeds")?.parse().ok()?;
    Some(Found::Survived { seeds })
}

fn caught(line: &str) -> Option<Found> {
    let (seed, rest) = line.strip_prefix("caught: seed ")?.split_once(" after ")?;
    let (seeds, rest) = rest.split_once(" seeds and ")?;
    let (simulated, rest) = rest.split_once(" simulated seconds by ")?;
    let (checker, message) = rest.split_once(": ")?;
    Some(Found::Caught {
        seed: seed.to_owned(),
        seeds: seeds.parse().ok()?,
        simulated: simulated.to_owned(),
        checker: checker.to_owned(),
        message: message.to_owned(),
    })
}

fn share(line: &str) -> Option<Share> {
    let (failed, seeds) =
        line.strip_prefix("failed: ")?.strip_suffix(" seeds")?.split_once(" of ")?;
    Some(Share { failed: failed.parse().ok()?, seeds: seeds.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_lines_are_parsed() {
        let line = "caught: seed 0x1f after 12 seeds and 720.5 simulated seconds by one vote: \
                    member 2: votes twice";
        let expected = Found::Caught {
            seed: "0x1f".to_owned(),
            seeds: 12,
            simulated: "720.5".to_owned(),
            checker: "one vote".to_owned(),
            message: "member 2: votes twice".to_owned(),
        };
        assert_eq!(found(1, line).ok(), Some(expected));
        let survived = Found::Survived { seeds: 200 };
        assert_eq!(found(0, "survived: 200 seeds").ok(), Some(survived));
        assert_eq!(share("failed: 9 of 1000 seeds"), Some(Share { failed: 9, seeds: 1000 }));
    }

    #[test]
    fn a_line_that_contradicts_the_status_is_an_error() {
        assert!(found(0, "caught: seed 1 after 1 seeds and 1 simulated seconds by x: y").is_err());
        assert!(found(1, "survived: 200 seeds").is_err());
        assert!(found(2, "there is no profile stormy").is_err());
        assert!(found(0, "").is_err());
        assert_eq!(share("failed: some"), None);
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
        let ended = end(0, "seed 1\nsurvived: 1 seeds\n", "").expect("it ended");
        assert_eq!(ended, End::Ended { status: 0, line: "survived: 1 seeds".to_owned() });
    }
}
