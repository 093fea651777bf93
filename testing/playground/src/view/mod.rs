//! The state of a run, as the page draws it. Members have their numbers, which begin at 1.

mod message;
mod tally;

use bytes::Bytes;
use quorate_log::{EntryKind, Log, MemDisk};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_raft::{Index, MemberKind, NodeId, PeerView, Raft, ReplicationState, RoleName};
use quorate_replica::Members;
use quorate_sim::manual::{
    Answer, Event, Incarnation, NEVER, Query, Scheduled, StoreAnswer, Time, TopicsAnswer,
    TopicsQuery, operation_in, slot_of,
};
use quorate_sim::workload::{Outcome, Response};
use quorate_state::{Principal, Response as Done};
use serde::Serialize;

use self::message::Label;
use self::tally::Tally;
use crate::apply::range;
use crate::explain::Step;
use crate::run::PROPERTIES;
use crate::{Rule, Run};

pub(super) use self::tally::Refusals;

/// The numbers of shown entries in each log, of keys, of messages in each topic, and of requests.
const ENTRIES_MAX: u64 = 60;
const KEYS_MAX: i64 = 100;
const MESSAGES_MAX: u8 = 8;
const REQUESTS_MAX: usize = 4;

/// The number by which the page knows the client.
const CLIENT: usize = 0;

#[derive(Debug, Serialize)]
pub(super) struct View {
    pub(super) now: Time,
    /// The hash of the trace.
    pub(super) hash: String,
    pub(super) is_over: bool,
    pub(super) is_interactive: bool,
    pub(super) has_random_faults: bool,
    /// The time of the violation, if the link asks for it.
    pub(super) violated_at: Option<Time>,
    /// The reason why the visitor's last action was impossible, if it was.
    pub(super) objection: Option<String>,
    pub(super) members: Vec<Member>,
    /// The names of the voters, and of the old voters during a change, as the newest log has them.
    pub(super) voters: [Vec<String>; 2],
    /// The cut links, each with its sender and its receiver.
    pub(super) cuts: Vec<[usize; 2]>,
    pub(super) messages: Vec<Flight>,
    pub(super) requests: Vec<Call>,
    pub(super) steps: Vec<Step>,
    pub(super) elections: Vec<Time>,
    pub(super) properties: Vec<Property>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Member {
    pub(super) number: usize,
    /// `leader`, `follower`, `pre-candidate`, `candidate`, `learner`, `non-member` or `down`.
    pub(super) role: &'static str,
    pub(super) is_paused: bool,
    pub(super) term: u64,
    pub(super) vote: Option<u64>,
    /// The remainder and the length of the election timeout.
    pub(super) timer: Option<[u128; 2]>,
    /// The last index that a snapshot has replaced.
    pub(super) base: u64,
    pub(super) last: u64,
    pub(super) durable: u64,
    pub(super) commit: u64,
    pub(super) applied: u64,
    pub(super) entries: Vec<Entry>,
    /// The keys and topics of the state machine.
    pub(super) data: Vec<String>,
    /// The progress of the other members, if this one leads.
    pub(super) peers: Vec<Peer>,
    pub(super) tally: Option<Tally>,
}

/// A member, as its leader sees it.
#[derive(Debug, Serialize)]
pub(super) struct Peer {
    pub(super) number: u64,
    pub(super) next_index: u64,
    pub(super) match_index: u64,
    /// `probing`, `pipelining` or `snapshot`.
    mode: &'static str,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Entry {
    index: u64,
    pub(super) term: u64,
    text: String,
}

/// The log on the disk of a stopped member.
pub(super) struct Stored {
    /// The process that has left the log.
    left_by: Incarnation,
    log: Option<Log<MemDisk>>,
}

/// A message in flight. The client has the number 0.
#[derive(Debug, Serialize)]
pub(super) struct Flight {
    id: u64,
    from: usize,
    to: usize,
    sent: Time,
    arrives: Time,
    #[serde(flatten)]
    label: Label,
}

/// A request of the client.
#[derive(Debug, Serialize)]
pub(super) struct Call {
    operation: usize,
    text: String,
    pub(super) answer: Option<String>,
    has_failed: bool,
    can_retry: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct Property {
    name: &'static str,
    rule: &'static str,
    holds: bool,
}

impl Run {
    pub(super) fn view(&mut self) -> View {
        let present: Vec<usize> = self.simulation.present().collect();
        let members = present.iter().map(|slot| self.member(*slot)).collect();
        let shown = self.requests.len().saturating_sub(REQUESTS_MAX)..self.requests.len();

        View {
            now: self.now(),
            hash: format!("{:016x}", self.simulation.hash()),
            is_over: self.is_over(),
            is_interactive: self.setup.is_interactive(),
            has_random_faults: self.random_at < NEVER,
            violated_at: None,
            objection: self.objection.clone(),
            members,
            voters: self.voters(),
            cuts: self.cuts(&present),
            messages: self.simulation.events().filter_map(|event| self.flight(event)).collect(),
            requests: shown.map(|operation| self.call(operation)).collect(),
            steps: self.steps.iter().chain(&self.routine).cloned().collect(),
            elections: self.elections.clone(),
            properties: self.properties(),
        }
    }

