//! Checks that all members apply the same commands in the same order, with the same results.
//!
//! The first member that applies an index defines the expected command and state. An independent
//! [`Model`] also checks each command of a session. With or without a session, an operation must
//! take effect at most once and have a single reply.

use std::fmt::Debug;

use bytes::Bytes;
use quorate_raft::{Index, Term};
use quorate_replica::sessions::{Limits, SessionError};
use quorate_replica::{Command, Version};

use crate::checkers::{Model, Verdict, ensure};
use crate::runner::{Mark, Marks};

/// The commands applied by any member, and their results.
#[derive(Debug)]
pub(crate) struct AppliedLog<R> {
    /// The commands that were applied, by index.
    applied: Vec<Option<Applied>>,
    /// The result of each operation, by operation number.
    done: Vec<OperationResult<R>>,
    sessions: Model,
    pub(crate) marks: Marks,
}

/// An applied command and its result.
#[derive(Clone, Debug)]
pub(crate) struct Applied {
    pub(crate) operation: u64,
    pub(crate) term: Term,
    /// The command as stored in the log.
    pub(crate) body: Bytes,
    pub(crate) verdict: Verdict,
    /// The cluster version at which the command was applied.
    pub(crate) version: Version,
    /// The digest of the state after the command.
    pub(crate) digest: u64,
}

/// The result of an operation.
#[derive(Clone, Debug)]
struct OperationResult<R> {
    /// The index at which the operation took effect, or 0.
    index: u64,
    /// The operation's reply, if any member has computed it.
    reply: Option<R>,
}

/// A report that one member has applied a command.
pub(crate) struct ApplyReport<'a> {
    /// The member's number, starting at 1.
    pub(crate) member: usize,
    pub(crate) command: &'a Command,
    pub(crate) operation: u64,
    /// True if the command reached the workload's state machine.
    pub(crate) took_effect: bool,
    /// The response, if a client is waiting at this member.
    pub(crate) response: Option<Result<u64, SessionError>>,
    pub(crate) version: Version,
    /// The digest after the command. A state on disk has none while it is ahead of its log.
    pub(crate) digest: Option<u64>,
}

impl<R: Clone + Debug + PartialEq> AppliedLog<R> {
    pub(crate) fn new(limits: Limits) -> Self {
        let applied = Vec::new();
        let done = Vec::new();
        let marks = Marks::default();
        Self { applied, done, sessions: Model::new(limits), marks }
    }

    /// Records that an operation reached the workload's state machine at a member. All members must
    /// compute the same reply, because any of them may have to answer a retry.
    pub(crate) fn on_effect(
        &mut self,
        member: usize,
        index: u64,
        operation: u64,
        reply: Option<&R>,
    ) {
        let number = usize::try_from(operation).expect("operations are few");
        if self.done.len() <= number {
            self.done.resize(number + 1, OperationResult { index: 0, reply: None });
        }

        let done = &mut self.done[number];
        let before = std::mem::replace(&mut done.index, index);
        ensure!(
            before == 0 || before == index,
            AtMostOnce,
            "member {member} applied operation {operation} at {index}; it was already applied at \
             {before}"
        );

        match (&done.reply, reply) {
            (Some(known), Some(reply)) => ensure!(
                known == reply,
                Linearizability,
                "member {member} and another member computed different answers to the command in \
                 entry {index} [operation {operation}: {reply:?}; the other has {known:?}]"
            ),
            (None, Some(reply)) => done.reply = Some(reply.clone()),
            (Some(_) | None, None) => {}
        }
    }

