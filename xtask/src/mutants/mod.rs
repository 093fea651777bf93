//! `cargo xtask mutants`: plants known bugs, one at a time, and checks that each is caught.
//!
//! Each patch in `testing/mutants/` is a bug (see its README). The patches are applied to a copy of
//! the sources in `target/mutants`. If a mutant survives, the command fails.
//!
//! The patches that change only function bodies share one build of the simulator, or of a package's
//! tests. Each other patch has its own build.

mod arguments;
pub(crate) mod bodies;
pub(crate) mod copy;
mod hunt;
pub(crate) mod patch;
mod process;
mod report;
pub(crate) mod switches;
#[cfg(test)]
mod tests;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, bail};

use crate::print;
use arguments::{Arguments, select};
use copy::Patched;
use hunt::{Found, Hunter, NO_SWITCH, Violation};
use patch::{Expectation, Mutant};
use process::Build;
use report::{Outcome, Verdict, summary};
use switches::{Blame, Switches};
use upgrade::Upgrade;

pub(crate) use arguments::USAGE;
pub(crate) use copy::SourceCopy;

/// The number of seeds that the unpatched sources must pass first.
const UNPATCHED_SEEDS: u32 = 10;

/// The number of seeds that measure the failure rate of a rarely visible mutant.
const EXPECTED_SEEDS: u64 = 500;

/// The copy of the simulator with switches, which later builds do not overwrite. A `.tsv` file
/// beside it lists them, for runs by hand.
const BATCH_PROGRAM: &str = "target/mutants/hunt-batch";

/// Mutants by the values of their switches.
type Batch<'a> = BTreeMap<usize, &'a Mutant>;

/// Runs the command with its arguments.
pub(crate) fn run(root: &Path, arguments: &[&str]) -> anyhow::Result<()> {
    let arguments = Arguments::parse(arguments)?;
    let folder = root.join("testing/mutants");
    let (mutants, unreadable) = patch::load(&folder)?;
    for error in &unreadable {
        print(&format!("error: {error:#}\n"))?;
    }
    let chosen = select(&mutants, &arguments)?;
    if arguments.list {
        for mutant in &chosen {
            print(&format!("{:<34} {:<12} {}\n", mutant.name, mutant.group, mutant.rule))?;
        }
    } else {
        hunt_all(root, &chosen, arguments.seeds)?;
    }
    match unreadable.len() {
        0 => Ok(()),
        count => bail!("{count} headers in testing/mutants/ are invalid; fix the errors above"),
    }
}

/// Tests the `chosen` mutants, and fails unless each is caught.
fn hunt_all(root: &Path, chosen: &[Mutant], seeds: u64) -> anyhow::Result<()> {
    let results = hunt_each(root, chosen, seeds)?;
    print(&summary(&results))?;
    let failed: Vec<&str> =
        results.iter().filter(|result| !result.is_good()).map(|result| &*result.name).collect();
    if !failed.is_empty() {
        bail!("{} of {} mutants: {}", failed.len(), results.len(), failed.join(", "));
    }
    Ok(())
}

