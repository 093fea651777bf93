//! The proposals of clients that have left, and the check that such a write does not outlive them.
//!
//! Linearizability allows an unanswered write to take effect at any later time, so the history
//! cannot show this fault. The rule is stricter: an abandoned proposal is neither sent nor sent
//! again. Only a copy that had left its member before may still be applied.

use quorate_raft::{Index, Term};
use quorate_replica::Proposals;

use crate::checkers::ensure;
use crate::clients::Shared;
use crate::runner::Mark;
use crate::workload::Workload;
use crate::world::World;

/// A proposal whose client has left.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Abandoned {
    attempt: usize,
    /// The last term in which a copy may have left the member, or zero if none has.
    sent_in: Term,
}

impl<W: Workload> World<W> {
    /// Tells the members that the client of an operation has left.
    pub(crate) fn abandon(&mut self, operation: usize) {
        // A member does not always notice that, so some proposals must still complete.
        if operation.is_multiple_of(4) {
            return;
        }

        for member in 0..self.members.len() {
            let here = &mut self.members[member];
            let Some(replica) = &mut here.replica else { continue };
            let (term, sent_through) = replica.request_progress().sent;

            let is_own = |_: &u64, (attempt, _): &mut (usize, u64)| {
                self.clients.operation_of(*attempt) == operation
            };
            for (sequence, (attempt, _)) in here.proposed.extract_if(.., is_own) {
                replica.abandon(sequence);
                if here.shared.remove(&sequence) == Some(Shared::Retried) {
                    here.shared.insert(sequence, Shared::AbandonedRetry { attempt });
                    continue;
                }

                let sent_in = if sequence <= sent_through { term } else { Term::ZERO };
                here.abandoned.insert(sequence, Abandoned { attempt, sent_in });
                here.has_abandoned = true;
                self.marks.hit(Mark::Abandoned);
            }
        }
    }

    /// Checks a batch that a member forwards.
    pub(crate) fn check_forwarded(&self, member: usize, batch: &Proposals) {
        let first = batch.last + 1 - u64::from(batch.count);
        let abandoned = self.members[member].abandoned.range(first..=batch.last).next();
        ensure!(
            abandoned.is_none(),
            Abandonment,
            "member {} forwards a proposal whose client has left: {abandoned:?}",
            member + 1
        );
    }

    /// Checks a reply to a proposal that no client awaits. Returns its attempt if it was abandoned.
    pub(crate) fn on_abandoned_applied(&mut self, member: usize, sequence: u64) -> Option<usize> {
        let Abandoned { attempt, sent_in } = self.members[member].abandoned.remove(&sequence)?;
        self.marks.hit(Mark::AbandonedApplied);

        // If the operation had several attempts, the index may be that of another one.
        let operation = self.clients.operation_of(attempt);
        let index = self.applied_log.borrow().index_of(operation);
        let index = index.filter(|_| self.clients.open[operation].ticket.is_none());
        let raft = self.members[member].replica.as_ref()?.raft();
        let term = index.and_then(|index| raft.term_at(Index::new(index)));
        ensure!(
            sent_in != Term::ZERO && term.is_none_or(|term| term <= sent_in),
            Abandonment,
            "member {} applies its proposal {sequence} from term {term:?}, but had last sent it in \
             term {sent_in} when its client left",
            member + 1
        );
        Some(attempt)
    }
}