    /// Compares an applied command with the other members and with the session model.
    pub(crate) fn on_applied(&mut self, report: &ApplyReport<'_>) {
        let index = report.command.index.value();
        let position = usize::try_from(index).expect("indexes are small here");
        if self.applied.len() <= position {
            self.applied.resize(position + 1, None);
        }

        if let Some(known) = &self.applied[position] {
            ensure!(
                known.version == report.version,
                Version,
                "member {} applied the command at {index} with version {}; another member used {}",
                report.member,
                report.version,
                known.version
            );
            ensure!(
                known.body == report.command.body
                    && known.term == report.command.term
                    && report.digest.is_none_or(|digest| digest == known.digest),
                StateMachineSafety,
                "member {} and another member applied different commands as entry {index}, or \
                 have different data after it [operation {} and digest {:016x}; the other has \
                 operation {} and digest {:016x}]",
                report.member,
                report.operation,
                report.digest.unwrap_or_default(),
                known.operation,
                known.digest
            );
        } else {
            let verdict = self.predict(index, report);
            self.applied[position] = Some(Applied {
                operation: report.operation,
                term: report.command.term,
                // Copy the body, because a shared slice would keep a much larger buffer alive.
                body: Bytes::copy_from_slice(&report.command.body),
                verdict,
                version: report.version,
                digest: report
                    .digest
                    .expect("a state is only ahead by commands that it has applied"),
            });
        }

        let verdict = self.applied[position].as_ref().expect("the entry was just inserted").verdict;
        check_response(report, verdict);
    }

    /// Returns the expected verdict for the next command in the log.
    fn predict(&mut self, index: u64, report: &ApplyReport<'_>) -> Verdict {
        let evictions = self.sessions.evictions();
        let verdict = self.sessions.command(index, &report.command.body, report.operation);

        if evictions < self.sessions.evictions() {
            self.marks.hit(Mark::SessionExpired);
        }
        if self.sessions.has_evicted_keys() {
            self.marks.hit(Mark::KeyEvicted);
        }
        if verdict == Verdict::Repeated {
            self.marks.hit(Mark::DuplicateFiltered);
        }

        verdict
    }

    /// Returns the digest of the state at `index`, unless no command of `version` precedes it.
    pub(crate) fn digest_at(&self, index: Index, version: Version) -> Option<u64> {
        let count = usize::try_from(index.next().value()).expect("indexes are small here");
        let last = self.applied.iter().take(count).flatten().next_back()?;
        (last.version == version).then_some(last.digest)
    }

    /// Returns the index at which an operation took effect.
    pub(crate) fn index_of(&self, operation: usize) -> Option<u64> {
        self.done.get(operation).map(|done| done.index).filter(|index| *index > 0)
    }

    /// Returns the reply that an operation produced when it took effect.
    pub(crate) fn reply_to(&self, operation: usize) -> Option<&R> {
        self.done.get(operation)?.reply.as_ref()
    }

    /// Returns the commands after `index` that reached the workload's state machine.
    pub(crate) fn effects_after(&self, index: u64) -> impl Iterator<Item = (u64, &Applied)> {
        let first = usize::try_from(index + 1).expect("indexes are small here");
        (index + 1..)
            .zip(self.applied.iter().skip(first))
            .filter_map(|(index, applied)| Some((index, applied.as_ref()?)))
            .filter(|(_, applied)| applied.verdict == Verdict::Applied)
    }

    /// Returns all applied commands with their indexes, in log order.
    pub(crate) fn applied(&self) -> impl Iterator<Item = (u64, Applied)> {
        let applied = (0..).zip(&self.applied);
        applied.filter_map(|(index, applied)| Some((index, applied.clone()?)))
    }
}

/// Checks that a command's effect and response agree with the verdict of the session model.
fn check_response(report: &ApplyReport<'_>, verdict: Verdict) {
    let ApplyReport { member, command, operation, took_effect, response, .. } = report;
    let index = command.index;
    let mut expected = (true, Ok(*operation));
    match verdict {
        Verdict::Applied => {}
        Verdict::Repeated => expected.0 = false,
        Verdict::Rejected(error) => expected = (false, Err(error)),
    }

    ensure!(
        *took_effect == expected.0,
        AtMostOnce,
        "at member {member} operation {operation} at {index} was {}; the session model expects \
         {verdict:?}",
        if *took_effect { "applied" } else { "not applied" }
    );
    ensure!(
        response.is_none_or(|response| response == expected.1),
        AtMostOnce,
        "member {member} returned {response:?} for operation {operation} at {index}; the session \
         model expects {verdict:?}"
    );
}
