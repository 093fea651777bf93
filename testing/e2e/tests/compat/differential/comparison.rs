//! The comparison of responses, and the permitted differences.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_proto::etcdserverpb::range_request::SortTarget;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::response_op::Response as OpAnswer;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::mvccpb::event::EventType;

use super::calls::{Answer, Exchange, Request};

/// A permitted difference from etcd, explained by [`Self::why`]. Any other difference fails the
/// test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exception {
    Ties,
    KeysOnly,
    FirstError,
    LeaseOrder,
    RemainingTtl,
    TransientPrevious,
    RepeatedCampaign,
    Envelope,
    OpenRemoval,
    ChangedTwice,
    CachedHash,
    CallerFirst,
    OutdatedJwt,
    Passwordless,
}

impl Exception {
    /// Describes the difference and its reason.
    pub(crate) fn why(self) -> &'static str {
        match self {
            Self::Ties => {
                "pairs that sort as equal may be ordered and truncated differently, because etcd's \
                 sort is not stable"
            }
            Self::KeysOnly => "etcd 3.7 omits the lease with keys_only, unlike 3.6 and quorate",
            Self::FirstError => {
                "if a transaction has several errors, quorate reports those of puts first, as etcd \
                 3.5 does; replaying an old log must produce the same replies"
            }
            Self::LeaseOrder => "only quorate sorts leases by id, and the keys of a lease",
            Self::RemainingTtl => "the remaining TTL depends on the time of each call",
            Self::TransientPrevious => {
                "if a transaction puts a key and then deletes it, prev_kv of the deletion is the \
                 pair of that put; etcd returns the pair before the transaction"
            }
            Self::RepeatedCampaign => {
                "if a repeated campaign changes the value, etcd's header has the preceding revision"
            }
            Self::Envelope => {
                "requests within 64 bytes of the size limit are skipped, because the servers add \
                 envelopes of different sizes before they check the limit"
            }
            Self::ChangedTwice => {
                "a compaction at a revision that both puts and deletes a key is skipped; etcd may \
                 lose the put, and then crashes when it reads the key"
            }
            Self::CachedHash => {
                "HashKV at the revision of a compaction is skipped; etcd returns a hash from \
                 before that compaction, which quorate has only if it was requested then"
            }
            Self::CallerFirst => {
                "if both the caller and the request are invalid, quorate reports the caller, \
                 because it does not read the body; this includes transactions without keys"
            }
            Self::OutdatedJwt => {
                "an outdated JWT is compared only in KV and Watch calls; in other calls, quorate \
                 rejects it exactly if the user's password has changed"
            }
            Self::Passwordless => {
                "a new password for a user with no_password is skipped; etcd ignores it and \
                 reports a success, and quorate rejects it"
            }
            Self::OpenRemoval => {
                "a transaction with a put and an unbounded or inverted deletion is skipped if it \
                 also has other deletions or ignore flags; such a range breaks etcd's duplicate \
                 check, and etcd crashes if the put then finds no key"
            }
        }
    }
}

/// The permitted difference between remaining TTLs, in seconds. It is large, because etcd sometimes
/// renews a lease in Lock and Election calls. A hand-written case checks the exact value.
const TTL_DIFFERENCE_MAX: u64 = 60;

/// Returns the exceptions that make the responses equal, or `None` for an unexplained difference.
pub(crate) fn compare(
    request: &Request,
    theirs: &Answer,
    ours: &Answer,
) -> Option<BTreeSet<Exception>> {
    let mut used = BTreeSet::new();
    if theirs == ours {
        return Some(used);
    }
    let mut theirs = theirs.clone();
    let mut ours = ours.clone();
    match (request, &mut theirs, &mut ours) {
        (
            Request::Range(request) | Request::Stream(Exchange::RangeStream(request)),
            Answer::Range(theirs),
            Answer::Range(ours),
        ) => {
            align_range(request, theirs, ours, &mut used);
        }
        (Request::Txn(request), Answer::Txn(theirs), Answer::Txn(ours)) => {
            align_txn(request, theirs, ours, &mut used);
        }
        (Request::Txn(_), Answer::Error(_, theirs), Answer::Error(_, ours)) => {
            // The errors that depend on the state, in the order of quorate's checks.
            let errors = ["key not found", "requested lease not found", "required revision"];
            let rank = |text: &str| errors.iter().position(|error| text.contains(error));
            return (rank(ours)? < rank(theirs)?).then(|| [Exception::FirstError].into());
        }
        (_, Answer::LeaseLeases(theirs), _) => {
            theirs.leases.sort_by_key(|lease| lease.id);
            used.insert(Exception::LeaseOrder);
        }
        (_, Answer::LeaseTimeToLive(theirs), Answer::LeaseTimeToLive(ours)) => {
            if !theirs.keys.is_sorted() {
                theirs.keys.sort();
                used.insert(Exception::LeaseOrder);
            }
            if (1..=ours.granted_ttl).contains(&ours.ttl)
                && (1..=TTL_DIFFERENCE_MAX).contains(&ours.ttl.abs_diff(theirs.ttl))
            {
                ours.ttl = theirs.ttl;
                used.insert(Exception::RemainingTtl);
            }
        }
        (_, Answer::Campaign(theirs), Answer::Campaign(ours))
            if ours.leader.as_ref()?.rev < ours.header?.revision =>
        {
            theirs.header.as_mut()?.revision += 1;
            used.insert(Exception::RepeatedCampaign);
        }
        (_, Answer::Watch(theirs), Answer::Watch(ours)) => {
            let pairs = theirs.iter().zip(ours);
            for (theirs, ours) in pairs.flat_map(|(a, b)| a.events.iter().zip(&mut b.events)) {
                let revision = ours.kv.as_ref()?.mod_revision;
                let Some(previous) = &ours.prev_kv else { continue };
                if previous.mod_revision == revision && ours.r#type() == EventType::Delete {
                    ours.prev_kv = theirs.prev_kv.clone();
                    used.insert(Exception::TransientPrevious);
                }
            }
        }
        _ => {}
    }
    (theirs == ours).then_some(used)
}

