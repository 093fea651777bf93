//! The sentences that explain each step.
//!
//! A sentence follows from the member's state and the core's own events. If a planted bug breaks a
//! rule, the sentence therefore reports the wrong decision as such.

use quorate_raft::{Event as Core, Index, Message, NodeId, Raft, Status, VoteResult};
use quorate_replica::{Body, Notice, PeerMessage};
use serde::Serialize;

use super::{Rule, Run};
use crate::workload::Request;
use crate::world::{Event, Time, slot_of};

/// Something that happened during an event, and that the state afterwards does not show.
#[derive(Debug)]
pub(crate) enum Observation {
    Core(Core),
    Sent(PeerMessage),
    /// An answer to a client.
    Answered {
        attempt: usize,
    },
    /// The following answer is the saved reply to an earlier attempt.
    Repeated,
    SnapshotTaken(Index),
    DirectoryReplaced(NodeId),
    ChangeRejected(String),
    Other,
}

impl Observation {
    pub(crate) const fn of_notice(notice: &Notice) -> Self {
        if let Notice::Taken { last_included, .. } = notice {
            Self::SnapshotTaken(last_included.index)
        } else if let Notice::Replaced { member } = notice {
            Self::DirectoryReplaced(*member)
        } else {
            Self::Other
        }
    }
}

/// The importance of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Level {
    /// A step that an idle cluster repeats.
    Routine,
    Normal,
    /// An election, a commit, or another turning point.
    Key,
    Action,
    /// An action that was impossible.
    Refused,
    /// A broken rule.
    Warning,
    Violation,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Step {
    pub(super) at: Time,
    pub(super) level: Level,
    pub(super) member: Option<usize>,
    pub(super) text: String,
    pub(super) rule: &'static str,
}

/// The input of an event, and its member's state before it.
pub(super) struct Before {
    member: Option<usize>,
    input: Input,
    state: Option<(Status, Index)>,
}

enum Input {
    Message(PeerMessage),
    Request(usize),
    Synced,
    /// An event outside of the members, with its explanation.
    Explained(Level, String, Rule),
    Other,
}

/// The sentences about one member in one event. Each begins with the member's name.
struct Narrator<'a> {
    raft: &'a Raft,
    before: &'a Status,
    message: Option<&'a PeerMessage>,
    observations: &'a [Observation],
    steps: Vec<(Level, String, Rule)>,
}

/// Adds a sentence to a [`Narrator`].
macro_rules! step {
    ($narrator:expr, $level:ident, $rule:ident, $($text:tt)+) => {{
        let text = format!("n{} {}.", $narrator.raft.id().value(), format_args!($($text)+));
        $narrator.steps.push((Level::$level, text, Rule::$rule));
    }};
}

mod election;
mod replication;

impl Run {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the state explains the other events")]
    pub(super) fn before(&self, event: &Event) -> Before {
        let member = event.member();
        let replica = member.and_then(|slot| self.world.members[slot].replica.as_ref());
        let state = replica.map(|it| (it.raft().status(), it.applied().index));
        let is_interactive = self.setup.is_interactive();
        let input = match *event {
            _ if member.is_some_and(|slot| self.is_paused(slot)) => Input::Other,
            Event::Arrive { ref message, .. } => Input::Message(message.clone()),
            Event::Request { attempt, .. } if is_interactive => Input::Request(attempt),
            Event::Synced { .. } => Input::Synced,
            Event::Fault { number } => {
                let text = format!(
                    "The simulator injects {:?}.",
                    self.world.schedule.faults[number].action
                );
                Input::Explained(Level::Action, text, Rule::Faults)
            }
            Event::Decommission { member } => {
                let text = format!("n{} is switched off, because it was removed.", member + 1);
                Input::Explained(Level::Normal, text, Rule::Joint)
            }
            Event::Answer { attempt } if is_interactive => {
                let text =
                    format!("The client receives the answer to “{}”.", self.request(attempt));
                Input::Explained(Level::Key, text, Rule::Propose)
            }
            _ => Input::Other,
        };
        Before { member, input, state }
    }

    fn request(&self, attempt: usize) -> String {
        self.requests[self.world.clients.operation_of(attempt)].join(" ")
    }

