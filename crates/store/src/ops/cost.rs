//! Estimates of the cost of requests, for admission.
//!
//! An estimate needs logarithmic time for each range. It depends on this member's compactions and
//! on commands in progress, so it must never decide the result of a command.

use std::ops::Add;

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use crate::Reader;
use crate::mvcc::node::Summary;
use crate::mvcc::span::{Direction, End, Span};
use crate::ops::compare;
use crate::ops::range::{direction, ends_at_limit, has_filter, is_get, limit, sorts_values};
use crate::ops::txn::is_read_only;
use crate::ops::work::{self, Extent};

/// The bytes of values that are one step if they are compared, sorted or copied.
pub(crate) const STEP_BYTES: usize = 256;

/// The steps for adding a version, apart from its bytes.
pub(crate) const WRITE_STEPS: usize = 32;

/// The steps for finding one key, and for finding both ends of a range.
const KEY_STEPS: usize = 8;
const RANGE_STEPS: usize = 128;

/// The most deleted keys that a scan examines for each live one, because they share its leaf.
const NEIGHBOURS_MAX: usize = 64;

/// The steps that a put of a transaction adds to the count of a range that sorts its key.
const COUNTED_PUT_STEPS: u64 = 8;

/// The estimated cost of a request if it ran now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// The work. A step visits one node, key or version, or 256 bytes of a value.
    pub steps: u64,
    /// The steps that apply counts against a [`WorkLimit`](crate::WorkLimit), including the exempt
    /// ones.
    pub counted_steps: u64,
    /// An upper bound on the pairs in the response, apart from those that the request adds.
    pub pairs: u64,
    /// The encoded size of those pairs. It is close at the current revision, in key order and
    /// without filters. Otherwise it assumes that the pairs have an average size.
    pub bytes: u64,
    /// An upper bound on the values that the reply to a write loads from files. Apply cannot wait
    /// for their memory, so an average would not do.
    pub loaded_bytes: u64,
    /// The size of the stored values that `ignore_value` copies.
    pub growth: u64,
}

impl Cost {
    fn of_steps(steps: usize) -> Self {
        Self { steps: steps as u64, ..Self::default() }
    }

    fn of_counted_steps(counted_steps: u64) -> Self {
        Self { counted_steps, ..Self::default() }
    }

    fn of_pairs(pairs: usize, bytes: usize) -> Self {
        let bytes = bytes.saturating_add(pairs * Reader::PAIR_BYTES);
        Self { pairs: pairs as u64, bytes: bytes as u64, ..Self::of_steps(pairs) }
    }

    fn combine(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            steps: combine(self.steps, other.steps),
            counted_steps: combine(self.counted_steps, other.counted_steps),
            pairs: combine(self.pairs, other.pairs),
            bytes: combine(self.bytes, other.bytes),
            loaded_bytes: combine(self.loaded_bytes, other.loaded_bytes),
            growth: combine(self.growth, other.growth),
        }
    }
}

impl Add for Cost {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }
}

impl Reader {
    /// Estimates the cost of a range request.
    pub fn cost_of_range(&self, request: &RangeRequest) -> Cost {
        self.cost_of_read(request, false)
    }

