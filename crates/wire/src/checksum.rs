//! The checksum of a frame: a CRC-32C of its canonical form, which `peer.proto` describes.
//!
//! The checksum cannot cover the encoded bytes: a protobuf message has several valid encodings, and
//! gRPC does not expose the bytes. The canonical form is hashed incrementally and never built in
//! memory. It is unambiguous: the frame and each variant begin with a tag, and variable-length data
//! begins with its length.
//!
//! Frames are destructured exhaustively, so a new field in the `.proto` file does not compile until
//! the checksum covers it. While a new field is unset, it must add nothing to the checksum.

use crate::peer as wire;
use crate::peer::{
    append_entries_request, append_entries_response, forward_request, forward_response,
    request_vote_response,
};

use crate::{Malformed, Route};

/// The kinds of frames, one for each direction of each stream. Their codes are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Append,
    AppendReply,
    Vote,
    VoteReply,
    Forward,
    ForwardReply,
}

impl Kind {
    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Append => 1,
            Self::AppendReply => 2,
            Self::Vote => 3,
            Self::VoteReply => 4,
            Self::Forward => 5,
            Self::ForwardReply => 6,
        }
    }

    pub(crate) const fn from_code(code: u8) -> Option<Self> {
        match code {
            1 => Some(Self::Append),
            2 => Some(Self::AppendReply),
            3 => Some(Self::Vote),
            4 => Some(Self::VoteReply),
            5 => Some(Self::Forward),
            6 => Some(Self::ForwardReply),
            0 | 7.. => None,
        }
    }
}

/// A frame that can be checked.
pub trait Checked {
    /// Returns the checksum of the frame when it is sent on `route`.
    fn checksum_on(&self, route: Route) -> u32;
}

/// Rejects a frame whose checksum is missing, or wrong for `route`.
pub(crate) fn verify(
    received: Option<u32>,
    frame: &impl Checked,
    route: Route,
) -> Result<(), Malformed> {
    // Every release sends checksums, so a frame without one is never valid.
    let received = received.ok_or(Malformed(
        "it has no checksum: it was damaged in transit, or its sender runs another release",
    ))?;
    if received != frame.checksum_on(route) {
        return Err(Malformed(
            "its checksum is wrong: it was damaged in transit or sent on the wrong stream, or its \
             sender runs another release",
        ));
    }

    Ok(())
}

/// A running checksum over the canonical form of a frame.
#[derive(Clone, Copy)]
struct Sum(u32);

impl Sum {
    /// Starts a checksum with the fields that all frames share.
    fn frame(kind: Kind, route: Route, group: u32, term: u64) -> Self {
        let Route { from, to } = route;
        let kind = u64::from(kind.code());
        Self(0).numbers([kind, from.value(), to.value(), u64::from(group), term])
    }

    /// Adds numbers, each as eight bytes.
    fn numbers<const N: usize>(self, numbers: [u64; N]) -> Self {
        let bytes = numbers.map(u64::to_le_bytes);
        Self(crc32c::crc32c_append(self.0, bytes.as_flattened()))
    }

    /// Adds bytes, preceded by their length.
    fn bytes(self, bytes: &[u8]) -> Self {
        Self(crc32c::crc32c_append(self.length(bytes).0, bytes))
    }

    /// Adds the sender's history, and returns the checksum.
    fn finish(self, history: Option<wire::History>) -> u32 {
        let Some(wire::History { founded, expected, backup }) = history else { return self.0 };
        self.numbers([founded, expected, backup]).0
    }

    /// Adds the length of a list.
    fn length<T>(self, list: &[T]) -> Self {
        self.numbers([u64::try_from(list.len()).expect("no list has more than 2^64 elements")])
    }
}

impl Checked for wire::AppendEntriesRequest {
    fn checksum_on(&self, route: Route) -> u32 {
        let Self { group, term, body, history, checksum: _ } = self;
        let sum = Sum::frame(Kind::Append, route, *group, *term);

        let sum = match body {
            None => sum.numbers([0]),
            Some(append_entries_request::Body::Append(append)) => sum_append(sum, append),
            Some(append_entries_request::Body::Heartbeat(heartbeat)) => {
                let wire::Heartbeat {
                    commit_index,
                    round,
                    sent_at,
                    acknowledged_index,
                    acknowledged_term,
                } = *heartbeat;
                sum.numbers([
                    4,
                    commit_index,
                    round,
                    sent_at,
                    acknowledged_index,
                    acknowledged_term,
                ])
            }
            Some(append_entries_request::Body::TimeoutNow(flag)) => {
                sum.numbers([5, u64::from(*flag)])
            }
            Some(append_entries_request::Body::InstallSnapshot(install)) => {
                let wire::InstallSnapshot { last_index, last_term } = install;
                sum.numbers([6, *last_index, *last_term])
            }
            Some(append_entries_request::Body::Commit(wire::Commit { last_index, last_term })) => {
                sum.numbers([7, *last_index, *last_term])
            }
        };

        sum.finish(*history)
    }
}

