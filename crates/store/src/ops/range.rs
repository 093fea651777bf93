//! Range requests.
//!
//! `count` includes all keys in the range, regardless of the limit and filters. Clients can observe
//! two quirks of etcd, so both are preserved:
//!
//! - If a request has a sort target but no sort order, only the first `limit + 1` keys are sorted,
//!   in ascending order.
//! - A revision below 1 means the current revision.
//!
//! A read may limit the size of its response. If every collected pair will be returned, the scan
//! stops as soon as the size is exceeded. If the sort order determines which pairs are returned,
//! the size is checked after sorting. To bound memory, the scan periodically sorts its pairs and
//! drops those that cannot be returned.

use std::cell::Cell;
use std::cmp::Ordering;
use std::ops::ControlFlow;

use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use quorate_proto::mvccpb::KeyValue;

use crate::mvcc::leaf::Visitor;
use crate::mvcc::span::{Direction, End, Span};
use crate::mvcc::tree::Scan;
use crate::mvcc::version::{Metadata, Version};
use crate::mvcc::{ReadContext, Status};
use crate::ops::cost::STEP_BYTES;
use crate::{Error, Reader};

/// The limit on the size of a read's response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SizeLimit {
    pub(crate) bytes_max: usize,
    pub(crate) pairs_max: usize,
    bytes: usize,
    pairs: usize,
}

impl SizeLimit {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, pairs_max: usize::MAX, bytes: 0, pairs: 0 }
    }

    fn charge(&mut self, pair: &KeyValue) -> Result<(), Error> {
        self.bytes += pair.key.len() + pair.value.len() + Reader::PAIR_BYTES;
        self.pairs += 1;
        if self.bytes_max < self.bytes {
            Err(Error::ReadTooLarge { bytes_max: self.bytes_max })
        } else if self.pairs_max < self.pairs {
            Err(Error::TooManyPairs { pairs_max: self.pairs_max })
        } else {
            Ok(())
        }
    }

    /// Returns an upper bound on the number of further pairs that fit.
    fn pairs_left(&self) -> usize {
        ((self.bytes_max - self.bytes) / Reader::PAIR_BYTES).min(self.pairs_max - self.pairs)
    }
}

/// Executes a range request.
pub(crate) fn range(
    context: &ReadContext<'_>,
    request: &RangeRequest,
    size_limit: Option<&mut SizeLimit>,
) -> Result<RangeResponse, Error> {
    context.shared.activity.ranges.add(1);
    let sorting = sorting(request)?;
    let revision = context.status.revision_to_read(request.revision)?;

    let mut collector = Collector::new(request, sorting, size_limit);
    let span = Span::new(&request.key, &request.range_end);
    context.run(Scan { span, direction: direction(request), revision }, &mut collector);

    // The response of an interrupted read is discarded, so it need not be sorted.
    if context.is_interrupted() {
        return Ok(RangeResponse::default());
    }

    let response = collector.respond(context.status.revision);
    context.on_steps(collector.compared_bytes.get() / STEP_BYTES);
    response
}

/// Returns the direction in which a request scans its range.
pub(super) fn direction(request: &RangeRequest) -> Direction {
    let is_reversed =
        request.sort_order() == SortOrder::Descend && request.sort_target() == SortTarget::Key;
    if is_reversed { Direction::Descending } else { Direction::Ascending }
}

/// Returns whether the first keys that pass the filters suffice for the response.
pub(super) fn ends_at_limit(request: &RangeRequest) -> bool {
    // If the request has neither a sort order nor a filter, etcd applies the limit before it sorts.
    request.sort_target() == SortTarget::Key
        || (request.sort_order() == SortOrder::None && !has_filter(request))
}

