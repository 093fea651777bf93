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
//!
//! Only a sort by value reads files. If the value of a returned pair is in a file, the pair's value
//! is left empty. The caller receives the version's stub, with which it loads the value later.

use std::cell::Cell;
use std::cmp::Ordering;
use std::ops::ControlFlow;

use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use quorate_proto::mvccpb::KeyValue;

use crate::Error;
use crate::limits::{PAIR_BYTES, STEP_BYTES};
use crate::mvcc::leaf::Visitor;
use crate::mvcc::node::Summary;
use crate::mvcc::span::{Direction, End, Span};
use crate::mvcc::tree::Scan;
use crate::mvcc::version::{Metadata, Version};
use crate::ops::loads;
use crate::shared::load::Loader;
use crate::shared::unloaded::Stubs;
use crate::shared::{ReadContext, Status};

/// The limit on the size of a read's response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SizeLimit {
    pub(crate) bytes_max: usize,
    pub(crate) pairs_max: usize,
    /// True if a scan ends once it has collected its pairs, and counts no further key.
    pub(crate) has_partial_counts: bool,
    bytes: usize,
    pairs: usize,
}

impl SizeLimit {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, pairs_max: usize::MAX, has_partial_counts: false, bytes: 0, pairs: 0 }
    }

    /// Adds a pair whose key and value together have this length.
    fn charge(&mut self, bytes: usize) -> Result<(), Error> {
        self.bytes += bytes + PAIR_BYTES;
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
        ((self.bytes_max - self.bytes) / PAIR_BYTES).min(self.pairs_max - self.pairs)
    }
}

/// Executes a range request. Adds the pairs that lack their values to `stubs`.
pub(crate) fn range(
    context: &ReadContext<'_>,
    request: &RangeRequest,
    size_limit: Option<&mut SizeLimit>,
    stubs: &mut Stubs,
) -> Result<RangeResponse, Error> {
    context.shared.activity.ranges.add(1);
    let sorting = sorting(request)?;
    let revision = context.status.revision_to_read(request.revision)?;

    let mut collector = Collector::new(request, sorting, size_limit);
    let span = Span::new(&request.key, &request.range_end);
    context.run(Scan { span, direction: direction(request), revision }, &mut collector);

    if collector.needs_files() {
        collector.collect_deferred(context, revision)?;
    }

    // The response of an interrupted read is discarded, so it need not be sorted.
    if context.is_interrupted() {
        return Ok(RangeResponse::default());
    }

    let version_of = |key: &[u8]| context.at(key, revision);
    let response = collector.respond(context.status.revision, version_of, stubs);
    context.on_steps(collector.compared_bytes.get() / STEP_BYTES);
    response
}

/// Returns the direction in which a request scans its range.
pub(crate) fn direction(request: &RangeRequest) -> Direction {
    let is_reversed =
        request.sort_order() == SortOrder::Descend && request.sort_target() == SortTarget::Key;
    if is_reversed { Direction::Descending } else { Direction::Ascending }
}

/// Returns whether the first keys that pass the filters suffice for the response.
pub(crate) fn ends_at_limit(request: &RangeRequest) -> bool {
    // If the request has neither a sort order nor a filter, etcd applies the limit before it sorts.
    request.sort_target() == SortTarget::Key
        || (request.sort_order() == SortOrder::None && !has_filter(request))
}

/// Executes a single-key read, using `at` to look up the version.
pub(crate) fn get<'v>(
    at: impl FnOnce(&[u8], i64) -> Option<&'v Version>,
    status: &Status,
    request: &RangeRequest,
    stubs: &mut Stubs,
) -> Result<RangeResponse, Error> {
    let sorting = sorting(request)?;
    let revision = status.revision_to_read(request.revision)?;

    // Read without a size limit, because a single pair is no larger than the put that stored it.
    let mut collector = Collector::new(request, sorting, None);

    let found = at(&request.key, revision);
    if let Some(version) = found {
        if collector.counts_only() {
            collector.count(1);
        } else {
            // Reserve exactly one pair. A plain push would allocate four, and the response would
            // then reallocate to shrink them.
            collector.pairs.reserve_exact(1);
            collector.add(version);
        }
    }

    collector.respond(status.revision, |_| found.cloned(), stubs)
}

/// Returns whether a request reads a single key.
pub(crate) fn is_get(request: &RangeRequest) -> bool {
    matches!(Span::new(&request.key, &request.range_end).end, End::One)
}