    /// Returns the names of the new and the old voters, as the newest log has them.
    fn voters(&self) -> [Vec<String>; 2] {
        let simulation = &self.simulation;
        let processes = (0..simulation.slots()).filter_map(|slot| simulation.process(slot));
        let Some(newest) = processes.max_by_key(|process| process.raft.last()) else {
            return Default::default();
        };

        let name = |id: &NodeId| {
            let prefix = if simulation.keeps_disk(*id) { "" } else { "the lost " };
            format!("{prefix}n{}", id.value())
        };
        let membership = newest.raft.membership();
        [&membership.incoming, &membership.outgoing].map(|voters| voters.iter().map(name).collect())
    }

    /// Returns the cut links between the members in these slots.
    fn cuts(&self, slots: &[usize]) -> Vec<[usize; 2]> {
        let mut cuts = Vec::new();
        for &from in slots {
            for &to in slots {
                if !self.simulation.is_link_open(from, to) {
                    cuts.push([from + 1, to + 1]);
                }
            }
        }
        cuts
    }

    /// Returns the usual properties, and any other checker that has ended the run.
    fn properties(&self) -> Vec<Property> {
        let violated = self.violation.as_ref().map(|violation| violation.checker);
        let other = violated.filter(|checker| !PROPERTIES.contains(checker));

        let checkers = PROPERTIES.into_iter().chain(other);
        checkers
            .map(|checker| Property {
                name: checker.name(),
                rule: Rule::of_property(checker).name(),
                holds: violated != Some(checker),
            })
            .collect()
    }

    fn member(&mut self, slot: usize) -> Member {
        let Some(process) = self.simulation.process(slot) else { return self.stopped_member(slot) };

        let status = process.raft.status();
        let timer = process.raft.election_timer().map(|timer| {
            let remainder = timer.due_at.since(process.now);
            let length = timer.due_at.since(timer.set_at);
            [remainder.as_micros(), length.as_micros()]
        });

        Member {
            number: slot + 1,
            role: role(process.raft, status.member_kind),
            is_paused: self.simulation.is_paused(slot),
            term: status.term.value(),
            vote: status.voted_for.map(NodeId::value),
            timer,
            base: status.base.index.value(),
            last: status.last.index.value(),
            durable: status.durable_index.value(),
            commit: status.commit_index.value(),
            applied: process.applied_index.value(),
            entries: self.entries(process.log),
            data: self.data(slot),
            peers: self.peers(process.raft),
            tally: self.refusals.get(&slot).and_then(|refusals| refusals.tally(process.raft)),
        }
    }

    /// Returns the peers of a leader. If a member has a new disk, its lost one is left out.
    fn peers(&self, raft: &Raft) -> Vec<Peer> {
        let views = raft.peer_views();
        let is_replaced = |view: &PeerView| {
            let namesakes = views.iter().filter(|other| other.id.value() == view.id.value());
            1 < namesakes.count() && !self.simulation.keeps_disk(view.id)
        };
        views.iter().filter(|view| !is_replaced(view)).map(peer).collect()
    }

