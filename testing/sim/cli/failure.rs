//! Reporting and shrinking of failed seeds.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use quorate_sim::{Batch, Checker, Failure, Profile, SHRINK_BUDGET, Schedule, SeedFailure, shrink};
use serde::Serialize;

use crate::progress::ShrinkBar;
use crate::{count, indented, seconds};

/// The report of a failed seed.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    seed: u64,
    /// The checker that failed, or `determinism` if two runs differed.
    checker: &'static str,
    message: String,
    /// The simulated time of the failure, in microseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    at_us: Option<u64>,
    /// The number of the failing event.
    #[serde(skip_serializing_if = "Option::is_none")]
    event: Option<u64>,
    /// The command that reruns the seed with a trace.
    replay: String,
    /// The command that opens the seed in the playground, which runs only the server's state.
    #[serde(skip)]
    watch: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shrunk: Option<Saved>,
}

/// A schedule that was shrunk and written to a file.
#[derive(Debug, Serialize)]
struct Saved {
    file: PathBuf,
    /// The command that replays the file.
    play: String,
    faults: usize,
    /// The number of the failing event.
    event: u64,
    #[serde(skip)]
    description: String,
}

/// The checker name that is reported if two runs of a seed differ.
const DETERMINISM: &str = "determinism";

impl Report {
    pub(crate) fn new(batch: &Batch, seed: u64, trouble: &SeedFailure) -> Self {
        let (checker, message, at_us, event) = match trouble {
            SeedFailure::Failed(Failure { checker, message, at, event }) => {
                (checker.name(), message.clone(), Some(*at), Some(*event))
            }
            SeedFailure::NotDeterministic { same, runs: [one, other] } => {
                let message = format!(
                    "two runs of this seed are identical up to event {same} and then diverge; they \
                     end after {} and {} events, with hashes {:016x} and {:016x}",
                    one.0, other.0, one.1, other.1
                );
                (DETERMINISM, message, None, None)
            }
        };

        let replay = replay(batch, seed);
        let run = replay.split(" --trace").next().unwrap_or_default();
        let is_watchable = batch.profile != Profile::OnDisk;
        let watch = is_watchable.then(|| run.replace("sim run", "playground"));

        Self { seed, checker, message, at_us, event, replay, watch, shrunk: None }
    }

    /// Shrinks the schedule in at most `budget` runs, and saves it in `directory`.
    fn shrink(
        &mut self,
        schedule: &Schedule,
        failure: &Failure,
        budget: u32,
        directory: &Path,
    ) -> Result<()> {
        let bar = ShrinkBar::new(self.seed, budget);
        let shrunk = shrink(schedule, failure, budget, &mut |progress| bar.on_progress(progress));
        bar.finish();

        let Some(left) = shrunk.failure else {
            self.message += "\nthe failure did not reproduce, so the run depends on more than \
                             its seed; use --twice to find the divergence";
            return Ok(());
        };

        let name = format!("failure-{}-{}.toml", schedule.profile, self.seed);
        let is_here = directory == Path::new(".");
        let file = if is_here { PathBuf::from(name) } else { directory.join(name) };
        fs::write(&file, shrunk.schedule.to_text())
            .with_context(|| format!("{} cannot be written", file.display()))?;

        let faults = shrunk.schedule.faults.len();
        let runs = shrunk.runs;
        let description = format!(
            "shrunk from {} and {} events to {} and {}, in {}",
            count_faults(schedule),
            failure.event,
            count_faults(&shrunk.schedule),
            left.event,
            count(u64::from(runs), "run")
        );
        let play = format!("cargo sim replay {}", file.display());
        self.shrunk = Some(Saved { file, play, faults, event: left.event, description });

        Ok(())
    }

    /// Returns the full report.
    pub(crate) fn text(&self) -> String {
        let mut text = format!("seed {} failed: {}", self.seed, self.checker);
        if let (Some(at), Some(event)) = (self.at_us, self.event) {
            text += &format!(", after {}, at event {event}", seconds(at));
        }
        text += "\n";

        text += &indented(&self.message);
        text += &format!("  to run it again: {}\n", self.replay);
        if let Some(watch) = &self.watch {
            text += &format!("  to watch it:     {watch}\n");
        }

        if let Some(Saved { play, description, .. }) = &self.shrunk {
            text += &format!("  {description}\n  to replay that:  {play}\n");
        }

        text + "\n"
    }

    /// Returns a one-line summary.
    pub(crate) fn line(&self) -> String {
        let first = self.message.lines().next().unwrap_or_default();
        format!("seed {} failed: {}: {first}", self.seed, self.checker)
    }
}

/// Reports all failures of a batch. If `directory` is set, the first failure of each checker is
/// shrunk and saved there. Later failures of that checker probably have the same cause.
pub(crate) fn report(
    batch: &Batch,
    failures: &[(u64, SeedFailure)],
    directory: Option<&Path>,
    mut print: impl FnMut(&str) -> Result<()>,
) -> Result<Vec<Report>> {
    let mut shrunk: BTreeSet<Checker> = BTreeSet::new();
    let mut reports = Vec::new();

    for (seed, trouble) in failures {
        let mut report = Report::new(batch, *seed, trouble);
        if let (SeedFailure::Failed(failure), Some(directory)) = (trouble, directory)
            && shrunk.insert(failure.checker)
        {
            let schedule = Schedule::generate(&batch.profile, *seed, batch.duration);
            if let Err(error) = report.shrink(&schedule, failure, SHRINK_BUDGET, directory) {
                // Print the failure even if its schedule cannot be saved.
                print(&report.text())?;
                return Err(error);
            }
        }

        print(&report.text())?;
        reports.push(report);
    }

    Ok(reports)
}

