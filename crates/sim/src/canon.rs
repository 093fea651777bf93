//! Checks that all members apply the same commands in the same order, with the same results.
//!
//! The first member that applies an index defines the expected command and state. An independent
//! [`Model`] also checks each command of a session. In any case, an operation must take effect at
//! most once and have a single reply.

use std::fmt::Debug;

use bytes::Bytes;
use quorate_replica::Command;
use quorate_replica::sessions::{Limits, SessionError};

use crate::marks::{Mark, Marks};
use crate::sessions::{Model, Verdict};
use crate::violation::demand;

/// The commands applied by any member, and their results.
#[derive(Debug)]
pub(crate) struct Canon<R> {
    /// The commands that were applied, by index.
    applied: Vec<Option<Applied>>,
    /// The result of each operation, by operation number.
    done: Vec<Done<R>>,
    sessions: Model,
    pub(crate) marks: Marks,
}

/// An applied command and its result.
#[derive(Clone, Debug)]
pub(crate) struct Applied {
    pub(crate) operation: u64,
    /// The command as stored in the log.
    pub(crate) body: Bytes,
    pub(crate) verdict: Verdict,
    /// The digest of the state after the command.
    pub(crate) digest: u64,
}

/// The result of an operation.
#[derive(Clone, Debug)]
struct Done<R> {
    /// The index at which the operation took effect, or 0.
    place: u64,
    /// The reply at that index, if any member requested it.
    reply: Option<R>,
}

/// A report that one member has applied a command.
pub(crate) struct Deed<'a> {
    /// The member's number, starting at 1.
    pub(crate) member: usize,
    pub(crate) command: &'a Command,
    pub(crate) operation: u64,
    /// True if the command reached the workload's state machine.
    pub(crate) took_effect: bool,
    /// The response, if a client is waiting at this member.
    pub(crate) told: Option<Result<u64, SessionError>>,
    pub(crate) digest: u64,
}

impl<R: Clone + Debug + PartialEq> Canon<R> {
    pub(crate) fn new(limits: Limits) -> Self {
        let (applied, done, marks) = (Vec::new(), Vec::new(), Marks::default());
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
            self.done.resize(number + 1, Done { place: 0, reply: None });
        }
        let done = &mut self.done[number];
        let before = std::mem::replace(&mut done.place, index);
        demand!(
            before == 0 || before == index,
            AtMostOnce,
            "member {member} applied operation {operation} at {index}; it was already applied at \
             {before}"
        );
        match (&done.reply, reply) {
            (Some(known), Some(reply)) => demand!(
                known == reply,
                Linearizability,
                "member {member} computed the reply {reply:?} for operation {operation} at \
                 {index}; another member computed {known:?}"
            ),
            (None, Some(reply)) => done.reply = Some(reply.clone()),
            (Some(_) | None, None) => {}
        }
    }

    /// Compares an applied command with the other members and with the session model.
    pub(crate) fn on_applied(&mut self, deed: &Deed<'_>) {
        let index = deed.command.index.value();
        let place = usize::try_from(index).expect("indexes are small here");
        if self.applied.len() <= place {
            self.applied.resize(place + 1, None);
        }
        if let Some(known) = &self.applied[place] {
            demand!(
                known.body == deed.command.body && known.digest == deed.digest,
                StateMachineSafety,
                "member {} applied operation {} at {index} and reached digest {:016x}; another \
                 member applied operation {} and reached {:016x}",
                deed.member,
                deed.operation,
                deed.digest,
                known.operation,
                known.digest
            );
        } else {
            let verdict = self.judge(index, deed);
            self.applied[place] = Some(Applied {
                operation: deed.operation,
                // Copy the body, because it would keep a much larger buffer alive.
                body: Bytes::copy_from_slice(&deed.command.body),
                verdict,
                digest: deed.digest,
            });
        }
        let verdict = self.applied[place].as_ref().expect("the entry was just inserted").verdict;
        check_told(deed, verdict);
    }

    /// Returns the expected verdict for the next command in the log.
    fn judge(&mut self, index: u64, deed: &Deed<'_>) -> Verdict {
        let evictions = self.sessions.evictions();
        let verdict = self.sessions.command(index, &deed.command.body, deed.operation);
        if evictions < self.sessions.evictions() {
            self.marks.hit(Mark::SessionExpired);
        }
        if verdict == Verdict::Repeated {
            self.marks.hit(Mark::DuplicateFiltered);
        }
        verdict
    }

    /// Returns the index at which an operation took effect.
    pub(crate) fn place_of(&self, operation: usize) -> Option<u64> {
        self.done.get(operation).map(|done| done.place).filter(|place| *place > 0)
    }

    /// Returns the reply that an operation produced when it took effect.
    pub(crate) fn reply_to(&self, operation: usize) -> Option<&R> {
        self.done.get(operation)?.reply.as_ref()
    }

    /// Returns all applied commands with their indexes, in log order.
    pub(crate) fn applied(&self) -> impl Iterator<Item = (u64, Applied)> {
        let applied = (0..).zip(&self.applied);
        applied.filter_map(|(index, applied)| Some((index, applied.clone()?)))
    }
}

/// Checks that a command's effect and response agree with the verdict of the session model.
fn check_told(deed: &Deed<'_>, verdict: Verdict) {
    let Deed { member, command, operation, took_effect, told, digest: _ } = deed;
    let (index, mut expected) = (command.index, (true, Ok(*operation)));
    match verdict {
        Verdict::Applied => {}
        Verdict::Repeated => expected.0 = false,
        Verdict::Refused(error) => expected = (false, Err(error)),
    }
    demand!(
        *took_effect == expected.0,
        AtMostOnce,
        "at member {member} operation {operation} at {index} was {}; the session model expects \
         {verdict:?}",
        if *took_effect { "applied" } else { "not applied" }
    );
    demand!(
        told.is_none_or(|told| told == expected.1),
        AtMostOnce,
        "member {member} returned {told:?} for operation {operation} at {index}; the session model \
         expects {verdict:?}"
    );
}
