//! `cargo xtask sweep`: runs generated mutants against the tests and the simulator.
//!
//! cargo-mutants lists the mutants. This module runs them, because it can share one build among
//! many mutants, add a second judge, and resume. See docs/testing/mutation-testing.md.

mod arguments;
mod changes;
mod judge;
mod mutant;
mod report;
mod results;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::mutants::SourceCopy;
use crate::mutants::process::{Build, OutOfTime, Runner};
use crate::mutants::switches::{Blame, Switches};
use crate::print;
use arguments::Arguments;
use changes::Changes;
use judge::{Active, Case, Harness, Judge};
use mutant::Mutant;
use results::{Results, SURVIVORS, State, Verdict, hash};

pub(crate) use arguments::USAGE;

/// Runs the command with its arguments.
pub(crate) fn run(root: &Path, arguments: &[&str]) -> Result<()> {
    let arguments = Arguments::parse(arguments)?;
    let deadline = arguments.duration.map(|duration| Instant::now() + duration);
    let since = |base| changes::since(root, base, &arguments.crates);
    let changes = arguments.since.as_deref().map(since).transpose()?;
    if changes.as_ref().is_some_and(Changes::is_empty) {
        return print(&format!("SKIPPED: no line of {} changed\n", arguments.crates.join(", ")));
    }
    // A listing has its own folder, because it may run beside a sweep.
    let folder = root.join("target/sweep");
    let lister = Runner { folder: folder.join(format!("list-{}", std::process::id())), deadline };
    fs::create_dir_all(&lister.folder)?;
    let mutants = list(root, &arguments, &lister, changes.as_ref());
    fs::remove_dir_all(&lister.folder)?;
    let mutants = match mutants {
        Ok(mutants) => mutants,
        Err(error) if error.is::<OutOfTime>() => {
            return print("SKIPPED: the time limit was reached before the mutants were listed\n");
        }
        Err(error) => return Err(error),
    };
    let mut sweep = Sweep::new(root, &folder, &arguments, &mutants, changes.as_ref())?;
    if arguments.is_list {
        let states = sweep.states();
        return states.iter().try_for_each(|(mutant, state)| print(&report::line(mutant, *state)));
    }
    match sweep.run(&SourceCopy::make(root)?, &Runner { folder, deadline }) {
        Err(error) if error.is::<OutOfTime>() => print(&format!("{error}; run again to resume\n"))?,
        result => result?,
    }
    sweep.finish()
}

/// Lists the mutants of the changed files.
fn list(
    root: &Path,
    arguments: &Arguments,
    runner: &Runner,
    changes: Option<&Changes>,
) -> Result<Vec<Mutant>> {
    let program =
        mutant::install(root, runner).context("cannot install cargo-mutants; check the network")?;
    let mut mutants = Vec::new();
    for name in &arguments.crates {
        let files = changes.into_iter().flat_map(Changes::keys);
        let files: Vec<_> =
            files.filter(|file| file.starts_with(&format!("crates/{name}/"))).collect();
        if changes.is_none() || !files.is_empty() {
            mutants.extend(mutant::list(root, runner, &program, name, &files)?);
        }
    }
    Ok(mutants)
}

/// One run of the command.
#[derive(Debug)]
struct Sweep<'a> {
    arguments: &'a Arguments,
    /// All mutants of the listed files.
    listed: &'a [Mutant],
    /// The mutants that pass the filters, in the random order of the seed.
    candidates: Vec<&'a Mutant>,
    results: Results,
    /// The names of the mutants in functions that run at compile time.
    constant: BTreeSet<&'a str>,
}

impl<'a> Sweep<'a> {
    fn new(
        root: &Path,
        folder: &Path,
        arguments: &'a Arguments,
        listed: &'a [Mutant],
        changes: Option<&Changes>,
    ) -> Result<Self> {
        let mut candidates: Vec<&Mutant> = listed
            .iter()
            .filter(|mutant| mutant.name.contains(&arguments.pattern))
            .filter(|mutant| changes.is_none_or(|changes| mutant.is_in(changes)))
            .collect();
        // The rank of a mutant depends only on its name, so edits hardly change a sample.
        candidates.sort_by_cached_key(|mutant| hash(format!("{} {}", arguments.seed, mutant.name)));
        let results = Results::open(root, folder, arguments)?;
        Ok(Self { arguments, listed, candidates, results, constant: BTreeSet::new() })
    }

    /// Returns the selected mutants. A sample grows by one for each mutant that is unviable.
    fn states(&self) -> Vec<(&'a Mutant, State)> {
        let mut counts = BTreeMap::<&str, usize>::new();
        let mut states = Vec::new();
        for mutant in &self.candidates {
            let count = counts.entry(mutant.crate_name).or_default();
            if self.arguments.sample.is_none_or(|sample| *count < sample) {
                let state = self.results.state(mutant);
                *count += usize::from(state != State::Unviable);
                states.push((*mutant, state));
            }
        }
        states
    }

    fn run(&mut self, copy: &SourceCopy, runner: &Runner) -> Result<()> {
        let arguments = self.arguments;
        for judge in
            arguments.crates.iter().map(|name| Judge::Tests(name)).chain([Judge::Simulator])
        {
            self.run_judge(copy, &Harness { judge, tree: copy.root(), runner, arguments })?;
        }
        Ok(())
    }

