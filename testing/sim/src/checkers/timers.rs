//! Checks that no member ends a term or an election before its timer allows that.
//!
//! An early timeout costs only an election, so the other checkers tolerate it during faults. With
//! slow disks, it can prevent every election. Times are on the member's monotonic clock.

use quorate_raft::{CampaignCause, Event as CoreEvent, Message, NodeId, StepDownCause, Term};
use quorate_replica::{Body, PeerMessage};

use crate::checkers::{Party, ensure, is_quorum};
use crate::world::{Time, slot_of};

/// The events that restart the timers of each member.
#[derive(Debug)]
pub(crate) struct Timers(Vec<Record>);

/// The events of one incarnation.
#[derive(Clone, Debug, Default)]
struct Record {
    /// The last message of a leader.
    leader: Option<Heard>,
    /// True if a connection broke after that message.
    is_disconnected: bool,
    /// The last reply of each follower, by slot.
    followers: Vec<Option<Heard>>,
    /// The term of the last candidacy, and the time of its first vote request.
    requested: Option<(Term, Time)>,
    /// The number of candidacies since the last broken connection.
    candidacies: u32,
}

/// A received message.
#[derive(Clone, Copy, Debug)]
struct Heard {
    from: NodeId,
    term: Term,
    at: Time,
}

impl Timers {
    pub(crate) fn new(members: usize) -> Self {
        Self(vec![Record { followers: vec![None; members], ..Record::default() }; members])
    }

    pub(crate) fn on_start(&mut self, member: usize) {
        self.0[member] = Record { followers: vec![None; self.0.len()], ..Record::default() };
    }

    /// Records a broken connection, after which a member may use short timeouts again.
    pub(crate) fn on_disconnected(&mut self, member: usize) {
        self.0[member].candidacies = 0;
        self.0[member].is_disconnected = true;
    }

    /// Records a message before its receiver handles it.
    pub(crate) fn on_received(&mut self, receiver: Party<'_>, message: &PeerMessage) {
        let &PeerMessage { from, term, .. } = message;
        let record = &mut self.0[receiver.slot];
        let heard = Some(Heard { from, term, at: receiver.now });
        if term < receiver.raft.term() {
            return;
        }

        if let Body::Append(_)
        | Body::Raft(Message::Heartbeat { .. } | Message::InstallSnapshot { .. }) = message.body
        {
            record.leader = heard;
            record.is_disconnected = false;
        } else if let Body::Raft(
            Message::HeartbeatReply { .. }
            | Message::AppendAccepted { .. }
            | Message::AppendRejected { .. },
        ) = message.body
        {
            record.followers[slot_of(from.value())] = heard;
        }
    }

    pub(crate) fn on_sent(&mut self, sender: Party<'_>, message: &PeerMessage) {
        let record = &mut self.0[sender.slot];
        if let Body::Raft(Message::Vote { by_transfer, .. }) = message.body
            && record.requested.is_none_or(|(term, _)| term < message.term)
        {
            record.requested = Some((message.term, sender.now));
            record.candidacies += u32::from(!by_transfer);
        }
    }

    /// Checks an event of the core that a timer has caused.
    pub(crate) fn on_event(&self, member: Party<'_>, event: &CoreEvent) {
        let Party { raft, now, settings, .. } = member;
        let record = &self.0[member.slot];
        let is_recent = |heard: Option<Heard>, from: NodeId, term: Term| {
            heard.is_some_and(|heard| {
                (heard.from, heard.term) == (from, term)
                    && now < heard.at + settings.election_timeout
            })
        };

        let reason = if let CoreEvent::SteppedDown { term, cause: StepDownCause::QuorumLost } =
            *event
        {
            let is_active = |voter: NodeId| {
                voter == raft.id()
                    || is_recent(record.followers[slot_of(voter.value())], voter, term)
            };
            is_quorum(raft.membership(), is_active).then_some("a quorum has just replied")
        } else if let CoreEvent::BecamePreCandidate { term, cause } = *event {
            match cause {
                CampaignCause::LeaderSilent { leader } => {
                    is_recent(record.leader, leader, term).then_some("its leader was just active")
                }
                CampaignCause::NoLeader => record.reason_to_wait(member, term),
                CampaignCause::LeaderDisconnected { .. } => {
                    (!record.is_disconnected).then_some("its leader is still connected")
                }
            }
        } else {
            None
        };

        ensure!(
            reason.is_none() || raft.is_blank(),
            Liveness,
            "member {} reports {event:?}, although {}",
            raft.id(),
            reason.unwrap_or_default()
        );
    }
}

impl Record {
    /// Returns the reason why a member must still wait for the election of `term`, if there is one.
    fn reason_to_wait(&self, member: Party<'_>, term: Term) -> Option<&'static str> {
        let Party { raft, now, safety, settings, slot } = member;
        let vote = raft.status().voted_for;
        let durable = safety.seen[slot].durable.hard_state;
        let has_leader = self.leader.is_some_and(|heard| heard.term == term);
        if raft.term() != term || has_leader {
            return None;
        }
        if vote.is_some() && (durable.term, durable.voted_for) != (term, vote) {
            return Some("its vote is still being written");
        }

        // The shortest timeout of a candidacy doubles with each attempt (docs/internals/raft.md).
        let shortest = (settings.heartbeat << self.candidacies.min(8)) / 2;
        let due = |(_, at): (Term, Time)| at + shortest.min(settings.election_timeout);
        let requested = self.requested.filter(|(candidacy, _)| *candidacy == term);
        requested.is_some_and(|it| now < due(it)).then_some("its voters may still reply")
    }
}
