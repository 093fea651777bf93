//! The shares of successful requests, and the summary of a run.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::Serialize;

use super::MEMBERS;
use super::clients::Call;
use crate::report::{Skipped, Verdict};

/// The summary of a schedule.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    pub(super) seed: u64,
    pub(super) skipped: Vec<Skipped>,
    pub(super) quorate: Outcome,
    pub(super) etcd: Option<Outcome>,
}

/// The results of one server.
#[derive(Debug, Serialize)]
pub(super) struct Outcome {
    pub(super) verdict: Verdict,
    /// The shares, by the name of the step.
    pub(super) shares: BTreeMap<String, Shares>,
    /// The broken guarantees. Those of etcd do not end its run.
    pub(super) failures: Vec<String>,
    /// The directory with the logs, which remains after a failure.
    pub(super) directory: Option<PathBuf>,
}

/// The requests that began during one step, by the endpoints of their client.
#[derive(Debug, Default, Serialize)]
pub(super) struct Shares {
    /// The client whose only endpoint is the affected member.
    affected: Share,
    /// The other clients with one endpoint.
    others: Share,
    all_endpoints: Share,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Share {
    sent: u32,
    succeeded: u32,
}

impl Shares {
    /// Counts calls. Without a member, the fault affects all of them.
    pub(super) fn of(calls: impl Iterator<Item = Call>, member: Option<usize>) -> Self {
        let mut shares = Self::default();
        for call in calls {
            let share = match call.client {
                MEMBERS => &mut shares.all_endpoints,
                client if member.is_none_or(|member| member == client) => &mut shares.affected,
                _ => &mut shares.others,
            };
            share.sent += 1;
            share.succeeded += u32::from(call.succeeded);
        }
        shares
    }

    const fn columns(&self) -> [Share; 3] {
        [self.affected, self.others, self.all_endpoints]
    }
}

impl fmt::Display for Shares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [affected, others, all] = self.columns();
        write!(f, "successes in %: {affected} at it, {others} at others, {all} with all endpoints")
    }
}

impl fmt::Display for Share {
    /// Rounds down, so that 100 means that no request failed.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (100 * self.succeeded).checked_div(self.sent) {
            Some(percent) => write!(f, "{percent}"),
            None => f.write_str("-"),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let brackets = if self.etcd.is_some() { ", with etcd's in brackets" } else { "" };
        writeln!(f, "Successful requests in percent, by the client's endpoints{brackets}:\n")?;
        writeln!(f, "| fault | the affected member | another member | all members |")?;
        writeln!(f, "|---|--:|--:|--:|")?;

        for (step, shares) in &self.quorate.shares {
            let etcd = self.etcd.as_ref().and_then(|etcd| etcd.shares.get(step));
            write!(f, "| {step} |")?;
            for (column, share) in shares.columns().iter().enumerate() {
                match etcd.filter(|_| 0 < share.sent) {
                    Some(etcd) => write!(f, " {share} ({}) |", etcd.columns()[column])?,
                    None => write!(f, " {share} |")?,
                }
            }
            writeln!(f)?;
        }

        writeln!(f, "\nseed {} {}", self.seed, self.quorate.verdict)?;
        for skipped in &self.skipped {
            writeln!(f, "  {skipped}")?;
        }
        self.quorate.write_failures(f, "failure")?;
        self.etcd.iter().try_for_each(|etcd| etcd.write_failures(f, "etcd"))
    }
}

impl Outcome {
    fn write_failures(&self, f: &mut fmt::Formatter<'_>, label: &str) -> fmt::Result {
        for failure in &self.failures {
            writeln!(f, "  {label}: {}", failure.replace('\n', "\n    "))?;
        }
        match &self.directory {
            Some(directory) => writeln!(f, "  The logs are in {}", directory.display()),
            None => Ok(()),
        }
    }
}
