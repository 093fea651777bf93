//! `cargo sim script`: runs a handwritten schedule with several seeds.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{Args, value_parser};
use quorate_sim::{Mark, run};
use serde_json::json;

use crate::{count, indented, print, seconds};

/// Run a handwritten schedule with several seeds
#[derive(Args, Debug)]
#[command(after_help = "\
A script is a schedule that may omit any setting. Each seed has the same faults, but other requests
and timeouts. For each mark in the script's list 'reaches', the command counts the seeds that
reach it.

Examples:
  cargo sim script stall.toml --seeds 100
  cargo sim script stall.toml --expand 3 >run.toml    save one run for 'cargo sim replay'

Exit status: 0 if all seeds passed, 1 if one failed or none reached such a mark, 2 for a usage or
file error.")]
pub(crate) struct Script {
    /// The script file
    file: PathBuf,

    /// Number of seeds
    #[arg(long, value_name = "N", default_value_t = 10,
          value_parser = value_parser!(u64).range(1..))]
    seeds: u64,

    /// Print the complete schedule of this seed instead of running it
    #[arg(long, value_name = "S", conflicts_with_all = ["seeds", "json"])]
    expand: Option<u64>,

    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

impl Script {
    /// Runs all seeds, and returns success if they pass and reach the script's marks.
    pub(crate) fn run(self) -> Result<ExitCode> {
        let name = self.file.display();
        let text =
            fs::read_to_string(&self.file).with_context(|| format!("{name} cannot be read"))?;
        let script = quorate_sim::Script::parse(&text).with_context(|| name.to_string())?;

        if let Some(seed) = self.expand {
            print(&script.schedule(seed).to_text(), false)?;
            return Ok(ExitCode::SUCCESS);
        }

        let mut failures = Vec::new();
        let mut reached: BTreeMap<Mark, u64> = BTreeMap::new();
        for seed in 1..=self.seeds {
            let outcome = run(&script.schedule(seed));
            for mark in &script.reaches {
                *reached.entry(*mark).or_default() += u64::from(0 < outcome.marks.count(*mark));
            }
            let Some(failure) = outcome.failure else { continue };

            let checker = failure.checker.name();
            let head = format!("seed {seed} failed: {checker}, after {}\n", seconds(failure.at));
            print(&(head + &indented(&failure.message)), self.json)?;
            failures.push(json!({ "seed": seed, "checker": checker, "message": failure.message }));
        }

        for (mark, seeds) in &reached {
            print(
                &format!("{seeds} of {} reached {mark:?}\n", count(self.seeds, "seed")),
                self.json,
            )?;
        }

        let failed = failures.len();
        let summary = if self.json {
            json!({ "seeds": self.seeds, "failed": failed, "failures": failures }).to_string()
        } else {
            format!("{failed} of {} failed", count(self.seeds, "seed"))
        };
        print(&(summary + "\n"), false)?;

        let has_reached_all = reached.values().all(|seeds| 0 < *seeds);
        Ok(if failed == 0 && has_reached_all { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}
