//! The sentences that explain each step.
//!
//! A sentence follows from the member's state and the core's own events. If a planted bug breaks a
//! rule, the sentence therefore reports the wrong decision as such.

use quorate_raft::{Event as Core, Index, Message, NodeId, PeerView, Raft, Status, VoteResult};
use quorate_replica::{Body, PeerMessage};
use quorate_sim::Request;
use quorate_sim::manual::{Event, Observation, Process, Time, slot_of};
use serde::Serialize;

use crate::{Rule, Run};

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
    /// The state, unless the member was down.
    state: Option<State>,
}

struct State {
    status: Status,
    applied_index: Index,
    peers: Vec<PeerView>,
    /// The voters that support the member, if it is a candidate or a pre-candidate.
    granted: Vec<NodeId>,
}

impl State {
    fn of(process: Process<'_>) -> Self {
        Self {
            status: process.raft.status(),
            applied_index: process.applied_index,
            peers: process.raft.peer_views(),
            granted: process.raft.tally().map(|tally| tally.granted).unwrap_or_default(),
        }
    }
}

enum Input {
    Message(PeerMessage),
    /// An attempt at a client operation.
    Request(usize),
    Synced,
    /// An event outside of the members, with its explanation.
    Explained(Sentence),
    Other,
}

impl Input {
    const fn message(&self) -> Option<&PeerMessage> {
        if let Self::Message(message) = self { Some(message) } else { None }
    }
}

/// A step without its time and its member.
struct Sentence {
    level: Level,
    text: String,
    rule: Rule,
}

/// The circumstances of an answer to the client.
struct Answered {
    is_read: bool,
    /// True for the saved reply to an earlier attempt.
    is_repeated: bool,
    /// True if the member answers in the event in which it receives a request.
    is_immediate: bool,
}

/// The sentences about one member in one event. Each begins with the member's name.
struct Narrator<'a> {
    raft: &'a Raft,
    before: &'a Status,
    granted_before: &'a [NodeId],
    message: Option<&'a PeerMessage>,
    observations: &'a [Observation],
    sentences: Vec<Sentence>,
}

/// Adds a sentence to a [`Narrator`].
macro_rules! step {
    ($narrator:expr, $level:ident, $rule:ident, $($text:tt)+) => {{
        let text = format!("n{} {}.", $narrator.raft.id().value(), format_args!($($text)+));
        $narrator.sentences.push(Sentence { level: Level::$level, text, rule: Rule::$rule });
    }};
}

mod election;
mod progress;
mod replication;
pub(super) mod violation;