fn count_faults(schedule: &Schedule) -> String {
    count(u64::try_from(schedule.faults.len()).unwrap_or(u64::MAX), "fault")
}

/// Returns the command that reruns a seed of a batch with a trace.
fn replay(batch: &Batch, seed: u64) -> String {
    let profile = batch.profile.name();
    let seconds = batch.duration.map(|duration| format!(" --seconds {}", duration / 1_000_000));
    let seconds = seconds.unwrap_or_default();
    format!("cargo sim run --seed {seed} --profile {profile}{seconds} --trace seed-{seed}.trace")
}

#[cfg(test)]
mod tests {
    use std::num::NonZero;

    use super::*;
    use quorate_sim::{Script, run};

    fn batch() -> Batch {
        Batch {
            profile: Profile::Standard,
            first: 1,
            seeds: 1,
            duration: Some(7_000_000),
            jobs: NonZero::<usize>::MIN,
            keep_going: false,
            twice: false,
        }
    }

    fn failed(failure: Failure) -> SeedFailure {
        SeedFailure::Failed(failure)
    }

    /// Returns a schedule that fails with a stale read.
    fn stale() -> (Schedule, Failure) {
        let script = Script::parse(include_str!("../tests/scripts/stale-read.toml"));
        let schedule = script.expect("the script is valid").schedule(1);
        let failure = run(&schedule).failure.expect("a read is stale");
        (schedule, failure)
    }

    #[test]
    fn a_failure_is_shrunk_saved_and_reported() {
        let directory = tempfile::tempdir().expect("a directory");
        let (schedule, failure) = stale();
        let mut report = Report::new(&batch(), schedule.seed, &failed(failure.clone()));

        report.shrink(&schedule, &failure, 12, directory.path()).expect("it can be written");

        let file = directory.path().join(format!("failure-script-{}.toml", schedule.seed));
        let kept = Schedule::parse(&fs::read_to_string(&file).expect("it is there"));
        let kept = kept.expect("it can be read");
        assert_eq!(run(&kept).failure.map(|left| left.checker), Some(failure.checker));

        let text = report.text();
        for part in [
            format!(
                "seed {} failed: {}, after {}.",
                schedule.seed,
                failure.checker,
                failure.at / 1_000_000
            ),
            format!("at event {}\n  {}\n", failure.event, failure.message),
            format!("cargo sim run --seed {} --profile standard --seconds 7 ", schedule.seed),
            format!("shrunk from 1 fault and {} events to ", failure.event),
            format!("cargo sim replay {}\n", file.display()),
        ] {
            assert!(text.contains(&part), "{part} is missing in:\n{text}");
        }

        let json = serde_json::to_value(&report).expect("it is JSON");
        assert_eq!(json["shrunk"]["file"], file.display().to_string());
        assert_eq!(json["event"], failure.event);
    }

    #[test]
    fn an_unreproducible_failure_is_not_saved() {
        let directory = tempfile::tempdir().expect("a directory");
        let (mut schedule, failure) = stale();
        schedule.faults.clear();

        let mut report = Report::new(&batch(), schedule.seed, &failed(failure.clone()));
        report.shrink(&schedule, &failure, 12, directory.path()).expect("nothing is written");

        assert!(report.text().contains("did not reproduce"), "{}", report.text());
        assert_eq!(fs::read_dir(directory.path()).expect("a directory").count(), 0);
    }

    #[test]
    fn a_write_error_names_the_file() {
        let (schedule, failure) = stale();
        let mut report = Report::new(&batch(), schedule.seed, &failed(failure.clone()));
        let error = report.shrink(&schedule, &failure, 1, Path::new("no/such/dir"));
        let error = format!("{:#}", error.expect_err("the directory is missing"));

        assert!(error.contains("no/such/dir/failure-script-"), "{error}");
        assert!(error.contains("cannot be written: No such file"), "{error}");
    }

    #[test]
    fn each_failure_is_reported_once() {
        let runs = [(10, 11), (12, 13)];
        let failures = [
            (3, SeedFailure::NotDeterministic { same: 256, runs }),
            (
                9,
                failed(Failure {
                    checker: Checker::Liveness,
                    message: "two\nlines".to_owned(),
                    at: 1_500_000,
                    event: 77,
                }),
            ),
        ];

        let mut printed = String::new();
        let print = |text: &str| {
            printed += text;
            Ok(())
        };
        let reports = report(&batch(), &failures, None, print).expect("printing succeeds");

        assert_eq!(
            printed,
            "\
seed 3 failed: determinism
  two runs of this seed are identical up to event 256 and then diverge; they end after 10 and 12 \
events, with hashes 000000000000000b and 000000000000000d
  to run it again: cargo sim run --seed 3 --profile standard --seconds 7 --trace seed-3.trace
  to watch it:     cargo playground --seed 3 --profile standard --seconds 7

seed 9 failed: liveness, after 1.500000 s, at event 77
  two
  lines
  to run it again: cargo sim run --seed 9 --profile standard --seconds 7 --trace seed-9.trace
  to watch it:     cargo playground --seed 9 --profile standard --seconds 7

"
        );
        assert_eq!(reports[1].line(), "seed 9 failed: liveness: two");
    }
}