/// Executes a single-key read, using `at` to look up the version.
pub(crate) fn get<'v>(
    at: impl FnOnce(&[u8], i64) -> Option<&'v Version>,
    status: &Status,
    request: &RangeRequest,
) -> Result<RangeResponse, Error> {
    let sorting = sorting(request)?;
    let revision = status.revision_to_read(request.revision)?;
    // No size limit is needed, because a single pair is no larger than the put that stored it.
    let mut collector = Collector::new(request, sorting, None);

    if let Some(version) = at(&request.key, revision) {
        if collector.counts_only() {
            collector.count(1);
        } else {
            collector.pairs.reserve_exact(1);
            collector.add(version);
        }
    }

    collector.respond(status.revision)
}

/// Returns whether a request reads a single key.
pub(crate) fn is_get(request: &RangeRequest) -> bool {
    matches!(Span::new(&request.key, &request.range_end).end, End::One)
}

/// Returns whether a request sorts by value, which is slow for large values.
pub(crate) fn sorts_values(request: &RangeRequest) -> bool {
    request.sort_target == i32::from(SortTarget::Value)
}

/// Parses the sort order and sort target of a request.
pub(crate) fn sorting(request: &RangeRequest) -> Result<(SortOrder, SortTarget), Error> {
    let order = SortOrder::try_from(request.sort_order).map_err(|_| Error::InvalidSortOption)?;
    let target = SortTarget::try_from(request.sort_target).map_err(|_| Error::InvalidSortOption)?;
    Ok((order, target))
}

/// A visitor that builds a range response.
struct Collector<'r> {
    request: &'r RangeRequest,
    order: SortOrder,
    target: SortTarget,
    /// The number of pairs to collect. Further keys are only counted.
    wanted: usize,
    /// The maximum number of pairs in the response, plus one to detect that more exist.
    usable: usize,
    pairs: Vec<KeyValue>,
    /// The number of keys visited.
    count: usize,
    /// An upper bound on the compared bytes of values.
    compared_bytes: Cell<usize>,
    size_limit: Option<&'r mut SizeLimit>,
    /// True if every collected pair, up to the limit, will be in the response.
    is_final: bool,
    /// True once `pairs` begins with the `usable` best pairs of an intermediate sort.
    is_truncated: bool,
    /// The error that stopped the scan.
    error: Option<Error>,
}

impl<'r> Collector<'r> {
    fn new(
        request: &'r RangeRequest,
        (order, target): (SortOrder, SortTarget),
        size_limit: Option<&'r mut SizeLimit>,
    ) -> Self {
        let limit = limit(request);
        let wanted = match (request.count_only, ends_at_limit(request)) {
            (true, _) => 0,
            (false, true) => limit.saturating_add(1),
            (false, false) => usize::MAX,
        };

        let pairs_left = size_limit.as_deref().map_or(usize::MAX / 2, SizeLimit::pairs_left);
        let usable = limit.min(pairs_left + 1) + 1;
        // With `keys_only`, a sort by value collects values that the response omits.
        let is_final =
            target == SortTarget::Key || (limit == usize::MAX && target != SortTarget::Value);

        let pairs = Vec::new();
        let count = 0;
        let error = None;
        Self {
            request,
            order,
            target,
            wanted,
            usable,
            pairs,
            count,
            compared_bytes: Cell::new(0),
            size_limit,
            is_final,
            is_truncated: false,
            error,
        }
    }

    fn respond(&mut self, revision: i64) -> Result<RangeResponse, Error> {
        if let Some(error) = self.error {
            return Err(error);
        }

        self.sort();
        let Self { request, target, count, is_final, .. } = *self;
        let mut pairs = std::mem::take(&mut self.pairs);
        let more = limit(request) < pairs.len();
        pairs.truncate(limit(request));
        // A response is charged only for its pairs.
        pairs.shrink_to_fit();

        if request.keys_only && target == SortTarget::Value {
            for pair in &mut pairs {
                pair.value.clear();
            }
        }
        if let Some(size_limit) = self.size_limit.as_mut().filter(|_| !is_final) {
            pairs.iter().try_for_each(|pair| size_limit.charge(pair))?;
        }

        let count = i64::try_from(count).expect("the number of keys fits");
        Ok(RangeResponse { header: header(revision), kvs: pairs, more, count })
    }