/// The default request size limit.
pub(crate) const REQUEST_BYTES_MAX: usize = 1_572_864;

/// Returns the reason to skip a request, if any.
pub(crate) fn skip_reason(request: &Request) -> Option<Exception> {
    if (REQUEST_BYTES_MAX - 64..=REQUEST_BYTES_MAX).contains(&request.bytes()?) {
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

/// Returns true if a transaction has put a key and has also deleted a range that contains it.
pub(crate) fn has_changed_twice(request: &TxnRequest, answer: &TxnResponse) -> bool {
    let mut keys = Vec::new();
    let mut removals = Vec::new();
    let mut pending = vec![(request, answer)];
    while let Some((request, answer)) = pending.pop() {
        let ops = if answer.succeeded { &request.success } else { &request.failure };
        for (op, answer) in ops.iter().zip(&answer.responses) {
            match (&op.request, &answer.response) {
                (Some(Op::RequestPut(put)), _) => keys.push(&put.key),
                (Some(Op::RequestDeleteRange(removal)), _) => removals.push(removal),
                (Some(Op::RequestTxn(inner)), Some(OpAnswer::ResponseTxn(answer))) => {
                    pending.push((inner, answer));
                }
                _ => {}
            }
        }
    }
    removals.into_iter().any(|DeleteRangeRequest { key: start, range_end: end, .. }| {
        keys.iter().any(|&key| key == start || start < key && (key < end || end[..] == [0]))
    })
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
                Some(Op::RequestExpiringPut(_) | Op::RequestIncrement(_)) => self.puts += 1,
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

fn align_txn(
    request: &TxnRequest,
    theirs: &mut TxnResponse,
    ours: &mut TxnResponse,
    used: &mut BTreeSet<Exception>,
) {
    use OpAnswer::{ResponseRange as Range, ResponseTxn as Txn};
    let ops = if theirs.succeeded { &request.success } else { &request.failure };
    for ((op, theirs), ours) in ops.iter().zip(&mut theirs.responses).zip(&mut ours.responses) {
        match (&op.request, &mut theirs.response, &mut ours.response) {
            (Some(Op::RequestRange(request)), Some(Range(theirs)), Some(Range(ours))) => {
                align_range(request, theirs, ours, used);
            }
            (Some(Op::RequestTxn(request)), Some(Txn(theirs)), Some(Txn(ours))) => {
                align_txn(request, theirs, ours, used);
            }
            _ => {}
        }
    }
}

/// Removes the permitted differences between two range responses.
fn align_range(
    request: &RangeRequest,
    theirs: &mut RangeResponse,
    ours: &mut RangeResponse,
    used: &mut BTreeSet<Exception>,
) {
    if request.keys_only && request.sort_target() != SortTarget::Value {
        for pair in ours.kvs.iter_mut().filter(|pair| pair.lease != 0) {
            pair.lease = 0;
            used.insert(Exception::KeysOnly);
        }
    }
    if theirs != ours {
        untie(request, theirs);
        untie(request, ours);
        used.insert(Exception::Ties);
    }
}

/// Normalizes the order of pairs that sort as equal.
fn untie(request: &RangeRequest, answer: &mut RangeResponse) {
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

#[test]
fn exceptions_hide_no_other_difference() {
    use quorate_proto::etcdserverpb::WatchResponse;
    use quorate_proto::mvccpb::Event;

    let pair = |lease| KeyValue { lease, mod_revision: 5, ..KeyValue::default() };
    let read =
        |lease| Answer::Range(RangeResponse { kvs: vec![pair(lease)], ..Default::default() });
    for keys_only in [false, true] {
        let request = RangeRequest { keys_only, ..Default::default() }.into();
        assert_eq!(compare(&request, &read(0), &read(1)).is_some(), keys_only);
    }
    let event = |prev_kv| {
        let events = vec![Event { r#type: EventType::Delete.into(), kv: Some(pair(0)), prev_kv }];
        Answer::Watch(vec![WatchResponse { events, ..Default::default() }])
    };
    let without = event(None);
    let with = event(Some(pair(0)));
    let request = Exchange::WatchProgress(5).into();
    assert!(compare(&request, &without, &with).is_some());
    let older = event(Some(KeyValue { mod_revision: 4, ..pair(0) }));
    assert_eq!(compare(&request, &without, &older), None);
    assert_eq!(compare(&request, &with, &without), None);
    assert_eq!(compare(&request, &without, &Answer::Watch(Vec::new())), None);
}