    /// Explains the event that has just been processed.
    pub(super) fn explain(&mut self, Before { member, input, state }: Before) {
        let observations = self.world.observations.replace(Vec::new()).unwrap_or_default();
        if let Input::Explained(level, text, rule) = input {
            return self.note(level, member, text, rule);
        }
        let Some(slot) = member else { return };
        let Some(replica) = &self.world.members[slot].replica else {
            let (level, what) = match input {
                Input::Message(it) => {
                    (Level::Routine, format!("a message from n{}", it.from.value()))
                }
                Input::Request(attempt) => (Level::Normal, format!("“{}”", self.request(attempt))),
                Input::Synced | Input::Explained(..) | Input::Other => return,
            };
            let text = format!("n{} never receives {what}, because it is down.", slot + 1);
            return self.note(level, member, text, Rule::Faults);
        };
        let (raft, applied) = (replica.raft(), replica.applied().index);
        let is_starting = state.is_none();
        let (before, applied_before) = state.unwrap_or_else(|| (raft.status(), applied));
        let message = if let Input::Message(message) = &input { Some(message) } else { None };
        let (observations, steps) = (&observations[..], Vec::new());
        let mut narrator = Narrator { raft, before: &before, message, observations, steps };
        if is_starting {
            narrator.on_start();
        }
        match input {
            Input::Request(attempt) => {
                narrator.on_request(self.is_read(attempt), &self.request(attempt))
            }
            Input::Synced => narrator.on_synced(),
            Input::Message(_) | Input::Explained(..) | Input::Other => {}
        }
        narrator.on_observations();
        narrator.on_progress(applied_before, applied);
        for (position, observation) in observations.iter().enumerate() {
            if let (Observation::Answered { attempt }, true) =
                (observation, self.setup.is_interactive())
            {
                let is_repeated =
                    matches!(observations[..position].last(), Some(Observation::Repeated));
                let is_immediate = matches!(input, Input::Request(_));
                narrator.on_answer(
                    &self.request(*attempt),
                    [self.is_read(*attempt), is_repeated, is_immediate],
                );
            }
        }
        if narrator.steps.is_empty() {
            narrator.on_routine();
        }
        if raft.is_leader() && before.role != raft.role() {
            self.elections.push(self.world.now);
        }
        for (level, text, rule) in narrator.steps {
            self.note(level, member, text, rule);
        }
    }

    fn is_read(&self, attempt: usize) -> bool {
        let clients = &self.world.clients;
        matches!(clients.request_of(clients.operation_of(attempt)), Request::Query(_))
    }
}

