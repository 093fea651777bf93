//! Compares every message with its sender's disk, and with the sender's earlier promises.
//!
//! A broken promise harms the cluster only if further faults follow at the right moment. This
//! checker fails the run as soon as the message is sent.

use std::collections::{BTreeMap, VecDeque};

use quorate_raft::{EntryId, Index, Instant, Message, NodeId, Raft, Term, VoteResult};
use quorate_replica::{Append, Body, PeerMessage};

use crate::checkers::{SafetyChecker, ensure};
use crate::schedule::{Settings, wide};
use crate::world::{Time, slot_of};

/// The number of received heartbeats that are kept. A member holds fewer replies for its disk.
const HEARTBEATS_MAX: usize = 128;

/// The promises of all members.
#[derive(Debug)]
pub(crate) struct Promises {
    members: Vec<Record>,
    /// The highest acknowledged index, by term, follower and leader. It survives restarts.
    acknowledged: BTreeMap<(Term, NodeId, NodeId), Index>,
}

/// The relevant messages of one data directory. Times are on the member's monotonic clock.
#[derive(Clone, Debug, Default)]
struct Record {
    heartbeats: VecDeque<Heartbeat>,
    /// The heartbeat that makes the member refuse other candidates (thesis 4.2.3).
    heard: Option<Heartbeat>,
    /// The leader whose lease the member supports, and the end of that support.
    supports: Option<(NodeId, Time)>,
    /// The candidates and terms of the vote requests that the member may grant.
    votes_allowed: Vec<(NodeId, Term)>,
    /// The candidate and the next term of the last pre-vote request, if it may be granted.
    pre_vote_allowed: Option<(NodeId, Term)>,
    /// The term of the last `TimeoutNow` that the member received.
    invited_in: Term,
}

/// A received heartbeat.
#[derive(Clone, Copy, Debug)]
struct Heartbeat {
    leader: NodeId,
    term: Term,
    /// The fields that the reply echoes.
    echo: (u64, Instant),
    received: Time,
}

/// A member at the moment at which it sends or receives a message.
#[derive(Clone, Copy)]
pub(crate) struct Party<'a> {
    pub(crate) slot: usize,
    pub(crate) raft: &'a Raft,
    /// The time on the member's monotonic clock.
    pub(crate) now: Time,
    pub(crate) safety: &'a SafetyChecker,
    pub(crate) settings: &'a Settings,
}

/// Fails the run with a description of the message, unless a condition holds.
macro_rules! keeps {
    ($message:expr, $condition:expr, $($reason:tt)+) => {
        ensure!(
            $condition,
            Promise,
            "member {} sends {} to member {}, but {}",
            $message.from,
            crate::runner::MessageSummary($message),
            $message.to,
            format_args!($($reason)+)
        )
    };
}

impl Promises {
    pub(crate) fn new(members: usize) -> Self {
        Self { members: vec![Record::default(); members], acknowledged: BTreeMap::new() }
    }

    /// Forgets the promises of a lost data directory.
    pub(crate) fn on_lost(&mut self, member: usize) {
        self.members[member] = Record::default();
    }

    /// Records that a member has restarted or lost a connection, so it may suspect its leader.
    pub(crate) fn on_disconnected(&mut self, member: usize) {
        self.members[member].heard = None;
    }

    /// Records a message before its receiver handles it.
    pub(crate) fn on_received(&mut self, receiver: Party<'_>, message: &PeerMessage) {
        let &PeerMessage { from, term, .. } = message;
        let raft = receiver.raft;
        let Body::Raft(body) = &message.body else { return };
        let record = &mut self.members[receiver.slot];
        let is_current = raft.term() <= term;
        // A founding candidate advertises an empty log.
        let is_up_to_date = |last: EntryId| raft.last() <= last || raft.is_blank();

        if let Message::Heartbeat { round, sent_at, .. } = *body
            && is_current
        {
            let echo = (round, sent_at);
            let heartbeat = Heartbeat { leader: from, term, echo, received: receiver.now };
            if record.heartbeats.len() == HEARTBEATS_MAX {
                record.heartbeats.pop_front();
            }
            record.heartbeats.push_back(heartbeat);
            record.heard = Some(heartbeat);
            record.supports.take_if(|(leader, _)| *leader != from);
        } else if let Message::PreVote { last } = *body {
            let is_allowed = is_current && is_up_to_date(last) && record.is_free(receiver, from);
            record.pre_vote_allowed = is_allowed.then_some((from, term.next()));
        } else if let Message::Vote { last, by_transfer } = *body {
            record.votes_allowed.retain(|(_, term)| raft.term() <= *term);
            if is_current && is_up_to_date(last) && (by_transfer || record.is_free(receiver, from))
            {
                record.votes_allowed.push((from, term));
            }
        } else if *body == Message::TimeoutNow && is_current {
            record.invited_in = term;
        }
    }

