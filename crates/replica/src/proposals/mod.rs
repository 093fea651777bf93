//! Moves proposals into the leader's log: a leader appends them, and a follower forwards them.

pub(crate) mod admission;
pub(crate) mod dedup;
pub(crate) mod own;
pub(crate) mod progress;
mod shared;
pub(crate) mod slow_disk;

use std::time::Duration;

use bytes::Bytes;
use quorate_log::{Block, EntryKind};
use quorate_raft::{Index, Instant, NodeId, ReadTicket, Term};

use crate::context::{Context, Outbox};
use crate::error::EnqueueError;
use crate::message::{Body, Proposals, RejectReason};
use crate::proposals::admission::Admission;
use crate::proposals::dedup::{BatchOrder, ForwardDedup, ProposalOutcome};
use crate::proposals::own::{Batch, OwnProposals};
use crate::proposals::progress::{Positions, RequestProgress};
use crate::proposals::shared::SharedSessions;
use crate::retry::Retry;
use crate::sessions::RequestHeader;

/// The incarnation and the sequence number of an entry that is not a client's proposal.
pub(crate) const NO_INCARNATION: u64 = 0;
pub(crate) const NO_SEQUENCE: u64 = 0;

/// The maximum number of resends for the same gap in one election timeout.
const GAP_RESENDS_PER_TIMEOUT: u32 = 8;

/// The maximum number of forwarded batches in flight. The limit is low enough that they all fit
/// into the send queue for a peer. Further proposals accumulate in larger batches.
const FORWARDED_MAX: usize = 8;

/// A command that a client of this member proposes.
#[derive(Clone, Debug)]
pub enum Proposal {
    /// The command enters the log as it is, and is applied at most once.
    Plain(Bytes),
    /// The command gets the header of a session that this member's clients share. It receives its
    /// reply even if a snapshot covers it. The state machine must be wrapped in
    /// [`Sessions`](crate::sessions::Sessions).
    InSharedSession(Vec<u8>),
}

impl From<Bytes> for Proposal {
    fn from(command: Bytes) -> Self {
        Self::Plain(command)
    }
}

/// Holds this member's proposals. On a leader, it also decides whether to accept the proposals that
/// followers forward.
#[derive(Debug)]
pub(crate) struct Proposer {
    pub(crate) own: OwnProposals,
    pub(crate) positions: Positions,
    pub(crate) admission: Admission,
    sessions: SharedSessions,
    dedup: ForwardDedup,
    /// The timer for resending forwarded batches, keyed by the oldest sequence number in flight.
    resend: Retry<u64>,
    /// The timer that suppresses duplicate resends, keyed by the sequence number before the gap.
    gap_resend: Retry<u64>,
}

impl Proposer {
    pub(crate) fn new(own: OwnProposals, admission: Admission, election_timeout: Duration) -> Self {
        Self {
            sessions: SharedSessions::new(own.incarnation(), own.limits().session_commands_max),
            own,
            positions: Positions::default(),
            admission,
            dedup: ForwardDedup::default(),
            resend: Retry::new(election_timeout),
            gap_resend: Retry::new(election_timeout / GAP_RESENDS_PER_TIMEOUT),
        }
    }

