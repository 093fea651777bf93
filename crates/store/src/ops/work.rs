//! The bound on the work of a transaction that writes.
//!
//! Members apply one entry at a time, so a costly transaction delays all other writes. Apply
//! therefore counts the steps of each comparison before it runs, and those of the selected
//! operations before the first change.
//!
//! The count omits the work that has another bound:
//!
//! - The size of the entry bounds the accesses to single keys, apart from their large values.
//! - A version is replaced or deleted only once. That work is therefore proportional to the work of
//!   the put that created the version, even with `prev_kv`.
//!
//! The costliest comparison and the costliest read are exempt from [`TXN_STEPS_MAX`], because a
//! transaction may use a range of any size. The member's memory bounds the keys of that range, and
//! the values of a reply. It does not bound the [large values](super::loads) that are compared or
//! sorted, so the steps for those values are never exempt.
//!
//! # Invariants
//!
//! - **All members have the same count.** It depends only on the request, the live keys, and the
//!   keys that changed after a readable revision. It never depends on the shape of the tree, on
//!   unfreed versions, on the cache, on the layout of a version, or on whether this member builds
//!   the reply.
//! - **The count is a format.** A change to it needs a new cluster version.
//! - **The count bounds the work of every member**, including that of the counting. A member may
//!   need a constant factor more, because a scan passes the empty leaves beside each key.

use std::ops::ControlFlow;

use quorate_proto::etcdserverpb::range_request::SortTarget;
use quorate_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest};

use crate::Error;
use crate::limits::TXN_STEPS_MAX;
use crate::mvcc::leaf::Visitor;
use crate::mvcc::node::{Summary, long_key_bytes};
use crate::mvcc::span::{Direction, Span};
use crate::mvcc::tree::Scan;
use crate::mvcc::version::Version;
use crate::ops::range::{
    direction, has_filter, limit, passes_filters, returns_values, sorts_values,
};
use crate::ops::{compare, loads};
use crate::shared::ReadContext;

/// The steps for finding both ends of a range.
const RANGE_STEPS: u64 = 64;

/// The steps for visiting a key.
const KEY_STEPS: u64 = 2;

/// The additional steps for finding an old version of a key. A scan also examines the deleted keys
/// in its leaf.
const CHANGED_KEY_STEPS: u64 = 32;

/// The additional steps for returning a key, or for keeping it until a sort.
const PAIR_STEPS: u64 = 2;

/// The number of a sort's comparisons that count as one step, apart from the compared bytes.
const STEP_COMPARISONS: u64 = 4;

/// The number of pairs that a sort handles at once, in addition to twice its limit.
const SORT_PAIRS_EXTRA: u64 = 32;

/// The factor on the steps for loading the large values of a sort. A sort may hold all of those
/// values at once, so this factor limits their memory in a write to 128 MiB.
pub(crate) const SORT_LOADS: u64 = 2;

/// The number of bytes that count as one step if a value is compared, copied or loaded.
pub(super) const STEP_VALUE_BYTES: u64 = 256;

/// The number of bytes of long keys that count as one step. A scan may copy such a key, and then
/// search for it.
const STEP_KEY_BYTES: u64 = 64;

/// The limit on the work of a transaction. It must be equal on all members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkLimit {
    /// No limit on the steps, as in etcd.
    Unlimited,
    /// At most [`TXN_STEPS_MAX`] steps, apart from the costliest comparison and the costliest read.
    Bounded,
    /// The same limit as `Bounded`. In addition, the total of all steps must not exceed this
    /// number, which the proposer has reserved.
    Reserved(u64),
}

/// The steps that have been counted for one transaction.
#[derive(Debug)]
pub(super) struct Work {
    /// The limit on `total`.
    reserved: u64,
    total: u64,
    costliest_comparison: u64,
    costliest_read: u64,
}

impl Work {
    /// Starts a count. Returns `None` for [`WorkLimit::Unlimited`], which needs no count.
    pub(crate) fn new(limit: WorkLimit) -> Option<Self> {
        let reserved = match limit {
            WorkLimit::Unlimited => return None,
            WorkLimit::Bounded => u64::MAX,
            WorkLimit::Reserved(steps) => steps,
        };
        Some(Self { reserved, total: 0, costliest_comparison: 0, costliest_read: 0 })
    }