    /// Checks a message when it is sent.
    pub(crate) fn on_sent(&mut self, sender: Party<'_>, message: &PeerMessage) {
        let &PeerMessage { from, to, term, .. } = message;
        let raft = sender.raft;
        let seen = &sender.safety.seen[sender.slot];

        keeps!(message, from == raft.id(), "its id is {}", raft.id());
        keeps!(message, term <= raft.term(), "its term is {}", raft.term());
        keeps!(message, seen.sent_term <= term, "it has sent messages in term {}", seen.sent_term);

        let durable = seen.durable.hard_state.term;
        keeps!(message, term <= durable || !needs_term(message), "only term {durable} is durable");

        match &message.body {
            Body::Raft(body) => self.check_core(sender, message, body),
            Body::Append(append) => check_append(sender, message, append),
            Body::Proposals(proposals) => {
                let leader = sender.safety.leader_of(term);
                keeps!(message, leader.is_none_or(|id| id == to), "the leader is {leader:?}");
                let limit = sender.settings.limits.batch_entries;
                keeps!(message, proposals.count <= limit, "a batch has at most {limit} proposals");
            }
            Body::SnapshotChunk(chunk) => {
                let is_valid =
                    chunk.file_bytes == 0 || sender.safety.is_committed(chunk.last_included);
                keeps!(message, is_valid, "it is not committed");
                let limit = sender.settings.part_bytes;
                keeps!(message, wide(chunk.bytes.len()) <= limit, "the limit is {limit} bytes");
            }
            Body::Digest { index, .. } => {
                keeps!(message, *index <= seen.applied, "it has applied {}", seen.applied);
            }
            Body::Received { index } => {
                keeps!(message, raft.leader() == Some(to), "its leader is {:?}", raft.leader());
                keeps!(message, *index <= raft.last().index, "its log ends at {}", raft.last());
            }
            Body::ProposalsRejected { .. }
            | Body::Lag { .. }
            | Body::Priority(_)
            | Body::SnapshotRequest { .. } => {}
        }
    }

    fn check_core(&mut self, sender: Party<'_>, message: &PeerMessage, body: &Message) {
        let PeerMessage { from, to, term, .. } = *message;
        let record = &mut self.members[sender.slot];
        match *body {
            Message::PreVote { .. }
            | Message::Vote { .. }
            | Message::PreVoteReply { .. }
            | Message::VoteReply { .. } => record.check_election(sender, message, body),
            Message::HeartbeatReply { round, sent_at, support } => {
                let is_echoed = |one: &&Heartbeat| {
                    (one.leader, one.term, one.echo) == (to, term, (round, sent_at))
                };

                // The promise may be measured from the first of several copies.
                let received = if support.is_zero() {
                    record.heartbeats.iter().rfind(is_echoed)
                } else {
                    record.heartbeats.iter().find(is_echoed)
                };
                keeps!(message, received.is_some(), "it has received no such heartbeat");

                let support = u64::try_from(support.as_micros()).unwrap_or(Time::MAX);
                let until = received.map_or(0, |one| one.received).saturating_add(support);
                record.supports = record.supports.max(Some((to, until)));
            }
            Message::AppendAccepted { match_index } => {
                check_accepted(sender, message, match_index);
                let acknowledged = self.acknowledged.entry((term, from, to)).or_default();
                *acknowledged = match_index.max(*acknowledged);
            }
            Message::AppendRejected { rejected, hint } => {
                let index = self.acknowledged(term, from, to);
                let is_later = sender.raft.is_blank() || index < rejected && index <= hint.index;
                keeps!(message, is_later, "it has acknowledged {index} in this term");
            }
            Message::Heartbeat { commit_index, .. } => {
                check_leader(sender, message, commit_index);
                let index = self.acknowledged(term, to, from);
                keeps!(message, commit_index <= index, "the receiver has acknowledged {index}");
            }
            Message::TimeoutNow => {
                check_leader(sender, message, Index::ZERO);
                let index = self.acknowledged(term, to, from);
                let raft = sender.raft;
                let is_complete = raft.is_blank() || raft.last().index <= index;
                keeps!(message, is_complete, "the receiver has acknowledged only {index}");
            }
            Message::ReadIndexReply { index, .. } => check_leader(sender, message, index),
            Message::InstallSnapshot { last } | Message::Commit { last } => {
                check_leader(sender, message, last.index);
                keeps!(message, sender.safety.is_committed(last), "that entry is not committed");
            }
            Message::Append(_) | Message::ReadIndex { .. } | Message::HigherTerm => {}
        }
    }

    fn acknowledged(&self, term: Term, follower: NodeId, leader: NodeId) -> Index {
        self.acknowledged.get(&(term, follower, leader)).copied().unwrap_or_default()
    }
}