    /// Returns the time of the next resend.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.resend.deadline()
    }

    /// Queues the commands of this member's clients, and returns their first sequence number.
    pub(crate) fn enqueue(
        &mut self,
        context: &Context<'_>,
        proposals: impl Iterator<Item = Proposal>,
    ) -> Result<u64, EnqueueError> {
        self.admission.admit_own(context, &self.own)?;

        let first = self.own.next_sequence();
        let finished = self.sessions.finished(&self.own);
        let since = context.machine.applied.index;
        let mut buffer = [0; RequestHeader::BYTES_MAX];

        for (sequence, proposal) in (first..).zip(proposals) {
            match proposal {
                Proposal::Plain(command) => self.own.push([&[], &command]),
                Proposal::InSharedSession(command) => {
                    let header = self.sessions.next_header(sequence, finished, since);
                    self.own.push([header.encode_in(&mut buffer), &command]);
                }
            }
        }
        Ok(first)
    }

    /// Records that the caller of a command has left.
    pub(crate) fn abandon(&mut self, sequence: u64) {
        self.own.abandon(self.sessions.current_proposal(sequence));
    }

    /// Records an applied entry. If the state machine has produced a reply for it, returns the
    /// sequence number by which its caller knows the command.
    pub(crate) fn on_applied(&mut self, incarnation: u64, sequence: u64) -> Option<u64> {
        let has_reply = self.own.on_applied(incarnation, sequence);
        has_reply.then(|| self.sessions.on_applied(sequence))
    }

    /// Gives up on the proposals that an installed snapshot may contain, and retries those in a
    /// shared session. Returns the highest sequence number among all of them.
    pub(crate) fn on_snapshot(&mut self, outcome: ProposalOutcome, term: Term) -> Option<u64> {
        let covered = self.own.covered_by(outcome);
        let through = self.own.on_snapshot(outcome, term)?;

        self.sessions.retry(&mut self.own, through, covered);
        Some(through)
    }

    /// Returns the next block to append, if this member is the leader. A follower forwards its
    /// proposals instead. Without a leader they stay queued.
    pub(crate) fn poll(&mut self, context: &Context<'_>, outbox: &mut Outbox) -> Option<Block> {
        self.own.drop_abandoned();

        let leader = context.raft.leader()?;
        if leader != context.raft.id() {
            self.forward(context, leader, outbox);
            return None;
        }

        // During a leadership transfer, the proposals wait for the next leader, or for this one if
        // the transfer fails.
        if context.raft.can_propose().is_err() {
            return None;
        }

        // Stop the resend timer. A leader's own append cannot get lost, and a resend would append
        // it twice.
        self.resend.reset();
        let batch = self.own.next_to_send(context.raft.term())?;
        Some(batch.block().clone())
    }

    /// Sends the due batches to `leader`, up to the limit on batches in flight.
    fn forward(&mut self, context: &Context<'_>, leader: NodeId, outbox: &mut Outbox) {
        let incarnation = self.own.incarnation();
        while self.own.sent_count() < FORWARDED_MAX
            && let Some(batch) = self.own.next_to_send(context.raft.term())
        {
            outbox.send(context, leader, Body::Proposals(forwarded(incarnation, batch)));
        }

        // Restart the resend timer whenever the oldest proposal in flight has been applied. Such
        // progress shows that batches are reaching the leader.
        match self.own.oldest_sent() {
            Some(oldest) if self.resend.deadline_for(&oldest).is_some() => {}
            Some(oldest) => self.resend.start_for(oldest, context.now),
            None => self.resend.reset(),
        }
    }

    /// Schedules a resend of the unapplied batches if the timer has expired. The leader ignores
    /// duplicates.
    ///
    /// The interval doubles each time. On a slow link the batches may still be in flight, and more
    /// copies would only delay them.
    pub(crate) fn maybe_resend(&mut self, now: Instant) {
        if self.resend.deadline().is_some_and(|due| due <= now) {
            self.resend.back_off(now);
            self.own.rewind();
        }
    }

    /// Handles proposals that a peer has forwarded in `term`. Returns the block that this leader
    /// must append, or `None` if the message is ignored.
    pub(crate) fn on_forwarded(
        &mut self,
        context: &Context<'_>,
        from: NodeId,
        term: Term,
        proposals: Proposals,
    ) -> Result<Option<Block>, RejectReason> {
        // Accept the proposals only as the leader of the message's term. The sender resends them in
        // a later term, so accepting an old message could append them twice. During a leadership
        // transfer they are dropped, and the sender resends them later.
        if context.raft.can_propose().is_err() || context.raft.term() != term {
            return Ok(None);
        }

        // Ignore a batch that claims this member's own incarnation. Once applied, its replies would
        // go to this member's clients.
        let Proposals { incarnation, previous, last, count, entries } = proposals;
        if incarnation == self.own.incarnation() {
            return Ok(None);
        }

        let order = self.dedup.classify(term, from, incarnation, previous, last);
        if matches!(order, BatchOrder::Duplicate | BatchOrder::WrongSender) {
            return Ok(None);
        }
        self.admission.admit_forwarded(context, order)?;

        // The block gets its real index and term when it is appended.
        let Ok(block) = Block::parse(Index::new(1), Term::ZERO, count, entries) else {
            return Ok(None);
        };
        if !is_valid_batch(&block, incarnation, last) {
            return Ok(None);
        }

        self.dedup.accept(from, incarnation, last);
        Ok(Some(block))
    }

    /// Handles a [`Body::ProposalsRejected`] of the current term.
    pub(crate) fn on_rejected(
        &mut self,
        context: &Context<'_>,
        from: NodeId,
        reason: RejectReason,
    ) {
        // Record a full disk whichever peer reports it. The remaining steps apply only to a message
        // from the leader, because only the leader rejects proposals.
        if reason == (RejectReason::DiskFull { is_full: true }) {
            self.admission.on_full_disk(context, from);
        }
        if context.raft.leader() != Some(from) {
            return;
        }

        match reason {
            RejectReason::DiskFull { .. } => self.admission.pause_for_space(context),
            RejectReason::Overloaded if !context.raft.is_leader() => {
                let pause = self.admission.pause_for_overload(context.now);
                self.resend.expire_with(pause);
            }
            // Resend at most once per interval for the same gap. The leader rejects every batch
            // after a gap, so one lost batch causes several rejections.
            RejectReason::Gap { through } if self.gap_resend.is_due_for(&through, context.now) => {
                self.gap_resend.start_for(through, context.now);
                self.own.on_gap(context.raft.term(), through);
            }
            RejectReason::Overloaded | RejectReason::Gap { .. } => {}
        }
    }

    /// Returns the progress of the proposals, together with the last `confirmed` read.
    pub(crate) fn progress(
        &self,
        commit_index: Index,
        confirmed: Option<ReadTicket>,
    ) -> RequestProgress {
        RequestProgress {
            sent: self.own.last_sent(),
            committed: self.positions.sequence_at(commit_index),
            finished: self.sessions.finished(&self.own),
            confirmed,
        }
    }
}