fn sum_append(sum: Sum, append: &wire::Append) -> Sum {
    let wire::Append { previous_index, previous_term, blocks, commit_index } = append;
    let sum = sum.numbers([3, *previous_index, *previous_term]).length(blocks);
    let sum = blocks.iter().fold(sum, |sum, block| {
        let wire::Block { term, count, entries } = block;
        sum.numbers([*term, u64::from(*count)]).bytes(entries)
    });
    sum.numbers([*commit_index])
}

impl Checked for wire::AppendEntriesResponse {
    fn checksum_on(&self, route: Route) -> u32 {
        let Self { group, term, body, history, checksum: _ } = self;
        let sum = Sum::frame(Kind::AppendReply, route, *group, *term);

        let sum = match body {
            None => sum.numbers([0]),
            Some(append_entries_response::Body::Accepted(match_index)) => {
                sum.numbers([3, *match_index])
            }
            Some(append_entries_response::Body::Rejected(rejected)) => {
                let wire::Rejected { rejected, hint_index, hint_term } = rejected;
                sum.numbers([4, *rejected, *hint_index, *hint_term])
            }
            Some(append_entries_response::Body::Heartbeat(answer)) => {
                let wire::HeartbeatAnswer { round, sent_at, support } = answer;
                sum.numbers([5, *round, *sent_at, *support])
            }
            Some(append_entries_response::Body::HigherTerm(flag)) => {
                sum.numbers([6, u64::from(*flag)])
            }
            Some(append_entries_response::Body::Digest(report)) => {
                let wire::Digest { index, digest } = report;
                sum.numbers([7, *index, *digest])
            }
            Some(append_entries_response::Body::Received(index)) => sum.numbers([8, *index]),
        };

        sum.finish(*history)
    }
}

impl Checked for wire::RequestVoteRequest {
    fn checksum_on(&self, route: Route) -> u32 {
        let Self {
            group,
            term,
            pre_vote,
            last_index,
            last_term,
            by_transfer,
            history,
            checksum: _,
        } = self;

        let sum = Sum::frame(Kind::Vote, route, *group, *term);
        let pre_vote = u64::from(*pre_vote);
        let by_transfer = u64::from(*by_transfer);
        sum.numbers([pre_vote, *last_index, *last_term, by_transfer]).finish(*history)
    }
}

impl Checked for wire::RequestVoteResponse {
    fn checksum_on(&self, route: Route) -> u32 {
        let Self { group, term, body, history, checksum: _ } = self;
        let sum = Sum::frame(Kind::VoteReply, route, *group, *term);

        let sum = match body {
            None => sum.numbers([0]),
            Some(request_vote_response::Body::Vote(granted)) => {
                sum.numbers([3, u64::from(*granted)])
            }
            Some(request_vote_response::Body::PreVote(answer)) => {
                let wire::PreVoteAnswer { next_term, granted } = answer;
                sum.numbers([4, *next_term, u64::from(*granted)])
            }
            Some(request_vote_response::Body::HigherTerm(flag)) => {
                sum.numbers([5, u64::from(*flag)])
            }
        };

        sum.finish(*history)
    }
}

impl Checked for wire::ForwardRequest {
    fn checksum_on(&self, route: Route) -> u32 {
        let Self { group, term, body, history, checksum: _ } = self;
        let sum = Sum::frame(Kind::Forward, route, *group, *term);

        let sum = match body {
            None => sum.numbers([0]),
            Some(forward_request::Body::Proposals(proposals)) => {
                let wire::Proposals { incarnation, previous, last, count, entries } = proposals;
                sum.numbers([3, *incarnation, *previous, *last, u64::from(*count)]).bytes(entries)
            }
            Some(forward_request::Body::ReadIndex(ticket)) => sum.numbers([4, *ticket]),
            Some(forward_request::Body::Snapshot(request)) => {
                let wire::SnapshotRequest {
                    last_included_index,
                    last_included_term,
                    offset,
                    delta,
                    accepts_damage,
                } = request;

                sum.numbers([
                    5,
                    *last_included_index,
                    *last_included_term,
                    *offset,
                    u64::from(*delta),
                    u64::from(*accepts_damage),
                ])
            }
        };

        sum.finish(*history)
    }
}