    fn add(&mut self, version: &Version) {
        self.count += 1;
        let metadata = version.metadata();
        if !self.passes_filters(version, &metadata) || self.is_outranked(version, &metadata) {
            return;
        }

        // Values that are needed only for sorting are cleared afterwards.
        let pair = if self.request.keys_only && !sorts_values(self.request) {
            version.key_only(&metadata)
        } else {
            version.key_value(&metadata)
        };

        let is_returned = self.is_final && self.pairs.len() < limit(self.request);
        if let Some(size_limit) = self.size_limit.as_mut().filter(|_| is_returned) {
            self.error = size_limit.charge(&pair).err();
        }
        self.pairs.push(pair);

        if !self.is_final && self.pairs.len() >= self.usable.saturating_mul(2).max(SORT_PAIRS_MIN) {
            self.sort();
            self.pairs.truncate(self.usable);
            self.is_truncated = true;
        }
    }

    /// Returns whether enough collected pairs sort before this version, which then needs no pair.
    fn is_outranked(&self, version: &Version, metadata: &Metadata) -> bool {
        if !self.is_truncated {
            return false;
        }

        let last = &self.pairs[self.usable - 1];
        let order = match self.target {
            SortTarget::Version => metadata.version.cmp(&last.version),
            SortTarget::Create => metadata.create_revision.cmp(&last.create_revision),
            SortTarget::Mod => version.revision().cmp(&last.mod_revision),
            SortTarget::Value => self.compare_values(version.value(metadata), &last.value),
            SortTarget::Key => return false,
        };
        if self.order == SortOrder::Descend { order.is_le() } else { order.is_ge() }
    }

    /// Sorts the pairs. The sort is stable, so ties stay in key order.
    fn sort(&mut self) {
        // The scan has the direction of the order.
        if self.target == SortTarget::Key {
            return;
        }

        let mut pairs = std::mem::take(&mut self.pairs);
        let sorted = if self.is_truncated { self.usable } else { 0 };
        pairs[sorted..].sort_by(|left, right| self.compare(left, right));
        self.pairs = if self.is_truncated { self.merge(pairs, sorted) } else { pairs };
    }

    /// Merges the sorted pairs that an earlier sort has kept with those from `middle` on.
    ///
    /// Only the new pairs are searched for. Otherwise each intermediate sort would compare the kept
    /// values again, and many small keys could multiply the work for a few large values.
    fn merge(&self, mut pairs: Vec<KeyValue>, middle: usize) -> Vec<KeyValue> {
        let mut merged = Vec::with_capacity(pairs.len());
        let new_pairs = pairs.split_off(middle);
        let mut kept = pairs.into_iter();

        for pair in new_pairs {
            let before = kept.as_slice().partition_point(|old| self.compare(old, &pair).is_le());
            merged.extend(kept.by_ref().take(before));
            merged.push(pair);
        }

        merged.extend(kept);
        merged
    }

    /// Returns the order of two pairs in the response.
    fn compare(&self, left: &KeyValue, right: &KeyValue) -> Ordering {
        let ascending = match self.target {
            SortTarget::Key => left.key.cmp(&right.key),
            SortTarget::Version => left.version.cmp(&right.version),
            SortTarget::Create => left.create_revision.cmp(&right.create_revision),
            SortTarget::Mod => left.mod_revision.cmp(&right.mod_revision),
            SortTarget::Value => self.compare_values(&left.value, &right.value),
        };
        if self.order == SortOrder::Descend { ascending.reverse() } else { ascending }
    }

    fn compare_values(&self, left: &[u8], right: &[u8]) -> Ordering {
        self.compared_bytes.update(|bytes| bytes.saturating_add(left.len().min(right.len())));
        left.cmp(right)
    }

