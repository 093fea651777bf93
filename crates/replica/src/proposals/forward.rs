//! Moves proposals into the leader's log: a leader appends them, and a follower forwards them.

use std::time::Duration;

use quorate_log::{Block, Disk, EntryKind};
use quorate_raft::{Index, Instant, NodeId, Term};

use crate::state_machine::StateMachine;
use crate::message::{Body, PeerMessage, Proposals};
use crate::proposals::dedup::BatchOrder;
use crate::proposals::Batch;
use crate::replica::Replica;

/// The maximum number of forwarded batches in flight. It is below the capacity of a peer stream.
/// Further proposals accumulate in larger batches.
const FORWARDED_MAX: usize = 8;

/// The longest pause between two repetitions of forwarded proposals, in multiples of the patience.
const PAUSE_GROWTH_MAX: u32 = 8;

/// When what was forwarded is sent again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resend {
    pub(crate) at: Instant,
    /// The pause before the next repetition. It doubles each time: on a slow link the proposals may
    /// still be in flight, and repetitions would only make it slower.
    pause: Duration,
    /// The oldest undecided proposal when `at` was set.
    oldest: u64,
}

impl<D: Disk, M: StateMachine> Replica<D, M> {
    /// Appends the queued proposals if this member is the leader, and otherwise forwards them.
    /// Without a leader they stay queued.
    pub(crate) fn send_proposals(&mut self, now: Instant) {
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
        self.resend = None;
    }

    pub(crate) fn append_as_leader(&mut self, now: Instant, block: Block) {
        let proposed = self
            .raft
            .propose(now, u64::from(block.count()))
            .expect("the caller checked that this member can propose");
        let block = block.at(proposed.first.index, proposed.first.term);
        self.pressure.on_appended(proposed.first.term, &block);
        self.staged.push(block);
        self.process_ready();
    }

    fn forward(&mut self, now: Instant, term: Term, leader: NodeId) {
        let incarnation = self.own.incarnation();
        while self.own.sent_count() < FORWARDED_MAX
            && let Some(batch) = self.own.next_to_send(term)
        {
            let body = forwarded(incarnation, batch);
            self.send_forward(term, leader, body);
        }
        // The timer restarts whenever the oldest proposal is applied, because nothing was lost
        // then.
        self.resend = self.own.oldest_sent().map(|oldest| match self.resend {
            Some(resend) if resend.oldest == oldest => resend,
            Some(_) | None => Resend { at: now.after(self.election_timeout), pause: self.election_timeout, oldest },
        });
    }

    fn send_forward(&mut self, term: Term, leader: NodeId, body: Proposals) {
        let (from, body) = (self.raft.id(), Body::Proposals(body));
        self.effects.messages.push(PeerMessage { from, to: leader, term, body });
    }

    /// Resends the unapplied batches of this term if the timer has expired. The leader ignores
    /// duplicates.
    ///
    /// The interval doubles each time. On a slow link the batches may still be in flight, and more
    /// copies would only delay them.
    pub(crate) fn maybe_resend(&mut self, now: Instant) {
        if let Some(resend) = &mut self.resend
            && resend.at <= now
        {
            resend.pause = (resend.pause * 2).min(self.election_timeout * PAUSE_GROWTH_MAX);
            resend.at = now.after(resend.pause);
            self.resend_after(0);
        }
    }

    /// Resends the batches of this term that end after sequence number `through`.
    pub(crate) fn resend_after(&mut self, through: u64) {
        let (term, incarnation) = (self.raft.term(), self.own.incarnation());
        let Some(leader) = self.raft.leader().filter(|leader| *leader != self.raft.id()) else {
            return;
        };
        let again = self.own.sent_after(term, through).map(|batch| forwarded(incarnation, batch));
        for body in again.collect::<Vec<_>>() {
            self.send_forward(term, leader, body);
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
        // Only the leader of the message's term may accept them, or they could be appended twice.
        // During a leadership transfer they are dropped, and the sender resends them later.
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
        if !self.has_disk_space(now) {
            self.wants_space = true;
            self.refuse_for_space(from);
            return;
        }
        if self.is_overloaded(now) {
            self.refuse_overloaded(from);
            return;
        }
        if let BatchOrder::Gap { through } = order {
            self.send(from, Body::ProposalsRefused { through });
            return;
        }
        let Ok(block) = Block::parse(Index::new(1), Term::ZERO, count, entries) else { return };
        if is_valid_batch(&block, incarnation, last) {
            self.append_as_leader(now, block);
            self.dedup.accept(from, incarnation, last);
        }
    }

    pub(crate) fn send(&mut self, to: NodeId, body: Body) {
        let message = PeerMessage { from: self.raft.id(), to, term: self.raft.term(), body };
        self.effects.messages.push(message);
    }

    /// The leader misses some of what was forwarded.
    pub(crate) fn on_gap(&mut self, now: Instant, from: NodeId, term: Term, through: u64) {
        // All that is behind a lost batch is refused for the same reason: one answer will do.
        let is_answered =
            self.answered.is_some_and(|(answered, again_at)| answered == through && now < again_at);
        if self.raft.term() == term && self.raft.leader() == Some(from) && !is_answered {
            self.answered = Some((through, now.after(self.election_timeout / 8)));
            self.resend_after(through);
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
    block.entries().all(|entry| {
        sequence += 1;
        (entry.kind, entry.origin, entry.sequence) == (EntryKind::Command, incarnation, sequence)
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
