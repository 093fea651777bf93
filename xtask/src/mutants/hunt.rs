//! Builds and runs the simulator's example `hunt`, which searches for a failing seed.
//!
//! The last line of its output has the result:
//!
//! - `caught: seed 7 after 3 seeds and 180 simulated seconds by liveness: no leader`, status 1;
//! - `survived: 200 seeds`, status 0;
//! - with `--all`, `failed: 9 of 1000 seeds`, status 0 or 1.

use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};

/// The minimum timeout for one mutant. A mutant can hang the simulator or a test.
const HUNT_MAX: Duration = Duration::from_secs(300);

/// The timeout for one mutant, as a multiple of the duration without the mutant.
const SLOWNESS_MAX: u32 = 10;

/// The timeout for a rarely visible mutant, for which all seeds run.
const COUNT_MAX: Duration = Duration::from_secs(3600);

/// The interval between checks for the exit of a child process.
const PAUSE: Duration = Duration::from_millis(20);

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
    /// The process crashed or timed out.
    Died {
        how: String,
    },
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
    target: PathBuf,
    /// The files that receive standard output and standard error.
    output: [PathBuf; 2],
    /// The duration of one seed on this machine.
    pace: Duration,
}

impl Hunter {
    pub(super) fn new(tree: &Path, root: &Path) -> Self {
        let folder = root.join("target/mutants");
        Self {
            tree: tree.to_owned(),
            target: folder.join("target"),
            output: [folder.join("hunt.out"), folder.join("hunt.err")],
            pace: Duration::ZERO,
        }
    }

    pub(super) fn build(&self) -> anyhow::Result<()> {
        compiled(&self.cargo(&["build", "--profile=mutants", "-pquorate-sim", "--example=hunt"])?)
    }

    pub(super) fn build_tests(&self, package: &str) -> anyhow::Result<()> {
        compiled(&self.cargo(&["test", "--package", package, "--no-run"])?)
    }

    /// Runs the tests of a package, which were built.
    pub(super) fn tests_pass(&self, package: &str) -> anyhow::Result<bool> {
        Ok(self.cargo(&["test", "--package", package])?.status.success())
    }

    fn cargo(&self, arguments: &[&str]) -> anyhow::Result<Output> {
        // Use the cargo that started this program, which may differ from the one on the PATH.
        let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        Command::new(cargo)
            .args(arguments)
            .arg("--quiet")
            .env("CARGO_PROFILE_DEV_DEBUG", "0")
            .current_dir(&self.tree)
            .env("CARGO_TARGET_DIR", &self.target)
            .stdin(Stdio::null())
            .output()
            .context("cannot start cargo")
    }

    /// Runs some seeds without a mutant, to check that they pass and to measure their duration.
    pub(super) fn warm_up(&mut self, profile: &str, seeds: u32) -> anyhow::Result<Found> {
        let began = Instant::now();
        let found = self.hunt(profile, u64::from(seeds))?;
        self.pace = self.pace.max(began.elapsed() / seeds);
        Ok(found)
    }

    /// Runs seeds until one fails.
    pub(super) fn hunt(&self, profile: &str, seeds: u64) -> anyhow::Result<Found> {
        // The timeout scales with the speed of the machine.
        let count = u32::try_from(seeds).unwrap_or(u32::MAX);
        let usual = self.pace.saturating_mul(count);
        let at_most = HUNT_MAX.max(usual.saturating_mul(SLOWNESS_MAX));
        match self.run(profile, seeds, &[], at_most)? {
            End::Died(how) => Ok(Found::Died { how }),
            End::Ended { status, line } => found(status, &line),
        }
    }

