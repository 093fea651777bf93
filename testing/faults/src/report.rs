//! The progress lines and the summary of a run.

use std::fmt;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use serde::Serialize;

use crate::load::services::Counts;

/// Writes a line to standard error.
pub(crate) fn progress(line: fmt::Arguments<'_>) {
    // A closed terminal must not prevent the cleanup.
    drop(writeln!(io::stderr().lock(), "{line}"));
}

/// The summary of a run.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) verdict: Verdict,
    pub(crate) seed: u64,
    pub(crate) seconds: f64,
    pub(crate) steps: Vec<Completed>,
    pub(crate) skipped: Vec<Skipped>,
    pub(crate) totals: Totals,
    pub(crate) services: Option<Counts>,
    /// The number of transfers that were sent.
    pub(crate) transfers: u32,
    /// The number of acknowledged increments.
    pub(crate) increments: usize,
    pub(crate) disruptions: Disruptions,
    pub(crate) failures: Vec<String>,
    /// The directory with the logs and the history, which remains after a failure.
    pub(crate) directory: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    Passed,
    Failed,
    Interrupted,
}

/// A step from which the cluster has recovered.
#[derive(Debug, Serialize)]
pub(crate) struct Completed {
    pub(crate) step: String,
    /// The observation that proves that the step had an effect.
    pub(crate) effect: String,
    /// The start and the end, in the microseconds of the history.
    pub(crate) microseconds: [u64; 2],
}

/// A fault or a check that was not possible.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Skipped {
    pub(crate) name: String,
    /// The cause, and the way to remove it.
    pub(crate) reason: String,
}

/// The size of a history.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Totals {
    pub(crate) answered: usize,
    pub(crate) rejected: usize,
    pub(crate) unknown: usize,
    /// The unknown requests that created a revision.
    pub(crate) unknown_applied: usize,
    pub(crate) watch_streams: usize,
    pub(crate) watch_events: usize,
}

/// The numbers of the events that one step may contain several times.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Disruptions {
    /// The losses of power. A loss at all members is one loss.
    pub(crate) power_losses: usize,
    /// The completed changes of the members.
    pub(crate) changes: usize,
    /// The stops that have interrupted those changes.
    pub(crate) stops: usize,
    /// The stops that have left their victim with only a part of its first checkpoint.
    pub(crate) stops_during_download: usize,
}

impl Verdict {
    pub(crate) fn exit_code(self) -> ExitCode {
        match self {
            Self::Passed => ExitCode::SUCCESS,
            Self::Failed => ExitCode::FAILURE,
            Self::Interrupted => ExitCode::from(130),
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Passed => "passed",
            Self::Failed => "FAILED",
            Self::Interrupted => "was interrupted",
        })
    }
}

impl fmt::Display for Skipped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SKIPPED {}: {}", self.name, self.reason)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { verdict, seed, seconds, totals, .. } = self;
        writeln!(f, "seed {seed} {verdict} after {} steps in {seconds:.1} s", self.steps.len())?;
        writeln!(
            f,
            "  requests: {} answered, {} rejected, {} unknown, of which {} were applied",
            totals.answered, totals.rejected, totals.unknown, totals.unknown_applied
        )?;
        let Totals { watch_events, watch_streams, .. } = totals;
        writeln!(f, "  watches: {watch_events} events on {watch_streams} streams")?;
        writeln!(f, "  transfers of money: {}", self.transfers)?;
        writeln!(f, "  increments: {}", self.increments)?;
        if let Some(Counts { expired_leases, expired_keys, messages, users, .. }) = self.services {
            writeln!(
                f,
                "  checked: {expired_leases} expired leases, {expired_keys} expired keys, \
                 {messages} messages, {users} users"
            )?;
        }
        let Disruptions { power_losses, changes, stops, stops_during_download } = self.disruptions;
        writeln!(f, "  losses of power: {power_losses}")?;
        writeln!(
            f,
            "  changes of the members: {changes}, interrupted {stops} times \
             ({stops_during_download} during a download)"
        )?;
        for skipped in &self.skipped {
            writeln!(f, "  {skipped}")?;
        }
        for failure in &self.failures {
            writeln!(f, "  failure: {}", failure.replace('\n', "\n    "))?;
        }
        if let Some(directory) = &self.directory {
            writeln!(f, "  The logs and the history are in {}", directory.display())?;
            writeln!(f, "  To repeat the schedule, use the same options and --seed {seed}")?;
        }
        Ok(())
    }
}
