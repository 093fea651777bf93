//! Encodes a replica's messages as frames.

use std::time::Duration;

use crate::peer as wire;
use crate::peer::{
    append_entries_request, append_entries_response, forward_request, forward_response,
    request_vote_response,
};
use quorate_log::Block;
use quorate_raft::{EntryId, Message, VoteResult};
use quorate_replica::{Body, HistoryId, PeerMessage, PriorityReport, RejectReason};

use crate::checksum::Checked;
use crate::frame::{GROUP, Route};

/// An encoded frame. The variant determines its stream.
#[derive(Debug)]
pub enum Outgoing {
    /// A leader's request, on the stream that the leader opened.
    Append(wire::AppendEntriesRequest),
    /// A reply to a leader, on the same stream.
    AppendReply(wire::AppendEntriesResponse),
    /// A candidate's request, on the stream that the candidate opened.
    Vote(wire::RequestVoteRequest),
    /// A reply to a candidate, on the same stream.
    VoteReply(wire::RequestVoteResponse),
    /// A follower's request, on the stream that the follower opened.
    Forward(wire::ForwardRequest),
    /// A reply to a follower, on the same stream.
    ForwardReply(wire::ForwardResponse),
}

impl Outgoing {
    /// Writes the history and the checksum into the finished frame.
    fn seal(&mut self, route: Route, history: HistoryId) {
        let [founded, expected, backup] = history.to_numbers();
        let is_empty = history == HistoryId::EMPTY;

        // The frames have the same fields, but no common type.
        macro_rules! seal {
            ($frame:ident) => {{
                $frame.history = (!is_empty).then_some(wire::History { founded, expected, backup });
                $frame.checksum = Some($frame.checksum_on(route));
            }};
        }

        match self {
            Self::Append(frame) => seal!(frame),
            Self::AppendReply(frame) => seal!(frame),
            Self::Vote(frame) => seal!(frame),
            Self::VoteReply(frame) => seal!(frame),
            Self::Forward(frame) => seal!(frame),
            Self::ForwardReply(frame) => seal!(frame),
        }
    }
}

/// Encodes a message as a frame. Payloads are shared, not copied.
///
/// # Panics
///
/// Panics if the body is the Raft core's `Message::Append`, which has no entry payloads. The
/// replica must first convert it to `Body::Append`.
#[must_use]
pub fn encode(message: PeerMessage) -> Outgoing {
    let PeerMessage { from, to, term, history, body } = message;
    let mut outgoing = encode_body(term.value(), body);
    outgoing.seal(Route { from, to }, history);
    outgoing
}

fn encode_body(term: u64, body: Body) -> Outgoing {
    match body {
        Body::Raft(message) => encode_raft(term, message),
        Body::Append(append) => append_request(
            term,
            append_entries_request::Body::Append(wire::Append {
                previous_index: append.previous.index.value(),
                previous_term: append.previous.term.value(),
                blocks: append.blocks.into_iter().map(encode_block).collect(),
                commit_index: append.commit_index.value(),
            }),
        ),
        Body::Proposals(proposals) => forward_request(
            term,
            forward_request::Body::Proposals(wire::Proposals {
                incarnation: proposals.incarnation,
                previous: proposals.previous,
                last: proposals.last,
                count: proposals.count,
                entries: proposals.entries,
            }),
        ),
        Body::ProposalsRejected { reason: RejectReason::Gap { through } } => {
            forward_reply(term, forward_response::Body::RefusedAfter(through))
        }
        Body::ProposalsRejected { reason: RejectReason::DiskFull { is_full } } => {
            forward_reply(term, forward_response::Body::DiskFull(is_full))
        }
        Body::ProposalsRejected { reason: RejectReason::Overloaded } => {
            forward_reply(term, forward_response::Body::Overloaded(true))
        }
        Body::Received { index } => {
            append_reply(term, append_entries_response::Body::Received(index.value()))
        }
        Body::Lag { lag, wants_reply } => forward_reply(
            term,
            forward_response::Body::Lag(wire::Lag { nanoseconds: nanoseconds(lag), wants_reply }),
        ),
        Body::Priority(report) => forward_reply(term, encode_priority(report)),
        Body::SnapshotRequest { last_included, delta, offset, accepts_damage } => forward_request(
            term,
            forward_request::Body::Snapshot(wire::SnapshotRequest {
                last_included_index: last_included.index.value(),
                last_included_term: last_included.term.value(),
                offset,
                delta,
                accepts_damage,
            }),
        ),
        Body::Digest { index, digest } => append_reply(
            term,
            append_entries_response::Body::Digest(wire::Digest { index: index.value(), digest }),
        ),
        Body::SnapshotChunk(chunk) => forward_reply(
            term,
            forward_response::Body::Snapshot(wire::SnapshotChunk {
                last_included_index: chunk.last_included.index.value(),
                last_included_term: chunk.last_included.term.value(),
                file_bytes: chunk.file_bytes,
                offset: chunk.offset,
                delta: chunk.delta,
                bytes: chunk.bytes,
            }),
        ),
    }
}

