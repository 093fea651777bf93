//! Moves proposals into the leader's log: a leader appends them, and a follower forwards them.

use quorate_log::{Block, Disk, EntryKind};
use quorate_raft::{Index, Instant, NodeId, Term};

use crate::message::{Body, Proposals};
use crate::proposals::Batch;
use crate::proposals::dedup::BatchOrder;
use crate::replica::Replica;
use crate::state_machine::RawStateMachine;

/// The maximum number of forwarded batches in flight. The limit is low enough that they all fit
/// into the send queue for a peer. Further proposals accumulate in larger batches.
const FORWARDED_MAX: usize = 8;

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Appends the queued proposals if this member is the leader, and otherwise forwards them.
    /// Without a leader they stay queued.
    pub(crate) fn send_proposals(&mut self, now: Instant) {
        self.own.drop_abandoned();

        let term = self.raft.term();
        let Some(leader) = self.raft.leader() else { return };
        if leader != self.raft.id() {
            self.forward(now, term, leader);
            return;
        }

        if self.raft.can_propose().is_err() {
            // The proposals wait for the next leader, or for this one if its leadership transfer
            // fails.
            return;
        }

        while let Some(batch) = self.own.next_to_send(term) {
            let block = batch.block().clone();
            self.append_as_leader(now, block);
        }

        self.resend.reset();
    }

    pub(crate) fn append_as_leader(&mut self, now: Instant, block: Block) {
        let proposed = self
            .raft
            .propose(now, u64::from(block.count()))
            .expect("the caller checked that this member can propose");

        let block = block.at(proposed.first.index, proposed.first.term);
        self.admission.on_appended(proposed.first.term, &block);
        self.staged.push(block);
        self.process_ready();
    }

    fn forward(&mut self, now: Instant, term: Term, leader: NodeId) {
        let incarnation = self.own.incarnation();
        while self.own.sent_count() < FORWARDED_MAX
            && let Some(batch) = self.own.next_to_send(term)
        {
            let body = forwarded(incarnation, batch);
            self.send(leader, Body::Proposals(body));
        }

        // Restart the resend timer whenever the oldest proposal in flight has been applied. Such
        // progress shows that batches are reaching the leader.
        match self.own.oldest_sent() {
            Some(oldest) if self.resend.deadline_for(&oldest).is_some() => {}
            Some(oldest) => self.resend.start_for(oldest, now),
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

    /// Handles proposals forwarded by a peer.
    pub(crate) fn on_proposals(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        proposals: Proposals,
    ) {
        // Accept the proposals only as the leader of the message's term. The sender resends them in
        // a later term, so accepting an old message could append them twice. During a leadership
        // transfer they are dropped, and the sender resends them later.
        if self.raft.can_propose().is_err() || self.raft.term() != term {
            return;
        }

        let Proposals { incarnation, previous, last, count, entries } = proposals;
        if incarnation == self.own.incarnation() {
            return;
        }

        let order = self.dedup.classify(term, from, incarnation, previous, last);
        if matches!(order, BatchOrder::Duplicate | BatchOrder::WrongSender) {
            return;
        }
        if let Err(reason) = self.admit_forwarded(now, order) {
            self.send(from, Body::ProposalsRejected { reason });
            return;
        }

        let Ok(block) = Block::parse(Index::new(1), Term::ZERO, count, entries) else { return };
        if is_valid_batch(&block, incarnation, last) {
            self.append_as_leader(now, block);
            self.raft.on_forwarded(from);
            self.process_ready();
            self.dedup.accept(from, incarnation, last);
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
        let is_valid = |kind| {
            let mut builder = BlockBuilder::new();
            builder.push(EntryKind::Command, 7, 1, b"a");
            builder.push(kind, 7, 2, b"b");
            is_valid_batch(&builder.finish(Index::new(1), Term::ZERO), 7, 2)
        };

        assert!(is_valid(EntryKind::Command));
        for other in [EntryKind::NoOp, EntryKind::Membership, EntryKind::Check] {
            assert!(!is_valid(other), "a client must not propose {other:?}");
        }
    }
}