    /// Runs all seeds and returns the number of failures.
    pub(super) fn count(&self, profile: &str, seeds: u64) -> anyhow::Result<Share> {
        match self.run(profile, seeds, &["--all"], COUNT_MAX)? {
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
        profile: &str,
        seeds: u64,
        more: &[&str],
        at_most: Duration,
    ) -> anyhow::Result<End> {
        let jobs = thread::available_parallelism().map_or(1, usize::from);
        let create = |path: &PathBuf| {
            File::create(path).with_context(|| format!("cannot write {}", path.display()))
        };
        let mut child = Command::new(self.target.join("mutants/examples/hunt"))
            .args(["--profile", profile, "--seeds", &seeds.to_string()])
            .args(["--jobs", &jobs.to_string()])
            .args(more)
            .current_dir(&self.tree)
            .stdin(Stdio::null())
            .stdout(create(&self.output[0])?)
            .stderr(create(&self.output[1])?)
            .spawn()
            .context("cannot start the simulator")?;
        let began = Instant::now();
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            if began.elapsed() > at_most {
                child.kill()?;
                child.wait()?;
                return Ok(End::Died(format!("was not done after {} s", at_most.as_secs())));
            }
            thread::sleep(PAUSE);
        };
        let [output, errors] = &self.output;
        end(status, &last_line(output)?, &last_line(errors)?)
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
}

/// The status of a program whose main thread panicked.
const PANICKED: i32 = 101;

/// The signals with which a user stops a program: SIGHUP, SIGINT and SIGTERM.
const STOPPING: [i32; 3] = [1, 2, 15];

fn end(status: ExitStatus, line: &str, error: &str) -> anyhow::Result<End> {
    Ok(match status.code() {
        Some(PANICKED) => End::Died(format!("panicked: {error}")),
        Some(status @ (0 | 1)) => End::Ended { status, line: line.to_owned() },
        Some(status) => End::Ended { status, line: error.to_owned() },
        None if status.signal().is_some_and(|signal| STOPPING.contains(&signal)) => {
            bail!("the simulator was interrupted ({status}); run this again")
        }
        // The process overflowed its stack, ran out of memory or aborted.
        None => End::Died(format!("died ({status}): {error}")),
    })
}

fn last_line(path: &Path) -> anyhow::Result<String> {
    let output = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let output = String::from_utf8_lossy(&output);
    Ok(output.lines().rfind(|line| !line.trim().is_empty()).unwrap_or_default().to_owned())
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

fn compiled(output: &Output) -> anyhow::Result<()> {
    if !output.status.success() {
        bail!("{}", first_error(&String::from_utf8_lossy(&output.stderr)));
    }
    Ok(())
}

/// Returns the first compiler error and its location.
fn first_error(output: &str) -> String {
    let mut lines = output.lines().skip_while(|line| !line.starts_with("error"));
    let Some(error) = lines.next() else { return output.trim().to_owned() };
    match lines.next().map(str::trim).filter(|location| location.starts_with("-->")) {
        Some(location) => format!("{error} {location}"),
        None => error.to_owned(),
    }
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
    fn an_interrupted_run_catches_nothing() {
        assert!(end(ExitStatus::from_raw(15), "", "").is_err());
        let died = end(ExitStatus::from_raw(6), "", "stack overflow").expect("it died by itself");
        assert!(matches!(died, End::Died(how) if how.ends_with("stack overflow")));
        let panicked = end(ExitStatus::from_raw(PANICKED << 8), "", "").expect("it panicked");
        assert!(matches!(panicked, End::Died(_)));
        let ended = end(ExitStatus::from_raw(0), "survived: 1 seeds", "").expect("it ended");
        assert_eq!(ended, End::Ended { status: 0, line: "survived: 1 seeds".to_owned() });
    }

    #[test]
    fn the_first_compiler_error_is_shown_with_its_location() {
        let output =
            "warning: unused\nerror[E0308]: mismatched types\n  --> crates/a.rs:1:2\n   |\n";
        assert_eq!(first_error(output), "error[E0308]: mismatched types --> crates/a.rs:1:2");
        assert_eq!(first_error("error: no\n"), "error: no");
        assert_eq!(first_error("  gone\n"), "gone");
    }
}
