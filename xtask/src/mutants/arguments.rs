//! The command line of `cargo xtask mutants`.

use anyhow::{Context, bail};

use super::patch::Mutant;

pub(crate) const USAGE: &str = "\
Usage: cargo xtask mutants [NAME]… [--simulated] [--random] [--seeds N] [--part I/K] [--list]

  NAME         only these mutants: files of testing/mutants/, without their extension;
               a final * selects by prefix, as in 'upgrade-*'
  --simulated  only the mutants that the simulator hunts, not those that tests must detect
  --random     ignore the scripts, and hunt their mutants with random schedules too
  --seeds N    maximum number of seeds for one mutant (default 500)
  --part I/K   only every K-th mutant, from the I-th on
  --list       list the mutants and their rules without testing them
";

/// The default number of seeds within which a mutant must be caught.
const SEEDS: u64 = 500;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Arguments {
    pub(super) names: Vec<String>,
    pub(super) is_simulated: bool,
    pub(super) is_random: bool,
    pub(super) seeds: u64,
    pub(super) part: Option<Part>,
    pub(super) list: bool,
}

/// A subset of the mutants: every `of`-th one, starting at the 1-based position `first`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Part {
    first: usize,
    of: usize,
}

impl Arguments {
    pub(super) fn parse(arguments: &[&str]) -> anyhow::Result<Self> {
        let mut parsed = Self {
            names: Vec::new(),
            is_simulated: false,
            is_random: false,
            seeds: SEEDS,
            part: None,
            list: false,
        };
        let mut rest = arguments.iter().copied();
        while let Some(argument) = rest.next() {
            let (option, joined) = match argument.split_once('=') {
                Some((option, value)) if option.starts_with("--") => (option, Some(value)),
                Some(_) | None => (argument, None),
            };
            let mut value = || {
                let value = joined.or_else(|| rest.next());
                value.with_context(|| format!("{option} needs a value\n\n{USAGE}"))
            };
            match option {
                "--seeds" => parsed.seeds = number(value()?, option)?,
                "--part" => parsed.part = Some(Part::parse(value()?)?),
                "--simulated" if joined.is_none() => parsed.is_simulated = true,
                "--random" if joined.is_none() => parsed.is_random = true,
                "--list" if joined.is_none() => parsed.list = true,
                _ if option.starts_with('-') => bail!("unknown option {argument}\n\n{USAGE}"),
                _ => parsed.names.push(argument.trim_end_matches(".patch").to_owned()),
            }
        }
        Ok(parsed)
    }
}

impl Part {
    fn parse(text: &str) -> anyhow::Result<Self> {
        let parsed = text.split_once('/').and_then(|(first, of)| {
            Some(Self { first: first.parse().ok()?, of: of.parse().ok()? })
        });
        match parsed {
            Some(part) if 0 < part.first && part.first <= part.of => Ok(part),
            Some(_) | None => bail!("--part {text} is invalid; use I/K with I from 1 to K"),
        }
    }
}

fn number(text: &str, option: &str) -> anyhow::Result<u64> {
    match text.parse() {
        Ok(number) if number > 0 => Ok(number),
        Ok(_) | Err(_) => bail!("{option} {text} is not a positive number"),
    }
}

/// Returns the mutants that the arguments select, in their original order.
pub(super) fn select(all: &[Mutant], arguments: &Arguments) -> anyhow::Result<Vec<Mutant>> {
    let matches = |mutant: &Mutant, name: &str| match name.strip_suffix('*') {
        Some(prefix) => mutant.name.starts_with(prefix),
        None => mutant.name == name,
    };
    for name in &arguments.names {
        if !all.iter().any(|mutant| matches(mutant, name)) {
            bail!("there is no mutant {name}; cargo xtask mutants --list names them");
        }
    }
    let is_named = |mutant: &Mutant| {
        arguments.names.is_empty() || arguments.names.iter().any(|name| matches(mutant, name))
    };
    let named = all.iter().filter(|mutant| is_named(mutant)).cloned();
    let is_simulated = |it: &Mutant| it.package().or(it.upgrade_failure()).is_none();
    let named = named.filter(|mutant| !arguments.is_simulated || is_simulated(mutant));
    let Part { first, of } = arguments.part.unwrap_or(Part { first: 1, of: 1 });
    let mut chosen: Vec<_> = named.skip(first - 1).step_by(of).collect();

    if arguments.is_random {
        for mutant in &mut chosen {
            mutant.script = None;
        }
    }

    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::patch;

    fn mutants(names: &[&str]) -> Vec<Mutant> {
        let header = "rule: a\nchecker: liveness\ngroup: read\n\n\
                      --- a/x.rs\n+++ b/x.rs\n";
        names.iter().map(|name| patch::parse(name, header).expect("a header")).collect()
    }

    fn selected(arguments: &[&str]) -> Vec<String> {
        let all = mutants(&["a", "b", "c", "d", "e"]);
        let arguments = Arguments::parse(arguments).expect("good arguments");
        let chosen = select(&all, &arguments).expect("known names");
        chosen.into_iter().map(|mutant| mutant.name).collect()
    }

    #[test]
    fn all_mutants_are_selected_by_default() {
        assert_eq!(selected(&[]), ["a", "b", "c", "d", "e"]);
        assert_eq!(Arguments::parse(&[]).map(|arguments| arguments.seeds).ok(), Some(SEEDS));
    }

    #[test]
    fn names_and_parts_narrow_it() {
        assert_eq!(selected(&["d", "b.patch"]), ["b", "d"]);
        assert_eq!(selected(&["--part", "1/2"]), ["a", "c", "e"]);
        assert_eq!(selected(&["--part=2/2"]), ["b", "d"]);
        let parts = (1..=3).flat_map(|first| selected(&["--part", &format!("{first}/3")]));
        let mut all: Vec<String> = parts.collect();
        all.sort();
        assert_eq!(all, ["a", "b", "c", "d", "e"], "the parts together are all, each once");
    }

    #[test]
    fn a_prefix_and_the_simulator_narrow_it() {
        let mut all = mutants(&["a", "ab", "ac", "ba"]);
        all[1].expectation = patch::Expectation::Tests("quorate-log".to_owned());
        all[2].expectation = patch::Expectation::OneSeedIn(100);
        let names = |arguments: &[&str]| {
            let chosen = select(&all, &Arguments::parse(arguments).unwrap()).ok()?;
            Some(chosen.into_iter().map(|mutant| mutant.name).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(names(&["a"]).unwrap(), "a");
        assert_eq!(names(&["a*"]).unwrap(), "a ab ac");
        assert_eq!(names(&["a*", "--simulated"]).unwrap(), "a ac");
        assert_eq!(names(&["c*"]), None);
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for bad in [
            &["--seeds"][..],
            &["--seeds", "0"],
            &["--seeds", "many"],
            &["--part", "0/3"],
            &["--part", "4/3"],
            &["--part", "3"],
            &["--fast"],
            &["--list=yes"],
        ] {
            assert!(Arguments::parse(bad).is_err(), "{bad:?}");
        }
        let unknown = Arguments::parse(&["z"]).expect("good arguments");
        assert!(select(&mutants(&["a"]), &unknown).is_err());
    }
}