    /// Counts a comparison, apart from the values that it loads.
    pub(super) fn add_comparison(
        &mut self,
        context: &ReadContext<'_>,
        compare: &Compare,
    ) -> Result<(), Error> {
        if compare.range_end.is_empty() {
            return Ok(());
        }

        let extent = Extent::of_span(context, Span::new(&compare.key, &compare.range_end));
        let steps = extent.comparison_steps(compare);
        self.costliest_comparison = self.costliest_comparison.max(steps);
        self.add(steps)
    }

    /// Counts the loading of one value.
    pub(super) fn add_load(
        &mut self,
        context: &ReadContext<'_>,
        version: &Version,
    ) -> Result<(), Error> {
        self.add(loads::steps_of(context, version))
    }

    /// Counts a valid read of a single key.
    pub(super) fn add_get(
        &mut self,
        context: &ReadContext<'_>,
        request: &RangeRequest,
    ) -> Result<(), Error> {
        if !returns_values(request) {
            return Ok(());
        }

        let revision = context.status.revision_to_read(request.revision)?;
        let Some(version) = context.at(&request.key, revision) else { return Ok(()) };
        self.add_load(context, &version)
    }

    /// Counts a valid read of a range. The read may also see the transaction's own `puts`. Earlier
    /// operations of the transaction delete at most `deleted_keys` keys.
    pub(super) fn add_range(
        &mut self,
        context: &ReadContext<'_>,
        request: &RangeRequest,
        puts: &Puts<'_>,
        deleted_keys: usize,
    ) -> Result<(), Error> {
        let span = Span::new(&request.key, &request.range_end);
        let candidates = loads::candidates_max(request, deleted_keys);
        let mut extent = Extent::of_span(context, span).plus(puts.within(span));
        extent.candidates = candidates as u64;

        // Check that the steps known so far fit into the reservation. The [`Census`] then scans the
        // range, which is work too, and must stop once the remaining steps are used up.
        let steps_left = self.steps_left_after(extent.read_steps(request))?;
        let census = Census::take(context, request, extent, steps_left)?;

        let steps = census.extent.read_steps(request) + census.reply_load_steps();
        self.costliest_read = self.costliest_read.max(steps);
        self.add(steps + census.sort_load_steps())
    }

    /// Counts a put.
    pub(super) fn add_put(
        &mut self,
        context: &ReadContext<'_>,
        request: &PutRequest,
    ) -> Result<(), Error> {
        if !request.ignore_value {
            return Ok(());
        }

        let Some(kept) = context.at(&request.key, context.status.revision) else { return Ok(()) };
        self.add(copy_steps(value_bytes(&kept), loads::steps_of(context, &kept)))
    }

    /// Counts a deletion.
    pub(super) fn add_deletion(&mut self, request: &DeleteRangeRequest) -> Result<(), Error> {
        self.add(deletion_steps(request))
    }

    /// Adds `steps` to the total. Fails if the total exceeds the reservation, or if its part that
    /// is not exempt exceeds [`TXN_STEPS_MAX`].
    fn add(&mut self, steps: u64) -> Result<(), Error> {
        self.steps_left_after(steps)?;
        self.total += steps;

        let exempt = self.costliest_comparison + self.costliest_read;
        if TXN_STEPS_MAX < self.total - exempt { Err(Error::TooCostly) } else { Ok(()) }
    }

    /// Returns the reserved steps that would remain after a further `steps`. Fails if fewer than
    /// `steps` are left.
    fn steps_left_after(&self, steps: u64) -> Result<u64, Error> {
        (self.reserved - self.total).checked_sub(steps).ok_or(Error::Underestimated)
    }
}

/// Returns the steps for copying a stored value of `bytes`. If the value must be loaded,
/// `load_steps` already includes those bytes.
pub(crate) fn copy_steps(bytes: u64, load_steps: u64) -> u64 {
    KEY_STEPS + load_steps.max(bytes / STEP_VALUE_BYTES)
}

/// Returns the steps of a deletion, apart from those for the keys that it deletes.
pub(crate) fn deletion_steps(request: &DeleteRangeRequest) -> u64 {
    if request.range_end.is_empty() { 0 } else { RANGE_STEPS }
}