    /// Returns a member as its disk shows it. The log is opened only once after each stop.
    fn stopped_member(&mut self, slot: usize) -> Member {
        let left_by = self.simulation.incarnation(slot);
        if self.stored.get(&slot).is_none_or(|stored| stored.left_by != left_by) {
            let log = self.simulation.stored_log(slot);
            self.stored.insert(slot, Stored { left_by, log });
        }

        let down = Member { number: slot + 1, role: "down", ..Member::default() };
        let Some(log) = &self.stored[&slot].log else { return down };
        Member {
            term: log.hard_state().term.value(),
            vote: log.hard_state().voted_for.map(NodeId::value),
            base: log.base().index.value(),
            last: log.last().index.value(),
            durable: log.last().index.value(),
            entries: self.entries(log),
            ..down
        }
    }

    /// Returns the last entries of a log.
    fn entries(&self, log: &Log<MemDisk>) -> Vec<Entry> {
        let last = log.last().index.value();
        let first = log.base().index.value().max(last.saturating_sub(ENTRIES_MAX)) + 1;

        let mut entries = Vec::new();
        for index in first..=last {
            let term = log.term_at(Index::new(index)).unwrap_or_default().value();
            entries.push(Entry { index, term, text: String::new() });
        }

        // In a generated run, a read could trigger a fault of the disk, and change the run.
        if !self.setup.is_interactive() {
            return entries;
        }

        let blocks =
            log.read(Index::new(first), Index::new(last + 1), u64::MAX).unwrap_or_default();
        let stored = blocks.iter().flat_map(|block| block.entries());
        for (shown, entry) in entries.iter_mut().zip(stored) {
            shown.text = self.entry_text(entry.kind, &entry.body);
        }
        entries
    }

    fn entry_text(&self, kind: EntryKind, body: &Bytes) -> String {
        match kind {
            EntryKind::NoOp => "empty".to_owned(),
            EntryKind::Check => "check".to_owned(),
            EntryKind::Membership => {
                let members = Members::decode(body);
                let is_joint = members.is_some_and(|members| members.membership.is_joint());
                if is_joint { "joint" } else { "config" }.to_owned()
            }
            EntryKind::Command => {
                let words = operation_in(body).and_then(|operation| self.requests.get(operation));
                match words.map(Vec::as_slice) {
                    Some([verb, key, value]) if verb == "put" => format!("{key}={value}"),
                    Some([verb, .., last]) => format!("{verb} {last}"),
                    _ => String::new(),
                }
            }
        }
    }

    /// Returns the keys and the topics of a member's state machine.
    fn data(&self, slot: usize) -> Vec<String> {
        if !self.setup.is_interactive() {
            return Vec::new();
        }

        let mut data = self.keys(slot);
        data.extend(self.topics(slot));
        data
    }

    fn keys(&self, slot: usize) -> Vec<String> {
        // In etcd's API, the range from a zero byte to a zero byte has all keys.
        let all = Bytes::from_static(b"\0");
        let request = RangeRequest {
            key: all.clone(),
            range_end: all,
            limit: KEYS_MAX,
            ..Default::default()
        };

        let answer = self.simulation.query(slot, &range(request));
        let Some(Answer::Store(answer)) = answer else { return Vec::new() };
        let StoreAnswer::Range(found) = *answer else { return Vec::new() };

        let pairs = found.kvs.iter();
        let mut shown: Vec<_> =
            pairs.map(|pair| format!("{}={}", text(&pair.key), text(&pair.value))).collect();
        if found.more {
            shown.push(format!("… and {} more keys", found.count - KEYS_MAX));
        }
        shown
    }