    /// Runs all mutants that wait for one judge: first those that share a build, then the others.
    fn run_judge(&mut self, copy: &SourceCopy, harness: &Harness<'_>) -> Result<()> {
        let mut cases: Option<Vec<Case>> = None;
        loop {
            let states = self.states().into_iter();
            let pending = states.filter(|(_, state)| *state == State::Pending(harness.judge));
            let (mut batch, separate): (Vec<_>, Vec<_>) =
                pending.map(|(mutant, _)| mutant).partition(|mutant| {
                    mutant.body.is_some() && !self.constant.contains(&*mutant.name)
                });
            if batch.is_empty() && separate.is_empty() {
                return Ok(());
            }
            print(&format!(
                "{:?}: {} mutants remain\n",
                harness.judge,
                batch.len() + separate.len()
            ))?;
            if let Some(duration) = self.arguments.duration {
                // A larger batch could use all of the time for its build.
                batch.truncate(duration.as_secs().max(1).try_into()?);
            }
            match &mut cases {
                Some(cases) if batch.is_empty() => {
                    for mutant in separate {
                        self.run_separately(copy, harness, cases, mutant)?;
                    }
                }
                Some(_) | None => cases = self.run_batch(copy, harness, &batch)?.or(cases),
            }
        }
    }

    /// Runs a batch with one build, and returns the cases. If the build fails, removes the mutants
    /// that caused the errors from later batches, and returns `None`.
    fn run_batch(
        &mut self,
        copy: &SourceCopy,
        harness: &Harness<'_>,
        batch: &[&'a Mutant],
    ) -> Result<Option<Vec<Case>>> {
        let changes: Vec<_> =
            batch.iter().zip(0..).filter_map(|(mutant, number)| mutant.change(number)).collect();
        let switches = Switches::new(copy.root(), batch.len(), &changes)?;
        let _patched = copy.replace(&switches.files)?;
        let began = Instant::now();
        let programs = match harness.build()? {
            Build::Programs(programs) => programs,
            Build::Errors(errors) => return self.blame(&switches, batch, &errors).map(|()| None),
        };
        let seconds = began.elapsed().as_secs_f32();
        print(&format!("built {} mutants in {seconds:.1} s\n", batch.len()))?;
        let mut cases = harness.baseline(&programs)?;
        for (number, mutant) in batch.iter().enumerate() {
            let began = Instant::now();
            let active =
                switches.function(number).map(|function| Active { mutant: number, function });
            let failure = harness.first_failure(&mut cases, &mutant.file, active)?;
            self.save(mutant, harness.judge, failure, began)?;
        }
        Ok(Some(cases))
    }

    fn blame(&mut self, switches: &Switches, batch: &[&'a Mutant], errors: &[Value]) -> Result<()> {
        for blame in switches.blame(errors)? {
            match blame {
                Blame::Unviable(number) => {
                    self.results.save(batch[number], Verdict::Unviable, "")?
                }
                Blame::Constant(numbers) => {
                    self.constant.extend(numbers.iter().map(|number| &*batch[*number].name));
                }
            }
        }
        Ok(())
    }

    /// Runs a mutant that needs its own build.
    fn run_separately(
        &mut self,
        copy: &SourceCopy,
        harness: &Harness<'_>,
        cases: &mut [Case],
        mutant: &Mutant,
    ) -> Result<()> {
        let began = Instant::now();
        let text = mutant.apply(0..mutant.source.len());
        let _patched = copy.replace(&BTreeMap::from([(mutant.file.clone(), text)]))?;
        match harness.build()? {
            Build::Errors(_) => self.results.save(mutant, Verdict::Unviable, ""),
            Build::Programs(_) => {
                let failure = harness.first_failure(cases, &mutant.file, None)?;
                self.save(mutant, harness.judge, failure, began)
            }
        }
    }

    fn save(
        &mut self,
        mutant: &Mutant,
        judge: Judge,
        failure: Option<String>,
        began: Instant,
    ) -> Result<()> {
        let verdict = if failure.is_some() { Verdict::Caught } else { Verdict::Passed };
        let cause = failure.map(|case| format!(", {case}")).unwrap_or_default();
        let detail = format!("{:.2} s{cause}", began.elapsed().as_secs_f32());
        self.results.save(mutant, verdict(judge), &detail)?;
        let line = report::line(mutant, self.results.state(mutant));
        print(&format!("{} [{detail}]\n", line.trim_end()))
    }

    /// Prints the summary, and fails if a survivor has no explanation.
    fn finish(&self) -> Result<()> {
        let states = self.states();
        print(&report::summary(&self.arguments.crates, &states))?;
        for name in &self.results.explained {
            let is_obsolete = match self.listed.iter().find(|mutant| mutant.name == *name) {
                Some(mutant) => matches!(self.results.state(mutant), State::Caught(_)),
                None => self.listed.iter().any(|mutant| name.starts_with(&mutant.file)),
            };
            if is_obsolete {
                print(&format!("note: remove this obsolete line from {SURVIVORS}: {name}\n"))?;
            }
        }
        let count = states.iter().filter(|(_, state)| *state == State::Survived).count();
        ensure!(count == 0, "{count} mutants survived; add tests, or explain them in {SURVIVORS}");
        Ok(())
    }
}