fn encode_raft(term: u64, message: Message) -> Outgoing {
    match message {
        Message::Append(_) => unreachable!("the replica attaches a payload to each append"),
        Message::AppendAccepted { match_index } => {
            append_reply(term, append_entries_response::Body::Accepted(match_index.value()))
        }
        Message::AppendRejected { rejected, hint } => append_reply(
            term,
            append_entries_response::Body::Rejected(wire::Rejected {
                rejected: rejected.value(),
                hint_index: hint.index.value(),
                hint_term: hint.term.value(),
            }),
        ),
        Message::Commit { last } => {
            let last_index = last.index.value();
            let last_term = last.term.value();
            append_request(
                term,
                append_entries_request::Body::Commit(wire::Commit { last_index, last_term }),
            )
        }
        Message::InstallSnapshot { last } => append_request(
            term,
            append_entries_request::Body::InstallSnapshot(wire::InstallSnapshot {
                last_index: last.index.value(),
                last_term: last.term.value(),
            }),
        ),
        Message::Heartbeat { commit_index: commit, acknowledged, round, sent_at } => {
            append_request(
                term,
                append_entries_request::Body::Heartbeat(wire::Heartbeat {
                    acknowledged_index: acknowledged.index.value(),
                    acknowledged_term: acknowledged.term.value(),
                    commit_index: commit.value(),
                    round,
                    sent_at: nanoseconds(sent_at.since_epoch()),
                }),
            )
        }
        Message::HeartbeatReply { round, sent_at, support } => append_reply(
            term,
            append_entries_response::Body::Heartbeat(wire::HeartbeatAnswer {
                round,
                sent_at: nanoseconds(sent_at.since_epoch()),
                support: nanoseconds(support),
            }),
        ),
        Message::PreVote { last } => vote_request(term, last, true, false),
        Message::Vote { last, by_transfer } => vote_request(term, last, false, by_transfer),
        Message::PreVoteReply { next_term, granted } => vote_reply(
            term,
            request_vote_response::Body::PreVote(wire::PreVoteAnswer {
                next_term: next_term.value(),
                granted: granted == VoteResult::Granted,
            }),
        ),
        Message::VoteReply { granted } => {
            vote_reply(term, request_vote_response::Body::Vote(granted == VoteResult::Granted))
        }
        Message::ReadIndex { ticket } => {
            forward_request(term, forward_request::Body::ReadIndex(ticket.0))
        }
        Message::ReadIndexReply { ticket, index } => forward_reply(
            term,
            forward_response::Body::ReadIndex(wire::ReadIndexAnswer {
                ticket: ticket.0,
                index: index.value(),
            }),
        ),
        Message::TimeoutNow => append_request(term, append_entries_request::Body::TimeoutNow(true)),
        Message::HigherTerm => append_reply(term, append_entries_response::Body::HigherTerm(true)),
    }
}

/// Converts to nanoseconds, saturating at 584 years. Saturation is safe: an earlier heartbeat time
/// or a shorter promise can only shorten the leader's lease.
fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

fn append_request(term: u64, body: append_entries_request::Body) -> Outgoing {
    Outgoing::Append(wire::AppendEntriesRequest {
        group: GROUP,
        term,
        body: Some(body),
        history: None,
        checksum: None,
    })
}

fn append_reply(term: u64, body: append_entries_response::Body) -> Outgoing {
    Outgoing::AppendReply(wire::AppendEntriesResponse {
        group: GROUP,
        term,
        body: Some(body),
        history: None,
        checksum: None,
    })
}

fn vote_request(term: u64, last: EntryId, pre_vote: bool, by_transfer: bool) -> Outgoing {
    Outgoing::Vote(wire::RequestVoteRequest {
        group: GROUP,
        term,
        pre_vote,
        last_index: last.index.value(),
        last_term: last.term.value(),
        by_transfer,
        history: None,
        checksum: None,
    })
}

fn vote_reply(term: u64, body: request_vote_response::Body) -> Outgoing {
    Outgoing::VoteReply(wire::RequestVoteResponse {
        group: GROUP,
        term,
        body: Some(body),
        history: None,
        checksum: None,
    })
}

fn forward_request(term: u64, body: forward_request::Body) -> Outgoing {
    Outgoing::Forward(wire::ForwardRequest {
        group: GROUP,
        term,
        body: Some(body),
        history: None,
        checksum: None,
    })
}

fn forward_reply(term: u64, body: forward_response::Body) -> Outgoing {
    Outgoing::ForwardReply(wire::ForwardResponse {
        group: GROUP,
        term,
        body: Some(body),
        history: None,
        checksum: None,
    })
}

fn encode_priority(report: PriorityReport) -> forward_response::Body {
    let PriorityReport { priority, healthy_for, reached, suspension } = report;
    forward_response::Body::Priority(wire::Priority {
        priority,
        healthy_for: nanoseconds(healthy_for),
        suspension_term: suspension.term.value(),
        suspension_number: suspension.number,
        suspension_remaining: nanoseconds(suspension.remaining),
        reached,
    })
}

fn encode_block(block: Block) -> wire::Block {
    wire::Block { term: block.term().value(), count: block.count(), entries: block.bytes().clone() }
}