    fn topics(&self, slot: usize) -> Vec<String> {
        let ask = |query| self.simulation.query(slot, &Query::Topics(Principal::System, query));
        let Some(Answer::Topics(TopicsAnswer::Topics(topics))) = ask(TopicsQuery::Topics) else {
            return Vec::new();
        };

        let mut shown = Vec::new();
        for topic in topics {
            // One further message shows whether the list is complete.
            let max = (MESSAGES_MAX + 1).into();
            let peek = TopicsQuery::Peek { topic: topic.name.clone(), max };
            if let Some(Answer::Topics(TopicsAnswer::Peek(Ok(messages)))) = ask(peek) {
                let mut bodies: Vec<_> =
                    messages.iter().map(|message| text(&message.body)).collect();
                if let Some(further) = bodies.get_mut(usize::from(MESSAGES_MAX)) {
                    "…".clone_into(further);
                }
                shown.push(format!("{}:[{}]", topic.name, bodies.join(",")));
            }
        }
        shown
    }

    fn call(&self, operation: usize) -> Call {
        let outcome = &self.simulation.operation(operation).outcome;
        let has_failed = matches!(
            outcome,
            Outcome::Rejected | Outcome::Returned { response: Response::Reply(Err(_)), .. }
        );

        let answer = match outcome {
            Outcome::Unknown { .. } => None,
            Outcome::Rejected => Some("failed".to_owned()),
            Outcome::Returned { response, .. } => Some(match response {
                Response::Reply(Ok(Done::Take(taken))) => match taken.messages.first() {
                    Some(message) => text(&message.body),
                    None => "no message".to_owned(),
                },
                Response::Reply(Err(error)) => error.to_string(),
                Response::Answer(Answer::Store(answer)) => first_value(answer),
                Response::Reply(Ok(_)) | Response::Answer(_) => "OK".to_owned(),
            }),
        };

        let text = self.request_text(operation);
        Call { operation, text, answer, has_failed, can_retry: self.can_retry(operation) }
    }

    /// Returns the message that an event delivers, unless it waits for a paused member.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other events are no messages")]
    fn flight(&self, scheduled: Scheduled<'_>) -> Option<Flight> {
        let Scheduled { at: arrives, number: id, event } = scheduled;
        if NEVER <= arrives {
            return None;
        }

        let sent = self.scheduled_at(id)?;
        let flight = |from, to, label| Some(Flight { id, from, to, sent, arrives, label });
        match *event {
            Event::Arrive { ref message, .. } => {
                let from = slot_of(message.from.value()) + 1;
                let to = slot_of(message.to.value()) + 1;
                flight(from, to, Label::of_peer(message))
            }
            Event::Request { attempt, .. } => {
                let member = self.attempts.get(attempt)? + 1;
                flight(CLIENT, member, Label::of_request(&self.attempt_text(attempt)))
            }
            Event::Answer { attempt } => {
                let member = self.attempts.get(attempt)? + 1;
                flight(member, CLIENT, Label::of_answer(&self.attempt_text(attempt)))
            }
            _ => None,
        }
    }
}

fn role(raft: &Raft, kind: MemberKind) -> &'static str {
    match (raft.role(), kind) {
        (RoleName::Leader, _) => "leader",
        (RoleName::Candidate, _) => "candidate",
        (RoleName::PreCandidate, _) => "pre-candidate",
        (RoleName::Follower, MemberKind::Voter) => "follower",
        (RoleName::Follower, MemberKind::Learner) => "learner",
        (RoleName::Follower, MemberKind::NonMember) if raft.is_blank() => "follower",
        (RoleName::Follower, MemberKind::NonMember) => "non-member",
    }
}

fn peer(view: &PeerView) -> Peer {
    Peer {
        number: view.id.value(),
        next_index: view.next_index.value(),
        match_index: view.match_index.value(),
        mode: match view.state {
            ReplicationState::Probing => "probing",
            ReplicationState::Replicating => "pipelining",
            ReplicationState::Snapshot => "snapshot",
        },
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns the value that a `get` has found.
fn first_value(answer: &StoreAnswer) -> String {
    if let StoreAnswer::Range(found) = answer
        && let Some(pair) = found.kvs.first()
    {
        return text(&pair.value);
    }
    "not found".to_owned()
}
