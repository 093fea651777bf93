//! Decodes and validates frames.

use std::time::Duration;

use crate::peer as wire;
use crate::peer::{
    append_entries_request, append_entries_response, forward_request, forward_response,
    request_vote_response,
};
use quorate_log::Block;
use quorate_raft::{EntryId, Index, Instant, Message, NUMBER_MAX, ReadTicket, Term, VoteResult};
use quorate_replica::{
    Append, Body, HistoryId, PeerMessage, PriorityReport, Proposals, RejectReason, SnapshotChunk,
    Suspension,
};

use crate::checksum::verify;
use crate::frame::{GROUP, Malformed, Route};

/// The highest valid index. No log reaches it, and adding a few such indexes cannot overflow.
const INDEX_MAX: u64 = 1 << 60;

/// A received frame.
pub trait Incoming {
    /// Decodes the frame, and verifies that `route.from` encoded it for `route.to`.
    fn decode(self, route: Route) -> Result<PeerMessage, Malformed>;
}

fn message(
    route: Route,
    group: u32,
    term: u64,
    history: Option<wire::History>,
    body: Option<Result<Body, Malformed>>,
) -> Result<PeerMessage, Malformed> {
    if group != GROUP {
        return Err(Malformed("unknown group"));
    }
    if term > NUMBER_MAX {
        return Err(Malformed("term out of range"));
    }

    let body = body.ok_or(Malformed("no body, or an unknown one"))??;
    let wire::History { founded, expected, backup } = history.unwrap_or_default();
    let history = HistoryId::from_numbers([founded, expected, backup]);
    Ok(PeerMessage { from: route.from, to: route.to, term: Term::new(term), history, body })
}

impl Incoming for wire::AppendEntriesRequest {
    fn decode(self, route: Route) -> Result<PeerMessage, Malformed> {
        verify(self.checksum, &self, route)?;

        let body = self.body.map(|body| match body {
            append_entries_request::Body::Append(append) => decode_append(append),
            append_entries_request::Body::Heartbeat(heartbeat) => {
                Ok(Body::Raft(Message::Heartbeat {
                    commit_index: Index::new(heartbeat.commit_index),
                    acknowledged: entry_id(
                        heartbeat.acknowledged_term,
                        heartbeat.acknowledged_index,
                    ),
                    round: heartbeat.round,
                    sent_at: Instant::new(Duration::from_nanos(heartbeat.sent_at)),
                }))
            }
            append_entries_request::Body::Commit(wire::Commit { last_index, last_term }) => {
                Ok(Body::Raft(Message::Commit { last: entry_id(last_term, last_index) }))
            }
            append_entries_request::Body::TimeoutNow(_) => Ok(Body::Raft(Message::TimeoutNow)),
            append_entries_request::Body::InstallSnapshot(install) => {
                let last = entry_id(install.last_term, install.last_index);
                Ok(Body::Raft(Message::InstallSnapshot { last }))
            }
        });

        message(route, self.group, self.term, self.history, body)
    }
}

fn decode_append(append: wire::Append) -> Result<Body, Malformed> {
    if append.previous_index > INDEX_MAX {
        return Err(Malformed("index out of range"));
    }

    let previous = entry_id(append.previous_term, append.previous_index);
    let mut next = append.previous_index;
    let mut blocks = Vec::with_capacity(append.blocks.len());
    for block in append.blocks {
        let first = next.checked_add(1).ok_or(Malformed("index overflow"))?;
        next = next.checked_add(u64::from(block.count)).ok_or(Malformed("index overflow"))?;
        let block =
            Block::parse(Index::new(first), Term::new(block.term), block.count, block.entries)
                .map_err(|_| Malformed("invalid block of entries"))?;
        blocks.push(block);
    }

    Ok(Body::Append(Append { previous, blocks, commit_index: Index::new(append.commit_index) }))
}

