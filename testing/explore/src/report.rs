//! The text of results and counterexamples.

use std::fmt::Write;

use quorate_raft::{Envelope, Message, NodeId, Status};

use crate::history::{Observation, Output};
use crate::member::Action;
use crate::search::{Failure, Search};
use crate::witness::Run;

/// Returns the numbers of states, histories and steps.
pub(crate) fn counts(search: &Search) -> String {
    format!(
        "{} states in {} histories, from {} member states and {} steps of the core",
        grouped(search.counts.states),
        grouped(search.counts.histories.into()),
        grouped(search.space.state_count() as u128),
        grouped(search.space.steps.into()),
    )
}

/// Returns the reason for a failure. Only a counterexample has more than one line.
pub(crate) fn failure(failure: &Failure) -> String {
    match failure {
        Failure::Violation(reason, run) => format!("VIOLATED {reason}\n{}", steps(run)),
        Failure::Unconfirmed(reason) => format!(
            "UNCONFIRMED {reason}; no real run was found; see Merging in \
             testing/explore/README.md"
        ),
        Failure::NotReached(situations) => {
            format!("NOT REACHED {situations:?}; the core is stuck, or the bound is too small")
        }
        Failure::TooManyStates => {
            "INCOMPLETE too many member states; the core has an endless counter, or the bound is \
             too large"
                .into()
        }
    }
}

/// Returns one line for each step, and one for each message that is received later.
fn steps(run: &Run) -> String {
    let mut text = String::new();
    for (at, step) in run.iter().enumerate() {
        let raft = &step.member.raft;
        let is_repeated = run[..at].iter().any(|earlier| earlier.action == step.action);
        let state = if let [Output::Observation(Observation::Failed(_))] = step.outputs[..] {
            "fails".into()
        } else {
            let Status { role, term, last, durable_index: durable, commit_index: commit, .. } =
                raft.status();
            format!("{role:?} in term {term}, last {last}, durable {durable}, commit {commit}")
        };
        let member = name(raft.id());
        let action = action(&step.action, is_repeated);
        _ = writeln!(text, "{:>4}. {member} {action:<60} | {state}", at + 1);
        for output in &step.outputs {
            let Output::Message(envelope) = output else { continue };
            let delivery = Action::Receive(envelope.clone());
            if run[at..].iter().any(|later| later.action == delivery) {
                _ = writeln!(
                    text,
                    "           sends {} to {}",
                    message(envelope),
                    name(envelope.to)
                );
            }
        }
    }
    text + "      Each line ends with the state after its step. All other messages are lost."
}

fn action(action: &Action, is_repeated: bool) -> String {
    match action {
        Action::Receive(envelope) => {
            let again = if is_repeated { " again" } else { "" };
            format!("receives {} from {}{again}", message(envelope), name(envelope.from))
        }
        Action::Timeout => "times out".into(),
        Action::Expire => "times out after an election timeout".into(),
        Action::Pause => "waits for an election timeout".into(),
        Action::Persist(count) => format!("completes {count} of its writes"),
        Action::Crash(0) => "crashes and restarts".into(),
        Action::Crash(count) => format!("crashes after {count} of its writes, and restarts"),
        Action::LoseDisk => "restarts with a new disk".into(),
        Action::Reconnect(peer) => format!("reconnects to {}", name(*peer)),
        Action::Propose => "proposes an entry".into(),
        Action::Read { committed } => format!("starts a read, which must see index {committed}"),
        Action::Transfer(to) => format!("starts a transfer to {}", name(*to)),
        Action::Change((voters, learners)) => {
            format!("changes to the voters {voters:?} and the learners {learners:?}")
        }
        Action::Replace(id) => format!("adds or promotes {}", name(*id)),
    }
}

/// Returns a message and its term.
pub(crate) fn message(envelope: &Envelope) -> String {
    let (kind, details) = match &envelope.message {
        Message::Append(it) => (
            "Append",
            format!(", after {}, to {}, commit {}", it.previous, it.last(), it.commit_index),
        ),
        Message::AppendAccepted { match_index } => {
            ("AppendAccepted", format!(", to {match_index}"))
        }
        Message::AppendRejected { rejected, hint } => {
            ("AppendRejected", format!(", at {rejected}, hint {hint}"))
        }
        Message::InstallSnapshot { last } => ("InstallSnapshot", format!(", last {last}")),
        Message::Heartbeat { commit_index, round, .. } => {
            ("Heartbeat", format!(", commit {commit_index}, round {round}"))
        }
        Message::Commit { last } => ("Commit", format!(", last {last}")),
        Message::HeartbeatReply { round, .. } => ("HeartbeatReply", format!(", round {round}")),
        Message::PreVote { last } => ("PreVote", format!(", last {last}")),
        Message::PreVoteReply { next_term, granted } => {
            ("PreVoteReply", format!(", {granted:?} for {next_term}"))
        }
        Message::Vote { last, by_transfer: false } => ("Vote", format!(", last {last}")),
        Message::Vote { last, by_transfer: true } => ("Vote", format!(", last {last}, transfer")),
        Message::VoteReply { granted } => ("VoteReply", format!(", {granted:?}")),
        Message::ReadIndex { .. } => ("ReadIndex", String::new()),
        Message::ReadIndexReply { index, .. } => ("ReadIndexReply", format!(", index {index}")),
        Message::TimeoutNow => ("TimeoutNow", String::new()),
        Message::HigherTerm => ("HigherTerm", String::new()),
    };
    format!("{kind}(term {}{details})", envelope.term)
}

/// Returns `n3`, or `n3'` for the member's second data directory.
fn name(id: NodeId) -> String {
    format!("n{id}{}", if 1 < id.directory() { "'" } else { "" })
}

/// Returns a number with a comma between each three digits.
fn grouped(number: u128) -> String {
    match number / 1000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), number % 1000),
    }
}
