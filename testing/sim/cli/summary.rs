//! The summary of a batch, as text and as JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_sim::{Batch, Mark, Profile, Summary};
use serde::Serialize;

use crate::failure::Report;
use crate::progress::tenths;
use crate::{count, seconds};

/// The maximum number of uncovered situations to list. A situation is an event that the simulator
/// tracks for coverage, such as an election.
const LISTED_MAX: usize = 20;

/// A batch and its results.
#[derive(Debug)]
pub(crate) struct BatchReport<'a> {
    pub(crate) batch: &'a Batch,
    pub(crate) summary: &'a Summary,
    /// True if the user selected one seed with `--seed`.
    pub(crate) is_single: bool,
    pub(crate) elapsed: Duration,
    pub(crate) reports: &'a [Report],
}

impl BatchReport<'_> {
    /// Returns the summary as text.
    pub(crate) fn text(&self) -> String {
        let Summary { simulated, events, operations, hash, .. } = self.summary;
        let elapsed = self.elapsed;
        let jobs = self.jobs();
        let took = format!("{}.{:03} s", elapsed.as_secs(), elapsed.subsec_millis());
        let times = tenths(*simulated, elapsed, jobs);
        let share = if jobs == 1 { "" } else { " per job" };
        let of = if self.is_single { "the run" } else { "all runs" };

        let mut text = self.head();
        text += &format!(
            "  simulated    {} in {took} on {}: {times} times real time{share}\n",
            seconds(*simulated),
            count(jobs, "job"),
        );
        text += &format!("  events       {events}\n  operations   {operations}\n");
        text += &format!("  hash         {hash:016x} of {of}\n");
        text + &self.situations()
    }

    fn head(&self) -> String {
        let Batch { profile, first, seeds: requested, .. } = self.batch;
        let Summary { seeds, failures, .. } = self.summary;
        let profile = profile.name();

        if self.is_single {
            let how = if failures.is_empty() { "passed" } else { "failed" };
            return format!("seed {first} of profile {profile} {how}\n");
        }

        let outcome = match failures.len() {
            0 => format!("{} passed", count(*seeds, "seed")),
            number => format!("{number} of {} failed", count(*seeds, "seed")),
        };
        let begun =
            if seeds < requested { format!("; {requested} requested") } else { String::new() };
        format!("{outcome} (profile {profile}, first seed {first}{begun})\n")
    }

    /// Describes the coverage. Uncovered situations are listed only if there are few, because a
    /// short batch is expected to miss many.
    fn situations(&self) -> String {
        let has_locks = matches!(
            self.batch.profile,
            Profile::Standard | Profile::Mixed | Profile::Coordination | Profile::Jobs
        );
        let has_jobs = self.batch.profile == Profile::Jobs;
        let has_priorities = self.batch.profile == Profile::Priorities;
        let is_relevant = |mark: &Mark| {
            (has_locks || !mark.needs_coordination())
                && (has_jobs || !mark.needs_jobs())
                && (has_priorities || !mark.needs_priorities())
                && (self.batch.profile == Profile::Space || !mark.needs_space())
        };

        let missing: Vec<_> = self.summary.marks.missing().filter(is_relevant).collect();
        let all = Mark::ALL.iter().copied().filter(is_relevant).count();

        let mut text = format!("  situations   {} of {all} covered", all - missing.len());
        if !self.is_single && LISTED_MAX < missing.len() {
            text += "; more seeds cover more, and --json lists them all";
        }
        text.push('\n');

        if self.is_single || missing.is_empty() || LISTED_MAX < missing.len() {
            return text;
        }

        text += match self.batch.profile {
            Profile::Standard => "warning: these situations were not covered:\n",
            Profile::Mixed
            | Profile::Calm
            | Profile::Storm
            | Profile::Leases
            | Profile::LeaseDrift
            | Profile::Coordination
            | Profile::Jobs
            | Profile::Backup
            | Profile::Space
            | Profile::Values
            | Profile::Priorities
            | Profile::OnDisk
            | Profile::Only(_) => "not covered:\n",
        };
        for mark in missing {
            text += &format!("  {}\n", mark.name());
        }

        text
    }

    /// Returns the number of parallel runs.
    fn jobs(&self) -> u64 {
        let jobs = u64::try_from(self.batch.jobs.get()).unwrap_or(u64::MAX);
        jobs.min(self.batch.seeds)
    }

    /// Returns the summary as a JSON object.
    pub(crate) fn json(&self) -> serde_json::Result<String> {
        let Summary { seeds, simulated, events, operations, marks, hash, .. } = self.summary;
        let json = Json {
            profile: self.batch.profile.name(),
            first: self.batch.first,
            seeds: *seeds,
            seconds: self.batch.duration.map(|duration| duration / 1_000_000),
            failed: self.reports.len(),
            failures: self.reports,
            simulated_us: *simulated,
            elapsed_us: self.elapsed.as_micros(),
            jobs: self.jobs(),
            events: *events,
            operations: *operations,
            hash: format!("{hash:016x}"),
            situations: Mark::ALL.iter().map(|mark| (mark.name(), marks.count(*mark))).collect(),
        };
        serde_json::to_string(&json)
    }
}

#[derive(Serialize)]
struct Json<'a> {
    profile: String,
    first: u64,
    seeds: u64,
    /// The value of `--seconds`, or `None` for the default of the profile.
    seconds: Option<u64>,
    failed: usize,
    failures: &'a [Report],
    simulated_us: u64,
    elapsed_us: u128,
    jobs: u64,
    events: u64,
    operations: u64,
    hash: String,
    /// The number of occurrences of each situation.
    situations: BTreeMap<&'static str, u64>,
}