/// Returns whether a request reads the oldest or the newest current key, as the clients of a lock
/// do. Its scan usually skips most subtrees.
pub(crate) fn is_first_by_creation(request: &RangeRequest) -> bool {
    request.sort_target() == SortTarget::Create && request.limit == 1 && request.revision <= 0
}

/// Returns whether a request sorts by value, which is slow for large values.
pub(crate) fn sorts_values(request: &RangeRequest) -> bool {
    request.sort_target == i32::from(SortTarget::Value) && !is_get(request)
}

/// Returns whether the response to a request has values.
pub(crate) fn returns_values(request: &RangeRequest) -> bool {
    !request.count_only && !request.keys_only
}

/// Returns whether a request returns or sorts values.
pub(crate) fn uses_values(request: &RangeRequest) -> bool {
    returns_values(request) || (sorts_values(request) && !request.count_only)
}

/// The order of the pairs in a response.
#[derive(Clone, Copy)]
pub(crate) struct Sorting {
    order: SortOrder,
    target: SortTarget,
}

/// Parses the sort order and sort target of a request.
pub(crate) fn sorting(request: &RangeRequest) -> Result<Sorting, Error> {
    let order = SortOrder::try_from(request.sort_order).map_err(|_| Error::InvalidSortOption)?;
    let target = SortTarget::try_from(request.sort_target).map_err(|_| Error::InvalidSortOption)?;

    // Ignore the sort options for a single key. A sort by value would read the value from its file
    // needlessly.
    if is_get(request) {
        return Ok(Sorting { order: SortOrder::None, target: SortTarget::Key });
    }
    Ok(Sorting { order, target })
}

/// A visitor that builds a range response.
struct Collector<'r> {
    request: &'r RangeRequest,
    order: SortOrder,
    target: SortTarget,
    /// The number of pairs to collect. Further keys are only counted.
    collected_max: usize,
    /// The number of pairs that a sort keeps.
    kept_max: usize,
    pairs: Vec<KeyValue>,
    /// The versions of a sort by value, from its first stub on. A scan may hold the lock, so they
    /// are loaded after it.
    deferred: Vec<Version>,
    /// The number of keys visited.
    count: usize,
    /// An upper bound on the compared bytes of values.
    compared_bytes: Cell<usize>,
    size_limit: Option<&'r mut SizeLimit>,
    /// True if every collected pair, up to the limit, will be in the response.
    is_final: bool,
    sorted: Sorted,
    /// True if the scan has found a stub whose value the request needs.
    has_stubs: bool,
    /// The error that stopped the scan.
    error: Option<Error>,
}

/// The part of a collector's pairs that is already sorted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sorted {
    Nothing,
    /// The first [`Collector::kept_max`] pairs, which an intermediate sort has kept.
    Kept,
    All,
}

/// Returns the number of pairs after which a scan stops collecting.
fn pairs_to_collect(request: &RangeRequest) -> usize {
    if request.count_only {
        0
    } else if ends_at_limit(request) {
        // Collect one pair beyond the limit, so that the response can set `more`.
        limit(request).saturating_add(1)
    } else {
        usize::MAX
    }
}

/// Returns the number of pairs that a sort keeps, if at most `pairs_left` fit into the response.
fn pairs_to_keep(request: &RangeRequest, pairs_left: usize) -> usize {
    // Keep one pair more than fits, so that an oversized response fails. It would otherwise be cut
    // short silently.
    let oversized = pairs_left.saturating_add(1);
    let returned_max = limit(request).min(oversized);

    // Keep one further pair, so that the response can set `more`.
    returned_max.saturating_add(1)
}

impl<'r> Collector<'r> {
    fn new(
        request: &'r RangeRequest,
        Sorting { order, target }: Sorting,
        size_limit: Option<&'r mut SizeLimit>,
    ) -> Self {
        let pairs_left = size_limit.as_deref().map_or(usize::MAX, SizeLimit::pairs_left);
        let is_in_scan_order = target == SortTarget::Key;

        // Without a limit, every collected pair is returned, so the scan can charge it at once. A
        // sort by value is the exception, because it may collect values that the response omits.
        let returns_all = limit(request) == usize::MAX && target != SortTarget::Value;

        Self {
            request,
            order,
            target,
            collected_max: pairs_to_collect(request),
            kept_max: pairs_to_keep(request, pairs_left),
            pairs: Vec::new(),
            deferred: Vec::new(),
            count: 0,
            compared_bytes: Cell::new(0),
            size_limit,
            is_final: is_in_scan_order || returns_all,
            sorted: if is_in_scan_order { Sorted::All } else { Sorted::Nothing },
            has_stubs: false,
            error: None,
        }
    }