/// Tests the mutants and prints each result: first those that share a build, then the others.
fn hunt_each(root: &Path, chosen: &[Mutant], seeds: u64) -> anyhow::Result<Vec<Outcome>> {
    let copy = SourceCopy::make(root)?;
    let mut hunter = Hunter::new(copy.root(), root);
    let mut results = Vec::new();
    let mut separate = Vec::new();
    let mut report = |result: Outcome| print(&format!("{result}\n")).map(|()| results.push(result));
    let (upgrades, chosen): (Vec<_>, Vec<_>) =
        chosen.iter().cloned().partition(|mutant| mutant.upgrade_failure().is_some());
    for package in chosen.iter().map(Mutant::package).collect::<BTreeSet<_>>() {
        let mutants: Vec<&Mutant> =
            chosen.iter().filter(|mutant| mutant.package() == package).collect();
        let mut batch: Batch<'_> = (NO_SWITCH + 1..).zip(mutants.iter().copied()).collect();
        let _patched = build_batch(&copy, &hunter, package, &mut batch)?;
        if package.is_none() {
            save_batch(root, &hunter, &batch)?;
        }
        check_unpatched(&mut hunter, package, &mutants)?;
        for (switch, mutant) in &batch {
            report(hunt_one(&copy, &hunter, mutant, *switch, seeds))?;
        }
        separate
            .extend(mutants.into_iter().filter(|own| !batch.values().any(|other| other == own)));
    }
    // Consecutive builds change the same crate, so they rebuild little.
    separate.sort_by_key(|mutant| (mutant.package(), &mutant.files));
    for mutant in separate {
        report(hunt_one(&copy, &hunter, mutant, NO_SWITCH, seeds))?;
    }
    if !upgrades.is_empty() {
        let upgrade = Upgrade::new(root, &hunter)?;
        for mutant in &upgrades {
            report(upgrade.hunt(&copy, mutant, mutant.upgrade_failure().unwrap_or_default()))?;
        }
    }
    Ok(results)
}

/// Builds the simulator, or the tests of `package`, with switches. Removes the mutants that need
/// their own build from `batch`.
fn build_batch(
    copy: &SourceCopy,
    hunter: &Hunter,
    package: Option<&str>,
    batch: &mut Batch<'_>,
) -> anyhow::Result<Patched> {
    let began = Instant::now();
    let total = batch.len();
    let judge = package.map_or("the simulator".to_owned(), |name| format!("the tests of {name}"));
    // If a patch does not apply, its own build reports the error.
    let changes = |(switch, mutant): (&usize, &&Mutant)| bodies::changes(copy, mutant, *switch);
    let mut changes: Vec<_> = batch.iter().filter_map(changes).flatten().collect();
    loop {
        batch.retain(|switch, _| changes.iter().any(|change| change.mutant == *switch));
        let shared = batch.len();
        let own = total - batch.len();
        print(&format!("building {judge} with {shared} mutants; {own} need their own build\n"))?;
        let switches = Switches::new(copy.root(), &changes)?;
        let patched = copy.replace(&switches.files)?;
        let Build::Errors(errors) = hunter.build(package)? else {
            print(&format!("built in {:.1} s\n", began.elapsed().as_secs_f32()))?;
            return Ok(patched);
        };
        for blame in switches.blame(&errors)? {
            changes.retain(|change| match &blame {
                Blame::Unviable(switch) => change.mutant != *switch,
                Blame::Constant(switches) => !switches.contains(&change.mutant),
            });
        }
    }
}

/// Saves the simulator and the values of its switches, because later builds overwrite it.
fn save_batch(root: &Path, hunter: &Hunter, batch: &Batch<'_>) -> anyhow::Result<()> {
    let program = root.join(BATCH_PROGRAM);
    let line = |(switch, mutant): (_, &&Mutant)| {
        format!("{switch}\t{}\t{}\n", mutant.name, mutant.profile)
    };
    // A running program cannot be overwritten, but a rename can replace it.
    std::fs::copy(hunter.program(), program.with_extension("new"))
        .and_then(|_| std::fs::rename(program.with_extension("new"), &program))
        .and_then(|()| {
            std::fs::write(
                program.with_extension("tsv"),
                batch.iter().map(line).collect::<String>(),
            )
        })
        .with_context(|| format!("cannot write {BATCH_PROGRAM}"))
}

