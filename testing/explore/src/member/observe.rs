//! The invariants of a single member, and the facts and situations that its steps show.

use quorate_raft::{
    EntryId, Envelope, Event, HardState, Index, Membership, Message, Misbehaviour, ProbeCause,
    ReadReady, Refusal, StepDownCause, Term, VoteResult,
};

use super::{Action, Disk, Member};
use crate::bounds::{Bound, Feature, Situation};
use crate::history::{Fact, Observation, Output, position};

pub(super) const fn reached(situation: Situation) -> Output {
    Output::Observation(Observation::Reached(situation))
}

/// Reports the situation that an event shows. Fails if the event accuses a peer.
pub(super) fn event(event: &Event, bound: &Bound, outputs: &mut Vec<Output>) -> Result<(), String> {
    if let Event::PeerMisbehaved { peer, what } = event
        // A message for a lost disk reaches its successor.
        && !(*what == Misbehaviour::Misrouted && bound.has(Feature::LostDisk))
        // Merged runs combine a reply with a leader state that has not sent its heartbeat.
        && !(*what == Misbehaviour::HeartbeatUnknown && bound.has(Feature::Lease))
    {
        return Err(format!("valid messages: a message from n{peer} is rejected as {what:?}"));
    }
    if let Event::AcknowledgedEntryMissing { entry, .. } = event {
        return Err(format!("valid messages: the acknowledged entry {entry} is missing"));
    }
    let situation = if let Event::VoteRefused { reason, .. } = event {
        match reason {
            Refusal::VotedFor { .. } => Situation::SecondVoteRefused,
            Refusal::LogBehind { .. } => Situation::OutdatedLogRefused,
            Refusal::Promised { .. } => Situation::VoteRefusedForPromise,
            Refusal::LeaderAlive { .. } | Refusal::NotAFounder | Refusal::TermBehind { .. } => {
                return Ok(());
            }
        }
    } else if let Event::SteppedDown { cause, .. } = event {
        match cause {
            StepDownCause::HigherTerm { .. } => Situation::LeaderDeposed,
            StepDownCause::QuorumLost => Situation::QuorumLost,
            StepDownCause::NotAVoter => return Ok(()),
        }
    } else if let Event::Truncated { .. } = event {
        Situation::Truncation
    } else if let Event::PeerProbed { cause: ProbeCause::Rejected { .. }, .. } = event {
        Situation::LeaderBacktracks
    } else if let Event::PeerProbed { cause: ProbeCause::NoProgress, .. } = event {
        Situation::StalledPeerProbed
    } else {
        return Ok(());
    };
    outputs.push(reached(situation));
    Ok(())
}

impl Member {
    /// Reports an election, new commits, and new acknowledgements.
    pub(super) fn observe_progress(
        &self,
        before: &Self,
        action: &Action,
        outputs: &mut Vec<Output>,
    ) {
        let raft = &self.raft;
        let old = &before.raft;
        let log = &self.newest().log;
        let member = raft.id();
        let term = raft.term();
        let mut note = |is_reached: bool, situation| {
            outputs.extend(is_reached.then_some(reached(situation)));
        };
        let is_elected = raft.is_leader() && !old.is_leader();
        let is_transfer = matches!(
            action,
            Action::Receive(Envelope { message: Message::Vote { by_transfer: true, .. }, .. })
        );
        note(is_transfer && raft.status().voted_for.is_some(), Situation::TransferredVote);
        note(
            is_elected && old.is_blank() && old.last() != EntryId::ZERO,
            Situation::FoundingRepeated,
        );
        note(raft.membership_index() < old.membership_index(), Situation::ChangeRolledBack);
        let first = position(old.commit_index());
        let committed = self.newest().ids().take(position(raft.commit_index())).skip(first);
        let mut events = Vec::new();
        for entry in committed {
            if !raft.is_leader() {
                events.push(Output::Observation(Observation::Learned(entry)));
                continue;
            }
            // A membership entry needs its own quorum, even if a later one is already in effect.
            let own = raft.membership_at(entry.index);
            let membership = own.unwrap_or_else(|| raft.membership()).clone();
            note(Term::new(1) < term, Situation::CommitInSecondTerm);
            note(entry.term < term, Situation::CommitOfEarlierTerm);
            note(
                entry.term < term && own.is_some_and(Membership::is_joint),
                Situation::ChangeEndedByNextLeader,
            );
            if own.is_some_and(|own| !own.is_joint()) && Index::new(1) < entry.index {
                note(true, Situation::ChangeCommitted);
                note(!membership.is_voter(member), Situation::LeaderRemoved);
                let has_new_disk = membership.incoming.iter().any(|id| 1 < id.directory());
                note(has_new_disk, Situation::NewDiskIsVoter);
            }
            events.push(Output::Fact(Fact::Committed { term, entry, membership }));
        }
        outputs.extend(events);
        for peer in raft.peers().filter(|&peer| raft.match_index(peer) > old.match_index(peer)) {
            let count = raft.match_index(peer).map_or(0, position);
            let entry = self.newest().ids().take(count).last();
            outputs.extend(
                entry.map(|entry| Output::Observation(Observation::Counted { peer, entry })),
            );
        }
        if is_elected {
            let log = log.iter().map(|entry| entry.term).collect();
            outputs.push(Output::Fact(Fact::Elected { member, term, log }));
        }
    }