    /// If a read is `in_write`, its keys may change first. Any explicit revision may then be old.
    fn cost_of_read(&self, request: &RangeRequest, in_write: bool) -> Cost {
        let span = Span::new(&request.key, &request.range_end);
        let limit = if request.count_only { 0 } else { limit(request) };
        let is_prefix = request.count_only || (ends_at_limit(request) && !has_filter(request));
        let all = self.summary(span);
        let size = |part: Summary| if request.keys_only { part.key_bytes } else { part.bytes };
        let sorted = |bytes| if sorts_values(request) { bytes / STEP_BYTES } else { 0 };
        let counted = counted_for_read(request, all) + self.loaded_for_read(request, all, in_write);

        if 0 < request.revision && (in_write || request.revision < all.newest) {
            // Any key may have been live at that revision. Even a count examines changed keys.
            let status = self.status();
            let usual = usize::try_from(status.bytes / status.versions.max(1)).unwrap_or(0);
            let each = size(all).checked_div(all.live).unwrap_or(usual);
            let pairs = limit.min(all.keys);

            // A client controls the average size. Only apply can correct an estimate that uses it.
            let stored = usize::try_from(status.bytes).unwrap_or(usize::MAX);
            let old_bytes = if in_write { usual.saturating_mul(all.keys) } else { stored };
            let steps =
                seek_steps(span) + all.keys + all.long_key_bytes / STEP_BYTES + sorted(old_bytes);
            let of_pairs = Cost::of_pairs(pairs, each.saturating_mul(pairs));
            return Cost::of_steps(steps) + of_pairs + counted;
        }

        let examined = match is_prefix && limit < all.live {
            true => self.shared.read().tree.summary(span, direction(request), limit),
            false => all,
        };
        let pairs = limit.min(examined.live);
        let bytes = size(examined).div_ceil(examined.live.max(1)) * pairs;
        Cost::of_steps(scan_steps(span, examined) + sorted(examined.bytes))
            + Cost::of_pairs(pairs, bytes)
            + counted
    }

    /// Bounds the values that a read `in_write` loads, if `all` summarizes its keys. The write may
    /// first delete the keys before them, so the limit may select the largest values.
    fn loaded_for_read(&self, request: &RangeRequest, all: Summary, in_write: bool) -> Cost {
        if !in_write || request.keys_only || request.count_only {
            return Cost::default();
        }

        let is_old = 0 < request.revision && request.revision < all.newest;
        let stored = usize::try_from(self.status().bytes).unwrap_or(usize::MAX);
        let bytes = if is_old { stored } else { all.bytes };
        self.loaded(limit(request).min(all.keys), bytes)
    }

    /// Bounds the values that are loaded for some `pairs`, among versions with this total size.
    fn loaded(&self, pairs: usize, bytes: usize) -> Cost {
        let record_bytes_max = self.shared.read().files.record_bytes_max();
        let loaded_bytes = bytes.min(pairs.saturating_mul(record_bytes_max)) as u64;
        Cost { loaded_bytes, ..Cost::default() }
    }

    /// Returns the cost of `prev_kv` for the keys of `old`.
    fn previous(&self, prev_kv: bool, old: Summary) -> Cost {
        if !prev_kv {
            return Cost::default();
        }
        Cost::of_pairs(old.live, old.bytes) + self.loaded(old.live, old.bytes)
    }

    /// Estimates the cost of a put. It reads the store only if the put uses the previous pair.
    pub fn cost_of_put(&self, request: &PutRequest) -> Cost {
        let uses_old = request.prev_kv || request.ignore_value;
        let old =
            if uses_old { self.summary(Span::new(&request.key, b"")) } else { Summary::default() };
        let growth = if request.ignore_value { old.bytes } else { 0 };
        let steps = WRITE_STEPS + (request.key.len() + request.value.len() + growth) / STEP_BYTES;

        let growth = growth as u64;
        let counted_steps = if request.ignore_value { work::copy_steps(growth) } else { 0 };
        Cost { growth, counted_steps, ..Cost::of_steps(steps) }
            + self.previous(request.prev_kv, old)
    }

    /// Estimates the cost of a deletion.
    pub fn cost_of_delete_range(&self, request: &DeleteRangeRequest) -> Cost {
        let span = Span::new(&request.key, &request.range_end);
        let all = self.summary(span);
        let steps = scan_steps(span, all) + all.live * WRITE_STEPS + all.key_bytes / STEP_BYTES;
        let counted = Cost::of_counted_steps(work::deletion_steps(request));
        Cost::of_steps(steps) + self.previous(request.prev_kv, all) + counted
    }

    /// Estimates the cost of revoking a lease.
    pub fn cost_of_revoke(&self, id: i64) -> Cost {
        Cost::of_steps((1 + self.shared.read().leases.table.key_count(id)) * WRITE_STEPS)
    }

