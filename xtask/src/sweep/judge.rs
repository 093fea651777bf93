//! Builds and runs the tests and the simulator in the copy of the sources.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::arguments::Arguments;
use crate::mutants::process::{Build, MEMORY_KIB_MAX, Runner, limited};
use crate::mutants::switches::{ACTIVE_VARIABLE, REACHED_VARIABLE};

/// The limit on the processor time of a case, as a multiple of its duration without a mutant.
const SLOWNESS_MAX: u32 = 5;

/// The additional real time after which a case is treated as deadlocked.
const DEADLOCK_TIMEOUT: Duration = Duration::from_secs(30);

/// The simulator's profiles. Consecutive seeds use them in turn.
const PROFILES: [&str; 4] = ["standard", "standard", "standard", "coordination"];

/// The environment of a case. Property tests are repeatable, and report a failure immediately.
const ENVIRONMENT: [(&str, &str); 4] = [
    ("PROPTEST_RNG_SEED", "1"),
    ("PROPTEST_MAX_SHRINK_ITERS", "0"),
    ("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1"),
    ("RUST_BACKTRACE", "0"),
];

/// A set of cases that can catch a mutant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Judge {
    /// The unit and integration tests of this crate.
    Tests(&'static str),
    Simulator,
}

/// One test, or one seed of the simulator.
#[derive(Debug)]
pub(super) struct Case {
    name: String,
    program: PathBuf,
    arguments: Vec<String>,
    /// The duration without a mutant.
    duration: Duration,
    /// The switches that the case executes without a mutant.
    reached: BTreeSet<usize>,
    /// The number of mutants that the case has caught in each file.
    catches: BTreeMap<String, u32>,
}

/// The selection of one mutant in a program with switches.
#[derive(Clone, Copy, Debug)]
pub(super) struct Active {
    pub(super) mutant: usize,
    pub(super) function: usize,
}

/// A judge, and the folders in which it works.
#[derive(Debug)]
pub(super) struct Harness<'a> {
    pub(super) judge: Judge,
    pub(super) tree: &'a Path,
    pub(super) runner: &'a Runner,
    pub(super) arguments: &'a Arguments,
}

impl Harness<'_> {
    /// Builds the judge. The profile and the folder are those of `cargo xtask mutants`, so both
    /// commands share the dependencies and the simulator.
    pub(super) fn build(&self) -> Result<Build> {
        let mut command = crate::cargo();
        match self.judge {
            Judge::Tests(name) => {
                command.args(["test", "--no-run", "--tests", &format!("-pquorate-{name}")]);
                for setting in ["opt-level=1", "debug-assertions=true"] {
                    command
                        .arg(format!("--config=profile.mutants.package.quorate-{name}.{setting}"));
                }
            }
            Judge::Simulator => {
                command.args(["build", "-pquorate-sim", "--bins"]);
            }
        }
        command.current_dir(self.tree).env("CARGO_TARGET_DIR", self.tree.with_file_name("target"));
        self.runner.build(command.arg("--profile=mutants"))
    }

    /// Runs each case without a mutant, and records its duration and the switches that it reaches.
    pub(super) fn baseline(&self, programs: &[PathBuf]) -> Result<Vec<Case>> {
        let reached = self.runner.folder.join("reached");
        let is_quick = self.arguments.is_quick;
        let seconds = if is_quick { "1" } else { "unlimited" };
        let mut cases = Vec::new();
        for program in programs {
            for (name, arguments) in self.list_cases(program)? {
                fs::write(&reached, "")?;
                let mut command = self.command(program, &arguments, seconds)?;
                let began = Instant::now();
                let status = self.runner.run(command.env(REACHED_VARIABLE, &reached), None)?;
                let duration = began.elapsed();
                if is_quick && status.is_some_and(|status| status.signal().is_some()) {
                    continue;
                }
                if !status.is_some_and(|status| status.success()) {
                    let output = self.runner.stdout()? + &self.runner.stderr()?;
                    bail!("{name} fails without a mutant; fix it first:\n{output}");
                }
                let reached = fs::read_to_string(&reached)?;
                let reached = reached.lines().map(str::parse).collect::<Result<_, _>>()?;
                let program = program.clone();
                let catches = BTreeMap::new();
                cases.push(Case { name, program, arguments, duration, reached, catches });
            }
        }
        Ok(cases)
    }

    /// Returns the name and the arguments of each case of a program.
    fn list_cases(&self, program: &Path) -> Result<Vec<(String, Vec<String>)>> {
        let case = |name, arguments: String| (name, arguments.split(' ').map(From::from).collect());
        Ok(match self.judge {
            Judge::Tests(_) => {
                let list = self.runner.output(Command::new(program).arg("--list"))?;
                let names = list.lines().filter_map(|line| line.strip_suffix(": test"));
                names.map(|name| case(name.to_owned(), format!("--exact {name}"))).collect()
            }
            Judge::Simulator => (1..=self.arguments.sim_seeds)
                .zip(PROFILES.iter().cycle())
                .map(|(seed, profile)| {
                    let arguments = format!("run --no-shrink --profile {profile} --seed {seed}");
                    case(format!("seed {seed} of {profile}"), arguments)
                })
                .collect(),
        })
    }

    /// Runs the cases that reach a mutant of `file`, and describes the first one that fails.
    pub(super) fn first_failure(
        &self,
        cases: &mut [Case],
        file: &str,
        active: Option<Active>,
    ) -> Result<Option<String>> {
        // Short cases run first, as do those that have caught mutants of the same file.
        cases.sort_by_key(|case| case.duration / (1 + 4 * case.catches.get(file).unwrap_or(&0)));
        for case in cases {
            if active.is_some_and(|active| !case.reached.contains(&active.function)) {
                continue;
            }
            let limit = case.duration * SLOWNESS_MAX + Duration::from_secs(1);
            let seconds = limit.as_secs().to_string();
            let mut command = self.command(&case.program, &case.arguments, &seconds)?;
            command.envs(active.map(|active| (ACTIVE_VARIABLE, active.mutant.to_string())));
            let end = match self.runner.run(&mut command, Some(limit * 2 + DEADLOCK_TIMEOUT))? {
                Some(status) if status.success() => continue,
                Some(status) if status.signal().is_some() => format!(" ({status})"),
                Some(_) => String::new(),
                None => " (deadlock)".to_owned(),
            };
            *case.catches.entry(file.to_owned()).or_default() += 1;
            return Ok(Some(format!("{}{end}", case.name)));
        }
        Ok(None)
    }

    /// Returns the command for a case. Its limit is on processor time, which ignores other load.
    fn command(&self, program: &Path, arguments: &[String], seconds: &str) -> Result<Command> {
        // A killed test leaves its temporary files behind.
        let temporary = self.runner.folder.join("tmp");
        if temporary.exists() {
            fs::remove_dir_all(&temporary)?;
        }
        fs::create_dir(&temporary)?;
        let mut command = limited(program, seconds, MEMORY_KIB_MAX);
        command.args(arguments);
        command.envs(ENVIRONMENT).env("TMPDIR", temporary).env_remove("UPDATE_TRANSCRIPTS");
        command.current_dir(match self.judge {
            Judge::Tests(name) => self.tree.join("crates").join(name),
            Judge::Simulator => self.tree.to_owned(),
        });
        Ok(command)
    }
}