    /// Builds the response. `version_of` returns the version that the read has found for a key.
    fn respond(
        &mut self,
        revision: i64,
        version_of: impl Fn(&[u8]) -> Option<Version>,
        stubs: &mut Stubs,
    ) -> Result<RangeResponse, Error> {
        if let Some(error) = self.error {
            return Err(error);
        }

        self.sort();
        let mut pairs = std::mem::take(&mut self.pairs);
        let more = limit(self.request) < pairs.len();
        pairs.truncate(limit(self.request));

        // Free the spare capacity, because the memory of a response is reserved only for its pairs.
        pairs.shrink_to_fit();

        // Remove the values that only the sort needed, because the client has asked for keys only.
        if self.request.keys_only && self.target == SortTarget::Value {
            for pair in &mut pairs {
                pair.value.clear();
            }
        }

        // Skip this second pass for most responses, which have all their values and were charged
        // during the scan.
        if self.has_stubs || !self.is_final {
            self.account_for(&pairs, version_of, stubs)?;
        }
        stubs.end_range(pairs.len());

        let count = i64::try_from(self.count).expect("the number of keys fits");
        Ok(RangeResponse { header: header(revision), kvs: pairs, more, count })
    }

    /// Adds the returned `pairs` whose values are in files to `stubs`. Also charges the pairs to
    /// the size limit, unless the scan has done so. This must follow the sort, which moves and
    /// drops pairs.
    fn account_for(
        &mut self,
        pairs: &[KeyValue],
        version_of: impl Fn(&[u8]) -> Option<Version>,
        stubs: &mut Stubs,
    ) -> Result<(), Error> {
        let lacks_values = self.has_stubs && !self.request.keys_only;

        for (number, pair) in pairs.iter().enumerate() {
            let mut value_len = pair.value.len();
            if lacks_values
                && pair.value.is_empty()
                && let Some(stub) = version_of(&pair.key).filter(Version::is_stub)
            {
                value_len = stub.value_len();
                stubs.push(number, stub);
            }

            if !self.is_final {
                self.charge(pair.key.len() + value_len)?;
            }
        }
        Ok(())
    }

    fn charge(&mut self, bytes: usize) -> Result<(), Error> {
        match &mut self.size_limit {
            Some(size_limit) => size_limit.charge(bytes),
            None => Ok(()),
        }
    }

    /// Counts a key, and collects its pair if the response may need it.
    fn add(&mut self, version: &Version) {
        self.count += 1;
        let metadata = version.metadata();
        if !passes_filters(self.request, version, &metadata) {
            return;
        }

        // A sort by value cannot compare a value that is in a file. The later versions wait too,
        // because ties must stay in key order.
        self.has_stubs |= self.needs_values() && version.is_stub();
        if self.needs_files() {
            self.deferred.push(version.clone());
        } else {
            self.collect(version, &metadata);
        }
    }

    /// Collects the pair of a version, unless it ranks below the limit.
    fn collect(&mut self, version: &Version, metadata: &Metadata) {
        if self.is_outranked(version, metadata) {
            return;
        }

        let needs_value = self.needs_values();
        let pair = if needs_value && !version.is_stub() {
            version.key_value(metadata)
        } else {
            version.key_only(metadata)
        };

        // Charge the pair now if it is certain to be returned. The scan then ends before an
        // oversized response has used the memory.
        let is_returned = self.is_final && self.pairs.len() < limit(self.request);
        if is_returned {
            let value_len = if needs_value { version.value_len_in(metadata) } else { 0 };
            self.error = self.charge(pair.key.len() + value_len).err();
        }

        self.pairs.push(pair);
        self.maybe_drop_outranked();
    }

    /// Keeps only the best pairs, so that a sort with a limit does not hold its whole range.
    fn maybe_drop_outranked(&mut self) {
        let pairs_max = self.kept_max.saturating_mul(2).max(SORT_PAIRS_MIN);
        if self.is_final || self.pairs.len() < pairs_max {
            return;
        }

        self.sort();
        self.pairs.truncate(self.kept_max);
        self.sorted = Sorted::Kept;
    }

    /// Returns whether the response or its sort needs the values.
    fn needs_values(&self) -> bool {
        !self.request.keys_only || self.target == SortTarget::Value
    }

