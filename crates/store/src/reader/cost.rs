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
use crate::limits::STEP_BYTES;
use crate::mvcc::node::Summary;
use crate::mvcc::span::{Direction, End, Span};
use crate::ops::compare::{self, compares_values};
use crate::ops::loads;
use crate::ops::range::{
    direction, ends_at_limit, has_filter, is_get, limit, returns_values, sorts_values, uses_values,
};
use crate::ops::work::{self, Extent, SORT_LOADS};
use crate::ops::write::WRITE_STEPS;

/// The steps for finding one key, and for finding both ends of a range.
const KEY_STEPS: usize = 8;
const RANGE_STEPS: usize = 128;

/// The maximum number of keys that a scan examines for each live key, because it may also examine
/// the deleted keys in the same leaf.
const NEIGHBOURS_MAX: usize = 64;

/// The counted steps for each combination of a put and a range in one transaction. The range may
/// have to visit and sort the new key.
const COUNTED_PUT_STEPS: u64 = 8;

/// The estimated cost of a request if it ran now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// The work. A step visits one node, key or version, or 256 bytes of a value.
    pub steps: u64,
    /// The steps that apply counts against a [`WorkLimit`](crate::WorkLimit). This includes the
    /// costliest comparison and the costliest read, which `WorkLimit::Bounded` exempts.
    pub counted_steps: u64,
    /// An upper bound on the pairs in the response, apart from those that the request adds.
    pub pairs: u64,
    /// The encoded size of those pairs. The estimate is close for a read at the current revision,
    /// in key order and without filters. For other reads, it assumes pairs of an average size.
    pub bytes: u64,
    /// An upper bound on the bytes that the request holds and does not share with the store, such
    /// as values from files. An average is not enough, because running work cannot wait for memory.
    /// For a read, this covers only a sort, because the returned values are loaded later.
    pub copied_bytes: u64,
    /// The size of the stored values that `ignore_value` copies.
    pub growth: u64,
}

impl Cost {
    /// Returns the cost of a request that does the work of either `self` or `other`.
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        self.combine(other, u64::max)
    }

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
            copied_bytes: combine(self.copied_bytes, other.copied_bytes),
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

/// The way in which a request is executed. The caller must state it, because even a transaction
/// that only reads may be applied from the log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Path {
    /// A read of one member's view.
    Read,
    /// A log entry.
    Write,
}

impl Reader {
    /// Estimates the cost of a range request.
    pub fn cost_of_range(&self, request: &RangeRequest) -> Cost {
        self.cost_of_read(request, Path::Read)
    }

    fn cost_of_read(&self, request: &RangeRequest, path: Path) -> Cost {
        let all = self.summary(Span::new(&request.key, &request.range_end));

        // Treat any explicit revision in a write as an old one. The keys may change before the
        // write is applied.
        let may_be_old = is_old(request, all) || (path == Path::Write && 0 < request.revision);
        let scan = if may_be_old {
            self.cost_of_old_scan(request, all, path)
        } else {
            self.cost_of_current_scan(request, all)
        };

        match path {
            Path::Read => scan + self.loaded_for_sort(request, all),
            Path::Write => {
                scan + self.counted_for_read(request, all) + self.loaded_for_read(request, all)
            }
        }
    }

    /// Estimates a read at the current revision, if `all` summarizes its keys.
    fn cost_of_current_scan(&self, request: &RangeRequest, all: Summary) -> Cost {
        let span = Span::new(&request.key, &request.range_end);
        let pairs_max = pairs_max(request);

        // Charge only for the keys up to the limit, unless a sort or a filter must visit all. The
        // tree's summaries count the remaining keys without visiting them.
        let is_prefix = request.count_only || (ends_at_limit(request) && !has_filter(request));
        let examined = if is_prefix && pairs_max < all.live {
            self.shared.read().tree.summary(span, direction(request), pairs_max)
        } else {
            all
        };

        let pairs = pairs_max.min(examined.live);
        let pair_bytes = returned_bytes(request, examined).div_ceil(examined.live.max(1));
        let steps = scan_steps(span, examined) + sort_steps(request, examined.bytes);
        Cost::of_steps(steps) + Cost::of_pairs(pairs, pair_bytes * pairs)
    }

    /// Estimates a read at an earlier revision, if `all` summarizes its current keys.
    fn cost_of_old_scan(&self, request: &RangeRequest, all: Summary, path: Path) -> Cost {
        let status = self.status();
        let average_bytes = usize::try_from(status.bytes / status.versions.max(1)).unwrap_or(0);

        // For a read, assume that a sort compares all stored bytes, because a client can manipulate
        // the average size. A write may use the average, since its real work is counted again when
        // it is applied.
        let sorted_bytes = match path {
            Path::Read => usize::try_from(status.bytes).unwrap_or(usize::MAX),
            Path::Write => average_bytes.saturating_mul(all.keys),
        };

        // Charge for every key, including the deleted ones, which may have been live at that
        // revision. Even a count must examine each key that has changed since.
        let span = Span::new(&request.key, &request.range_end);
        let scan_steps = seek_steps(span) + all.keys + all.long_key_bytes / STEP_BYTES;
        let steps = scan_steps + sort_steps(request, sorted_bytes);

        let pairs = pairs_max(request).min(all.keys);
        let pair_bytes =
            returned_bytes(request, all).checked_div(all.live).unwrap_or(average_bytes);
        Cost::of_steps(steps) + Cost::of_pairs(pairs, pair_bytes.saturating_mul(pairs))
    }