impl Incoming for wire::AppendEntriesResponse {
    fn decode(self, route: Route) -> Result<PeerMessage, Malformed> {
        verify(self.checksum, &self, route)?;

        let body = self.body.map(|body| {
            Ok(Body::Raft(match body {
                append_entries_response::Body::Digest(report) => {
                    let index = Index::new(report.index);
                    let digest = report.digest;
                    return Ok(Body::Digest { index, digest });
                }
                append_entries_response::Body::Received(index) => {
                    return Ok(Body::Received { index: Index::new(index) });
                }
                append_entries_response::Body::Accepted(match_index) => {
                    Message::AppendAccepted { match_index: Index::new(match_index) }
                }
                append_entries_response::Body::Rejected(rejected) => Message::AppendRejected {
                    rejected: Index::new(rejected.rejected),
                    hint: entry_id(rejected.hint_term, rejected.hint_index),
                },
                append_entries_response::Body::Heartbeat(answer) => Message::HeartbeatReply {
                    round: answer.round,
                    sent_at: Instant::new(Duration::from_nanos(answer.sent_at)),
                    support: Duration::from_nanos(answer.support),
                },
                append_entries_response::Body::HigherTerm(_) => Message::HigherTerm,
            }))
        });

        message(route, self.group, self.term, self.history, body)
    }
}

impl Incoming for wire::RequestVoteRequest {
    fn decode(self, route: Route) -> Result<PeerMessage, Malformed> {
        verify(self.checksum, &self, route)?;

        let last = entry_id(self.last_term, self.last_index);
        let by_transfer = self.by_transfer;
        let body = match (self.pre_vote, by_transfer) {
            (true, true) => return Err(Malformed("pre-vote for a leadership transfer")),
            (true, false) => Message::PreVote { last },
            (false, _) => Message::Vote { last, by_transfer },
        };

        message(route, self.group, self.term, self.history, Some(Ok(Body::Raft(body))))
    }
}

impl Incoming for wire::RequestVoteResponse {
    fn decode(self, route: Route) -> Result<PeerMessage, Malformed> {
        verify(self.checksum, &self, route)?;

        let body = self.body.map(|body| {
            Ok(Body::Raft(match body {
                request_vote_response::Body::Vote(granted) => {
                    Message::VoteReply { granted: verdict(granted) }
                }
                request_vote_response::Body::PreVote(answer) => Message::PreVoteReply {
                    next_term: Term::new(answer.next_term),
                    granted: verdict(answer.granted),
                },
                request_vote_response::Body::HigherTerm(_) => Message::HigherTerm,
            }))
        });

        message(route, self.group, self.term, self.history, body)
    }
}

impl Incoming for wire::ForwardRequest {
    fn decode(self, route: Route) -> Result<PeerMessage, Malformed> {
        verify(self.checksum, &self, route)?;

        let body = self.body.map(|body| {
            Ok(match body {
                forward_request::Body::Proposals(proposals) => Body::Proposals(Proposals {
                    incarnation: proposals.incarnation,
                    previous: proposals.previous,
                    last: proposals.last,
                    count: proposals.count,
                    entries: proposals.entries,
                }),
                forward_request::Body::ReadIndex(ticket) => {
                    Body::Raft(Message::ReadIndex { ticket: ReadTicket(ticket) })
                }
                forward_request::Body::Snapshot(request) => Body::SnapshotRequest {
                    last_included: entry_id(
                        request.last_included_term,
                        request.last_included_index,
                    ),
                    offset: request.offset,
                    delta: request.delta,
                    accepts_damage: request.accepts_damage,
                },
            })
        });

        message(route, self.group, self.term, self.history, body)
    }
}

