//! The record of all requests and watch streams.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use anyhow::{Result, bail};
use quorate_sim::history::{Operation, Outcome, Request, Response};

use super::api::Failure;
use crate::check::{self, Stream};
use crate::cluster::name;
use crate::report::Totals;

/// The observations of all clients. Times are microseconds since the start of the run.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The operations in the order of their invocation. Each `client` is the index of a member.
    pub(crate) operations: Vec<Operation>,
    /// The error message of each operation, or an empty text.
    pub(crate) errors: Vec<String>,
    pub(crate) streams: Vec<Stream>,
    /// The first response that could not be decoded.
    pub(crate) malformed: Option<String>,
    pub(crate) observed: Vec<Observed>,
    /// The revisions that acknowledged writes created.
    pub(crate) acknowledged: BTreeSet<i64>,
    /// The revisions that have changed a [side key](super::side).
    pub(super) side_revisions: BTreeSet<i64>,
    /// The highest revision in a response.
    pub(super) revision: i64,
}

/// The latest observations of one member.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Observed {
    /// The acknowledged write that was invoked last.
    pub(crate) ack: Option<Ack>,
    /// The current stream of the watcher that stays at this member.
    pub(super) stream: Option<usize>,
}

/// An acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ack {
    pub(crate) invoked: u64,
    pub(crate) returned: u64,
    pub(crate) revision: i64,
}

impl History {
    pub(super) fn new(members: usize) -> Self {
        Self { observed: vec![Observed::default(); members], revision: 1, ..Self::default() }
    }

    /// Adds an operation with an unknown outcome, and returns its index.
    pub(super) fn on_invoked(&mut self, member: usize, invoked: u64, request: Request) -> usize {
        let client = u32::try_from(member).expect("a cluster is small");
        let outcome = Outcome::Unknown { effect: None };
        self.operations.push(Operation { client, invoked, request, outcome });
        self.errors.push(String::new());
        self.operations.len() - 1
    }

    pub(super) fn on_returned(&mut self, index: usize, at: u64, result: Result<Response, Failure>) {
        let operation = &mut self.operations[index];
        let invoked = operation.invoked;
        let observed = &mut self.observed[member(operation)];
        match result {
            Ok(response) => {
                self.revision = self.revision.max(check::revision(&response).unwrap_or(0));
                if let Some(revision) = check::created(&response) {
                    self.acknowledged.insert(revision);
                    observed.ack = observed.ack.max(Some(Ack { invoked, returned: at, revision }));
                }
                operation.outcome = Outcome::Returned { at, response };
            }
            Err(Failure::Rejected(message)) => {
                operation.outcome = Outcome::Rejected;
                self.errors[index] = message;
            }
            Err(Failure::Unknown(message)) => self.errors[index] = message,
            Err(Failure::Malformed(message)) => {
                self.malformed.get_or_insert(format!("operation {index}: {message}"));
                self.errors[index] = message;
            }
        }
    }

    /// Returns true if the write that has created a revision is known.
    pub(super) fn explains(&self, revision: i64) -> bool {
        self.acknowledged.contains(&revision) || self.side_revisions.contains(&revision)
    }

    /// Returns true if the watcher that stays at `member` has received `revision`.
    pub(crate) fn has_watched(&self, member: usize, revision: i64) -> bool {
        self.observed[member].stream.is_some_and(|stream| revision < self.streams[stream].next())
    }

    /// Checks the operations and the watches. Every revision must have been resolved.
    pub(crate) fn check(&mut self) -> Result<()> {
        check::check(&mut self.operations, &self.side_revisions, &self.streams)
    }

    /// Fails if a response could not be decoded.
    pub(crate) fn check_responses(&self) -> Result<()> {
        match &self.malformed {
            Some(message) => bail!("a response is malformed: {message}"),
            None => Ok(()),
        }
    }

    pub(crate) fn totals(&self) -> Totals {
        let mut totals = Totals::default();
        for operation in &self.operations {
            match operation.outcome {
                Outcome::Returned { .. } => totals.answered += 1,
                Outcome::Rejected => totals.rejected += 1,
                Outcome::Unknown { effect } => {
                    totals.unknown += 1;
                    totals.unknown_applied += usize::from(effect.is_some());
                }
            }
        }
        for stream in self.streams.iter().filter(|stream| !stream.notifications.is_empty()) {
            totals.watch_streams += 1;
            totals.watch_events +=
                stream.notifications.iter().map(|it| it.events.len()).sum::<usize>();
        }
        totals
    }

    /// Writes the files `history.txt` and `watches.txt`.
    pub(crate) fn save(&self, directory: &Path) -> io::Result<()> {
        let mut file = BufWriter::new(File::create(directory.join("history.txt"))?);
        for (index, (operation, error)) in self.operations.iter().zip(&self.errors).enumerate() {
            let Operation { invoked, request, outcome, .. } = operation;
            let member = name(member(operation));
            write!(file, "operation {index} at {member}, invoked at {invoked}: {request}: ")?;
            writeln!(file, "{outcome:?} {error}")?;
        }
        file.flush()?;
        let mut file = BufWriter::new(File::create(directory.join("watches.txt"))?);
        for (index, stream) in self.streams.iter().enumerate() {
            writeln!(file, "stream {index} {stream}")?;
            for notification in &stream.notifications {
                writeln!(file, "  {notification:?}")?;
            }
            if let Some(revision) = stream.compacted {
                writeln!(file, "  cancelled by a compaction to revision {revision}")?;
            }
        }
        file.flush()
    }
}

fn member(operation: &Operation) -> usize {
    usize::try_from(operation.client).expect("a cluster is small")
}