    /// Returns whether a sort by value has met a value that is in a file.
    fn needs_files(&self) -> bool {
        self.has_stubs && self.target == SortTarget::Value
    }

    /// Loads and collects the deferred versions, and sorts the pairs.
    fn collect_deferred(&mut self, context: &ReadContext<'_>, revision: i64) -> Result<(), Error> {
        let mut loader = Loader::for_scan();
        for version in std::mem::take(&mut self.deferred) {
            if context.is_interrupted() {
                return Ok(());
            }
            let loaded = loads::load(context, &mut loader, &version)?;
            self.collect(&loaded, &loaded.metadata());
        }

        self.sort();
        self.sorted = Sorted::All;
        self.pairs.truncate(self.kept_max);

        // Free the loaded values, which even a pair's key would keep in memory. The caller loads
        // those of the response again, once it has reserved their memory.
        for pair in &mut self.pairs {
            if let Some(stub) = context.at(&pair.key, revision).filter(Version::is_stub) {
                *pair = stub.key_only(&stub.metadata());
            }
        }
        Ok(())
    }

    /// Returns whether [`Self::kept_max`] collected pairs sort before all of these keys, in a sort
    /// by creation with a small limit. A lock's clients find its oldest and newest claims this way.
    fn is_outranked_by_creation(&self, keys: &Summary) -> bool {
        if self.target != SortTarget::Create || SORT_PAIRS_MIN < self.pairs.len() {
            return false;
        }

        let sorts_before = |pair: &&KeyValue| {
            if self.order == SortOrder::Descend {
                keys.created_max <= pair.create_revision
            } else {
                pair.create_revision <= keys.created_min
            }
        };
        self.kept_max <= self.pairs.iter().filter(sorts_before).count()
    }

    /// Returns whether [`Self::kept_max`] collected pairs already sort before this version. The
    /// version then cannot be in the response, and need not be collected.
    fn is_outranked(&self, version: &Version, metadata: &Metadata) -> bool {
        if self.sorted != Sorted::Kept {
            return false;
        }

        let last = &self.pairs[self.kept_max - 1];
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
        let kept = match self.sorted {
            Sorted::Nothing => 0,
            Sorted::Kept => self.kept_max,
            Sorted::All => return,
        };

        let mut pairs = std::mem::take(&mut self.pairs);
        pairs[kept..].sort_by(|left, right| self.compare(left, right));
        self.pairs = if kept == 0 { pairs } else { self.merge(pairs, kept) };
    }

    /// Merges the sorted pairs that an earlier sort has kept with those from `middle` on.
    ///
    /// Each new pair finds its place by a binary search, so the kept pairs are never compared with
    /// each other again. Otherwise many small keys could multiply the work for a few large values.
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
}

/// Returns whether a version lies within the request's revision filters. A bound of 0 is unset.
pub(crate) fn passes_filters(
    request: &RangeRequest,
    version: &Version,
    metadata: &Metadata,
) -> bool {
    let within =
        |value: i64, min: i64, max: i64| (min == 0 || min <= value) && (max == 0 || value <= max);
    let created = metadata.create_revision;

    within(version.revision(), request.min_mod_revision, request.max_mod_revision)
        && within(created, request.min_create_revision, request.max_create_revision)
}

impl Visitor for Collector<'_> {
    fn visit(&mut self, version: &Version) -> ControlFlow<()> {
        self.add(version);

        let is_complete = self.counts_only()
            && self.size_limit.as_ref().is_some_and(|limit| limit.has_partial_counts);
        if is_complete || self.error.is_some() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    fn counts_only(&self) -> bool {
        self.pairs.len() + self.deferred.len() >= self.collected_max
    }

    fn count(&mut self, keys: usize) {
        self.count += keys;
    }

    fn can_ignore(&self, keys: &Summary) -> bool {
        let created_max = self.request.max_create_revision;
        let is_too_new = created_max != 0 && created_max < keys.created_min;
        self.counts_only() || is_too_new || self.is_outranked_by_creation(keys)
    }

    fn is_slow(&self) -> bool {
        self.target == SortTarget::Value || (!self.is_final && SLOW_SORT_PAIRS < self.kept_max)
    }
}

/// Returns a response header that contains only the revision.
#[expect(clippy::unnecessary_wraps, reason = "the protobuf field is optional")]
pub(crate) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

