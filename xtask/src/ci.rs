//! `cargo xtask ci`: the lints that every change must pass.
//!
//! Each step is one command. To add a step, extend [`STEPS`].

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, bail};

use crate::{features, print, tidy};

/// The command of a step.
enum Action {
    /// Cargo with these arguments and an optional environment variable.
    Cargo { arguments: &'static [&'static str], variable: Option<(&'static str, &'static str)> },
    /// `cargo xtask tidy`, in this process.
    Tidy,
    /// [`features::run`].
    Features,
}

struct Step {
    name: &'static str,
    action: Action,
}

/// The steps, with the fastest first.
const STEPS: [Step; 6] = [
    Step {
        name: "fmt",
        action: Action::Cargo { arguments: &["fmt", "--all", "--", "--check"], variable: None },
    },
    Step {
        name: "clippy",
        action: Action::Cargo {
            arguments: &["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"],
            variable: None,
        },
    },
    Step {
        name: "doc",
        action: Action::Cargo {
            arguments: &["doc", "--workspace", "--no-deps"],
            variable: Some(("RUSTDOCFLAGS", "-D warnings")),
        },
    },
    Step { name: "tidy", action: Action::Tidy },
    Step { name: "features", action: Action::Features },
    // Packaging skips the build, because the tests have already built the same sources.
    Step {
        name: "package",
        action: Action::Cargo {
            arguments: &[
                "package",
                "--workspace",
                "--exclude=xtask",
                "--exclude=quorate-harness",
                "--exclude=quorate-codegen",
                "--exclude=quorate-e2e",
                "--exclude=quorate-embedding",
                "--exclude=quorate-explore",
                "--exclude=quorate-faults",
                "--exclude=quorate-features",
                "--exclude=quorate-fuzz",
                "--exclude=quorate-playground",
                "--exclude=quorate-servers",
                "--no-verify",
                "--allow-dirty",
                "--quiet",
            ],
            variable: None,
        },
    },
];

/// Runs all steps; stops at the first that fails.
pub(crate) fn run(root: &Path) -> anyhow::Result<()> {
    for step in &STEPS {
        let line = step.action.line();
        print(&format!("== {}: {line}\n", step.name))?;
        let started = Instant::now();
        let result = step.action.run(root);
        let seconds = started.elapsed().as_secs_f32();
        let word = if result.is_ok() { "ok" } else { "FAILED" };
        print(&format!("== {}: {word} after {seconds:.1} s\n", step.name))?;
        result.with_context(|| format!("step {} failed; to run it alone: {line}", step.name))?;
    }
    Ok(())
}

impl Action {
    /// Returns the command line that runs this step.
    fn line(&self) -> String {
        match self {
            Self::Tidy => "cargo xtask tidy".to_owned(),
            Self::Features => "cargo xtask features".to_owned(),
            Self::Cargo { arguments, variable } => {
                let variable = variable.map(|(name, value)| format!("{name}='{value}' "));
                format!("{}cargo {}", variable.unwrap_or_default(), arguments.join(" "))
            }
        }
    }

    fn run(&self, root: &Path) -> anyhow::Result<()> {
        match self {
            Self::Tidy => tidy::run(root),
            Self::Features => features::run(root),
            Self::Cargo { arguments, variable } => {
                let mut command = crate::cargo();
                command.args(*arguments).current_dir(root);
                if let Some((name, value)) = variable {
                    command.env(name, value);
                }
                let status = command.status().context("cannot start cargo")?;
                if !status.success() {
                    bail!("the command failed with {status}");
                }
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_shown_is_the_command_run() {
        let action = Action::Cargo {
            arguments: &["doc", "--no-deps"],
            variable: Some(("RUSTDOCFLAGS", "-D warnings")),
        };
        assert_eq!(action.line(), "RUSTDOCFLAGS='-D warnings' cargo doc --no-deps");
    }

    #[test]
    fn a_failing_command_fails_the_step() {
        let action = Action::Cargo { arguments: &["no-such-command"], variable: None };
        assert!(action.run(&crate::root()).is_err());
    }
}