/// Checks that the build passes without an active mutant. Otherwise every mutant would appear to
/// be caught.
fn check_unpatched(
    hunter: &mut Hunter,
    package: Option<&str>,
    mutants: &[&Mutant],
) -> anyhow::Result<()> {
    if let Some(package) = package {
        if !hunter.tests_pass(package, NO_SWITCH)? {
            bail!("the unchanged tree fails the tests of {package}");
        }
        return print(&format!("unchanged: the tests of {package} passed\n"));
    }

    for script in BTreeSet::from_iter(mutants.iter().flat_map(|mutant| &mutant.script)) {
        if let Some(Violation { checker, message }) = hunter.run_script(script, NO_SWITCH)?.pop() {
            bail!("the unchanged tree fails: {script}, {checker}: {message}");
        }
        print(&format!("unchanged: {script} passed\n"))?;
    }

    for profile in mutants.iter().map(|mutant| &mutant.profile).collect::<BTreeSet<_>>() {
        match hunter.warm_up(profile, UNPATCHED_SEEDS)? {
            Found::Survived { seeds } => {
                print(&format!("unchanged: {seeds} seeds of {profile} passed\n"))?;
            }
            Found::Caught { seed, checker, message, .. } => {
                bail!("the unchanged tree fails: seed {seed} of {profile}, {checker}: {message}")
            }
            Found::Died { how } => bail!("the unchanged tree fails: the simulator {how}"),
            Found::Exceeded(limit) => bail!("the unchanged tree exceeds {limit} with {profile}"),
        }
    }
    Ok(())
}

/// Tests one mutant. If it has no switch, applies its patch and builds it first.
fn hunt_one(
    copy: &SourceCopy,
    hunter: &Hunter,
    mutant: &Mutant,
    switch: usize,
    seeds: u64,
) -> Outcome {
    let began = Instant::now();
    let patched = (switch == NO_SWITCH).then(|| build_separately(copy, hunter, mutant)).transpose();
    let building = began.elapsed();
    let verdict = patched.and_then(|_patched| {
        Ok(match &mutant.expectation {
            Expectation::Caught => match &mutant.script {
                Some(script) => Verdict::of_script(mutant, hunter.run_script(script, switch)?),
                None => Verdict::of(mutant, search_seeds(hunter, mutant, switch, seeds)?),
            },
            Expectation::OneSeedIn(seldom) => {
                let count = seeds.max(EXPECTED_SEEDS);
                Verdict::of_share(*seldom, hunter.count(&mutant.profile, count, switch)?)
            }
            Expectation::Tests(package) => {
                Verdict::of_tests(package, hunter.tests_pass(package, switch)?)
            }
            Expectation::Upgrade(_) => unreachable!("these mutants have their own builds"),
        })
    });
    let verdict = verdict.unwrap_or_else(|error| Verdict::Error(format!("{error:#}")));
    Outcome { name: mutant.name.clone(), verdict, building, hunting: began.elapsed() - building }
}

/// Runs random seeds until one fails. That seed must pass without the mutant, because a rare
/// failure of the unchanged sources would otherwise catch every mutant that survives until then.
fn search_seeds(
    hunter: &Hunter,
    mutant: &Mutant,
    switch: usize,
    seeds: u64,
) -> anyhow::Result<Found> {
    let profile = &mutant.profile;
    let found = hunter.hunt(profile, seeds, switch)?;

    if let Found::Caught { seed, checker, message, .. } = &found
        && !hunter.passes_unchanged(profile, seed)?
    {
        bail!("seed {seed} of {profile} also fails without the mutant; {checker}: {message}");
    }
    Ok(found)
}

fn build_separately(
    copy: &SourceCopy,
    hunter: &Hunter,
    mutant: &Mutant,
) -> anyhow::Result<Patched> {
    let patched = copy.apply(mutant)?;
    let Build::Errors(errors) = hunter.build(mutant.package())? else { return Ok(patched) };
    // The first two lines have the message and its location.
    let first = errors.first().and_then(|error| error["rendered"].as_str()).unwrap_or_default();
    let first: Vec<&str> = first.lines().take(2).map(str::trim).collect();
    let file = mutant.file();
    let first = first.join(" ");
    bail!("{file} does not compile; adapt it to the sources, or delete it: {first}")
}