/// Returns the limit of a request, or `usize::MAX` if it is not positive, which means no limit.
pub(crate) fn limit(request: &RangeRequest) -> usize {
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

    /// The number of pairs in a collector.
    struct Held {
        at_end: usize,
        peak: usize,
    }

    /// Passes 3,000 keys with ascending revisions to a collector.
    fn collect(request: &RangeRequest, size_limit: Option<&mut SizeLimit>) -> Held {
        let mut collector = Collector::new(request, sorting(request).unwrap(), size_limit);
        let mut peak = 0;

        for revision in 2..3_002 {
            let fields = Fields { create_revision: revision, version: 1, lease: 0, value: b"" };
            collector.add(&Version::set(revision, 0, &revision.to_be_bytes(), fields));
            peak = peak.max(collector.pairs.len());
        }
        Held { at_end: collector.pairs.len(), peak }
    }

    /// Returns a request for all keys. A `limit` of 0 means no limit.
    fn sorted(target: SortTarget, order: SortOrder, limit: i64) -> RangeRequest {
        let sort_target = target.into();
        let sort_order = order.into();
        let range_end = "\0".into();
        RangeRequest { range_end, sort_target, sort_order, limit, ..RangeRequest::default() }
    }

    #[test]
    fn a_sort_does_not_collect_pairs_that_rank_below_its_limit() {
        let five_oldest = sorted(SortTarget::Mod, SortOrder::Ascend, 5);

        let held = collect(&five_oldest, None);

        // The first sort keeps one pair more than the limit, and each later key ranks below those.
        assert_eq!(held.peak, SORT_PAIRS_MIN - 1);
        assert_eq!(held.at_end, 6);
    }

    #[test]
    fn a_sort_holds_at_most_twice_the_pairs_that_it_may_return() {
        // Each key ranks above all earlier ones, so the collector must add it.
        let newest = |limit| sorted(SortTarget::Mod, SortOrder::Descend, limit);

        let for_few = collect(&newest(5), None);
        let for_many = collect(&newest(999), None);

        // With a limit of 5, the collector first sorts at `SORT_PAIRS_MIN` pairs. With a limit of
        // 999, it keeps 1,000 pairs, and sorts at twice that number.
        assert_eq!(for_few.peak, SORT_PAIRS_MIN - 1);
        assert_eq!(for_many.peak, 2 * 1_000 - 1);
    }

    #[test]
    fn the_size_limit_also_bounds_the_pairs_of_a_sort() {
        let request = sorted(SortTarget::Mod, SortOrder::Descend, 5_000);
        let mut size_limit = SizeLimit::new(698 * PAIR_BYTES);

        let held = collect(&request, Some(&mut size_limit));

        // The sort keeps the 698 pairs that fit, one that exceeds the size, and one for `more`.
        assert_eq!(held.peak, 2 * 700 - 1);
    }

    #[test]
    fn only_a_sort_of_values_or_of_many_pairs_is_too_slow_for_the_lock() {
        let many = i64::try_from(SLOW_SORT_PAIRS).unwrap();

        for (target, limit, is_slow) in [
            (SortTarget::Value, 1, true),
            (SortTarget::Mod, many, true),
            // A sort keeps one pair more than its limit.
            (SortTarget::Mod, many - 1, false),
            (SortTarget::Key, many, false),
        ] {
            let request = sorted(target, SortOrder::Descend, limit);
            let collector = Collector::new(&request, sorting(&request).unwrap(), None);

            assert_eq!(collector.is_slow(), is_slow, "{request:?}");
        }
    }

    #[test]
    fn a_scan_stops_at_the_first_pair_that_exceeds_the_size_limit() {
        let fields = Fields { create_revision: 2, version: 1, lease: 0, value: b"" };
        let version = Version::set(2, 0, b"k", fields);

        for (request, stops) in [
            // Each of these reads is certain to return the pair.
            (sorted(SortTarget::Key, SortOrder::None, 5), true),
            (sorted(SortTarget::Mod, SortOrder::Descend, 0), true),
            // These reads know their size only after the sort.
            (sorted(SortTarget::Mod, SortOrder::Descend, 5), false),
            (sorted(SortTarget::Value, SortOrder::Descend, 0), false),
        ] {
            let mut size_limit = SizeLimit::new(1);
            let mut collector =
                Collector::new(&request, sorting(&request).unwrap(), Some(&mut size_limit));

            let flow = collector.visit(&version);

            assert_eq!(flow.is_break(), stops, "{request:?}");
        }
    }
}