    /// Estimates the steps that apply counts for a read, if `all` summarizes its keys.
    fn counted_for_read(&self, request: &RangeRequest, all: Summary) -> Cost {
        if is_get(request) {
            return if uses_values(request) { counted_for_value(all) } else { Cost::default() };
        }

        // For an old revision, assume that all keys have changed since. Finding the real number
        // would need a scan.
        let changed = if is_old(request, all) { all.keys as u64 } else { 0 };
        let extent = Extent { changed, value_bytes: all.bytes as u64, ..Extent::of(all) };
        let mut steps = extent.read_steps(request);

        let load_steps = self.load_steps_max(all);
        if returns_values(request) {
            let average_steps = load_steps.div_ceil(all.live.max(1) as u64);
            steps += average_steps * limit(request).min(all.live) as u64;
        }
        if sorts_values(request) {
            steps += SORT_LOADS * load_steps;
        }
        Cost::of_counted_steps(steps)
    }

    /// Returns an upper bound on the steps for loading the large values of `keys`. A summary has no
    /// total of the large values, so this assumes the worst case.
    fn load_steps_max(&self, keys: Summary) -> u64 {
        let value_bytes = self.status().large.bytes.min((keys.bytes - keys.key_bytes) as u64);
        let large_bytes_min = (self.shared.inline_bytes_max as u64).saturating_add(1);

        let values = (value_bytes / large_bytes_min).min(keys.live as u64);
        if values == 0 { 0 } else { loads::steps(values, keys.bytes as u64) }
    }

    /// Returns an upper bound on the bytes that a read inside a write loads from files. `all`
    /// summarizes the keys of its range. An earlier deletion in the transaction can change which
    /// keys the read's limit selects, so the bound assumes the largest values.
    fn loaded_for_read(&self, request: &RangeRequest, all: Summary) -> Cost {
        if !returns_values(request) {
            return Cost::default();
        }

        let stored = usize::try_from(self.status().bytes).unwrap_or(usize::MAX);
        let bytes = if is_old(request, all) { stored } else { all.bytes };
        self.loaded(limit(request).min(all.keys), bytes)
    }

    /// Returns an upper bound on the bytes that a sort by value loads from files. `all` summarizes
    /// the keys of its range.
    fn loaded_for_sort(&self, request: &RangeRequest, all: Summary) -> Cost {
        if !sorts_values(request) {
            return Cost::default();
        }

        // The summary lacks the sizes of old values, but only large ones can be in files.
        let large_bytes = usize::try_from(self.status().large.bytes).unwrap_or(usize::MAX);
        let bytes = if is_old(request, all) { large_bytes } else { all.bytes.min(large_bytes) };
        self.loaded(loads::candidates_max(request, 0).min(all.keys), bytes)
    }

    /// Returns an upper bound on the bytes that are loaded for a number of `pairs`. `bytes` is the
    /// total size of the versions from which they are selected.
    fn loaded(&self, pairs: usize, bytes: usize) -> Cost {
        let record_bytes_max = self.shared.read().files.record_bytes_max();
        let copied_bytes = bytes.min(pairs.saturating_mul(record_bytes_max)) as u64;
        Cost { copied_bytes, ..Cost::default() }
    }

    /// Returns the cost of `prev_kv` for the keys of `old`.
    fn cost_of_prev_kv(&self, prev_kv: bool, old: Summary) -> Cost {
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
        let counted_steps = if request.ignore_value {
            work::copy_steps(growth, self.load_steps_max(old))
        } else {
            0
        };
        Cost { growth, counted_steps, ..Cost::of_steps(steps) }
            + self.cost_of_prev_kv(request.prev_kv, old)
    }

    /// Estimates the cost of a deletion.
    pub fn cost_of_delete_range(&self, request: &DeleteRangeRequest) -> Cost {
        let span = Span::new(&request.key, &request.range_end);
        let all = self.summary(span);
        let steps = scan_steps(span, all) + all.live * WRITE_STEPS + all.key_bytes / STEP_BYTES;
        let counted = Cost::of_counted_steps(work::deletion_steps(request));
        Cost::of_steps(steps) + self.cost_of_prev_kv(request.prev_kv, all) + counted
    }

    /// Estimates the cost of revoking a lease.
    pub fn cost_of_revoke(&self, id: i64) -> Cost {
        Cost::of_steps((1 + self.shared.read().leases.table.key_count(id)) * WRITE_STEPS)
    }