    /// Estimates the cost of a transaction's comparisons and of its more expensive branch.
    pub fn cost_of_txn(&self, request: &TxnRequest) -> Cost {
        // Each range may also visit the keys that the transaction adds.
        let (puts, ranges) = count_ops(request);
        let visits = puts.saturating_mul(ranges);
        let counted = Cost::of_counted_steps(COUNTED_PUT_STEPS.saturating_mul(visits as u64));

        let writes = !is_read_only(request);
        self.cost_of_level(request, writes) + Cost::of_steps(visits) + counted
    }

    fn cost_of_level(&self, request: &TxnRequest, writes: bool) -> Cost {
        let of_op = |op: &RequestOp| match &op.request {
            Some(Request::RequestRange(request)) => self.cost_of_read(request, writes),
            Some(Request::RequestPut(request)) => self.cost_of_put(request),
            Some(Request::RequestDeleteRange(request)) => self.cost_of_delete_range(request),
            Some(Request::RequestTxn(request)) => {
                // Nesting allows thousands of responses, and each needs the memory of a pair.
                let responses = 1 + request.success.len().max(request.failure.len());
                self.cost_of_level(request, writes) + Cost::of_pairs(responses, 0)
            }
            None => Cost::default(),
        };

        let of_branch = |ops: &[RequestOp]| ops.iter().map(of_op).fold(Cost::default(), Add::add);
        let branch = of_branch(&request.success).combine(of_branch(&request.failure), u64::max);
        request.compare.iter().map(|compare| self.cost_of_compare(compare)).fold(branch, Add::add)
    }

    fn cost_of_compare(&self, compare: &Compare) -> Cost {
        let span = Span::new(&compare.key, &compare.range_end);
        let operand = compare::value(compare).len();
        if matches!(span.end, End::One) {
            return Cost::of_steps(KEY_STEPS + operand / STEP_BYTES);
        }

        let all = self.summary(span);
        let bytes = all.bytes.min(operand.saturating_mul(all.live));
        let counted = Cost::of_counted_steps(Extent::of(all).comparison_steps(compare));
        Cost::of_steps(scan_steps(span, all) + bytes / STEP_BYTES) + counted
    }

    fn summary(&self, span: Span<'_>) -> Summary {
        self.shared.read().tree.summary(span, Direction::Ascending, usize::MAX)
    }
}

/// Estimates the steps that apply counts for a read, if `all` summarizes its keys.
fn counted_for_read(request: &RangeRequest, all: Summary) -> Cost {
    if is_get(request) {
        return Cost::default();
    }

    // Only a scan could find the changed keys and their old values.
    let is_old = 0 < request.revision && request.revision < all.newest;
    let changed = if is_old { all.keys as u64 } else { 0 };
    let extent = Extent { changed, value_bytes: all.bytes as u64, ..Extent::of(all) };
    Cost::of_counted_steps(extent.read_steps(request))
}

/// Counts the puts and the reads of ranges in all branches.
fn count_ops(request: &TxnRequest) -> (usize, usize) {
    let counts = request.success.iter().chain(&request.failure).map(|op| match &op.request {
        Some(Request::RequestPut(_)) => (1, 0),
        Some(Request::RequestRange(request)) => (0, usize::from(!is_get(request))),
        Some(Request::RequestTxn(request)) => count_ops(request),
        Some(Request::RequestDeleteRange(_)) | None => (0, 0),
    });
    counts.fold((0, 0), |total, count| (total.0 + count.0, total.1 + count.1))
}

fn seek_steps(span: Span<'_>) -> usize {
    if matches!(span.end, End::One) { KEY_STEPS } else { RANGE_STEPS }
}

/// Returns the steps for visiting the live keys of `examined`, which is a part of `span`.
fn scan_steps(span: Span<'_>, examined: Summary) -> usize {
    let keys = examined.keys.min(examined.live * NEIGHBOURS_MAX);
    seek_steps(span) + keys + examined.long_key_bytes / STEP_BYTES
}