impl Checked for wire::ForwardResponse {
    fn checksum_on(&self, route: Route) -> u32 {
        let Self { group, term, body, history, checksum: _ } = self;
        let sum = Sum::frame(Kind::ForwardReply, route, *group, *term);

        let sum = match body {
            None => sum.numbers([0]),
            Some(forward_response::Body::RefusedAfter(through)) => sum.numbers([3, *through]),
            Some(forward_response::Body::ReadIndex(answer)) => {
                let wire::ReadIndexAnswer { ticket, index } = answer;
                sum.numbers([4, *ticket, *index])
            }
            Some(forward_response::Body::DiskFull(flag)) => sum.numbers([5, u64::from(*flag)]),
            Some(forward_response::Body::Overloaded(flag)) => sum.numbers([7, u64::from(*flag)]),
            Some(forward_response::Body::Lag(wire::Lag { nanoseconds, wants_reply })) => {
                sum.numbers([8, *nanoseconds, u64::from(*wants_reply)])
            }
            Some(forward_response::Body::Priority(report)) => sum_priority(sum, report),
            Some(forward_response::Body::Snapshot(chunk)) => {
                let wire::SnapshotChunk {
                    last_included_index,
                    last_included_term,
                    file_bytes,
                    offset,
                    bytes,
                    delta,
                } = chunk;
                sum.numbers([
                    6,
                    *last_included_index,
                    *last_included_term,
                    *file_bytes,
                    *offset,
                    u64::from(*delta),
                ])
                .bytes(bytes)
            }
        };

        sum.finish(*history)
    }
}

fn sum_priority(sum: Sum, report: &wire::Priority) -> Sum {
    let wire::Priority {
        priority,
        healthy_for,
        suspension_term,
        suspension_number,
        suspension_remaining,
        reached,
    } = report;
    let sum = sum.numbers([
        9,
        u64::from(*priority),
        *healthy_for,
        *suspension_term,
        *suspension_number,
        *suspension_remaining,
    ]);

    reached.iter().fold(sum.length(reached), |sum, member| sum.numbers([*member]))
}

#[cfg(test)]
mod tests {
    use quorate_raft::NodeId;

    use super::*;

    const ROUTE: Route = Route { from: NodeId::new(2), to: NodeId::new(1) };

    fn form(numbers: &[u64]) -> Vec<u8> {
        numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
    }

    #[test]
    fn the_checksum_is_over_the_form_that_peer_proto_describes() {
        let vote = wire::RequestVoteRequest {
            group: 0,
            term: 7,
            pre_vote: true,
            last_index: 9,
            last_term: 6,
            by_transfer: false,
            history: Some(wire::History { founded: 0, expected: 11, backup: 12 }),
            checksum: None,
        };
        let numbers = [3, 2, 1, 0, 7, 1, 9, 6, 0, 0, 11, 12];
        assert_eq!(vote.checksum_on(ROUTE), crc32c::crc32c(&form(&numbers)));

        let block =
            |term, entries: &'static [u8]| wire::Block { term, count: 1, entries: entries.into() };
        let append = wire::Append {
            previous_index: 8,
            previous_term: 5,
            blocks: vec![block(5, b"abc"), block(6, b"")],
            commit_index: 4,
        };
        let body = Some(append_entries_request::Body::Append(append));
        let append =
            wire::AppendEntriesRequest { group: 0, term: 6, body, history: None, checksum: None };
        let bytes =
            [form(&[1, 2, 1, 0, 6, 3, 8, 5, 2, 5, 1, 3]), b"abc".to_vec(), form(&[6, 1, 0, 4])]
                .concat();
        assert_eq!(append.checksum_on(ROUTE), crc32c::crc32c(&bytes));
    }

    #[test]
    fn a_missing_or_wrong_checksum_is_rejected() {
        let body = Some(append_entries_response::Body::Accepted(3));
        let frame =
            wire::AppendEntriesResponse { group: 0, term: 1, body, history: None, checksum: None };
        let rejected = |received, frame: &wire::AppendEntriesResponse, route| {
            verify(received, frame, route).expect_err("it is wrong").to_string()
        };

        let received = Some(frame.checksum_on(ROUTE));
        verify(received, &frame, ROUTE).expect("it is right");

        assert!(rejected(None, &frame, ROUTE).contains("no checksum"));
        assert!(rejected(received.map(|sum| sum ^ 1), &frame, ROUTE).contains("checksum is wrong"));
        let back = Route { from: ROUTE.to, to: ROUTE.from };
        assert!(rejected(received, &frame, back).contains("checksum is wrong"));
        let later = wire::AppendEntriesResponse { term: 2, ..frame };
        assert!(rejected(received, &later, ROUTE).contains("checksum is wrong"));
    }

    #[test]
    fn kind_codes_round_trip() {
        let kinds: Vec<_> = (0..=u8::MAX).filter_map(|c| Some((c, Kind::from_code(c)?))).collect();
        assert_eq!(kinds.len(), 6);
        assert!(kinds.iter().all(|(code, kind)| kind.code() == *code));
    }
}