    fn passes_filters(&self, version: &Version, metadata: &Metadata) -> bool {
        let request = self.request;
        let within = |value: i64, min: i64, max: i64| {
            (min == 0 || min <= value) && (max == 0 || value <= max)
        };
        within(version.revision(), request.min_mod_revision, request.max_mod_revision)
            && within(
                metadata.create_revision,
                request.min_create_revision,
                request.max_create_revision,
            )
    }
}

impl Visitor for Collector<'_> {
    fn visit(&mut self, version: &Version) -> ControlFlow<()> {
        self.add(version);
        if self.error.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn counts_only(&self) -> bool {
        self.pairs.len() >= self.wanted
    }

    fn count(&mut self, keys: usize) {
        self.count += keys;
    }

    fn is_slow(&self) -> bool {
        self.target == SortTarget::Value || (!self.is_final && SLOW_SORT_PAIRS < self.usable)
    }
}

/// Returns a response header that contains only the revision.
#[expect(clippy::unnecessary_wraps, reason = "the protobuf field is optional")]
pub(crate) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

pub(super) fn limit(request: &RangeRequest) -> usize {
    usize::try_from(request.limit).ok().filter(|&limit| limit > 0).unwrap_or(usize::MAX)
}

/// Returns whether a request filters keys by their revisions.
pub fn has_filter(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

/// The limit above which an intermediate sort is too slow to run under the lock.
const SLOW_SORT_PAIRS: usize = 256;

/// The minimum number of pairs that triggers an intermediate sort.
const SORT_PAIRS_MIN: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::version::Fields;

    /// Visits 3,000 keys with ascending revisions. Returns the final and peak number of pairs.
    fn collect(request: &RangeRequest, size_limit: Option<&mut SizeLimit>) -> (usize, usize) {
        let mut collector = Collector::new(request, sorting(request).unwrap(), size_limit);
        let mut peak = 0;

        for revision in 2..3_002 {
            let fields = Fields { create_revision: revision, version: 1, lease: 0, value: b"" };
            collector.add(&Version::set(revision, 0, &revision.to_be_bytes(), fields));
            peak = peak.max(collector.pairs.len());
        }
        (collector.pairs.len(), peak)
    }

    fn sorted(target: SortTarget, order: SortOrder, limit: i64) -> RangeRequest {
        let sort_target = target.into();
        let sort_order = order.into();
        RangeRequest { sort_target, sort_order, limit, ..RangeRequest::default() }
    }

    #[test]
    fn a_sort_retains_only_pairs_that_may_be_returned() {
        let oldest = sorted(SortTarget::Mod, SortOrder::Ascend, 5);
        assert_eq!(collect(&oldest, None), (6, SORT_PAIRS_MIN - 1));
        let newest = |limit| sorted(SortTarget::Mod, SortOrder::Descend, limit);
        assert_eq!(collect(&newest(5), None).1, SORT_PAIRS_MIN - 1);
        assert_eq!(collect(&newest(999), None).1, 1_999);

        let mut size_limit = SizeLimit::new(698 * Reader::PAIR_BYTES);
        assert_eq!(collect(&newest(5_000), Some(&mut size_limit)).1, 1_399);
    }

    #[test]
    fn a_scan_stops_at_the_first_pair_that_exceeds_the_size_limit() {
        let fields = Fields { create_revision: 2, version: 1, lease: 0, value: b"" };
        let version = Version::set(2, 0, b"k", fields);
        for (request, stops) in [
            (sorted(SortTarget::Key, SortOrder::None, 5), true),
            (sorted(SortTarget::Mod, SortOrder::Descend, 0), true),
            (sorted(SortTarget::Mod, SortOrder::Descend, 5), false),
            (sorted(SortTarget::Value, SortOrder::Descend, 0), false),
        ] {
            let mut size_limit = SizeLimit::new(1);
            let mut collector =
                Collector::new(&request, sorting(&request).unwrap(), Some(&mut size_limit));
            assert_eq!(collector.visit(&version).is_break(), stops, "{request:?}");
        }
    }
}