    /// Estimates the cost of applying a transaction: its comparisons and its more expensive branch.
    pub fn cost_of_txn(&self, request: &TxnRequest) -> Cost {
        // Each range may also visit the keys that the transaction adds.
        let mut counts = OperationCounts::default();
        counts.add_txn(request);
        let visits = counts.puts.saturating_mul(counts.ranges);
        let counted = Cost::of_counted_steps(COUNTED_PUT_STEPS.saturating_mul(visits as u64));

        self.cost_of_txn_on(request, Path::Write) + Cost::of_steps(visits) + counted
    }

    /// Estimates the cost of [`Self::txn_unloaded`].
    pub fn cost_of_read_txn(&self, request: &TxnRequest) -> Cost {
        self.cost_of_txn_on(request, Path::Read)
    }

    fn cost_of_txn_on(&self, request: &TxnRequest, path: Path) -> Cost {
        let of_op = |op: &RequestOp| match &op.request {
            Some(Request::RequestRange(request)) => self.cost_of_read(request, path),
            Some(Request::RequestPut(request)) => self.cost_of_put(request),
            Some(Request::RequestExpiringPut(request)) => self.cost_of_put(&request.to_put(0)),
            // An increment loads no value that is longer than a number.
            Some(Request::RequestIncrement(request)) => {
                self.cost_of_put(&PutRequest { key: request.key.clone(), ..PutRequest::default() })
            }
            Some(Request::RequestDeleteRange(request)) => self.cost_of_delete_range(request),
            Some(Request::RequestTxn(request)) => {
                // Charge each nested response like a pair. Nesting allows thousands of responses,
                // whose memory would otherwise not be reserved.
                let responses = 1 + request.success.len().max(request.failure.len());
                self.cost_of_txn_on(request, path) + Cost::of_pairs(responses, 0)
            }
            None => Cost::default(),
        };

        let of_branch = |ops: &[RequestOp]| ops.iter().map(of_op).fold(Cost::default(), Add::add);
        let branch = of_branch(&request.success).max(of_branch(&request.failure));
        request.compare.iter().map(|compare| self.cost_of_compare(compare)).fold(branch, Add::add)
    }

    fn cost_of_compare(&self, compare: &Compare) -> Cost {
        let span = Span::new(&compare.key, &compare.range_end);
        let operand = compare::value(compare).len();
        if matches!(span.end, End::One) {
            let lookup = Cost::of_steps(KEY_STEPS + operand / STEP_BYTES);
            if !compares_values(compare) {
                return lookup;
            }
            return lookup + counted_for_value(self.summary(span));
        }

        let all = self.summary(span);
        let bytes = all.bytes.min(operand.saturating_mul(all.live));
        let load_steps = if compares_values(compare) { self.load_steps_max(all) } else { 0 };
        let counted =
            Cost::of_counted_steps(Extent::of(all).comparison_steps(compare) + load_steps);
        Cost::of_steps(scan_steps(span, all) + bytes / STEP_BYTES) + counted
    }

    fn summary(&self, span: Span<'_>) -> Summary {
        self.shared.read().tree.summary(span, Direction::Ascending, usize::MAX)
    }
}

/// Estimates the steps that apply counts for the value of a single `key`.
///
/// The value is treated as large, because it may grow before the entry is applied. Otherwise the
/// entry would reserve no steps for loading it, and apply would reject it as underestimated.
fn counted_for_value(key: Summary) -> Cost {
    Cost::of_counted_steps(loads::steps(1, key.bytes as u64))
}

/// The numbers of the puts, and of the reads of ranges, in all branches of a transaction.
#[derive(Default)]
struct OperationCounts {
    puts: usize,
    ranges: usize,
}

impl OperationCounts {
    fn add_txn(&mut self, txn: &TxnRequest) {
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(
                    Request::RequestPut(_)
                    | Request::RequestExpiringPut(_)
                    | Request::RequestIncrement(_),
                ) => self.puts += 1,
                Some(Request::RequestRange(range)) => self.ranges += usize::from(!is_get(range)),
                Some(Request::RequestTxn(nested)) => self.add_txn(nested),
                Some(Request::RequestDeleteRange(_)) | None => {}
            }
        }
    }
}

/// Returns whether any of the `keys` may have changed after the revision of a read.
fn is_old(request: &RangeRequest, keys: Summary) -> bool {
    0 < request.revision && request.revision < keys.newest
}

fn pairs_max(request: &RangeRequest) -> usize {
    if request.count_only { 0 } else { limit(request) }
}

fn returned_bytes(request: &RangeRequest, keys: Summary) -> usize {
    if request.keys_only { keys.key_bytes } else { keys.bytes }
}

fn sort_steps(request: &RangeRequest, value_bytes: usize) -> usize {
    if sorts_values(request) { value_bytes / STEP_BYTES } else { 0 }
}

fn seek_steps(span: Span<'_>) -> usize {
    if matches!(span.end, End::One) { KEY_STEPS } else { RANGE_STEPS }
}

/// Returns the steps for visiting the live keys of `examined`, which is a part of `span`.
fn scan_steps(span: Span<'_>, examined: Summary) -> usize {
    let keys = examined.keys.min(examined.live * NEIGHBOURS_MAX);
    seek_steps(span) + keys + examined.long_key_bytes / STEP_BYTES
}
