//! The state of a run, as the page draws it. Members have their numbers, which begin at 1.

use quorate_log::{EntryKind, Log, MemDisk};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_raft::{Index, MemberKind, Message, NodeId, RoleName, VoteResult};
use quorate_replica::{Body, Members, PeerMessage};
use quorate_state::{Principal, Response as Done};
use serde::Serialize;

use super::apply::range;
use super::explain::Step;
use super::{NEVER, PROPERTIES, Rule, Run};
use crate::workload::{Outcome, Response, Workload};
use crate::workloads::server::{Answer, Query};
use crate::workloads::{requests, topics};
use crate::world::{Event, Time, setup, slot_of, split_command};

/// The numbers of shown entries in each log, of shown keys, and of shown requests.
const ENTRIES_MAX: u64 = 60;
const KEYS_MAX: i64 = 8;
const REQUESTS_MAX: usize = 4;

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
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Entry {
    index: u64,
    pub(super) term: u64,
    text: String,
}

/// The log on the disk of a stopped member.
pub(super) struct Stored {
    /// The incarnation and the data directory that have left the log.
    left_by: (u32, NodeId),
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
    /// `vote`, `append`, `snapshot`, `client` or `routine`.
    kind: &'static str,
    /// The symbol on the message.
    symbol: String,
    text: String,
}