impl Incoming for wire::ForwardResponse {
    fn decode(self, route: Route) -> Result<PeerMessage, Malformed> {
        verify(self.checksum, &self, route)?;

        let body = self.body.map(|body| {
            Ok(match body {
                forward_response::Body::RefusedAfter(through) => {
                    Body::ProposalsRejected { reason: RejectReason::Gap { through } }
                }
                forward_response::Body::ReadIndex(answer) => Body::Raft(Message::ReadIndexReply {
                    ticket: ReadTicket(answer.ticket),
                    index: Index::new(answer.index),
                }),
                forward_response::Body::DiskFull(is_full) => {
                    Body::ProposalsRejected { reason: RejectReason::DiskFull { is_full } }
                }
                forward_response::Body::Overloaded(_) => {
                    Body::ProposalsRejected { reason: RejectReason::Overloaded }
                }
                forward_response::Body::Lag(wire::Lag { nanoseconds, wants_reply }) => {
                    Body::Lag { lag: Duration::from_nanos(nanoseconds), wants_reply }
                }
                forward_response::Body::Priority(report) => decode_priority(report),
                forward_response::Body::Snapshot(chunk) => Body::SnapshotChunk(SnapshotChunk {
                    last_included: entry_id(chunk.last_included_term, chunk.last_included_index),
                    file_bytes: chunk.file_bytes,
                    offset: chunk.offset,
                    delta: chunk.delta,
                    bytes: chunk.bytes,
                }),
            })
        });

        message(route, self.group, self.term, self.history, body)
    }
}

fn decode_priority(report: wire::Priority) -> Body {
    let suspension = Suspension {
        term: Term::new(report.suspension_term),
        number: report.suspension_number,
        remaining: Duration::from_nanos(report.suspension_remaining),
    };
    let healthy_for = Duration::from_nanos(report.healthy_for);
    Body::Priority(PriorityReport {
        priority: report.priority,
        healthy_for,
        reached: report.reached,
        suspension,
    })
}

fn entry_id(term: u64, index: u64) -> EntryId {
    EntryId::new(Term::new(term), Index::new(index))
}

fn verdict(granted: bool) -> VoteResult {
    if granted { VoteResult::Granted } else { VoteResult::Refused }
}

#[cfg(test)]
mod tests {
    use quorate_raft::NodeId;

    use super::*;
    use crate::checksum::Checked;

    const ROUTE: Route = Route { from: NodeId::new(2), to: NodeId::new(1) };

    /// Returns the decoding error of a frame that has a correct checksum.
    macro_rules! decode_error {
        ($frame:expr) => {{
            let mut frame = $frame;
            frame.checksum = Some(frame.checksum_on(ROUTE));
            frame.decode(ROUTE).expect_err("the frame is invalid").to_string()
        }};
    }

    fn append(append: wire::Append) -> wire::AppendEntriesRequest {
        let body = Some(append_entries_request::Body::Append(append));
        wire::AppendEntriesRequest { group: GROUP, term: 1, history: None, body, checksum: None }
    }

    #[test]
    fn numbers_out_of_range_are_malformed() {
        let highest = wire::Append { previous_index: u64::MAX, ..wire::Append::default() };
        assert!(decode_error!(append(highest)).contains("index out of range"));

        let vote = wire::RequestVoteRequest { term: u64::MAX, ..Default::default() };
        assert!(decode_error!(vote).contains("term out of range"));
    }

    #[test]
    fn blocks_that_do_not_add_up_are_malformed() {
        let blocks = vec![wire::Block { term: 1, count: 2, entries: vec![0; 7].into() }];
        let frame = append(wire::Append { blocks, ..wire::Append::default() });
        assert!(decode_error!(frame).contains("invalid block of entries"));
    }

    #[test]
    fn messages_without_a_body_or_of_another_group_are_malformed() {
        let none = wire::AppendEntriesResponse { term: 1, ..Default::default() };
        assert!(decode_error!(none).contains("no body"));

        let other = wire::RequestVoteRequest { group: 1, ..Default::default() };
        assert!(decode_error!(other).contains("unknown group"));
    }

    #[test]
    fn a_frame_without_a_checksum_is_malformed() {
        let frame = append(wire::Append::default());
        let reason = frame.decode(ROUTE).expect_err("it is not checked").to_string();
        assert!(reason.contains("no checksum"), "{reason}");
    }
}