fn forwarded(incarnation: u64, batch: &Batch) -> Proposals {
    Proposals {
        incarnation,
        previous: batch.previous(),
        last: batch.last(),
        count: batch.block().count(),
        entries: batch.block().bytes().clone(),
    }
}

/// Returns whether all entries are commands of `incarnation` with consecutive sequence numbers that
/// end at `last`.
fn is_valid_batch(block: &Block, incarnation: u64, last: u64) -> bool {
    let Some(mut sequence) = last.checked_sub(u64::from(block.count())) else { return false };
    block.borrowed_entries().all(|entry| {
        sequence += 1;
        (entry.kind, entry.incarnation, entry.sequence)
            == (EntryKind::Command, incarnation, sequence)
    })
}

#[cfg(test)]
mod tests {
    use quorate_log::BlockBuilder;

    use super::*;

    #[test]
    fn only_commands_are_accepted_as_proposals() {
        let incarnation = 7;
        let last = 2;
        let is_valid = |last_kind| {
            let mut builder = BlockBuilder::new();
            builder.push(EntryKind::Command, incarnation, 1, b"a");
            builder.push(last_kind, incarnation, last, b"b");
            is_valid_batch(&builder.finish(Index::new(1), Term::ZERO), incarnation, last)
        };

        assert!(is_valid(EntryKind::Command));
        for kind in [EntryKind::NoOp, EntryKind::Membership, EntryKind::Check] {
            assert!(!is_valid(kind), "a client must not propose {kind:?}");
        }
    }
}