    pub(super) fn observe_read(&self, read: ReadReady, action: &Action, outputs: &mut Vec<Output>) {
        let member = self.raft.id();
        let ReadReady { ticket, index } = read;
        outputs.push(Output::Observation(Observation::ReadConfirmed { member, ticket, index }));
        let situations = [
            (!self.raft.is_leader(), Situation::FollowerRead),
            (Term::new(1) < self.raft.term(), Situation::ReadInSecondTerm),
            (matches!(action, Action::Read { .. }), Situation::ReadUnderLease),
        ];
        outputs.extend(situations.into_iter().filter(|(is, _)| *is).map(|(_, it)| reached(it)));
    }

    /// Checks that the writes describe the core's state, and that its durable entries are on disk.
    pub(super) fn check_disk(&self) -> Result<(), String> {
        let status = self.raft.status();
        let newest = self.newest();
        let hard_state = HardState { term: status.term, voted_for: status.voted_for };
        if newest.hard_state != hard_state
            || newest.log.len() != position(status.last.index)
            || !self.has_prefix(newest, status.last.index)
        {
            return Err("disk equals memory: the writes differ from the core's state".into());
        }
        if !self.has_prefix(&self.disk, status.durable_index) {
            let index = status.durable_index;
            return Err(format!("durability: index {index} counts as durable, but is not on disk"));
        }
        if self.pending.is_empty() && status.durable_index != status.last.index {
            return Err("disk equals memory: the core still waits after the last receipt".into());
        }
        Ok(())
    }

    /// Checks the rules that limit the effect of one step.
    pub(super) fn check_effect(&self, before: &Self, action: &Action) -> Result<(), String> {
        let raft = &self.raft;
        let old = &before.raft;
        let index = raft.commit_index();
        if raft.is_leader()
            && old.commit_index() < index
            && raft.term_at(index) != Some(raft.term())
        {
            return Err(format!("commit rule: a leader commits index {index} of an earlier term"));
        }
        if old.is_blank() && !old.is_leader() && raft.is_leader() && !raft.is_blank() {
            return Err("founding: a new founding leader has more than its founding entry".into());
        }
        let Action::Receive(envelope) = action else { return Ok(()) };
        // A voter does not adopt the term of a pre-vote, so its reply may have a lower term.
        let is_powerless = matches!(envelope.message, Message::PreVote { .. })
            || envelope.term < old.term()
                && !matches!(envelope.message, Message::PreVoteReply { .. });
        let has_effect = || {
            raft.status() != old.status()
                || raft.peers().any(|peer| raft.match_index(peer) != old.match_index(peer))
        };
        if is_powerless && has_effect() {
            let text = crate::report::message(envelope);
            return Err(format!("term rules: {text} changes a member in term {}", old.term()));
        }
        Ok(())
    }

    /// Checks that the disk has the state that a message reports.
    pub(super) fn check_message(&self, envelope: &Envelope) -> Result<(), String> {
        let Envelope { from, to, term, message } = envelope;
        let durable = self.disk.hard_state;
        let has_vote = |id| durable == HardState { term: *term, voted_for: Some(id) };
        let is_durable = match message {
            Message::HigherTerm | Message::PreVoteReply { .. } => true,
            Message::Vote { last, .. } => {
                has_vote(*from) && self.has_prefix(&self.disk, last.index)
            }
            Message::VoteReply { granted: VoteResult::Granted } => has_vote(*to),
            Message::AppendAccepted { match_index } => {
                *term <= durable.term && self.has_prefix(&self.disk, *match_index)
            }
            Message::Append(_)
            | Message::AppendRejected { .. }
            | Message::InstallSnapshot { .. }
            | Message::Heartbeat { .. }
            | Message::Commit { .. }
            | Message::HeartbeatReply { .. }
            | Message::PreVote { .. }
            | Message::VoteReply { .. }
            | Message::ReadIndex { .. }
            | Message::ReadIndexReply { .. }
            | Message::TimeoutNow => *term <= durable.term,
        };
        if is_durable {
            return Ok(());
        }
        let text = crate::report::message(envelope);
        Err(format!("durable promises: n{from} sends {text} before its write is durable"))
    }

    /// Returns whether `disk` has the core's entries up to `last`.
    fn has_prefix(&self, disk: &Disk, last: Index) -> bool {
        position(last) <= disk.log.len()
            && disk.ids().zip(&disk.log).take(position(last)).all(|(id, entry)| {
                self.raft.term_at(id.index) == Some(id.term)
                    && self.raft.membership_at(id.index) == entry.membership.as_ref()
            })
    }
}