/// A request of the client.
#[derive(Debug, Serialize)]
pub(super) struct Call {
    operation: usize,
    text: String,
    pub(super) answer: Option<String>,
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
        let present = Vec::from_iter(self.present());
        let members = present.iter().map(|slot| self.member(*slot)).collect();
        let world = &self.world;
        let rafts = world.members.iter().filter_map(|it| Some(it.replica.as_ref()?.raft()));
        let newest = rafts.max_by_key(|raft| raft.last()).map(|raft| raft.membership().clone());
        let newest = newest.unwrap_or_default();
        let name = |id: &NodeId| match world.keeps_disk(*id) {
            true => format!("n{}", id.value()),
            false => format!("the lost n{}", id.value()),
        };
        let links = present.iter().flat_map(|from| present.iter().map(|to| (*from, *to)));
        let violated = self.violation.as_ref().map(|violation| violation.checker);
        let other = violated.filter(|checker| !PROPERTIES.contains(checker));
        let property = |checker| Property {
            name: crate::Checker::name(checker),
            rule: Rule::of_property(checker).name(),
            holds: violated != Some(checker),
        };
        let shown = self.requests.len().saturating_sub(REQUESTS_MAX)..self.requests.len();
        View {
            now: world.now,
            hash: format!("{:016x}", world.trace.hash()),
            is_over: self.is_over(),
            is_interactive: self.setup.is_interactive(),
            has_random_faults: self.random_at < NEVER,
            violated_at: None,
            members,
            voters: [newest.incoming, newest.outgoing].map(|it| it.iter().map(name).collect()),
            cuts: links
                .filter(|it| !world.network.is_open(it.0, it.1))
                .map(|it| [it.0 + 1, it.1 + 1])
                .collect(),
            messages: world.queue.list().into_iter().filter_map(|it| self.flight(it)).collect(),
            requests: shown.map(|operation| self.call(operation)).collect(),
            steps: self.steps.iter().chain(&self.routine).cloned().collect(),
            elections: self.elections.clone(),
            properties: PROPERTIES.into_iter().chain(other).map(property).collect(),
        }
    }

    fn member(&mut self, slot: usize) -> Member {
        let (here, number) = (&self.world.members[slot], slot + 1);
        let Some(replica) = &here.replica else { return self.stopped_member(slot) };
        let (raft, now) = (replica.raft(), self.world.local(slot));
        let status = raft.status();
        Member {
            number,
            role: match (status.role, status.member_kind) {
                (RoleName::Leader, _) => "leader",
                (RoleName::Candidate, _) => "candidate",
                (RoleName::PreCandidate, _) => "pre-candidate",
                (RoleName::Follower, MemberKind::Voter) => "follower",
                (RoleName::Follower, MemberKind::Learner) => "learner",
                (RoleName::Follower, MemberKind::NonMember) if raft.is_blank() => "follower",
                (RoleName::Follower, MemberKind::NonMember) => "non-member",
            },
            is_paused: self.is_paused(slot),
            term: status.term.value(),
            vote: status.voted_for.map(NodeId::value),
            timer: (raft.election_timer())
                .map(|timer| [now, timer.set_at].map(|it| timer.due_at.since(it).as_micros())),
            base: status.base.index.value(),
            last: status.last.index.value(),
            durable: status.durable_index.value(),
            commit: status.commit_index.value(),
            applied: replica.applied().index.value(),
            entries: self.entries(replica.log()),
            data: self.data(slot),
        }
    }

    fn stopped_member(&mut self, slot: usize) -> Member {
        let here = &self.world.members[slot];
        let left_by = (here.incarnation, here.id);
        if self.stored.get(&slot).is_none_or(|stored| stored.left_by != left_by) {
            let setup = setup(&self.world.schedule.settings, 0, here.id, 0);
            let log = Log::open(here.disk.fork(), setup.identity, setup.log).ok().map(|it| it.0);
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

    fn entries(&self, log: &Log<MemDisk>) -> Vec<Entry> {
        let last = log.last().index.value();
        let first = log.base().index.value().max(last.saturating_sub(ENTRIES_MAX)) + 1;
        let entry = |index| {
            let term = log.term_at(Index::new(index)).unwrap_or_default().value();
            Entry { index, term, text: String::new() }
        };
        let mut entries = Vec::from_iter((first..=last).map(entry));
        // In a generated run, a read could trigger a fault of the disk, and change the run.
        let read = || log.read(Index::new(first), Index::new(last + 1), u64::MAX).ok();
        let blocks = self.setup.is_interactive().then(read).flatten().unwrap_or_default();
        for (shown, entry) in entries.iter_mut().zip(blocks.iter().flat_map(|it| it.entries())) {
            shown.text = match entry.kind {
                EntryKind::NoOp => "empty".to_owned(),
                EntryKind::Check => "check".to_owned(),
                EntryKind::Membership => {
                    let is_joint =
                        Members::decode(&entry.body).is_some_and(|it| it.membership.is_joint());
                    if is_joint { "joint" } else { "config" }.to_owned()
                }
                EntryKind::Command => {
                    let operation = usize::try_from(split_command(&entry.body).1).ok();
                    match operation.and_then(|it| self.requests.get(it)).map(Vec::as_slice) {
                        Some([verb, key, value]) if verb == "put" => format!("{key}={value}"),
                        Some([verb, .., last]) => format!("{verb} {last}"),
                        _ => String::new(),
                    }
                }
            };
        }
        entries
    }

    fn data(&self, slot: usize) -> Vec<String> {
        let machine = self.world.members[slot].machine().filter(|_| self.setup.is_interactive());
        let Some(machine) = machine else { return Vec::new() };
        let ask = |query| self.world.clients.workload().query(machine.inner(), &query);
        let of_topics = |query| ask(Query::Topics(Principal::System, query));
        let (all, mut data) = (bytes::Bytes::from_static(b"\0"), Vec::new());
        let request = RangeRequest {
            key: all.clone(),
            range_end: all,
            limit: KEYS_MAX,
            ..Default::default()
        };
        if let Answer::Store(answer) = ask(range(request))
            && let requests::Answer::Range(found) = *answer
        {
            data.extend(
                found.kvs.iter().map(|it| format!("{}={}", text(&it.key), text(&it.value))),
            );
        }
        if let Answer::Topics(topics::Answer::Topics(all)) = of_topics(topics::Query::Topics) {
            for topic in all.into_iter().map(|topic| topic.name) {
                let query = topics::Query::Peek { topic: topic.clone(), max: 4 };
                if let Answer::Topics(topics::Answer::Peek(Ok(messages))) = of_topics(query) {
                    let bodies = Vec::from_iter(messages.iter().map(|it| text(&it.body)));
                    data.push(format!("{topic}:[{}]", bodies.join(",")));
                }
            }
        }
        data
    }

    fn call(&self, operation: usize) -> Call {
        let answer = match &self.world.clients.history()[operation].outcome {
            Outcome::Unknown { .. } => None,
            Outcome::Rejected => Some("failed".to_owned()),
            Outcome::Returned { response, .. } => Some(match response {
                Response::Reply(Ok(Done::Take(taken))) => {
                    taken.messages.first().map_or("no message".to_owned(), |it| text(&it.body))
                }
                Response::Reply(Err(error)) => error.to_string(),
                Response::Answer(Answer::Store(answer)) => match &**answer {
                    requests::Answer::Range(found) if !found.kvs.is_empty() => {
                        text(&found.kvs[0].value)
                    }
                    requests::Answer::Range(_)
                    | requests::Answer::Txn(_)
                    | requests::Answer::Error(_)
                    | requests::Answer::Valid => "not found".to_owned(),
                },
                Response::Reply(Ok(_)) | Response::Answer(_) => "OK".to_owned(),
            }),
        };
        let text = self.requests[operation].join(" ");
        Call { operation, text, answer, can_retry: self.can_retry(operation) }
    }

    fn flight(&self, (arrives, id, event): (Time, u64, &Event)) -> Option<Flight> {
        let request = |attempt: usize| {
            let member = self.attempts.get(attempt)? + 1;
            Some((member, self.requests[self.world.clients.operation_of(attempt)].join(" ")))
        };
        let ([from, to], kind, symbol, text) = if let Event::Arrive { message, .. } = event {
            let (kind, symbol, text) = describe(message);
            ([message.from, message.to].map(|it| slot_of(it.value()) + 1), kind, symbol, text)
        } else if let Event::Request { attempt, .. } = event {
            request(*attempt).map(|(member, text)| ([0, member], "client", String::new(), text))?
        } else if let Event::Answer { attempt } = event {
            let (member, text) = request(*attempt)?;
            ([member, 0], "client", "✓".to_owned(), format!("the answer to {text}"))
        } else {
            return None;
        };
        let after = self.sendings.partition_point(|(first, _)| *first <= id);
        let sent = self.sendings.get(after.saturating_sub(1))?.1;
        (arrives < NEVER).then_some(Flight { id, from, to, sent, arrives, kind, symbol, text })
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns the kind, the symbol and the description of a message.
fn describe(PeerMessage { term, body, .. }: &PeerMessage) -> (&'static str, String, String) {
    let vote = |what: &str, granted| match granted {
        VoteResult::Granted => ("vote", "✓".to_owned(), format!("{what} granted")),
        VoteResult::Refused => ("vote", "✗".to_owned(), format!("{what} refused")),
    };
    let plain = |kind, symbol: &str, text: &str| (kind, symbol.to_owned(), text.to_owned());
    match body {
        Body::Append(append) => match append.blocks.last().map(|it| it.last().index) {
            Some(last) => (
                "append",
                last.to_string(),
                format!("AppendEntries with entry {last}, in term {term}"),
            ),
            None => plain("append", "?", "AppendEntries without entries"),
        },
        Body::Raft(message) => match *message {
            Message::PreVote { .. } => plain("vote", "?", "request for a pre-vote"),
            Message::Vote { .. } => {
                ("vote", "V".to_owned(), format!("RequestVote for term {term}"))
            }
            Message::PreVoteReply { granted, .. } => vote("pre-vote", granted),
            Message::VoteReply { granted } => vote("vote", granted),
            Message::TimeoutNow => plain("vote", "!", "transfer of the leadership"),
            Message::HigherTerm => ("vote", "✗".to_owned(), format!("the term is {term} by now")),
            Message::AppendAccepted { match_index } => {
                ("append", "✓".to_owned(), format!("stored up to entry {match_index}"))
            }
            Message::AppendRejected { .. } => plain("append", "✗", "the logs do not match"),
            Message::InstallSnapshot { .. } => plain("snapshot", "S", "InstallSnapshot"),
            Message::Commit { last } => {
                ("routine", String::new(), format!("entry {} is committed", last.index))
            }
            Message::Heartbeat { .. } | Message::Append(_) => plain("routine", "", "heartbeat"),
            Message::HeartbeatReply { .. } => plain("routine", "", "reply to a heartbeat"),
            Message::ReadIndex { .. } => plain("routine", "", "request for the commit index"),
            Message::ReadIndexReply { .. } => plain("routine", "", "the confirmed commit index"),
        },
        Body::Proposals(_) => plain("client", "", "a forwarded command"),
        Body::ProposalsRejected { .. } => plain("client", "✗", "a forwarded command is rejected"),
        Body::SnapshotRequest { .. } => plain("snapshot", "?", "request for a part of a snapshot"),
        Body::SnapshotChunk(_) => plain("snapshot", "S", "a part of a snapshot"),
        Body::Lag { .. } | Body::Received { .. } | Body::Digest { .. } => {
            plain("routine", "", "a check of health")
        }
    }
}