impl Narrator<'_> {
    /// Returns the core's messages that the member has sent in this event.
    fn sent(&self) -> impl Iterator<Item = &Message> {
        self.observations.iter().filter_map(|observation| {
            let Observation::Sent(PeerMessage { body: Body::Raft(message), .. }) = observation
            else {
                return None;
            };
            Some(message)
        })
    }

    fn on_start(&mut self) {
        let (term, last) = (self.raft.term(), self.raft.last().index);
        if last == Index::ZERO {
            step!(self, Normal, Persist, "starts as a follower with an empty log");
        } else {
            step!(
                self,
                Key,
                Persist,
                "starts as a follower, and reads term {term} and its log up to entry {last} from \
                 its disk"
            );
        }
    }

    fn on_request(&mut self, is_read: bool, request: &str) {
        let is_answered =
            self.observations.iter().any(|it| matches!(it, Observation::Answered { .. }));
        match (self.raft.leader().map(NodeId::value), self.raft.is_leader()) {
            _ if is_answered => {}
            (None, _) => {
                step!(self, Normal, Forward, "holds “{request}”, because it knows no leader")
            }
            (_, true) if is_read => {
                step!(
                    self,
                    Normal,
                    Read,
                    "holds “{request}” until a majority confirms that it still leads"
                );
            }
            (_, true) => {
                let last = self.raft.last().index;
                if self.before.last.index < last {
                    step!(
                        self,
                        Key,
                        Propose,
                        "appends “{request}” as entry {last}, because it is the leader"
                    );
                }
            }
            (Some(leader), false) if is_read => {
                step!(
                    self,
                    Normal,
                    Read,
                    "asks n{leader} for the commit index, because its own may be outdated"
                );
            }
            (Some(leader), false) => {
                step!(
                    self,
                    Normal,
                    Forward,
                    "forwards “{request}” to n{leader}, because only the leader appends"
                );
            }
        }
    }

    fn on_synced(&mut self) {
        let (before, durable) = (self.before.durable_index, self.raft.durable_index());
        let has_sent = |is_wanted: fn(&Message) -> bool| self.sent().any(is_wanted);
        if has_sent(|it| matches!(it, Message::Vote { .. })) {
            step!(
                self,
                Normal,
                Persist,
                "requests votes, because its term and its own vote are now synced"
            );
        } else if has_sent(|it| matches!(it, Message::VoteReply { granted: VoteResult::Granted })) {
            step!(self, Normal, Persist, "sends its vote, because the vote is now synced");
        } else if before < durable && has_sent(|it| matches!(it, Message::AppendAccepted { .. })) {
            step!(
                self,
                Normal,
                Persist,
                "acknowledges {}, because its disk has synced it",
                range(before, durable)
            );
        } else if before < durable {
            step!(self, Normal, Persist, "has synced {} to its disk", range(before, durable));
        }
    }

    /// Explains the core's decisions, and then the message that has caused them.
    fn on_observations(&mut self) {
        for observation in self.observations {
            match observation {
                Observation::Core(event) => {
                    self.on_election(event);
                    self.on_log_event(event);
                }
                Observation::SnapshotTaken(last) => {
                    step!(
                        self,
                        Key,
                        Compact,
                        "has saved its state up to entry {last} in a snapshot"
                    );
                }
                Observation::DirectoryReplaced(member) => {
                    step!(
                        self,
                        Key,
                        LostDisk,
                        "treats n{} as a new member, because it has a new disk",
                        member.value()
                    );
                }
                Observation::Sent(_)
                | Observation::Answered { .. }
                | Observation::Repeated
                | Observation::ChangeRejected(_)
                | Observation::Other => {}
            }
        }
        let is_ignored = |it: &Observation| {
            matches!(
                it,
                Observation::Core(Core::MessageIgnored { .. } | Core::AppendRejected { .. })
            )
        };
        let message = self.message.filter(|_| !self.observations.iter().any(is_ignored));
        let Some(PeerMessage { from, to, body, .. }) = message else { return };
        if 0 < to.directory() && *to != self.raft.id() {
            return step!(
                self,
                Routine,
                LostDisk,
                "ignores a message that is meant for its lost disk"
            );
        }
        let sender = from.value();
        match body {
            Body::Append(append) => self.on_append(sender, append),
            Body::Raft(message) => self.on_message(sender, message),
            Body::Proposals(_) if self.before.last < self.raft.last() => {
                step!(
                    self,
                    Key,
                    Propose,
                    "appends the command from n{sender} as entry {}, because it is the leader",
                    self.raft.last().index
                );
            }
            Body::SnapshotRequest { .. } => {
                step!(self, Normal, Snapshot, "sends n{sender} the next part of its snapshot")
            }
            Body::SnapshotChunk(_) => {
                step!(self, Normal, Snapshot, "stores a part of the snapshot of n{sender}")
            }
            Body::Proposals(_)
            | Body::ProposalsRejected { .. }
            | Body::Lag { .. }
            | Body::Received { .. }
            | Body::Digest { .. } => {}
        }
    }

    fn on_answer(&mut self, request: &str, [is_read, is_repeated, is_immediate]: [bool; 3]) {
        let is_sole_voter = self.raft.membership().is_quorum(|id| id == self.raft.id());
        if is_read && is_immediate && !is_sole_voter {
            step!(
                self,
                Warning,
                Read,
                "answers “{request}”, although no majority has confirmed that it still leads"
            );
        } else if is_read {
            step!(
                self,
                Normal,
                Read,
                "answers “{request}”, because a majority has confirmed the leader"
            );
        } else if is_repeated {
            step!(
                self,
                Key,
                Session,
                "answers “{request}” with the saved reply, because it has executed that request \
                 before"
            );
        } else {
            step!(self, Normal, Apply, "answers “{request}”, because it has applied that entry");
        }
    }

    fn on_routine(&mut self) {
        let has_sent = |is_wanted: fn(&Message) -> bool| self.sent().any(is_wanted);
        match self.message.map(|it| (it.from.value(), self.raft.leader().map(NodeId::value))) {
            Some((sender, leader)) if Some(sender) == leader => {
                step!(
                    self,
                    Routine,
                    Heartbeat,
                    "restarts its election timer, because it has heard from the leader n{sender}"
                );
            }
            Some((sender, _)) if self.raft.is_leader() => {
                step!(self, Routine, CheckQuorum, "notes that it can still reach n{sender}");
            }
            Some((sender, _)) => step!(
                self,
                Routine,
                Faults,
                "receives a message from n{sender}, which changes nothing"
            ),
            None if has_sent(|it| matches!(it, Message::Heartbeat { .. })) => {
                step!(
                    self,
                    Routine,
                    Heartbeat,
                    "sends a heartbeat, so that no follower starts an election"
                );
            }
            None if has_sent(|it| matches!(it, Message::PreVote { .. })) => {
                step!(self, Routine, PreVote, "asks for pre-votes again, because it has too few");
            }
            None => {}
        }
    }
}

/// Names the entries after `before`, up to `last`.
fn range(before: Index, last: Index) -> String {
    if last <= before.next() {
        format!("entry {last}")
    } else {
        format!("entries {} to {last}", before.next())
    }
}

/// Lists members, as in `n1 n2 n3`.
pub(super) fn list(members: impl Iterator<Item = NodeId>) -> String {
    Vec::from_iter(members.map(|id| format!("n{}", slot_of(id.value()) + 1))).join(" ")
}

/// Gives the members in a checker's message their names in the playground.
pub(super) fn named(message: &str) -> String {
    let mut parts = message.split("member ");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        text + if part.starts_with(|it: char| it.is_ascii_digit()) { "n" } else { "member " } + part
    })
}