impl Record {
    /// Returns whether neither a lease nor an active leader forbids a vote for `candidate`.
    fn is_free(&self, member: Party<'_>, candidate: NodeId) -> bool {
        let is_active = |heard: Heartbeat| {
            (heard.term, Some(heard.leader)) == (member.raft.term(), member.raft.leader())
                && heard.leader != candidate
                && member.now < heard.received + member.settings.election_timeout
        };
        let is_promised = |(leader, until)| leader != candidate && member.now < until;
        !member.raft.is_leader()
            && !self.heard.is_some_and(is_active)
            && !self.supports.is_some_and(is_promised)
    }

    fn check_election(&self, sender: Party<'_>, message: &PeerMessage, body: &Message) {
        let &PeerMessage { from, to, term, .. } = message;
        let raft = sender.raft;
        let durable = sender.safety.seen[sender.slot].durable;
        let has_voted = |candidate| {
            term < durable.hard_state.term || durable.hard_state.voted_for == Some(candidate)
        };

        if let Message::Vote { last, by_transfer } = *body {
            keeps!(message, has_voted(from), "its own vote is not durable");
            let is_last = last == durable.last || raft.is_blank() && last == EntryId::ZERO;
            keeps!(message, is_last, "its last durable entry is {}", durable.last);
            if by_transfer {
                keeps!(message, self.invited_in.next() == term, "no leader has invited it");
            } else {
                let is_free = self.supports.is_none_or(|(_, until)| until <= sender.now);
                keeps!(message, is_free, "it still supports a leader's lease");
            }
        } else if let Message::PreVote { last } = *body {
            keeps!(message, last <= raft.last(), "its log ends at {}", raft.last());
        } else if let Message::VoteReply { granted: VoteResult::Granted } = *body {
            keeps!(message, has_voted(to), "that vote is not durable");
            keeps!(message, self.votes_allowed.contains(&(to, term)), "{MUST_REFUSE}");
        } else if let Message::PreVoteReply { next_term, granted: VoteResult::Granted } = *body {
            keeps!(message, self.pre_vote_allowed == Some((to, next_term)), "{MUST_REFUSE}");
        }
    }
}

const MUST_REFUSE: &str =
    "the candidate's log or term, an active leader or a lease requires a refusal";

/// Returns whether a message may be sent only after its term is durable.
pub(crate) fn needs_term(message: &PeerMessage) -> bool {
    match message.body {
        Body::Raft(Message::HigherTerm | Message::PreVoteReply { .. })
        | Body::Proposals(_)
        | Body::ProposalsRejected { .. }
        | Body::Lag { .. }
        | Body::Priority(_)
        | Body::SnapshotRequest { .. }
        | Body::SnapshotChunk(_)
        | Body::Digest { .. } => false,
        Body::Raft(_) | Body::Append(_) | Body::Received { .. } => true,
    }
}

/// Checks that the sender leads the message's term, and has committed `commit_index`.
fn check_leader(sender: Party<'_>, message: &PeerMessage, commit_index: Index) {
    let leader = sender.safety.leader_of(message.term);
    let own = sender.raft.commit_index();
    let is_leader = leader == Some(message.from) || sender.raft.is_blank();
    keeps!(message, is_leader, "the leader of that term is {leader:?}");
    keeps!(message, commit_index <= own, "it has committed only {own}");
}

/// Checks that an append is a part of its leader's log, within the size limit.
fn check_append(sender: Party<'_>, message: &PeerMessage, append: &Append) {
    check_leader(sender, message, append.commit_index);

    let mut previous = append.previous;
    let check = |entry: EntryId| {
        let term = sender.raft.term_at(entry.index);
        keeps!(message, term.is_none_or(|term| term == entry.term), "its log lacks {entry}");
    };
    check(previous);

    for block in &append.blocks {
        keeps!(message, block.first() == previous.index.next(), "entries follow {previous} late");
        previous = block.last();
        check(previous);
    }

    let limit = sender.settings.append_entries;
    keeps!(message, previous.index.since(append.previous.index) <= limit, "the limit is {limit}");
}

/// Checks that the sender has the leader's entry at `index` on its disk.
fn check_accepted(sender: Party<'_>, message: &PeerMessage, index: Index) {
    let Party { raft, safety, .. } = sender;
    let durable = safety.seen[slot_of(message.from.value())].durable.last;
    keeps!(message, index <= durable.index, "its log is durable up to {durable}");
    if raft.is_blank() {
        return;
    }

    let leader = safety.leader_of(message.term);
    keeps!(message, leader.is_none_or(|id| id == message.to), "the leader is {leader:?}");
    if let (Some(own), Some(theirs)) =
        (raft.term_at(index), safety.term_in_log(message.term, index))
    {
        keeps!(message, own == theirs, "its entry has term {own}, and the leader's has {theirs}");
    }
}
