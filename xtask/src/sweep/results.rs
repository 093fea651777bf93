//! The saved results, and the list of explained survivors.
//!
//! A result applies as long as the mutant's function is unchanged. The result that a mutant passed
//! a judge also expires when that judge changes, so a new test runs against all survivors.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::arguments::Arguments;
use super::judge::Judge;
use super::mutant::Mutant;

/// The file that explains why each survivor is harmless.
pub(super) const SURVIVORS: &str = "testing/mutants/survivors.txt";

/// The result of one build or judge for one mutant.
#[derive(Clone, Copy, Debug)]
pub(super) enum Verdict {
    Unviable,
    Caught(Judge),
    Passed(Judge),
}

/// The conclusion from all verdicts on a mutant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Unviable,
    Pending(Judge),
    Caught(Judge),
    Explained,
    Survived,
}

impl State {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Unviable => "unviable",
            Self::Pending(Judge::Tests(_)) => "not reached",
            Self::Pending(Judge::Simulator) => "passed tests",
            Self::Caught(Judge::Tests(_)) => "caught",
            Self::Caught(Judge::Simulator) => "caught by sim",
            Self::Explained => "explained",
            Self::Survived => "SURVIVED",
        }
    }
}

#[derive(Debug)]
pub(super) struct Results {
    file: File,
    /// The lines of the file, without their details.
    records: BTreeSet<String>,
    /// The hash of each mutated crate and its tests. `--quick` changes it.
    crates: BTreeMap<&'static str, u64>,
    /// The hash of the simulator and its number of seeds, unless it is skipped.
    simulator: Option<u64>,
    /// The names in [`SURVIVORS`].
    pub(super) explained: BTreeSet<String>,
    is_recheck: bool,
}

impl Results {
    pub(super) fn open(root: &Path, folder: &Path, arguments: &Arguments) -> Result<Self> {
        let path = folder.join("results.tsv");
        let mut file = File::options().create(true).read(true).append(true).open(path)?;
        if arguments.is_fresh {
            file.set_len(0)?;
        }
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        let records = text.lines().filter_map(|line| Some(line.rsplit_once('\t')?.0.to_owned()));
        let hash_crate = |name| hash_folder(&root.join("crates").join(name));
        let quick = u64::from(arguments.is_quick);
        let crates = arguments.crates.iter().map(|name| Ok((*name, hash_crate(name)? ^ quick)));
        let simulator = match arguments.sim_seeds {
            0 => None,
            seeds => Some(hash_folder(&root.join("testing/sim"))?.wrapping_add(seeds)),
        };
        let survivors = fs::read_to_string(root.join(SURVIVORS));
        let explained = parse_survivors(&survivors.context(format!("cannot read {SURVIVORS}"))?)?;
        let crates = crates.collect::<Result<_>>()?;
        Ok(Self {
            file,
            records: records.collect(),
            crates,
            simulator,
            explained,
            is_recheck: arguments.is_recheck,
        })
    }

    pub(super) fn state(&self, mutant: &Mutant) -> State {
        let has = |verdict| self.records.contains(&self.record(mutant, verdict));
        let tests = Judge::Tests(mutant.crate_name);
        let simulator = Judge::Simulator;
        let is_explained = self.explained.contains(&mutant.name);
        if has(Verdict::Unviable) {
            State::Unviable
        } else if let Some(judge) =
            [tests, simulator].into_iter().find(|j| has(Verdict::Caught(*j)))
        {
            State::Caught(judge)
        } else if !has(Verdict::Passed(tests)) && (self.is_recheck || !is_explained) {
            State::Pending(tests)
        } else if is_explained {
            State::Explained
        } else if self.simulator.is_some() && !has(Verdict::Passed(simulator)) {
            State::Pending(simulator)
        } else {
            State::Survived
        }
    }

    pub(super) fn save(&mut self, mutant: &Mutant, verdict: Verdict, detail: &str) -> Result<()> {
        let record = self.record(mutant, verdict);
        // The line break comes first, so that an incomplete line cannot damage the next one.
        self.file.write_all(format!("\n{record}\t{detail}").as_bytes())?;
        self.records.insert(record);
        Ok(())
    }

    fn record(&self, mutant: &Mutant, verdict: Verdict) -> String {
        let (word, judge) = match verdict {
            Verdict::Unviable => ("unviable", 0),
            Verdict::Caught(Judge::Tests(_)) => ("caught by tests", 0),
            Verdict::Caught(Judge::Simulator) => ("caught by simulator", 0),
            Verdict::Passed(Judge::Tests(name)) => ("passed tests", self.crates[name]),
            Verdict::Passed(Judge::Simulator) => ("passed simulator", self.simulator.unwrap_or(0)),
        };
        format!("{word}\t{:016x}\t{}", mutant.context ^ judge, mutant.name)
    }
}

/// Returns the names of the survivors. Each paragraph has a reason, followed by names.
fn parse_survivors(text: &str) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    let mut has_reason = false;
    for (number, line) in (1..).zip(text.lines()) {
        if line.starts_with("crates/") {
            ensure!(has_reason, "{SURVIVORS}:{number}: the mutant has no reason; write one above");
            names.insert(line.to_owned());
        } else {
            has_reason = !line.trim().is_empty() && !line.starts_with('#');
        }
    }
    Ok(names)
}

/// Returns a hash that is the same in all versions of Rust: FNV-1a, with a final mixing step.
pub(super) fn hash(bytes: impl AsRef<[u8]>) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    let hash = bytes.as_ref().iter().fold(0xcbf2_9ce4_8422_2325, step);
    (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Returns a hash of the contents of all files below `folder`.
pub(super) fn hash_folder(folder: &Path) -> Result<u64> {
    let mut sum = 0_u64;
    let entries = fs::read_dir(folder);
    for entry in entries.with_context(|| format!("cannot list {}", folder.display()))? {
        let path = entry?.path();
        let part = if path.is_dir() { hash_folder(&path)? } else { hash(fs::read(&path)?) };
        sum = sum.wrapping_add(part);
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_survivor_needs_a_reason() {
        let names = parse_survivors("# Title\n\nIt is equal.\ncrates/a\ncrates/b\n").unwrap();
        assert_eq!(Vec::from_iter(names), ["crates/a", "crates/b"]);
        assert!(parse_survivors("It is equal.\ncrates/a\n\ncrates/b\n").is_err());
        assert!(parse_survivors("# Title\ncrates/a\n").is_err());
        parse_survivors(&fs::read_to_string(crate::root().join(SURVIVORS)).unwrap()).unwrap();
    }
}
