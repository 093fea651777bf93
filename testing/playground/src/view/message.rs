//! The appearance of a message, and its fields under the names of the paper's Figures 2 and 13.

use quorate_log::Block;
use quorate_raft::{EntryId, Message, VoteResult};
use quorate_replica::{Append, Body, PeerMessage, SnapshotChunk};
use serde::Serialize;

/// The appearance and the content of a message.
#[derive(Debug, Serialize)]
pub(super) struct Label {
    kind: Kind,
    /// The symbol on the message.
    symbol: String,
    name: &'static str,
    /// True for a message that the paper does not have.
    is_extension: bool,
    /// The sender's term. The client's messages have no term.
    term: Option<u64>,
    fields: Vec<Field>,
}

/// The purpose of a message, which selects its shape.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Vote,
    Append,
    Snapshot,
    Client,
    Routine,
}

#[derive(Debug, Serialize)]
struct Field {
    name: &'static str,
    value: String,
    /// True for a field that the paper's version of the message does not have.
    is_extension: bool,
}

impl Label {
    /// Describes a message from the client.
    pub(super) fn of_request(request: &str) -> Self {
        Self::new(Kind::Client, "", "Request").field("command", request)
    }

    /// Describes a message to the client.
    pub(super) fn of_answer(request: &str) -> Self {
        Self::new(Kind::Client, "", "Answer").field("command", request)
    }

    /// Describes a message between members.
    pub(super) fn of_peer(PeerMessage { from, term, body, .. }: &PeerMessage) -> Self {
        let sender = format!("n{}", from.value());
        let label = match body {
            Body::Append(append) => Self::of_append(append, &sender),
            Body::Raft(message) => Self::of_core(message, &sender),
            Body::SnapshotChunk(chunk) => Self::of_chunk(chunk),
            Body::SnapshotRequest { offset, .. } => {
                Self::extension(Kind::Snapshot, "?", "Snapshot request").field("offset", offset)
            }
            Body::Proposals(_) => Self::extension(Kind::Client, "", "Forwarded command"),
            Body::ProposalsRejected { .. } => {
                Self::extension(Kind::Client, "✗", "Forwarded command rejected")
            }
            Body::Received { index } => {
                Self::extension(Kind::Append, "…", "Received").field("index", index)
            }
            Body::Lag { .. } | Body::Priority(_) | Body::Digest { .. } => {
                Self::routine("Health check")
            }
        };
        label.in_term(term.value())
    }

    fn of_append(Append { previous, blocks, commit_index }: &Append, sender: &str) -> Self {
        let symbol = blocks.last().map_or("?".to_owned(), |block| block.last().index.to_string());
        let entries: Vec<_> = blocks.iter().map(block_text).collect();

        Self::new(Kind::Append, &symbol, "AppendEntries")
            .field("leaderId", sender)
            .field("prevLogIndex", previous.index)
            .field("prevLogTerm", previous.term)
            .field("entries", format!("[{}]", entries.join(", ")))
            .field("leaderCommit", commit_index)
    }

    fn of_core(message: &Message, sender: &str) -> Self {
        let append_reply = |symbol| Self::new(Kind::Append, symbol, "AppendEntries reply");

        match *message {
            Message::PreVote { last } => {
                Self::extension(Kind::Vote, "?", "PreVote").with_candidate(sender, last)
            }
            Message::PreVoteReply { granted, .. } => {
                Self::extension(Kind::Vote, "", "PreVote reply").with_vote(granted)
            }
            Message::Vote { last, .. } => {
                Self::new(Kind::Vote, "V", "RequestVote").with_candidate(sender, last)
            }
            Message::VoteReply { granted } => {
                Self::new(Kind::Vote, "", "RequestVote reply").with_vote(granted)
            }
            Message::TimeoutNow => Self::extension(Kind::Vote, "!", "TimeoutNow"),
            Message::HigherTerm => Self::new(Kind::Vote, "✗", "Rejection of an old term"),

            Message::AppendAccepted { match_index } => {
                append_reply("✓").field("success", true).extra("matchIndex", match_index)
            }
            Message::AppendRejected { rejected, hint } => append_reply("✗")
                .field("success", false)
                .extra("prevLogIndex", rejected)
                .extra("hintIndex", hint.index)
                .extra("hintTerm", hint.term),
            Message::InstallSnapshot { last } => Self::new(Kind::Snapshot, "S", "InstallSnapshot")
                .field("leaderId", sender)
                .with_snapshot(last),
            Message::Append(_) => unreachable!("entries travel in `Body::Append`"),

            Message::Heartbeat { commit_index, .. } => {
                Self::routine("Heartbeat").field("leaderCommit", commit_index)
            }
            Message::HeartbeatReply { .. } => Self::routine("Heartbeat reply"),
            Message::Commit { last } => Self::routine("Commit").field("leaderCommit", last.index),
            Message::ReadIndex { .. } => Self::routine("ReadIndex"),
            Message::ReadIndexReply { index, .. } => {
                Self::routine("ReadIndex reply").field("readIndex", index)
            }
        }
    }

    fn of_chunk(chunk: &SnapshotChunk) -> Self {
        let length = chunk.bytes.len() as u64;
        Self::extension(Kind::Snapshot, "S", "Snapshot part")
            .with_snapshot(chunk.last_included)
            .field("offset", chunk.offset)
            .field("data", format!("{length} bytes"))
            .field("done", chunk.file_bytes <= chunk.offset + length)
    }

    fn new(kind: Kind, symbol: &str, name: &'static str) -> Self {
        let symbol = symbol.to_owned();
        Self { kind, symbol, name, is_extension: false, term: None, fields: Vec::new() }
    }

    fn extension(kind: Kind, symbol: &str, name: &'static str) -> Self {
        Self { is_extension: true, ..Self::new(kind, symbol, name) }
    }

    fn routine(name: &'static str) -> Self {
        Self::extension(Kind::Routine, "", name)
    }

    fn field(mut self, name: &'static str, value: impl ToString) -> Self {
        self.fields.push(Field { name, value: value.to_string(), is_extension: false });
        self
    }

    /// Adds a field that the paper does not have.
    fn extra(mut self, name: &'static str, value: impl ToString) -> Self {
        self.fields.push(Field { name, value: value.to_string(), is_extension: true });
        self
    }

    /// Adds the sender's term, which is the first field of each message in the paper.
    fn in_term(self, term: u64) -> Self {
        let mut label = Self { term: Some(term), ..self }.field("term", term);
        label.fields.rotate_right(1);
        label
    }

    fn with_candidate(self, candidate: &str, last: EntryId) -> Self {
        self.field("candidateId", candidate)
            .field("lastLogIndex", last.index)
            .field("lastLogTerm", last.term)
    }

    fn with_vote(self, result: VoteResult) -> Self {
        let is_granted = result == VoteResult::Granted;
        let symbol = if is_granted { "✓" } else { "✗" }.to_owned();
        Self { symbol, ..self }.field("voteGranted", is_granted)
    }

    fn with_snapshot(self, last: EntryId) -> Self {
        self.field("lastIncludedIndex", last.index).field("lastIncludedTerm", last.term)
    }
}

/// Names entries of one term as the logs on the page do, as in `4 (t2)` or `4–9 (t2)`.
fn block_text(block: &Block) -> String {
    let first = block.first();
    let EntryId { index: last, term } = block.last();
    if first == last { format!("{last} (t{term})") } else { format!("{first}–{last} (t{term})") }
}
