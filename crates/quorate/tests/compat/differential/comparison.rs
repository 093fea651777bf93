//! The comparison of responses, and the permitted differences.

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::range_request::SortTarget;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::response_op::Response as OpAnswer;
use quorate_proto::etcdserverpb::{
    RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use quorate_proto::mvccpb::KeyValue;

use super::target::{Answer, Request};

/// A permitted difference from etcd, explained by [`Self::why`]. Any other difference fails the
/// test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exception {
    Ties,
    SortOption,
    Envelope,
    OpenRemoval,
}

impl Exception {
    /// Describes the difference and its reason.
    pub(crate) fn why(self) -> &'static str {
        match self {
            Self::Ties => {
                "pairs that sort as equal may be ordered and truncated differently, because etcd's \
                 sort is not stable"
            }
            Self::SortOption => {
                "invalid sort options are not sent to old etcd releases, which ignore an invalid \
                 order and crash on an invalid target; quorate and recent releases reject them"
            }
            Self::Envelope => {
                "requests within 64 bytes of the size limit are skipped, because the servers add \
                 envelopes of different sizes before they check the limit"
            }
            Self::OpenRemoval => {
                "a transaction with a put and an unbounded or inverted deletion is skipped if it \
                 also has other deletions or ignore flags; such a range breaks etcd's duplicate \
                 check, and etcd crashes if the put then finds no key"
            }
        }
    }
}

/// The result of comparing two responses.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Same,
    Excused(Exception),
    Different,
}

/// Compares etcd's response with quorate's.
pub(crate) fn compare(request: &Request, theirs: &Answer, ours: &Answer) -> Comparison {
    if theirs == ours {
        return Comparison::Same;
    }
    let (mut theirs, mut ours) = (theirs.clone(), ours.clone());
    untie(request, &mut theirs);
    untie(request, &mut ours);
    if theirs == ours { Comparison::Excused(Exception::Ties) } else { Comparison::Different }
}

/// The default request size limit.
pub(crate) const REQUEST_BYTES_MAX: usize = 1_572_864;

/// Returns the reason to skip a request, if any.
pub(crate) fn skip_reason(request: &Request) -> Option<Exception> {
    let bytes = match request {
        Request::Range(request) => request.encoded_len(),
        Request::Put(request) => request.encoded_len(),
        Request::DeleteRange(request) => request.encoded_len(),
        Request::Txn(request) => request.encoded_len(),
        Request::Compact(request) => request.encoded_len(),
    };
    if (REQUEST_BYTES_MAX - 64..=REQUEST_BYTES_MAX).contains(&bytes) {
        return Some(Exception::Envelope);
    }
    let Request::Txn(request) = request else { return None };
    let confuses = |ops: &[RequestOp]| {
        let mut writes = Writes::default();
        writes.count(ops);
        let Writes { puts, keeping_puts, removals, open_removals } = writes;
        open_removals > 0 && puts > 0 && (removals > 1 || keeping_puts > 0)
    };
    (confuses(&request.success) || confuses(&request.failure)).then_some(Exception::OpenRemoval)
}

/// The numbers of writes in a list of operations, including nested transactions.
#[derive(Default)]
struct Writes {
    puts: usize,
    keeping_puts: usize,
    removals: usize,
    open_removals: usize,
}

impl Writes {
    fn count(&mut self, ops: &[RequestOp]) {
        for op in ops {
            match &op.request {
                Some(Op::RequestPut(put)) => {
                    self.puts += 1;
                    self.keeping_puts += usize::from(put.ignore_value || put.ignore_lease);
                }
                Some(Op::RequestDeleteRange(removal)) => {
                    self.removals += 1;
                    let is_open = !removal.range_end.is_empty() && removal.range_end <= removal.key;
                    self.open_removals += usize::from(is_open);
                }
                Some(Op::RequestTxn(inner)) => {
                    self.count(&inner.success);
                    self.count(&inner.failure);
                }
                Some(Op::RequestRange(_)) | None => {}
            }
        }
    }
}

/// Returns true if any branch of a request has an invalid sort option.
pub(crate) fn has_unknown_sorting(request: &Request) -> bool {
    fn range(request: &RangeRequest) -> bool {
        !(0..=2).contains(&request.sort_order) || !(0..=4).contains(&request.sort_target)
    }
    fn txn(request: &TxnRequest) -> bool {
        request.success.iter().chain(&request.failure).any(|RequestOp { request }| match request {
            Some(Op::RequestRange(request)) => range(request),
            Some(Op::RequestTxn(request)) => txn(request),
            Some(Op::RequestPut(_) | Op::RequestDeleteRange(_)) | None => false,
        })
    }
    match request {
        Request::Range(request) => range(request),
        Request::Txn(request) => txn(request),
        Request::Put(_) | Request::DeleteRange(_) | Request::Compact(_) => false,
    }
}

/// Normalizes the order of pairs that sort as equal.
fn untie(request: &Request, answer: &mut Answer) {
    match (request, answer) {
        (Request::Range(request), Answer::Range(answer)) => untie_range(request, answer),
        (Request::Txn(request), Answer::Txn(answer)) => untie_txn(request, answer),
        _ => {}
    }
}

fn untie_txn(request: &TxnRequest, answer: &mut TxnResponse) {
    let ops = if answer.succeeded { &request.success } else { &request.failure };
    for (op, answer) in ops.iter().zip(&mut answer.responses) {
        match (&op.request, &mut answer.response) {
            (Some(Op::RequestRange(request)), Some(OpAnswer::ResponseRange(answer))) => {
                untie_range(request, answer);
            }
            (Some(Op::RequestTxn(request)), Some(OpAnswer::ResponseTxn(answer))) => {
                untie_txn(request, answer);
            }
            _ => {}
        }
    }
}

fn untie_range(request: &RangeRequest, answer: &mut RangeResponse) {
    let rank = |pair: &KeyValue| -> (i64, Bytes) {
        match request.sort_target() {
            SortTarget::Key => (0, pair.key.clone()),
            SortTarget::Version => (pair.version, Bytes::new()),
            SortTarget::Create => (pair.create_revision, Bytes::new()),
            SortTarget::Mod => (pair.mod_revision, Bytes::new()),
            // If the response omits values, all pairs are treated as equal.
            SortTarget::Value => (0, pair.value.clone()),
        }
    };
    if answer.more {
        // If several pairs tie at the limit, each server may return different ones. Replace the
        // tied pairs at the end with a dummy pair.
        let last = answer.kvs.last().map(rank);
        for pair in answer.kvs.iter_mut().rev().take_while(|pair| Some(rank(pair)) == last) {
            *pair = KeyValue { key: Bytes::from_static(b"one of several"), ..KeyValue::default() };
        }
    }
    for run in answer.kvs.chunk_by_mut(|left, right| rank(left) == rank(right)) {
        run.sort_by(|left, right| left.key.cmp(&right.key));
    }
}