/// Returns an upper bound on the stored keys that a deletion removes.
pub(crate) fn deleted_keys_max(context: &ReadContext<'_>, request: &DeleteRangeRequest) -> usize {
    if request.range_end.is_empty() {
        return 1;
    }

    let span = Span::new(&request.key, &request.range_end);
    context.shared.read().tree.summary(span, Direction::Ascending, usize::MAX).live
}

/// The properties of a range that determine the work on it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Extent {
    /// The number of live keys.
    pub(crate) live: u64,
    /// The number of keys that have changed after the revision of a read. They may be deleted.
    pub(crate) changed: u64,
    /// The total length of the long keys, whether they are live or changed.
    pub(crate) long_key_bytes: u64,
    /// The total length of the values. Only a sort by value needs it.
    pub(crate) value_bytes: u64,
    /// The [maximum number](loads::candidates_max) of keys whose values a read may use.
    pub(crate) candidates: u64,
}

impl Extent {
    /// Returns the extent of a summary's live keys. The summary's other totals include unfreed keys
    /// or depend on the memory layout, so they may differ between members and are not used.
    pub(crate) fn of(summary: Summary) -> Self {
        let live = summary.live as u64;
        let long_key_bytes = summary.long_key_bytes as u64;
        Self { live, long_key_bytes, ..Self::default() }
    }

    /// Returns the steps of a comparison on this range, if it holds for every key.
    pub(crate) fn comparison_steps(self, compare: &Compare) -> u64 {
        let compared_bytes = self.live * compare::value(compare).len() as u64;
        self.search_steps() + self.live * KEY_STEPS + compared_bytes / STEP_VALUE_BYTES
    }

    /// Returns the steps of a read of this range, in the worst case for its filters and its sort.
    pub(crate) fn read_steps(self, request: &RangeRequest) -> u64 {
        let keys = self.live + self.changed;
        let limit = if 0 < request.limit { request.limit.unsigned_abs() } else { keys };
        let limit = limit.min(keys);

        // A read in key order needs one pair after its limit, to report that more exist.
        let is_sorted = !request.count_only && request.sort_target() != SortTarget::Key;
        let pairs = if request.count_only {
            0
        } else if is_sorted {
            keys
        } else {
            keys.min(limit + 1)
        };

        // Count a visit of every key for a filter or an explicit revision. The tree's summaries
        // describe only the current revision, so even a count must then visit the keys.
        let visits_all = 0 < request.revision || (has_filter(request) && !request.count_only);
        let visits = if visits_all { keys } else { self.candidates.clamp(pairs, keys) };
        let scan_steps = visits * KEY_STEPS + self.changed * CHANGED_KEY_STEPS + pairs * PAIR_STEPS;

        // Each round of a sort compares every pair once.
        let sorted_pairs = if is_sorted { keys.min(2 * limit + SORT_PAIRS_EXTRA) } else { 0 };
        let rounds = u64::from(sorted_pairs.next_power_of_two().ilog2());
        let sorted_bytes = if sorts_values(request) { self.value_bytes } else { 0 };
        let sort_steps =
            rounds * keys / STEP_COMPARISONS + rounds * sorted_bytes / STEP_VALUE_BYTES;

        self.search_steps() + scan_steps + sort_steps
    }

    fn of_span(context: &ReadContext<'_>, span: Span<'_>) -> Self {
        Self::of(context.shared.read().tree.summary(span, Direction::Ascending, usize::MAX))
    }

    /// Returns the steps for finding the range, and the keys at which its scan resumes.
    fn search_steps(self) -> u64 {
        RANGE_STEPS + self.long_key_bytes / STEP_KEY_BYTES
    }

    fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    fn combine(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            live: combine(self.live, other.live),
            changed: combine(self.changed, other.changed),
            long_key_bytes: combine(self.long_key_bytes, other.long_key_bytes),
            value_bytes: combine(self.value_bytes, other.value_bytes),
            candidates: combine(self.candidates, other.candidates),
        }
    }
}

/// The puts of a transaction. Each counts as a new key for every read of its range.
#[derive(Debug)]
pub(super) struct Puts<'r> {
    /// The keys in ascending order, each with the totals up to and including it.
    totals: Vec<(&'r [u8], Extent)>,
}

