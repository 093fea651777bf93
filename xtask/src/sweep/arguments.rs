//! The command line of `cargo xtask sweep`.

use std::time::Duration;

use anyhow::{Context, Result, bail};

pub(crate) const USAGE: &str = "\
Usage: cargo xtask sweep [CRATE]... [OPTION]...

Runs the mutants that cargo-mutants generates against the crate's tests, and the survivors against
the simulator. Each result is saved, so the same command resumes an interrupted run.
See docs/testing/mutation-testing.md.

  CRATE          raft, log, replica or store [default: all four]
  --sample N     only N viable mutants of each crate, drawn at random
  --seed S       the seed of the sample and of the order [default: 1]
  --since REV    only mutants in the lines that changed since the commit REV
  --match TEXT   only mutants whose name contains TEXT
  --seconds N    the time limit, including builds; the remaining mutants are only counted
  --sim-seeds N  the simulator's seeds for each survivor; 0 skips the simulator [default: 40]
  --quick        skips the simulator, and tests that need more than a second of processor time
  --recheck      also runs the explained survivors against the tests
  --fresh        deletes all saved results first
  --list         prints the mutants with their saved results, and runs nothing

Examples:
  cargo xtask sweep raft
  cargo xtask sweep replica store --sample 200 --seed 1
  cargo xtask sweep --since main --seconds 600

The exit status is 1 after an error, or if a survivor is missing from testing/mutants/survivors.txt.
";

/// The crates that are mutated, from the lowest layer upwards.
const CRATES: [&str; 4] = ["raft", "log", "replica", "store"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Arguments {
    pub(super) crates: Vec<&'static str>,
    pub(super) sample: Option<usize>,
    pub(super) seed: u64,
    pub(super) since: Option<String>,
    pub(super) pattern: String,
    pub(super) duration: Option<Duration>,
    pub(super) sim_seeds: u64,
    pub(super) is_quick: bool,
    pub(super) is_recheck: bool,
    pub(super) is_fresh: bool,
    pub(super) is_list: bool,
}

impl Arguments {
    pub(super) fn parse(words: &[&str]) -> Result<Self> {
        let mut parsed = Self {
            crates: Vec::new(),
            sample: None,
            seed: 1,
            since: None,
            pattern: String::new(),
            duration: None,
            sim_seeds: 40,
            is_quick: false,
            is_recheck: false,
            is_fresh: false,
            is_list: false,
        };
        let mut named = Vec::new();
        let mut words = words.iter().copied();
        while let Some(word) = words.next() {
            let mut value = || words.next().with_context(|| format!("{word} needs a value"));
            let number = |text: &str| {
                text.parse::<u32>().with_context(|| format!("{word} needs a number, not '{text}'"))
            };
            match word {
                "--sample" => parsed.sample = Some(number(value()?)?.try_into()?),
                "--seed" => parsed.seed = number(value()?)?.into(),
                "--since" => parsed.since = Some(value()?.to_owned()),
                "--match" => parsed.pattern = value()?.to_owned(),
                "--seconds" => {
                    parsed.duration = Some(Duration::from_secs(number(value()?)?.into()));
                }
                "--sim-seeds" => parsed.sim_seeds = number(value()?)?.into(),
                "--quick" => {
                    parsed.is_quick = true;
                    parsed.sim_seeds = 0;
                }
                "--recheck" => parsed.is_recheck = true,
                "--fresh" => parsed.is_fresh = true,
                "--list" => parsed.is_list = true,
                _ if CRATES.contains(&word) => named.push(word),
                _ => bail!("'{word}' is not an option or a mutated crate\n\n{USAGE}"),
            }
        }
        parsed.crates.extend(CRATES.iter().filter(|name| named.is_empty() || named.contains(name)));
        Ok(parsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crates_run_from_the_lowest_layer_and_all_are_the_default() {
        let parsed = Arguments::parse(&["store", "--sample", "9", "raft"]).unwrap();
        assert_eq!(parsed.crates, ["raft", "store"]);
        assert_eq!((parsed.sample, parsed.duration), (Some(9), None));
        let parsed = Arguments::parse(&["--seconds", "9"]).unwrap();
        assert_eq!((&*parsed.crates, parsed.duration), (&CRATES[..], Some(Duration::from_secs(9))));
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for words in [&["sim"][..], &["--sample"], &["--seed", "x"], &["--seconds", "-1"]] {
            assert!(Arguments::parse(words).is_err(), "{words:?}");
        }
    }
}