impl Run {
    /// Records the input of an event and the state of its member, which the event will consume.
    pub(super) fn before(&self, event: &Event) -> Before {
        let member = event.member();
        let state = member.and_then(|slot| self.simulation.process(slot)).map(State::of);

        // The event of a paused member is only postponed.
        let is_paused = member.is_some_and(|slot| self.simulation.is_paused(slot));
        let input = if is_paused { Input::Other } else { self.input(event) };
        Before { member, input, state }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the state explains the other events")]
    fn input(&self, event: &Event) -> Input {
        let is_interactive = self.setup.is_interactive();
        match *event {
            Event::Arrive { ref message, .. } => Input::Message(message.clone()),
            Event::Request { attempt, .. } if is_interactive => Input::Request(attempt),
            Event::Synced { .. } => Input::Synced,
            Event::Fault { number } => {
                let action = &self.simulation.schedule().faults[number].action;
                let text =
                    format!("The simulator causes a fault, which its sources call {action:?}.");
                Input::Explained(Sentence { level: Level::Action, text, rule: Rule::Faults })
            }
            Event::Decommission { member } => {
                let text = format!("n{} is switched off, because it was removed.", member + 1);
                Input::Explained(Sentence { level: Level::Normal, text, rule: Rule::Joint })
            }
            Event::Answer { attempt } if is_interactive => {
                let request = self.attempt_text(attempt);
                let text = format!("The client receives the answer to “{request}”.");
                Input::Explained(Sentence { level: Level::Key, text, rule: Rule::Propose })
            }
            _ => Input::Other,
        }
    }

    /// Explains the event that has just been processed.
    pub(super) fn explain(&mut self, before: Before, observations: &[Observation]) {
        let Before { member, input, state } = before;
        if let Input::Explained(Sentence { level, text, rule }) = input {
            return self.note(level, member, text, rule);
        }

        let Some(slot) = member else { return };
        let Some(process) = self.simulation.process(slot) else {
            return self.explain_loss(slot, &input);
        };

        let is_elected = process.raft.is_leader()
            && state.as_ref().is_some_and(|state| state.status.role != process.raft.role());
        let sentences = self.narrate(process, state, &input, observations);

        self.refusals.entry(slot).or_default().record(process.raft, input.message(), observations);
        if is_elected {
            self.elections.push(self.now());
        }
        for Sentence { level, text, rule } in sentences {
            self.note(level, member, text, rule);
        }
    }

    /// Explains the input of a member that is down.
    fn explain_loss(&mut self, slot: usize, input: &Input) {
        let (level, lost) = match input {
            Input::Message(message) => {
                (Level::Routine, format!("a message from n{}", message.from.value()))
            }
            Input::Request(attempt) => {
                (Level::Normal, format!("“{}”", self.attempt_text(*attempt)))
            }
            Input::Synced | Input::Explained(_) | Input::Other => return,
        };

        let text = format!("n{} never receives {lost}, because it is down.", slot + 1);
        self.note(level, Some(slot), text, Rule::Faults);
    }

    /// Returns the sentences about a running member. Without `before`, it has just started.
    fn narrate(
        &self,
        process: Process<'_>,
        before: Option<State>,
        input: &Input,
        observations: &[Observation],
    ) -> Vec<Sentence> {
        let is_starting = before.is_none();
        let before = before.unwrap_or_else(|| State::of(process));
        let mut narrator = Narrator {
            raft: process.raft,
            before: &before.status,
            granted_before: &before.granted,
            message: input.message(),
            observations,
            sentences: Vec::new(),
        };

        if is_starting {
            narrator.on_start();
        }
        match *input {
            Input::Request(attempt) => {
                narrator.on_request(self.is_read(attempt), &self.attempt_text(attempt));
            }
            Input::Synced => narrator.on_synced(),
            Input::Message(_) | Input::Explained(_) | Input::Other => {}
        }

        narrator.on_observations();
        narrator.on_peers(&before.peers);
        narrator.on_received();
        narrator.on_progress(before.applied_index, process.applied_index);
        narrator.on_pipelined(&before.peers);
        if self.setup.is_interactive() {
            self.narrate_answers(&mut narrator, input);
        }

        if narrator.sentences.is_empty() {
            narrator.on_routine();
        }
        narrator.sentences
    }

    fn narrate_answers(&self, narrator: &mut Narrator<'_>, input: &Input) {
        let observations = narrator.observations;
        for (position, observation) in observations.iter().enumerate() {
            let Observation::Answered { attempt } = *observation else { continue };
            let answered = Answered {
                is_read: self.is_read(attempt),
                is_repeated: matches!(observations[..position].last(), Some(Observation::Repeated)),
                is_immediate: matches!(input, Input::Request(_)),
            };
            narrator.on_answer(&self.attempt_text(attempt), answered);
        }
    }

    /// Returns the text of the operation to which an attempt belongs.
    pub(super) fn attempt_text(&self, attempt: usize) -> String {
        self.request_text(self.simulation.operation_of(attempt))
    }

    fn is_read(&self, attempt: usize) -> bool {
        let operation = self.simulation.operation(self.simulation.operation_of(attempt));
        matches!(operation.request, Request::Query(_))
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
        let term = self.raft.term();
        let last = self.raft.last().index;

        // The visitor would otherwise expect a whole election timeout.
        let timer = match self.raft.election_timer() {
            Some(_) => ". Until it knows a leader, its timeouts are shorter than usual†",
            None => "",
        };

        if last == Index::ZERO {
            step!(self, Normal, Persist, "starts as a follower with an empty log{timer}");
        } else {
            step!(
                self,
                Key,
                Persist,
                "starts as a follower, and reads term {term} and its log up to entry {last} from \
                 its disk{timer}"
            );
        }
    }

    fn on_request(&mut self, is_read: bool, request: &str) {
        let is_answer = |seen: &Observation| matches!(seen, Observation::Answered { .. });
        if self.observations.iter().any(is_answer) {
            return;
        }

        match (self.raft.leader().map(NodeId::value), self.raft.is_leader()) {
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
                    "asks n{leader} for its commitIndex, because its own may be outdated"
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
        let before = self.before.durable_index;
        let durable = self.raft.durable_index();

        let has_requested_votes = self.sent().any(|sent| matches!(sent, Message::Vote { .. }));
        let has_voted = self
            .sent()
            .any(|sent| matches!(sent, Message::VoteReply { granted: VoteResult::Granted }));
        let has_acknowledged =
            self.sent().any(|sent| matches!(sent, Message::AppendAccepted { .. }));

        if has_requested_votes {
            step!(
                self,
                Normal,
                Persist,
                "requests votes, because its term and its own vote are now synced"
            );
        } else if has_voted {
            step!(self, Normal, Persist, "sends its vote, because the vote is now synced");
        } else if before < durable && has_acknowledged {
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

    /// Explains the core's decisions, and the member's notices.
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
    }

    /// Explains the received message, unless a decision of the core has explained its rejection.
    fn on_received(&mut self) {
        let Some(PeerMessage { from, to, body, .. }) = self.message else { return };

        let is_rejection = |seen: &Observation| {
            matches!(
                seen,
                Observation::Core(Core::MessageIgnored { .. } | Core::AppendRejected { .. })
            )
        };
        if self.observations.iter().any(is_rejection) {
            return;
        }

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
            Body::Received { index } if self.raft.is_leader() => {
                step!(
                    self,
                    Normal,
                    Pipeline,
                    "learns that n{sender} has entry {index} only in memory, so it may send more, \
                     but matchIndex stays"
                );
            }
            Body::Proposals(_)
            | Body::ProposalsRejected { .. }
            | Body::Lag { .. }
            | Body::Priority(_)
            | Body::Received { .. }
            | Body::Digest { .. } => {}
        }
    }

    fn on_answer(&mut self, request: &str, answered: Answered) {
        let Answered { is_read, is_repeated, is_immediate } = answered;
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
        let leader = self.raft.leader().map(NodeId::value);

        match self.message.map(|message| message.from.value()) {
            Some(sender) if Some(sender) == leader => {
                step!(
                    self,
                    Routine,
                    Heartbeat,
                    "restarts its election timer, because it has heard from the leader n{sender}"
                );
            }
            Some(sender) if self.raft.is_leader() => {
                step!(self, Routine, CheckQuorum, "notes that it can still reach n{sender}");
            }
            Some(sender) => step!(
                self,
                Routine,
                Faults,
                "receives a message from n{sender}, which changes nothing"
            ),
            None if has_sent(|sent| matches!(sent, Message::Heartbeat { .. })) => {
                step!(
                    self,
                    Routine,
                    Heartbeat,
                    "sends a heartbeat, so that no follower starts an election"
                );
            }
            None if has_sent(|sent| matches!(sent, Message::PreVote { .. })) => {
                step!(self, Routine, PreVote, "asks for pre-votes† again, because it has too few");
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
    let names: Vec<_> = members.map(|id| format!("n{}", slot_of(id.value()) + 1)).collect();
    names.join(" ")
}