impl<'r> Puts<'r> {
    pub(crate) fn new(mut requests: Vec<&'r PutRequest>) -> Self {
        requests.sort_unstable_by(|left, right| left.key.cmp(&right.key));

        let mut total = Extent::default();
        let mut totals = Vec::with_capacity(requests.len());
        for request in requests {
            total.live += 1;
            total.long_key_bytes += long_key_bytes(&request.key) as u64;
            total.value_bytes += request.value.len() as u64;
            totals.push((&request.key[..], total));
        }
        Self { totals }
    }

    /// Returns the totals of the puts in `span`.
    pub(super) fn within(&self, span: Span<'_>) -> Extent {
        let start = self.totals.partition_point(|(key, _)| *key < span.start);
        let count = self.totals[start..].partition_point(|(key, _)| span.reaches(key));
        self.total_of_first(start + count).combine(self.total_of_first(start), u64::saturating_sub)
    }

    fn total_of_first(&self, count: usize) -> Extent {
        self.totals[..count].last().map_or_else(Extent::default, |(_, total)| *total)
    }
}

/// A visitor that finds the facts for which the tree has no totals: the changed keys of a read, and
/// the sizes of its values.
struct Census<'r> {
    context: &'r ReadContext<'r>,
    request: &'r RangeRequest,
    extent: Extent,
    /// The number of further keys whose values the read may use.
    candidates_left: u64,
    /// The steps for loading all candidates.
    load_steps: u64,
    /// The steps for loading the largest one.
    load_steps_max: u64,
    /// A lower bound on the steps that the changed keys add to the read.
    changed_steps: u64,
    /// The steps after which the scan ends, because the read exceeds its reservation anyway.
    steps_left: u64,
}

impl<'r> Census<'r> {
    /// Scans the range of a read if necessary, and adds its changed keys and the sizes of its
    /// values to `extent`.
    fn take(
        context: &'r ReadContext<'r>,
        request: &'r RangeRequest,
        extent: Extent,
        steps_left: u64,
    ) -> Result<Self, Error> {
        // Skip the sizes of the values if the store has no large ones. `large.bytes` includes
        // unfreed versions, so members may decide differently here. Their counts still agree,
        // because the skipped visits would add nothing.
        let needs_sizes = sorts_values(request) || 0 < context.status.large.bytes;
        let mut census = Self {
            context,
            request,
            extent,
            candidates_left: if needs_sizes { extent.candidates } else { 0 },
            load_steps: 0,
            load_steps_max: 0,
            changed_steps: 0,
            steps_left,
        };

        if 0 < request.revision || 0 < census.candidates_left {
            let span = Span::new(&request.key, &request.range_end);
            let revision = context.status.revision_to_read(request.revision)?;
            context.run(Scan { span, direction: direction(request), revision }, &mut census);
        }
        Ok(census)
    }

    /// Returns an upper bound on the steps for loading the values of the reply. It assumes that the
    /// read's limit selects the largest values.
    fn reply_load_steps(&self) -> u64 {
        if !returns_values(self.request) {
            return 0;
        }
        self.load_steps.min(self.load_steps_max.saturating_mul(limit(self.request) as u64))
    }

    fn sort_load_steps(&self) -> u64 {
        if sorts_values(self.request) { SORT_LOADS * self.load_steps } else { 0 }
    }
}

impl Visitor for Census<'_> {
    fn visit(&mut self, version: &Version) -> ControlFlow<()> {
        let metadata = version.metadata();
        self.candidates_left -= 1;
        self.extent.value_bytes += version.value_len_in(&metadata) as u64;

        if passes_filters(self.request, version, &metadata) {
            let steps = loads::steps_of(self.context, version);
            self.load_steps += steps;
            self.load_steps_max = self.load_steps_max.max(steps);
        }

        // Stop after the last candidate, unless the read names a revision. The keys that have
        // changed since that revision must be counted too, and may follow the candidates.
        let is_done = self.candidates_left == 0 && self.request.revision <= 0;
        if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn on_changed(&mut self, key: &[u8]) -> ControlFlow<()> {
        let key_bytes = long_key_bytes(key) as u64;
        self.extent.changed += 1;
        self.extent.long_key_bytes += key_bytes;

        self.changed_steps += KEY_STEPS + CHANGED_KEY_STEPS + key_bytes / STEP_KEY_BYTES;
        if self.steps_left < self.changed_steps {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    fn counts_only(&self) -> bool {
        self.candidates_left == 0
    }
}

fn value_bytes(version: &Version) -> u64 {
    version.value_len() as u64
}
